//! Collects the header fields of an HTTP/2 request and classifies it as a gRPC call, a plain HTTP
//! request or an error.
//!
//! Invariants:
//! - Each HPACK table entry caches a *tag* that says which kind of field it is, such as the path or
//!   an auth token. A tag never records anything that can expire, such as whether the token is
//!   valid.
//! - A request is checked for errors in the same order as in grpc-go, and gets the same error
//!   texts.
//!
//! Source: RFC 9113, section 8; gRPC over HTTP/2, "Requests".

use api::status::Code;

use super::application::{Application, HttpRequest};
use super::frame::{ConnectionError, ErrorCode};
use super::hpack::{DecodeError, Decoder, Tag};
use super::stream::{Encoding, Exchange};
use crate::forwarded::ForwardedHosts;
use crate::grpc::Metadata;
use crate::grpc::metadata::{
    GATEWAY_TOKEN_FIELDS, KEYSPACE_FIELDS, KeyspaceField, MalformedTimeout, decode_client_version,
    decode_timeout, strip_bearer,
};

/// The HPACK tags of header fields. Tags above [`TAG_ROUTE`] are the paths of known methods.
mod tag {
    use super::Tag;
    pub const IGNORED: Tag = 1;
    pub const VERB_POST: Tag = 2;
    pub const VERB: Tag = 3;
    pub const PATH: Tag = 4;
    pub const SCHEME: Tag = 5;
    pub const AUTHORITY: Tag = 6;
    pub const CONTENT_TYPE_GRPC: Tag = 7;
    pub const CONTENT_TYPE: Tag = 8;
    pub const TIMEOUT: Tag = 9;
    pub const ENCODING: Tag = 10;
    pub const HAS_LEADER: Tag = 11;
    pub const TOKEN: Tag = 12;
    pub const AUTHORIZATION: Tag = 13;
    pub const MALFORMED: Tag = 14;
    pub const CLIENT_VERSION: Tag = 15;
    pub const GATEWAY_TOKEN: Tag = 16;
    pub const HOST: Tag = 17;
    pub const ORIGIN: Tag = 18;
    pub const KEYSPACE: Tag = 19;
    pub const FORWARDED_HOST: Tag = 20;
}

/// The path of the method with ID `m` has the tag `TAG_ROUTE + m`.
const TAG_ROUTE: Tag = 32;
/// The lowest tag of a known method. The decoder caches these paths in encoded form.
pub const TAG_ROUTE_MIN: Tag = TAG_ROUTE + 1;

/// Bits that record which header fields a request has had so far.
mod seen {
    pub const VERB: u8 = 1;
    pub const PATH: u8 = 2;
    pub const SCHEME: u8 = 4;
    pub const AUTHORITY: u8 = 8;
    pub const REGULAR: u8 = 16;
    pub const CONTENT_TYPE: u8 = 32;
    pub const ENCODING: u8 = 64;
    pub const ORIGIN: u8 = 128;
}

/// The header fields of a request. The buffers are reused for the next request.
#[derive(Default)]
pub struct RequestHead {
    pub method: u32,
    pub path: Vec<u8>,
    verb: Vec<u8>,
    host: Vec<u8>,
    forwarded: ForwardedHosts,
    origin: Vec<u8>,
    pub encoding: Encoding,
    is_post: bool,
    is_grpc: bool,
    is_malformed: bool,
    seen: u8,
    content_type: Vec<u8>,
    unknown_encoding: Vec<u8>,
    has_leader: Option<bool>,
    token: Option<usize>,
    authorization: Option<usize>,
    /// The token's bytes, then those of the authorization.
    secrets: Vec<u8>,
    /// The auth token from a gateway header (`grpc-metadata-*`) of a plain HTTP request.
    gateway_token: Vec<u8>,
    timeout: Option<Result<u64, MalformedTimeout>>,
    client_minor: Option<u8>,
    keyspace: KeyspaceField,
}

