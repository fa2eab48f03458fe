//! The simulated cluster: [`World`] holds the members, network, disks and clients of a run, and its
//! event loop drives them.
//!
//! The submodules implement the parts as functions on the world. `cores` steps the shards,
//! `effects` and `disk_io` perform what they request, `links` moves bytes, `lifecycle` starts and
//! ends processes, and `checks` runs the checkers that observe a run in progress.
//!
//! Invariants:
//! - All events come from one queue, in its order, and nothing else advances time.
//! - All randomness comes from the plan's seed, so a run is a function of the code and the plan.

pub mod clock;
pub mod cores;
pub mod disk;
pub(crate) mod effects;
pub(crate) mod membership;
pub mod network;
pub mod process;
pub mod queue;
pub mod sectors;
pub mod storage;

use std::collections::BTreeMap;

use network::{Arrival, End, Host, LinkId, Network};
use process::Member;
use queue::{Event, Queue};
use shard::input::{ConnectionId, DialFailure, Input, ListenerKind};

use super::clients::session::{Phase, WorldRequest};
use super::clients::workload::Seen;
use super::clients::{ClientSlot, Program, make_clients};
use super::coverage::Coverage;
use super::faults::targeted::Trigger;
use super::plan::{FaultKind, Plan};
use super::random::Random;
use super::trace::{Level, Trace};
use crate::check::bounds::{self, Bound};
use crate::check::log_lines::Cause;
use crate::check::raft_log::RaftChecker;
use crate::check::replicas::Checkpoints;
use crate::check::trees::Trees;
use crate::check::{History, Violation};

/// The whole state of one simulator run.
pub struct World {
    /// The settings of this run.
    pub plan: Plan,
    /// The simulated time, in microseconds since the run began.
    pub now_us: u64,
    pub(super) queue: Queue,
    pub(super) network: Network,
    /// Every member that the run has had. A member's index here is called its slot.
    pub members: Vec<Member>,
    /// The slots that clients may connect to. At the end, those in the final configuration.
    pub present: Vec<usize>,
    /// The clients.
    pub clients: Vec<ClientSlot>,
    /// The calls of all clients.
    pub history: History,
    pub(super) seen: Seen,
    /// The hash and the log lines.
    pub trace: Trace,
    pub(super) phase: Phase,
    pub(super) random: Random,
    pub(super) violation: Option<Violation>,
    pub(super) checkpoints: Checkpoints,
    pub(super) raft_checker: RaftChecker,
    /// The first and last index of each member's log when its disk was last read.
    pub(super) log_ends: BTreeMap<usize, (u64, u64)>,
    pub(super) causes: Vec<Cause>,
    /// The targeted fault that is waiting for a role change.
    pub(super) trigger: Trigger,
    /// The copy of a disk that the next rollback restores.
    pub(super) copy: Option<storage::DiskImage>,
    pub(super) next_number: u64,
    /// A buffer, kept to avoid allocations.
    pub(super) requests: Vec<WorldRequest>,
    /// A buffer, kept to avoid allocations.
    arrivals: Vec<Arrival>,
    is_over: bool,
    /// The coverage counters.
    pub coverage: Coverage,
    /// The newest interval whose trees were checked.
    pub(super) verified_interval: u64,
    pub(super) trees: Trees,
    /// The number of process starts.
    pub starts: u64,
}

