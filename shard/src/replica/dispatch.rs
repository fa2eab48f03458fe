//! Routes each input of a replica to the component that handles it.
//!
//! The inputs are client calls, messages from peers, the results of background work on passwords
//! and tokens, and messages from this member's other keyspaces. (A cluster can hold several
//! independent stores, called keyspaces, each with its own Raft group.)
//!
//! Invariants:
//! - A call is authenticated before it is routed.
//! - This module checks the permissions of every call that is neither a read nor a write. Reads are
//!   checked when they execute, and writes when they are applied.
//! - The matches over [`Call`] and [`PeerMessage`] are exhaustive, so a new variant does not
//!   compile until it is routed.

use api::keyspace::GroupKey;
use api::{ClusterVersion, Reject};
use net::peer::{PeerMessage, Renewal};
use raft::{Body, CommitNoticeMode, Message, ReplicaId};

use super::access::authorize;
use super::auth::Admission;
use super::auth::isolation::without_cluster_hash;
use super::membership::keyspaces;
use super::read::maintenance;
use super::state::identity::Identity;
use super::write::add_gate::PeerProposal;
use super::write::forward::call_of;
use super::{Replica, insight, messages, repair, standby};
use crate::call::{
    AdminRead, Call, CallResponse, Claim, InsightCall, KeyspaceCall, Need, Origin, Outcome,
    REMOTE_CORE, Unavailable, WatchNoticeKind,
};
use crate::catalog::Catalog;
use crate::config::Config;
use crate::effect::Effects;
use crate::ids::{ConnectionId, CoreId};
use crate::input::{PasswordOutcome, TokenOutcome};
use crate::peers::{GroupPeers, PeerEvent};
use crate::publisher::Publisher;

impl Replica {
    /// Handles a call. An anonymous write, the most frequent one, skips the general path.
    #[inline]
    pub fn on_call(&mut self, origin: Origin, call: Call) {
        let is_path_clear = !self.membership.removal.is_removed()
            && !self.auth.may_hold_calls()
            && !self.limiter.is_active
            && self.cx.store.outage().is_none();
        match call {
            Call::Propose { command, class } if is_path_clear => {
                self.writes.submit(&mut self.cx, origin, command, class, &Identity::Anonymous);
            }
            call => self.on_other_call(origin, call),
        }
    }

    #[inline(never)]
    fn on_other_call(&mut self, origin: Origin, call: Call) {
        let (claim, call) = call.split_claim();
        // The peers of a removed member may still need its vote, but its data is out of date.
        if self.membership.removal.has_stopped_serving(self.cx.step.now_us()) {
            if call.has_response() {
                return self.reads.fail(&mut self.cx, origin, &call, Unavailable::Stopped);
            }
            if let Call::WatchCreate(_) = call {
                return self.watches.refuse(&mut self.cx, origin, WatchNoticeKind::RefusedStopped);
            }
        }
        // A lock or an election may wait for longer than its token lives.
        if matches!(claim, Claim::Token(_) | Claim::LoggedIn(_))
            && matches!(call, Call::Range(_) | Call::WatchCreate(_))
            && let Some(admitted) = self.watches.recipe_identity(origin)
        {
            let admission = match self.cx.grants.current(self.cx.rules(), admitted) {
                Ok(identity) => Admission::Admitted(call, identity),
                Err(reject) => Admission::Refused(call, reject),
            };
            return self.on_admission(origin, admission);
        }
        let admission = self.auth.admit(&mut self.cx, &self.reads, origin, claim, call);
        self.on_admission(origin, admission);
    }

    /// Starts password and token jobs, and resumes the calls that waited for a token.
    pub(super) fn run_auth(&mut self, fx: &mut Effects) {
        self.cx.repair.release_rules(&self.cx.store);
        self.auth.inheritor.run(&mut self.cx, &mut self.writes.proposals, fx);
        if !self.auth.is_idle() {
            self.resume_held_calls(fx);
        }
    }

