//! The simulated cluster: [`World`] holds the members, network, disks and clients of a simulator
//! run, and its event loop drives them.
//!
//! Each kind of event is handled by functions in a submodule. `cores` runs the members' event
//! loops, `effects`, `disk_io` and `page_io` perform the I/O that the members request, `links`
//! moves bytes, `client_io` runs the clients, `lifecycle` starts and ends processes, and `hosting`
//! opens and removes the groups of new keyspaces. Faults are injected by `sim::faults`.
//!
//! Invariants:
//! - All events come from one queue, in its order, and nothing else advances time.
//! - All randomness comes from the seed in the run's settings (`Plan`), so the code and those
//!   settings determine the run.

mod boot;
pub mod checks;
mod client_io;
pub mod clock;
pub mod cores;
pub mod disk;
pub mod disk_io;
mod effects;
mod erasure;
pub mod group;
pub mod hosted_checks;
pub mod hosting;
pub(crate) mod lifecycle;
pub(crate) mod links;
pub mod membership;
pub mod network;
pub mod older_group;
pub mod page_io;
pub mod process;
mod protection;
pub mod queue;
pub mod sectors;
mod spill_io;
pub mod storage;
pub mod wal_files;

use checks::Checks;
use group::Group;
use membership::Members;
use network::{Arrival, Network};
use process::{Member, Standing};
use queue::{Event, Queue};
use shard::input::{DialFailure, Input};

use super::clients::Clients;
use super::clients::session::Phase;
use super::coverage::{Counter, Coverage};
use super::faults;
use super::faults::disaster::Rollback;
use super::faults::outage::{self, Outage};
use super::faults::targeted;
use super::faults::targeted::TargetedFaults;
use super::plan::Plan;
use super::random::Random;
use super::standby::{self, Standby};
use super::trace::{Level, Trace};
use crate::check::Violation;

/// The whole state of one simulator run.
pub struct World {
    /// The settings of this run.
    pub plan: Plan,
    /// The simulated time, in microseconds since the run began.
    pub now_us: u64,
    pub(super) phase: Phase,
    is_over: bool,
    /// Whether the stores have rightly lost their majority.
    pub tie: crate::faults::decay::Tie,
    /// A member is to be lost before the final probes.
    is_loss_due: bool,
    /// How far the watches on all keys were behind when the run was last extended.
    audit_lag: i64,
    /// The run has been extended until the idle stores have made their checkpoints.
    has_awaited_checkpoints: bool,
    pub(super) random: Random,
    pub(super) queue: Queue,
    pub(super) network: Network,
    /// A buffer, kept to avoid allocations.
    arrivals: Vec<Arrival>,
    /// The members, with their disks and processes.
    pub members: Members,
    /// The clients and the history of their calls.
    pub clients: Clients,
    /// The source and the source threads, if the cluster is a standby.
    pub standby: Option<Standby>,
    pub(super) targeted: TargetedFaults,
    pub(super) rollback: Rollback,
    pub(super) outage: Outage,
    /// The checkers that observe the run.
    pub checks: Checks,
    /// The hash and the log lines.
    pub trace: Trace,
    /// The coverage counters.
    pub coverage: Coverage,
    /// The number of process starts.
    pub starts: u64,
    /// The number of all members' WAL writes, and their bytes.
    pub wal_writes: (u64, u64),
}

impl World {
    /// Creates the world and schedules its first events.
    pub fn new(plan: Plan, trace: Trace) -> World {
        let mut random = Random::new(plan.seed);
        let (mut members, mut coverage) = (Members::new(&plan, &mut random), Coverage::default());
        let network = Network::new(plan.conditions.clone(), random.fork());
        let mut clients = Clients::new(&plan, &mut random);
        let may_lack_space = members.iter().any(|member| boot::is_tight(&member.config));
        clients.keyspaces.expect_first(&plan, may_lack_space);
        clients.inherit(members.write_older_groups(&plan, &mut coverage));
        let mut world = World {
            now_us: 0,
            phase: Phase::Faults,
            is_over: false,
            tie: Default::default(),
            audit_lag: i64::MAX,
            has_awaited_checkpoints: false,
            is_loss_due: plan.keyspaces.as_ref().is_some_and(|it| it.ends_with_loss),
            random,
            queue: Queue::default(),
            network,
            arrivals: Vec::new(),
            members,
            clients,
            standby: plan.is_standby.then(|| Standby::new(&plan)),
            targeted: TargetedFaults::default(),
            rollback: Rollback::default(),
            outage: Outage::default(),
            checks: Checks::new(&plan),
            trace,
            coverage,
            starts: 0,
            wal_writes: (0, 0),
            plan,
        };
        for member in 0..world.members.count() {
            let at_us = world.random.between(0, 200_000);
            world.queue.push(at_us, Event::Starts { member });
        }
        world.wake_clients(0);
        if world.standby.is_some() {
            world.queue.push(0, Event::Standby);
        }
        for kind in 0..world.plan.faults.len() {
            faults::schedule(&mut world, kind);
        }
        if world.plan.outage.is_some() {
            world.queue.push(outage::BEGIN_US, Event::Outage { stage: outage::Stage::Begin });
        }
        world.queue.push(world.plan.fault_us, Event::Phase);
        world
    }

