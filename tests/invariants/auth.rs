//! Tests authentication and authorization through the JSON gateway, especially at a follower that
//! has not yet applied the latest changes to users and roles.

use shard::input::{ConnectionId, ListenerKind};

use super::group::Group;

/// Sends a request to the JSON gateway of a member.
pub fn send(group: &mut Group, slot: usize, token: &str, call: &str, body: &str) -> ConnectionId {
    let member = group.member(slot);
    let connection = member.connect(ListenerKind::Client);
    let head = format!("POST /v3/{call} HTTP/1.1\r\nHost: sim\r\nAuthorization: {token}\r\n");
    let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
    member.receive(connection, request.into_bytes());
    group.pump();
    connection
}

pub fn received(group: &mut Group, slot: usize, connection: ConnectionId) -> String {
    String::from_utf8(group.member(slot).take_sent(connection)).expect("JSON is text")
}

/// Sends a request and returns the response, which must arrive without time passing.
pub fn call_now(group: &mut Group, slot: usize, token: &str, call: &str, body: &str) -> String {
    let connection = send(group, slot, token, call, body);
    let response = received(group, slot, connection);
    assert!(!response.is_empty(), "{call} {body} got no response");
    response
}

pub fn login(group: &mut Group, slot: usize, name: &str) -> String {
    let body = format!(r#"{{"name":"{name}","password":"pw"}}"#);
    let response = call_now(group, slot, "", "auth/authenticate", &body);
    let (_, token) = response.split_once(r#""token":""#).unwrap_or_else(|| panic!("{response}"));
    token.split_once('"').expect("the text ends").0.to_string()
}

/// Long enough for a leader to fall back on its other follower for a quorum.
const QUORUM_US: u64 = 12_000;
const PUT: &str = r#"{"key":"YQ==","value":"MQ=="}"#;
const GET: &str = r#"{"key":"YQ=="}"#;
const NO_USER: &str = "user name is empty";

/// Three members with authentication disabled, and a user `ann` with full access to the key `a`.
pub fn group() -> Group {
    with_users(Group::serving(3))
}

/// Adds the users of [`group`].
pub fn with_users(mut group: Group) -> Group {
    let leader = group.leader().expect("it serves");
    for (call, body) in [
        ("auth/user/add", r#"{"name":"root","password":"pw"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/user/add", r#"{"name":"ann","password":"pw"}"#),
        ("auth/role/add", r#"{"name":"r"}"#),
        ("auth/role/grant", r#"{"name":"r","perm":{"permType":"READWRITE","key":"YQ=="}}"#),
        ("auth/user/grant", r#"{"user":"ann","role":"r"}"#),
    ] {
        let response = call_now(&mut group, leader, "", call, body);
        assert!(response.starts_with("HTTP/1.1 200 "), "{call}: {response}");
    }
    group
}

/// Blocks all traffic to a follower, and makes the leader notice by appending an entry: a put if
/// authentication is disabled, and a login otherwise.
fn make_lag(group: &mut Group, leader: usize, follower: usize) {
    group.hold_inbound(follower, true);
    for (call, body) in
        [("kv/put", PUT), ("auth/authenticate", r#"{"name":"ann","password":"pw"}"#)]
    {
        send(group, leader, "", call, body);
    }
    group.advance(QUORUM_US);
}

fn enable(group: &mut Group) {
    let leader = group.leader().expect("it serves");
    let response = call_now(group, leader, "", "auth/enable", "{}");
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}

#[test]
fn a_logout_ends_one_token_on_every_member_even_if_it_lags_or_replays_its_log() {
    let mut group = group();
    enable(&mut group);
    let (leader, follower) = (group.leader().expect("it serves"), group.follower());
    let [ended, kept] = [(); 2].map(|()| login(&mut group, leader, "ann"));
    let request = format!(r#"{{"token":"{ended}"}}"#);
    assert!(call_now(&mut group, leader, "", "insight/logout", &request).contains(NO_USER));
    make_lag(&mut group, leader, follower);
    let response = call_now(&mut group, leader, &ended, "insight/logout", &request);
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    group.hold_inbound(follower, false);
    let check = |group: &mut Group| {
        for slot in group.slots() {
            group.run_until("a read with the other token", |group| {
                let read = send(group, slot, &kept, "kv/range", GET);
                received(group, slot, read).starts_with("HTTP/1.1 200 ")
            });
            let response = call_now(group, slot, &ended, "kv/range", GET);
            assert!(response.contains("invalid auth token"), "{response}");
        }
    };
    check(&mut group);
    group.kill(follower);
    group.start(follower);
    check(&mut group);
}

#[test]
fn a_lagging_member_waits_for_a_token_issued_elsewhere() {
    let mut group = group();
    enable(&mut group);
    let (leader, follower) = (group.leader().expect("it serves"), group.follower());
    make_lag(&mut group, leader, follower);
    let token = login(&mut group, leader, "ann");
    let write = send(&mut group, follower, &token, "kv/put", PUT);
    let gone = send(&mut group, follower, &token, "watch", r#"{"create_request":{"key":"YQ=="}}"#);
    assert_eq!(received(&mut group, follower, write), "");
    assert_eq!(received(&mut group, follower, gone), "");
    // A token that no future entry can make valid is refused at once.
    let never = call_now(&mut group, follower, "abc.99999999999", "kv/put", PUT);
    assert!(never.contains("invalid auth token"), "{never}");
    group.member(follower).disconnect(gone);
    group.hold_inbound(follower, false);
    group.pump();
    assert!(received(&mut group, follower, write).starts_with("HTTP/1.1 200 "));
    let read = call_now(&mut group, follower, &token, "kv/range", GET);
    assert!(read.contains(r#""value":"MQ==""#), "{read}");
}

#[test]
fn a_lagging_member_refuses_anonymous_calls_once_auth_is_enabled() {
    let mut group = group();
    let (leader, follower) = (group.leader().expect("it serves"), group.follower());
    make_lag(&mut group, leader, follower);
    enable(&mut group);
    let alarm = r#"{"action":"ACTIVATE","alarm":"CORRUPT"}"#;
    let calls = [
        ("kv/put", PUT),
        ("kv/range", GET),
        ("kv/txn", r#"{"success":[{"request_range":{"key":"YQ=="}}]}"#),
        ("lease/grant", r#"{"TTL":"100"}"#),
        ("maintenance/alarm", alarm),
        ("auth/user/add", r#"{"name":"eve","password":"pw"}"#),
        ("auth/disable", "{}"),
    ];
    let connections = calls.map(|(call, body)| (call, send(&mut group, follower, "", call, body)));
    group.hold_inbound(follower, false);
    group.pump();
    for (call, connection) in connections {
        let response = received(&mut group, follower, connection);
        assert!(response.contains(NO_USER), "{call}: {response}");
    }
}

#[test]
fn a_revoked_permission_is_refused_at_a_lagging_member() {
    let mut group = group();
    enable(&mut group);
    let (leader, follower) = (group.leader().expect("it serves"), group.follower());
    let (root, ann) = (login(&mut group, leader, "root"), login(&mut group, follower, "ann"));
    make_lag(&mut group, leader, follower);
    let revoke = r#"{"name":"ann","role":"r"}"#;
    let revoked = call_now(&mut group, leader, &root, "auth/user/revoke", revoke);
    assert!(revoked.starts_with("HTTP/1.1 200 "), "{revoked}");
    let connections = [("kv/put", PUT), ("kv/range", GET)]
        .map(|(call, body)| (call, send(&mut group, follower, &ann, call, body)));
    group.hold_inbound(follower, false);
    group.pump();
    for (call, connection) in connections {
        let response = received(&mut group, follower, connection);
        assert!(response.contains("permission denied"), "{call}: {response}");
    }
    // Changing the password invalidates the tokens issued for the old one.
    let change = r#"{"name":"ann","password":"another"}"#;
    let changed = call_now(&mut group, follower, &root, "auth/user/changepw", change);
    assert!(changed.starts_with("HTTP/1.1 200 "), "{changed}");
    let late = call_now(&mut group, leader, &ann, "kv/range", GET);
    assert!(late.contains("invalid auth token"), "{late}");
}

#[test]
fn only_root_may_call_downgrade() {
    let mut group = group();
    enable(&mut group);
    let leader = group.leader().expect("it serves");
    let (root, ann) = (login(&mut group, leader, "root"), login(&mut group, leader, "ann"));
    let bodies = [
        (r#"{"action":"VALIDATE","version":"3.5"}"#, "invalid downgrade target version"),
        (r#"{"action":"ENABLE","version":"x"}"#, "wrong downgrade target version format"),
        (r#"{"action":"CANCEL"}"#, r#""version":"3.7""#),
    ];
    for (body, what_comes) in bodies {
        for (token, want) in [("", NO_USER), (&ann, "permission denied"), (&root, what_comes)] {
            let response = call_now(&mut group, leader, token, "maintenance/downgrade", body);
            assert!(response.contains(want), "{body}: {response}");
        }
    }
}

#[test]
fn an_oversized_user_name_is_refused_before_it_is_proposed() {
    let mut group = group();
    let leader = group.leader().expect("it serves");
    for size_bytes in [1_047_500, 1_047_600, 1_048_530, 1_200_000] {
        let name = "n".repeat(size_bytes);
        for password in [r#""password":"pw""#, r#""options":{"no_password":true}"#] {
            let user = format!(r#"{{"name":"{name}",{password}}}"#);
            let response = call_now(&mut group, leader, "", "auth/user/add", &user);
            let is_taken =
                response.starts_with("HTTP/1.1 200 ") || response.contains("already exists");
            assert_eq!(is_taken, size_bytes == 1_047_500, "{size_bytes}: {}", &response[..200]);
        }
    }
    enable(&mut group);
    // Every member has applied the entries that were accepted.
    for slot in 0..3 {
        let response = call_now(&mut group, slot, "", "kv/put", PUT);
        assert!(response.contains(NO_USER), "{response}");
    }
}

#[test]
fn bearer_tokens_are_accepted_and_stream_errors_use_the_stream_format() {
    let mut group = group();
    enable(&mut group);
    let leader = group.leader().expect("it serves");
    let ann = login(&mut group, leader, "ann");
    for token in [ann.clone(), format!("Bearer {ann}")] {
        let response = call_now(&mut group, leader, &token, "kv/put", PUT);
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    }
    for (token, code, status) in [("", 3, "400"), ("wrong", 16, "401")] {
        for call in ["lease/keepalive", "maintenance/snapshot"] {
            let response = call_now(&mut group, leader, token, call, r#"{}"#);
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{call}: {response}");
            assert!(
                response.contains(&format!(r#"{{"error":{{"code":{code},"#)),
                "{call}: {response}"
            );
        }
    }
    // A request that cannot be parsed gets a plain error, not a stream error.
    let response = call_now(&mut group, leader, "", "maintenance/snapshot", "{bad");
    assert!(response.contains("\r\n\r\n{\"code\":3,"), "{response}");
}

#[test]
fn a_body_may_be_as_large_as_the_largest_request() {
    let mut group = Group::serving(1);
    // The size of the value in base64 groups, and whether the request is accepted. A body above 2
    // MiB is not read at all.
    for (groups, is_taken) in [(524_200, true), (600_000, false), (1_200_000, false)] {
        let value = "QUFB".repeat(groups);
        let spaces = " ".repeat(1_000);
        let body = format!(r#"{{"key":"YQ==",{spaces}"value":"{value}"}}"#);
        let response = call_now(&mut group, 0, "", "kv/put", &body);
        if is_taken {
            assert!(response.starts_with("HTTP/1.1 200 "), "{groups}: {response}");
        } else {
            assert!(response.starts_with("HTTP/1.1 400 "), "{groups}: {response}");
            let json = r#"{"code":3,"message":"etcdserver: request is too large"}"#;
            assert!(response.ends_with(json), "{groups}: {response}");
        }
    }
}
