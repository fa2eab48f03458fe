//! Connects the replicas with the member's summary (`crate::summary`). Every replica reports its state
//! (`state.rs`). The default keyspace's also serves the calls that concern all groups: surveys
//! (`survey.rs`), the membership changes that need one (`changes.rs`), the changes of authentication that
//! reach other groups (`protection.rs`), disarming any group's alarm, and the operator's other calls about one
//! group (`operator.rs`). It promotes joining members too (`joining.rs`).
//!
//! Invariants:
//! - Every call that waits here has a deadline, and their number is bounded.
//! - A member with only the default keyspace changes its membership without a survey, as etcd does.
//!
//! Source: docs/design/keyspaces.md.

mod changes;
mod joining;
mod operator;
mod protection;
mod state;
mod survey;

use std::collections::BTreeMap;

use api::{AlarmAction, AlarmType, Command, Reject, Response};
use engine::auth::ROOT;
use joining::Joining;
use net::etcd::proto::corestonepb::{DisarmRequest, GroupSummary, SummaryResponse};
use survey::{Requester, Surveys};

use super::Replica;
use super::access::is_root;
use super::state::cancel::Canceled;
use super::state::context::{Context, Stage};
use super::state::identity::Identity;
use super::write::propose::encoded;
use crate::call::{
    Call, CallResponse, Claim, KeyspaceCall, KeyspaceResponse, Message, Origin, Outcome,
    ProposalClass, Unavailable,
};
use crate::catalog::Catalog;
use crate::checkup::{Checkups, Peer, Report, Request};
use crate::effect::Effects;
use crate::ids::{ConnectionId, CoreId};
use crate::keyspace::DEFAULT_GROUP;
use crate::metrics::refusals::Refusals;
use crate::metrics::states::StateGauge;
use crate::peers::GroupPeers;
use crate::start_wait::StartWait;
use crate::summary::Address;

/// The most calls that are passed on to other groups at a time.
const PASSED_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Oversight {
    /// What this replica last reported of itself.
    reported: GroupSummary,
    /// What it last reported that its start waits for.
    start_wait: Option<StartWait>,
    surveys: Surveys,
    checkups: Checkups,
    joining: Joining,
    /// The callers of the promotions that other groups have yet to follow, with deadlines, by member.
    promotions: BTreeMap<u64, (Origin, u64)>,
    /// The responses that wait until the other groups have followed a change of authentication, with deadlines.
    unfollowed: Vec<(Origin, Outcome, u64)>,
    /// The callers of the calls that were passed on, with their deadlines, by the call's number.
    passed: BTreeMap<u64, (Origin, u64)>,
    passed_count: u64,
    /// When there may be work next. The default keyspace's ticks are frequent enough to notice.
    next_us: u64,
}

/// Makes a call to a group of this member. A read has the group's ID as its `number`.
fn call_to(own: Origin, (core, group): Address, number: u64, call: Call) -> (CoreId, Message) {
    let origin = Origin { group, stream: number, ..own };
    (core, Message::Call(origin, Call::Claimed(Claim::Member, Box::new(call))))
}

/// The other members, as a checkup needs them.
fn others(cx: &Context) -> impl Iterator<Item = Peer> {
    cx.members.list().iter().filter(|it| it.id != cx.config.member_id).map(|it| Peer {
        id: it.id,
        name: it.name.clone(),
        urls: it.peer_urls.clone(),
        is_reached: cx.members.reach.works(it.id),
    })
}

fn respond_with_summary(cx: &mut Context, origin: Origin, summary: SummaryResponse) {
    cx.respond(origin, Outcome::Keyspace(KeyspaceResponse::Summary(summary)));
}

impl Replica {
    fn wake_oversight(&mut self) {
        self.oversight.next_us = 0;
        self.cx.step.run_again();
    }

    pub(super) fn withdraw_changes(&mut self, gone: &Canceled) {
        self.oversight.surveys.withdraw(&mut self.cx, gone);
    }

