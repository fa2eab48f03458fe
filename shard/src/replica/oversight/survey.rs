//! Runs *surveys*: every member proves that it is current in each of its groups, and sends its summary
//! to the member that asked. The summary has the findings of a new checkup, if that ends in time.
//!
//! Invariants:
//! - A survey holds only proofs that began after it, so a member that has stopped, is frozen or is cut
//!   off never counts as current.
//! - A survey ends at its deadline with what it has.

use std::collections::BTreeMap;

use net::etcd::proto::corestonepb::member_summary::Presence;
use net::etcd::proto::corestonepb::{GroupSummary, MemberResources, MemberSummary, StoreResources};
use net::etcd::{decode, encode};
use net::peer::PeerMessage;

use crate::call::{MemberChange, Origin, Unavailable};
use crate::checkup::Checkups;
use crate::ids::ConnectionId;
use crate::lone_member::FREE_SHARE_MAX;
use crate::memory::Pool;
use crate::peers::GroupPeers;
use crate::replica::state::cancel::Canceled;
use crate::replica::state::context::Context;

/// How long a member waits for its groups' reads, and for its checkup.
const READS_WAIT_US: u64 = 1_500_000;
/// How long it waits for the other members. This is well within the usual timeout of clients.
const PEERS_WAIT_US: u64 = 2_500_000;
/// The most surveys of clients at a time. Other members have as many places again.
const SURVEYS_MAX: usize = 16;

/// The client or member that requested a survey.
#[derive(Debug)]
pub(super) enum Requester {
    /// A client, for all members' summaries or for a change that they must allow.
    Client(Origin, Option<MemberChange>),
    /// This leader, which has at most one such survey, for the promotion of a joining member.
    Promotion,
    /// Another member, for this member's summary.
    Peer(ConnectionId, u64),
}

#[derive(Debug)]
struct Survey {
    requester: Requester,
    round: u64,
    began_us: u64,
    /// The checkup that it waits for, once it has asked for one.
    checkup: Option<u64>,
    own: Option<Vec<GroupSummary>>,
    /// The members that were asked. `None` stands for a response that is awaited.
    others: BTreeMap<u64, Option<MemberSummary>>,
}

/// The surveys in progress, oldest first.
#[derive(Debug, Default)]
pub(super) struct Surveys(Vec<Survey>);

impl Surveys {
    pub fn begin(&mut self, cx: &mut Context, requester: Requester) {
        match requester {
            Requester::Client(origin, _) if SURVEYS_MAX <= self.0.len() => {
                cx.fail(origin, Unavailable::TooManyRequests);
            }
            Requester::Peer(..) if 2 * SURVEYS_MAX <= self.0.len() => {}
            requester => {
                let (round, began_us) = (cx.summary.begin_round(), cx.step.now_us());
                self.0.push(Survey {
                    requester,
                    round,
                    began_us,
                    checkup: None,
                    own: None,
                    others: BTreeMap::new(),
                });
            }
        }
    }

    /// Drops the membership changes whose clients have left.
    pub fn withdraw(&mut self, cx: &mut Context, gone: &Canceled) {
        self.0.retain(|survey| match survey.requester {
            Requester::Client(origin, Some(_)) if gone.has(origin) => {
                cx.fail(origin, Unavailable::Canceled);
                false
            }
            _ => true,
        });
    }

    /// The round in which the groups must be current. Without a survey, that is the start.
    pub fn round(&self) -> u64 {
        self.0.last().map_or(0, |survey| survey.round)
    }

    pub fn next_deadline_us(&self) -> Option<u64> {
        let wait_us = |it: &Survey| if it.own.is_none() { READS_WAIT_US } else { PEERS_WAIT_US };
        self.0.iter().map(|survey| survey.began_us + wait_us(survey)).min()
    }

    /// A response that cannot be decoded counts as none.
    pub fn on_response(&mut self, member: u64, round: u64, summary: &[u8]) {
        let survey = self.0.iter_mut().find(|survey| survey.round == round);
        if let Some(awaited @ None) = survey.and_then(|survey| survey.others.get_mut(&member)) {
            *awaited = Some(decode::decode_message(summary).unwrap_or_default());
        }
    }

