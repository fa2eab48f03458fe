//! A report's content, independent of the format that it is rendered in.
//!
//! Invariant: every string is plain, unescaped text, and may come from a user or a server.

use super::chart::Chart;
use super::series::Series;

/// Follows a value that the load generator limited.
pub const LIMITED: &str = "†";
/// Follows a value that was measured while calls failed.
pub const FAILED: &str = "‡";
/// Follows a value from rounds that ended early.
pub const SHORT: &str = "§";
/// Follows a value from rounds with stolen time.
pub const STOLEN: &str = "¶";

/// The text of a section that has no results.
pub const NOT_MEASURED: &str = "Not measured in this run.";

/// Reasons to read a value with care.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Marks {
    pub limited: bool,
    pub failed: bool,
    pub short: bool,
    pub stolen: bool,
}

impl Marks {
    /// The marks that any of `all` has.
    pub fn union(all: impl IntoIterator<Item = Marks>) -> Marks {
        all.into_iter().fold(Marks::default(), |union, marks| Marks {
            limited: union.limited || marks.limited,
            failed: union.failed || marks.failed,
            short: union.short || marks.short,
            stolen: union.stolen || marks.stolen,
        })
    }

    /// `text`, followed by the marks.
    pub fn after(self, text: &str) -> String {
        let limited = if self.limited { LIMITED } else { "" };
        let failed = if self.failed { FAILED } else { "" };
        let short = if self.short { SHORT } else { "" };
        let stolen = if self.stolen { STOLEN } else { "" };
        let space = if self == Marks::default() { "" } else { "\u{a0}" };
        format!("{text}{space}{limited}{failed}{short}{stolen}")
    }

    /// What each of the marks means.
    pub fn notes(self) -> Vec<String> {
        let limited = format!(
            "{LIMITED} The load generator was the limit, not the server: the server may reach a \
             higher rate and a lower latency."
        );
        let failed = format!("{FAILED} Some calls failed. Only those that succeeded are counted.");
        let short = format!("{SHORT} Rounds ended early, to stay within the quota or the disk.");
        let stolen =
            format!("{STOLEN} A hypervisor took over 2 % of a round's time from this machine.");
        let notes = [
            (self.limited, limited),
            (self.failed, failed),
            (self.short, short),
            (self.stolen, stolen),
        ];
        notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect()
    }
}

/// A whole report.
pub struct Document {
    pub title: String,
    pub subtitle: String,
    pub warnings: Vec<String>,
    pub sections: Vec<Section>,
}

impl Document {
    /// Every chart, in order.
    pub fn charts(&self) -> impl Iterator<Item = &Chart> {
        self.sections.iter().flat_map(|section| &section.blocks).flat_map(|block| match block {
            Block::Wide(chart) => std::slice::from_ref(&**chart),
            Block::Charts(charts) | Block::FoldedCharts(_, charts) => charts,
            _ => &[],
        })
    }
}

/// A part of a report with its own entry in the table of contents.
pub struct Section {
    /// The anchor.
    pub id: &'static str,
    pub title: &'static str,
    /// Whether the Markdown summary has it too.
    pub in_summary: bool,
    pub blocks: Vec<Block>,
}

/// A piece of a section.
pub enum Block {
    Heading(String),
    Paragraph(String),
    List(Vec<String>),
    /// Labels and their values.
    Facts(Vec<(String, String)>),
    /// A label and a command line.
    Command(String, Vec<String>),
    Table(Table),
    /// A long table, which a page shows when its label is clicked.
    Folded(&'static str, Table),
    /// A chart at full width, which the Markdown summary shows too.
    Wide(Box<Chart>),
    /// Charts side by side.
    Charts(Vec<Chart>),
    /// Further charts, which a page shows when their label is clicked.
    FoldedCharts(String, Vec<Chart>),
}

impl Block {
    pub fn paragraph(text: &str) -> Block {
        Block::Paragraph(text.to_owned())
    }
}

/// A table whose first columns hold labels, and the others numbers.
pub struct Table {
    pub head: Vec<String>,
    /// The number of columns that hold labels.
    pub labels: usize,
    pub rows: Vec<Row>,
}

impl Table {
    pub fn new(labels: &[&str], numbers: &[&str]) -> Table {
        let head = labels.iter().chain(numbers).map(|&title| title.to_owned()).collect();
        Table { head, labels: labels.len(), rows: Vec::new() }
    }

    pub fn push(&mut self, cells: impl IntoIterator<Item = Cell>) {
        self.rows.push(Row::Cells(cells.into_iter().collect()));
    }

    /// What the marks in the cells mean.
    pub fn notes(&self) -> Vec<String> {
        let cells = self.rows.iter().flat_map(|row| match row {
            Row::Group(_) => &[][..],
            Row::Cells(cells) => cells,
        });
        Marks::union(cells.map(|cell| cell.marks)).notes()
    }
}

/// A row of a table.
pub enum Row {
    /// A heading for the rows below.
    Group(String),
    Cells(Vec<Cell>),
}

/// A cell of a table.
#[derive(Default)]
pub struct Cell {
    pub text: String,
    pub marks: Marks,
    /// A second, smaller line.
    pub detail: Option<String>,
    pub tone: Tone,
    /// The series whose colour the cell shows.
    pub series: Option<Series>,
}

impl Cell {
    pub fn new(text: impl Into<String>) -> Cell {
        Cell { text: text.into(), ..Cell::default() }
    }

    /// A cell that names a series.
    pub fn of(series: Series) -> Cell {
        Cell { text: series.label.clone(), series: Some(series), ..Cell::default() }
    }

    pub fn marked(self, marks: Marks) -> Cell {
        Cell { marks, ..self }
    }

    pub fn detailed(self, detail: impl Into<String>) -> Cell {
        Cell { detail: Some(detail.into()), ..self }
    }

    pub fn toned(self, tone: Tone) -> Cell {
        Cell { tone, ..self }
    }

    /// The text with its marks.
    pub fn marked_text(&self) -> String {
        self.marks.after(&self.text)
    }
}

/// A cell's emphasis. It only repeats what the cell's text says.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Tone {
    #[default]
    Plain,
    Better,
    Worse,
    Muted,
}

/// Replaces the characters that XML forbids, that a terminal obeys, or that reorder the text
/// around them. The result is one line.
pub fn printable(text: &str) -> String {
    let replace = |character: char| match character {
        '\t' | '\n' | '\r' | '\u{2028}' | '\u{2029}' => ' ',
        '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{fffe}' | '\u{ffff}' => '\u{fffd}',
        _ if character.is_control() => '\u{fffd}',
        _ => character,
    };
    text.chars().map(replace).collect()
}

/// Joins `arguments` so that a shell would split them the same way.
pub fn command_line(arguments: &[String]) -> String {
    let is_plain =
        |character: char| character.is_alphanumeric() || "-_=/.,:@+%".contains(character);
    let quote = |argument: &String| match !argument.is_empty() && argument.chars().all(is_plain) {
        true => argument.clone(),
        false => format!("'{}'", argument.replace('\'', r"'\''")),
    };
    arguments.iter().map(quote).collect::<Vec<_>>().join(" ")
}
