//! The JSON gateway: converts JSON requests to protobuf and protobuf responses to JSON, so that
//! HTTP requests share the gRPC code path.
//!
//! Requests may spell a field as etcd declares it or in lowerCamelCase. etcd's services ignore unknown
//! fields and unknown enum names, as etcd does. corestone's own refuse them, because a misspelled guard such
//! as `if-absent` would otherwise be dropped. Responses use the declared names, omit zero values, and write 64-bit
//! integers as strings and bytes as base64. The field tables in `schema.rs` are generated from
//! `net/proto`.
//!
//! Source: the proto3 JSON mapping.

mod command;
mod pieces;
mod reader;
mod request;
mod response;
mod route;
#[rustfmt::skip]
mod schema;
mod watch_line;

pub use command::write_command;
pub use pieces::JsonPieces;
pub use request::next_request;
pub use response::{write_error, write_response, write_stream_error, write_stream_response};
pub use route::method_of_path;
pub use watch_line::WatchLine;

use crate::base64;
use crate::etcd::method::Method;

/// A message's fields, in the order of declaration.
#[derive(Debug)]
struct Message {
    fields: &'static [Field],
}

/// The names of an enum's numbers.
#[derive(Debug)]
struct Enum {
    values: &'static [(i32, &'static str)],
}

/// A field of a message.
#[derive(Debug)]
struct Field {
    number: u32,
    /// The declared name, which responses use.
    name: &'static str,
    /// The lowerCamelCase name, which requests may also use.
    json_name: &'static str,
    kind: Kind,
    is_repeated: bool,
    /// The full name of the field's oneof, if any. In a oneof, a zero value is significant.
    union: Option<&'static str>,
}

/// The type of a field.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Bool,
    Int64,
    Uint64,
    Uint32,
    Bytes,
    String,
    Enum(&'static Enum),
    Message(&'static Message),
}

/// The request and response schemas of a method.
#[derive(Debug)]
struct MethodMessages {
    path: &'static str,
    request: &'static Message,
    response: &'static Message,
}

/// Returns a method's schemas, or `None` for the Health service, which the gateway does not serve.
fn messages_of(method: Method) -> Option<&'static MethodMessages> {
    let position = usize::try_from(method.id()).ok()?.checked_sub(1)?;
    schema::METHODS.get(position).inspect(|messages| assert!(messages.path == method.path()))
}

#[cfg(test)]
mod round_trip_test;
