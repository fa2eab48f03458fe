//! The session of corestone's binary protocol.
//!
//! [`ClientSession`] encodes requests and decodes the rare messages. It would reassemble and copy
//! every list and event, so this module scans responses and events itself.
//!
//! Invariants:
//! - The checksums of every frame are verified.
//! - In a keyspace with several shards, only a put names its shard.
//! - A watch's credit is renewed as its events are delivered.
//!
//! Source: docs/format/wire.md.

mod decode;
mod encode;

use std::rc::Rc;
use std::time::Instant;

use api::wire::limits::{CHUNK_SIZE_BYTES, FRAME_HEADER_SIZE_BYTES};
use api::wire::{
    self, ClientHello, ClientSession, Frame, KeyspaceRequest, Message, Opcode, WatchCreateRequest,
    check_frame,
};

use self::decode::PageScanner;
use super::calls::{CallId, Calls, IdMap};
use super::endpoint::Endpoint;
use super::error::{CallError, printable};
use super::model::{Request, Wanted, WatchOptions};
use super::records::{RECORD_SIZE_BYTES_MAX, Records};
use super::session::{Session, WatchId};
use super::watcher::Watcher;

const CLIENT_NAME: &str = concat!("corestone-bench/", env!("CARGO_PKG_VERSION"));
const FRAME_SIZE_BYTES_MAX: usize = 2 * CHUNK_SIZE_BYTES;
/// The same allowance that a gRPC stream gets.
const WATCH_CREDIT_BYTES: i64 = 16 << 20;

pub(super) struct BinarySession {
    wire: ClientSession,
    frames: Records,
    requests: IdMap<Pending>,
    watches: IdMap<Watching>,
    refusal: Option<String>,
    /// The request that selects the keyspace, until it has succeeded.
    selection: Option<u64>,
    /// The shards of the keyspace, if one is selected.
    shards: Option<u16>,
}

/// A request that waits for its response.
struct Pending {
    call: CallId,
    wanted: Wanted,
    /// Present for a list.
    scanner: Option<Box<PageScanner>>,
    pieces: Pieces,
}

struct Watching {
    watcher: Rc<Watcher>,
    /// The credit used since it was last renewed.
    spent_bytes: i64,
    pieces: Pieces,
}

/// The earlier frames of a message that spans several.
#[derive(Default)]
struct Pieces(Vec<u8>);

impl Pieces {
    /// Adds a frame. If it is the message's last, returns what `read` makes of the whole body.
    fn add<T>(
        &mut self,
        frame: &Frame<'_>,
        read: impl FnOnce(&[u8]) -> Result<T, CallError>,
    ) -> Result<Option<T>, CallError> {
        if self.0.is_empty() && !frame.more {
            return read(frame.body).map(Some);
        }
        if RECORD_SIZE_BYTES_MAX < self.0.len() + frame.body.len() {
            return Err(CallError::Malformed("a message exceeds 1 GiB"));
        }
        self.0.extend_from_slice(frame.body);
        if frame.more { Ok(None) } else { read(&std::mem::take(&mut self.0)).map(Some) }
    }
}

impl BinarySession {
    pub fn new(endpoint: &Endpoint) -> BinarySession {
        let hello = ClientHello {
            // A benchmark stays with the member that it was given, so it takes no reconnect hints.
            features: wire::FEATURE_FAILOVER | wire::FEATURE_COORDINATION | wire::FEATURE_KEYSPACES,
            frame_size_bytes_max: FRAME_SIZE_BYTES_MAX as u32,
            client: CLIENT_NAME,
            ..ClientHello::default()
        };
        let mut wire = ClientSession::new(&hello);
        let select = |name| {
            let request = KeyspaceRequest::Select { name, id: 0 };
            wire.request_to(Some(endpoint.shard), &request).expect("a name is short")
        };
        BinarySession {
            selection: endpoint.keyspace().map(select),
            shards: None,
            wire,
            frames: Records::default(),
            requests: IdMap::default(),
            watches: IdMap::default(),
            refusal: None,
        }
    }

    fn on_frame(&mut self, bytes: &[u8], now: Instant, calls: &mut Calls) -> Result<(), CallError> {
        let (frame, _) = check_frame(bytes, FRAME_SIZE_BYTES_MAX)?.expect("the frame is whole");
        match frame.opcode {
            Opcode::WatchEvents => self.on_events(&frame, now),
            Opcode::KeyspaceSelectReply => {
                (self.selection, self.shards) = (None, Some(decode::shards(frame.body)?));
                Ok(())
            }
            Opcode::HelloReply
            | Opcode::Error
            | Opcode::GoAway
            | Opcode::Reconnect
            | Opcode::WatchCreated
            | Opcode::WatchProgressed
            | Opcode::WatchCanceled => self.on_control(bytes, calls),
            _ => self.on_response(&frame, calls),
        }
    }

    fn on_response(&mut self, frame: &Frame<'_>, calls: &mut Calls) -> Result<(), CallError> {
        let (Some(pending), Some(server)) =
            (self.requests.get_mut(&frame.request_id), self.wire.server())
        else {
            return Err(CallError::Malformed("a response to no request"));
        };
        let reply = match &mut pending.scanner {
            Some(scanner) => scanner.feed(frame)?,
            None => pending.pieces.add(frame, |body| {
                decode::reply(pending.wanted, frame.opcode, body, &server.identity)
            })?,
        };
        if let Some(reply) = reply {
            calls.finish(pending.call, Ok(reply));
            self.requests.remove(&frame.request_id);
        }
        Ok(())
    }

