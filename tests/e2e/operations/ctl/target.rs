//! Tests which cluster a command reaches. Each test has the default ports of a network of its own.

use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::process::Command;

use kit::process::{Member, corestone_binary, etcd};
use kit::tool::{CORESTONE, Outcome, Running, Tool, member};
use kit::wait::TIMEOUT;

use crate::launchers::private_dns::with_private_dns;

const ON_2378: &str = "--listen-binary-urls=http://127.0.0.1:2378";
const ON_2379: &str = "--listen-client-urls=http://127.0.0.1:2379";
/// Gives different clusters the same ID.
const SAME_ID: [&str; 2] = [
    "--initial-advertise-peer-urls=http://127.0.0.1:1",
    "--initial-cluster=default=http://127.0.0.1:1",
];

/// `corestone ctl` without endpoints, and with these variables.
fn ctl(variables: &str) -> Tool {
    let program = [corestone_binary().to_str().unwrap(), "ctl"];
    let words = ["env"].into_iter().chain(variables.split_whitespace()).chain(program);
    Tool { words: words.map(str::to_owned).collect() }.with("--command-timeout=40s")
}

/// Starts a member whose key `name` has this value.
fn named(name: &str, flags: &[&str]) -> Member {
    let member = member(&[flags, &SAME_ID].concat());
    let url = if flags.contains(&ON_2379) { "127.0.0.1:2379".into() } else { member.client_url() };
    Tool::ctl_at(&url).ok(&format!("put name {name}"));
    member
}

fn reached(ctl: &Tool) -> String {
    ctl.ok("get name --print-value-only").trim().to_owned()
}

#[test]
fn either_default_port_serves_alone_but_two_clusters_are_refused() {
    with_private_dns(|_| {
        ctl("").fails("get name --command-timeout=200ms", 1, "127.0.0.1:2379 or 127.0.0.1:2378");
        let old = named("old", &[ON_2378]);
        assert_eq!(reached(&ctl("")), "old");
        let _new = named("new", &[ON_2379]);
        for line in ["del name", "role add a"] {
            ctl("").fails(line, 1, "127.0.0.1:2378 and 127.0.0.1:2379 are different clusters");
        }
        ctl("ETCDCTL_ENDPOINTS=127.0.0.1").fails("del name", 1, "127.0.0.1:2379 (from");
        let mut etcdctl = Command::new(corestone_binary());
        etcdctl.arg0("etcdctl").args(["get", "name", "--command-timeout=40s"]);
        assert_eq!(Outcome::of(&mut etcdctl, "").stdout, "name\nnew\n");
        old.pause();
        ctl("").fails("del name --command-timeout=1s --dial-timeout=1s", 1, "may be different");
        drop(old);
        assert_eq!(reached(&ctl("")), "new");
    });
}

#[test]
fn etcd_is_another_cluster_even_with_the_same_id() {
    let Some(etcd) = etcd() else { return };
    with_private_dns(|_| {
        let _etcd = Member::start(&etcd, &[ON_2379, SAME_ID[0], SAME_ID[1]]);
        ctl("").ok("user add root:top");
        ctl("").ok("auth enable");
        let _own = named("own", &[ON_2378]);
        ctl("").fails("del name", 1, "are different clusters");
    });
}

#[test]
fn a_variable_is_neither_ignored_nor_allowed_to_divert_a_script() {
    with_private_dns(|_| {
        let (local, mut other) = (named("local", &[ON_2378, ON_2379]), named("other", &[]));
        assert!(ctl("").ok("endpoint health").starts_with("127.0.0.1:2378 is healthy"));
        let same = ctl("ETCDCTL_ENDPOINTS=localhost:2379");
        assert!(same.ok("endpoint health").starts_with("localhost:2379 is healthy"));

        let variable = format!("ETCDCTL_ENDPOINTS={}", other.client_url());
        let both = format!("127.0.0.1:2378 and {} (from ETCDCTL_ENDPOINTS)", other.client_url());
        let (diverted, tls) = (ctl(&variable), "ETCDCTL_INSECURE_SKIP_TLS_VERIFY");
        diverted.fails("del name", 1, &both);
        ctl(&format!("{variable} {tls}=1")).fails("del name", 1, &both);
        ctl(&format!("{tls}=1")).fails("del name", 1, tls);
        let outcome = diverted.run("get name --endpoints=127.0.0.1:2378");
        assert_eq!(outcome.stdout, "name\nlocal\n");
        assert!(outcome.stderr.contains("ETCDCTL_ENDPOINTS is ignored"), "{outcome:?}");
        assert!(
            ctl("ETCDCTL_ENDPOINT=a").run("get name").stderr.contains("ETCDCTL_ENDPOINT is not")
        );
        other.kill();
        diverted.fails("del name", 1, &both);
        other.restart();
        drop(local);
        assert_eq!(reached(&diverted), "other");
    });
}

