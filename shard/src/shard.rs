//! One core's whole program: the table of contents.
//!
//! Invariants: a step takes all inputs, in the order completions, then the rest; everything it
//! asks of the world is in `effects` when it returns; the same inputs at the same times give the
//! same effects.

use std::collections::BTreeSet;

use engine::page::map::PageMap;
use engine::wal::position::GroupId;
use engine::wal::record::Install;
use engine::wal::recovery::recover;
use engine::wal::source::SegmentSource;
use engine::wal::writer::Writer;
use net::etcd::method::Method;
use net::peer::{self, LeaderRequestError, PeerMessage, SendError};

use crate::call::{CallResponse, LeaderState, Message, REMOTE_CORE, REPLICA_ITSELF};
use crate::config::{Config, DEFAULT_OWNER};
use crate::effect::{Effect, Effects};
use crate::input::{ConnectionId, CoreId, Input, ListenerKind};
use crate::io_policy::IoHint;
use crate::limits::MEMORY_POLL_US;
use crate::metrics::method::MethodLabels;
use crate::metrics::{Histogram, Metrics, Scalar};
use crate::peers::{HandshakeContext, Peers};
use crate::replica::{
    CheckpointChoice, Replica, StartError, WalFiles, choose_checkpoint, leader_response_of,
};
use crate::session::{Context, SessionLayer};
use crate::wal::ShardWal;

/// A stop is over after this long, whatever still runs.
const STOP_US_MAX: u64 = 4_000_000;
/// Streams end this long after the stop began.
const STOP_STREAMS_US: u64 = 1_000_000;

/// One core's program.
pub struct Shard<M> {
    front: SessionLayer,
    /// The keyspace of this core, if it owns one: core 0 has the default one.
    home: Option<Home<M>>,
    core: CoreId,
    /// What the other cores were told of the leader.
    told: LeaderState,
    /// Whether they were sent the memory budget.
    is_budget_shared: bool,
    /// Groups that go on without this member, by the cores of their keyspaces.
    parted: BTreeSet<CoreId>,
    /// Cores without a keyspace that ask this one for their clients, and have not stopped.
    asking_cores: usize,
    stopping: Option<Stopping>,
    is_stopped: bool,
}

