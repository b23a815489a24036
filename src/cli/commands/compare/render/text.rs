//! The report as plain text, for a terminal.

use super::Section;

/// The column at which text wraps.
const WIDTH: usize = 100;

const GAP: &str = "  ";

pub(in crate::cli::commands::compare) fn page(sections: &[Section]) -> String {
    sections.iter().map(section).collect::<Vec<_>>().join("\n\n")
}

fn section(section: &Section) -> String {
    let paragraphs = section.paragraphs.iter().map(|text| paragraph("  ", &text.content));
    let lists = section.lists.iter().flat_map(|(heading, items)| {
        let items = items.iter().map(|item| paragraph("    - ", &item.content));
        [paragraph("  ", heading)].into_iter().chain(items)
    });
    let notes =
        section.notes.iter().map(|(term, text)| paragraph("  - ", &format!("{term}: {text}")));
    let blocks = [paragraphs.collect(), lists.collect(), table(section), notes.collect()];
    let blocks: Vec<_> =
        blocks.iter().filter(|lines| !lines.is_empty()).map(|lines| lines.join("\n")).collect();
    format!("{}\n{}", section.title, blocks.join("\n\n"))
}

/// Returns the lines of the table. Names and phrases are aligned left, and numbers right.
fn table(section: &Section) -> Vec<String> {
    if section.rows.is_empty() {
        return Vec::new();
    }
    let mut rows = vec![section.columns.clone()];
    rows.extend(section.rows.iter().map(|row| row.iter().map(|cell| &*cell.content).collect()));
    let widths = column_widths(&rows, section.columns.len());
    let mut lines = Vec::new();
    for row in rows {
        let cells: Vec<_> = row.iter().zip(&widths).map(|(cell, &w)| wrap(cell, w)).collect();
        for index in 0..cells.iter().map(Vec::len).max().unwrap_or(0) {
            let pad = |(column, (cell, &width)): (usize, (&Vec<String>, &usize))| {
                let text = cell.get(index).map_or("", String::as_str);
                match column == 0 || section.prose {
                    true => format!("{GAP}{text:<width$}"),
                    false => format!("{GAP}{text:>width$}"),
                }
            };
            let line: String = cells.iter().zip(&widths).enumerate().map(pad).collect();
            lines.push(line.trim_end().to_owned());
        }
    }
    lines
}

/// Narrows the widest columns until the table fits into [`WIDTH`], or only long words remain.
fn column_widths(rows: &[Vec<&str>], columns: usize) -> Vec<usize> {
    let limits = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        let longest_word = cells.clone().flat_map(|cell| words(cell)).map(|word| len(&word)).max();
        (cells.map(|cell| len(cell)).max().unwrap_or(0), longest_word.unwrap_or(0))
    };
    let mut widths: Vec<(usize, usize)> = (0..columns).map(limits).collect();
    while widths.iter().map(|(width, _)| width + GAP.len()).sum::<usize>() > WIDTH {
        let Some((widest, _)) = widths.iter_mut().filter(|(width, min)| width > min).max() else {
            break;
        };
        *widest -= 1;
    }
    widths.into_iter().map(|(width, _)| width).collect()
}

/// Wraps `text` after `prefix`, and indents continuation lines to match.
fn paragraph(prefix: &str, text: &str) -> String {
    let separator = format!("\n{}", " ".repeat(prefix.len()));
    format!("{prefix}{}", wrap(text, WIDTH - prefix.len()).join(&separator))
}

fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in words(text) {
        match lines.last_mut() {
            Some(line) if len(line) + len(&word) < width => line.extend([" ", &word]),
            _ => lines.push(word),
        }
    }
    lines
}

/// Splits `text` where a line may end, which is not between a number and its unit.
fn words(text: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match words.last_mut() {
            Some(number) if ["s", "ms", "µs"].contains(&word) => number.extend([" ", word]),
            _ => words.push(word.to_owned()),
        }
    }
    words
}

fn len(text: &str) -> usize {
    text.chars().count()
}
