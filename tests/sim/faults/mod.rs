//! Schedules and injects the faults of a run's plan, and removes them all when the fault phase
//! ends.
//!
//! Each kind of fault in the plan recurs at random intervals. This module handles the simple kinds
//! (pauses, partitions, slow and failing disks), and its submodules handle the others.

pub(crate) mod decay;
pub(crate) mod disaster;
pub(crate) mod latent;
pub mod misdirected;
pub(crate) mod rot;
pub mod targeted;

use engine::page::map::PAGE_SIZE_BYTES;
use engine::page::meta::choose_meta;
use engine::wal::position::GroupId;
use engine::wal::recovery::recover;
use misdirected::MisdirectNext;
use shard::effect::Effect;
use shard::input::Input;
use targeted::Trigger;

use super::clients::session::Phase;
use super::coverage::Counter;
use super::plan::FaultKind;
use super::trace::Level;
use super::world::World;
use super::world::network::Host;
use super::world::process::Standing;
use super::world::queue::Event;
use super::world::sectors::{SECTOR_SIZE_BYTES, Survival};
use crate::check::Violation;
use crate::check::raft_log::{DiskEntry, DiskLog};

/// The default keyspace's group.
const GROUP: GroupId = GroupId(1);

impl World {
    pub(super) fn schedule_fault(&mut self, kind: usize) {
        let mean_us = self.plan.faults[kind].1;
        let at_us = self.now_us + self.random.between(mean_us / 2, mean_us * 3 / 2);
        self.queue.push(at_us, Event::Fault { kind });
    }

    /// Injects the plan's fault with this index, and schedules its next occurrence.
    pub(super) fn inject(&mut self, number: usize) {
        if self.phase != Phase::Faults {
            return;
        }
        self.schedule_fault(number);
        let kind = self.plan.faults[number].0;
        let slot = *self.random.pick(&self.present);
        self.trace.mix(self.now_us, 6, (number as u64) << 32 | slot as u64, &[]);
        self.trace.log(Level::Faults, self.now_us, || format!("{kind:?} at member {slot}"));
        match kind {
            FaultKind::Kill => self.kill(slot),
            // The worst moment is between a write and its sync, when the entries have already been
            // sent.
            FaultKind::PowerCut if self.random.chance(600) => {
                let member = &mut self.members[slot];
                match self.random.chance(500) {
                    true => member.loses_power_after_segment_head = true,
                    false => member.loses_power_in_next_write = true,
                }
            }
            FaultKind::PowerCut => self.cut_power(slot),
            FaultKind::Blackout => {
                self.present.clone().into_iter().for_each(|slot| self.cut_power(slot));
            }
            FaultKind::Stop => self.deliver(slot, Input::ShutdownRequested),
            FaultKind::Pause => {
                let for_us = self.random.between(1_000, 3 * self.plan.election_timeout_us);
                let until_us = self.now_us + for_us;
                if let Some(process) = &mut self.members[slot].process {
                    process.paused_until_us = until_us;
                }
            }
            FaultKind::ClockJump => {
                let by_us = self.random.between(1_000, 4 * self.plan.election_timeout_us);
                self.members[slot].clock.jump(by_us);
            }
            FaultKind::CutOneWay | FaultKind::Isolate => self.cut_network(kind, slot),
            FaultKind::Break | FaultKind::BreakAll => self.break_some(kind, slot),
            FaultKind::SlowDisk => {
                let extra_us = *self.random.pick(&[1_000, 30_000, 200_000, 2_000_000]);
                let for_us = self.random.between(10_000, 3_000_000);
                let slow = (extra_us, self.now_us + for_us);
                match self.random.chance(500) {
                    true => self.members[slot].slow_disk = slow,
                    false => self.members[slot].slow_wal = slow,
                }
            }
            FaultKind::IoError => self.members[slot].is_disk_failing = true,
            FaultKind::FullDisk => {
                let for_us = self.random.between(100_000, 6_000_000);
                self.members[slot].full_until_us = self.now_us + for_us;
            }
            FaultKind::Throttle => {
                let rate = *self.random.pick(&[0, 20, 200, 2_000]);
                self.network.conditions.rate_bytes_per_ms = rate;
            }
            FaultKind::Rot => self.rot(),
            FaultKind::MisdirectedWrite => self.arm_misdirection(),
            FaultKind::LatentError => self.break_block(),
            FaultKind::LiveRot => self.rot_live_page(),
            FaultKind::Divergence => self.diverge(),
            FaultKind::Targeted => self.start_targeted(),
            FaultKind::Rollback => self.roll_back(),
            FaultKind::Force => self.force_new_cluster(),
        }
    }

