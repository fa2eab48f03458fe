//! Checks that a peer's certificate matches the address that the peer connects from, without
//! blocking the event loop on DNS. Successful matches are cached.
//!
//! Invariants:
//! - Every check produces exactly one verdict.
//! - Each DNS lookup runs on its own thread.
//! - The numbers of lookups, waiting connections and cached matches are bounded. A check that would
//!   exceed a bound fails at once.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crossbeam::channel::{Receiver, Sender, bounded};
use shard::input::ConnectionId;

use crate::driver::threads::run_job;
use crate::driver::waker::Waker;
use crate::tls::AddressClaim;

/// An address check for a peer connection that has completed its handshake.
#[derive(Debug)]
pub struct Check {
    /// The connection, which waits for the verdict.
    pub connection: ConnectionId,
    /// The connection's remote address.
    pub source: SocketAddr,
}

/// A finished check, with the reason if it failed.
pub type Verdict = (Check, Result<(), String>);

/// The checks of one core.
#[derive(Debug)]
pub struct AddressChecks {
    /// Lookups under way, with the checks that wait for each.
    waiting: BTreeMap<AddressClaim, Vec<Check>>,
    /// Cached matches and their expiry times. A lookup may take longer than a peer waits for the
    /// response to its hello, in which case the peer's next connection finds the result here.
    matched: BTreeMap<AddressClaim, u64>,
    results: Receiver<(AddressClaim, bool)>,
    result_sender: Sender<(AddressClaim, bool)>,
    resolve: fn(&AddressClaim) -> bool,
    waker: Waker,
}

impl AddressChecks {
    /// `waker` wakes the core when a lookup finishes.
    pub fn new(waker: Waker) -> AddressChecks {
        let (result_sender, results) = bounded(LOOKUPS_MAX);
        let (waiting, matched) = (BTreeMap::new(), BTreeMap::new());
        let resolve = AddressClaim::matches_by_dns;
        AddressChecks { waiting, matched, results, result_sender, resolve, waker }
    }

    /// Returns the verdict if it needs no lookup; otherwise [`AddressChecks::finished`] has it
    /// later. `claim` is `None` for a certificate that cannot be parsed.
    pub fn begin(
        &mut self,
        check: Check,
        claim: Option<AddressClaim>,
        now_us: u64,
    ) -> Option<Verdict> {
        let Some(claim) = claim else {
            return Some((check, Err("the certificate's names cannot be parsed".to_owned())));
        };
        self.matched.retain(|_, until_us| now_us < *until_us);
        let cached = self.matched.contains_key(&claim).then_some(true);
        if let Some(is_match) = claim.matches_without_dns().or(cached) {
            return Some((check, outcome(&claim, is_match)));
        }
        let has_capacity = match self.waiting.get(&claim) {
            Some(checks) => checks.len() < WAITING_PER_LOOKUP_MAX,
            None => self.waiting.len() < LOOKUPS_MAX && self.start_lookup(claim.clone()),
        };
        if !has_capacity {
            let reason = "too many certificate checks are waiting for DNS";
            return Some((check, Err(reason.to_owned())));
        }
        self.waiting.entry(claim).or_default().push(check);
        None
    }

    fn start_lookup(&self, claim: AddressClaim) -> bool {
        let (result_sender, waker, resolve) =
            (self.result_sender.clone(), self.waker.clone(), self.resolve);
        let look_up = move || {
            let is_match = resolve(&claim);
            // The channel has capacity for every running lookup, so this fails only if the core has
            // ended.
            if result_sender.try_send((claim, is_match)).is_ok() {
                waker.wake();
            }
        };
        run_job("lookup", look_up).is_ok()
    }

    /// The verdicts of the lookups that have ended.
    pub fn finished(&mut self, now_us: u64) -> Vec<Verdict> {
        let mut verdicts = Vec::new();
        while let Ok((claim, is_match)) = self.results.try_recv() {
            let checks = self.waiting.remove(&claim).unwrap_or_default();
            verdicts.extend(checks.into_iter().map(|check| (check, outcome(&claim, is_match))));
            if is_match && self.matched.len() < MATCHES_MAX {
                self.matched.insert(claim, now_us + MATCH_KEPT_US);
            }
        }
        verdicts
    }
}

fn outcome(claim: &AddressClaim, is_match: bool) -> Result<(), String> {
    if is_match { Ok(()) } else { Err(claim.mismatch()) }
}

const LOOKUPS_MAX: usize = 16;
const WAITING_PER_LOOKUP_MAX: usize = 256;
const MATCHES_MAX: usize = 256;
const MATCH_KEPT_US: u64 = 30_000_000;

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    fn begin(checks: &mut AddressChecks, host: u8, now_us: u64) -> Option<Result<(), String>> {
        let certificate =
            rcgen::generate_simple_self_signed(["m.example".to_owned()]).unwrap().cert;
        let source = SocketAddr::from(([192, 0, 2, host], 1));
        let check = Check { connection: ConnectionId(1), source };
        let claim = AddressClaim::new(source.ip(), certificate.der());
        checks.begin(check, claim, now_us).map(|(_, outcome)| outcome)
    }

    #[test]
    fn a_hanging_resolver_blocks_no_caller_and_its_results_are_shared() {
        static RESOLVER: Mutex<()> = Mutex::new(());
        let hanging = RESOLVER.lock().unwrap();
        let resolve = |claim: &AddressClaim| {
            drop(RESOLVER.lock().unwrap());
            claim.mismatch().contains("\"192.0.2.0\"")
        };
        let mut checks = AddressChecks { resolve, ..AddressChecks::new(Waker::new().unwrap()) };
        for host in (0..LOOKUPS_MAX as u8).chain([0]) {
            assert_eq!(begin(&mut checks, host, 0), None);
        }
        assert!(begin(&mut checks, 200, 0).unwrap().unwrap_err().contains("too many"));
        assert!(checks.finished(0).is_empty());
        drop(hanging);
        let mut verdicts = Vec::new();
        while verdicts.len() <= LOOKUPS_MAX {
            verdicts.extend(checks.finished(0));
            std::thread::yield_now();
        }
        assert_eq!(verdicts.iter().filter(|(_, outcome)| outcome.is_ok()).count(), 2);
        assert_eq!(begin(&mut checks, 0, MATCH_KEPT_US - 1), Some(Ok(())));
        assert_eq!(begin(&mut checks, 1, 0), None, "a mismatch is not cached");
        assert_eq!(begin(&mut checks, 0, MATCH_KEPT_US), None, "the match has expired");
    }
}
