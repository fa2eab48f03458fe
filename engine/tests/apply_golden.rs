//! Golden test: applying the recorded logs must always produce the same revisions and the same
//! pages.
//!
//! Members of different releases apply the same entries side by side, and an upgraded member
//! replays entries that it acknowledged after its last checkpoint. If a release accepts, rejects or
//! stores an entry differently, writes are lost and replicas diverge. New behaviour must be enabled
//! by a cluster version (`Command::ClusterUpgrade`): record a new log for it and leave the existing
//! logs unchanged.
//!
//! `RECORD_LOGS=DIRECTORY cargo test --workspace --test storage can_be_recorded`
//! records logs with the current code.

use std::collections::BTreeSet;
use std::path::Path;

use api::extended::appended_key;
use api::keyspace::{KeyspaceOptions, Retention, SettingsChange};
use api::policy::{Configuration, PolicyChange, RecordChange, Root};
use api::{
    Access, AlarmAction, AuthChange, BootstrapMember, Caller, ClaimRequest, ClusterVersion,
    Command, DeleteRangeRequest, ExtendedOp, ExtendedTxn, Fence, FenceRequest, KeyValue,
    PutRequest, RangeRequest, RequestOp, Response, Stamper, TxnRequest, VersionLayout,
};
use engine::command::import::Record;
use engine::command::standby::{AuthVersion, HistoryMark, Mismatch, Step};
use engine::engine::Engine;
use engine::lease::Lease;
use engine::mvcc::version::Position;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::page::meta::choose_meta;
use xxhash_rust::xxh3::xxh3_64;

use crate::common::naive::Naive;
use crate::common::random::Pool;
use crate::common::{
    GENESIS, PACK, RUNS, Random, Replica, WIDEN, genesis_with_range_tombstones, next_repack_step,
    with_layout,
};

/// The logs, each with the checksum of the pages that it produces.
const RECORDED: [(&[u8], u64); 16] = [
    // Full events, as in the oldest groups.
    (include_bytes!("../testdata/apply-1.log"), 0xc42c803ce25b28c6),
    // Bare events, and compaction of replaced versions.
    (include_bytes!("../testdata/apply-2.log"), 0xd81b4d655e5bd928),
    // Jumps are sparse.
    (include_bytes!("../testdata/apply-3.log"), 0x83ab575e0698db6a),
    // The switch to cluster version 2, and its entries.
    (include_bytes!("../testdata/apply-4.log"), 0x1377517fff83d296),
    // The switch from cluster version 1 to 3, and its entries.
    (include_bytes!("../testdata/apply-5.log"), 0x5a16672ea094e870),
    // A standby of cluster version 4.
    (include_bytes!("../testdata/apply-6.log"), 0x3a7b629b26e396e7),
    // A standby that switches to cluster version 5, with its steps and a history ID.
    (include_bytes!("../testdata/apply-7.log"), 0x05e598faf30892bf),
    // The switch to cluster version 6, and updates of keyspaces.
    (include_bytes!("../testdata/apply-8.log"), 0xa9543c2dcd22fbe1),
    // The switch to cluster version 7, policies and root resets.
    (include_bytes!("../testdata/apply-9.log"), 0x38553d5bf48bcdc8),
    // The switch to cluster version 8, repacking and sweeps.
    (include_bytes!("../testdata/apply-10.log"), 0xddf4f62bbb6a2122),
    // The switch to cluster version 9, and long intervals that end for each of their reasons.
    (include_bytes!("../testdata/apply-11.log"), 0xd563541538a6314d),
    // The switch to cluster version 10, long keys, repacking and dropped events.
    (include_bytes!("../testdata/apply-12.log"), 0x14507551c39b8438),
    // The switch to cluster version 11, stamped writes and their copies, trims and a login key.
    (include_bytes!("../testdata/apply-13.log"), 0x909f342f8333df70),
    // The switch to cluster version 12, computed puts, fences and limits on operations.
    (include_bytes!("../testdata/apply-14.log"), 0xdf03d8d167bb937f),
    // The switch to cluster version 13, claims, unused leases and resets of fences.
    (include_bytes!("../testdata/apply-15.log"), 0x9df156d54558d464),
    // The switch to cluster version 14, pages in runs, lazy sweeps and the requests of members.
    (include_bytes!("../testdata/apply-16.log"), 0xf3262bd24bd86c68),
];

