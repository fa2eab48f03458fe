//! Tests that the default keyspace's authentication and its root's current password reach every keyspace, and
//! that only `cluster upgrade` begins that in an existing cluster.

use corestone_client::{Credentials, Options, ShardedClient};
use kit::grpc::{Client, Method};
use kit::process::{Cluster, Member, Release};
use kit::runtime::{block_on, with_timeout};
use kit::tool::binary_endpoint;
use kit::wait::TIMEOUT;
use serde_json::Value;

use super::{
    OPERATOR, log_in, password, path, post, protect, refused, run, start, wait_for_status,
};
use crate::query::WAIT;
use crate::{corestone, run_in_pairs};

const ALL_KEYS: &str = r#"{"key":"AA==","range_end":"AA=="}"#;
/// The fixed keyspace, a hosted one, and each shard of another.
const GROUPS: [&str; 4] = ["events", "team", "users/0", "users/1"];
const UNAUTHENTICATED: u64 = 16;
const UNAVAILABLE: u64 = 14;

fn create_keyspaces(member: &Member) {
    run(member, "keyspace create team");
    run(member, "keyspace create users --shards=2");
}

/// The first response to a call that is not an invitation to try again.
fn settled(member: &Member, caller: (&str, &str), path: &str, body: &str) -> Value {
    WAIT.every_ms(0).until(path, || match post(member, caller, path, body) {
        response if response["code"] == UNAVAILABLE => Err(response),
        response => Ok(response),
    })
}

/// Whether a client without credentials can read.
#[track_caller]
fn is_open(member: &Member, name: &str) -> bool {
    let response = settled(member, (name, ""), "kv/range", ALL_KEYS);
    let refusal = response["message"].as_str();
    assert!(refusal.is_none_or(|it| it.contains("user name is empty")), "{name}: {response}");
    refusal.is_none()
}

