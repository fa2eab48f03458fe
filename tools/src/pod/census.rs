//! Finds out what each pod holds. That needs neither a quorum nor a password.
//!
//! Invariant: a pod counts as empty only if it says so under its own name. Silence proves nothing, and
//! an outdated DNS record may lead to another pod.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::thread;
use std::time::Duration;

use member::start::bootstrap::members::{RemoteCluster, fetch};

use super::pods::{PODS_MAX, Pods};
use super::retry::Result;

/// The port on which a pod announces its state, as one line for each connection.
const STATE_PORT: u16 = 2382;
const LINE_BYTES_MAX: u64 = 512;
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The state of a pod whose volume holds no member.
pub(super) const EMPTY: &str = "empty";
/// The texts of glibc and musl for a name without an address, as opposed to a failure of DNS.
const NO_SUCH_NAME: [&str; 4] =
    ["not known", "No address associated", "does not resolve", "no usable address"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// DNS does not have the pod: it does not exist, or has not started. It may still have a volume.
    Absent,
    /// The pod could not be asked, for this reason.
    Unknown(String),
    Empty,
    /// Its member runs, and has this view of the cluster, which may be outdated.
    Running(RemoteCluster),
}

impl State {
    pub(super) fn view(&self) -> Option<&RemoteCluster> {
        if let State::Running(view) = self { Some(view) } else { None }
    }

    /// Whether the pod may exist and hold data.
    pub(super) fn may_be_member(&self) -> bool {
        matches!(self, State::Unknown(_) | State::Running(_))
    }
}

/// The states of all pods that the release could have, by ordinal.
pub(super) fn take(pods: &Pods) -> Vec<State> {
    thread::scope(|scope| {
        let asked: Vec<_> = (0..PODS_MAX).map(|pod| scope.spawn(move || ask(pods, pod))).collect();
        asked.into_iter().map(|it| it.join().expect("a panic ends the process")).collect()
    })
}

fn ask(pods: &Pods, pod: u8) -> State {
    let host = pods.host(pod);
    // Without the final dot, a search domain with a wildcard would give an absent pod an address.
    let resolved = (format!("{host}."), STATE_PORT).to_socket_addrs();
    let mut addresses = match resolved.map_err(|it| it.to_string()) {
        Ok(addresses) => addresses,
        Err(error) if NO_SUCH_NAME.iter().any(|text| error.contains(text)) => return State::Absent,
        Err(error) => return State::Unknown(error),
    };
    if addresses.any(|address| read_line(address).is_ok_and(|it| it == line(&host, EMPTY))) {
        return State::Empty;
    }
    view_of(pods, pod).map_or_else(|error| State::Unknown(error.to_string()), State::Running)
}

/// The cluster as the pod's member knows it.
pub(super) fn view_of(pods: &Pods, pod: u8) -> Result<RemoteCluster> {
    let url = pods.peer_url(pod);
    let view = fetch(&url, WAIT_MAX, pods.peer_options()?.tls.as_ref());
    Ok(view.map_err(|error| format!("no member responds at {url}: {error}"))?)
}

fn read_line(address: SocketAddr) -> Result<String> {
    let (stream, mut text) = (TcpStream::connect_timeout(&address, WAIT_MAX)?, String::new());
    stream.set_read_timeout(Some(WAIT_MAX))?;
    stream.take(LINE_BYTES_MAX).read_to_string(&mut text)?;
    Ok(text)
}

fn line(host: &str, state: &str) -> String {
    format!("{host} {state}\n")
}

/// Announces this pod's state until the process ends.
pub(super) fn announce(pods: &Pods, state: &str) -> Result {
    let line = line(&pods.host(pods.own()?), state);
    let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, STATE_PORT))
        .or_else(|_| TcpListener::bind((Ipv4Addr::UNSPECIFIED, STATE_PORT)))
        .map_err(|error| format!("cannot listen on port {STATE_PORT}: {error}"))?;
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // The line fits a socket's buffer, so no caller can block this. A probe does not read it.
            let _ = stream.write_all(line.as_bytes());
        }
    });
    Ok(())
}

/// Why a new cluster must not be bootstrapped: the first other pod that may hold data.
pub(super) fn objection_to_bootstrap(states: &[State], replicas: u8) -> Option<(u8, &str)> {
    (0..).zip(states).skip(1).find_map(|(pod, state)| match state {
        State::Empty => None,
        State::Absent => (pod < replicas).then_some((pod, "it has not started")),
        State::Unknown(reason) => Some((pod, reason)),
        State::Running(_) => Some((pod, "its member runs")),
    })
}

#[cfg(test)]
mod tests {
    use super::State::{Absent, Empty, Unknown};
    use super::*;

    #[test]
    fn only_pods_that_report_an_empty_volume_allow_a_bootstrap() {
        let silent = || Unknown("timed out".to_owned());
        for (states, objector) in [
            ([Empty, Empty, Empty, Absent], None),
            ([Absent, Empty, Empty, Empty], None),
            ([Empty, Empty, Absent, Absent], Some(2)),
            ([Empty, silent(), Empty, Absent], Some(1)),
            ([Empty, Empty, Empty, silent()], Some(3)),
        ] {
            assert_eq!(objection_to_bootstrap(&states, 3).map(|it| it.0), objector, "{states:?}");
        }
    }
}
