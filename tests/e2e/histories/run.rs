//! Runs one seed: the rounds of its plan, while two clients keep reading the standby.

use std::fs::File;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use api::random::Random;
use kit::blocking::{Client, Read};
use kit::random::{chance, fork};

use crate::backup::Backup;
use crate::clock::{self, Clock};
use crate::oracle::Oracle;
use crate::plan::{Activity, Fault, Loss, Plan, Round, SourceKind, between, pick};
use crate::programs::{SourceTools, freeze, start, unstarted};
use crate::source::Source;
use crate::standby::{self, Standby};
use crate::writes::Write;

const READ_INTERVAL: Duration = Duration::from_millis(400);
/// The largest is beyond the default retention.
const CLOCK_OFFSETS_S: [i64; 6] = [-86_400, -60, -10, 10, 86_400, 30 * 86_400];

struct Run<'a> {
    backup: Backup<'a>,
    standby: Standby<'a>,
    source: Source<'a>,
    member_clocks: Vec<Clock>,
    /// The files that fill the archive's disk.
    fillers: Vec<File>,
    plan: &'a Plan,
    random: Random,
    oracle: &'a Oracle,
}

/// Panics if the oracle has a finding, so that each process prints the end of its log.
pub fn run(plan: &Plan, tools: SourceTools, mut random: Random, oracle: &Oracle) {
    let (mut source, mut standby, mut member_clocks) = (tools.unstarted(), unstarted(), Vec::new());
    if plan.has(Fault::ClockJump) {
        member_clocks.push(Clock::of(&mut standby));
        member_clocks
            .extend((plan.source == SourceKind::Corestone).then(|| Clock::of(&mut source)));
    }
    let mut source = Source::start(source, tools, fork(&mut random), oracle);
    source.write_some(0, 8);
    let standby = Standby::start(standby, &source.member, fork(&mut random), oracle);
    let backup = Backup::new(plan, &source, fork(&mut random), oracle);
    std::thread::scope(|scope| {
        // A reader ends when its sender is dropped.
        let _senders = [Read::Linearizable, Read::Serializable].map(|kind| {
            let (client, (sender, end)) = (Client::of(&standby.member), mpsc::channel::<()>());
            scope.spawn(move || {
                while end.recv_timeout(READ_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    standby::read(&client, kind, oracle);
                }
            });
            sender
        });
        let fillers = Vec::new();
        Run { backup, standby, source, member_clocks, fillers, plan, random, oracle }.all_rounds();
    });
}

