//! Decides when the default keyspace's catalog goes to the cores that run hosted groups.
//!
//! Invariants:
//! - A member never acts on a catalog that is older than one it has acted on, even after a restart. It
//!   would bring back a dropped group without its votes. A catalog is therefore published only when
//!   the WAL durably records its index as committed.
//! - Every catalog that is published goes to all hosting cores.
//!
//! Source: docs/design/keyspaces.md.

use std::collections::BTreeMap;

use crate::catalog::{Catalog, HostReport};
use crate::ids::CoreId;
use crate::wal::GroupWal;

/// Decides when core 0 publishes a catalog, and collects the other cores' reports.
#[derive(Debug)]
pub(crate) struct Publisher {
    hosts: usize,
    /// No catalog from before this index is published.
    index_min: u64,
    is_due: bool,
    /// The catalog that is published once the WAL record with this number is durable.
    recording: Option<(u64, Catalog)>,
    /// The index of the newest catalog, if that has a keyspace.
    awaited_index: Option<u64>,
    reports: BTreeMap<CoreId, HostReport>,
}

impl Publisher {
    /// `commit` is the commit index that the WAL held at the start.
    pub fn new(hosts: usize, commit: u64) -> Publisher {
        let (recording, awaited_index, reports) = Default::default();
        Publisher { hosts, index_min: commit, is_due: false, recording, awaited_index, reports }
    }

    /// Something that a catalog holds may have changed.
    pub fn on_change(&mut self) {
        self.is_due = true;
    }

    #[inline]
    pub fn has_work(&self) -> bool {
        self.is_due || self.recording.is_some()
    }

    /// Returns a catalog that may be published now. `read` gives the current one, unless the store
    /// cannot be read or its applied index is below the argument.
    pub fn run(
        &mut self,
        wal: &mut GroupWal<'_>,
        read: impl FnOnce(u64) -> Option<Catalog>,
    ) -> Option<Catalog> {
        if self.is_due
            && self.recording.is_none()
            && let Some(catalog) = read(self.index_min)
        {
            (self.is_due, self.index_min) = (false, catalog.index);
            self.awaited_index = (!catalog.keyspaces.is_empty()).then_some(catalog.index);
            wal.set_commit(catalog.index);
            wal.append_commit();
            self.recording = Some((wal.commit_record(), catalog));
        }
        let durable = self.recording.take_if(|(record, _)| wal.is_record_durable(*record));
        durable.map(|(_, catalog)| catalog)
    }

    pub fn on_report(&mut self, core: CoreId, report: HostReport) {
        self.reports.insert(core, report);
    }

    /// The reports on the newest catalog's groups, once every core has sent its own.
    fn reports(&self) -> Option<Vec<&HostReport>> {
        let Some(index) = self.awaited_index else { return Some(Vec::new()) };
        let current: Vec<_> = self.reports.values().filter(|it| it.index == index).collect();
        (current.len() == self.hosts).then_some(current)
    }

    /// The lists of members that hold a hosted group's data, if they are known.
    pub fn holders(&self) -> Option<Vec<Vec<u64>>> {
        Some(self.reports()?.iter().flat_map(|report| report.holders.clone()).collect())
    }

    /// Whether every hosted group has begun to serve, apart from those that cannot be opened.
    pub fn are_groups_serving(&self) -> bool {
        !self.has_work() && self.reports().is_some_and(|all| all.iter().all(|it| it.is_serving))
    }

    /// Whether no hosted group needs this member any more. A store that is still replaying its log may name
    /// groups that have not opened yet, so its catalog is awaited if it `can_catch_up`.
    pub fn have_groups_left(&self, can_catch_up: bool) -> bool {
        let is_current = self.recording.is_none() && !(self.is_due && can_catch_up);
        is_current && self.reports().is_some_and(|all| all.iter().all(|report| report.has_left))
    }
}