    /// Lets the clients from number `first` on begin.
    fn wake_clients(&mut self, first: usize) {
        for client in first..self.clients.slots.len() {
            self.clients.wake(client, 0, self.now_us, &mut self.queue);
        }
    }

    /// Processes events until the run ends or a check fails.
    ///
    /// # Errors
    /// The first violation found during the run.
    pub fn run(&mut self) -> Result<(), Violation> {
        while !self.is_over {
            let (at_us, event) = self.queue.pop().expect("the last phase ends the world");
            assert!(self.now_us <= at_us, "time does not go back");
            self.now_us = at_us;
            self.dispatch(at_us, event);
            if self.tie.is_reached() {
                return Ok(());
            }
            if let Some(violation) = self.checks.take_violation() {
                return Err(violation);
            }
        }
        self.checks.check_residency()?;
        self.check_disks()
    }

    fn dispatch(&mut self, at_us: u64, event: Event) {
        match event {
            Event::Step { member, generation, core } => cores::step(self, member, generation, core),
            Event::Forwarded { member, generation, from, to } => {
                cores::end_forward(self, member, generation, from, to);
            }
            Event::PageIo { member, generation, group, event } => {
                page_io::advance(self, member, generation, group, *event);
            }
            Event::Disk { member, generation, done } => {
                disk_io::complete(self, member, generation, done)
            }
            Event::Store { member, generation, event } => {
                hosting::complete(self, member, generation, *event)
            }
            Event::Arrives { link, from_end } => links::arrive(self, link, from_end),
            Event::Breaks { link } => links::break_link(self, link),
            Event::CloseEnds { link, end } => {
                if self.network.is_closing(link, end) {
                    links::break_link(self, link);
                }
            }
            Event::DialEnds { member, generation, core, dial, url } => {
                links::end_dial(self, member, generation, (core, dial), &url);
            }
            Event::DialFails { member, generation, core, dial } => {
                if self.members[member].alive(generation).is_some() {
                    let failure = DialFailure::Unreachable;
                    cores::deliver_to_core(self, member, core, Input::DialFailed { dial, failure });
                }
            }
            Event::Client { client } => client_io::on_timer(self, client),
            Event::ConnectEnds { client, member, attempt } => {
                client_io::end_connect(self, client, member, attempt);
            }
            Event::PowerCut { member, generation } => {
                if self.members[member].alive(generation).is_some() {
                    self.trace.log(Level::Faults, at_us, || format!("member {member} loses power"));
                    lifecycle::cut_power(self, member);
                }
            }
            Event::Starts { member } => lifecycle::start(self, member),
            Event::Fault { kind } => faults::inject(self, kind),
            Event::Heals { cut } => self.network.heal(cut, self.now_us, &mut self.queue),
            Event::Targeted { action } => targeted::apply(self, action),
            Event::Outage { stage } => outage::advance(self, stage),
            Event::Standby => standby::tick(self),
            Event::Phase => self.change_phase(),
        }
    }

    fn change_phase(&mut self) {
        let election_us = self.plan.election_timeout_us;
        let (next, for_us) = match self.phase {
            Phase::Faults => (Phase::Calm, self.plan.calm_us),
            Phase::Calm => (Phase::Quiet, LEASES_END_US + self.backlog_us().max(3 * election_us)),
            Phase::Quiet => match self.end_quiet_phase() {
                true => (Phase::Probing, PROBING_US),
                false => return self.queue.push(self.now_us + 6 * election_us, Event::Phase),
            },
            Phase::Probing => {
                // With large values on a slow link, a watch may still be catching up.
                let lag = self.clients.audit_lag();
                self.is_over = lag == 0 || std::mem::replace(&mut self.audit_lag, lag) <= lag;
                // The scrub walks the current trees. A page that a write has replaced there stays in the newest
                // checkpoint, corrupt or not, until the next one.
                if self.is_over && !self.has_awaited_checkpoints && self.check_scrubbed().is_err() {
                    (self.is_over, self.has_awaited_checkpoints) = (false, true);
                    return self.queue.push(self.now_us + IDLE_CHECKPOINT_US, Event::Phase);
                }
                return self.queue.push(self.now_us + PROBING_US, Event::Phase);
            }
        };
        self.phase = next;
        self.trace.log(Level::Faults, self.now_us, || format!("now {next:?}"));
        if next == Phase::Calm {
            faults::end(self);
        }
        if next == Phase::Quiet {
            self.members.retain_configured();
            let existing = self.clients.keyspaces.existing_groups();
            client_io::retire(self, |it| {
                it.group.hosted().is_some_and(|id| !existing.contains(&id))
            });
        }
        self.queue.push(self.now_us + for_us, Event::Phase);
    }

