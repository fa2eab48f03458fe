//! Performs the effects that a shard emits in a step, as the real driver would. Disk effects are
//! passed to `disk_io`.

use engine::page::checkpoint::PageWrite;
use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};
use engine::wal::writer::WalWrite;
use raft::Role;
use shard::effect::{Effect, LogLevel, SegmentOrigin};
use shard::input::{ConnectionId, Input};

use super::World;
use super::process::{Process, Standing};
use super::queue::Event;
use crate::check::bounds::Bound;
use crate::check::{Violation, log_lines};
use crate::sim::clients::session::Phase;
use crate::sim::coverage::Counter;
use crate::sim::faults::rot::SyncedWrite;
use crate::sim::member::password_outcome;
use crate::sim::plan::FaultKind;
use crate::sim::trace::Level;

impl World {
    /// Performs one effect of a step.
    pub(crate) fn submit(&mut self, slot: usize, life: u64, core: usize, effect: Effect) {
        if self.members[slot].alive(life).is_none() {
            // An earlier effect of the step ended the process.
            return;
        }
        match effect {
            Effect::Transmit { connection, bytes } => self.transmit(slot, connection, bytes),
            Effect::PauseReceive { connection, .. } => self.pause(slot, connection, true),
            Effect::ResumeReceive { connection } => self.pause(slot, connection, false),
            Effect::Close { connection } => self.close(slot, connection),
            Effect::Dial { dial, url } => {
                let at_us = self.now_us + 2 * self.network.latency_us();
                let ends = Event::DialEnds { member: slot, life, dial, url };
                self.queue.push(at_us, ends);
            }
            Effect::Log { level, message, fields, .. } => self.log(slot, level, &message, &fields),
            Effect::ReadMetrics { token } => {
                let text = b"metrics\n".to_vec();
                self.deliver_to_core(slot, core, Input::MetricsRead { token, text });
            }
            Effect::Token { .. } => unreachable!("no token is signed here"),
            Effect::Password { number, job } => {
                let outcome = password_outcome(job);
                self.deliver_to_core(slot, core, Input::PasswordDone { number, outcome });
            }
            Effect::Serve => {
                let checked = self.check_impostor(slot, true);
                self.report(checked);
                self.process_mut(slot).is_serving = true;
                self.trace.log(Level::Faults, self.now_us, || format!("member {slot} serves"));
                self.on_serving(slot);
            }
            Effect::Stop => {
                let cores = &mut self.process_mut(slot).cores;
                cores[core].is_stopped = true;
                if !cores.iter().all(|core| core.is_stopped) {
                    return;
                }
                self.trace.log(Level::Faults, self.now_us, || format!("member {slot} stopped"));
                self.end_process(slot, false);
                self.start_later(slot);
            }
            Effect::EndProcess if self.members[slot].is_removed => {
                self.end_process(slot, false);
                self.on_removed_ended(slot);
                self.start_later(slot);
            }
            Effect::EndProcess => {
                let what = format!("member {slot} exited without having been removed");
                self.report(Err(Violation::new("world", what)));
            }
            Effect::Fail { reason }
                if self.members[slot].standing == Standing::Impostor
                    && reason.contains("another data directory") =>
            {
                self.end_process(slot, false);
                self.start_later(slot);
            }
            Effect::Fail { reason } => {
                let what = format!("member {slot} fails: {reason}");
                self.report(Err(Violation::new("world", what)));
            }
            Effect::Forward { to, message } => self.forward(slot, core, to, message),
            disk => self.submit_to_disk(slot, life, disk),
        }
    }

