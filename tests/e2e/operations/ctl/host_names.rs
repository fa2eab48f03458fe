//! Tests that a request for a keyspace's host name never reaches the default keyspace, although the member
//! sees no TLS server name.

use std::sync::Arc;

use corestone_client::{Client, Options, ShardedClient};
use kit::ca::CertificateAuthority;
use kit::http::post;
use kit::process::Member;
use kit::runtime::block_on;
use kit::tool::{Tool, member};
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;
use tokio_rustls::TlsAcceptor;

use crate::launchers::private_dns::with_private_dns;

const ORDERS: &str = "orders.keyspace.test";
const MISSPELLED: &str = "odrers.keyspace.test";
/// Names that stand for the default keyspace. Kubernetes gives the last two to ordinary services and pods.
const ORDINARY: [&str; 4] =
    ["db.test", "default.keyspace.test", "etcd.keyspace.svc.test", "m-0.keyspace.prod.svc"];
const REFUSAL: &str = "name the keyspace";

/// A member with the keyspace `orders`, and with the key `job` in the default keyspace.
fn member_with_job() -> Member {
    let member = member(&[]);
    Tool::ctl(&member).ok("keyspace create orders");
    Tool::ctl(&member).ok("put job kept");
    member
}

fn address_of(member: &Member) -> String {
    member.client_url().replace("http://", "")
}

/// Ends TLS and forwards TCP, until the process exits. Returns its port.
fn start_proxy(ca: &CertificateAuthority, member: &Member) -> u16 {
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let key = PrivateKeyDer::from_pem_file(ca.path("proxy.key")).unwrap();
    let mut config = config.with_single_cert(vec![ca.certificate("proxy")], key).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let (acceptor, target) = (TlsAcceptor::from(Arc::new(config)), address_of(member));
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let port = listener.local_addr().unwrap().port();
    let serve = async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (handshake, connecting) =
                (acceptor.accept(socket), TcpStream::connect(target.clone()));
            tokio::spawn(async {
                tokio::io::copy_bidirectional(&mut handshake.await?, &mut connecting.await?).await
            });
        }
    };
    std::thread::spawn(move || runtime.block_on(serve));
    port
}

#[test]
fn clients_are_refused_without_tls_and_behind_a_proxy_that_ends_it() {
    with_private_dns(|zone| {
        let (member, ca) = (member_with_job(), CertificateAuthority::new());
        let hosts = [&[ORDERS, MISSPELLED], &ORDINARY[..]].concat();
        hosts.iter().for_each(|host| zone.add_host(host));
        ca.sign_for_hosts("proxy", vec![ServerAuth], &hosts);
        let ports = [("https", start_proxy(&ca, &member)), ("http", member.binary_address().1)];
        let at = |host: &str| {
            let ctl = |(scheme, port)| Tool::ctl_at(&format!("{scheme}://{host}:{port}"));
            ports.map(|it| ctl(it).with(&format!("--cacert={}", ca.path("ca.pem").display())))
        };
        for ctl in [ORDERS, MISSPELLED].into_iter().flat_map(at) {
            // The last two use gRPC.
            for line in
                ["del job", "lease grant 60", "del job --max-request-bytes=1MB", "role add r"]
            {
                ctl.fails(line, 1, REFUSAL);
            }
        }
        if let Some(mut etcdctl) = Tool::etcdctl(&member) {
            etcdctl.words[1] = format!("--endpoints=https://{MISSPELLED}:{}", ports[0].1);
            etcdctl.fails(&format!("del job --cacert={}", ca.path("ca.pem").display()), 1, REFUSAL);
        }
        for ctl in at(ORDERS) {
            ctl.ok("--keyspace=orders put job new");
            ctl.ok("--keyspace=orders role list");
            ctl.ok("--keyspace=orders keyspace list");
        }
        for ctl in ORDINARY.into_iter().flat_map(at) {
            assert_eq!(ctl.ok("get job"), "job\nkept\n");
            assert_eq!(ctl.ok("role list"), "");
        }
        for ctl in at(MISSPELLED) {
            assert_eq!(ctl.ok("--keyspace=default get job --max-recv-bytes=1MB"), "job\nkept\n");
        }
        // This client would go on to the leader's own URL, which shows nothing of the keyspace.
        let options = Options::new([format!("{ORDERS}:{}", ports[1].1)]);
        let refusal = block_on(ShardedClient::connect(options.into())).err().expect("a refusal");
        assert!(refusal.to_string().contains(REFUSAL), "{refusal}");
    });
}

