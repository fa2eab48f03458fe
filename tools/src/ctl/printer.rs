//! Prints responses in the output format that `--write-out` selects.

use std::io::{self, Write};

use corestone_client::{Cursor, ResponseHeader};
use serde::Serialize;

use super::printable::{Printable, Style};
use super::program::Program;
use super::{fields, json, protobuf, simple, summary, table};
use crate::common::failure::{EXIT_BAD_FEATURE, Failure};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Simple,
    Json,
    Fields,
    Table,
    Protobuf,
}

impl Format {
    pub(super) fn parse(name: &str) -> Result<Format, Failure> {
        match name {
            "simple" => Ok(Format::Simple),
            "json" => Ok(Format::Json),
            "fields" => Ok(Format::Fields),
            "table" => Ok(Format::Table),
            "protobuf" => Ok(Format::Protobuf),
            _ => Err(Failure::new(EXIT_BAD_FEATURE, "unsupported output format")),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Format::Simple => "simple",
            Format::Json => "json",
            Format::Fields => "fields",
            Format::Table => "table",
            Format::Protobuf => "protobuf",
        }
    }
}

pub(super) struct Printer<W: Write> {
    format: Format,
    style: Style,
    out: W,
}

impl<W: Write> Printer<W> {
    pub(super) fn new(format: Format, hex: bool, out: W) -> Printer<W> {
        Printer { format, style: Style { hex, ..Style::default() }, out }
    }

    pub(super) fn of_program(mut self, program: Program) -> Printer<W> {
        self.style.program = program;
        self
    }

    pub(super) fn program(&self) -> Program {
        self.style.program
    }

    pub(super) fn format(&self) -> Format {
        self.format
    }

    pub(super) fn style(&self) -> Style {
        self.style
    }

    pub(super) fn show_values_only(&mut self) {
        self.style.values_only = true;
    }

    pub(super) fn show_summaries(&mut self) {
        self.style.summaries = true;
    }

    /// Prints a response and flushes it, so that a program reading a watch sees each event at once.
    pub(super) fn show(
        &mut self,
        header: &ResponseHeader,
        printable: &Printable<'_>,
    ) -> io::Result<()> {
        self.show_at(header, printable, None)
    }

    /// Like [`Printer::show`]. The `json` and `fields` formats also print the cursor, if the response
    /// is from a sharded keyspace.
    pub(super) fn show_at(
        &mut self,
        header: &ResponseHeader,
        printable: &Printable<'_>,
        cursor: Option<&Cursor>,
    ) -> io::Result<()> {
        let mut text = Vec::new();
        match (self.format, printable) {
            (format, Printable::Get(range)) if self.style.summaries => match format {
                Format::Json => summary::range::show_json(&mut text, header, range)?,
                Format::Table => summary::range::show_table(&mut text, range, self.style)?,
                _ => summary::range::show_simple(&mut text, range, self.style)?,
            },
            (Format::Simple, _) => simple::show(&mut text, header, printable, self.style)?,
            (Format::Json, _) => json::show(&mut text, header, printable, self.style)?,
            (Format::Table, _) => table::show(&mut text, printable, self.style.program)?,
            (Format::Fields, _) => fields::show(&mut text, header, printable, self.style)?,
            (Format::Protobuf, _) => protobuf::show(&mut text, header, printable),
        }
        match (self.format, cursor) {
            (Format::Json, Some(cursor)) => {
                let members = text.strip_suffix(b"}\n").expect("such a response is an object");
                text.truncate(members.len());
                writeln!(text, ",\"cursor\":\"{cursor}\"}}")?;
            }
            (Format::Fields, Some(cursor)) => writeln!(text, "\"Cursor\" : \"{cursor}\"")?,
            _ => {}
        }
        self.show_bytes(&text)
    }

    /// Prints a value as one line of JSON, whatever the output format.
    pub(super) fn show_json(&mut self, value: &impl Serialize) -> io::Result<()> {
        self.show_line(&member::base::safe_text::escaped_json(serde_json::to_string(value)?))
    }

    /// Prints bytes verbatim, whatever the output format.
    pub(super) fn show_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.write_all(bytes)?;
        self.out.flush()
    }

    /// Prints a line verbatim, whatever the output format.
    pub(super) fn show_line(&mut self, line: &str) -> io::Result<()> {
        writeln!(self.out, "{line}")?;
        self.out.flush()
    }
}