    fn submit_to_disk(&mut self, slot: usize, life: u64, effect: Effect) {
        if self.members[slot].is_disk_failing {
            return self.fail_disk(slot, effect);
        }
        if self.now_us < self.members[slot].full_until_us && self.needs_space(slot, &effect) {
            self.coverage.add(Counter::DiskFull);
            return self.fail_disk(slot, effect);
        }
        let member = slot;
        let disk = &mut self.members[slot].disk;
        let event = match effect {
            Effect::WalWrite(write) => return self.write_wal(slot, life, write),
            Effect::WalSegmentPrepare { segment, size_bytes, origin } => {
                let fresh_size_bytes = match origin {
                    SegmentOrigin::Fresh => size_bytes,
                    SegmentOrigin::Recycled(old) => {
                        self.coverage.add(Counter::SegmentRecycled);
                        disk.rename(old, segment);
                        0
                    }
                };
                Event::SegmentReady { member, life, segment, fresh_size_bytes }
            }
            Effect::WalSegmentDelete { segment } => {
                self.coverage.add(Counter::SegmentDeleted);
                return disk.delete(segment);
            }
            Effect::PageWrite { first, bytes } => {
                return self.write_pages(slot, PageWrite { first: PageNumber(first), bytes });
            }
            Effect::PageSync { interval } => Event::PagesSynced { member, life, interval },
            Effect::MetaWrite { interval, slot: place, bytes } => {
                // Stores that are made to diverge are compared only at the end.
                if !self.plan.has(FaultKind::Divergence) {
                    let checked =
                        self.checkpoints.on_meta_page(slot as u64, interval, place, &bytes);
                    self.report(checked);
                }
                self.write_pages(slot, PageWrite { first: PageNumber(place), bytes });
                Event::MetaSynced { member, life, interval }
            }
            Effect::StagingWrite { first, bytes, .. } => {
                return disk.staging_mut().write(first * PAGE_SIZE_BYTES as u64, &bytes);
            }
            Effect::CheckInstallSpace { .. } => return,
            Effect::StagingSync { number } => Event::StagingSynced { member, life, number },
            Effect::PagesInstall { runs, .. } => {
                let Ok(writes) = disk.install(&runs) else {
                    let effect = Effect::PagesInstall { runs, checkpoint_pages: None };
                    return self.fail_disk(slot, effect);
                };
                for write in writes {
                    self.write_map(slot, &write);
                    self.maybe_misdirect(slot, &write);
                }
                self.maybe_cut_power_during_install(slot, life);
                Event::PagesInstalled { member, life }
            }
            Effect::StagingDiscard => return disk.discard_staging(),
            Effect::PunchHole { first, pages } => {
                self.coverage.add(Counter::HolePunched);
                let zeros = vec![0; pages as usize * PAGE_SIZE_BYTES];
                let hole = PageWrite { first: PageNumber(first), bytes: zeros.into() };
                return self.write_pages(slot, hole);
            }
            other => unreachable!("{other:?} is not a disk effect"),
        };
        let sync_us = self.sync_us(slot);
        self.queue.push(self.now_us + sync_us, event);
    }

    /// Whether an effect makes a file grow.
    fn needs_space(&mut self, slot: usize, effect: &Effect) -> bool {
        let disk = &mut self.members[slot].disk;
        match effect {
            Effect::WalSegmentPrepare { origin, .. } => *origin == SegmentOrigin::Fresh,
            Effect::PageWrite { first, bytes } => {
                disk.pages_mut().size_bytes() < first * PAGE_SIZE_BYTES as u64 + bytes.len() as u64
            }
            Effect::StagingWrite { first, bytes, .. } => {
                disk.staging_mut().size_bytes()
                    < first * PAGE_SIZE_BYTES as u64 + bytes.len() as u64
            }
            _ => false,
        }
    }

