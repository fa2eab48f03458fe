//! Tests that no revision is used twice, through random sequences of recoveries that lose writes.
//!
//! The files of a restore and of a forced promotion are built here, with the entries that the product uses. The
//! drills run the commands themselves.

use std::cell::RefCell;

use api::revision::{CLOCK_EPOCH_US, Raise};
use api::wire::{Answer, Request, WatchCreateRequest};
use api::{ClusterVersion, Command, KvList, ProposalId, PutRequest, RangeRequest, Response};
use engine::command::import::Record;
use engine::command::standby::Step;
use engine::engine::{Applied, Engine};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::version::Position;
use engine::page::heap::HeapPages;
use engine::wal::position::{GroupId, LogId, RunNumber};
use engine::wal::record::{EntryId, HardState};
use engine::wal::writer::{Start, Writer};
use shard::config::Config;
use shard::input::ListenerKind;
use shard::{DEFAULT_GROUP, bootstrap};
use sim::check::Violation;
use sim::check::revisions::{Keys, Witness, check_cache};
use sim::clients::binary::WatchUpdate;
use sim::member::{Storage, config};
use sim::random::Random;

use super::disaster::put;
use super::group::{Group, initial_config, initial_members};

const SEEDS: u64 = 12;
const RECOVERIES: usize = 8;
/// The time that a client takes for each write.
const WRITE_US: u64 = 2_000;

/// The keys of one revision.
#[derive(Clone)]
struct Backup {
    revision: i64,
    kvs: KvList,
}

/// A client that keeps a copy of all keys.
struct Cache {
    revision: i64,
    keys: Keys,
}

struct Site {
    group: Group,
    witness: Witness,
    random: Random,
    backups: Vec<Backup>,
    /// Copies of data directories, each with its member's slot and configuration.
    copies: Vec<(usize, Config, Storage)>,
    caches: Vec<Cache>,
    starts: u64,
}

impl Backup {
    fn cache(&self) -> Cache {
        let keys = self.kvs.iter().map(|kv| (kv.key.to_vec(), kv.mod_revision));
        Cache { revision: self.revision, keys: keys.collect() }
    }

    fn records<'a>(&'a self) -> Vec<Record<'a>> {
        let put =
            |kv: api::KeyValue<'a>| Record::Put { at: Position::first_of(kv.mod_revision), kv };
        let mut records: Vec<_> = self.kvs.iter().map(put).collect();
        records.sort_by_key(Record::position);
        records
    }
}

/// The store of a new member of three, which no Raft group has run yet.
struct NewStore(Engine);

impl NewStore {
    fn create() -> NewStore {
        let mut store = NewStore(Engine::create(Box::new(HeapPages::new()), DEFAULT_GROUP));
        store.apply(&bootstrap::genesis(&config()));
        store.apply(&Command::ClusterUpgrade(ClusterVersion::NEWEST));
        store.apply(&bootstrap::members(&initial_members(3)));
        store
    }

    fn restored(backup: &Backup, raise: Raise) -> Storage {
        let mut store = NewStore::create();
        for record in backup.records() {
            let Record::Put { at, kv } = record else { unreachable!() };
            store.0.load(at, kv, false).unwrap();
        }
        store.0.load_revision(backup.revision);
        store.apply(&Command::RequireRaise(raise));
        store.finish()
    }

    fn promoted(backup: &Backup, unix_us: u64) -> Storage {
        let (mut store, complete) = (NewStore::create(), backup.revision);
        let steps = [
            Step::Begin,
            Step::Load { source_id: 1, compact_revision: complete },
            Step::Changes { records: backup.records(), complete },
            Step::Promote { bump: Raise::USUAL.choose(complete, unix_us).revision - complete },
        ];
        for (step, sequence) in steps.iter().zip(0..) {
            store.apply(&Command::Standby { step: &step.encode(sequence) });
        }
        store.finish()
    }

    fn apply(&mut self, command: &Command<'_>) {
        let (mut entry, index) = (Vec::new(), self.0.applied_index() + 1);
        engine::command::encode(command, ProposalId::default(), &mut entry);
        let applied = self.0.apply(index, 1, &entry, &mut WorkBudget::unlimited(), None).unwrap();
        let Applied::Done(outcome) = applied else { panic!("the budget has no limit") };
        assert!(!matches!(outcome.response, Response::Rejected { .. }), "{:?}", outcome.response);
    }

