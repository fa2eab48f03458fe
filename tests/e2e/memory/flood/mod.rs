//! Floods a member with every call of every protocol. Its heap must stay within 1.2 times its budget,
//! its count of memory must follow the heap within a fifth, and it must serve afterwards.
//!
//! Each flood that grows the heap prints a line, which begins with the flood's name.
//!
//! | Variable | Effect |
//! |---|---|
//! | `CORESTONE_TEST_FLOOD_EACH=1` | Sends each call by itself instead of in a batch. That takes much longer, and reaches bounds that a batch does not. |
//! | `CORESTONE_TEST_FLOOD=REGEX` | Sends only the floods whose names match, such as `grpc Put/0 Large NoQuorum`. |

mod clients;
mod http2;
mod link;
mod methods;
mod opcodes;
mod plan;
mod site;
mod stalled;
mod template;

use std::sync::Mutex;

pub use clients::Clients;
pub use plan::{Call, Condition, Flood, Shape};
use regex::Regex;
use site::Site;
pub use stalled::stalled_watchers;

use crate::host::cgroup_bytes;

/// The floods that run at a time. Much of their time is spent waiting for elections and gauges.
const WORKERS: usize = 3;

#[test]
fn no_call_takes_the_heap_beyond_the_budget_or_the_count() {
    let filter = Regex::new(&std::env::var("CORESTONE_TEST_FLOOD").unwrap_or_default()).unwrap();
    let mut floods = plan::floods(std::env::var_os("CORESTONE_TEST_FLOOD_EACH").is_none());
    floods.retain(|flood| filter.is_match(&flood.to_string()));
    assert!(
        !floods.is_empty(),
        "no flood matches {filter}; for one call, set CORESTONE_TEST_FLOOD_EACH"
    );
    let queue = Mutex::new(floods.iter());
    let next = || queue.lock().unwrap().next();
    let violations = std::thread::scope(|scope| {
        // The emulated host has one CPU.
        let count = if cgroup_bytes().is_some() { 1 } else { WORKERS };
        let workers: Vec<_> = (0..count).map(|_| scope.spawn(|| run(next))).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect::<Vec<_>>()
    });
    let (count, lines) = (violations.len(), violations.join("\n"));
    assert!(violations.is_empty(), "{count} violations in {} floods:\n{lines}", floods.len());
}

/// Sends floods, with a fresh member whenever one is needed, and returns the violations.
fn run<'a>(next: impl Fn() -> Option<&'a Flood>) -> Vec<String> {
    let (mut floods, mut violations) = (std::iter::from_fn(next).peekable(), Vec::new());
    while let Some(&(mut last)) = floods.peek() {
        let mut site = Site::start(last);
        while let Some(flood) = floods.next_if(|flood| site.suits(flood)) {
            violations.extend(site.flood(flood).err());
            last = flood;
        }
        if let Err(error) = site.check_serves() {
            violations.push(format!("{last}: NOT SERVING afterwards: {error}"));
        }
    }
    violations
}