    /// Completes a disk operation and reports it to the process.
    pub(crate) fn complete(&mut self, event: Event) {
        let (slot, life) = match &event {
            Event::WalSynced { member, life }
            | Event::SegmentReady { member, life, .. }
            | Event::PagesSynced { member, life, .. }
            | Event::MetaSynced { member, life, .. }
            | Event::StagingSynced { member, life, .. }
            | Event::PagesInstalled { member, life } => (*member, *life),
            other => unreachable!("{other:?} is not a disk completion"),
        };
        let Some(process) = self.members[slot].alive(life) else { return };
        let synced = match event {
            Event::WalSynced { .. } => process.wal_in_flight.pop_front(),
            _ => None,
        };
        let disk = &mut self.members[slot].disk;
        let input = match event {
            Event::WalSynced { .. } => {
                let write = synced.expect("a write is in flight");
                disk.segment_mut(write.segment).sync();
                let size_bytes = write.buffer.as_bytes().len() as u64;
                let (segment, offset_bytes) = (write.segment, write.offset_bytes);
                self.on_wal_written(slot, SyncedWrite { segment, offset_bytes, size_bytes });
                Input::WalSynced { end: write.end, buffer: write.buffer }
            }
            Event::SegmentReady { segment, fresh_size_bytes, .. } => {
                match fresh_size_bytes {
                    0 => disk.sync_names(),
                    size_bytes => disk.prepare(segment, size_bytes),
                }
                Input::WalSegmentReady { segment }
            }
            Event::PagesSynced { interval, .. } => {
                self.sync_pages(slot);
                Input::PagesSynced { interval }
            }
            Event::MetaSynced { interval, .. } => {
                self.sync_pages(slot);
                self.coverage.add(Counter::Checkpoint);
                if self.verified_interval < interval && !self.plan.may_be_corrupt(slot) {
                    // One member is enough: the others must write the same meta page for this
                    // interval.
                    self.verified_interval = interval;
                    let checked = self.check_trees(slot);
                    self.report(checked);
                }
                Input::MetaSynced { interval }
            }
            Event::StagingSynced { number, .. } => {
                disk.staging_mut().sync();
                Input::StagingSynced { number }
            }
            Event::PagesInstalled { .. } => {
                self.sync_pages(slot);
                Input::PagesInstalled
            }
            other => unreachable!("{other:?} is not a disk completion"),
        };
        self.deliver(slot, input);
    }

    /// Sometimes cuts the power during a snapshot install, which overwrites live pages.
    fn maybe_cut_power_during_install(&mut self, slot: usize, life: u64) {
        let may_fall = self.phase == Phase::Faults && self.plan.has(FaultKind::PowerCut);
        if may_fall && self.random.chance(INSTALL_POWER_CUT_PERMILLE) {
            let (_, most_us) = self.plan.sync_us;
            let at_us = self.now_us + self.random.between(0, 2 * most_us);
            self.queue.push(at_us, Event::PowerCut { member: slot, life });
        }
    }

    fn write_wal(&mut self, slot: usize, life: u64, write: WalWrite) {
        let member = &mut self.members[slot];
        let is_head = write.offset_bytes == 0;
        let file = member.disk.segment_mut(write.segment);
        file.write(write.offset_bytes, write.buffer.as_bytes());
        self.trace.mix(self.now_us, 4, slot as u64, write.buffer.as_bytes());
        let process = self.process_mut(slot);
        process.wal_in_flight.push_back(write);
        let in_flight = process.wal_in_flight.len();
        self.check_bound(slot, Bound::WalWrites, in_flight);
        let (extra_us, until_us) = self.members[slot].slow_wal;
        let extra_us = if self.now_us < until_us { extra_us } else { 0 };
        let sync_us = self.sync_us(slot) + extra_us;
        if std::mem::take(&mut self.members[slot].loses_power_in_next_write) {
            let at_us = self.now_us + self.random.between(0, sync_us.max(1));
            self.queue.push(at_us, Event::PowerCut { member: slot, life });
        }
        if is_head && std::mem::take(&mut self.members[slot].loses_power_after_segment_head) {
            self.members[slot].loses_power_in_next_write = true;
        }
        let synced = Event::WalSynced { member: slot, life };
        self.queue.push(self.now_us + sync_us, synced);
    }

