//! Defines *inputs*: the events, such as received bytes or a completed disk write, that are
//! reported to a shard.
//!
//! A shard is the state machine of one event-loop thread and does no I/O itself. The *driver* (the
//! server's I/O loop or the simulator) performs the I/O and passes the resulting inputs to
//! `Shard::step`.
//!
//! Invariants:
//! - A connection's inputs arrive in the order of its bytes, and none follows `Closed`.
//! - Each `WalSynced` reports a later log position than the one before.
//! - If an I/O request (an `Effect`) is documented as "completed by" an input, it gets exactly one
//!   such input.

use std::any::Any;

use api::keyspace::HostedId;
use engine::mvcc::read::spill::SpillResult;
use engine::page::checkpoint::PageBytes;
use engine::wal::buffer::WalBuffer;
use engine::wal::position::{SegmentId, WalPosition};
use net::etcd::backup::CHECKSUM_SIZE_BYTES;

use crate::call::Message;
use crate::checkup::Report;
use crate::effect::{MovedSession, ReadId};
pub use crate::ids::{ConnectionId, CoreId, DialId};

/// The bytes in the kernel's buffers of one socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SocketBytes {
    /// Output that the other end has not acknowledged.
    pub output: usize,
    /// Input that the driver has not read.
    pub input: usize,
}

/// The kind of listener that accepted a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// gRPC over HTTP/2, or HTTP/1.1. The first bytes decide which.
    Client,
    /// The binary protocol.
    Binary,
    /// Metrics and health checks over HTTP/1.1.
    Metrics,
    /// The peer protocol, plus `GET /members` and `GET /version` for joining members. Core 0
    /// accepts these connections and hands over those that are for another core.
    Peer,
}

/// A name that may choose the keyspace of a client's connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectionName {
    /// The keyspace that the connection's port is dedicated to.
    Port(String),
    /// The server name of the client's TLS handshake, in lower case.
    Server(String),
}

/// Why a dial failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialFailure {
    /// The connection was refused, which means that the peer's process is not running.
    Refused,
    /// The dial timed out, there is no route, or the name did not resolve.
    Unreachable,
}

/// The result of a password job.
#[derive(Clone, PartialEq, Eq)]
pub enum PasswordOutcome {
    /// The password's hash.
    Hashed(String),
    /// The password matches the hash.
    Match {
        /// Cryptographically random bytes from which to make a token.
        secret: [u8; 16],
        /// Other random bytes, which become the group's login key if it needs one.
        login_key: [u8; 16],
    },
    /// The password does not match the hash.
    Mismatch,
    /// The password is too long for bcrypt.
    TooLong,
    /// The operating system gave no random bytes for a salt or a token.
    NoRandomness,
}

impl std::fmt::Debug for PasswordOutcome {
    /// Omits the hash and the secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            PasswordOutcome::Hashed(_) => "Hashed",
            PasswordOutcome::Match { .. } => "Same",
            PasswordOutcome::Mismatch => "Different",
            PasswordOutcome::TooLong => "TooLong",
            PasswordOutcome::NoRandomness => "NoRandomness",
        })
    }
}

/// The result of a token job.
#[derive(Clone, PartialEq, Eq)]
pub enum TokenOutcome {
    /// The new token.
    Signed(String),
    /// This member has no private key, so it cannot sign.
    NoSigningKey,
    /// The token has a valid signature and has not expired.
    Valid {
        /// The user that the token authenticates.
        user: String,
        /// The auth revision at which the token was issued.
        revision: u64,
        /// The hosted group that the token names, if any.
        group: Option<HostedId>,
        /// The group that issued it, unless an external issuer or an older release did.
        issuer: Option<u64>,
        /// The time from now until the token expires.
        valid_for_us: u64,
    },
    /// The token is invalid or has expired.
    Invalid,
}

impl std::fmt::Debug for TokenOutcome {
    /// Omits the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            TokenOutcome::Signed(_) => "Signed",
            TokenOutcome::NoSigningKey => "NotSigned",
            TokenOutcome::Valid { .. } => "Names",
            TokenOutcome::Invalid => "Wrong",
        })
    }
}

