//! The server's output on one binary-protocol connection. It encodes responses, watch events and
//! notifications into one buffer.
//!
//! For flow control, it tracks the requests in flight and each watch's *credit*: the bytes that the
//! client still allows the watch to send.
//!
//! Invariants:
//! - Every request gets exactly one response. `in_flight` counts those that are still waiting.
//! - Sending events reduces a watch's credit. One message may overdraw the credit, because
//!   otherwise an event larger than the watch's whole flow-control window could never be sent.

use std::collections::BTreeMap;

use super::failover::{HistoryReply, ShardReport};
use super::frame::{begin_frame, end_frames, push_copy, push_frame};
use super::hello::{FEATURE_FAILOVER, FEATURE_REPEATS};
use super::limits;
use super::long_responses::LongResponses;
use super::opcode::Opcode;
use super::reader::push_text;
use super::response::{WireResponse, WireResponseHeader, encode_range_fields, plain_put_body};
use super::watch::{EventsMessage, WatchCanceled};
use crate::status::{CANCELED, Status, from_reject};
use crate::{EventList, KvList, LoginProof, RangeResponse, Response, Stamp};

/// The result of [`Outbox::watch_events`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Delivery {
    /// The events were queued.
    Sent {
        /// The remaining credit. At 0 or less, no more events can be sent.
        credit_bytes: i64,
    },
    /// Nothing was sent, because the watch has no credit or no longer exists.
    NoCredit,
    /// Nothing was sent, because the connection has too much unsent output.
    Congested,
}

/// The output buffer and flow-control state of one connection.
#[derive(Debug)]
pub struct Outbox {
    output: Vec<u8>,
    long_responses: LongResponses,
    /// The size of the latest request's body.
    pub(super) request_size_bytes: usize,
    /// The latest request's [`super::FrameHeader::shard`].
    pub(super) request_shard: u16,
    /// What the latest request's trailer holds.
    pub(super) request_trailer: Option<Attached>,
    chunk_size_bytes: usize,
    in_flight: usize,
    in_flight_max: usize,
    watches: BTreeMap<u64, Watch>,
    /// For each shard.
    watches_max: usize,
    shards: usize,
    request_id_last: u64,
    features: u64,
    /// Whether `GoAway` was sent. Requests above `request_id_last` are then dropped.
    going_away: bool,
    closed: bool,
    is_input_held: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Attached {
    Stamp(Stamp),
    Proof(LoginProof),
}

#[derive(Debug)]
struct Watch {
    credit_bytes: i64,
    state: WatchState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WatchState {
    Requested,
    Created,
}

impl Outbox {
    pub(super) fn new(in_flight_max: usize, watches_max: usize) -> Outbox {
        assert!(0 < in_flight_max);
        Outbox {
            output: Vec::new(),
            long_responses: LongResponses::default(),
            request_size_bytes: 0,
            request_shard: 0,
            request_trailer: None,
            chunk_size_bytes: limits::FRAME_SIZE_BYTES_MIN,
            in_flight: 0,
            in_flight_max,
            watches: BTreeMap::new(),
            watches_max,
            shards: 1,
            request_id_last: 0,
            features: 0,
            going_away: false,
            closed: false,
            is_input_held: false,
        }
    }

    /// The size of the body of the request that the application is handling.
    pub fn request_size_bytes(&self) -> usize {
        self.request_size_bytes
    }

    /// The shard that the request that the application is handling names, if it names one. It may
    /// be any number. Messages about an open watch are not requests, and have none of their own.
    #[inline]
    pub fn request_shard(&self) -> Option<u16> {
        self.request_shard.checked_sub(1)
    }

    /// The stamp of the write that the application is handling, if it has one.
    #[inline]
    pub fn request_stamp(&self) -> Option<&Stamp> {
        if let Some(Attached::Stamp(stamp)) = &self.request_trailer { Some(stamp) } else { None }
    }

    /// The proof of the login that the application is handling, if its client wants one in return.
    pub fn request_proof(&self) -> Option<LoginProof> {
        if let Some(Attached::Proof(proof)) = self.request_trailer { Some(proof) } else { None }
    }

