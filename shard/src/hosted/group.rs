//! One running hosted group: its replica, and its parts of the core's WAL and peer connections.
//!
//! A replica does not know whether it is hosted when it emits an effect, so the effects of each call
//! into it are adapted here.
//!
//! Invariant: every effect on a hosted replica's files, and every log line of it, names its group.

use api::keyspace::HostedId;

use crate::config::HostedShard;
use crate::effect::{Effect, Effects};
use crate::input::Input;
use crate::log_fields;
use crate::metrics::Metrics;
use crate::metrics::hosted::GroupMetrics;
use crate::peers::shared::{Attachments, LinkChange, SharedPeers};
use crate::peers::{GroupPeers, PeerEvent};
use crate::replica::Replica;
use crate::wal::{GroupLog, GroupWal, ShardWal};

pub(super) struct Group {
    pub id: HostedId,
    pub hosted: HostedShard,
    pub replica: Replica,
    pub log: GroupLog,
    pub attachments: Attachments,
    pub metrics: Metrics,
    /// The view of them that other threads read.
    pub published: GroupMetrics,
    /// The state of the core's disk that was last reported to the replica.
    pub disk: DiskState,
    /// The replica has applied its first entries and found a leader.
    pub is_serving: bool,
    /// The group no longer needs this member.
    pub has_left: bool,
}

/// What the driver has reported about a core's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DiskState {
    pub is_space_low: bool,
    /// The number of reports of page faults.
    pub fault_reports: u64,
}

impl Group {
    /// Handles the completion of one of the replica's effects.
    pub fn on_completion(
        &mut self,
        input: Input,
        wal: &mut ShardWal,
        now_us: u64,
        fx: &mut Effects,
    ) {
        let Group { replica, log, metrics, .. } = self;
        let first = fx.list.len();
        match input {
            Input::PasswordDone { number, outcome } => replica.on_password(number, outcome),
            Input::TokenDone { number, outcome } => replica.on_token(number, outcome),
            Input::SpillDone { number, result } => replica.on_spill(number, result),
            Input::DigestDone { number, result } => replica.on_digest(number, result),
            mut input @ (Input::PageFetched { .. } | Input::PageRead { .. }) => {
                replica.on_read_input(&mut input, now_us, metrics);
            }
            input => replica.on_page_input(&input, &mut GroupWal { wal, log }, metrics, fx),
        }
        self.adapt(first, fx);
    }

    /// Handles a message for this group, or an event of its snapshot connection.
    #[inline]
    pub fn on_peer_event(&mut self, event: PeerEvent, peers: &mut SharedPeers, fx: &mut Effects) {
        let event = match event {
            PeerEvent::Message { group, member, connection, message } => {
                let (from, removed_ids) = ((member, connection), self.replica.refused_ids());
                let message = self.attachments.on_message(peers, from, message, removed_ids);
                message.map(|message| PeerEvent::Message { group, member, connection, message })
            }
            event => Some(event),
        };
        self.deliver(event, peers, fx);
    }

    /// The connection that this group uses to reach `member` has changed.
    pub fn on_link_change(
        &mut self,
        member: u64,
        change: LinkChange,
        peers: &mut SharedPeers,
        fx: &mut Effects,
    ) {
        let mut event = None;
        match change {
            LinkChange::Opened => self.attachments.on_opened(member),
            LinkChange::Closed => self.attachments.detach_if_lost(peers, member),
            LinkChange::Gone => event = Some(PeerEvent::Gone { member }),
            // A member that has restarted with other cores may leave a connection behind.
            LinkChange::Silence { connection, is_silent } => {
                let is_used = self.attachments.connection_of(member) == Some(connection);
                event = is_used.then_some(PeerEvent::Silence { member, is_silent });
            }
        }
        self.deliver(event, peers, fx);
    }

    /// Gives the replica the events of its attachments, and then `last`.
    #[inline]
    fn deliver(&mut self, last: Option<PeerEvent>, peers: &mut SharedPeers, fx: &mut Effects) {
        let first = fx.list.len();
        for event in std::mem::take(&mut self.attachments.events).into_iter().chain(last) {
            let mut peers = GroupPeers::Shared(peers, &mut self.attachments);
            self.replica.on_peer_event(event, &mut peers, fx);
        }
        self.adapt(first, fx);
    }

    /// Runs the replica's step. Returns when it wants the next one.
    pub fn step(
        &mut self,
        wal: &mut ShardWal,
        shared: &mut SharedPeers,
        (disk, now_us): (DiskState, u64),
        fx: &mut Effects,
    ) -> u64 {
        let outer_wake_us = fx.wake_at_us.take();
        if !self.attachments.attach_due(shared) {
            fx.wake_at(now_us + ATTACH_RETRY_US);
        }
        self.deliver(None, shared, fx);
        let first = fx.list.len();
        if self.disk != disk {
            self.follow_disk(disk, now_us, fx);
        }
        let Group { replica, log, attachments, metrics, .. } = self;
        let (mut wal, mut peers) = (GroupWal { wal, log }, GroupPeers::Shared(shared, attachments));
        replica.step(&mut wal, &mut peers, metrics, fx);
        replica.update_peers(&wal, &mut peers, fx);
        if replica.is_quiescent() {
            // Other groups may keep the WAL too busy for a cover frame.
            wal.append_lazy_commit();
        }
        if replica.waits_for_memory() {
            fx.wake_at(now_us + crate::limits::MEMORY_POLL_US);
        }
        self.published.set_quiescent(replica.is_quiescent());
        self.has_left = replica.has_left(fx);
        self.adapt(first, fx);
        let wake_us = std::mem::replace(&mut fx.wake_at_us, outer_wake_us);
        wake_us.expect("every step of a replica asks for another")
    }

    /// A full disk raises the alarm only in groups that write, and keeps it up in any.
    #[cold]
    fn follow_disk(&mut self, disk: DiskState, now_us: u64, fx: &mut Effects) {
        if std::mem::replace(&mut self.disk.fault_reports, disk.fault_reports) != disk.fault_reports
        {
            let mut faulted = Input::PagesFaulted { count: 0 };
            self.replica.on_read_input(&mut faulted, now_us, &mut self.metrics);
        }
        let is_affected = !self.log.is_idle() || self.replica.depends_on_disk_space();
        if self.disk.is_space_low != disk.is_space_low && (is_affected || !disk.is_space_low) {
            self.disk.is_space_low = disk.is_space_low;
            self.replica.on_disk_space(disk.is_space_low, fx);
        }
    }

    /// Adapts the effects from the one at `first` on.
    #[inline]
    fn adapt(&mut self, first: usize, fx: &mut Effects) {
        if first < fx.list.len() {
            self.adapt_some(first, fx);
        }
    }

    #[inline(never)]
    fn adapt_some(&mut self, first: usize, fx: &mut Effects) {
        for mut effect in fx.list.split_off(first) {
            match &mut effect {
                // The core's ports are open already.
                Effect::Serve => {
                    self.is_serving = true;
                    continue;
                }
                Effect::Log { fields, .. } => fields.extend(log_fields::of_group(&self.hosted)),
                Effect::Fail { reason } => {
                    *reason = format!("keyspace {}: {reason}", self.hosted.keyspace.name);
                }
                _ => {}
            }
            fx.push(match effect.is_of_replica() {
                true => Effect::OfGroup { group: self.id, effect: Box::new(effect) },
                false => effect,
            });
        }
    }
}

/// The delay before an `Attach` that did not fit in its queue is sent again.
const ATTACH_RETRY_US: u64 = 10_000;
