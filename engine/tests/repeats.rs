//! Tests that a stamped write applies at most once, and that its copies get the first response.

use api::{
    AuthChange, Caller, Command, LoginKey, PutRequest, Reject, Response, Stamp, Stamper,
    WRITE_WINDOW,
};
use engine::limits::{USER_HORIZONS_MAX, WRITERS_SIZE_BYTES_MAX};

use crate::auth::with_auth_enabled;
use crate::common::naive::Naive;
use crate::common::random::Pool;
use crate::common::{COORDINATION, Random, Replica, STAMPS, genesis_with_range_tombstones};

const TRIM: Command<'static> = Command::TrimWriters { size_bytes_max: 0 };

/// Switches to stamps. The next entry gives the store its identity.
pub fn with_stamps(mut replica: Replica) -> Replica {
    replica.apply(&STAMPS);
    replica.apply(&Command::Checkpoint);
    replica
}

/// The stamp of a write that begins now.
pub fn stamp(replica: &Replica, writer: u64, sequence: u64) -> Stamp {
    Stamp { writer, epoch: replica.engine.writers_epoch(), sequence, floor: 0, is_repeat: false }
}

fn put(lease: i64, prev_kv: bool) -> Command<'static> {
    Command::Put(PutRequest { key: b"b", value: b"v", lease, prev_kv, ..PutRequest::default() })
}

fn by<'a>(replica: &Replica, name: &'a str, command: Command<'a>) -> Command<'a> {
    let caller = Caller { name, revision: replica.engine.auth().revision() };
    Command::AsUser { caller, command: Box::new(command) }
}

/// The revision of a put, or its refusal.
fn send(replica: &mut Replica, command: &Command<'_>, stamp: &Stamp) -> Result<i64, Reject> {
    match replica.apply_stamped(command, stamp).response {
        Response::Put(put) => Ok(put.revision),
        Response::Rejected { reject, .. } => Err(reject),
        other => panic!("{other:?}"),
    }
}

fn send_as(replica: &mut Replica, name: &str, stamp: &Stamp) -> Result<i64, Reject> {
    send(replica, &by(replica, name, put(0, false)), stamp)
}

/// Applies random writes of three writers and their copies, and checks each copy's response. Returns the
/// revision after each entry.
pub fn random_copies(seed: u64, steps: usize) -> (Replica, Vec<i64>) {
    random_copies_of(seed, steps, false)
}