    fn cut_network(&mut self, kind: FaultKind, slot: usize) {
        let for_us = self.random.between(10_000, 5 * self.plan.election_timeout_us);
        let heals_us = self.now_us + for_us;
        let others: Vec<usize> = (0..self.members.len()).filter(|other| *other != slot).collect();
        let one = *self.random.pick(&others);
        let directions: Vec<(usize, usize)> = match kind {
            FaultKind::CutOneWay => vec![(slot, one)],
            _ => others.iter().flat_map(|other| [(slot, *other), (*other, slot)]).collect(),
        };
        for (from, to) in directions {
            let cut = self.network.cut(Host::Member(from), Host::Member(to));
            self.queue.push(heals_us, Event::Heals { cut });
            for link in self.network.links_between(Host::Member(from), Host::Member(to)) {
                // A long partition makes the TCP connection time out.
                let at_us = self.now_us + self.random.between(200_000, 10_000_000);
                if at_us < heals_us {
                    self.queue.push(at_us, Event::Breaks { link });
                }
            }
        }
    }

    fn break_some(&mut self, kind: FaultKind, slot: usize) {
        let links = self.network.links_of(Host::Member(slot));
        let links = match kind {
            _ if links.is_empty() => return,
            FaultKind::BreakAll => links,
            _ => vec![*self.random.pick(&links)],
        };
        for link in links {
            self.break_link(link);
        }
    }

    /// Fails a write or sync: part of the data may have been written, and the process ends.
    pub(super) fn fail_disk(&mut self, slot: usize, effect: Effect) {
        let permille = self.random.between(0, 1_001);
        match effect {
            Effect::WalWrite(write) => {
                let file = self.members[slot].disk.segment_mut(write.segment);
                file.write(write.offset_bytes, write.buffer.as_bytes());
                file.lose_power(Survival::Each { permille }, &mut self.random);
            }
            Effect::PageWrite { first, bytes } => self.write_short(slot, first, &bytes),
            Effect::MetaWrite { slot: place, bytes, .. } => self.write_short(slot, place, &bytes),
            _ => {}
        }
        self.coverage.add(Counter::DiskError);
        self.trace.log(Level::Faults, self.now_us, || format!("member {slot}'s disk failed"));
        self.kill(slot);
    }

    /// Performs a short page write: only a random number of leading sectors is written.
    fn write_short(&mut self, slot: usize, first: u64, bytes: &[u8]) {
        let sectors = bytes.len() / SECTOR_SIZE_BYTES;
        let written = self.random.slot(sectors + 1) * SECTOR_SIZE_BYTES;
        self.members[slot].disk.write_pages(first, &bytes[..written]);
    }

    /// Kills the process. Completed writes stay readable, and a WAL write in flight may be partial.
    pub(super) fn kill(&mut self, slot: usize) {
        let Some(process) = &mut self.members[slot].process else { return };
        self.coverage.add(Counter::Kill);
        let in_flight: Vec<_> = process.wal_in_flight.iter().map(|write| write.segment).collect();
        let permille = *self.random.pick(&[0, 500, 1_000]);
        for segment in in_flight {
            let file = self.members[slot].disk.segment_mut(segment);
            file.lose_power(Survival::Each { permille }, &mut self.random);
        }
        self.end_process(slot, false);
        self.start_later(slot);
    }

    pub(super) fn cut_power(&mut self, slot: usize) {
        let survival = *self.random.pick(&self.plan.survivals);
        self.coverage.add(Counter::PowerCut);
        self.end_process(slot, true);
        self.members[slot].disk.lose_power(survival, &mut self.random);
        self.start_later(slot);
    }

    pub(super) fn end_process(&mut self, slot: usize, is_silent: bool) {
        let member = &mut self.members[slot];
        member.has_power = !is_silent;
        member.process = None;
        for link in self.network.links_of(Host::Member(slot)) {
            let after_us = match is_silent {
                true => self.random.between(50_000, 4_000_000),
                false => self.network.latency_us(),
            };
            self.queue.push(self.now_us + after_us, Event::Breaks { link });
        }
    }

    pub(super) fn start_later(&mut self, slot: usize) {
        // A clean stop may finish after the fault phase. The member then restarts promptly.
        let is_soon = self.random.chance(800) || Phase::Faults < self.phase;
        let after_us = match is_soon {
            true => self.random.between(20_000, 1_000_000),
            false => self.random.between(1_000_000, 6_000_000),
        };
        self.queue.push(self.now_us + after_us, Event::Starts { member: slot });
    }

