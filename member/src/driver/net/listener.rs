//! Accepts connections on the listening sockets, and assigns each one to a core (one of the
//! member's event-loop threads).
//!
//! A peer connection goes to core 0 first, and from there to the core that runs its Raft group.
//! `shard::placement` chooses the core for every other connection.
//!
//! Invariants:
//! - Clients are served only once the member is ready (`Effect::Serve`). Until then, as in etcd,
//!   connections to a client port wait (`lobby.rs`). The binary port refuses them, so that
//!   its clients try another member.
//! - Peers can connect from the start, because the member needs them to become ready.
//! - Health probes can connect from the start, because a refused connection would make the member
//!   look dead.
//! - The limit on client connections rejects only clients, never peers.
//! - If the process runs out of file descriptors, accepting pauses instead of spinning.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{EventfdFlags, eventfd};
use serde_json::json;
use shard::input::{CoreId, ListenerKind};
use shard::placement::Placement;
use socket2::{Socket, TcpKeepalive};

use super::bind::BoundSocket;
use super::connection::Arrival;
use super::slots::ClientSlot;
use super::tls::{ServerTls, TlsMode};
use crate::base::log::Logger;
use crate::config::url::ListenAddress;
use crate::driver::mesh::Mesh;

/// A bound socket, and how its connections are served.
#[derive(Debug)]
pub struct ListenSocket {
    bound: BoundSocket,
    kind: ListenerKind,
    tls: Option<TlsMode>,
    /// The keyspace that the socket is dedicated to.
    keyspace: Option<String>,
    /// The connections that the lobby has accepted, and an eventfd that is readable while there are any.
    admitted: Option<(VecDeque<Socket>, OwnedFd)>,
}

/// Options for binding a listening socket.
#[derive(Clone, Debug, Default)]
pub struct ListenOptions {
    /// Sets `SO_REUSEPORT`.
    pub reuse_port: bool,
    /// The TLS settings for addresses with an https or unixs URL.
    pub tls: Option<ServerTls>,
}

impl ListenSocket {
    /// Binds `address`.
    pub fn bind(
        address: &ListenAddress,
        kind: ListenerKind,
        options: &ListenOptions,
    ) -> io::Result<ListenSocket> {
        ListenSocket::new(BoundSocket::bind(address, options.reuse_port)?, kind, options)
    }

    /// Takes over a bound socket. A client port listens at once, and the others when their
    /// [`Acceptor`] opens them.
    pub fn new(
        bound: BoundSocket,
        kind: ListenerKind,
        options: &ListenOptions,
    ) -> io::Result<ListenSocket> {
        if kind == ListenerKind::Client {
            bound.listen()?;
        }
        let address = bound.address();
        let tls = address.accepts_tls().then(|| {
            let tls = options.tls.as_ref().expect("the configuration rejects TLS without files");
            // Only the client and binary listeners serve HTTP/2. Callers would choose it if ALPN
            // offered it elsewhere.
            let has_http2 = matches!(kind, ListenerKind::Client | ListenerKind::Binary);
            let tls = if has_http2 { tls.clone() } else { tls.without_http2() };
            if address.requires_tls() { TlsMode::Server(tls) } else { TlsMode::OptionalServer(tls) }
        });
        Ok(ListenSocket { bound, kind, tls, keyspace: None, admitted: None })
    }

    /// Dedicates the socket to a keyspace that is created at run time, and need not exist yet.
    #[must_use]
    pub fn dedicated_to(self, keyspace: &str) -> ListenSocket {
        ListenSocket { keyspace: Some(keyspace.to_owned()), ..self }
    }

    /// Takes the next connection, of which those from the lobby come first.
    fn accept(&mut self) -> io::Result<Socket> {
        if let Some(socket) = self.admitted.as_mut().and_then(|(sockets, _)| sockets.pop_front()) {
            return Ok(socket);
        }
        self.admitted = None;
        self.bound.socket().accept().map(|(socket, _)| socket)
    }

    /// The socket and its address.
    pub fn bound(&self) -> &BoundSocket {
        &self.bound
    }

    /// The kind of traffic that this socket accepts.
    pub fn kind(&self) -> ListenerKind {
        self.kind
    }

