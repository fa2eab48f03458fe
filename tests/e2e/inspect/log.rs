//! Tests that `corestone inspect log` prints each client request in the Raft log as a line of JSON,
//! in order, whether the member is running, killed or stopped. Also tests `--log-retention`.

use std::path::Path;

use corestone_client::{Compare, PutRequest, Txn};
use kit::process::Member;
use kit::process::wal_frames::wait_for_idle_frame;
use kit::runtime::block_on;
use kit::wait::wait_for;

use crate::{Report, connect, inspect, start_with};

/// Returns the requests and the commit index in a report. Asserts that indexes are consecutive from
/// `first_index`, terms never decrease, and the commit index comes last.
fn requests(report: &Report, first_index: u64) -> (Vec<&str>, u64) {
    let mut requests = Vec::new();
    let mut lines: Vec<&str> = report.text.lines().collect();
    let commit = lines.pop().expect("the commit index");
    let commit = commit.strip_prefix("{\"commit\":").and_then(|rest| rest.strip_suffix('}'));
    let commit = commit.expect("the last line is the commit index").parse().unwrap();
    let (mut index, mut term) = (first_index, 0_u64);
    for line in lines {
        let rest = line.strip_prefix(&format!("{{\"index\":{index},\"term\":"));
        let rest = rest.unwrap_or_else(|| panic!("entry {index} is expected: {line}"));
        let (number, rest) = rest.split_at(rest.find(['}', ',']).unwrap());
        let number: u64 = number.parse().unwrap();
        assert!(term <= number, "terms never fall: {line}");
        (index, term) = (index + 1, number);
        match rest.strip_prefix(",\"request\":") {
            Some(request) => requests.push(request.strip_suffix('}').unwrap()),
            None => assert_eq!(rest, "}", "{line}"),
        }
    }
    (requests, commit)
}

#[test]
fn every_request_is_printed_before_and_after_a_kill() {
    let mut member = start_with(&["--log-retention=all"]);
    let granted_s = block_on(async {
        let client = connect(&member).await;
        client.put("foo", "bar").await.unwrap();
        client.delete("foo").await.unwrap();
        let revision = Compare::mod_revision("foo").equal(0);
        client
            .txn(&Txn::new().when(revision).then_put("foo", "1").or_else_get("foo"))
            .await
            .unwrap();
        client.lease_grant_with(31, 60).await.unwrap();
        let leased = PutRequest { key: b"k", value: b"v", lease: 31, ..PutRequest::default() };
        client.put_with(leased).await.unwrap();
        let refused = PutRequest { lease: 999, ..leased };
        client.put_with(refused).await.expect_err("there is no such lease");
        client.lease_revoke(31).await.unwrap();
        client.compact(2).await.unwrap();
        client.lease_grant_with(7, 1).await.unwrap().ttl_s
    });
    let expected = [
        r#"{"put":{"key":"Zm9v","value":"YmFy","lease":"0"}}"#.to_owned(),
        r#"{"delete_range":{"key":"Zm9v"}}"#.to_owned(),
        "{\"txn\":{\"compare\":[{\"result\":\"EQUAL\",\"target\":\"MOD\",\"key\":\"Zm9v\",\
         \"mod_revision\":\"0\"}],\"success\":[{\"request_put\":{\"key\":\"Zm9v\",\
         \"value\":\"MQ==\",\"lease\":\"0\"}}],\"failure\":[{\"request_range\":\
         {\"key\":\"Zm9v\"}}]}}"
            .to_owned(),
        r#"{"lease_grant":{"TTL":"60","ID":"31"}}"#.to_owned(),
        r#"{"put":{"key":"aw==","value":"dg==","lease":"31"}}"#.to_owned(),
        r#"{"put":{"key":"aw==","value":"dg==","lease":"999"}}"#.to_owned(),
        r#"{"lease_revoke":{"ID":"31"}}"#.to_owned(),
        r#"{"compaction":{"revision":"2"}}"#.to_owned(),
        format!("{{\"lease_grant\":{{\"TTL\":\"{granted_s}\",\"ID\":\"7\"}}}}"),
        // The lease expires.
        r#"{"lease_revoke":{"ID":"7"}}"#.to_owned(),
    ];
    let directory = member.data_directory();
    assert_eq!(read_log(&directory, 1).0, expected[..9]);
    wait_for("a lease expires without keep-alives", || {
        expected.len() <= read_log(&directory, 1).0.len()
    });
    wait_for_idle_frame(&member);
    member.kill();
    assert_eq!(read_log(&directory, 1).0, expected);
    let text = inspect(&["log"], &directory).text;
    assert_eq!(inspect(&["log"], &directory).text, text, "nothing changes it");
    member.restart();
    member.terminate();
    let (stopped, commit) = read_log(&directory, 1);
    assert_eq!(stopped, expected);
    assert!(0 < commit, "the second run knew what the first had committed");
}

#[test]
fn the_log_is_truncated_unless_retention_is_all() {
    let mut rounds = 0;
    let mut bounded = start_with(&[]);
    while first_index(&inspect(&["log"], &bounded.data_directory())) == 1 {
        assert!(rounds < ROUNDS_MAX, "old segments are released");
        checkpoint_and_restart(&mut bounded);
        rounds += 1;
    }
    let wal = inspect(&["wal"], &bounded.data_directory());
    assert!(wal.status == 0 && !wal.text.contains("DAMAGED"), "{}", wal.text);
    drop(bounded);

    let mut retained = start_with(&["--log-retention=all"]);
    for _ in 0..rounds {
        checkpoint_and_restart(&mut retained);
    }
    let (requests, commit) = read_log(&retained.data_directory(), 1);
    assert_eq!(requests.len(), rounds, "one put per round");
    assert!(requests.len() < commit as usize, "{commit}");
}

/// Writes a key, waits for a checkpoint that includes it, and restarts, which starts a new segment.
fn checkpoint_and_restart(member: &mut Member) {
    block_on(async { connect(member).await.put("round", "1").await.unwrap() });
    let directory = member.data_directory();
    let last = inspect(&["log"], &directory).text.lines().count();
    // The number of entry lines is a lower bound for the newest index.
    wait_for("an idle store is checkpointed", || {
        last as u64 - 1 <= applied_index(&inspect(&["meta"], &directory).text)
    });
    member.kill();
    member.restart();
}

/// The applied index of the newest checkpoint; 0 before the first.
fn applied_index(meta: &str) -> u64 {
    let indexes = meta.lines().filter_map(|line| {
        let (_, rest) = line.split_once(", applied index ")?;
        rest.split(',').next()?.parse().ok()
    });
    indexes.max().unwrap_or(0)
}

/// Inspects an intact log that starts at index `first`, and returns its requests and commit index.
fn read_log(directory: &Path, first: u64) -> (Vec<String>, u64) {
    let report = inspect(&["log"], directory);
    assert_eq!((report.status, &report.stderr[..]), (0, ""));
    let (left, commit) = requests(&report, first);
    (left.into_iter().map(str::to_owned).collect(), commit)
}

/// The index of the first line.
fn first_index(report: &Report) -> u64 {
    let Some(rest) = report.text.strip_prefix("{\"index\":") else { return 1 };
    rest[..rest.find(',').unwrap()].parse().unwrap()
}

/// The first segment must have been released after this many restarts.
const ROUNDS_MAX: usize = 20;
