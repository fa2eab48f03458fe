//! A background load of random puts, deletions, transactions and leases on a standby's source. It goes
//! on through failures, because the tests compare the standby with the source and not with a model.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use kit::grpc::Client;
use kit::random::{Random, chance};
use kit::runtime::block_on;

use super::revision_of;
use crate::query::{RETRY, RETRY_INTERVAL};

const KEYS: u64 = 60;
const LEASES: u64 = 4;
/// A request to a member without a leader is given up after this time.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// Leaves the CPUs to the members.
const PAUSE: Duration = Duration::from_millis(2);

#[derive(Default)]
struct Shared {
    is_stopped: AtomicBool,
    /// The highest revision that the source has acknowledged.
    revision: AtomicI64,
}

/// The running load. Dropping it stops the load.
pub struct Writes {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Writes {
    pub fn start(urls: Vec<String>, random: Random) -> Writes {
        let shared = Arc::new(Shared::default());
        let state = Arc::clone(&shared);
        let thread = std::thread::spawn(move || block_on(write(&urls, random, &state)));
        Writes { shared, thread: Some(thread) }
    }

    /// Waits until the source has acknowledged `count` more revisions, and returns the last.
    pub fn advance(&self, count: i64) -> i64 {
        let revision = || self.shared.revision.load(Ordering::Relaxed);
        let wanted = revision() + count;
        RETRY.until("more writes", || {
            Some(revision()).filter(|it| wanted <= *it).ok_or("the source takes no writes")
        })
    }

    /// Returns the highest revision that the source has acknowledged.
    pub fn stop(mut self) -> i64 {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap();
        self.shared.revision.load(Ordering::Relaxed)
    }
}

impl Drop for Writes {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
    }
}

async fn write(urls: &[String], mut random: Random, shared: &Shared) {
    let clients: Vec<_> = urls.iter().map(|url| Client::lazy(url)).collect();
    while !shared.is_stopped.load(Ordering::Relaxed) {
        let client = &clients[random.below(clients.len() as u64) as usize];
        let (name, text) = request(&mut random);
        if let Ok(Ok(response)) =
            tokio::time::timeout(REQUEST_TIMEOUT, client.rpc(name, &text)).await
        {
            shared.revision.fetch_max(revision_of(&response), Ordering::Relaxed);
            tokio::time::sleep(PAUSE).await;
        } else {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

fn request(random: &mut Random) -> (&'static str, String) {
    let (key, lease, value) = (random.below(KEYS), 1 + random.below(LEASES), random.bits());
    let put = format!(r#"key: "k{key:02}" value: "{value}""#);
    let delete = format!(r#"key: "k{:02}" range_end: "k{:02}""#, key + 1, key + 4);
    match random.below(20) {
        0 | 1 => ("Lease.LeaseGrant", format!("ID: {lease} TTL: {}", 600 + lease)),
        2 => ("Lease.LeaseRevoke", format!("ID: {lease}")),
        3 => ("KV.DeleteRange", delete),
        4..8 => {
            let other = format!(r#"key: "t{key}" value: "{value}""#);
            let text = format!(
                "compare {{ key: \"k{key:02}\" target: VERSION result: GREATER version: 1 }} \
                 success {{ request_put {{ {other} }} }} \
                 success {{ request_delete_range {{ {delete} }} }} \
                 success {{ request_put {{ {put} }} }} \
                 failure {{ request_put {{ {put} }} }}"
            );
            ("KV.Txn", text)
        }
        _ if chance(random, 25) => ("KV.Put", format!("{put} lease: {lease}")),
        _ => ("KV.Put", put),
    }
}
