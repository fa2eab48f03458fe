//! Tests that the proof of a login saves the password hash at every member, and opens nothing else.

use api::LoginProof;
use api::wire::{Password, Request};

use super::auth::{self, call_now};
use super::group::Group;
use super::repeats::{call, connect};

/// Logs in on a new connection. Returns the new proof if it is accepted, and the number of hashes.
fn log_in(
    group: &mut Group,
    slot: usize,
    (name, password): (&str, &str),
    proof: LoginProof,
) -> (Option<LoginProof>, usize) {
    let (mut client, before) = (connect(group, slot), group.member(slot).password_jobs);
    let login = Request::Authenticate { name, password: Password(password) };
    let outcome = call(group, (slot, &mut client), &login, proof.0);
    (outcome.ok().map(|_| client.proof), group.member(slot).password_jobs - before)
}

const ANN: (&str, &str) = ("ann", "pw");

fn with_proof() -> (Group, LoginProof) {
    let mut group = auth::group();
    let leader = group.leader().unwrap();
    call_now(&mut group, leader, "", "auth/enable", "{}");
    group.advance(200_000);
    let follower = group.follower();
    let (Some(proof), 1) = log_in(&mut group, follower, ANN, LoginProof::default()) else {
        panic!("it failed")
    };
    assert_ne!(proof, LoginProof::default());
    group.advance(200_000);
    (group, proof)
}

#[test]
fn a_proof_holds_at_every_member_also_after_restarts_and_an_hour() {
    let (mut group, proof) = with_proof();
    for slot in 0..3 {
        assert_eq!(log_in(&mut group, slot, ANN, proof), (Some(proof), 0));
    }
    (0..3).for_each(|slot| group.kill(slot));
    group.start_all();
    group.run_until("all serve", |group| (0..3).all(|slot| group.member(slot).is_serving));
    (0..3).for_each(|slot| group.member(slot).advance(3_600_000_000));
    group.advance(5_000_000);
    for slot in 0..3 {
        assert_eq!(log_in(&mut group, slot, ANN, proof), (Some(proof), 0));
    }
}

#[test]
fn a_proof_needs_its_user_its_password_and_the_hash_that_was_compared() {
    let (mut group, proof) = with_proof();
    assert_eq!(log_in(&mut group, 0, ("ann", "wrong"), proof), (None, 1));
    // Here, the same password has the same hash.
    assert_eq!(log_in(&mut group, 0, ("root", "pw"), proof).1, 1);
    let leader = group.leader().unwrap();
    let token = auth::login(&mut group, leader, "root");
    call_now(
        &mut group,
        leader,
        &token,
        "auth/user/changepw",
        r#"{"name":"ann","password":"new"}"#,
    );
    group.advance(200_000);
    for slot in 0..3 {
        assert_eq!(log_in(&mut group, slot, ANN, proof), (None, 1));
    }
    let (Some(new), 1) = log_in(&mut group, 0, ("ann", "new"), proof) else { panic!("it failed") };
    assert_eq!(log_in(&mut group, 1, ("ann", "new"), new), (Some(new), 0));
}
