//! Tests that the removal of compacted versions is spread out while clients write, and that it keeps pace
//! with them, also when commits are slow.

use api::PutRequest;
use api::random::Random;
use api::wire::Request;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use shard::metrics::Scalar;
use sim::clients::binary::SimClient;

use super::group::Group;
use super::slow_reader::SlowReader;

const KEYS: u64 = 4_096;

/// Overwrites every key while the leader receives nothing, so that all puts share one round trip.
fn overwrite(group: &mut Group, compacts_to: Option<u64>) {
    let leader = group.leader().unwrap();
    let mut clients: Vec<_> = (0..KEYS / 128).map(|_| group.connect(leader)).collect();
    if let Some(revision) = compacts_to {
        let compact = Request::Compact { revision: revision as i64, physical: false };
        group.call(leader, &mut clients[0], &compact).unwrap();
    }
    group.hold_inbound(leader, true);
    for (batch, client) in clients.iter_mut().enumerate() {
        for number in 0..128 {
            let key = &[batch as u8, number];
            client.send(&Request::Put(PutRequest { key, value: &[7; 600], ..Default::default() }));
        }
        client.flush(group.member(leader));
        group.pump();
    }
    group.hold_inbound(leader, false);
    group.pump();
}

/// Three members with enough history for a dozen steps.
fn with_history() -> Group {
    let mut group = Group::serving(3);
    (0..6).for_each(|_| overwrite(&mut group, None));
    group.advance(1_000_000);
    group
}

fn removed_events(group: &mut Group) -> u64 {
    let leader = group.leader().unwrap();
    group.member(leader).metric(Scalar::CompactedEvents)
}

#[test]
fn one_round_trip_removes_more_history_than_it_adds() {
    let mut group = with_history();
    overwrite(&mut group, Some(6 * KEYS));
    let removed = removed_events(&mut group);
    assert!(5 * KEYS < removed, "only {removed} events were removed");
    overwrite(&mut group, None);
    group.advance(1_000_000);
    assert_eq!(removed_events(&mut group), 6 * KEYS - 2);
}

#[test]
fn pipelined_steps_stop_before_the_revision_of_a_backup() {
    let mut group = with_history();
    let (exporter, request) = (group.follower(), SnapshotRequest::default());
    let mut backup: SlowReader<SnapshotResponse> =
        SlowReader::open(&mut group, exporter, Method::Snapshot, &request);
    (0..2).for_each(|_| overwrite(&mut group, None));
    overwrite(&mut group, Some(8 * KEYS));
    let removed = removed_events(&mut group);
    assert!((5 * KEYS..6 * KEYS).contains(&removed), "{removed} events were removed");
    backup.drain(&mut group);
    assert_eq!(backup.call.end, Some(Ok(())));
}

/// Three members under a steady load, whose commits take one round.
struct Loaded {
    group: Group,
    leader: usize,
    clients: Vec<SimClient>,
    random: Random,
    keys: u64,
    value: Vec<u8>,
    revision: i64,
}

const ROUND_US: u64 = 20_000;
const FINISHED: &str = "finished scheduled compaction";

impl Loaded {
    fn new(keys: u64, value_bytes: usize) -> Loaded {
        let mut group = Group::serving_with(3, |config| {
            config.storage.interval_pages_max = 4_096;
            config.storage.interval_bytes_max = 16 << 20;
            config.storage.quota_backend_bytes = -1;
        });
        let leader = group.leader().unwrap();
        let clients = (0..8).map(|_| group.connect(leader)).collect();
        let (random, value) = (Random::new(1), vec![7; value_bytes]);
        Loaded { group, leader, clients, random, keys, value, revision: 1 }
    }

    /// Sends `puts` puts to random keys. The leader receives its followers' messages only at the round's end.
    fn round(&mut self, puts: usize) {
        self.group.hold_inbound(self.leader, true);
        for number in 0..puts {
            let (key, value) = (&self.random.below(self.keys).to_be_bytes()[..], &self.value[..]);
            let put = Request::Put(PutRequest { key, value, ..PutRequest::default() });
            self.clients[number % 8].send(&put);
        }
        self.clients.iter_mut().for_each(|it| it.exchange(self.group.member(self.leader)));
        self.group.advance(ROUND_US);
        self.group.deliver_held(self.leader);
        self.revision = 1 + self.group.member(self.leader).metric(Scalar::Puts) as i64;
    }

    fn compact(&mut self, slot: usize, physical: bool) -> SimClient {
        let mut client = self.group.connect(slot);
        client.send(&Request::Compact { revision: self.revision, physical });
        client.flush(self.group.member(slot));
        client
    }

    fn finished(&mut self) -> usize {
        self.group.member(self.leader).log.iter().filter(|line| line.contains(FINISHED)).count()
    }

