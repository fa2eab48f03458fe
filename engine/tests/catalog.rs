//! Tests the catalog, the default keyspace's list of the keyspaces that were created at run time: the
//! entries that create and drop them, their limits and permissions, and their stored records.

use api::keyspace::{GROUPS_MAX, KeyspaceOptions, KeyspaceRecord, Retention, SHARDS_MAX};
use api::policy::{Configuration, PolicyChange, RecordChange, Root};
use api::protection::{Inheritance, Protection, Rule};
use api::{
    AlarmAction, AlarmType, AuthChange, BootstrapMember, Caller, ClusterVersion, Command, Reject,
    Response,
};
use engine::page::meta::choose_meta;

use crate::common::Replica;

/// A store at cluster version 1 with the voters 3 and 5 and the learner 4.
fn old_cluster() -> Replica {
    let mut replica = Replica::new(100);
    let member = |member_id, url| BootstrapMember { member_id, name: "m", peer_urls: vec![url] };
    let initial_members = vec![member(5, "a"), member(3, "b")];
    replica.apply(&Command::MembersBootstrap { initial_members });
    replica.apply(&Command::MemberAdd { member_id: 4, peer_urls: vec!["c"], is_learner: true });
    replica
}

fn cluster() -> Replica {
    let mut replica = old_cluster();
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V3));
    replica
}

fn create(name: &str, shards: u16) -> Command<'_> {
    Command::KeyspaceCreate { name, options: KeyspaceOptions { shards, ..Default::default() } }
}

/// Applies a change of the catalog, and checks that a refused one has no effect.
fn run(replica: &mut Replica, command: &Command<'_>) -> Result<(), Reject> {
    let before = records(replica);
    let outcome = replica.apply(command);
    assert_eq!(outcome.catalog_changed, records(replica) != before);
    match outcome.response {
        Response::Rejected { reject, .. } if !outcome.catalog_changed => Err(reject),
        Response::Done { .. } if outcome.catalog_changed => Ok(()),
        other => panic!("{other:?}"),
    }
}

fn records(replica: &Replica) -> Vec<KeyspaceRecord> {
    replica.engine.keyspaces().map(|record| (**record).clone()).collect()
}

fn first_slot(replica: &Replica, name: &str) -> u16 {
    replica.engine.keyspace(name).unwrap().first_slot
}

fn enable_auth(replica: &mut Replica) {
    for change in [
        AuthChange::UserAdd { name: "root", password_hash: "of root" },
        AuthChange::UserAdd { name: "ann", password_hash: "of ann" },
        AuthChange::UserAdd { name: "admin", password_hash: "of admin" },
        AuthChange::UserGrantRole { name: "root", role: "root" },
        AuthChange::UserGrantRole { name: "admin", role: "root" },
    ] {
        let is_of_root = matches!(change, AuthChange::UserAdd { name: "root", .. });
        assert_eq!(replica.apply(&Command::Auth(change)).catalog_changed, is_of_root);
    }
    run(replica, &create("before-auth", 1)).unwrap();
    assert!(replica.apply(&Command::Auth(AuthChange::Enable)).catalog_changed);
}

fn as_user<'a>(name: &'a str, command: Command<'a>) -> Command<'a> {
    Command::AsUser { caller: Caller { name, revision: u64::MAX }, command: Box::new(command) }
}

#[test]
fn an_upgrade_from_version_1_enables_keyspaces_and_all_of_version_2() {
    let mut replica = old_cluster();
    assert!(!replica.apply(&create("early", 1)).catalog_changed);
    replica.apply(&Command::LeaseGrant { id: 1, ttl_s: 60 });
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V3));
    replica.apply(&Command::LeaseTick { elapsed_ms: 700 });
    let (retention, name) = (Retention::Revisions(9), "events");
    let options = KeyspaceOptions { shards: 2, quota_bytes: -1, retention, is_restored: true };
    run(&mut replica, &Command::KeyspaceCreate { name, options }).unwrap();
    let expected = KeyspaceRecord {
        name: name.to_owned(),
        options,
        created_index: replica.engine.applied_index(),
        first_slot: 1,
        initial_members: vec![3, 5],
        root_password_hash: None,
    };
    replica.apply(&Command::Checkpoint);
    let restarted = replica.restarted(100);
    assert_eq!(records(&restarted), [expected]);
    assert_eq!(restarted.engine.lease_ages().unwrap()[0].1, Some(700));
}

