//! Opens outgoing connections to peer URLs without blocking the event loop.
//!
//! Host names are resolved for each dial. `localhost` needs no lookup: it stands for the
//! IPv4 and IPv6 loopback addresses. A host's addresses are tried in order. The time left until the
//! dial's timeout is split equally among the untried addresses, so an unresponsive address cannot
//! use it all.
//!
//! Invariants:
//! - Every dial succeeds or fails exactly once, within `DIAL_TIMEOUT_US`.
//! - No two sockets ever get the same epoll key (the user data of their events).
//! - At most `DIALS_MAX` dials and `LOOKUPS_MAX` DNS lookups are in progress. A dial that would
//!   exceed either limit fails at once.
//!
//! Source: connect(2), EINPROGRESS.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use net::url::{Place, Url};
use rustix::event::epoll::{self, EventData, EventFlags};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use shard::input::{DialFailure, DialId, Input};
use shard::limits::DIAL_TIMEOUT_US;
use socket2::{Domain, SockAddr, Socket, Type};

use super::listener::set_peer_timeouts;
use super::lookups::{Lookups, Name, addresses_of};
use super::tls::TlsMode;
use crate::driver::waker::Waker;

/// The dials of one core.
#[derive(Debug)]
pub struct Dialer {
    dials: Vec<Dial>,
    /// Counts the sockets created, to give each a unique epoll key.
    sockets: u64,
    lookups: Lookups,
    /// Failures to report in the next step.
    failed: Vec<Input>,
    /// The TLS configuration for https and unixs URLs. Without it, dialing such a URL fails.
    tls: Option<Arc<ClientConfig>>,
}

/// A dial in progress.
#[derive(Debug)]
struct Dial {
    id: DialId,
    deadline_us: u64,
    stage: Stage,
    tls: Option<TlsMode>,
    /// At least one address refused the connection.
    was_refused: bool,
    /// At least one address timed out or was unreachable.
    was_unreachable: bool,
    /// Why the latest address failed, for the log.
    reason: String,
}

#[derive(Debug)]
enum Stage {
    /// Waits for the lookup of this name and port.
    Resolving(Name),
    Connecting(Attempt),
    /// No address is left.
    Exhausted,
}

/// A connection attempt to one address, and the addresses to try after it.
#[derive(Debug)]
struct Attempt {
    key: u64,
    socket: Socket,
    until_us: u64,
    rest: VecDeque<SockAddr>,
}

/// The destination of a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Target {
    Addresses(Vec<SockAddr>),
    Name(Name),
}

/// The result of a successful dial.
#[derive(Debug)]
pub struct Connected {
    /// The dial that succeeded.
    pub dial: DialId,
    /// The connected socket, non-blocking and not registered with epoll.
    pub socket: Socket,
    /// The TLS settings, for an https or unixs URL.
    pub tls: Option<TlsMode>,
}

impl Dialer {
    /// `waker` wakes the core when a lookup finishes.
    pub fn new(waker: Waker, tls: Option<Arc<ClientConfig>>) -> Dialer {
        let lookups = Lookups::new(addresses_of, waker);
        Dialer { dials: Vec::new(), sockets: 0, lookups, failed: Vec::new(), tls }
    }

    /// Starts a dial. Returns the socket if it connects immediately.
    pub fn dial(
        &mut self,
        epoll: &OwnedFd,
        id: DialId,
        url: &str,
        now_us: u64,
    ) -> Option<Connected> {
        let mut dial = Dial {
            id,
            deadline_us: now_us + DIAL_TIMEOUT_US,
            stage: Stage::Exhausted,
            tls: None,
            was_refused: false,
            was_unreachable: false,
            reason: String::new(),
        };
        let addresses = self.prepare(&mut dial, url, now_us).unwrap_or_else(|error| {
            dial.reason = error.to_string();
            Vec::new()
        });
        let connected = self.try_next(epoll, &mut dial, addresses.into(), now_us);
        if connected.is_none() {
            self.keep(dial);
        }
        connected
    }

