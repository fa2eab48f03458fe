//! Converts a large protobuf response to JSON piece by piece, so that the caller can produce it only
//! as fast as the client reads it.
//!
//! The conversion makes one pass over the message. It relies on what this crate's encoders
//! guarantee: the elements of a list are adjacent, and no other field occurs twice.
//!
//! Invariants:
//! - The concatenated pieces are the JSON of the whole response.
//! - A piece is about as large as the caller asks for, even in the middle of a large value.

use super::response::{STREAM_LINE_END, STREAM_LINE_START, write_string, write_value};
use super::{Field, Kind, Message, base64, messages_of};
use crate::etcd::encode::ResponsePieces;
use crate::etcd::method::{self, Method};
use crate::etcd::protobuf::reader::{Fields, Malformed, Value};

/// The part of a response that has not been converted yet.
#[derive(Debug)]
pub struct JsonPieces {
    /// The protobuf that has not been encoded yet. It pauses only between fields, or within a key's value.
    source: ResponsePieces,
    /// Encoded protobuf, of which `read_bytes` have been converted.
    input: Vec<u8>,
    read_bytes: usize,
    /// The objects that have been opened and not closed, the innermost last.
    objects: Vec<Object>,
    /// The unconverted size of the bytes field in progress.
    value_left_bytes: usize,
    /// The text before the response's first field, until it has been written.
    start: Option<&'static [u8]>,
    /// The text after the response.
    end: &'static [u8],
}

/// A JSON object that is being written.
#[derive(Debug)]
struct Object {
    schema: &'static Message,
    /// The protobuf size of the fields that have not been started.
    left_bytes: usize,
    previous: Option<&'static Field>,
}

impl JsonPieces {
    /// Starts converting an encoded response of `method`. That of a stream becomes one line.
    ///
    /// # Panics
    /// If the gateway does not serve `method`.
    pub fn of_message(method: Method, message: Vec<u8>) -> JsonPieces {
        JsonPieces::new(method, message, ResponsePieces::default())
    }

    /// Like [`JsonPieces::of_message`], for a response that is itself encoded in pieces.
    ///
    /// # Panics
    /// If the gateway does not serve `method`.
    pub fn of_pieces(method: Method, source: ResponsePieces) -> JsonPieces {
        JsonPieces::new(method, Vec::new(), source)
    }

    fn new(method: Method, input: Vec<u8>, source: ResponsePieces) -> JsonPieces {
        let schema = messages_of(method).expect("the gateway serves the method").response;
        let object = Object::new(schema, input.len() + source.size_bytes());
        let (start, end) = match method.kind() {
            method::Kind::Unary => (&[][..], &[][..]),
            _ => (STREAM_LINE_START, STREAM_LINE_END),
        };
        let objects = vec![object];
        JsonPieces {
            source,
            input,
            read_bytes: 0,
            objects,
            value_left_bytes: 0,
            start: Some(start),
            end,
        }
    }

    /// Whether the first piece has been written.
    pub fn is_started(&self) -> bool {
        self.start.is_none()
    }

    /// Whether the last piece has been written.
    pub fn is_finished(&self) -> bool {
        self.objects.is_empty()
    }

    /// The memory that encoded protobuf takes here.
    pub fn buffered_bytes(&self) -> usize {
        self.input.capacity()
    }

    /// The size of all pieces together. It is known only before the first piece of
    /// [`JsonPieces::of_message`].
    pub fn size_bytes(&self) -> Option<usize> {
        let start = self.start.filter(|_| self.source.size_bytes() == 0)?;
        let object_bytes = measure(self.objects[0].schema, &self.input, &mut Vec::new()).ok()?;
        Some(start.len() + object_bytes + self.end.len())
    }

    /// Appends the next `size_bytes` bytes or so, or all that is left if that is less.
    ///
    /// # Errors
    /// The message is not a valid response of its method.
    pub fn write_some(&mut self, out: &mut Vec<u8>, size_bytes: usize) -> Result<(), Malformed> {
        let enough = out.len() + size_bytes;
        if let Some(start) = self.start.take() {
            out.extend_from_slice(start);
            out.push(b'{');
        }
        while out.len() < enough
            && let Some(object) = self.objects.last()
        {
            if 0 < self.value_left_bytes {
                self.continue_value(out, enough - out.len())?;
            } else if object.left_bytes == 0 {
                object.close(out);
                self.objects.pop();
                if self.objects.is_empty() {
                    out.extend_from_slice(self.end);
                }
            } else {
                if self.read_bytes == self.input.len() {
                    self.input.clear();
                    self.read_bytes = 0;
                    self.source.encode_some(&mut self.input, size_bytes);
                }
                self.start_field(out)?;
            }
        }
        Ok(())
    }

