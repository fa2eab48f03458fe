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

mod erasure;
mod inputs;
mod notices;
mod open;
mod routing;
mod shutdown;

use std::collections::BTreeSet;

use api::keyspace::HostedId;
use engine::page::map::PageMap;
use engine::page::store::Store;
use erasure::Erasures;
use net::etcd::method::Method;
pub use open::pending_install;
use shutdown::Stopping;

use crate::call::LeaderState;
use crate::effect::{Effects, IoHint};
use crate::hosted::{HostedGroups, HostedReplica};
use crate::ids::CoreId;
use crate::input::Input;
use crate::io_policy::Coalescing;
use crate::limits::MEMORY_POLL_US;
use crate::metrics::Metrics;
use crate::metrics::hosted::GroupMetrics;
use crate::metrics::method::MethodLabels;
use crate::metrics::states::StateGauge;
use crate::observer::Observer;
use crate::peers::{GroupPeers, Peers};
use crate::placement::BusyMeter;
use crate::publisher::Publisher;
use crate::replica::Replica;
use crate::session::counted::Counted;
use crate::session::{Context, SessionLayer};
use crate::turns::KeyspaceId;
use crate::wal::{GroupLog, GroupWal, ShardWal};

/// The state machine of one core.
pub struct Shard {
    sessions: SessionLayer,
    coalescing: Coalescing,
    observer: Observer,
    counted: Counted,
    busy: BusyMeter,
    /// Unlike `busy`, this includes the driver's work.
    awake: BusyMeter,
    /// The keyspace that this core owns, if any. Core 0 owns the default keyspace.
    local: Option<LocalReplica>,
    wal: ShardWal,
    erasures: Erasures,
    /// Present on the cores that serve the default keyspace.
    hosted: Option<Box<HostedGroups>>,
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
struct LocalReplica {
    replica: Replica,
    log: GroupLog,
    peers: Peers,
    /// Present in the default keyspace.
    publisher: Option<Publisher>,
}

impl Shard {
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
        if let Some(local) = &mut self.local {
            local.replica.end_doze(now_us);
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
        if !self.sessions.inbox.is_empty() {
            self.route_inbox(fx);
        }
        self.sessions.move_connections(fx);
        self.route_calls(fx);
        if !self.erasures.is_empty() {
            self.run_erasures(fx);
        }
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
            is_write_first = hosted.run(wal, &memory.shared, contention, metrics, fx);
            hosted.clean(wal, self.local.as_mut().map(|it| (&mut it.replica, &mut it.log)));
        }
        if let Some(local) = &mut self.local {
            if is_cover_due {
                GroupWal { wal, log: &mut local.log }.append_lazy_commit();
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
    pub fn on_store_opened(
        &mut self,
        group: HostedId,
        map: Box<dyn PageMap>,
        meta_pages: [Option<Vec<u8>>; 2],
    ) {
        let hosted = self.hosted.as_mut().expect("only a hosting core opens stores");
        hosted.on_store_opened((group, map, meta_pages));
    }

    /// The driver cannot open that page file now. The group counts as failed until it can.
    pub fn on_store_refused(&mut self, group: HostedId) {
        self.hosted.as_mut().expect("only a hosting core opens stores").report_failed(group);
    }

    /// The hosted groups that run on this core.
    pub fn hosted_replicas(&self) -> impl Iterator<Item = HostedReplica<'_>> {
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

    /// On core 0, the request for a checkup that is due. [`Input::CheckedUp`] completes it.
    #[inline]
    pub fn take_checkup_request(&mut self) -> Option<crate::checkup::Request> {
        self.local.as_mut()?.replica.take_checkup_request()
    }

    /// A hosted group's page map, for the driver and the simulator.
    pub fn hosted_page_map_mut(&mut self, group: HostedId) -> Option<&mut dyn PageMap> {
        self.hosted.as_mut()?.page_map_mut(group)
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
    pub fn store(&self) -> Option<&Store> {
        self.local.as_ref().map(|local| local.replica.store())
    }

    /// The page map, for a simulator that keeps the pages on the heap.
    pub fn page_map_mut(&mut self) -> Option<&mut dyn PageMap> {
        self.local.as_mut().map(|local| local.replica.page_map_mut())
    }

    /// Records the duration of a step, for the metrics and for the placement of connections.
    pub fn observe_step_us(&mut self, us: u64) {
        let context = &mut self.sessions.context;
        context.metrics.end_step(us);
        if let Some(until_us) = self.busy.on_step(context.now_us, us) {
            context.memory.shared.census.set_busy_until(self.core, until_us);
        }
    }

    /// Records a time in which the core was not waiting for work.
    pub fn observe_awake_us(&mut self, began_us: u64, us: u64) {
        let context = &mut self.sessions.context;
        context.metrics.add_busy_us(us);
        if let Some(percent) = self.awake.add(began_us, us) {
            context.memory.shared.census.set_awake_percent(self.core, percent as u32);
        }
    }

    /// Whether one of the cores that serve this core's keyspace has lately had little idle time.
    pub fn is_core_busy(&self, core: CoreId, now_us: u64) -> bool {
        self.sessions.context.memory.shared.census.is_busy(core, now_us)
    }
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
