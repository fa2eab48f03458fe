//! Tests the calls that create, drop and list keyspaces, and when a member publishes the resulting
//! *catalog* (the list of keyspaces) to its other cores.
//!
//! Only core 0 of each member runs. The test plays a core that has a client's connection. There are so
//! many cores that no created keyspace lands on core 0.

use std::sync::Arc;

use api::Reject;
use api::keyspace::{GroupKey, KeyspaceKind, KeyspaceOptions};
use shard::call::{
    Call, Claim, KeyspaceCall, KeyspaceResponse, Message, Origin, Outcome, Unavailable,
};
use shard::catalog::Catalog;
use shard::config::{Config, MemberOrigin};
use shard::input::{ConnectionId, CoreId, ListenerKind};
use shard::keyspace::Keyspace;
use sim::member::{DiskOp, SimMember};

use super::auth::call_now;
use super::group::Group;
use super::snapshots::puts;

const CORE: CoreId = CoreId(7);

fn configure(config: &mut Config) {
    config.cores = CORE.0 + 1;
    config.keyspaces.push(Keyspace::named("fixed", config.cluster_id));
}

fn cluster(count: usize) -> Group {
    Group::serving_with(count, configure)
}

fn create(name: &str) -> KeyspaceCall {
    KeyspaceCall::Create { name: name.to_owned(), options: KeyspaceOptions::default() }
}

fn drop_of(name: &str) -> KeyspaceCall {
    KeyspaceCall::Drop { name: name.to_owned() }
}

/// Sends a call of `user`, who is anonymous if the name is empty.
fn send(member: &mut SimMember, user: &str, call: KeyspaceCall) {
    let origin =
        Origin { core: CORE, group: GroupKey::OWN, connection: ConnectionId(1), stream: 1 };
    let claim = if user.is_empty() { Claim::Anonymous } else { Claim::Certified(user.into()) };
    let call = Call::Claimed(claim, Box::new(Call::Keyspace(call)));
    member.receive_from_core(CORE, Message::Call(origin, call));
    member.settle();
}

fn has_responded(member: &SimMember) -> bool {
    member.forwarded.iter().any(|(_, message)| matches!(message, Message::Response(_)))
}

/// Takes the response, and the last catalog that was sent before it, if there was one.
fn take_response(member: &mut SimMember) -> (Outcome, Option<Arc<Catalog>>) {
    let mut catalog = None;
    for (to, message) in std::mem::take(&mut member.forwarded) {
        match (to, message) {
            (CORE, Message::Catalog(sent)) => catalog = Some(sent),
            (CORE, Message::Response(response)) => return (response.outcome, catalog),
            _ => {}
        }
    }
    panic!("no response came");
}

fn wait(group: &mut Group, slot: usize) -> (Outcome, Option<Arc<Catalog>>) {
    group.run_until("it responds", |group| has_responded(group.member(slot)));
    take_response(group.member(slot))
}

fn call(group: &mut Group, slot: usize, user: &str, call: KeyspaceCall) -> Outcome {
    send(group.member(slot), user, call);
    wait(group, slot).0
}

fn names(outcome: Outcome) -> Vec<(String, KeyspaceKind)> {
    let Outcome::Keyspace(KeyspaceResponse::List(list)) = outcome else { panic!("{outcome:?}") };
    list.into_iter().map(|keyspace| (keyspace.name, keyspace.kind)).collect()
}

fn last_catalog(member: &SimMember) -> Option<&Catalog> {
    member.forwarded.iter().rev().find_map(|(_, message)| match message {
        Message::Catalog(catalog) => Some(&**catalog),
        _ => None,
    })
}

#[test]
fn the_response_to_a_change_follows_the_catalog_that_has_it() {
    let mut group = cluster(3);
    for slot in [group.leader().unwrap(), group.follower()] {
        send(group.member(slot), "", create("events"));
        let (outcome, catalog) = wait(&mut group, slot);
        let record = Arc::clone(catalog.unwrap().find("events").unwrap());
        assert_eq!(record.initial_members, [1, 2, 3]);
        let created = KeyspaceResponse::Created(Box::new(record.info()));
        assert!(matches!(&outcome, Outcome::Keyspace(it) if *it == created), "{outcome:?}");
        send(group.member(slot), "", drop_of("events"));
        let (outcome, catalog) = wait(&mut group, slot);
        assert!(matches!(outcome, Outcome::Keyspace(KeyspaceResponse::Done)), "{outcome:?}");
        assert!(catalog.unwrap().keyspaces.is_empty());
    }
}

#[test]
fn a_catalog_waits_for_the_disk_but_its_response_only_for_a_while() {
    let mut group = cluster(1);
    group.advance(100_000);
    let member = group.member(0);
    member.hold_disk(true);
    member.forwarded.clear();
    send(member, "", create("events"));
    while !member.log.concat().contains("created a keyspace") {
        assert!(member.sync_one());
        member.settle();
    }
    group.advance(100_000);
    assert!(!has_responded(group.member(0)));
    let (outcome, catalog) = wait(&mut group, 0);
    assert!(matches!(outcome, Outcome::Keyspace(KeyspaceResponse::Created(_))), "{outcome:?}");
    assert!(catalog.is_none());
    group.member(0).hold_disk(false);
    group.pump();
    assert!(last_catalog(group.member(0)).unwrap().find("events").is_some());
}

