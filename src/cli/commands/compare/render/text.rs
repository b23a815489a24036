//! The report as plain text, for a terminal.

use super::Section;

/// The column at which paragraphs and notes wrap.
const WIDTH: usize = 100;

pub(in crate::cli::commands::compare) fn page(sections: &[Section]) -> String {
    sections.iter().map(section).collect::<Vec<_>>().join("\n\n")
}

fn section(section: &Section) -> String {
    let paragraphs = section.paragraphs.iter().map(|text| wrap("  ", &text.content));
    let notes = section.notes.iter().map(|(term, text)| wrap("  - ", &format!("{term}: {text}")));
    let blocks = [paragraphs.collect(), table(section), notes.collect()];
    let blocks: Vec<_> =
        blocks.iter().filter(|lines| !lines.is_empty()).map(|lines| lines.join("\n")).collect();
    format!("{}\n{}", section.title, blocks.join("\n\n"))
}

/// Returns the lines of the table, with the first column aligned left and the others right.
fn table(section: &Section) -> Vec<String> {
    if section.rows.is_empty() {
        return Vec::new();
    }
    let mut rows = vec![section.columns.clone()];
    rows.extend(section.rows.iter().map(|row| row.iter().map(|cell| &*cell.content).collect()));
    let pad = |(column, cell): (usize, &&str)| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        let width = cells.map(|cell| cell.chars().count()).max().unwrap_or(0);
        if column == 0 { format!("  {cell:<width$}") } else { format!("  {cell:>width$}") }
    };
    rows.iter().map(|row| row.iter().enumerate().map(pad).collect()).collect()
}

/// Wraps `text` after `prefix`, and indents continuation lines to match.
fn wrap(prefix: &str, text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < WIDTH => {
                line.extend([" ", word]);
            }
            Some(_) => lines.push(" ".repeat(prefix.len()) + word),
            None => lines.push(format!("{prefix}{word}")),
        }
    }
    lines.join("\n")
}
