//! Prepares a member's WALs before its cores start, so that each hosted group is in the WAL of the
//! core that will run it. Groups move when the number of those cores, the *hosts*, has changed.
//!
//! The work is done in rounds, and each round is planned from what the WALs hold. A start after a
//! crash therefore needs no special case, whatever number of hosts it has. One round copies groups,
//! and the next drops the copies that are no longer needed.
//!
//! Invariants:
//! - A group is dropped from a WAL only if another WAL durably holds a copy that is at least as good.
//! - A copy has an impossible hard state until its last record, so a torn one never wins.
//! - A group is never copied into a WAL that still holds an earlier copy.
//! - The highest run number in the WALs never decreases.
//! - A group whose log may have been lost is marked as corrupt. It never starts as a new one.
//!
//! Source: docs/format/directory.md.

mod update;

use std::collections::{BTreeMap, BTreeSet};

use api::keyspace::{HostedId, host_of};
use engine::wal::limits::GROUPS_MAX;
use engine::wal::position::{GroupId, WalPosition};
use engine::wal::recovered::RecoveredGroup;
use update::{Changes, TORN};
pub use update::{WalFull, WalStep, WalUpdate};

use crate::config::Config;
use crate::replica::RecoveredWal;

/// One piece of a round. The pieces must be done in order, each durably before the next.
#[derive(Debug)]
pub enum Task {
    /// Perform the steps on this host's WAL. Then read it again, and [`HostWals::insert`] it.
    Update(u16, Box<WalUpdate>),
    /// Delete this WAL, atomically: a later start finds all of it or none.
    Remove(u16),
}

/// The WALs of a member's present and former hosts, by host number.
#[derive(Debug)]
pub struct HostWals {
    hosts: u16,
    member_id: u64,
    wals: BTreeMap<u16, RecoveredWal>,
    /// The groups that have files.
    stored: Vec<HostedId>,
    /// The hosts whose WALs had lost metadata records. An update hides that from recovery.
    with_lost_metadata: BTreeSet<u16>,
}

impl HostWals {
    /// `stored` lists the member's hosted groups that have files.
    pub fn new(config: &Config, stored: Vec<HostedId>) -> HostWals {
        HostWals {
            hosts: config.hosting_cores().len() as u16,
            member_id: config.member_id,
            wals: BTreeMap::new(),
            stored,
            with_lost_metadata: BTreeSet::new(),
        }
    }

    /// Adds a WAL. Every present host needs one, even without files, and so does every former host
    /// that has files.
    pub fn insert(&mut self, host: u16, mut wal: RecoveredWal) {
        if wal.is_metadata_lost {
            self.with_lost_metadata.insert(host);
        }
        wal.is_metadata_lost = self.with_lost_metadata.contains(&host);
        self.wals.insert(host, wal);
    }

    /// Plans the next round. Once that is empty, call [`HostWals::finish`].
    ///
    /// # Errors
    /// A WAL cannot take the groups of its host. They remain intact where they are.
    pub fn plan_round(&mut self) -> Result<Vec<Task>, WalFull> {
        assert!((0..self.hosts).all(|host| self.wals.contains_key(&host)));
        self.mark_hidden_groups();
        let homes = self.homes();
        let (mut changes, mut removed) = self.plan_drops(&homes);
        if changes.is_empty() && removed.is_empty() {
            changes = self.plan_copies(&homes);
        }
        let run = self.next_run();
        let mut tasks = Vec::new();
        for (host, changes) in changes {
            let wal = self.wals.remove(&host).expect("only known WALs are changed");
            let update = WalUpdate::new(wal, changes, run, self.member_id)?;
            tasks.push(Task::Update(host, Box::new(update)));
        }
        self.wals.retain(|host, _| !removed.contains(host));
        tasks.extend(removed.drain(..).map(Task::Remove));
        Ok(tasks)
    }

    /// Returns each host's WAL and its groups that have files, in the order of the hosts. All WALs
    /// get the same run number.
    pub fn finish(self) -> Vec<(RecoveredWal, Vec<HostedId>)> {
        assert!(self.wals.len() == usize::from(self.hosts));
        let (run, HostWals { hosts, wals, stored, .. }) = (self.next_run(), self);
        let finish = |(host, mut wal): (u16, RecoveredWal)| {
            wal.set_run(run);
            let torn = wal.groups.iter().filter(|(_, group)| group.state.hard_state == TORN);
            // The WAL that held the original is lost.
            for id in torn.map(|(id, _)| *id).collect::<Vec<_>>() {
                mark_corrupt(&mut wal, id);
            }
            let own = stored.iter().filter(|id| host_of(id.slot(), hosts) == host);
            (wal, own.copied().collect())
        };
        wals.into_iter().map(finish).collect()
    }

