//! Parses the gRPC request metadata that the server acts on: the auth token, the timeout, the
//! leader requirement, the client's API version and the keyspace.
//!
//! Invariants:
//! - Metadata does not outlive its request. In particular a token is never cached here, because it
//!   can expire.
//!
//! Source: gRPC over HTTP/2, "Requests". The error texts for timeouts are grpc-go's.

use std::fmt;

/// The metadata of a request, borrowed for the duration of the callback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metadata<'a> {
    /// `hasleader: true` was sent: the call must fail while the cluster has no leader.
    pub has_leader: bool,
    /// `token`, else `authorization` without its `Bearer ` prefix; empty when neither was sent.
    pub token: &'a [u8],
    /// `grpc-timeout` in microseconds, rounded up; None is no deadline.
    pub timeout_us: Option<u64>,
    /// The minor version in `client-api-version: 3.minor`; `None` if the header is absent or has
    /// another form.
    pub client_minor: Option<u8>,
    /// The value of [`KEYSPACE_FIELDS`], if one was sent. It is no valid name if several were.
    pub keyspace: Option<&'a [u8]>,
}

/// An invalid `grpc-timeout` value. It displays as grpc-go's error text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedTimeout {
    fault: Fault,
    /// The start of the value, quoted in the error text.
    value: [u8; QUOTED_BYTES_MAX],
    value_size_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    TooShort,
    TooLong,
    Unit,
    Digits,
}

/// A timeout has one to eight digits and a unit.
const TIMEOUT_SIZE_BYTES_MAX: usize = 9;
/// How many bytes of an invalid timeout the error text quotes.
const QUOTED_BYTES_MAX: usize = 32;

/// Headers that carry the auth token of a JSON gateway request. A gateway forwards
/// `grpc-metadata-*` headers as gRPC metadata.
pub const GATEWAY_TOKEN_FIELDS: [&str; 2] = ["grpc-metadata-token", "grpc-metadata-authorization"];

/// Headers that name the keyspace of a request. The second is the JSON gateway's way to send the
/// first as metadata.
pub const KEYSPACE_FIELDS: [&str; 2] = ["corestone-keyspace", "grpc-metadata-corestone-keyspace"];
/// This much of a request's keyspace headers is kept, which is more than any valid value.
const KEYSPACE_BYTES_MAX: usize = 64;

/// Collects the keyspace headers of a request. A repeated or overlong header gets a comma, which no
/// name has, so a request that names two keyspaces is refused whichever of them a proxy has added.
#[derive(Debug, Default)]
pub(crate) struct KeyspaceField {
    is_present: bool,
    value: Vec<u8>,
}

impl KeyspaceField {
    pub fn clear(&mut self) {
        self.is_present = false;
        self.value.clear();
    }

    pub fn add(&mut self, value: &[u8]) {
        let is_repeated = std::mem::replace(&mut self.is_present, true);
        self.value.extend_from_slice(&value[..value.len().min(KEYSPACE_BYTES_MAX)]);
        if is_repeated || KEYSPACE_BYTES_MAX < value.len() {
            self.value.truncate(KEYSPACE_BYTES_MAX);
            self.value.push(b',');
        }
    }

    #[inline]
    pub fn get(&self) -> Option<&[u8]> {
        self.is_present.then_some(&self.value)
    }
}

impl MalformedTimeout {
    /// The error text of the JSON gateway.
    pub fn gateway_text(&self) -> String {
        let value = String::from_utf8_lossy(&self.value[..self.value_size_bytes]);
        format!("invalid grpc-timeout: {value}")
    }
}

impl fmt::Display for MalformedTimeout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = String::from_utf8_lossy(&self.value[..self.value_size_bytes]);
        match self.fault {
            Fault::TooShort => write!(f, "transport: timeout string is too short: {value:?}"),
            Fault::TooLong => write!(f, "transport: timeout string is too long: {value:?}"),
            Fault::Unit => write!(f, "transport: timeout unit is not recognized: {value:?}"),
            Fault::Digits => {
                let mut digits = value.chars();
                digits.next_back();
                write!(f, "strconv.ParseUint: parsing {:?}: invalid syntax", digits.as_str())
            }
        }
    }
}