#[test]
fn recorded_logs_produce_the_recorded_revisions_and_pages() {
    for (number, (log, checksum)) in RECORDED.into_iter().enumerate() {
        let entries = decode(log);
        assert!(1_000 < entries.len());
        for (slice_units, seals_late) in [(3, true), (1_000, false)] {
            let mut replica =
                Replica { verifies: false, seals_late, ..Replica::empty(slice_units) };
            for (index, (revision, entry)) in entries.iter().enumerate() {
                replica.apply_entry(entry, |_| {});
                assert_eq!(replica.engine.revision(), *revision, "entry {index} of log {number}");
            }
            assert_eq!(xxh3_64(&replica.pages()), checksum, "the pages of log {number}");
        }
    }
}

#[test]
fn early_writes_change_no_checkpoint() {
    for (number, (log, _)) in RECORDED.into_iter().enumerate() {
        let mut written_pages = 0;
        let metas = [false, true].map(|writes_early| {
            let mut replica = Replica { verifies: false, writes_early, ..Replica::empty(5) };
            for (_, entry) in decode(log) {
                replica.apply_entry(&entry, |_| {});
                written_pages = written_pages.max(replica.engine.store().written_pages());
            }
            replica.engine.verify().unwrap();
            let pages = replica.pages();
            let engine = replica.engine.store().heap();
            let [slot_0, slot_1] = engine.meta_slots();
            let meta = choose_meta(&slot_0, &slot_1).unwrap().unwrap();
            Engine::open(Box::new(engine.clone()), &meta).unwrap().verify().unwrap();
            xxh3_64(&pages[..2 * PAGE_SIZE_BYTES])
        });
        assert!(metas[0] == metas[1] && 0 < written_pages, "log {number}");
    }
}

#[test]
fn a_log_can_be_recorded() {
    let forms = [
        (VersionLayout::FullEvents, ClusterVersion::V1),
        (VersionLayout::CompactsReplaced, ClusterVersion::V1),
        (VersionLayout::NEWEST, ClusterVersion::V1),
        (VersionLayout::NEWEST, ClusterVersion::V2),
        (VersionLayout::NEWEST, ClusterVersion::V3),
    ];
    let logs = (0..).zip(forms).map(|(seed, (version_layout, version))| {
        record(&with_layout(genesis_with_range_tombstones(3), version_layout), version, seed)
    });
    let logs = logs.chain([ClusterVersion::V4, ClusterVersion::V5].map(record_standby));
    let genesis = with_layout(genesis_with_range_tombstones(3), VersionLayout::NEWEST);
    let later = [ClusterVersion::V6, ClusterVersion::V7].map(|it| record(&genesis, it, it as u64));
    let (stamped, revisions) = crate::repeats::random_copies(11, 2_200);
    let stamps = encode(&stamped.log, &revisions);
    let last = [
        record_packing(&genesis),
        record_long_intervals(),
        record_space(&genesis),
        stamps,
        record_coordination(&genesis),
        record_claims(&genesis),
        record_runs(&genesis),
    ];
    for (number, log) in logs.chain(later).chain(last).enumerate() {
        assert!(1_000 < decode(&log).len());
        if let Some(directory) = std::env::var_os("RECORD_LOGS") {
            let name = format!("apply-{}.log", number + 1);
            std::fs::write(Path::new(&directory).join(name), log).unwrap();
        }
    }
}