    /// Responds to the other members, and returns the other surveys that have ended.
    pub fn run(
        &mut self,
        cx: &mut Context,
        checkups: &mut Checkups,
        peers: &mut GroupPeers<'_>,
    ) -> Vec<(Requester, Vec<MemberSummary>)> {
        if !self.0.is_empty() {
            cx.summary.add_created(&cx.config, cx.engine.keyspaces());
        }
        let ended: Vec<_> =
            self.0.extract_if(.., |survey| survey.advance(cx, checkups, peers)).collect();
        let finish = |Survey { requester, own, mut others, .. }| {
            let own = own_summary(cx, own.expect("a survey ends after this member's part"));
            let findings = checkups.findings().to_vec();
            let own = MemberSummary { resources: Some(resources(cx)), findings, ..own };
            match requester {
                Requester::Peer(connection, sequence) => {
                    let summary = encode::message_bytes(&own).into();
                    let message = PeerMessage::Summary { sequence, summary };
                    // The member that asked has a deadline.
                    let _ = peers.send_on(connection, &message);
                    None
                }
                Requester::Client(..) | Requester::Promotion => {
                    let listed = cx.members.list().iter().filter(|it| it.id != cx.config.member_id);
                    let others = listed.map(|member| MemberSummary {
                        id: member.id,
                        name: member.name.clone(),
                        is_learner: member.is_learner,
                        is_joining: cx.members.joining_ids().contains(&member.id),
                        ..others.remove(&member.id).flatten().unwrap_or_default()
                    });
                    Some((requester, std::iter::once(own).chain(others).collect()))
                }
            }
        };
        ended.into_iter().filter_map(finish).collect()
    }
}

impl Survey {
    /// Returns whether the survey has ended.
    fn advance(
        &mut self,
        cx: &Context,
        checkups: &mut Checkups,
        peers: &mut GroupPeers<'_>,
    ) -> bool {
        if !matches!(self.requester, Requester::Peer(..)) {
            let request = PeerMessage::SummaryRequest { sequence: self.round };
            for member in cx.members.reach.working().filter(|id| cx.members.contains(*id)) {
                self.others.entry(member).or_insert_with(|| {
                    peers.send(member, &request).is_err().then(MemberSummary::default)
                });
            }
        }
        let age_us = cx.step.now_us() - self.began_us;
        let checkup = *self.checkup.get_or_insert_with(|| checkups.demand());
        let is_complete = cx.summary.is_complete(self.round) && checkups.is_done(checkup);
        if self.own.is_none() && (READS_WAIT_US <= age_us || is_complete) {
            self.own = Some(cx.summary.groups_in(self.round).collect());
        }
        self.own.is_some() && (PEERS_WAIT_US <= age_us || self.others.values().all(Option::is_some))
    }
}

pub(super) fn resources(cx: &Context) -> MemberResources {
    let (member, records) = (&cx.memory.shared.member, cx.memory.budget(Pool::Records));
    let reserve_growth_bytes =
        cx.lone().missing_reserve_bytes().min(member.pages_free_bytes() / FREE_SHARE_MAX);
    let stores = StoreResources {
        // A small reserve grows with the store.
        free_bytes: member.pages_free_bytes().saturating_sub(reserve_growth_bytes),
        quota_bytes: cx.config.storage.quota_bytes().unwrap_or(0),
        records_limit_bytes: records.pool_size().limit_bytes as u64,
        records_used_bytes: records.pool_used_bytes() as u64,
    };
    MemberResources { stores: Some(stores), ..member.plan().into() }
}

pub(super) fn own_summary(cx: &Context, groups: Vec<GroupSummary>) -> MemberSummary {
    let (config, members) = (&cx.config, &cx.members);
    MemberSummary {
        id: config.member_id,
        name: config.name.clone(),
        is_learner: members.is_learner(),
        is_joining: members.joining_ids().contains(&config.member_id),
        unlisted_peer_urls: cx.unlisted_peer_urls().to_vec(),
        presence: Presence::Reported.into(),
        groups,
        resources: None,
        findings: Vec::new(),
        unreached: members
            .list()
            .iter()
            .map(|it| it.id)
            .filter(|id| !members.reach.works(*id))
            .collect(),
    }
}
