//! The two handshake messages of the member-to-member protocol. In a *hello*, each side states its
//! identity and the protocol versions that it supports. The accepting side may send a *refusal*
//! instead of its hello.
//!
//! Parts of the format are the same in all versions. An old member can therefore see which cluster
//! a newer member wants to reach, and can send it a refusal that it understands.
//!
//! Invariants:
//! - Every version has the same frame header, and starts a connection with the same magic bytes.
//! - In every version, a hello starts with its four-byte version range and has the cluster ID at
//!   the same offset.
//! - The format of a refusal never changes.
//! - Bytes after the known fields of a hello are ignored, so later versions can add fields.
//!
//! Source: docs/format/peer.md.

use std::mem::offset_of;

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::error::PeerError;
use super::limits::{FRAME_HEADER_SIZE_BYTES, PEER_URLS_MAX, TEXT_SIZE_BYTES_MAX};
use super::reader::{Reader, check_reserved};
use super::watermark::Watermark;

/// The first bytes that each side sends. They distinguish the protocol from HTTP/1.1 on the same
/// port.
pub const MAGIC: [u8; 8] = *b"corepeer";

/// The only protocol version that this build supports.
pub const VERSION: u16 = 11;

/// Whether a newly accepted connection uses the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sniff {
    /// The stream starts with [`MAGIC`].
    Yes,
    /// The stream starts with something else.
    No,
    /// More bytes are needed to decide.
    NeedMore,
}

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Raft messages, forwarded proposals and requests to the leader. Each pair of members has one
    /// such connection.
    Raft,
    /// One snapshot. The member that receives the snapshot dials.
    Snapshot,
    /// Only the hellos, which show the dialer what process responds at a URL.
    Check,
}

/// The identity of one end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's cluster.
    pub cluster_id: u64,
    /// Incremented each time the cluster is restarted with `--force-new-cluster`.
    pub epoch: u64,
    /// The sender's member ID.
    pub from_member: u64,
    /// The member ID that the sender expects the receiver to have.
    pub to_member: u64,
    /// The random ID of the sender's data directory.
    pub birth_id: u64,
    /// Incremented each time the sender starts.
    pub incarnation: u64,
    /// What the connection is for. The acceptor's hello repeats it.
    pub purpose: Purpose,
    /// The sender's number of cores, at least 1. On a connection that hosted groups share, only the
    /// cores that run such groups count.
    pub cores: u16,
    /// The sender's name.
    pub name: String,
    /// Where the sender can be reached.
    pub peer_urls: Vec<String>,
    /// The highest cluster version that the sender supports.
    pub cluster_version_max: u16,
    /// The last watermark that the sender received from the receiver; all zeros if there is none.
    pub witnessed: Watermark,
    /// The sender's `--leader-priority`.
    pub leader_priority: u16,
    /// A random number that the sender draws at each start.
    pub process_id: u64,
}

