//! Tests TLS for clients and peers: certificate verification and reloading, protocol options, and
//! self-signed certificates. The tests' gRPC client has no TLS support, so it connects through a
//! local proxy that adds TLS.

use std::process::Command;

use bytes::Bytes;
use kit::ca::CertificateAuthority;
use kit::fields::{list, text};
use kit::grpc::Client;
use kit::ports::free_port;
use kit::process::{Cluster, Member, Program, etcdctl_binary};
use kit::runtime::{block_on, with_timeout};
use rcgen::ExtendedKeyUsagePurpose;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::version::{TLS12, TLS13};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::load::created;
use crate::{TIMEOUT, WAIT};

/// Puts, gets, large values and watches work over TLS. A client without a trusted certificate is
/// refused.
pub fn check(program: &Program) {
    let (ours, untrusted) = (CertificateAuthority::new(), CertificateAuthority::new());
    ours.sign("server", ExtendedKeyUsagePurpose::ServerAuth);
    ours.sign("client", ExtendedKeyUsagePurpose::ClientAuth);
    untrusted.sign("client", ExtendedKeyUsagePurpose::ClientAuth);
    std::fs::copy(untrusted.path("client.pem"), ours.path("stranger.pem")).unwrap();
    std::fs::copy(untrusted.path("client.key"), ours.path("stranger.key")).unwrap();
    let port = free_port();
    let mut member = Member::unstarted(program, &[]);
    let urls = format!("{},https://127.0.0.1:{port}", member.client_url());
    member.add_flag(&format!("--listen-client-urls={urls}"));
    member.add_flag("--client-cert-auth");
    for (flag, name) in [("cert", "server.pem"), ("key", "server.key"), ("trusted-ca", "ca.pem")] {
        member.add_flag(&format!("--{flag}-file={}", ours.path(name).display()));
    }
    member.spawn();
    member.wait_until_ready().unwrap();
    block_on(async {
        let by_grpc = ours.connector_for(Some("client"), "h2");
        let client = Client::connect(&tunnel(port, by_grpc).await).await;
        let mut watch = created(&client, r#"key: "big""#).await;
        for size_bytes in [1, 16_384, 1_000_000] {
            let value = "x".repeat(size_bytes);
            let put = format!(r#"key: "big" value: "{value}""#);
            client.rpc("KV.Put", &put).await.unwrap();
            let range = client.rpc("KV.Range", r#"key: "big""#).await.unwrap();
            assert_eq!(text(&list(&range, "kvs")[0], "value"), value);
            let seen = with_timeout(watch.receive()).await.unwrap().unwrap();
            assert_eq!(text(&list(&seen, "events")[0], "kv.value"), value);
        }
        for noise in ["GET /health HTTP/1.1\r\nHost: m\r\n\r\n", &"\x16\x03\x01".repeat(30_000)] {
            let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            // The server may close the connection before it has read everything.
            let _ = stream.write_all(noise.as_bytes()).await;
            let _ = with_timeout(stream.read_to_end(&mut Vec::new())).await;
        }
        assert!(health(port, &ours.connector(Some("client"))).await.contains("200 OK"));
        assert_eq!(health(port, &ours.connector(None)).await, "");
        assert_eq!(health(port, &ours.connector(Some("stranger"))).await, "");
        assert_eq!(health(port, &untrusted.connector(Some("client"))).await, "");
    });
    check_etcdctl(&ours, port);
    block_on(async {
        let connector = ours.connector(Some("client"));
        assert_eq!(server_certificate(port, &connector).await, ours.certificate("server"));
        ours.sign("server", ExtendedKeyUsagePurpose::ServerAuth);
        assert_eq!(
            server_certificate(port, &connector).await,
            ours.certificate("server"),
            "the certificate is reloaded"
        );
        if let Program::Corestone(_) = program {
            let renewed = ours.certificate("server");
            std::fs::write(ours.path("server.pem"), "half a").unwrap();
            assert_eq!(
                server_certificate(port, &connector).await,
                renewed,
                "a partial file is ignored"
            );
        }
    });
}

/// The certificate that the member presents.
async fn server_certificate(port: u16, connector: &TlsConnector) -> CertificateDer<'static> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let stream = connector.connect(name, stream).await.unwrap();
    let (_, session) = stream.get_ref();
    session.peer_certificates().unwrap()[0].clone().into_owned()
}

fn check_etcdctl(ca: &CertificateAuthority, port: u16) {
    let Some(tool) = etcdctl_binary("3.7") else { return };
    let mut command = Command::new(tool);
    command.arg(format!("--endpoints=https://127.0.0.1:{port}"));
    for (flag, name) in [("cacert", "ca.pem"), ("cert", "client.pem"), ("key", "client.key")] {
        command.arg(format!("--{flag}={}", ca.path(name).display()));
    }
    let output = command.args(["put", "a", "1"]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "OK\n", "{output:?}");
}

/// Returns the response to `GET /health`, or an empty string if the TLS connection is refused.
pub async fn health(port: u16, connector: &TlsConnector) -> String {
    let Ok(mut stream) = connect_tls(port, connector).await else { return String::new() };
    let request = b"GET /health HTTP/1.1\r\nHost: m\r\nConnection: close\r\n\r\n";
    let mut response = Vec::new();
    // The server may reject the certificate after the client's handshake has finished.
    let _ = stream.write_all(request).await;
    let _ = with_timeout(stream.read_to_end(&mut response)).await;
    String::from_utf8(response).unwrap()
}

async fn connect_tls(port: u16, connector: &TlsConnector) -> std::io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    connector.connect(ServerName::try_from("127.0.0.1").unwrap(), stream).await
}

/// Starts a proxy that forwards plaintext connections to `port` over TLS, and returns its URL.
pub async fn tunnel(port: u16, connector: TlsConnector) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut plain, _)) = listener.accept().await {
            let mut tls = connect_tls(port, &connector).await.unwrap();
            // Either side may close first.
            tokio::spawn(async move { copy_bidirectional(&mut plain, &mut tls).await.ok() });
        }
    });
    url
}

