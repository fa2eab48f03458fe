//! The handshake of the binary protocol. Each side sends one message, its *hello*, with its
//! protocol versions, features and limits.
//!
//! Invariants:
//! - The frame header and the start of the client's hello (a magic number and the range of
//!   supported versions) have the same layout in every protocol version. An old server can
//!   therefore always report that a client is too new.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::error::Malformed;
use super::limits;
use super::reader::{Reader, check_reserved, push_text};

/// The first eight bytes of both hellos: `corestne`.
pub const MAGIC: u64 = u64::from_le_bytes(*b"corestne");

/// The oldest protocol version that this crate supports.
pub const VERSION_MIN: u16 = 1;

/// The newest protocol version that this crate supports.
pub const VERSION_MAX: u16 = 1;

/// Feature: the client follows [`Reconnect`](super::Opcode::Reconnect) hints.
pub const FEATURE_RECONNECT: u64 = 1;

/// Feature: the server accepts a [`VersionRequest`](super::VersionRequest).
pub const FEATURE_VERSIONS: u64 = 2;

/// Feature: the server accepts a [`KeyspaceRequest`](super::KeyspaceRequest), and requests that
/// name a shard.
pub const FEATURE_KEYSPACES: u64 = 4;

/// Feature: the server accepts a [`FailoverRequest`](super::FailoverRequest) and
/// [`Cancel`](super::Opcode::Cancel), and its hello ends with the cluster's identity.
pub const FEATURE_FAILOVER: u64 = 8;

/// Feature: the server accepts a [`RangeStreamRequest`](super::RangeStreamRequest). It requires
/// [`FEATURE_FAILOVER`].
pub const FEATURE_STREAMS: u64 = 16;

/// Feature: requests may have a [`Trailer`](super::Trailer), conditions come with epochs, and the server
/// may send [`Settled`](super::Opcode::Settled), [`Receiving`](super::Opcode::Receiving) and
/// [`WatchFragment`](super::Opcode::WatchFragment). It requires [`FEATURE_FAILOVER`].
pub const FEATURE_REPEATS: u64 = 32;

/// Feature: the server accepts a [`CoordinationRequest`](super::CoordinationRequest). It requires
/// [`FEATURE_FAILOVER`].
pub const FEATURE_COORDINATION: u64 = 64;

/// Feature: an extended transaction may have a claim. It requires [`FEATURE_COORDINATION`].
pub const FEATURE_CLAIMS: u64 = 128;

/// The features that a session has by default. The others need its owner's support.
pub const FEATURES: u64 = FEATURE_RECONNECT | FEATURE_VERSIONS | FEATURE_KEYSPACES;

/// The client's first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientHello<'a> {
    /// The oldest protocol version that the client supports.
    pub version_min: u16,
    /// The newest protocol version that the client supports.
    pub version_max: u16,
    /// The client's feature bits. The server ignores unknown ones.
    pub features: u64,
    /// The largest frame that the client accepts.
    pub frame_size_bytes_max: u32,
    /// The client's name and version, for logs.
    pub client: &'a str,
    /// The host name that the client dialed, or empty. The server refuses a client that dialed the name of
    /// one keyspace, and would reach another without selecting it.
    pub host: &'a str,
}

impl Default for ClientHello<'_> {
    fn default() -> Self {
        ClientHello {
            version_min: VERSION_MIN,
            version_max: VERSION_MAX,
            features: FEATURES,
            frame_size_bytes_max: 2 * limits::CHUNK_SIZE_BYTES as u32,
            client: "",
            host: "",
        }
    }
}

/// The limits that a server imposes on each connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerLimits {
    /// The maximum size of a request (`--max-request-bytes`).
    pub request_size_bytes_max: u32,
    /// The maximum number of entries in each list of a transaction.
    pub txn_ops_max: u32,
    /// The maximum number of requests that may be waiting for a response.
    pub requests_in_flight_max: u32,
    /// The maximum number of watches.
    pub watches_max: u32,
}

impl Default for ServerLimits {
    fn default() -> ServerLimits {
        ServerLimits {
            request_size_bytes_max: limits::REQUEST_SIZE_BYTES_MAX as u32,
            txn_ops_max: 128,
            requests_in_flight_max: limits::REQUESTS_IN_FLIGHT_MAX as u32,
            watches_max: limits::WATCHES_MAX as u32,
        }
    }
}

impl ServerLimits {
    /// The largest frame that the server accepts: the largest request plus framing overhead.
    pub fn frame_size_bytes_max(&self) -> usize {
        let size = self.request_size_bytes_max as usize + limits::FRAME_SLACK_BYTES;
        size.min(limits::FRAME_SIZE_BYTES_MAX)
    }
}

/// Identifies the server at the other end of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerIdentity {
    /// The cluster ID.
    pub cluster_id: u64,
    /// The ID of the member that sends all responses on this connection.
    pub member_id: u64,
    /// The server's version.
    pub server_version: String,
}

