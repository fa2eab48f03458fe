//! Tests the import of requests that only etcd's WAL has, and about which corestone or some releases
//! of etcd decide differently. The real etcd is the oracle.

use api::random::Random;
use kit::fields::text;
use kit::process::{Member, Program};
use kit::runtime::block_on;

use super::single::database_of;
use super::{FLAGS, Session, assert_refused, call, put, releases, state_of, switch_to_corestone};
use crate::auth::login;

/// The user, the method and the message.
type Request<'a> = (&'a str, &'a str, &'a str);

const GRANT: &str = "Auth.RoleGrantPermission";
const RAISE: Request<'_> = ("root", "Maintenance.Alarm", "action: ACTIVATE alarm: NOSPACE");
const DISARM: Request<'_> = ("root", "Maintenance.Alarm", "action: DEACTIVATE alarm: NOSPACE");
const NESTED_PUT: &str = r#"success { request_txn { success { request_put { key: "x" } } } }"#;

/// Sends each request with a new token, whether or not it is accepted.
fn send(member: &Member, requests: &[Request<'_>]) {
    block_on(async {
        let mut session = Session::open(member).await;
        for (user, method, message) in requests {
            session.token = login(&session.client, user, "top").await.unwrap_or_default();
            session.try_call(method, message).await;
        }
    });
}

/// A running etcd in which `app` may use the keys from `a` to `c`, and its minor version.
fn start(etcd: &Program) -> (Member, u32) {
    let mut member = Member::unstarted(etcd, FLAGS);
    member.use_tmpfs();
    member.restart();
    for (method, message) in [
        ("Auth.UserAdd", r#"name: "root" password: "top""#),
        ("Auth.UserGrantRole", r#"user: "root" role: "root""#),
        ("Auth.UserAdd", r#"name: "app" password: "top""#),
        ("Auth.RoleAdd", r#"name: "app""#),
        ("Auth.UserGrantRole", r#"user: "app" role: "app""#),
        (GRANT, r#"name: "app" perm { permType: READWRITE key: "a" range_end: "c" }"#),
        ("Lease.LeaseGrant", "ID: 7 TTL: 900"),
        ("Auth.AuthEnable", ""),
        ("KV.Put", r#"key: "z" lease: 7"#),
    ] {
        call(&member, method, message);
    }
    let version = text(&call(&member, "Maintenance.Status", ""), "version");
    (member, version.split('.').nth(1).unwrap().parse().unwrap())
}

/// Leaves `requests` only in the WAL of a stopped etcd, and returns the state after them.
fn crash_after(member: &mut Member, requests: &[Request<'_>]) -> Vec<String> {
    member.terminate();
    let database = std::fs::read(database_of(member)).unwrap();
    member.restart();
    send(member, requests);
    let state = state_of(member);
    member.kill();
    std::fs::write(database_of(member), database).unwrap();
    switch_to_corestone(member);
    state
}

#[test]
fn a_request_that_depends_on_the_patch_release_is_refused_with_advice_that_works() {
    let txn = |message| vec![("app", "KV.Txn", message)];
    // The last number is the first minor version whose releases all agree.
    let cases = [
        (txn(r#"success { request_put { key: "a" lease: 7 } }"#), "a lease or prev_kv", 7),
        (txn(NESTED_PUT), "a nested transaction beyond", 7),
        (
            txn(r#"success: [{ request_put { key: "a" } }, { request_range { key: "z" } }]"#),
            "a read that its user may not make",
            7,
        ),
        (
            txn(
                r#"success: [{ request_put { key: "a" } }, { request_range { key: "a" revision: 99 } }]"#,
            ),
            "a future revision",
            7,
        ),
        (vec![RAISE, ("app", "KV.DeleteRange", r#"key: "z""#), DISARM], "during an alarm", 6),
        (vec![RAISE, ("root", "KV.Txn", NESTED_PUT), DISARM], "during the NOSPACE", u32::MAX),
    ];
    for etcd in releases() {
        let (mut member, minor) = start(&etcd);
        let (disputed, agreed): (Vec<_>, Vec<_>) = cases.iter().partition(|case| minor < case.2);
        for (requests, reason, _) in disputed {
            crash_after(&mut member, requests);
            assert_refused(&mut member, reason);
            member.set_program(etcd.clone());
            member.restart();
            put(&member, "any");
        }
        let mut requests = Vec::from_iter(agreed.into_iter().flat_map(|case| case.0.clone()));
        // It changes nothing, whether or not it is accepted.
        requests.extend(txn(r#"failure { request_put { key: "a" prev_kv: true lease: 7 } }"#));
        requests.push(("app", "KV.Put", r#"key: "forbidden""#));
        let expected = crash_after(&mut member, &requests);
        member.restart();
        assert_eq!(state_of(&member), expected, "{etcd:?}");
        assert!(member.log().contains("have no effect (its user lacks the permission)"));
    }
}

/// corestone lists a role's permissions merged, and without the invalid ones.
fn without_permissions(mut state: Vec<String>) -> Vec<String> {
    state.retain(|line| !line.starts_with("Role app"));
    state
}

#[test]
fn invalid_and_repeated_permissions_count_as_in_etcd() {
    for etcd in releases() {
        let (mut member, minor) = start(&etcd);
        let requests = [
            ("root", GRANT, r#"name: "app" perm { permType: WRITE key: "a" range_end: "f" }"#),
            ("root", GRANT, r#"name: "app" perm { permType: READ key: "a" range_end: "f" }"#),
            ("app", "KV.Put", r#"key: "e""#),
            ("root", GRANT, r#"name: "app" perm { permType: WRITE key: "y" range_end: "m" }"#),
            ("root", GRANT, r#"name: "app" perm { permType: WRITE range_end: "\000" }"#),
            ("app", "KV.Put", r#"key: "y""#),
        ];
        let expected = without_permissions(crash_after(&mut member, &requests));
        assert!(expected.iter().any(|line| line.contains(r#"key:"e""#)), "{expected:?}");
        member.restart();
        assert_eq!(without_permissions(state_of(&member)), expected, "{etcd:?}");
        assert_eq!(member.log().contains("its range or type is invalid"), minor < 6);
    }
}

/// A request about which all releases agree.
fn random_request(random: &mut Random) -> (&'static str, &'static str, String) {
    let kind = random.below(24);
    let mut pick = |words: &[&'static str]| words[random.below(words.len() as u64) as usize];
    let (user, role) = (pick(&["app", "app", "app", "bob"]), pick(&["app", "app2", "app3"]));
    let (key, end) = (pick(&["a", "b", "c", "d"]), pick(&["", "", "b", "c", "d", "e", r"\000"]));
    let range = format!(r#"key: "{key}" range_end: "{end}""#);
    let valid = if key < end || end == r"\000" { range.clone() } else { format!("key: {key:?}") };
    let (lease, flag) = (pick(&["7", "8"]), pick(&["true", "false"]));
    let (access, admin) =
        (pick(&["READ", "WRITE", "READWRITE"]), pick(&["root", "root", "root", user]));
    match kind {
        0 => (admin, "Auth.UserAdd", r#"name: "bob" password: "top""#.to_owned()),
        1 => (admin, "Auth.UserDelete", format!("name: {:?}", pick(&["bob", "root"]))),
        2 | 3 => (admin, "Auth.RoleAdd", format!("name: {role:?}")),
        4 => (admin, "Auth.RoleDelete", format!("role: {:?}", pick(&["app3", "root"]))),
        5 | 6 => (admin, "Auth.UserGrantRole", format!("user: {user:?} role: {role:?}")),
        7 => (admin, "Auth.UserRevokeRole", format!("name: {user:?} role: {role:?}")),
        8 | 9 => (admin, GRANT, format!("name: {role:?} perm {{ permType: {access} {valid} }}")),
        10 | 11 => (admin, "Auth.RoleRevokePermission", format!("role: {role:?} {valid}")),
        12 => (user, "Lease.LeaseGrant", format!("ID: {lease} TTL: 900")),
        13 => (user, "Lease.LeaseRevoke", format!("ID: {lease}")),
        14 | 15 => (pick(&["root", user]), "KV.Put", format!("key: {key:?} lease: {lease}")),
        16 | 17 => (user, "KV.DeleteRange", format!("{range} prev_kv: {flag}")),
        18..=20 => {
            let put = r#"{ request_put { key: "b" } }"#;
            (user, "KV.Txn", format!("compare {{ {range} }} success {put} failure {put}"))
        }
        _ => (user, "KV.Put", format!("key: {key:?} prev_kv: {flag}")),
    }
}

#[test]
fn random_requests_of_several_users_have_the_effect_that_they_had_in_etcd() {
    for (seed, etcd) in (1..).zip(releases()) {
        let (mut member, _) = start(&etcd);
        let mut random = Random::new(seed);
        let owned = Vec::from_iter((0..300).map(|_| random_request(&mut random)));
        let requests = Vec::from_iter(owned.iter().map(|it| (it.0, it.1, it.2.as_str())));
        let expected = without_permissions(crash_after(&mut member, &requests));
        member.restart();
        assert_eq!(without_permissions(state_of(&member)), expected, "{etcd:?}");
    }
}