/// Records computed puts, fences and limits on operations before and after the switch to cluster version 12.
fn record_coordination(genesis: &Command<'_>) -> Vec<u8> {
    const TEXTS: [&str; 8] = ["", "007", "-3", "+1", "1\n", "x", "9223372036854775807", "5"];
    let (mut random, mut stamper, mut point) = (Random::new(12), Stamper::default(), 0);
    let mut replica = Replica { verifies: false, ..Replica::with_genesis(genesis, 100) };
    let (mut revisions, mut outcomes) = (vec![replica.engine.revision()], BTreeSet::new());
    for step in 0..3_000 {
        let (key, text) = (*random.pick(&["a", "b", "c", "d/"]), *random.pick(&TEXTS));
        let index = *random.pick(&[0, 0, 1, 7, 99_999]);
        let taken =
            appended_key(b"d/", replica.engine.revision() + 1 + random.below(2) as i64, index);
        let (name, lease) = (random.pick(&["l/", "m/"]).as_bytes(), random.below(3) as i64);
        let fence = Fence { name, create_revision: 2 + random.below(2) as i64, lease: 1 };
        let put = |key| PutRequest { key, value: text.as_bytes(), lease, ..PutRequest::default() };
        let mut extended = ExtendedTxn::default();
        extended.first_lease = *random.pick(&[1, (1 << 40) - 256, 1 << 62]);
        extended.fence = random.chance(30).then_some(fence);
        let (operand, compared) =
            (api::Operand::Version(0), random.pick(&["a", "none"]).as_bytes());
        extended.push_compare(api::Compare { key: compared, operand, ..Default::default() });
        for succeeded in [true, false] {
            let delta = random.below(9) as i64 - 4;
            for op in [
                ExtendedOp::add_within(key, delta, -5..=*random.pick(&[9, i64::MAX])),
                ExtendedOp::append("d/", text, lease),
                RequestOp::Put(put(&taken)).into(),
                ExtendedOp::put_with_ttl("t", text, 5 + delta),
                ExtendedOp::append(key, text, 0),
            ] {
                random.chance(35).then(|| extended.push(succeeded, op));
            }
        }
        let command = match (step, random.below(20)) {
            (0, _) => crate::common::STAMPS,
            (1 | 2, _) => Command::LeaseGrant { id: step, ttl_s: 60 },
            (200, _) => Command::ClusterUpgrade(ClusterVersion::V12),
            (_, 0..3) => Command::Put(put(key.as_bytes())),
            (_, 3) => Command::Put(put(&taken)),
            (_, 4) => Command::Fence(FenceRequest::Begin { name }),
            (_, 5..8) => Command::Fence(FenceRequest::Raise { fence, point }),
            (_, 8) => Command::Fence(FenceRequest::Remove { prefix: &name[..lease as usize] }),
            (_, 9) => Command::KeyspaceConfigure(Box::new(Configuration {
                name: "default".to_owned(),
                record: RecordChange::Unlisted,
                policy: PolicyChange {
                    txn_ops_max: Some(500 * lease as u32),
                    ..Default::default()
                },
            })),
            _ => Command::Extended(Box::new(extended)),
        };
        stamper.epoch = replica.engine.writers_epoch();
        let stamp = matches!(command, Command::Extended(_)).then(|| stamper.begin(|| 1)).flatten();
        let outcome = match &stamp {
            Some(stamp) => replica.apply_stamped(&command, stamp),
            None => replica.apply(&command),
        };
        stamp.iter().filter(|_| step < 2_900).for_each(|stamp| stamper.end(stamp));
        match outcome.response {
            Response::Fence { number: number @ 1_000.., .. } => point = number,
            Response::Rejected { reject, .. } => drop(outcomes.insert(format!("{reject:?}"))),
            _ => {}
        }
        revisions.push(replica.engine.revision());
    }
    replica.engine.verify().unwrap();
    let expected = ["Fenced", "NotANumber", "OutOfBounds", "SuffixesTaken", "SumOverflows"];
    assert!(expected.iter().all(|it| outcomes.contains(*it)), "{outcomes:?}");
    encode(&replica.log, &revisions)
}

/// Records claims, leases that are left behind and resets of fences around the switch to cluster version 13.
fn record_claims(genesis: &Command<'_>) -> Vec<u8> {
    let (mut random, mut stamper, mut point) = (Random::new(13), Stamper::default(), 0);
    let mut replica = Replica { verifies: false, ..Replica::with_genesis(genesis, 100) };
    let (mut revisions, mut ended) = (vec![replica.engine.revision()], 0);
    for step in 0..4_000 {
        let [job, mark, beat] = ["q/", "m/", "t/"].map(|it| format!("{it}{}", random.below(30)));
        let delete = |key| DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        let fence = Fence { name: b"l/", create_revision: 2 + random.below(2) as i64, lease: 1 };
        let (limit, start) = (random.below(4) as u32, random.pick(&["", "", "q/2"]).as_bytes());
        let claim =
            ClaimRequest { prefix: b"q/", marks: b"m/", limit, lease: 1, value: b"v", start };
        let mut extended = ExtendedTxn::default();
        (extended.first_lease, extended.fence) = (2 + step, random.chance(5).then_some(fence));
        for (percent, op) in [
            (30, RequestOp::Put(PutRequest { key: job.as_bytes(), ..Default::default() }).into()),
            (30, ExtendedOp::claim(claim)),
            (30, RequestOp::DeleteRange(delete(mark.as_bytes())).into()),
            (80, ExtendedOp::put_with_ttl(&beat, "", 60)),
        ] {
            random.chance(percent).then(|| extended.push(true, op));
        }
        let ids = (0..3).map(|_| random.below(step as u64 + 1) as i64).collect();
        let command = match (step, random.below(40)) {
            (0, _) => Command::ClusterUpgrade(ClusterVersion::V12),
            (1, _) => Command::LeaseGrant { id: 1, ttl_s: 60 },
            (200, _) => Command::ClusterUpgrade(ClusterVersion::V13),
            (_, 0) => Command::TrimLeases { ids },
            (_, 1) => Command::LeaseRenew { ids },
            (_, 2) => Command::DeleteRange(delete(beat.as_bytes())),
            (_, 3) => Command::ResetFences,
            (_, 4) => Command::Fence(FenceRequest::Begin { name: fence.name }),
            (_, 5) => Command::Fence(FenceRequest::Raise { fence, point }),
            _ => Command::Extended(Box::new(extended)),
        };
        stamper.epoch = replica.engine.writers_epoch();
        let stamp = matches!(command, Command::Extended(_)).then(|| stamper.begin(|| 1)).flatten();
        let outcome = match &stamp {
            Some(stamp) => replica.apply_stamped(&command, stamp),
            None => replica.apply(&command),
        };
        stamp.iter().filter(|_| step < 3_900).for_each(|stamp| stamper.end(stamp));
        if let Response::Fence { number: number @ 1_000.., .. } = outcome.response {
            point = number;
        }
        ended += outcome.coordinated.map_or(0, |it| it.ended_leases.len());
        revisions.push(replica.engine.revision());
    }
    replica.engine.verify().unwrap();
    assert!(500 < ended, "{ended}");
    encode(&replica.log, &revisions)
}

