//! Lays out tables and paragraphs.
//!
//! On a terminal, cells wrap to fit its width. Other output has one line per row, so that it is easy to search.

use std::io::IsTerminal;

use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, ColumnConstraint, ContentArrangement};
use unicode_width::UnicodeWidthStr;

use super::escaped;

/// The spaces between two columns, and before an indented table.
const GAP: u16 = 2;

/// The width of a terminal that does not report its size.
const DEFAULT_WIDTH: u16 = 80;

/// comfy-table counts columns in 16 bits, and another program can store a label of any length.
const MAX_CELL_CHARS: usize = 16_384;

/// Without a terminal, a row with a wider cell is not aligned, so that one long key or label does not widen
/// every line.
const MAX_ALIGNED_WIDTH: usize = 60;

/// The number of columns that a line may have.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Width {
    Columns(u16),
    Unlimited,
}

impl Width {
    pub(crate) fn of_stdout() -> Self {
        let stdout = std::io::stdout();
        if !stdout.is_terminal() {
            return Self::Unlimited;
        }
        match rustix::termios::tcgetwinsize(&stdout) {
            Ok(size) if size.ws_col > 0 => Self::Columns(size.ws_col),
            _ => Self::Columns(DEFAULT_WIDTH),
        }
    }
}

/// Rows of text in aligned columns, without borders. Control characters are escaped.
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
    indent: u16,
    has_numbers: bool,
}

impl Table {
    pub(crate) fn new(
        rows: impl IntoIterator<Item = impl IntoIterator<Item = impl AsRef<str>>>,
    ) -> Self {
        let rows =
            rows.into_iter().map(|row| row.into_iter().map(|text| cell(text.as_ref())).collect());
        Self { rows: rows.collect(), indent: 0, has_numbers: false }
    }

    /// A table with a single cell.
    pub(crate) fn paragraph(text: &str) -> Self {
        Self::new([[text]])
    }

    pub(crate) fn indented(self) -> Self {
        Self { indent: GAP, ..self }
    }

    /// Aligns every column but the first to the right.
    pub(crate) fn of_numbers(self) -> Self {
        Self { has_numbers: true, ..self }
    }

    /// Returns the lines, without a final newline.
    pub(crate) fn render(&self, width: Width) -> String {
        if let Width::Columns(_) = width {
            return self.lay_out(&self.rows, width);
        }

        let aligned = self.lay_out(self.rows.iter().filter(|row| is_aligned(row)), width);
        let mut aligned = aligned.split('\n');
        let lines = self.rows.iter().map(|row| {
            if is_aligned(row) {
                aligned.next().unwrap_or_default().to_owned()
            } else {
                self.lay_out([row], width)
            }
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    fn lay_out<'a>(&self, rows: impl IntoIterator<Item = &'a Vec<String>>, width: Width) -> String {
        let mut table = comfy_table::Table::new();
        table.load_style(NOTHING).add_rows(rows);
        for (index, column) in table.column_iter_mut().enumerate() {
            column.set_padding((self.padding(index), 0));
            if self.has_numbers && index > 0 {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }

        if let Width::Columns(width) = width {
            let minimums = self.minimum_widths(table.column_count(), width).into_iter();
            let minimums = minimums.map(comfy_table::Width::Fixed);
            table.set_constraints(minimums.map(ColumnConstraint::LowerBoundary));
            table.set_content_arrangement(ContentArrangement::Dynamic).set_width(width);
        }
        table.trim_fmt()
    }

    fn padding(&self, column: usize) -> u16 {
        if column == 0 { self.indent } else { GAP }
    }

    /// The width of each column, with its padding, at which no word is split. If those exceed `width`
    /// together, the longest words are split.
    fn minimum_widths(&self, columns: usize, width: u16) -> Vec<u16> {
        let longest_word = |column: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(column));
            let longest = cells.flat_map(|cell| cell.split(' ')).map(str::width).max();
            // comfy-table gives even an empty column a width of one.
            u16::try_from(longest.unwrap_or(0).max(1)).unwrap_or(u16::MAX)
        };
        let longest_words: Vec<_> = (0..columns).map(longest_word).collect();

        let with_limit = |limit: u16| -> Vec<u16> {
            let words = longest_words.iter().enumerate();
            words
                .map(|(column, word)| self.padding(column).saturating_add(limit.min(*word)))
                .collect()
        };
        let fits =
            |widths: &Vec<u16>| widths.iter().copied().map(u32::from).sum::<u32>() <= width.into();
        (1..=width).rev().map(with_limit).find(fits).unwrap_or_default()
    }
}

/// The last cell of a row can have any width, because no column follows it.
fn is_aligned(row: &[String]) -> bool {
    row.iter().rev().skip(1).all(|cell| cell.width() <= MAX_ALIGNED_WIDTH)
}

fn cell(text: &str) -> String {
    let mut text = escaped(text);
    if let Some((end, _)) = text.char_indices().nth(MAX_CELL_CHARS) {
        text.replace_range(end.., "…");
    }
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn wide_characters_are_aligned() {
        let table = Table::new([["JOB", "STATE"], ["订单:结算", "ok"], ["report", "ok"]]);
        let expected = "JOB        STATE\n订单:结算  ok\nreport     ok";
        assert_eq!(table.render(Width::Unlimited), expected);
        assert_eq!(table.render(Width::Columns(80)), expected);
    }

    #[test]
    fn only_a_terminal_wraps_and_it_keeps_a_key_whole() {
        let table = Table::new([["orders:lock:settlement", "held by the nightly job"]]).indented();
        assert_eq!(
            table.render(Width::Unlimited),
            "  orders:lock:settlement  held by the nightly job"
        );

        let wrapped = table.render(Width::Columns(38));
        let lines: Vec<_> = wrapped.lines().map(str::trim).collect();
        assert_eq!(lines, ["orders:lock:settlement  held by the", "nightly job"]);
    }

    #[test]
    fn a_long_cell_widens_only_its_own_line() {
        let long = "k".repeat(500);
        let table = Table::new([["KEY", "MODE"], [&long, "shared"], ["report", "exclusive"]]);
        let expected = format!("KEY     MODE\n{long}  shared\nreport  exclusive");
        assert_eq!(table.render(Width::Unlimited), expected);
    }

    #[test]
    fn a_table_with_an_empty_column_fits() {
        let text =
            Table::new([["订a订aaaaa", "a订a订订a订a", "", "订a订a订"]]).render(Width::Columns(30));
        assert!(text.lines().all(|line| line.width() <= 30), "{text}");
    }

    #[test]
    fn a_cell_cannot_start_a_row_or_overflow_the_layout() {
        assert_eq!(Table::paragraph("a\nb").render(Width::Unlimited), r"a\nb");

        let table = Table::new([["key".to_owned(), "订".repeat(100_000)]]);
        assert_eq!(table.render(Width::Unlimited).lines().count(), 1);
        assert!(table.render(Width::Columns(80)).ends_with('…'));
    }

    proptest! {
        #[test]
        fn a_table_fits_and_loses_no_text(
            rows in prop::collection::vec(prop::array::uniform4("[a-c订 ]{0,60}"), 1..5),
            width in 20..120_u16,
        ) {
            let text = Table::new(&rows).render(Width::Columns(width));
            prop_assert!(text.lines().all(|line| line.width() <= width.into()), "{text}");

            let count = |text: &str| text.chars().filter(|c| !c.is_whitespace()).count();
            prop_assert_eq!(count(&text), count(&rows.concat().concat()));
        }
    }
}