impl World {
    /// Creates the world and schedules its first events.
    pub fn new(plan: Plan, trace: Trace) -> World {
        let mut random = Random::new(plan.seed);
        let members: Vec<Member> =
            (0..plan.members).map(|slot| Member::new(&plan, slot, &mut random)).collect();
        let network = Network::new(plan.conditions.clone(), random.fork());
        let mut clients = make_clients(&plan, &mut random);
        let mut causes = Vec::new();
        if plan.has(FaultKind::Divergence) {
            causes.push(Cause::Divergence);
            for client in &mut clients {
                if let Program::Watcher(watcher) = &mut client.program {
                    watcher.resume_after_cancellation();
                }
            }
        }
        if 0 < plan.conditions.excise_per_million {
            causes.push(Cause::LostBytes);
        }
        if plan.has_corruption() {
            causes.push(Cause::Rot);
        }
        if plan.churn.is_some() {
            causes.push(Cause::MembershipChange);
        }
        if plan.has(FaultKind::Rollback) || plan.has_corruption() {
            causes.push(Cause::LostState);
        }
        if plan.has(FaultKind::Force) {
            causes.push(Cause::ForcedCluster);
        }
        let mut world = World {
            now_us: 0,
            queue: Queue::default(),
            network,
            present: (0..plan.members).collect(),
            members,
            clients,
            history: History::default(),
            seen: Seen::default(),
            trace,
            phase: Phase::Faults,
            random,
            violation: None,
            checkpoints: Checkpoints::default(),
            raft_checker: RaftChecker::default(),
            log_ends: BTreeMap::new(),
            causes,
            trigger: Trigger::None,
            copy: None,
            next_number: 1,
            requests: Vec::new(),
            arrivals: Vec::new(),
            is_over: false,
            coverage: Coverage::default(),
            verified_interval: 0,
            trees: Trees::default(),
            starts: 0,
            plan,
        };
        for member in 0..world.members.len() {
            let at_us = world.random.between(0, 200_000);
            world.queue.push(at_us, Event::Starts { member });
        }
        for client in 0..world.clients.len() {
            world.wake_client(client, 1);
        }
        for kind in 0..world.plan.faults.len() {
            world.schedule_fault(kind);
        }
        world.queue.push(world.plan.fault_us, Event::Phase);
        world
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
            if let Some(violation) = self.violation.take() {
                return Err(violation);
            }
        }
        self.check_disks()
    }

    /// Describes every member's Raft state, for a failure report.
    pub fn describe(&self) -> String {
        let describe = |(slot, member): (usize, &Member)| {
            let status = member.raft_status();
            let Some(status) = status else { return format!("member {slot} does not run") };
            format!(
                "member {slot} is {:?} of term {}, leader {:x}, log {} to {}, commit {}, \
                 applied {}, on disk {:?}, knows {:x?}",
                status.role,
                status.term.0,
                status.leader.map_or(0, |leader| leader.0),
                status.first.0,
                status.last.index.0,
                status.commit.0,
                status.applied.0,
                self.log_ends.get(&slot),
                status.peers.iter().map(|peer| (peer.id.0, peer.matched.0)).collect::<Vec<_>>()
            )
        };
        let described: Vec<String> = self.members.iter().enumerate().map(describe).collect();
        described.join("; ")
    }

    /// A member whose log ends before the most advanced member's log begins, if there is one.
    pub fn left_behind(&self) -> Option<usize> {
        let (first, _) = self.log_ends.values().max_by_key(|(_, last)| *last)?;
        let is_behind = |(slot, (_, last)): &(&usize, &(u64, u64))| {
            self.present.contains(slot) && last + 1 < *first
        };
        self.log_ends.iter().find(is_behind).map(|(slot, _)| *slot)
    }

    /// The numbers of checkpoints and of committed entries that were compared between members.
    pub fn compared(&self) -> (usize, usize) {
        (self.checkpoints.count(), self.raft_checker.committed_count())
    }

    fn dispatch(&mut self, at_us: u64, event: Event) {
        match event {
            Event::Step { member, life, core } => self.step(member, life, core),
            Event::Forwarded { member, life, from, to } => {
                self.end_forward(member, life, from, to);
            }
            Event::Arrives { link, from_end } => self.arrive(link, from_end),
            Event::Breaks { link } => self.break_link(link),
            Event::CloseEnds { link, end } => {
                if self.network.is_closing(link, end) {
                    self.break_link(link);
                }
            }
            Event::DialEnds { member, life, dial, url } => {
                self.end_dial(member, life, dial, &url);
            }
            Event::DialFails { member, life, dial } => {
                let failure = DialFailure::Unreachable;
                self.deliver_if_alive(member, life, Input::DialFailed { dial, failure });
            }
            Event::Client { client } => self.run_client(client),
            Event::ConnectEnds { client, member, attempt } => {
                self.end_connect(client, member, attempt);
            }
            Event::PowerCut { member, life } => {
                if self.members[member].alive(life).is_some() {
                    self.trace.log(Level::Faults, at_us, || format!("member {member} loses power"));
                    self.cut_power(member);
                }
            }
            Event::Starts { member } => self.start(member),
            Event::Fault { kind } => self.inject(kind),
            Event::Heals { cut } => self.network.heal(cut, self.now_us, &mut self.queue),
            Event::Targeted { action } => self.apply(action),
            Event::Phase => self.change_phase(),
            completion => self.complete(completion),
        }
    }

    pub(super) fn report(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result
            && self.violation.is_none()
        {
            self.violation = Some(violation);
        }
    }

    pub(super) fn check_bound(&mut self, slot: usize, bound: Bound, value: usize) {
        self.report(bounds::check(slot as u64, bound, value));
    }

    fn arrive(&mut self, link: LinkId, from_end: usize) {
        let Some(ends) = self.network.ends(link) else { return };
        let now_us = self.now_us;
        let mut arrivals = std::mem::take(&mut self.arrivals);
        let queue = &mut self.queue;
        let taken = self.network.arrive(link, from_end, now_us, &mut arrivals, queue);
        if let (Host::Member(slot), true) = (ends[from_end].host, 0 < taken) {
            self.on_taken(slot, link, from_end, ends[from_end].connection, taken);
        }
        for arrival in arrivals.drain(..) {
            self.trace.mix(now_us, 2, link.0 << 1 | from_end as u64, &arrival.bytes);
            if self.network.is_closing(link, 1 - from_end) {
                continue;
            }
            match arrival.end.host {
                Host::Member(slot) => {
                    let connection = arrival.end.connection;
                    if self.has_link(slot, connection, link) {
                        let bytes = arrival.bytes;
                        self.deliver(slot, Input::Received { connection, bytes });
                    }
                }
                Host::Client(client) if self.clients[client].link == Some(link) => {
                    self.with_client(client, |program, context, requests| {
                        program.on_bytes(&arrival.bytes, context, requests);
                    });
                }
                Host::Client(_) => {}
            }
        }
        self.arrivals = arrivals;
    }

    /// Called when a member's socket accepts bytes that had been waiting.
    fn on_taken(
        &mut self,
        slot: usize,
        link: LinkId,
        end: usize,
        connection: ConnectionId,
        size_bytes: usize,
    ) {
        if self.has_link(slot, connection, link) {
            self.deliver_transmitted(slot, connection, size_bytes, true);
        }
        if self.network.is_closing(link, end) && self.network.unsent_bytes(link, end) == 0 {
            let at_us = self.network.last_us(link, end).max(self.now_us) + 1;
            self.queue.push(at_us, Event::Breaks { link });
        }
    }

    /// Reschedules the end of closing connections, whose last bytes arrive sooner once the network
    /// faults are removed.
    pub(super) fn hurry_closes(&mut self) {
        for link in self.network.links() {
            let Some(ends) = self.network.ends(link) else { continue };
            for (number, end) in ends.iter().enumerate() {
                let is_closed = match end.host {
                    Host::Member(_) => {
                        self.network.is_closing(link, number)
                            && self.network.unsent_bytes(link, number) == 0
                    }
                    Host::Client(client) => self.clients[client].link != Some(link),
                };
                if is_closed {
                    let at_us = self.network.last_us(link, number).max(self.now_us) + 1;
                    self.queue.push(at_us, Event::Breaks { link });
                }
            }
        }
    }

    fn has_link(&self, slot: usize, connection: ConnectionId, link: LinkId) -> bool {
        let process = self.members[slot].process.as_ref();
        let known = process.and_then(|process| process.links.get(&connection));
        known.is_some_and(|(known, _)| *known == link)
    }

    /// Breaks a connection and notifies both ends.
    pub(super) fn break_link(&mut self, link: LinkId) {
        let Some(ends) = self.network.remove(link) else { return };
        self.trace.mix(self.now_us, 3, link.0, &[]);
        for end in ends {
            match end.host {
                Host::Member(slot) => {
                    if self.has_link(slot, end.connection, link) {
                        let process = self.members[slot].process.as_mut().expect("it has the link");
                        process.links.remove(&end.connection);
                        self.deliver(slot, Input::Closed { connection: end.connection });
                    }
                }
                Host::Client(client) if self.clients[client].link == Some(link) => {
                    self.clients[client].link = None;
                    self.with_client(client, |program, context, requests| {
                        program.on_broken(context, requests);
                    });
                }
                Host::Client(_) => {}
            }
        }
    }

    /// Creates a member's end of a new connection. A dialed connection has no listener.
    pub(super) fn accept(&mut self, slot: usize, listener: Option<ListenerKind>) -> End {
        let connection = self.next_connection(slot, listener);
        if let Some(listener) = listener {
            self.deliver(slot, Input::Accepted { connection, listener });
        }
        End { host: Host::Member(slot), connection }
    }

    pub(super) fn register(&mut self, ends: [End; 2]) -> LinkId {
        let link = self.network.connect(ends);
        for (number, end) in ends.iter().enumerate() {
            if let Host::Member(slot) = end.host {
                let process = self.members[slot].process.as_mut().expect("it has just accepted");
                process.links.insert(end.connection, (link, number));
            }
        }
        link
    }

    fn end_dial(&mut self, slot: usize, life: u64, dial: shard::input::DialId, url: &str) {
        if self.members[slot].alive(life).is_none() {
            return;
        }
        let Some(target) = self.slot_at(url) else {
            let failure = DialFailure::Unreachable;
            return self.deliver(slot, Input::DialFailed { dial, failure });
        };
        let (from, to) = (Host::Member(slot), Host::Member(target));
        let is_silent = self.network.is_cut(from, to)
            || self.network.is_cut(to, from)
            || !self.members[target].has_power;
        if is_silent {
            let at_us = self.now_us + shard::limits::DIAL_TIMEOUT_US / 2;
            return self.queue.push(at_us, Event::DialFails { member: slot, life, dial });
        }
        if self.members[target].process.is_none() {
            let failure = DialFailure::Refused;
            return self.deliver(slot, Input::DialFailed { dial, failure });
        }
        let theirs = self.accept(target, Some(ListenerKind::Peer));
        let ours = self.accept(slot, None);
        self.register([ours, theirs]);
        self.deliver(slot, Input::Dialed { dial, connection: ours.connection });
    }

    fn change_phase(&mut self) {
        let election_us = self.plan.election_timeout_us;
        let (next, for_us) = match self.phase {
            Phase::Faults => (Phase::Calm, self.plan.calm_us),
            Phase::Calm => (Phase::Quiet, LEASES_END_US + 3 * election_us),
            Phase::Quiet => (Phase::Probing, PROBING_US),
            Phase::Probing => {
                self.is_over = true;
                return;
            }
        };
        self.phase = next;
        self.trace.log(Level::Faults, self.now_us, || format!("now {next:?}"));
        if next == Phase::Calm {
            self.end_faults();
        }
        if next == Phase::Quiet {
            self.settle_members();
        }
        self.queue.push(self.now_us + for_us, Event::Phase);
    }
}

/// After this time plus a few election timeouts, every lease that clients request has expired.
const LEASES_END_US: u64 = 9_000_000;
/// The time that members have to serve the final probes.
const PROBING_US: u64 = 3_000_000;