/// Why an acceptor refuses a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The acceptor belongs to another cluster.
    Cluster {
        /// The acceptor's cluster ID.
        cluster_id: u64,
    },
    /// The acceptor is in another epoch.
    Epoch {
        /// The acceptor's epoch.
        epoch: u64,
    },
    /// The acceptor is not the member that the dialer expected.
    WrongMember {
        /// The acceptor's member ID.
        member_id: u64,
    },
    /// The dialer was removed from the cluster.
    Removed,
    /// The acceptor knows the dialer's member ID with a different data directory.
    DataDirectory,
    /// The two sides have no protocol version in common, or the dialer lacks the cluster version.
    Version {
        /// Oldest version that the acceptor supports.
        min: u16,
        /// Newest version that the acceptor supports.
        max: u16,
    },
    /// Both sides dialed, and the other connection is kept.
    Busy,
    /// The dialer reached itself.
    SelfConnection,
    /// Another process with the dialer's member ID responds at that member's stored peer URL.
    Copy,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct HelloVersions {
    version_min: U16,
    version_max: U16,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct HelloFields {
    cores: U16,
    purpose: u8,
    reserved: u8,
    cluster_id: U64,
    epoch: U64,
    from_member: U64,
    to_member: U64,
    birth_id: U64,
    incarnation: U64,
}

const _: () = assert!(size_of::<HelloFields>() == 52);

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct RefusalFields {
    reason: u8,
    reserved: [u8; 7],
    first: U64,
    second: U64,
}

const _: () = assert!(size_of::<RefusalFields>() == 24);

/// Detects the peer protocol from the first bytes of a stream.
pub fn is_hello(first_bytes: &[u8]) -> Sniff {
    let size = first_bytes.len().min(MAGIC.len());
    if first_bytes[..size] != MAGIC[..size] {
        Sniff::No
    } else if size < MAGIC.len() {
        Sniff::NeedMore
    } else {
        Sniff::Yes
    }
}

/// Reads the cluster ID from the first bytes of a dialer's stream, so that the connection can be
/// routed. Returns `None` if too few bytes have arrived. Nothing is verified until the hello is
/// decoded.
pub fn peek_cluster_id(first_bytes: &[u8]) -> Option<u64> {
    let at = MAGIC.len()
        + FRAME_HEADER_SIZE_BYTES
        + size_of::<HelloVersions>()
        + offset_of!(HelloFields, cluster_id);
    Some(u64::from_le_bytes(*first_bytes.get(at..)?.first_chunk()?))
}

impl Hello {
    /// Checks the peer's hello against this side's own, whose `to_member` is ignored. The caller
    /// must also check what it has recorded about the peer: removal, data-directory ID and
    /// incarnation.
    ///
    /// # Errors
    /// The refusal to send to the peer.
    pub fn check(&self, theirs: &Hello) -> Result<(), Refusal> {
        if theirs.cluster_id != self.cluster_id {
            return Err(Refusal::Cluster { cluster_id: self.cluster_id });
        }
        if theirs.epoch != self.epoch {
            return Err(Refusal::Epoch { epoch: self.epoch });
        }
        if theirs.from_member == self.from_member {
            let is_same_directory = theirs.birth_id == self.birth_id;
            return Err(if is_same_directory {
                Refusal::SelfConnection
            } else {
                Refusal::DataDirectory
            });
        }
        if theirs.to_member != self.from_member {
            return Err(Refusal::WrongMember { member_id: self.from_member });
        }
        Ok(())
    }

    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        assert!(self.from_member != 0);
        assert!(0 < self.cores);
        let versions =
            HelloVersions { version_min: U16::new(VERSION), version_max: U16::new(VERSION) };
        output.extend_from_slice(versions.as_bytes());
        let fields = HelloFields {
            cores: U16::new(self.cores),
            purpose: purpose_number(self.purpose),
            reserved: 0,
            cluster_id: U64::new(self.cluster_id),
            epoch: U64::new(self.epoch),
            from_member: U64::new(self.from_member),
            to_member: U64::new(self.to_member),
            birth_id: U64::new(self.birth_id),
            incarnation: U64::new(self.incarnation),
        };
        output.extend_from_slice(fields.as_bytes());
        push_text(output, &self.name);
        let fits = |url: &&String| url.len() <= TEXT_SIZE_BYTES_MAX;
        let count = self.peer_urls.iter().filter(fits).take(PEER_URLS_MAX).count() as u32;
        output.extend_from_slice(&count.to_le_bytes());
        for url in self.peer_urls.iter().filter(fits).take(PEER_URLS_MAX) {
            push_text(output, url);
        }
        output.extend_from_slice(&self.cluster_version_max.to_le_bytes());
        output.extend_from_slice(&self.witnessed.to_bytes());
        output.extend_from_slice(&self.leader_priority.to_le_bytes());
        output.extend_from_slice(&self.process_id.to_le_bytes());
        output.push(u8::from(self.purpose == Purpose::Check));
    }

    pub(super) fn decode(body: &[u8]) -> Result<Hello, PeerError> {
        let mut nothing_shared = None;
        let mut reader = Reader::new(body, &mut nothing_shared);
        let versions: &HelloVersions = reader.fixed()?;
        check_versions(versions.version_min.get(), versions.version_max.get())?;
        let fields: &HelloFields = reader.fixed()?;
        check_reserved(&[fields.reserved])?;
        if fields.from_member.get() == 0 {
            return Err(PeerError::Field("from_member"));
        }
        if fields.cores.get() == 0 {
            return Err(PeerError::Field("cores"));
        }
        let name = text(&mut reader)?;
        let count = reader.fixed::<U32>()?.get() as usize;
        if PEER_URLS_MAX < count {
            return Err(PeerError::Field("peer_urls"));
        }
        let peer_urls = (0..count).map(|_| text(&mut reader)).collect::<Result<_, _>>()?;
        let cluster_version_max = reader.fixed::<U16>()?.get();
        let witnessed = Watermark::from_bytes(reader.fixed()?);
        let leader_priority = reader.fixed::<U16>()?.get();
        let process_id = reader.fixed::<U64>()?.get();
        let check = *reader.fixed::<u8>()?;
        Ok(Hello {
            cluster_id: fields.cluster_id.get(),
            epoch: fields.epoch.get(),
            from_member: fields.from_member.get(),
            to_member: fields.to_member.get(),
            birth_id: fields.birth_id.get(),
            incarnation: fields.incarnation.get(),
            purpose: purpose(fields.purpose, check)?,
            cores: fields.cores.get(),
            name,
            peer_urls,
            cluster_version_max,
            witnessed,
            leader_priority,
            process_id,
        })
    }
}

