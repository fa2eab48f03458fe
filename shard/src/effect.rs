//! Defines *effects*: the I/O actions, such as a socket or WAL write, that a shard can request.
//!
//! A shard is the state machine of one event-loop thread and does no I/O itself. Each call of
//! `Shard::step` returns effects, and the *driver* (the server's I/O loop or the simulator)
//! performs them.
//!
//! Invariants:
//! - The driver never has to hold an effect back. If an effect depends on a durable write, the
//!   shard emits it only after the driver has reported that write as complete.
//! - The driver submits effects in order.

mod batches;

use std::any::Any;
use std::panic::Location;

use api::keyspace::HostedId;
use bytes::Bytes;
use engine::mvcc::read::spill::SpillJob;
use engine::page::checkpoint::PageBytes;
use engine::wal::position::SegmentId;
use engine::wal::record::Install;
use engine::wal::writer::WalWrite;

use self::batches::Batches;
use crate::audit_line::AuditLine;
use crate::call::Message;
use crate::ids::{ConnectionId, CoreId, DialId};

/// The severity of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
}

/// How the file for a new WAL segment is obtained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentOrigin {
    /// Create a new file.
    Fresh,
    /// Rename the file of this released segment. Its old frames deliberately stay in it.
    Recycled(SegmentId),
}

/// How much a WAL needs a segment, which decides the disk space that it may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SegmentNeed {
    /// A smaller segment would do. This one is refused unless the disk has plenty of space.
    Optional,
    /// The WAL will need it when the current segment is full.
    Ahead,
    /// Records are waiting for it.
    Urgent,
}

/// Identifies a `PageRead` in its completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadId {
    /// The part of the shard that wants the pages.
    pub reader: PageReader,
    /// A number of the reader's choice.
    pub number: u64,
}

/// A part of the shard that reads pages once, and so bypasses the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageReader {
    /// The scrub.
    Scrub,
    /// The sender of snapshots and of pages for a peer's repair.
    Sender,
    /// The receiver of a snapshot, which looks for pages that it already has.
    Receiver,
}

/// A bcrypt operation, run off the core because it is slow. etcd uses the same hash.
#[derive(Clone, PartialEq, Eq)]
pub enum PasswordJob {
    /// Hash a password with a fresh salt.
    Hash {
        /// The password in plain text.
        password: String,
    },
    /// Check a password against a hash.
    Compare {
        /// The password in plain text.
        password: String,
        /// The stored hash.
        password_hash: String,
    },
}

impl std::fmt::Debug for PasswordJob {
    /// Omits the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            PasswordJob::Hash { .. } => "Hash",
            PasswordJob::Compare { .. } => "Compare",
        })
    }
}

/// An operation on a signed token (JWT), run off the core.
#[derive(Clone, PartialEq, Eq)]
pub enum TokenJob {
    /// Create a token.
    Sign {
        /// The user that the token authenticates.
        user: String,
        /// The auth revision at which the token is issued.
        revision: u64,
        /// The hosted group in which alone the token is valid, if one issues it.
        group: Option<HostedId>,
        /// The number that stands for the issuing group and for no other.
        issuer: u64,
    },
    /// Verify a token and read its claims.
    Verify {
        /// The token as the client sent it.
        token: Box<[u8]>,
    },
}

impl std::fmt::Debug for TokenJob {
    /// Omits the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            TokenJob::Sign { .. } => "Sign",
            TokenJob::Verify { .. } => "Read",
        })
    }
}

/// The next bytes for the SHA-256 of a backup.
#[derive(Debug, Default)]
pub struct DigestJob {
    /// What the backup's last job returned, unless this is its first. Only the driver knows the type.
    pub state: Option<Box<dyn Any + Send>>,
    /// The bytes, in order.
    pub pieces: Vec<Bytes>,
    /// Whether they end the backup.
    pub is_last: bool,
}

