//! Formats the report for reading. [`sections`] builds the content once. [`markdown`] and [`html`] lay
//! out all of it, and [`text`] its summary.

mod content;
pub(super) mod html;
pub(super) mod markdown;
#[cfg(test)]
mod tests;
pub(super) mod text;
mod timeline;

pub(super) use self::content::sections;
use super::args::WorkloadKind;
use crate::cli::output::escaped;
use crate::cli::output::time::format_micros;

const TITLE: &str = "Stores compared";

/// A part of the report. Its non-empty fields are shown in this order.
#[derive(Default)]
pub(super) struct Section {
    title: String,
    paragraphs: Vec<Text>,
    /// Headings, each with its items.
    lists: Vec<(String, Vec<Text>)>,
    columns: Vec<&'static str>,
    rows: Vec<Vec<Text>>,
    /// Whether the cells are phrases, which are aligned left, rather than numbers.
    prose: bool,
    /// Terms, usually column names, with their explanations.
    notes: Vec<(String, String)>,
    /// Only HTML has figures.
    figure: Option<Figure>,
    /// Whether it is part of the summary, which HTML shows unfolded.
    is_headline: bool,
}

/// The last section, which states what was compared with the baseline.
pub(super) fn closing(scope: String) -> Section {
    let title = "Scope".to_owned();
    Section { title, paragraphs: vec![scope.into()], is_headline: true, ..Section::default() }
        .escaped()
}

enum Figure {
    /// The charts of a workload, shown before its table.
    Charts(WorkloadKind),
    /// The timelines of the fault with this name.
    Timelines(String),
}

impl Section {
    /// Escapes control characters, which names and the texts of servers may contain.
    fn escaped(mut self) -> Self {
        let escape = |text: &mut String| *text = escaped(text);
        escape(&mut self.title);
        for (heading, items) in &mut self.lists {
            escape(heading);
            items.iter_mut().for_each(|item| escape(&mut item.content));
        }
        let texts = self.paragraphs.iter_mut().chain(self.rows.iter_mut().flatten());
        texts.for_each(|text| escape(&mut text.content));
        self.notes.iter_mut().flat_map(|(term, explanation)| [term, explanation]).for_each(escape);
        self
    }
}

/// A paragraph, a list item or a table cell.
struct Text {
    content: String,
    tone: Tone,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Tone {
    Plain,
    /// A risk that does not affect the exit code.
    Caution,
    /// A safety violation or regression.
    Alert,
}

impl Text {
    fn caution(content: impl Into<String>) -> Self {
        Self { content: content.into(), tone: Tone::Caution }
    }

    fn alert(content: impl Into<String>) -> Self {
        Self::alert_if(true, content)
    }

    fn alert_if(alert: bool, content: impl Into<String>) -> Self {
        Self { content: content.into(), tone: if alert { Tone::Alert } else { Tone::Plain } }
    }
}

impl<T: Into<String>> From<T> for Text {
    fn from(content: T) -> Self {
        Self::alert_if(false, content)
    }
}

/// Splits `text` into parts, with `true` for code between backticks. Text with an unmatched
/// backtick or an empty span has no code.
fn code_spans(text: &str) -> Vec<(bool, &str)> {
    let parts: Vec<_> = [false, true].into_iter().cycle().zip(text.split('`')).collect();
    let is_regular = parts.len() % 2 == 1 && !text.contains("``");
    if is_regular { parts } else { vec![(false, text)] }
}

fn format_millis(millis: u64) -> String {
    match millis {
        ..1000 => format!("{millis} ms"),
        _ => format_micros(millis as f64 * 1e3),
    }
}
