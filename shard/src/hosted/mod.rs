//! Runs the *hosted* groups of one core: those of the keyspaces that were created at run time. They
//! share the core's WAL and its connections to other members.
//!
//! The catalog says which groups exist. This module opens and removes groups to match it, routes
//! inputs to them, and steps those that have work.
//!
//! Invariant: a group runs only on the core that its slot selects.
//!
//! Source: docs/design/keyspaces.md.

mod accounts;
mod cleaning;
mod group;
mod held;
mod log_gate;
mod running;
mod settings;
mod stepping;
mod stopped;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use accounts::Accounts;
use api::keyspace::{GroupKey, HostedId, host_of};
use cleaning::{BATCH_BYTES, Cleaning};
use engine::page::map::PageMap;
use engine::page::store::Store;
use engine::wal::limits::GROUPS_MAX as WAL_GROUPS_MAX;
use group::{DiskState, Group};
use held::{HeldCalls, refusal};
use log_gate::LogGate;
use net::etcd::proto::corestonepb::GroupSummary;
use net::etcd::proto::corestonepb::group_summary::State;
use net::peer::{HostedMessage, PeerMessage};
use running::Running;
use serde_json::json;
use settings::follow_catalog;
use stopped::{Stage, Stopped, StoppedGroup};

use crate::call::{Call, CallResponse, Message, Origin, Unavailable};
use crate::catalog::{Catalog, HostReport};
use crate::config::{Config, DEFAULT_OWNER, HostedShard};
use crate::core_memory::CoreMemory;
use crate::cross_core::{CrossCore, MemberWide};
use crate::effect::Effects;
use crate::ids::CoreId;
use crate::input::Input;
use crate::log_fields;
use crate::metrics::Metrics;
use crate::metrics::hosted::GroupMetrics;
use crate::peers::PeerEvent;
use crate::peers::shared::{Attachments, SharedEvent, SharedPeers};
use crate::replica::{
    CheckpointChoice, RecoveredGroup, RecoveredWal, Replica, StartError, choose_checkpoint,
};
use crate::turns::{Contention, Shares};
use crate::wal::{GroupLog, GroupWal, ShardWal};

/// The groups of a removed member ask this often whether they are still needed.
const INQUIRY_INTERVAL_US: u64 = 1_000_000;
/// The most groups that one step of the core starts.
const STARTS_PER_STEP_MAX: usize = 16;

/// What a core needs besides its configuration.
#[derive(Clone, Debug, Default)]
pub struct HostOptions {
    /// The advertised client and binary URLs of the keyspaces that have ports of their own, by name.
    pub urls: BTreeMap<String, (Vec<String>, Vec<String>)>,
    /// This core's groups that have files. Those of a dropped keyspace are removed.
    pub stored_groups: Vec<HostedId>,
    /// What the core shares with the others. Without it, the machine has no limits.
    pub member: Option<MemberWide>,
}

/// A view of a running hosted group, for the driver and the simulator.
pub struct HostedReplica<'a> {
    /// The group.
    pub id: HostedId,
    /// Its keyspace and shard.
    pub hosted: &'a HostedShard,
    /// Its own metrics.
    pub metrics: &'a Metrics,
    /// Whether it has begun to serve clients.
    pub is_serving: bool,
    replica: &'a Replica,
}

impl<'a> HostedReplica<'a> {
    /// Its Raft status.
    pub fn raft_status(&self) -> raft::Status {
        self.replica.raft_status()
    }

    /// Its store.
    pub fn store(&self) -> &'a Store {
        self.replica.store()
    }

    /// Whether its Raft clock is stopped.
    pub fn is_quiescent(&self) -> bool {
        self.replica.is_quiescent()
    }
}

/// A page file that the driver has opened, with its two meta pages.
type OpenedStore = (HostedId, Box<dyn PageMap>, [Option<Vec<u8>>; 2]);