    /// The address at which the socket serves the clients of its core's keyspace, if it does. It has the
    /// actual port if port 0 was requested.
    pub(crate) fn client_address(&self) -> Option<String> {
        use ListenAddress::{Either, Tcp, Tls};
        let mut address = self.bound.address().clone();
        if let (Tcp(at) | Tls(at) | Either(at), Ok(Some(bound))) =
            (&mut address, self.local_address())
        {
            at.set_port(bound.port());
        }
        (self.kind == ListenerKind::Client && self.keyspace.is_none()).then(|| address.to_string())
    }

    /// The bound address, with the actual port if port 0 was requested.
    pub fn local_address(&self) -> io::Result<Option<SocketAddr>> {
        Ok(self.bound.socket().local_addr()?.as_socket())
    }
}

/// Accepts connections for all cores that serve a keyspace. It runs on the core that owns the
/// keyspace.
#[derive(Debug)]
pub struct Acceptor {
    listeners: Vec<ListenSocket>,
    cores: Vec<CoreId>,
    placement: Placement,
    is_open: bool,
    is_open_to_clients: bool,
    /// When accepting resumes, after the process ran out of file descriptors.
    paused_until_us: Option<u64>,
    /// Clients rejected for lack of a slot since the last warning.
    rejected_count: u64,
    /// The earliest time for the next warning about rejected clients.
    next_log_us: u64,
}

impl Acceptor {
    /// Creates an acceptor that does not accept yet. `cores` starts with the keyspace's
    /// owner.
    pub fn new(listeners: Vec<ListenSocket>, cores: Vec<CoreId>) -> Acceptor {
        let count = u16::try_from(cores.len()).expect("the core count fits a u16");
        let placement = Placement::new(count);
        Acceptor {
            listeners,
            cores,
            placement,
            is_open: false,
            is_open_to_clients: false,
            paused_until_us: None,
            rejected_count: 0,
            next_log_us: 0,
        }
    }

    /// Starts accepting peers and health probes.
    pub fn open_at_start(&mut self, epoll: &OwnedFd) -> io::Result<()> {
        assert!(!self.is_open);
        self.is_open = true;
        self.open(epoll, is_open_at_start)
    }

    /// Starts accepting clients.
    pub fn open_to_clients(&mut self, epoll: &OwnedFd) -> io::Result<()> {
        assert!(!self.is_open_to_clients, "a program emits Serve only once");
        self.is_open_to_clients = true;
        for (key, listener) in (KEY_FIRST..).zip(&mut self.listeners) {
            let sockets = listener.bound.close_lobby();
            if !sockets.is_empty() {
                let signal = eventfd(1, EventfdFlags::CLOEXEC)?;
                epoll::add(epoll, &signal, EventData::new_u64(key), EventFlags::IN)?;
                listener.admitted = Some((sockets, signal));
            }
        }
        self.open(epoll, |kind| !is_open_at_start(kind))
    }

    fn open(&self, epoll: &OwnedFd, is_selected: impl Fn(ListenerKind) -> bool) -> io::Result<()> {
        for listener in self.listeners.iter().filter(|listener| is_selected(listener.kind)) {
            listener.bound.listen()?;
        }
        // While accepting is paused no socket is polled. `on_deadline` adds all open ones.
        if self.paused_until_us.is_some() {
            return Ok(());
        }
        self.watch(epoll, is_selected)
    }

    /// Closes all listening sockets permanently.
    pub fn close(&mut self) {
        self.listeners.clear();
        self.paused_until_us = None;
    }

    /// When accepting resumes, if it is paused.
    pub fn deadline_us(&self) -> Option<u64> {
        self.paused_until_us
    }

    /// Resumes accepting if the pause is over.
    pub fn on_deadline(&mut self, epoll: &OwnedFd, now_us: u64) -> io::Result<()> {
        match self.paused_until_us {
            Some(at_us) if at_us <= now_us => {
                self.paused_until_us = None;
                let (at_start, to_clients) = (self.is_open, self.is_open_to_clients);
                self.watch(epoll, |kind| if is_open_at_start(kind) { at_start } else { to_clients })
            }
            _ => Ok(()),
        }
    }

    fn watch(&self, epoll: &OwnedFd, is_selected: impl Fn(ListenerKind) -> bool) -> io::Result<()> {
        let listeners = self.listeners.iter().enumerate();
        for (index, listener) in listeners.filter(|(_, listener)| is_selected(listener.kind)) {
            let data = EventData::new_u64(KEY_FIRST + index as u64);
            epoll::add(epoll, listener.bound.socket(), data, EventFlags::IN)?;
        }
        Ok(())
    }