/// Records values of every kind, lazy sweeps and their requests, and a full store, around the switch to
/// cluster version 14.
fn record_runs(genesis: &Command<'_>) -> Vec<u8> {
    let mut random = Random::new(14);
    let mut replica = Replica { verifies: false, ..Replica::with_genesis(genesis, 100) };
    let (mut revisions, mut tightened) = (vec![replica.engine.revision()], 0);
    let alarm = |action| Command::Alarm { action, member_id: 1, alarm: api::AlarmType::NoSpace };
    for step in 0..6_000 {
        let (engine, number) = (&replica.engine, random.below(1_200) as u16);
        let [key, range_end] = &[number, number + 1 + random.below(5) as u16].map(u16::to_be_bytes);
        let size_bytes = *random.pick(&[8, 256, 600, 1_024, 1_024, 3_000, 8_000, 40_000]);
        let value = &vec![step as u8; if step % 3 == 0 { size_bytes } else { size_bytes % 7_000 }];
        let command = match (step % 1_000, engine.compact_pending()) {
            _ if step == 0 => Command::ClusterUpgrade(ClusterVersion::V13),
            _ if step == 1_500 => RUNS,
            _ if step == 5_300 => engine.purge_command().unwrap(),
            (900, _) => alarm(AlarmAction::Activate),
            (930, _) => alarm(AlarmAction::Deactivate),
            _ if step % 130 == 0 => Command::Compact { revision: engine.revision() },
            // Before the switch, these two change nothing.
            _ if step % 410 == 0 => {
                Command::CompactStep { mark_main: -6, mark_sub: random.below(40) as i64 - 2 }
            }
            _ if step % 67 == 0 => Command::CompactStep { mark_main: -7, mark_sub: 0 },
            (_, Some(mark)) if random.chance(30) => mark.step(),
            _ if random.chance(5) => {
                Command::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
            }
            _ => Command::Put(PutRequest { key, value, ..PutRequest::default() }),
        };
        let was_done = engine.compact_pending().is_none();
        replica.apply(&command);
        let has_begun = replica.engine.compact_pending().is_some_and(|mark| mark.is_sweep());
        tightened += u32::from(step % 410 == 0 && was_done && has_begun);
        revisions.push(replica.engine.revision());
    }
    replica.engine.verify().unwrap();
    assert!(3 <= tightened && replica.engine.store().allocates_in_runs(), "{tightened}");
    encode(&replica.log, &revisions)
}