#[track_caller]
fn accepts(member: &Member, name: &str, password: &str) -> bool {
    let body = format!(r#"{{"name":"root","password":"{password}"}}"#);
    let response = settled(member, (name, ""), "auth/authenticate", &body);
    let refusal = response["message"].as_str();
    assert!(refusal.is_none_or(|it| it.contains("authentication failed")), "{name}: {response}");
    refusal.is_none()
}

fn change_password(member: &Member, old: &str, new: &str) {
    let (token, body) =
        (log_in(member, "default", old), format!(r#"{{"name":"root","password":"{new}"}}"#));
    let response = post(member, ("default", &token), "auth/user/changepw", &body);
    assert!(response["code"].is_null(), "{response}");
}

fn restart(member: &mut Member, is_forced: bool) {
    member.kill();
    member.add_flag(&format!("--force-new-cluster={is_forced}"));
    member.restart();
}

#[test]
fn auth_enable_closes_every_keyspace_that_is_not_marked_open() {
    let _guard = run_in_pairs();
    let member = &mut start(&[]);
    create_keyspaces(member);
    for words in ["create public", "update team"] {
        refused(member, &format!("keyspace {words} --open"), "only the cluster's root");
    }
    // Anyone may have chosen this password.
    run(member, "--keyspace=team user add root:planted");
    protect(member);
    for name in GROUPS {
        assert!(!is_open(member, name) && accepts(member, name, "cluster"), "{name}");
    }
    assert!(!accepts(member, "team", "planted"));
    refused(member, &format!("{OPERATOR} --keyspace=team auth disable"), "requires authentication");
    refused(member, "keyspace update team --open", "user name is empty");
    refused(member, &format!("{OPERATOR} keyspace update default --open"), "not for the default");

    run(member, &format!("{OPERATOR} keyspace create public --open"));
    run(member, &format!("{OPERATOR} keyspace update events --open"));
    let open = |member: &Member| ["events", "public", "team"].map(|name| is_open(member, name));
    for is_forced in [false, true] {
        assert_eq!(open(member), [true, true, false]);
        restart(member, is_forced);
    }
    assert_eq!(open(member), [true, true, false]);
    let list = run(member, &format!("{OPERATOR} keyspace list"));
    assert!(list.contains("at bootstrap, off (marked open)\npublic,"), "{list}");
    assert!(list.contains("at run time, on\nusers,"), "{list}");
    wait_for_status(member, "public", "Authentication: off (marked open)");

    // Turning the cluster's authentication off opens nothing, but lets a keyspace's root do that.
    run(member, &format!("{OPERATOR} auth disable"));
    assert_eq!(open(member), [true, true, false]);
    run(member, &format!("{OPERATOR} --keyspace=team auth disable"));
    assert_eq!(open(member), [true, true, true]);
    run(member, "auth enable");
    assert_eq!(open(member), [true, true, false]);
    run(member, &format!("{OPERATOR} keyspace update events --open=false"));
    run(
        member,
        &format!("{OPERATOR} keyspace update public --require-auth {}", password(member, "own")),
    );
    assert_eq!(open(member), [false; 3]);
}

#[test]
fn a_mark_leaves_a_keyspace_its_own_authentication() {
    let _guard = run_in_pairs();
    let member = &start(&[]);
    protect(member);
    run(member, &format!("{OPERATOR} keyspace create team {}", password(member, "own")));
    run(member, &format!("{OPERATOR} keyspace update team --open"));
    assert!(!is_open(member, "team"));
    run(member, "--user=root:own --keyspace=team auth disable");
    change_password(member, "cluster", "fresh");
    assert!(is_open(member, "team"));
}

#[test]
fn a_root_without_a_password_closes_the_keyspaces_and_passes_on_a_later_one() {
    let _guard = run_in_pairs();
    let member = &start(&[]);
    run(member, "keyspace create team");
    for words in
        ["user add root --no-password", "user add admin:admin", "user grant-role admin root"]
    {
        run(member, words);
    }
    run(member, "auth enable");
    run(member, "--user=admin:admin keyspace create later");
    for name in ["events", "team", "later"] {
        assert!(!is_open(member, name));
        let response = post(member, (name, ""), "auth/authenticate", r#"{"name":"root"}"#);
        assert!(response["message"].as_str().unwrap().contains("no password user"), "{response}");
    }
    run(
        member,
        &format!("--user=admin:admin keyspace reset-root default {}", password(member, "new")),
    );
    assert!(["events", "team", "later"].iter().all(|name| accepts(member, name, "new")));
}

fn check_change_of_password(flags: &[&str]) {
    let _guard = run_in_pairs();
    let member = &mut start(flags);
    create_keyspaces(member);
    protect(member);
    run(member, &format!("{OPERATOR} keyspace create tenant"));
    let body = r#"{"name":"root","password":"own"}"#;
    post(member, ("tenant", &log_in(member, "tenant", "cluster")), "auth/user/changepw", body);
    let own_token = log_in(member, "tenant", "own");
    let tokens = GROUPS.map(|name| log_in(member, name, "cluster"));
    let metadata = [("corestone-keyspace", "team"), ("token", &tokens[1])];
    let metadata = metadata.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    block_on(async {
        let credentials = Some(Credentials { name: "root".into(), password: "cluster".into() });
        let options = Options { credentials, ..Options::new([binary_endpoint(member)]) };
        let session = ShardedClient::connect(options.in_keyspace("team")).await.unwrap();
        let mut watch =
            Client::lazy(&member.client_url()).open(&Method::named("Watch.Watch"), &metadata);
        watch.send(r#"create_request { key: "k" }"#).await;
        with_timeout(watch.receive()).await.unwrap().unwrap();
        session.put("other", "v").await.unwrap();

        change_password(member, "cluster", "fresh");
        session.put("other", "w").await.unwrap_err();
        // As in the default keyspace, a watch outlasts a change of password.
        run(member, "--user=root:fresh --keyspace=team put k v");
        let response = with_timeout(watch.receive()).await.unwrap().unwrap();
        assert_eq!(kit::fields::list(&response, "events").len(), 1, "{response:?}");
    });
    assert!(post(member, ("tenant", &own_token), "kv/range", ALL_KEYS)["code"].is_null());
    for _ in ["at once", "after a restart"] {
        for (name, token) in GROUPS.iter().zip(&tokens) {
            let code = settled(member, (name, token), "kv/range", ALL_KEYS)["code"].as_u64();
            // A signed token gets etcd's refusal of an old auth revision.
            assert!([Some(UNAUTHENTICATED), Some(3)].contains(&code), "{name}: {code:?}");
            assert!(!accepts(member, name, "cluster") && accepts(member, name, "fresh"), "{name}");
        }
        assert!(accepts(member, "tenant", "own") && !accepts(member, "tenant", "fresh"));
        restart(member, false);
    }
}

#[test]
fn a_change_of_the_clusters_password_ends_simple_tokens_in_every_keyspace() {
    check_change_of_password(&[]);
}

#[test]
fn a_change_of_the_clusters_password_ends_signed_tokens_in_every_keyspace() {
    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("secret");
    std::fs::write(&secret, "0123456789abcdef0123456789abcdef").unwrap();
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.display());
    check_change_of_password(&[&flag]);
}

#[test]
fn a_change_holds_at_every_member_and_one_that_missed_it_undoes_nothing() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::start(&corestone(), 3, &["--bcrypt-cost=4"]);
    create_keyspaces(cluster.member(0));
    protect(cluster.member(0));
    for member in cluster.members() {
        assert!(GROUPS[1..].iter().all(|name| !is_open(member, name)));
    }
    cluster.member(2).terminate();
    run(cluster.member(0), &format!("{OPERATOR} keyspace update team --open"));
    change_password(cluster.member(0), "cluster", "fresh");
    cluster.member(2).restart();
    for member in cluster.members().iter().rev() {
        assert!(!accepts(member, "users/1", "cluster") && accepts(member, "users/1", "fresh"));
        assert!(is_open(member, "team"));
    }
}

#[test]
fn an_upgrade_names_the_keyspaces_whose_clients_it_would_shut_out() {
    let _guard = run_in_pairs();
    let Some(older) = Release::last().binary() else { return };
    let member = &mut Member::unstarted(&corestone(), &["--bcrypt-cost=4"]);
    member.add_fixed_keyspace("events");
    member.set_binary(Some(&older));
    member.restart();
    create_keyspaces(member);
    protect(member);
    for name in ["former", "reset"] {
        run(member, &format!("{OPERATOR} keyspace create {name}"));
    }
    change_password(member, "cluster", "fresh");
    let root = "--user=root:fresh";
    run(member, &format!("{root} keyspace create current"));
    refused(member, &format!("{root} keyspace update team --open"), "has ignored --open");

    member.set_binary(None);
    // A forced start raises the version, and still leaves the decision to the operator.
    for is_forced in [false, true] {
        restart(member, is_forced);
        assert!(GROUPS.iter().all(|name| is_open(member, name)));
        assert!(accepts(member, "former", "cluster") && !accepts(member, "former", "fresh"));
        member.log().wait_for("but off in this one", TIMEOUT).unwrap();
        run(member, &format!("{root} cluster check --wait=30s"));
        refused(member, &format!("{root} keyspace update team --open"), "cluster upgrade");
        for names in ["Open: events, team, users;", "the cluster's root: former, reset;"] {
            refused(member, &format!("{root} cluster upgrade"), names);
        }
        let versions = if is_forced { ", 15, 15\n" } else { ", 14, 15\n" };
        assert!(run(member, &format!("{root} endpoint status")).ends_with(versions));
    }
    let token = log_in(member, "former", "cluster");
    run(member, &format!("{root} keyspace reset-root reset {}", password(member, "own")));
    let upgrade = format!("{root} cluster upgrade --keep-open=events,team,current");
    refused(member, &format!("{upgrade},former --inherit-root=users"), "root: former;");
    assert!(is_open(member, "users/0"));
    run(member, &format!("{upgrade} --inherit-root=users,former"));

    assert_eq!(GROUPS.map(|name| is_open(member, name)), [true, true, false, false]);
    assert_eq!(post(member, ("former", &token), "kv/range", ALL_KEYS)["code"], UNAUTHENTICATED);
    assert!(!accepts(member, "former", "cluster") && accepts(member, "reset", "own"));
    assert!(["former", "current", "users/1"].iter().all(|name| accepts(member, name, "fresh")));
    let backup = path(member, "former.db");
    run(member, &format!("{root} --keyspace=former snapshot save {backup}"));
    let bytes = String::from_utf8_lossy(&std::fs::read(backup).unwrap()).into_owned();
    assert!(bytes.contains("!inherited") && !bytes.contains("!inherited."));
}
