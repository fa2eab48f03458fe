//! The clients of a simulator run. [`Clients`] creates them from the run's randomly drawn settings
//! (its plan), and holds their timers and the record of their calls.
//!
//! There are eleven kinds of client:
//! - `caller` sends key-value and lease requests. Its `locker` writes under a fence.
//! - `watcher` keeps a watch open.
//! - `roamer` repeats a write or a renewal during an outage.
//! - `operator` changes the membership.
//! - `leader_mover` requests leadership transfers.
//! - `maintainer` requests hashes, backups and defragmentations.
//! - `downloader` reads backups slowly, and keeps them for the checker.
//! - `administrator` creates and drops keyspaces, each of which gets clients of its own (`tenant`).
//! - `cutter` takes cuts of a sharded keyspace, and downloads their backups.
//! - `restorer` sends a `backup` to a new keyspace.
//! - `auth_switch` turns authentication on and off.
//!
//! `binary` is a separate client, for tests that drive a single simulated member directly.

pub mod administrator;
pub mod auth_switch;
mod backup;
pub mod binary;
pub mod caller;
pub mod cutter;
pub mod downloader;
pub mod grpc;
pub mod keyspaces;
pub mod leader_mover;
pub mod locker;
pub mod maintainer;
pub mod operator;
pub mod peer_port;
pub mod protocol;
pub mod repeats;
pub mod restorer;
pub mod roamer;
pub mod session;
pub mod tenant;
pub mod watcher;
pub mod workload;

use std::sync::Arc;

use administrator::Administrator;
use api::keyspace::KeyspaceRecord;
use auth_switch::AuthSwitch;
use caller::Caller;
use cutter::Cutter;
use downloader::Downloader;
use keyspaces::Keyspaces;
use leader_mover::LeaderMover;
use maintainer::Maintainer;
use operator::Operator;
use protocol::ProtocolKind;
use restorer::Restorer;
use roamer::Roamer;
use session::{Client, WorldRequest};
use shard::input::ListenerKind;
use tenant::Tenant;
use watcher::Watcher;
use workload::Workload;

use super::plan::{FaultKind, Plan};
use super::random::Random;
use super::world::group::Group;
use super::world::network::LinkId;
use super::world::older_group::Past;
use super::world::process::initial_member;
use super::world::queue::{Event, Queue};
use crate::model::watch::WatchSpec;

/// A client and the state of its connection and timer.
pub struct ClientSlot {
    /// The client's logic.
    pub program: Program,
    /// The index of the client's tenant.
    pub tenant: usize,
    /// The client no longer runs.
    pub(super) is_retired: bool,
    pub(super) link: Option<LinkId>,
    pub(super) attempt: u64,
    /// The listener that the client connects to.
    pub(super) listener: ListenerKind,
    pub(super) wake_us: Option<u64>,
}

impl ClientSlot {
    fn new(program: Program, tenant: usize) -> ClientSlot {
        let listener = ListenerKind::Binary;
        ClientSlot {
            program,
            tenant,
            is_retired: false,
            link: None,
            attempt: 0,
            listener,
            wake_us: None,
        }
    }
}

/// The kinds of client.
#[allow(missing_docs)]
pub enum Program {
    Caller(Box<Caller>),
    Watcher(Box<Watcher>),
    Roamer(Box<Roamer>),
    LeaderMover(Box<LeaderMover>),
    Operator(Box<Operator>),
    Maintainer(Box<Maintainer>),
    Downloader(Box<Downloader>),
    Administrator(Box<Administrator>),
    Restorer(Box<Restorer>),
    Cutter(Box<Cutter>),
    AuthSwitch(Box<AuthSwitch>),
}

impl Program {
    pub(super) fn as_client(&mut self) -> &mut dyn Client {
        match self {
            Program::Caller(caller) => &mut **caller,
            Program::Watcher(watcher) => &mut **watcher,
            Program::Roamer(roamer) => &mut **roamer,
            Program::LeaderMover(mover) => &mut **mover,
            Program::Operator(operator) => &mut **operator,
            Program::Maintainer(maintainer) => &mut **maintainer,
            Program::Downloader(downloader) => &mut **downloader,
            Program::Administrator(administrator) => &mut **administrator,
            Program::Restorer(restorer) => &mut **restorer,
            Program::Cutter(cutter) => &mut **cutter,
            Program::AuthSwitch(switch) => &mut **switch,
        }
    }
}