/// Records long keys before and after the switch to cluster version 10, repacking, and dropped events.
fn record_space(genesis: &Command<'_>) -> Vec<u8> {
    const KEY_SIZES: [usize; 10] = [8, 503, 504, 512, 513, 961, 1_991, 1_992, 2_000, 2_001];
    let mut random = Random::new(10);
    let mut replica = Replica { verifies: false, ..Replica::with_genesis(genesis, 100) };
    let (mut revisions, mut drops) = (vec![replica.engine.revision()], 0);
    let alarm = |action| Command::Alarm { action, member_id: 1, alarm: api::AlarmType::NoSpace };
    // The keys of one size differ only at their end.
    let key_of = |number: u64| {
        let size_bytes = KEY_SIZES[number as usize / 40];
        [&vec![(number / 40) as u8; size_bytes - 2][..], &(number as u16).to_be_bytes()].concat()
    };
    for step in 0..3_000 {
        let (engine, number) = (&replica.engine, random.below(392));
        let [key, range_end] = &[number, number + 1 + random.below(8)].map(key_of);
        let value = &vec![step as u8; *random.pick(&[8, 8, 256, 600, 1_024, 1_100])];
        let from = next_repack_step(engine).filter(|_| random.chance(10));
        let deletion =
            Command::DeleteRange(api::DeleteRangeRequest { key, range_end, prev_kv: false });
        let command = match (step % 250, engine.compact_pending(), &from) {
            _ if step == 0 => Command::LeaseGrant { id: 1, ttl_s: 60 },
            _ if step == 1_000 => WIDEN,
            (240, ..) => alarm(AlarmAction::Activate),
            (241, ..) => deletion,
            (242, ..) => Command::Compact { revision: engine.revision() },
            // Before the switch, this changes nothing.
            (245, ..) => {
                Command::CompactStep { mark_main: -5, mark_sub: engine.compact_revision() }
            }
            (249, ..) => alarm(AlarmAction::Deactivate),
            (_, Some(mark), _) if random.chance(50) => mark.step(),
            (.., Some(from)) => Command::RepackStep { from },
            _ if random.chance(5) => deletion,
            _ => {
                let lease = i64::from(random.chance(30));
                Command::Put(PutRequest { key, value, lease, ..PutRequest::default() })
            }
        };
        drops += u32::from(engine.drop_events_command().as_ref() == Some(&command));
        replica.apply(&command);
        revisions.push(replica.engine.revision());
    }
    replica.engine.verify().unwrap();
    assert!(drops == 8 && !replica.engine.needs_repack());
    encode(&replica.log, &revisions)
}

/// Records puts that are scattered over a store of 1,000 leaves, over a part of it, and over a few keys,
/// before and after the switch to long intervals.
fn record_long_intervals() -> Vec<u8> {
    let (mut random, mut genesis) = (Random::new(9), GENESIS);
    if let Command::Genesis { interval_pages_max, interval_bytes_max, .. } = &mut genesis {
        (*interval_pages_max, *interval_bytes_max) = (32, 48 << 10);
    }
    let mut replica = Replica { verifies: false, ..Replica::with_genesis(&genesis, 100) };
    let (mut revisions, mut ends) = (vec![replica.engine.revision()], BTreeSet::new());
    for step in 0..18_000_u64 {
        let number = match step {
            0..12_000 => step,
            12_000..14_000 => random.below(12_000),
            14_000..16_000 => random.below(1_800),
            _ => random.below(250),
        };
        let (key, value) = (&number.to_be_bytes(), &[step as u8; 250]);
        let (pages, bytes) =
            (replica.engine.store().dirty_pages(), replica.engine.interval_bytes());
        replica.apply(&match step {
            12_500 => Command::ClusterUpgrade(ClusterVersion::V9),
            _ => Command::Put(PutRequest { key, value, ..PutRequest::default() }),
        });
        if replica.engine.interval_bytes() == 0 && 34 < pages {
            assert!(12_500 < step, "no interval is long before the switch");
            ends.insert((250 < pages, 72 << 10 < bytes));
        }
        revisions.push(replica.engine.revision());
    }
    assert!(ends.iter().any(|(has_most_pages, _)| *has_most_pages), "none had the most pages");
    assert!(ends.contains(&(false, true)), "none had the most entries");
    assert!(ends.contains(&(false, false)), "none ended with few copies");
    encode(&replica.log, &revisions)
}

