//! Tests the operator's limits through all three protocols, in keyspaces of every kind.

use kit::fields::text;
use kit::grpc::{Client, Method};
use kit::process::{Cluster, Member};
use kit::runtime::{block_on, with_timeout};
use kit::scrape::Scrape;

use super::{log_in, password, post, refused, run, start, wait_for_status};
use crate::{corestone, run_exclusively, run_in_pairs};

const TOO_MANY: &str = "etcdserver: too many requests";

#[track_caller]
fn assert_counted(member: &Member, keyspace: &str, (limit, mode): (&str, &str)) {
    let labels = format!(r#"keyspace="{keyspace}",shard="0",limit="{limit}",mode="{mode}""#);
    let metrics = Scrape::of(&member.client_url()).0;
    assert!(metrics.contains(&format!("corestone_keyspace_refused_total{{{labels}}}")), "{labels}");
}

#[test]
fn every_member_enforces_the_limits_of_each_shard_after_a_kill() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::start(&corestone(), 3, &[]);
    run(cluster.member(0), "keyspace create team --shards=2 --max-keys=1 --max-leases=1");
    for words in ["team put {a}1 v", "team/0 lease grant 600", "team/1 lease grant 600"] {
        run(cluster.member(0), &format!("--keyspace={words}"));
    }
    (0..3).for_each(|member| cluster.member(member).kill());
    (0..3).for_each(|member| cluster.member(member).spawn());
    for member in cluster.members() {
        wait_for_status(member, "team", "0, -, leases, 1, 1");
        wait_for_status(member, "team", "keys, 1, 1");
        refused(member, "--keyspace=team/0 lease grant 600", TOO_MANY);
        assert_counted(member, "team", ("leases", "enforce"));
    }
    let member = cluster.member(1);
    refused(member, "--keyspace=team put {a}2 v", TOO_MANY);
    run(member, "keyspace drop team --yes");
    run(member, "keyspace create team");
    wait_for_status(member, "team", "keys, 0, -");
}

