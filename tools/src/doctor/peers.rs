//! Measures round trips to a member's peers, and compares them with Raft's timing.
//!
//! A round trip is the time that a connection to the peer URL takes to open. The connection is
//! closed before any byte is sent, which needs no certificate and makes a member log nothing.
//!
//! Invariants:
//! - Only the URLs that the member itself would dial are contacted.
//! - The number of connections and the time are bounded, including name resolution.

use std::io;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use member::base::config_error::ConfigError;
use member::config::Settings;
use member::driver::net::dialer;
use socket2::{SockAddr, Socket, Type};

use super::directory::StoredMember;
use super::finding::{Check, Finding};
use super::units::{Latency, count, duration};

/// The peers of a member.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Peers {
    /// Each URL with its member's name, and a description of where the list is from.
    Listed { urls: Vec<(String, String)>, source: &'static str },
    /// A new member would find them through DNS or a discovery service.
    Discovered,
}

/// The number of peers that are known.
pub(super) fn number_of(peers: &Peers) -> usize {
    let Peers::Listed { urls, .. } = peers else { return 0 };
    urls.chunk_by(|one, next| one.1 == next.1).count()
}

/// Finds the peers as a member does: its data directory overrides its flags.
pub(super) fn configured(
    settings: &Settings,
    stored: Option<&StoredMember>,
) -> Result<Peers, ConfigError> {
    let mut urls = Vec::new();
    let mut add = |name: &str, own: &[String]| {
        urls.extend(own.iter().map(|url| (url.clone(), name.to_owned())));
    };
    let source = match stored {
        Some(_) if settings.is_force_new_cluster => "--force-new-cluster",
        Some(stored) => {
            stored.peers.iter().for_each(|peer| add(&peer.name, &peer.peer_urls));
            if stored.are_peers_initial { "the member's first start" } else { "the member's data" }
        }
        None if settings.discovery.is_some() => return Ok(Peers::Discovered),
        None => {
            let cluster = settings.initial_cluster()?;
            let others = cluster.iter().filter(|(name, _)| *name != settings.name);
            others.for_each(|(name, urls)| add(name, urls));
            "--initial-cluster"
        }
    };
    Ok(Peers::Listed { urls, source })
}

/// The settings that round trips are compared with.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    heartbeat_ms: u64,
    election_ms: u64,
    /// A follower syncs before it responds, and is assumed to be as fast as this host.
    sync_us: u64,
}

impl Timing {
    pub(super) fn of(settings: &Settings, sync_us: Option<u64>) -> Timing {
        Timing {
            heartbeat_ms: settings.heartbeat_interval_ms,
            election_ms: settings.election_timeout_ms,
            sync_us: sync_us.unwrap_or(0),
        }
    }
}

/// The outcome of connecting to one URL.
#[derive(Clone, Debug)]
pub(super) enum RoundTrips {
    /// `failures` further connections failed.
    Measured {
        latency: Latency,
        failures: usize,
    },
    Refused,
    Unresolved,
    Unreachable(String),
}

impl Peers {
    /// Measures the first [`URLS_MAX`] URLs at the same time. The results are in their order.
    pub(super) fn measure(&self) -> Vec<RoundTrips> {
        let Peers::Listed { urls, .. } = self else { return Vec::new() };
        let start = |(url, _): &(String, String)| {
            let (url, (sender, receiver)) = (url.clone(), mpsc::channel());
            std::thread::spawn(move || sender.send(measure_url(&url)));
            receiver
        };
        let deadline = Instant::now() + WAIT_MAX;
        let receivers: Vec<_> = urls.iter().take(URLS_MAX).map(start).collect();
        let late = RoundTrips::Unreachable(format!("no result within {} s", WAIT_MAX.as_secs()));
        let result = |receiver: mpsc::Receiver<_>| {
            let left = deadline.saturating_duration_since(Instant::now());
            receiver.recv_timeout(left).unwrap_or_else(|_| late.clone())
        };
        receivers.into_iter().map(result).collect()
    }