/// How a request is to be handled.
#[derive(Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A gRPC call to a known method.
    Call,
    /// A plain HTTP request.
    Plain(Exchange),
    /// A malformed request. The stream is reset with PROTOCOL_ERROR.
    Malformed,
    /// A request that gets a trailers-only response with this HTTP status, gRPC status and text.
    Refused(u16, Code, String),
}

impl RequestHead {
    /// Replaces the stored fields with those of `block`. Returns the size of the header list.
    pub fn read(
        &mut self,
        block: &[u8],
        decoder: &mut Decoder,
        app: &mut impl Application,
    ) -> Result<usize, ConnectionError> {
        // Most calls repeat the previous call's header block, whose fields are still stored.
        if let Some(list_size_bytes) = decoder.repeated(block) {
            return Ok(list_size_bytes);
        }
        self.clear();
        let decoded = decoder.decode(block, |name, value, tag| {
            self.on_field(name, value, tag, app);
        });
        decoded.map_err(|error| match error {
            DecodeError::Malformed => ConnectionError::new(ErrorCode::Compression, "invalid HPACK"),
            DecodeError::TooLarge => {
                ConnectionError::new(ErrorCode::EnhanceYourCalm, "header list far too large")
            }
        })
    }

    fn clear(&mut self) {
        self.method = 0;
        self.path.clear();
        self.verb.clear();
        self.host.clear();
        self.forwarded.clear();
        self.origin.clear();
        self.encoding = Encoding::Identity;
        self.is_post = false;
        self.is_grpc = false;
        self.is_malformed = false;
        self.seen = 0;
        self.content_type.clear();
        self.unknown_encoding.clear();
        self.has_leader = None;
        self.token = None;
        self.authorization = None;
        self.secrets.clear();
        self.gateway_token.clear();
        self.timeout = None;
        self.client_minor = None;
        self.keyspace.clear();
    }

    /// Stores one field, classifying it first if `tag` is 0.
    fn on_field(&mut self, name: &[u8], value: &[u8], tag: &mut Tag, app: &mut impl Application) {
        if *tag == 0 {
            *tag = classify(name, value, app);
        }
        match *tag {
            tag::VERB_POST => {
                self.on_pseudo(seen::VERB);
                self.is_post = true;
            }
            tag::VERB => {
                self.on_pseudo(seen::VERB);
                self.verb.extend_from_slice(value);
            }
            tag::PATH => {
                self.on_pseudo(seen::PATH);
                self.is_malformed |= value.is_empty();
                self.path.extend_from_slice(value);
            }
            tag::SCHEME => self.on_pseudo(seen::SCHEME),
            tag::AUTHORITY => {
                self.on_pseudo(seen::AUTHORITY);
                self.host.extend_from_slice(value);
            }
            tag::MALFORMED => self.is_malformed = true,
            route if TAG_ROUTE_MIN <= route => {
                self.on_pseudo(seen::PATH);
                self.method = route - TAG_ROUTE;
            }
            regular => self.on_regular(regular, value),
        }
    }

    fn on_pseudo(&mut self, bit: u8) {
        self.is_malformed |= self.seen & (bit | seen::REGULAR) != 0;
        self.seen |= bit;
    }

