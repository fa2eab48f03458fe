//! Relays before the members' peer and client ports, which cut or throttle the links of one member.
//!
//! A cut link is silent and reports no error. As with TCP, its data arrives once it is repaired.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use kit::relay::{Flow, Relay};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    Peer,
    Client,
    /// The client that can be cut off from all members.
    Stranded,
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
pub struct Network(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    impairment: Impairment,
    stranded: Flow,
    links: Vec<Link>,
}

struct Link {
    caller: Caller,
    member: usize,
    relay: Relay,
}

impl Caller {
    /// A relay has its target's port, on this address.
    pub fn relay_host(self) -> &'static str {
        if self == Caller::Stranded { "127.0.0.4" } else { "127.0.0.3" }
    }
}

impl Network {
    pub fn add_relay(&self, caller: Caller, member: usize, target: SocketAddr) {
        let relay = Relay::at((caller.relay_host(), target.port()), &target.to_string());
        relay.with(|it| it.chunk_bytes = Some(4096));
        self.change(|state| state.links.push(Link { caller, member, relay }));
    }

    pub fn impair(&self, impairment: Impairment) {
        self.change(|state| state.impairment = impairment);
    }

    pub fn set_stranded(&self, flow: Flow) {
        self.change(|state| state.stranded = flow);
    }

    /// Has each member once for each connection of a client.
    pub fn members_in_use(&self) -> Vec<usize> {
        let state = self.0.lock().unwrap();
        let links = state.links.iter().filter(|link| link.caller == Caller::Client);
        links.flat_map(|link| vec![link.member; link.relay.open_connections()]).collect()
    }

    pub fn close(&self) {
        self.change(|state| state.links.clear());
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.0.lock().unwrap();
        change(&mut state);
        for link in &state.links {
            link.relay.with(|it| {
                it.flow = state.flow(link);
                it.dialer_flow = Some((state.impairment.member_id, state.impairment.peers));
            });
        }
    }
}

impl State {
    fn flow(&self, link: &Link) -> Flow {
        let Impairment { member, peers, clients, .. } = self.impairment;
        match link.caller {
            Caller::Stranded if self.stranded != Flow::Open => self.stranded,
            _ if link.member != member => Flow::Open,
            Caller::Peer => peers,
            Caller::Client | Caller::Stranded => clients,
        }
    }
}
