//! The pages that change in one long checkpoint interval, with a compaction and a list beside them.

use engine::limits::LONG_INTERVAL_PAGES_FACTOR;
use shard::config::Config;

use crate::steps::member::{IN_FLIGHT, Member};
use crate::steps::requests;

/// The pages of the server's longest interval.
pub const LONGEST: u64 = 24_576 * LONG_INTERVAL_PAGES_FACTOR;
/// The keys are so long that a leaf holds no more, which keeps the store quick to fill. With longer ones, the
/// interval would end for the size of its entries.
const LEAF_KEYS: u64 = 5;
const BATCH: u64 = 2 * LEAF_KEYS;

fn key(number: u64) -> Vec<u8> {
    format!("{number:09}{:-<500}", "").into_bytes()
}

/// Scales the intervals, so that the longest has `pages` pages.
pub fn set_interval(config: &mut Config, pages: u64) {
    config.storage.interval_pages_max = (pages / LONG_INTERVAL_PAGES_FACTOR) as u32;
    config.storage.interval_bytes_max = config.storage.interval_bytes_max * pages / LONGEST;
}

pub fn changed(member: &mut Member, pages: u64) {
    // The history of the changes takes the interval's other pages.
    let leaves = pages * 7 / 8;
    let (client, batches) = (member.connect_one(), leaves * LEAF_KEYS / BATCH);
    let writers = member.connect(cost::client::Protocol::Grpc, 16);
    member.phase("create");
    member.pipeline(
        &writers,
        (batches, IN_FLIGHT / BATCH),
        |it| it.responses,
        |client, batch| {
            requests::put_all(
                client,
                (batch * BATCH..).take(BATCH as usize).map(key),
                &[b'v'; 256],
                0,
            );
        },
    );
    member.idle();
    member.phase("change");
    let mut most_pages = 0;
    for first in (0..leaves).step_by(IN_FLIGHT as usize) {
        // The stride is a prime, so the leaves change in no order.
        let put = |number| key((first + number) * 7_919 % leaves * LEAF_KEYS);
        member.calls(&writers, IN_FLIGHT, |client, number| client.put(&put(number), b"v"));
        let store = member.driver.shard().store().expect("core 0 has a store");
        most_pages = most_pages.max(store.dirty_pages());
    }
    assert!(pages * 7 / 8 <= most_pages, "the longest interval had only {most_pages} pages");
    member.phase("compact-list");
    member.expect(
        |it| it.responses,
        2,
        |member| {
            requests::compact(member.client(client), batches + leaves);
            member.client(client).list(&key(0), &key(leaves));
        },
    );
    assert_eq!(member.counts.key_values, leaves);
    member.phase("idle");
    member.idle();
    member.phase("restart");
    member.restart();
    member.idle_for(1);
}
