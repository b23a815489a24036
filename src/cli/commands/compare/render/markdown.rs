//! The report as Markdown, for a pull request comment or a CI summary.

use super::{Section, TITLE, Text, Tone, code_spans};

pub(in crate::cli::commands::compare) fn page(sections: &[Section]) -> String {
    let mut page = format!("### {TITLE}\n");
    for section in sections {
        page = format!("{}\n\n#### {}\n\n", page.trim_end(), escape(&section.title));
        page.extend(section.paragraphs.iter().map(|text| styled(text) + "\n\n"));
        for (heading, items) in &section.lists {
            page += &format!("- **{}**\n", escape(heading));
            page.extend(items.iter().map(|item| format!("  - {}\n", escape(&item.content))));
        }
        if !section.rows.is_empty() {
            page += &row(section.columns.iter().map(ToString::to_string));
            page += &row(section.columns.iter().map(|_| "---".to_owned()));
            page.extend(section.rows.iter().map(|cells| row(cells.iter().map(styled))));
            page.push('\n');
        }
        for (term, text) in &section.notes {
            page += &format!("- **{}**: {}\n", escape(term), escape(text));
        }
    }
    page
}

fn styled(text: &Text) -> String {
    let content = escape(&text.content);
    if text.tone == Tone::Plain { content } else { format!("**{content}**") }
}

fn row(cells: impl Iterator<Item = String>) -> String {
    format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "))
}

/// Escapes all inline markup except code spans.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for (is_code, part) in code_spans(text) {
        // In a table, `|` ends the cell even inside a code span.
        if is_code && !part.contains('|') {
            escaped.extend(["`", part, "`"]);
            continue;
        }
        for c in part.chars() {
            escaped.extend(r"\`*_[]<>&|~$".contains(c).then_some('\\'));
            escaped.push(c);
        }
    }
    escaped
}
