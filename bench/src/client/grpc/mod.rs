//! The gRPC session: maps calls, watches and lease renewals to HTTP/2 streams.
//!
//! Invariants:
//! - A call succeeds only if its response is complete and its status is OK.
//! - A stream keeps the token with which it was opened, so the shared streams are replaced when the
//!   token changes.
//! - A watch stream closes with its last watch.

mod backup;
mod decode;
mod encode;
mod headers;
mod http2;
#[cfg(test)]
mod session_test;

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use net::grpc::framing::PREFIX_SIZE_BYTES;
use net::grpc::status::{CANCELLED, UNAVAILABLE};

use self::decode::{PageScanner, WatchResponse, message_size};
use self::headers::RequestHeaders;
use self::http2::{Http2, Receiver};
use super::calls::{CallId, Calls, IdMap};
use super::endpoint::Endpoint;
use super::error::CallError;
use super::model::{Page, Reply, Request, Wanted, WatchOptions};
use super::records::Records;
use super::session::{Session, WatchId};
use super::watcher::Watcher;

/// Stands for no stream; HTTP/2 reserves the ID for the connection.
const NO_STREAM: u64 = 0;

pub(super) struct GrpcSession {
    http2: Http2<Stream>,
    shared_watches: u64,
    shared_renewals: u64,
    last_watch_id: u64,
}

struct Stream {
    messages: Records,
    purpose: Purpose,
}

enum Purpose {
    Unary {
        call: CallId,
        wanted: Wanted,
        reply: Option<Reply>,
    },
    List {
        call: CallId,
        scanner: Box<PageScanner>,
    },
    ListStream {
        call: CallId,
        page: Box<Page>,
    },
    Snapshot {
        call: CallId,
        download: Box<backup::Download>,
    },
    /// The lease IDs whose renewal has no response yet, oldest first.
    Renewals(VecDeque<(i64, CallId)>),
    Watches(Box<Watches>),
}

/// The watches on one stream, by the IDs that this client chose.
#[derive(Default)]
struct Watches {
    watchers: IdMap<Rc<Watcher>>,
    /// The watches whose creation has no response yet, oldest first.
    creating: VecDeque<u64>,
}

impl GrpcSession {
    pub fn new(endpoint: &Endpoint, uses_tls: bool) -> GrpcSession {
        GrpcSession {
            http2: Http2::new(RequestHeaders::new(endpoint, uses_tls)),
            shared_watches: NO_STREAM,
            shared_renewals: NO_STREAM,
            last_watch_id: 0,
        }
    }

    fn open(&mut self, path: &str, purpose: Purpose) -> u64 {
        self.http2.open(path, Stream { messages: Records::default(), purpose })
    }

    fn purpose(&mut self, stream: u64) -> Option<&mut Purpose> {
        self.http2.state(stream).map(|stream| &mut stream.purpose)
    }

    fn renew(&mut self, request: &Request<'_>, renewal: (i64, CallId)) {
        if let Some(Purpose::Renewals(waiting)) = self.purpose(self.shared_renewals) {
            waiting.push_back(renewal);
        } else {
            let purpose = Purpose::Renewals(VecDeque::from([renewal]));
            self.shared_renewals = self.open(encode::path(request), purpose);
        }
        self.http2.send(self.shared_renewals, false, |out| encode::request(request, out));
    }
}

impl Session for GrpcSession {
    fn is_open(&self) -> bool {
        self.http2.is_open()
    }

    fn refusal(&self) -> Option<&str> {
        self.http2.refusal()
    }

    fn capacity(&self) -> usize {
        self.http2.capacity()
    }

    fn start(&mut self, request: &Request<'_>, call: CallId) -> Result<u64, CallError> {
        let purpose = match *request {
            Request::LeaseKeepAlive { id } => {
                self.renew(request, (id, call));
                return Ok(NO_STREAM);
            }
            Request::List(_) => Purpose::List { call, scanner: Box::default() },
            Request::ListStream(_) => Purpose::ListStream { call, page: Box::default() },
            Request::Snapshot { is_verified } => {
                Purpose::Snapshot { call, download: Box::new(backup::Download::new(is_verified)) }
            }
            _ => Purpose::Unary { call, wanted: request.wanted(), reply: None },
        };
        let stream = self.open(encode::path(request), purpose);
        self.http2.send(stream, true, |out| encode::request(request, out));
        Ok(stream)
    }

    fn cancel(&mut self, stream: u64, calls: &mut Calls) {
        if let Some(stream) = self.http2.cancel(stream) {
            stream.end(Err(CallError::status(CANCELLED, "")), calls);
        }
    }

    fn watch(
        &mut self,
        options: &WatchOptions<'_>,
        watcher: Rc<Watcher>,
    ) -> Result<WatchId, CallError> {
        let mut stream = self.shared_watches;
        if options.own_stream || self.purpose(stream).is_none() {
            stream = self.open(encode::WATCH, Purpose::Watches(Box::default()));
        }
        if !options.own_stream {
            self.shared_watches = stream;
        }
        self.last_watch_id += 1;
        let id = self.last_watch_id;
        let Some(Purpose::Watches(watches)) = self.purpose(stream) else {
            unreachable!("the stream was opened for watches")
        };
        watches.watchers.insert(id, watcher);
        watches.creating.push_back(id);
        self.http2.send(stream, false, |out| encode::watch_create(options, id, out));
        Ok(WatchId { stream, id })
    }

    fn request_progress(&mut self, watch: WatchId) {
        if self.purpose(watch.stream).is_some() {
            self.http2.send(watch.stream, false, encode::watch_progress);
        }
    }