    pub(super) fn judge(&self, results: &[RoundTrips], timing: Timing) -> Vec<Finding> {
        let check = Check::PeerRoundTrip;
        let Peers::Listed { urls, source } = self else {
            let found = "the peers come from discovery, which is not contacted; pass them in \
                         --initial-cluster instead";
            return vec![check.unknown(found)];
        };
        if urls.is_empty() {
            return vec![
                check.pass(format!("nothing to contact: no peers, according to {source}")),
            ];
        }
        let findings = urls.iter().zip(results).map(|((url, name), result)| {
            let mut finding = result.judge(timing).about(url).value("name", name.as_str());
            finding.found += &match name.as_str() {
                "" => format!(" (from {source})"),
                name => format!(" ({name}, from {source})"),
            };
            finding
        });
        let more = (results.len() < urls.len())
            .then(|| check.unknown(format!("only the first {URLS_MAX} URLs were measured")));
        findings.chain(more).collect()
    }
}

fn measure_url(url: &str) -> RoundTrips {
    let mut outcome = RoundTrips::Unresolved;
    for address in dialer::resolve(url) {
        match connect(&address) {
            Ok(first) => return sample(&address, first),
            // A missing Unix socket means the same as a closed port.
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::ECONNREFUSED | libc::ENOENT)) =>
            {
                outcome = RoundTrips::Refused;
            }
            Err(_) if matches!(outcome, RoundTrips::Refused) => {}
            Err(error) => outcome = RoundTrips::Unreachable(error.to_string()),
        }
    }
    outcome
}

fn sample(address: &SockAddr, first: Duration) -> RoundTrips {
    let (began, mut samples, mut failures) = (Instant::now(), vec![first], 0);
    while samples.len() + failures < SAMPLES_MAX && began.elapsed() < SAMPLING_TIME_MAX {
        // The peer has closed one connection before the next arrives.
        std::thread::sleep(PAUSE);
        match connect(address) {
            Ok(took) => samples.push(took),
            Err(_) => failures += 1,
        }
    }
    RoundTrips::Measured { latency: Latency::of(samples).expect("there is a sample"), failures }
}

fn connect(address: &SockAddr) -> io::Result<Duration> {
    let socket = Socket::new(address.domain(), Type::STREAM, None)?;
    let started = Instant::now();
    socket.connect_timeout(address, CONNECT_TIME_MAX)?;
    Ok(started.elapsed())
}

impl RoundTrips {
    fn judge(&self, timing: Timing) -> Finding {
        let check = Check::PeerRoundTrip;
        let why = "Members that cannot reach each other cannot replicate.";
        match self {
            RoundTrips::Measured { latency, failures } => {
                latency.attach(judge_latency(latency, *failures, timing))
            }
            RoundTrips::Refused => check.warning(
                "the connection was refused",
                "That is expected before the peer starts. Otherwise the members cannot replicate.",
                "Start the peer. If it runs, check its --listen-peer-urls and the firewall.",
            ),
            RoundTrips::Unresolved => check.failure(
                "the URL leads to no address",
                why,
                "Correct the URL, or add its host to DNS or /etc/hosts.",
            ),
            RoundTrips::Unreachable(error) => check.failure(
                format!("cannot connect: {error}"),
                why,
                "Check the URL, the peer's host, the route, and the firewall's rule for the port.",
            ),
        }
    }
}

