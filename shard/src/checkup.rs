//! A *checkup* finds trouble that open connections hide: the member reads its TLS files again, makes a
//! trial connection to each peer, and compares their clocks. The server does that on a thread of its own.
//! The default keyspace's replica says when, and with which peers, and adds the findings to its surveys.
//!
//! Invariants:
//! - Findings only inform the operator. Nothing that is replicated or stored depends on them.
//! - A driver without checkups sends no report, and then no survey waits for one.
//!
//! Source: docs/design/security.md.

use net::etcd::proto::corestonepb::Finding;

/// The time from the start to the first checkup, in which the peers usually connect.
const FIRST_US: u64 = 3_000_000;
/// The time between checkups that no survey has asked for.
const INTERVAL_US: u64 = 30_000_000;

/// Asks for a checkup. A later request may replace one that has not begun.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// Rises with each request, from 1.
    pub number: u64,
    /// All other members.
    pub peers: Vec<Peer>,
}

/// Another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its member ID.
    pub id: u64,
    /// Its name, which is empty until it has started.
    pub name: String,
    /// Its stored peer URLs.
    pub urls: Vec<String>,
    /// This member has a working connection with it.
    pub is_reached: bool,
}

/// The result of a checkup.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// The last request before the checkup began, or 0 for none.
    pub number: u64,
    /// All that is wrong at present.
    pub findings: Vec<Finding>,
}

/// The replica's side of the checkups.
#[derive(Debug, Default)]
pub(crate) struct Checkups {
    last: Report,
    /// When the next one is due. `None` until the driver's first report.
    due_us: Option<u64>,
    requested: u64,
    unsent: Option<Request>,
}

impl Checkups {
    pub fn on_report(&mut self, report: Report, now_us: u64) {
        self.last = report;
        self.due_us.get_or_insert(now_us + FIRST_US);
    }

    /// Makes a checkup due at once. Returns the number to pass to [`Checkups::is_done`].
    pub fn demand(&mut self) -> u64 {
        let Some(due_us) = &mut self.due_us else { return 0 };
        *due_us = 0;
        self.requested + 1
    }

    pub fn is_done(&self, number: u64) -> bool {
        number <= self.last.number
    }

    pub fn findings(&self) -> &[Finding] {
        &self.last.findings
    }

    /// Makes a request if one is due. Returns when to call this again.
    pub fn run(&mut self, now_us: u64, peers: impl Iterator<Item = Peer>) -> u64 {
        let Some(due_us) = &mut self.due_us else { return u64::MAX };
        if *due_us <= now_us {
            *due_us = now_us + INTERVAL_US;
            self.requested += 1;
            self.unsent = Some(Request { number: self.requested, peers: peers.collect() });
        }
        *due_us
    }

    #[inline]
    pub fn take_request(&mut self) -> Option<Request> {
        self.unsent.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requested_at(checkups: &mut Checkups, now_us: u64) -> Option<u64> {
        checkups.run(now_us, [].into_iter());
        checkups.take_request().map(|request| request.number)
    }

    #[test]
    fn nothing_waits_for_a_driver_without_checkups() {
        let mut checkups = Checkups::default();
        let number = checkups.demand();
        assert!(checkups.is_done(number));
        assert_eq!(requested_at(&mut checkups, INTERVAL_US), None);
    }

    #[test]
    fn only_a_checkup_that_began_after_a_demand_meets_it() {
        let mut checkups = Checkups::default();
        checkups.on_report(Report::default(), 0);
        let times_us = [FIRST_US - 1, FIRST_US, FIRST_US + INTERVAL_US - 1, FIRST_US + INTERVAL_US];
        let numbers = times_us.map(|now_us| requested_at(&mut checkups, now_us));
        assert_eq!(numbers, [None, Some(1), None, Some(2)]);
        let demanded = checkups.demand();
        assert_eq!(requested_at(&mut checkups, times_us[3]), Some(3));
        for (number, is_done) in [(2, false), (3, true)] {
            checkups.on_report(Report { number, findings: Vec::new() }, times_us[3]);
            assert_eq!(checkups.is_done(demanded), is_done);
        }
    }
}
