//! Runs a test in its own network and mount namespaces, with a DNS server on loopback whose records
//! the test controls.
//!
//! Invariants:
//! - No query reaches the machine's resolver, and the machine's files are not changed.
//!
//! Source: RFC 1035, section 4, and RFC 2782.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

use kit::process::corestone_binary;
use kit::skip;

const INSIDE_VARIABLE: &str = "CORESTONE_TEST_IN_PRIVATE_DNS";
const TYPE_A: u16 = 1;
const TYPE_SRV: u16 = 33;

/// A record's name, type and data, all as on the wire.
type Record = (Vec<u8>, u16, Vec<u8>);

/// The records that the server has.
#[derive(Clone, Default)]
pub struct Zone(Arc<Mutex<Vec<Record>>>);

impl Zone {
    /// Makes `host` resolve to 127.0.0.1.
    pub fn add_host(&self, host: &str) {
        let address = Ipv4Addr::LOCALHOST.octets().to_vec();
        self.0.lock().unwrap().push((encoded(host), TYPE_A, address));
    }

    /// Adds the SRV records of `service`, all at once, with these targets and ports.
    pub fn add_service(&self, service: &str, targets: &[(String, u16)]) {
        let records = targets.iter().map(|(target, port)| {
            let priority_and_weight = [0; 4];
            let data = [&priority_and_weight[..], &port.to_be_bytes(), &encoded(target)].concat();
            (encoded(service), TYPE_SRV, data)
        });
        self.0.lock().unwrap().extend(records);
    }

    fn respond(&self, query: &[u8]) -> Vec<u8> {
        let name = query[12..].split_inclusive(|byte| *byte == 0).next().unwrap();
        let question = &query[12..][..name.len() + 4];
        let kind = &question[name.len()..][..2];
        let records = self.0.lock().unwrap();
        let named: Vec<_> = records.iter().filter(|it| it.0.eq_ignore_ascii_case(name)).collect();
        let found: Vec<_> = named.iter().filter(|it| it.1.to_be_bytes() == kind).collect();
        // An authoritative response, with the code for "no such name" or for success.
        let flags = [0x85, if named.is_empty() { 0x83 } else { 0x80 }];
        let counts = [0, 1, 0, found.len() as u8, 0, 0, 0, 0];
        let mut response = [&query[..2], &flags, &counts, question].concat();
        for (_, _, data) in found {
            // The question's name, type and class, no caching, and the data with its size.
            response.extend([question, &[0, 0, 0, 0, 0, data.len() as u8], data].concat());
        }
        response
    }
}

fn encoded(name: &str) -> Vec<u8> {
    let labels = name.split('.').chain([""]);
    labels.flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes())).collect()
}

/// Runs the calling test again in new namespaces, where this function calls `test`.
pub fn with_private_dns(test: impl FnOnce(&Zone)) {
    if std::env::var_os(INSIDE_VARIABLE).is_some() {
        let folder = tempfile::tempdir().unwrap();
        return test(&serve(folder.path()));
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "--mount"]);
        command
    };
    if !unshare().args(["ip", "link", "set", "lo", "up"]).status().is_ok_and(|it| it.success()) {
        return skip("namespaces are unavailable");
    }
    let mut command = unshare();
    command.arg(std::env::current_exe().unwrap());
    command.args(["--exact", std::thread::current().name().unwrap(), "--nocapture"]);
    command.env(INSIDE_VARIABLE, "1").env("CORESTONE_TEST_BINARY", corestone_binary());
    // Skips are reported on standard error.
    let output = command.stderr(Stdio::inherit()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    print!("{text}");
    assert!(output.status.success() && text.contains("1 passed"));
}

/// Starts the server, and points the resolver's files at it.
fn serve(folder: &Path) -> Zone {
    let run = |command: &mut Command| assert!(command.status().unwrap().success(), "{command:?}");
    run(Command::new("ip").args(["link", "set", "lo", "up"]));
    for (name, text) in [
        ("resolv.conf", "nameserver 127.0.0.1\nsearch cluster.test\n"),
        ("nsswitch.conf", "hosts: files dns\n"),
        ("hosts", "127.0.0.1 localhost\n"),
    ] {
        let (own, system) = (folder.join(name), Path::new("/etc").join(name));
        std::fs::write(&own, text).unwrap();
        run(Command::new("mount").arg("--bind").arg(own).arg(system));
    }
    // The C library asks this daemon first, through a socket that no network namespace hides.
    if Path::new("/var/run/nscd").exists() {
        run(Command::new("mount").args(["-t", "tmpfs", "none", "/var/run/nscd"]));
    }
    let socket = UdpSocket::bind("127.0.0.1:53").unwrap();
    let zone = Zone::default();
    let served = zone.clone();
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((size, from)) = socket.recv_from(&mut query) {
            socket.send_to(&served.respond(&query[..size]), from).unwrap();
        }
    });
    zone
}
