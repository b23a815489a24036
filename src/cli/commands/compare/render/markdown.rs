//! The report as Markdown, for a pull request comment or a CI summary.

use super::{Section, TITLE, Text};

pub(in crate::cli::commands::compare) fn page(sections: &[Section]) -> String {
    let mut page = format!("### {TITLE}\n");
    for section in sections {
        page += &format!("\n#### {}\n\n", section.title);
        page.extend(section.paragraphs.iter().map(|text| styled(text) + "\n\n"));
        if !section.rows.is_empty() {
            page += &row(section.columns.iter());
            page += &row(section.columns.iter().map(|_| "---"));
            page.extend(section.rows.iter().map(|cells| row(cells.iter().map(styled))));
            page.push('\n');
        }
        page.extend(section.notes.iter().map(|(term, text)| format!("- **{term}**: {text}\n")));
    }
    page
}

fn styled(text: &Text) -> String {
    if text.alert { format!("**{}**", text.content) } else { text.content.clone() }
}

fn row(cells: impl Iterator<Item = impl AsRef<str>>) -> String {
    let cells: Vec<_> = cells.map(|cell| cell.as_ref().replace('|', "\\|")).collect();
    format!("| {} |\n", cells.join(" | "))
}