/// The state of a client's connection between two cores.
pub struct MovedSession {
    pub(crate) from: CoreId,
    /// Only the session layer knows the type.
    pub(crate) state: Box<dyn Any + Send>,
}

impl std::fmt::Debug for MovedSession {
    /// Omits the requests, which may hold values and credentials.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MovedSession").field("from", &self.from).finish_non_exhaustive()
    }
}

/// One action for the driver to perform.
#[derive(Debug)]
pub enum Effect {
    /// Send bytes after all earlier ones on the connection. The driver queues what the socket does
    /// not accept at once, and combines one step's buffers into one vectored send.
    Transmit {
        /// The connection.
        connection: ConnectionId,
        /// The bytes, never empty. The driver may reuse the buffer.
        bytes: Vec<u8>,
    },
    /// Stop reading from a connection, for backpressure.
    PauseReceive {
        /// The connection.
        connection: ConnectionId,
        /// If true, the client may shut down its sending half during the pause and still receives
        /// its response. If false, that closes the connection.
        allows_half_close: bool,
    },
    /// Resume reading from a connection.
    ResumeReceive {
        /// The connection.
        connection: ConnectionId,
    },
    /// Send the remaining output for at most a second, then close. Completed by `Closed`.
    Close {
        /// The connection.
        connection: ConnectionId,
    },
    /// Close at once, and discard the output that the client has not received. It may follow `Close`.
    /// Completed by `Closed`.
    Abort {
        /// The connection.
        connection: ConnectionId,
    },
    /// Connect to a URL's host and port. Completed by `Dialed` or `DialFailed` within
    /// `DIAL_TIMEOUT_US`.
    Dial {
        /// Identifies the dial in its completion.
        dial: DialId,
        /// The advertised URL, such as `http://host:port`.
        url: String,
    },
    /// Write a finished buffer to the WAL and sync it. Completed by `WalSynced`. A failure ends the
    /// process.
    WalWrite(WalWrite),
    /// Create a segment file with every byte written, then sync it and its directory entry.
    /// Completed by `WalSegmentReady` or `WalSegmentRefused`.
    WalSegmentPrepare {
        /// The new segment.
        segment: SegmentId,
        /// The length of the file.
        size_bytes: u64,
        /// How the file is obtained.
        origin: SegmentOrigin,
        /// Which disk space it may take.
        need: SegmentNeed,
    },
    /// Delete the file of a released segment.
    WalSegmentDelete {
        /// The segment.
        segment: SegmentId,
    },
    /// Make the earlier deletions of segments durable. Completed by `WalDeletionsSynced`.
    WalDeletionsSync,
    /// Read pages of the page file into the page cache, so that the map can be read without waiting
    /// for the disk. Completed by `PageFetched`, in any order.
    PageFetch {
        /// The number of the first page.
        first: u64,
        /// The number of pages.
        count: u32,
        /// No request waits for the pages, so other fetches go first.
        is_background: bool,
    },
    /// Read a copy of pages from the disk, bypassing the page cache, with the priority of a
    /// background fetch. It is not ordered with writes. Completed by `PageRead`, in any order.
    PageRead {
        /// Identifies the read in its completion.
        id: ReadId,
        /// The number of the first page.
        first: u64,
        /// The number of pages.
        count: u32,
    },
    /// Write pages to the page file through the page cache, growing the file as needed.
    PageWrite {
        /// The number of the first page.
        first: u64,
        /// One or more complete pages.
        bytes: PageBytes,
    },
    /// End a piece of page writes. Completed by `PieceWritten`, before any later sync of the file is.
    EndPiece,
    /// Sync the page file. Completed by `PagesSynced`.
    PageSync {
        /// The checkpoint's interval.
        interval: u64,
    },
    /// Set how much space the reserve holds for this store's unwritten pages, beyond its fixed size.
    /// Completed by `ReserveExtended`.
    ExtendReserve {
        /// The extension's new size, which may be smaller.
        size_bytes: u64,
    },
    /// Write one meta page and sync it. Completed by `MetaSynced`.
    MetaWrite {
        /// The checkpoint's interval.
        interval: u64,
        /// The page number, 0 or 1.
        slot: u64,
        /// The meta page.
        bytes: PageBytes,
    },
    /// Write snapshot or repair pages to the staging file, at the offsets that they have in the
    /// page file. The first write creates the file.
    StagingWrite {
        /// The number of the first page.
        first: u64,
        /// One or more complete pages.
        bytes: PageBytes,
        /// An urgent write may use the reserved disk space. Any other write is skipped if the disk
        /// is full, and the next `StagingSync` reports that.
        is_urgent: bool,
    },
    /// Sync the staging file. Completed by `StagingSynced`, or by `StagingOutOfSpace` if a write
    /// was skipped.
    StagingSync {
        /// Identifies the sync in its completion.
        number: u64,
    },
    /// Check that there is disk space for a `PagesInstall` with the same arguments. If there is
    /// not, the next `StagingSync` is completed by `StagingOutOfSpace`.
    CheckInstallSpace {
        /// Runs of pages as (first page, count), in ascending order.
        runs: Vec<(u64, u64)>,
        /// As in `PagesInstall`.
        checkpoint_pages: Option<u64>,
    },
    /// Durably copy runs of pages from the staging file to the page file, growing it as needed. The
    /// runs exclude the meta pages. The operation is idempotent, even after a crash in the middle.
    /// Completed by `PagesInstalled`.
    PagesInstall {
        /// Runs of pages as (first page, count), in ascending order.
        runs: Vec<(u64, u64)>,
        /// The checkpoint's size in pages, if the runs and the existing pages form a complete
        /// checkpoint whose meta page and directory are in the staging file. The staging file may
        /// then replace the page file. Nothing reads the page file until the meta page is written.
        checkpoint_pages: Option<u64>,
    },
    /// Delete the staging file, if it exists.
    StagingDiscard,
    /// Perform a job on a spill file, which must not outlive the process or take space that anything
    /// else needs. Completed by `SpillDone`. A failure does not end the process.
    Spill {
        /// Identifies the file among those of its replica.
        number: u64,
        /// The job.
        job: SpillJob,
    },
    /// Delete a spill file, if it exists, after its job in progress.
    SpillClose {
        /// The file.
        number: u64,
    },
    /// Hash a part of a backup. Completed by `DigestDone`.
    Digest {
        /// Identifies the backup among those of its replica.
        number: u64,
        /// The job.
        job: DigestJob,
    },
    /// Map the pages of this range that are in the kernel's cache, so that it keeps them. Nothing is read
    /// from the disk, and nothing reports the end.
    MapCached {
        /// The numbers of the pages.
        pages: std::ops::Range<u64>,
    },
    /// Return the disk space of free pages to the file system.
    PunchHole {
        /// The number of the first page.
        first: u64,
        /// The number of pages.
        pages: u64,
    },
    /// Make pages of the page file read as zeros, even where no hole can be punched. The file does not grow.
    /// Completed by `PagesErased`.
    PagesErase {
        /// Runs of pages as (first page, count). They may reach beyond the end of the file.
        runs: Vec<(u64, u64)>,
        /// Afterwards, delete the staging file, and make that and all erasures durable.
        is_last: bool,
    },
    /// Open the page file of a hosted group, creating it if necessary, and make it durable.
    /// Completed by a call of `Shard::on_store_opened`.
    StoreOpen {
        /// The group.
        group: HostedId,
        /// The snapshot whose installation the WAL shows as unfinished. Its pages must be copied from
        /// the staging file first.
        install: Option<Install>,
    },
    /// Durably delete the page, staging and spill files of a hosted group, if they exist, after the
    /// group's earlier writes. The shard has dropped its map, and ignores the group's completions.
    /// Completed by `StoreRemoved`.
    StoreRemove {
        /// The group.
        group: HostedId,
    },
    /// Perform an effect on the files of a hosted group, or a password or token job for it. The
    /// completion comes inside an `Input::OfGroup`.
    OfGroup {
        /// The group.
        group: HostedId,
        /// An effect for which [`Effect::is_of_replica`] holds.
        effect: Box<Effect>,
    },
    /// Send messages to another core of this member. Make it with [`Effects::forward`].
    Forward {
        /// The destination core.
        to: CoreId,
        /// The messages, in order.
        messages: Vec<Message>,
    },
    /// Move a connection to another core of this member, which sees it as newly accepted.
    HandOver {
        /// The connection. Nothing has been sent on it, and this core gets no further input for it.
        connection: ConnectionId,
        /// The destination core.
        to: CoreId,
        /// The bytes received so far.
        bytes: Vec<u8>,
    },
    /// Move a client's connection to another core, with its unsent and unreported output and its
    /// pause. That core gets `SessionMoved`, or this one does if the other cannot take it now. If the
    /// connection has closed, the driver drops the session.
    MoveSession {
        /// The connection. This core ignores any further input with this ID.
        connection: ConnectionId,
        /// The destination core.
        to: CoreId,
        /// The session, which the driver does not interpret.
        session: Box<MovedSession>,
    },
    /// Write one log line.
    Log {
        /// The severity.
        level: LogLevel,
        /// The message.
        message: String,
        /// Pairs of field name and JSON value.
        fields: Vec<(&'static str, serde_json::Value)>,
        /// The source location that logged the line.
        caller: &'static Location<'static>,
    },
    /// Hash or check a password off the core. Completed by `PasswordDone`.
    Password {
        /// Identifies the job in its completion.
        number: u64,
        /// The job.
        job: PasswordJob,
    },
    /// Sign or verify a token off the core. Completed by `TokenDone`.
    Token {
        /// Identifies the job in its completion.
        number: u64,
        /// The job.
        job: TokenJob,
    },
    /// Append a line to the audit log.
    Audit(Box<AuditLine>),
    /// Render the metrics of all cores. Completed by `MetricsRead`.
    ReadMetrics {
        /// Identifies the request in its completion.
        token: u64,
    },
    /// The default keyspace is not ready, and now waits for this.
    Starting(crate::start_wait::StartWait),
    /// The shard is ready, so the driver may start to accept client connections.
    Serve,
    /// This member was removed from the cluster. Stop all cores as for SIGTERM.
    EndProcess,
    /// Another process with this member's ID responds at its stored peer URL. End the process at once,
    /// and refuse later starts on this data directory.
    EndAsCopy,
    /// The same at the URL in this member's own records, which may be outdated. Only end the process.
    EndAsPossibleCopy,
    /// This member cannot continue safely. End the process at once, as after a disk fault.
    Fail {
        /// The explanation for the operator.
        reason: String,
    },
    /// This core has finished a clean shutdown.
    Stop,
}

impl Effect {
    /// Whether this effect concerns one replica's files or jobs, and not its whole core.
    pub fn is_of_replica(&self) -> bool {
        matches!(
            self,
            Effect::PageFetch { .. }
                | Effect::PageRead { .. }
                | Effect::PageWrite { .. }
                | Effect::EndPiece
                | Effect::PageSync { .. }
                | Effect::ExtendReserve { .. }
                | Effect::MetaWrite { .. }
                | Effect::StagingWrite { .. }
                | Effect::StagingSync { .. }
                | Effect::CheckInstallSpace { .. }
                | Effect::PagesInstall { .. }
                | Effect::StagingDiscard
                | Effect::Spill { .. }
                | Effect::SpillClose { .. }
                | Effect::Digest { .. }
                | Effect::PunchHole { .. }
                | Effect::PagesErase { .. }
                | Effect::MapCached { .. }
                | Effect::Password { .. }
                | Effect::Token { .. }
        )
    }
}

/// What the driver does between one step and the next. If several apply, the last one listed wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum IoHint {
    /// Sleep until there is input, or until `Effects::wake_at_us`.
    #[default]
    Wait,
    /// Wait, but ignore client sockets until the given time. Peers are still read.
    Coalesce {
        /// When client sockets are read again.
        until_us: u64,
    },
    /// Work is left: poll without sleeping, and step again.
    Continue,
    /// Start this step's WAL write before sending anything, then continue.
    WriteFirst,
    /// Continue, but read from no client. Peers are still read.
    Backpressure,
}