/// All clients of a run, and the state that they share.
pub struct Clients {
    /// The clients, by number. The first one of each tenant watches all keys.
    pub slots: Vec<ClientSlot>,
    /// The clients of each group, with their calls. The default keyspace's come first.
    pub tenants: Vec<Tenant>,
    /// The keyspaces that have been created.
    pub keyspaces: Keyspaces,
    /// A buffer, kept to avoid allocations.
    pub(super) requests: Vec<WorldRequest>,
    /// The slot of the member that each connection reached, in the order of their numbers.
    connections: Vec<usize>,
}

impl Clients {
    /// Creates the clients of a plan.
    pub fn new(plan: &Plan, random: &mut Random) -> Clients {
        let mut slots = make_clients(plan, random);
        let roamers = Tenant::default().outage_clients(plan, random);
        slots.extend(roamers.into_iter().map(|it| ClientSlot::new(it, 0)));
        for slot in &mut slots {
            if let Program::Watcher(watcher) = &mut slot.program {
                watcher.expect_interruptions(plan);
            }
        }
        let mut clients = Clients {
            slots,
            tenants: vec![Tenant::default()],
            keyspaces: Keyspaces::default(),
            requests: Vec::new(),
            connections: Vec::new(),
        };
        if plan.has_fixed_keyspace {
            clients.add_tenant(
                plan,
                Tenant { group: Group::Fixed, ..Tenant::default() },
                0,
                random,
            );
        }
        clients
    }

    /// Lets the first tenants continue what the clients of an earlier release have done.
    pub(super) fn inherit(&mut self, pasts: Vec<Past>) {
        for (tenant, Past { store, compact_revision, calls }) in pasts.into_iter().enumerate() {
            let first = self.slots.iter_mut().find(|slot| slot.tenant == tenant);
            if let Some(Program::Watcher(auditor)) = first.map(|slot| &mut slot.program) {
                auditor.skip_to(compact_revision);
            }
            self.tenants[tenant].history.calls = calls;
            self.tenants[tenant].inherited = Some(store);
        }
    }

    fn add_tenant(&mut self, plan: &Plan, mut tenant: Tenant, now_us: u64, random: &mut Random) {
        let (programs, number) = (tenant.draw_clients(plan, now_us, random), self.tenants.len());
        let programs = programs.into_iter().chain(tenant.outage_clients(plan, random));
        self.slots.extend(programs.map(|it| ClientSlot::new(it, number)));
        self.tenants.push(tenant);
    }

    /// Creates the clients of a new keyspace.
    pub(super) fn add_keyspace(
        &mut self,
        plan: &Plan,
        record: Arc<KeyspaceRecord>,
        now_us: u64,
        random: &mut Random,
    ) {
        let is_restored = record.options.is_restored;
        let restores_auth = is_restored && random.chance(RESTORED_AUTH_PERMILLE);
        for shard in 0..record.options.shards {
            let (mut tenant, number) = (Tenant::of(&record, shard, false), self.tenants.len());
            let restorer = is_restored.then(|| tenant.restorer(plan, restores_auth, random));
            self.add_tenant(plan, tenant, now_us, random);
            self.slots.extend(restorer.map(|it| ClientSlot::new(it, number)));
            // A forced cluster may lose writes that a cut has.
            if 1 < record.options.shards && !plan.has(FaultKind::Force) {
                let cutter = Cutter::new(random.fork(), record.name.clone(), shard, plan);
                self.slots.push(ClientSlot::new(Program::Cutter(Box::new(cutter)), number));
            }
        }
        if record.root_password_hash.is_some() || restores_auth {
            self.add_tenant(plan, Tenant::of(&record, 0, true), now_us, random);
        }
        self.keyspaces.on_created(record);
    }

    /// Whether a tenant's keyspace was dropped.
    pub fn is_dropped(&self, tenant: usize) -> bool {
        let id = self.tenants[tenant].group.hosted();
        id.is_some_and(|id| self.keyspaces.is_dropped(id.created_index()))
    }

    /// The number of a tenant's callers.
    pub fn callers_of(&self, tenant: usize) -> usize {
        let own = self.slots.iter().filter(|slot| slot.tenant == tenant);
        own.filter(|slot| matches!(slot.program, Program::Caller(_))).count()
    }

    /// Gives each existing group as many callers as the final probes of `members` members need.
    pub(super) fn add_probes(&mut self, plan: &Plan, members: usize, random: &mut Random) {
        for (tenant, it) in self.tenants.iter().enumerate().skip(1) {
            if !it.is_anonymous && !self.is_dropped(tenant) {
                for number in self.callers_of(tenant)..members {
                    let caller = it.caller(plan, number, plan.think_us, random);
                    self.slots.push(ClientSlot::new(Program::Caller(caller), tenant));
                }
            }
        }
    }

