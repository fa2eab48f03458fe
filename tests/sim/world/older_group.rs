//! Draws the log that an earlier release has left of a group, and writes it to the initial members' disks.
//!
//! The log has no checkpoint yet, so each member applies all of it under the rules of its old cluster versions. It
//! holds writes, leases, compactions with their steps, a version switch, and the repacking that may follow that.
//!
//! Invariants:
//! - A majority has every committed entry. The members differ in how much more they have, and in the commit index
//!   that they have stored.
//! - The entries after the committed ones are puts, whose outcome no client has learned.

use api::{ClusterVersion, Command, ProposalId};
use engine::engine::{Applied, Engine};
use engine::mvcc::budget::WorkBudget;
use engine::page::heap::HeapPages;
use engine::wal::position::{GroupId, LogId, RunNumber};
use engine::wal::record::{EntryRecord, HardState};
use engine::wal::writer::{Start, Writer};
use shard::bootstrap;
use shard::config::{Config, MemberOrigin};
use shard::input::CoreId;
use shard::relocation::WalStep;

use super::boot::perform;
use super::process::Member;
use crate::check::history::{Call, NEVER_US, Outcome};
use crate::clients::workload::{Seen, Workload};
use crate::coverage::{Counter, Coverage};
use crate::model::{Put, Request, Response, Store};
use crate::plan::{Plan, Shares};
use crate::random::Random;

/// What the clients of an earlier release have done to a group.
#[derive(Debug, Default)]
pub struct Past {
    /// The acknowledged revisions.
    pub store: Store,
    /// The revision of the last compaction, or 0.
    pub compact_revision: i64,
    /// That compaction, the grants of leases, and the writes with an unknown outcome.
    pub calls: Vec<Call>,
}

/// A log, and the store to which it leads.
struct Log {
    entries: Vec<Vec<u8>>,
    member_id: u64,
    engine: Engine,
    past: Past,
    leases: Vec<i64>,
    /// Where repacking continues.
    repack_from: Vec<u8>,
}

/// Gives the initial members a log of the owner of `core`, which ends at `version`.
pub(super) fn write(
    members: &mut [Member],
    (core, version): (usize, ClusterVersion),
    plan: &Plan,
    coverage: &mut Coverage,
) -> Past {
    let random = &mut Random::new(plan.seed ^ 0x01d0_0000 ^ core as u64);
    let config = members[0].config.clone().on_core(CoreId(core as u16));
    let founded = random.between(1, u64::from(version.number()) + 1) as u16;
    let founded = ClusterVersion::from_number(founded).expect("it is at most `version`");
    let mut log = Log::found(&config, founded);
    let first = log.entries.len();
    let shares = Shares { put: 12, read: 0, delete: 1, txn: 2, lease: 0, compact: 0, mistake: 0 };
    let mut workload = Workload::new(CLIENT, plan.keys, plan.value_size_bytes_max, shares);
    let count = *random.pick(&TAIL_ENTRIES);
    let before_switch = random.slot(count + 1);
    log.extend(before_switch, &mut workload, random, coverage);
    if founded < version {
        log.append(&Command::ClusterUpgrade(version));
    }
    log.extend(count - before_switch, &mut workload, random, coverage);
    let committed = log.entries.len();
    for _ in 0..random.slot(UNCOMMITTED_MAX + 1) {
        let request = Request::Put(workload.put(random));
        log.append(&request.command().expect("a put is a write"));
        log.past.calls.push(call(request, NEVER_US, Outcome::Unknown));
    }
    coverage.add_many(Counter::OldEntry, log.entries.len() as u64);
    let minority = (members.len() - 1) / 2;
    for (slot, member) in members.iter_mut().enumerate() {
        let mut between = |least: usize, most: usize| least + random.slot(most - least + 1);
        // The first member was the leader, and the last ones may have fallen behind.
        let length = match slot {
            0 => log.entries.len(),
            _ if slot + minority < plan.members => between(committed, log.entries.len()),
            _ => between(first, log.entries.len()),
        };
        let commit = between(first, committed.min(length)) as u64;
        write_wal(member, (core, &config), &log.entries[..length], commit);
    }
    let Past { store, compact_revision: revision, calls } = &mut log.past;
    if 0 < *revision {
        let done = Outcome::Done { revision: store.revision(), response: Response::Compact };
        calls.push(call(Request::Compact { revision: *revision, is_physical: false }, 0, done));
    }
    log.past
}

impl Log {
    /// The first entries of a group.
    fn found(config: &Config, version: ClusterVersion) -> Log {
        let MemberOrigin::Initial { members } = &config.origin else {
            unreachable!("a cluster begins with its initial members")
        };
        let mut log = Log {
            entries: Vec::new(),
            member_id: config.member_id,
            engine: Engine::create(Box::new(HeapPages::new()), config.group),
            past: Past::default(),
            leases: Vec::new(),
            repack_from: Vec::new(),
        };
        log.append(&bootstrap::genesis(config));
        if ClusterVersion::V1 < version {
            log.append(&Command::ClusterUpgrade(version));
        }
        log.append(&bootstrap::members(members));
        log
    }