/// Records the switch to packed values, their repacking, sweeps with and without NOSPACE, and a purge.
fn record_packing(genesis: &Command<'_>) -> Vec<u8> {
    const SIZES: [usize; 12] =
        [30, 256, 257, 600, 700, 1_024, 1_100, 2_200, 3_510, 3_511, 4_300, 9_000];
    let mut random = Random::new(8);
    let mut replica = Replica { verifies: false, ..Replica::with_genesis(genesis, 100) };
    let mut revisions = vec![replica.engine.revision()];
    let alarm = |action| Command::Alarm { action, member_id: 1, alarm: api::AlarmType::NoSpace };
    for step in 0..4_000 {
        let (engine, number) = (&replica.engine, random.below(1_500));
        let [key, range_end] = &[number, number + random.below(8)].map(u64::to_be_bytes);
        let value = &vec![step as u8; *random.pick(&SIZES)];
        let from = next_repack_step(engine).filter(|_| random.chance(10));
        replica.apply(&match (step, engine.compact_pending(), &from) {
            (800, ..) => PACK,
            (3_298, ..) => engine.purge_command().unwrap(),
            (3_299, Some(mark), _) => engine.skip_command(mark).unwrap(),
            // This ends a thorough sweep, unless it is rejected as a repetition.
            (3_801..3_815, Some(mark), _) if mark.is_sweep() => {
                Command::Compact { revision: engine.revision() }
            }
            (3_800, ..) => Command::Compact { revision: engine.revision() - 1 },
            (3_799, ..) => alarm(AlarmAction::Activate),
            (3_830, ..) => alarm(AlarmAction::Deactivate),
            (2_600.., ..) if step % 100 == 0 => Command::Compact { revision: engine.revision() },
            (_, Some(mark), _) if random.chance(50) => {
                Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub }
            }
            (.., Some(from)) => Command::RepackStep { from },
            _ if random.chance(3) => {
                Command::DeleteRange(api::DeleteRangeRequest { key, range_end, prev_kv: false })
            }
            _ => Command::Put(PutRequest { key, value, ..PutRequest::default() }),
        });
        revisions.push(replica.engine.revision());
    }
    replica.engine.verify().unwrap();
    assert!(!replica.engine.needs_repack());
    encode(&replica.log, &revisions)
}

/// Records random commands of all kinds, from callers with varying permissions, each with its
/// resulting revision.
fn record(genesis: &Command<'_>, version: ClusterVersion, seed: u64) -> Vec<u8> {
    let mut random = Random::new(seed);
    let mut pool = Pool::new();
    pool.values =
        [0, 1, 5, 30, 30, 30, 30, 641, 1_025, 5_000].map(|size| vec![size as u8; size]).into();
    let mut replica = Replica::with_genesis(genesis, 100);
    replica.verifies = false;
    let mut revisions = vec![replica.engine.revision()];
    // The generator takes plausible revisions and lease IDs from this model.
    let mut known = Naive::new();
    for step in 0..1_500 {
        known.revision = replica.engine.revision();
        known.compacted = replica.engine.compact_revision();
        known.leases =
            replica.engine.leases().unwrap().iter().map(|it| (it.id, it.ttl_s)).collect();
        let compacted =
            replica.engine.compact_pending().filter(|_| random.chance(30) && step != 300);
        let command = match compacted {
            Some(mark) => Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub },
            None if ClusterVersion::V2 <= version && step == 300 => {
                Command::ClusterUpgrade(version)
            }
            None if ClusterVersion::V2 <= version && random.chance(10) => of_version_2(&mut random),
            None if ClusterVersion::V3 <= version && random.chance(30) => of_version_3(&mut random),
            None if ClusterVersion::V6 <= version && random.chance(30) => of_version_6(&mut random),
            None if ClusterVersion::V7 <= version && random.chance(50) => of_version_7(&mut random),
            // Authentication is on for a part of the time.
            None if random.chance(10) => {
                Command::Auth(change(&mut random, &pool, (500..900).contains(&step)))
            }
            None if random.chance(5) => odd_txn(&mut random, &pool),
            None => pool.command(&mut random, &known),
        };
        let caller = Caller {
            name: ["root", "root", "ann", "bob", "nouser"][random.below(5) as usize],
            revision: replica.engine.auth().revision() - u64::from(random.chance(10)),
        };
        if random.chance(70) {
            replica.apply(&Command::AsUser { caller, command: Box::new(command) });
        } else {
            replica.apply(&command);
        }
        revisions.push(replica.engine.revision());
    }
    let action = AlarmAction::Deactivate;
    let disarm = |&(member_id, alarm): &_| Command::Alarm { action, member_id, alarm };
    let disarms: Vec<_> = replica.engine.alarms().iter().map(disarm).collect();
    for command in disarms.into_iter().chain(long_chain(replica.engine.revision())) {
        let caller = Caller { name: "root", revision: replica.engine.auth().revision() };
        replica.apply(&Command::AsUser { caller, command: Box::new(command) });
        revisions.push(replica.engine.revision());
    }
    assert!(known.revision + 500 < replica.engine.revision(), "the long chain was taken");
    encode(&replica.log, &revisions)
}

fn of_version_2(random: &mut Random) -> Command<'static> {
    match random.below(10) {
        0 => {
            let (member_id, peer_urls) = (1 + random.below(3), vec!["http://a:2380"]);
            Command::MembersReset(BootstrapMember { member_id, name: "m", peer_urls })
        }
        1..5 => Command::LeaseTick { elapsed_ms: random.below(3_000) as u32 },
        _ => Command::LeaseRenew { ids: (0..3).map(|_| random.below(6) as i64).collect() },
    }
}

