//! Parses a Vixie cron expression, and explains what is wrong with an invalid one.

use std::num::IntErrorKind;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};

/// One of the five fields of an expression.
struct Field {
    name: &'static str,
    unit: &'static str,
    first: u8,
    last: u8,
    /// The other spellings of its values, for a message.
    alternatives: &'static str,
}

const FIELDS: [Field; 5] = [
    Field { name: "minute", unit: "minutes", first: 0, last: 59, alternatives: "" },
    Field { name: "hour", unit: "hours", first: 0, last: 23, alternatives: "" },
    Field { name: "day", unit: "days", first: 1, last: 31, alternatives: "" },
    Field { name: "month", unit: "months", first: 1, last: 12, alternatives: " or JAN to DEC" },
    Field {
        name: "day of the week",
        unit: "days of the week",
        first: 0,
        last: 6,
        alternatives: ", 7 or SUN to SAT",
    },
];

/// Parses the upper-case `fields` of an expression. The error is the cause, for a message.
pub(super) fn parse(fields: &[String]) -> Result<Cron, String> {
    match fields {
        [zone, ..] if zone.starts_with("CRON_TZ=") || zone.starts_with("TZ=") => {
            Err("give the time zone separately, as with `--tz`".to_owned())
        }
        [name] if name.starts_with('@') => {
            CronParser::builder().build().parse(name).map_err(|_| {
                "expected `@hourly`, `@daily`, `@weekly`, `@monthly` or `@yearly`".to_owned()
            })
        }
        [_, _, day, _, weekday] => {
            if day.contains(['L', 'W', '?']) || weekday.contains(['L', '#', '?', '+']) {
                return Err("`L`, `W`, `#`, `?` and `+` are not part of Vixie cron".to_owned());
            }
            // By default, croner treats a day such as `*/2` as an alternative to the day of the week.
            let parser = CronParser::builder()
                .fixed_time_rule(FixedTimeRule::NoWildcard)
                .dom_and_dow(day.starts_with('*') || weekday.starts_with('*'))
                .build();
            parser.parse(&fields.join(" ")).map_err(|_| explain(fields))
        }
        _ => {
            let has_more = fields.len() > FIELDS.len();
            Err(format!(
                "expected 5 fields (minute, hour, day, month, day of the week), but found {}{}",
                fields.len(),
                if has_more { "; remove any seconds, year or command" } else { "" }
            ))
        }
    }
}

/// Refuses a step that exceeds its field. A step starts over with its field, so cron would run `*/90` every
/// 60 minutes.
pub(super) fn check_steps(expression: &str) -> Result<(), String> {
    let texts: Vec<&str> = expression.split_whitespace().collect();
    // The position of a field means nothing then, and `parse` reports the count.
    if texts.len() != FIELDS.len() {
        return Ok(());
    }

    for (text, Field { unit, first, last, .. }) in texts.into_iter().zip(FIELDS) {
        let size = last - first + 1;
        for part in text.split(',') {
            let Some((_, step)) = part.split_once('/') else { continue };
            let is_too_large = match step.parse::<u8>() {
                Ok(step) => step > size,
                Err(error) => *error.kind() == IntErrorKind::PosOverflow,
            };
            if is_too_large {
                return Err(format!(
                    "the step in `{part}` exceeds the {size} {unit} of its field, so the job would run \
                     more often than that; use a period instead (`once_per` or `--once-per`)"
                ));
            }
        }
    }
    Ok(())
}

/// Describes the first invalid part of five `fields`. croner's errors name neither it nor its field.
fn explain(fields: &[String]) -> String {
    for (index, (text, field)) in fields.iter().zip(&FIELDS).enumerate() {
        if let Some(part) = text.split(',').find(|part| !is_valid(index, part)) {
            return explain_part(index, field, part);
        }
    }
    "expected a cron expression".to_owned()
}

fn explain_part(index: usize, field: &Field, part: &str) -> String {
    let Field { name, unit, first, last, alternatives } = field;
    if part.is_empty() {
        return format!("the list of {unit} has an empty item");
    }

    let (range, step) =
        part.split_once('/').map_or((part, None), |(range, step)| (range, Some(step)));
    if let Some(step) = step {
        if !is_valid(index, &format!("*/{step}")) {
            return format!("the step in `{part}` must be a positive number");
        }
        if is_valid(index, &format!("{range}-{last}/{step}")) {
            return format!("a step needs a range; write `{range}-{last}/{step}` for `{part}`");
        }
    }
    if let Some((start, end)) = range.split_once('-') {
        let halves = format!("{start}-{last},{first}-{end}");
        if is_valid(index, &halves) {
            // A step would start over in the second half.
            return match step {
                Some(_) => format!("a range must ascend; list the values of `{part}`"),
                None => format!("a range must ascend; write `{halves}` for `{part}`"),
            };
        }
    }
    format!("`{part}` is not a valid {name}; expected {first} to {last}{alternatives}")
}

/// Whether `text` is valid as the field at `index`.
fn is_valid(index: usize, text: &str) -> bool {
    let fields = (0..FIELDS.len()).map(|each| if each == index { text } else { "*" });
    CronParser::builder().build().parse(&fields.collect::<Vec<_>>().join(" ")).is_ok()
}
