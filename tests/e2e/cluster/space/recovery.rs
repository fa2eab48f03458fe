//! A seeded test: it fills a quota or a disk, deletes a large part of the keys, and follows docs/disks.md.
//! Writes must resume, the space must return, and the store must equal a model, also across `kill -9`.
//!
//! `CORESTONE_TEST_SEEDS=0..100` chooses the seeds.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::RequestOp;
use api::status::NO_SPACE;
use corestone_client::{Client, DeleteRangeRequest, PutRequest, RangeRequest, Txn};
use kit::process::{Member, Mount};
use kit::random::{Random, seeds_or};
use kit::runtime::block_on;
use kit::wait::Wait;

use super::{compact, connect};
use crate::query::ctl;
use crate::{corestone, run_in_pairs};

const SEEDS: std::ops::Range<u64> = 0..3;
const MIB: usize = 1 << 20;
/// Keys begin with the letter of their group. With leases, each group has its own.
const GROUPS: u8 = 8;
const TRAFFIC_LEASE: i64 = 99;
const WAIT: Wait = Wait::up_to(Duration::from_secs(60)).every_ms(100);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Deletion {
    Range,
    RangeInTxn,
    Keys,
    Leases,
}

#[derive(Clone, Copy, Debug)]
struct Plan {
    key_bytes: usize,
    value_bytes: usize,
    has_leases: bool,
    /// Without a quota, the disk fills up.
    quota_mib: Option<u64>,
    deletion: Deletion,
    deleted_groups: u8,
    renews: bool,
    writes: bool,
    is_killed_while_full: bool,
}

/// A size up to `2^bits_max`, of which each order of magnitude is equally likely.
fn size(random: &mut Random, bits_min: u64, bits_max: u64) -> usize {
    let base = 1 << (bits_min + random.below(bits_max - bits_min));
    (base + random.below(base + 1)) as usize
}

impl Plan {
    fn draw(random: &mut Random) -> Plan {
        use Deletion::{Keys, Leases, Range, RangeInTxn};
        let quota_mib = (random.below(3) != 0).then(|| 4 + random.below(9));
        let deletion = [Range, Keys, RangeInTxn, Leases][random.below(4) as usize];
        Plan {
            key_bytes: size(random, 3, 12),
            value_bytes: [0, 8, size(random, 4, 12), size(random, 12, 20)]
                [random.below(4) as usize],
            has_leases: deletion == Leases || random.below(3) == 0,
            quota_mib,
            deletion,
            deleted_groups: GROUPS - [0, 0, 1, 2][random.below(4) as usize],
            renews: random.below(2) == 0,
            writes: random.below(2) == 0,
            is_killed_while_full: random.below(3) == 0,
        }
    }
}

/// A value that depends on its key.
fn value_of(key: &[u8], size_bytes: usize) -> Vec<u8> {
    let mut value = key[..8].repeat(size_bytes.div_ceil(8));
    value.truncate(size_bytes);
    value
}

/// A member, and the size of each value that it must have.
struct Site {
    member: Member,
    plan: Plan,
    model: BTreeMap<Vec<u8>, usize>,
}

impl Site {
    async fn fill(&mut self, client: &Client, random: &mut Random) {
        let Plan { key_bytes, value_bytes, has_leases, .. } = self.plan;
        for id in (1..=i64::from(GROUPS)).chain([TRAFFIC_LEASE]) {
            client.lease_grant_with(id, 3_600).await.unwrap();
        }
        let count = (MIB / 4 / (key_bytes + value_bytes)).clamp(1, 128);
        for batch in 0_u32.. {
            let row = |slot: u32| {
                let group = b'a' + random.below(GROUPS.into()) as u8;
                // The multiplication scatters the numbers, and keeps them distinct.
                let number = (128 * batch + slot).wrapping_mul(0x9e37_79b1) & 0xfff_ffff;
                let key = format!("{}{number:07x}{:-<2$}", group as char, "", key_bytes - 8);
                let size_bytes = value_bytes - random.below(value_bytes as u64 / 4 + 1) as usize;
                (value_of(key.as_bytes(), size_bytes), key.into_bytes())
            };
            let rows: Vec<_> = (0..count as u32).map(row).collect();
            let txn = rows.iter().fold(Txn::new(), |txn, (value, key)| {
                let lease = if has_leases { i64::from(key[0] - b'a' + 1) } else { 0 };
                txn.then(RequestOp::Put(PutRequest { key, value, lease, ..Default::default() }))
            });
            if let Err(error) = client.txn(&txn).await {
                return assert_eq!(error.to_string(), NO_SPACE.message);
            }
            self.model.extend(rows.into_iter().map(|(value, key)| (key, value.len())));
        }
    }

