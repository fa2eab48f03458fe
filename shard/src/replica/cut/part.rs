//! One shard's part in a cut, on the coordinator's member. It asks the leader to hold and to release, and
//! captures the state at the hold's *mark*, the last entry before the hold.
//!
//! Invariants:
//! - A part fails when the term changes. The entry that is applied at its mark is thus the leader's.
//! - The state is captured after the mark is applied and before the next entry is, or not at all.
//! - Every order gets one response.

use api::Reject;
use api::status::{self, Code, Status};
use engine::page::map::PageError;
use net::etcd::backup::Export;
use net::peer::{HoldMessage, PeerMessage};
use raft::EntryId;

use super::hold::Hold;
use super::{ATTEMPTS_MAX, TOO_MANY, failed};
use crate::call::{CutOrder, CutOutcome, Origin, Outcome};
use crate::ids::ConnectionId;
use crate::peers::GroupPeers;
use crate::replica::compaction::pins::{Pin, Pins};
use crate::replica::membership::Membership;
use crate::replica::read::backup::start_export;
use crate::replica::read::queue::ReadQueue;
use crate::replica::state::context::Context;
use crate::replica::state::page_waits::Need;
use crate::replica::write::throttle::Throttle;

const LEADER_CHANGED: Status = Status::fixed(Code::Aborted, "its leader has changed or was lost");
const HOLD_ENDED: Status = Status::fixed(
    Code::Aborted,
    "its leader has changed, or could not hold its writes until all shards did; a member is slow",
);
const MARK_MISSED: Status =
    Status::fixed(Code::Aborted, "this member could not read its store at the cut");
const LEADER_TOO_OLD: Status = Status::fixed(
    Code::Unimplemented,
    "its leader runs a release before 0.3.0, which takes no cuts; upgrade every member",
);

#[derive(Debug, Default)]
pub(super) struct Parts {
    parts: Vec<Part>,
    last_sequence: u64,
}

#[derive(Debug)]
struct Part {
    /// The coordinator, and the number of its attempt.
    attempt: (ConnectionId, u64),
    /// The ID of the backup to keep, or 0.
    id: u64,
    term: u64,
    leader: u64,
    /// Identifies the requests to the leader.
    sequence: u64,
    deadline_us: u64,
    /// The order that has no response yet.
    order: Option<(Origin, CutOrder)>,
    /// The order's request has gone to the leader.
    is_asking: bool,
    /// The leader may hold its writes for this part.
    is_holding: bool,
    /// The page that the order waits for.
    waiting: Option<PageError>,
    mark: Option<EntryId>,
    /// The revision at the mark, and its backup if that is wanted.
    captured: Option<(i64, Option<Export>)>,
    pin: Option<Pin>,
}

/// What the parts borrow for a step.
pub(super) struct Surroundings<'a, 'p> {
    pub reads: &'a mut ReadQueue,
    pub pins: &'a mut Pins,
    pub hold: &'a mut Hold,
    pub throttle: &'a mut Throttle,
    pub membership: &'a Membership,
    pub peers: &'a mut GroupPeers<'p>,
}

impl Parts {
    pub fn next_deadline_us(&self) -> Option<u64> {
        self.parts.iter().map(|part| part.deadline_us).min()
    }

    /// Takes an order, which the next [`Parts::run`] carries out.
    pub fn on_order(&mut self, cx: &mut Context, origin: Origin, attempt: u64, order: CutOrder) {
        let attempt = (origin.connection, attempt);
        if let CutOrder::Join { id, is_proven } = order {
            if cx.rules().is_enabled() && !is_proven {
                return cx.respond(origin, Outcome::Refused(Reject::PermissionDenied));
            } else if ATTEMPTS_MAX <= self.parts.len() {
                return cx.respond(origin, failed(TOO_MANY));
            }
            self.last_sequence += 1;
            self.parts.push(Part::new(cx, attempt, id, self.last_sequence));
        }
        let Some(part) = self.parts.iter_mut().find(|part| part.attempt == attempt) else {
            return cx.respond(origin, failed(LEADER_CHANGED));
        };
        // Only an abort overtakes another order.
        if let Some((overtaken, _)) = part.order.replace((origin, order)) {
            cx.respond(overtaken, failed(LEADER_CHANGED));
        }
        part.is_asking = false;
    }

    pub fn on_leader_response(
        &mut self,
        cx: &mut Context,
        asked: (u64, u64),
        mark: Option<EntryId>,
    ) {
        let is_awaited = |part: &&mut Part| part.is_asking && (part.leader, part.sequence) == asked;
        if let Some(part) = self.parts.iter_mut().find(is_awaited) {
            part.on_leader_response(cx, mark);
        }
    }

    /// Captures the state for the parts whose mark is the last applied entry.
    #[cold]
    #[inline(never)]
    pub fn capture(&mut self, cx: &Context, reads: &ReadQueue, pins: &mut Pins) {
        self.parts.iter_mut().for_each(|part| part.capture(cx, reads, pins));
    }

    pub fn run(&mut self, cx: &mut Context, around: &mut Surroundings<'_, '_>) {
        self.parts.retain_mut(|part| {
            let result = part.advance(cx, around);
            let is_over = !matches!(result, Ok(false));
            if is_over && part.is_holding {
                let _ = part.ask(cx, around, part.release());
            }
            if let Err(status) = result {
                part.respond(cx, failed(status));
            }
            !is_over
        });
    }
}