#[test]
fn a_keyspace_of_any_kind_warns_enforces_and_becomes_read_only() {
    let _guard = run_in_pairs();
    let member = &mut start(&[]);
    run(member, "keyspace create team");
    for name in ["default", "events", "team"] {
        let call = |path, body| {
            post(member, (name, ""), path, body)["message"].as_str().map(str::to_owned)
        };
        let update = |flags, shown| {
            run(member, &format!("keyspace update {name} {flags}"));
            wait_for_status(member, name, shown);
        };
        let [a, b, c] = [r#"{"key":"YQ=="}"#, r#"{"key":"Yg=="}"#, r#"{"key":"Yw=="}"#];
        update("--max-keys=1 --limit-mode=warn", "mode: warn");
        assert_eq!([call("kv/put", a), call("kv/put", b)], [None, None]);
        update("--limit-mode=enforce", "keys, 2, 1, 1");
        assert_eq!(call("kv/put", c).unwrap(), TOO_MANY);
        assert_eq!([call("kv/put", a), call("kv/deleterange", b)], [None, None]);
        assert_eq!(call("lease/grant", r#"{"ID":7,"TTL":600}"#), None);
        assert_eq!(call("auth/user/add", r#"{"name":"ann","password":"a"}"#), None);
        update("--state=read-only", "State: read-only");
        for path in ["kv/put", "kv/deleterange"] {
            assert_eq!(call(path, a).unwrap(), TOO_MANY);
        }
        if name != "events" {
            run(member, &format!("--keyspace={name} lease keep-alive --once 7"));
        }
        assert_eq!([call("kv/range", a), call("lease/revoke", r#"{"ID":7}"#)], [None, None]);
        assert_eq!(call("auth/user/changepw", r#"{"name":"ann","password":"b"}"#), None);
        assert_eq!(call("auth/user/delete", r#"{"name":"ann"}"#), None);
        for series in [("keys", "warn"), ("keys", "enforce"), ("read-only", "enforce")] {
            assert_counted(member, name, series);
        }
    }
    member.kill();
    assert!(member.log().contains("refused a call because of the keyspace's limits"));
    member.restart();
    for name in ["default", "events", "team"] {
        wait_for_status(member, name, "State: read-only");
        assert_eq!(post(member, (name, ""), "kv/put", r#"{"key":"YQ=="}"#)["message"], TOO_MANY);
    }
    refused(
        member,
        "keyspace update events --max-keys=1 --quota-backend-bytes=1",
        "members' flags",
    );
    refused(member, "keyspace update team", "at least one setting");
    for body in [
        r#"{"settings":{"name":"team"},"limits":[{"limit":"bytes"}]}"#,
        r#"{"settings":{"name":"new"},"creation":{"shards":1,"root":{"password_hash":"plain"}}}"#,
        r#"{"settings":{"name":"new"},"creation":{"shards":65537}}"#,
        "{}",
    ] {
        assert_eq!(post(member, ("default", ""), "keyspaces/configure", body)["code"], 3, "{body}");
    }
}

#[test]
fn a_user_has_the_keys_that_it_may_write_and_the_leases_that_it_was_granted() {
    let _guard = run_in_pairs();
    let member = &start(&[]);
    let own = password(member, "own");
    run(member, &format!("keyspace create team {own} --for-user=ann --max-keys=2 --max-leases=1"));
    for words in [
        "user add ann:ann",
        "role add app",
        "role grant-permission app readwrite a c",
        "role grant-permission app write b d",
        "user grant-role ann app",
        "put b v",
        "put z v",
        "lease grant 600",
    ] {
        run(member, &format!("--keyspace=team --user=root:own {words}"));
    }
    let ann = |words: &str| format!("--keyspace=team --user=ann:ann {words}");
    run(member, &ann("put c v"));
    refused(member, &ann("put a v"), TOO_MANY);
    let granted = run(member, &ann("lease grant 600"));
    refused(member, &ann("lease grant 600"), TOO_MANY);
    wait_for_status(member, "team", "0, ann, keys, 2, 2, -\n0, ann, leases, 1, 1");
    run(member, &ann(&format!("lease revoke {}", granted.split(' ').nth(1).unwrap())));
    for words in ["lease grant 600", "del b", "put a v"] {
        run(member, &ann(words));
    }
}

#[test]
fn watches_and_connections_count_until_they_end_and_no_lock_is_left_behind() {
    let _guard = run_exclusively();
    let member = &start(&[]);
    for (name, scope, user) in [("one", "--state=serving", "-"), ("two", "--for-user=*", "root")] {
        let own = password(member, "own");
        run(
            member,
            &format!("keyspace create {name} {own} {scope} --max-watches=1 --max-connections=1"),
        );
        let (token, root) =
            (log_in(member, name, "own"), format!("--keyspace={name} --user=root:own"));
        let metadata = vec![("corestone-keyspace".into(), name.into()), ("token".into(), token)];
        block_on(async {
            let client = Client::connect(&member.client_url()).await;
            // The connection stays on its first core, which is not that of both keyspaces.
            client.rpc("Maintenance.Status", "").await.unwrap();
            let mut watches = client.open(&Method::named("Watch.Watch"), &metadata);
            for reason in ["", TOO_MANY] {
                watches.send(r#"create_request { key: "k" }"#).await;
                let response = with_timeout(watches.receive()).await.unwrap().unwrap();
                assert_eq!(text(&response, "cancel_reason"), reason);
            }
            for request in ["cancel_request { watch_id: 0 }", r#"create_request { key: "k" }"#] {
                watches.send(request).await;
                let response = with_timeout(watches.receive()).await.unwrap().unwrap();
                assert_eq!(text(&response, "cancel_reason"), "");
            }
            refused(member, &format!("{root} get k"), TOO_MANY);
            run(member, &format!("{root} endpoint health"));
            let method = Method::named("Lock.Lock");
            let lock =
                || with_timeout(client.call(&method, method.request(r#"name: "l""#), &metadata));
            lock().await.unwrap();
            assert_eq!(lock().await.unwrap_err().message(), TOO_MANY);
        });
        for row in
            [&format!("{user}, watches, 0, 1"), &format!("{user}, connections, 0, 1"), "keys, 1,"]
        {
            wait_for_status(member, name, row);
        }
        run(member, &format!("{root} get k"));
    }
}

#[test]
fn a_client_that_stops_waiting_for_a_lock_leaves_its_queue_in_a_read_only_keyspace() {
    let _guard = run_in_pairs();
    let member = &start(&[]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        for id in [1, 2] {
            client.rpc("Lease.LeaseGrant", &format!("ID: {id} TTL: 600")).await.unwrap();
        }
        client.rpc("Lock.Lock", r#"name: "l" lease: 1"#).await.unwrap();
        let mut watch = client.open(&Method::named("Watch.Watch"), &Vec::new());
        watch.send(r#"create_request { key: "l/2" }"#).await;
        with_timeout(watch.receive()).await.unwrap().unwrap();
        tokio::select! {
            locked = client.rpc("Lock.Lock", r#"name: "l" lease: 2"#) => panic!("{locked:?}"),
            _ = async {
                with_timeout(watch.receive()).await;
                run(member, "keyspace update default --state=read-only")
            } => {}
        }
    });
    wait_for_status(member, "default", "keys, 1,");
}
