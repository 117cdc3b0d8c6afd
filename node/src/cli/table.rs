//! Plain tables: aligned columns, no frames, so that `awk` reads them too.

use std::collections::BTreeSet;

use super::output::{Painter, Style, printable};

/// One cell of a table, with its text, style and alignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cell {
    text: String,
    style: Style,
    /// Advice that is printed below the table.
    advice: Vec<String>,
    right_aligned: bool,
}

impl Cell {
    /// Creates a left-aligned cell. Empty text is shown as `-`, so that tools such as `awk` can count columns.
    pub(crate) fn new(text: impl AsRef<str>) -> Self {
        let text = printable(text.as_ref());
        let text = if text.is_empty() { "-".to_owned() } else { text };
        Self { text, style: Style::Plain, advice: Vec::new(), right_aligned: false }
    }

    /// Creates a cell from a message of the form `reason; advice`, where the advice names a command. The cell shows the
    /// reason. The advice is printed below the table, once for all rows that share it.
    pub(crate) fn reason(message: &str) -> Self {
        let mut clauses: Vec<&str> = message.split("; ").collect();
        let advice = clauses.extract_if(1.., |clause| clause.contains("`updraft ")).map(printable).collect();
        Self { advice, ..Self::new(clauses.join("; ")) }
    }

    /// Creates a cell whose text is truncated to `max_chars` characters.
    pub(crate) fn truncated(text: impl AsRef<str>, max_chars: usize) -> Self {
        let text = text.as_ref();
        match text.char_indices().nth(max_chars) {
            Some(_) => Self::new(text.chars().take(max_chars - 1).chain(['…']).collect::<String>()),
            None => Self::new(text),
        }
    }

    /// Creates a right-aligned cell, for a number.
    pub(crate) fn number(text: impl AsRef<str>) -> Self {
        Self { right_aligned: true, ..Self::new(text) }
    }

    /// Sets the cell's style.
    #[must_use]
    pub(crate) fn styled(mut self, style: Style) -> Self {
        self.style = style;
        self
    }

    fn width(&self) -> usize {
        self.text.chars().count()
    }
}

/// A plain-text table with a header and aligned columns.
#[derive(Debug)]
pub(crate) struct Table {
    header: Vec<Cell>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    pub(crate) fn new(columns: &[&str]) -> Self {
        Self { header: columns.iter().map(|name| Cell::new(name).styled(Style::Bold)).collect(), rows: Vec::new() }
    }

    pub(crate) fn row(&mut self, cells: Vec<Cell>) {
        self.rows.push(cells);
    }

    /// The table as text, line feeds included.
    pub(crate) fn render(&self, painter: Painter) -> String {
        let all = || std::iter::once(&self.header).chain(&self.rows);
        let columns = all().map(Vec::len).max().unwrap_or(0);
        let widths: Vec<_> = (0..columns)
            .map(|column| all().filter_map(|row| row.get(column)).map(Cell::width).max().unwrap_or(0))
            .collect();
        let rights: Vec<_> = (0..columns)
            .map(|column| self.rows.iter().filter_map(|row| row.get(column)).any(|cell| cell.right_aligned))
            .collect();
        let mut text = String::new();
        for row in all() {
            let mut line = String::new();
            for (column, cell) in row.iter().enumerate() {
                let padding = " ".repeat(widths[column] - cell.width());
                let shown = painter.paint(cell.style, &cell.text);
                let last = column + 1 == row.len();
                match (rights[column], last) {
                    (true, _) => line.extend([padding, shown]),
                    (false, true) => line.push_str(&shown),
                    (false, false) => line.extend([shown, padding]),
                }
                if !last {
                    line.push_str("  ");
                }
            }
            text.push_str(&line);
            text.push('\n');
        }
        let advice: BTreeSet<&String> = all().flatten().flat_map(|cell| &cell.advice).collect();
        text.extend(advice.into_iter().map(|advice| format!("hint: {advice}\n")));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_content_and_numbers_are_right_aligned() {
        let mut table = Table::new(&["NAME", "SIZE", "NOTE"]);
        table.row(vec![Cell::new("a"), Cell::number("1.0 KiB"), Cell::new("x")]);
        table.row(vec![Cell::new("longer"), Cell::number("5 B"), Cell::new("")]);
        assert_eq!(
            table.render(Painter::new(false)),
            "NAME       SIZE  NOTE\na       1.0 KiB  x\nlonger      5 B  -\n"
        );
    }

    #[test]
    fn a_long_text_is_truncated() {
        assert_eq!(Cell::truncated("äbcd", 4), Cell::new("äbcd"));
        assert_eq!(Cell::truncated("äbcde", 4), Cell::new("äbc…"));
    }

    #[test]
    fn colours_do_not_shift_columns_and_foreign_text_cannot_add_any() {
        let mut table = Table::new(&["A", "B"]);
        table.row(vec![Cell::new("\u{1b}[31mred").styled(Style::Good), Cell::new("z")]);
        assert_eq!(
            table.render(Painter::new(true)),
            "\u{1b}[1mA\u{1b}[0m         \u{1b}[1mB\u{1b}[0m\n\u{1b}[32m\u{fffd}[31mred\u{1b}[0m  z\n"
        );
    }

    #[test]
    fn advice_is_printed_once_below_the_table() {
        let mut table = Table::new(&["MACHINE", "REASON"]);
        for (machine, message) in [
            ("a", "held; for a test; `updraft unhold shop` lifts it"),
            ("b", "held; `updraft unhold shop` lifts it; for a test"),
            ("c", "paused; since Monday"),
        ] {
            table.row(vec![Cell::new(machine), Cell::reason(message)]);
        }
        let rows =
            "MACHINE  REASON\na        held; for a test\nb        held; for a test\nc        paused; since Monday\n";
        assert_eq!(table.render(Painter::new(false)), format!("{rows}hint: `updraft unhold shop` lifts it\n"));
    }
}
