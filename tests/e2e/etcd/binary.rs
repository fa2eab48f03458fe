//! Tests authentication with passwords and with TLS client certificates on the binary protocol,
//! corestone's own alternative to gRPC.

use kit::ca::CertificateAuthority;
use kit::grpc::Client;
use kit::ports::free_port;
use kit::process::{Cluster, IoDriver, Member, Program};
use kit::runtime::block_on;
use kit::tool::{Tool, binary_endpoint};
use rcgen::ExtendedKeyUsagePurpose;

use crate::auth::{enable, login, rpc_as};

const NO_USER: &str = "Error: etcdserver: user name is empty\n";
const WRONG_PASSWORD: &str =
    "Error: etcdserver: authentication failed, invalid user ID or password\n";
const DENIED: &str = "Error: etcdserver: permission denied\n";

/// Runs `corestone ctl` and returns its standard output followed by its standard error.
fn ctl(endpoint: &str, words: &[&str]) -> String {
    let outcome = Tool::plain_ctl(endpoint).run_words(words);
    outcome.stdout + &outcome.stderr
}

/// A password works on every member. An open connection needs it as soon as authentication is
/// enabled, and loses access when the password changes.
pub fn check_passwords() {
    let program = Program::Corestone(IoDriver::Auto);
    let cluster = Cluster::start(&program, 3, &["--bcrypt-cost=4"]);
    let endpoints =
        [cluster.client_url(0), cluster.client_url(1), binary_endpoint(&cluster.members()[2])];
    let ann = |password: &str| corestone_client::Credentials {
        name: "ann".to_owned(),
        password: password.to_owned(),
    };
    let options = |endpoint: &String, password: &str| corestone_client::Options {
        credentials: Some(ann(password)),
        ..corestone_client::Options::new([endpoint.clone()])
    };
    block_on(async {
        let early = options(&endpoints[1], "pw");
        let early = corestone_client::Client::connect_with(early).await.unwrap();
        early.put("b", "before").await.unwrap();
        let by_grpc = Client::connect(&cluster.client_url(0)).await;
        enable(&by_grpc).await;
        early.put("a", "1").await.unwrap();
        let denied = early.put("b", "after").await.unwrap_err();
        assert_eq!(denied.to_string(), "etcdserver: permission denied");
        let mut watch = early.watch(corestone_client::WatchRequest::key("a")).await.unwrap();
        early.put("a", "2").await.unwrap();
        assert_eq!(watch.next().await.unwrap().unwrap().events.iter().count(), 1);
        let refused = early.watch(corestone_client::WatchRequest::key("b")).await.err().unwrap();
        assert!(refused.to_string().ends_with("etcdserver: permission denied"), "{refused}");
        let root = login(&by_grpc, "root", "top").await.unwrap();
        let change = r#"name: "ann" password: "new""#;
        let changed = rpc_as(&by_grpc, &root, "Auth.UserChangePassword", change).await;
        assert_eq!(changed, tonic::Code::Ok);
        // This member may apply the change slightly later.
        let gone = loop {
            if let Err(error) = early.put("a", "3").await {
                break error;
            }
        };
        assert_eq!(format!("Error: {gone}\n"), WRONG_PASSWORD);
    });
    for endpoint in &endpoints {
        assert_eq!(ctl(endpoint, &["put", "a", "4"]), NO_USER);
        assert_eq!(ctl(endpoint, &["--user=ann:pw", "put", "a", "4"]), WRONG_PASSWORD);
        assert_eq!(ctl(endpoint, &["--user=ann:new", "put", "a", "4"]), "OK\n");
        assert_eq!(ctl(endpoint, &["--user=ann", "--password=new", "get", "a"]), "a\n4\n");
        assert_eq!(ctl(endpoint, &["--user=ann:new", "put", "b", "4"]), DENIED);
        assert_eq!(ctl(endpoint, &["--user=ann:new", "get", "b"]), DENIED);
        assert_eq!(ctl(endpoint, &["--user=root:top", "del", "b"]), "1\n");
        assert_eq!(ctl(endpoint, &["--user=root:top", "put", "b", "4"]), "OK\n");
        assert!(ctl(endpoint, &["--user=root:top", "member", "list"]).contains("started"));
    }
}

