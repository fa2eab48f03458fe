//! Tests which cluster a command reaches. Each test has the default ports of a network of its own.

use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::process::Command;

use kit::process::{IoDriver, Member, Program, corestone_binary};
use kit::tool::{Outcome, Running, Tool, member};
use kit::wait::TIMEOUT;

use crate::launchers::private_dns::with_private_dns;

const ON_2378: &str = "--listen-binary-urls=http://127.0.0.1:2378";
const ON_2379: &str = "--listen-client-urls=http://127.0.0.1:2379";

/// `corestone ctl` without endpoints, and with these variables.
fn ctl(variables: &str) -> Tool {
    let program = [corestone_binary().to_str().unwrap(), "ctl"];
    let words = ["env"].into_iter().chain(variables.split_whitespace()).chain(program);
    Tool { words: words.map(str::to_owned).collect() }.with("--command-timeout=40s")
}

/// Starts a member whose key `name` has this value.
fn named(name: &str, flags: &[&str]) -> Member {
    let member = member(flags);
    let url = if flags.contains(&ON_2379) { "127.0.0.1:2379".into() } else { member.client_url() };
    Tool::ctl_at(&url).ok(&format!("put name {name}"));
    member
}

fn reached(ctl: &Tool) -> String {
    ctl.ok("get name --print-value-only").trim().to_owned()
}

#[test]
fn the_default_port_is_2379_alone() {
    with_private_dns(|_| {
        let _other = named("other", &[ON_2378]);
        ctl("").fails("get name --command-timeout=200ms", 1, "127.0.0.1:2379");
        let _local = named("local", &[ON_2379]);
        for ctl in
            [ctl(""), ctl("ETCDCTL_ENDPOINTS=127.0.0.1"), ctl("").with("--endpoints=127.0.0.1")]
        {
            assert_eq!(reached(&ctl), "local");
            assert!(ctl.ok("endpoint health").starts_with("127.0.0.1:2379 is healthy"));
        }
        let mut etcdctl = Command::new(corestone_binary());
        etcdctl.arg0("etcdctl").args(["get", "name", "--command-timeout=40s"]);
        assert_eq!(Outcome::of(&mut etcdctl, "").stdout, "name\nlocal\n");
    });
}

/// The TCP ports that listen in this test's network.
fn listening_ports() -> Vec<u16> {
    let tables = ["tcp", "tcp6"].map(|it| std::fs::read_to_string(format!("/proc/net/{it}")));
    let lines = tables.iter().flatten().flat_map(|table| table.lines());
    let port = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, _, "0A", ..] => u16::from_str_radix(local.rsplit(':').next()?, 16).ok(),
        _ => None,
    };
    lines.filter_map(port).collect()
}

#[test]
fn a_member_on_a_unix_socket_serves_its_keys_at_no_port() {
    with_private_dns(|_| {
        let folder = tempfile::tempdir().unwrap();
        let socket = format!("unix://{}/client.sock", folder.path().display());
        let mut command = Command::new(corestone_binary());
        command
            .args(["--cores=1", "--space-reserve-bytes=0", "--data-dir"])
            .arg(folder.path().join("data"));
        command.args(["--listen-client-urls", &socket, "--advertise-client-urls", &socket]);
        let _member = Running::start(&mut command);
        ctl("").ok(&format!("put token secret --endpoints={socket}"));
        assert_eq!(listening_ports(), [2380]);
        let at_peer_port = ctl("").run("get token --endpoints=127.0.0.1:2380 --command-timeout=2s");
        assert!(!at_peer_port.is_success() && at_peer_port.stdout.is_empty(), "{at_peer_port:?}");
    });
}

#[test]
fn a_variable_is_never_replaced_by_the_default() {
    with_private_dns(|_| {
        let (_local, mut other) = (named("local", &[ON_2379]), named("other", &[]));
        let diverted = ctl(&format!("ETCDCTL_ENDPOINTS={}", other.client_url()));
        assert_eq!(reached(&diverted), "other");
        let tls = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY";
        ctl(&format!("{tls}=1")).fails("del name", 1, tls);
        let outcome = diverted.run("get name --endpoints=127.0.0.1:2379");
        assert_eq!(outcome.stdout, "name\nlocal\n");
        assert!(outcome.stderr.contains("ETCDCTL_ENDPOINTS is ignored"), "{outcome:?}");
        assert!(
            ctl("ETCDCTL_ENDPOINT=a").run("get name").stderr.contains("ETCDCTL_ENDPOINT is not")
        );
        other.kill();
        diverted.fails("del name --command-timeout=200ms", 1, "ETCDCTL_ENDPOINTS");
        assert_eq!(reached(&ctl("")), "local");
    });
}

