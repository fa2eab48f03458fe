//! Lays out the tables of `corestone ctl usage` and `top`: numbers on the right of their columns, and
//! then a name, which may be of any width.

/// Formats the rows under their headings, one line each.
pub(super) fn align<const N: usize>(headings: [&str; N], rows: Vec<[String; N]>) -> Vec<String> {
    let rows: Vec<_> = std::iter::once(headings.map(str::to_owned)).chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let widths: Vec<_> = (0..N - 1).map(|column| width(column).max(COLUMN_WIDTH_MIN)).collect();
    let line = |row: &[String; N]| {
        let numbers = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:>width$}  "));
        numbers.collect::<String>() + &row[N - 1]
    };
    rows.iter().map(line).collect()
}

/// `part` as a percentage of `whole`.
pub(super) fn share(part: i64, whole: i64) -> String {
    format!("{:.0}%", 100.0 * part as f64 / whole.max(1) as f64)
}

/// Most numbers fit this width, so tables with the same headings line up.
const COLUMN_WIDTH_MIN: usize = 7;
