//! The benchmark's client with TLS and authentication, and its message for each way in which
//! connecting can fail.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::time::Duration;

use bench::client::{
    BlockingClient, Connection, Endpoint, Protocol, Security, SecurityFlags, WatchOptions, http_get,
};
use bench::cluster::Certificates;
use kit::process::{Member, Program, etcd};
use net::etcd::proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserGrantRoleRequest,
};
use tempfile::TempDir;

use crate::client::{CORESTONE, QUICK_ELECTION, TIMEOUT, run};

fn certificates() -> (TempDir, Certificates) {
    let directory = TempDir::new().unwrap();
    let certificates = Certificates::issue(directory.path(), &["127.0.0.1"]).unwrap();
    (directory, certificates)
}

/// The URL of each protocol that the member serves.
fn urls(member: &Member, scheme: &str) -> Vec<(Protocol, String)> {
    let mut urls = vec![(Protocol::Grpc, member.client_url().replace("http", scheme))];
    if *member.program() == CORESTONE {
        let (host, port) = member.binary_address();
        urls.push((Protocol::Binary, format!("{scheme}://{host}:{port}")));
    }
    urls
}

async fn connect(url: &str, security: &Security, protocol: Protocol) -> Result<Connection, String> {
    let connection = Connection::connect(&url.parse().unwrap(), security, protocol).await;
    connection.map_err(|error| error.to_string())
}

#[track_caller]
fn assert_says(message: &str, url: &str, remedy: &str) {
    println!("{message}");
    assert!(message.contains(url) && message.contains(remedy), "no {remedy:?} in: {message}");
}

#[test]
fn mutual_tls_with_corestone() {
    mutual_tls(&CORESTONE);
}

#[test]
fn mutual_tls_with_etcd() {
    etcd().inspect(mutual_tls);
}

fn mutual_tls(program: &Program) {
    let ((_kept, ours), (_also_kept, foreign)) = (certificates(), certificates());
    let mut member = Member::unstarted(program, &QUICK_ELECTION);
    let urls = urls(&member, "https");
    for (protocol, url) in &urls {
        let port = if *protocol == Protocol::Grpc { "client" } else { "binary" };
        member.add_flag(&format!("--listen-{port}-urls={url}"));
    }
    for flag in ours.member_flags().iter().filter(|flag| !flag.starts_with("--peer")) {
        member.add_flag(flag);
    }
    member.restart();

    let (good, foreign) = (ours.client_flags(), foreign.client_flags());
    let untrusting = SecurityFlags { cacert: foreign.cacert.clone(), ..good.clone() };
    let careless = SecurityFlags { insecure_skip_tls_verify: true, ..untrusting.clone() };
    let anonymous = SecurityFlags { cert: None, key: None, ..good.clone() };
    let stranger = SecurityFlags { cacert: good.cacert.clone(), ..foreign };
    for (protocol, url) in &urls {
        for (url, flags) in [(url.clone(), &careless), (url.replace("https://", ""), &good)] {
            run(async {
                let connection = connect(&url, &flags.load().unwrap(), *protocol).await.unwrap();
                connection.put(b"k", &vec![1; 500_000], 0).await.unwrap();
                let got = connection.get(b"k", Default::default()).await.unwrap();
                assert_eq!(got.value_bytes, 500_000);
            });
        }
        for (url, flags, remedy) in [
            (url.clone(), &untrusting, "--cacert"),
            (url.clone(), &anonymous, "pass a client certificate with --cert"),
            (url.clone(), &stranger, "a CA that the server trusts"),
            (url.replace("127.0.0.1", "localhost"), &good, "a name that its certificate lists"),
            (url.replace("https", "http"), &good, "use https://"),
        ] {
            let security = flags.load().unwrap();
            assert_says(&run(connect(&url, &security, *protocol)).unwrap_err(), &url, remedy);
            let metrics = http_get(&url.parse().unwrap(), &security, "/metrics", TIMEOUT);
            assert_says(&metrics.unwrap_err().to_string(), &url, remedy);
        }
    }
    let metrics = http_get(&urls[0].1.parse().unwrap(), &good.load().unwrap(), "/metrics", TIMEOUT);
    assert!(metrics.unwrap().contains("etcd_server_has_leader 1"));
}

#[test]
fn logins_with_corestone() {
    logins(&CORESTONE);
}

#[test]
fn logins_with_etcd() {
    etcd().inspect(logins);
}