    #[inline(never)]
    fn resume_held_calls(&mut self, fx: &mut Effects) {
        self.auth.start_jobs(fx);
        for due in self.auth.take_due(&self.cx) {
            let origin = due.origin;
            let admission = self.auth.resume(&mut self.cx, &self.reads, due);
            self.on_admission(origin, admission);
        }
    }

    #[inline]
    fn on_admission(&mut self, origin: Origin, mut admission: Admission) {
        if self.limiter.is_active {
            admission = self.limit(origin, admission);
        }
        match admission {
            Admission::Admitted(call, identity) => self.run_call(origin, call, identity),
            Admission::Held => {}
            Admission::Refused(call, reject) => self.refuse(origin, &call, reject),
            Admission::Busy(call) => {
                self.turn_down(origin, &call, Unavailable::for_lack_of_memory(&call));
            }
            Admission::Limited(call, why) => self.turn_down(origin, &call, why),
        }
    }

    fn turn_down(&mut self, origin: Origin, call: &Call, why: Unavailable) {
        self.reads.drop_backup(origin, call);
        if let Call::WatchCreate(_) = call {
            self.watches.refuse(&mut self.cx, origin, WatchNoticeKind::RefusedTooMany);
        } else if call.has_response() {
            self.cx.fail(origin, why);
        }
    }

    fn run_call(&mut self, origin: Origin, call: Call, identity: Identity) {
        let properties = call.properties();
        if self.cx.store.outage().is_some() && self.intercept_in_outage(origin, &call, &identity) {
            return;
        }
        if properties.need == Need::Response {
            self.consensus.thrifty.on_read(self.cx.step.now_us());
        }
        if let Some(consistency) = properties.read {
            if self.cx.engine.is_standby() && standby::needs_source(&call) {
                return standby::divert_read(&mut self.cx, origin, call, identity);
            }
            if let Call::Backup { .. } = call {
                self.event_log.backups.on_requested(origin, &identity, self.cx.step.now_us());
            }
            let (cx, proposals) = (&mut self.cx, &mut self.writes.proposals);
            return self.reads.submit(cx, proposals, origin, (call, identity), consistency);
        }
        if properties.need == Need::Write {
            return self.run_authorized(origin, call, identity);
        }
        match authorize(&self.cx, &identity, &call) {
            Ok(Ok(())) => self.run_authorized(origin, call, identity),
            Ok(Err(reject)) => self.refuse(origin, &call, reject),
            Err(error) => {
                let why = self.cx.refusal_of(&error);
                self.reads.fail(&mut self.cx, origin, &call, why);
            }
        }
    }

