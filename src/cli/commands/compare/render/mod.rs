//! Formats the report for reading. [`sections`] builds the content once, and [`text`], [`markdown`]
//! and [`html`] lay it out.

mod content;
pub(super) mod html;
pub(super) mod markdown;
#[cfg(test)]
mod tests;
pub(super) mod text;

pub(super) use self::content::sections;
use super::args::WorkloadKind;
use crate::cli::output::escaped;

const TITLE: &str = "Lock services compared";

/// A part of the report. Every format shows the non-empty fields in this order.
#[derive(Default)]
pub(super) struct Section {
    title: String,
    paragraphs: Vec<Text>,
    /// The workload to draw charts for. Only HTML has charts.
    charts: Option<WorkloadKind>,
    columns: Vec<&'static str>,
    rows: Vec<Vec<Text>>,
    /// Terms, usually column names, with their explanations.
    notes: Vec<(String, String)>,
}

impl Section {
    /// Escapes control characters, which the names of services may contain.
    fn escaped(mut self) -> Self {
        let texts = self.paragraphs.iter_mut().chain(self.rows.iter_mut().flatten());
        let notes = self.notes.iter_mut().flat_map(|(term, explanation)| [term, explanation]);
        for text in texts.map(|text| &mut text.content).chain(notes) {
            *text = escaped(text);
        }
        self
    }
}

/// A paragraph or a table cell.
struct Text {
    content: String,
    /// Highlights a safety violation or regression.
    alert: bool,
}

impl<T: Into<String>> From<T> for Text {
    fn from(content: T) -> Self {
        Self { content: content.into(), alert: false }
    }
}

/// Formats microseconds with a suitable unit and about three digits.
fn format_micros(micros: f64) -> String {
    match micros {
        ..1e3 => format!("{micros:.0} µs"),
        ..1e4 => format!("{:.1} ms", micros / 1e3),
        ..1e6 => format!("{:.0} ms", micros / 1e3),
        _ => format!("{:.1} s", micros / 1e6),
    }
}
