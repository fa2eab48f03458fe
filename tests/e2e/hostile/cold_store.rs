//! Sets up a single member whose store is larger than the memory that it may use for pages, so that
//! most reads need the disk.

use kit::process::{Member, Program};
use kit::runtime::block_on;
use kit::scrape::metric;

use crate::WAIT;
use crate::witness::connect;

/// The number of keys. Their fetches fill the queue of a loop device.
pub const KEYS: usize = 200;
/// Values take turns with these sizes, and each has pages of its own. With io_uring, the thread pool
/// fetches those of two pages, and the ring those of one.
const VALUE_BYTES: [usize; 2] = [8_000, 4_000];

pub fn unstarted(program: &Program) -> Member {
    let flags = ["--cores=1", "--space-reserve-bytes=0", "--test-resident-bytes=131072"];
    Member::unstarted(program, &flags)
}

pub fn key(number: usize) -> String {
    format!("cold/{number:04}")
}

pub fn value(number: usize) -> Vec<u8> {
    format!("cold-value-{number:05}:").bytes().cycle().take(VALUE_BYTES[number % 2]).collect()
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
    let checkpoints = metric(&member.client_url(), "corestone_checkpoints_total");
    WAIT.until("the store is on the disk only", || {
        (checkpoints + 1).max(3) <= metric(&member.client_url(), "corestone_checkpoints_total")
            && KEYS as u64
                <= metric(&member.client_url(), "corestone_page_cache_evicted_pages_total")
    });
}