    /// Runs a call that is not a read.
    fn run_authorized(&mut self, origin: Origin, call: Call, identity: Identity) {
        let (cx, writes) = (&mut self.cx, &mut self.writes);
        match call {
            Call::Propose { command, class } if cx.engine.is_importing() => {
                let command = without_cluster_hash(&cx.config, &command).unwrap_or(command);
                writes.submit(cx, origin, command, class, &identity)
            }
            Call::Propose { command, class } => {
                writes.submit(cx, origin, command, class, &identity)
            }
            Call::Auth(call) => self.auth.set_password(cx, writes, origin, call, identity),
            Call::Status => {
                let status = maintenance::status(cx, &self.checkpoints);
                cx.respond_with_listing(origin, status);
            }
            Call::Defragment => self.defragmentation.request(cx, origin),
            Call::Downgrade(Ok(())) => cx.respond(origin, Outcome::NoDowngrade),
            Call::Downgrade(Err(why)) => cx.fail(origin, why),
            Call::MemberChange(_) | Call::ClusterUpgrade if cx.config.follows_default() => {
                cx.fail(origin, Unavailable::NotDefaultKeyspace);
            }
            Call::MemberChange(change) => self.change_members(origin, change),
            Call::ClusterUpgrade => self.upgrade(origin, &Default::default()),
            Call::Keyspace(_) if cx.config.follows_default() && origin.replica_slot().is_none() => {
                cx.fail(origin, Unavailable::KeyspacesOfDefaultOnly);
            }
            Call::Keyspace(KeyspaceCall::Summary) => self.serve_summary(origin, &identity),
            Call::Keyspace(KeyspaceCall::Survey) => self.serve_survey(origin),
            Call::Keyspace(KeyspaceCall::Disarm(request)) => self.disarm(origin, request),
            Call::Keyspace(KeyspaceCall::Upgrade(request)) => self.upgrade(origin, &request),
            Call::Keyspace(KeyspaceCall::Group(call)) => {
                self.serve_operator(origin, call, &identity)
            }
            Call::Keyspace(call) => keyspaces::change(cx, writes, origin, &call, &identity),
            Call::Cut(call) => {
                self.cuts.on_call(cx, (&mut self.reads, &mut self.pins), origin, (call, &identity));
            }
            Call::Standby(call) => standby::serve(cx, &self.leases, origin, *call),
            Call::MoveLeader { target } => self.membership.moves.begin(cx, origin, target),
            Call::Insight(call) => {
                let user = identity.user().map(|user| &**user);
                let is_shown = self.limiter.is_active && matches!(*call, InsightCall::Overview);
                let policy = is_shown.then(|| self.policy_status(user));
                insight::serve(
                    &mut self.cx,
                    (&self.watches, &mut self.top_limiter),
                    origin,
                    (&call, &identity),
                    policy,
                );
            }
            Call::WatchCreate(create) => self.watches.create(cx, origin, &create, &identity),
            Call::WatchCancel { watch_id } => self.watches.cancel(cx, origin, watch_id),
            Call::WatchProgress(request) => self.watches.request_progress(cx, origin, request),
            Call::WatchCredit { size_bytes } => self.watches.on_credit(origin, size_bytes),
            Call::WatchStreamClosed => self.watches.on_stream_closed(cx, origin),
            Call::Withdraw => self.withdrawn.add(origin),
            Call::Abandon => {
                self.withdrawn.add(origin);
                self.reads.abandon(origin);
                self.event_log.backups.on_stream_closed(origin);
                standby::abandon(cx, origin);
            }
            Call::AbandonAll => {
                self.withdrawn.add_connection(origin);
                self.reads.abandon_connection(origin);
                self.event_log.backups.on_connection_closed(origin);
            }
            Call::Range(_)
            | Call::NextChunk(_)
            | Call::ReadTxn { .. }
            | Call::LeaseKeepAlive { .. }
            | Call::LeaseTimeToLive { .. }
            | Call::Hash
            | Call::HashKv { .. }
            | Call::Backup { .. }
            | Call::Admin(_)
            | Call::Health { .. } => unreachable!("{call:?} is a read, and goes to the read queue"),
            Call::Claimed(..) | Call::Observed(_) => unreachable!("the call was unwrapped"),
        }
    }

    /// During an outage, serves the calls that explain it and fails those that need the store.
    /// Returns false for a call that can be handled as usual.
    #[cold]
    #[inline(never)]
    fn intercept_in_outage(&mut self, origin: Origin, call: &Call, identity: &Identity) -> bool {
        let cx = &mut self.cx;
        let why = cx.store.outage().expect("the caller checked").refusal();
        // Failing is the safe default for a new call, so this match has a wildcard.
        let outcome = match call {
            Call::Status => return false,
            Call::Keyspace(KeyspaceCall::Summary | KeyspaceCall::Survey) => return false,
            Call::Insight(_) if call.properties().read.is_none() => return false,
            Call::Admin(AdminRead::Alarms(alarm)) => maintenance::alarm_list(cx, *alarm),
            Call::Admin(AdminRead::Members { serializable: true }) => {
                maintenance::member_list(&cx.members)
            }
            Call::WatchCreate(_) => {
                self.watches.refuse(cx, origin, WatchNoticeKind::RefusedStopped);
                return true;
            }
            _ if !call.has_response() => return false,
            _ => {
                self.reads.fail(cx, origin, call, why);
                return true;
            }
        };
        match authorize(cx, identity, call) {
            Ok(Ok(())) => cx.respond(origin, outcome),
            Ok(Err(reject)) => self.refuse(origin, call, reject),
            Err(_) => cx.fail(origin, why),
        }
        true
    }