#[test]
fn the_list_of_a_lagging_member_has_every_acknowledged_keyspace() {
    let mut group = cluster(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    group.hold_inbound(follower, true);
    for name in ["later", "earlier"] {
        call(&mut group, leader, "", create(name));
    }
    send(group.member(follower), "", KeyspaceCall::List);
    group.advance(10_000);
    assert!(!has_responded(group.member(follower)));
    group.hold_inbound(follower, false);
    let expected = [
        ("default", KeyspaceKind::Default),
        ("earlier", KeyspaceKind::Hosted),
        ("fixed", KeyspaceKind::Fixed),
        ("later", KeyspaceKind::Hosted),
    ];
    let expected = expected.map(|(name, kind)| (name.to_owned(), kind));
    assert_eq!(names(wait(&mut group, follower).0), expected);
}

#[test]
fn the_default_and_the_fixed_keyspaces_can_be_neither_created_nor_dropped() {
    let mut group = cluster(1);
    call(&mut group, 0, "", create("events"));
    for (request, expected) in [
        (create("default"), Outcome::Refused(Reject::KeyspaceExists)),
        (create("fixed"), Outcome::Refused(Reject::KeyspaceExists)),
        (create("events"), Outcome::Refused(Reject::KeyspaceExists)),
        (create("a/1"), Outcome::Refused(Reject::KeyspaceNameInvalid)),
        (drop_of("default"), Outcome::Failed(Unavailable::DropOfDefaultKeyspace)),
        (drop_of("fixed"), Outcome::Failed(Unavailable::DropOfFixedKeyspace)),
        (drop_of("unknown"), Outcome::Refused(Reject::KeyspaceNotFound)),
    ] {
        let outcome = call(&mut group, 0, "", request.clone());
        assert_eq!(format!("{outcome:?}"), format!("{expected:?}"), "{request:?}");
    }
}

#[test]
fn with_authentication_on_only_root_manages_keyspaces_and_the_log_names_it() {
    let mut group = cluster(1);
    for (path, body) in [
        ("auth/user/add", r#"{"name":"root","password":"pw"}"#),
        ("auth/user/add", r#"{"name":"ann","password":"other"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/enable", "{}"),
    ] {
        assert!(!last_catalog(group.member(0)).unwrap().auth.is_enabled);
        assert!(call_now(&mut group, 0, "", path, body).starts_with("HTTP/1.1 200 "));
    }
    assert!(last_catalog(group.member(0)).unwrap().auth.is_enabled);
    for request in [create("events"), KeyspaceCall::List, drop_of("events")] {
        for (user, reject) in [("", Reject::UserEmpty), ("ann", Reject::PermissionDenied)] {
            let outcome = call(&mut group, 0, user, request.clone());
            assert!(matches!(outcome, Outcome::Refused(it) if it == reject), "{outcome:?}");
        }
        let outcome = call(&mut group, 0, "root", request);
        assert!(matches!(outcome, Outcome::Keyspace(_)), "{outcome:?}");
    }
    let log = &group.member(0).log;
    for message in ["created a keyspace", "dropped a keyspace"] {
        let lines: Vec<_> = log.iter().filter(|line| line.contains(message)).collect();
        let [line] = lines[..] else { panic!("{lines:?}") };
        assert!(["events", "requested-by", "root"].iter().all(|it| line.contains(it)), "{line}");
    }
    assert!(!log.concat().contains("hash of"));
}

#[test]
fn a_snapshot_and_a_restart_bring_the_catalog() {
    let mut group = cluster(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    call(&mut group, follower, "", create("dropped"));
    group.kill(follower);
    call(&mut group, leader, "", drop_of("dropped"));
    call(&mut group, leader, "", create("kept"));
    let mut client = group.connect(leader);
    puts(&mut group, leader, &mut client, 70);
    let is_current = |group: &mut Group| {
        last_catalog(group.member(follower))
            .is_some_and(|it| it.find("kept").is_some() && it.keyspaces.len() == 1)
    };
    group.start(follower);
    group.run_until("it publishes the snapshot's catalog", is_current);
    assert!(group.member(follower).disk_ops.contains(&DiskOp::PagesInstall));
    group.lose_power(follower);
    group.isolate(follower, true);
    group.start(follower);
    group.run_until("it publishes that catalog again", is_current);
}

#[test]
fn a_restart_publishes_no_older_catalog_while_it_replays_its_log() {
    let mut group = cluster(1);
    let mut client = group.connect(0);
    puts(&mut group, 0, &mut client, 30);
    call(&mut group, 0, "", create("events"));
    // The replay has to wait for pages, so it takes several steps.
    group.restart_cold(0);
    group.run_until("it publishes a catalog", |group| last_catalog(group.member(0)).is_some());
    for (_, message) in &group.member(0).forwarded {
        if let Message::Catalog(catalog) = message {
            assert!(catalog.find("events").is_some(), "{catalog:?}");
        }
    }
}

/// A new cluster whose members are started, each with these first keyspaces.
fn founded_with(lists: [&[&str]; 3]) -> Group {
    let mut group = Group::new(3);
    for (config, names) in group.configs.iter_mut().zip(lists) {
        config.cores = CORE.0 + 1;
        config.first_keyspaces = names.iter().map(|name| (*name).to_owned()).collect();
    }
    (0..3).for_each(|slot| group.start(slot));
    group
}

/// Waits until the running members serve, and returns the keyspaces besides the default one.
fn created(group: &mut Group) -> Vec<String> {
    let slots = group.slots();
    group.run_until("all serve", |group| slots.iter().all(|slot| group.member(*slot).is_serving));
    let list = names(call(group, slots[0], "", KeyspaceCall::List));
    assert!(list[1..].iter().all(|(_, kind)| *kind == KeyspaceKind::Hosted));
    list.into_iter().skip(1).map(|(name, _)| name).collect()
}

/// Lets the members exchange messages for `rounds` rounds, counted from the election of the first leader.
/// Returns that leader, unless a member serves by then.
fn interrupt_bootstrap(group: &mut Group, rounds: usize) -> Option<usize> {
    let pairs = || (0..3).flat_map(|from| (0..3).map(move |to| (from, to)));
    pairs().for_each(|(from, to)| group.hold(from, to, true));
    let exchange = |group: &mut Group| {
        (0..3).for_each(|to| group.deliver_held(to));
        group.advance(1_000);
    };
    while group.leader().is_none() {
        assert!(group.now_us < 20_000_000, "no leader is elected");
        exchange(group);
    }
    (0..rounds).for_each(|_| exchange(group));
    let leader = group.leader().filter(|_| (0..3).all(|slot| !group.member(slot).is_serving));
    leader.inspect(|leader| group.lose_power(*leader))?;
    pairs().for_each(|(from, to)| group.hold(from, to, false));
    leader
}

#[test]
fn the_first_keyspaces_are_created_once_wherever_the_bootstrap_is_interrupted() {
    for is_everywhere in [false, true] {
        let mut rounds = 0;
        loop {
            let mut group = founded_with([&["a", "b"]; 3]);
            let Some(leader) = interrupt_bootstrap(&mut group, rounds) else { break };
            if is_everywhere {
                group.slots().into_iter().for_each(|slot| group.lose_power(slot));
                (0..3).filter(|slot| *slot != leader).for_each(|slot| group.start(slot));
            }
            assert_eq!(created(&mut group), ["a", "b"], "after {rounds} rounds");
            let other = group.slots()[0];
            call(&mut group, other, "", drop_of("a"));
            group.start(leader);
            assert_eq!(created(&mut group), ["b"], "after {rounds} rounds");
            (0..3).for_each(|slot| group.lose_power(slot));
            group.start_all();
            assert_eq!(created(&mut group), ["b"], "after {rounds} rounds");
            rounds += 1;
        }
        assert!(12 <= rounds, "six entries take two rounds each, not {rounds} in all");
    }
}

#[test]
fn the_first_leader_decides_on_the_first_keyspaces_and_a_later_start_adds_none() {
    let mut lists: [&[&str]; 3] = [&["a", "b"], &["c"], &[]];
    for _ in 0..3 {
        let mut group = founded_with(lists);
        let first = created(&mut group);
        assert_eq!(first, lists[group.leader().unwrap()]);
        for slot in 0..3 {
            group.kill(slot);
            group.configs[slot].first_keyspaces = vec!["late".to_owned()];
        }
        group.start_all();
        assert_eq!(created(&mut group), first);
        lists.rotate_left(1);
    }
}

#[test]
fn a_standby_begins_without_keyspaces() {
    let mut group = Group::new(1);
    group.configs[0].first_keyspaces = vec!["a".to_owned()];
    group.configs[0].raft.has_source = true;
    group.configs[0].cores = CORE.0 + 1;
    group.start_all();
    assert_eq!(last_catalog(group.member(0)).unwrap().keyspaces, []);
}

#[test]
fn a_member_that_joined_reports_a_fixed_keyspace_only_once_that_is_known_to_exist() {
    let mut group = cluster(3);
    let reported = |group: &mut Group| {
        let response = group.http_get(0, ListenerKind::Peer, "/members");
        let value = response.lines().find_map(|it| it.strip_prefix("X-Corestone-Fixed-Keyspaces:"));
        value.unwrap().trim().to_owned()
    };
    assert_eq!(reported(&mut group), "fixed");
    group.kill(0);
    group.configs[0].origin = MemberOrigin::Joined { members: Vec::new() };
    group.start(0);
    group.run_until("it serves", |group| group.member(0).is_serving);
    assert_eq!(reported(&mut group), "*");
    for (holders, expected) in [(vec![], ""), (vec![2], "fixed")] {
        group.member(0).receive_from_core(CoreId(1), Message::KeyspaceMembers(CoreId(1), holders));
        assert_eq!(reported(&mut group), expected);
    }
}
