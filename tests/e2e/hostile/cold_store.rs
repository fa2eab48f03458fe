//! Sets up a single member whose store is larger than the memory that it may use for pages, so that
//! most reads need the disk.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use ::tests::process::{Member, Program};

use crate::TIMEOUT;
use crate::witness::{block_on, connect};

/// The number of keys. Their fetches fill the queue of a loop device.
pub const KEYS: usize = 200;
/// Each value has pages of its own.
const VALUE_BYTES: usize = 8_000;

pub fn unstarted(program: &Program) -> Member {
    let flags = ["--cores=1", "--space-reserve-bytes=0", "--test-resident-bytes=131072"];
    Member::unstarted(program, &flags)
}

pub fn key(number: usize) -> String {
    format!("cold/{number:04}")
}

pub fn value(number: usize) -> Vec<u8> {
    format!("cold-value-{number:05}:").bytes().cycle().take(VALUE_BYTES).collect()
}

pub fn start(member: &mut Member) {
    member.restart();
    fill(member);
}

/// Writes the keys, and waits until the member has nothing left to write.
pub fn fill(member: &Member) {
    block_on(async {
        let (client, mut puts) = (connect(member).await, tokio::task::JoinSet::new());
        for number in 0..KEYS {
            let client = client.clone();
            puts.spawn(async move { client.put(key(number), value(number)).await.map(drop) });
        }
        puts.join_all().await.into_iter().for_each(Result::unwrap);
    });
    // An idle store makes three checkpoints.
    let checkpoints = metric(member, "corestone_checkpoints_total");
    wait_until("the store is on the disk only", || {
        (checkpoints + 1).max(3) <= metric(member, "corestone_checkpoints_total")
            && KEYS as u64 <= metric(member, "corestone_page_cache_evicted_pages_total")
    });
}

/// The whole response to a GET request.
pub fn get(member: &Member, path: &str) -> String {
    let mut socket = crate::dial(&crate::client_endpoint(member));
    write!(socket, "GET {path} HTTP/1.1\r\nHost: m\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap_or_else(|error| panic!("{path}: {error}"));
    response
}

pub fn metric(member: &Member, name: &str) -> u64 {
    let metrics = get(member, "/metrics");
    let text = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    text.unwrap_or_else(|| panic!("no metric {name}")).parse().unwrap()
}

pub fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_so() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::park_timeout(Duration::from_millis(50));
    }
}
