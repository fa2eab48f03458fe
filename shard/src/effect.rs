//! Everything a shard asks of the world: a closed list, in the imperative.
//!
//! Effects carry no conditions: what must wait for something durable is not emitted before. The
//! driver submits them in order and decides nothing.

use std::panic::Location;

use engine::page::checkpoint::PageBytes;
use engine::wal::position::SegmentId;
use engine::wal::writer::WalWrite;

use crate::call::Message;
use crate::input::{ConnectionId, CoreId, DialId};
use crate::io_policy::IoHint;

/// How bad a log line is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
}

/// Where a segment's file comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentOrigin {
    /// A new file.
    Fresh,
    /// The file of this released segment is renamed: its old frames stay in it, by design.
    Recycled(SegmentId),
}

/// What is done with a password. The hash is bcrypt's, as etcd's.
#[derive(Clone, PartialEq, Eq)]
pub enum PasswordJob {
    /// A hash of it, with a salt of its own.
    Hash {
        /// As typed.
        password: String,
    },
    /// Whether it is the one of a hash.
    Compare {
        /// As typed.
        password: String,
        /// Of the right one.
        password_hash: String,
    },
}

impl std::fmt::Debug for PasswordJob {
    /// Without the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            PasswordJob::Hash { .. } => "Hash",
            PasswordJob::Compare { .. } => "Compare",
        })
    }
}

/// What is done with a token that is signed.
#[derive(Clone, PartialEq, Eq)]
pub enum TokenJob {
    /// One is made.
    Sign {
        /// Whom it speaks for.
        user: String,
        /// Of the rules that its bearer knows.
        revision: u64,
    },
    /// It is read.
    Verify {
        /// As it came.
        token: Box<[u8]>,
    },
}

impl std::fmt::Debug for TokenJob {
    /// Without the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            TokenJob::Sign { .. } => "Sign",
            TokenJob::Verify { .. } => "Read",
        })
    }
}

