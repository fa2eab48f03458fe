//! Makes a *trial connection* to each peer: a new connection with the present TLS files, on which it asks for
//! the member list. Both ends apply all their real checks, so no rule is repeated here. The response also has
//! the peer's time of day.
//!
//! Invariants:
//! - Only a failure of TLS is a refusal. A peer that is down, frozen or slow shows nothing.
//! - A clock's offset is the least that fits the measurement, so a delay can only make it smaller.
//! - Each peer has at most one trial at a time. One that outlasts its checkup counts for the next.

use std::collections::BTreeMap;
use std::io::ErrorKind::{ConnectionReset, UnexpectedEof};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, bounded};
use net::url::Url;
use rustls::ClientConfig;
use shard::checkup::Peer;

use crate::driver::clock::unix_us;
use crate::driver::threads::run_job;
use crate::start::bootstrap::members::{FetchError, Sent};
use crate::tls::Diagnosis;

/// How long a checkup waits for its trials. A survey waits 1.5 s for a checkup.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The same for a peer without a working connection, whose host may well be down.
const UNREACHED_WAIT_MAX: Duration = Duration::from_millis(200);
/// The time limit of one connection.
const CONNECTION_MAX: Duration = Duration::from_secs(3);

pub(super) struct Trials {
    tls: Option<Arc<ClientConfig>>,
    peers: BTreeMap<u64, Known>,
}

/// What the trials have shown of one peer.
#[derive(Default)]
pub(super) struct Known {
    pub refusal: Option<Diagnosis>,
    /// Positive if its clock is ahead.
    pub clock_offset_s: Option<f64>,
    running: Option<Receiver<Outcome>>,
}

#[derive(Debug, PartialEq)]
enum Outcome {
    /// Release 0.2.4 does not send its time.
    Responded {
        clock_offset_s: Option<f64>,
    },
    Refused(Diagnosis),
    Unknown,
}

impl Trials {
    pub fn new(tls: Option<Arc<ClientConfig>>) -> Trials {
        Trials { tls, peers: BTreeMap::new() }
    }

    /// Tries all peers at the same time, and returns what is known of each.
    pub fn run<'a>(&'a mut self, peers: &'a [Peer]) -> impl Iterator<Item = (&'a Peer, &'a Known)> {
        let began = Instant::now();
        let peers = peers.iter().filter(|peer| peer.is_reached || uses_tls(peer));
        self.peers.retain(|id, _| peers.clone().any(|peer| peer.id == *id));
        for peer in peers.clone() {
            let known = self.peers.entry(peer.id).or_default();
            known.wait_for_trial(peer, began);
            known.running.get_or_insert_with(|| begin_trial(peer, self.tls.as_ref()));
        }
        for peer in peers.clone() {
            let wait = if peer.is_reached { WAIT_MAX } else { UNREACHED_WAIT_MAX };
            self.peers.entry(peer.id).or_default().wait_for_trial(peer, began + wait);
        }
        peers.map(|peer| (peer, &self.peers[&peer.id]))
    }
}

impl Known {
    fn wait_for_trial(&mut self, peer: &Peer, until: Instant) {
        let Some(Ok(outcome)) = self.running.as_ref().map(|it| it.recv_deadline(until)) else {
            return;
        };
        self.running = None;
        match outcome {
            Outcome::Responded { clock_offset_s } => {
                (self.refusal, self.clock_offset_s) = (None, clock_offset_s);
            }
            Outcome::Refused(refusal) => {
                (self.refusal, self.clock_offset_s) = (Some(refusal), None)
            }
            Outcome::Unknown if peer.is_reached => {}
            Outcome::Unknown => *self = Known::default(),
        }
    }
}

pub(super) fn uses_tls(peer: &Peer) -> bool {
    peer.urls.iter().any(|url| Url::parse_allowing_slash(url).is_ok_and(|url| url.uses_tls()))
}

