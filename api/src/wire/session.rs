//! The server side of one binary-protocol connection, without I/O. It decodes received bytes into
//! requests and passes them to a [`WireApplication`].
//!
//! Invariants:
//! - The first message must be the client's handshake (its *hello*).
//! - Request IDs strictly increase.
//! - Input that cannot be processed yet waits in a bounded buffer.
//! - Nothing is processed after the first protocol violation.
//! - The outcome does not depend on how the stream is split into reads.
//!
//! Source: docs/format/wire.md.

use super::cluster::ClusterRequest;
use super::coordination::CoordinationRequest;
use super::error::Malformed;
use super::failover::FailoverRequest;
use super::frame::{Frame, check_frame, declared_size_bytes};
use super::hello::{
    ClientHello, FEATURE_CLAIMS, FEATURE_COORDINATION, FEATURE_FAILOVER, FEATURE_KEYSPACES,
    FEATURE_REPEATS, FEATURE_STREAMS, FEATURES, ServerHello, ServerIdentity, ServerLimits,
    VERSION_MAX, VERSION_MIN,
};
use super::keyspace::KeyspaceRequest;
use super::limits;
use super::opcode::Opcode;
use super::outbox::{Attached, Outbox};
use super::range_stream::RangeStreamRequest;
use super::request::{Request, decode_put_body, decode_range_body};
use super::versions::VersionRequest;
use super::watch::decode_credit;
use crate::status::{Code, Status, TOO_MANY_OPS};
use crate::{LoginProof, Stamp};

/// Whether the session may continue with the next request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// Process the next request.
    Continue,
    /// The application's budget for this step is used up. The remaining input waits for a later
    /// [`WireSession::feed`].
    Pause,
}

/// The result of [`WireSession::feed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum FeedOutcome {
    /// Every complete frame was processed. Call `feed` again when more bytes arrive.
    Drained,
    /// Frames may remain, because the application paused or the connection is congested. Stop
    /// reading from the socket, and call `feed` with an empty slice in a later step.
    Paused,
    /// Send the remaining output, then close the connection.
    Closed,
}