    /// Stores a field that is not a pseudo-header. As in etcd, the first of repeated fields wins.
    fn on_regular(&mut self, tag: Tag, value: &[u8]) {
        self.seen |= seen::REGULAR;
        let is_first = |seen: &mut u8, bit: u8| {
            let is_first = *seen & bit == 0;
            *seen |= bit;
            is_first
        };
        match tag {
            tag::CONTENT_TYPE_GRPC => {
                self.is_grpc |= is_first(&mut self.seen, seen::CONTENT_TYPE);
            }
            tag::CONTENT_TYPE if is_first(&mut self.seen, seen::CONTENT_TYPE) => {
                self.content_type.extend_from_slice(value);
            }
            tag::TIMEOUT if self.timeout.is_none() => self.timeout = Some(decode_timeout(value)),
            tag::ENCODING if is_first(&mut self.seen, seen::ENCODING) => match value {
                b"identity" | b"" => {}
                b"gzip" => self.encoding = Encoding::Gzip,
                _ => self.unknown_encoding.extend_from_slice(value),
            },
            tag::HAS_LEADER if self.has_leader.is_none() => {
                self.has_leader = Some(value == b"true");
            }
            tag::CLIENT_VERSION if self.client_minor.is_none() => {
                self.client_minor = decode_client_version(value);
            }
            tag::TOKEN if self.token.is_none() => {
                // The token goes before the authorization, even if that arrived first.
                self.secrets.splice(0..0, value.iter().copied());
                self.token = Some(value.len());
            }
            tag::AUTHORIZATION if self.authorization.is_none() => {
                let value = strip_bearer(value);
                self.secrets.extend_from_slice(value);
                self.authorization = Some(value.len());
            }
            tag::KEYSPACE => self.keyspace.add(value),
            tag::HOST if self.host.is_empty() => self.host.extend_from_slice(value),
            tag::HOST | tag::FORWARDED_HOST => self.forwarded.add(value),
            tag::ORIGIN if is_first(&mut self.seen, seen::ORIGIN) => {
                self.origin.extend_from_slice(value);
            }
            tag::GATEWAY_TOKEN if self.gateway_token.is_empty() => {
                self.gateway_token.extend_from_slice(strip_bearer(value));
            }
            _ => {}
        }
    }

    /// The memory of the buffers.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        self.path.capacity()
            + self.verb.capacity()
            + self.host.capacity()
            + self.origin.capacity()
            + self.content_type.capacity()
            + self.unknown_encoding.capacity()
            + self.secrets.capacity()
            + self.gateway_token.capacity()
    }

    /// The HTTP method.
    pub fn verb(&self) -> &[u8] {
        if self.is_post { b"POST" } else { &self.verb }
    }

    /// Whether the block had a pseudo-header field, which is not allowed in trailers.
    pub fn has_pseudo(&self) -> bool {
        self.seen & (seen::VERB | seen::PATH | seen::SCHEME | seen::AUTHORITY) != 0
    }

    /// The metadata of a gRPC call.
    #[inline]
    pub fn metadata(&self) -> Metadata<'_> {
        let token = match (self.token, self.authorization) {
            (Some(size_bytes), _) => &self.secrets[..size_bytes],
            (None, _) => &self.secrets[..],
        };
        let timeout_us = self.timeout.and_then(Result::ok);
        let (has_leader, client_minor) = (self.has_leader == Some(true), self.client_minor);
        Metadata { has_leader, token, timeout_us, client_minor, keyspace: self.keyspace.get() }
    }

    /// The head of a plain HTTP request.
    pub fn as_plain(&self) -> HttpRequest<'_> {
        let token = match &self.gateway_token[..] {
            [] => self.metadata().token,
            token => token,
        };
        let (host, origin) = (&self.host[..], &self.origin[..]);
        HttpRequest {
            verb: self.verb(),
            path: &self.path,
            host,
            forwarded: &self.forwarded,
            origin,
            token,
            timeout: self.timeout,
            keyspace: self.keyspace.get(),
        }
    }

    /// Classifies the request by its header fields, checking for errors in grpc-go's order.
    pub fn kind(&self, app: &mut impl Application) -> RequestKind {
        let required = seen::VERB | seen::PATH | seen::SCHEME;
        if self.is_malformed || self.seen & required != required {
            return RequestKind::Malformed;
        }
        if !self.is_grpc {
            if self.method == 0 {
                let is_head = self.verb == b"HEAD";
                return RequestKind::Plain(if is_head {
                    Exchange::PlainHead
                } else {
                    Exchange::Plain
                });
            }
            let text = format!("invalid gRPC request content-type {}", quote(&self.content_type));
            return RequestKind::Refused(415, Code::InvalidArgument, text);
        }
        if let Some(Err(fault)) = self.timeout {
            let text = format!("malformed grpc-timeout: {fault}");
            return RequestKind::Refused(400, Code::Internal, text);
        }
        if !self.is_post {
            let verb = quote(&self.verb);
            let text = format!("Received a HEADERS frame with :method {verb} which should be POST");
            return RequestKind::Refused(405, Code::Internal, text);
        }
        if self.method == 0 {
            return RequestKind::Refused(200, Code::Unimplemented, self.unknown_method(app));
        }
        if !self.unknown_encoding.is_empty() {
            let encoding = quote(&self.unknown_encoding);
            let text = format!("grpc: Decompressor is not installed for grpc-encoding {encoding}");
            return RequestKind::Refused(200, Code::Unimplemented, text);
        }
        let mut check = |host| app.misdirected(host, self.keyspace.get());
        match check(&self.host).or_else(|| self.forwarded.iter().find_map(check)) {
            Some(text) => RequestKind::Refused(421, Code::FailedPrecondition, text.to_owned()),
            None => RequestKind::Call,
        }
    }

    fn unknown_method(&self, app: &mut impl Application) -> String {
        let path = self.path.strip_prefix(b"/").unwrap_or(&self.path);
        let Some(slash) = path.iter().rposition(|&byte| byte == b'/') else {
            return format!("malformed method name: {}", quote(&self.path));
        };
        let service = String::from_utf8_lossy(&path[..slash]);
        if app.has_service(&path[..slash]) {
            let method = String::from_utf8_lossy(&path[slash + 1..]);
            return format!("unknown method {method} for service {service}");
        }
        format!("unknown service {service}")
    }
}

