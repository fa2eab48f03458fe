//! Prints responses in the output format that `--write-out` selects.
//!
//! Invariant: a command supports exactly the formats that its [`Output`] renders.

use std::cell::RefCell;
use std::io::{self, Write};
use std::rc::Rc;

use corestone_client::{Cursor, Response, ResponseHeader};
use member::base::safe_text::for_terminal;

use super::output::{Style, Text};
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
}

/// How a `T` looks in each format that it has.
pub(super) type Output<T> = [(Format, fn(&mut Text, &T))];

/// Standard output, or a test's buffer.
pub(super) type Sink = Rc<RefCell<dyn Write>>;

/// Prints values of one type in one format.
pub(super) struct Printer<T: ?Sized> {
    pub format: Format,
    pub style: Style,
    render: fn(&mut Text, &T),
    sink: Sink,
}

impl<T: ?Sized> Printer<T> {
    /// Fails unless `output` has the format of this name.
    pub(super) fn new(
        output: &Output<T>,
        name: &str,
        style: Style,
        sink: Sink,
    ) -> Result<Self, Failure> {
        let format = Format::parse(name)?;
        let &(_, render) = output.iter().find(|it| it.0 == format).ok_or_else(|| {
            Failure::new(EXIT_BAD_FEATURE, format!("{name} not supported as output format"))
        })?;
        Ok(Printer { format, style, render, sink })
    }

    /// Prints a value that needs no header.
    pub(super) fn show(&self, value: &T) -> Result<(), Failure> {
        self.show_at(ResponseHeader::default(), value, None)
    }

    /// The `json` and `fields` formats also print the cursor, which a sharded keyspace's responses have.
    pub(super) fn show_at(
        &self,
        header: ResponseHeader,
        value: &T,
        cursor: Option<&Cursor>,
    ) -> Result<(), Failure> {
        let mut text = Text { bytes: Vec::new(), header, style: self.style };
        (self.render)(&mut text, value);
        match (self.format, cursor) {
            (Format::Json, Some(cursor)) => text.json_member("cursor", cursor.to_string()),
            (Format::Fields, Some(cursor)) => text.quoted("Cursor", cursor.to_string()),
            _ => {}
        }
        Ok(self.write(&text.bytes)?)
    }

    /// Prints a line, whatever the output format.
    pub(super) fn show_line(&self, line: &str) -> io::Result<()> {
        self.write(format!("{}\n", for_terminal(line)).as_bytes())
    }

    /// Flushes, so that a program that reads a watch sees each event at once.
    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let mut sink = self.sink.borrow_mut();
        sink.write_all(bytes)?;
        sink.flush()
    }
}

impl<T> Printer<T> {
    pub(super) fn show_response(&self, response: &Response<T>) -> Result<(), Failure> {
        self.show_at(response.header, &response.body, None)
    }
}