    /// Refuses a call whose caller is not authenticated or not authorized.
    fn refuse(&mut self, origin: Origin, call: &Call, reject: Reject) {
        self.reads.drop_backup(origin, call);
        if let Call::WatchCreate(_) = call {
            self.watches.refuse(&mut self.cx, origin, WatchNoticeKind::RefusedAuth(reject));
        } else if call.has_response() && self.cx.sends_call_away(origin, call) {
            // The caller's token or permission may be newer than this member's store.
            self.cx.fail(origin, Unavailable::Behind);
        } else if call.has_response() {
            self.cx.respond(origin, Outcome::Refused(reject));
        }
    }

    /// A password job has finished.
    pub fn on_password(&mut self, number: u64, outcome: PasswordOutcome) {
        self.auth.on_password(&mut self.cx, &mut self.writes, number, outcome);
    }

    /// A token job has finished.
    pub fn on_token(&mut self, number: u64, outcome: TokenOutcome) {
        self.auth.on_token(&mut self.cx, number, outcome);
    }

    /// The disk has become full, or has space again.
    pub fn on_disk_space(&mut self, is_low: bool, fx: &mut Effects) {
        self.writes.quota.on_disk_space(&mut self.cx, is_low, fx);
    }

    /// The default keyspace's members or cluster version may have changed.
    pub fn on_default_changed(&mut self, is_removed: bool, cluster_version: ClusterVersion) {
        assert!(self.cx.config.follows_default());
        self.membership.versions.on_default_version(cluster_version);
        self.membership.mirror.on_default_changed(is_removed, self.cx.step.now_us());
        self.cx.step.run_again();
    }

    /// The quota or the retention of this hosted group's keyspace has changed.
    pub fn on_settings(&mut self, config: Config) {
        self.cx.config.adopt_settings(config);
        self.compaction.on_retention_changed();
        self.cx.step.refresh_gauges();
    }

    /// Takes the default keyspace's authentication from a catalog. Returns whether this replica needs a step.
    pub fn adopt_auth_of(&mut self, catalog: &Catalog) -> bool {
        self.auth.inheritor.adopt(&self.cx, catalog)
    }

    /// Another group of this member responded to a call of this replica.
    #[cold]
    pub fn on_response(&mut self, response: &CallResponse) {
        if response.origin.is_of_cut() {
            return self.cuts.on_response(&mut self.cx, response);
        }
        if !self.cx.config.follows_default() {
            return self.on_group_response(response);
        }
        self.membership.mirror.on_response(&mut self.cx, &mut self.writes, response);
    }

    /// The keyspace on `core` reported which members hold its data.
    pub fn on_keyspace_members(&mut self, core: CoreId, ids: Vec<u64>) {
        assert!(!self.cx.config.follows_default());
        self.cx.members.set_keyspace_holders(core, ids);
    }

    /// The hosted groups, or what their cores report about them, may have changed.
    pub fn on_host_reports(&mut self, publisher: &Publisher) {
        self.cx.members.hosted_holders = publisher.holders();
        self.cx.members.are_hosted_groups_serving = publisher.are_groups_serving();
    }

    /// A catalog is due, and was `published` with this index, or not yet.
    pub fn on_catalog_due(&mut self, published: Option<u64>) {
        self.membership.catalog_waiters.release(&mut self.cx, published);
    }

