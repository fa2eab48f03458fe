//! Tests that users, roles and permissions count toward the quota and the memory budget, and that
//! neither keeps an administrator from taking access away.

use serde_json::{Value, json};

use crate::MIB;
use crate::capped::assert_fails;
use crate::host::{Host, PASSWORD, Tenant, base64, numbered};

const QUOTA: &str = "--quota-backend-bytes=2000000";
const NO_SPACE: &str = "database space exceeded";

/// Adds something that holds a text.
type Addition = fn(&Tenant, &str) -> Result<Value, String>;

fn add_role(root: &Tenant, name: &str) -> Result<Value, String> {
    root.call("auth/role/add", json!({"name": name}))
}

fn add_user(root: &Tenant, name: &str) -> Result<Value, String> {
    root.call("auth/user/add", json!({"name": name, "options": {"no_password": true}}))
}

fn add_permission(root: &Tenant, key_base64: &str) -> Result<Value, String> {
    root.call("auth/role/grant", json!({"name": "app", "perm": {"key": key_base64}}))
}

/// Creates a protected keyspace in which the user `app` may read `k`, and logs in as `root`.
fn create(host: &Host, keyspace: &str, flags: &[&str]) -> Tenant {
    let root = host.create(keyspace, flags).protect();
    add_role(&root, "app").unwrap();
    add_permission(&root, &base64("k")).unwrap();
    root.add_user("app", "app");
    root
}

/// Adds ever shorter texts until each size is refused, and returns those that were accepted.
fn fill(host: &Host, root: &Tenant, add: Addition, total_bytes_max: usize) -> Vec<String> {
    let (mut texts, mut total_bytes) = (Vec::new(), 0);
    for size_bytes in [250_000, 16_000, 1000] {
        let refusal = loop {
            let text = numbered(texts.len(), size_bytes);
            if let Err(refusal) = add(root, &text) {
                break refusal;
            }
            texts.push(text);
            total_bytes += size_bytes;
            assert!(total_bytes <= total_bytes_max, "the keyspace took {total_bytes} bytes");
            host.assert_within_budget();
        };
        assert!(refusal.contains(r#""code":8"#), "not ResourceExhausted: {refusal}");
    }
    assert!(!texts.is_empty());
    texts
}

fn assert_access_can_be_taken_away(root: &Tenant) {
    let root = root.log_in("root", PASSWORD).unwrap();
    root.call("auth/user/changepw", json!({"name": "app", "password": "new"})).unwrap();
    assert_fails(root.log_in("app", PASSWORD), "authentication failed");
    let app = root.log_in("app", "new").unwrap();
    app.call("kv/range", json!({"key": base64("k")})).unwrap();
    root.call("auth/role/revoke", json!({"role": "app", "key": base64("k")})).unwrap();
    assert_fails(app.call("kv/range", json!({"key": base64("k")})), "permission denied");
    root.call("auth/user/revoke", json!({"name": "app", "role": "app"})).unwrap();
    root.call("auth/user/delete", json!({"name": "app"})).unwrap();
    root.call("auth/role/delete", json!({"role": "app"})).unwrap();
}

#[test]
fn accounts_count_toward_the_quota() {
    let host = Host::start(1, &[]);
    let additions: [(_, Addition); 3] =
        [("roles", add_role), ("users", add_user), ("permissions", add_permission)];
    for (keyspace, add) in additions {
        let root = create(&host, keyspace, &[QUOTA]);
        fill(&host, &root, add, 4 * MIB);
        assert_access_can_be_taken_away(&root);
    }
}

#[test]
fn under_nospace_accounts_can_shrink_and_root_can_add_only_a_few() {
    let host = Host::start(1, &[]);
    let root = create(&host, "full", &[QUOTA]);
    assert_fails((0..40).try_for_each(|_| root.put("v", 250_000).map(drop)), NO_SPACE);
    assert_eq!(root.call("maintenance/alarm", json!({})).unwrap()["alarms"][0]["alarm"], "NOSPACE");
    let app = root.log_in("app", PASSWORD).unwrap();
    assert_fails(add_role(&app, &numbered(0, 60_000)), NO_SPACE);
    let additions = [add_role, add_user, add_permission];
    additions.iter().for_each(|add| drop(add(&root, &numbered(0, 20_000)).unwrap()));
    let results = additions.map(|add| add(&root, &numbered(1, 20_000)));
    assert_access_can_be_taken_away(&root);
    for result in results {
        assert_fails(result, NO_SPACE);
    }
}

#[test]
fn accounts_stay_within_the_budget_and_all_open_with_a_smaller_one() {
    let mut host = Host::start(1, &[]);
    let (root, other) = (create(&host, "large", &[]), create(&host, "other", &[]));
    let roles = fill(&host, &root, add_role, 256 * MIB);
    assert_access_can_be_taken_away(&root);
    add_role(&other, "another").unwrap();

    let member = host.cluster.member(0);
    member.kill();
    member.add_flag(&format!("--memory-budget-bytes={}", 32 * MIB));
    member.restart();
    let root = root.log_in("root", PASSWORD).unwrap();
    assert_access_can_be_taken_away(&other);
    // Deleting a role fails if it does not exist.
    for role in roles {
        root.call("auth/role/delete", json!({"role": role})).unwrap();
    }
}

#[test]
fn users_who_share_a_large_role_do_not_multiply_its_memory() {
    let host = Host::start(1, &[]);
    let root = create(&host, "shared", &[]);
    for number in 0..8 {
        add_permission(&root, &numbered(number, 160_000)).unwrap();
    }
    let before_bytes = host.heap_bytes();
    let names: Vec<_> = (0..64).map(|number| format!("user{number}")).collect();
    for name in &names {
        root.add_user(name, "app");
        // No two users have the same set of roles.
        add_role(&root, name).unwrap();
        root.call("auth/user/grant", json!({"user": name, "role": name})).unwrap();
    }
    for name in &names {
        root.log_in(name, PASSWORD).unwrap().call("kv/range", json!({"key": base64("k")})).unwrap();
    }
    let grown = host.heap_bytes().saturating_sub(before_bytes) / MIB;
    assert!(grown < 16, "64 users of a role of 1 MB took {grown} MiB");
}