/// Returns the tag for a field that has none yet.
fn classify(name: &[u8], value: &[u8], app: &mut impl Application) -> Tag {
    match name {
        b":method" if value == b"POST" => tag::VERB_POST,
        b":method" => tag::VERB,
        b":path" => match app.route(value) {
            0 => tag::PATH,
            method => TAG_ROUTE + method,
        },
        b":scheme" => tag::SCHEME,
        b":authority" => tag::AUTHORITY,
        b"content-type" if is_grpc_content_type(value) => tag::CONTENT_TYPE_GRPC,
        b"content-type" => tag::CONTENT_TYPE,
        b"te" if value == b"trailers" => tag::IGNORED,
        b"grpc-timeout" => tag::TIMEOUT,
        b"grpc-encoding" => tag::ENCODING,
        b"hasleader" => tag::HAS_LEADER,
        b"token" => tag::TOKEN,
        b"authorization" => tag::AUTHORIZATION,
        b"client-api-version" => tag::CLIENT_VERSION,
        name if GATEWAY_TOKEN_FIELDS.iter().any(|field| field.as_bytes() == name) => {
            tag::GATEWAY_TOKEN
        }
        b"te" | b"connection" | b"transfer-encoding" | b"upgrade" | b"keep-alive"
        | b"proxy-connection" => tag::MALFORMED,
        _ if name.is_empty() || !name.iter().all(|&byte| is_name_byte(byte)) => tag::MALFORMED,
        _ if value.iter().any(|byte| matches!(byte, 0 | b'\r' | b'\n')) => tag::MALFORMED,
        b"host" => tag::HOST,
        b"origin" => tag::ORIGIN,
        name if ForwardedHosts::is_field(name) => tag::FORWARDED_HOST,
        name if KEYSPACE_FIELDS.iter().any(|field| field.as_bytes() == name) => tag::KEYSPACE,
        _ => tag::IGNORED,
    }
}

/// Lower-case tokens only: RFC 9113 section 8.2.1.
fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

fn is_grpc_content_type(value: &[u8]) -> bool {
    let Some(rest) = value.strip_prefix(b"application/grpc") else { return false };
    matches!(rest.first(), None | Some(b'+' | b';'))
}

/// Quotes bytes as Go's `%q` does for plain text.
fn quote(bytes: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(bytes))
}
