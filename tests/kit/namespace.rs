//! Runs a test in network and mount namespaces of its own. Loopback is the only interface there,
//! every port is free, and names come from a hosts file that the test writes.

use std::process::{Command, Stdio};

use crate::skip;

/// The namespaces of a test.
pub struct Namespace(());

impl Namespace {
    /// Returns the namespaces if the calling test runs in them. Otherwise, runs the test again in
    /// new ones, checks that it passes, and returns `None`.
    pub fn enter() -> Option<Namespace> {
        if std::env::var_os(INSIDE).is_some() {
            return Some(Namespace(()));
        }
        let folder = tempfile::tempdir().unwrap();
        let unshared = || {
            let mut command = Command::new("unshare");
            command.args(["--map-root-user", "--net", "--mount", "sh", "-ec", SETUP, "sh"]);
            command.current_dir(folder.path());
            command
        };
        if !unshared().arg("true").output().is_ok_and(|output| output.status.success()) {
            skip("namespaces are unavailable");
            return None;
        }
        let thread = std::thread::current();
        let output = unshared()
            .arg(std::env::current_exe().unwrap())
            .args(["--exact", thread.name().unwrap(), "--nocapture"])
            .env(INSIDE, "1")
            .env("CORESTONE_TEST_BINARY", crate::process::corestone_binary())
            // Skips are reported there.
            .stderr(Stdio::inherit())
            .output()
            .unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        print!("{stdout}");
        assert!(stdout.contains("ok. 1 passed"), "the test failed in its namespaces; see above");
        None
    }

    /// Replaces all names, apart from `localhost`, with these lines of a hosts file.
    pub fn set_hosts(&self, lines: &str) {
        // The file is mounted at /etc/hosts.
        std::fs::write("hosts", format!("127.0.0.1 localhost\n{lines}\n")).unwrap();
    }

    /// Whether loopback has an IPv6 address. Reports a skip if not.
    pub fn has_ipv6(&self) -> bool {
        let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
        if !has_ipv6 {
            skip("IPv6 is unavailable");
        }
        has_ipv6
    }

    /// Removes the IPv6 address from loopback.
    pub fn remove_ipv6(&self) {
        let removed = Command::new("ip").args(["-6", "address", "flush", "dev", "lo"]).status();
        assert!(removed.unwrap().success());
    }
}

const INSIDE: &str = "CORESTONE_TEST_IN_NAMESPACE";
/// Prepares the namespaces, hides any name cache of the host, and runs its arguments.
const SETUP: &str = r#"
    ip link set lo up
    echo '127.0.0.1 localhost' >hosts
    echo 'hosts: files' >nsswitch.conf
    mount --bind hosts /etc/hosts
    mount --bind nsswitch.conf /etc/nsswitch.conf
    if [ -d /run/nscd ]; then mount -t tmpfs none /run/nscd; fi
    exec "$@"
"#;