    /// Sets a new dial's TLS mode and returns its addresses. It returns none if the dial has to
    /// wait for a lookup.
    fn prepare(&mut self, dial: &mut Dial, url: &str, now_us: u64) -> io::Result<Vec<SockAddr>> {
        if DIALS_MAX <= self.dials.len() {
            return Err(io::Error::other("too many dials are in progress"));
        }
        let url = Url::parse_allowing_slash(url).map_err(io::Error::other)?;
        if url.uses_tls() {
            let config = self.tls.clone().ok_or_else(|| {
                io::Error::other("the URL needs TLS, but this member was started without peer TLS")
            })?;
            dial.tls = Some(TlsMode::Client(config, certificate_name(&url)?));
        }
        let name = match target_of(&url)? {
            Target::Addresses(addresses) => return Ok(addresses),
            Target::Name(name) => name,
        };
        if let Some(addresses) = self.lookups.take_kept(&name, now_us) {
            return Ok(addresses);
        }
        self.lookups.start(&name)?;
        dial.stage = Stage::Resolving(name);
        Ok(Vec::new())
    }

    /// Keeps a dial that is still in progress, or reports that it failed.
    fn keep(&mut self, dial: Dial) {
        match dial.stage {
            Stage::Resolving(_) | Stage::Connecting(_) => self.dials.push(dial),
            Stage::Exhausted => self.fail(&dial),
        }
    }

    fn fail(&mut self, dial: &Dial) {
        // Report `Refused` only if the process cannot be listening anywhere. An address that timed
        // out may belong to a live process.
        let failure = if dial.was_refused && !dial.was_unreachable {
            DialFailure::Refused
        } else {
            DialFailure::Unreachable
        };
        self.failed.push(Input::DialError { dial: dial.id, error: dial.reason.clone() });
        self.failed.push(Input::DialFailed { dial: dial.id, failure });
    }

    /// Whether failures are waiting to be reported.
    pub fn has_inputs(&self) -> bool {
        !self.failed.is_empty()
    }

    /// The earliest time at which a connection attempt or a dial times out.
    pub fn deadline_us(&self) -> Option<u64> {
        let due = |dial: &Dial| match &dial.stage {
            Stage::Resolving(_) | Stage::Exhausted => dial.deadline_us,
            Stage::Connecting(attempt) => attempt.until_us.min(dial.deadline_us),
        };
        self.dials.iter().map(due).min()
    }

    /// Handles finished lookups and timeouts. Appends failures to `inputs` and returns the sockets
    /// that connected.
    pub fn poll(
        &mut self,
        epoll: &OwnedFd,
        now_us: u64,
        inputs: &mut Vec<Input>,
    ) -> Vec<Connected> {
        let mut connected = Vec::new();
        if self.dials.is_empty() && self.failed.is_empty() && self.lookups.is_idle() {
            return connected;
        }
        while let Some((name, result)) = self.lookups.take_finished() {
            let mut is_used = false;
            for index in (0..self.dials.len()).rev() {
                let dial = &mut self.dials[index];
                let is_waiting = matches!(&dial.stage, Stage::Resolving(its) if *its == name);
                if !is_waiting || dial.deadline_us <= now_us {
                    continue;
                }
                is_used = true;
                if let Err(error) = &result {
                    dial.reason = error.to_string();
                }
                let addresses = result.iter().flatten().cloned().collect();
                connected.extend(self.advance(epoll, index, addresses, now_us));
            }
            if let (false, Ok(addresses)) = (is_used, result) {
                self.lookups.keep(name, addresses, now_us);
            }
        }
        if self.deadline_us().is_some_and(|at_us| at_us <= now_us) {
            connected.append(&mut self.expire(epoll, now_us));
        }
        inputs.append(&mut self.failed);
        connected
    }

    fn expire(&mut self, epoll: &OwnedFd, now_us: u64) -> Vec<Connected> {
        let mut connected = Vec::new();
        for index in (0..self.dials.len()).rev() {
            let dial = &mut self.dials[index];
            if dial.deadline_us <= now_us {
                let mut dial = self.dials.remove(index);
                dial.was_unreachable = true;
                let is_resolving = matches!(dial.stage, Stage::Resolving(_));
                let what = if is_resolving { "the name lookup" } else { "the connection attempt" };
                dial.reason = format!("{what} timed out");
                self.fail(&dial);
                continue;
            }
            let Stage::Connecting(attempt) = &mut dial.stage else { continue };
            if attempt.until_us <= now_us {
                let rest = std::mem::take(&mut attempt.rest);
                dial.was_unreachable = true;
                connected.extend(self.advance(epoll, index, rest, now_us));
            }
        }
        connected
    }