    /// A catalog has been published.
    pub fn on_catalog(&mut self, catalog: &Catalog) {
        self.cx.summary.on_catalog(&self.cx.config, catalog);
        self.adopt_policy_of(catalog);
        self.oversight.next_us = 0;
    }

    /// A group of this member has begun to count its refusals.
    pub fn on_refusals(&mut self, group: u64, refusals: Refusals) {
        self.cx.summary.on_refusals(group, refusals);
    }

    /// The state of another group of this member has changed.
    pub fn on_group_state(&mut self, state: GroupSummary) {
        self.cx.summary.on_state(state, self.cx.step.now_us());
        self.wake_oversight();
    }

    #[inline]
    pub fn take_state_gauges(&mut self) -> Option<Vec<StateGauge>> {
        self.cx.summary.take_gauges()
    }

    pub fn on_checkup(&mut self, report: Report, now_us: u64) {
        self.oversight.checkups.on_report(report, now_us);
        self.wake_oversight();
    }

    #[inline]
    pub fn take_checkup_request(&mut self) -> Option<Request> {
        self.oversight.checkups.take_request()
    }

    /// Responds with this member's summary. Only root is shown the other keyspaces.
    pub(super) fn serve_summary(&mut self, origin: Origin, identity: &Identity) {
        let cx = &mut self.cx;
        cx.summary.add_created(&cx.config, cx.engine.keyspaces());
        let omitted = if is_root(cx, identity) { 0 } else { cx.summary.others_count() };
        let groups = cx.summary.groups_in(0).take(1 + cx.summary.others_count() - omitted);
        let mut own = survey::own_summary(cx, groups.collect());
        if is_root(cx, identity) {
            own.resources = Some(survey::resources(cx));
        }
        let members = vec![own];
        respond_with_summary(
            cx,
            origin,
            SummaryResponse { members, omitted_groups: omitted as u32 },
        );
    }

    pub(super) fn serve_survey(&mut self, origin: Origin) {
        self.oversight.surveys.begin(&mut self.cx, Requester::Client(origin, None));
        self.wake_oversight();
    }

    pub(super) fn on_summary_request(&mut self, connection: ConnectionId, sequence: u64) {
        if !self.cx.config.follows_default() {
            self.oversight.surveys.begin(&mut self.cx, Requester::Peer(connection, sequence));
            self.wake_oversight();
        }
    }

    pub(super) fn on_peer_summary(&mut self, member: u64, sequence: u64, summary: &[u8]) {
        self.oversight.surveys.on_response(member, sequence, summary);
        self.wake_oversight();
    }

    /// Clears an alarm for the default keyspace's root, who needs no account in the alarm's group.
    /// The default keyspace passes the client's call to that group, which proposes the entry.
    pub(super) fn disarm(&mut self, origin: Origin, request: DisarmRequest) {
        let cx = &mut self.cx;
        if origin.replica_slot().is_some() {
            let raised = request.alarm.unwrap_or_default();
            let alarm = if raised.is_corrupt { AlarmType::Corrupt } else { AlarmType::NoSpace };
            let (action, member_id) = (AlarmAction::Deactivate, raised.member_id);
            let command = encoded(&Command::Alarm { action, member_id, alarm });
            let root = Identity::User(ROOT.into(), cx.rules().revision());
            return self.writes.submit(cx, origin, command, ProposalClass::Other, &root);
        }
        self.pass_to_group(origin, request.group, KeyspaceCall::Disarm(request));
    }

