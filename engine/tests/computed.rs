//! Directed tests of adds, appends and puts with a TTL. `model.rs` compares random ones with the naive store.

use api::keyspace::SHARDS_MAX;
use api::*;

use crate::auth::with_auth_enabled;
use crate::common::{COORDINATION, Replica, buffer};
use crate::repeats::stamp;

pub fn upgraded(mut replica: Replica) -> Replica {
    replica.apply(&COORDINATION);
    replica.apply(&Command::Checkpoint);
    replica
}

fn put<'a>(key: &'a str, value: &'a str, lease: i64) -> PutRequest<'a> {
    PutRequest { key: key.as_bytes(), value: value.as_bytes(), lease, ..PutRequest::default() }
}

pub fn all_of<'a>(ops: impl IntoIterator<Item = ExtendedOp<'a>>, first_lease: i64) -> Command<'a> {
    let mut extended = ExtendedTxn::default();
    ops.into_iter().for_each(|op| extended.push(true, op));
    extended.first_lease = first_lease;
    Command::Extended(Box::new(extended))
}

fn results(response: Response) -> Result<Vec<Computed>, Reject> {
    match response {
        Response::Extended(extended) => Ok(extended.computed),
        Response::Rejected { reject, .. } => Err(reject),
        other => panic!("{other:?}"),
    }
}

fn run(replica: &mut Replica, command: &Command<'_>) -> Result<Vec<Computed>, Reject> {
    results(replica.apply(command).response)
}

/// A key's value and lease.
fn get(replica: &Replica, key: &str) -> Option<(String, i64)> {
    let kv = replica.engine.get(key.as_bytes(), 0, buffer()).unwrap().unwrap()?;
    Some((String::from_utf8(kv.value.to_vec()).unwrap(), kv.lease))
}

#[test]
fn a_sum_keeps_its_lease_and_a_refused_one_changes_nothing() {
    let all = || i64::MIN..=i64::MAX;
    for (text, delta, bounds, expected) in [
        ("4", 1, 0..=5, Ok(5)),
        ("5", 1, 0..=5, Err(Reject::OutOfBounds)),
        ("1", -1, 0..=5, Ok(0)),
        ("0", -1, 0..=5, Err(Reject::OutOfBounds)),
        ("9", -1, 0..=5, Err(Reject::OutOfBounds)),
        ("-007", 0, all(), Ok(-7)),
        ("-1", i64::MIN + 1, all(), Ok(i64::MIN)),
        ("-1", i64::MIN, all(), Err(Reject::SumOverflows)),
        ("9223372036854775807", 1, all(), Err(Reject::SumOverflows)),
        ("9223372036854775808", -1, all(), Err(Reject::NotANumber)),
        ("", 1, all(), Err(Reject::NotANumber)),
        (&"0".repeat(9_000), 1, all(), Err(Reject::NotANumber)),
    ] {
        let mut replica = upgraded(Replica::new(1));
        replica.apply(&Command::LeaseGrant { id: 7, ttl_s: 60 });
        replica.apply(&Command::Put(put("n", text, 7)));
        let ops = [
            RequestOp::Put(put("p", "v", 0)).into(),
            ExtendedOp::put_with_ttl("t", "v", 5),
            ExtendedOp::append("q/", "v", 0),
            ExtendedOp::add_within("n", delta, bounds),
        ];
        let sum = run(&mut replica, &all_of(ops, 8)).map(|mut all| all.remove(2));
        assert_eq!(sum, expected.map(Computed::Sum), "{text} + {delta}");
        let value = expected.map_or(text.to_owned(), |sum| sum.to_string());
        assert_eq!(get(&replica, "n"), Some((value, 7)));
        let engine = &replica.engine;
        let counts = (engine.revision(), engine.keys_count(), engine.leases().unwrap().len());
        assert_eq!(counts, if expected.is_ok() { (3, 4, 2) } else { (2, 1, 1) });
    }
}

#[test]
fn an_append_overwrites_no_key() {
    let key = |revision: i64, index: u32| format!("q/{revision:019}-{index:05}");
    let append = || ExtendedOp::append("q/", "item", 0);
    let mut replica = upgraded(Replica::new(1));
    for index in [0, 2] {
        replica.apply(&Command::Put(put(&key(4, index), "earlier", 0)));
    }
    let chosen = [key(4, 1), key(4, 3)].map(|key| Computed::Key(key.into()));
    assert_eq!(run(&mut replica, &all_of([append(), append()], 0)), Ok(chosen.into()));
    assert_eq!(get(&replica, &key(4, 2)), Some(("earlier".to_owned(), 0)));
    let mut beside_put = |key: String| {
        run(&mut replica, &all_of([append(), RequestOp::Put(put(&key, "later", 0)).into()], 0))
    };
    assert_eq!(beside_put(key(5, 0)), Ok(vec![Computed::Key(key(5, 1).into())]));
    assert_eq!(beside_put(key(6, 99_999)), Err(Reject::SuffixesTaken));
    assert_eq!(replica.engine.keys_count(), 6);
}