/// Parses a `grpc-timeout` value into microseconds, rounding up.
pub fn decode_timeout(value: &[u8]) -> Result<u64, MalformedTimeout> {
    let malformed = |fault| {
        let value_size_bytes = value.len().min(QUOTED_BYTES_MAX);
        let mut quoted = [0; QUOTED_BYTES_MAX];
        quoted[..value_size_bytes].copy_from_slice(&value[..value_size_bytes]);
        MalformedTimeout { fault, value: quoted, value_size_bytes }
    };
    if value.len() < 2 {
        return Err(malformed(Fault::TooShort));
    }
    if TIMEOUT_SIZE_BYTES_MAX < value.len() {
        return Err(malformed(Fault::TooLong));
    }
    let (unit, digits) = value.split_last().ok_or(malformed(Fault::TooShort))?;
    let unit_ns: u64 = match unit {
        b'H' => 3_600_000_000_000,
        b'M' => 60_000_000_000,
        b'S' => 1_000_000_000,
        b'm' => 1_000_000,
        b'u' => 1_000,
        b'n' => 1,
        _ => return Err(malformed(Fault::Unit)),
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return Err(malformed(Fault::Digits));
    }
    let count = digits.iter().fold(0u64, |sum, digit| sum * 10 + u64::from(digit - b'0'));
    let time_ns = count.saturating_mul(unit_ns);
    Ok(time_ns.div_ceil(1000))
}

/// The minor version in a `client-api-version` value of the form `3.minor`.
pub fn decode_client_version(value: &[u8]) -> Option<u8> {
    let digits = value.strip_prefix(b"3.")?;
    let is_number = matches!(digits.len(), 1 | 2) && digits.iter().all(u8::is_ascii_digit);
    is_number.then(|| digits.iter().fold(0u8, |minor, digit| 10 * minor + (digit - b'0')))
}

/// An `authorization` value without its optional `Bearer ` prefix.
pub fn strip_bearer(value: &[u8]) -> &[u8] {
    value.strip_prefix(b"Bearer ").unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(value: &str, expected: Result<u64, &str>) {
        let result = decode_timeout(value.as_bytes()).map_err(|fault| fault.to_string());
        assert_eq!(result, expected.map_err(str::to_owned));
    }

    #[test]
    fn timeouts_of_every_unit() {
        check("1H", Ok(3_600_000_000));
        check("2M", Ok(120_000_000));
        check("5S", Ok(5_000_000));
        check("99999999m", Ok(99_999_999_000));
        check("7u", Ok(7));
        check("1n", Ok(1));
        check("1001n", Ok(2));
        check("0S", Ok(0));
        check("99999999H", Ok(u64::MAX.div_ceil(1000)));
    }

    #[test]
    fn malformed_timeouts_get_their_texts() {
        check("", Err("transport: timeout string is too short: \"\""));
        check("S", Err("transport: timeout string is too short: \"S\""));
        check("123456789S", Err("transport: timeout string is too long: \"123456789S\""));
        check("1x", Err("transport: timeout unit is not recognized: \"1x\""));
        check("-1S", Err("strconv.ParseUint: parsing \"-1\": invalid syntax"));
    }

    #[test]
    fn only_v3_client_versions_are_parsed() {
        let cases: [(&[u8], Option<u8>); 8] = [
            (b"3.7", Some(7)),
            (b"3.12", Some(12)),
            (b"3.", None),
            (b"3.+7", None),
            (b"3.256", None),
            (b"3.7.1", None),
            (b"2.3", None),
            (b"unknown", None),
        ];
        for (value, minor) in cases {
            assert_eq!(decode_client_version(value), minor, "{value:?}");
        }
    }

    #[test]
    fn only_a_single_short_keyspace_header_keeps_its_value() {
        let mut field = KeyspaceField::default();
        assert_eq!(field.get(), None);
        field.add(b"");
        assert_eq!(field.get(), Some(&b""[..]));
        field.add(b"a");
        assert_eq!(field.get(), Some(&b"a,"[..]));
        field.clear();
        field.add(&[b'0'; 1_000]);
        assert_eq!(field.get().unwrap()[KEYSPACE_BYTES_MAX..], *b",");
    }

    #[test]
    fn bearer_is_optional() {
        assert_eq!(strip_bearer(b"Bearer abc"), b"abc");
        assert_eq!(strip_bearer(b"abc"), b"abc");
    }
}