    /// Handles an epoll event for the socket with `key`, whose connection attempt has succeeded or
    /// failed.
    pub fn on_ready(&mut self, epoll: &OwnedFd, key: u64, now_us: u64) -> Option<Connected> {
        let index = self.dials.iter().position(|dial| match &dial.stage {
            Stage::Connecting(attempt) => attempt.key == key,
            Stage::Resolving(_) | Stage::Exhausted => false,
        })?;
        let dial = &mut self.dials[index];
        let Stage::Connecting(attempt) = &mut dial.stage else { return None };
        let outcome = attempt.socket.take_error().and_then(|error| match error {
            Some(error) => Err(error),
            None => reject_self_connection(&attempt.socket),
        });
        let rest = std::mem::take(&mut attempt.rest);
        match outcome {
            Ok(()) => {
                let dial = self.dials.remove(index);
                let Stage::Connecting(attempt) = dial.stage else { return None };
                // The connection table registers the socket again under its connection ID.
                let _ = epoll::delete(epoll, &attempt.socket);
                Some(Connected { dial: dial.id, socket: attempt.socket, tls: dial.tls })
            }
            Err(error) => {
                record_failure(dial, &error);
                self.advance(epoll, index, rest, now_us)
            }
        }
    }

    /// Continues the dial at index `index` with the next of `addresses`.
    fn advance(
        &mut self,
        epoll: &OwnedFd,
        index: usize,
        addresses: VecDeque<SockAddr>,
        now_us: u64,
    ) -> Option<Connected> {
        let mut dial = self.dials.remove(index);
        // This drops the previous socket, which removes it from epoll.
        dial.stage = Stage::Exhausted;
        let connected = self.try_next(epoll, &mut dial, addresses, now_us);
        if connected.is_none() {
            self.keep(dial);
        }
        connected
    }

    /// Starts connecting to the first address that does not fail immediately. Unless that connects
    /// at once, the dial is left `Connecting` or `Exhausted`.
    fn try_next(
        &mut self,
        epoll: &OwnedFd,
        dial: &mut Dial,
        mut addresses: VecDeque<SockAddr>,
        now_us: u64,
    ) -> Option<Connected> {
        while let Some(address) = addresses.pop_front() {
            let left_us = dial.deadline_us.saturating_sub(now_us);
            let share_us = left_us / (addresses.len() as u64 + 1);
            let begun = start_connect(&address).and_then(|(socket, is_connected)| {
                self.sockets += 1;
                let key = KEY_FIRST + self.sockets;
                if !is_connected {
                    let data = EventData::new_u64(key);
                    epoll::add(epoll, &socket, data, EventFlags::OUT)?;
                }
                Ok((socket, key, is_connected))
            });
            match begun {
                Ok((socket, _, true)) => {
                    return Some(Connected { dial: dial.id, socket, tls: dial.tls.take() });
                }
                Ok((socket, key, false)) => {
                    let until_us = now_us + share_us;
                    dial.stage =
                        Stage::Connecting(Attempt { key, socket, until_us, rest: addresses });
                    return None;
                }
                Err(error) => record_failure(dial, &error),
            }
        }
        None
    }
}

/// Records why an address failed.
fn record_failure(dial: &mut Dial, error: &io::Error) {
    match error.raw_os_error() {
        // A Unix socket without a listener gives ECONNREFUSED, or ENOENT if its file is gone.
        Some(libc::ECONNREFUSED) => dial.was_refused = true,
        Some(libc::ENOENT) => dial.was_refused = true,
        // This host does not support the address family, which says nothing about the peer.
        Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL) if !dial.reason.is_empty() => return,
        Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL) => {}
        _ => dial.was_unreachable = true,
    }
    dial.reason = error.to_string();
}

