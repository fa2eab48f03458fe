//! Tests the call with which a copy reads the TTLs of many leases, and a source that lacks it.

use std::collections::BTreeMap;

use kit::blocking::Client;
use kit::http;
use kit::process::{Cluster, etcd};
use kit::scrape::Scrape;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{LeasesRequest, LeasesResponse};
use serde_json::json;

use super::{ctl, grant, leases, start_source, start_standby, wait_for_equal_hash};
use crate::query::{ctl as tool, retry_rpc};
use crate::{corestone, run_in_pairs};

/// Returns the TTLs by ID, and the number of pages.
fn all_ttls(url: String) -> (BTreeMap<i64, i64>, usize) {
    let (client, mut ttls, mut pages) = (Client::at(url, None), BTreeMap::new(), 0);
    loop {
        let request =
            LeasesRequest { after_id: *ttls.keys().next_back().unwrap_or(&0), ids: Vec::new() };
        let page: LeasesResponse = client.call(Method::StandbyLeases, request);
        ttls.extend(page.leases.iter().map(|lease| (lease.id, lease.ttl_s)));
        pages += 1;
        if !page.more {
            return (ttls, pages);
        }
    }
}

#[test]
fn a_standby_copies_many_leases_without_a_call_for_each() {
    let _guard = run_in_pairs();
    let source = Cluster::start(&corestone(), 1, &["--max-txn-ops=2000"]);
    let (url, standby) = (source.client_url(0), start_standby(&source, 1, &[]));
    wait_for_equal_hash(&standby.members()[0]);
    for batch in 0..10 {
        let put = |key| format!("put --ttl={} {batch}/{key} x\n", 3_600 + key);
        tool(&source.members()[0])
            .ok(&format!("txn < \n{}\n\n", String::from_iter((0..1_700).map(put))));
    }
    wait_for_equal_hash(&standby.members()[0]);
    assert_eq!(Scrape::of(&url).sum("grpc_server_started_total grpc_method=LeaseTimeToLive"), 0.0);
    [i64::MIN, -1, i64::MAX].into_iter().for_each(|id| grant(&url, id, 600));
    ctl(&standby.members()[0], "follow promote --fence").unwrap();
    let (expected, pages) = all_ttls(url);
    assert_eq!((expected.len(), expected.values().max(), pages), (17_003, Some(&5_299), 2));
    assert!(all_ttls(standby.client_url(0)).0 == expected);
}

#[test]
fn etcd_is_asked_for_each_lease() {
    let Some(etcd) = etcd() else { return };
    let _guard = run_in_pairs();
    let source = start_source(&etcd, 1);
    let (url, standby) = (source.client_url(0), start_standby(&source, 1, &[]));
    wait_for_equal_hash(&standby.members()[0]);
    (1..=2).for_each(|id| grant(&url, id, 600 * id));
    retry_rpc(&url, "KV.Put", r#"key: "k" lease: 1"#);
    ctl(&standby.members()[0], "follow promote --fence").unwrap();
    assert_eq!(leases(&standby.client_url(0)), [(1, 600, 1), (2, 1_200, 0)]);
}

#[test]
fn the_ttls_need_the_permissions_of_the_calls_that_they_replace() {
    let _guard = run_in_pairs();
    let source = start_source(&corestone(), 1);
    let (url, member) = (source.client_url(0), &source.members()[0]);
    grant(&url, 1, 600);
    for words in [
        "put k v --lease=1",
        "user add root:x",
        "user grant-role root root",
        "user add ann:x",
        "user add bob:x",
        "role add reader",
        "role grant-permission reader read k",
        "user grant-role ann reader",
        "auth enable",
    ] {
        ctl(member, words).unwrap();
    }
    for (name, statuses) in
        [("root", [200, 200]), ("ann", [200, 200]), ("bob", [403, 200]), ("", [400, 400])]
    {
        let login = json!({ "name": name, "password": "x" }).to_string();
        let login = http::post(&url, "/v3/auth/authenticate", "", &login).json();
        let header = login["token"].as_str().map(http::authorization).unwrap_or_default();
        let post = |path, body: &str| http::post(&url, path, &header, body);
        let old = [post("/v3/lease/leases", "{}"), post("/v3/lease/timetolive", r#"{"ID":1}"#)];
        assert_eq!(old.map(|it| it.status), statuses, "{name}");
        for (body, status) in ["{}", r#"{"ids":[0,1,2]}"#].into_iter().zip(statuses) {
            let new = post("/v3/standby/leases", body);
            assert_eq!(new.status, status, "{name}");
            assert_eq!(
                new.json() == json!({ "leases": [{ "id": "1", "ttl_s": "600" }] }),
                status == 200
            );
        }
        for count in [1_025, 20_000] {
            let refusal = post("/v3/standby/leases", &json!({ "ids": vec![1; count] }).to_string());
            assert!(refusal.text.contains("too many leases"), "{refusal:?}");
        }
    }
}
