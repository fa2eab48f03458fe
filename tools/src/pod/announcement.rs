//! What a pod reports about itself on its state port, as one line for each connection.
//!
//! Invariants:
//! - A line counts only under the pod's own name, because an outdated DNS record may lead to another.
//! - Unknown words at the end of a line are ignored, so that a later release may add some.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use jiff::Timestamp;
use member::files::data_directory::random_u64;

use super::pods::Pods;
use super::retry::Result;

pub(super) const STATE_PORT: u16 = 2382;
const LINE_BYTES_MAX: u64 = 512;
const WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The volume holds no member.
    Empty,
    /// The volume is a copy of another pod's, and its member is not started.
    Copy,
    /// That copy may be becoming a cluster of its own.
    Separating,
    /// The member votes, and has been ready since the pod's start.
    Voter,
    /// The pod has just been deleted, but its member goes on running.
    Deleted,
    /// The same, some time later.
    Waiting,
    /// The member may stop at any moment.
    Stopping,
}

const PHASES: [(Phase, &str); 7] = [
    (Phase::Empty, "empty"),
    (Phase::Copy, "copy"),
    (Phase::Separating, "separating"),
    (Phase::Voter, "voter"),
    (Phase::Deleted, "deleted"),
    (Phase::Waiting, "waiting"),
    (Phase::Stopping, "stopping"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Announcement {
    pub phase: Phase,
    /// The revision of a voter's pod.
    pub revision: Option<String>,
    /// The update that created this pod has not yet made the first pod ready, which it replaces last.
    pub is_updating: bool,
    /// The grace period of a voter's pod. An upgrade changes only that of new pods.
    pub grace_s: Option<u32>,
    /// When that period began.
    pub deleted_at: Option<Timestamp>,
}

impl Announcement {
    pub(super) fn new(phase: Phase) -> Announcement {
        Announcement { phase, revision: None, is_updating: false, grace_s: None, deleted_at: None }
    }

    /// Reads the announcement of `host`, if that makes one at this address.
    pub(super) fn fetch(host: &str, address: SocketAddr) -> Option<Announcement> {
        let stream = TcpStream::connect_timeout(&address, WAIT_MAX).ok()?;
        stream.set_read_timeout(Some(WAIT_MAX)).ok()?;
        Announcement::parse(host, &std::io::read_to_string(stream.take(LINE_BYTES_MAX)).ok()?)
    }

    fn parse(host: &str, line: &str) -> Option<Announcement> {
        let words: Vec<_> = line.strip_suffix('\n')?.split(' ').collect();
        let [name, phase, rest @ ..] = &words[..] else { return None };
        let value = |prefix: &str| rest.iter().find_map(|it| it.strip_prefix(prefix));
        (*name == host).then_some(Announcement {
            phase: PHASES.iter().find(|it| it.1 == *phase)?.0,
            revision: value("revision=").map(str::to_owned),
            is_updating: rest.contains(&"updating"),
            grace_s: value("grace=").and_then(|it| it.parse().ok()),
            deleted_at: value("deleted=").and_then(|it| it.parse().ok()),
        })
    }

    fn line(&self, host: &str) -> String {
        let phase = PHASES.iter().find(|it| it.0 == self.phase).expect("all are listed").1;
        let revision = self.revision.as_ref().map_or(String::new(), |it| format!(" revision={it}"));
        let updating = if self.is_updating { " updating" } else { "" };
        let grace = self.grace_s.map_or(String::new(), |it| format!(" grace={it}"));
        let deleted = self.deleted_at.map_or(String::new(), |it| format!(" deleted={it}"));
        format!("{host} {phase}{revision}{updating}{grace}{deleted}\n")
    }
}

/// Makes this pod's announcement until the process ends.
#[derive(Clone)]
pub(super) struct Announcer(Arc<Mutex<Announcement>>);

impl Announcer {
    pub(super) fn start(pods: &Pods, first: Announcement) -> Result<Announcer> {
        let host = pods.host(pods.own()?);
        let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, STATE_PORT))
            .or_else(|_| TcpListener::bind((Ipv4Addr::UNSPECIFIED, STATE_PORT)))
            .map_err(|error| format!("cannot listen on port {STATE_PORT}: {error}"))?;
        let announcer = Announcer(Arc::new(Mutex::new(first)));
        let shared = announcer.clone();
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                // The line fits a socket's buffer, so no caller can block this. A probe does not read it.
                let _ = stream.write_all(shared.with(|it| it.line(&host)).as_bytes());
            }
        });
        Ok(announcer)
    }

    pub(super) fn with<T>(&self, access: impl FnOnce(&mut Announcement) -> T) -> T {
        access(&mut self.0.lock().expect("a panic ends the process"))
    }

    /// Enters `phase` if `check` passes afterwards. So of two pods that try this at once, at least one
    /// sees the other's new phase.
    pub(super) fn claim(&self, phase: Phase, check: impl FnOnce() -> Result) -> Result {
        let before = self.with(|it| std::mem::replace(&mut it.phase, phase));
        check().or_else(|reason| {
            self.with(|it| it.phase = before);
            // Both may have given way, and must not try again in step.
            thread::sleep(Duration::from_millis(random_u64()? % 1000));
            Err(reason)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_compatible_with_other_releases() {
        assert_eq!(Announcement::new(Phase::Empty).line("a"), "a empty\n");
        for line in ["a voter\n", "a voter later=1\n"] {
            assert_eq!(Announcement::parse("a", line), Some(Announcement::new(Phase::Voter)));
        }
        for (phase, _) in PHASES {
            let full = Announcement {
                phase,
                revision: Some("db-1f".into()),
                is_updating: true,
                grace_s: Some(3600),
                deleted_at: Some(Timestamp::UNIX_EPOCH),
            };
            assert_eq!(Announcement::parse("a", &full.line("a")), Some(full));
        }
    }

    #[test]
    fn another_pods_line_or_a_part_of_one_does_not_count() {
        for line in ["b empty\n", "a empty", "a\n", "a later\n", ""] {
            assert_eq!(Announcement::parse("a", line), None, "{line:?}");
        }
    }

    #[test]
    fn a_claim_is_visible_during_its_check_and_is_withdrawn_if_that_fails() {
        let announcer = Announcer(Arc::new(Mutex::new(Announcement::new(Phase::Waiting))));
        let phase = || announcer.with(|it| it.phase);
        let refused = announcer.claim(Phase::Stopping, || Err(format!("{:?}", phase()).into()));
        assert_eq!((&*refused.unwrap_err().to_string(), phase()), ("Stopping", Phase::Waiting));
        announcer.claim(Phase::Stopping, || Ok(())).unwrap();
        assert_eq!(phase(), Phase::Stopping);
    }
}
