//! Recognizes error replies about a missing command or permission.
//!
//! Inside a script, these errors have no specific code. Their wording differs between Redis 6, 7
//! and 8 and Valkey, and often omits the command.

use lockkit_core::support::ErrorClass;

const UNKNOWN_COMMAND: [&str; 2] = ["unknown command", "unknown redis command"];
const DENIED: [&str; 3] =
    ["no permissions to", "user executing the script can't", "acl failure in script"];
const DENIED_KEY: [&str; 2] = ["one of the keys", "to access a key"];
const DENIED_CHANNEL: [&str; 3] =
    ["one of the channels", "to access a channel", "publish to the channel"];

/// Returns the error's class, and its cause as a phrase that follows the server's address.
/// `command` is used if `text` does not name one.
pub(super) fn diagnose(text: &str, command: Option<&str>) -> Option<(ErrorClass, String)> {
    let text = text.to_ascii_lowercase();
    let contains = |fragments: &[&str]| fragments.iter().any(|fragment| text.contains(fragment));
    let named_after = |prefix| {
        let name = quoted_name(&text, prefix).or(command);
        name.map_or_default(|name| format!(" (`{}`)", name.to_ascii_uppercase()))
    };
    // Checked first, because this reply quotes the arguments, which can contain any text.
    if contains(&UNKNOWN_COMMAND) {
        let cause = format!(
            "does not support a required command{}; it may be disabled by `rename-command`, or \
             the server may be a sentinel, a proxy, or too old",
            named_after("unknown command ")
        );
        return Some((ErrorClass::Configuration, cause));
    }
    if !contains(&DENIED) {
        return None;
    }
    let what = if contains(&DENIED_KEY) {
        " (access to the keys under the prefix)".to_owned()
    } else if contains(&DENIED_CHANNEL) {
        " (access to the notification channels)".to_owned()
    } else if text.contains(" run ") {
        named_after("to run the ")
    } else {
        String::new()
    };
    let cause = format!("denied a permission that locks require{what}; check the user's ACL");
    Some((ErrorClass::Permission, cause))
}

/// The command name in quotes that follows `prefix`.
fn quoted_name<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let rest = text.split_once(prefix)?.1.strip_prefix(['\'', '`'])?;
    let name = rest.split_once(['\'', '`'])?.0;
    let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "|-_".contains(c));
    is_name.then_some(name)
}

/// The command on the line of the script `source` that the error `text` refers to.
pub(super) fn failed_command<'a>(text: &str, source: &'a str) -> Option<&'a str> {
    let position = text.split_once("user_script:")?.1.trim_start();
    let line: usize = position.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()?;
    let call = source.lines().nth(line.checked_sub(1)?)?.split_once("redis.call('")?.1;
    Some(call.split_once('\'')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The integration tests cover the replies of Redis 7 and 8 and of Valkey.
    #[test]
    fn replies_of_redis_6_are_recognized() {
        use ErrorClass::{Configuration, Permission};
        let source = "local a = 1\nredis.call('ZADD', KEYS[1], 1, a)";
        let in_script = |text| {
            format!("Error running script (call to f_0): @user_script:2: @user_script: 2: {text}")
        };
        for (text, class, cause) in [
            (in_script("Unknown Redis command called from Lua script"), Configuration, "`ZADD`"),
            (
                in_script("The user executing the script can't run this command or subcommand"),
                Permission,
                "`ZADD`",
            ),
            (
                "this user has no permissions to run the 'set' command or its subcommand".into(),
                Permission,
                "`SET`",
            ),
            (
                "unknown command `time`, with args beginning with: `no permissions to`".into(),
                Configuration,
                "`TIME`",
            ),
        ] {
            let found = diagnose(&text, failed_command(&text, source)).unwrap();
            assert!(found.0 == class && found.1.contains(cause), "{text}: {found:?}");
        }
    }

    #[test]
    fn other_errors_and_positions_are_ignored() {
        assert_eq!(diagnose("OOM command not allowed", Some("SET")), None);
        for text in ["", "@user_script:", "@user_script:0", "@user_script:9"] {
            assert_eq!(failed_command(text, "redis.call('SET')"), None);
        }
    }
}