    /// Whether both sides support [`FEATURE_REPEATS`].
    pub fn has_repeats(&self) -> bool {
        self.has_feature(FEATURE_REPEATS)
    }

    /// The connection has selected a keyspace, in which a watch of a range may need a watch in each shard.
    pub fn set_shards(&mut self, shards: u16) {
        self.shards = shards.into();
    }

    /// Sends the response to a request.
    pub fn respond(&mut self, request_id: u64, raft_term: u64, wire_response: WireResponse<'_>) {
        self.finish_request(request_id);
        assert!(wire_response.opcode().is_reply());
        self.send(wire_response.opcode(), request_id, |output| {
            wire_response.encode(raft_term, output)
        });
    }

    /// A fast path of [`Outbox::respond`] for the most common response: a put without a previous
    /// key-value.
    pub fn respond_to_put(&mut self, request_id: u64, header: WireResponseHeader) {
        self.finish_request(request_id);
        if !self.closed {
            let body = plain_put_body(header);
            push_frame(&mut self.output, Opcode::PutReply, request_id, &body);
        }
    }

    /// Sends a range as the response or the chunk that `opcode` names. The key-values of a long
    /// response are taken out of `range`, and copied only when the connection is ready for them.
    pub fn send_range(
        &mut self,
        (opcode, request_id): (Opcode, u64),
        raft_term: u64,
        range: &mut RangeResponse,
    ) {
        if opcode != Opcode::RangeChunk {
            self.finish_request(request_id);
        }
        if self.closed {
            return;
        }
        let is_long = self.is_long_response(opcode, range.kvs.size_bytes());
        self.output.reserve(
            MESSAGE_SIZE_BYTES_EXPECTED + if is_long { 0 } else { range.kvs.size_bytes() },
        );
        let start = begin_frame(&mut self.output);
        WireResponseHeader { revision: range.revision, raft_term }.encode(&mut self.output);
        encode_range_fields(range, &mut self.output);
        if is_long {
            let kvs = std::mem::take(&mut range.kvs);
            return self.long_responses.push((opcode, request_id), &mut self.output, start, kvs);
        }
        range.kvs.append_packed(&mut self.output);
        end_frames(&mut self.output, start, opcode, request_id, self.chunk_size_bytes);
    }

    /// Sends the result of an applied command, or an error if the command was rejected.
    pub fn respond_with_applied(&mut self, request_id: u64, raft_term: u64, response: &Response) {
        match response {
            Response::Rejected { reject, .. } => self.error(request_id, &from_reject(*reject)),
            _ => {
                let wire_response = WireResponse::from_applied(response)
                    .expect("only a client's commands get a response");
                self.respond(request_id, raft_term, wire_response);
            }
        }
    }

    /// Fails a write that has been through the log, in a shard with this epoch.
    pub fn settle(&mut self, request_id: u64, epoch: u64, status: &Status) {
        if !self.has_repeats() {
            return self.error(request_id, status);
        }
        self.finish_request(request_id);
        self.send(Opcode::Settled, request_id, |output| {
            output.extend_from_slice(&epoch.to_le_bytes());
            push_status(output, status);
        });
    }

    /// Confirms a login.
    pub fn respond_to_login(
        &mut self,
        request_id: u64,
        header: WireResponseHeader,
        proof: Option<&LoginProof>,
    ) {
        self.finish_request(request_id);
        self.send(Opcode::AuthenticateReply, request_id, |output| {
            header.encode(output);
            output.extend(proof.into_iter().flat_map(|proof| proof.0));
        });
    }

    /// Sends the state of each shard.
    pub fn respond_with_conditions(
        &mut self,
        request_id: u64,
        reports: impl Iterator<Item = ShardReport>,
    ) {
        self.finish_request(request_id);
        let has_epochs = self.has_repeats();
        self.send(Opcode::ConditionsReply, request_id, |output| {
            reports.for_each(|report| report.encode(has_epochs, output))
        });
    }

