//! Renders a document as one HTML file.
//!
//! Invariant: the page has no script and loads nothing. Its content security policy allows only
//! its own style sheet, by hash.

use std::io;

use base64::prelude::{BASE64_STANDARD, Engine};
use maud::{DOCTYPE, Markup, PreEscaped, html};
use sha2::{Digest, Sha256};

use super::chart::{Chart, NARROW, WIDE};
use super::document::{Block, Cell, Document, Row, Table, Tone, command_line, printable};

const STYLE: &str = include_str!("page.css");

pub fn render(document: &Document) -> io::Result<String> {
    let policy = format!(
        "default-src 'none'; style-src 'sha256-{}'; base-uri 'none'; form-action 'none'",
        BASE64_STANDARD.encode(Sha256::digest(STYLE))
    );
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta http-equiv="Content-Security-Policy" content=(policy);
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (printable(&document.title)) }
                style { (PreEscaped(STYLE)) }
            }
            body {
                header {
                    h1 { (printable(&document.title)) }
                    p { (printable(&document.subtitle)) }
                    @if !document.warnings.is_empty() {
                        aside id="warnings" { strong { "Warnings" } (list(&document.warnings)) }
                    }
                }
                nav aria-label="Contents" {
                    @for section in &document.sections {
                        a href={ "#" (section.id) } { (section.title) }
                    }
                }
                main {
                    @for section in &document.sections {
                        section id=(section.id) {
                            h2 { (section.title) }
                            @for item in &section.blocks { (block(item)?) }
                        }
                    }
                }
            }
        }
    };
    Ok(page.into_string())
}

fn block(block: &Block) -> io::Result<Markup> {
    Ok(match block {
        Block::Heading(text) => html! { h3 { (printable(text)) } },
        Block::Paragraph(text) => html! { p { (printable(text)) } },
        Block::List(items) => list(items),
        Block::Facts(facts) => html! {
            dl { @for (label, value) in facts { dt { (printable(label)) } dd { (printable(value)) } } }
        },
        Block::Command(label, arguments) => html! {
            p.label { (printable(label)) }
            pre { (printable(&command_line(arguments))) }
        },
        Block::Table(content) | Block::Folded(_, content) if content.rows.is_empty() => html! {},
        Block::Table(content) => table(content),
        Block::Folded(label, content) => html! {
            details { summary { (printable(label)) } (table(content)) }
        },
        // The style sheet shows the one that suits the screen.
        Block::Wide(chart) => html! {
            figure.wide { (PreEscaped(chart.svg(WIDE, &[])?)) }
            figure.narrow { (PreEscaped(chart.svg(NARROW, &[])?)) }
        },
        Block::Charts(charts) => grid(charts)?,
        Block::FoldedCharts(label, charts) => html! {
            details { summary { (printable(label)) } (grid(charts)?) }
        },
    })
}

fn grid(charts: &[Chart]) -> io::Result<Markup> {
    Ok(html! {
        div.charts { @for chart in charts { figure { (PreEscaped(chart.svg(NARROW, &[])?)) } } }
    })
}

fn list(items: &[String]) -> Markup {
    html! { @if !items.is_empty() { ul { @for item in items { li { (printable(item)) } } } } }
}

fn table(table: &Table) -> Markup {
    html! {
        div.scroll tabindex="0" {
            table.slim[table.head.len() <= 3] {
                thead { tr {
                    @for (column, title) in table.head.iter().enumerate() {
                        th.number[table.labels <= column] scope="col" { (printable(title)) }
                    }
                } }
                tbody {
                    @for row in &table.rows {
                        @match row {
                            Row::Group(title) => {
                                tr.group { th colspan=(table.head.len()) { (printable(title)) } }
                            }
                            Row::Cells(cells) => {
                                tr {
                                    @for (column, content) in cells.iter().enumerate() {
                                        (cell(content, table.labels <= column))
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
        @for note in table.notes() { p.note { (note) } }
    }
}

fn cell(cell: &Cell, is_number: bool) -> Markup {
    html! {
        td.number[is_number].better[cell.tone == Tone::Better].worse[cell.tone == Tone::Worse]
            .muted[cell.tone == Tone::Muted] {
            @if let Some(series) = &cell.series {
                @let color = series.color;
                svg.swatch viewBox="0 0 1 1" aria-hidden="true" {
                    rect width="1" height="1" fill={ "rgb(" (color.0) "," (color.1) "," (color.2) ")" } {}
                }
            }
            span { (printable(&cell.marked_text())) }
            @if let Some(detail) = &cell.detail { small { (printable(detail)) } }
        }
    }
}
