//! Tests when client ports accept connections, what they serve, and the socket options.

use std::net::TcpListener;

use std::io::ErrorKind;

use kit::grpc::Client;
use kit::namespace::Namespace;
use kit::runtime::new_runtime;

use super::*;

#[test]
fn requests_wait_on_the_client_port_until_there_is_a_quorum() {
    for program in programs() {
        let mut members = ["m1", "m2"].map(|name| member(&program, name, &[]));
        let cluster = members.each_ref().map(Member::initial_cluster_entry).join(",");
        members.iter_mut().for_each(|member| member.set_initial_cluster(&cluster, false));
        members[0].spawn();
        let is_etcd = matches!(program, Program::Etcd(_));
        logged(&members[0], if is_etcd { "now serving peer/client" } else { "starting corestone" });
        let requests = [
            ("/version", ""),
            ("/livez", ""),
            ("/v3/maintenance/status", "{}"),
            ("/v3/kv/range", r#"{"key":"YQ==","serializable":true}"#),
        ];
        let waiting = requests.map(|(path, body)| {
            let mut stream = connect(address_of(&members[0].client_url()));
            send_request(&mut stream, path, body);
            stream.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
            assert_eq!(stream.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock, "{path}");
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            stream
        });
        members[1].restart();
        for mut stream in waiting {
            let response = read_response(&mut stream);
            assert!(response.contains(" 200 OK"), "{program:?}: {response}");
        }
    }
}

#[test]
fn the_client_port_accepts_connections_while_a_member_waits_to_join() {
    let silent_peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut member = member(&CORESTONE, "m", &[]);
    let other = silent_peer.local_addr().unwrap();
    let cluster = format!("{},other=http://{other}", member.initial_cluster_entry());
    member.set_initial_cluster(&cluster, true);
    member.spawn();
    logged(&member, "failed to get cluster response");
    connect(address_of(&member.client_url()));
}

#[test]
fn without_the_gateway_an_http_url_gives_no_access_to_the_store() {
    let runtime = new_runtime();
    let serves_grpc = |address: &str| {
        let url = format!("http://{address}");
        runtime.block_on(async { Client::lazy(&url).rpc("KV.Range", r#"key: "a""#).await.is_ok() })
    };
    for program in programs() {
        let http = free_address();
        let mut member =
            Member::start(&program, &[&format!("--listen-client-http-urls=http://{http}")]);
        call(connect(&http), "/v3/maintenance/status", "{}");
        member.kill();
        member.add_flag("--enable-grpc-gateway=false");
        member.restart();
        assert_healthy(connect(&http));
        assert!(request(connect(&http), "/version", "").contains("etcdserver"));
        assert!(request(connect(&http), "/v3/maintenance/status", "{}").contains(" 404 "));
        assert!(
            serves_grpc(address_of(&member.client_url())) && !serves_grpc(&http),
            "{program:?}"
        );
    }
}

#[test]
fn members_share_a_port_only_with_socket_reuse_port() {
    let Some(_namespace) = Namespace::enter() else { return };
    let listen = "--listen-client-urls=http://0.0.0.0:2379";
    let flags = [listen, "--socket-reuse-port", "--socket-reuse-address"];
    let (_first, _second) = (Member::start(&CORESTONE, &flags), Member::start(&CORESTONE, &flags));
    assert_healthy(connect("127.0.0.1:2379"));
    let mut third = Member::unstarted(&CORESTONE, &[listen, "--socket-reuse-address"]);
    assert!(format!("{:?}", third.try_restart().unwrap_err()).contains("in use"));
}