/// Executes the requests that a [`WireSession`] decodes.
pub trait WireApplication {
    /// Handles a request. The application must respond exactly once through the outbox, now or
    /// later, with a response or an error.
    ///
    /// Respond to [`Request::WatchCreate`] with `watch_created` or `watch_canceled`. For
    /// [`Request::WatchCancel`] and [`Request::WatchProgress`], `request_id` is the ID of an open
    /// watch; respond with `watch_canceled`, or with `watch_progress` once the watch has caught up.
    fn on_request(&mut self, outbox: &mut Outbox, request_id: u64, request: Request<'_>) -> Flow;

    /// Learns the host name that the client dialed, before its first request. The default ignores it.
    fn on_dialed_host(&mut self, _host: &str) {}

    /// Handles a request about members or leadership, which also needs exactly one response. The
    /// default refuses it.
    fn on_cluster_request(
        &mut self,
        outbox: &mut Outbox,
        request_id: u64,
        _request: ClusterRequest<'_>,
    ) -> Flow {
        outbox.error(request_id, &NO_CLUSTER);
        Flow::Continue
    }

    /// Handles a request about versions. The default refuses it.
    fn on_version_request(
        &mut self,
        outbox: &mut Outbox,
        request_id: u64,
        _request: VersionRequest,
    ) {
        outbox.error(request_id, &NO_CLUSTER);
    }

    /// Handles a request about keyspaces. The default refuses it.
    fn on_keyspace_request(
        &mut self,
        outbox: &mut Outbox,
        request_id: u64,
        _request: KeyspaceRequest<'_>,
    ) -> Flow {
        outbox.error(request_id, &NO_CLUSTER);
        Flow::Continue
    }

    /// Handles a request of a session [with failover](WireSession::with_failover). The default refuses it.
    fn on_failover_request(
        &mut self,
        outbox: &mut Outbox,
        request_id: u64,
        _request: FailoverRequest,
    ) -> Flow {
        outbox.error(request_id, &NO_CLUSTER);
        Flow::Continue
    }

    /// Handles a request of a session [with streams](WireSession::with_streams).
    fn on_range_stream(
        &mut self,
        _: &mut Outbox,
        _request_id: u64,
        _: RangeStreamRequest<'_>,
    ) -> Flow {
        unreachable!("an application that offers streams handles them")
    }

    /// Handles a request of a session [with coordination](WireSession::with_coordination).
    fn on_coordination_request(
        &mut self,
        _: &mut Outbox,
        _request_id: u64,
        _: CoordinationRequest<'_>,
    ) -> Flow {
        unreachable!("an application that offers coordination handles it")
    }

    /// The client has granted more credit. The ID may be any number.
    fn on_range_credit(&mut self, _request_id: u64, _granted_bytes: i64) {}

    /// The client no longer needs a response. The ID may be that of any earlier request.
    fn on_cancel(&mut self, _outbox: &mut Outbox, _request_id: u64) {}

    /// A watch was granted credit and now has `credit_bytes`, which may still be 0 or less.
    fn on_watch_credit(&mut self, outbox: &mut Outbox, watch_id: u64, credit_bytes: i64);
}

/// The server's protocol state for one connection.
#[derive(Debug)]
pub struct WireSession {
    state: State,
    outbox: Outbox,
    /// Buffered input. The bytes before `inbound_start` have been processed.
    inbound: Vec<u8>,
    inbound_start: usize,
    identity: ServerIdentity,
    /// Set if the session offers [`FEATURE_FAILOVER`].
    cluster_identity: Option<u64>,
    /// The features that are offered together with it.
    failover_features: u64,
    limits: ServerLimits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    AwaitHello,
    Open,
    Closed,
}

impl From<Malformed> for Status {
    fn from(malformed: Malformed) -> Status {
        Status::new(Code::InvalidArgument, malformed.to_string())
    }
}

impl WireSession {
    /// Creates the session for a newly accepted connection.
    pub fn new(identity: ServerIdentity, limits: ServerLimits) -> WireSession {
        let in_flight_max = limits.requests_in_flight_max as usize;
        WireSession {
            state: State::AwaitHello,
            outbox: Outbox::new(in_flight_max, limits.watches_max as usize),
            inbound: Vec::new(),
            inbound_start: 0,
            identity,
            cluster_identity: None,
            failover_features: FEATURE_FAILOVER,
            limits,
        }
    }

    /// Offers [`FEATURE_FAILOVER`], for a cluster with this random identity, or 0.
    #[must_use]
    pub fn with_failover(self, cluster_identity: u64) -> WireSession {
        WireSession { cluster_identity: Some(cluster_identity), ..self }
    }

    /// Offers [`FEATURE_STREAMS`] to the clients that get failover.
    #[must_use]
    pub fn with_streams(self) -> WireSession {
        WireSession { failover_features: self.failover_features | FEATURE_STREAMS, ..self }
    }

    /// Offers [`FEATURE_REPEATS`] to the clients that get failover.
    #[must_use]
    pub fn with_repeats(self) -> WireSession {
        WireSession { failover_features: self.failover_features | FEATURE_REPEATS, ..self }
    }

    /// Offers [`FEATURE_COORDINATION`] and [`FEATURE_CLAIMS`] to the clients that get failover.
    #[must_use]
    pub fn with_coordination(self) -> WireSession {
        WireSession {
            failover_features: self.failover_features | FEATURE_COORDINATION | FEATURE_CLAIMS,
            ..self
        }
    }

    /// Whether both sides support [`FEATURE_FAILOVER`].
    pub fn has_failover(&self) -> bool {
        self.outbox.has_feature(FEATURE_FAILOVER)
    }

    /// The outbox through which responses are sent.
    pub fn outbox(&mut self) -> &mut Outbox {
        &mut self.outbox
    }