    fn finish(self) -> Storage {
        let NewStore(mut engine) = self;
        for _meta_page in 0..2 {
            let plan = engine.end_interval();
            engine.store_mut().heap_mut().write_plan(&plan);
            engine.checkpoint_durable(plan.interval);
        }
        let mut storage = Storage { pages: engine.store().heap().clone(), ..Storage::default() };
        let mut writer = Writer::new(Start::fresh(LogId(1), RunNumber(1)));
        let segment = writer.wants_segment().unwrap();
        storage.wal.prepare(segment.id, segment.size_bytes);
        writer.segment_ready(segment.id);
        let (group, index) = (GroupId(DEFAULT_GROUP), engine.applied_index());
        writer.append_hard_state(group, HardState { term: 1, vote: 0, commit: index });
        writer.append_checkpoint(group, EntryId { index, term: 1 });
        while !writer.is_empty() {
            let write = writer.finish_frame().unwrap();
            storage.wal.write(&write);
            storage.wal.sync(&write);
            writer.synced(write.end);
        }
        storage
    }
}

impl Site {
    fn new(seed: u64) -> Site {
        let (group, witness, random) = (Group::serving(3), Witness::default(), Random::new(seed));
        let (backups, copies, caches) = Default::default();
        Site { group, witness, random, backups, copies, caches, starts: 0 }
    }

    fn any_slot(&mut self) -> usize {
        *self.random.pick(&self.group.slots())
    }

    fn list(&mut self, slot: usize) -> Result<Backup, Violation> {
        let all = RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() };
        let mut client = self.group.connect(slot);
        let listed = self.group.call(slot, &mut client, &Request::Range(all));
        let Ok((header, Answer::Range(range))) = listed else { panic!("{listed:?}") };
        self.witness.on_read(header.revision)?;
        Ok(Backup { revision: header.revision, kvs: range.kvs })
    }

    fn append(&mut self, slot: usize) -> serde_json::Value {
        let request = "POST /v3/coordination/append HTTP/1.1\r\nHost: m\r\nContent-Length: 17\r\n\r\n\
                       {\"prefix\":\"cS8=\"}";
        let connection = self.group.member(slot).connect(ListenerKind::Client);
        self.group.member(slot).receive(connection, request.into());
        let response = RefCell::new(Vec::new());
        self.group.run_until("the append returns", |group| {
            response.borrow_mut().extend(group.member(slot).take_sent(connection));
            response.borrow().ends_with(b"}")
        });
        let response = String::from_utf8(response.take()).unwrap();
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).expect(&response)
    }

    /// Makes some puts, holders of a lock, and appends.
    fn write(&mut self, slot: usize) -> Result<(), Violation> {
        for _ in 0..self.random.between(1, 8) {
            self.group.advance(WRITE_US);
            let revision = match self.random.slot(3) {
                0 => put(&mut self.group, slot, &[b'k', self.random.slot(5) as u8]),
                1 => {
                    let key = format!("lock/{:x}", self.random.bits());
                    let token = put(&mut self.group, slot, key.as_bytes());
                    self.witness.on_token(token).map(|()| token)?
                }
                _ => {
                    let json = self.append(slot);
                    self.witness.on_name(json["key"].as_str().unwrap())?;
                    json["header"]["revision"].as_str().unwrap().parse().unwrap()
                }
            };
            self.witness.on_write(revision)?;
        }
        Ok(())
    }

    /// Resumes the watch of each cache. One that gets an error lists the keys again.
    fn resume_watches(&mut self, slot: usize) -> Result<(), Violation> {
        let now = self.list(slot)?;
        for mut cache in std::mem::take(&mut self.caches) {
            let all = WatchCreateRequest { key: b"\0", range_end: b"\0", ..Default::default() };
            let create = WatchCreateRequest { start_revision: cache.revision + 1, ..all };
            let mut client = self.group.connect(slot);
            let id = self.group.send(slot, &mut client, &Request::WatchCreate(create));
            client.credit(id, 1 << 20);
            client.flush(self.group.member(slot));
            self.group.advance(20_000);
            client.fetch(self.group.member(slot));
            for (_, update) in client.watch_updates {
                match update {
                    WatchUpdate::Events(events) => {
                        cache.keys.extend(events.into_iter().map(|(_, key, at)| (key, at)));
                    }
                    WatchUpdate::Canceled(..) => cache = now.cache(),
                    WatchUpdate::Created(_) | WatchUpdate::Progress(_) => {}
                }
            }
            check_cache(&cache.keys, &now.cache().keys)?;
        }
        Ok(())
    }

    /// The life between two recoveries. Its last writes are in no backup and no copy.
    fn work(&mut self) -> Result<(), Violation> {
        let slot = self.any_slot();
        self.write(slot)?;
        self.resume_watches(slot)?;
        let backup = self.list(slot)?;
        self.caches.push(backup.cache());
        self.backups.push(backup);
        let storage = self.group.member(slot).storage().clone();
        self.copies.push((slot, self.group.configs[slot].clone(), storage));
        self.write(slot)?;
        let listed = self.list(slot)?;
        self.caches.push(listed.cache());
        Ok(())
    }

    fn start(&mut self, slot: usize) {
        self.starts += 1;
        self.group.configs[slot].seed = self.starts;
        self.group.start(slot);
    }

    /// Starts the members in `slots`. Any may lose its power before it serves.
    fn bring_up(&mut self, slots: &[usize]) {
        slots.iter().for_each(|slot| self.start(*slot));
        for _ in 0..self.random.slot(3) {
            self.group.advance(self.random.between(0, 300_000));
            let slot = self.any_slot();
            self.group.lose_power(slot);
            self.start(slot);
        }
        let serves = |group: &mut Group| slots.iter().all(|slot| group.member(*slot).is_serving);
        self.group.run_until("they serve", serves);
    }

    fn kill_all(&mut self) {
        self.group.slots().into_iter().for_each(|slot| self.group.kill(slot));
        // No operator is faster.
        self.group.advance(10_000);
    }

    fn force(&mut self, slot: usize) {
        self.group.configs[slot].raft.is_force_new_cluster = true;
        self.bring_up(&[slot]);
    }

    /// Starts three new members on equal files.
    fn replace_cluster(&mut self, storage: &Storage) {
        for slot in 0..3 {
            self.group.configs[slot] = initial_config(slot, 3);
            self.group.restore(slot, storage.clone());
        }
        self.bring_up(&[0, 1, 2]);
    }

    fn recover(&mut self) -> Result<(), Violation> {
        let backup = self.random.pick(&self.backups).clone();
        match self.random.slot(4) {
            0 if self.group.slots().len() == 3 => {
                let (leader, behind) = (self.group.leader().unwrap(), self.group.follower());
                self.group.isolate(behind, true);
                self.write(leader)?;
                self.kill_all();
                self.group.isolate(behind, false);
                self.force(behind);
            }
            0 | 1 => {
                self.kill_all();
                let (slot, config, storage) = self.random.pick(&self.copies).clone();
                self.group.configs[slot] = config;
                self.group.restore(slot, storage);
                self.force(slot);
            }
            2 => {
                self.kill_all();
                self.replace_cluster(&NewStore::restored(&backup, Raise::USUAL));
            }
            _ => {
                self.kill_all();
                let unix_us = config().clock_origin_us + self.group.now_us;
                self.replace_cluster(&NewStore::promoted(&backup, unix_us));
            }
        }
        Ok(())
    }
}

