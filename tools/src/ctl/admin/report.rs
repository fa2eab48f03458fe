//! Prints a response of etcd's gRPC API in the output format that `--write-out` selects, with
//! etcdctl's text.

use std::fmt::Display;
use std::io::Write;

use corestone_client::{ResponseHeader, ScopedOptions};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb;
use prost::Message;
use serde::Serialize;

use super::client::AdminClient;
use super::shards::{Shards, is_done};
use crate::common::failure::Failure;
use crate::ctl::printer::{Format, Printer};
use crate::ctl::{fields, json};

/// One response, in each output format.
pub(super) struct Report {
    header: ResponseHeader,
    simple: Vec<u8>,
    /// The lines of the `fields` format that follow the header.
    fields: String,
    /// The members of the JSON object.
    json: Vec<String>,
    protobuf: Vec<u8>,
}

impl Report {
    /// Starts a report that has only the response's header.
    pub(super) fn of(
        response: &impl Message,
        header: Option<etcdserverpb::ResponseHeader>,
    ) -> Report {
        let etcdserverpb::ResponseHeader { cluster_id, member_id, revision, raft_term } =
            header.unwrap_or_default();
        let mut report = Report {
            header: ResponseHeader { cluster_id, member_id, revision, raft_term },
            simple: Vec::new(),
            fields: String::new(),
            json: Vec::new(),
            protobuf: response.encode_to_vec(),
        };
        if header.is_some() {
            report.json("header", json::Header::of(&report.header));
        }
        report
    }

    /// Adds a line to the `simple` format.
    pub(super) fn line(&mut self, line: impl AsRef<[u8]>) -> &mut Report {
        self.simple.extend_from_slice(line.as_ref());
        self.simple.push(b'\n');
        self
    }

    /// Adds a line to the `fields` format.
    pub(super) fn fields_line(&mut self, line: impl Display) -> &mut Report {
        self.fields += &format!("{line}\n");
        self
    }

    /// Adds a member to the JSON object. As in Go, a zero value is left out.
    pub(super) fn json(&mut self, name: &str, value: impl Serialize) -> &mut Report {
        let value = serde_json::to_string(&value).expect("responses have no maps");
        let value = member::base::safe_text::escaped_json(value);
        if !matches!(&value[..], "0" | "false" | "[]") {
            self.json.push(format!("\"{name}\":{value}"));
        }
        self
    }

    pub(super) fn show<W: Write>(&self, printer: &mut Printer<W>) -> Result<(), Failure> {
        match printer.format() {
            Format::Simple => printer.show_bytes(&self.simple)?,
            Format::Json => printer.show_line(&format!("{{{}}}", self.json.join(",")))?,
            Format::Protobuf => printer.show_bytes(&self.protobuf)?,
            Format::Fields => {
                let mut text = Vec::new();
                fields::show_header(&mut text, &self.header, printer.style())?;
                text.extend_from_slice(self.fields.as_bytes());
                printer.show_bytes(&text)?;
            }
            Format::Table => unreachable!("check_format refuses this format for the command"),
        }
        Ok(())
    }
}

/// Any response of which only the header matters. Every response has it as its first field.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Done {
    #[prost(message, optional, tag = "1")]
    header: Option<etcdserverpb::ResponseHeader>,
}

impl Done {
    /// Connects, and makes one call in every shard.
    pub(super) async fn call(
        options: &ScopedOptions,
        method: Method,
        request: impl Message + Clone + 'static,
    ) -> Result<Done, Failure> {
        Done::call_each(&mut Shards::connect(options).await?, method, request).await
    }

    pub(super) async fn call_each(
        shards: &mut Shards,
        method: Method,
        request: impl Message + Clone + 'static,
    ) -> Result<Done, Failure> {
        let call = async |client: &mut AdminClient| client.call(method, request.clone()).await;
        shards.change(call, |failure| is_done(method, failure)).await
    }

    /// Prints the response. `line` is its text in the `simple` format.
    pub(super) fn show<W: Write>(
        self,
        line: impl AsRef<[u8]>,
        printer: &mut Printer<W>,
    ) -> Result<(), Failure> {
        Report::of(&self, self.header).line(line).show(printer)
    }
}
