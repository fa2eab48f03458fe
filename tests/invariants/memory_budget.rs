//! Tests how a member divides its memory budget between resident pages and its other uses.

use api::PutRequest;
use api::wire::Request;
use shard::input::ListenerKind;
use shard::metrics::Scalar;

use super::group::Group;

const MIB: u64 = 1 << 20;
const VALUE_BYTES: usize = 128 << 10;
const OTHER_USES: [Scalar; 12] = [
    Scalar::MemoryDirtyPages,
    Scalar::MemoryCheckpoint,
    Scalar::MemoryLog,
    Scalar::MemoryRequests,
    Scalar::MemoryResponses,
    Scalar::MemoryBuffers,
    Scalar::MemoryClients,
    Scalar::MemoryPageTables,
    Scalar::MemoryKernel,
    Scalar::MemorySockets,
    Scalar::MemoryFreed,
    Scalar::MemoryBase,
];

/// Writes `size_bytes` of new keys through the member in `slot`.
fn fill(group: &mut Group, slot: usize, size_bytes: u64) {
    let (mut client, value) = (group.connect(slot), vec![7; VALUE_BYTES]);
    for number in 0..size_bytes / VALUE_BYTES as u64 {
        let put = PutRequest { key: &number.to_be_bytes(), value: &value, ..PutRequest::default() };
        assert!(group.call(slot, &mut client, &Request::Put(put)).is_ok());
        group.advance(10_000);
    }
}

/// A single member with `size_bytes` of data, whose memory has settled.
fn filled(budget_bytes: u64, size_bytes: u64) -> Group {
    let mut group =
        Group::serving_with(1, |config| config.storage.memory_budget_bytes = budget_bytes);
    fill(&mut group, 0, size_bytes);
    group.advance(20_000_000);
    group
}

/// The part of the budget that nothing uses. It is negative if the budget is exceeded.
fn unused_bytes(group: &mut Group) -> i64 {
    let member = group.member(0);
    let others_bytes: u64 = OTHER_USES.iter().map(|scalar| member.metric(*scalar)).sum();
    let used_bytes = others_bytes + member.metric(Scalar::MemoryResidentPages);
    member.metric(Scalar::MemoryBudget) as i64 - used_bytes as i64
}

/// Opens connections until they take about `size_bytes` of the budget.
fn connect(group: &mut Group, size_bytes: u64) -> Vec<shard::input::ConnectionId> {
    let wanted_bytes = group.member(0).metric(Scalar::MemoryClients) + size_bytes;
    let mut opened = Vec::new();
    while group.member(0).metric(Scalar::MemoryClients) < wanted_bytes {
        // None takes 4 KiB, so the count approaches its goal from below.
        let count = 4 + (wanted_bytes - group.member(0).metric(Scalar::MemoryClients)) / (4 << 10);
        opened.extend((0..count).map(|_| group.member(0).connect(ListenerKind::Client)));
        group.advance(200_000);
    }
    opened
}

#[test]
fn resident_pages_get_what_the_other_uses_leave() {
    let mut group = filled(28 * MIB, 10 * MIB);
    assert_eq!(group.member(0).metric(Scalar::MemoryBudget), 28 * MIB);
    assert!(0 <= unused_bytes(&mut group));
    let before_bytes = group.member(0).store().pager().resident_bytes();
    assert!((2 * MIB..8 * MIB).contains(&before_bytes), "{before_bytes} bytes are resident");
    let size_bytes = unused_bytes(&mut group) as u64 + MIB;
    connect(&mut group, size_bytes);
    assert!((0..64 << 10).contains(&unused_bytes(&mut group)));
    assert!(group.member(0).store().pager().resident_bytes() <= before_bytes - MIB + (64 << 10));
}

#[test]
fn a_store_that_fits_keeps_its_pages_through_a_brief_small_excess() {
    for is_brief in [true, false] {
        let mut group = filled(32 * MIB, 6 * MIB);
        let size_bytes = unused_bytes(&mut group) as u64 + MIB;
        let opened = connect(&mut group, size_bytes);
        assert!(unused_bytes(&mut group) < 0);
        if is_brief {
            opened.into_iter().for_each(|connection| group.member(0).disconnect(connection));
        }
        group.advance(16_000_000);
        assert!(0 <= unused_bytes(&mut group));
        assert_eq!(group.member(0).store().pager().is_complete(), is_brief);
        assert_eq!(group.member(0).metric(Scalar::PagesEvicted) == 0, is_brief);
    }
}

#[test]
fn a_leader_with_a_small_budget_ends_intervals_early_on_all_members() {
    for (budget_bytes, is_early) in [(64 * MIB, true), (576 * MIB, false)] {
        let mut group = Group::serving_with(2, |config| {
            config.storage.memory_budget_bytes = budget_bytes;
            config.storage.interval_bytes_max = 64 * MIB;
            config.storage.interval_pages_max = 24 << 10;
        });
        let leader = group.leader().unwrap();
        let interval = group.member(leader).store().interval();
        fill(&mut group, leader, 13 * MIB);
        for slot in group.slots() {
            assert_eq!(group.member(slot).store().interval(), interval + u64::from(is_early));
        }
    }
}
