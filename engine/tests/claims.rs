//! Directed tests of claims, and of the leases that puts leave behind. `model.rs` compares random claims with
//! the naive store.

use api::claim::{JOBS_MAX, PASSED_MAX};
use api::*;
use engine::limits::DISPLACED_LEASES_MAX;

use crate::common::Replica;
use crate::computed::{all_of, is_permitted, upgraded, with_permissions};
use crate::repeats::stamp;

const CLAIM: ClaimRequest<'static> =
    ClaimRequest { prefix: b"q/", marks: b"m/", limit: 1, lease: 7, value: b"me", start: b"" };

fn put<'a>(key: &'a (impl AsRef<[u8]> + ?Sized), value: &'a [u8], lease: i64) -> PutRequest<'a> {
    PutRequest { key: key.as_ref(), value, lease, ..PutRequest::default() }
}

fn delete(key: &str) -> DeleteRangeRequest<'_> {
    DeleteRangeRequest { key: key.as_bytes(), ..DeleteRangeRequest::default() }
}

fn with_jobs(names: impl IntoIterator<Item = String>, value: &[u8]) -> Replica {
    let mut replica = upgraded(Replica { verifies: false, ..Replica::new(20) });
    for id in [7, 8] {
        replica.apply(&Command::LeaseGrant { id, ttl_s: 60 });
    }
    for name in names {
        replica.apply(&Command::Put(put(&format!("q/{name}"), value, 0)));
    }
    replica
}

fn numbers(count: u32) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("{number:04}"))
}

/// The names of the jobs of a transaction's last operation, and where to continue.
fn taken(response: Response) -> (Vec<String>, Vec<u8>) {
    let Response::Extended(mut response) = response else { panic!("{response:?}") };
    let (Some(ResponseOp::Range(jobs)), Some(Computed::Key(next))) =
        (response.txn.responses.pop(), response.computed.pop())
    else {
        panic!("{response:?}")
    };
    assert_eq!((jobs.more, jobs.count), (!next.is_empty(), jobs.kvs.len() as i64));
    (jobs.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key[2..]).into()).collect(), next)
}

fn claim(replica: &mut Replica, request: ClaimRequest<'_>) -> (Vec<String>, Vec<u8>) {
    taken(replica.apply(&all_of([ExtendedOp::claim(request)], 0)).response)
}

#[test]
fn a_job_returns_when_its_mark_or_its_lease_ends_and_an_empty_claim_makes_no_revision() {
    let replica = &mut with_jobs(numbers(3), b"job");
    assert_eq!(claim(replica, ClaimRequest { limit: 2, ..CLAIM }).0, ["0000", "0001"]);
    let other = ClaimRequest { limit: 9, lease: 8, ..CLAIM };
    assert_eq!(claim(replica, other), (vec!["0002".into()], vec![]));
    let revision = replica.engine.revision();
    assert_eq!((claim(replica, other), replica.engine.revision()), (Default::default(), revision));
    replica.apply(&Command::DeleteRange(delete("m/0001")));
    assert_eq!(claim(replica, other).0, ["0001"]);
    replica.apply(&Command::LeaseRevoke { id: 7, cause: RevokeCause::Expired });
    let response = replica.apply(&all_of([ExtendedOp::claim(CLAIM)], 0)).response;
    assert!(matches!(response, Response::Rejected { reject: Reject::LeaseNotFound, .. }));
    assert_eq!(claim(replica, other).0, ["0000"]);
}

#[test]
fn a_claim_passes_over_what_its_transaction_changes() {
    let replica = &mut with_jobs(numbers(4), b"job");
    claim(replica, CLAIM);
    let ops = [
        RequestOp::DeleteRange(delete("m/0000")).into(),
        RequestOp::DeleteRange(delete("q/0001")).into(),
        RequestOp::Put(put("m/0002", b"", 0)).into(),
        ExtendedOp::append("q/", "later", 0),
        ExtendedOp::claim(ClaimRequest { limit: 9, ..CLAIM }),
    ];
    assert_eq!(taken(replica.apply(&all_of(ops, 0)).response).0, ["0003"]);
}

#[test]
fn constants_bound_the_search_and_the_response() {
    let (replica, all) =
        (&mut with_jobs(numbers(PASSED_MAX + 1), b""), ClaimRequest { limit: 999, ..CLAIM });
    let mut start = Vec::new();
    for _ in 0..PASSED_MAX / JOBS_MAX {
        let (jobs, next) = claim(replica, ClaimRequest { start: &start, ..all });
        assert_eq!(jobs.len(), JOBS_MAX as usize);
        start = next;
    }
    assert_eq!(claim(replica, all), (vec![], start.clone()));
    assert_eq!(
        claim(replica, ClaimRequest { start: &start, ..all }),
        (vec!["4096".into()], vec![])
    );

    assert_eq!(claim(&mut with_jobs(numbers(5), &[7; 400_000]), all).0.len(), 3);
    let long = numbers(5).map(|it| it.repeat(1_500));
    assert_eq!(claim(&mut with_jobs(long, b""), all).0.len(), 3);
}