#[test]
fn secure_discovery_stays_in_its_domain() {
    with_private_dns(|zone| {
        let _member = member(&["--listen-client-urls=https://127.0.0.1:2379", "--auto-tls"]);
        zone.add_host("a.unknown.test");
        for domain in ["unknown.test", "known.test"] {
            let service = format!("_etcd-client-ssl._tcp.{domain}");
            zone.add_service(&service, &[("a.unknown.test".to_owned(), 2379)]);
        }
        let ctl = ctl("").with("--insecure-skip-tls-verify");
        ctl.ok("get a -d known.test");
        ctl.ok("get a -d unknown.test --insecure-discovery=false");
        ctl.fails("get a -d known.test --insecure-discovery=false", 1, "is outside");
    });
}

#[test]
fn a_member_with_the_default_ports_can_get_a_peer() {
    with_private_dns(|_| {
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new(corestone_binary());
        let _first = Running::start(command.args(["--cores=1", "--data-dir"]).arg(folder.path()));
        ctl("").ok("keyspace create orders --shards=2");
        let mut second = Member::unstarted(&Program::Corestone(IoDriver::Portable), &["--cores=2"]);
        let url = second.peer_url();
        ctl("").ok(&format!("member add second --learner --peer-urls={url}"));
        second.set_name("second");
        second.set_initial_cluster(&format!("default=http://localhost:2380,second={url}"), true);
        second.restart();
        ctl("").ok("cluster check --wait=1m");
    });
}

#[test]
fn a_record_does_not_turn_off_the_tls_that_a_flag_asks_for() {
    with_private_dns(|zone| {
        let _member = named("plain", &[ON_2379]);
        zone.add_host("a.plain.test");
        zone.add_service("_etcd-client._tcp.plain.test", &[("a.plain.test".to_owned(), 2379)]);
        let ctl = ctl("").with("--discovery-srv=plain.test");
        for flag in ["--insecure-skip-tls-verify", "--insecure-transport=false"] {
            ctl.fails(&format!("put name sent {flag}"), 1, "its endpoints have no TLS");
        }
        assert_eq!(reached(&ctl), "plain");
    });
}

#[test]
fn a_continuous_backup_does_not_ignore_the_variable() {
    with_private_dns(|_| {
        let (_local, other) = (named("local", &[ON_2379]), named("other", &[]));
        let folder = tempfile::tempdir().unwrap();
        let backup = |archive: &str, variable: &str, value: &str| {
            let mut command = Command::new(corestone_binary());
            command.args(["backup", "run", "--to"]).arg(folder.path().join(archive));
            Running::start(command.env(format!("ETCDCTL_{variable}"), value))
        };
        let followed =
            |backup: Running| backup.stderr.wait_for("following the keyspace", TIMEOUT).unwrap();
        assert!(followed(backup("a", "ENDPOINTS", "")).contains("127.0.0.1:2379"));
        backup("b", "DISCOVERY_SRV", "a.test").ends_with(1, "ETCDCTL_DISCOVERY_SRV");
        let url = other.client_url();
        assert!(followed(backup("b", "ENDPOINTS", &url)).contains(&url));
        drop(other);
        backup("b", "ENDPOINTS", &url).ends_with(1, "cannot use ETCDCTL_ENDPOINTS");
    });
}

#[test]
fn debug_output_has_no_password() {
    let ctl = ctl("ETCDCTL_USER=ann:secret ETCDCTL_PASSWORD=secret");
    let log = ctl.run("get a --debug --endpoints=unix:absent --command-timeout=1ms").stderr;
    assert!(log.contains(r#"user "ann""#) && !log.contains("secret"), "{log}");
}

#[test]
fn a_command_with_endpoints_contacts_no_default_port() {
    with_private_dns(|_| {
        let port = TcpListener::bind("127.0.0.1:2379").unwrap();
        let member = member(&[]);
        let ctl = ctl("ETCDCTL_ENDPOINTS=127.0.0.1:2379");
        for line in ["put a 1", "user list", "endpoint health --cluster"] {
            ctl.ok(&format!("{line} --endpoints={}", member.client_url()));
        }
        ctl.fails("put a 1 --endpoints=", 128, "empty");
        port.set_nonblocking(true).unwrap();
        assert!(port.accept().is_err());
    });
}