fn logins(program: &Program) {
    let member = Member::start(program, &[&QUICK_ELECTION[..], &["--bcrypt-cost=4"]].concat());
    let endpoint: Endpoint = member.client_url().parse().unwrap();
    let flags = SecurityFlags { user: Some("root:se:cret".into()), ..SecurityFlags::default() };
    let root = flags.load().unwrap();
    assert!(!format!("{flags:?} {root:?}").contains("cret"));

    // This client connects before authentication is on, and logs in when it has to.
    let mut admin = BlockingClient::open(&endpoint, &root).unwrap();
    let (name, password) = (|| "root".to_owned(), || "se:cret".to_owned());
    let user = AuthUserAddRequest { name: name(), password: password(), ..Default::default() };
    let grant = AuthUserGrantRoleRequest { user: name(), role: name() };
    let () = admin.call("/etcdserverpb.Auth/UserAdd", &user).unwrap();
    let () =
        admin.call("/etcdserverpb.Auth/RoleAdd", &AuthRoleAddRequest { name: name() }).unwrap();
    let () = admin.call("/etcdserverpb.Auth/UserGrantRole", &grant).unwrap();
    let () = admin.call("/etcdserverpb.Auth/AuthEnable", &AuthEnableRequest {}).unwrap();
    admin.put(b"k", b"").unwrap();

    let logins = || {
        let metrics = http_get(&endpoint, &Security::default(), "/metrics", TIMEOUT).unwrap();
        let counter = "grpc_server_started_total{grpc_method=\"Authenticate\"";
        let line = metrics.lines().find(|line| line.starts_with(counter)).unwrap();
        line.rsplit(' ').next().unwrap().parse::<u32>().unwrap()
    };
    for (protocol, url) in urls(&member, "http") {
        run(async {
            let before = logins();
            let open = async || connect(&url, &root, protocol).await.unwrap();
            let (first, second, third) = (open().await, open().await, open().await);
            // Setting the password, even to the same one, ends the user's sessions.
            let change = AuthUserChangePasswordRequest {
                name: name(),
                password: password(),
                ..Default::default()
            };
            let grpc = connect(&member.client_url(), &root, Protocol::Grpc).await.unwrap();
            let () = grpc.call("/etcdserverpb.Auth/UserChangePassword", &change).await.unwrap();
            let options = WatchOptions { key: b"k", ..WatchOptions::default() };
            let (put, watch) = (|| first.put(b"k", b"", 0), second.watch(&options, |_| {}));
            tokio::try_join!(put(), put(), watch, third.lease_grant(0, 100)).unwrap();
            if protocol == Protocol::Grpc {
                assert_eq!(logins() - before, 1, "the connections share one login");
            }

            let wrong = connect(&url, &root.with_user("root", "guess"), protocol).await;
            assert_says(&wrong.unwrap_err(), &url, "check --user and --password");
            let anonymous = connect(&url, &Security::default(), protocol).await.unwrap();
            assert_says(&anonymous.put(b"k", b"", 0).await.unwrap_err().to_string(), "", "--user");
        });
    }
    for (protocol, url) in urls(&member, "https") {
        assert_says(&run(connect(&url, &root, protocol)).unwrap_err(), &url, "use http://");
    }
}

#[test]
fn an_unreachable_endpoint_is_explained() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (endpoint, plain) = (url.parse().unwrap(), Security::default());
    let get = || http_get(&endpoint, &plain, "/", Duration::from_millis(200)).unwrap_err();
    let open = || run(connect(&url, &plain, Protocol::Grpc)).unwrap_err();
    assert_says(&get().to_string(), &url, "did not respond in time");
    assert_says(&open(), &url, "did not respond in time");
    drop(listener);
    assert_says(&get().to_string(), &url, "check that the server is running");
    assert_says(&open(), &url, "check that the server is running");
}

#[test]
fn a_redirect_and_a_response_that_is_too_long_or_cut_short_are_refused() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    for (head, size_bytes, reason) in [
        ("302 Found\r\nlocation: /", 0, "HTTP status 302"),
        ("200 OK", (16 << 20) + 1, "exceeds 16 MiB"),
        ("200 OK\r\ncontent-length: 9", 8, "closed the connection"),
    ] {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let (mut socket, _) = listener.accept().unwrap();
                BufReader::new(&socket).lines().find(|line| line.as_ref().unwrap().is_empty());
                let response = format!("HTTP/1.1 {head}\r\n\r\n{}", "x".repeat(size_bytes));
                // The client may leave before the end.
                let _ = socket.write_all(response.as_bytes());
            });
            let body = http_get(&url.parse().unwrap(), &Security::default(), "/", TIMEOUT);
            assert_says(&body.unwrap_err().to_string(), &url, reason);
        });
    }
}

#[test]
fn unusable_flags_are_explained() {
    let ((directory, ours), (_kept, foreign)) = (certificates(), certificates());
    let good = ours.client_flags();
    let missing = Some(directory.path().join("missing"));
    for (flags, wanted) in [
        (SecurityFlags { cacert: missing.clone(), ..good.clone() }, "missing cannot be used"),
        (SecurityFlags { key: missing, ..good.clone() }, "missing cannot be used"),
        (SecurityFlags { cert: good.key.clone(), ..good.clone() }, "contains no certificate"),
        (SecurityFlags { key: good.cert.clone(), ..good.clone() }, "contains no private key"),
        (
            SecurityFlags { key: foreign.client_flags().key, ..good.clone() },
            "does not match the key",
        ),
        (SecurityFlags { key: None, ..good.clone() }, "must be given together"),
        (SecurityFlags { password: Some("p".into()), ..good.clone() }, "needs --user"),
    ] {
        assert_says(&flags.load().unwrap_err().to_string(), "", wanted);
    }
}
