//! Tests what happens to a long call when the credentials that began it end.

use shard::input::ConnectionId;

use super::auth::{self, call_now, login, received, send};
use super::group::Group;

const WATCH_A: &str = r#"{"create_request":{"key":"YQ=="}}"#;
const WATCH_LOCKS: &str = r#"{"create_request":{"key":"bC8=","range_end":"bDA=","watch_id":5}}"#;
const LOCKS: &str = r#""key":"bC8=","range_end":"bDA=""#;

/// A cluster in which ann may use `a` and the lock `l`, and a follower at which the calls are made.
struct Site {
    group: Group,
    leader: usize,
    at: usize,
    root: String,
}

impl Site {
    fn new() -> Site {
        let mut group = auth::with_users(Group::serving_with(3, |config| {
            config.storage.log_tail_entries = 10;
            // A review then takes a step for each watch.
            config.clients.watch_points_max = 1;
        }));
        let leader = group.leader().unwrap();
        let mut site = Site { group, leader, at: (leader + 1) % 3, root: String::new() };
        site.grant_locks("READWRITE");
        site
    }

    fn protected() -> (Site, String) {
        let mut site = Site::new();
        site.enable();
        let ann = login(&mut site.group, site.at, "ann");
        (site, ann)
    }

    fn enable(&mut self) {
        self.admin("auth/enable", "{}");
        self.root = login(&mut self.group, self.leader, "root");
    }