    /// A peer sent a message, or its connection changed.
    #[inline(never)]
    pub fn on_peer_event(
        &mut self,
        event: PeerEvent,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        if let PeerEvent::Opened { member, leader_priority, .. } = event {
            self.cx.members.set_priority(member, leader_priority);
        }
        if let Some(hosting) = &mut self.hosting {
            hosting.on_peer_event(&mut self.cx, &event, self.writes.is_idle());
        }
        let (cx, rollback) = (&mut self.cx, &mut self.consensus.rollback);
        match event {
            PeerEvent::Silence { member, is_silent } => {
                cx.members.reach.on_silence(member, is_silent)
            }
            PeerEvent::Message { member, connection, message, .. } => {
                self.on_peer_message(member, connection, message, peers, fx);
            }
            PeerEvent::Witnessed { member, watermark } => {
                rollback.on_witnessed(member, watermark, &mut cx.raft, fx);
            }
            PeerEvent::DataDirectoryMismatch { member } => {
                messages::on_directory_mismatch(cx, rollback, member, fx);
            }
            PeerEvent::Opened { member, cluster_version_max, .. } => {
                self.membership.versions.on_opened(member, cluster_version_max);
                rollback.on_opened(member);
                self.pins.on_connected();
                cx.members.reach.on_connected(member, cx.step.now_us());
                self.consensus.handover.on_connection(cx, member);
                self.comparison.on_connected(cx.config.member_id, member, peers);
            }
            PeerEvent::Closed { member } => {
                cx.members.reach.on_disconnected(member);
                self.consensus.handover.on_connection(cx, member);
                self.membership.versions.on_closed(member);
                rollback.on_closed(member, &mut cx.raft);
                cx.raft.report_closed(ReplicaId(member));
                self.writes.proposals.on_peer_closed(member);
                self.consensus.thrifty.on_peer_closed(member);
                cx.raft.set_commit_notice_mode(ReplicaId(member), CommitNoticeMode::Immediate);
            }
            PeerEvent::Removed => self.membership.removal.on_confirmed(cx, fx),
            PeerEvent::Gone { member } => cx.raft.peer_unreachable_hint(ReplicaId(member)),
            PeerEvent::SnapshotLinkOpened { member, connection, .. } => {
                self.receiver.on_opened(cx, member, connection, peers, fx);
            }
            PeerEvent::SnapshotLinkClosed { member, connection, .. } => {
                if self.receiver.is_own(member, connection) {
                    self.receiver.on_closed(cx, peers, fx);
                } else {
                    self.sender.on_closed(member, connection, cx.step.now_us());
                }
            }
        }
    }

    /// Serves a call that a follower has passed on.
    fn on_leader_request(
        &mut self,
        (connection, stream): (ConnectionId, u64),
        call: Call,
        caller: Identity,
    ) {
        let origin = Origin { core: REMOTE_CORE, group: GroupKey::OWN, connection, stream };
        match self.cx.is_leader() {
            true => self.run_call(origin, call, caller),
            false => self.cx.fail(origin, Unavailable::NotLeader),
        }
    }