    /// Accepts pending connections on the socket with epoll key `key`. Returns those assigned to
    /// this core and sends the others to their cores.
    pub fn accept(
        &mut self,
        epoll: &OwnedFd,
        key: u64,
        (here, mesh): (CoreId, &Arc<Mesh>),
        is_busy: &dyn Fn(CoreId) -> bool,
        now_us: u64,
        logger: &Logger,
    ) -> Vec<Arrival> {
        let mut arrivals = Vec::new();
        let index = usize::try_from(key - KEY_FIRST).expect("the key belongs to a listener");
        self.release_closed_placements(mesh);
        for _ in 0..ACCEPTS_PER_STEP_MAX {
            let Some(listener) = self.listeners.get_mut(index) else { break };
            let socket = match listener.accept() {
                Ok(socket) => socket,
                Err(error) if is_out_of_files(&error) => {
                    self.pause(epoll, now_us, &error, logger);
                    break;
                }
                // This connection failed, but the next one may not.
                Err(error) if is_per_connection_error(&error) => continue,
                Err(_) => break,
            };
            // Close a client without a slot at once, so that it can try another member instead of
            // waiting.
            let client_slot = match listener.kind {
                ListenerKind::Peer => None,
                ListenerKind::Metrics => mesh.client_slots().take_for_probe(),
                ListenerKind::Client | ListenerKind::Binary => mesh.client_slots().take(),
            };
            if listener.kind != ListenerKind::Peer && client_slot.is_none() {
                self.rejected_count += 1;
                continue;
            }
            if socket.set_nonblocking(true).is_err() {
                continue;
            }
            if listener.bound.is_tcp() {
                // Responses must not be delayed. Setting the option fails only if the connection is
                // already gone.
                if socket.set_tcp_nodelay(true).is_err() {
                    continue;
                }
                // Keepalive detects clients that vanish silently, as in Go's servers. It is
                // optional.
                let _ = socket.set_tcp_keepalive(&KEEPALIVE);
                if listener.kind == ListenerKind::Peer {
                    set_peer_timeouts(&socket);
                } else {
                    // If this fails, the socket holds more output, which is still counted.
                    let _ = socket.set_tcp_notsent_lowat(UNSENT_SOCKET_BYTES);
                }
            }
            arrivals.extend(self.place(socket, client_slot, (here, mesh), is_busy, index));
        }
        self.log_rejected_clients(mesh.client_slots().count(), now_us, logger);
        arrivals
    }

    /// Assigns a connection to a core. Returns it if it stays on this one.
    fn place(
        &mut self,
        socket: Socket,
        client_slot: Option<ClientSlot>,
        (here, mesh): (CoreId, &Arc<Mesh>),
        is_busy: &dyn Fn(CoreId) -> bool,
        index: usize,
    ) -> Option<Arrival> {
        let (kind, tls) = (self.listeners[index].kind, self.listeners[index].tls.clone());
        let keyspace = self.listeners[index].keyspace.clone();
        let arrival =
            Arrival { socket, listener: kind, is_placed: false, tls, client_slot, keyspace };
        if kind == ListenerKind::Peer {
            assert!(here == PEERS_CORE, "only the peers' core has a peer listener");
            return Some(arrival);
        }
        let place = self.placement.place(|place| is_busy(self.cores[usize::from(place.0)]));
        let core = self.cores[usize::from(place.0)];
        let arrival = Arrival { is_placed: true, ..arrival };
        if core == here {
            return Some(arrival);
        }
        let arrival = mesh.place(core, arrival).err()?;
        // The other core's queue is full, so the connection stays here, outside the placement
        // counts.
        self.placement.release(place);
        Some(Arrival { is_placed: false, ..arrival })
    }

    fn release_closed_placements(&mut self, mesh: &Arc<Mesh>) {
        for (place, core) in (0..).map(CoreId).zip(&self.cores) {
            for _ in 0..mesh.take_departures(*core) {
                self.placement.release(place);
            }
        }
    }

