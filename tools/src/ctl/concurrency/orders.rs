//! What `ctl` and a run's supervisor send each other, as lines of JSON on the supervisor's standard input,
//! which is a socket.
//!
//! Both are the same executable file, so the format needs no version.

use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

/// The first message of `ctl`.
#[derive(Deserialize, Serialize)]
pub(super) struct Start {
    /// The name of a variable that only this run's processes have.
    pub mark: String,
    /// The program's standard input, in base64.
    pub input: Option<String>,
    pub limits: Limits,
}

/// A later message of `ctl`.
#[derive(Deserialize, Serialize)]
pub(super) enum Order {
    Limits(Limits),
    /// Pass this signal on to the program.
    Signal(i32),
}

/// When the run ends unless the lease is renewed, on the clock of [`now`]. The default is at once.
#[derive(Clone, Copy, Default, Deserialize, Serialize)]
pub(super) struct Limits {
    pub terminate_at: Duration,
    pub kill_at: Duration,
}

/// A message of the supervisor.
#[derive(Deserialize, Serialize)]
pub(super) enum Report {
    /// With the program's process ID.
    Started(i32),
    /// The program cannot be started, for this reason.
    Refused(String),
    /// The wait status is missing if the run was cut short.
    Ended { status: Option<i32>, survivors: Vec<String> },
}

/// One end of the socket.
pub(super) struct Channel {
    lines: Lines<BufReader<OwnedReadHalf>>,
    writer: OwnedWriteHalf,
}

impl Channel {
    pub fn new(socket: UnixStream) -> io::Result<Channel> {
        socket.set_nonblocking(true)?;
        let (reader, writer) = tokio::net::UnixStream::from_std(socket)?.into_split();
        Ok(Channel { lines: BufReader::new(reader).lines(), writer })
    }

    /// Returns false if the other process has ended.
    pub async fn send(&mut self, message: &impl Serialize) -> bool {
        let line = serde_json::to_string(message).expect("the messages have no maps") + "\n";
        self.writer.write_all(line.as_bytes()).await.is_ok()
    }

    /// Returns `None` if the other process has ended. Dropping the future loses no message.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.lines.next_line().await.ok()??).ok()
    }
}

/// The clock of `Instant`, in a form that processes can share.
pub(super) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the clock is not negative")
}

/// The sentence about the processes that could not be ended, if there are any.
pub(super) fn name_survivors(survivors: &[String]) -> Option<String> {
    (!survivors.is_empty()).then(|| {
        format!(
            "these processes of the command cannot be ended, and still run: {}",
            survivors.join(", ")
        )
    })
}