#[test]
fn names_and_options_are_checked() {
    let mut replica = cluster();
    run(&mut replica, &create("events", SHARDS_MAX)).unwrap();
    let retaining = |retention| Command::KeyspaceCreate {
        name: "new",
        options: KeyspaceOptions { retention, ..Default::default() },
    };
    let long = "n".repeat(3 << 20);
    for (command, reject) in [
        (create("events", 1), Reject::KeyspaceExists),
        (create("default", 1), Reject::KeyspaceNameInvalid),
        (create("", 1), Reject::KeyspaceNameInvalid),
        (create(&long, 1), Reject::KeyspaceNameInvalid),
        (create("new", 0), Reject::ShardCountInvalid),
        (create("new", SHARDS_MAX + 1), Reject::ShardCountInvalid),
        (create("new", u16::MAX), Reject::ShardCountInvalid),
        (retaining(Retention::Seconds(0)), Reject::RetentionInvalid),
        (retaining(Retention::Revisions(0)), Reject::RetentionInvalid),
        (Command::KeyspaceDrop { name: "new" }, Reject::KeyspaceNotFound),
        (Command::KeyspaceDrop { name: &long }, Reject::KeyspaceNotFound),
    ] {
        assert_eq!(run(&mut replica, &command), Err(reject));
    }
}

#[test]
fn a_keyspace_takes_the_lowest_free_run_of_slots_and_new_group_ids() {
    let mut replica = cluster();
    for (name, shards) in [("a", 2), ("b", 3), ("c", 1)] {
        run(&mut replica, &create(name, shards)).unwrap();
    }
    let dropped = replica.engine.keyspace("b").unwrap().group(0);
    run(&mut replica, &Command::KeyspaceDrop { name: "b" }).unwrap();
    for (name, shards, slot) in [("d", 4, 7), ("b", 2, 3), ("e", 1, 5), ("f", 1, 11)] {
        run(&mut replica, &create(name, shards)).unwrap();
        assert_eq!(first_slot(&replica, name), slot, "{name}");
    }
    assert_ne!(replica.engine.keyspace("b").unwrap().group(0), dropped);
    let names: Vec<_> = records(&replica).into_iter().map(|record| record.name).collect();
    assert_eq!(names, ["a", "b", "c", "d", "e", "f"]);
}

#[test]
fn the_number_of_groups_is_bounded() {
    let mut replica = cluster();
    let names: Vec<_> = (0..GROUPS_MAX / 128).map(|number| format!("k{number}")).collect();
    names.iter().for_each(|name| run(&mut replica, &create(name, 128)).unwrap());
    assert_eq!(run(&mut replica, &create("more", 1)), Err(Reject::TooManyGroups));
    for name in [&names[3], &names[15]] {
        run(&mut replica, &Command::KeyspaceDrop { name }).unwrap();
    }
    assert_eq!(run(&mut replica, &create("more", 129)), Err(Reject::NoAdjacentSlots));
    run(&mut replica, &create("one", 1)).unwrap();
    run(&mut replica, &create("more", 128)).unwrap();
    assert_eq!(replica.engine.keyspace("more").unwrap().group(127).slot(), GROUPS_MAX);
}

#[test]
fn only_the_root_role_changes_the_catalog_and_the_root_user_seeds_a_new_keyspace() {
    let mut replica = cluster();
    enable_auth(&mut replica);
    for command in [create("events", 1), Command::KeyspaceDrop { name: "before-auth" }] {
        assert_eq!(run(&mut replica, &command), Err(Reject::UserEmpty));
        assert_eq!(run(&mut replica, &as_user("ann", command)), Err(Reject::PermissionDenied));
    }
    run(&mut replica, &as_user("admin", create("events", 1))).unwrap();
    replica.apply(&Command::Checkpoint);
    let records = records(&replica.restarted(100));
    let hashes: Vec<_> = records.iter().map(|it| it.root_password_hash.as_deref()).collect();
    assert_eq!(hashes, [None, Some("of root")]);
    run(&mut replica, &as_user("root", Command::KeyspaceDrop { name: "events" })).unwrap();
}

