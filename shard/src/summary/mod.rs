//! The *summary*: the state of every Raft group that this member should host. The default keyspace's
//! replica holds it. Probes, metrics, membership changes and `corestone ctl` all read it.
//!
//! The flags and the catalog decide which groups are listed, and each group sends its state when that
//! changes. A follower cannot see how far it is behind, so it proves that it is *current* with a
//! linearizable read: once after its start, and again in each *round* that a survey begins.
//!
//! Invariants:
//! - A group is listed whether or not it runs.
//! - Reading the summary wakes no group.
//! - A group has at most one read in progress, which counts only for rounds that began before it.
//!
//! Source: docs/design/keyspaces.md.

pub mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;

use api::keyspace::{GroupKey, HostedId, KeyspaceRecord};
use net::etcd::proto::corestonepb::GroupSummary;
use net::etcd::proto::corestonepb::group_summary::State;

use crate::catalog::Catalog;
use crate::config::Config;
use crate::ids::CoreId;
use crate::keyspace::DEFAULT_GROUP;
use crate::metrics::refusals::Refusals;
use crate::metrics::states::StateGauge;

/// The most alarms that a group reports. Its root can raise any number, and a summary is one message.
pub const ALARMS_MAX: usize = 16;
/// A group that finds no leader within this many election timeouts is taken to have none.
const LEADER_WAIT_TIMEOUTS: u64 = 3;
/// The pause after a read that failed.
const RETRY_US: u64 = 100_000;

/// Where the calls for a group go.
pub(crate) type Address = (CoreId, GroupKey);

#[derive(Debug, Default)]
pub(crate) struct Summary {
    /// By group ID. Empty in any replica but the default keyspace's.
    groups: BTreeMap<u64, Entry>,
    /// The groups that were created up to this index have been added.
    added_index: u64,
    /// The default keyspace's index when it was first known to be current. Keyspaces that are created
    /// later have no part in this member's first catch-up.
    start_index: Option<u64>,
    round: u64,
    have_groups_changed: bool,
}

#[derive(Debug)]
struct Entry {
    reported: GroupSummary,
    address: Address,
    /// Since when it has been looking for a leader. `None` until its files are open.
    seeking_since_us: Option<u64>,
    /// The last round in which it was current.
    current_in: Option<u64>,
    /// The round of the read in progress.
    reading_in: Option<u64>,
    next_read_us: u64,
    gauge: StateGauge,
}

impl Entry {
    fn is_serving(&self) -> bool {
        matches!(self.reported.state(), State::Running | State::Alarmed)
    }

    fn state_in(&self, round: u64) -> State {
        match self.is_serving() && self.current_in < Some(round) {
            true => State::CatchingUp,
            false => self.reported.state(),
        }
    }
}

impl Summary {
    pub fn new(config: &Config) -> Summary {
        let mut summary = Summary::default();
        if !config.follows_default() {
            for (core, keyspace) in (0..).map(CoreId).zip(&config.keyspaces) {
                summary.add(keyspace.group, (&keyspace.name, 0, 1), (core, GroupKey::OWN));
            }
        }
        summary
    }

    fn add(&mut self, id: u64, (name, shard, shards): (&str, u16, u16), address: Address) {
        let gauge = StateGauge::new(name, shard, address.0);
        let (keyspace, shard, shards) = (name.to_owned(), shard.into(), shards.into());
        let entry = Entry {
            reported: GroupSummary { id, keyspace, shard, shards, ..GroupSummary::default() },
            address,
            seeking_since_us: None,
            // The probes make reads of their own in the default keyspace.
            current_in: (id == DEFAULT_GROUP).then_some(0),
            reading_in: None,
            next_read_us: 0,
            gauge,
        };
        self.groups.insert(id, entry);
        self.have_groups_changed = true;
    }