/// Like [`random_copies`]. If it `coordinates`, it also has extended transactions and fences.
pub fn random_copies_of(seed: u64, steps: usize, coordinates: bool) -> (Replica, Vec<i64>) {
    let (mut random, mut pool, mut known) = (Random::new(seed), Pool::new(), Naive::new());
    pool.values = [0, 1, 5, 30, 30, 30, 641, 1_025].map(|size| vec![size as u8; size]).into();
    let slice_units = *random.pick(&[3, 50, 1_000]);
    let mut replica =
        with_stamps(Replica::with_genesis(&genesis_with_range_tombstones(3), slice_units));
    replica.apply(&Command::LoginKey(LoginKey([seed as u8; 16])));
    if coordinates {
        replica.apply(&COORDINATION);
    }
    let (mut revisions, mut stampers) = (vec![1; replica.log.len()], <[Stamper; 3]>::default());
    let mut open: Vec<(usize, Command<'_>, Stamp, Response)> = Vec::new();
    let (mut equal, mut trims) = (0, 0);
    for step in 0..steps {
        replica.verifies = false;
        (known.revision, known.compacted) =
            (replica.engine.revision(), replica.engine.compact_revision());
        known.leases =
            replica.engine.leases().unwrap().iter().map(|it| (it.id, it.ttl_s)).collect();
        if let Some(mark) = replica.engine.compact_pending() {
            replica.apply(&mark.step());
        } else if step % 500 == 499 {
            replica = replica.restarted(slice_units);
            let size_bytes_max = *random.pick(&[0, 1_500]);
            replica.apply(&Command::TrimWriters { size_bytes_max });
            open.clear();
            stampers.iter_mut().for_each(|stamper| stamper.restart(0));
            trims += 1;
        } else if !open.is_empty() && random.chance(50) {
            if random.chance(3) {
                replica = replica.restarted(slice_units);
            }
            let (_, command, stamp, first) = random.pick(&open);
            let outcome = replica.apply_stamped(command, &Stamp { is_repeat: true, ..*stamp });
            assert!(outcome.is_copy && replica.events.is_empty());
            assert_eq!(replica.engine.revision(), known.revision);
            let is_gone =
                matches!(outcome.response, Response::Rejected { reject: Reject::ResultGone, .. });
            assert!(
                outcome.response == *first || is_gone && 0 < known.compacted,
                "{command:?}: {first:?}, {outcome:?}"
            );
            equal += usize::from(!is_gone);
        } else {
            let draw = if coordinates { Pool::coordinated } else { Pool::command };
            let (command, client) = (draw(&pool, &mut random, &known), random.below(3) as usize);
            if matches!(
                command,
                Command::Compact { .. }
                    | Command::Alarm { .. }
                    | Command::Checkpoint
                    | Command::Fence(_)
            ) {
                known.fences.take_point(&command, &mut replica.apply(&command).response);
            } else {
                stampers[client].epoch = replica.engine.writers_epoch();
                let stamp = stampers[client].begin(|| (3 * trims + client) as u64).unwrap();
                let outcome = replica.apply_stamped(&command, &stamp);
                assert!(!outcome.is_copy);
                open.push((client, command, stamp, outcome.response));
            }
        }
        if 8 < open.len() {
            let (client, _, stamp, _) = open.swap_remove(random.below(8) as usize);
            stampers[client].end(&stamp);
        }
        revisions.push(replica.engine.revision());
    }
    assert!(steps / 5 < equal, "{equal}");
    (replica, revisions)
}

#[test]
fn a_copy_gets_the_first_response_and_every_member_has_the_same_pages() {
    for seed in 0..12 {
        let (mut replica, _) = random_copies_of(seed, 1_200, 7 <= seed);
        let mut follower = Replica { verifies: false, ..Replica::empty(7) };
        follower.engine.respond_only_to(2, 2);
        for entry in &replica.log {
            follower.apply_entry(entry, |_| {});
        }
        follower.log.clone_from(&replica.log);
        assert!(follower.pages() == replica.pages(), "seed {seed}");
        follower.engine.verify().unwrap();
    }
}

#[test]
fn a_refusal_and_a_granted_id_are_kept() {
    let mut replica = with_stamps(Replica::new(100));
    let (write, grant) = (stamp(&replica, 1, 0), stamp(&replica, 1, 1));
    assert_eq!(send(&mut replica, &put(5, false), &write), Err(Reject::LeaseNotFound));
    // Each member draws another ID.
    for id in [5, 6] {
        let granted = replica.apply_stamped(&Command::LeaseGrant { id, ttl_s: 9 }, &grant).response;
        assert_eq!(granted, Response::LeaseGrant { revision: 1, id: 5, ttl_s: 9 });
    }
    assert_eq!(send(&mut replica, &put(5, false), &write), Err(Reject::LeaseNotFound));
    assert_eq!(replica.engine.leases().unwrap().len(), 1);
}

#[test]
fn writes_apply_in_any_order_but_not_below_the_floor() {
    let mut replica = with_stamps(Replica::new(100));
    let [abandoned, slow, fast, later] = [0, 1, 2, 3].map(|sequence| stamp(&replica, 1, sequence));
    let mut send = |stamp| send(&mut replica, &put(0, false), &stamp);
    assert_eq!([fast, slow, fast, slow].map(&mut send), [Ok(2), Ok(3), Ok(2), Ok(3)]);
    assert_eq!(send(Stamp { floor: 2, ..later }), Ok(4));
    assert_eq!(
        [abandoned, slow, fast].map(send),
        [Err(Reject::WriteForgotten), Err(Reject::WriteForgotten), Ok(2)]
    );
}

#[test]
fn key_values_that_were_compacted_are_reported_as_gone() {
    let mut replica = with_stamps(Replica::new(100));
    let [plain, reading] = [0, 1].map(|sequence| stamp(&replica, 1, sequence));
    let send_both = |replica: &mut Replica| {
        [send(replica, &put(0, false), &plain), send(replica, &put(0, true), &reading)]
    };
    assert_eq!(send_both(&mut replica), [Ok(2), Ok(3)]);
    replica.compact(2);
    assert_eq!(send_both(&mut replica), [Ok(2), Ok(3)]);
    replica.compact(3);
    assert_eq!(send_both(&mut replica), [Ok(2), Err(Reject::ResultGone)]);
}

#[test]
fn a_forgotten_write_is_never_applied_again() {
    let mut replica = with_stamps(Replica::new(100));
    let old = stamp(&replica, 1, 0);
    assert_eq!(send(&mut replica, &put(0, false), &old), Ok(2));
    replica.apply(&TRIM);
    assert_eq!(
        send(&mut replica, &put(0, false), &old),
        Ok(2),
        "it was not idle for a whole period"
    );
    replica.apply(&TRIM);
    replica.apply(&TRIM);
    replica.apply(&Command::Checkpoint);
    let mut replica = replica.restarted(100);
    assert_eq!(replica.engine.writers_size_bytes(), 0);
    assert_eq!(send(&mut replica, &put(0, false), &old), Err(Reject::WriteForgotten));
    let new = stamp(&replica, 1, 1);
    assert_eq!(send(&mut replica, &put(0, false), &new), Ok(3));
    assert_eq!(send(&mut replica, &put(0, false), &old), Err(Reject::WriteForgotten));
}

#[test]
fn the_stamps_of_another_cluster_are_refused() {
    let original = with_stamps(Replica::new(100));
    let mut restored = Replica::new(100);
    restored.apply(&Command::Checkpoint);
    let mut restored = with_stamps(restored);
    let foreign = stamp(&original, 1, 0);
    assert_eq!(send(&mut restored, &put(0, false), &foreign), Err(Reject::WriteForgotten));
    let mut old = Replica::new(100);
    assert_eq!(old.engine.writers_epoch(), 0);
    assert_eq!(
        send(&mut old, &put(0, false), &Stamp { epoch: 1, ..foreign }),
        Err(Reject::WriteForgotten)
    );
}

#[test]
fn a_result_goes_only_to_its_user_and_within_the_users_permissions() {
    let mut replica = with_stamps(with_auth_enabled());
    let write = stamp(&replica, 1, 0);
    assert_eq!(send_as(&mut replica, "ann", &write), Ok(2));
    assert_eq!(send_as(&mut replica, "root", &write), Err(Reject::WriteForgotten));
    let revoke = AuthChange::RoleRevokePermission { role: "r", key: b"b", range_end: b"" };
    replica.apply(&by(&replica, "root", Command::Auth(revoke)));
    assert_eq!(send_as(&mut replica, "ann", &write), Ok(2));
    let prying = by(&replica, "ann", put(0, true));
    assert_eq!(send(&mut replica, &prying, &write), Err(Reject::ResultGone));
}

#[test]
fn a_write_that_was_forgotten_is_not_applied_again_after_authentication_is_switched() {
    let mut replica = with_stamps(with_auth_enabled());
    let write = stamp(&replica, 1, 0);
    assert_eq!(send_as(&mut replica, "ann", &write), Ok(2));
    replica.apply(&Command::TrimWriters { size_bytes_max: 1 });
    replica.apply(&by(&replica, "root", Command::Auth(AuthChange::Disable)));
    assert_eq!(send(&mut replica, &put(0, false), &write), Err(Reject::WriteForgotten));
}

#[test]
fn a_user_who_fills_the_table_displaces_only_its_own_writers() {
    let mut replica = Replica { verifies: false, ..with_stamps(with_auth_enabled()) };
    let [modest, unsent, greedy] = [0, 1, 2].map(|writer| stamp(&replica, writer, 0));
    assert_eq!(
        [send_as(&mut replica, "root", &modest), send_as(&mut replica, "ann", &greedy)],
        [Ok(2), Ok(3)]
    );
    let refused = by(&replica, "ann", put(9, false));
    for number in 0..17 * WRITE_WINDOW as u64 {
        let stamp = stamp(&replica, 3 + number / WRITE_WINDOW as u64, number % WRITE_WINDOW as u64);
        assert_eq!(send(&mut replica, &refused, &stamp), Err(Reject::LeaseNotFound));
        assert!(replica.engine.writers_size_bytes() <= WRITERS_SIZE_BYTES_MAX);
    }
    replica.apply(&Command::Checkpoint);
    let mut replica = replica.restarted(100);
    assert_eq!(send_as(&mut replica, "ann", &greedy), Err(Reject::WriteForgotten));
    assert_eq!([modest, unsent].map(|stamp| send_as(&mut replica, "root", &stamp)), [Ok(2), Ok(4)]);
}

#[test]
fn the_horizons_of_very_many_users_are_merged() {
    let mut replica = Replica { verifies: false, ..with_stamps(with_auth_enabled()) };
    let write = stamp(&replica, 0, 0);
    assert_eq!(send_as(&mut replica, "ann", &write), Ok(2));
    for writer in 1..=USER_HORIZONS_MAX as u64 {
        let stamp = stamp(&replica, writer, 0);
        assert_eq!(
            send_as(&mut replica, &writer.to_string(), &stamp),
            Err(Reject::PermissionDenied)
        );
    }
    replica.apply(&Command::TrimWriters { size_bytes_max: 1 });
    assert_eq!(send_as(&mut replica, "ann", &write), Err(Reject::WriteForgotten));
}

#[test]
fn the_first_login_key_stays() {
    let mut replica = with_stamps(Replica::new(100));
    for byte in [1, 2] {
        replica.apply(&Command::LoginKey(LoginKey([byte; 16])));
    }
    replica.apply(&Command::Checkpoint);
    assert_eq!(replica.restarted(100).engine.login_key(), Some(&LoginKey([1; 16])));
}