#[test]
fn a_root_user_without_a_password_is_recorded_too() {
    let mut replica = cluster();
    for change in [
        AuthChange::UserAdd { name: "root", password_hash: "" },
        AuthChange::UserGrantRole { name: "root", role: "root" },
        AuthChange::Enable,
    ] {
        replica.apply(&Command::Auth(change));
    }
    run(&mut replica, &as_user("root", create("events", 1))).unwrap();
    replica.apply(&Command::Checkpoint);
    assert_eq!(records(&replica.restarted(100))[0].root_password_hash.as_deref(), Some(""));
}

#[test]
fn nospace_forbids_creating_and_corrupt_forbids_dropping_too() {
    let mut replica = cluster();
    let raise = |alarm| Command::Alarm { action: AlarmAction::Activate, member_id: 3, alarm };
    ["a", "b"].iter().for_each(|name| run(&mut replica, &create(name, 1)).unwrap());
    replica.apply(&raise(AlarmType::NoSpace));
    assert_eq!(run(&mut replica, &create("c", 1)), Err(Reject::NoSpace));
    run(&mut replica, &Command::KeyspaceDrop { name: "a" }).unwrap();
    replica.apply(&raise(AlarmType::Corrupt));
    assert_eq!(run(&mut replica, &create("c", 1)), Err(Reject::Corrupt));
    assert_eq!(run(&mut replica, &Command::KeyspaceDrop { name: "b" }), Err(Reject::Corrupt));
}

#[test]
fn a_rewind_returns_to_the_catalog_of_the_checkpoint() {
    let mut replica = cluster();
    let names: Vec<_> = (0..200).map(|number| format!("keyspace-{number}")).collect();
    names.iter().for_each(|name| drop(replica.apply(&create(name, 1))));
    replica.apply(&Command::Checkpoint);
    let before = records(&replica);
    assert_eq!(before.len(), names.len());
    run(&mut replica, &Command::KeyspaceDrop { name: &names[7] }).unwrap();
    run(&mut replica, &create("later", 1)).unwrap();
    assert_eq!(records(&replica.restarted(3)), records(&replica));
    let [slot_0, slot_1] = replica.engine.store().heap().meta_slots();
    replica.engine.rewind(&choose_meta(&slot_0, &slot_1).unwrap().unwrap()).unwrap();
    assert_eq!(records(&replica), before);
}

#[test]
fn a_policy_is_bounded_and_lasts_as_long_as_its_keyspace() {
    let mut replica = cluster();
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V7));
    let mut limit = |user: &str, record| {
        let policy =
            PolicyChange { user: user.to_owned(), limits: [Some(5); 7], ..Default::default() };
        let configuration = Box::new(Configuration { name: "a".to_owned(), record, policy });
        match replica.apply(&Command::KeyspaceConfigure(configuration)).response {
            Response::Rejected { reject, .. } => Some(reject),
            _ => None,
        }
    };
    let update = || RecordChange::Update(Default::default());
    assert_eq!(limit("", update()), Some(Reject::KeyspaceNotFound));
    assert_eq!(limit("*", RecordChange::Create(Default::default(), None)), None);
    assert_eq!(
        (0..99).find_map(|user| limit(&user.to_string(), update())),
        Some(Reject::PolicyTooLarge)
    );
    assert_eq!(limit("", update()), None);
    replica.apply(&Command::Checkpoint);
    assert_eq!(replica.restarted(100).engine.policies(), replica.engine.policies());
    run(&mut replica, &Command::KeyspaceDrop { name: "a" }).unwrap();
    replica.apply(&Command::Checkpoint);
    assert!(replica.restarted(100).engine.policies().is_empty());
}