/// Starts a non-blocking connect. Returns the socket and whether it is already connected.
fn start_connect(address: &SockAddr) -> io::Result<(Socket, bool)> {
    let domain = Domain::from(i32::from(address.family()));
    let socket = Socket::new(domain, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    if domain != Domain::UNIX {
        socket.set_tcp_nodelay(true)?;
        set_peer_timeouts(&socket);
    }
    match socket.connect(address) {
        Ok(()) => reject_self_connection(&socket).map(|()| (socket, true)),
        Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => Ok((socket, false)),
        Err(error) => Err(error),
    }
}

/// Treats a TCP self-connection as refused. It happens when the target is an unused local port and
/// the kernel picks that same port for this end.
fn reject_self_connection(socket: &Socket) -> io::Result<()> {
    let (here, there) = (socket.local_addr()?, socket.peer_addr()?);
    if here.as_socket().is_some() && here.as_socket() == there.as_socket() {
        return Err(io::Error::from_raw_os_error(libc::ECONNREFUSED));
    }
    Ok(())
}

/// Returns all addresses of a URL, or none if it is invalid or does not resolve. Blocks while its
/// host name is resolved.
pub fn resolve(url: &str) -> Vec<SockAddr> {
    match Url::parse_allowing_slash(url).map(|url| target_of(&url)) {
        Ok(Ok(Target::Addresses(addresses))) => addresses,
        Ok(Ok(Target::Name(name))) => addresses_of(&name).unwrap_or_default(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// The name that the certificate behind a URL must have, if the URL uses TLS.
pub fn server_name_of(url: &str) -> Option<ServerName<'static>> {
    let url = Url::parse_allowing_slash(url).ok().filter(Url::uses_tls)?;
    certificate_name(&url).ok()
}

fn certificate_name(url: &Url) -> io::Result<ServerName<'static>> {
    let name = url.server_name();
    ServerName::try_from(name.to_owned())
        .map_err(|_| io::Error::other(format!("no certificate can have the name {name:?}")))
}

/// The destination of a URL. As in Go, no host means this host, and no port means the scheme's.
fn target_of(url: &Url) -> io::Result<Target> {
    let (host, port) = match url.place() {
        Place::Unix(path) => return Ok(Target::Addresses(vec![SockAddr::unix(path)?])),
        Place::Tcp { host, port } => (host, port),
    };
    let port = match port.as_str() {
        "" if url.uses_tls() => 443,
        "" => 80,
        digits => digits.parse().map_err(|_| io::Error::other("the port is above 65535"))?,
    };
    let at = |ip: IpAddr| SockAddr::from(SocketAddr::new(ip.to_canonical(), port));
    if host.is_empty() || host == "localhost" {
        let both = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        return Ok(Target::Addresses(both.map(at).into()));
    }
    // The resolver also reads an IPv6 address with a zone.
    Ok(match host.parse() {
        Ok(ip) => Target::Addresses(vec![at(ip)]),
        Err(_) => Target::Name((host.clone(), port)),
    })
}

/// The first epoll key for connecting sockets. Connection IDs are lower, and listener keys are
/// higher.
pub const KEY_FIRST: u64 = 1 << 62;
/// The most dials in progress. There are few peers, and each needs one dial per connection purpose.
const DIALS_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::net::lookups::LOOKUPS_MAX;

    fn target(url: &str) -> Option<Target> {
        target_of(&Url::parse_allowing_slash(url).ok()?).ok()
    }

    /// A dialer that resolves every name to the IPv4 loopback address.
    fn dialer() -> Dialer {
        let resolve = |(_, port): &Name| Ok(vec![SocketAddr::from(([127, 0, 0, 1], *port)).into()]);
        let lookups = Lookups::new(resolve, Waker::new().unwrap());
        Dialer { lookups, ..Dialer::new(Waker::new().unwrap(), None) }
    }

    fn addresses(url: &str) -> Vec<String> {
        match target(url) {
            Some(Target::Addresses(list)) => {
                list.iter().map(|address| address.as_socket().unwrap().to_string()).collect()
            }
            other => panic!("{url}: {other:?}"),
        }
    }

    #[test]
    fn urls_parse_into_addresses_or_names() {
        assert_eq!(addresses("http://10.0.0.1:2380"), ["10.0.0.1:2380"]);
        assert_eq!(addresses("http://[::1]:2380/"), ["[::1]:2380"]);
        assert_eq!(addresses("http://localhost:1"), ["127.0.0.1:1", "[::1]:1"]);
        assert_eq!(addresses("HTTPS://u:p@:"), ["127.0.0.1:443", "[::1]:443"]);
        assert_eq!(addresses("http://[::ffff:10.0.0.1]:1"), ["10.0.0.1:1"]);
        let name = Target::Name(("m0.example".to_owned(), 2380));
        assert_eq!(target("http://m0.example:2380"), Some(name));
        let path = Target::Addresses(vec![SockAddr::unix("m0:2380").unwrap()]);
        assert_eq!(target("unixs://m0:2380"), Some(path));
        for url in ["ftp://1.2.3.4:1", "http://1.2.3.4", "http://1.2.3.4:99999", ""] {
            assert_eq!(target(url), None, "{url}");
        }
    }

    #[test]
    fn a_lookup_that_outlasts_its_dial_serves_the_next_dial_only() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://slow.invalid:{}", listener.local_addr().unwrap().port());
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC).unwrap();
        let (mut dialer, mut inputs) = (dialer(), Vec::new());
        dialer.dial(&epoll, DialId(1), &url, 0);
        while !dialer.lookups.is_idle() {
            assert!(dialer.poll(&epoll, DIAL_TIMEOUT_US, &mut inputs).is_empty());
            std::thread::yield_now();
        }
        let [Input::DialError { error, .. }, Input::DialFailed { .. }] = &inputs[..] else {
            panic!("{inputs:?}")
        };
        assert_eq!(error, "the name lookup timed out");
        let _connected = dialer.dial(&epoll, DialId(2), &url, DIAL_TIMEOUT_US);
        assert!(dialer.lookups.is_idle() && !dialer.has_inputs());
        listener.accept().unwrap();
        dialer.dial(&epoll, DialId(3), &url, DIAL_TIMEOUT_US);
        assert!(!dialer.lookups.is_idle());
    }

    #[test]
    fn dialed_sockets_get_the_peer_timeout() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (socket, _) = start_connect(&SockAddr::from(listener.local_addr().unwrap())).unwrap();
        assert_eq!(
            socket.tcp_user_timeout().unwrap(),
            Some(crate::driver::net::listener::PEER_TCP_USER_TIMEOUT)
        );
        assert!(socket.keepalive().unwrap());
    }

    #[test]
    fn dials_beyond_the_bound_fail_at_once() {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC).unwrap();
        let mut dialer = dialer();
        // `poll` is not called, so the lookups count as running however quickly they finish.
        for n in 0..LOOKUPS_MAX as u64 {
            let url = format!("http://m{n}.invalid:1");
            assert!(dialer.dial(&epoll, DialId(n), &url, 0).is_none());
        }
        assert!(!dialer.has_inputs());
        dialer.dial(&epoll, DialId(99), "http://one-too-many.invalid:1", 0);
        let mut inputs = std::mem::take(&mut dialer.failed);
        assert!(matches!(
            inputs.pop(),
            Some(Input::DialFailed { dial: DialId(99), failure: DialFailure::Unreachable })
        ));
        // Further dials of a name share its running lookup, until the limit on dials is reached.
        for n in LOOKUPS_MAX..DIALS_MAX {
            dialer.dial(&epoll, DialId(n as u64), "http://m0.invalid:1", 0);
        }
        assert!(!dialer.has_inputs());
        dialer.dial(&epoll, DialId(1000), "http://m0.invalid:1", 0);
        assert!(dialer.has_inputs());
        // Every dial is reported exactly once by the deadline.
        dialer.poll(&epoll, DIAL_TIMEOUT_US, &mut inputs);
        inputs.retain(|input| matches!(input, Input::DialFailed { .. }));
        assert_eq!(inputs.len(), DIALS_MAX + 1);
        assert_eq!(dialer.deadline_us(), None);
    }
}