/// The hosted groups of one core.
pub(crate) struct HostedGroups {
    config: Config,
    options: HostOptions,
    catalog: Arc<Catalog>,
    /// This core's groups in the catalog.
    listed: BTreeMap<HostedId, HostedShard>,
    running: Running,
    shares: Shares,
    stopped: Stopped,
    opened: Vec<OpenedStore>,
    held: HeldCalls,
    pub peers: SharedPeers,
    /// A reusable buffer.
    events: Vec<SharedEvent>,
    /// The slots of the groups with records that are not durable yet.
    unsynced: Vec<u16>,
    /// The slots of the groups that may have a commit index to write.
    uncommitted: BTreeSet<u16>,
    cleaning: Cleaning,
    disk: DiskState,
    accounts: Accounts,
    log_gate: LogGate,
    /// The last report to core 0, and whether the next may differ.
    report: HostReport,
    is_report_due: bool,
    is_stopping: bool,
    next_inquiry_us: u64,
    /// The responses and events of all groups, each with its core.
    pub outbox: Vec<(CoreId, Message)>,
    now_us: u64,
}

impl HostedGroups {
    /// Takes the hosted groups out of `wal`. They start when a catalog lists them.
    pub fn new(
        config: &Config,
        member: &MemberWide,
        wal: &mut RecoveredWal,
        options: HostOptions,
    ) -> HostedGroups {
        let stopped = Stopped::new(wal, &options.stored_groups);
        let is_placed = |(id, _): (HostedId, Stage)| config.core_of(id.key()) == config.core;
        assert!(stopped.stages().all(is_placed), "groups are moved to their cores before a start");
        HostedGroups {
            config: config.clone(),
            options,
            catalog: Arc::default(),
            listed: BTreeMap::new(),
            running: Running::new(),
            shares: Shares::default(),
            stopped,
            opened: Vec::new(),
            held: HeldCalls::default(),
            peers: SharedPeers::new(config, member, wal.next_run()),
            events: Vec::new(),
            unsynced: Vec::new(),
            uncommitted: BTreeSet::new(),
            cleaning: Cleaning::default(),
            disk: DiskState::default(),
            accounts: Accounts::new(member, config),
            log_gate: LogGate::default(),
            report: HostReport::default(),
            is_report_due: false,
            is_stopping: false,
            next_inquiry_us: 0,
            outbox: Vec::new(),
            now_us: 0,
        }
    }

    /// The number of metadata records that the groups had in the WAL at the start.
    pub fn metadata_count(&self) -> usize {
        self.stopped.metadata_count()
    }

    #[inline]
    pub fn begin_step(&mut self, now_us: u64) {
        self.now_us = now_us;
        self.peers.begin_step(now_us);
    }

    /// Whether [`HostedGroups::run`] may have anything to do.
    #[inline]
    pub fn is_in_use(&self) -> bool {
        0 < self.running.len() + self.stopped.len()
            || !self.held.is_empty()
            || !self.peers.is_unused()
            || self.is_report_due
    }