    /// The size of the output that has not been taken yet.
    pub fn unsent_bytes(&self) -> usize {
        self.outbox.unsent_bytes()
    }

    /// The memory that holds the output which has not been taken yet.
    #[inline]
    pub fn output_capacity_bytes(&self) -> usize {
        self.outbox.capacity_bytes()
    }

    /// Whether the handshake is complete and the session has not been closed.
    pub fn is_open(&self) -> bool {
        self.state == State::Open
    }

    /// Whether the connection is to be closed once its output is sent.
    pub fn is_closed(&self) -> bool {
        self.state == State::Closed
    }

    /// Whether the caller should stop reading from the socket for now.
    pub fn congested(&self) -> bool {
        self.outbox.congested() || limits::FRAME_SLACK_BYTES + self.frame_max() <= self.pending()
    }

    /// Whether unprocessed input is buffered, including an incomplete frame.
    pub fn has_pending_input(&self) -> bool {
        0 < self.pending()
    }

    /// The memory of the buffer for input.
    #[inline]
    pub fn input_capacity_bytes(&self) -> usize {
        self.inbound.capacity()
    }

    /// The size of the next frame and the bytes that it lacks, if only a part of it has arrived.
    #[inline]
    pub fn incomplete_frame_bytes(&self) -> Option<(usize, usize)> {
        let size_bytes =
            declared_size_bytes(&self.inbound[self.inbound_start..])?.min(self.frame_max());
        (self.pending() < size_bytes).then(|| (size_bytes, size_bytes - self.pending()))
    }

    /// Gives the buffer for input this capacity, or as much as its contents need.
    pub fn set_input_capacity(&mut self, size_bytes: usize) {
        self.inbound.drain(..std::mem::take(&mut self.inbound_start));
        self.inbound.shrink_to(size_bytes);
        self.inbound.reserve_exact(size_bytes.saturating_sub(self.inbound.len()));
    }

    /// Passes the buffered requests, and then those in `bytes`, to `app`. Input that cannot be
    /// processed now is buffered.
    pub fn feed(&mut self, bytes: &[u8], app: &mut impl WireApplication) -> FeedOutcome {
        if self.state == State::Closed {
            return FeedOutcome::Closed;
        }
        if limits::INPUT_PENDING_BYTES_MAX + self.frame_max() < self.pending() + bytes.len() {
            return self.close(&TOO_MUCH_INPUT);
        }
        let result = if self.pending() == 0 {
            let (consumed, result) = self.process_frames(bytes, app);
            self.inbound.clear();
            self.inbound_start = 0;
            self.inbound.extend_from_slice(&bytes[consumed..]);
            result
        } else {
            let mut inbound = std::mem::take(&mut self.inbound);
            inbound.extend_from_slice(bytes);
            let (consumed, result) = self.process_frames(&inbound[self.inbound_start..], app);
            self.inbound = inbound;
            self.inbound_start += consumed;
            self.maybe_compact_inbound();
            result
        };
        match result {
            Ok(outcome) => outcome,
            Err(fault) => self.close(&fault),
        }
    }

    /// Processes frames until it has to stop. Returns the number of bytes consumed and the reason
    /// for stopping.
    fn process_frames(
        &mut self,
        bytes: &[u8],
        app: &mut impl WireApplication,
    ) -> (usize, Result<FeedOutcome, Status>) {
        let mut consumed = 0;
        loop {
            if consumed < bytes.len() && self.outbox.congested() {
                return (consumed, Ok(FeedOutcome::Paused));
            }
            let (frame, size) = match check_frame(&bytes[consumed..], self.frame_max()) {
                Ok(Some(frame)) => frame,
                Ok(None) => return (consumed, Ok(FeedOutcome::Drained)),
                Err(malformed) => return (consumed, Err(malformed.into())),
            };
            assert!(0 < size && size <= bytes.len() - consumed);
            consumed += size;
            match self.on_frame(frame, app) {
                Ok(Flow::Continue) => {}
                Ok(Flow::Pause) => return (consumed, Ok(FeedOutcome::Paused)),
                Err(fault) => return (consumed, Err(fault)),
            }
        }
    }