#[test]
fn a_tls_variable_does_not_divert_a_script_to_port_2379() {
    with_private_dns(|_| {
        let secure = ["--listen-client-urls=https://127.0.0.1:2379", "--auto-tls"];
        let with_tls = ctl("ETCDCTL_INSECURE_SKIP_TLS_VERIFY=true");
        let two = (named("old", &[ON_2378]), member(&secure));
        with_tls.fails("del name", 1, "are different clusters");
        drop(two);
        let _both = member(&[secure[0], secure[1], ON_2378]);
        assert!(with_tls.ok("endpoint health").starts_with("127.0.0.1:2379 is healthy"));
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
fn a_continuous_backup_does_not_ignore_the_variable() {
    with_private_dns(|_| {
        let (local, other) = (named("local", &[ON_2378]), named("other", &[ON_2379]));
        let folder = tempfile::tempdir().unwrap();
        let backup = |archive: &str, variable: &str, value: &str| {
            let mut command = Command::new(corestone_binary());
            command.args(["backup", "run", "--to"]).arg(folder.path().join(archive));
            Running::start(command.env(format!("ETCDCTL_{variable}"), value))
        };
        let followed =
            |backup: Running| backup.stderr.wait_for("following the keyspace", TIMEOUT).unwrap();
        assert!(followed(backup("a", "ENDPOINTS", "")).contains("127.0.0.1:2378"));
        backup("b", "ENDPOINTS", "127.0.0.1:2379").ends_with(1, "are different clusters");
        backup("b", "DISCOVERY_SRV", "a.test").ends_with(1, "ETCDCTL_DISCOVERY_SRV");
        drop(local);
        assert!(followed(backup("b", "ENDPOINTS", "127.0.0.1:2379")).contains("127.0.0.1:2379"));
        drop(other);
        backup("b", "ENDPOINTS", "127.0.0.1:2379").ends_with(1, "cannot use ETCDCTL_ENDPOINTS");
    });
}

#[test]
fn debug_output_has_no_password() {
    let ctl = ctl("ETCDCTL_USER=ann:secret ETCDCTL_PASSWORD=secret");
    let log = ctl.run("get a --debug --endpoints=unix:absent --command-timeout=1ms").stderr;
    assert!(log.contains(r#"user "ann""#) && !log.contains("secret"), "{log}");
}

#[test]
fn the_port_of_another_keyspace_is_another_target() {
    with_private_dns(|_| {
        let mut member = Member::unstarted(&CORESTONE, &[ON_2378, "--cores=2"]);
        member.add_keyspace("events");
        member.restart();
        let ctl = ctl(&format!("ETCDCTL_ENDPOINTS={}", member.keyspace_url()));
        ctl.fails("del name", 1, "are different");
    });
}

#[test]
fn a_command_with_endpoints_contacts_no_default_port() {
    with_private_dns(|_| {
        let ports = [2378, 2379].map(|port| TcpListener::bind(("127.0.0.1", port)).unwrap());
        let member = member(&[]);
        let ctl = ctl("ETCDCTL_ENDPOINTS=127.0.0.1:2379");
        for line in ["put a 1", "user list", "endpoint health --cluster"] {
            ctl.ok(&format!("{line} --endpoints={}", member.client_url()));
        }
        ctl.fails("put a 1 --endpoints=", 128, "empty");
        for port in ports {
            port.set_nonblocking(true).unwrap();
            assert!(port.accept().is_err());
        }
    });
}
