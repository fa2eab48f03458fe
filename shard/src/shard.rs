//! Defines `Shard`, the state machine that runs on one of a member's event-loop threads. It ties
//! together the client connections, the replicas (this member's Raft node and store of each group),
//! the WAL that they share, and the connections to other members.
//!
//! A *step* is one call of `Shard::step`. It takes the I/O events since the previous call as
//! inputs, and returns I/O requests, called *effects*.
//!
//! Invariants:
//! - A step consumes all inputs: disk completions first, then the rest in order.
//! - A step does no I/O itself.
//! - The same inputs at the same times produce the same effects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::keyspace::{GroupKey, HostedId};
use engine::page::map::PageMap;
use engine::page::store::Store;
use engine::wal::position::GroupId;
use engine::wal::record::Install;
use engine::wal::recovery::recover;
use engine::wal::source::SegmentSource;
use net::etcd::method::Method;

use crate::call::{
    Call, CallResponse, Claim, LeaderState, Message, Origin, PutAck, REMOTE_CORE, SlowCall,
};
use crate::catalog::{Catalog, Publisher};
use crate::config::{Config, DEFAULT_OWNER};
use crate::effect::{Effect, Effects};
use crate::hosted::{HostOptions, HostedGroups, HostedReplica};
use crate::input::{ConnectionId, CoreId, Input, ListenerKind};
use crate::io_policy::{Coalescing, IoHint};
use crate::limits::MEMORY_POLL_US;
use crate::log_fields;
use crate::metrics::hosted::GroupMetrics;
use crate::metrics::method::MethodLabels;
use crate::metrics::states::StateGauge;
use crate::metrics::{Metrics, Scalar};
use crate::observer::{ObservedCall, Observer, Sample};
use crate::peers::{Diverted, GroupPeers, HandshakeContext, Peers};
use crate::replica::{
    RecoveredGroup, RecoveredWal, Replica, StartError, WalFiles, choose_checkpoint, respond_to_peer,
};
use crate::session::counted::Counted;
use crate::session::{Context, SessionLayer};
use crate::shared_budget::SharedBudget;
use crate::turns::KeyspaceId;
use crate::wal::{GroupLog, GroupWal, ShardWal};

/// A shutdown ends after this long, even if work remains.
const STOP_US_MAX: u64 = 4_000_000;
/// Client streams are ended this long after a shutdown begins.
const STOP_STREAMS_US: u64 = 1_000_000;

/// The state machine of one core.
pub struct Shard<M> {
    sessions: SessionLayer,
    coalescing: Coalescing,
    observer: Observer,
    counted: Counted,
    /// The keyspace that this core owns, if any. Core 0 owns the default keyspace.
    local: Option<LocalReplica<M>>,
    wal: ShardWal,
    /// Present on the cores that serve the default keyspace.
    hosted: Option<Box<HostedGroups<M>>>,
    core: CoreId,
    /// The leader state that was last sent to the other cores.
    sent_leader: LeaderState,
    /// Whether the other cores have been sent the memory budget.
    is_budget_shared: bool,
    /// The cores whose Raft groups have removed this member.
    removed_from: BTreeSet<CoreId>,
    /// The number of running cores that own no keyspace and forward their calls to this one.
    forwarding_cores: usize,
    stopping: Option<Stopping>,
    is_stopped: bool,
}

/// The replica of a keyspace, with its part of the WAL and its own peer connections.
struct LocalReplica<M> {
    replica: Replica<M>,
    log: GroupLog,
    peers: Peers,
    /// Present in the default keyspace.
    publisher: Option<Publisher>,
}

#[derive(Clone, Copy, Debug)]
struct Stopping {
    since_us: u64,
    are_streams_ended: bool,
}

impl<M: PageMap> Shard<M> {
    /// Opens the shard of a core that owns a keyspace. The caller must have synced every WAL
    /// segment and the page file.
    ///
    /// # Errors
    /// Returns [`StartError`] if the files are corrupt in a way that peers cannot repair. Nothing
    /// has been written then.
    pub fn open(
        config: Config,
        source: &impl SegmentSource,
        map: M,
        meta_pages: &[Option<Vec<u8>>; 2],
        now_us: u64,
    ) -> Result<Shard<M>, StartError> {
        let recovered = RecoveredWal::read(&config, source, Some(meta_pages))?;
        Shard::open_with(config, (recovered, HostOptions::default()), map, meta_pages, now_us)
    }

