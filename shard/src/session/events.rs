//! Encodes the events and notices of watches for their connections, a bounded amount in each step. The
//! rest waits here, and the responses of other calls pass it.
//!
//! Invariants:
//! - All messages for a stream that has watches keep their order.
//! - A batch keeps its charge while it waits. At most [`WAITING_MAX`] messages outlast a step.

use super::connection::Codec;
use super::grpc::shared_events::SharedEvents;
use super::{Context, SessionLayer};
use crate::call::{Message, Origin, WatchBatch, WatchDelivery, WatchNotice, WatchNoticeKind};
use crate::effect::Effects;
use crate::metrics::Scalar;
use crate::turns::Turns;

/// The most that a step encodes, in the cost of one small delivery over gRPC. That is more than a
/// replica delivers in a step, so events wait only if they need JSON or come from several steps.
const STEP_COST_MAX: usize = 8 << 10;
const CONNECTION_COST: usize = 3;
const NOTICE_COST: usize = 3;
const COPIED_PER_COST_BYTES: usize = 512;
/// Converting an event or a notice to JSON.
const JSON_COST: usize = 24;
const JSON_PER_COST_BYTES: usize = 128;
/// Further messages are encoded whatever the step has cost. An uncharged one holds up to 4 KiB.
const WAITING_MAX: usize = 4 << 10;

/// The messages for watch streams that have not been encoded.
#[derive(Default)]
pub(super) struct EventQueue {
    /// A batch that a step has left unfinished.
    begun: Option<(Box<WatchBatch>, Progress)>,
    waiting: Turns<Message>,
    /// Of this step.
    cost: usize,
    encoded_bytes: usize,
}

/// How far a batch has been encoded.
#[derive(Default)]
struct Progress {
    deliveries: usize,
    shared: SharedEvents,
}

impl EventQueue {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.begun.is_none() && self.waiting.is_empty()
    }

    /// Returns the size of the events that the step has encoded.
    #[inline]
    pub fn end_step(&mut self) -> usize {
        self.cost = 0;
        std::mem::take(&mut self.encoded_bytes)
    }

    fn is_step_full(&self) -> bool {
        STEP_COST_MAX <= self.cost
    }
}

impl SessionLayer {
    /// Encodes a [`Message::Events`] or a [`Message::Watch`], or takes it for a later step.
    #[inline(never)]
    pub(super) fn on_watch_message(&mut self, message: &mut Message) {
        let origin = match message {
            Message::Events(batch) => batch.deliveries.first().map(|delivery| delivery.origin),
            Message::Watch(notice) => Some(notice.origin),
            _ => unreachable!("the caller has matched the message"),
        };
        match origin {
            Some(_) if self.events.is_empty() && !self.events.is_step_full() => {
                self.encode_message(message)
            }
            Some(origin) => self.enqueue(origin, message),
            None => {}
        }
    }

    /// Takes a response that must not pass the events that wait, and returns whether it did.
    #[cold]
    pub(super) fn holds_back(&mut self, origin: Origin, response: &mut Message) -> bool {
        let session = self.sessions.get(&origin.connection);
        let may_watch = session.is_some_and(|session| session.codec.may_watch(origin.stream));
        if may_watch {
            self.enqueue(origin, response);
        }
        may_watch
    }

    fn enqueue(&mut self, origin: Origin, message: &mut Message) {
        let keyspace = self.context.directory.turn_of(origin.group);
        self.events.waiting.push(keyspace, std::mem::replace(message, Message::Stopped));
    }

    /// Encodes what has waited, and requests a step for the rest.
    #[inline(never)]
    pub(super) fn encode_waiting(&mut self, fx: &mut Effects) {
        while !self.events.is_step_full() || WAITING_MAX < self.events.waiting.len() {
            self.events.cost = self.events.cost.min(STEP_COST_MAX - 1);
            if let Some((batch, mut progress)) = self.events.begun.take() {
                if !self.encode_batch(&batch, &mut progress) {
                    self.events.begun = Some((batch, progress));
                }
            } else if let Some(mut message) = self.events.waiting.pop() {
                self.encode_message(&mut message);
            } else {
                break;
            }
        }
        if !self.events.is_empty() {
            fx.step_again();
        }
    }

