//! Compares the space of compacted keys with that in etcd after a defragmentation, for docs/reference/sizing.md.

use std::fmt::Write;

use kit::fields::number;
use kit::process::{Member, Program, etcd};
use kit::random::Random;

use crate::query::retry_rpc;
use crate::{corestone, run_in_pairs};

const KEY_SIZES: [usize; 10] = [32, 128, 500, 520, 700, 1_000, 1_400, 1_900, 2_100, 4_096];
const KEYS_BYTES: usize = 2 << 20;
const KEYS_MAX: usize = 16_000;

/// The bytes in use per byte of the keys, which are written in random order with values of 8 bytes.
fn space_per_byte(program: &Program, key_bytes: usize, lease: i64) -> f64 {
    let member = Member::start(program, &[]);
    let (url, mut random) = (member.client_url(), Random::new(1));
    retry_rpc(&url, "Lease.LeaseGrant", "ID: 1 TTL: 3600");
    let batches = (KEYS_BYTES / key_bytes).min(KEYS_MAX) / 100;
    for _ in 0..batches {
        let mut txn = String::new();
        for _ in 0..100 {
            let key = format!("{:x<key_bytes$}", format!("{:016x}", random.bits()));
            write!(
                txn,
                "success {{ request_put {{ key: '{key}' value: '12345678' lease: {lease} }} }} "
            )
            .unwrap();
        }
        retry_rpc(&url, "KV.Txn", &txn);
    }
    let revision = number(&retry_rpc(&url, "KV.Put", "key: 'last'"), "header.revision");
    retry_rpc(&url, "KV.Compact", &format!("revision: {revision} physical: true"));
    retry_rpc(&url, "Maintenance.Defragment", "");
    let size_bytes = number(&retry_rpc(&url, "Maintenance.Status", ""), "dbSizeInUse");
    size_bytes as f64 / (100 * batches * key_bytes) as f64
}

#[test]
fn keys_take_about_the_space_that_they_take_in_etcd() {
    let _guard = run_in_pairs();
    let Some(etcd) = etcd() else { return };
    let mut too_large = Vec::new();
    for key_bytes in KEY_SIZES {
        for (lease, ratio_max) in [(0, 1.25), (1, 2.5)] {
            let [ours, theirs] =
                [&corestone(), &etcd].map(|it| space_per_byte(it, key_bytes, lease));
            let line = format!("{key_bytes} bytes, lease {lease}: {ours:.2}, etcd {theirs:.2}");
            println!("{line}");
            too_large.extend((ratio_max * theirs < ours).then_some(line));
        }
    }
    assert!(too_large.is_empty(), "{too_large:#?}");
}