    fn on_frame(
        &mut self,
        mut frame: Frame<'_>,
        app: &mut impl WireApplication,
    ) -> Result<Flow, Status> {
        if frame.more {
            return Err(Malformed::Flags.into());
        }
        self.outbox.request_trailer =
            if frame.has_trailer { Some(self.take_trailer(&mut frame)?) } else { None };
        if (frame.opcode == Opcode::Hello) != (self.state == State::AwaitHello) {
            return Err(Malformed::Hello.into());
        }
        if frame.shard != 0
            && !(frame.opcode.opens_request() && self.outbox.has_feature(FEATURE_KEYSPACES))
        {
            return Err(Malformed::Reserved.into());
        }
        match frame.opcode {
            Opcode::Hello => self.on_hello(frame, app),
            Opcode::WatchCancel | Opcode::WatchProgress | Opcode::WatchCredit => {
                self.on_watch_frame(frame, app)
            }
            Opcode::Cancel if self.has_failover() => self.on_cancel_frame(frame, app),
            Opcode::RangeCredit if self.outbox.has_feature(FEATURE_STREAMS) => {
                app.on_range_credit(frame.request_id, decode_credit(frame.body)?);
                Ok(Flow::Continue)
            }
            opcode if opcode.opens_request() => self.on_request_frame(frame, app),
            _ => Err(Malformed::Opcode.into()),
        }
    }

    #[inline]
    fn take_trailer(&self, frame: &mut Frame<'_>) -> Result<Attached, Malformed> {
        if !self.outbox.has_repeats() {
            return Err(Malformed::Flags);
        }
        let (body, trailer) = frame.body.split_last_chunk().ok_or(Malformed::Truncated)?;
        frame.body = body;
        match frame.opcode {
            Opcode::Authenticate => Ok(Attached::Proof(LoginProof(*trailer))),
            opcode if opcode.takes_stamp() => {
                Stamp::decode(trailer).map(Attached::Stamp).ok_or(Malformed::Field("stamp"))
            }
            _ => Err(Malformed::Flags),
        }
    }

    #[cold]
    #[inline(never)]
    fn on_hello(
        &mut self,
        frame: Frame<'_>,
        app: &mut impl WireApplication,
    ) -> Result<Flow, Status> {
        assert_eq!(self.state, State::AwaitHello);
        if frame.request_id != 0 {
            return Err(Malformed::RequestId.into());
        }
        let hello = ClientHello::decode(frame.body)?;
        let Some(version) = hello.negotiate_version() else {
            let message = format!(
                "wire: the client speaks protocol versions {} to {}, this server {} to {}",
                hello.version_min, hello.version_max, VERSION_MIN, VERSION_MAX
            );
            return Err(Status::new(Code::FailedPrecondition, message));
        };
        self.state = State::Open;
        if !hello.host.is_empty() {
            app.on_dialed_host(hello.host);
        }
        let cluster_identity =
            self.cluster_identity.filter(|_| hello.features & FEATURE_FAILOVER != 0);
        let server_hello = ServerHello {
            version,
            features: hello.features
                & (FEATURES | cluster_identity.map_or(0, |_| self.failover_features)),
            frame_size_bytes_max: u32::try_from(self.limits.frame_size_bytes_max())
                .expect("the frame bound is far below 4 GiB"),
            identity: self.identity.clone(),
            limits: self.limits,
        };
        let frame_max = (hello.frame_size_bytes_max as usize).min(limits::FRAME_SIZE_BYTES_MAX);
        self.outbox.push_hello(server_hello.features, frame_max, |output| {
            server_hello.encode(output);
            output.extend(cluster_identity.into_iter().flat_map(u64::to_le_bytes));
        });
        Ok(Flow::Continue)
    }