fn begin_trial(peer: &Peer, tls: Option<&Arc<ClientConfig>>) -> Receiver<Outcome> {
    let (urls, tls, (sender, outcome)) = (peer.urls.clone(), tls.cloned(), bounded(1));
    // The peer may have been removed by the time that this ends.
    let trial = move || drop(sender.send(try_urls(&urls, tls.as_ref())));
    if run_job("trial", trial.clone()).is_err() {
        trial();
    }
    outcome
}

/// A member can do with any one of its peer's URLs.
fn try_urls(urls: &[String], tls: Option<&Arc<ClientConfig>>) -> Outcome {
    let mut worst = Outcome::Unknown;
    for url in urls {
        let mut outcome = try_url(url, tls);
        // A peer that is ending closes its connections too, but it accepts no further one.
        if outcome == Outcome::Refused(Diagnosis::closed()) {
            outcome = try_url(url, tls);
        }
        match outcome {
            Outcome::Responded { .. } => return outcome,
            Outcome::Refused(_) => worst = outcome,
            Outcome::Unknown => {}
        }
    }
    worst
}

fn try_url(url: &str, tls: Option<&Arc<ClientConfig>>) -> Outcome {
    let of_error = |error: FetchError| {
        let FetchError::Io(error) = error else { return Outcome::Unknown };
        let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
        cause.and_then(Diagnosis::of).map_or(Outcome::Unknown, Outcome::Refused)
    };
    let before_us = unix_us();
    let sent = match Sent::get(url, "/members", CONNECTION_MAX, tls) {
        Ok(sent) => sent,
        Err(error) => return of_error(error),
    };
    let has_shaken_hands = sent.uses_tls;
    match sent.receive_time_us() {
        Ok(time_us) => {
            let clock_offset_s = time_us.map(|it| least_offset_s(it, [before_us, unix_us()]));
            Outcome::Responded { clock_offset_s }
        }
        Err(FetchError::Io(error))
            if has_shaken_hands && [UnexpectedEof, ConnectionReset].contains(&error.kind()) =>
        {
            Outcome::Refused(Diagnosis::closed())
        }
        Err(error) => of_error(error),
    }
}

/// How far a peer's time lies outside the span of this host's time in which the peer has read it.
fn least_offset_s(theirs_us: u64, [one_us, other_us]: [u64; 2]) -> f64 {
    // This host's clock may have been set back meanwhile.
    let nearest_us = theirs_us.clamp(one_us.min(other_us), one_us.max(other_us));
    (theirs_us as f64 - nearest_us as f64) / 1e6
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use shard::config::TIME_HEADER;

    use super::*;

    #[test]
    fn a_delay_is_never_taken_for_an_offset() {
        let offsets_s = [100, 130, 160, 40, 161]
            .map(|theirs_s| least_offset_s(theirs_s * 1_000_000, [100_000_000, 160_000_000]));
        assert_eq!(offsets_s, [0.0, 0.0, 0.0, -60.0, 1.0]);
        assert_eq!(least_offset_s(7_000_000, [9_000_000, 1_000_000]), 0.0);
    }

    #[test]
    fn a_frozen_peer_shows_nothing_and_its_late_response_counts_for_the_next_checkup() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let urls = vec![format!("http://{}", listener.local_addr().unwrap())];
        let peers = [Peer { id: 2, name: String::new(), urls, is_reached: true }];
        let mut trials = Trials::new(None);
        let mut run = || {
            let (_, known) = trials.run(&peers).next().unwrap();
            assert_eq!(known.refusal, None);
            known.clock_offset_s
        };
        assert_eq!(run(), None);
        let (mut socket, _) = listener.accept().unwrap();
        assert!(0 < socket.read(&mut [0; 1024]).unwrap());
        let now_us = unix_us();
        write!(socket, "HTTP/1.1 503 Unavailable\r\n{TIME_HEADER}: {now_us}\r\n\r\n").unwrap();
        assert_eq!(run(), Some(0.0));
    }
}