#[test]
fn a_reset_gives_a_password_even_to_a_root_without_one_and_may_be_repeated() {
    let mut replica = cluster();
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V7));
    replica.apply(&Command::Auth(AuthChange::UserAdd { name: "root", password_hash: "" }));
    let root = Root { password_hash: "new".to_owned(), common_name: "app".to_owned() };
    let [first, second] = [(); 2].map(|()| {
        replica.apply(&Command::RootReset(Box::new(root.clone())));
        replica.engine.auth().revision()
    });
    let auth = replica.engine.auth();
    assert!(first == second && auth.is_enabled() && auth.users()["app"].roles.contains("root"));
    assert_eq!(auth.users()["root"].password_hash, "new");
}

#[test]
fn version_15_alone_protects_no_keyspace_and_a_mark_is_for_one_creation() {
    let mut replica = cluster();
    ["kept", "renewed"].into_iter().for_each(|name| run(&mut replica, &create(name, 1)).unwrap());
    let open = Vec::from_iter(records(&replica).into_iter().map(|it| (it.name, it.created_index)));
    let begin = Command::Protection(Protection::Begin { open }.into());
    replica.apply(&begin);
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V15));
    let member = BootstrapMember { member_id: 5, name: "m", peer_urls: vec!["a"] };
    replica.apply(&Command::MembersBootstrap { initial_members: vec![member] });
    assert!(!replica.engine.is_followed());
    run(&mut replica, &Command::KeyspaceDrop { name: "renewed" }).unwrap();
    run(&mut replica, &create("renewed", 1)).unwrap();
    replica.apply(&begin);
    replica.apply(&Command::Checkpoint);
    let engine = replica.restarted(100).engine;
    assert!(
        engine.is_followed() && engine.policies()["kept"].is_open && engine.policies().len() == 1
    );
}

#[test]
fn a_new_keyspace_does_not_get_the_mark_of_a_name_from_the_flags() {
    let mut replica = cluster();
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V14));
    let open = vec![("stray".to_owned(), 0)];
    replica.apply(&Command::Protection(Protection::Begin { open }.into()));
    assert_eq!(replica.engine.cluster_version(), ClusterVersion::V15);
    assert!(replica.engine.policies()["stray"].is_open);
    replica.apply(&create("stray", 1));
    replica.apply(&Command::Checkpoint);
    let engine = replica.restarted(100).engine;
    assert!(engine.keyspace("stray").is_some() && !engine.policies()["stray"].is_open);
}

#[test]
fn a_group_follows_the_cluster_in_order() {
    let mut replica = cluster();
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V15));
    let follow = |replica: &mut Replica, as_of, rule, root_revision| {
        let inheritance = Inheritance { as_of, rule, root_revision };
        replica.apply(&Command::Protection(
            Protection::Inherit { inheritance, copied_since: 0 }.into(),
        ));
        let auth = replica.engine.auth();
        (auth.is_enabled(), auth.users()["root"].since)
    };
    let (is_enabled, since) = follow(&mut replica, (1, 50), Rule::Required, 7);
    assert!(is_enabled);
    let refusal = replica.apply(&as_user("root", Command::Auth(AuthChange::Disable))).response;
    assert!(matches!(refusal, Response::Rejected { reject: Reject::AuthRequired, .. }));
    // Another member's copy of the entry ends no token, and neither does one from a member that lags.
    assert_eq!(follow(&mut replica, (1, 51), Rule::Required, 7), (true, since));
    assert_eq!(follow(&mut replica, (1, 49), Rule::Open, 6), (true, since));
    assert_eq!(follow(&mut replica, (1, 60), Rule::Open, 7), (false, since));
    replica.apply(&Command::Checkpoint);
    let replica = &mut replica.restarted(100);
    assert_eq!(follow(replica, (1, 55), Rule::Required, 7), (false, since));
    // A forced start has lost the last entries, and with them a change of the password.
    let (is_enabled, later) = follow(replica, (2, 45), Rule::Open, 6);
    assert!(!is_enabled && since < later);
}