    #[inline(never)]
    fn on_watch_frame(
        &mut self,
        frame: Frame<'_>,
        app: &mut impl WireApplication,
    ) -> Result<Flow, Status> {
        let watch_id = frame.request_id;
        if watch_id == 0 {
            return Err(Malformed::RequestId.into());
        }
        if self.outbox.request_id_last() < watch_id {
            // After `GoAway`, the ID may belong to a request that was dropped. Before it, the ID is
            // invalid.
            return if self.outbox.is_going_away() {
                Ok(Flow::Continue)
            } else {
                Err(Malformed::RequestId.into())
            };
        }
        if frame.opcode == Opcode::WatchCredit {
            let granted = decode_credit(frame.body)?;
            if let Some(credit_bytes) = self.outbox.add_credit(watch_id, granted) {
                app.on_watch_credit(&mut self.outbox, watch_id, credit_bytes);
            }
            return Ok(Flow::Continue);
        }
        let request = Request::decode(frame.opcode, frame.body)?;
        if self.outbox.watch_credit_bytes(watch_id).is_none() {
            // The server ended the watch while the client's message was in flight.
            return Ok(Flow::Continue);
        }
        Ok(app.on_request(&mut self.outbox, watch_id, request))
    }

    #[cold]
    fn on_cancel_frame(
        &mut self,
        frame: Frame<'_>,
        app: &mut impl WireApplication,
    ) -> Result<Flow, Status> {
        if !frame.body.is_empty() {
            return Err(Malformed::Trailing.into());
        }
        if !self.outbox.cancel_response(frame.request_id) {
            app.on_cancel(&mut self.outbox, frame.request_id);
        }
        Ok(Flow::Continue)
    }

    fn on_request_frame(
        &mut self,
        frame: Frame<'_>,
        app: &mut impl WireApplication,
    ) -> Result<Flow, Status> {
        let request_id = frame.request_id;
        if request_id <= self.outbox.request_id_last() {
            return Err(Malformed::RequestId.into());
        }
        if self.outbox.is_going_away() {
            return Ok(Flow::Continue);
        }
        self.outbox.request_size_bytes = frame.body.len();
        self.outbox.request_shard = frame.shard;
        // Fast paths for the most common requests.
        if frame.opcode == Opcode::Put {
            let put = decode_put_body(frame.body)?;
            self.outbox.begin_request(request_id);
            return Ok(app.on_request(&mut self.outbox, request_id, Request::Put(put)));
        }
        if frame.opcode == Opcode::Range {
            let range = decode_range_body(frame.body)?;
            self.outbox.begin_request(request_id);
            return Ok(app.on_request(&mut self.outbox, request_id, Request::Range(range)));
        }
        if frame.opcode == Opcode::Ping {
            if !frame.body.is_empty() {
                return Err(Malformed::Trailing.into());
            }
            self.outbox.begin_request(request_id);
            self.outbox.push_pong(request_id);
            return Ok(Flow::Continue);
        }
        if let Some(request) = VersionRequest::decode(frame.opcode, frame.body) {
            let request = request?;
            self.outbox.begin_request(request_id);
            app.on_version_request(&mut self.outbox, request_id, request);
            return Ok(Flow::Continue);
        }
        if let Some(request) = ClusterRequest::decode(frame.opcode, frame.body) {
            let request = request?;
            self.outbox.begin_request(request_id);
            return Ok(app.on_cluster_request(&mut self.outbox, request_id, request));
        }
        let request = match Request::decode(frame.opcode, frame.body) {
            Ok(request) => request,
            Err(Malformed::TxnDepth) => return Ok(self.refuse_deep_txn(request_id)),
            Err(Malformed::Opcode) => return self.on_other_frame(frame, app),
            Err(malformed) => return Err(malformed.into()),
        };
        self.outbox.begin_request(request_id);
        if let Request::WatchCreate(create) = &request
            && !self.outbox.maybe_open_watch(request_id, create.credit_bytes)
        {
            self.outbox.error(request_id, &TOO_MANY_WATCHES);
            return Ok(Flow::Continue);
        }
        Ok(app.on_request(&mut self.outbox, request_id, request))
    }

