//! Expands key templates such as `backup:{host}:{date}`.

use std::env::VarError;
use std::path::Path;
use std::time::SystemTime;

use lockkit_core::support::redact;

use crate::cli::output::exit::Exit;

/// The inputs for the `{command}`, `{date}` and `{hour}` placeholders.
#[derive(Debug)]
pub(crate) struct TemplateContext<'a> {
    pub(crate) command: &'a Path,
    /// `None` for a job, whose key must not depend on the time.
    pub(crate) now: Option<SystemTime>,
}

/// Expands a template. A placeholder with an empty value is an error: otherwise, machines that are
/// meant to use different keys would use the same key.
pub(crate) fn expand(template: &str, context: &TemplateContext<'_>) -> Result<String, Exit> {
    let mut key = String::new();
    let mut rest = template;
    while let Some(index) = rest.find(['{', '}']) {
        key.push_str(&rest[..index]);
        let (brace, after) = rest[index..].split_at(1);
        if let Some(after) = after.strip_prefix(brace) {
            key.push_str(brace);
            rest = after;
            continue;
        }
        let name = after.split_once('}').filter(|(name, _)| brace == "{" && !name.contains('{'));
        let Some((name, after)) = name else {
            return Err(invalid(
                template,
                "has an unmatched brace; write `{{` or `}}` for a literal brace",
            ));
        };
        let value = value(name, context).map_err(|reason| invalid(template, &reason))?;
        if value.is_empty() {
            return Err(invalid(template, &format!("needs `{{{name}}}`, which is empty")));
        }
        key.push_str(&value);
        rest = after;
    }
    Ok(key + rest)
}

fn value(name: &str, context: &TemplateContext<'_>) -> Result<String, String> {
    let time_prefix = |length| match context.now {
        Some(now) => {
            Ok(humantime::format_rfc3339_seconds(now).to_string().chars().take(length).collect())
        }
        None => Err(format!(
            "cannot use `{{{name}}}` with --once-per or --schedule: each new key would leave a job record \
             behind; remove it, because the record already separates the runs"
        )),
    };
    match name {
        "host" => Ok(rustix::system::uname().nodename().to_string_lossy().into_owned()),
        "user" => Ok(rustix::process::geteuid().as_raw().to_string()),
        "command" => {
            Ok(context.command.file_name().unwrap_or_default().to_string_lossy().into_owned())
        }
        "date" => time_prefix("2026-01-31".len()),
        "hour" => time_prefix("2026-01-31T14".len()),
        _ => match name.strip_prefix("env:") {
            Some(name) => std::env::var(name).map_err(|error| {
                let problem = if error == VarError::NotPresent { "not set" } else { "not UTF-8" };
                format!("needs environment variable `{}`, which is {problem}", redact(name))
            }),
            None => Err(format!(
                "has the unknown placeholder `{{{}}}`; expected {{host}}, {{user}}, {{command}}, \
                 {{date}}, {{hour}} or {{env:NAME}}",
                redact(name)
            )),
        },
    }
}

fn invalid(template: &str, reason: &str) -> Exit {
    let masked = redact(template);
    // The reason can quote a part of the password, as in ODBC's `PWD={secret}`.
    let reason = if masked == template { reason } else { "has an invalid placeholder or brace" };
    Exit::usage(format!("the key template `{}` {reason}", masked.escape_debug()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn expanded(template: &str) -> Result<String, String> {
        let now = Some(SystemTime::UNIX_EPOCH + Duration::from_secs(1_769_868_000));
        let context = TemplateContext { command: Path::new("/opt/bin/report.sh"), now };
        expand(template, &context).map_err(|exit| exit.reason.unwrap_or_default())
    }

    #[test]
    fn placeholders_are_expanded() {
        for (template, key) in [
            ("a:b", "a:b"),
            ("{command}:{date}", "report.sh:2026-01-31"),
            ("{hour}", "2026-01-31T14"),
            ("{{x}} {{{command}}}", "{x} {report.sh}"),
        ] {
            assert_eq!(expanded(template).as_deref(), Ok(key), "{template}");
        }
        let host = expanded("{host}:{user}").unwrap();
        assert!(host.len() > 2 && !host.contains('{'), "{host}");
    }

    #[test]
    fn errors_name_the_cause() {
        for (template, hint) in [
            ("{hots}", "{host}"),
            ("{env:NO_SUCH_VARIABLE_HERE}", "not set"),
            ("{host", "unmatched brace"),
            ("a}", "unmatched brace"),
            ("{a{host}}", "unmatched brace"),
            ("{}", "unknown placeholder"),
            ("PWD={secret}", "`PWD=***` has an invalid placeholder or brace"),
        ] {
            let reason = expanded(template).unwrap_err();
            assert!(reason.contains(hint), "{template}: {reason}");
        }
    }
}
