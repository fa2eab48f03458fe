//! Renders the main sections of a document as GitHub's Markdown.
//!
//! Invariant: no text of the document can become markup, a link or a table's column.

use super::document::{Block, Cell, Document, Row, Table, Tone, command_line, printable};

pub fn render(document: &Document) -> String {
    let mut parts = vec![format!("# {}", escape(&document.title)), escape(&document.subtitle)];
    parts.extend(document.warnings.iter().map(|it| format!("> **Warning:** {}", escape(it))));
    for section in document.sections.iter().filter(|section| section.in_summary) {
        parts.push(format!("## {}", section.title));
        parts.extend(section.blocks.iter().map(block).filter(|part| !part.is_empty()));
    }
    parts.push("[report.html](report.html) has every chart and the method.\n".to_owned());
    parts.join("\n\n")
}

fn block(block: &Block) -> String {
    match block {
        Block::Heading(text) => format!("### {}", escape(text)),
        Block::Paragraph(text) => escape(text),
        Block::List(items) => list(items.iter().map(|item| escape(item))),
        Block::Facts(facts) => {
            list(facts.iter().map(|(label, value)| format!("{}: {}", escape(label), escape(value))))
        }
        // Nothing is markup in an indented line.
        Block::Command(label, arguments) => {
            format!("{}:\n\n    {}", escape(label), printable(&command_line(arguments)))
        }
        Block::Table(content) | Block::Folded(_, content) if content.rows.is_empty() => {
            String::new()
        }
        Block::Table(content) => table(content),
        Block::Folded(label, content) => {
            format!("<details><summary>{label}</summary>\n\n{}\n\n</details>", table(content))
        }
        Block::Wide(chart) => {
            format!("![{}](charts/{}.svg)", escape(&chart.title), chart.file_stem())
        }
        Block::Charts(_) | Block::FoldedCharts(..) => String::new(),
    }
}

fn list(items: impl Iterator<Item = String>) -> String {
    items.map(|item| format!("- {item}")).collect::<Vec<_>>().join("\n")
}

fn table(table: &Table) -> String {
    let line = |mut cells: Vec<String>| {
        cells.resize(table.head.len(), String::new());
        format!("| {} |", cells.join(" | "))
    };
    let alignment = |column| if column < table.labels { "---" } else { "---:" }.to_owned();
    let mut lines = vec![
        line(table.head.iter().map(|title| escape(title)).collect()),
        line((0..table.head.len()).map(alignment).collect()),
    ];
    lines.extend(table.rows.iter().map(|row| match row {
        Row::Group(title) => line(vec![format!("**{}**", escape(title))]),
        Row::Cells(cells) => line(cells.iter().map(cell).collect()),
    }));
    [lines.join("\n")].into_iter().chain(table.notes()).collect::<Vec<_>>().join("\n\n")
}

fn cell(cell: &Cell) -> String {
    let emphasis = if matches!(cell.tone, Tone::Better | Tone::Worse) { "**" } else { "" };
    let text = cell.marks.after(&format!("{emphasis}{}{emphasis}", escape(&cell.text)));
    match &cell.detail {
        Some(detail) => format!("{text} ({})", escape(detail)),
        None => text,
    }
}

fn escape(text: &str) -> String {
    let text = printable(text);
    let text = text.trim();
    let mut escaped = String::new();
    for (index, character) in text.char_indices() {
        let (before, after) = (&text[..index], &text[index + character.len_utf8()..]);
        let ends_number = || before.bytes().all(|it| it.is_ascii_digit()) && after.starts_with(' ');
        let is_markup = match character {
            '\\' | '`' | '*' | '_' | '[' | ']' | '<' | '>' | '|' | '#' | '&' | '~' | '$' | '@' => {
                true
            }
            // These start a list or a rule, or make a link of an address.
            '-' | '+' => before.is_empty(),
            ')' => ends_number(),
            '.' => ends_number() || before.ends_with("www"),
            ':' => after.starts_with("//"),
            _ => false,
        };
        escaped.extend(is_markup.then_some('\\').into_iter().chain([character]));
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::escape;

    #[test]
    fn markup_is_escaped_and_plain_text_is_not() {
        assert_eq!(escape("a|b\n# [c](d) <e>"), r"a\|b \# \[c\](d) \<e\>");
        assert_eq!(escape("    - http://a www.b"), r"\- http\://a www\.b");
        assert_eq!(escape("1. one"), r"1\. one");
        assert_eq!(escape("4.2× better (list-whole, 3.5 ms)"), "4.2× better (list-whole, 3.5 ms)");
    }
}
