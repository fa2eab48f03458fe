//! Resolves the host names of peers on separate threads, because getaddrinfo(3) blocks and has no
//! timeout.
//!
//! Invariants:
//! - A result serves only the dials that wait for it, or else the next dial. Every other dial
//!   resolves the name again, so a peer that changes its address is found.
//! - At most `LOOKUPS_MAX` lookups run, and at most as many results are kept.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::ToSocketAddrs;

use crossbeam::channel::{Receiver, Sender, bounded};
use socket2::SockAddr;

use crate::driver::threads::run_job;
use crate::driver::waker::Waker;

/// A host name and a port.
pub type Name = (String, u16);

/// The lookups of one core.
#[derive(Debug)]
pub struct Lookups {
    running: BTreeSet<Name>,
    /// Results that arrived after their dials had timed out, and their expiry times.
    late: BTreeMap<Name, (Vec<SockAddr>, u64)>,
    results: Receiver<(Name, io::Result<Vec<SockAddr>>)>,
    result_sender: Sender<(Name, io::Result<Vec<SockAddr>>)>,
    resolve: fn(&Name) -> io::Result<Vec<SockAddr>>,
    waker: Waker,
}

impl Lookups {
    /// `resolve` runs on the threads, and `waker` wakes the core when it returns.
    pub fn new(resolve: fn(&Name) -> io::Result<Vec<SockAddr>>, waker: Waker) -> Lookups {
        let (result_sender, results) = bounded(LOOKUPS_MAX);
        let (running, late) = (BTreeSet::new(), BTreeMap::new());
        Lookups { running, late, results, result_sender, resolve, waker }
    }

    /// Whether no lookup is running.
    pub fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    /// Starts a lookup of `name`, unless one is running.
    pub fn start(&mut self, name: &Name) -> io::Result<()> {
        if self.running.contains(name) {
            return Ok(());
        }
        if LOOKUPS_MAX <= self.running.len() {
            return Err(io::Error::other("too many lookups are waiting for DNS"));
        }
        let (result_sender, waker) = (self.result_sender.clone(), self.waker.clone());
        let (resolve, query) = (self.resolve, name.clone());
        run_job("lookup", move || {
            let addresses = resolve(&query);
            // The channel has capacity for every running lookup, so this fails only if the core has
            // ended.
            if result_sender.try_send((query, addresses)).is_ok() {
                waker.wake();
            }
        })?;
        self.running.insert(name.clone());
        Ok(())
    }

    /// Returns the result of a lookup that has ended.
    pub fn take_finished(&mut self) -> Option<(Name, io::Result<Vec<SockAddr>>)> {
        let (name, addresses) = self.results.try_recv().ok()?;
        self.running.remove(&name);
        Some((name, addresses))
    }

    /// Keeps a result for the next dial. Otherwise a resolver that is slower than a dial's timeout
    /// could keep the members apart.
    pub fn keep(&mut self, name: Name, addresses: Vec<SockAddr>, now_us: u64) {
        self.late.retain(|_, (_, until_us)| now_us < *until_us);
        if self.late.len() < LOOKUPS_MAX {
            self.late.insert(name, (addresses, now_us + LATE_RESULT_KEPT_US));
        }
    }

    /// Takes the result that was kept for `name`, unless it has expired.
    pub fn take_kept(&mut self, name: &Name, now_us: u64) -> Option<Vec<SockAddr>> {
        let (addresses, until_us) = self.late.remove(name)?;
        (now_us < until_us).then_some(addresses)
    }
}

/// Resolves a name with the system's resolver, blocking meanwhile.
pub fn addresses_of((host, port): &Name) -> io::Result<Vec<SockAddr>> {
    Ok((host.as_str(), *port).to_socket_addrs()?.map(SockAddr::from).collect())
}

/// The most lookups in progress.
pub const LOOKUPS_MAX: usize = 16;
const LATE_RESULT_KEPT_US: u64 = 10_000_000;