#[test]
fn a_repeated_claim_gets_its_jobs_unless_they_are_gone() {
    let replica = &mut with_jobs(["a".into(), "b".repeat(20_000)], b"job");
    let (command, first) = (all_of([ExtendedOp::claim(CLAIM)], 0), stamp(replica, 1, 0));
    let is_gone =
        |it: Response| matches!(it, Response::Rejected { reject: Reject::ResultGone, .. });
    let response = replica.apply_stamped(&command, &first).response;
    replica.compact(replica.engine.revision());
    replica.apply(&Command::DeleteRange(delete("q/a")));
    replica.apply(&Command::Checkpoint);
    let replica = &mut replica.restarted(20);
    assert_eq!(replica.apply_stamped(&command, &first).response, response);
    replica.compact(replica.engine.revision());
    assert!(is_gone(replica.apply_stamped(&command, &first).response));

    let second = stamp(replica, 1, 1);
    assert_eq!(taken(replica.apply_stamped(&command, &second).response).0.len(), 1);
    assert!(is_gone(replica.apply_stamped(&command, &second).response), "its key is too long");
}

#[test]
fn a_claim_reads_its_jobs_and_reads_and_writes_its_marks() {
    let mut replica = with_permissions();
    assert!(is_permitted(&mut replica, "root", Command::LeaseGrant { id: 7, ttl_s: 60 }));
    for (access, key, range_end) in [
        (Access::Read, "q/", "q0"),
        (Access::Read, "n/", "n0"),
        (Access::Write, "o/", "o0"),
        (Access::ReadWrite, "m/", "m0"),
    ] {
        let (key, range_end) = (key.as_bytes(), range_end.as_bytes());
        let grant = AuthChange::RoleGrantPermission { role: "r", access, key, range_end };
        assert!(is_permitted(&mut replica, "root", Command::Auth(grant)));
    }
    for (prefix, marks, expected) in [
        ("q/", "m/", true),
        ("o/", "m/", false),
        ("q", "m/", false),
        ("q/", "n/", false),
        ("q/", "o/", false),
    ] {
        let request = ClaimRequest { prefix: prefix.as_bytes(), marks: marks.as_bytes(), ..CLAIM };
        let command = all_of([ExtendedOp::claim(request)], 0);
        assert_eq!(is_permitted(&mut replica, "ann", command), expected, "{prefix} {marks}");
    }
}

/// Returns the leases that the put has ended.
fn put_with_ttl(replica: &mut Replica, key: &str, id: i64) -> Vec<i64> {
    let outcome = replica.apply(&all_of([ExtendedOp::put_with_ttl(key, "", 600)], id));
    outcome.coordinated.map_or(Vec::new(), |it| it.ended_leases)
}

/// Each of the leases 1 to 6 is left without its first key. Only 5 and 6 are unused, and only 5 is displaced.
fn with_every_kind_of_lease() -> Replica {
    let mut replica = Replica { verifies: false, ..Replica::new(20) };
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V12));
    put_with_ttl(&mut replica, "1", 1);
    let mut replica = upgraded(replica);
    replica.apply(&Command::LeaseGrant { id: 2, ttl_s: 600 });
    replica.apply(&Command::Put(put("2", b"", 2)));
    for id in 3..=6 {
        put_with_ttl(&mut replica, &id.to_string(), id);
    }
    for id in 1..=5 {
        put_with_ttl(&mut replica, &id.to_string(), 10 + id);
    }
    replica.apply(&Command::LeaseRenew { ids: vec![3] });
    replica.apply(&Command::Put(put("again", b"", 4)));
    replica.apply(&Command::DeleteRange(delete("6")));
    replica
}

#[test]
fn only_unused_leases_that_were_displaced_go_beyond_their_number_oldest_first() {
    let (mut replica, mut ended) = (with_every_kind_of_lease(), Vec::new());
    for id in 100..103 + i64::from(DISPLACED_LEASES_MAX) {
        ended.extend(put_with_ttl(&mut replica, "heartbeat", id));
        if id == 500 {
            replica.apply(&Command::Checkpoint);
            replica = Replica { verifies: false, ..replica.restarted(3) };
        }
    }
    assert_eq!(ended, [5, 100, 101]);
    assert_eq!(replica.engine.leases().unwrap().len(), 11 + usize::from(DISPLACED_LEASES_MAX));
    replica.engine.verify().unwrap();
}

#[test]
fn a_trim_ends_only_the_leases_that_are_unused_when_it_applies() {
    let (mut replica, mut from, mut found) = (with_every_kind_of_lease(), 0, Vec::new());
    replica.engine.find_unused_leases(&mut from, &mut found).unwrap();
    assert_eq!((from, found), (0, vec![5, 6]));
    replica.apply(&Command::LeaseRenew { ids: vec![5] });
    let outcome = replica.apply(&Command::TrimLeases { ids: (0..20).chain([6]).collect() });
    assert_eq!(outcome.coordinated.unwrap().ended_leases, [6]);
}