/// The server's first message on a connection, with its identity and limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerHello {
    /// The protocol version in use: the newest that both sides support.
    pub version: u16,
    /// The feature bits that both sides support.
    pub features: u64,
    /// The largest frame that the server accepts.
    pub frame_size_bytes_max: u32,
    /// The cluster and member that the connection leads to.
    pub identity: ServerIdentity,
    /// The limits that apply to the connection.
    pub limits: ServerLimits,
}

#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct ClientHelloFields {
    magic: U64,
    version_min: U16,
    version_max: U16,
    frame_size_bytes_max: U32,
    features: U64,
}

const _: () = assert!(size_of::<ClientHelloFields>() == 24);

#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct ServerHelloFields {
    magic: U64,
    version: U16,
    reserved: [u8; 2],
    frame_size_bytes_max: U32,
    features: U64,
    cluster_id: U64,
    member_id: U64,
    request_size_bytes_max: U32,
    txn_ops_max: U32,
    requests_in_flight_max: U32,
    watches_max: U32,
}

const _: () = assert!(size_of::<ServerHelloFields>() == 56);

impl<'a> ClientHello<'a> {
    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        assert!(self.version_min <= self.version_max);
        let fields = ClientHelloFields {
            magic: U64::new(MAGIC),
            version_min: U16::new(self.version_min),
            version_max: U16::new(self.version_max),
            frame_size_bytes_max: U32::new(self.frame_size_bytes_max),
            features: U64::new(self.features),
        };
        let start = output.len();
        output.extend_from_slice(fields.as_bytes());
        push_text(output, self.client);
        let body_bytes = output.len() - start + size_of::<U32>() + self.host.len();
        let fits = limits::FRAME_HEADER_SIZE_BYTES + body_bytes <= limits::HELLO_SIZE_BYTES_MAX;
        if !self.host.is_empty() && fits {
            push_text(output, self.host);
        }
    }

    /// Decodes a hello. Trailing bytes are ignored, because a newer client may append fields.
    pub(super) fn decode(body: &'a [u8]) -> Result<ClientHello<'a>, Malformed> {
        let mut reader = Reader::new(body);
        let fields: &ClientHelloFields = reader.fixed()?;
        if fields.magic.get() != MAGIC {
            return Err(Malformed::Magic);
        }
        let frame_size = fields.frame_size_bytes_max.get();
        let hello = ClientHello {
            version_min: fields.version_min.get(),
            version_max: fields.version_max.get(),
            features: fields.features.get(),
            frame_size_bytes_max: frame_size,
            client: reader.text()?,
            host: reader.text().unwrap_or_default(),
        };
        if hello.version_max < hello.version_min {
            return Err(Malformed::Field("version"));
        }
        if (frame_size as usize) < limits::FRAME_SIZE_BYTES_MIN {
            return Err(Malformed::Field("frame size"));
        }
        Ok(hello)
    }

    /// The newest protocol version that both sides support, if there is one.
    pub(super) fn negotiate_version(&self) -> Option<u16> {
        let newest = self.version_max.min(VERSION_MAX);
        (self.version_min.max(VERSION_MIN) <= newest).then_some(newest)
    }
}

impl ServerHello {
    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        let fields = ServerHelloFields {
            magic: U64::new(MAGIC),
            version: U16::new(self.version),
            reserved: [0; 2],
            frame_size_bytes_max: U32::new(self.frame_size_bytes_max),
            features: U64::new(self.features),
            cluster_id: U64::new(self.identity.cluster_id),
            member_id: U64::new(self.identity.member_id),
            request_size_bytes_max: U32::new(self.limits.request_size_bytes_max),
            txn_ops_max: U32::new(self.limits.txn_ops_max),
            requests_in_flight_max: U32::new(self.limits.requests_in_flight_max),
            watches_max: U32::new(self.limits.watches_max),
        };
        output.extend_from_slice(fields.as_bytes());
        push_text(output, &self.identity.server_version);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<ServerHello, Malformed> {
        let fields: &ServerHelloFields = reader.fixed()?;
        if fields.magic.get() != MAGIC {
            return Err(Malformed::Magic);
        }
        check_reserved(&fields.reserved)?;
        let version = fields.version.get();
        if version < VERSION_MIN || VERSION_MAX < version {
            return Err(Malformed::Field("version"));
        }
        if (fields.frame_size_bytes_max.get() as usize) < limits::FRAME_SIZE_BYTES_MIN {
            return Err(Malformed::Field("frame size"));
        }
        if fields.requests_in_flight_max.get() == 0 {
            return Err(Malformed::Field("requests in flight"));
        }
        Ok(ServerHello {
            version,
            features: fields.features.get(),
            frame_size_bytes_max: fields.frame_size_bytes_max.get(),
            identity: ServerIdentity {
                cluster_id: fields.cluster_id.get(),
                member_id: fields.member_id.get(),
                server_version: reader.text()?.to_owned(),
            },
            limits: ServerLimits {
                request_size_bytes_max: fields.request_size_bytes_max.get(),
                txn_ops_max: fields.txn_ops_max.get(),
                requests_in_flight_max: fields.requests_in_flight_max.get(),
                watches_max: fields.watches_max.get(),
            },
        })
    }
}
