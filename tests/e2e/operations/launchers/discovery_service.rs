//! Tests bootstrapping through a discovery service, which is corestone or etcd.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use kit::ca::CertificateAuthority;
use kit::process::{LogCapture, Member, Program, corestone_binary};
use kit::skip;
use kit::wait::TIMEOUT;
use rustix::process::{Pid, Signal, kill_process};

use super::{
    CORESTONE, assert_refused, call, etcd, logged, membership_after_replacing, membership_of, named,
};

const TOKEN: &str = "s3cr3t-token";

fn set_size(service: &Member, size: &str) {
    let request = format!(r#"key: "/_etcd/registry/{TOKEN}/_config/size" value: "{size}""#);
    call(service, "KV.Put", &request).unwrap();
}

fn discovering(name: &str, endpoints: &str) -> Member {
    let mut member = named(&CORESTONE, name);
    member.set_initial_cluster("", false);
    member.add_flag(&format!("--discovery-token={TOKEN}"));
    member.add_flag(&format!("--discovery-endpoints={endpoints}"));
    member
}

#[test]
fn members_find_each_other_and_get_etcds_ids() {
    let etcd = etcd();
    for program in [CORESTONE].iter().chain(&etcd) {
        let service = Member::start(program, &[]);
        set_size(&service, "2");
        let mut members = ["a", "b"].map(|name| discovering(name, &service.client_url()));
        members[0].spawn();
        logged(&members[0], "waiting for peers from discovery service");
        members[1].spawn();
        let membership = membership_of(&mut members);
        for member in &members {
            assert!(!member.log().contains(TOKEN) && !member.log().contains("ID in the data"));
        }
        // etcd's members find the registrations of their predecessors, or else a full cluster.
        if let Some(etcd) = &etcd {
            assert_eq!(membership_after_replacing(&mut members, etcd), membership);
        }
    }
}

#[test]
fn a_waiting_member_outlasts_dead_endpoints_and_a_restart_of_the_service() {
    let mut service = Member::start(&CORESTONE, &[]);
    set_size(&service, "2");
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = named(&CORESTONE, "closed");
    let endpoints =
        [closed.client_url(), silent.local_addr().unwrap().to_string(), service.client_url()];
    let mut members = [discovering("a", &endpoints.join(",")), discovering("b", &endpoints[2])];
    members[0].add_flag("--discovery-request-timeout=1s");
    members[0].spawn();
    logged(&members[0], "waiting for peers from discovery service");
    assert!(
        members[0].log().contains("refused") && members[0].log().contains("no response within")
    );
    service.kill();
    members[1].spawn();
    logged(&members[1], "failed to use the discovery service");
    service.restart();
    let membership = membership_of(&mut members);

    // A member that has data needs no service, and one that has lost its data cannot return.
    members[0].kill();
    service.kill();
    members[0].spawn();
    assert_eq!(membership_of(&mut members), membership);
    service.restart();
    members[1].kill();
    std::fs::remove_dir_all(members[1].data_directory()).unwrap();
    assert_refused(&mut members[1], "has already been bootstrapped");
}

#[test]
fn what_waiting_cannot_cure_is_refused() {
    let service = Member::start(&CORESTONE, &[]);
    let mut member = discovering("a", &service.client_url());
    assert_refused(&mut member, "size key not found");
    set_size(&service, "0");
    assert_refused(&mut member, "size key is bad");
    set_size(&service, "2");
    member.spawn();
    logged(&member, "waiting for peers from discovery service");
    let mut other = discovering("a", &service.client_url());
    assert_refused(&mut other, "another member has registered as a=");
    member.kill();
    set_size(&service, "1");
    other.set_name("b");
    assert_refused(&mut other, "cluster is full");
    assert!(!other.log().contains(TOKEN));
    other.set_initial_cluster("", true);
    assert_refused(&mut other, "should not be set when joining");
    let mut malformed = discovering("c", "ann:s3cr3t@127.0.0.1:1");
    assert_refused(&mut malformed, "invalid --discovery-endpoints");
    assert!(!malformed.log().contains("s3cr3t"));
    member.restart();
}

/// Starts a service with authentication, which also listens on the returned TLS address.
fn secure_service(program: &Program, ca: &CertificateAuthority) -> (Member, String) {
    let mut service = named(program, "service");
    let address = service.keyspace_url().replace("http://", "");
    service.add_flag(&format!("--listen-client-urls={},https://{address}", service.client_url()));
    for (flag, file) in [("cert", "both.pem"), ("key", "both.key"), ("trusted-ca", "ca.pem")] {
        service.add_flag(&format!("--{flag}-file={}", ca.path(file).display()));
    }
    service.add_flag("--bcrypt-cost=4");
    service.restart();
    set_size(&service, "1");
    call(&service, "Auth.UserAdd", r#"name: "root" password: "pass:w0rd""#).unwrap();
    call(&service, "Auth.UserGrantRole", r#"user: "root" role: "root""#).unwrap();
    call(&service, "Auth.AuthEnable", "").unwrap();
    (service, address)
}

#[test]
fn the_service_is_reached_with_certificates_and_a_password() {
    let (ca, other_ca) = (CertificateAuthority::new(), CertificateAuthority::new());
    ca.sign_for_peers("both");
    for program in [CORESTONE].into_iter().chain(etcd()) {
        let (_service, address) = secure_service(&program, &ca);
        let mut member = discovering("a", &address);
        member.add_flag(&format!("--discovery-cert={}", ca.path("both.pem").display()));
        assert_refused(&mut member, "--discovery-key must both be present");
        member.add_flag(&format!("--discovery-key={}", ca.path("both.key").display()));
        member.add_flag(&format!("--discovery-cacert={}", other_ca.path("ca.pem").display()));
        member.spawn();
        assert!(logged(&member, "failed to use the discovery service").contains("certificate"));
        member.kill();
        // Only a connection that has skipped the verification gets as far as the login.
        member.add_flag("--discovery-insecure-skip-tls-verify");
        member.add_flag("--discovery-user=root:wr0ng");
        assert_refused(&mut member, "the discovery service refused the login");
        assert!(!member.log().contains("wr0ng"));
        member.add_flag("--discovery-insecure-skip-tls-verify=false");
        member.add_flag(&format!("--discovery-cacert={}", ca.path("ca.pem").display()));
        member.add_flag("--discovery-user=root");
        member.add_flag("--discovery-password=pass:w0rd");
        member.restart();
    }
}

#[test]
fn the_service_is_reached_through_a_unix_socket_and_may_have_no_users() {
    let mut service = named(&CORESTONE, "service");
    let url = format!("unix://{}", service.data_directory().with_file_name("socket").display());
    service.add_flag(&format!("--listen-client-urls={},{url}", service.client_url()));
    service.restart();
    set_size(&service, "1");
    let mut member = discovering("a", &url);
    member.add_flag("--discovery-user=ann:password");
    member.restart();
}

#[test]
fn a_signal_ends_a_container_that_waits_for_the_service() {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "--pid", "--fork", "--kill-child"]);
        command
    };
    if !unshare().arg("true").status().is_ok_and(|status| status.success()) {
        return skip("namespaces are unavailable");
    }
    let folder = tempfile::tempdir().unwrap();
    let mut command = unshare();
    command.arg(corestone_binary()).current_dir(folder.path()).stderr(Stdio::piped());
    command.args(["--discovery-token=t", "--discovery-endpoints=unix://absent"]);
    command.args(["--listen-client-urls=unix://client", "--advertise-client-urls=unix://client"]);
    let mut container = command.spawn().unwrap();
    let log = LogCapture::start(container.stderr.take().unwrap());
    let is_waiting = log.wait_for("failed to use the discovery service", TIMEOUT).is_some();
    if is_waiting {
        let children = format!("/proc/{0}/task/{0}/children", container.id());
        let pid = std::fs::read_to_string(children).unwrap().trim().parse().unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), Signal::TERM).unwrap();
        log.wait_for_count(usize::MAX, TIMEOUT);
    }
    let has_ended = log.is_closed();
    container.kill().unwrap();
    container.wait().unwrap();
    assert!(is_waiting && has_ended, "{}", log.tail(5));
}
