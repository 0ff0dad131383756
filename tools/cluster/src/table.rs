//! Aligns rows of cells as the columns of a table, with the elastic tabstops of `tabwriter`.
//!
//! A cell may have any width, whereas `format!` panics for a width above 65,535. No line ends with
//! padding, so a long text in the last column costs nothing in the other rows. No table ends with a
//! line break.

use std::io::Write;

use tabwriter::{Alignment, TabWriter};

/// The spaces between two columns of a plain table.
const GAP: usize = 2;

/// A table of figures: the first column is aligned to the left, and the others to the right.
pub fn columns(rows: &[Vec<String>]) -> String {
    // A `TabWriter` has one alignment, so the figures are laid out first, and then form one column.
    let rows = rectangular(rows);
    let figures = rows.iter().map(|row| row[1..].join("\t") + "\t");
    let figures = align(figures, Alignment::Right, GAP);
    let lines = rows.iter().zip(figures).map(|(row, figures)| format!("{}\t{figures}", row[0]));
    align(lines, Alignment::Left, GAP).join("\n")
}

/// A table of words: all columns are aligned to the left.
pub fn left_aligned(rows: &[Vec<String>]) -> String {
    align(rectangular(rows).iter().map(|row| row.join("\t")), Alignment::Left, GAP).join("\n")
}

/// A Markdown table that also suits a terminal. The first row is its header.
pub fn markdown(rows: &[Vec<String>]) -> String {
    let mut rows = rectangular(rows);
    let Some(header) = rows.first() else { return String::new() };
    // An empty row shows the width of each column, and becomes the rule below the header.
    rows.insert(1, vec![String::new(); header.len()]);
    let lines = rows.iter().map(|row| format!("| {}\t|", row.join("\t| ")));
    let mut lines = align(lines, Alignment::Left, 1);
    lines[1] = lines[1].replace(' ', "-").replace("|-", "| ").replace("-|", " |");
    lines.join("\n")
}

/// Gives all rows the same number of cells, at least one, and takes the tabs and line breaks out of
/// the cells. Each of those would end a column for `tabwriter`, and so would a shorter row.
fn rectangular(rows: &[Vec<String>]) -> Vec<Vec<String>> {
    let length = rows.iter().map(Vec::len).fold(1, usize::max);
    let filled = |row: &Vec<String>| {
        let mut cells: Vec<String> =
            row.iter().map(|cell| cell.replace(['\t', '\n'], " ")).collect();
        cells.resize(length, String::new());
        cells
    };
    rows.iter().map(filled).collect()
}

/// Pads each cell that a tab ends to the width of its column, and adds `gap` spaces.
fn align(lines: impl Iterator<Item = String>, alignment: Alignment, gap: usize) -> Vec<String> {
    let text: String = lines.map(|line| line + "\n").collect();
    let mut aligned = Vec::new();
    let mut writer = TabWriter::new(&mut aligned).minwidth(0).padding(gap).alignment(alignment);
    writer.write_all(text.as_bytes()).and_then(|()| writer.flush()).expect("a Vec takes all bytes");
    String::from_utf8_lossy(&aligned).lines().map(|line| line.trim_end().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(cells: &[&[&str]]) -> Vec<Vec<String>> {
        cells.iter().map(|row| row.iter().map(|cell| cell.to_string()).collect()).collect()
    }

    #[test]
    fn columns_are_as_wide_as_their_longest_cell_on_a_terminal() {
        let table = rows(&[&["größe", "1"], &["n", "200"]]);
        assert_eq!(columns(&table), "größe    1\nn      200");
        assert_eq!(left_aligned(&table), "größe  1\nn      200");
        assert_eq!(markdown(&table), "| größe | 1   |\n| ----- | --- |\n| n     | 200 |");
        assert_eq!(left_aligned(&rows(&[&["世界", "1"], &["n", "2"]])), "世界  1\nn     2");
    }

    #[test]
    fn short_rows_and_empty_cells_do_not_end_a_column() {
        let table = rows(&[&["a", "bb", "c"], &["long"], &[], &["", "", "dd"], &["e", "f", ""]]);
        assert_eq!(columns(&table), "a     bb   c\nlong\n\n          dd\ne      f");
        assert_eq!(left_aligned(&table), "a     bb  c\nlong\n\n          dd\ne     f");
        for lay_out in [columns, left_aligned, markdown] {
            assert_eq!(lay_out(&[]), "");
        }
        assert_eq!(columns(&rows(&[&["a"], &["bb"]])), "a\nbb");
    }

    #[test]
    fn a_cell_stays_in_its_row_and_its_column() {
        assert_eq!(left_aligned(&rows(&[&["a\tb\nc", "1"], &["d", "2"]])), "a b c  1\nd      2");
    }

    #[test]
    fn a_cell_may_have_any_width() {
        let (wide, padding) = ("x".repeat(70_000), " ".repeat(69_999));
        let table = rows(&[&[&wide, "1"], &["a", &wide]]);
        assert!(columns(&table) == format!("{wide}  {padding}1\na{padding}  {wide}"));
        assert!(left_aligned(&table) == format!("{wide}  1\na{padding}  {wide}"));
        assert!(markdown(&table).ends_with(&format!("| a{padding} | {wide} |")));
    }

    /// Padding every row to that cell would take 100 GB.
    #[test]
    fn a_wide_last_cell_costs_nothing_in_the_other_rows() {
        let mut table = vec![vec!["a".to_owned(), "b".to_owned()]; 100_000];
        table[0][1] = "x".repeat(1_000_000);
        assert_eq!(left_aligned(&table).len(), 100_000 * "a  b\n".len() + 1_000_000 - 2);
    }
}