    /// Lists the groups of new keyspaces, which the cores may not have been sent yet.
    pub fn add_created<'a>(
        &mut self,
        config: &Config,
        keyspaces: impl Iterator<Item = &'a Arc<KeyspaceRecord>>,
    ) {
        let added_index = self.added_index;
        for keyspace in keyspaces.filter(|keyspace| added_index < keyspace.created_index) {
            self.added_index = self.added_index.max(keyspace.created_index);
            for (id, shard) in keyspace.groups().zip(0..) {
                let name = (keyspace.name.as_str(), shard, keyspace.options.shards);
                self.add(id.group(), name, (config.core_of(id.key()), id.key()));
            }
        }
    }

    pub fn on_catalog(&mut self, config: &Config, catalog: &Catalog) {
        self.add_created(config, catalog.keyspaces.iter());
        let count = self.groups.len();
        self.groups.retain(|id, entry| {
            let listed = catalog.find(&entry.reported.keyspace).map(|it| it.created_index);
            created_index(*id).is_none_or(|index| catalog.index < index || listed == Some(index))
        });
        self.have_groups_changed |= self.groups.len() != count;
    }

    pub fn on_refusals(&mut self, group: u64, refusals: Refusals) {
        if let Some(entry) = self.groups.get_mut(&group) {
            (entry.gauge.refusals, self.have_groups_changed) = (Some(refusals), true);
        }
    }

    /// A group has sent its state, without its name. It may have been dropped since.
    pub fn on_state(&mut self, state: GroupSummary, now_us: u64) {
        let Some(entry) = self.groups.get_mut(&state.id) else { return };
        let GroupSummary { keyspace, shard, shards, leader, .. } =
            std::mem::take(&mut entry.reported);
        if leader != 0 || entry.seeking_since_us.is_none() {
            entry.seeking_since_us = Some(now_us);
        }
        let has_found_cluster = state.id == DEFAULT_GROUP && leader == 0 && state.leader != 0;
        entry.reported = GroupSummary { keyspace, shard, shards, ..state };
        entry.gauge.set(entry.state_in(0));
        if has_found_cluster && self.start_index.is_none() {
            let open = self.groups.values_mut().filter_map(|it| it.seeking_since_us.as_mut());
            open.for_each(|since_us| *since_us = now_us);
        }
    }

    /// The number of groups besides the default keyspace's.
    pub fn others_count(&self) -> usize {
        self.groups.len().saturating_sub(1)
    }

    pub fn address_of(&self, group: u64) -> Option<Address> {
        self.groups.get(&group).map(|entry| entry.address)
    }

    /// The groups as they last described themselves.
    pub fn reported(&self) -> impl Iterator<Item = &GroupSummary> {
        self.groups.values().map(|entry| &entry.reported)
    }

    /// All groups. One that was not current in `round` or later is catching up. Round 0 is the start.
    pub fn groups_in(&self, round: u64) -> impl Iterator<Item = GroupSummary> {
        let entries = self.groups.values();
        entries
            .map(move |it| GroupSummary { state: it.state_in(round).into(), ..it.reported.clone() })
    }

    pub fn begin_round(&mut self) -> u64 {
        self.round += 1;
        self.round
    }

    /// Whether waiting would add nothing to a round.
    pub fn is_complete(&self, round: u64) -> bool {
        let mut entries = self.groups.values();
        entries.all(|it| Some(round) <= it.current_in || it.reported.state() == State::Failed)
    }

    /// Calls `read` for each group that must prove that it is current in `round`. Returns when to call
    /// this again, unless a state or the result of a read arrives before.
    pub fn start_reads(
        &mut self,
        round: u64,
        now_us: u64,
        mut read: impl FnMut(u64, Address),
    ) -> u64 {
        let mut next_us = u64::MAX;
        let lacks_start = self.start_index.is_none() && 0 < self.others_count();
        for (id, entry) in &mut self.groups {
            let is_needed = entry.current_in < Some(round) || (*id == DEFAULT_GROUP && lacks_start);
            if !is_needed || entry.reading_in.is_some() || !entry.is_serving() {
                continue;
            }
            if now_us < entry.next_read_us {
                next_us = next_us.min(entry.next_read_us);
            } else {
                entry.reading_in = Some(self.round);
                read(*id, entry.address);
            }
        }
        next_us
    }

    pub fn on_read(&mut self, group: u64, has_succeeded: bool, now_us: u64) {
        let Some(entry) = self.groups.get_mut(&group) else { return };
        match (entry.reading_in.take(), has_succeeded) {
            (round, true) => entry.current_in = round,
            (_, false) => entry.next_read_us = now_us + RETRY_US,
        }
        entry.gauge.set(entry.state_in(0));
    }

    /// A linearizable read of the default keyspace has succeeded at this index.
    pub fn on_default_current(&mut self, index: u64) {
        self.start_index.get_or_insert(index);
    }

    /// The number of other groups in which this member is catching up with a leader for the first time
    /// since its start. A group that has failed, has an alarm or has no leader does not count, because it
    /// could make every member unready at once.
    pub fn first_catch_ups(&self, config: &Config, is_learner: bool, now_us: u64) -> usize {
        let wait_us = LEADER_WAIT_TIMEOUTS * config.raft.election_timeout_us;
        let counts = |entry: &&Entry| {
            let group = &entry.reported;
            let is_new = self.start_index.is_some() && self.start_index < created_index(group.id);
            let has_joined = is_learner || group.voters.contains(&config.member_id);
            let is_seeking = entry.seeking_since_us.is_none_or(|since| now_us < since + wait_us);
            let is_in_trouble = group.state() == State::Failed
                || !group.alarms.is_empty()
                || (group.leader == 0 && !is_seeking);
            !(is_new || is_in_trouble || (has_joined && entry.current_in.is_some()))
        };
        self.groups.values().skip(1).filter(counts).count()
    }

    /// The gauges of all groups, if one was added or dropped since the last call.
    #[inline]
    pub fn take_gauges(&mut self) -> Option<Vec<StateGauge>> {
        let have_changed = std::mem::take(&mut self.have_groups_changed);
        have_changed.then(|| self.groups.values().map(|entry| entry.gauge.clone()).collect())
    }
}

fn created_index(group: u64) -> Option<u64> {
    HostedId::from_group(group).map(HostedId::created_index)
}
