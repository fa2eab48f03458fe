//! Tests that entries are applied while an interval is sealed.

use api::PutRequest;
use api::wire::Request;
use shard::config::Config;
use shard::metrics::Scalar;
use sim::clients::binary::SimClient;
use sim::member::{SimMember, Storage, config};

/// The puts of an interval are spread over this many keys, so most of its pages are leaves that may change
/// again until its end.
const KEYS: u64 = 36_000;
const PUTS_PER_STEP: u64 = 50;

fn large_intervals() -> Config {
    let mut config = config();
    (config.storage.interval_pages_max, config.storage.interval_bytes_max) = (3_600, 1 << 30);
    // A write that begins a segment takes more steps to become durable, so the test stays within one.
    config.storage.wal_segment_sizes.first_bytes = config.storage.wal_segment_sizes.other_bytes;
    config
}

#[test]
fn no_more_than_two_steps_pass_between_two_applies() {
    let mut member = SimMember::start(large_intervals(), Storage::default(), 1_000_000).unwrap();
    let mut client = SimClient::connect(&mut member);
    let (mut puts, mut applied, mut applied_at, mut longest) = (0_u64, 0, 0, 0);
    let checkpoints = member.metric(Scalar::Checkpoints) + 3;
    for step in 0.. {
        for _ in 0..PUTS_PER_STEP {
            puts += 1;
            let key = format!("key-{:08}", puts * 7_919 % KEYS);
            let put = PutRequest { key: key.as_bytes(), value: &[7; 250], ..PutRequest::default() };
            client.send(&Request::Put(put));
        }
        client.flush(&mut member);
        member.step();
        client.fetch(&mut member);
        client.outcomes.clear();
        longest = longest.max(step - applied_at);
        if applied < member.metric(Scalar::Puts) {
            (applied, applied_at) = (member.metric(Scalar::Puts), step);
        }
        if checkpoints <= member.metric(Scalar::Checkpoints) {
            break;
        }
    }
    assert!(KEYS < puts && puts <= applied + 3 * PUTS_PER_STEP, "{applied} of {puts} puts");
    assert_eq!(member.metric(Scalar::ApplyWaits), 0, "each checkpoint was durable in time");
    assert!(longest <= 2, "an apply came {longest} steps after the one before, within {puts} puts");
}