impl Run<'_> {
    fn all_rounds(mut self) {
        self.backup.restart();
        self.save();
        self.work();
        self.settle();
        for round in self.plan.rounds.iter().take_while(|_| !self.oracle.has_failed()) {
            self.round(round);
        }
        for first in [0, 3].into_iter().take_while(|_| !self.oracle.has_failed()) {
            let sets = first..first + between(&mut self.random, 2, 3);
            self.backup.check_burst(&mut self.source, sets);
            self.work();
            self.settle();
        }
        self.source.check_model();
        self.backup.check_revisions(&self.source);
        self.backup.check_times();
        self.backup.check_member();
        if self.plan.source == SourceKind::Corestone && !self.oracle.has_failed() {
            crate::rollbacks::check(&mut self.random, self.oracle);
        }
        assert!(!self.oracle.has_failed(), "the oracle has findings");
    }

    /// Saves what the source may be put back to.
    fn save(&mut self) {
        let has = |loss| self.plan.has(Fault::LostHistory(loss));
        if has(Loss::Restore) || has(Loss::RestoreWithBump) {
            self.source.save_backup();
        }
        if has(Loss::DirectoryPutBack) {
            self.source.save_directory();
        }
    }

    /// Usually ends with a routine write, which another history can share.
    fn work(&mut self) {
        self.source.write_some(2, 8);
        if chance(&mut self.random, 75) {
            self.source.write(Write::Heartbeat);
        }
    }

    fn settle(&mut self) {
        self.standby.settle(&mut self.source);
        self.backup.catch_up(&self.source);
    }

    fn round(&mut self, round: &Round) {
        self.oracle.trace(format_args!("{round:?}"));
        // The faults meet followers that are either busy or idle.
        if chance(&mut self.random, 50) {
            self.work();
        }
        match round.standby {
            Activity::Running => {}
            Activity::Frozen => freeze(&self.standby.member),
            Activity::Down => self.standby.member.kill(),
        }
        match round.backup {
            Activity::Running => self.inject_all(round),
            Activity::Frozen => {
                let process = self.backup.process.take().unwrap();
                process.paused(|| self.inject_all(round));
                self.backup.process = Some(process);
            }
            Activity::Down => {
                self.backup.kill();
                self.inject_all(round);
                self.backup.restart();
            }
        }
        match round.standby {
            Activity::Running => {}
            Activity::Frozen => self.standby.thaw(),
            Activity::Down => start(&mut self.standby.member),
        }
        self.backup.check_latest();
        // A follower that was away is killed while it recovers.
        round
            .faults
            .iter()
            .filter(|it| is_late(**it, round))
            .for_each(|it| self.inject(*it, round));
        if !self.fillers.is_empty() {
            self.backup.check_full(&mut self.source);
            self.fillers.clear();
        }
        if chance(&mut self.random, 40) {
            self.save();
            self.work();
        }
        if round.settles {
            self.settle();
        }
        if self.backup.clock.has_jumped() && chance(&mut self.random, 70) {
            self.set_backup_clock(0);
        }
    }

    fn inject_all(&mut self, round: &Round) {
        for fault in round.faults.iter().filter(|it| !is_late(**it, round)) {
            self.inject(*fault, round);
            if chance(&mut self.random, 70) {
                self.work();
            }
        }
    }

    fn inject(&mut self, fault: Fault, round: &Round) {
        self.oracle.trace(format_args!("{fault:?} at revision {}", self.source.state.revision));
        match fault {
            Fault::LargeDeletion => self.source.delete_many(),
            Fault::Compaction => self.source.compact(),
            Fault::KillSource => {
                self.source.member.kill();
                if round.standby == Activity::Running {
                    self.standby.check_without_source();
                }
                self.source.restart();
            }
            Fault::KillStandby => self.standby.crash(),
            Fault::KillBackup => self.backup.restart(),
            // The search for the library has reported the skip.
            Fault::ClockJump if clock::LIBRARY.is_none() => return,
            Fault::ClockJump => {
                for clock in &mut self.member_clocks {
                    clock.set(pick(&mut self.random, &CLOCK_OFFSETS_S));
                }
                let offset_s = pick(&mut self.random, &CLOCK_OFFSETS_S);
                self.set_backup_clock(offset_s);
            }
            Fault::FullArchive => match self.backup.fill_disk() {
                Some(filler) => self.fillers.push(filler),
                // The failed mount has reported the skip.
                None => return,
            },
            Fault::LostFiles => self.backup.lose_files(),
            Fault::LostHistory(loss) => {
                let first = self.source.lose_history(loss);
                self.standby.note_loss(&self.source, first);
                self.oracle.count(format!("standby: {:?} during a loss of history", round.standby));
                self.oracle.count(format!("archive: {:?} during a loss of history", round.backup));
            }
        }
        self.oracle.count(format!("fault: {fault:?}"));
    }

    fn set_backup_clock(&mut self, offset_s: i64) {
        self.backup.clock.set(offset_s);
        self.oracle.trace(format_args!("the backup's clock is off by {offset_s} s"));
    }
}

/// Whether the fault waits until the followers are running again.
fn is_late(fault: Fault, round: &Round) -> bool {
    fault == Fault::KillStandby && round.standby != Activity::Running
        || fault == Fault::KillBackup && round.backup != Activity::Running
}
