//! Tests that a defragmentation leaves no compacted value in its member's files, or says why it cannot.

use api::wire::Request;
use api::{DeleteRangeRequest, PutRequest};
use engine::wal::source::SegmentSource;
use sim::coverage::Counter;
use sim::member::Storage;
use sim::plan::{FaultKind, Plan};
use sim::run::run;
use sim::trace::Level;

use super::group::Group;
use super::hosted_cluster::quiet_plan;

/// Every secret repeats this byte, and nothing else has a run of it.
const SECRET: u8 = 0xa7;
const RUN_BYTES: usize = 16;
/// Inline, packed and in an overflow run.
const SIZES: [usize; 3] = [40, 1_000, 30_000];

fn put(group: &mut Group, key: &str, value: &[u8]) -> i64 {
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    let put = PutRequest { key: key.as_bytes(), value, ..PutRequest::default() };
    group.call(leader, &mut client, &Request::Put(put)).unwrap().0.revision
}

/// Writes secrets between other values, each of them in a checkpoint and in segments that get recycled.
fn write_secrets(group: &mut Group, count: usize) {
    for number in 0..count.min(90) {
        put(group, &format!("secret/{number}"), &vec![SECRET; SIZES[number % 3]]);
        put(group, &format!("other/{number}"), &vec![7; SIZES[number % 3]]);
    }
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    for number in 90..count {
        let key = format!("secret/{number}");
        let put =
            PutRequest { key: key.as_bytes(), value: &[SECRET; SIZES[0]], ..PutRequest::default() };
        client.send(&Request::Put(put));
        if number % 100 == 99 {
            client.exchange(group.member(leader));
        }
    }
    group.advance(3_000_000);
}

/// Replaces one secret, deletes the others, and compacts without waiting for the removal.
fn compact_secrets(group: &mut Group) {
    put(group, "secret/0", b"short");
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    let rest = DeleteRangeRequest { key: b"secret/1", range_end: b"secret0", prev_kv: false };
    let revision = group.call(leader, &mut client, &Request::DeleteRange(rest)).unwrap().0.revision;
    group.call(leader, &mut client, &Request::Compact { revision, physical: false }).unwrap();
}

/// The kinds of file that have a part of a secret.
fn files_with_secret(storage: &Storage) -> Vec<&'static str> {
    let mut wal = Vec::new();
    for file in storage.wal.segments() {
        let mut bytes = vec![0; file.size_bytes as usize];
        storage.wal.read(file.id, 0, &mut bytes).unwrap();
        wal.append(&mut bytes);
    }
    let files =
        [("wal", &wal[..]), ("pages", storage.pages.bytes()), ("staging", storage.staging.bytes())];
    let has_secret = |bytes: &[u8]| bytes.chunks(RUN_BYTES).any(|run| run == [SECRET; RUN_BYTES]);
    files.into_iter().filter(|(_, bytes)| has_secret(bytes)).map(|(kind, _)| kind).collect()
}

#[track_caller]
fn assert_erases(group: &mut Group, slot: usize) {
    group.defragment(slot).unwrap();
    assert_eq!(files_with_secret(group.member(slot).storage()), [""; 0], "member {slot}");
}

