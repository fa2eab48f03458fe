//! Judges whether a cluster makes a write durable before it acknowledges it.
//!
//! Puts that are sent one at a time cannot share a sync. So a cluster that syncs before it responds
//! must show, for each put, a WAL sync on a quorum of its members and a flush or durable write on
//! the disk. No put can be much faster than a durable write either. Too few syncs or flushes prove
//! that it does not. Enough of them are strong evidence, but only a power cut shows their order.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::host::DiskCounters;

/// What the evidence shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Everything that could be counted agrees with a flush for each put.
    Confirmed,
    /// There were too few syncs or flushes.
    Contradicted,
    /// There is too little evidence, or it conflicts.
    Unknown,
}

/// What happened during some puts that were sent one at a time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FlushEvidence {
    /// The number of puts.
    pub puts: u32,
    /// The WAL syncs that the members counted, together.
    pub wal_syncs: Option<u64>,
    /// The cache flushes that the disk completed, for any process.
    pub device_flushes: Option<u64>,
    /// The fastest put.
    pub fastest_put_us: f64,
    /// The conclusion.
    pub verdict: Verdict,
    /// The evidence and its limits, in sentences.
    pub explanation: String,
}

/// The measurements to judge.
#[derive(Clone, Debug)]
pub(super) struct Observation {
    /// The latency of each put. It is not empty.
    pub(super) puts: Vec<Duration>,
    /// The number of voting members, and how many of them were observed.
    pub(super) members: [usize; 2],
    pub(super) wal_syncs: Option<u64>,
    pub(super) in_memory: bool,
    pub(super) disk: Option<DiskCounters>,
    /// Whether the disk makes a write durable only by a flush.
    pub(super) needs_flushes: bool,
    pub(super) fastest_durable_write_us: Option<f64>,
}

impl Observation {
    pub(super) fn into_evidence(self) -> FlushEvidence {
        let (verdict, explanation) = self.judge();
        FlushEvidence {
            puts: self.puts.len() as u32,
            wal_syncs: self.wal_syncs,
            device_flushes: self.disk.and_then(|disk| disk.flushes),
            fastest_put_us: self.fastest_put_us(),
            verdict,
            explanation,
        }
    }

    fn fastest_put_us(&self) -> f64 {
        self.puts.iter().min().map_or(f64::NAN, |time| time.as_secs_f64() * 1e6)
    }

    fn judge(&self) -> (Verdict, String) {
        let puts = self.puts.len() as u64;
        let Some(syncs) = self.wal_syncs else {
            let text = "The members serve no metrics, so their WAL syncs could not be counted.";
            return (Verdict::Unknown, text.to_owned());
        };
        let counted =
            format!("For {puts} puts sent one at a time, the members counted {syncs} WAL syncs");
        let [voters, observed] = self.members;
        // The members that were not observed may have made up part of each quorum.
        let needed = puts * (voters / 2 + 1).saturating_sub(voters.saturating_sub(observed)) as u64;
        if syncs < needed {
            let text = format!("{counted}. A sync before each response takes at least {needed}.");
            return (Verdict::Contradicted, text);
        }
        if self.in_memory {
            let text =
                format!("{counted}, but their data is in memory, where a sync does nothing.");
            return (Verdict::Unknown, text);
        }
        if syncs < puts {
            let text =
                format!("{counted}, but members that are not among the URLs may have made more.");
            return (Verdict::Unknown, text);
        }
        let (requests, what) = match self.needs_flushes {
            true => (self.disk.and_then(|disk| disk.flushes), "cache flushes"),
            false => {
                (self.disk.map(|disk| disk.writes), "writes, which need no separate flush on it")
            }
        };
        let mut text = match requests {
            Some(count) if count < puts => {
                let text = format!(
                    "{counted}, but the disk completed only {count} {what}. Check the mount options."
                );
                return (Verdict::Contradicted, text);
            }
            Some(count) => format!("{counted}, and the disk completed {count} {what}."),
            None => format!(
                "{counted}. That is their own count, for all clients; the disk could not be observed."
            ),
        };
        if let Some(floor_us) = self.fastest_durable_write_us {
            let put_us = self.fastest_put_us();
            text += &format!(
                " The fastest put took {put_us:.0} µs, and the fastest durable write without a \
                 server {floor_us:.0} µs."
            );
            if put_us < floor_us / 2.0 {
                text += " Either the response preceded the flush, or the disk's speed changed. \
                         Stop other work on this disk, and run again.";
                return (Verdict::Unknown, text);
            }
        }
        (
            Verdict::Confirmed,
            text + " This is what a flush before each response looks like; only a power cut could prove it.",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Confirmed, Contradicted, Unknown};
    use super::*;

    #[test]
    fn each_kind_of_evidence_can_change_the_verdict() {
        let verdict = |change: fn(&mut Observation)| {
            let mut observation = Observation {
                puts: vec![Duration::from_micros(300); 100],
                members: [3, 3],
                wal_syncs: Some(200),
                in_memory: false,
                disk: Some(DiskCounters {
                    reads: 0,
                    writes: 300,
                    written_bytes: 0,
                    flushes: Some(100),
                }),
                needs_flushes: true,
                fastest_durable_write_us: Some(250.0),
            };
            change(&mut observation);
            observation.into_evidence().verdict
        };
        const UNFLUSHED: DiskCounters =
            DiskCounters { reads: 0, writes: 300, written_bytes: 0, flushes: Some(3) };
        assert_eq!(verdict(|_| ()), Confirmed);
        assert_eq!(verdict(|it| it.disk = None), Confirmed);
        assert_eq!(verdict(|it| it.wal_syncs = Some(199)), Contradicted);
        assert_eq!(verdict(|it| (it.members, it.wal_syncs) = ([3, 2], Some(100))), Confirmed);
        assert_eq!(verdict(|it| (it.members, it.wal_syncs) = ([3, 1], Some(50))), Unknown);
        assert_eq!(verdict(|it| it.wal_syncs = None), Unknown);
        assert_eq!(verdict(|it| it.in_memory = true), Unknown);
        assert_eq!(verdict(|it| it.disk = Some(UNFLUSHED)), Contradicted);
        assert_eq!(verdict(|it| (it.disk, it.needs_flushes) = (Some(UNFLUSHED), false)), Confirmed);
        assert_eq!(verdict(|it| it.fastest_durable_write_us = Some(900.0)), Unknown);
    }
}