    /// Passes an authorized call to a group of this member, whose response then goes to `origin`.
    fn pass_to_group(&mut self, origin: Origin, group: u64, call: KeyspaceCall) {
        let (cx, oversight) = (&mut self.cx, &mut self.oversight);
        let Some(address) = cx.summary.address_of(group) else {
            return cx.respond(origin, Outcome::Refused(Reject::KeyspaceNotFound));
        };
        if PASSED_MAX <= oversight.passed.len() {
            return cx.fail(origin, Unavailable::TooManyRequests);
        }
        // Reads use group IDs as their numbers. These numbers lie between the default keyspace's ID and
        // all others, so a response is never mistaken.
        oversight.passed_count += 1;
        let number = DEFAULT_GROUP + oversight.passed_count;
        oversight.passed.insert(number, (origin, cx.request_deadline_us()));
        let call = Call::Keyspace(call);
        let (core, message) = call_to(Origin::of_replica(&cx.config, 0), address, number, call);
        cx.step.send(core, message);
        self.wake_oversight();
    }

    /// A group of this member has responded to a read, or to a call that was passed on.
    pub(super) fn on_group_response(
        &mut self,
        CallResponse { origin, outcome, .. }: &CallResponse,
    ) {
        if let Some((caller, _)) = self.oversight.passed.remove(&origin.stream) {
            let outcome = match *outcome {
                Outcome::Failed(why) => Outcome::Failed(why),
                Outcome::Refused(reject) | Outcome::Applied(Response::Rejected { reject, .. }) => {
                    Outcome::Refused(reject)
                }
                Outcome::Keyspace(ref response) => Outcome::Keyspace(response.clone()),
                _ => Outcome::Keyspace(KeyspaceResponse::Done),
            };
            return self.cx.respond(caller, outcome);
        }
        let has_succeeded = matches!(outcome, Outcome::Health(report)
            if report.read_failure.is_none() && report.disk_stall.is_none() && report.unfitness.is_none());
        self.cx.summary.on_read(origin.stream, has_succeeded, self.cx.step.now_us());
        self.wake_oversight();
    }

    #[inline]
    pub(super) fn run_oversight(&mut self, peers: &mut GroupPeers<'_>, fx: &mut Effects) {
        if self.oversight.next_us <= self.cx.step.now_us() {
            self.oversee(peers, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn oversee(&mut self, peers: &mut GroupPeers<'_>, fx: &mut Effects) {
        let next_promotion_us = self.look_for_promotion();
        let Oversight { surveys, checkups, .. } = &mut self.oversight;
        for (requester, members) in surveys.run(&mut self.cx, checkups, peers) {
            match requester {
                Requester::Client(origin, Some(change)) => {
                    self.on_change_surveyed(origin, &change, &members, fx)
                }
                Requester::Client(origin, None) => {
                    let summary = SummaryResponse { members, omitted_groups: 0 };
                    respond_with_summary(&mut self.cx, origin, summary);
                }
                Requester::Promotion => self.on_promotion_surveyed(&members),
                Requester::Peer(..) => unreachable!("the survey has responded to it"),
            }
        }
        self.release_promotions();
        self.release_followed();
        let (cx, Oversight { surveys, checkups, promotions, unfollowed, passed, next_us, .. }) =
            (&mut self.cx, &mut self.oversight);
        while let Some(oldest) = passed.first_entry().filter(|it| it.get().1 <= cx.step.now_us()) {
            cx.fail(oldest.remove().0, Unavailable::TimedOut);
        }
        let deadlines = promotions.values().chain(passed.values()).map(|(_, at_us)| *at_us);
        let deadlines = deadlines.chain(unfollowed.first().map(|(.., at_us)| *at_us));
        *next_us = deadlines.chain(surveys.next_deadline_us()).fold(next_promotion_us, u64::min);
        if cx.stage() != Stage::Stopping {
            let now_us = cx.step.now_us();
            let own = Origin::of_replica(&cx.config, 0);
            let read = |group, address| {
                let call = Call::Health { serializable: false, skip_read_on: None };
                let (core, message) = call_to(own, address, group, call);
                cx.step.send(core, message);
            };
            *next_us = cx.summary.start_reads(surveys.round(), now_us, read).min(*next_us);
            *next_us = checkups.run(now_us, others(cx)).min(*next_us);
        }
    }
}