/// The larger deletion cuts its keys out of the tree as a whole.
#[test]
fn a_defragmentation_leaves_no_compacted_value_in_any_file_of_its_member() {
    for (members, secrets) in [(1, 4_300), (3, 30)] {
        let mut group = Group::serving(members);
        write_secrets(&mut group, secrets);
        compact_secrets(&mut group);
        for slot in 0..members {
            assert_eq!(
                files_with_secret(group.member(slot).storage()),
                ["wal", "pages"].as_slice()
            );
        }
        for slot in 0..members {
            assert_erases(&mut group, slot);
            group.lose_power(slot);
            assert_eq!(files_with_secret(group.stored(slot)), [""; 0]);
            group.start(slot);
            group.run_until("it serves", |it| it.member(slot).is_serving && it.leader().is_some());
            let kept = group.http_post(slot, "/v3/kv/range", r#"{"key":"c2VjcmV0LzA="}"#);
            assert!(kept.contains(r#""value":"c2hvcnQ=""#), "{kept}");
        }
    }
}

#[test]
fn a_member_that_is_cut_off_says_so_and_holds_up_no_other() {
    let mut group = Group::serving(3);
    write_secrets(&mut group, 30);
    let (leader, cut_off) = (group.leader().unwrap(), group.follower());
    group.isolate(cut_off, true);
    compact_secrets(&mut group);
    assert_erases(&mut group, leader);
    let refusal = group.defragment(cut_off).unwrap_err();
    assert!(
        refusal.contains("may still hold compacted values, because this member does not reach")
    );
    assert!(files_with_secret(group.member(cut_off).storage()).contains(&"pages"));
    group.cut(cut_off);
    group.isolate(cut_off, false);
    assert_erases(&mut group, cut_off);
}

#[test]
fn a_member_that_missed_a_secret_does_not_get_it_from_a_defragmented_leader() {
    let mut group = Group::serving(3);
    let (leader, absent) = (group.leader().unwrap(), group.follower());
    group.kill(absent);
    write_secrets(&mut group, 3);
    compact_secrets(&mut group);
    assert_erases(&mut group, leader);
    group.start(absent);
    group.run_until("it serves", |group| group.member(absent).is_serving);
    assert_eq!(files_with_secret(group.member(absent).storage()), [""; 0]);
}

#[test]
fn a_defragmentation_fails_with_the_reason_while_the_files_cannot_be_erased() {
    let refusal = |group: &mut Group| group.defragment(0).unwrap_err();
    let mut retained = Group::serving_with(1, |config| config.storage.is_log_retained = true);
    assert!(refusal(&mut retained).contains("--log-retention all keeps every log entry"));

    let mut group = Group::serving(1);
    write_secrets(&mut group, 3);
    compact_secrets(&mut group);
    group.member(0).hold_page_syncs(true);
    assert!(refusal(&mut group).contains("disk is full or stalled"));
    group.member(0).hold_page_syncs(false);
    group.member(0).set_disk_full(true);
    assert!(refusal(&mut group).contains("the WAL cannot release its segments"));
    group.member(0).set_disk_full(false);
    assert_erases(&mut group, 0);
}

#[test]
fn a_call_is_not_served_by_an_attempt_that_began_before_it() {
    let mut group = Group::serving(1);
    write_secrets(&mut group, 3);
    group.member(0).hold_page_syncs(true);
    let earlier = group.begin_defragment(0);
    group.advance(1_000_000);
    compact_secrets(&mut group);
    let later = group.begin_defragment(0);
    group.member(0).hold_page_syncs(false);
    [earlier, later].into_iter().for_each(|it| group.end_defragment(0, it).unwrap());
    assert_eq!(files_with_secret(group.member(0).storage()), [""; 0]);
}

/// The simulator searches the files after each defragmentation. The first run has keyspaces that share WALs.
#[test]
fn defragmentations_between_power_cuts_erase_values_and_lose_no_write() {
    let mut counts = [0; 2];
    for seed in 0..2 {
        let mut plan = if seed % 2 == 0 { quiet_plan(seed) } else { Plan::steady(seed, 3) };
        (plan.think_us, plan.fault_us, plan.calm_us) = ((5_000, 30_000), 8_000_000, 4_000_000);
        (plan.maintenance_us, plan.faults) = (Some(60_000), vec![(FaultKind::PowerCut, 1_000_000)]);
        (plan.keys, plan.value_size_bytes_max, plan.shares.compact) = (8, 3_000, 5);
        // A binary client may send a write again after its response, so its values are not searched for.
        plan.grpc_permille = 1_000;
        let report = run(plan, Level::Faults, false);
        assert_eq!(report.violation, None, "seed {seed}");
        counts[0] += report.coverage.count(Counter::ErasureChecked);
        counts[1] += report.coverage.count(Counter::PowerCut);
    }
    assert!(counts.iter().all(|count| 6 <= *count), "{counts:?}");
}