#[test]
fn endpoints_must_agree_on_the_keyspace() {
    with_private_dns(|zone| {
        let member = member_with_job();
        let (own, port) = (address_of(&member), member.binary_address().1);
        zone.add_host(ORDERS);
        let mixed = [own.clone(), format!("{ORDERS}:{port}")];
        let ctl = Tool::ctl_at(&mixed.join(","));
        for line in ["del job", "role add r"] {
            ctl.fails(line, 128, "different keyspaces");
        }
        assert_eq!(ctl.ok("--keyspace=default get job"), "job\nkept\n");
        ctl.ok("--keyspace=default keyspace list");
        Tool::ctl_at(&format!("{own},{}:{port},{}:{port}", ORDINARY[2], ORDINARY[3])).ok("get job");
        block_on(async {
            let client = Client::connect_with(Options::new([&own])).await.unwrap();
            let unnamed = Client::connect_scoped(Options::new([&own]).in_keyspace("")).await;
            for (refusal, text) in [
                (client.set_endpoints(mixed.clone()).err(), "different keyspaces"),
                (Client::connect_with(Options::new(mixed)).await.err(), "different keyspaces"),
                (unnamed.err(), "name is empty"),
            ] {
                assert!(refusal.expect(text).to_string().contains(text));
            }
        });
    });
}

/// Deletes the key `job` over HTTP/2, and returns whether that was refused for its host name.
async fn is_misdirected(member: &Member, is_grpc: bool, (name, value): (&str, &str)) -> bool {
    let (path, content_type, body) = match is_grpc {
        true => ("/etcdserverpb.KV/DeleteRange", "application/grpc", "\0\0\0\0\x05\x0a\x03job"),
        false => ("/v3/kv/deleterange", "application/json", r#"{"key":"am9i"}"#),
    };
    let socket = TcpStream::connect(address_of(member)).await.unwrap();
    let (http2, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let head = http::Request::post(format!("http://upstream{path}")).header(name, value);
    let head = head.header("content-type", content_type).body(()).unwrap();
    let (response, mut request) = http2.ready().await.unwrap().send_request(head, false).unwrap();
    request.send_data(body.into(), true).unwrap();
    response.await.unwrap().status() == 421
}

#[test]
fn the_host_name_counts_in_every_header_in_which_a_proxy_passes_it_on() {
    let member = member_with_job();
    let delete = |target: &str, headers: &str| {
        post(&member.client_url(), target, headers, r#"{"key":"am9i"}"#).status
    };
    let path = "/v3/kv/deleterange";
    for (name, value) in [
        ("x-forwarded-host", "orders.keyspace.test:443"),
        ("x-forwarded-host", "balancer.test, ORDERS.Keyspace.test."),
        ("x-forwarded-host", MISSPELLED),
        ("forwarded", r#"for=192.0.2.1;host="orders.keyspace.test:443";proto=https"#),
        ("x-original-host", ORDERS),
        ("x-envoy-original-host", ORDERS),
        ("host", ORDERS),
    ] {
        for is_grpc in [true, false] {
            assert!(block_on(is_misdirected(&member, is_grpc, (name, value))), "{name}: {value}");
        }
        if name != "host" {
            assert_eq!(delete(path, &format!("{name}: {value}\r\n")), 421, "{name}: {value}");
        }
    }
    assert_eq!(delete(&format!("http://{MISSPELLED}{path}"), ""), 421);
    let forwarded = format!("X-Forwarded-Host: {ORDERS}\r\n");
    for (name, status) in [("orders", 200), ("default", 421)] {
        assert_eq!(delete(path, &format!("{forwarded}corestone-keyspace: {name}\r\n")), status);
    }
    for names in [&[""][..], &["", "orders"], &["orders", ""], &["orders", "orders"]] {
        let headers = names.iter().map(|name| format!("corestone-keyspace: {name}\r\n"));
        assert_eq!(delete(path, &String::from_iter(headers)), 400, "{names:?}");
    }
    assert_eq!(Tool::ctl(&member).ok("get job"), "job\nkept\n");
    assert_eq!(delete(path, &format!("X-Forwarded-Host: {}\r\n", ORDINARY.join(", "))), 200);
    assert_eq!(Tool::ctl(&member).ok("get job"), "");
}
