//! Detects URLs that are valid, but probably not what the user meant.

use lockkit_core::url::{ConnectUrl, months_warning};

/// Returns the warnings for the trimmed URL `text`. They quote no values.
pub(super) fn for_url(text: &str) -> Vec<String> {
    let mut warnings = durations_in_months(text);
    if has_stray_characters(text) {
        warnings.push(
            "the URL contains an invisible character, or white space before `?` or `&`, so it may \
             name different locks than the same URL without it; remove or percent-encode it"
                .to_owned(),
        );
    }
    if has_variable_reference(text) {
        warnings.push(
            "the URL contains `${…}`, but lockkit does not expand variables; substitute the \
             value, or write a literal `$` as `%24`"
                .to_owned(),
        );
    }
    warnings
}

fn durations_in_months(text: &str) -> Vec<String> {
    let Ok(url) = ConnectUrl::parse(text) else { return Vec::new() };
    let is_duration = |name: &str| {
        matches!(name, "ttl" | "stop_margin" | "poll_min" | "poll_max")
            || name.to_ascii_lowercase().ends_with("timeout")
    };
    let durations = url.into_params().take_for_driver(is_duration);
    durations.iter().filter_map(|(name, value)| months_warning(name, value)).collect()
}

/// Whether `url` contains invisible characters or stray white space that trimming does not remove,
/// for example because parameters were appended to a URL that ended with a newline.
fn has_stray_characters(url: &str) -> bool {
    url.contains(|c: char| c.is_control() || matches!(c, '\u{200b}' | '\u{feff}'))
        || url.split(['?', '&']).any(|part| part.ends_with(char::is_whitespace))
}

/// Whether `url` contains `${NAME}`. A bare `$NAME` is too common in passwords.
fn has_variable_reference(url: &str) -> bool {
    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    url.split("${").skip(1).any(|rest| rest.split_once('}').is_some_and(|(name, _)| is_name(name)))
}