    fn write_pages(&mut self, slot: usize, write: PageWrite) {
        self.members[slot].disk.write_pages(write.first.0, &write.bytes);
        self.trace.mix(self.now_us, 5, (slot as u64) << 32 | write.first.0, &write.bytes);
        self.write_map(slot, &write);
        self.maybe_misdirect(slot, &write);
    }

    pub(crate) fn write_map(&mut self, slot: usize, write: &PageWrite) {
        let map =
            self.process_mut(slot).cores[0].shard.page_map_mut().expect("the member has a group");
        map.write(write);
    }

    fn sync_us(&mut self, slot: usize) -> u64 {
        let (least_us, most_us) = self.plan.sync_us;
        let sync_us = self.random.between(least_us, most_us + 1);
        let (extra_us, until_us) = self.members[slot].slow_disk;
        if self.now_us < until_us { sync_us + extra_us } else { sync_us }
    }

    fn transmit(&mut self, slot: usize, connection: ConnectionId, bytes: Vec<u8>) {
        let Some(&(link, end)) = self.process_mut(slot).links.get(&connection) else { return };
        let taken = self.network.transmit(link, end, bytes, self.now_us, &mut self.queue);
        if 0 < taken {
            self.deliver_transmitted(slot, connection, taken, false);
        }
        let unsent_bytes = self.network.unsent_bytes(link, end);
        self.check_bound(slot, Bound::UnsentBytes, unsent_bytes);
    }

    fn pause(&mut self, slot: usize, connection: ConnectionId, is_paused: bool) {
        let Some(&(link, end)) = self.process_mut(slot).links.get(&connection) else { return };
        self.network.pause(link, end, is_paused, self.now_us, &mut self.queue);
    }

    fn close(&mut self, slot: usize, connection: ConnectionId) {
        let Some(&(link, end)) = self.process_mut(slot).links.get(&connection) else { return };
        let event = match self.network.close(link, end) {
            true => {
                let at_us = self.network.last_us(link, end).max(self.now_us) + 1;
                (at_us, Event::Breaks { link })
            }
            false => (self.now_us + CLOSE_US_MAX, Event::CloseEnds { link, end }),
        };
        self.queue.push(event.0, event.1);
    }

    fn log(
        &mut self,
        slot: usize,
        level: LogLevel,
        message: &str,
        fields: &[(&'static str, serde_json::Value)],
    ) {
        self.trace.log(Level::Faults, self.now_us, || {
            format!("member {slot} logs {level:?} {message} {fields:?}")
        });
        self.coverage.on_log(message, fields);
        if message == REMOVED {
            self.on_removal_logged(slot);
        }
        if message == "role changed" {
            self.members[slot].is_leading =
                fields.iter().any(|(name, value)| *name == "role" && value == "Leader");
            let checked = self.check_impostor(slot, false);
            self.report(checked);
            self.check_roles(slot);
            self.on_role_changed(slot);
        }
        let checked = log_lines::check(slot as u64, level, message, fields, &self.causes);
        self.report(checked);
    }

    /// Checks election safety and leader completeness after a member's role changed.
    fn check_roles(&mut self, changed: usize) {
        for slot in 0..self.members.len() {
            let Some(status) = self.members[slot].raft_status() else { continue };
            let checked = self.raft_checker.on_status(
                slot as u64,
                status.term.0,
                status.commit.0,
                (slot == changed && status.role == Role::Leader).then_some(status.last.index.0),
            );
            self.report(checked);
        }
    }

    pub(crate) fn process_mut(&mut self, slot: usize) -> &mut Process {
        self.members[slot].process.as_mut().expect("effects come from a process")
    }
}

/// The log line of a member that has learned of its removal.
const REMOVED: &str = "the member has been permanently removed from the cluster";
/// The longest time for which unsent bytes delay a close.
const CLOSE_US_MAX: u64 = 1_000_000;
/// The share of snapshot installs that are hit by a power cut, if the plan has power cuts.
const INSTALL_POWER_CUT_PERMILLE: u64 = 300;