    /// The time that the slowest replica may need to apply its committed entries. Each entry may wait for one
    /// read, and also for one sync if the replica has so little memory that it writes pages early.
    fn backlog_us(&self) -> u64 {
        let of_replica = |member: &Member, group: Group| {
            let status = member.raft_status(group)?;
            let tally = member.process.as_ref()?.tallies.get(&group);
            let writes_early = tally.is_some_and(|tally| tally.has_written_early);
            let sync_us = if writes_early { self.plan.sync_us.1 } else { 0 };
            let entries = status.commit.0.saturating_sub(status.applied.0);
            Some(entries * (self.plan.paging.read_us.1 + sync_us))
        };
        let backlogs = self.members.iter().flat_map(|member| {
            let groups = member.process.iter().flat_map(|process| process.groups());
            groups.filter_map(move |group| of_replica(member, group))
        });
        backlogs.max().unwrap_or_default()
    }

    /// Prepares the final probes. Returns false if they must wait, because a member has just been lost.
    fn end_quiet_phase(&mut self) -> bool {
        if std::mem::take(&mut self.is_loss_due) && hosting::lose_member(self) {
            return false;
        }
        let existing = self.clients.keyspaces.existing_groups();
        self.checks.report(hosted_checks::check_leaders(&self.members, &existing));
        let first = self.clients.slots.len();
        self.clients.add_probes(&self.plan, self.members.present().len(), &mut self.random);
        self.wake_clients(first);
        true
    }

    /// Whether the continuous scrub must have repaired every page of a member's newest checkpoint
    /// by the end of the run. That needs a peer with the same checkpoint. If a corrupt meta page
    /// hides the member's newest checkpoint, the disk shows an older one, which is not scrubbed.
    fn is_scrubbed(&self, slot: usize, group: Group) -> bool {
        let interval = |slot: usize| Some(self.members[slot].disk.newest_meta(group)?.interval);
        let present = self.members.present();
        let peers = present.iter().filter(|peer| **peer != slot);
        0 < self.plan.paging.scrub_bytes_per_s
            && present.contains(&slot)
            && peers.map(|peer| interval(*peer)).max() == Some(interval(slot))
    }

    /// Checks the stores that may have been corrupt, if the scrub must have repaired them. Returns their number.
    fn check_scrubbed(&mut self) -> Result<usize, Violation> {
        let mut count = 0;
        for slot in (0..self.members.count()).filter(|slot| self.plan.may_be_corrupt(*slot)) {
            let Member { disk, standing, .. } = &self.members[slot];
            for group in disk.stores.keys().copied() {
                if *standing != Standing::Gone && self.is_scrubbed(slot, group) {
                    self.checks.check_trees((slot, group), disk).map_err(|violation| {
                        Violation {
                            what: format!("the scrub has left a corrupt page: {}", violation.what),
                            ..violation
                        }
                    })?;
                    count += 1;
                }
            }
        }
        Ok(count)
    }

    /// Checks the contents of all disks at the end of a run.
    fn check_disks(&mut self) -> Result<(), Violation> {
        (0..self.check_scrubbed()?).for_each(|_| self.coverage.add(Counter::ScrubbedDisk));
        (0..self.members.count()).try_for_each(|slot| {
            if self.members[slot].standing == Standing::Gone {
                return Ok(());
            }
            let disk = &self.members[slot].disk;
            for group in disk.stores.keys().filter(|_| !self.plan.may_be_corrupt(slot)) {
                self.checks.check_trees((slot, *group), disk)?;
            }
            self.checks.check_logs(slot, disk, &mut self.trace, self.now_us)
        })
    }
}

/// After this time plus a few election timeouts, every lease that clients request has expired.
const LEASES_END_US: u64 = 9_000_000;
/// A store that has changed little makes its checkpoint when it has been idle for 30 s.
const IDLE_CHECKPOINT_US: u64 = 33_000_000;
/// The time that members have to serve the final probes.
const PROBING_US: u64 = 3_000_000;