    /// Shows a client that a request is arriving, unless other output does so or it would not understand.
    pub fn note_receiving(&mut self) {
        if self.has_repeats() && !self.has_output() {
            self.send(Opcode::Receiving, 0, |_| {});
        }
    }

    /// Sends what the member knows about a shard's history.
    pub fn respond_with_history(
        &mut self,
        request_id: u64,
        header: WireResponseHeader,
        reply: HistoryReply,
    ) {
        self.finish_request(request_id);
        self.send(Opcode::HistoryReply, request_id, |output| {
            header.encode(output);
            reply.encode(output);
        });
    }

    /// Fails a request, or ends an open watch with an error.
    pub fn error(&mut self, request_id: u64, status: &Status) {
        let watch = self.watches.remove(&request_id);
        if watch.is_none_or(|watch| watch.state == WatchState::Requested) {
            self.finish_request(request_id);
        }
        self.push_error(request_id, status);
    }

    /// Confirms that a watch was created. `header.revision` is the store's current revision.
    pub fn watch_created(&mut self, watch_id: u64, header: WireResponseHeader) {
        self.finish_request(watch_id);
        let watch = self.watches.get_mut(&watch_id).expect("a requested watch is registered");
        assert_eq!(watch.state, WatchState::Requested);
        watch.state = WatchState::Created;
        self.send(Opcode::WatchCreated, watch_id, |output| header.encode(output));
    }

    /// Sends all of a message's events to a watch, or none.
    #[inline]
    pub fn watch_events(&mut self, watch_id: u64, message: &EventsMessage) -> Delivery {
        let Some(watch) = self.watches.get_mut(&watch_id) else {
            return Delivery::NoCredit;
        };
        assert_eq!(watch.state, WatchState::Created);
        if watch.credit_bytes <= 0 {
            return Delivery::NoCredit;
        }
        if limits::OUTPUT_PENDING_BYTES_MAX <= self.output.len() {
            return Delivery::Congested;
        }
        watch.credit_bytes -= message.cost_bytes;
        if !self.closed {
            push_copy(&mut self.output, &message.frames, watch_id);
        }
        Delivery::Sent { credit_bytes: watch.credit_bytes }
    }

    /// Notifies a watch that all events up to `header.revision` have been delivered. This costs no
    /// credit, because notifications are sent only on request or at intervals.
    pub fn watch_progress(&mut self, watch_id: u64, header: WireResponseHeader) {
        if !self.watches.contains_key(&watch_id) {
            return;
        }
        self.send(Opcode::WatchProgressed, watch_id, |output| header.encode(output));
    }

    /// Ends a watch because the client canceled it, compaction overtook it, or it could not be
    /// created. Does nothing if the watch does not exist.
    pub fn watch_canceled(
        &mut self,
        watch_id: u64,
        header: WireResponseHeader,
        canceled: WatchCanceled<'_>,
    ) {
        let Some(watch) = self.watches.remove(&watch_id) else {
            return;
        };
        if watch.state == WatchState::Requested {
            self.finish_request(watch_id);
        }
        self.send(Opcode::WatchCanceled, watch_id, |output| canceled.encode(header, output));
    }

    /// The credit of a watch, or `None` if the watch has ended.
    pub fn watch_credit_bytes(&self, watch_id: u64) -> Option<i64> {
        self.watches.get(&watch_id).map(|watch| watch.credit_bytes)
    }

    /// The IDs of all watches in ascending order, for ending them when the connection closes.
    pub fn watch_ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.watches.keys().copied()
    }

    /// Asks the client to reconnect to `endpoint`, or to its current endpoint if that is empty.
    /// Does nothing if the client does not support this.
    pub fn reconnect(&mut self, endpoint: &str) {
        if !self.has_feature(super::hello::FEATURE_RECONNECT) {
            return;
        }
        self.send(Opcode::Reconnect, 0, |output| push_text(output, endpoint));
    }

