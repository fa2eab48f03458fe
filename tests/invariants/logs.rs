//! Tests what members log about their peers, their leader, backups, and changes to users and alarms.

use shard::input::{ConnectionId, ListenerKind};

use super::group::{Group, id_of, url_of};

const ESTABLISHED: &str = "established TCP streaming connection with remote peer";
const INACTIVE: &str = "peer became inactive";
const UNHEALTHY: &str = "prober detected unhealthy status";

/// The lines of a member's log that contain `text`.
fn lines(group: &mut Group, slot: usize, text: &str) -> Vec<String> {
    let log = group.member(slot).log.iter();
    log.filter(|line| line.contains(text)).map(|line| line.replace(['\\', '"'], "")).collect()
}

/// Asserts that exactly one line contains `text`, and that it has all `details`.
#[track_caller]
fn assert_once(group: &mut Group, slot: usize, text: &str, details: &[&str]) {
    let found = lines(group, slot, text);
    assert_eq!(found.len(), 1, "{text}: {:#?}", group.member(slot).log);
    for detail in details {
        assert!(found[0].contains(detail), "no {detail} in {found:?}");
    }
}

#[track_caller]
fn assert_never(group: &mut Group, slot: usize, text: &str) {
    assert_eq!(lines(group, slot, text), [""; 0]);
}

fn clear_logs(group: &mut Group) {
    for slot in group.slots() {
        group.member(slot).log.clear();
    }
}

/// Three members that have logged their start, with those lines dropped.
fn settled_group() -> (Group, usize, usize) {
    let mut group = Group::serving(3);
    group.advance(100_000);
    clear_logs(&mut group);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    (group, leader, follower)
}

fn peer_field(slot: usize) -> String {
    format!("peer-id, {:x})", id_of(slot))
}

/// Sends a request to the JSON gateway, and lets the members run for a moment.
fn send(group: &mut Group, slot: usize, token: &str, call: &str, body: &str) -> ConnectionId {
    let connection = group.member(slot).connect(ListenerKind::Client);
    send_on(group, slot, connection, token, call, body);
    connection
}

fn send_on(group: &mut Group, slot: usize, on: ConnectionId, token: &str, call: &str, body: &str) {
    let head = format!("POST /v3/{call} HTTP/1.1\r\nHost: sim\r\nAuthorization: {token}\r\n");
    let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
    group.member(slot).receive(on, request.into_bytes());
    group.advance(30_000);
}

fn call(group: &mut Group, slot: usize, token: &str, call: &str, body: &str) -> String {
    let connection = send(group, slot, token, call, body);
    String::from_utf8(group.member(slot).take_sent(connection)).unwrap()
}

#[test]
fn a_healthy_cluster_logs_nothing_even_after_a_stall_or_a_quick_reconnection() {
    let (mut group, leader, follower) = settled_group();
    group.advance(6_000_000);
    for slot in 0..3 {
        assert_never(&mut group, slot, "peer");
    }
    group.cut(follower);
    group.advance(1_000_000);
    assert_once(&mut group, leader, ESTABLISHED, &[&peer_field(follower), "previous-error"]);
    // All members stall together, as on a suspended host.
    for slot in 0..3 {
        group.member(slot).advance(3_000_000);
    }
    group.now_us += 3_000_000;
    group.advance(1_000_000);
    for slot in 0..3 {
        assert_never(&mut group, slot, INACTIVE);
    }
}

#[test]
fn a_killed_peer_is_logged_with_the_reason_and_so_is_its_return() {
    let (mut group, _, follower) = settled_group();
    let peer = peer_field(follower);
    group.kill(follower);
    group.advance(3_000_000);
    let others = group.slots();
    for &slot in &others {
        assert_once(&mut group, slot, "lost TCP streaming connection", &[&peer]);
        assert_once(&mut group, slot, INACTIVE, &[&peer, &url_of(follower), "connection refused"]);
    }
    group.start(follower);
    group.advance(1_000_000);
    for slot in others {
        assert_once(&mut group, slot, ESTABLISHED, &[&peer]);
        assert_once(&mut group, slot, "peer became active", &[&peer, &format!("m{follower}")]);
    }
}

#[test]
fn a_silent_peer_is_logged_by_every_other_member() {
    let (mut group, leader, follower) = settled_group();
    let others = [leader, 3 - leader - follower];
    group.isolate(follower, true);
    group.advance(2_500_000);
    for other in others {
        assert_once(&mut group, other, INACTIVE, &[&peer_field(follower), "nothing arrives"]);
    }
    assert_eq!(lines(&mut group, follower, INACTIVE).len(), 2);
    assert_once(&mut group, follower, &format!("lost leader {:x} at term", id_of(leader)), &[]);
    group.isolate(follower, false);
    group.advance(500_000);
    for other in others {
        assert_once(&mut group, other, "peer became active", &[&peer_field(follower)]);
    }
    assert_eq!(lines(&mut group, follower, "peer became active").len(), 2);
}

