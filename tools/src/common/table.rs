//! Draws tables as etcdctl and etcdutl do.

use comfy_table::{Cell, CellAlignment, ContentLineStyle, LineStyle, Table, TableStyle};
use member::base::safe_text::escaped_controls;

/// Draws a table with centred headings and right-aligned cells. Its last line has no ending.
pub(crate) fn draw_table(columns: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(STYLE);
    let names = || columns.iter().map(|name| escaped_controls(name));
    let cell =
        |text: String| Cell::new(escaped_controls(&text)).set_alignment(CellAlignment::Right);
    table
        .set_header(names())
        .add_rows(rows.into_iter().map(|row| Vec::from_iter(row.into_iter().map(cell))));
    // The library would put an odd space before a heading, and etcdctl puts it behind.
    let widths = table.column_max_content_widths().into_iter().map(usize::from);
    table.set_header(names().zip(widths).map(|(name, width)| format!("{name:^width$}")));
    table.to_string()
}

const STYLE: TableStyle = TableStyle::new()
    .top_border(LineStyle::new('┌', '─', '┬', '┐'))
    .header_lines(ContentLineStyle::new('│', '│', '│'))
    .header_separator(LineStyle::new('├', '─', '┼', '┤'))
    .content_lines(ContentLineStyle::new('│', '│', '│'))
    .bottom_border(LineStyle::new('└', '─', '┴', '┘'));
