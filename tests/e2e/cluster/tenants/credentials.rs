//! Tests that no password hash or token crosses a keyspace, and that no tenant can lock the operator out.

use std::collections::BTreeSet;
use std::process::Command;

use kit::process::{Member, Release, corestone_binary};
use regex::bytes::Regex;

use super::{
    OPERATOR, log_in, password, path, post, protect, refused, run, start, wait_for_status,
};
use crate::formats::unpacked;
use crate::{corestone, run_in_pairs};

const KEY: &str = r#"{"key":"aw=="}"#;

/// Saves a keyspace as the operator, and returns the password hashes in the backup.
fn hashes(member: &Member, name: &str) -> BTreeSet<Vec<u8>> {
    let file = path(member, &format!("{name}.db"));
    run(member, &format!("{OPERATOR} --keyspace={name} snapshot save {file}"));
    let pattern = Regex::new(r"\$2[aby]\$\d\d\$[./A-Za-z0-9]{53}").unwrap();
    pattern.find_iter(&std::fs::read(file).unwrap()).map(|it| it.as_bytes().to_vec()).collect()
}

#[test]
fn an_inherited_password_opens_the_keyspace_and_is_in_none_of_its_backups() {
    let _guard = run_in_pairs();
    let member = &mut start(&[]);
    protect(member);
    run(member, &format!("{OPERATOR} keyspace create team"));
    run(member, &format!("{OPERATOR} --keyspace=team put k v"));
    member.kill();
    member.restart();
    assert_eq!((hashes(member, "default").len(), hashes(member, "team").len()), (1, 0));
    refused(member, "--user=root:!inherited --keyspace=team get k", "authentication failed");
    let [team, default] = ["team.db", "default.db"].map(|name| path(member, name));
    for (name, file) in [("same", &team), ("whole", &default)] {
        run(member, &format!("{OPERATOR} keyspace restore {name} {file}"));
        assert_eq!(hashes(member, name).len(), 0);
        log_in(member, name, "cluster");
    }
    let own = password(member, "own");
    run(member, &format!("{OPERATOR} keyspace restore copy {team} {own} --state=read-only"));
    assert_eq!(run(member, "--user=root:own --keyspace=copy get k"), "k\nv\n");
    refused(member, "--user=root:own --keyspace=copy put k w", "too many requests");
    refused(member, &format!("{OPERATOR} --keyspace=copy get k"), "authentication failed");

    // Each member of a restored cluster must get the same hash.
    let flag = password(member, "cluster");
    let [one, other] = [(); 2].map(|()| {
        let mut restored = Member::unstarted(&corestone(), &[]);
        let mut restore = Command::new(corestone_binary());
        restore.args(["snapshot", "restore", &team, "--bump-revision=0", "--data-dir"]);
        restore.arg(restored.data_directory());
        let refusal = String::from_utf8(restore.output().unwrap().stderr).unwrap();
        assert!(refusal.contains("give --root-password-file"), "{refusal}");
        assert!(restore.arg(&flag).output().unwrap().status.success());
        restored.restart();
        hashes(&restored, "default")
    });
    assert!(one.len() == 1 && one == other);
}

#[test]
fn a_keyspace_from_version_6_is_found_and_cleaned() {
    let _guard = run_in_pairs();
    let Some(older) = Release::last().binary() else { return };
    let (mut member, place) = unpacked(6);
    std::fs::rename(place.join("data"), member.data_directory()).unwrap();
    let member = &mut member;
    member.add_flag("--bcrypt-cost=4");
    // That release still serves at version 6.
    member.set_binary(Some(&older));
    member.restart();
    protect(member);
    for name in ["old", "upgraded"] {
        run(member, &format!("{OPERATOR} keyspace create {name}"));
    }
    // An older member could check no other kind of hash.
    let cluster = hashes(member, "default");
    assert!(!hashes(member, "old").is_disjoint(&cluster));
    let reset = format!("{OPERATOR} keyspace reset-root old {}", password(member, "own"));
    member.kill();
    member.set_binary(None);
    member.restart();
    wait_for_status(member, "old", "Root password: copied");
    run(member, &format!("{OPERATOR} --keyspace=old put k v"));
    run(member, &reset);
    wait_for_status(member, "old", "Root password: own");
    assert!(hashes(member, "old").is_disjoint(&cluster));
    run(member, &format!("{OPERATOR} cluster check --wait=30s"));
    run(member, &format!("{OPERATOR} cluster upgrade --inherit-root=plain,sharded"));
    wait_for_status(member, "upgraded", "Root password: inherited");
    assert!(hashes(member, "upgraded").is_empty());
    log_in(member, "upgraded", "cluster");
}

