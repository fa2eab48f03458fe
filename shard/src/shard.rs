//! Defines `Shard`, the state machine that runs on one of a member's event-loop threads. It ties
//! together the client connections, the replica (this member's Raft node and store), the WAL and
//! the connections to other members.
//!
//! A *step* is one call of `Shard::step`. It takes the I/O events since the previous call as
//! inputs, and returns I/O requests, called *effects*.
//!
//! Invariants:
//! - A step consumes all inputs: disk completions first, then the rest in order.
//! - A step does no I/O itself.
//! - The same inputs at the same times produce the same effects.

use std::collections::BTreeSet;

use engine::page::map::PageMap;
use engine::page::store::Store;
use engine::wal::position::GroupId;
use engine::wal::record::Install;
use engine::wal::recovery::recover;
use engine::wal::source::SegmentSource;
use engine::wal::writer::Writer;
use net::etcd::method::Method;
use net::peer::{self, LeaderRequestError, PeerMessage, SendError};

use crate::call::{
    CallResponse, Claim, LeaderState, Message, PutAck, REMOTE_CORE, REPLICA_ITSELF, SlowCall,
};
use crate::config::{Config, DEFAULT_OWNER};
use crate::effect::{Effect, Effects};
use crate::input::{ConnectionId, CoreId, Input, ListenerKind};
use crate::io_policy::{Coalescing, IoHint};
use crate::limits::MEMORY_POLL_US;
use crate::log_fields;
use crate::metrics::Metrics;
use crate::metrics::method::MethodLabels;
use crate::peers::{HandshakeContext, Peers};
use crate::replica::{
    CheckpointChoice, Replica, StartError, WalFiles, choose_checkpoint, leader_response_of,
};
use crate::session::{Context, SessionLayer};
use crate::shared_budget::SharedBudget;
use crate::wal::ShardWal;

/// A shutdown ends after this long, even if work remains.
const STOP_US_MAX: u64 = 4_000_000;
/// Client streams are ended this long after a shutdown begins.
const STOP_STREAMS_US: u64 = 1_000_000;

/// The state machine of one core.
pub struct Shard<M> {
    sessions: SessionLayer,
    coalescing: Coalescing,
    /// The keyspace that this core owns, if any. Core 0 owns the default keyspace.
    local: Option<LocalReplica<M>>,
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

/// The replica of a keyspace, with its WAL and its peer connections.
struct LocalReplica<M> {
    replica: Replica<M>,
    wal: ShardWal,
    peers: Peers,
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
        assert!(config.is_owner());
        let chosen = choose_checkpoint(meta_pages);
        let has_checkpoint = !matches!(chosen, CheckpointChoice::NoneYet);
        let files = WalFiles::new(source);
        let explain = |error| files.explain(error, meta_pages);
        let (start, group, is_metadata_lost) =
            files.recover(&config, has_checkpoint).map_err(explain)?;
        let incarnation = start.run.0;
        let mut wal =
            ShardWal::new(Writer::new(start), &config, group.last_index, group.hard_state);
        if group.install.is_some() {
            // `Replica::recover` fails unless the snapshot's pages are in the page file.
            wal.append_installed();
        }
        let replica =
            Replica::recover(config.clone(), map, chosen, group, incarnation, &wal, now_us)
                .map_err(explain)?;
        let peers = Peers::new(&config, incarnation, &wal, is_metadata_lost);
        Ok(Shard::new(config, Some(LocalReplica { replica, wal, peers })))
    }

    /// Creates the shard of a core that owns no keyspace. It serves connections and forwards their
    /// calls to the default keyspace.
    pub fn without_groups(config: Config) -> Shard<M> {
        assert!(!config.is_owner());
        Shard::new(config, None)
    }

