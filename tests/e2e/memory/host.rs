//! A test fixture that starts a member with a small memory budget and several keyspaces, and compares
//! its heap with the memory that it counts.
//!
//! `tests/large_host/memory.sh` gives each member a cgroup, and sets `CORESTONE_TEST_CGROUP_MIB` to its
//! limit. The member then has the default budget and cores.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use kit::http;
use kit::process::{Cluster, IoDriver, Member, Program};
use kit::tool::Tool;
use kit::wait::wait_for;
use serde_json::{Value, json};

use crate::capped::status_bytes;
use crate::grpc::Grpc;
use crate::{MIB, TIMEOUT};

/// The member's `--memory-budget-bytes`, unless it runs in a cgroup.
const BUDGET_BYTES: usize = 192 * MIB;
/// The password of every user.
pub const PASSWORD: &str = "secret";

/// The kinds of `corestone_memory_used_bytes` that the kernel holds.
const NOT_HEAP: [&str; 4] = ["resident_pages", "kernel", "checkpoint", "sockets"];

/// The limit of the member's cgroup, if it has one.
pub fn cgroup_bytes() -> Option<usize> {
    std::env::var("CORESTONE_TEST_CGROUP_MIB").ok().map(|mib| mib.parse::<usize>().unwrap() * MIB)
}

/// The memory limit that the member's budget stands for.
pub fn limit_bytes() -> usize {
    cgroup_bytes().unwrap_or(BUDGET_BYTES / 3 * 4)
}

/// A heap of more than 1.2 times the budget fails a test.
pub fn heap_bytes_max() -> usize {
    limit_bytes() / 4 * 3 * 6 / 5
}

/// The heap at which a flood stops in any case, to spare the machine.
pub fn heap_bytes_stop() -> usize {
    limit_bytes() / 4 * 3 * 3 / 2
}

/// A cluster whose first member is tested.
pub struct Host {
    pub cluster: Cluster,
}

/// A client of one keyspace.
pub struct Tenant {
    address: String,
    keyspace: String,
    token: Option<String>,
}

impl Host {
    /// Later flags override earlier ones, so `flags` can change the cores.
    pub fn start(members: usize, flags: &[&str]) -> Host {
        let budget = format!("--memory-budget-bytes={BUDGET_BYTES}");
        let small = [&budget, "--cores=1", "--pin=false"];
        let small = if cgroup_bytes().is_some() { &[][..] } else { &small };
        let flags = [small, &["--bcrypt-cost=4"], flags].concat();
        let mut cluster = Cluster::unstarted(&Program::Corestone(IoDriver::Auto), members, &flags);
        // A cgroup is charged for files in memory.
        if cgroup_bytes().is_none() {
            cluster.use_tmpfs();
        }
        cluster.bootstrap().unwrap();
        Host { cluster }
    }

    pub fn member(&self) -> &Member {
        &self.cluster.members()[0]
    }

    /// Host and port of gRPC and the gateway.
    pub fn address(&self) -> String {
        self.member().client_url().replace("http://", "")
    }

    pub fn create(&self, keyspace: &str, flags: &[&str]) -> Tenant {
        let words = [&["keyspace", "create", keyspace], flags].concat();
        // An emulated host can take longer to connect than the default allows.
        let ctl = Tool::ctl_within(self.member(), TIMEOUT).with("--dial-timeout=60s");
        ctl.run_words(&words).succeeds();
        self.tenant(keyspace)
    }

    pub fn tenant(&self, keyspace: &str) -> Tenant {
        Tenant { address: self.address(), keyspace: keyspace.to_owned(), token: None }
    }

    pub fn heap_bytes(&self) -> usize {
        status_bytes(self.member(), "RssAnon:")
    }