fn of_version_3(random: &mut Random) -> Command<'static> {
    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "default", "A"];
    let name = *random.pick(&names);
    if random.chance(25) {
        return Command::KeyspaceDrop { name };
    }
    let amount = random.below(4);
    let options = KeyspaceOptions {
        shards: *random.pick(&[0, 1, 100, 200, 256, 256, 257]),
        quota_bytes: *random.pick(&[-1, 0, 1 << 40]),
        retention: *random.pick(&[
            Retention::Inherited,
            Retention::Unlimited,
            Retention::Seconds(amount),
            Retention::Revisions(amount),
        ]),
        is_restored: random.chance(20),
    };
    Command::KeyspaceCreate { name, options }
}

fn of_version_6(random: &mut Random) -> Command<'static> {
    match of_version_3(random) {
        Command::KeyspaceCreate { name, options } => {
            let quota_bytes = random.chance(60).then_some(options.quota_bytes);
            let retention = random.chance(60).then_some(options.retention);
            Command::KeyspaceUpdate { name, change: SettingsChange { quota_bytes, retention } }
        }
        other => other,
    }
}

fn of_version_7(random: &mut Random) -> Command<'static> {
    let password_hash = random.pick(&["", "one", "two"]).to_string();
    let root = Root { password_hash, common_name: random.pick(&["", "ann", "root"]).to_string() };
    let plain = if random.chance(50) { of_version_3(random) } else { of_version_6(random) };
    let (name, record) = match plain {
        Command::KeyspaceCreate { name, options } => {
            (name, RecordChange::Create(options, random.chance(50).then_some(root)))
        }
        Command::KeyspaceUpdate { name, change } => (name, RecordChange::Update(change)),
        _ if random.chance(15) => return Command::RootReset(Box::new(root)),
        _ => ("default", RecordChange::Unlisted),
    };
    let user = "u".repeat(if random.chance(30) { 0 } else { 100 + random.below(28) as usize });
    let limits = std::array::from_fn(|_| *random.pick(&[None, Some(-1), Some(0), Some(9)]));
    let [is_read_only, only_warns, requires_auth] =
        [(); 3].map(|()| *random.pick(&[None, Some(false), Some(true)]));
    let policy = PolicyChange {
        user,
        limits,
        is_read_only,
        only_warns,
        requires_auth,
        ..Default::default()
    };
    Command::KeyspaceConfigure(Box::new(Configuration { name: name.to_owned(), record, policy }))
}

/// Records random steps of a standby, valid or not, and clients' commands before and after its promotion.
fn record_standby(version: ClusterVersion) -> Vec<u8> {
    let (mut random, pool) = (Random::new(5), Pool::new());
    let mut replica = Replica::with_genesis(&genesis_with_range_tombstones(3), 100);
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V4));
    replica.apply(&Command::Standby { step: &Step::Begin.encode(0) });
    let mut revisions = vec![1; 3];
    for number in 0..1_200 {
        let (standby, revision) = (replica.engine.standby().unwrap(), replica.engine.revision());
        let is_v5 = ClusterVersion::V5 <= version;
        let step = match number {
            1_050..1_100 if is_v5 && standby.is_complete(revision) && random.chance(20) => {
                Step::Stop(Mismatch::Keys)
            }
            _ if is_v5 && random.chance(3) => Step::Barrier,
            _ if is_v5 && random.chance(3) => {
                Step::Mark(HistoryMark { id: Some(number), revision })
            }
            1_100.. if standby.is_complete(revision) => Step::Promote { bump: 10 },
            _ => standby_step(&mut random, &pool, revision, standby.last.main),
        };
        let step = &step.encode(standby.sequence - u64::from(random.chance(3)));
        replica.apply(&match replica.engine.compact_pending() {
            _ if is_v5 && number == 300 => Command::ClusterUpgrade(version),
            Some(mark) if random.chance(50) => {
                Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub }
            }
            _ if random.chance(if standby.is_promoted { 80 } else { 5 }) => {
                pool.command(&mut random, &Naive::new())
            }
            _ => Command::Standby { step },
        });
        revisions.push(replica.engine.revision());
    }
    assert!(replica.engine.standby().unwrap().is_promoted && 300 < replica.engine.revision());
    encode(&replica.log, &revisions)
}