    #[cold]
    fn refuse_deep_txn(&mut self, request_id: u64) -> Flow {
        self.outbox.begin_request(request_id);
        self.outbox.error(request_id, &TOO_MANY_OPS);
        Flow::Continue
    }

    #[inline(never)]
    fn on_other_frame(
        &mut self,
        frame: Frame<'_>,
        app: &mut impl WireApplication,
    ) -> Result<Flow, Status> {
        if self.outbox.has_feature(FEATURE_COORDINATION) {
            let request = match CoordinationRequest::decode(frame.opcode, frame.body) {
                Err(Malformed::TxnDepth) => return Ok(self.refuse_deep_txn(frame.request_id)),
                decoded => decoded?,
            };
            if let Some(request) = request {
                self.outbox.begin_request(frame.request_id);
                return Ok(app.on_coordination_request(
                    &mut self.outbox,
                    frame.request_id,
                    request,
                ));
            }
        }
        if frame.opcode == Opcode::RangeStream && self.outbox.has_feature(FEATURE_STREAMS) {
            let request = RangeStreamRequest::decode(frame.body)?;
            self.outbox.begin_request(frame.request_id);
            return Ok(app.on_range_stream(&mut self.outbox, frame.request_id, request));
        }
        let Some(request) = KeyspaceRequest::decode(frame.opcode, frame.body).transpose()? else {
            let request = FailoverRequest::decode(frame.opcode, frame.body)?;
            self.outbox.begin_request(frame.request_id);
            return Ok(app.on_failover_request(&mut self.outbox, frame.request_id, request));
        };
        if matches!(request, KeyspaceRequest::Select { .. }) && !self.outbox.is_idle() {
            // Refusing only this request would send those behind it to the wrong keyspace.
            return Err(SELECTED_WHILE_BUSY);
        }
        self.outbox.begin_request(frame.request_id);
        Ok(app.on_keyspace_request(&mut self.outbox, frame.request_id, request))
    }

    fn close(&mut self, fault: &Status) -> FeedOutcome {
        assert_ne!(self.state, State::Closed);
        self.state = State::Closed;
        self.outbox.close(fault);
        self.inbound = Vec::new();
        self.inbound_start = 0;
        FeedOutcome::Closed
    }

    /// Moves the unprocessed input to the front of the buffer once at least half of the buffer has
    /// been processed. Each byte then moves at most once on average, however little each step
    /// processes.
    fn maybe_compact_inbound(&mut self) {
        assert!(self.inbound_start <= self.inbound.len());
        if self.inbound.len() - self.inbound_start <= self.inbound_start {
            self.inbound.drain(..self.inbound_start);
            self.inbound_start = 0;
        }
    }

    fn pending(&self) -> usize {
        self.inbound.len() - self.inbound_start
    }

    fn frame_max(&self) -> usize {
        match self.state {
            State::AwaitHello => limits::HELLO_SIZE_BYTES_MAX,
            State::Open | State::Closed => self.limits.frame_size_bytes_max(),
        }
    }
}

const NO_CLUSTER: Status =
    Status::fixed(Code::Unimplemented, "wire: this server does not support cluster requests");

const SELECTED_WHILE_BUSY: Status = Status::fixed(
    Code::FailedPrecondition,
    "wire: a keyspace can be selected only while no request is in flight and no watch is open",
);

/// The refusal of a watch beyond [`ServerLimits::watches_max`].
pub const TOO_MANY_WATCHES: Status =
    Status::fixed(Code::ResourceExhausted, "wire: too many watches on one connection");

const TOO_MUCH_INPUT: Status =
    Status::fixed(Code::ResourceExhausted, "wire: too much unprocessed input on the connection");