    /// Starts a graceful shutdown. Requests received so far still get responses. Later ones are
    /// dropped, and the client knows that they were not executed. The connection may be closed once
    /// [`Outbox::is_idle`].
    pub fn go_away(&mut self, status: &Status) {
        if self.going_away {
            return;
        }
        self.going_away = true;
        let request_id_last = self.request_id_last;
        self.send(Opcode::GoAway, 0, |output| {
            output.extend_from_slice(&request_id_last.to_le_bytes());
            push_status(output, status);
        });
    }

    /// Whether no request is in flight and no watch is open.
    pub fn is_idle(&self) -> bool {
        self.in_flight == 0 && self.watches.is_empty()
    }

    /// The number of requests that are waiting for a response.
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Stops or resumes the processing of input, for an application that must wait for something
    /// before it can handle any request.
    pub fn hold_input(&mut self, is_held: bool) {
        self.is_input_held = is_held;
    }

    /// Whether the session must stop processing requests, because input is held, too many are in
    /// flight or too much output is unsent. Only output that has not been taken counts, so take it
    /// only when the socket can accept it.
    pub fn congested(&self) -> bool {
        self.is_input_held
            || self.in_flight_max <= self.in_flight + self.long_responses.len()
            || (1 < self.long_responses.len()
                && limits::LONG_RESPONSES_BYTES_MAX <= self.long_responses.size_bytes())
            || limits::OUTPUT_PENDING_BYTES_MAX <= self.output.len()
    }

    /// Whether [`Outbox::take_output`] would return anything.
    #[inline]
    pub fn has_output(&self) -> bool {
        0 < self.unsent_bytes()
    }

    #[inline]
    pub(super) fn unsent_bytes(&self) -> usize {
        self.output.len() + self.long_responses.size_bytes()
    }

    #[inline]
    pub(super) fn capacity_bytes(&self) -> usize {
        self.output.capacity() + self.long_responses.capacity_bytes()
    }

    /// The bytes that are waiting to be sent, without the long responses that are sent frame by frame.
    pub fn output(&self) -> &[u8] {
        &self.output
    }

    /// Takes the bytes that are waiting to be sent. `empty` becomes the new buffer, so its
    /// allocation is reused.
    #[must_use]
    pub fn take_output(&mut self, empty: Vec<u8>) -> Vec<u8> {
        assert!(empty.is_empty());
        if 0 < self.long_responses.len() {
            self.long_responses.pop_frames(self.chunk_size_bytes, &mut self.output);
        }
        std::mem::replace(&mut self.output, empty)
    }

    /// Replaces the rest of a long response with an error. Returns false if there is no such response.
    pub(super) fn cancel_response(&mut self, request_id: u64) -> bool {
        let is_found = self.long_responses.remove(request_id);
        if is_found {
            self.push_error(request_id, &CANCELED);
        }
        is_found
    }

    fn push_error(&mut self, request_id: u64, status: &Status) {
        self.send(Opcode::Error, request_id, |output| {
            push_status(output, status);
        });
    }

    pub(super) fn push_hello(
        &mut self,
        features: u64,
        frame_size_bytes_max: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        assert!(limits::FRAME_SIZE_BYTES_MIN <= frame_size_bytes_max);
        self.features = features;
        self.chunk_size_bytes = frame_size_bytes_max.min(limits::CHUNK_SIZE_BYTES);
        self.send(Opcode::HelloReply, 0, encode);
    }

    pub(super) fn push_pong(&mut self, request_id: u64) {
        self.finish_request(request_id);
        self.send(Opcode::PingReply, request_id, |output| {
            WireResponseHeader::default().encode(output)
        });
    }

    pub(super) fn request_id_last(&self) -> u64 {
        self.request_id_last
    }

    pub(super) fn has_feature(&self, feature: u64) -> bool {
        self.features & feature != 0
    }

    pub(super) fn is_going_away(&self) -> bool {
        self.going_away
    }

    /// Records that a request is in flight.
    pub(super) fn begin_request(&mut self, request_id: u64) {
        assert!(self.request_id_last < request_id);
        assert!(!self.going_away);
        self.request_id_last = request_id;
        self.in_flight += 1;
    }