    fn log_rejected_clients(&mut self, clients_max: u64, now_us: u64, logger: &Logger) {
        if self.rejected_count == 0 || now_us < self.next_log_us {
            return;
        }
        let rejected_count = std::mem::take(&mut self.rejected_count);
        let fields = [("turned-away", json!(rejected_count)), ("clients-max", json!(clients_max))];
        let message = "rejecting clients: the open-file limit allows no more connections; raise \
                       it (ulimit -n)";
        logger.warn(message, &fields);
        self.next_log_us = now_us + REJECTION_LOG_INTERVAL_US;
    }

    fn pause(&mut self, epoll: &OwnedFd, now_us: u64, error: &io::Error, logger: &Logger) {
        let fields = [("error", json!(error.to_string())), ("pause_us", json!(ACCEPT_PAUSE_US))];
        logger.warn(
            "out of file descriptors; not accepting connections for one second; raise the \
                 open-file limit (ulimit -n)",
            &fields,
        );
        for listener in &self.listeners {
            // An error means that the socket was not being polled, which is the goal.
            let _ = epoll::delete(epoll, listener.bound.socket());
        }
        self.paused_until_us = Some(now_us + ACCEPT_PAUSE_US);
    }
}

fn is_open_at_start(kind: ListenerKind) -> bool {
    matches!(kind, ListenerKind::Peer | ListenerKind::Metrics)
}

fn is_out_of_files(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    matches!(code, Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM))
}

fn is_per_connection_error(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    matches!(code, Some(libc::ECONNABORTED | libc::EPROTO | libc::EPERM | libc::EINTR))
}

/// Makes the kernel drop a peer connection within seconds when the peer's host or route is gone.
///
/// By default it would retransmit for a quarter of an hour with growing delays, although a new
/// connection might succeed at once. Both ends of a peer connection set these options.
pub fn set_peer_timeouts(socket: &Socket) {
    // On a kernel without these options, detecting the failure only takes longer.
    let _ = socket.set_tcp_keepalive(&PEER_KEEPALIVE);
    let _ = socket.set_tcp_user_timeout(Some(PEER_TCP_USER_TIMEOUT));
}

/// The core that accepts peer connections.
pub const PEERS_CORE: CoreId = shard::config::DEFAULT_OWNER;
/// The first epoll key for listening sockets. Connection IDs are lower.
pub const KEY_FIRST: u64 = 1 << 63;
/// A client's socket takes no more output while it has this much that it could not send yet. Data in
/// flight does not count, so a long link keeps its rate.
const UNSENT_SOCKET_BYTES: u32 = 128 << 10;
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(KEEPALIVE_TIME).with_interval(KEEPALIVE_TIME);
const KEEPALIVE_TIME: Duration = Duration::from_secs(15);
/// How long data sent to a peer may remain unacknowledged.
pub const PEER_TCP_USER_TIMEOUT: Duration = Duration::from_secs(5);
const PEER_KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(2)).with_interval(Duration::from_secs(1));
const ACCEPTS_PER_STEP_MAX: usize = 64;
const ACCEPT_PAUSE_US: u64 = 1_000_000;
/// Minimum interval between warnings about rejected clients.
const REJECTION_LOG_INTERVAL_US: u64 = 10_000_000;

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;
    use crate::driver::waker::Waker;

    #[test]
    fn accepted_peer_sockets_get_the_peer_timeout() {
        let options = ListenOptions::default();
        let any = ListenAddress::Tcp("127.0.0.1:0".parse().unwrap());
        let listener = ListenSocket::bind(&any, ListenerKind::Peer, &options).unwrap();
        let address = listener.bound.socket().local_addr().unwrap().as_socket().unwrap();
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC).unwrap();
        let mut acceptor = Acceptor::new(vec![listener], vec![CoreId(0)]);
        acceptor.open_at_start(&epoll).unwrap();
        let _peer = TcpStream::connect(address).unwrap();
        let mesh = Mesh::new(vec![Waker::new().unwrap()]);
        let logger = Logger::start("error", true, &["default".to_owned()]).unwrap();
        let arrivals =
            acceptor.accept(&epoll, KEY_FIRST, (CoreId(0), &mesh), &|_| false, 0, &logger);
        let timeouts = arrivals.iter().map(|arrival| arrival.socket.tcp_user_timeout().unwrap());
        assert_eq!(timeouts.collect::<Vec<_>>(), [Some(PEER_TCP_USER_TIMEOUT)]);
    }
}