    fn grant_locks(&mut self, access: &str) {
        let permission = format!(r#"{{"name":"r","perm":{{"permType":"{access}",{LOCKS}}}}}"#);
        self.admin("auth/role/grant", &permission);
    }

    fn admin(&mut self, path: &str, body: &str) -> String {
        let call = send(&mut self.group, self.leader, &self.root, path, body);
        self.group.advance(100_000);
        let response = received(&mut self.group, self.leader, call);
        assert!(response.starts_with("HTTP/1.1 200 "), "{path}: {response}");
        response
    }

    fn begin(&mut self, token: &str, path: &str, body: &str) -> ConnectionId {
        let connection = send(&mut self.group, self.at, token, path, body);
        self.group.advance(100_000);
        assert!(!self.received(connection).contains("cancel"));
        connection
    }

    fn received(&mut self, connection: ConnectionId) -> String {
        received(&mut self.group, self.at, connection)
    }

    /// Puts `a`, and returns what the watch gets until then.
    fn after_put(&mut self, watch: ConnectionId) -> String {
        self.admin("kv/put", r#"{"key":"YQ=="}"#);
        self.received(watch)
    }

    /// Lets root hold the lock with lease 1, and ann wait for it.
    fn wait_for_lock(&mut self, ann: &str) -> ConnectionId {
        for id in [1, 2] {
            self.admin("lease/grant", &format!(r#"{{"ID":{id},"TTL":9000}}"#));
        }
        self.admin("lock/lock", r#"{"name":"bA==","lease":1}"#);
        self.begin(ann, "lock/lock", r#"{"name":"bA==","lease":2}"#)
    }
}

const NEW_PASSWORD: (&str, &str) = ("auth/user/changepw", r#"{"name":"ann","password":"new"}"#);
const REVOCATIONS: [(&str, &str); 3] = [
    ("auth/user/delete", r#"{"name":"ann"}"#),
    ("auth/user/revoke", r#"{"name":"ann","role":"r"}"#),
    ("auth/role/delete", r#"{"role":"r"}"#),
];

#[test]
fn a_watch_outlasts_new_passwords_and_ends_with_its_user_or_role() {
    for (path, body) in REVOCATIONS {
        let (mut site, ann) = Site::protected();
        let watch = site.begin(&ann, "watch", WATCH_A);
        for _ in 0..2 {
            site.admin(NEW_PASSWORD.0, NEW_PASSWORD.1);
            assert!(site.after_put(watch).contains("events"));
        }
        site.admin(path, body);
        let last = site.after_put(watch);
        assert!(last.contains("permission denied") && !last.contains("events"), "{path}: {last}");
    }
}

#[test]
fn only_the_watch_that_has_lost_its_permission_ends() {
    let (mut site, ann) = Site::protected();
    let watches = site.begin(&ann, "watch", &[WATCH_A, WATCH_LOCKS].concat());
    site.admin("auth/role/revoke", &format!(r#"{{"role":"r",{LOCKS}}}"#));
    let last = site.after_put(watches);
    assert!(
        last.contains(r#""watch_id":"5","canceled":true"#) && last.contains("events"),
        "{last}"
    );
}

#[test]
fn no_event_follows_a_revocation_that_the_review_has_yet_to_reach() {
    let (mut site, ann) = Site::protected();
    site.at = site.leader;
    let root = site.root.clone();
    let permitted = site.begin(&root, "watch", &WATCH_A.repeat(50));
    let watch = site.begin(&ann, "watch", &WATCH_A.repeat(3));
    // Both are applied in one step, and the put reaches the newest watches first.
    site.group.isolate(site.leader, true);
    for (path, body) in [REVOCATIONS[1], ("kv/put", r#"{"key":"YQ=="}"#)] {
        send(&mut site.group, site.leader, &root, path, body);
    }
    site.group.isolate(site.leader, false);
    site.group.advance(100_000);
    let last = site.received(watch);
    assert!(last.matches("permission denied").count() == 3 && !last.contains("events"), "{last}");
    assert_eq!(site.received(permitted).matches("events").count(), 50);
}

#[test]
fn an_anonymous_watch_ends_when_authentication_is_turned_on() {
    let mut site = Site::new();
    let watch = site.begin("", "watch", WATCH_A);
    site.enable();
    let last = site.after_put(watch);
    assert!(last.contains("user name is empty") && !last.contains("events"), "{last}");
}

#[test]
fn a_watch_ends_although_its_member_misses_the_deletion_of_its_user() {
    let (mut site, ann) = Site::protected();
    let watch = site.begin(&ann, "watch", WATCH_A);
    site.group.isolate(site.at, true);
    site.admin("auth/user/delete", r#"{"name":"ann"}"#);
    site.admin("auth/user/add", r#"{"name":"ann","password":"pw"}"#);
    site.admin("auth/user/grant", r#"{"user":"ann","role":"r"}"#);
    site.group.advance(4_000_000);
    for _ in 0..3_000 {
        call_now(&mut site.group, site.leader, &site.root, "kv/put", r#"{"key":"Yg=="}"#);
    }
    site.group.isolate(site.at, false);
    site.group.advance(3_000_000);
    assert!(site.group.member(site.at).log.iter().any(|it| it.contains("installed a snapshot")));
    let last = site.after_put(watch);
    assert!(last.contains(r#""canceled":true"#) && !last.contains("events"), "{last}");
}

#[test]
fn a_waiter_gets_its_lock_although_its_token_has_ended() {
    let (mut site, ann) = Site::protected();
    let waiter = site.wait_for_lock(&ann);
    site.admin(NEW_PASSWORD.0, NEW_PASSWORD.1);
    site.admin("lease/revoke", r#"{"ID":1}"#);
    let response = site.received(waiter);
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}

#[test]
fn a_waiter_that_loses_its_access_loses_its_key() {
    for revocation in REVOCATIONS.map(Some).into_iter().chain([None]) {
        let (mut site, ann) = Site::protected();
        let waiter = site.wait_for_lock(&ann);
        match revocation {
            Some((path, body)) => drop(site.admin(path, body)),
            None => site.grant_locks("READ"),
        }
        assert!(site.received(waiter).contains("permission denied"), "{revocation:?}");
        assert!(site.admin("kv/range", &format!("{{{LOCKS}}}")).contains(r#""count":"1""#));
    }
}
