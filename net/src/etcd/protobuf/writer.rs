//! Appends protobuf fields to a byte buffer.
//!
//! Invariants:
//! - The output is the canonical encoding that other implementations also write: zero scalars and
//!   empty byte strings are omitted, as proto3 requires, and varints are as short as possible.
//!
//! Source: the Protocol Buffers encoding specification.

pub use api::varint_size_bytes;

use super::{WIRE_LENGTH, WIRE_VARINT};

/// Writes a bare varint.
#[inline]
pub fn varint(out: &mut Vec<u8>, mut number: u64) {
    while 0x80 <= number {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Writes a field's key.
#[inline]
fn key(out: &mut Vec<u8>, field: u32, wire_type: u32) {
    varint(out, u64::from(field << 3 | wire_type));
}

/// Size of a field's key.
pub fn key_size_bytes(field: u32) -> usize {
    varint_size_bytes(u64::from(field << 3))
}

/// Writes a `uint64` field.
#[inline]
pub fn uint64(out: &mut Vec<u8>, field: u32, number: u64) {
    if number != 0 {
        key(out, field, WIRE_VARINT);
        varint(out, number);
    }
}

/// Size of what [`uint64`] writes.
#[inline]
pub fn uint64_size_bytes(field: u32, number: u64) -> usize {
    if number == 0 { 0 } else { key_size_bytes(field) + varint_size_bytes(number) }
}

/// Writes an `int64` field. A negative value takes ten bytes.
#[inline]
pub fn int64(out: &mut Vec<u8>, field: u32, number: i64) {
    uint64(out, field, number.cast_unsigned());
}

/// Size of what [`int64`] writes.
#[inline]
pub fn int64_size_bytes(field: u32, number: i64) -> usize {
    uint64_size_bytes(field, number.cast_unsigned())
}

/// Writes a `bool` field.
#[inline]
pub fn boolean(out: &mut Vec<u8>, field: u32, flag: bool) {
    uint64(out, field, u64::from(flag));
}

/// Writes a `bytes` or `string` field.
#[inline]
pub fn bytes(out: &mut Vec<u8>, field: u32, content: &[u8]) {
    if !content.is_empty() {
        bytes_element(out, field, content);
    }
}

/// Writes an element of a repeated `bytes` field, even if it is empty.
pub fn bytes_element(out: &mut Vec<u8>, field: u32, content: &[u8]) {
    message_head(out, field, content.len());
    out.extend_from_slice(content);
}

/// Writes the key and length of an embedded message. The caller writes its contents next.
#[inline]
pub fn message_head(out: &mut Vec<u8>, field: u32, size_bytes: usize) {
    key(out, field, WIRE_LENGTH);
    varint(out, size_bytes as u64);
}

/// Size of a length-delimited field whose contents take `size_bytes`.
#[inline]
pub fn length_delimited_size_bytes(field: u32, size_bytes: usize) -> usize {
    key_size_bytes(field) + varint_size_bytes(size_bytes as u64) + size_bytes
}

/// Writes an embedded message whose size is not known in advance. `size_guess_bytes` decides how
/// many bytes are reserved for the length; a wrong guess only costs a move of the message.
pub fn message(
    out: &mut Vec<u8>,
    field: u32,
    size_guess_bytes: usize,
    write: impl FnOnce(&mut Vec<u8>),
) {
    key(out, field, WIRE_LENGTH);
    let length_start = out.len();
    let guessed_start = length_start + varint_size_bytes(size_guess_bytes as u64);
    out.resize(guessed_start, 0);
    write(out);
    assert!(guessed_start <= out.len(), "the callback only appends");
    let size = out.len() - guessed_start;
    let start = length_start + varint_size_bytes(size as u64);
    if start != guessed_start {
        out.resize(out.len().max(start + size), 0);
        out.copy_within(guessed_start..guessed_start + size, start);
        out.truncate(start + size);
    }
    let mut rest = size as u64;
    for byte in &mut out[length_start..start] {
        *byte = rest as u8 | 0x80;
        rest >>= 7;
    }
    out[start - 1] &= 0x7f;
    assert!(rest == 0, "the length fits in the bytes reserved for it");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::protobuf::reader::{Fields, Value};

    #[test]
    fn sizes_are_those_written() {
        let numbers = (0..64).flat_map(|bit| [1 << bit, (1 << bit) - 1]).chain([u64::MAX]);
        for number in numbers {
            let mut out = Vec::new();
            varint(&mut out, number);
            assert_eq!(out.len(), varint_size_bytes(number));
            for field in [1, 15, 16, 64] {
                let mut out = Vec::new();
                uint64(&mut out, field, number);
                assert_eq!(out.len(), uint64_size_bytes(field, number));
                let read = Fields::new(&out).next_field().unwrap();
                let wanted = if number == 0 { None } else { Some((field, Value::Varint(number))) };
                assert_eq!(read, wanted);
            }
        }
    }

    #[test]
    fn a_message_is_the_same_whatever_size_was_guessed() {
        for size in [0, 1, 127, 128, 300, 16_383, 16_384, 20_000] {
            let content: Vec<u8> = (0..size).map(|at| at as u8).collect();
            let mut wanted = b"before".to_vec();
            bytes_element(&mut wanted, 3, &content);
            for guess in [0, 127, 128, 16_384, 3_000_000] {
                let mut out = b"before".to_vec();
                message(&mut out, 3, guess, |out| out.extend_from_slice(&content));
                assert_eq!(out, wanted, "size {size}, guess {guess}");
            }
        }
    }
}
