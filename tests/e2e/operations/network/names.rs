//! Tests the spellings of URLs, and peer names that resolve late or change their address.

use kit::namespace::Namespace;
use serde_json::json;

use super::*;

#[test]
fn peers_are_found_when_their_names_appear_and_when_they_move() {
    let Some(namespace) = Namespace::enter() else { return };
    let mut members = [1, 2].map(|n| {
        let listen = format!("--listen-peer-urls=http://127.0.0.{n}:2380");
        let advertise = format!("--initial-advertise-peer-urls=http://m{n}.test:2380");
        let mut member = member(&CORESTONE, &format!("m{n}"), &[listen, advertise]);
        member.set_initial_cluster("m1=http://m1.test:2380,m2=http://m2.test:2380", false);
        member.spawn();
        member
    });
    members.iter().for_each(|member| drop(logged(member, "starting corestone")));
    namespace.set_hosts("127.0.0.1 m1.test\n127.0.0.2 m2.test");
    members.iter_mut().for_each(|member| member.wait_until_ready().unwrap());

    // The second member returns at another address, where it cannot find the first.
    members[1].kill();
    namespace.set_hosts("127.0.0.3 m2.test");
    members[1].add_flag("--listen-peer-urls=http://127.0.0.3:2380");
    members[1].restart();
    assert_healthy(connect(address_of(&members[1].client_url())));
}

#[test]
fn unusual_spellings_give_the_urls_and_ids_that_etcd_gives() {
    let Some(_namespace) = Namespace::enter() else { return };
    let flags = [
        "--listen-client-urls=HTTP://u@[::ffff:127.0.0.1]:02379?x",
        "--listen-metrics-urls= http://127.0.0.1:",
        "--listen-peer-urls=Http://127.0.0.1:2380#x",
        "--initial-advertise-peer-urls=HTTP://localhost:2380#,http://localhost:2380",
        "--initial-cluster=default= hTTp://localhost:2380",
        "--strict-reconfig-check=false",
        "--max-learners=20",
    ];
    for program in programs() {
        let _member = Member::start(&program, &flags);
        let call = |path, body: Value| call(connect("127.0.0.1:2379"), path, &body.to_string());
        let list = call("/v3/cluster/member/list", json!({}));
        assert_eq!(list["members"][0]["ID"], 0x8e9e_05c5_2164_694d_u64.to_string());
        for (spelling, stored) in [
            (" HTTP://A.test:01 ", "http://A.test:01"),
            ("http://:2", "http://:2"),
            ("http://a.test:", "http://a.test:"),
            ("http://a.test:99999?x#", "http://a.test:99999?x"),
            ("https://u:p@[fe80::1%25lo]:3", "https://u:p@[fe80::1%25lo]:3"),
            ("unix://a.test:4", "unix://a.test:4"),
            ("UNIXS://./a b/é", "unixs://./a%20b/%C3%A9"),
            ("unix:a.sock", "unix:a.sock"),
        ] {
            let request = json!({"peerURLs": [spelling], "isLearner": true});
            let added = call("/v3/cluster/member/add", request);
            assert_eq!(added["member"]["peerURLs"], json!([stored]), "{program:?}");
        }
    }
}