    /// Registers a watch. Returns false if the connection has too many.
    pub(super) fn maybe_open_watch(&mut self, watch_id: u64, credit_bytes: i64) -> bool {
        if self.watches_max * self.shards <= self.watches.len() {
            return false;
        }
        let watch = Watch { credit_bytes, state: WatchState::Requested };
        let before = self.watches.insert(watch_id, watch);
        assert!(before.is_none());
        true
    }

    /// Adds credit to a watch and returns the new total, or `None` if the watch has ended.
    pub(super) fn add_credit(&mut self, watch_id: u64, credit_bytes: i64) -> Option<i64> {
        assert!(0 <= credit_bytes);
        let watch = self.watches.get_mut(&watch_id)?;
        let sum = watch.credit_bytes.saturating_add(credit_bytes);
        watch.credit_bytes = sum.min(limits::WATCH_CREDIT_BYTES_MAX);
        Some(watch.credit_bytes)
    }

    /// Sends a connection-level error. All later responses are discarded.
    pub(super) fn close(&mut self, status: &Status) {
        self.push_error(0, status);
        (self.closed, self.long_responses) = (true, LongResponses::default());
    }

    fn send(&mut self, opcode: Opcode, request_id: u64, encode: impl FnOnce(&mut Vec<u8>)) {
        if self.closed {
            return;
        }
        self.output.reserve(MESSAGE_SIZE_BYTES_EXPECTED);
        let start = begin_frame(&mut self.output);
        encode(&mut self.output);
        if self.is_long_response(opcode, self.output.len() - start) {
            let kvs = KvList::default();
            return self.long_responses.push((opcode, request_id), &mut self.output, start, kvs);
        }
        end_frames(&mut self.output, start, opcode, request_id, self.chunk_size_bytes);
    }

    /// Whether other messages may pass this one. Chunks stay in line, before the rest of their stream.
    #[inline]
    fn is_long_response(&self, opcode: Opcode, size_bytes: usize) -> bool {
        self.chunk_size_bytes < size_bytes
            && opcode.is_reply()
            && self.has_feature(FEATURE_FAILOVER)
    }

    fn finish_request(&mut self, request_id: u64) {
        assert!(0 < self.in_flight);
        assert!(0 < request_id && request_id <= self.request_id_last);
        self.in_flight -= 1;
    }
}

fn push_status(output: &mut Vec<u8>, status: &Status) {
    output.extend_from_slice(&(status.code as u32).to_le_bytes());
    push_text(output, &status.message);
}

/// Returns the bytes that refuse a whole connection before its handshake: an error with request
/// ID 0.
pub fn refusal(status: &Status) -> Vec<u8> {
    let mut outbox = Outbox::new(1, 0);
    outbox.close(status);
    outbox.output
}

/// Capacity reserved before a response is encoded. Most responses fit, so the buffer grows at most
/// once for them.
const MESSAGE_SIZE_BYTES_EXPECTED: usize = 128;

/// The credit that a message of events uses: the size of the packed events, without framing. Client
/// and server both use this function.
pub fn events_cost_bytes(events: &EventList) -> i64 {
    i64::try_from(events.size_bytes()).expect("memory is smaller than 2^63 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PutResponse;

    #[test]
    fn the_fast_path_for_puts_writes_the_same_bytes() {
        let [mut short, mut long] = [(); 2].map(|()| Outbox::new(9, 1));
        for (request_id, revision) in [(1, 1), (7, 1 << 40), (8, i64::MAX)] {
            short.begin_request(request_id);
            long.begin_request(request_id);
            short.respond_to_put(request_id, WireResponseHeader { revision, raft_term: 300 });
            let put = PutResponse { revision, ..PutResponse::default() };
            long.respond(request_id, 300, WireResponse::Put(&put));
        }
        assert_eq!(short.output(), long.output());
        assert!(short.is_idle() && long.is_idle());
    }
}