    /// Appends up to `count` entries, as clients and a leader would.
    fn extend(
        &mut self,
        count: usize,
        workload: &mut Workload,
        random: &mut Random,
        coverage: &mut Coverage,
    ) {
        for _ in 0..count {
            if TAIL_BYTES_MAX < self.entries.iter().map(Vec::len).sum() {
                return;
            }
            let revision = self.past.store.revision();
            match (random.between(0, 100), self.engine.compact_pending()) {
                (0..25, Some(mark)) => self.append(&mark.step()),
                (25..28, _) if self.engine.needs_repack() => {
                    self.repack();
                    coverage.add(Counter::Repacked);
                }
                (28, _) if self.past.compact_revision < revision - COMPACTION_LAG => {
                    self.past.compact_revision = revision - COMPACTION_LAG;
                    self.append(&Command::Compact { revision: self.past.compact_revision });
                }
                (29, _) => {
                    let id = i64::MAX - self.leases.len() as i64;
                    let ttl_s = random.between(2, 5) as i64;
                    self.leases.push(id);
                    self.append(&Command::LeaseGrant { id, ttl_s });
                    let done =
                        Outcome::Done { revision, response: Response::LeaseGrant { id, ttl_s } };
                    self.past.calls.push(call(Request::LeaseGrant { id, ttl_s }, 0, done));
                }
                (30..34, _) if !self.leases.is_empty() => {
                    let lease = *random.pick(&self.leases);
                    self.request(&Request::Put(Put { lease, ..workload.put(random) }));
                }
                _ => self.request(&workload.draw(random, Seen { revision, ..Seen::default() })),
            }
        }
    }

    fn repack(&mut self) {
        let from = std::mem::take(&mut self.repack_from);
        let step = self.engine.plan_repack(&from).expect("the pages are on the heap");
        match step.skip_to() {
            Some(next) => self.repack_from = next.to_vec(),
            None => self.append(&Command::RepackStep { from: &from }),
        }
    }

    /// Appends a client's write, unless a session would refuse it.
    fn request(&mut self, request: &Request) {
        let store = &mut self.past.store;
        let (Ok(evaluated), Some(command)) =
            (store.evaluate(request, store.revision()), request.command())
        else {
            return;
        };
        if !evaluated.events.is_empty() {
            store.commit(evaluated.events);
        }
        self.append(&command);
        assert_eq!(self.engine.revision(), self.past.store.revision());
    }

    fn append(&mut self, command: &Command<'_>) {
        let (mut entry, index) = (Vec::new(), self.entries.len() as u64 + 1);
        let proposal = ProposalId { member_id: self.member_id, incarnation: 1, counter: index };
        engine::command::encode(command, proposal, &mut entry);
        let (engine, budget) = (&mut self.engine, &mut WorkBudget::unlimited());
        let mut applied = engine.apply(index, TERM, &entry, budget, None);
        while let Applied::More = applied.expect("the pages are on the heap") {
            applied = engine.apply_more(budget, None);
        }
        if engine.interval_is_full() {
            let plan = engine.end_interval();
            engine.store_mut().heap_mut().write_plan(&plan);
            engine.checkpoint_durable(plan.interval);
        }
        self.entries.push(entry);
    }
}

/// A call that began before the run.
fn call(request: Request, returned_us: u64, outcome: Outcome) -> Call {
    Call { connection: 0, invoked_us: 0, returned_us, request, outcome }
}

fn write_wal(
    member: &mut Member,
    (core, leader): (usize, &Config),
    entries: &[Vec<u8>],
    commit: u64,
) {
    let start = Start::fresh(LogId(member.config.birth_id), RunNumber(1));
    let mut writer = Writer::new(Start { sizes: leader.storage.wal_segment_sizes, ..start });
    let group = GroupId(leader.group);
    for (data, index) in entries.iter().zip(1..) {
        writer.append_entry(EntryRecord { group, index, term: TERM, kind: KIND_COMMAND, data });
    }
    writer.append_hard_state(group, HardState { term: TERM, vote: leader.member_id, commit });
    member.disk.add_wals(core + 1);
    let files = &mut member.disk.wals[core];
    while !writer.is_empty() {
        let Some(write) = writer.finish_frame() else {
            let file = writer.wants_segment().expect("the next frame needs a segment");
            perform(files, WalStep::Create(file));
            writer.segment_ready(file.id);
            continue;
        };
        writer.synced(write.end);
        perform(files, WalStep::Write(write));
    }
    files.sync_all();
}

/// A log has one of these numbers of committed entries after its first ones, unless it reaches `TAIL_BYTES_MAX`.
const TAIL_ENTRIES: [usize; 4] = [0, 200, 800, 2_000];
const TAIL_BYTES_MAX: usize = 640 << 10;
const UNCOMMITTED_MAX: usize = 30;
/// A compaction keeps this many revisions.
const COMPACTION_LAG: i64 = 5;
/// The number in the values of the writes, which no client of a run has.
const CLIENT: u64 = 999_999;
const TERM: u64 = 1;
/// The WAL's number for an entry that holds a command.
const KIND_COMMAND: u8 = 1;