impl IoHint {
    /// Whether the next step is due at once.
    pub fn steps_again(self) -> bool {
        IoHint::Continue <= self
    }
}

/// The effects of one step. The driver reuses the value from step to step.
#[derive(Debug, Default)]
pub struct Effects {
    /// The effects, in the order in which they must be submitted.
    pub list: Vec<Effect>,
    /// What the driver does before the next step.
    pub hint: IoHint,
    /// The latest time for the next step, in microseconds of the driver's monotonic clock.
    pub wake_at_us: Option<u64>,
    /// Consumed input buffers, which the driver may reuse.
    pub spent_inputs: Vec<Vec<u8>>,
    /// Empty output buffers, which the driver returns here for later steps to reuse.
    pub spare_outputs: Vec<Vec<u8>>,
    batches: Batches,
}

impl Effects {
    /// Clears the previous step's effects and keeps the allocations.
    pub fn begin_step(&mut self) {
        self.list.clear();
        self.hint = IoHint::Wait;
        self.wake_at_us = None;
    }

    /// Requests another step at once, because work is left.
    pub fn step_again(&mut self) {
        self.hint = self.hint.max(IoHint::Continue);
    }

    /// Appends an effect.
    pub fn push(&mut self, effect: Effect) {
        self.list.push(effect);
    }