fn judge_latency(latency: &Latency, failures: usize, timing: Timing) -> Finding {
    let check = Check::PeerRoundTrip;
    let Timing { heartbeat_ms, election_ms, sync_us } = timing;
    let found = format!(
        "p50 {}, max {} in {}",
        duration(latency.p50_us),
        duration(latency.max_us),
        count(latency.samples as u64, "round trip")
    );
    let least_heartbeat_ms = latency.p50_us.div_ceil(1000);
    let least_election_ms = (10 * (latency.p50_us + sync_us)).div_ceil(1000);
    let new_heartbeat_ms = heartbeat_ms.max(least_heartbeat_ms.next_multiple_of(10));
    let new_election_ms = election_ms.max(least_election_ms).max(5 * new_heartbeat_ms);
    let change = format!(
        "Set --heartbeat-interval={new_heartbeat_ms} --election-timeout={} on all members, or move \
         them closer together.",
        // A member rounds the timeout down to whole heartbeat intervals.
        new_election_ms.next_multiple_of(new_heartbeat_ms)
    );
    if election_ms * 1000 <= 2 * latency.p50_us {
        let why = format!(
            "An election takes two round trips, which do not fit into the election timeout of \
             {election_ms} ms."
        );
        check.failure(found, why, change)
    } else if heartbeat_ms < least_heartbeat_ms || election_ms < least_election_ms {
        let why = format!(
            "The heartbeat interval ({heartbeat_ms} ms) should cover a round trip, and the election \
             timeout ({election_ms} ms) ten round trips with a sync each. Otherwise a short delay \
             starts an election."
        );
        check.warning(found, why, change)
    } else if 0 < failures || election_ms * 1000 <= 2 * latency.max_us {
        check.warning(
            format!("{found}, and {}", count(failures as u64, "failed connection")),
            "Lost or late packets can hold heartbeats back until an election starts.",
            "Look for packet loss or congestion between the hosts.",
        )
    } else {
        check.pass(format!("{found}, within the heartbeat interval of {heartbeat_ms} ms"))
    }
}

const URLS_MAX: usize = 64;
const SAMPLES_MAX: usize = 20;
const PAUSE: Duration = Duration::from_millis(10);
const SAMPLING_TIME_MAX: Duration = Duration::from_secs(1);
/// Long enough for one lost SYN to be sent again.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_secs(8);

#[cfg(test)]
mod tests {
    use member::config::{Invocation, read};
    use member::files::identity::KnownMember;

    use super::super::finding::Status::*;
    use super::*;

    fn urls(flags: &[&str], stored: Option<&StoredMember>) -> Option<Vec<String>> {
        let flags: Vec<_> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let Ok(Invocation::Run(values)) = read(&flags, &[]) else { panic!("{flags:?}") };
        match configured(&Settings::check(values).unwrap(), stored).unwrap() {
            Peers::Listed { urls, .. } => Some(urls.into_iter().map(|(url, _)| url).collect()),
            Peers::Discovered => None,
        }
    }

    #[test]
    fn the_peers_are_those_that_a_member_would_dial() {
        let flags = ["--name=a", "--initial-cluster=a=http://a:1,b=http://b:1,b=http://b:2"];
        assert!(urls(&[], None).unwrap().is_empty());
        assert_eq!(urls(&flags, None).unwrap(), ["http://b:1", "http://b:2"]);
        assert_eq!(urls(&["--discovery-srv=example.test"], None), None);
        let peer = KnownMember { id: 3, name: "c".into(), peer_urls: vec!["http://c:1".into()] };
        let stored =
            StoredMember { other_keyspaces: 0, peers: vec![peer], are_peers_initial: false };
        assert_eq!(urls(&flags, Some(&stored)).unwrap(), ["http://c:1"]);
        assert!(urls(&["--force-new-cluster"], Some(&stored)).unwrap().is_empty());
    }

    #[test]
    fn round_trips_are_compared_with_the_heartbeat_and_the_election_timeout() {
        let timing = Timing { heartbeat_ms: 100, election_ms: 1000, sync_us: 5_000 };
        for (p50_ms, max_ms, failures, status, text) in [
            (1, 30, 0, Pass, "p50 1 ms"),
            (95, 99, 0, Pass, "within"),
            (98, 99, 0, Warning, "--heartbeat-interval=100 --election-timeout=1100"),
            (142, 150, 0, Warning, "--heartbeat-interval=150 --election-timeout=1500"),
            (1, 1020, 0, Warning, "packet loss"),
            (1, 2, 1, Warning, "1 failed connection"),
            (500, 510, 0, Failure, "two round trips"),
        ] {
            let (p50_us, max_us) = (p50_ms * 1000, max_ms * 1000);
            let latency = Latency { samples: 20, p50_us, p99_us: max_us, max_us };
            RoundTrips::Measured { latency, failures }.judge(timing).assert(status, text);
        }
        RoundTrips::Refused.judge(timing).assert(Warning, "Start the peer");
        RoundTrips::Unresolved.judge(timing).assert(Failure, "DNS");
        RoundTrips::Unreachable("timed out".into()).judge(timing).assert(Failure, "firewall");
    }
}
