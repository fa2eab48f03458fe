//! Tests `corestone ctl top` with planted load, a watcher that does not read, and a restricted user.

use kit::process::Cluster;
use kit::tool::{CORESTONE, Tool, binary_endpoint, member};
use serde_json::{Value, json};

use super::{
    HOSTILE_KEY, assert_is_plain_text, column, connect, enable_auth, encoded, eventually, json_of,
    log_in, put_request,
};

#[test]
fn top_names_the_busiest_client_key_prefix_and_user_of_a_cluster() {
    let mut cluster = Cluster::start(&CORESTONE, 3, &["--bcrypt-cost=4", "--cores=2"]);
    let [root, _] = enable_auth(&Tool::ctl(&cluster.members()[0]));
    let [mut busy, mut quiet] = [2, 1].map(|number| connect(&cluster.members()[number]));
    let (as_alice, as_root) = (log_in(&mut busy, "alice"), log_in(&mut quiet, "root"));
    let busy_address = busy.local_address();
    let load_and_look = || {
        for number in 0..30 {
            let key =
                if number % 3 == 0 { format!("/alice/{number}") } else { "/alice/hot".into() };
            busy.call("kv/put", &[&as_alice], &put_request(&key, "v").to_string());
        }
        quiet.call(
            "kv/put",
            &[&as_root],
            &put_request(HOSTILE_KEY, &"v".repeat(50_000)).to_string(),
        );
        json_of(&root, "top --cluster --seconds 10")
    };
    let top = eventually(load_and_look, |top| {
        top["prefixes"].as_array().unwrap().len() == 2
            && 60 <= top["total"]["requests"].as_i64().unwrap()
    });
    let busiest =
        ["clients", "hosts", "keys", "prefixes", "users", "methods"].map(|it| &top[it][0]["name"]);
    assert_eq!(busiest, [&busy_address[..], "127.0.0.1", "/alice/hot", "/alice/", "alice", "Put"]);
    let by_bytes = json_of(&root, "top --cluster --seconds 10 --sort bytes");
    assert_eq!(by_bytes["keys"][0]["name"], HOSTILE_KEY);
    let text = root.ok("top --cluster --seconds 10 --count 2 --interval 0");
    assert_eq!(text.matches("at 3 of 3 endpoints").count(), 2, "{text}");
    assert!(text.contains(&busy_address) && text.contains(r"/odd\u{1b}[2J\n\u{202e}/"), "{text}");
    assert_is_plain_text(&text);

    // A member that is down is named, and the others are still shown.
    let endpoints = [1, 2].map(|number| binary_endpoint(&cluster.members()[number]));
    cluster.member(1).kill();
    let ctl =
        Tool::ctl_at(&endpoints.join(",")).with("--user=root:root-secret --command-timeout=4s");
    let names_the_failure =
        |top: &Value| column(&top["failed_endpoints"], "endpoint") == json!([endpoints[0]]);
    // The login needs a leader, which may have been the member that was killed.
    eventually(
        || {
            serde_json::from_str(&ctl.run("top -w json").stdout)
                .unwrap_or(json!({"failed_endpoints": []}))
        },
        names_the_failure,
    );
}

#[test]
fn a_restricted_user_sees_only_its_own_requests_for_keys_that_it_may_read() {
    // Every request that waits for a sync counts as slow.
    let member = member(&["--warning-unary-request-duration=1us"]);
    let ctl = Tool::ctl(&member);
    let [root, alice] = enable_auth(&ctl);
    ctl.fails("top", 1, "user name is empty");
    let load_and_look = || {
        for (user, key) in
            [(&root, "/alice/by-root"), (&alice, "/drop/box"), (&alice, "/alice/own")]
        {
            user.ok(&format!("put {key} v"));
        }
        json!([
            json_of(&root, "top --seconds 10 --limit 100"),
            json_of(&alice, "top --seconds 10 --limit 100")
        ])
    };
    let views = eventually(load_and_look, |views| {
        views[0]["keys"].as_array().unwrap().len() == 3 && views[1]["keys"] != json!([])
    });
    let (all, own) = (views[0]["slow_requests"].to_string(), &views[1]);
    assert!(all.contains("/drop/box") && all.contains("/alice/by-root"), "{all}");
    assert_eq!(own["is_restricted"], true);
    assert_eq!(column(&own["keys"], "name"), json!(["/alice/own"]));
    assert!(own["slow_requests"].to_string().contains("/alice/own"), "{own}");
    assert!(!own.to_string().contains("root") && !own.to_string().contains("/drop"), "{own}");
}

#[test]
fn a_watcher_that_does_not_read_is_named() {
    let member = member(&[]);
    let [root, alice] = enable_auth(&Tool::ctl(&member));
    let (mut writer, mut watcher) = (connect(&member), connect(&member));
    let as_root = log_in(&mut writer, "root");
    let watch = json!({"create_request": {"key": encoded("/alice/big")}});
    watcher.send("POST /v3/watch", &["Host: member", &as_root], &watch.to_string());
    assert_eq!(watcher.head().status(), 200);
    let put = put_request("/alice/big", &"v".repeat(500_000)).to_string();
    let write_and_look = || {
        (0..4).for_each(|_| drop(writer.call("kv/put", &[&as_root], &put)));
        json_of(&root, "top")["slow_watchers"].take()
    };
    let slow = &eventually(write_and_look, |watchers| watchers[0]["is_blocked"] == true)[0];
    assert_eq!([&slow["key"], &slow["user"]], ["/alice/big", "root"]);
    assert_eq!(slow["client"], watcher.local_address());
    assert!(0 < slow["revisions_behind"].as_i64().unwrap(), "{slow}");
    assert_eq!(json_of(&alice, "top")["slow_watchers"], json!([]));
}

#[test]
fn each_keyspace_shows_only_its_own_requests() {
    let member = member(&["--cores=2"]);
    let ctl = Tool::ctl(&member);
    ctl.ok("keyspace create jobs --shards 2");
    let jobs = ctl.with("--keyspace=jobs");
    let load_and_look = || {
        (0..4).for_each(|number| drop(jobs.ok(&format!("put /job/{number} v"))));
        ctl.ok("put /default/key v");
        json!([json_of(&jobs, "top --seconds 10"), json_of(&ctl, "top --seconds 10")])
    };
    let views = eventually(load_and_look, |views| {
        views[0]["keys"].as_array().unwrap().len() == 4 && views[1]["keys"] != json!([])
    });
    assert_eq!(column(&views[0]["prefixes"], "name"), json!(["/job/"]));
    assert_eq!(column(&views[1]["prefixes"], "name"), json!(["/default/"]));
}