    /// The data in the kernel's buffers at the member's end of its clients' connections, closed ones too.
    pub fn socket_bytes(&self) -> usize {
        let client_port = self.address().rsplit_once(':').unwrap().1.parse().unwrap();
        let ports = [client_port, self.member().binary_address().1].map(|it| format!(":{it:04X}"));
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let rows = table.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>());
        let queues = rows.filter(|row| ports.iter().any(|port| row[1].ends_with(port)));
        let sizes = queues.flat_map(|row| row[4].split(':'));
        sizes.map(|size| usize::from_str_radix(size, 16).unwrap()).sum()
    }

    /// What the member counts for its sockets.
    pub fn counted_socket_bytes(&self) -> usize {
        self.counted_by_kind()["sockets"] as usize
    }

    /// The CPU time that the member has used.
    pub fn cpu_time(&self) -> Duration {
        let stat =
            std::fs::read_to_string(format!("/proc/{}/stat", self.member().process_id())).unwrap();
        let user_and_system = stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2);
        let ticks: u64 = user_and_system.map(|ticks| ticks.parse::<u64>().unwrap()).sum();
        Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second())
    }

    #[track_caller]
    pub fn assert_within_budget(&self) {
        let heap_bytes = self.heap_bytes();
        assert!(heap_bytes <= heap_bytes_max(), "the heap has {} MiB", heap_bytes / MIB);
    }

    /// The bytes of heap that the member counts, by kind.
    pub fn counted(&self) -> BTreeMap<String, i64> {
        let mut counted = self.counted_by_kind();
        counted.retain(|kind, _| !NOT_HEAP.contains(&kind.as_str()));
        counted
    }

    fn counted_by_kind(&self) -> BTreeMap<String, i64> {
        let metrics = wait_for("a scrape ends", || self.scrape());
        let mut counted = BTreeMap::new();
        for line in metrics.lines().filter(|line| line.starts_with("corestone_memory_used_bytes")) {
            let kind = line.split_once("kind=\"").unwrap().1.split_once('"').unwrap().0;
            let size_bytes: f64 = line.rsplit_once(' ').unwrap().1.parse().unwrap();
            *counted.entry(kind.to_owned()).or_default() += size_bytes as i64;
        }
        counted
    }

    /// Returns `None` if the member closed the connection. It closes the largest ones when a flood has
    /// filled their pool, and the metrics of eight keyspaces take 400 KB.
    fn scrape(&self) -> Option<String> {
        match http::try_get(&self.address(), "/metrics") {
            Err(error) if error.kind() == ErrorKind::ConnectionReset => None,
            response => {
                let response = response.expect("the member serves its metrics");
                assert_eq!(response.status, 200, "{response:?}");
                Some(response.body())
            }
        }
    }

    /// Like [`Host::counted`], but waits until a new member has taken its first sample.
    pub fn counted_at_start(&self) -> BTreeMap<String, i64> {
        let sampled = || Some(self.counted()).filter(|counted| 0 < counted["base"]);
        wait_for("the member counts memory", sampled)
    }
}

impl Tenant {
    /// Calls a route of the gateway, such as `kv/put`.
    pub fn call(&self, route: &str, body: Value) -> Result<Value, String> {
        let response = exchange(&self.address, &self.request(route, &body))?;
        Ok(serde_json::from_str(&response).unwrap())
    }

    /// The text of a call of the gateway.
    pub fn request(&self, route: &str, body: &Value) -> String {
        let (keyspace, body) = (&self.keyspace, body.to_string());
        let token = self.token.as_ref().map(|token| format!("Authorization: {token}\r\n"));
        let (token, size) = (token.unwrap_or_default(), body.len());
        let head = format!("POST /v3/{route} HTTP/1.0\r\ncorestone-keyspace: {keyspace}\r\n");
        format!("{head}{token}Content-Length: {size}\r\n\r\n{body}")
    }

    pub fn put(&self, key: &str, size_bytes: usize) -> Result<Value, String> {
        self.call("kv/put", json!({"key": base64(key), "value": "dnZ2".repeat(size_bytes / 3)}))
    }

    /// Adds a user who has one role.
    pub fn add_user(&self, name: &str, role: &str) {
        self.call("auth/user/add", json!({"name": name, "password": PASSWORD})).unwrap();
        self.call("auth/user/grant", json!({"user": name, "role": role})).unwrap();
    }

    /// Turns authentication on, and logs in as `root`.
    pub fn protect(&self) -> Tenant {
        self.add_user("root", "root");
        self.call("auth/enable", json!({})).unwrap();
        self.log_in("root", PASSWORD).unwrap()
    }

    pub fn log_in(&self, name: &str, password: &str) -> Result<Tenant, String> {
        let (address, keyspace) = (self.address.clone(), self.keyspace.clone());
        let tenant = Tenant { address, keyspace, token: None };
        let login =
            tenant.call("auth/authenticate", json!({"name": name, "password": password}))?;
        Ok(Tenant { token: login["token"].as_str().map(str::to_owned), ..tenant })
    }

    /// A new gRPC connection with this client's keyspace and token.
    pub async fn grpc(&self) -> Grpc {
        let mut grpc = Grpc::connect(&self.address).await;
        grpc.metadata.push(("corestone-keyspace", self.keyspace.clone()));
        grpc.metadata.extend(self.token.clone().map(|token| ("token", token)));
        grpc
    }
}

/// Sends an HTTP/1.0 request, and returns the body of a successful response.
fn exchange(address: &str, request: &str) -> Result<String, String> {
    let mut socket = TcpStream::connect(address).map_err(|error| error.to_string())?;
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.set_write_timeout(Some(TIMEOUT)).unwrap();
    let mut response = String::new();
    let outcome = socket.write_all(request.as_bytes()).and(socket.read_to_string(&mut response));
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.contains(" 200 ") => Ok(body.to_owned()),
        Some((head, body)) => Err(format!("{head:.12} {body:.300}")),
        None => Err(format!("no response: {outcome:?}")),
    }
}

pub fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// A text of `size_bytes`, and at least 8, that differs for each number. It is also valid base64 if
/// its size is a multiple of 4.
pub fn numbered(number: usize, size_bytes: usize) -> String {
    format!("{number:08}") + &"x".repeat(size_bytes.saturating_sub(8))
}