#[test]
fn a_peer_that_never_starts_is_logged() {
    let mut group = Group::new(3);
    group.start(0);
    group.advance(4_000_000);
    assert_never(&mut group, 0, UNHEALTHY);
    group.start(1);
    group.advance(4_000_000);
    assert_once(&mut group, 0, UNHEALTHY, &[&peer_field(2), &url_of(2), "connection refused"]);
}

#[test]
fn every_member_names_a_new_leader() {
    let (mut group, old, _) = settled_group();
    group.kill(old);
    let new = group.next_leader(old);
    group.advance(100_000);
    let (id, term) = (id_of(new), group.member(new).raft_status().term.0);
    assert_once(&mut group, new, &format!("{id:x} became leader at term {term}"), &[]);
    for slot in group.slots() {
        let last = lines(&mut group, slot, "raft.node:").pop().unwrap();
        assert!(last.contains(&format!(" {id:x} at term {term} ")), "{last}");
        assert!(last.contains(&format!("leader-name, m{new}")) && !last.contains("lost"), "{last}");
    }
}

#[test]
fn every_member_logs_changes_to_users_once_and_without_secrets() {
    let (mut group, _, follower) = settled_group();
    let root = r#"{"name":"root","password":"s3cret"}"#;
    for (path, body) in [
        ("user/add", root),
        ("user/add", root),
        ("user/grant", r#"{"user":"root","role":"root"}"#),
        ("enable", "{}"),
    ] {
        call(&mut group, follower, "", &format!("auth/{path}"), body);
    }
    let response = call(&mut group, follower, "", "auth/authenticate", root);
    let token = response.split(r#""token":""#).nth(1).unwrap().split('"').next().unwrap();
    let changes = [
        ("user/add", r#"{"name":"ann","password":"s3cret"}"#, "user-name, ann)", "added a user"),
        ("role/add", r#"{"name":"r"}"#, "role-name, r)", "created a role"),
        (
            "role/grant",
            r#"{"name":"r","perm":{"permType":"WRITE","key":"YQ==","range_end":"Yg=="}}"#,
            "(key, a), (range-end, b), (permission-name, WRITE)",
            "granted/updated a permission",
        ),
        ("user/grant", r#"{"user":"ann","role":"r"}"#, "added-role-name, r)", "granted a role"),
        ("user/changepw", r#"{"name":"ann","password":"s3cret2"}"#, "ann", "changed a password"),
        ("user/revoke", r#"{"name":"ann","role":"r"}"#, "revoked-role-name, r)", "revoked a role"),
        (
            "role/revoke",
            r#"{"role":"r","key":"YQ==","range_end":"Yg=="}"#,
            "(key, a), (range-end, b)",
            "revoked a permission",
        ),
        ("role/delete", r#"{"role":"r"}"#, "role-name, r)", "deleted a role"),
        ("user/delete", r#"{"name":"ann"}"#, "user-name, ann)", "deleted a user"),
        ("disable", "{}", "index", "disabled authentication"),
    ];
    for slot in 0..3 {
        // The second attempt to add the user was refused.
        assert_once(&mut group, slot, "added a user", &["user-name, root"]);
        assert_once(&mut group, slot, "enabled authentication", &[]);
        assert_never(&mut group, slot, token);
    }
    for (path, body, detail, message) in changes {
        clear_logs(&mut group);
        call(&mut group, follower, token, &format!("auth/{path}"), body);
        for slot in 0..3 {
            assert_once(&mut group, slot, message, &[detail, "requested-by, root"]);
            assert_never(&mut group, slot, "s3cret");
        }
    }
}

#[test]
fn a_restart_marks_replayed_changes_and_logs_those_that_it_missed() {
    let (mut group, leader, follower) = settled_group();
    let alarm = |action| format!(r#"{{"action":"{action}","memberID":"1","alarm":"NOSPACE"}}"#);
    for role in [r#"{"name":"before"}"#, r#"{"name":"missed"}"#] {
        call(&mut group, leader, "", "auth/role/add", role);
    }
    // NOSPACE brings a checkpoint, so only later changes are replayed.
    call(&mut group, leader, "", "maintenance/alarm", &alarm("ACTIVATE"));
    call(&mut group, leader, "", "auth/role/delete", r#"{"role":"before"}"#);
    call(&mut group, leader, "", "maintenance/alarm", &alarm("ACTIVATE"));
    assert_once(&mut group, follower, "alarm raised", &["alarm, NOSPACE", "from, 1", "remedy"]);
    group.kill(follower);
    call(&mut group, leader, "", "auth/role/delete", r#"{"role":"missed"}"#);
    group.start(follower);
    group.advance(1_000_000);
    assert_once(&mut group, follower, "before", &["replayed, true"]);
    assert_once(&mut group, follower, "missed", &["deleted a role"]);
    assert!(!lines(&mut group, follower, "missed")[0].contains("replayed"));
    assert_once(&mut group, follower, "published this member", &[&url_of(leader)]);
    let warnings = group.member(follower).warnings.clone();
    assert!(matches!(&warnings[..], [line] if line.contains("still raised")), "{warnings:?}");
    call(&mut group, leader, "", "maintenance/alarm", &alarm("DEACTIVATE"));
    assert_once(&mut group, follower, "alarm disarmed", &["alarm, NOSPACE"]);
}

#[test]
fn a_flood_of_changes_is_rate_limited_and_long_names_are_cut() {
    let mut group = Group::serving(1);
    group.advance(1_000_000 - group.now_us % 1_000_000);
    for number in 0..250 {
        group.http_post(0, "/v3/auth/role/add", &format!(r#"{{"name":"r{number}"}}"#));
    }
    assert_eq!(lines(&mut group, 0, "created a role").len(), 200);
    group.advance(1_000_000);
    call(&mut group, 0, "", "auth/role/add", &format!(r#"{{"name":"{}"}}"#, "x".repeat(300)));
    let name = format!("role-name, {}...)", "x".repeat(256));
    assert_once(&mut group, 0, "xxx", &[&name, "left-out, 50"]);
}

#[test]
fn a_backup_is_logged_when_it_begins_and_when_it_finishes_or_is_abandoned() {
    const BEGUN: &str = "sending database snapshot to client";
    const FINISHED: &str = "successfully sent database snapshot to client";
    const ABANDONED: &str = "abandoned a database snapshot";
    let mut group = Group::serving(1);
    for key in ["YQ==", "Yg==", "Yw==", "ZA=="] {
        let put = format!(r#"{{"key":"{key}","value":"{}"}}"#, "A".repeat(1 << 20));
        assert!(call(&mut group, 0, "", "kv/put", &put).starts_with("HTTP/1.1 200"));
    }
    send(&mut group, 0, "", "maintenance/snapshot", "{}");
    assert_once(&mut group, 0, BEGUN, &["total-bytes"]);
    assert_once(&mut group, 0, FINISHED, &["total-bytes", "took"]);
    assert_never(&mut group, 0, ABANDONED);
    clear_logs(&mut group);
    let stalled = group.member(0).connect(ListenerKind::Client);
    group.member(0).stall(stalled);
    send_on(&mut group, 0, stalled, "", "maintenance/snapshot", "{}");
    assert_once(&mut group, 0, BEGUN, &[]);
    group.member(0).disconnect(stalled);
    group.advance(30_000);
    assert_once(&mut group, 0, ABANDONED, &["sent-bytes", "connection was closed"]);
    assert_never(&mut group, 0, FINISHED);
}

/// Operators replace a member that logs a cluster ID mismatch.
#[test]
fn only_the_member_that_most_others_refuse_logs_a_cluster_id_mismatch() {
    let mut group = Group::new(3);
    group.configs[2].cluster_id = 0xee;
    (0..3).for_each(|slot| group.start(slot));
    group.advance(4_000_000);
    for slot in 0..3 {
        let refused = lines(&mut group, slot, "a peer refused the connection");
        let has = |text: &str| refused.iter().any(|line| line.contains(text));
        assert!(has("the peer belongs to another cluster"), "{refused:?}");
        assert_eq!(has("error, cluster ID mismatch"), slot == 2, "{refused:?}");
    }
}

#[test]
fn a_member_of_another_cluster_is_logged_once_on_each_side() {
    let mut group = Group::new(2);
    group.configs[1].cluster_id = 0xee;
    group.start(0);
    group.start(1);
    group.advance(4_000_000);
    let details = ["error, cluster ID mismatch", "remote-peer-cluster-id, ee", "remedy"];
    assert_once(&mut group, 0, "a peer refused the connection", &details);
    assert_once(&mut group, 0, "refused a peer's connection", &["request cluster ID mismatch"]);
}