fn standby_step<'a>(random: &mut Random, pool: &'a Pool, revision: i64, last: i64) -> Step<'a> {
    let (main, lease) = (revision.max(last) + 1, random.below(4) as i64);
    let near = revision - 2 + random.below(5) as i64;
    match random.below(100) {
        0..4 => Step::Load { source_id: 1 + random.below(10) / 9, compact_revision: near },
        4..8 => Step::Compact { revision: near },
        8..14 => Step::Grant { records: vec![Record::Lease(Lease { id: lease, ttl_s: 5 })] },
        14..20 => Step::End { ids: vec![lease] },
        20..24 => {
            let name = *random.pick(&["ann", "bob"]);
            let records = vec![Record::Account(AuthChange::UserAdd { name, password_hash: "h" })];
            let version = AuthVersion { is_enabled: random.chance(20), revision: random.below(99) };
            Step::Accounts { records, version }
        }
        _ => {
            let change = |sub| {
                let (at, key, value) =
                    (Position { main, sub }, random.pick(&pool.keys), random.pick(&pool.values));
                let kv = KeyValue {
                    key,
                    value,
                    create_revision: 2,
                    mod_revision: main,
                    version: 2,
                    lease,
                };
                if random.chance(20) {
                    Record::Deletion { at, key }
                } else {
                    Record::Put { at, kv }
                }
            };
            let records = (0..2).map(change).collect();
            Step::Changes { records, complete: if random.chance(80) { main } else { 0 } }
        }
    }
}

/// Enough changes of one key after `revision` to produce every kind of jump, including to compacted
/// events.
fn long_chain(revision: i64) -> Vec<Command<'static>> {
    let put = Command::Put(PutRequest { key: b"hot", value: b"v", ..PutRequest::default() });
    let mut commands = vec![put; 600];
    commands[400] = Command::Compact { revision: revision + 300 };
    commands
}

/// A transaction that etcd's clients never send: a put and a range at a negative revision.
fn odd_txn<'a>(random: &mut Random, pool: &'a Pool) -> Command<'a> {
    let key = random.pick(&pool.keys).as_slice();
    let put = RequestOp::Put(PutRequest { key, value: b"odd", ..PutRequest::default() });
    let revision = random.below(4) as i64 - 3;
    let range = RequestOp::Range(RangeRequest { key, revision, ..RangeRequest::default() });
    Command::Txn(TxnRequest { success: vec![put, range], ..TxnRequest::default() })
}

fn change<'a>(random: &mut Random, pool: &'a Pool, may_enable: bool) -> AuthChange<'a> {
    let name = *random.pick(&["root", "ann", "bob"]);
    let role = *random.pick(&["root", "r", "s"]);
    let (key, range_end) = (random.pick(&pool.keys).as_slice(), random.pick(&pool.ends).as_slice());
    let password_hash = "hash";
    match random.below(24) {
        0..6 => AuthChange::UserAdd { name, password_hash },
        6..10 => AuthChange::RoleAdd { role },
        10..14 => AuthChange::UserGrantRole { name, role },
        14..19 => {
            let access = *random.pick(&[Access::Read, Access::Write, Access::ReadWrite]);
            AuthChange::RoleGrantPermission { role, access, key, range_end }
        }
        19 => AuthChange::RoleRevokePermission { role, key, range_end },
        20 => AuthChange::UserRevokeRole { name: "ann", role },
        21 => AuthChange::UserChangePassword { name, password_hash: "another" },
        22 if may_enable => AuthChange::Enable,
        _ => AuthChange::Disable,
    }
}

/// Encodes each entry after its size and resulting revision, and deflates the whole log.
fn encode(entries: &[Vec<u8>], revisions: &[i64]) -> Vec<u8> {
    assert_eq!(entries.len(), revisions.len());
    let mut plain = Vec::new();
    for (entry, revision) in entries.iter().zip(revisions) {
        plain.extend_from_slice(&u32::try_from(entry.len()).unwrap().to_le_bytes());
        plain.extend_from_slice(&revision.to_le_bytes());
        plain.extend_from_slice(entry);
    }
    miniz_oxide::deflate::compress_to_vec(&plain, 10)
}

fn decode(log: &[u8]) -> Vec<(i64, Vec<u8>)> {
    let plain = miniz_oxide::inflate::decompress_to_vec(log).unwrap();
    let (mut rest, mut entries) = (&plain[..], Vec::new());
    while let Some((size, after)) = rest.split_first_chunk::<4>() {
        let (revision, after) = after.split_first_chunk::<8>().unwrap();
        let (entry, after) = after.split_at(u32::from_le_bytes(*size) as usize);
        entries.push((i64::from_le_bytes(*revision), entry.to_vec()));
        rest = after;
    }
    entries
}