    fn unwatch(&mut self, WatchId { stream, id }: WatchId) {
        let Some(Purpose::Watches(watches)) = self.purpose(stream) else { return };
        let was_running = watches.watchers.remove(&id).is_some();
        if watches.watchers.is_empty() {
            self.http2.cancel(stream);
        } else if was_running {
            self.http2.send(stream, false, |out| encode::watch_cancel(id, out));
        }
    }

    fn set_token(&mut self, token: &[u8]) {
        self.http2.headers.set_token(token);
        self.shared_watches = NO_STREAM;
        let renewals = std::mem::replace(&mut self.shared_renewals, NO_STREAM);
        match self.purpose(renewals) {
            Some(Purpose::Renewals(waiting)) if waiting.is_empty() => {
                self.http2.cancel(renewals);
            }
            // The server ends the stream after its last response.
            Some(_) => self.http2.send(renewals, true, |_| {}),
            None => {}
        }
    }

    fn feed(&mut self, bytes: &[u8], now: Instant, calls: &mut Calls) -> Result<(), CallError> {
        self.http2.feed(bytes, &mut Delivery { calls, now })
    }

    fn take_output(&mut self, empty: Vec<u8>) -> Vec<u8> {
        self.http2.take_output(empty)
    }

    fn fail(&mut self, error: &CallError, calls: &mut Calls) {
        for stream in self.http2.take_streams() {
            stream.end(Err(error.clone()), calls);
        }
    }
}

/// Passes on what one read from the socket contained.
struct Delivery<'a> {
    calls: &'a mut Calls,
    now: Instant,
}

impl Receiver<Stream> for Delivery<'_> {
    fn on_data(&mut self, stream: &mut Stream, bytes: &[u8]) -> Result<(), CallError> {
        if let Purpose::List { scanner, .. } = &mut stream.purpose {
            return scanner.feed(bytes);
        }
        stream.messages.feed(bytes, message_size, |message| {
            self.on_message(&mut stream.purpose, &message[PREFIX_SIZE_BYTES..])
        })
    }

    fn on_end(&mut self, stream: Stream, outcome: Result<(), CallError>) {
        stream.end(outcome, self.calls);
    }
}

impl Delivery<'_> {
    fn on_message(&mut self, purpose: &mut Purpose, message: &[u8]) -> Result<(), CallError> {
        match purpose {
            Purpose::Unary { wanted, reply, .. } => *reply = Some(decode::reply(*wanted, message)?),
            Purpose::ListStream { page, .. } => {
                decode::scan_range(decode::bytes(message, 1)?, page)?
            }
            Purpose::Snapshot { download, .. } => download.add(decode::bytes(message, 3)?),
            Purpose::Renewals(waiting) => {
                let (id, ttl_s) = (decode::number(message, 2)?, decode::number(message, 3)?);
                let slot = waiting.iter().position(|(wanted, _)| *wanted == id);
                if let Some((_, call)) = slot.and_then(|slot| waiting.remove(slot)) {
                    self.calls.finish(call, Ok(Reply::Number(ttl_s)));
                }
            }
            Purpose::Watches(watches) => watches.on_message(message, self.now)?,
            Purpose::List { .. } => unreachable!("a list is not reassembled"),
        }
        Ok(())
    }
}

impl Stream {
    fn end(self, mut outcome: Result<(), CallError>, calls: &mut Calls) {
        const INCOMPLETE: &str = "the stream ended without a whole message";
        if outcome.is_ok() && !self.messages.is_empty() {
            outcome = Err(CallError::Malformed(INCOMPLETE));
        }
        let ended = |outcome: Result<(), CallError>| {
            outcome.err().unwrap_or_else(|| CallError::status(UNAVAILABLE, "the stream has ended"))
        };
        match self.purpose {
            Purpose::Unary { call, reply, .. } => {
                let reply = outcome.and_then(|()| reply.ok_or(CallError::Malformed(INCOMPLETE)));
                calls.finish(call, reply);
            }
            Purpose::List { call, scanner } => {
                calls.finish(call, outcome.and_then(|()| scanner.finish()));
            }
            Purpose::ListStream { call, page } => {
                // Only the last chunk has a header.
                let reply = (page.revision != 0).then_some(Reply::Page(page));
                calls.finish(call, outcome.and(reply.ok_or(CallError::Malformed(INCOMPLETE))));
            }
            Purpose::Snapshot { call, download } => {
                calls.finish(call, outcome.and_then(|()| download.finish()).map(Reply::Number));
            }
            Purpose::Renewals(waiting) => {
                let error = ended(outcome);
                waiting.into_iter().for_each(|(_, call)| calls.finish(call, Err(error.clone())));
            }
            Purpose::Watches(watches) => {
                let error = ended(outcome);
                watches.watchers.values().for_each(|watcher| watcher.on_failure(error.clone()));
            }
        }
    }
}

impl Watches {
    fn on_message(&mut self, message: &[u8], now: Instant) -> Result<(), CallError> {
        let response = WatchResponse::decode(message)?;
        let mut id = response.id;
        if response.created {
            // A refusal has the ID -1 and belongs to the oldest request.
            let slot = self.creating.iter().position(|creating| *creating == id);
            id = self.creating.remove(slot.unwrap_or(0)).unwrap_or(id);
        }
        let Some(watcher) = self.watchers.get(&id) else { return Ok(()) };
        if response.created && !response.canceled {
            if id != response.id {
                return Err(CallError::Malformed("watch IDs are ignored, as before etcd 3.4"));
            }
            watcher.on_created(decode::revision(message)?);
        }
        response.for_each_event(now, |event| watcher.on_event(event))?;
        if response.canceled || response.compact_revision != 0 {
            let reason = String::from_utf8_lossy(response.cancel_reason);
            watcher.on_canceled(response.compact_revision, &reason);
            self.watchers.remove(&id);
        }
        Ok(())
    }
}
