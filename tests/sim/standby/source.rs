//! The cluster that a simulated standby copies: a model store that changes, ends leases and compacts at
//! random. It also says which step continues a given state of the standby.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::KeyValue;
use engine::command::import::Record;
use engine::command::standby::Step;
use engine::engine::Standby;
use engine::lease::Lease;
use engine::mvcc::version::Position;
use shard::call::StandbyState;

use crate::model::{Event, Kv, Store};
use crate::plan::Plan;
use crate::random::Random;

const SOURCE_ID: u64 = 0x50;
/// Much less than a run, so a standby that expired leases would differ from the model.
const LEASE_TTL_S: i64 = 1;
const LEASES: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Source {
    pub store: Store,
    compacted: i64,
    leases: BTreeSet<i64>,
}

impl Source {
    /// Makes one random change.
    pub fn change(&mut self, plan: &Plan, random: &mut Random) {
        let (revision, lease) = (self.store.revision(), random.between(1, LEASES + 1) as i64);
        let events = match random.between(0, 100) {
            0 => return self.compacted = revision,
            1 => return self.compacted += (revision - self.compacted) / 2,
            2..8 if self.leases.insert(lease) => return,
            2..8 => {
                self.leases.remove(&lease);
                self.store.deletion(&self.store.keys_of_lease(lease, revision), revision)
            }
            _ => {
                let count = *random.pick(&[1, 1, 1, 3, 30]);
                let slots: BTreeSet<_> = (0..count).map(|_| random.slot(plan.keys)).collect();
                let lease = if self.leases.contains(&lease) { lease } else { 0 };
                slots.into_iter().map(|slot| self.event(slot, lease, plan, random)).collect()
            }
        };
        if !events.is_empty() {
            self.store.commit(events);
        }
    }

    fn event(&self, slot: usize, lease: i64, plan: &Plan, random: &mut Random) -> Event {
        let (key, main) = (format!("key-{slot:03}").into_bytes(), self.store.revision() + 1);
        let previous = self.store.key_at(&key, main - 1).cloned();
        let kv = Kv {
            key: key.clone(),
            value: vec![main as u8; random.slot(plan.value_size_bytes_max + 1)],
            create_revision: previous.as_ref().map_or(main, |kv| kv.create_revision),
            mod_revision: main,
            version: previous.as_ref().map_or(1, |kv| kv.version + 1),
            lease,
        };
        let is_deletion = previous.is_some() && random.chance(300);
        Event { key, kv: (!is_deletion).then(|| Arc::new(kv)), previous }
    }

    /// The step that continues `state`, or `None` if the standby has all revisions.
    pub fn next_step(&self, state: &StandbyState, random: &mut Random) -> Option<Step<'_>> {
        let standby = state.standby.expect("the cluster began as a standby");
        let is_missing_history = !standby.has_base || state.revision + 1 < self.compacted;
        let needs_snapshot = match standby.loading {
            None => is_missing_history,
            // A new leader begins again with a newer snapshot.
            Some(floor) => floor < self.compacted && random.chance(50),
        };
        if needs_snapshot {
            return Some(Step::Load { source_id: SOURCE_ID, compact_revision: self.compacted });
        }
        if state.compact_revision.max(0) < self.compacted && self.compacted <= state.revision {
            return Some(Step::Compact { revision: self.compacted });
        }
        let is_behind = standby.loading.is_some() || state.revision < self.store.revision();
        is_behind.then(|| self.changes(&standby, state.revision, 1 + random.slot(80)))
    }

    /// Up to `count` changes, which need not end with a revision.
    fn changes(&self, standby: &Standby, published: i64, count: usize) -> Step<'_> {
        let floor = standby.loading.unwrap_or(0);
        let (mut records, mut complete) = (Vec::new(), standby.last.main.max(published + 1) - 1);
        'revisions: for main in complete + 1..=self.store.revision() {
            for (sub, Event { key, kv, .. }) in (0..).zip(self.store.changes(main)) {
                let at = Position { main, sub };
                let is_compacted =
                    main < floor && kv.is_some() && kv.as_ref() != self.store.key_at(key, floor);
                if at <= standby.last || is_compacted {
                    continue;
                }
                if records.len() == count {
                    break 'revisions;
                }
                records.push(match kv {
                    Some(kv) => Record::Put { at, kv: borrowed(kv) },
                    None => Record::Deletion { at, key },
                });
            }
            complete = main;
        }
        Step::Changes { records, complete: if floor <= complete { complete } else { 0 } }
    }

    /// The step that grants the existing leases, or the one that ends the others.
    pub fn lease_step(&self, random: &mut Random) -> Step<'_> {
        let lease = |id: &i64| Record::Lease(Lease { id: *id, ttl_s: LEASE_TTL_S });
        let ended = (1..=LEASES as i64).filter(|id| !self.leases.contains(id));
        match random.chance(500) {
            true => Step::Grant { records: self.leases.iter().map(lease).collect() },
            false => Step::End { ids: ended.collect() },
        }
    }

    /// The leases with their TTLs, in ascending order.
    pub fn leases(&self) -> Vec<(i64, i64)> {
        self.leases.iter().map(|id| (*id, LEASE_TTL_S)).collect()
    }

    /// The live keys at a revision, in key order.
    pub fn keys_at(&self, revision: i64, plan: &Plan) -> Vec<KeyValue<'_>> {
        let kv = |slot| self.store.key_at(format!("key-{slot:03}").as_bytes(), revision);
        (0..plan.keys).filter_map(kv).map(|kv| borrowed(kv)).collect()
    }
}

pub(super) fn borrowed(kv: &Kv) -> KeyValue<'_> {
    let Kv { key, value, create_revision, mod_revision, version, lease } = kv;
    let (create_revision, mod_revision) = (*create_revision, *mod_revision);
    KeyValue { key, value, create_revision, mod_revision, version: *version, lease: *lease }
}