    /// Converts the next field. A message or a bytes field is only opened.
    fn start_field(&mut self, out: &mut Vec<u8>) -> Result<(), Malformed> {
        let unread = &self.input[self.read_bytes..];
        let mut head = Fields::new(unread);
        let (Some(key), Some(number)) = (head.next_packed()?, head.next_packed()?) else {
            return Err(Malformed::Truncated);
        };
        // Wire type 0 is a varint. Every other field of the API is preceded by its size.
        let is_number = key & 7 == 0;
        let head_bytes = unread.len() - head.rest().len();
        let body_bytes = if is_number { 0 } else { number as usize };
        let object = self.objects.last_mut().expect("a field is inside an object");
        let left_bytes = object.left_bytes.checked_sub(head_bytes.saturating_add(body_bytes));
        object.left_bytes = left_bytes.ok_or(Malformed::Truncated)?;
        let field = field_of(object.schema, (key >> 3) as u32)?;
        object.introduce(out, field);
        self.read_bytes += head_bytes;
        match field.kind {
            kind if is_number => write_value(out, kind, Value::Varint(number))?,
            Kind::Message(schema) => {
                out.push(b'{');
                self.objects.push(Object::new(schema, body_bytes));
            }
            Kind::Bytes if 0 < body_bytes => {
                out.push(b'"');
                self.value_left_bytes = body_bytes;
            }
            kind => {
                let body = head.rest().get(..body_bytes).ok_or(Malformed::Truncated)?;
                write_value(out, kind, Value::Length(body))?;
                self.read_bytes += body_bytes;
            }
        }
        Ok(())
    }

    /// Writes about `size_bytes` of a bytes field's base64.
    fn continue_value(&mut self, out: &mut Vec<u8>, size_bytes: usize) -> Result<(), Malformed> {
        // Only whole groups of three bytes are encoded without padding.
        let taken_bytes = self.value_left_bytes.min(size_bytes.div_ceil(4) * 3);
        if self.input.len() < self.read_bytes + taken_bytes {
            self.input.drain(..std::mem::take(&mut self.read_bytes));
            self.source.encode_some(&mut self.input, taken_bytes);
        }
        let taken = self.input[self.read_bytes..].get(..taken_bytes);
        base64::encode(out, taken.ok_or(Malformed::Truncated)?);
        self.read_bytes += taken_bytes;
        self.value_left_bytes -= taken_bytes;
        if self.value_left_bytes == 0 {
            out.push(b'"');
        }
        Ok(())
    }
}

impl Object {
    fn new(schema: &'static Message, size_bytes: usize) -> Object {
        Object { schema, left_bytes: size_bytes, previous: None }
    }

    /// Writes what lies between the previous value and a value of `field`.
    fn introduce(&mut self, out: &mut Vec<u8>, field: &'static Field) {
        match self.previous.replace(field) {
            Some(previous) if previous.is_repeated && previous.number == field.number => {
                return out.push(b',');
            }
            Some(previous) if previous.is_repeated => out.extend_from_slice(b"],"),
            Some(_) => out.push(b','),
            None => {}
        }
        write_string(out, field.name);
        out.extend_from_slice(if field.is_repeated { b":[" } else { b":" });
    }

    fn close(&self, out: &mut Vec<u8>) {
        let is_in_list = self.previous.is_some_and(|field| field.is_repeated);
        out.extend_from_slice(if is_in_list { b"]}" } else { b"}" });
    }
}

fn field_of(schema: &'static Message, number: u32) -> Result<&'static Field, Malformed> {
    schema.fields.iter().find(|field| field.number == number).ok_or(Malformed::BadKey)
}

/// The size of a message's JSON. Everything but the bytes fields is written to `scratch` and
/// counted there.
fn measure(
    schema: &'static Message,
    message: &[u8],
    scratch: &mut Vec<u8>,
) -> Result<usize, Malformed> {
    let (mut object, mut fields) = (Object::new(schema, message.len()), Fields::new(message));
    let mut size_bytes = "{".len();
    while let Some((number, value)) = fields.next_field()? {
        let field = field_of(schema, number)?;
        match field.kind {
            Kind::Message(inner) => size_bytes += measure(inner, value.bytes()?, scratch)?,
            Kind::Bytes => size_bytes += value.bytes()?.len().div_ceil(3) * 4 + "\"\"".len(),
            kind => write_value(scratch, kind, value)?,
        }
        object.introduce(scratch, field);
        size_bytes += scratch.drain(..).len();
    }
    object.close(scratch);
    Ok(size_bytes + scratch.drain(..).len())
}

#[cfg(test)]
#[path = "pieces_test.rs"]
mod tests;