    /// A store with the history of 60,000 puts, whose commits take no time from now on.
    fn with_history() -> Loaded {
        let mut loaded = Loaded::new(20_000, 200);
        (0..75).for_each(|_| loaded.round(800));
        loaded.group.hold_inbound(loaded.leader, false);
        loaded.group.advance(1_000_000);
        loaded
    }

    /// The time until a compaction ends, with a put every `put_us`.
    fn compaction_us(&mut self, put_us: u64) -> u64 {
        let mut client = self.group.connect(self.leader);
        let put = Request::Put(PutRequest { key: b"k", ..PutRequest::default() });
        let is_done = |elapsed_us: &u64| {
            if elapsed_us.is_multiple_of(put_us) {
                self.group.call(self.leader, &mut client, &put).unwrap();
            }
            self.group.advance(1_000);
            self.finished() == 1
        };
        (0..20_000_000).step_by(1_000).find(is_done).expect("the compaction ends")
    }
}

#[test]
fn a_compaction_is_spread_out_only_while_clients_write_and_no_one_waits() {
    let took_us = |put_us, prepare: fn(&mut Loaded)| {
        let mut loaded = Loaded::with_history();
        prepare(&mut loaded);
        loaded.compaction_us(put_us)
    };
    // It has about 100 steps.
    let paced_us = took_us(1_000, |it| drop(it.compact(it.leader, false)));
    assert!((1_000_000..3_000_000).contains(&paced_us), "{paced_us}");
    let idle_us = took_us(u64::MAX, |it| drop(it.compact(it.leader, false)));
    assert!(idle_us < paced_us / 3, "{idle_us}");
    let waits: [fn(&mut Loaded); 4] = [
        |it| drop(it.compact(it.leader, true)),
        |it| drop(it.compact((it.leader + 1) % 3, true)),
        |it| {
            drop(it.compact(it.leader, false));
            it.group.pump();
            it.group.begin_defragment((it.leader + 1) % 3);
        },
        |it| {
            let follower = (it.leader + 1) % 3;
            let size_bytes = it.group.member(follower).store().pages_in_use() as i64 * 4_096;
            it.group.kill(follower);
            it.group.configs[follower].storage.quota_backend_bytes = size_bytes + (4 << 20);
            it.group.start(follower);
            it.group.run_until("it serves", |group| group.member(follower).is_serving);
            drop(it.compact(it.leader, false));
        },
    ];
    for (case, prepare) in waits.into_iter().enumerate() {
        let hurried_us = took_us(1_000, prepare);
        assert!(hurried_us < paced_us / 3, "case {case}: {hurried_us}");
    }
}

#[test]
fn each_compaction_ends_before_the_next_although_commits_are_slow() {
    const PERIOD_ROUNDS: u32 = 50;
    for (keys, value_bytes, puts) in [(20_000, 256, 800), (20_000, 1_024, 400), (5_000, 5_000, 100)]
    {
        let mut loaded = Loaded::new(keys, value_bytes);
        for period in 0..5 {
            (0..PERIOD_ROUNDS).for_each(|_| loaded.round(puts));
            assert_eq!(loaded.finished(), period, "values of {value_bytes} bytes");
            loaded.compact(loaded.leader, false);
        }
    }
}

#[test]
fn compaction_leaves_a_slow_disk_and_the_end_of_an_interval_to_clients() {
    let [paced_us, hurried_us] = [false, true].map(|physical| {
        let mut loaded = Loaded::new(60_000, 1_024);
        (0..200).for_each(|_| loaded.round(800));
        let leader = loaded.leader;
        loaded.group.hold_inbound(leader, false);
        loaded.group.advance(5_000_000);
        loaded.group.member(leader).page_write_us = 60;
        loaded.compact(leader, physical);
        let mut client = loaded.group.connect(leader);
        let put = Request::Put(PutRequest { key: b"k", ..PutRequest::default() });
        let mut waited_us = 0;
        while loaded.finished() == 0 {
            let id = loaded.group.send(leader, &mut client, &put);
            while loaded.group.response(leader, &mut client, id).is_none() {
                loaded.group.advance(1_000);
                waited_us += 1_000;
            }
            loaded.group.advance(1_000);
        }
        waited_us
    });
    assert!(10 * paced_us < hurried_us, "puts waited for {paced_us} and {hurried_us} us");
}

#[test]
fn a_sweep_that_no_write_pays_for_stops_yielding_at_the_next_compaction() {
    let mut loaded = Loaded::new(30_000, 1_024);
    (0..150).for_each(|_| loaded.round(800));
    // Inline values earn a sweep nothing, and keep the disk behind.
    (loaded.keys, loaded.value) = (1_000_000, vec![7; 256]);
    (0..3).for_each(|slot| loaded.group.member(slot).page_write_us = 500);
    (0..100).for_each(|_| loaded.round(400));
    let periods = (0..12).position(|_| {
        loaded.compact(loaded.leader, false);
        (0..200).for_each(|_| loaded.round(400));
        0 < loaded.finished()
    });
    assert!(periods.is_some_and(|periods| periods <= 5), "{periods:?}");
}