    /// Sends a message to another core, in one batch with the step's other messages for it.
    #[inline]
    pub fn forward(&mut self, to: CoreId, message: Message) {
        self.batches.push(&mut self.list, to, message);
    }

    /// Keeps the buffer of a batch that this core has received, for one of its own.
    #[inline]
    pub(crate) fn recycle_batch(&mut self, emptied: Vec<Message>) {
        self.batches.recycle(emptied);
    }

    /// Logs a line, with the source location of the caller.
    #[track_caller]
    pub fn log(
        &mut self,
        level: LogLevel,
        message: String,
        fields: Vec<(&'static str, serde_json::Value)>,
    ) {
        self.push(Effect::Log { level, message, fields, caller: Location::caller() });
    }

    /// Logs a line at level debug.
    #[track_caller]
    pub fn debug(&mut self, message: &str, fields: Vec<(&'static str, serde_json::Value)>) {
        self.log(LogLevel::Debug, message.to_owned(), fields);
    }

    /// Logs a line at level info.
    #[track_caller]
    pub fn info(&mut self, message: &str, fields: Vec<(&'static str, serde_json::Value)>) {
        self.log(LogLevel::Info, message.to_owned(), fields);
    }

    /// Logs a line at level warn.
    #[track_caller]
    pub fn warn(&mut self, message: &str, fields: Vec<(&'static str, serde_json::Value)>) {
        self.log(LogLevel::Warn, message.to_owned(), fields);
    }

    /// Logs a line at level error.
    #[track_caller]
    pub fn error(&mut self, message: &str, fields: Vec<(&'static str, serde_json::Value)>) {
        self.log(LogLevel::Error, message.to_owned(), fields);
    }

    /// Requests a step at `at_us` or earlier.
    pub fn wake_at(&mut self, at_us: u64) {
        self.wake_at_us = Some(self.wake_at_us.map_or(at_us, |earlier| earlier.min(at_us)));
    }
}