    /// Starts the member's process, unless it is running or permanently gone.
    pub(super) fn start(&mut self, slot: usize) {
        let member = &self.members[slot];
        if member.process.is_some() || member.standing == Standing::Gone {
            return;
        }
        let checked = self.check_log(slot);
        self.report(checked);
        let seed = self.random.bits();
        let (now_us, member) = (self.now_us, &mut self.members[slot]);
        self.starts += 1;
        if let Err(refusal) = member.start(now_us, seed) {
            if self.is_expected_refusal(slot, &refusal) {
                return self.lose_member(slot, &refusal);
            }
            let what = format!("member {slot} does not start: {refusal}");
            return self.report(Err(Violation::new("world", what)));
        }
        let life = self.members[slot].life;
        self.trace.log(Level::Faults, now_us, || format!("member {slot} starts process {life}"));
        self.wake(slot, now_us + 1);
    }

    /// Ends the fault phase: heals the network and the disks, and starts every member.
    pub(super) fn end_faults(&mut self) {
        self.trigger = Trigger::None;
        self.network.heal_all(self.now_us, &mut self.queue);
        self.network.conditions.rate_bytes_per_ms = 0;
        self.network.conditions.excise_per_million = 0;
        self.network.conditions.spike_permille = 0;
        self.network.drain_backlog(self.now_us, &mut self.queue);
        self.hurry_closes();
        for slot in 0..self.members.len() {
            let member = &mut self.members[slot];
            member.slow_disk = (0, 0);
            member.slow_wal = (0, 0);
            member.is_disk_failing = false;
            member.misdirect_next = MisdirectNext::None;
            member.misdirected.clear();
            member.full_until_us = 0;
            member.loses_power_in_next_write = false;
            member.loses_power_after_segment_head = false;
            if let Some(process) = &mut member.process {
                process.paused_until_us = process.paused_until_us.min(self.now_us);
            }
            self.wake(slot, self.now_us + 1);
            self.start(slot);
        }
    }

    /// Checks the contents of all disks at the end of a run.
    pub(super) fn check_disks(&mut self) -> Result<(), Violation> {
        (0..self.members.len()).try_for_each(|slot| {
            if self.members[slot].standing == Standing::Gone {
                return Ok(());
            }
            if !self.plan.may_be_corrupt(slot) {
                self.check_trees(slot)?;
            }
            self.check_log(slot)
        })
    }

    /// Checks that a member's page file is well-formed.
    pub(super) fn check_trees(&mut self, slot: usize) -> Result<(), Violation> {
        let disk = &self.members[slot].disk;
        self.trees.on_pages(slot as u64, |pages| disk.map_pages_to(pages))
    }

    fn check_log(&mut self, slot: usize) -> Result<(), Violation> {
        let Ok(mut recovered) = recover(&self.members[slot].disk) else { return Ok(()) };
        if !recovered.gaps.is_empty() {
            let (gaps, segments) = (&recovered.gaps, &recovered.segments);
            self.trace.log(Level::Faults, self.now_us, || {
                format!("the log of member {slot} has {gaps:?} in {segments:?}")
            });
        }
        let Some(group) = recovered.groups.get_mut(&GROUP) else { return Ok(()) };
        if group.state.is_corrupt || !group.missing.is_empty() {
            // The member will repair its log from the others.
            return Ok(());
        }
        let state = group.state.hard_state;
        // Everything in a checkpoint was committed, whatever the hard state says.
        let slots = self.members[slot].disk.meta_slots();
        let slots = slots.map(|page| page.unwrap_or_else(|| vec![0; PAGE_SIZE_BYTES]));
        let meta = choose_meta(&slots[0], &slots[1]).ok().flatten();
        let applied = meta.map_or(0, |meta| meta.applied_index);
        let entries = group.entries.iter().map(|entry| DiskEntry {
            index: entry.index,
            term: entry.term,
            kind: entry.kind,
            data: entry.data.to_vec(),
        });
        let log = DiskLog {
            term: state.term,
            vote: state.vote,
            commit: state.commit.max(applied),
            entries: entries.collect(),
        };
        let first = log.entries.first().map_or(applied + 1, |entry| entry.index);
        let last = log.entries.last().map_or(applied, |entry| entry.index.max(applied));
        self.log_ends.insert(slot, (first, last));
        self.raft_checker.on_disk(slot as u64, &log)
    }
}