impl Part {
    fn new(cx: &Context, attempt: (ConnectionId, u64), id: u64, sequence: u64) -> Part {
        Part {
            attempt,
            id,
            term: cx.term(),
            leader: cx.leader().unwrap_or(0),
            sequence,
            deadline_us: cx.request_deadline_us(),
            order: None,
            is_asking: false,
            is_holding: false,
            waiting: None,
            mark: None,
            captured: None,
            pin: None,
        }
    }

    fn respond(&mut self, cx: &mut Context, outcome: Outcome) {
        if let Some((origin, _)) = self.order.take() {
            cx.respond(origin, outcome);
        }
    }

    /// Works on the order. Returns whether the part is complete.
    fn advance(
        &mut self,
        cx: &mut Context,
        around: &mut Surroundings<'_, '_>,
    ) -> Result<bool, Status> {
        let is_reached = cx.is_leader() || around.peers.is_open(self.leader);
        if (cx.term(), cx.leader()) != (self.term, Some(self.leader)) || !is_reached {
            return Err(LEADER_CHANGED);
        } else if self.deadline_us <= cx.step.now_us() {
            return Err(status::TIMEOUT);
        } else if !cx.store.is_open() {
            return Err(MARK_MISSED);
        }
        let Some((_, order)) = self.order.filter(|_| !self.is_asking) else { return Ok(false) };
        let request = match order {
            CutOrder::Join { .. } => return self.join(cx, around).map(|()| false),
            CutOrder::Hold => HoldMessage::Begin { sequence: self.sequence },
            CutOrder::Release => self.release(),
            CutOrder::Collect => return self.collect(cx, around),
            CutOrder::Abort => return Err(status::CANCELED),
        };
        (self.is_asking, self.is_holding) = (true, order == CutOrder::Hold);
        if let Some(HoldMessage::Response { mark, .. }) = self.ask(cx, around, request)? {
            self.on_leader_response(cx, mark);
        }
        Ok(false)
    }

    fn join(&mut self, cx: &mut Context, around: &mut Surroundings<'_, '_>) -> Result<(), Status> {
        if !cx.is_leader()
            && !around.membership.versions.supports(self.leader, HoldMessage::CLUSTER_VERSION_MIN)
        {
            return Err(LEADER_TOO_OLD);
        }
        if self.id != 0 {
            let now_us = cx.step.now_us();
            if self.waiting.is_some_and(|it| cx.page_waits.end_us(it.page.0, now_us).is_some()) {
                return Ok(());
            }
            // The capture reads the leases, and cannot wait for their pages.
            if let Err(error) = cx.engine.store().pager().without_blocking(|| cx.engine.leases()) {
                cx.page_waits.begin(error.page.0, now_us);
                self.waiting = Some(error);
                return if cx.await_page(&error, Need::Read) { Ok(()) } else { Err(MARK_MISSED) };
            }
            // The leader must have a pin before it lets a write follow the mark.
            self.pin = Some(pin_newest(cx, around.pins));
        }
        self.respond(cx, Outcome::Done);
        Ok(())
    }

    fn release(&self) -> HoldMessage {
        HoldMessage::End { sequence: self.sequence, mark: self.mark.unwrap_or_default() }
    }

    /// Sends a request to the leader. If that is this member, returns the response.
    fn ask(
        &self,
        cx: &Context,
        around: &mut Surroundings<'_, '_>,
        request: HoldMessage,
    ) -> Result<Option<HoldMessage>, Status> {
        if self.leader == cx.config.member_id {
            return Ok(Some(around.hold.serve(cx, around.throttle, self.leader, request)));
        }
        // The leader may have restarted with another release.
        let is_sent =
            around.membership.versions.supports(self.leader, HoldMessage::CLUSTER_VERSION_MIN)
                && around.peers.send(self.leader, &PeerMessage::Hold(request)).is_ok();
        if is_sent { Ok(None) } else { Err(LEADER_CHANGED) }
    }

    fn on_leader_response(&mut self, cx: &mut Context, mark: Option<EntryId>) {
        self.is_asking = false;
        self.mark = mark.filter(|mark| mark.term.0 == self.term);
        self.respond(cx, if self.mark.is_some() { Outcome::Done } else { failed(HOLD_ENDED) });
    }

    fn capture(&mut self, cx: &Context, reads: &ReadQueue, pins: &mut Pins) {
        let is_at_mark = self.mark.is_some_and(|mark| mark.index.0 == cx.engine.applied_index());
        if !is_at_mark || self.captured.is_some() || cx.engine.is_applying() {
            return;
        }
        let start = || start_export(&cx.config, &cx.engine, reads.backup_count());
        let export = (self.id != 0).then(|| cx.engine.store().pager().without_blocking(start));
        if let Ok(export) = export.transpose() {
            self.pin = export.as_ref().map(|_| pin_newest(cx, pins));
            self.captured = Some((cx.engine.revision(), export));
        }
    }

    fn collect(
        &mut self,
        cx: &mut Context,
        around: &mut Surroundings<'_, '_>,
    ) -> Result<bool, Status> {
        if cx.engine.applied_index() < self.mark.ok_or(HOLD_ENDED)?.index.0 {
            return Ok(false);
        }
        self.capture(cx, around.reads, around.pins);
        let (revision, export) = self.captured.take().ok_or(MARK_MISSED)?;
        if let Some(backup) = export.zip(self.pin.take())
            && !around.reads.kept.add(self.id, backup, cx.step.now_us())
        {
            return Err(TOO_MANY);
        }
        self.respond(cx, Outcome::Cut(Box::new(CutOutcome::Revision(revision))));
        Ok(true)
    }
}

fn pin_newest(cx: &Context, pins: &mut Pins) -> Pin {
    pins.add(cx.engine.revision(), cx.engine.in_use_size_bytes(), cx.step.now_us())
}