#[test]
fn a_grant_passes_taken_ids_and_keeps_their_mark_and_shard() {
    let (step, first) = (i64::from(SHARDS_MAX), (0x10_ca11 << 40) + 3);
    let last = first + (1 << 40) - step;
    let mut replica = upgraded(Replica::new(1));
    for id in [last, first + step] {
        replica.apply(&Command::LeaseGrant { id, ttl_s: 60 });
    }
    let ops = ["a", "b"].map(|key| ExtendedOp::put_with_ttl(key, "v", 5));
    let granted = [first, first + 2 * step].map(|id| Computed::Lease { id, ttl_s: 5 });
    assert_eq!(run(&mut replica, &all_of(ops, last)), Ok(granted.into()));
    replica.apply(&Command::LeaseRevoke { id: first, cause: RevokeCause::Expired });
    assert_eq!(get(&replica, "a"), None);
    assert_eq!(get(&replica, "b"), Some(("v".to_owned(), first + 2 * step)));
}

#[test]
fn a_copy_gets_its_sum_key_and_lease_even_after_a_compaction() {
    let mut replica = upgraded(Replica::new(100));
    let [write, refused] = [0, 1].map(|sequence| stamp(&replica, 1, sequence));
    let ops = || {
        let grant = ExtendedOp::put_with_ttl("t", "v", 5);
        [ExtendedOp::add("n", -4), ExtendedOp::append("q/", "v", 0), grant]
    };
    let first = replica.apply_stamped(&all_of(ops(), 8), &write).response;
    assert_eq!(results(first.clone()).map(|all| all.len()), Ok(3));
    let bounded = all_of([ExtendedOp::add_within("n", 1, 0..=9)], 0);
    let refusal = replica.apply_stamped(&bounded, &refused).response;
    assert_eq!(results(refusal.clone()), Err(Reject::OutOfBounds));
    replica.apply(&Command::Put(put("n", "1", 0)));
    replica.compact(3);
    replica.apply(&Command::Checkpoint);
    let mut replica = replica.restarted(100);
    // Each member draws another ID.
    assert_eq!(replica.apply_stamped(&all_of(ops(), 9), &write).response, first);
    assert_eq!(replica.apply_stamped(&bounded, &refused).response, refusal);
    assert_eq!((replica.engine.revision(), replica.engine.leases().unwrap().len()), (3, 1));
}

/// Applies a command as `name`, and returns whether it was permitted.
pub fn is_permitted(replica: &mut Replica, name: &str, command: Command<'_>) -> bool {
    let caller = Caller { name, revision: replica.engine.auth().revision() };
    let response = replica.apply(&Command::AsUser { caller, command: Box::new(command) }).response;
    !matches!(response, Response::Rejected { reject: Reject::PermissionDenied, .. })
}

/// As [`with_auth_enabled`]. `ann` may also read `r`, and write `w/` and the keys that follow it up to `w/5`.
pub fn with_permissions() -> Replica {
    let mut replica = upgraded(with_auth_enabled());
    for (access, key, range_end) in [(Access::Read, "r", ""), (Access::Write, "w/", "w/5")] {
        let (key, range_end) = (key.as_bytes(), range_end.as_bytes());
        let grant = AuthChange::RoleGrantPermission { role: "r", access, key, range_end };
        assert!(is_permitted(&mut replica, "root", Command::Auth(grant)));
    }
    replica
}

#[test]
fn an_add_reads_its_key_and_an_append_writes_its_whole_prefix() {
    let mut replica = with_permissions();
    for command in [Command::LeaseGrant { id: 7, ttl_s: 60 }, Command::Put(put("x", "", 7))] {
        assert!(is_permitted(&mut replica, "root", command));
    }
    for (op, expected) in [
        (ExtendedOp::add("b", 1), true),
        (ExtendedOp::add("a", 1), false),
        (ExtendedOp::add("r", 1), false),
        (ExtendedOp::append("a/", "v", 0), true),
        (ExtendedOp::append("b", "v", 0), true),
        (ExtendedOp::append("w/", "v", 0), false),
        (ExtendedOp::append("a/", "v", 7), false),
        (ExtendedOp::put_with_ttl("a", "v", 5), true),
        (ExtendedOp::put_with_ttl("r", "v", 5), false),
    ] {
        // The branch that does not run counts too.
        for succeeded in [true, false] {
            let (mut extended, before) = (ExtendedTxn::default(), replica.engine.revision());
            extended.push(succeeded, op.clone());
            extended.first_lease = 8 * extended.grants_max() as i64;
            let command = Command::Extended(Box::new(extended));
            assert_eq!(is_permitted(&mut replica, "ann", command), expected, "{op:?}");
            assert_eq!(replica.engine.revision(), before + i64::from(expected && succeeded));
        }
    }
}