    /// Like [`Shard::open`], for a WAL that has been read already.
    ///
    /// # Errors
    /// As for [`Shard::open`].
    pub fn open_with(
        config: Config,
        (mut recovered, options): (RecoveredWal, HostOptions),
        map: M,
        meta_pages: &[Option<Vec<u8>>; 2],
        now_us: u64,
    ) -> Result<Shard<M>, StartError> {
        assert!(config.is_owner());
        let (id, unreadable) = (GroupId(config.group), recovered.unreadable);
        let explain = |error: StartError| error.explained(unreadable, meta_pages);
        let group = RecoveredGroup::from_wal(recovered.groups.get_mut(&id)).map_err(explain)?;
        let metadata = recovered.metadata.remove(&id).unwrap_or_default();
        let is_metadata_lost = recovered.is_metadata_lost;
        let mut shard = Shard::new(config.clone(), recovered, options);
        shard.wal.start();
        let mut log =
            GroupLog::new(&shard.wal, id.0, (group.last_index, group.hard_state), metadata);
        let mut wal = GroupWal { wal: &mut shard.wal, log: &mut log };
        if group.install.is_some() {
            // `Replica::recover` fails unless the snapshot's pages are in the page file.
            wal.append_installed();
        }
        let publisher = (!config.follows_default())
            .then(|| Publisher::new(config.hosting_cores().len(), group.hard_state.commit.0));
        let peers = Peers::new(&config, &wal, is_metadata_lost);
        let chosen = choose_checkpoint(meta_pages);
        let mut replica =
            Replica::recover(config, map, chosen, group, &wal, now_us).map_err(explain)?;
        replica.charge_to(&shard.sessions.context.memory.ledger);
        shard.local = Some(LocalReplica { replica, log, peers, publisher });
        Ok(shard)
    }

    /// Creates the shard of a core that owns no keyspace and has no WAL yet.
    pub fn without_groups(config: Config) -> Shard<M> {
        let recovered = RecoveredWal::fresh(&config);
        Shard::host(config, recovered, HostOptions::default())
    }

    /// Creates the shard of a core that owns no keyspace. It runs hosted groups, and forwards its
    /// connections' other calls.
    pub fn host(config: Config, recovered: RecoveredWal, options: HostOptions) -> Shard<M> {
        assert!(!config.is_owner());
        Shard::new(config, recovered, options)
    }

    fn new(config: Config, mut recovered: RecoveredWal, options: HostOptions) -> Shard<M> {
        let hosted = (!config.follows_default())
            .then(|| Box::new(HostedGroups::new(&config, &mut recovered, options)));
        let hosted_records = hosted.as_ref().map_or(0, |hosted| hosted.metadata_count());
        let wal = ShardWal::new(recovered.start, &config, hosted_records);
        let core = config.core;
        let without_keyspace = usize::from(config.cores) - config.keyspaces.len();
        let forwarding_cores = if core == DEFAULT_OWNER { without_keyspace } else { 0 };
        let sessions = SessionLayer::new(Context::new(config, Method::ALL.len()));
        let (sent_leader, removed_from) = (LeaderState::default(), BTreeSet::new());
        Shard {
            sessions,
            coalescing: Coalescing::default(),
            observer: Observer::default(),
            counted: Counted::default(),
            local: None,
            wal,
            hosted,
            core,
            sent_leader,
            is_budget_shared: false,
            removed_from,
            forwarding_cores,
            stopping: None,
            is_stopped: false,
        }
    }

    /// Lets this core share memory and disk space with the other cores. Without this, its keyspace
    /// has a whole share of the budget, and its hosted groups together have another.
    pub fn share_budget(&mut self, shared: SharedBudget) {
        self.wal.share_budget(&shared, &self.sessions.context.config);
        if let Some(hosted) = &mut self.hosted {
            hosted.share_budget(shared.clone());
        }
        if let Some(local) = &mut self.local {
            local.replica.share_budget(shared);
        }
    }

    /// Consumes `inputs`, and appends the I/O that the driver must perform to `fx`.
    pub fn step(&mut self, now_us: u64, inputs: &mut Vec<Input>, fx: &mut Effects) {
        if self.is_stopped {
            // The driver keeps stepping until its pending I/O completes.
            return inputs.clear();
        }
        assert!(self.sessions.context.now_us <= now_us, "time does not go back");
        self.sessions.context.now_us = now_us;
        self.coalescing.begin_step(now_us);
        if let Some(hosted) = &mut self.hosted {
            hosted.begin_step(now_us);
        }
        if inputs.iter().any(Input::is_disk_event) {
            self.on_completions(inputs, fx);
        }
        self.sessions.begin_step(&self.wal);
        for input in inputs.drain(..) {
            self.on_input(input, fx);
        }
        if self.sessions.tick(fx) {
            self.tick_observer(fx);
            self.counted.review(&mut self.sessions);
        }
        self.run_peers(fx);
        self.sessions.move_connections(fx);
        self.route_calls(fx);
        let mut is_write_first = self.run_replicas(fx);
        self.route_outbox(fx);
        self.run_stop(fx);
        self.sessions.flush(fx);
        // A flush can lift backpressure, which lets sessions parse more calls.
        self.route_calls(fx);
        if let Some(hosted) = self.hosted.as_mut().filter(|hosted| hosted.is_in_use()) {
            hosted.end_step(fx);
        }
        if let Some(local) = &mut self.local {
            local.peers.flush(fx);
            local.peers.publish(&mut self.sessions.context.metrics);
            is_write_first |= local.replica.is_write_first();
            if local.replica.needs_step_again() {
                fx.step_again();
            }
            if local.replica.waits_for_memory() {
                fx.wake_at(now_us + MEMORY_POLL_US);
            }
        }
        let needs_backpressure = self.sessions.needs_backpressure();
        let until_us = self.coalescing.until_us().filter(|_| !self.sessions.is_contended());
        let metrics = &mut self.sessions.context.metrics;
        fx.hint = IoHint::decide(fx.hint, is_write_first, needs_backpressure, until_us, metrics);
        self.sessions.context.metrics.flush_tally();
        self.sessions.context.flush_effects(fx);
        if !self.sessions.context.log.is_empty() {
            for call in self.sessions.context.log.flush(fx) {
                self.log_slow_call(call, fx);
            }
        }
    }