    async fn delete(&mut self, client: &Client) {
        let Plan { deletion, deleted_groups, quota_mib, .. } = self.plan;
        // Under a quota, one request deletes all groups if it can.
        let is_whole = quota_mib.is_some() && deletion != Deletion::Leases;
        let width = if is_whole { deleted_groups } else { 1 };
        for group in (0..deleted_groups).step_by(width.into()) {
            let (key, range_end) = (&[b'a' + group], &[b'a' + group + width]);
            let range = DeleteRangeRequest { key, range_end, prev_kv: false };
            let keys: Vec<_> =
                self.model.range(..range_end.to_vec()).map(|it| it.0.clone()).collect();
            for keys in keys.chunks(if deletion == Deletion::Keys { 128 } else { usize::MAX }) {
                let delete = async || match deletion {
                    Deletion::Range => client.delete_range(range).await.map(drop),
                    Deletion::RangeInTxn => {
                        client.txn(&Txn::new().then(RequestOp::DeleteRange(range))).await.map(drop)
                    }
                    Deletion::Keys => {
                        let txn = keys.iter().fold(Txn::new(), |txn, key| txn.then_delete(key));
                        client.txn(&txn).await.map(drop)
                    }
                    Deletion::Leases => client.lease_revoke(i64::from(group) + 1).await.map(drop),
                };
                if let Err(error) = delete().await {
                    assert_eq!((error.to_string(), quota_mib), (NO_SPACE.message.into(), None));
                    compact(&self.member);
                    delete().await.unwrap();
                }
                keys.iter().for_each(|key| assert!(self.model.remove(key).is_some()));
            }
        }
    }

    /// The compaction is the manual's last step.
    async fn recover(&self, client: &Client) {
        compact(&self.member);
        let has_ended = async || ctl(&self.member).ok("alarm list").is_empty();
        WAIT.until_async("the end of the alarm", has_ended).await;
        let put = client.put("z", vec![7; self.plan.value_bytes]).await;
        put.unwrap_or_else(|error| panic!("{error}\n{}", self.member.log().tail(20)));
        let pages = self.member.data_directory().join("default.pages");
        let is_small = async || {
            let in_use_bytes = client.status().await.unwrap().db_size_in_use_bytes as u64;
            pages.metadata().unwrap().blocks() * 512 <= in_use_bytes * 3 / 2 + 4 * MIB as u64
        };
        WAIT.until_async("the space returns", is_small).await;
    }

    async fn assert_equals_model(&self, client: &Client) {
        let (mut from, mut expected) = (b"a".to_vec(), self.model.iter());
        loop {
            let range =
                RangeRequest { key: &from, range_end: b"z", limit: 5_000, ..Default::default() };
            let page = client.range(range).await.unwrap();
            for kv in page.kvs.iter() {
                let (key, size_bytes) = expected.next().expect("a deleted key is gone");
                assert!(kv.key == key && kv.value == value_of(key, *size_bytes));
                from = [key, &[0][..]].concat();
            }
            if !page.more {
                return assert_eq!(expected.next(), None);
            }
        }
    }

    fn kill_and_restart(&mut self) {
        self.member.kill();
        self.member.restart();
    }
}

/// Renews a lease and writes small values, as the plan says. A full or a killed member refuses either.
async fn send_traffic(client: Client, plan: Plan, is_done: &AtomicBool) {
    for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
        if plan.renews {
            let _ = client.lease_keep_alive(TRAFFIC_LEASE).await;
        }
        if plan.writes {
            let _ = client.put(format!("z{}", number % 20), "traffic").await;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Ends the traffic, also if the test fails.
struct Done<'a>(&'a AtomicBool);

impl Drop for Done<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn run(seed: u64) {
    let mut random = Random::new(seed);
    let plan = Plan::draw(&mut random);
    println!("seed {seed}: {plan:?}");
    let space = match plan.quota_mib {
        Some(mib) => {
            [format!("--quota-backend-bytes={}", mib << 20), "--space-reserve-bytes=0".into()]
        }
        None => ["--quota-backend-bytes=-1".into(), format!("--space-reserve-bytes={}", 48 * MIB)],
    };
    // The long timeout is for a debug build that revokes tens of thousands of keys.
    let flags = [&space[0], &space[1], "--cores=1", "--election-timeout=15000"];
    let mut member = Member::unstarted(&corestone(), &flags);
    std::fs::create_dir(member.data_directory()).unwrap();
    let Some(_mount) = Mount::tmpfs(
        if plan.quota_mib.is_some() { "1g" } else { "110m" },
        &member.data_directory(),
    ) else {
        return;
    };
    member.restart();
    let (mut site, is_done) =
        (Site { member, plan, model: BTreeMap::new() }, AtomicBool::new(false));
    let (host, port) = site.member.binary_address();
    let options = corestone_client::Options::new([format!("{host}:{port}")]);
    std::thread::scope(|scope| {
        let _done = Done(&is_done);
        scope.spawn(|| {
            block_on(async { send_traffic(Client::lazy(options).unwrap(), plan, &is_done).await })
        });
        block_on(async {
            site.fill(&connect(&site.member), &mut random).await;
            if plan.is_killed_while_full {
                site.kill_and_restart();
            }
            let client = connect(&site.member);
            site.delete(&client).await;
            site.recover(&client).await;
            site.assert_equals_model(&client).await;
            site.kill_and_restart();
            site.assert_equals_model(&connect(&site.member)).await;
        });
    });
}

#[test]
fn deleting_and_compacting_leads_out_of_nospace_and_returns_the_space() {
    let _guard = run_in_pairs();
    seeds_or(SEEDS).for_each(run);
}