impl Input {
    /// Whether this input reports a completed disk operation or a change in free disk space.
    pub(crate) fn is_disk_event(&self) -> bool {
        matches!(
            self,
            Input::WalSynced { .. }
                | Input::WalSegmentReady { .. }
                | Input::WalSegmentRefused
                | Input::WalDeletionsSynced
                | Input::PageFetched { .. }
                | Input::PageRead { .. }
                | Input::PagesFaulted { .. }
                | Input::PieceWritten
                | Input::PagesSynced { .. }
                | Input::ReserveExtended { .. }
                | Input::MetaSynced { .. }
                | Input::StagingSynced { .. }
                | Input::StagingOutOfSpace { .. }
                | Input::PagesInstalled
                | Input::PagesErased { .. }
                | Input::DiskSpaceLow { .. }
        )
    }
}

/// The result of a [`DigestJob`](crate::effect::DigestJob).
#[derive(Debug)]
pub enum Digested {
    /// The state for the backup's next job.
    Partly(Box<dyn Any + Send>),
    /// The checksum, after the last job.
    Wholly([u8; CHECKSUM_SIZE_BYTES]),
}

/// One event reported by the driver.
#[derive(Debug)]
pub enum Input {
    /// A connection was accepted and placed on this core.
    Accepted {
        /// The new connection.
        connection: ConnectionId,
        /// The listener that accepted it.
        listener: ListenerKind,
    },
    /// Says who is at the other end of an accepted connection. This precedes the connection's
    /// `Certified` and its first `Received`.
    Described {
        /// The connection.
        connection: ConnectionId,
        /// The remote address, for log lines.
        remote: String,
        /// Whether the connection uses TLS.
        is_tls: bool,
    },
    /// The client presented a certificate that names a user. This precedes the connection's first
    /// `Received`, and occurs only if certificate authentication is enabled.
    Certified {
        /// The connection.
        connection: ConnectionId,
        /// The user name.
        user: String,
    },
    /// A client's connection has a name. This precedes its first `Received`.
    Named {
        /// The connection.
        connection: ConnectionId,
        /// The name.
        name: ConnectionName,
    },
    /// A client's connection has come to this core with the session of an `Effect::MoveSession`.
    SessionMoved {
        /// The connection's new ID, which this input introduces.
        connection: ConnectionId,
        /// The session.
        session: Box<MovedSession>,
    },
    /// Bytes arrived. The shard returns the buffer through `Effects::spent_inputs`.
    Received {
        /// The connection.
        connection: ConnectionId,
        /// The bytes, never empty.
        bytes: Vec<u8>,
    },
    /// The kernel accepted bytes of earlier `Transmit` effects. The driver may delay this input,
    /// but always delivers it once nothing is left unsent.
    Transmitted {
        /// The connection.
        connection: ConnectionId,
        /// The number of bytes accepted since the previous `Transmitted`.
        size_bytes: usize,
    },
    /// The memory that the kernel holds for a client's connection has changed.
    Buffered {
        /// The connection.
        connection: ConnectionId,
        /// What it holds now.
        socket: SocketBytes,
    },
    /// The connection was closed by the other end, by an error, or by a `Close` or `Abort` effect.
    Closed {
        /// The connection.
        connection: ConnectionId,
    },
    /// A dial succeeded. The new connection behaves like any other.
    Dialed {
        /// The dial.
        dial: DialId,
        /// The new connection.
        connection: ConnectionId,
    },
    /// Describes why a dial failed, for the log. It is optional, and precedes the `DialFailed`.
    DialError {
        /// The dial.
        dial: DialId,
        /// The operating system's error, or the like.
        error: String,
    },
    /// A dial failed.
    DialFailed {
        /// The dial.
        dial: DialId,
        /// The reason.
        failure: DialFailure,
    },
    /// A WAL write and all earlier ones are durable.
    WalSynced {
        /// The position up to which everything is durable.
        end: WalPosition,
        /// The write's buffer, for reuse.
        buffer: WalBuffer,
    },
    /// A segment file has been written in full and synced.
    WalSegmentReady {
        /// The segment.
        segment: SegmentId,
    },
    /// The disk lacks the space for the segment that was requested. A file that was to be recycled
    /// for it has been deleted.
    WalSegmentRefused,
    /// The segments that were deleted before a `WalDeletionsSync` cannot return.
    WalDeletionsSynced,
    /// A `PageFetch` has ended.
    PageFetched {
        /// The number of the first page.
        first: u64,
        /// The number of pages.
        count: u32,
        /// False if the disk reported an error, or the file ends before the last page.
        is_read: bool,
    },
    /// A `PageRead` has ended.
    PageRead {
        /// The ID given in the effect.
        id: ReadId,
        /// All pages, not verified. `None` if the disk reported an error, or the file ends before
        /// the last page.
        bytes: Option<PageBytes>,
    },
    /// This core has waited for the disk in page faults, so the kernel may have dropped pages that
    /// the shard takes for resident.
    PagesFaulted {
        /// The number of faults since the previous such input.
        count: u64,
    },
    /// The disk is ready for more than the writes before the oldest open `EndPiece`. They need not be durable.
    PieceWritten,
    /// All page writes emitted before the `PageSync` of this interval are durable.
    PagesSynced {
        /// The checkpoint's interval.
        interval: u64,
    },
    /// An `ExtendReserve` has ended.
    ReserveExtended {
        /// The extension's size. It is the old one if the disk has too little space.
        size_bytes: u64,
    },
    /// The meta page of this interval is durable.
    MetaSynced {
        /// The checkpoint's interval.
        interval: u64,
    },
    /// Everything written to the staging file before a `StagingSync` is durable.
    StagingSynced {
        /// The number given in the `StagingSync`.
        number: u64,
    },
    /// A `StagingSync` failed because an earlier write or space check found the disk full. The
    /// staging file is unusable.
    StagingOutOfSpace {
        /// The number given in the `StagingSync`.
        number: u64,
    },
    /// The staged pages are durable in the page file.
    PagesInstalled,
    /// A `PagesErase` has ended.
    PagesErased {
        /// False if the file system refused it.
        is_erased: bool,
    },
    /// The disk became full apart from the reserve, or has free space again.
    DiskSpaceLow {
        /// Whether the reserve is now being used.
        is_low: bool,
    },
    /// The files of a hosted group are gone.
    StoreRemoved {
        /// The group.
        group: HostedId,
    },
    /// The effect inside an `Effect::OfGroup` has completed.
    OfGroup {
        /// The group.
        group: HostedId,
        /// The completion.
        input: Box<Input>,
    },
    /// Another core of this member sent messages.
    Forwarded {
        /// The sending core.
        from: CoreId,
        /// The messages, in order.
        messages: Vec<Message>,
    },
    /// The metrics of all cores have been rendered.
    MetricsRead {
        /// The token of the `ReadMetrics` effect.
        token: u64,
        /// Prometheus text.
        text: Vec<u8>,
    },
    /// A job on a spill file finished.
    SpillDone {
        /// The number of the file.
        number: u64,
        /// The result.
        result: SpillResult,
    },
    /// A part of a backup was hashed.
    DigestDone {
        /// The number of the `Digest` effect.
        number: u64,
        /// The result.
        result: Digested,
    },
    /// A password job finished.
    PasswordDone {
        /// The number of the `Password` effect.
        number: u64,
        /// The result.
        outcome: PasswordOutcome,
    },
    /// A token job finished.
    TokenDone {
        /// The number of the `Token` effect.
        number: u64,
        /// The result.
        outcome: TokenOutcome,
    },
    /// A checkup has ended. Only core 0 gets this.
    CheckedUp(Box<Report>),
    /// The process received SIGTERM or SIGINT and should shut down cleanly.
    ShutdownRequested,
}