/// Tests HTTP and HTTPS on one port, `--tls-min-version`, and the gateway over HTTP/2.
pub fn check_options(program: &Program) {
    let ours = CertificateAuthority::new();
    ours.sign("server", ExtendedKeyUsagePurpose::ServerAuth);
    let port = free_port();
    let mut member = Member::unstarted(program, &["--tls-min-version=TLS1.3"]);
    let urls = format!("http://127.0.0.1:{port},https://127.0.0.1:{port}");
    member.add_flag(&format!("--listen-client-urls={urls}"));
    let metrics_port = free_port();
    member.add_flag(&format!("--listen-metrics-urls=https://127.0.0.1:{metrics_port}"));
    for (flag, name) in [("cert", "server.pem"), ("key", "server.key")] {
        member.add_flag(&format!("--{flag}-file={}", ours.path(name).display()));
    }
    // Hide the system's CA certificates, as in a minimal container. Serving clients does not need
    // them.
    member.set_command_hook(|command| {
        command.env("SSL_CERT_FILE", "/dev/null").env("SSL_CERT_DIR", "/nonexistent");
    });
    member.restart();
    block_on(async {
        let connector = ours.connector_of_versions(None, "http/1.1", &[&TLS12]);
        assert_eq!(health(port, &connector).await, "");
        let connector = ours.connector_of_versions(None, "http/1.1", &[&TLS13]);
        assert!(health(port, &connector).await.contains("200 OK"));
        if let Program::Corestone(_) = program {
            // The metrics port must not select HTTP/2, even if the client prefers it, as Prometheus
            // does.
            let connector = ours.connector_for(None, "h2,http/1.1");
            assert!(health(metrics_port, &connector).await.contains("200 OK"));
        }
        let client = Client::connect(&format!("http://127.0.0.1:{port}")).await;
        client.rpc("KV.Put", r#"key: "a" value: "1""#).await.unwrap();

        let tls = connect_tls(port, &ours.connector_for(None, "h2")).await.unwrap();
        let (requests, connection) = h2::client::handshake(tls).await.unwrap();
        tokio::spawn(connection);
        let mut requests = requests.ready().await.unwrap();
        let url = format!("https://127.0.0.1:{port}/v3/kv/range");
        let request = http::Request::post(url).body(()).unwrap();
        let (response, mut body) = requests.send_request(request, false).unwrap();
        // Split the body across two DATA frames.
        body.send_data(Bytes::from_static(br#"{"key":"#), false).unwrap();
        body.send_data(Bytes::from_static(br#""YQ=="}"#), true).unwrap();
        let response = with_timeout(response).await.unwrap();
        assert_eq!(response.status(), 200);
        let mut body = response.into_body();
        let mut text = Vec::new();
        while let Some(piece) = with_timeout(body.data()).await {
            text.extend_from_slice(&piece.unwrap());
        }
        let text = String::from_utf8(text).unwrap();
        assert!(text.contains(r#""value":"MQ==""#), "{text}");

        let mut requests = requests.ready().await.unwrap();
        let url = format!("https://127.0.0.1:{port}/v3/kv/range");
        let request = http::Request::post(url).header("grpc-timeout", "soon").body(()).unwrap();
        let (response, _) = requests.send_request(request, true).unwrap();
        assert_eq!(with_timeout(response).await.unwrap().status(), 400);
    });
}

/// Three members bootstrap a cluster with self-signed certificates, and a restart reuses them.
pub fn check_self_signed(program: &Program) {
    let mut cluster = Cluster::unstarted(program, 3, &["--auto-tls", "--peer-auto-tls"]);
    let tls = |url: String| url.replace("http://", "https://");
    let all: Vec<_> = cluster.members().iter().map(in_cluster).collect();
    for number in 0..3 {
        let member = cluster.member(number);
        let (client_url, peer_url) = (tls(member.client_url()), tls(member.peer_url()));
        member.add_flag(&format!("--listen-client-urls={client_url}"));
        member.add_flag(&format!("--listen-peer-urls={peer_url}"));
        member.add_flag(&format!("--initial-advertise-peer-urls={peer_url}"));
        member.set_initial_cluster(&all.join(","), false);
        member.spawn();
    }
    for number in 0..3 {
        cluster.member(number).wait_until_ready().unwrap();
    }
    let fixtures = cluster.member(0).data_directory().join("fixtures");
    let made = std::fs::read(fixtures.join("client/cert.pem")).unwrap();
    cluster.member(0).kill();
    cluster.member(0).restart();
    assert_eq!(std::fs::read(fixtures.join("client/cert.pem")).unwrap(), made);
    let url = tls(cluster.client_url(0));
    let Some(tool) = etcdctl_binary("3.7") else { return };
    for (flag, is_accepted) in [("--insecure-skip-tls-verify", true), ("--debug=false", false)] {
        let mut command = Command::new(&tool);
        command.args(["--command-timeout=2s", &format!("--endpoints={url}"), flag]);
        let output = command.args(["put", "a", "1"]).output().unwrap();
        assert_eq!(output.status.success(), is_accepted, "{output:?}");
    }
}

/// Two members bootstrap a cluster over peer TLS and a third joins. A member with an untrusted
/// certificate is refused.
pub fn check_peers(program: &Program) {
    let (ours, untrusted) = (CertificateAuthority::new(), CertificateAuthority::new());
    for ca in [&ours, &untrusted] {
        ca.sign_for_peers("peer");
    }
    let mut initial_members = [tls_member(program, "m0", &ours), tls_member(program, "m1", &ours)];
    let known = initial_members.each_ref().map(in_cluster).join(",");
    for member in &mut initial_members {
        member.set_initial_cluster(&known, false);
        member.spawn();
    }
    initial_members.iter_mut().for_each(|member| member.wait_until_ready().unwrap());
    let join = |member: &mut Member| {
        let all = format!("{known},{}", in_cluster(member));
        member.set_initial_cluster(&all, true);
        member.spawn();
    };
    let mut outsider = tls_member(program, "m2", &untrusted);
    join(&mut outsider);
    // It cannot fetch the member list.
    let logged = outsider.log().wait_for("failed to get cluster response", TIMEOUT);
    assert!(logged.is_some(), "{}", outsider.log().tail(9));
    outsider.kill();

    let mut third = tls_member(program, "m2", &ours);
    block_on(async {
        let client = Client::connect(&initial_members[0].client_url()).await;
        client.rpc("KV.Put", r#"key: "a" value: "1""#).await.unwrap();
        let add = format!("peerURLs: {:?}", tls_peer_url(&third));
        client.rpc("Cluster.MemberAdd", &add).await.unwrap();
    });
    join(&mut third);
    third.wait_until_ready().unwrap();
    // The cluster now survives the loss of an initial member.
    initial_members[0].kill();
    block_on(async {
        let client = Client::connect(&third.client_url()).await;
        let put = async || client.rpc("KV.Put", r#"key: "a" value: "2""#).await;
        WAIT.until_async("a put", put).await;
        let range = client.rpc("KV.Range", r#"key: "a""#).await.unwrap();
        assert_eq!(text(&list(&range, "kvs")[0], "value"), "2");
    });
}

fn tls_peer_url(member: &Member) -> String {
    member.peer_url().replace("http://", "https://")
}

fn in_cluster(member: &Member) -> String {
    format!("{}={}", member.name(), tls_peer_url(member))
}

/// An unstarted member that uses certificates from `ca` for peer TLS.
fn tls_member(program: &Program, name: &str, ca: &CertificateAuthority) -> Member {
    let mut member = Member::unstarted(program, &[]);
    member.set_name(name);
    let url = tls_peer_url(&member);
    member.add_flag(&format!("--listen-peer-urls={url}"));
    member.add_flag(&format!("--initial-advertise-peer-urls={url}"));
    member.add_flag("--peer-client-cert-auth");
    // The initial members have not been connected long enough to pass the strict check.
    member.add_flag("--strict-reconfig-check=false");
    for (flag, name) in [("cert", "peer.pem"), ("key", "peer.key"), ("trusted-ca", "ca.pem")] {
        member.add_flag(&format!("--peer-{flag}-file={}", ca.path(name).display()));
    }
    member
}
