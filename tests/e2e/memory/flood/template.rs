//! Encodes a request of `methods` once, as protobuf or JSON, so that numbered copies are cheap.
//!
//! A request is JSON with bytes as plain text, and with these placeholders:
//!
//! | Placeholder | Stands for |
//! |---|---|
//! | `"*"` | A text that begins with the copy's number. All of them together have the request's size. |
//! | `[x, "MANY"]` | Up to 60 times `x`, depending on the size |
//! | `"LEASE"` | The connection's lease |
//! | `"URLS"` | The member's own peer URL, repeated according to the size |
//!
//! A request without `"*"` gets an unknown field of an eighth of the size, or as much white space
//! where such a field is refused.

use std::sync::LazyLock;

use net::etcd::method::Method;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::Value;

use crate::host::{base64, numbered};

/// What the placeholders stand for.
#[derive(Clone)]
pub struct Filling {
    pub size_bytes: usize,
    pub lease: i64,
    pub peer_url: String,
}

#[derive(Clone, Default)]
pub struct Template {
    bytes: Vec<u8>,
    /// Where a copy has its number.
    offsets: Vec<usize>,
}

static SCHEMA: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../net/proto");
    let names = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name());
    let names = names.filter(|name| name.to_string_lossy().ends_with(".proto"));
    let files = protox::compile(names, [folder]).unwrap();
    DescriptorPool::decode(files.encode_to_vec().as_slice()).unwrap()
});

impl Template {
    pub fn new(method: Method, request: &Value, filling: &Filling, is_json: bool) -> Template {
        let service = SCHEMA.get_service_by_name(method.service()).unwrap();
        let schema = service.methods().find(|it| it.name() == method.name()).unwrap().input();
        let texts = request.to_string().matches('*').count();
        let encoder = Encoder { filling, is_json };
        // The write for a lock or an election holds its name several times.
        let copies = if matches!(method, Method::Lock | Method::Campaign) { 4 } else { 1 };
        let mut fields =
            encoder.fields(&schema, request, filling.size_bytes / copies / texts.max(1));
        if texts == 0 && is_json && method.service().starts_with("corestonepb.") {
            return encoder.join(
                &format!("{{{}", " ".repeat(filling.size_bytes / 8)),
                &fields,
                "}",
            );
        } else if texts == 0 {
            fields.push(encoder.field("unknown", 999, encoder.text(filling.size_bytes / 8)));
        }
        encoder.join("{", &fields, "}")
    }

    pub fn copy(&self, number: usize) -> Vec<u8> {
        let (mut bytes, number) = (self.bytes.clone(), numbered(number, 0));
        for &offset in &self.offsets {
            bytes[offset..offset + number.len()].copy_from_slice(number.as_bytes());
        }
        bytes
    }

    fn of(bytes: impl Into<Vec<u8>>) -> Template {
        Template { bytes: bytes.into(), offsets: Vec::new() }
    }

    fn then(mut self, other: &Template) -> Template {
        self.offsets.extend(other.offsets.iter().map(|offset| self.bytes.len() + offset));
        self.bytes.extend_from_slice(&other.bytes);
        self
    }
}

struct Encoder<'a> {
    filling: &'a Filling,
    is_json: bool,
}

impl Encoder<'_> {
    fn fields(&self, schema: &MessageDescriptor, message: &Value, size: usize) -> Vec<Template> {
        let fields = message.as_object().unwrap().iter().map(|(name, value)| {
            let field = schema.get_field_by_name(name);
            let field = field.unwrap_or_else(|| panic!("{} has no field {name}", schema.name()));
            let value = self.value(&field, value, size);
            if self.is_json { self.field(name, field.number(), value) } else { value }
        });
        fields.collect()
    }

    /// In protobuf, each value includes the number of its field.
    fn value(&self, field: &FieldDescriptor, value: &Value, size: usize) -> Template {
        let content = match (value, field.kind()) {
            (Value::Array(list), _) if list.last().unwrap() == "MANY" => {
                let count = (self.filling.size_bytes / 500).clamp(1, 60);
                return self.join(
                    "[",
                    &vec![self.value(field, &list[0], size / count); count],
                    "]",
                );
            }
            (Value::Array(list), _) => {
                let list: Vec<_> = list.iter().map(|it| self.value(field, it, size)).collect();
                return self.join("[", &list, "]");
            }
            _ if value == "URLS" => {
                let url = self.value(field, &self.filling.peer_url.as_str().into(), size);
                return self.join("[", &vec![url; size.div_ceil(100)], "]");
            }
            _ if value == "LEASE" => return self.value(field, &self.filling.lease.into(), size),
            _ if value == "*" => self.text(size),
            (_, Kind::Message(schema)) => self.join("{", &self.fields(&schema, value, size), "}"),
            (Value::String(text), Kind::Bytes) if self.is_json => {
                Template::of(format!("\"{}\"", base64(text)))
            }
            _ if self.is_json => Template::of(value.to_string()),
            (Value::String(text), _) => Template::of(text.as_str()),
            _ => {
                let number = value.as_u64().or(value.as_bool().map(u64::from)).unwrap();
                return tagged(field.number(), WireType::Varint, number);
            }
        };
        if self.is_json { content } else { self.field(field.name(), field.number(), content) }
    }

    fn text(&self, size: usize) -> Template {
        let text = Template { bytes: numbered(0, size / 4 * 4).into(), offsets: vec![0] };
        self.join("\"", &[text], "\"")
    }

    fn field(&self, name: &str, number: u32, content: Template) -> Template {
        if self.is_json {
            return Template::of(format!("\"{name}\":")).then(&content);
        }
        tagged(number, WireType::LengthDelimited, content.bytes.len() as u64).then(&content)
    }

    /// Concatenates `parts`, with punctuation only in JSON.
    fn join(&self, open: &str, parts: &[Template], close: &str) -> Template {
        let marks = if self.is_json { [open, ",", close] } else { [""; 3] };
        let [mut joined, comma, close] = marks.map(Template::of);
        for (position, part) in parts.iter().enumerate() {
            joined = if position == 0 { joined } else { joined.then(&comma) }.then(part);
        }
        joined.then(&close)
    }
}

fn tagged(field: u32, wire_type: WireType, number: u64) -> Template {
    let mut bytes = Vec::new();
    encode_key(field, wire_type, &mut bytes);
    encode_varint(number, &mut bytes);
    Template::of(bytes)
}