    /// Steps the replicas, and starts one WAL write for all of them. Returns whether a hosted group
    /// wants that write to go first.
    #[inline]
    fn run_replicas(&mut self, fx: &mut Effects) -> bool {
        let (Context { metrics, memory, now_us, .. }, wal) =
            (&mut self.sessions.context, &mut self.wal);
        let is_cover_due = wal.is_cover_due(*now_us);
        let contention = &mut self.sessions.contention;
        if let Some(LocalReplica { replica, log, peers, .. }) = &mut self.local {
            let (mut wal, mut peers) = (GroupWal { wal, log }, GroupPeers::Own(peers));
            replica.begin_turn(contention);
            replica.step(&mut wal, &mut peers, metrics, fx);
            replica.end_turn(KeyspaceId::of(None), contention);
            replica.update_peers(&wal, &mut peers, fx);
        }
        let mut is_write_first = false;
        if let Some(hosted) = self.hosted.as_mut().filter(|hosted| hosted.is_in_use()) {
            is_write_first = hosted.run(wal, &memory.ledger, contention, metrics, fx);
            hosted.clean(wal, self.local.as_mut().map(|it| (&mut it.replica, &mut it.log)));
        }
        if let Some(local) = &mut self.local {
            if is_cover_due {
                GroupWal { wal, log: &mut local.log }.append_commit();
            }
            let leader = local.replica.leader_state();
            self.sessions.context.observe_leader(leader);
            self.notify_cores(leader, fx);
        }
        let context = &mut self.sessions.context;
        self.wal.maybe_write(context.now_us, &mut context.metrics, fx);
        is_write_first
    }

    /// Takes the page file that an `Effect::StoreOpen` asked for. A meta page is empty if it lies
    /// beyond the end of the file, and `None` if reading it failed. Call `step` afterwards.
    pub fn on_store_opened(&mut self, group: HostedId, map: M, meta_pages: [Option<Vec<u8>>; 2]) {
        let hosted = self.hosted.as_mut().expect("only a hosting core opens stores");
        hosted.on_store_opened((group, map, meta_pages));
    }

    /// The driver cannot open that page file now. The group counts as failed until it can.
    pub fn on_store_refused(&mut self, group: HostedId) {
        self.hosted.as_mut().expect("only a hosting core opens stores").report_failed(group);
    }

