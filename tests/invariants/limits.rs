//! Tests the operator's limits where exact time or calls in flight matter.

use api::keyspace::GroupKey;
use api::policy::{Configuration, Limit, PolicyChange, RecordChange};
use api::wire::Request;
use api::{PutRequest, RangeRequest};
use shard::call::{Call, Claim, KeyspaceCall, Message, Origin};
use shard::input::{ConnectionId, CoreId};

use super::auth::{call_now, login};
use super::group::Group;

const TOO_MANY: &str = "etcdserver: too many requests";

/// Sets a limit of the default keyspace, as a client that has hung up.
pub fn set(group: &mut Group, user: &str, limit: Limit, max: i64) {
    let mut policy = PolicyChange { user: user.to_owned(), ..PolicyChange::default() };
    policy.limits[limit as usize] = Some(max);
    let (name, record) = ("default".to_owned(), RecordChange::Update(Default::default()));
    let call = KeyspaceCall::Configure(Box::new(Configuration { name, record, policy }));
    let call = Call::Claimed(Claim::Certified("root".into()), Box::new(Call::Keyspace(call)));
    let (core, connection) = (CoreId(0), ConnectionId(1 << 62));
    let origin = Origin { core, group: GroupKey::OWN, connection, stream: 1 };
    group.member(0).receive_from_core(core, Message::Call(origin, call));
    group.advance(100_000);
}

/// Sends all requests at once, and returns how many were served.
fn served(group: &mut Group, requests: &[Request<'_>]) -> usize {
    let mut client = group.connect(0);
    let ids: Vec<_> = requests.iter().map(|request| client.send(request)).collect();
    client.exchange(group.member(0));
    let failures = ids.into_iter().filter_map(|id| client.outcome(id).unwrap().err());
    requests.len() - failures.inspect(|failure| assert_eq!(failure.message, TOO_MANY)).count()
}

fn puts(keys: &str) -> Vec<Request<'_>> {
    keys.as_bytes()
        .chunks(1)
        .map(|key| Request::Put(PutRequest { key, ..Default::default() }))
        .collect()
}

fn gets(key: &[u8]) -> Vec<Request<'_>> {
    (0..20).map(|_| Request::Range(RangeRequest { key, ..Default::default() })).collect()
}

#[test]
fn a_rate_allows_one_second_of_calls_at_once_and_refusals_cost_nothing() {
    let group = &mut Group::serving(1);
    set(group, "", Limit::Reads, 10);
    set(group, "", Limit::Writes, 5);
    for (pause_us, reads, writes) in [(0, 10, 5), (0, 0, 0), (400_000, 4, 2), (9_000_000, 10, 5)] {
        group.advance(pause_us);
        assert_eq!((served(group, &gets(b"a")), served(group, &puts("abcdefgh"))), (reads, writes));
    }
    assert_eq!(served(group, &gets(b"health")), 20);
    let time_to_live = |keys| [Request::LeaseTimeToLive { id: 1, keys }];
    assert_eq!([false, true].map(|keys| served(group, &time_to_live(keys))), [1, 0]);
    assert_eq!(group.member(0).warnings.len(), 2, "one line for each limit");
    set(group, "", Limit::Reads, 0);
    assert_eq!(served(group, &gets(b"a")), 20);
}

#[test]
fn writes_in_flight_count_against_the_limit_on_keys() {
    let group = &mut Group::serving(1);
    set(group, "", Limit::Keys, 3);
    assert_eq!(served(group, &puts("abcdefgh")), 3);
    assert_eq!(served(group, &puts("abcabcd")), 6);
    let put = r#"{"request_put":{"key":"eg=="}}"#;
    let rename = format!(r#"{{"success":[{{"request_delete_range":{{"key":"YQ=="}}}},{put}]}}"#);
    let nested = format!(r#"{{"failure":[{{"request_txn":{{"success":[{put}]}}}}]}}"#);
    assert!(call_now(group, 0, "", "kv/txn", &nested).contains(TOO_MANY));
    assert!(call_now(group, 0, "", "kv/txn", &rename).contains("succeeded"));
    assert_eq!(served(group, &puts("az")), 1);
}

#[test]
fn limits_spare_the_operator_and_strangers_do_not_use_them_up() {
    let group = &mut Group::serving(1);
    for (path, body) in [
        ("auth/user/add", r#"{"name":"root","password":"pw"}"#),
        ("auth/user/add", r#"{"name":"ann","password":"pw"}"#),
        ("auth/user/add", r#"{"name":"bob","password":"pw"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/enable", "{}"),
    ] {
        call_now(group, 0, "", path, body);
    }
    set(group, "", Limit::Logins, 3);
    set(group, "*", Limit::Logins, 1);
    set(group, "bob", Limit::Logins, -1);
    for (name, expected) in [("stranger", 3), ("ann", 1), ("bob", 2), ("root", 5)] {
        let body = format!(r#"{{"name":"{name}","password":"pw"}}"#);
        let responses = (0..5).map(|_| call_now(group, 0, "", "auth/authenticate", &body));
        assert_eq!(responses.filter(|it| !it.contains(TOO_MANY)).count(), expected, "{name}");
    }
    set(group, "", Limit::Writes, 1);
    group.advance(1_000_000);
    let [ann, root] = ["ann", "root"].map(|name| login(group, 0, name));
    for (token, expected) in
        [("", "name is empty"), (&ann, "TTL"), (&ann, TOO_MANY), (&root, "TTL")]
    {
        let response = call_now(group, 0, token, "lease/grant", r#"{"TTL":60}"#);
        assert!(response.contains(expected), "{response}");
    }
    let response = call_now(group, 0, &ann, "auth/role/delete", r#"{"role":"any"}"#);
    assert!(response.contains(TOO_MANY), "only root revokes for free: {response}");
}