/// What a core with a keyspace has.
struct Home<M> {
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
    /// The owner of a keyspace, from what the disk holds. Every segment and the page file were synced
    /// by the caller before.
    ///
    /// # Errors
    /// [`StartError`]: damage that a member alone cannot repair. Nothing was written.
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
        let (start, group, are_notes_lost) =
            files.recover(&config, has_checkpoint).map_err(explain)?;
        let incarnation = start.run.0;
        let mut wal =
            ShardWal::new(Writer::new(start), &config, group.last_index, group.hard_state);
        if group.install.is_some() {
            // Its pages are found in their places, or the replica is not made.
            wal.append_installed();
        }
        let replica =
            Replica::recover(config.clone(), map, chosen, group, incarnation, &wal, now_us)
                .map_err(explain)?;
        let peers = Peers::new(&config, incarnation, &wal, are_notes_lost);
        Ok(Shard::new(config, Some(Home { replica, wal, peers })))
    }

    /// A core without a keyspace: it serves connections and asks the owner of the default one.
    pub fn without_groups(config: Config) -> Shard<M> {
        assert!(!config.is_owner());
        Shard::new(config, None)
    }

    fn new(config: Config, mut home: Option<Home<M>>) -> Shard<M> {
        let core = config.core;
        let without_keyspace = usize::from(config.cores) - config.keyspaces.len();
        let asking_cores = if core == DEFAULT_OWNER { without_keyspace } else { 0 };
        let front = SessionLayer::new(Context::new(config, Method::ALL.len()));
        if let Some(home) = &mut home {
            home.replica.limit_responses(&front.context.memory);
        }
        let (told, parted) = (LeaderState::default(), BTreeSet::new());
        Shard {
            front,
            home,
            core,
            told,
            is_budget_shared: false,
            parted,
            asking_cores,
            stopping: None,
            is_stopped: false,
        }
    }

    /// Takes everything that happened and says what is to be done.
    pub fn step(&mut self, now_us: u64, inputs: &mut Vec<Input>, fx: &mut Effects) {
        if self.is_stopped {
            // The driver still waits for I/O that is under way.
            return inputs.clear();
        }
        assert!(self.front.context.now_us <= now_us, "time does not go back");
        self.front.context.now_us = now_us;
        if inputs.iter().any(Input::is_disk_event) {
            self.on_completions(inputs, fx);
        }
        self.front.run_deferred(fx);
        for input in inputs.drain(..) {
            self.on_input(input, fx);
        }
        self.front.tick(fx);
        self.run_peers(fx);
        self.route_calls(fx);
        if let Some(home) = &mut self.home {
            let metrics = &mut self.front.context.metrics;
            home.replica.step(&mut home.wal, &mut home.peers, metrics, fx);
            home.wal.maybe_write(now_us, metrics, fx);
            home.replica.update_peers(&home.wal, &mut home.peers, fx);
            let news = home.replica.leader_state();
            self.front.context.observe_leader(news);
            self.tell_cores(news, fx);
        }
        self.route_outbox(fx);
        self.run_stop(fx);
        self.front.flush(fx);
        // What flushing made room for may have asked for something.
        self.route_calls(fx);
        let mut is_write_first = false;
        if let Some(home) = &mut self.home {
            home.peers.flush(fx);
            home.peers.publish(&mut self.front.context.metrics);
            is_write_first = home.replica.is_write_first();
            if home.replica.needs_step_again() {
                fx.step_again();
            }
            if home.replica.waits_for_memory() {
                fx.wake_at(now_us + MEMORY_POLL_US);
            }
        }
        let has_deferred_input = self.front.has_deferred_input();
        let metrics = &mut self.front.context.metrics;
        fx.hint = IoHint::decide(fx.hint, is_write_first, has_deferred_input, metrics);
        self.front.context.metrics.flush_tally();
        self.front.context.flush_effects(fx);
    }

    /// What Raft knows of this core's group, if it has one.
    pub fn raft_status(&self) -> Option<raft::Status> {
        self.home.as_ref().map(|home| home.replica.raft_status())
    }

    /// The core's figures.
    pub fn metrics(&self) -> &Metrics {
        &self.front.context.metrics
    }

    /// The durable pages, to be written by a world that keeps them on the heap.
    pub fn page_map_mut(&mut self) -> Option<&mut M> {
        self.home.as_mut().map(|home| home.replica.page_map_mut())
    }

    /// Tells how long a step took, for the figures.
    pub fn observe_step_us(&mut self, us: u64) {
        self.front.context.metrics.add(Scalar::Steps, 1);
        self.front.context.metrics.observe_us(Histogram::Step, us);
    }

    /// Completions of the disk come first: they free what the rest of the step needs.
    fn on_completions(&mut self, inputs: &mut Vec<Input>, fx: &mut Effects) {
        let Some(home) = &mut self.home else { return };
        let now_us = self.front.context.now_us;
        let metrics = &mut self.front.context.metrics;
        inputs.retain_mut(|input| match input {
            Input::WalSynced { end, buffer } => {
                let buffer = std::mem::take(buffer);
                if let Some(number) = home.wal.on_synced(*end, buffer, now_us, metrics) {
                    home.replica.on_persisted(number);
                }
                home.wal.release(fx);
                false
            }
            Input::WalSegmentReady { segment } => {
                home.wal.on_segment_ready(*segment);
                false
            }
            Input::PagesSynced { .. }
            | Input::MetaSynced { .. }
            | Input::StagingSynced { .. }
            | Input::StagingOutOfSpace { .. }
            | Input::PagesInstalled => {
                home.replica.on_page_input(input, &mut home.wal, metrics, fx);
                false
            }
            Input::DiskSpaceLow { is_low: is_short } => {
                home.replica.on_disk_space(*is_short, fx);
                false
            }
            _ => true,
        });
    }

    /// What the peers brought goes to the replica, in order, before calls and ticks.
    fn run_peers(&mut self, fx: &mut Effects) {
        let Some(home) = &mut self.home else { return };
        let now_us = self.front.context.now_us;
        home.replica.begin_step(now_us);
        home.peers.tick(now_us, fx);
        home.peers.on_metadata_durable(&home.wal, fx);
        if home.peers.has_events() {
            let mut events = home.peers.take_events();
            for event in events.drain(..) {
                home.replica.on_peer_event(event, &mut home.peers, fx);
            }
            home.peers.recycle_events(events);
        }
        if home.replica.has_left(fx) && self.stopping.is_none() {
            self.on_parted(self.core, fx);
        }
    }

    /// A group goes on without this member. The process is over when all of them do: in a smaller one its
    /// vote may be needed for that until then.
    #[cold]
    #[inline(never)]
    fn on_parted(&mut self, core: CoreId, fx: &mut Effects) {
        let is_news = self.parted.insert(core);
        if self.core != DEFAULT_OWNER {
            if is_news {
                let message = Box::new(Message::LeftGroup(core));
                fx.push(Effect::Forward { to: DEFAULT_OWNER, message });
            }
        } else if self.parted.len() == self.front.context.config.keyspaces.len() {
            fx.push(Effect::EndProcess);
        }
    }

    fn on_input(&mut self, input: Input, fx: &mut Effects) {
        match input {
            Input::Received { connection, bytes } => self.on_received(connection, bytes, fx),
            Input::Transmitted { connection, size_bytes } => match &mut self.home {
                Some(home) if home.peers.has(connection) => {
                    home.peers.on_transmitted(connection, size_bytes);
                }
                _ => self.front.on_transmitted(connection, size_bytes),
            },
            Input::Forwarded { message, .. } => self.on_forwarded(*message, fx),
            other => self.on_rare_input(other, fx),
        }
    }

    /// Bytes of a peer, or of a client.
    fn on_received(&mut self, connection: ConnectionId, bytes: Vec<u8>, fx: &mut Effects) {
        let home = self.home.as_mut().filter(|home| home.peers.has(connection));
        let Some(home) = home else { return self.front.on_received(connection, bytes, fx) };
        let cluster_version = home.replica.cluster_version();
        let roll = HandshakeContext { removed_ids: home.replica.refused_ids(), cluster_version };
        let stranger = home.peers.on_received(connection, &bytes, &roll, &mut home.wal, fx);
        fx.spent_inputs.push(bytes);
        if let Some(stranger) = stranger {
            self.front.on_peer_port_accepted(connection);
            self.front.on_received(connection, stranger.bytes, fx);
        }
    }

    /// Inputs of the peers' connections; the others are given back.
    fn on_peer_input(&mut self, input: Input, fx: &mut Effects) -> Option<Input> {
        let Some(home) = &mut self.home else { return Some(input) };
        match input {
            Input::Accepted { connection, listener: ListenerKind::Peer } => {
                home.peers.on_accepted(connection, fx);
            }
            Input::Closed { connection } if home.peers.has(connection) => {
                home.peers.on_closed(connection);
            }
            Input::Dialed { dial, connection } => home.peers.on_dialed(dial, connection),
            Input::DialFailed { dial, failure } => home.peers.on_dial_failed(dial, failure),
            other => return Some(other),
        }
        None
    }

    /// What happens to a connection once, and what happens seldom.
    #[inline(never)]
    fn on_rare_input(&mut self, input: Input, fx: &mut Effects) {
        let Some(input) = self.on_peer_input(input, fx) else { return };
        match input {
            Input::Accepted { connection, listener: door } => {
                self.front.on_accepted(connection, door)
            }
            Input::Certified { connection, user } => self.front.on_certified(connection, user),
            Input::Closed { connection } => self.front.on_closed(connection),
            Input::MetricsRead { token, text } => self.front.on_metrics(token, text),
            Input::PasswordDone { number, outcome } => {
                let home = self.home.as_mut().expect("only a replica asks for it");
                home.replica.on_password(number, outcome);
            }
            Input::TokenDone { number, outcome } => {
                let home = self.home.as_mut().expect("only a replica asks for it");
                home.replica.on_token(number, outcome);
            }
            Input::ShutdownRequested => self.on_shutdown(),
            Input::Received { .. } | Input::Transmitted { .. } | Input::Forwarded { .. } => {
                unreachable!("the caller does these")
            }
            Input::Dialed { .. } | Input::DialFailed { .. } => {
                unreachable!("a core without groups dials nobody")
            }
            Input::WalSynced { .. }
            | Input::WalSegmentReady { .. }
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
        match (message, &mut self.home) {
            (Message::Call(origin, call), Some(home)) => home.replica.on_call(origin, call),
            (Message::MembersChanged { is_removed, cluster_version }, Some(home)) => {
                home.replica.on_default_changed(is_removed, cluster_version);
            }
            (Message::DefaultAuth { is_enabled }, Some(home)) => {
                home.replica.on_default_auth(is_enabled);
            }
            (Message::KeyspaceMembers(core, ids), Some(home)) => {
                home.replica.on_keyspace_members(core, ids);
            }
            (Message::LeftGroup(core), Some(_)) => self.on_parted(core, fx),
            (Message::Stopped, Some(_)) => {
                self.asking_cores = self.asking_cores.checked_sub(1).expect("each stops once");
            }
            (mut answer, _) => self.on_answer(&mut answer),
        }
    }

    /// An answer or event for a connection of this core, or for its replica.
    fn on_answer(&mut self, message: &mut Message) {
        match (&mut *message, &mut self.home) {
            (Message::Response(answer), Some(home))
                if answer.origin.connection == REPLICA_ITSELF =>
            {
                home.replica.on_default_response(answer, &home.peers);
            }
            _ => self.front.on_message(message),
        }
    }

    /// Calls of this core's connections go to its keyspace, or to the default one.
    fn route_calls(&mut self, fx: &mut Effects) {
        if self.front.context.calls.is_empty() {
            return;
        }
        let mut calls = std::mem::take(&mut self.front.context.calls);
        for (origin, call) in calls.drain(..) {
            let Some(home) = &mut self.home else {
                let message = Box::new(Message::Call(origin, call));
                fx.push(Effect::Forward { to: DEFAULT_OWNER, message });
                continue;
            };
            home.replica.on_call(origin, call);
        }
        self.front.context.calls = calls;
    }

    /// The owners of keyspaces tell each other when their members change, and that of the default one tells
    /// the cores that have none when there is another leader or none.
    fn tell_cores(&mut self, news: LeaderState, fx: &mut Effects) {
        let home = self.home.as_mut().expect("it has news");
        let members_news = home.replica.take_membership_change();
        let is_told = self.told == LeaderState { revision: self.told.revision, ..news };
        if members_news.is_some() || !is_told {
            self.tell_news(members_news, news, is_told, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn tell_news(
        &mut self,
        members_news: Option<bool>,
        news: LeaderState,
        is_told: bool,
        fx: &mut Effects,
    ) {
        self.told = news;
        let home = self.home.as_mut().expect("it has news");
        let config = &self.front.context.config;
        let owners = config.keyspaces.len() as u16;
        if config.follows_default() {
            if members_news.is_some() {
                let message = Message::KeyspaceMembers(self.core, home.replica.holder_ids());
                fx.push(Effect::Forward { to: DEFAULT_OWNER, message: Box::new(message) });
            }
            return;
        }
        if let Some(is_removed) = members_news {
            for core in (1..owners).map(CoreId) {
                let cluster_version = news.cluster_version;
                let message = Box::new(Message::MembersChanged { is_removed, cluster_version });
                fx.push(Effect::Forward { to: core, message });
            }
        }
        if is_told {
            return;
        }
        let is_budget_shared = std::mem::replace(&mut self.is_budget_shared, true);
        for core in (owners..config.cores).map(CoreId) {
            if !is_budget_shared {
                let message = Box::new(Message::Budget(self.front.context.memory.clone()));
                fx.push(Effect::Forward { to: core, message });
            }
            fx.push(Effect::Forward { to: core, message: Box::new(Message::Leader(news)) });
        }
    }

    /// Answers and events to the cores that asked.
    fn route_outbox(&mut self, fx: &mut Effects) {
        let Some(home) = &mut self.home else { return };
        if home.replica.outbox().is_empty() {
            return;
        }
        let mut messages = std::mem::take(home.replica.outbox());
        for (core, message) in &mut messages {
            let core = *core;
            if core == self.core {
                self.on_answer(message);
                continue;
            }
            // Only these are moved. What is left in their place is dropped with the others.
            let message = std::mem::replace(message, Message::LeftGroup(core));
            if core == REMOTE_CORE {
                self.home.as_mut().expect("checked above").reply(message);
            } else {
                fx.push(Effect::Forward { to: core, message: Box::new(message) });
            }
        }
        messages.clear();
        let outbox = self.home.as_mut().expect("checked above").replica.outbox();
        if outbox.is_empty() {
            *outbox = messages;
        } else {
            // An answer to the replica itself was answered at once.
            fx.step_again();
        }
    }

    fn on_shutdown(&mut self) {
        if self.stopping.is_some() {
            return;
        }
        let since_us = self.front.context.now_us;
        self.stopping = Some(Stopping { since_us, are_streams_ended: false });
        self.front.on_shutdown();
        if let Some(home) = &mut self.home {
            home.replica.on_shutdown();
        }
    }

    fn run_stop(&mut self, fx: &mut Effects) {
        if self.stopping.is_some() {
            self.stop_on(fx);
        }
    }

    /// Finish what is pending, then end the streams, then say that it is over.
    #[cold]
    #[inline(never)]
    fn stop_on(&mut self, fx: &mut Effects) {
        let Some(stopping) = &mut self.stopping else { return };
        let elapsed_us = self.front.context.now_us - stopping.since_us;
        if !stopping.are_streams_ended && STOP_STREAMS_US <= elapsed_us {
            stopping.are_streams_ended = true;
            self.front.end_streams();
        }
        let is_quiet =
            self.home.as_ref().is_none_or(|home| home.replica.is_idle() && home.wal.is_idle());
        let are_clients_gone = self.front.session_count() == 0 && self.asking_cores == 0;
        if (is_quiet && are_clients_gone) || STOP_US_MAX <= elapsed_us {
            self.is_stopped = true;
            if self.home.is_none() {
                fx.push(Effect::Forward { to: DEFAULT_OWNER, message: Box::new(Message::Stopped) });
            }
            return fx.push(Effect::Stop);
        }
        fx.wake_at(self.front.context.now_us + 20_000);
    }
}

impl<M> Home<M> {
    /// An answer to another member's question leaves by its connection.
    #[inline(never)]
    fn reply(&mut self, message: Message) {
        let Message::Response(CallResponse { origin, outcome, .. }) = message else {
            unreachable!("other members watch nothing here");
        };
        let (sequence, answer) = (origin.stream, leader_response_of(outcome));
        let reply = PeerMessage::LeaderResponse { sequence, response: answer };
        if let Err(SendError::TooLarge) = self.peers.send_on(origin.connection, &reply) {
            let answer = peer::LeaderResponse::Failed { reason: LeaderRequestError::TooMany };
            let reply = PeerMessage::LeaderResponse { sequence, response: answer };
            // If that is lost too, its connection is: the asker asks again.
            let _ = self.peers.send_on(origin.connection, &reply);
        }
    }
}

/// The state that was being installed when the member ended, as far as its WAL says: its pages are
/// to be copied out of the side file before the shard is opened.
///
/// # Errors
/// The WAL cannot be read: what the side file is for nobody knows, and [`Shard::open`] refuses the start.
pub fn pending_install(
    source: &impl SegmentSource,
    group: u64,
) -> Result<Option<Install>, StartError> {
    let recovered = recover(&WalFiles::new(source)).map_err(StartError::Wal)?;
    Ok(recovered.groups.get(&GroupId(group)).and_then(|group| group.state.install))
}

/// The gRPC methods in the order of their metrics.
pub fn method_labels() -> Vec<MethodLabels> {
    let labels = Method::ALL.iter().map(|method| MethodLabels {
        grpc_type: method.kind().grpc_type(),
        service: method.service(),
        method: method.name(),
    });
    labels.collect()
}