impl Refusal {
    pub(super) fn encode(self, output: &mut Vec<u8>) {
        let (reason, first, second) = match self {
            Refusal::Cluster { cluster_id } => (1, cluster_id, 0),
            Refusal::Epoch { epoch } => (2, epoch, 0),
            Refusal::WrongMember { member_id } => (3, member_id, 0),
            Refusal::Removed => (4, 0, 0),
            Refusal::DataDirectory => (5, 0, 0),
            Refusal::Version { min, max } => (7, u64::from(min), u64::from(max)),
            Refusal::Busy => (8, 0, 0),
            Refusal::SelfConnection => (9, 0, 0),
            Refusal::Copy => (10, 0, 0),
        };
        let (first, second) = (U64::new(first), U64::new(second));
        let fields = RefusalFields { reason, reserved: [0; 7], first, second };
        output.extend_from_slice(fields.as_bytes());
    }

    pub(super) fn decode(body: &[u8]) -> Result<Refusal, PeerError> {
        let mut nothing_shared = None;
        let mut reader = Reader::new(body, &mut nothing_shared);
        let fields: &RefusalFields = reader.fixed()?;
        check_reserved(&fields.reserved)?;
        reader.finish()?;
        let (first, second) = (fields.first.get(), fields.second.get());
        let version =
            |number| u16::try_from(number).map_err(|_too_large| PeerError::Field("version"));
        let refusal = match fields.reason {
            1 => Refusal::Cluster { cluster_id: first },
            2 => Refusal::Epoch { epoch: first },
            3 => Refusal::WrongMember { member_id: first },
            4 => Refusal::Removed,
            5 => Refusal::DataDirectory,
            7 => Refusal::Version { min: version(first)?, max: version(second)? },
            8 => Refusal::Busy,
            9 => Refusal::SelfConnection,
            10 => Refusal::Copy,
            _ => return Err(PeerError::Field("refusal")),
        };
        Ok(refusal)
    }
}

/// Checks that the peer's range of versions includes this build's.
fn check_versions(min: u16, max: u16) -> Result<(), PeerError> {
    if max < min {
        return Err(PeerError::Field("version"));
    }
    if (min..=max).contains(&VERSION) { Ok(()) } else { Err(PeerError::Version { min, max }) }
}

fn purpose_number(purpose: Purpose) -> u8 {
    match purpose {
        Purpose::Raft => 1,
        Purpose::Snapshot | Purpose::Check => 2,
    }
}

fn purpose(number: u8, check: u8) -> Result<Purpose, PeerError> {
    match (number, check) {
        (1, 0) => Ok(Purpose::Raft),
        (2, 0) => Ok(Purpose::Snapshot),
        (2, 1) => Ok(Purpose::Check),
        _ => Err(PeerError::Field("purpose")),
    }
}

/// Appends a length-prefixed string, truncated to the size limit at a character boundary.
fn push_text(output: &mut Vec<u8>, text: &str) {
    let mut size = text.len().min(TEXT_SIZE_BYTES_MAX);
    while !text.is_char_boundary(size) {
        size -= 1;
    }
    output.extend_from_slice(&(size as u32).to_le_bytes());
    output.extend_from_slice(&text.as_bytes()[..size]);
}

fn text(reader: &mut Reader<'_>) -> Result<String, PeerError> {
    let size = reader.fixed::<U32>()?.get() as usize;
    if TEXT_SIZE_BYTES_MAX < size {
        return Err(PeerError::Field("text size"));
    }
    let text = std::str::from_utf8(reader.bytes(size)?).map_err(|_| PeerError::Text)?;
    Ok(text.to_owned())
}