    fn on_events(&mut self, frame: &Frame<'_>, now: Instant) -> Result<(), CallError> {
        let Some(watch) = self.watches.get_mut(&frame.request_id) else { return Ok(()) };
        let deliver =
            |body: &[u8]| decode::events(body, now, |event| watch.watcher.on_event(event));
        watch.spent_bytes += watch.pieces.add(frame, deliver)?.unwrap_or(0);
        if WATCH_CREDIT_BYTES / 4 <= watch.spent_bytes {
            self.wire.watch_credit(frame.request_id, std::mem::take(&mut watch.spent_bytes));
        }
        Ok(())
    }

    fn on_control(&mut self, frame: &[u8], calls: &mut Calls) -> Result<(), CallError> {
        let BinarySession { wire, requests, watches, refusal, selection, .. } = self;
        let mut outcome = Ok(());
        wire.feed(frame, &mut |message| match message {
            Message::Error { request_id, code, message }
                if request_id == 0 || Some(request_id) == *selection =>
            {
                outcome = Err(CallError::status(code, message));
            }
            Message::Error { request_id, code, message } => {
                let error = CallError::status(code, message);
                if let Some(pending) = requests.remove(&request_id) {
                    calls.finish(pending.call, Err(error));
                } else if let Some(watch) = watches.remove(&request_id) {
                    watch.watcher.on_failure(error);
                }
            }
            Message::WatchCreated { watch_id, header } => {
                if let Some(watch) = watches.get(&watch_id) {
                    watch.watcher.on_created(header.revision);
                }
            }
            Message::WatchCanceled { watch_id, canceled, .. } => {
                if let Some(watch) = watches.remove(&watch_id) {
                    watch.watcher.on_canceled(canceled.compact_revision, canceled.reason);
                }
            }
            Message::GoAway { request_id_last, message, .. } => {
                let reason =
                    format!("the server is closing the connection ({})", printable(message));
                for (_, pending) in requests.extract_if(|id, _| request_id_last < *id) {
                    calls.finish(pending.call, Err(CallError::Broken(reason.clone())));
                }
                *refusal = Some(reason);
            }
            _ => {}
        })?;
        outcome
    }
}

fn frame_size(start: &[u8]) -> Result<Option<usize>, CallError> {
    let Some(header) = start.first_chunk::<FRAME_HEADER_SIZE_BYTES>() else { return Ok(None) };
    let size = u32::from_le_bytes([header[16], header[17], header[18], header[19]]) as usize;
    if size < FRAME_HEADER_SIZE_BYTES || FRAME_SIZE_BYTES_MAX < size {
        return Err(CallError::Malformed("a frame has an invalid size"));
    }
    Ok(Some(size))
}

impl Session for BinarySession {
    fn is_open(&self) -> bool {
        self.wire.server().is_some() && self.selection.is_none()
    }

    fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    fn capacity(&self) -> usize {
        let server = self.wire.server().filter(|_| self.is_open());
        let limit = server.map_or(0, |server| server.limits.requests_in_flight_max);
        (limit as usize).saturating_sub(self.requests.len())
    }

    fn start(&mut self, request: &Request<'_>, call: CallId) -> Result<u64, CallError> {
        let id = encode::request(request, self.shards, &mut self.wire)?;
        let wanted = request.wanted();
        let scanner = (wanted == Wanted::Page).then(Box::default);
        self.requests.insert(id, Pending { call, wanted, scanner, pieces: Pieces::default() });
        Ok(id)
    }

    /// An older server cannot cancel a request, so its response is dropped when it arrives.
    fn cancel(&mut self, _request_id: u64, _calls: &mut Calls) {}

    fn watch(
        &mut self,
        options: &WatchOptions<'_>,
        watcher: Rc<Watcher>,
    ) -> Result<WatchId, CallError> {
        let id = self.wire.request(&wire::Request::WatchCreate(WatchCreateRequest {
            key: options.key,
            range_end: options.range_end,
            start_revision: options.start_revision,
            credit_bytes: WATCH_CREDIT_BYTES,
            prev_kv: options.prev_kv,
            progress_notify: options.progress_notify,
            ..WatchCreateRequest::default()
        }))?;
        self.watches.insert(id, Watching { watcher, spent_bytes: 0, pieces: Pieces::default() });
        Ok(WatchId { stream: 0, id })
    }

    fn unwatch(&mut self, watch: WatchId) {
        if self.watches.remove(&watch.id).is_some() {
            self.wire.watch_cancel(watch.id);
        }
    }

    /// The protocol authenticates the connection, not each call.
    fn set_token(&mut self, _token: &[u8]) {}

    fn feed(&mut self, bytes: &[u8], now: Instant, calls: &mut Calls) -> Result<(), CallError> {
        let mut frames = std::mem::take(&mut self.frames);
        frames.feed(bytes, frame_size, |frame| self.on_frame(frame, now, calls))?;
        self.frames = frames;
        Ok(())
    }

    fn take_output(&mut self, empty: Vec<u8>) -> Vec<u8> {
        self.wire.take_output(empty)
    }

    fn fail(&mut self, error: &CallError, calls: &mut Calls) {
        self.requests
            .drain()
            .for_each(|(_, pending)| calls.finish(pending.call, Err(error.clone())));
        self.watches.drain().for_each(|(_, watch)| watch.watcher.on_failure(error.clone()));
    }
}
