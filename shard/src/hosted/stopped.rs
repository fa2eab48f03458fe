//! Tracks the hosted groups of a core that are not running: those that the WAL holds but the catalog
//! does not list yet, and those whose files are being opened or removed.
//!
//! Invariants:
//! - A group's files are removed only if a catalog from after its creation lacks it.
//! - A group leaves the WAL only after its files are gone, so a crash leaves no file behind.
//! - A group that has a checkpoint but no log is not started, because it has forgotten its votes.

use std::collections::{BTreeMap, BTreeSet};

use api::keyspace::HostedId;
use engine::wal::recovered::RecoveredGroup as WalGroup;

use crate::effect::{Effect, Effects};
use crate::replica::RecoveredWal;
use crate::wal::{GroupLog, GroupWal, Metadata, ShardWal, kind_from_number};

/// A group that is not running.
#[derive(Debug, Default)]
pub(super) struct StoppedGroup {
    pub stage: Stage,
    /// What the WAL held of it at the start.
    pub recovered: Option<WalGroup>,
    pub metadata: Metadata,
    /// Its log, if it has run.
    pub log: Option<GroupLog>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// No catalog has said yet whether it exists.
    #[default]
    Unlisted,
    Opening,
    /// Its files are corrupt in a way that peers cannot repair.
    Failed,
    Removing,
}

#[derive(Debug, Default)]
pub(super) struct Stopped(BTreeMap<HostedId, StoppedGroup>);

impl Stopped {
    /// Takes the hosted groups out of `wal`. `without_log` are further ones that have files.
    pub fn new(wal: &mut RecoveredWal, without_log: &[HostedId]) -> Stopped {
        let ids = wal.hosted_groups().into_iter().chain(without_log.iter().copied());
        let ids: BTreeSet<HostedId> = ids.collect();
        let take = |id: HostedId| {
            let group = engine::wal::position::GroupId(id.group());
            let metadata = wal.metadata.remove(&group).unwrap_or_default();
            let recovered = wal.groups.remove(&group);
            (id, StoppedGroup { recovered, metadata, ..StoppedGroup::default() })
        };
        Stopped(ids.into_iter().map(take).collect())
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn metadata_count(&self) -> usize {
        self.0.values().map(|group| group.metadata.len()).sum()
    }

    pub fn stage_of(&self, id: HostedId) -> Option<Stage> {
        self.0.get(&id).map(|group| group.stage)
    }

    pub fn stages(&self) -> impl Iterator<Item = (HostedId, Stage)> {
        self.0.iter().map(|(id, group)| (*id, group.stage))
    }

    /// Has the files of a listed group opened, unless that has begun.
    pub fn open(&mut self, id: HostedId, fx: &mut Effects) {
        let group = self.0.entry(id).or_default();
        if group.stage == Stage::Unlisted {
            group.stage = Stage::Opening;
            let install = group.recovered.as_ref().and_then(|group| group.state.install);
            fx.push(Effect::StoreOpen { group: id, install });
        }
    }

    /// Takes a group whose files have been opened, unless it has been dropped meanwhile.
    pub fn take_opened(&mut self, id: HostedId) -> Option<StoppedGroup> {
        self.stage_of(id).filter(|stage| *stage == Stage::Opening).and_then(|_| self.0.remove(&id))
    }

    pub fn on_failed(&mut self, id: HostedId, group: StoppedGroup) {
        self.0.insert(id, StoppedGroup { stage: Stage::Failed, ..group });
    }

    /// Has the files of a dropped group removed. `log` is its log if it was running.
    pub fn remove(&mut self, id: HostedId, log: Option<GroupLog>, fx: &mut Effects) {
        let group = self.0.entry(id).or_default();
        if std::mem::replace(&mut group.stage, Stage::Removing) != Stage::Removing {
            group.log = log;
            fx.push(Effect::StoreRemove { group: id });
        }
    }

    /// The files of a dropped group are gone.
    pub fn on_removed(&mut self, id: HostedId, wal: &mut ShardWal) {
        let group = self.0.remove(&id).expect("a removal completes once");
        assert!(group.stage == Stage::Removing);
        if group.log.is_some() || group.recovered.is_some() || !group.metadata.is_empty() {
            let new_log = || GroupLog::new(wal, id.group(), Default::default(), group.metadata);
            let mut log = group.log.unwrap_or_else(new_log);
            wal.start();
            GroupWal { wal, log: &mut log }.leave();
        }
    }

    /// Writes a group's entries from `first` to `last` again, about `size_bytes_max` of them, and
    /// returns their size.
    pub fn rewrite(
        &self,
        id: HostedId,
        wal: &mut ShardWal,
        (first, last): (u64, u64),
        size_bytes_max: usize,
    ) -> usize {
        let Some(group) = self.0.get(&id).and_then(|it| it.recovered.as_ref()) else { return 0 };
        let mut log = GroupLog::new(wal, id.group(), Default::default(), Metadata::new());
        let (mut wal, mut size_bytes) = (GroupWal { wal, log: &mut log }, 0);
        let from = group.entries.partition_point(|entry| entry.index < first);
        for entry in group.entries.range(from..).take_while(|entry| entry.index <= last) {
            let Some(kind) = kind_from_number(entry.kind).filter(|_| size_bytes < size_bytes_max)
            else {
                break;
            };
            let (term, index) = (raft::Term(entry.term), raft::Index(entry.index));
            let entry = raft::Entry { term, index, kind, data: entry.data.clone() };
            size_bytes += entry.size_bytes();
            wal.rewrite(&entry);
        }
        size_bytes
    }
}
