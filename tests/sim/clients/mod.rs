//! Creates the simulated clients of a run, connects them to members, and carries out their requests
//! to the simulator.
//!
//! Invariants:
//! - A client runs only when its timer fires or something happens on its connection.
//! - A client affects the cluster only through the [`WorldRequest`]s that it returns.

pub mod binary;
pub mod caller;
pub mod grpc;
pub mod leader_mover;
pub mod operator;
pub mod peer_port;
pub mod protocol;
pub mod session;
pub mod watcher;
pub mod workload;

use caller::Caller;
use grpc::GrpcOptions;
use leader_mover::LeaderMover;
use operator::Operator;
use protocol::ProtocolKind;
use session::{Client, Context, WorldRequest};
use shard::input::{ConnectionId, ListenerKind};
use watcher::Watcher;
use workload::Workload;

use super::plan::Plan;
use super::random::Random;
use super::world::World;
use super::world::network::{End, Host, LinkId};
use super::world::process::initial_member;
use super::world::queue::Event;
use crate::model::watch::WatchSpec;

/// A client and the state of its connection and timer.
pub struct ClientSlot {
    /// The client's logic.
    pub program: Program,
    pub(super) link: Option<LinkId>,
    pub(super) attempt: u64,
    /// The listener that the client connects to.
    pub(super) listener: ListenerKind,
    pub(super) wake_us: Option<u64>,
}

/// The kinds of client.
#[allow(missing_docs)]
pub enum Program {
    Caller(Box<Caller>),
    Watcher(Box<Watcher>),
    LeaderMover(Box<LeaderMover>),
    Operator(Box<Operator>),
}

impl World {
    fn begin_connect(&mut self, client: usize, member: usize, listener: ListenerKind) {
        let slot = &mut self.clients[client];
        slot.attempt += 1;
        slot.listener = listener;
        let attempt = slot.attempt;
        let at_us = self.now_us + 2 * self.network.latency_us();
        self.queue.push(at_us, Event::ConnectEnds { client, member, attempt });
    }

    pub(super) fn end_connect(&mut self, client: usize, slot: usize, attempt: u64) {
        if self.clients[client].attempt != attempt {
            return;
        }
        let process = self.members[slot].process.as_ref();
        let listener = self.clients[client].listener;
        if !process.is_some_and(|process| process.is_serving || listener == ListenerKind::Peer) {
            return self.with_client(client, |program, context, requests| {
                program.on_broken(context, requests);
            });
        }
        let number = self.next_number;
        self.next_number += 1;
        let theirs = self.accept(slot, Some(listener));
        let ours = End { host: Host::Client(client), connection: ConnectionId(number) };
        let link = self.register([ours, theirs]);
        if listener == ListenerKind::Client {
            // HTTP has no checksums, so it cannot detect bytes dropped from a connection.
            self.network.make_lossless(link);
        }
        self.clients[client].link = Some(link);
        self.with_client(client, |program, context, requests| {
            program.on_connected(number, context, requests);
        });
    }

    pub(super) fn run_client(&mut self, client: usize) {
        if self.clients[client].wake_us == Some(self.now_us) {
            self.clients[client].wake_us = None;
            self.with_client(client, |program, context, requests| {
                program.on_wake(context, requests)
            });
        }
    }

    pub(super) fn wake_client(&mut self, client: usize, at_us: u64) {
        let at_us = at_us.max(self.now_us + 1);
        let slot = &mut self.clients[client];
        if slot.wake_us.is_none_or(|wake_us| at_us < wake_us) {
            slot.wake_us = Some(at_us);
            self.queue.push(at_us, Event::Client { client });
        }
    }

