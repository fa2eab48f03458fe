//! Relays before the members' peer and client ports, which cut or throttle the links of one member.
//!
//! A cut link is silent and reports no error. As with TCP, its data arrives once it is repaired.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

/// Where a peer's stream has the ID of its member. Source: docs/format/peer.md.
const CALLER_ID_OFFSET: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    Peer,
    Client,
    /// The client that can be cut off from all members.
    Stranded,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flow {
    #[default]
    Open,
    Cut,
    /// For each connection and direction.
    Throttled {
        bytes_per_s: u32,
        delay: Duration,
    },
}

/// The state of one member's links.
#[derive(Clone, Copy, Default)]
pub struct Impairment {
    pub member: usize,
    pub member_id: u64,
    pub peers: Flow,
    pub clients: Flow,
}

/// Clones share their state.
#[derive(Clone, Default)]
pub struct Network(Arc<(Mutex<State>, Condvar)>);

#[derive(Default)]
struct State {
    impairment: Impairment,
    stranded: Flow,
    /// The member of each open connection of a client.
    in_use: Vec<usize>,
    listeners: Vec<SocketAddr>,
    is_closed: bool,
}

#[derive(Clone, Copy)]
struct Link {
    caller: Caller,
    caller_id: Option<u64>,
    member: usize,
}

impl Caller {
    /// A relay has its target's port, on this address.
    pub fn relay_host(self) -> &'static str {
        if self == Caller::Stranded { "127.0.0.4" } else { "127.0.0.3" }
    }
}

impl Network {
    pub fn add_relay(&self, caller: Caller, member: usize, target: SocketAddr) {
        let listener = TcpListener::bind((caller.relay_host(), target.port())).unwrap();
        self.change(|state| state.listeners.push(listener.local_addr().unwrap()));
        let (network, link) = (self.clone(), Link { caller, caller_id: None, member });
        std::thread::spawn(move || {
            for near in listener.incoming() {
                if network.change(|state| state.is_closed) {
                    return;
                }
                let network = network.clone();
                std::thread::spawn(move || network.relay(link, &near?, target));
            }
        });
    }

    pub fn impair(&self, impairment: Impairment) {
        self.change(|state| state.impairment = impairment);
    }

    pub fn set_stranded(&self, flow: Flow) {
        self.change(|state| state.stranded = flow);
    }

    /// Has each member once for each connection of a client.
    pub fn members_in_use(&self) -> Vec<usize> {
        self.change(|state| state.in_use.clone())
    }

    pub fn close(&self) {
        let closed = State { is_closed: true, ..State::default() };
        for listener in self.change(|state| std::mem::replace(state, closed)).listeners {
            // This ends the wait for a connection.
            let _ = TcpStream::connect(listener);
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.0.0.lock().unwrap());
        self.0.1.notify_all();
        result
    }

    fn relay(&self, mut link: Link, mut near: &TcpStream, target: SocketAddr) -> io::Result<()> {
        let mut start = Vec::new();
        if link.caller == Caller::Peer {
            // The port also serves HTTP, whose requests may be shorter than a hello.
            start.resize(8, 0);
            near.read_exact(&mut start)?;
            if start == b"corepeer" {
                start.resize(CALLER_ID_OFFSET + 8, 0);
                near.read_exact(&mut start[8..])?;
                link.caller_id = start.last_chunk().copied().map(u64::from_le_bytes);
            }
        }
        self.delay(link, start.len());
        let mut far = TcpStream::connect(target)?;
        far.write_all(&start)?;
        let used = (link.caller == Caller::Client).then_some(link.member);
        self.change(|state| state.in_use.extend(used));
        std::thread::scope(|scope| {
            scope.spawn(|| self.pump(link, near, &far));
            self.pump(link, &far, near);
        });
        self.change(|state| state.in_use.extract_if(.., |member| Some(*member) == used).next());
        Ok(())
    }

    fn pump(&self, link: Link, mut from: &TcpStream, mut to: &TcpStream) {
        let mut buffer = [0; 4096];
        let _ = to.set_nodelay(true);
        loop {
            let size = from.read(&mut buffer).unwrap_or(0);
            self.delay(link, size);
            if size == 0 || to.write_all(&buffer[..size]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    }

    /// Waits for as long as the link needs to carry `size` bytes.
    fn delay(&self, link: Link, size: usize) {
        let (state, changed) = &*self.0;
        let is_cut = |state: &mut State| state.flow(link) == Flow::Cut;
        let flow = changed.wait_while(state.lock().unwrap(), is_cut).unwrap().flow(link);
        if let Flow::Throttled { bytes_per_s, delay } = flow {
            std::thread::sleep(delay + Duration::from_secs(size as u64) / bytes_per_s);
        }
    }
}

impl State {
    fn flow(&self, link: Link) -> Flow {
        let Impairment { member, member_id, peers, clients } = self.impairment;
        match link.caller {
            Caller::Stranded if self.stranded != Flow::Open => self.stranded,
            _ if link.member != member && link.caller_id != Some(member_id) => Flow::Open,
            Caller::Peer => peers,
            Caller::Client | Caller::Stranded => clients,
        }
    }
}