#[test]
fn the_operator_backs_up_and_resets_keyspaces_in_which_it_has_no_account() {
    let _guard = run_in_pairs();
    let folder = tempfile::tempdir().unwrap();
    let audit = folder.path().join("audit");
    let member = &mut start(&[&format!("--audit-log={}", audit.display())]);
    refused(member, "keyspace create team --require-auth", "requires authentication");
    refused(member, "keyspace update events --require-auth", "authentication is off");
    run(member, "user add ann:ann");
    protect(member);
    let [first, second] = ["first", "second"].map(|it| password(member, it));
    run(
        member,
        &format!("{OPERATOR} keyspace create team --shards=2 {first} --root-cn=app --require-auth"),
    );
    run(member, &format!("{OPERATOR} keyspace update events {first} --require-auth"));
    assert!(run(member, "--user=root:first --keyspace=team/1 user get app").contains("root"));
    refused(member, &format!("{OPERATOR} --keyspace=team/0 user list"), "authentication failed");
    refused(member, "--user=root:first --keyspace=team auth disable", "requires authentication");
    refused(
        member,
        &format!("--user=ann:ann keyspace reset-root team {second}"),
        "permission denied",
    );
    refused(member, &format!("{OPERATOR} keyspace reset-root team"), "--root-password-file");
    let old = log_in(member, "team/1", "first");
    run(member, &format!("{OPERATOR} keyspace reset-root team {second}"));
    assert!(post(member, ("team/1", &old), "auth/user/list", "{}")["code"].is_number());
    member.kill();
    member.restart();
    let token = log_in(member, "team/1", "second");
    let own_call = post(member, ("team/1", &token), "keyspaces/status", r#"{"name":"events"}"#);
    assert_eq!(own_call["code"], 9, "{own_call}");
    let save = format!("--keyspace=team snapshot save {}", path(member, "shards"));
    refused(member, &format!("--user=ann:ann {save}"), "authentication failed");
    run(member, &format!("{OPERATOR} {save}"));
    assert_eq!(hashes(member, "events").len(), 1);

    let (ticket, operator) = (format!("operator-{:032}", 7), log_in(member, "default", "cluster"));
    let access = format!(r#"{{"name":"events","ticket":"{ticket}"}}"#);
    post(member, ("default", &operator), "keyspaces/access", &access);
    let code = |keyspace, path| post(member, (keyspace, &ticket), path, KEY)["code"].as_u64();
    assert_eq!(
        [code("events", "kv/range"), code("events", "kv/put"), code("default", "kv/range")],
        [None, Some(7), Some(16)]
    );
    run(member, &format!("{OPERATOR} keyspace reset-root events --root-cn=app"));
    refused(
        member,
        &format!("{OPERATOR} keyspace reset-root default --root-cn=ann"),
        "already exists",
    );
    member.terminate();
    let audit = std::fs::read_to_string(audit).unwrap();
    for word in ["keyspace-access", "keyspace-reset-root", "operator:root"] {
        assert!(audit.contains(word), "{word} is not in {audit}");
    }
    assert!(
        [&ticket[..], "$2b$"].iter().all(|it| !audit.contains(it) && !member.log().contains(it))
    );
}

#[test]
fn a_signed_token_outlasts_a_kill_and_opens_no_other_keyspace_even_after_a_rebuild() {
    let _guard = run_in_pairs();
    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("secret");
    std::fs::write(&secret, "0123456789abcdef0123456789abcdef").unwrap();
    let flag = format!("--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key={}", secret.display());
    let (member, names) = (&mut start(&[&flag]), ["team", "events", "default"]);
    let build = |member: &Member| {
        run(member, "keyspace create team");
        names.map(|name| {
            run(member, &format!("keyspace reset-root {name} {}", password(member, "same")));
            log_in(member, name, "same")
        })
    };
    let opened = |member: &Member, token: &str| {
        let opens = |name: &&str| post(member, (name, token), "kv/range", KEY)["code"].is_null();
        names.into_iter().filter(opens).collect::<Vec<_>>()
    };
    let tokens = build(member);
    member.kill();
    member.restart();
    for (name, token) in names.into_iter().zip(&tokens) {
        assert_eq!(opened(member, token), [name]);
    }
    member.kill();
    std::fs::remove_dir_all(member.data_directory()).unwrap();
    member.restart();
    build(member);
    assert!(tokens[..2].iter().all(|token| opened(member, token).is_empty()));
}