    fn new(config: Config, mut local: Option<LocalReplica<M>>) -> Shard<M> {
        let core = config.core;
        let without_keyspace = usize::from(config.cores) - config.keyspaces.len();
        let forwarding_cores = if core == DEFAULT_OWNER { without_keyspace } else { 0 };
        let sessions = SessionLayer::new(Context::new(config, Method::ALL.len()));
        if let Some(local) = &mut local {
            local.replica.limit_responses(&sessions.context.memory);
        }
        let (sent_leader, removed_from) = (LeaderState::default(), BTreeSet::new());
        Shard {
            sessions,
            coalescing: Coalescing::default(),
            local,
            core,
            sent_leader,
            is_budget_shared: false,
            removed_from,
            forwarding_cores,
            stopping: None,
            is_stopped: false,
        }
    }

    /// Lets this core's keyspace lend and borrow memory. Without this, it has just its own share.
    pub fn share_budget(&mut self, shared: SharedBudget) {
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
        if inputs.iter().any(Input::is_disk_event) {
            self.on_completions(inputs, fx);
        }
        self.sessions.run_deferred(fx);
        for input in inputs.drain(..) {
            self.on_input(input, fx);
        }
        self.sessions.tick(fx);
        self.run_peers(fx);
        self.route_calls(fx);
        if let Some(local) = &mut self.local {
            let metrics = &mut self.sessions.context.metrics;
            local.replica.step(&mut local.wal, &mut local.peers, metrics, fx);
            local.wal.maybe_write(now_us, metrics, fx);
            local.replica.update_peers(&local.wal, &mut local.peers, fx);
            let leader = local.replica.leader_state();
            self.sessions.context.observe_leader(leader);
            self.notify_cores(leader, fx);
        }
        self.route_outbox(fx);
        self.run_stop(fx);
        self.sessions.flush(fx);
        // A flush can lift backpressure, which lets sessions parse more calls.
        self.route_calls(fx);
        let mut is_write_first = false;
        if let Some(local) = &mut self.local {
            local.peers.flush(fx);
            local.peers.publish(&mut self.sessions.context.metrics);
            is_write_first = local.replica.is_write_first();
            if local.replica.needs_step_again() {
                fx.step_again();
            }
            if local.replica.waits_for_memory() {
                fx.wake_at(now_us + MEMORY_POLL_US);
            }
        }
        let has_deferred_input = self.sessions.has_deferred_input();
        let metrics = &mut self.sessions.context.metrics;
        let until_us = self.coalescing.until_us();
        fx.hint = IoHint::decide(fx.hint, is_write_first, has_deferred_input, until_us, metrics);
        self.sessions.context.metrics.flush_tally();
        self.sessions.context.flush_effects(fx);
        if !self.sessions.context.log.is_empty() {
            for call in self.sessions.context.log.flush(fx) {
                self.log_slow_call(call, fx);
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
        let Some(local) = &mut self.local else { return };
        let now_us = self.sessions.context.now_us;
        let metrics = &mut self.sessions.context.metrics;
        inputs.retain_mut(|input| match input {
            Input::WalSynced { end, buffer } => {
                let buffer = std::mem::take(buffer);
                if let Some(number) = local.wal.on_synced(*end, buffer, now_us, metrics) {
                    local.replica.on_persisted(number);
                }
                local.wal.release(fx);
                false
            }
            Input::WalSegmentReady { segment } => {
                local.wal.on_segment_ready(*segment);
                false
            }
            Input::PageFetched { .. } | Input::PageRead { .. } | Input::PagesFaulted { .. } => {
                local.replica.on_read_input(input, now_us, metrics);
                false
            }
            Input::PagesSynced { .. }
            | Input::MetaSynced { .. }
            | Input::StagingSynced { .. }
            | Input::StagingOutOfSpace { .. }
            | Input::PagesInstalled => {
                local.replica.on_page_input(input, &mut local.wal, metrics, fx);
                false
            }
            Input::DiskSpaceLow { is_low } => {
                local.replica.on_disk_space(*is_low, fx);
                false
            }
            _ => true,
        });
    }

    /// Passes peer events to the replica, in order, before this step's calls and ticks.
    fn run_peers(&mut self, fx: &mut Effects) {
        let Some(local) = &mut self.local else { return };
        let now_us = self.sessions.context.now_us;
        local.replica.begin_step(now_us);
        local.peers.tick(now_us, fx);
        local.peers.on_metadata_durable(&local.wal, fx);
        if local.peers.has_events() {
            let mut events = local.peers.take_events();
            for event in events.drain(..) {
                local.replica.on_peer_event(event, &mut local.peers, fx);
            }
            local.peers.recycle_events(events);
        }
        if local.replica.has_left(fx) && self.stopping.is_none() {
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
            Input::Transmitted { connection, size_bytes } => match &mut self.local {
                Some(local) if local.peers.has(connection) => {
                    local.peers.on_transmitted(connection, size_bytes);
                }
                _ => self.sessions.on_transmitted(connection, size_bytes),
            },
            Input::Forwarded { message, .. } => self.on_forwarded(*message, fx),
            other => self.on_rare_input(other, fx),
        }
    }

    /// Handles bytes from a peer or a client.
    fn on_received(&mut self, connection: ConnectionId, bytes: Vec<u8>, fx: &mut Effects) {
        let local = self.local.as_mut().filter(|local| local.peers.has(connection));
        let Some(local) = local else { return self.sessions.on_received(connection, bytes, fx) };
        let cluster_version = local.replica.cluster_version();
        let context =
            HandshakeContext { removed_ids: local.replica.refused_ids(), cluster_version };
        let other_protocol =
            local.peers.on_received(connection, &bytes, &context, &mut local.wal, fx);
        fx.spent_inputs.push(bytes);
        if let Some(other_protocol) = other_protocol {
            self.sessions.on_peer_port_accepted(connection);
            self.sessions.on_received(connection, other_protocol.bytes, fx);
        }
    }

    /// Handles an input of a peer connection. Returns any other input.
    fn on_peer_input(&mut self, input: Input, fx: &mut Effects) -> Option<Input> {
        let Some(local) = &mut self.local else { return Some(input) };
        match input {
            Input::Accepted { connection, listener: ListenerKind::Peer } => {
                local.peers.on_accepted(connection, fx);
            }
            Input::Closed { connection } if local.peers.has(connection) => {
                local.peers.on_closed(connection);
            }
            Input::Dialed { dial, connection } => local.peers.on_dialed(dial, connection),
            Input::DialError { dial, error } => local.peers.on_dial_error(dial, error),
            Input::DialFailed { dial, failure } => local.peers.on_dial_failed(dial, failure),
            other => return Some(other),
        }
        None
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
            Input::Closed { connection } => self.sessions.on_closed(connection),
            Input::MetricsRead { token, text } => self.sessions.on_metrics(token, text),
            Input::PasswordDone { number, outcome } => {
                let local = self.local.as_mut().expect("only a replica submits such jobs");
                local.replica.on_password(number, outcome);
            }
            Input::TokenDone { number, outcome } => {
                let local = self.local.as_mut().expect("only a replica submits such jobs");
                local.replica.on_token(number, outcome);
            }
            Input::ShutdownRequested => self.on_shutdown(),
            Input::Received { .. } | Input::Transmitted { .. } | Input::Forwarded { .. } => {
                unreachable!("`on_input` handles these")
            }
            Input::Dialed { .. } | Input::DialError { .. } | Input::DialFailed { .. } => {
                unreachable!("a core without groups never dials")
            }
            Input::WalSynced { .. }
            | Input::WalSegmentReady { .. }
            | Input::PageFetched { .. }
            | Input::PageRead { .. }
            | Input::PagesFaulted { .. }
            | Input::PagesSynced { .. }
            | Input::MetaSynced { .. }
            | Input::StagingSynced { .. }
            | Input::StagingOutOfSpace { .. }
            | Input::PagesInstalled
            | Input::DiskSpaceLow { .. } => unreachable!("a core without groups has no disk"),
        }
    }

    #[inline(never)]
    fn on_forwarded(&mut self, message: Message, fx: &mut Effects) {
        match (message, &mut self.local) {
            (Message::Call(origin, call), Some(local)) => local.replica.on_call(origin, call),
            (Message::MembersChanged { is_removed, cluster_version }, Some(local)) => {
                local.replica.on_default_changed(is_removed, cluster_version);
            }
            (Message::DefaultAuth { is_enabled }, Some(local)) => {
                local.replica.on_default_auth(is_enabled);
            }
            (Message::KeyspaceMembers(core, ids), Some(local)) => {
                local.replica.on_keyspace_members(core, ids);
            }
            (Message::LeftGroup(core), Some(_)) => self.on_removed(core, fx),
            (Message::SlowCall(call), Some(_)) => self.log_slow_call(*call, fx),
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
            (Message::Response(response), Some(local))
                if response.origin.connection == REPLICA_ITSELF =>
            {
                local.replica.on_default_response(response, &local.peers);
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

    /// Passes the sessions' calls to the local replica, or forwards them to the default keyspace's
    /// core.
    fn route_calls(&mut self, fx: &mut Effects) {
        if self.sessions.context.calls.is_empty() {
            return;
        }
        let mut calls = std::mem::take(&mut self.sessions.context.calls);
        for (origin, call) in calls.drain(..) {
            self.coalescing.on_call(origin, &call);
            let Some(local) = &mut self.local else {
                let message = Box::new(Message::Call(origin, call));
                fx.push(Effect::Forward { to: DEFAULT_OWNER, message });
                continue;
            };
            local.replica.on_call(origin, call);
        }
        self.sessions.context.calls = calls;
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
                let message = Box::new(Message::Budget(self.sessions.context.memory.clone()));
                fx.push(Effect::Forward { to: core, message });
            }
            fx.push(Effect::Forward { to: core, message: Box::new(Message::Leader(leader)) });
        }
    }

    /// Sends the replica's responses and events to the cores or peers that requested them.
    fn route_outbox(&mut self, fx: &mut Effects) {
        let Some(local) = &mut self.local else { return };
        if local.replica.outbox().is_empty() {
            return;
        }
        let mut messages = std::mem::take(local.replica.outbox());
        for (core, message) in &mut messages {
            let core = *core;
            if core == self.core {
                self.deliver(message);
                continue;
            }
            // Move the message out. The placeholder is dropped by `clear` below.
            let message = std::mem::replace(message, Message::LeftGroup(core));
            if core == REMOTE_CORE {
                self.local.as_mut().expect("checked above").respond(message);
            } else {
                fx.push(Effect::Forward { to: core, message: Box::new(message) });
            }
        }
        messages.clear();
        let outbox = self.local.as_mut().expect("checked above").replica.outbox();
        if outbox.is_empty() {
            *outbox = messages;
        } else {
            // A response to the replica itself produced further messages.
            fx.step_again();
        }
    }

    fn on_shutdown(&mut self) {
        if self.stopping.is_some() {
            return;
        }
        let since_us = self.sessions.context.now_us;
        self.stopping = Some(Stopping { since_us, are_streams_ended: false });
        self.sessions.on_shutdown();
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
        let is_quiet =
            self.local.as_ref().is_none_or(|local| local.replica.is_idle() && local.wal.is_idle());
        let are_clients_gone = self.sessions.session_count() == 0 && self.forwarding_cores == 0;
        if (is_quiet && are_clients_gone) || STOP_US_MAX <= elapsed_us {
            self.is_stopped = true;
            if self.local.is_none() {
                fx.push(Effect::Forward { to: DEFAULT_OWNER, message: Box::new(Message::Stopped) });
            }
            return fx.push(Effect::Stop);
        }
        fx.wake_at(self.sessions.context.now_us + 20_000);
    }
}

impl<M> LocalReplica<M> {
    /// Sends the response to a peer's request on the connection that it came from.
    #[inline(never)]
    fn respond(&mut self, message: Message) {
        let Message::Response(CallResponse { origin, outcome, .. }) = message else {
            unreachable!("other members watch nothing here");
        };
        let (sequence, response) = (origin.stream, leader_response_of(outcome));
        let message = PeerMessage::LeaderResponse { sequence, response };
        if let Err(SendError::TooLarge) = self.peers.send_on(origin.connection, &message) {
            let response = peer::LeaderResponse::Failed { reason: LeaderRequestError::TooMany };
            let message = PeerMessage::LeaderResponse { sequence, response };
            // If this fails too, the connection is closed and the peer retries.
            let _ = self.peers.send_on(origin.connection, &message);
        }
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