    fn on_peer_message(
        &mut self,
        member: u64,
        connection: ConnectionId,
        message: PeerMessage,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        let (cx, rollback) = (&mut self.cx, &mut self.consensus.rollback);
        let proposals = &mut self.writes.proposals;
        match message {
            PeerMessage::Raft(_)
            | PeerMessage::RecoveryRequest
            | PeerMessage::RecoveryReport(_)
                if cx.is_out_of_raft() => {}
            // An offer of a snapshot that is already committed here goes to Raft, which declines it.
            PeerMessage::Raft(Message { from, body: Body::Snapshot { snapshot }, .. })
                if cx.raft.commit() < snapshot.last.index =>
            {
                self.receiver.on_offer(&cx.store, from.0, &snapshot);
            }
            PeerMessage::Raft(message) => {
                if let Body::HeartbeatResponse { round, .. } = message.body
                    && let Some(peers) = peers.own()
                {
                    peers.on_heartbeat_response(member, round);
                }
                messages::receive(&mut cx.raft, rollback, message, fx);
            }
            // The connections and `Hosting` have handled these.
            PeerMessage::Hosted(_) | PeerMessage::Reach { .. } => {}
            PeerMessage::Applied { index } if cx.leader() == Some(member) => {
                cx.lag.on_announced(index.0)
            }
            PeerMessage::Applied { .. } => {}
            PeerMessage::CommitNoticeMode { mode } => {
                cx.raft.set_commit_notice_mode(ReplicaId(member), mode);
            }
            PeerMessage::Watermark(watermark) => {
                rollback.on_watermark(member, watermark, &mut cx.raft);
                peers.on_watermark(member, watermark);
            }
            PeerMessage::SummaryRequest { sequence } => {
                self.on_summary_request(connection, sequence)
            }
            PeerMessage::Summary { sequence, summary } => {
                self.on_peer_summary(member, sequence, &summary)
            }
            PeerMessage::Limit(limit) => {
                cx.disk.notices.on_received(member, limit, cx.step.now_us());
                cx.step.refresh_gauges();
            }
            PeerMessage::Pin(notice) => self.pins.on_notice(member, notice, cx.step.now_us()),
            PeerMessage::Hold(message) => {
                self.cuts.on_message(
                    cx,
                    &mut proposals.throttle,
                    (member, connection),
                    message,
                    peers,
                );
            }
            PeerMessage::RecoveryRequest => {
                let report = Box::new(cx.raft.recovery_report(ReplicaId(member)));
                // The member repeats its request if the report is lost.
                let _ = peers.send_on(connection, &PeerMessage::RecoveryReport(report));
            }
            PeerMessage::RecoveryReport(report) => {
                cx.raft.on_recovery_report(ReplicaId(member), *report);
            }
            PeerMessage::Propose { sequence, term, command } => {
                let proposal = PeerProposal { member, connection, sequence, term };
                proposals.on_peer_proposal(cx, proposal, command, peers);
            }
            PeerMessage::NotAppended { sequence, reason } => {
                proposals.on_not_appended(cx, member, sequence, reason);
                self.settle_lost_proposals();
            }
            PeerMessage::LeaderRequest { sequence, request } => {
                self.on_leader_request((connection, sequence), call_of(request), Identity::Member);
            }
            PeerMessage::Renewal(Renewal { sequence, id, auth_revision, user }) => {
                let caller = match user.is_empty() {
                    true => Identity::Anonymous,
                    false => Identity::User(user.into(), auth_revision),
                };
                self.on_leader_request((connection, sequence), Call::LeaseKeepAlive { id }, caller);
            }
            PeerMessage::LeaderResponse { sequence, response } => {
                proposals.on_leader_response(cx, sequence, response);
            }
            PeerMessage::MetaRequest => {
                self.sender.on_meta_request(cx, member, connection, peers, fx)
            }
            PeerMessage::Meta { last, configuration, meta } => {
                let offered = raft::Snapshot { last, configuration };
                self.receiver.on_meta(cx, connection, offered, &meta, peers, fx);
            }
            PeerMessage::PageRequest { sequence, pages } => {
                let request = super::snapshot::send::Request { connection, sequence, pages };
                self.sender.on_page_request(cx, member, request, peers, fx);
            }
            PeerMessage::Pages { sequence, pages } if self.receiver.has(connection) => {
                self.receiver.on_pages(cx, connection, sequence, &pages, peers, fx);
            }
            PeerMessage::Pages { sequence, pages } => {
                cx.repair.on_pages_received(member, sequence, &pages);
            }
            PeerMessage::EntriesRequest { sequence, first, last } => {
                self.consensus.entry_server.respond(cx, connection, sequence, [first, last], peers);
            }
            PeerMessage::Entries { sequence, entries } => {
                repair::log::on_entries(&mut cx.repair, member, sequence, entries);
            }
            PeerMessage::Checkpoint { last, checksum } => {
                self.comparison.on_checkpoint(cx, member, last, checksum, fx);
            }
        }
    }
}