#[test]
fn a_client_is_sent_to_the_kind_of_port_that_it_uses() {
    let member = Member::start(&Program::Corestone(IoDriver::Auto), &[]);
    for url in [member.client_url(), format!("http://{}", binary_endpoint(&member))] {
        block_on(async {
            let client = corestone_client::Client::connect([url.clone()]).await.unwrap();
            assert_eq!(client.member_list().await.unwrap().body[0].binary_urls, [url]);
        });
    }
}

#[test]
fn the_status_lists_alarms() {
    let member = Member::start(&Program::Corestone(IoDriver::Auto), &[]);
    block_on(async {
        let by_grpc = Client::connect(&member.client_url()).await;
        by_grpc
            .rpc("Maintenance.Alarm", "action: ACTIVATE memberID: 7 alarm: NOSPACE")
            .await
            .unwrap();
        let client = corestone_client::Client::connect([member.client_url()]).await.unwrap();
        assert_eq!(client.status().await.unwrap().body.errors, ["memberID:7 alarm:NOSPACE"]);
    });
}

/// The binary port refuses clients without a trusted certificate, and takes the user from the
/// certificate's common name.
pub fn check_certificates() {
    let (ours, untrusted) = (CertificateAuthority::new(), CertificateAuthority::new());
    ours.sign("server", ExtendedKeyUsagePurpose::ServerAuth);
    ours.sign("ann", ExtendedKeyUsagePurpose::ClientAuth);
    untrusted.sign("ann", ExtendedKeyUsagePurpose::ClientAuth);
    let program = Program::Corestone(IoDriver::Auto);
    let mut member = Member::unstarted(&program, &["--bcrypt-cost=4", "--client-cert-auth"]);
    let port = free_port();
    member.add_flag(&format!("--listen-binary-urls=https://127.0.0.1:{port}"));
    for (flag, name) in [("cert", "server.pem"), ("key", "server.key"), ("trusted-ca", "ca.pem")] {
        member.add_flag(&format!("--{flag}-file={}", ours.path(name).display()));
    }
    member.spawn();
    member.wait_until_ready().unwrap();
    let endpoint = format!("https://127.0.0.1:{port}");
    let flag = |name: &str, ca: &CertificateAuthority, file: &str| {
        format!("--{name}={}", ca.path(file).display())
    };
    let trust = flag("cacert", &ours, "ca.pem");
    let as_ann = |ca: &CertificateAuthority, words: &[&str]| {
        let (cert, key) = (flag("cert", ca, "ann.pem"), flag("key", ca, "ann.key"));
        ctl(&endpoint, &[&[&trust[..], &cert, &key], words].concat())
    };
    assert_eq!(as_ann(&ours, &["put", "b", "1"]), "OK\n");
    block_on(async { enable(&Client::connect(&member.client_url()).await).await });
    assert_eq!(as_ann(&ours, &["put", "a", "1"]), "OK\n");
    assert_eq!(as_ann(&ours, &["put", "b", "2"]), DENIED);
    assert_eq!(as_ann(&ours, &["--user=root:top", "get", "b"]), "b\n1\n");
    let short_timeout = "--command-timeout=500ms";
    for refused in [
        ctl(&endpoint, &[&trust, short_timeout, "get", "a"]),
        ctl(&endpoint, &[short_timeout, "get", "a"]),
        as_ann(&untrusted, &[short_timeout, "get", "a"]),
    ] {
        assert!(refused.starts_with("Error: no endpoint can be reached: "), "{refused}");
    }
}