    /// The operator, if the plan has membership changes.
    pub fn operator_mut(&mut self) -> Option<&mut Operator> {
        self.slots.iter_mut().find_map(|slot| match &mut slot.program {
            Program::Operator(operator) => Some(&mut **operator),
            _ => None,
        })
    }

    /// Sets a client's timer to `at_us`, unless it is already set to an earlier time.
    pub(super) fn wake(&mut self, client: usize, at_us: u64, now_us: u64, queue: &mut Queue) {
        let at_us = at_us.max(now_us + 1);
        let slot = &mut self.slots[client];
        if slot.wake_us.is_none_or(|wake_us| at_us < wake_us) {
            slot.wake_us = Some(at_us);
            queue.push(at_us, Event::Client { client });
        }
    }

    /// A connection number that has not been used in this run.
    pub(super) fn next_connection_number(&mut self, member: usize) -> u64 {
        self.connections.push(member);
        self.connections.len() as u64
    }

    /// The slot of the member that the connection with this number reached.
    pub fn member_of(&self, connection: u64) -> usize {
        self.connections[connection as usize - 1]
    }

    /// The acknowledged revisions that the watches on all keys have yet to receive.
    pub fn audit_lag(&self) -> i64 {
        let lag = |tenant: usize| {
            let first = self.slots.iter().find(|slot| slot.tenant == tenant)?;
            let Program::Watcher(auditor) = &first.program else { return None };
            let highest =
                self.tenants[tenant].history.calls.iter().filter_map(|it| it.revision()).max()?;
            Some((highest + 1 - auditor.next()).max(0))
        };
        (0..self.tenants.len()).filter(|tenant| !self.is_dropped(*tenant)).filter_map(lag).sum()
    }
}

fn make_clients(plan: &Plan, random: &mut Random) -> Vec<ClientSlot> {
    if plan.is_standby {
        return Vec::new();
    }
    let slot = |program| ClientSlot::new(program, 0);
    // A separate generator, so that the choice of protocol does not change a seed's other draws.
    let mut separate = Random::new(plan.seed ^ 0x7096_0000);
    let mut protocol = || ProtocolKind::draw(plan, &mut separate);
    let auditor = Watcher::auditor(0, random.fork(), &protocol().without_slow_reads());
    let mut clients = vec![slot(Program::Watcher(Box::new(auditor)))];
    for _ in 0..plan.watchers {
        let number = clients.len();
        let spec = draw_watch(plan.keys, random);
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
        let caller = Caller::new(caller, random.fork(), &protocol(), workload, think_us, plan);
        clients.push(slot(Program::Caller(Box::new(caller))));
    }
    // A forced cluster may lose writes, and then gives their revisions to others.
    if let Some(mean_us) = plan.maintenance_us.filter(|_| !plan.has(FaultKind::Force)) {
        // With odd seeds, the alarm must end by itself.
        let alarmed = plan.small_quota.filter(|_| plan.seed.is_multiple_of(2));
        let alarmed = alarmed.map(|(slot, _)| initial_member(slot).id);
        let maintainer = Maintainer::new(separate.fork(), mean_us, alarmed);
        clients.push(slot(Program::Maintainer(Box::new(maintainer))));
        clients.push(slot(Program::Downloader(Box::new(Downloader::new(separate.fork())))));
    }
    if let Some(keyspaces) = &plan.keyspaces {
        let administrator = Administrator::new(separate.fork(), keyspaces.clone());
        clients.push(slot(Program::Administrator(Box::new(administrator))));
        if keyspaces.has_auth {
            clients.push(slot(Program::AuthSwitch(Box::new(AuthSwitch::new(separate.fork())))));
        }
    }
    clients
}

/// Draws a watch on one of the workload's `keys`, or on that key and all later ones.
fn draw_watch(keys: usize, random: &mut Random) -> WatchSpec {
    WatchSpec {
        key: format!("key-{:03}", random.slot(keys)).into_bytes(),
        range_end: if random.chance(700) { b"key-~~~".to_vec() } else { Vec::new() },
        wants_previous: random.chance(500),
        is_without_puts: random.chance(100),
        is_without_deletes: random.chance(200),
    }
}

/// The share of restored backups that have authentication on.
const RESTORED_AUTH_PERMILLE: u64 = 300;
/// The factor by which a slow caller's longest pause between calls exceeds the usual one.
const SLOW_FACTOR: u64 = 40;

#[cfg(test)]
mod tests {
    use super::*;

    /// A member refuses a watch on an empty range.
    #[test]
    fn every_drawn_watch_covers_its_first_key() {
        let mut random = Random::new(1);
        for _ in 0..20_000 {
            let spec = draw_watch(1_000, &mut random);
            assert!(spec.range_end.is_empty() || spec.key < spec.range_end, "{spec:?}");
        }
    }
}