    pub fn replicas(&self) -> impl Iterator<Item = HostedReplica<'_>> {
        let groups = self.running.iter();
        groups.map(|Group { id, hosted, metrics, replica, is_serving, .. }| HostedReplica {
            is_serving: *is_serving,
            id: *id,
            hosted,
            metrics,
            replica,
        })
    }

    /// The metrics of all running groups, if one has started or stopped since the last call.
    #[inline]
    pub fn take_metrics(&mut self) -> Option<Vec<GroupMetrics>> {
        let have_changed = std::mem::take(&mut self.accounts.have_groups_changed);
        have_changed.then(|| self.running.iter().map(|group| group.published.clone()).collect())
    }

    pub fn page_map_mut(&mut self, id: HostedId) -> Option<&mut dyn PageMap> {
        let group = self.running.get_mut(id.slot()).filter(|group| group.id == id)?;
        Some(group.replica.page_map_mut())
    }

    /// The user of a token that a running group knows.
    pub fn user_of_token(&self, group: GroupKey, token: &[u8]) -> Option<&str> {
        self.running.get(group)?.replica.user_of_token(token)
    }

    /// Opens and removes groups to match `catalog`.
    #[cold]
    pub fn on_catalog(&mut self, catalog: Arc<Catalog>, fx: &mut Effects) {
        let earlier = std::mem::replace(&mut self.catalog, Arc::clone(&catalog));
        let own =
            catalog.groups().filter(|(id, ..)| self.config.core_of(id.key()) == self.config.core);
        let shard_of = |keyspace, shard| HostedShard { keyspace: Arc::clone(keyspace), shard };
        self.listed = own.map(|(id, keyspace, shard)| (id, shard_of(keyspace, shard))).collect();
        let known = self.running.iter().map(|it| it.id).chain(self.stopped.stages().map(|it| it.0));
        for id in known.filter(|id| self.is_dropped(*id)).collect::<Vec<_>>() {
            self.peers.forget(id, fx);
            self.accounts.have_groups_changed = true;
            self.opened.retain(|(opened, ..)| *opened != id);
            let log = self.running.remove(id).map(|group| group.log);
            self.stopped.remove(id, log, fx);
        }
        self.open_listed(fx);
        self.update_settings();
        let settings = |it: &Catalog| (it.cluster_version, it.is_removed);
        if (&earlier.members, settings(&earlier)) != (&catalog.members, settings(&catalog)) {
            for slot in self.slots() {
                let group = self.running.for_input(slot, self.now_us).expect("it is running");
                follow_catalog(&mut group.replica, &catalog);
            }
        }
        self.peers.set_urls(&catalog.members);
        if !self.listed.is_empty() {
            self.accounts.on_members(&catalog.members, self.config.member_id);
        }
        self.is_report_due = !catalog.keyspaces.is_empty();
    }

    /// Whether a group that belongs on this core has been dropped.
    fn is_dropped(&self, id: HostedId) -> bool {
        let is_own = self.config.core_of(id.key()) == self.config.core;
        is_own && id.created_index() <= self.catalog.index && !self.listed.contains_key(&id)
    }

    fn slots(&self) -> Vec<u16> {
        self.running.iter().map(|group| group.id.slot()).collect()
    }

    /// Opens the groups that are not running, as far as the WAL has capacity beside the dropped ones.
    fn open_listed(&mut self, fx: &mut Effects) {
        for id in self.listed.keys().filter(|id| !self.running.has(**id)) {
            let has_capacity = self.running.len() + self.stopped.len() + 1 < WAL_GROUPS_MAX;
            if !self.is_stopping && (has_capacity || self.stopped.stage_of(*id).is_some()) {
                self.stopped.open(*id, fx);
            }
        }
    }

    pub fn on_store_opened(&mut self, store: OpenedStore) {
        if self.stopped.stage_of(store.0) == Some(Stage::Opening) {
            self.opened.push(store);
        }
    }

    /// Reports to the member's summary that a group does not run.
    pub fn report_failed(&mut self, id: HostedId) {
        if !self.running.has(id) {
            let state =
                GroupSummary { id: id.group(), state: State::Failed.into(), ..Default::default() };
            self.outbox.push((DEFAULT_OWNER, Message::GroupState(Box::new(state))));
        }
    }

    #[cold]
    fn start_opened(
        &mut self,
        wal: &mut ShardWal,
        shared: &CrossCore,
        metrics: &Metrics,
        fx: &mut Effects,
    ) {
        let count = self.opened.len().min(STARTS_PER_STEP_MAX);
        for store in self.opened.drain(..count).collect::<Vec<_>>() {
            let id = store.0;
            let Some(stopped) = self.stopped.take_opened(id) else { continue };
            match self.recover(store, &stopped, wal, shared, metrics) {
                Ok(mut group) => {
                    wal.start();
                    self.accounts.have_groups_changed = true;
                    follow_catalog(&mut group.replica, &self.catalog);
                    if self.is_stopping {
                        group.replica.on_shutdown();
                    }
                    self.running.insert(group, self.now_us);
                }
                Err(error) => {
                    let mut fields = log_fields::of_group(&self.listed[&id]);
                    fields.push(("error", json!(error.to_string())));
                    let message = "cannot open a keyspace, so this member does not serve it; replace \
                                   this member, or drop the keyspace and restore it from a backup";
                    fx.error(message, fields);
                    self.stopped.on_failed(id, stopped);
                    self.report_failed(id);
                }
            }
            self.is_report_due = true;
        }
        if !self.opened.is_empty() {
            fx.step_again();
        }
    }

    fn recover(
        &self,
        (id, map, meta_pages): OpenedStore,
        stopped: &StoppedGroup,
        wal: &mut ShardWal,
        shared: &CrossCore,
        core_metrics: &Metrics,
    ) -> Result<Box<Group>, StartError> {
        let (hosted, chosen) = (self.listed[&id].clone(), choose_checkpoint(&meta_pages));
        if stopped.recovered.is_none() && !matches!(chosen, CheckpointChoice::NoneYet) {
            return Err(StartError::HardStateLost);
        }
        let mut config = self.config.for_hosted(hosted.clone(), &self.catalog.members);
        // A keyspace that is created later in this run may have other members from the start.
        config.raft.is_force_new_cluster &= self.catalog.is_forcing;
        if let Some(urls) = self.options.urls.get(&hosted.keyspace.name) {
            (config.client_urls, config.binary_urls) = urls.clone();
        }
        let group = RecoveredGroup::from_wal(stopped.recovered.clone().as_mut())?;
        let (position, is_installing) =
            ((group.last_index, group.hard_state), group.install.is_some());
        let mut log = GroupLog::new(wal, id.group(), position, stopped.metadata.clone());
        let mut wal = GroupWal { wal, log: &mut log };
        let replica = Replica::recover((config, shared), map, chosen, group, &wal, self.now_us)
            .map_err(|error| error.explained(None, &meta_pages))?;
        if is_installing {
            // `Replica::recover` fails unless the snapshot's pages are in the page file.
            wal.append_installed();
        }
        let attachments = Attachments::new(id, &self.peers, &wal);
        let disk = DiskState { is_space_low: false, ..self.disk };
        let (metrics, published) = GroupMetrics::new(hosted.clone(), core_metrics);
        let (is_serving, has_left) = (false, false);
        let group = Group {
            id,
            hosted,
            replica,
            log,
            attachments,
            metrics,
            published,
            disk,
            is_serving,
            has_left,
        };
        Ok(Box::new(group))
    }

    /// The files of a dropped group are gone.
    pub fn on_store_removed(&mut self, id: HostedId, wal: &mut ShardWal, fx: &mut Effects) {
        self.stopped.on_removed(id, wal);
        self.open_listed(fx);
    }

    /// Whether a dropped group still has files, or a place in the WAL.
    pub fn is_removing(&self) -> bool {
        self.stopped.stages().any(|(_, stage)| stage == Stage::Removing)
    }

    /// The replica of a running group, which is stepped soon.
    pub fn replica_for_input(&mut self, group: GroupKey) -> Option<&mut Replica> {
        self.running.get(group)?;
        self.running.for_input(group.slot(), self.now_us).map(|group| &mut group.replica)
    }

    /// An effect of a group has completed. The group may have been dropped since.
    pub fn on_completion(
        &mut self,
        id: HostedId,
        input: Input,
        wal: &mut ShardWal,
        fx: &mut Effects,
    ) {
        if self.running.has(id) {
            let group = self.running.for_input(id.slot(), self.now_us).expect("it is running");
            group.on_completion(input, wal, self.now_us, fx);
        }
    }

    pub fn on_pages_faulted(&mut self) {
        self.disk.fault_reports += 1;
    }

    pub fn on_disk_space(&mut self, is_low: bool) {
        self.disk.is_space_low = is_low;
    }

    /// A write of the WAL is durable.
    #[inline]
    pub fn on_wal_synced(&mut self, wal: &ShardWal) {
        let HostedGroups { unsynced, running, now_us, .. } = self;
        unsynced.retain(|slot| {
            let Some(group) = running.get_mut(*slot) else { return false };
            let (number, is_idle) = (group.log.on_synced(wal), group.log.is_idle());
            if let Some(number) = number {
                running
                    .for_input(*slot, *now_us)
                    .expect("it is running")
                    .replica
                    .on_persisted(number);
            }
            !is_idle
        });
    }

    /// Passes a call to its group, or holds it until the group serves.
    #[inline]
    pub fn on_call(&mut self, origin: Origin, call: Call, memory: &CoreMemory) {
        // A shutdown ends the start of a replica too, whose first entries may not be applied.
        match self.running.get(origin.group).is_some_and(|group| group.is_serving) {
            // Clients send this for ever to an idle group, which must still rest and free its memory.
            true if matches!(call, Call::WatchProgress(_)) => {
                self.running.enqueue(origin.group.slot(), self.now_us);
                let group = self.running.get_mut(origin.group.slot()).expect("it is running");
                group.replica.set_time(self.now_us);
                group.replica.on_call(origin, call);
            }
            true => {
                let group = self.running.for_input(origin.group.slot(), self.now_us);
                group.expect("it is running").replica.on_call(origin, call);
            }
            false => self.hold(origin, call, memory),
        }
    }

    #[cold]
    fn hold(&mut self, origin: Origin, call: Call, memory: &CoreMemory) {
        let has_failed =
            self.stopped.stages().any(|(id, it)| it == Stage::Failed && id.key() == origin.group);
        let timeout_us = self.config.raft.request_timeout_us();
        // A removed member runs on for a while, but starts serving no further group.
        let refused = match (has_failed, self.is_stopping || self.catalog.is_removed) {
            (true, _) => refusal(origin, call, Unavailable::KeyspaceFailed),
            (false, true) => refusal(origin, call, Unavailable::Stopped),
            (false, false) => self.held.hold(origin, call, self.now_us + timeout_us, memory),
        };
        self.outbox.extend(refused.map(|message| (origin.core, message)));
    }

    /// The default keyspace has responded to the replica in `slot`.
    #[cold]
    pub fn on_default_response(&mut self, slot: u16, response: &CallResponse) {
        if let Some(group) = self.running.for_input(slot, self.now_us) {
            group.replica.on_response(response);
        }
    }

    /// Steps the groups that have work. Returns whether one wants the WAL written first.
    #[inline(never)]
    pub fn run(
        &mut self,
        wal: &mut ShardWal,
        shared: &CrossCore,
        contention: &mut Contention,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) -> bool {
        if !self.opened.is_empty() {
            self.start_opened(wal, shared, metrics, fx);
        }
        if !self.peers.is_unused() {
            self.run_peers(fx);
        }
        let is_write_first = self.step_queued(wal, contention, metrics, fx);
        if wal.is_cover_due(self.now_us) {
            self.append_commits(wal);
        }
        for (origin, call) in self.held.take_overdue(self.now_us) {
            self.outbox
                .extend(refusal(origin, call, Unavailable::NoLeader).map(|it| (origin.core, it)));
        }
        self.accounts.sample((wal, &mut self.peers), self.now_us, metrics);
        if self.is_report_due {
            self.send_report();
        }
        is_write_first
    }

    fn run_peers(&mut self, fx: &mut Effects) {
        let mut events = std::mem::take(&mut self.events);
        self.peers.run(&mut events, fx);
        if self.catalog.is_removed && self.next_inquiry_us <= self.now_us {
            // This member gets no further catalog, so only its peers can report a drop.
            self.next_inquiry_us = self.now_us + INQUIRY_INTERVAL_US;
            let staying = self.running.iter().filter(|group| !group.has_left);
            staying.for_each(|group| group.attachments.inquire(&mut self.peers));
        }
        for event in events.drain(..) {
            match event {
                SharedEvent::OfGroup(id, event) if self.running.has(id) => {
                    let group = self.running.for_input(id.slot(), self.now_us);
                    group.expect("it is running").on_peer_event(event, &mut self.peers, fx);
                }
                SharedEvent::OfGroup(
                    id,
                    PeerEvent::Message {
                        member,
                        connection,
                        message: PeerMessage::Hosted(HostedMessage::Attach(_)),
                        ..
                    },
                ) if self.is_dropped(id)
                    && self.catalog.members.iter().all(|it| it.id != member) =>
                {
                    // If the queue is full, the member asks again.
                    let _ = self.peers.send_on(
                        connection,
                        id,
                        &PeerMessage::Hosted(HostedMessage::Removed),
                    );
                }
                SharedEvent::OfGroup(
                    _,
                    PeerEvent::Message { connection, .. }
                    | PeerEvent::SnapshotLinkOpened { connection, .. },
                ) => self.peers.close_snapshot_link(connection, fx),
                SharedEvent::OfGroup(..) => {}
                SharedEvent::OfHost { member, host, hosts, change } => {
                    for slot in self.slots().into_iter().filter(|it| host_of(*it, hosts) == host) {
                        let group =
                            self.running.for_input(slot, self.now_us).expect("it is running");
                        group.on_link_change(member, change, &mut self.peers, fx);
                    }
                }
            }
        }
        self.events = events;
    }

    /// Adds the groups' commit indexes to the cover frame.
    #[cold]
    fn append_commits(&mut self, wal: &mut ShardWal) {
        for slot in std::mem::take(&mut self.uncommitted) {
            if let Some(Group { log, .. }) = self.running.get_mut(slot) {
                GroupWal { wal, log }.append_lazy_commit();
            }
        }
    }

    /// Frees the WAL's oldest segment, if that is due. `own` is the core's own keyspace.
    #[inline]
    pub fn clean(&mut self, wal: &mut ShardWal, own: Option<(&mut Replica, &mut GroupLog)>) {
        if !self.config.storage.is_log_retained && self.cleaning.is_due(wal, self.now_us) {
            self.rewrite_oldest(wal, own);
        }
    }

    #[cold]
    fn rewrite_oldest(
        &mut self,
        wal: &mut ShardWal,
        mut own: Option<(&mut Replica, &mut GroupLog)>,
    ) {
        let replicas =
            self.running.iter().map(|it| &it.replica).chain(own.as_ref().map(|it| &*it.0));
        let needed_bytes = replicas.map(Replica::log_size_bytes).sum();
        let segment_bytes = wal.segment_bytes();
        let (is_worthwhile, mut written_bytes) =
            (Cleaning::is_worthwhile(wal, segment_bytes, needed_bytes), 0);
        for (group, first, last) in if is_worthwhile { wal.held_by_oldest() } else { Vec::new() } {
            let Some(left_bytes) = BATCH_BYTES.checked_sub(written_bytes) else { break };
            written_bytes += match (HostedId::from_group(group.0), &mut own) {
                (Some(id), _) if self.running.has(id) => {
                    self.running.enqueue(id.slot(), self.now_us);
                    let Group { replica, log, .. } =
                        self.running.get_mut(id.slot()).expect("it is running");
                    replica.rewrite(&mut GroupWal { wal, log }, (first, last), left_bytes)
                }
                (Some(id), _) => self.stopped.rewrite(id, wal, (first, last), left_bytes),
                (None, Some((replica, log))) => {
                    replica.rewrite(&mut GroupWal { wal, log }, (first, last), left_bytes)
                }
                (None, None) => 0,
            };
        }
        self.cleaning.on_attempt(wal, written_bytes, self.now_us);
    }

    /// Notifies core 0 of the groups, once all of them are open.
    #[cold]
    fn send_report(&mut self) {
        self.is_report_due = false;
        let has_failed = |id: &HostedId| self.stopped.stage_of(*id) == Some(Stage::Failed);
        if !self.listed.keys().all(|id| self.running.has(*id) || has_failed(id)) {
            return;
        }
        let unknown = self.listed.keys().any(has_failed).then(Vec::new);
        let holders: BTreeSet<_> =
            self.running.iter().map(|it| it.replica.holder_ids()).chain(unknown).collect();
        let report = HostReport {
            index: self.catalog.index,
            holders: holders.into_iter().collect(),
            is_serving: self.running.iter().all(|group| group.is_serving),
            has_left: self.running.iter().all(|group| group.has_left),
        };
        if self.report != report {
            self.report = report.clone();
            self.outbox
                .push((DEFAULT_OWNER, Message::HostReport(self.config.core, Box::new(report))));
        }
    }

    /// Hands the peers' output to the driver, and requests the next step.
    pub fn end_step(&mut self, fx: &mut Effects) {
        self.peers.flush(fx);
        if self.running.has_queued() || !self.outbox.is_empty() || self.is_report_due {
            fx.step_again();
        }
        let times = [self.running.next_wake_us(), self.held.next_deadline_us()];
        times.into_iter().flatten().for_each(|at_us| fx.wake_at(at_us));
    }

    /// Begins a clean shutdown of every group.
    pub fn on_shutdown(&mut self) {
        self.is_stopping = true;
        for (origin, call) in self.held.take_overdue(u64::MAX) {
            self.outbox
                .extend(refusal(origin, call, Unavailable::Stopped).map(|it| (origin.core, it)));
        }
        for slot in self.slots() {
            self.running.for_input(slot, self.now_us).expect("it is running").replica.on_shutdown();
        }
    }

    /// Whether a shutdown has nothing left to wait for.
    pub fn is_idle(&self) -> bool {
        self.running.iter().all(|group| group.replica.is_idle())
    }
}