    /// The hosted groups that run on this core.
    pub fn hosted_replicas(&self) -> impl Iterator<Item = HostedReplica<'_, M>> {
        self.hosted.iter().flat_map(|hosted| hosted.replicas())
    }

    /// The metrics of this core's hosted groups, if one has started or stopped since the last call.
    #[inline]
    pub fn take_hosted_metrics(&mut self) -> Option<Vec<GroupMetrics>> {
        self.hosted.as_mut()?.take_metrics()
    }

    /// On core 0, the gauges of the member's summary, if a group was added or dropped since the last call.
    #[inline]
    pub fn take_state_gauges(&mut self) -> Option<Vec<StateGauge>> {
        self.local.as_mut()?.replica.take_state_gauges()
    }

    /// A hosted group's page map, for the driver and the simulator.
    pub fn hosted_page_map_mut(&mut self, group: HostedId) -> Option<&mut M> {
        self.hosted.as_mut()?.page_map_mut(group)
    }

    /// Sends the samples of this core's requests to the cores that run their groups.
    #[inline(never)]
    fn tick_observer(&mut self, fx: &mut Effects) {
        let Context { sampler, config, now_us, .. } = &mut self.sessions.context;
        self.observer.audit.review(*now_us, false, fx);
        let own = if self.local.is_some() { self.core } else { DEFAULT_OWNER };
        let mut by_core: BTreeMap<CoreId, Vec<Sample>> = BTreeMap::new();
        for sample in sampler.take_due(*now_us) {
            let to = if sample.group == GroupKey::OWN { own } else { config.core_of(sample.group) };
            by_core.entry(to).or_default().push(sample);
        }
        for (to, samples) in by_core {
            if to == self.core {
                self.on_forwarded(Message::Samples(samples), fx);
            } else if self.stopping.is_none() {
                fx.push(Effect::Forward { to, message: Box::new(Message::Samples(samples)) });
            }
        }
    }

    /// Logs a slow call with its user, or passes it to the core that knows the user.
    #[cold]
    #[inline(never)]
    fn log_slow_call(&self, mut call: SlowCall, fx: &mut Effects) {
        let user = match (&call.claim, &self.local) {
            (Claim::Token(token), Some(local)) => local.replica.user_of_token(token),
            (Claim::Token(_), None) if self.stopping.is_none() => {
                let message = Box::new(Message::SlowCall(Box::new(call)));
                return fx.push(Effect::Forward { to: DEFAULT_OWNER, message });
            }
            (Claim::Certified(user), _) => Some(&**user),
            (Claim::LoggedIn(login), _) => Some(&*login.name),
            (Claim::Token(_) | Claim::Anonymous | Claim::Member, _) => None,
        };
        call.fields.extend(user.map(|user| ("user", log_fields::text(user))));
        fx.warn("request stats", call.fields);
    }

    /// The Raft status of this core's group, if it has one.
    pub fn raft_status(&self) -> Option<raft::Status> {
        self.local.as_ref().map(|local| local.replica.raft_status())
    }

    /// The core's metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.sessions.context.metrics
    }

    /// The store, for a simulator that checks which pages are resident.
    pub fn store(&self) -> Option<&Store<M>> {
        self.local.as_ref().map(|local| local.replica.store())
    }

    /// The page map, for a simulator that keeps the pages on the heap.
    pub fn page_map_mut(&mut self) -> Option<&mut M> {
        self.local.as_mut().map(|local| local.replica.page_map_mut())
    }

    /// Records the duration of a step in the metrics.
    pub fn observe_step_us(&mut self, us: u64) {
        self.sessions.context.metrics.end_step(us);
    }

    /// Handles disk completions. They come first because they free buffers that the rest of the
    /// step needs.
    fn on_completions(&mut self, inputs: &mut Vec<Input>, fx: &mut Effects) {
        let Shard { local, wal, hosted, sessions, .. } = self;
        let (now_us, metrics) = (sessions.context.now_us, &mut sessions.context.metrics);
        inputs.retain_mut(|input| {
            match (&mut *input, &mut *hosted) {
                (Input::WalSynced { end, buffer }, hosted) => {
                    wal.on_synced(*end, std::mem::take(buffer), now_us, metrics);
                    if let Some(hosted) = hosted {
                        hosted.on_wal_synced(wal);
                    }
                    wal.release(fx);
                }
                (Input::WalSegmentReady { segment }, _) => wal.on_segment_ready(*segment),
                (Input::WalSegmentRefused, _) => wal.on_segment_refused(now_us, fx),
                (Input::PagesFaulted { count }, Some(hosted)) => {
                    hosted.on_pages_faulted();
                    metrics.add(Scalar::PageFaults, if local.is_none() { *count } else { 0 });
                }
                (Input::DiskSpaceLow { is_low }, hosted) => {
                    wal.on_disk_space(*is_low);
                    if let Some(hosted) = hosted {
                        hosted.on_disk_space(*is_low);
                    }
                }
                (input, _) if !input.is_disk_event() => return true,
                _ => {}
            }
            let Some(LocalReplica { replica, log, .. }) = local else { return false };
            match input {
                Input::WalSynced { .. } => {
                    log.on_synced(wal).into_iter().for_each(|number| replica.on_persisted(number));
                }
                Input::WalSegmentReady { .. } | Input::WalSegmentRefused => {}
                Input::PageFetched { .. } | Input::PageRead { .. } | Input::PagesFaulted { .. } => {
                    replica.on_read_input(input, now_us, metrics);
                }
                Input::DiskSpaceLow { is_low } => replica.on_disk_space(*is_low, fx),
                _ => replica.on_page_input(input, &mut GroupWal { wal, log }, metrics, fx),
            }
            false
        });
    }

    /// Passes peer events to the replica, in order, before this step's calls and ticks.
    fn run_peers(&mut self, fx: &mut Effects) {
        let Some(local) = &mut self.local else { return };
        let now_us = self.sessions.context.now_us;
        local.replica.begin_step(now_us);
        local.peers.tick(now_us, fx);
        local.peers.on_metadata_durable(&GroupWal { wal: &mut self.wal, log: &mut local.log }, fx);
        if local.peers.has_events() {
            let mut events = local.peers.take_events();
            for event in events.drain(..) {
                local.replica.on_peer_event(event, &mut GroupPeers::Own(&mut local.peers), fx);
            }
            local.peers.recycle_events(events);
        }
        if local.replica.has_left(fx)
            && self.stopping.is_none()
            && local.publisher.as_ref().is_none_or(Publisher::have_groups_left)
        {
            self.on_removed(self.core, fx);
        }
    }

    /// Records that the group of `core` has removed this member. The process ends only when all
    /// groups have done so, because a remaining group may need this member's vote to commit the
    /// removal.
    #[cold]
    #[inline(never)]
    fn on_removed(&mut self, core: CoreId, fx: &mut Effects) {
        let is_new = self.removed_from.insert(core);
        if self.core != DEFAULT_OWNER {
            if is_new {
                let message = Box::new(Message::LeftGroup(core));
                fx.push(Effect::Forward { to: DEFAULT_OWNER, message });
            }
        } else if self.removed_from.len() == self.sessions.context.config.keyspaces.len() {
            fx.push(Effect::EndProcess);
        }
    }

    fn on_input(&mut self, input: Input, fx: &mut Effects) {
        match input {
            Input::Received { connection, bytes } => self.on_received(connection, bytes, fx),
            Input::Transmitted { connection, size_bytes } => {
                match (&mut self.local, &mut self.hosted) {
                    (Some(local), _) if local.peers.has(connection) => {
                        local.peers.on_transmitted(connection, size_bytes);
                    }
                    (_, Some(hosted)) if hosted.peers.has(connection) => {
                        hosted.peers.on_transmitted(connection, size_bytes);
                    }
                    _ => self.sessions.on_transmitted(connection, size_bytes),
                }
            }
            Input::Forwarded { message, .. } => self.on_forwarded(*message, fx),
            other => self.on_rare_input(other, fx),
        }
    }

    /// Handles bytes from a peer or a client.
    fn on_received(&mut self, connection: ConnectionId, bytes: Vec<u8>, fx: &mut Effects) {
        if let Some(hosted) = self.hosted.as_mut().filter(|hosted| hosted.peers.has(connection)) {
            hosted.peers.on_received(connection, &bytes, fx);
            return fx.spent_inputs.push(bytes);
        }
        let local = self.local.as_mut().filter(|local| local.peers.has(connection));
        let Some(local) = local else { return self.sessions.on_received(connection, bytes, fx) };
        let mut context = HandshakeContext {
            removed_ids: local.replica.refused_ids(),
            cluster_version: local.replica.cluster_version(),
            wal: Some(GroupWal { wal: &mut self.wal, log: &mut local.log }),
        };
        let diverted = local.peers.on_received(connection, &bytes, &mut context, fx);
        fx.spent_inputs.push(bytes);
        match diverted {
            None => {}
            Some(Diverted::OtherProtocol(bytes)) => {
                self.sessions.on_peer_port_accepted(connection);
                self.sessions.on_received(connection, bytes, fx);
            }
            Some(Diverted::Shared(bytes)) => {
                let peers = &mut self.hosted.as_mut().expect("core 0 hosts groups").peers;
                peers.on_accepted(connection);
                peers.on_received(connection, &bytes, fx);
            }
        }
    }

    /// Handles an input of a peer connection. Returns any other input.
    fn on_peer_input(&mut self, input: Input, fx: &mut Effects) -> Option<Input> {
        if let Input::Accepted { connection, listener: ListenerKind::Peer } = input {
            match (&mut self.local, &mut self.hosted) {
                (Some(local), _) => local.peers.on_accepted(connection, fx),
                (None, Some(hosted)) => hosted.peers.on_accepted(connection),
                (None, None) => unreachable!("a core without a keyspace hosts groups"),
            }
            return None;
        }
        let input = match &mut self.local {
            Some(local) => local.peers.on_input(input)?,
            None => input,
        };
        match &mut self.hosted {
            Some(hosted) => hosted.peers.on_input(input),
            None => Some(input),
        }
    }

    /// Handles the inputs that are not on the hot path.
    #[inline(never)]
    fn on_rare_input(&mut self, input: Input, fx: &mut Effects) {
        let Some(input) = self.on_peer_input(input, fx) else { return };
        match input {
            Input::Accepted { connection, listener } => {
                self.sessions.on_accepted(connection, listener)
            }
            Input::Described { connection, remote, is_tls } => {
                self.sessions.on_described(connection, remote, is_tls)
            }
            Input::Certified { connection, user } => self.sessions.on_certified(connection, user),
            Input::Named { connection, name } => self.sessions.on_named(connection, &name),
            Input::SessionMoved { connection, session } => {
                self.sessions.on_moved(connection, *session, fx)
            }
            Input::Closed { connection } => {
                self.sessions.on_closed(connection);
                self.counted.on_closed(connection, &mut self.sessions);
            }
            Input::MetricsRead { token, text } => self.sessions.on_metrics(token, text),
            Input::PasswordDone { number, outcome } => {
                let local = self.local.as_mut().expect("only a replica submits such jobs");
                local.replica.on_password(number, outcome);
            }
            Input::TokenDone { number, outcome } => {
                let local = self.local.as_mut().expect("only a replica submits such jobs");
                local.replica.on_token(number, outcome);
            }
            Input::OfGroup { group, input } => {
                let hosted = self.hosted.as_mut().expect("only a hosting core has such effects");
                hosted.on_completion(group, *input, &mut self.wal, fx);
            }
            Input::StoreRemoved { group } => {
                let hosted = self.hosted.as_mut().expect("only a hosting core has such effects");
                hosted.on_store_removed(group, &mut self.wal, fx);
            }
            Input::ShutdownRequested => self.on_shutdown(),
            Input::Received { .. } | Input::Transmitted { .. } | Input::Forwarded { .. } => {
                unreachable!("`on_input` handles these")
            }
            Input::Dialed { .. } | Input::DialError { .. } | Input::DialFailed { .. } => {
                unreachable!("each dial completes once")
            }
            Input::WalSynced { .. }
            | Input::WalSegmentReady { .. }
            | Input::WalSegmentRefused
            | Input::PageFetched { .. }
            | Input::PageRead { .. }
            | Input::PagesFaulted { .. }
            | Input::PagesSynced { .. }
            | Input::MetaSynced { .. }
            | Input::StagingSynced { .. }
            | Input::StagingOutOfSpace { .. }
            | Input::PagesInstalled
            | Input::DiskSpaceLow { .. } => unreachable!("`on_completions` handles these"),
        }
    }

    #[inline(never)]
    fn on_forwarded(&mut self, message: Message, fx: &mut Effects) {
        match (message, &mut self.local) {
            (Message::Call(origin, call), _) => self.route_call(origin, call, fx),
            (Message::ChargedCall(charged), _) => {
                let (origin, call, charge) = *charged;
                drop(charge);
                self.route_call(origin, call, fx);
            }
            (Message::Catalog(catalog), Some(local)) if self.hosted.is_none() => {
                local.replica.adopt_policy_of(&catalog)
            }
            (Message::Catalog(catalog), _) => self.on_catalog(catalog, fx),
            (Message::HostReport(core, report), Some(local)) => {
                let publisher = local.publisher.as_mut().expect("reports go to core 0");
                publisher.on_report(core, *report);
                local.replica.on_host_reports(publisher);
            }
            (Message::MembersChanged { is_removed, cluster_version }, Some(local)) => {
                local.replica.on_default_changed(is_removed, cluster_version);
            }
            (Message::DefaultAuth { is_enabled }, Some(local)) => {
                local.replica.on_default_auth(is_enabled);
            }
            (Message::KeyspaceMembers(core, ids), Some(local)) => {
                local.replica.on_keyspace_members(core, ids);
            }
            (Message::GroupState(state), Some(local)) => local.replica.on_group_state(*state),
            (Message::Refusals(group, refusals), Some(local)) => {
                local.replica.on_refusals(group, refusals)
            }
            (Message::Counted(origin), _) => self.counted.add(origin, &mut self.sessions),
            (Message::LeftGroup(core), Some(_)) => self.on_removed(core, fx),
            (Message::SlowCall(call), Some(_)) => self.log_slow_call(*call, fx),
            (Message::Samples(samples), _) => {
                let users = &token_users(&self.local, &self.hosted);
                self.observer.samples.add(samples, users, self.sessions.context.now_us);
            }
            (Message::Relay(response), _) => {
                let message = (response.origin.core, Message::Response(*response));
                self.route_messages(&mut vec![message], fx);
            }
            (Message::Stopped, Some(_)) => {
                self.forwarding_cores =
                    self.forwarding_cores.checked_sub(1).expect("each stops once");
            }
            (mut response, _) => self.deliver(&mut response),
        }
    }

    /// Delivers a response or event to one of this core's sessions, or to its replica.
    fn deliver(&mut self, message: &mut Message) {
        match (&mut *message, &mut self.local) {
            (Message::Response(response), local) if response.origin.replica_slot().is_some() => {
                match (response.origin.replica_slot(), local, &mut self.hosted) {
                    (Some(0), Some(LocalReplica { replica, peers, .. }), _) => {
                        replica.on_response(response, &GroupPeers::Own(peers));
                    }
                    (Some(slot), _, Some(hosted)) => hosted.on_default_response(slot, response),
                    _ => unreachable!("the replica that called is on this core"),
                }
            }
            (
                Message::Response(CallResponse { origin, .. })
                | Message::Put(PutAck { origin, .. }),
                _,
            ) => {
                self.coalescing.on_response(*origin);
                self.sessions.on_message(message);
            }
            _ => self.sessions.on_message(message),
        }
    }

    /// Routes the sessions' calls.
    fn route_calls(&mut self, fx: &mut Effects) {
        if self.sessions.context.calls.is_empty() {
            return;
        }
        let mut calls = std::mem::take(&mut self.sessions.context.calls);
        for (origin, call) in calls.drain(..) {
            self.coalescing.on_call(origin, &call);
            self.route_call(origin, call, fx);
        }
        // A refusal can let its session make further calls.
        calls.append(&mut self.sessions.context.calls);
        self.sessions.context.calls = calls;
    }

    /// Passes a call to its replica, or forwards it to the core that has the replica.
    #[inline]
    fn route_call(&mut self, origin: Origin, call: Call, fx: &mut Effects) {
        match call {
            Call::Observed(observed) => self.route_observed(origin, observed, fx),
            call => self.pass_call(origin, call, fx),
        }
    }

    #[cold]
    #[inline(never)]
    fn route_observed(&mut self, origin: Origin, observed: Box<ObservedCall>, fx: &mut Effects) {
        let context = &self.sessions.context;
        let is_local = match origin.group {
            GroupKey::OWN => self.local.is_some(),
            group => self.hosted.is_some() && context.config.core_of(group) == self.core,
        };
        let call = match is_local {
            true => {
                let users = &token_users(&self.local, &self.hosted);
                self.observer.on_call(origin, *observed, (context, users), fx)
            }
            false => Call::Observed(observed),
        };
        self.pass_call(origin, call, fx);
    }

    #[inline(always)]
    fn pass_call(&mut self, origin: Origin, call: Call, fx: &mut Effects) {
        let to = match (origin.group, &mut self.local) {
            (GroupKey::OWN, Some(local)) => return local.replica.on_call(origin, call),
            (GroupKey::OWN, None) => DEFAULT_OWNER,
            (group, _) => self.sessions.context.config.core_of(group),
        };
        match &mut self.hosted {
            Some(hosted) if to == self.core => {
                hosted.on_call(origin, call, &self.sessions.context.memory)
            }
            _ => {
                self.sessions.context.metrics.add(Scalar::CrossCoreCalls, 1);
                self.sessions.forward(to, origin, call, fx);
            }
        }
    }

    /// Sends the hosting cores the catalog, once it may be published.
    #[cold]
    #[inline(never)]
    fn publish_catalog(&mut self, fx: &mut Effects) {
        let Some(LocalReplica { replica, log, publisher: Some(publisher), .. }) = &mut self.local
        else {
            unreachable!("the caller checked");
        };
        let mut wal = GroupWal { wal: &mut self.wal, log };
        let catalog = publisher.run(&mut wal, |index_min| replica.catalog(index_min));
        replica.on_host_reports(publisher);
        // The responses leave through the outbox, and so after the catalog.
        replica.on_catalog_due(catalog.as_ref().map(|catalog| catalog.index));
        let Some(catalog) = catalog.map(Arc::new) else { return };
        replica.on_catalog(&catalog);
        let config = &self.sessions.context.config;
        let owners = (0..).map(CoreId).zip(&config.keyspaces).skip(1);
        let fixed = owners.filter(|(_, it)| catalog.policies.contains_key(&it.name)).map(|it| it.0);
        for to in config.hosting_cores().into_iter().skip(1).chain(fixed) {
            fx.push(Effect::Forward { to, message: Box::new(Message::Catalog(catalog.clone())) });
        }
        self.on_catalog(catalog, fx);
        fx.step_again();
    }

    fn on_catalog(&mut self, catalog: Arc<Catalog>, fx: &mut Effects) {
        self.sessions.on_message(&mut Message::Catalog(Arc::clone(&catalog)));
        self.hosted.as_mut().expect("only hosting cores get a catalog").on_catalog(catalog, fx);
    }

    /// Notifies other cores of changes. Keyspace owners exchange membership changes, and the
    /// default keyspace's owner sends leader changes to the cores without a keyspace.
    fn notify_cores(&mut self, leader: LeaderState, fx: &mut Effects) {
        let local = self.local.as_mut().expect("only a keyspace owner notifies");
        let membership_change = local.replica.take_membership_change();
        let is_leader_sent =
            self.sent_leader == LeaderState { revision: self.sent_leader.revision, ..leader };
        if membership_change.is_some() || !is_leader_sent {
            self.send_changes(membership_change, leader, is_leader_sent, fx);
        }
        let publisher = self.local.as_ref().and_then(|local| local.publisher.as_ref());
        if publisher.is_some_and(Publisher::has_work) {
            self.publish_catalog(fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn send_changes(
        &mut self,
        membership_change: Option<bool>,
        leader: LeaderState,
        is_leader_sent: bool,
        fx: &mut Effects,
    ) {
        self.sent_leader = leader;
        let local = self.local.as_mut().expect("only a keyspace owner notifies");
        let config = &self.sessions.context.config;
        let owners = config.keyspaces.len() as u16;
        if config.follows_default() {
            if membership_change.is_some() {
                let message = Message::KeyspaceMembers(self.core, local.replica.holder_ids());
                fx.push(Effect::Forward { to: DEFAULT_OWNER, message: Box::new(message) });
            }
            return;
        }
        if let Some(is_removed) = membership_change {
            local.publisher.as_mut().expect("this is the default keyspace").on_change();
            for core in (1..owners).map(CoreId) {
                let cluster_version = leader.cluster_version;
                let message = Box::new(Message::MembersChanged { is_removed, cluster_version });
                fx.push(Effect::Forward { to: core, message });
            }
        }
        if is_leader_sent {
            return;
        }
        let is_budget_shared = std::mem::replace(&mut self.is_budget_shared, true);
        for core in (owners..config.cores).map(CoreId) {
            if !is_budget_shared {
                let message =
                    Box::new(Message::Budget(self.sessions.context.memory.ledger.clone()));
                fx.push(Effect::Forward { to: core, message });
            }
            fx.push(Effect::Forward { to: core, message: Box::new(Message::Leader(leader)) });
        }
    }

    /// Sends the replica's responses and events to the cores or peers that requested them.
    fn route_outbox(&mut self, fx: &mut Effects) {
        if let Some(hosted) = self.hosted.as_mut().filter(|hosted| !hosted.outbox.is_empty()) {
            let mut messages = std::mem::take(&mut hosted.outbox);
            self.route_messages(&mut messages, fx);
            let outbox = &mut self.hosted.as_mut().expect("checked above").outbox;
            messages.append(outbox);
            *outbox = messages;
        }
        let Some(local) = &mut self.local else { return };
        if local.replica.outbox().is_empty() {
            return;
        }
        let mut messages = std::mem::take(local.replica.outbox());
        self.route_messages(&mut messages, fx);
        let outbox = self.local.as_mut().expect("checked above").replica.outbox();
        if outbox.is_empty() {
            *outbox = messages;
        } else {
            // A response to the replica itself produced further messages.
            fx.step_again();
        }
    }

    /// Routes and removes all `messages`.
    #[inline]
    fn route_messages(&mut self, messages: &mut Vec<(CoreId, Message)>, fx: &mut Effects) {
        if !self.observer.audit.is_empty() {
            let users = &token_users(&self.local, &self.hosted);
            messages.iter().for_each(|(_, it)| self.observer.audit.on_message(it, users, fx));
        }
        for (core, message) in messages.iter_mut() {
            let core = *core;
            let is_for_replica = matches!(
                message,
                Message::Call(..)
                    | Message::HostReport(..)
                    | Message::GroupState(_)
                    | Message::Refusals(..)
                    | Message::Counted(_)
            );
            if core == self.core && !is_for_replica {
                self.deliver(message);
                continue;
            }
            // Move the message out. The placeholder is dropped by `clear` below.
            let message = std::mem::replace(message, Message::LeftGroup(core));
            if core == self.core {
                self.on_forwarded(message, fx);
            } else if core == REMOTE_CORE {
                let local = self.local.as_mut().expect("hosted groups respond to their own peers");
                respond_to_peer(&mut GroupPeers::Own(&mut local.peers), message);
            } else {
                fx.push(Effect::Forward { to: core, message: Box::new(message) });
            }
        }
        messages.clear();
    }

    fn on_shutdown(&mut self) {
        if self.stopping.is_some() {
            return;
        }
        let since_us = self.sessions.context.now_us;
        self.stopping = Some(Stopping { since_us, are_streams_ended: false });
        self.sessions.on_shutdown();
        if let Some(hosted) = &mut self.hosted {
            hosted.on_shutdown();
        }
        if let Some(local) = &mut self.local {
            local.replica.on_shutdown();
        }
    }

    fn run_stop(&mut self, fx: &mut Effects) {
        if self.stopping.is_some() {
            self.advance_shutdown(fx);
        }
    }

    /// Advances a shutdown: finishes pending calls, ends the streams, and then emits
    /// `Effect::Stop`.
    #[cold]
    #[inline(never)]
    fn advance_shutdown(&mut self, fx: &mut Effects) {
        let Some(stopping) = &mut self.stopping else { return };
        let elapsed_us = self.sessions.context.now_us - stopping.since_us;
        if !stopping.are_streams_ended && STOP_STREAMS_US <= elapsed_us {
            stopping.are_streams_ended = true;
            self.sessions.end_streams();
        }
        let is_quiet = self.local.as_ref().is_none_or(|local| local.replica.is_idle())
            && self.hosted.as_ref().is_none_or(|hosted| hosted.is_idle())
            && self.wal.is_idle();
        let are_clients_gone = self.sessions.session_count() == 0 && self.forwarding_cores == 0;
        if (is_quiet && are_clients_gone) || STOP_US_MAX <= elapsed_us {
            self.is_stopped = true;
            self.observer.audit.review(self.sessions.context.now_us, true, fx);
            if self.local.is_none() {
                fx.push(Effect::Forward { to: DEFAULT_OWNER, message: Box::new(Message::Stopped) });
            }
            return fx.push(Effect::Stop);
        }
        fx.wake_at(self.sessions.context.now_us + 20_000);
    }
}

/// Returns the function that finds the user of a token in one of a core's groups.
fn token_users<'a, M: PageMap>(
    local: &'a Option<LocalReplica<M>>,
    hosted: &'a Option<Box<HostedGroups<M>>>,
) -> impl Fn(GroupKey, &[u8]) -> Option<Arc<str>> + 'a {
    move |group, token| {
        let user = match group {
            GroupKey::OWN => local.as_ref()?.replica.user_of_token(token),
            group => hosted.as_ref()?.user_of_token(group, token),
        };
        user.map(Arc::from)
    }
}

/// Returns the snapshot whose installation the WAL shows as unfinished. The caller must copy its
/// pages from the staging file before it opens the shard.
///
/// # Errors
/// Fails if the WAL cannot be read. [`Shard::open`] would fail too.
pub fn pending_install(
    source: &impl SegmentSource,
    group: u64,
) -> Result<Option<Install>, StartError> {
    let recovered = recover(&WalFiles::new(source)).map_err(StartError::Wal)?;
    Ok(recovered.groups.get(&GroupId(group)).and_then(|group| group.state.install))
}

/// The metric labels of each gRPC method, in metric order.
pub fn method_labels() -> Vec<MethodLabels> {
    let labels = Method::ALL.iter().map(|method| MethodLabels {
        grpc_type: method.kind().grpc_type(),
        service: method.service(),
        method: method.name(),
    });
    labels.collect()
}