/// One thing asked.
#[derive(Debug)]
pub enum Effect {
    /// Send bytes, after all earlier ones of the connection. The driver takes as much as the
    /// socket does now and keeps the rest; several of a step leave in one gathered send.
    Transmit {
        /// On which connection.
        connection: ConnectionId,
        /// The bytes; never empty. The buffer may be reused by the driver.
        bytes: Vec<u8>,
    },
    /// Stop reading from a connection (back pressure).
    PauseReceive {
        /// Which one.
        connection: ConnectionId,
        /// Its client may close its sending half meanwhile and is answered all the same. Otherwise that
        /// is the end of the connection.
        allows_half_close: bool,
    },
    /// Read from it again.
    ResumeReceive {
        /// Which one.
        connection: ConnectionId,
    },
    /// Send what is still unsent, for at most a second, then close; answered by `Closed`.
    Close {
        /// Which one.
        connection: ConnectionId,
    },
    /// Connect to the host and port of a URL; answered by `Dialed` or `DialFailed` within
    /// `DIAL_TIMEOUT_US`.
    Dial {
        /// Its number, named in the answer.
        dial: DialId,
        /// As advertised: `http://host:port`.
        url: String,
    },
    /// Write and sync a sealed buffer; answered by `WalSynced`. A failure ends the process.
    WalWrite(WalWrite),
    /// Make a segment file of full length, every byte written, synced, its directory entry too;
    /// answered by `WalSegmentReady`.
    WalSegmentPrepare {
        /// Which one.
        segment: SegmentId,
        /// Its length.
        size_bytes: u64,
        /// Where its file comes from.
        origin: SegmentOrigin,
    },
    /// Delete the file of a released segment.
    WalSegmentDelete {
        /// Which one.
        segment: SegmentId,
    },
    /// Write pages to their places through the page cache, growing the file as needed.
    PageWrite {
        /// First page number.
        first: u64,
        /// Whole pages.
        bytes: PageBytes,
    },
    /// Sync the page file; answered by `PagesSynced`.
    PageSync {
        /// The checkpoint's interval.
        interval: u64,
    },
    /// Write one meta page and sync; answered by `MetaSynced`.
    MetaWrite {
        /// The checkpoint's interval.
        interval: u64,
        /// 0 or 1: its page number.
        slot: u64,
        /// One page.
        bytes: PageBytes,
    },
    /// Write pages of a state transfer into the side file, at the offset that their numbers have
    /// in the page file. The first one of a transfer makes the file.
    StagingWrite {
        /// First page number.
        first: u64,
        /// Whole pages.
        bytes: PageBytes,
        /// Space that is held back is given up for it if need be. What is not urgent is left out where
        /// the disk has no room, and the next sync says so.
        is_urgent: bool,
    },
    /// Sync the side file; answered by `SideSynced`, or by `SideShort` if something is not in it.
    StagingSync {
        /// Its number.
        number: u64,
    },
    /// Look whether the disk has room for a `PagesInstall` of the same; if not, the next sync of the side
    /// file is answered by `SideShort`.
    CheckInstallSpace {
        /// (first page, count), ascending.
        runs: Vec<(u64, u64)>,
        /// As in `PagesInstall`.
        checkpoint_pages: Option<u64>,
    },
    /// Put these runs of pages from the side file into their places in the page file, growing it as
    /// needed, durably; answered by `PagesInstalled`. The meta pages are not among them. Doing it
    /// again does no harm, also after a crash in the middle.
    PagesInstall {
        /// (first page, count), ascending.
        runs: Vec<(u64, u64)>,
        /// Pages of the checkpoint, where the runs and what else the page file has make one whose
        /// meta page and directory are in the side file: then it may take the page file's place.
        /// Nothing reads the page file until the meta page is written.
        checkpoint_pages: Option<u64>,
    },
    /// Delete the side file, if there is one.
    StagingDiscard,
    /// Give the space of free pages back.
    PunchHole {
        /// First page number.
        first: u64,
        /// How many pages.
        pages: u64,
    },
    /// Hand something to another core of this member. The queue has room: the sender holds a slot.
    Forward {
        /// Which core.
        to: CoreId,
        /// What.
        message: Box<Message>,
    },
    /// Hand a connection over to another core of this member, with what came by it so far: there it is
    /// one that was just accepted.
    HandOver {
        /// Which one; nothing was sent by it, and nothing more is heard of it here.
        connection: ConnectionId,
        /// Which core.
        to: CoreId,
        /// What its other end said.
        bytes: Vec<u8>,
    },
    /// Write one log line: message and fields, rendered as JSON fields already.
    Log {
        /// Level.
        level: LogLevel,
        /// The message.
        message: String,
        /// Pairs of field name and JSON value.
        fields: Vec<(&'static str, serde_json::Value)>,
        /// Which line of the source says so.
        caller: &'static Location<'static>,
    },
    /// Hash or compare a password, off the core; answered by `PasswordDone`.
    Password {
        /// Given back in the answer.
        number: u64,
        /// What is to be done.
        job: PasswordJob,
    },
    /// Do something with a signed token. Answered by `TokenDone`.
    Token {
        /// Of the answer.
        number: u64,
        /// What.
        job: TokenJob,
    },
    /// Render the metrics of all cores; answered by `MetricsRead`.
    ReadMetrics {
        /// Given back in the answer.
        token: u64,
    },
    /// The shard serves: from now on clients may connect (the driver opens the doors).
    Serve,
    /// This member does not belong to the cluster any more: stop all cores as for SIGTERM.
    EndProcess,
    /// This member may not go on: end the process at once, as after a fault of the disk.
    Fail {
        /// For the operator.
        reason: String,
    },
    /// A clean stop is complete on this core.
    Stop,
}

/// A member ID as a log field: hexadecimal, as etcd prints it.
pub(crate) fn hex_id(id: u64) -> serde_json::Value {
    format!("{id:x}").into()
}

/// What a step asked for. Reused from step to step.
#[derive(Debug, Default)]
pub struct Effects {
    /// In order.
    pub list: Vec<Effect>,
    /// What the driver does before the next step.
    pub hint: IoHint,
    /// Step again at this time (microseconds of the driver's monotonic clock) at the latest.
    pub wake_at_us: Option<u64>,
    /// Input buffers that may be filled again.
    pub spent_inputs: Vec<Vec<u8>>,
    /// Buffers whose bytes were sent, empty: the driver puts some here for the next steps to fill.
    pub spare_outputs: Vec<Vec<u8>>,
}

impl Effects {
    /// Forgets what the last step asked for and keeps the memory.
    pub fn begin_step(&mut self) {
        self.list.clear();
        self.hint = IoHint::Wait;
        self.wake_at_us = None;
    }

    /// Requests another step at once, because work is left.
    pub fn step_again(&mut self) {
        self.hint = self.hint.max(IoHint::Continue);
    }

    /// Adds one.
    pub fn push(&mut self, effect: Effect) {
        self.list.push(effect);
    }

    /// Asks for a line in the log, which names the caller.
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

    /// Asks to be stepped at `at_us` or before.
    pub fn wake_at(&mut self, at_us: u64) {
        self.wake_at_us = Some(self.wake_at_us.map_or(at_us, |earlier| earlier.min(at_us)));
    }
}