    fn encode_message(&mut self, message: &mut Message) {
        match message {
            Message::Events(batch) => {
                let mut progress = Progress::default();
                if !self.encode_batch(batch, &mut progress) {
                    self.events.begun = Some((std::mem::take(batch), progress));
                }
            }
            Message::Watch(notice) => self.on_notice(notice),
            Message::Response(response) => {
                self.events.cost += JSON_COST;
                self.on_response(response);
            }
            Message::Put(response) => self.on_put(response),
            _ => unreachable!("no other message waits"),
        }
    }

    /// Encodes deliveries until the step is full. Returns whether none is left.
    fn encode_batch(&mut self, batch: &WatchBatch, progress: &mut Progress) -> bool {
        let SessionLayer { context, sessions, events, senders, .. } = self;
        context.raft_term = batch.raft_term;
        while let rest @ [first, ..] = &batch.deliveries[progress.deliveries..] {
            if events.is_step_full() {
                return false;
            }
            let connection = first.origin.connection;
            let Some(session) = sessions.get_mut(&connection) else {
                progress.deliveries += 1;
                continue;
            };
            let before = batch.deliveries[..progress.deliveries].last();
            let deliveries = events.pay_for(rest, before, session.codec.uses_json(), context);
            progress.deliveries += deliveries.len();
            let shared = &mut progress.shared;
            match &mut session.codec {
                Codec::Grpc(grpc) => {
                    for of_stream in deliveries.chunk_by(|a, b| a.origin.stream == b.origin.stream)
                    {
                        grpc.on_events(batch, of_stream, shared, context);
                    }
                }
                Codec::Binary(binary) => binary.on_events(batch, deliveries, shared, context),
                Codec::Http(http) => {
                    for delivery in deliveries {
                        http.on_events(batch, delivery, shared, context);
                    }
                }
                Codec::Unknown(_) | Codec::Refused(_) => {
                    unreachable!("a session without a protocol has no watches")
                }
            }
            let (converted, converted_bytes) = shared.take_converted();
            events.cost += converted * JSON_COST + converted_bytes / JSON_PER_COST_BYTES;
            // Charge before the batch releases its own charge, because another core may take the
            // freed budget at once.
            session.charge_output();
            senders.on_events(connection, session);
        }
        true
    }

    fn on_notice(&mut self, notice: &WatchNotice) {
        let connection = notice.origin.connection;
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        self.events.cost += if session.codec.uses_json() { JSON_COST } else { NOTICE_COST };
        if notice.kind == WatchNoticeKind::Created {
            session.meter.on_proven(notice.origin.group, &self.context.memory);
        }
        match &mut session.codec {
            Codec::Grpc(grpc) => grpc.on_notice(notice, &mut self.context),
            Codec::Binary(binary) => binary.on_notice(notice, &mut self.context),
            Codec::Http(http) => http.on_notice(notice, &mut self.context),
            Codec::Unknown(_) | Codec::Refused(_) => {
                unreachable!("a session without a protocol has no watches")
            }
        }
        match notice.kind {
            WatchNoticeKind::Progress => self.senders.on_events(connection, session),
            _ => session.on_responded(connection, &mut self.touched),
        }
    }
}

impl EventQueue {
    /// Counts the first of `rest`, and those after it that are for the same connection and fit in the
    /// step. `before` is the delivery that precedes them. The cost of JSON is known only afterwards, so
    /// a connection that `uses_json` gets one at a time.
    #[inline]
    fn pay_for<'a>(
        &mut self,
        rest: &'a [WatchDelivery],
        before: Option<&WatchDelivery>,
        uses_json: bool,
        context: &mut Context,
    ) -> &'a [WatchDelivery] {
        let (mut count, mut events, mut size_bytes) = (0, 0, 0);
        let mut encoded = before.map(|delivery| delivery.slots_start);
        self.cost += CONNECTION_COST;
        for delivery in
            rest.iter().take_while(|it| it.origin.connection == rest[0].origin.connection)
        {
            if encoded.replace(delivery.slots_start) != Some(delivery.slots_start) {
                self.cost += delivery.slots_count as usize;
            }
            self.cost += 1 + delivery.size_bytes / COPIED_PER_COST_BYTES;
            count += 1;
            events += u64::from(delivery.slots_count);
            size_bytes += delivery.size_bytes;
            if uses_json || self.is_step_full() {
                break;
            }
        }
        self.encoded_bytes += size_bytes;
        context.metrics.add(Scalar::Events, events);
        &rest[..count]
    }
}
