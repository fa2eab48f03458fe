//! Sends one flood, in rounds, for as long as the member's heap grows.
//!
//! A connection on which the member takes no more input stays open, and a new one takes its place.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use api::wire::Opcode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::link::{Link, exchange, greet};
use super::opcodes::frame;
use super::plan::{Condition, Flood};
use super::site::LEASES;
use super::template::Filling;
use crate::host::{Host, cgroup_bytes, heap_bytes_stop};
use crate::{MIB, TIMEOUT};

const CONNECTIONS_PER_CALL: usize = 16;
const CONNECTIONS_MAX: usize = 1500;
/// The bound is on the member's CPU time, so that a flood is as large on a busy machine.
const CPU_TIME_MAX: Duration = Duration::from_secs(3);
/// Requests that wait for a quorum time out after 7 s. Their memory then stays scattered over the heap,
/// where it cannot be distinguished from memory without a charge, so the flood must end before that.
const NO_QUORUM_TIME_MAX: Duration = Duration::from_secs(5);
/// An emulated host needs about this many times as long.
const EMULATION_FACTOR: u32 = 15;
const SENT_BYTES_MAX: usize = 1024 * MIB;
/// A flood ends after this many rounds that together add less than [`GROWTH_BYTES_MIN`] to the heap.
const IDLE_ROUNDS_MAX: usize = 2;
const GROWTH_BYTES_MIN: usize = MIB / 2;
/// A round ends when the member's event loop has run this many times without taking input.
const IDLE_TURNS_MAX: usize = 4;

/// The connections of a flood, which stay open until this is dropped.
pub struct Clients {
    current: Vec<Option<Link>>,
    replaced: Vec<Link>,
    /// Its pings distinguish a member that takes no input from one that waits for a CPU.
    control: TcpStream,
    ping_id: u64,
    pub sent_bytes: usize,
    pub heap_bytes_max: usize,
}

pub fn allow_many_files() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
}

impl Clients {
    pub fn flood(host: &Host, keyspaces: &[&str], flood: &Flood) -> Clients {
        allow_many_files();
        let mut control = TcpStream::connect(host.member().binary_address()).unwrap();
        greet(&mut control, "default").unwrap();
        let calls = flood.calls.len();
        let mut clients = Clients {
            current: (0..calls * CONNECTIONS_PER_CALL).map(|_| None).collect(),
            replaced: Vec::new(),
            control,
            ping_id: 1,
            sent_bytes: 0,
            heap_bytes_max: host.heap_bytes(),
        };
        let (mut numbers, mut idle_rounds, mut level_bytes) = (0.., 0, clients.heap_bytes_max);
        let factor = if cgroup_bytes().is_some() { EMULATION_FACTOR } else { 1 };
        let time_max =
            if flood.condition == Condition::NoQuorum { NO_QUORUM_TIME_MAX } else { TIMEOUT };
        let deadline = Instant::now() + time_max * factor;
        let cpu_time_max = host.cpu_time() + CPU_TIME_MAX * factor;
        while idle_rounds < IDLE_ROUNDS_MAX {
            // The first three connections of a call cover every transport.
            for number in numbers.by_ref().take((CONNECTIONS_PER_CALL / calls).max(3)) {
                clients.queue(host, keyspaces, flood, number);
            }
            clients.send(host, deadline);
            if flood.condition == Condition::Reconnecting {
                clients.current.fill_with(|| None);
            }
            idle_rounds += 1;
            if level_bytes + GROWTH_BYTES_MIN <= clients.heap_bytes_max {
                (idle_rounds, level_bytes) = (0, clients.heap_bytes_max);
            }
            if clients.is_at_bound()
                || cpu_time_max <= host.cpu_time()
                || deadline <= Instant::now()
            {
                break;
            }
        }
        clients
    }

    fn is_at_bound(&self) -> bool {
        heap_bytes_stop() <= self.heap_bytes_max
            || SENT_BYTES_MAX <= self.sent_bytes
            || CONNECTIONS_MAX <= self.current.iter().flatten().count() + self.replaced.len()
    }

    /// Gives requests to one connection of each call.
    fn queue(&mut self, host: &Host, keyspaces: &[&str], flood: &Flood, number: usize) {
        let (size_bytes, count) = flood.shape.size_and_count();
        for (&call, links) in flood.calls.iter().zip(self.current.chunks_mut(CONNECTIONS_PER_CALL))
        {
            let link = &mut links[number % CONNECTIONS_PER_CALL];
            self.replaced.extend(link.take_if(|link| !link.is_ready()));
            let open = || {
                // The connections to a keyspace use the same names, so their leases compete for locks.
                let lease = LEASES[number / keyspaces.len() % LEASES.len()];
                let filling = Filling { size_bytes, lease, peer_url: host.member().peer_url() };
                let keyspace = keyspaces[number % keyspaces.len()];
                Link::open(host, keyspace, (call, flood.condition), filling, number)
            };
            link.get_or_insert_with(open).queue(count);
        }
    }

    /// Sends until the member has taken all requests, takes no more, or the deadline has passed.
    fn send(&mut self, host: &Host, deadline: Instant) {
        let (mut buffer, mut idle_turns) = (vec![0; MIB], 0);
        while idle_turns < IDLE_TURNS_MAX
            && self.heap_bytes_max < heap_bytes_stop()
            && Instant::now() < deadline
        {
            self.replaced.retain(|link| !link.is_closed);
            let links = self.current.iter_mut().flatten().chain(&mut self.replaced);
            // The others read their responses once the sending pauses.
            let links = links.filter(|link| link.has_unsent() || idle_turns == 1);
            let sent_bytes: usize = links.map(|link| link.pump(&mut buffer)).sum();
            self.sent_bytes += sent_bytes;
            idle_turns = if sent_bytes == 0 { idle_turns + 1 } else { 0 };
            self.ping_id += 1;
            let ping = frame(Opcode::Ping, self.ping_id, &[]);
            exchange(&mut self.control, &ping).expect("the member responds to a ping");
            self.heap_bytes_max = self.heap_bytes_max.max(host.heap_bytes());
        }
    }
}