    fn next_run(&self) -> u64 {
        self.wals.values().map(RecoveredWal::next_run).max().expect("there is a host")
    }

    fn target_of(&self, id: HostedId) -> u16 {
        host_of(id.slot(), self.hosts)
    }

    /// A group creates its files before it writes to a WAL. If it has files and no log, all of its
    /// records may have been in a stretch of which nothing is left.
    fn mark_hidden_groups(&mut self) {
        let has_log = |id: &GroupId| self.wals.values().any(|wal| wal.groups.contains_key(id));
        let stored = self.stored.iter().map(|id| GroupId(id.group()));
        let without_log: Vec<GroupId> = stored.filter(|id| !has_log(id)).collect();
        let Some(wal) = self.wals.values_mut().find(|wal| wal.may_hide_groups) else { return };
        for id in without_log.into_iter().take(GROUPS_MAX - wal.groups.len()) {
            mark_corrupt(wal, id);
        }
    }

    /// Which WAL has the best copy of each group. Complete copies of the same run are equal.
    fn homes(&self) -> BTreeMap<HostedId, u16> {
        let mut best = BTreeMap::new();
        for (host, wal) in &self.wals {
            for id in wal.hosted_groups() {
                let log = wal.groups.get(&GroupId(id.group()));
                let complete = log.filter(|log| log.state.hard_state != TORN);
                let is_intact =
                    |log: &RecoveredGroup| !log.state.is_corrupt && log.missing.is_empty();
                let rank = (
                    complete.map(|log| (log.run, is_intact(log))),
                    log.is_some(),
                    wal.metadata.get(&GroupId(id.group())).map_or(0, BTreeMap::len),
                    *host == self.target_of(id),
                    *host,
                );
                let known = best.entry(id).or_insert(rank);
                *known = rank.max(*known);
            }
        }
        best.into_iter().map(|(id, (.., host))| (id, host)).collect()
    }

    /// Drops every copy but the best. Also returns the former hosts whose WALs have no best copy.
    fn plan_drops(&self, homes: &BTreeMap<HostedId, u16>) -> (BTreeMap<u16, Changes>, Vec<u16>) {
        let (mut changes, mut removed) = (BTreeMap::<u16, Changes>::new(), Vec::new());
        for (host, wal) in &self.wals {
            let (kept, dropped): (Vec<_>, Vec<_>) =
                wal.hosted_groups().into_iter().partition(|id| homes[id] == *host);
            if self.hosts <= *host && kept.is_empty() {
                removed.push(*host);
                if self.wals[&0].next_run() < wal.next_run() {
                    // An update without changes records the run number.
                    changes.entry(0).or_default();
                }
            } else if !dropped.is_empty() {
                changes.entry(*host).or_default().dropped = dropped;
            }
        }
        (changes, removed)
    }

    /// Copies each group that is not in the WAL of its host.
    fn plan_copies(&self, homes: &BTreeMap<HostedId, u16>) -> BTreeMap<u16, Changes> {
        let moving = || homes.iter().filter(|(id, home)| self.target_of(**id) != **home);
        // Recovery refuses a WAL whose first frame is torn, unless that frame is empty. A new WAL
        // therefore gets such a frame in a round of its own.
        let targets = moving().map(|(id, _)| self.target_of(*id));
        let new = targets.filter(|host| self.wals[host].start.end == WalPosition::START);
        let mut changes: BTreeMap<_, _> = new.map(|host| (host, Changes::default())).collect();
        if changes.is_empty() {
            for (id, home) in moving() {
                changes.entry(self.target_of(*id)).or_default().copy(*id, &self.wals[home]);
            }
        }
        changes
    }
}

/// Keeps a group from starting. The WAL's next segment head makes that durable.
fn mark_corrupt(wal: &mut RecoveredWal, id: GroupId) {
    wal.groups.entry(id).or_default().state.is_corrupt = true;
    wal.start.groups.entry(id).or_default().is_corrupt = true;
}
