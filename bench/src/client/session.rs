//! What a connection needs from a protocol. An implementation does no I/O and reads no clock.

use std::rc::Rc;
use std::time::Instant;

use super::calls::{CallId, Calls};
use super::error::CallError;
use super::model::{Request, WatchOptions};
use super::watcher::Watcher;

/// Identifies a watch within its session.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatchId {
    /// The gRPC stream that carries the watch; 0 in the binary protocol.
    pub stream: u64,
    pub id: u64,
}

/// The client's protocol state for one connection.
pub(super) trait Session {
    /// Whether the server's first message has arrived.
    fn is_open(&self) -> bool;

    /// Why the server takes no new calls, if it has said so. Earlier calls may still finish.
    fn refusal(&self) -> Option<&str>;

    /// How many more calls the server accepts now.
    fn capacity(&self) -> usize;

    /// Queues a request. Returns the number with which to cancel it.
    fn start(&mut self, request: &Request<'_>, call: CallId) -> Result<u64, CallError>;

    /// Notifies the server, if the protocol can, that an unfinished call is no longer wanted.
    fn cancel(&mut self, number: u64, calls: &mut Calls);

    /// Queues the creation of a watch.
    fn watch(
        &mut self,
        options: &WatchOptions<'_>,
        watcher: Rc<Watcher>,
    ) -> Result<WatchId, CallError>;

    /// Asks for a progress notification on a watch's stream, if the protocol has streams.
    fn request_progress(&mut self, _watch: WatchId) {}

    /// Cancels a watch. Its watcher gets no further events.
    fn unwatch(&mut self, watch: WatchId);

    /// Sets the token that later calls carry, if the protocol has tokens.
    fn set_token(&mut self, token: &[u8]);

    /// Processes bytes that were read at `now`. After an error the connection is unusable.
    fn feed(&mut self, bytes: &[u8], now: Instant, calls: &mut Calls) -> Result<(), CallError>;

    /// Takes the bytes to send. `empty` becomes the new buffer.
    fn take_output(&mut self, empty: Vec<u8>) -> Vec<u8>;

    /// Fails every call and watch.
    fn fail(&mut self, error: &CallError, calls: &mut Calls);
}