#[test]
fn no_sequence_of_recoveries_gives_out_a_revision_again() {
    for seed in 0..SEEDS {
        let mut site = Site::new(seed);
        let run = (0..RECOVERIES).try_for_each(|_| site.work().and_then(|()| site.recover()));
        run.and_then(|()| site.work()).unwrap_or_else(|it| panic!("seed {seed}: {it}"));
    }
}

#[test]
fn a_large_amount_is_added_once_although_a_member_starts_late() {
    let mut site = Site::new(0);
    put(&mut site.group, 0, b"kept");
    let backup = site.list(0).unwrap();
    site.kill_all();
    let storage = NewStore::restored(&backup, Raise::by(1 << 50).unwrap());
    (0..3).for_each(|slot| site.group.restore(slot, storage.clone()));
    (0..2).for_each(|slot| site.start(slot));
    site.group.run_until("one serves", |group| (0..2).any(|it| group.member(it).is_serving));
    site.bring_up(&[2]);
    for slot in 0..3 {
        site.group.run_until("it serves", |group| group.member(slot).is_serving);
        let listed = site.list(slot).unwrap();
        assert_eq!((listed.revision, &listed.kvs), (backup.revision + (1 << 50), &backup.kvs));
    }
}

#[test]
fn a_forced_start_says_when_the_clock_is_behind_the_store() {
    let mut group = Group::serving_with(1, |config| config.clock_origin_us = CLOCK_EPOCH_US / 2);
    let revision = put(&mut group, 0, b"key");
    group.kill(0);
    group.configs[0].raft.is_force_new_cluster = true;
    group.start_all();
    assert_eq!(put(&mut group, 0, b"key"), revision + 1_000_000_001);
    assert!(group.member(0).warnings.concat().contains("Check this host's clock"));
}

#[test]
fn a_forced_standby_keeps_its_revision() {
    let mut group = Group::serving_with(1, |config| config.raft.has_source = true);
    group.kill(0);
    group.configs[0].raft.is_force_new_cluster = true;
    group.start_all();
    let put = Request::Put(PutRequest { key: b"key", ..PutRequest::default() });
    let mut client = group.connect(0);
    let refusal = group.call(0, &mut client, &put).unwrap_err();
    assert!(refusal.message.contains("standby"), "{refusal:?}");
    assert!(!group.member(0).log.concat().contains("raising the revision"));
}
