//! The summary of the report, as plain text.

use super::Section;
use crate::cli::output::table::{Table, Width};

/// Lays out the headline sections. The other sections and the notes on the columns would fill several screens.
pub(in crate::cli::commands::compare) fn summary(sections: &[Section], width: Width) -> String {
    let headlines = sections.iter().filter(|content| content.is_headline);
    headlines.map(|content| section(content, width)).collect::<Vec<_>>().join("\n\n")
}

fn section(section: &Section, width: Width) -> String {
    let mut lines = vec![section.title.clone()];
    for text in &section.paragraphs {
        lines.push(Table::paragraph(&text.content).indented().render(width));
    }
    if !section.rows.is_empty() {
        lines.push(table(section).indented().render(width));
    }
    lines.join("\n")
}

fn table(section: &Section) -> Table {
    let header = section.columns.iter().map(|name| name.to_uppercase()).collect::<Vec<_>>();
    let rows = section.rows.iter().map(|row| row.iter().map(|cell| cell.content.clone()).collect());
    let table = Table::new([header].into_iter().chain(rows));
    if section.prose { table } else { table.of_numbers() }
}
