//! Everything that can happen to a shard: a closed list, in the past tense.
//!
//! Invariants: a connection's inputs come in the order of its bytes; after `Closed` nothing of that
//! connection follows; `WalSynced` positions rise; each effect that names a completion gets exactly
//! one.

use engine::wal::buffer::WalBuffer;
use engine::wal::position::{SegmentId, WalPosition};

use crate::call::Message;

/// A connection of this core, numbered by the driver, never reused in a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// A core of this member, from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CoreId(pub u16);

/// Which listener a connection came in by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// gRPC over HTTP/2 and plain HTTP/1.1, told apart by the first bytes.
    Client,
    /// The binary protocol.
    Binary,
    /// /metrics, /health, /livez, /readyz only.
    Metrics,
    /// The peer protocol, and GET /members and /version for members that are about to join. Its
    /// connections come to core 0, which hands on those that are meant for another keyspace.
    Peer,
}

/// A dial of the shard's, never reused in a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DialId(pub u64);

/// Why a dial came to nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialFailure {
    /// Nobody listens there: the peer's process is gone.
    Refused,
    /// No answer in time, no route, no such name.
    Unreachable,
}

/// What came of a password.
#[derive(Clone, PartialEq, Eq)]
pub enum PasswordOutcome {
    /// This is its hash.
    Hashed(String),
    /// It is the one of the hash.
    Match {
        /// Random bytes that nobody can foresee, for a token.
        secret: [u8; 16],
    },
    /// It is not.
    Mismatch,
    /// No hash is made of so long a one.
    TooLong,
}

impl std::fmt::Debug for PasswordOutcome {
    /// Without the hash and the secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            PasswordOutcome::Hashed(_) => "Hashed",
            PasswordOutcome::Match { .. } => "Same",
            PasswordOutcome::Mismatch => "Different",
            PasswordOutcome::TooLong => "TooLong",
        })
    }
}

/// What came of a signed token.
#[derive(Clone, PartialEq, Eq)]
pub enum TokenOutcome {
    /// This is it.
    Signed(String),
    /// This member has no key to sign with.
    NoSigningKey,
    /// It was signed by who may, and speaks for somebody.
    Valid {
        /// Whom.
        user: String,
        /// Of the rules that its bearer knew.
        revision: u64,
        /// From now on.
        valid_for_us: u64,
    },
    /// It is nobody's, or its time is over.
    Invalid,
}

impl std::fmt::Debug for TokenOutcome {
    /// Without the token.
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
    /// Whether it tells how the disk stands or what it has done.
    pub(crate) fn is_disk_event(&self) -> bool {
        matches!(
            self,
            Input::WalSynced { .. }
                | Input::WalSegmentReady { .. }
                | Input::PagesSynced { .. }
                | Input::MetaSynced { .. }
                | Input::StagingSynced { .. }
                | Input::StagingOutOfSpace { .. }
                | Input::PagesInstalled
                | Input::DiskSpaceLow { .. }
        )
    }
}

/// One thing that happened.
#[derive(Debug)]
pub enum Input {
    /// A connection was accepted and placed on this core.
    Accepted {
        /// Its number.
        connection: ConnectionId,
        /// Its listener.
        listener: ListenerKind,
    },
    /// The other end has shown a certificate that names this user. Before its first `Received`, and only
    /// where certificates stand for users.
    Certified {
        /// On which connection.
        connection: ConnectionId,
        /// The name.
        user: String,
    },
    /// Bytes came in, in order. The buffer comes back through `Effects::spent`.
    Received {
        /// On which connection.
        connection: ConnectionId,
        /// The bytes; never empty.
        bytes: Vec<u8>,
    },
    /// The kernel took bytes of earlier `Transmit`s. May be told late, but is told whenever
    /// nothing is left unsent.
    Transmitted {
        /// On which connection.
        connection: ConnectionId,
        /// How many bytes since the last such input.
        size_bytes: usize,
    },
    /// The connection is gone, by the peer, an error, or a finished `Close`.
    Closed {
        /// Which one.
        connection: ConnectionId,
    },
    /// A dial succeeded: from now on this is a connection like any other.
    Dialed {
        /// Which dial.
        dial: DialId,
        /// The number of the new connection.
        connection: ConnectionId,
    },
    /// A dial failed.
    DialFailed {
        /// Which dial.
        dial: DialId,
        /// Why.
        failure: DialFailure,
    },
    /// A WAL write and the sync linked to it are done, and so is every earlier one.
    WalSynced {
        /// The position up to which everything is durable.
        end: WalPosition,
        /// The buffer, to be filled again.
        buffer: WalBuffer,
    },
    /// A segment file is pre-written and synced.
    WalSegmentReady {
        /// Which one.
        segment: SegmentId,
    },
    /// All page writes emitted before the `PageSync` of this interval are durable.
    PagesSynced {
        /// The checkpoint's interval.
        interval: u64,
    },
    /// The meta page of this interval is durable.
    MetaSynced {
        /// The checkpoint's interval.
        interval: u64,
    },
    /// Everything written to the side file before the `SideSync` of this number is durable.
    StagingSynced {
        /// Number of the sync.
        number: u64,
    },
    /// The answer to the `SideSync` of this number where the disk had no room for something that was
    /// written or looked for before: the side file is of no use any more.
    StagingOutOfSpace {
        /// Number of the sync.
        number: u64,
    },
    /// The pages of the side file lie in their places in the page file and are durable there.
    PagesInstalled,
    /// The disk is full but for a reserve that is being used up, or is so no more; told when it
    /// changes.
    DiskSpaceLow {
        /// Whether it is.
        is_low: bool,
    },
    /// Another core of this member sent something.
    Forwarded {
        /// Which core.
        from: CoreId,
        /// What.
        message: Box<Message>,
    },
    /// The text of all cores' metrics is ready.
    MetricsRead {
        /// The token of the `ReadMetrics` effect.
        token: u64,
        /// Prometheus text.
        text: Vec<u8>,
    },
    /// A password was hashed or compared.
    PasswordDone {
        /// The number of the `Password` effect.
        number: u64,
        /// What came of it.
        outcome: PasswordOutcome,
    },
    /// A signed token is done with.
    TokenDone {
        /// Of the order.
        number: u64,
        /// What came of it.
        outcome: TokenOutcome,
    },
    /// SIGTERM or SIGINT: stop cleanly.
    ShutdownRequested,
}