    pub(super) fn with_client(
        &mut self,
        client: usize,
        act: impl FnOnce(&mut dyn Client, &mut Context<'_>, &mut Vec<WorldRequest>),
    ) {
        let mut requests = std::mem::take(&mut self.requests);
        let mut context = Context {
            now_us: self.now_us,
            present: &self.present,
            phase: self.phase,
            history: &mut self.history,
            seen: &mut self.seen,
            trace: &mut self.trace,
            coverage: &mut self.coverage,
        };
        match &mut self.clients[client].program {
            Program::Caller(caller) => act(&mut **caller, &mut context, &mut requests),
            Program::Watcher(watcher) => act(&mut **watcher, &mut context, &mut requests),
            Program::LeaderMover(admin) => act(&mut **admin, &mut context, &mut requests),
            Program::Operator(operator) => act(&mut **operator, &mut context, &mut requests),
        }
        for request in requests.drain(..) {
            self.handle_request(client, request);
        }
        self.requests = requests;
    }

    fn handle_request(&mut self, client: usize, request: WorldRequest) {
        match request {
            WorldRequest::Connect(member, listener) => self.begin_connect(client, member, listener),
            WorldRequest::Send(bytes) => {
                if let Some(link) = self.clients[client].link {
                    self.network.transmit(link, 0, bytes, self.now_us, &mut self.queue);
                }
            }
            WorldRequest::HangUp => {
                self.clients[client].attempt += 1;
                if let Some(link) = self.clients[client].link.take() {
                    let at_us = self.network.last_us(link, 0).max(self.now_us) + 1;
                    self.queue.push(at_us, Event::Breaks { link });
                }
            }
            WorldRequest::Wake(at_us) => self.wake_client(client, at_us),
            WorldRequest::Enroll(list) => self.enroll(&list),
            WorldRequest::Wipe { id, expected } => self.maybe_wipe(client, id, &expected),
        }
    }
}

pub(super) fn make_clients(plan: &Plan, random: &mut Random) -> Vec<ClientSlot> {
    let listener = ListenerKind::Binary;
    let slot = |program| ClientSlot { program, link: None, attempt: 0, listener, wake_us: None };
    // A separate generator, so that the choice of protocol does not change a seed's other draws.
    let mut separate = Random::new(plan.seed ^ 0x7096_0000);
    let is_vast = 300 < plan.value_size_bytes_max || 1_000 < plan.conditions.latency_us;
    let mut protocol = || match separate.chance(plan.grpc_permille) {
        true => ProtocolKind::Grpc(GrpcOptions::draw(&mut separate, is_vast)),
        false => ProtocolKind::Binary,
    };
    let auditor = Watcher::auditor(0, random.fork(), &protocol().without_slow_reads());
    let mut clients = vec![slot(Program::Watcher(Box::new(auditor)))];
    for _ in 0..plan.watchers {
        let number = clients.len();
        let spec = WatchSpec {
            key: format!("key-{:03}", random.slot(plan.keys)).into_bytes(),
            range_end: if random.chance(700) { b"key-999".to_vec() } else { Vec::new() },
            wants_previous: random.chance(500),
            is_without_puts: random.chance(100),
            is_without_deletes: random.chance(200),
        };
        let watcher =
            Watcher::new(number, random.fork(), &protocol().without_slow_reads(), spec, 0);
        clients.push(slot(Program::Watcher(Box::new(watcher))));
    }
    if let Some(mean_us) = plan.move_leader_us {
        clients
            .push(slot(Program::LeaderMover(Box::new(LeaderMover::new(random.fork(), mean_us)))));
    }
    if let Some(churn) = plan.churn.clone() {
        let initial_ids: Vec<u64> = (0..plan.members).map(|slot| initial_member(slot).id).collect();
        let operator = Operator::new(random.fork(), churn, &initial_ids);
        clients.push(slot(Program::Operator(Box::new(operator))));
    }
    for caller in 0..plan.callers.max(plan.members_max()) {
        let size_max = plan.value_size_bytes_max;
        let workload = Workload::new(caller as u64 + 1, plan.keys, size_max, plan.shares.clone());
        let (least_us, most_us) = plan.think_us;
        let think_us = match caller < plan.slow_callers {
            true => (least_us, SLOW_FACTOR * most_us),
            false => (least_us, most_us),
        };
        let pipeline = plan.pipeline;
        let caller = Caller::new(caller, random.fork(), &protocol(), workload, think_us, pipeline);
        clients.push(slot(Program::Caller(Box::new(caller))));
    }
    clients
}

/// The factor by which a slow caller's longest pause between calls exceeds the usual one.
const SLOW_FACTOR: u64 = 40;
