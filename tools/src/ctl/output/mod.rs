//! How the responses of etcd's API look in each format, and the pieces that all output is made of. The
//! text matches etcdctl's, because scripts parse it.

pub(super) mod endpoints;
pub(super) mod keys;
pub(super) mod leases;
pub(super) mod members;

use std::fmt::Display;

use corestone_client::ResponseHeader;
use member::base::safe_text::{escaped, escaped_controls, for_terminal};
use net::etcd::encode::{Ids, Responder, encode_message};
use net::etcd::proto::etcdserverpb as pb;
use serde::Serialize;

use super::json;
use super::printer::Format::{Fields, Json, Protobuf, Simple, Table};
use super::printer::Output;
use super::program::Program;
use super::quoted::quote;
use crate::common::table::draw_table;

/// For the commands that print the same text in every format.
pub(super) const LINE: &Output<str> = {
    let line: fn(&mut Text, &str) = |out, line| out.line(line);
    &[(Simple, line), (Json, line), (Fields, line), (Table, line), (Protobuf, line)]
};

/// Options for printing keys and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Style {
    pub(super) hex: bool,
    pub(super) values_only: bool,
    pub(super) program: Program,
}

impl Style {
    /// A key as one line that cannot control the terminal, for the commands that etcdctl lacks.
    pub(super) fn key_text(self, key: &[u8]) -> String {
        if self.hex {
            key.iter().map(|byte| format!("\\x{byte:02x}")).collect()
        } else {
            escaped(key)
        }
    }
}

/// The output for one response.
pub(super) struct Text {
    pub bytes: Vec<u8>,
    pub header: ResponseHeader,
    pub style: Style,
}

impl Text {
    /// Adds text, which may hold names that other users have chosen.
    pub fn line(&mut self, line: impl AsRef<str>) {
        self.raw_line(for_terminal(line.as_ref()).as_bytes());
    }

    /// Adds bytes that a script needs unchanged, such as keys and values.
    pub fn raw_line(&mut self, line: impl AsRef<[u8]>) {
        self.bytes.extend_from_slice(line.as_ref());
        self.bytes.push(b'\n');
    }

    pub fn table(&mut self, columns: &[&str], rows: impl IntoIterator<Item = Vec<String>>) {
        self.line(draw_table(columns, rows));
    }

    /// A table's rows in the `simple` format.
    pub fn rows(&mut self, rows: impl IntoIterator<Item = Vec<String>>) {
        rows.into_iter().for_each(|row| self.line(escaped_controls(&row.join(", "))));
    }

    pub fn json(&mut self, value: &impl Serialize) {
        self.line(json_text(value));
    }

    /// Begins a JSON object with the header.
    pub fn json_header(&mut self) {
        self.json_member("header", json::Header::of(&self.header));
    }

    /// Adds a member to the JSON object that this text is, or begins one.
    pub fn json_member(&mut self, name: &str, value: impl Serialize) {
        let members = self.bytes.strip_suffix(b"}\n").map_or(0, <[u8]>::len);
        self.bytes.truncate(members);
        let separator = match members {
            0 => "{",
            1 => "",
            _ => ",",
        };
        self.line(format!("{separator}\"{name}\":{}}}", json_text(&value)));
    }

    /// The JSON object of a gRPC response with one member besides its header.
    pub fn grpc_json(
        &mut self,
        header: Option<pb::ResponseHeader>,
        name: &str,
        value: impl Serialize,
    ) {
        self.grpc_json_header(header);
        self.json_unless_zero(name, value);
    }

    pub fn grpc_json_header(&mut self, header: Option<pb::ResponseHeader>) {
        self.header = header_of(header);
        if header.is_some() { self.json_header() } else { self.line("{}") }
    }

    /// As in Go, a zero value is left out.
    pub fn json_unless_zero(&mut self, name: &str, value: impl Serialize) {
        if !matches!(&json_text(&value)[..], "0" | "false" | "[]") {
            self.json_member(name, value);
        }
    }

    /// A line of the `fields` format.
    pub fn field(&mut self, name: &str, value: impl Display) {
        self.line(format!("\"{name}\" : {value}"));
    }

    pub fn quoted(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.field(name, quote(value.as_ref()));
    }

    pub fn id(&mut self, name: &str, id: u64) {
        self.field(name, if self.style.hex { format!("{id:x}") } else { id.to_string() });
    }

    fn lease_id(&mut self, name: &str, id: i64) {
        self.field(name, if self.style.hex { format!("{id:016x}") } else { id.to_string() });
    }

    fn header_fields(&mut self) {
        self.fields_of(self.header, true);
    }

    pub fn grpc_header_fields(&mut self, header: Option<pb::ResponseHeader>) {
        self.fields_of(header_of(header), header.is_some_and(|it| it.revision != 0));
    }

    fn fields_of(&mut self, header: ResponseHeader, has_revision: bool) {
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        if has_revision {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    pub fn protobuf(&mut self, message: &impl prost::Message) {
        encode_message(&mut self.bytes, message);
    }

    fn responder(&self) -> Responder {
        let ResponseHeader { cluster_id, member_id, raft_term, .. } = self.header;
        Responder { ids: Ids::new(cluster_id, member_id), raft_term }
    }

    fn protobuf_header(&self) -> pb::ResponseHeader {
        self.responder().at(self.header.revision).into()
    }
}

fn json_text(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all maps have text as their keys")
}

pub(super) fn header_of(header: Option<pb::ResponseHeader>) -> ResponseHeader {
    let pb::ResponseHeader { cluster_id, member_id, revision, raft_term } =
        header.unwrap_or_default();
    ResponseHeader { cluster_id, member_id, revision, raft_term }
}
