//! Aligns rows of cells as the columns of a table. No table ends with a line break.

/// A table of figures: the first column is aligned to the left, and the others to the right.
pub fn columns(rows: &[Vec<String>]) -> String {
    plain(&pad(rows, |column| column > 0))
}

/// A table of words: all columns are aligned to the left.
pub fn left_aligned(rows: &[Vec<String>]) -> String {
    plain(&pad(rows, |_| false))
}

/// A Markdown table that also suits a terminal. The first row is its header.
pub fn markdown(rows: &[Vec<String>]) -> String {
    let mut rows = pad(rows, |_| false);
    rows.insert(1, rows[0].iter().map(|cell| "-".repeat(cell.chars().count())).collect());
    Vec::from_iter(rows.iter().map(|row| format!("| {} |", row.join(" | ")))).join("\n")
}

fn plain(rows: &[Vec<String>]) -> String {
    Vec::from_iter(rows.iter().map(|row| row.join("  ").trim_end().to_owned())).join("\n")
}

/// Makes all cells of a column equally wide. A row may have fewer cells than others.
fn pad(rows: &[Vec<String>], to_the_right: fn(usize) -> bool) -> Vec<Vec<String>> {
    let width_of = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths = Vec::from_iter((0..rows.iter().map(Vec::len).max().unwrap_or(0)).map(width_of));
    let pad_cell = |(column, cell): (usize, &String)| {
        let width = widths[column];
        if to_the_right(column) { format!("{cell:>width$}") } else { format!("{cell:<width$}") }
    };
    rows.iter().map(|row| row.iter().enumerate().map(pad_cell).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_longest_cell_in_characters() {
        let rows = [["größe", "1"], ["n", "200"]].map(|row| row.map(String::from).to_vec());
        assert_eq!(columns(&rows), "größe    1\nn      200");
        assert_eq!(left_aligned(&rows), "größe  1\nn      200");
        assert_eq!(markdown(&rows), "| größe | 1   |\n| ----- | --- |\n| n     | 200 |");
    }
}
