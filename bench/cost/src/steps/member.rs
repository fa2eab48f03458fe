//! A member of one core with any number of clients, whose every step is measured.
//!
//! Invariants:
//! - A step gets as much input as the server's event loop would give it, and no more.
//! - Time passes only as the shard requests it, so no timer is skipped.

use std::collections::VecDeque;

use cost::client::{Client, Protocol};
use cost::driver::Driver;
use shard::config::Config;
use shard::effect::IoHint;
use shard::input::{ConnectionId, Input};

use super::meter::Meter;

/// The bounds of `member/src/driver` on one step: new connections, ready sockets, the bytes of all of them,
/// those of one, and those of one read.
const ACCEPTS_MAX: usize = 64;
const SOCKETS_MAX: usize = 1_024;
const RECEIVED_BYTES_MAX: usize = 4 << 20;
const SOCKET_BYTES_MAX: usize = 256 << 10;
const READ_BYTES_MAX: usize = 64 << 10;

/// The calls that all clients together keep in flight, unless a table is about bursts.
pub const IN_FLIGHT: u64 = 256;
/// The period of progress notices, and the time after which idle writers are forgotten.
pub const TIMER_S: u64 = 3;
pub const SECOND_US: u64 = 1_000_000;
/// What a step with work takes.
const STEP_US: u64 = 500;
/// No wait needs nearly as much simulated time.
const WAIT_US_MAX: u64 = 600 * SECOND_US;

/// What all clients together have received.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub responses: u64,
    pub key_values: u64,
    pub notices: u64,
    pub canceled: u64,
}

/// Selects one of the counts.
pub type Count = fn(&Counts) -> u64;

struct Socket {
    client: Client,
    protocol: Protocol,
    /// What the client has sent, and the member has not read.
    unread: VecDeque<u8>,
    /// It is in one of the member's queues.
    is_queued: bool,
    is_closed: bool,
}

pub struct Member {
    pub driver: Driver,
    pub counts: Counts,
    meter: Meter,
    /// By connection ID.
    sockets: Vec<Socket>,
    unaccepted: VecDeque<usize>,
    ready: VecDeque<usize>,
}

impl Member {
    pub fn new(meter: Meter, configure: impl FnOnce(&mut Config)) -> Member {
        let mut driver = Driver::restartable(|config| {
            config.clients.response_memory_bytes = config.storage.memory_budget_bytes as usize / 6;
            config.clients.watch_progress_interval_us = TIMER_S * SECOND_US;
            config.storage.writer_retention.idle_us = TIMER_S * SECOND_US;
            configure(config);
        });
        driver.is_measured = true;
        let (sockets, unaccepted, ready) = Default::default();
        Member { driver, counts: Counts::default(), meter, sockets, unaccepted, ready }
    }

    /// Finishes what the current phase has left to do, and begins the next.
    pub fn phase(&mut self, name: &str) {
        self.until(|member| !member.has_work());
        self.meter.begin(name);
    }

    /// Opens connections, and returns their numbers.
    pub fn connect(&mut self, protocol: Protocol, count: u64) -> Vec<usize> {
        let numbers = self.sockets.len()..self.sockets.len() + count as usize;
        self.sockets.resize_with(numbers.end, || Socket {
            client: Client::new(protocol),
            protocol,
            unread: VecDeque::new(),
            is_queued: true,
            is_closed: false,
        });
        self.unaccepted.extend(numbers.clone());
        self.until(|member| member.unaccepted.is_empty() && member.ready.is_empty());
        numbers.collect()
    }

    pub fn connect_one(&mut self) -> usize {
        self.connect(Protocol::Grpc, 1)[0]
    }

    /// Closes connections, all at the same time.
    pub fn close(&mut self, numbers: &[usize]) {
        for &number in numbers {
            self.client(number);
            self.sockets[number].is_closed = true;
        }
    }

    /// A client, whose output the next steps read.
    pub fn client(&mut self, number: usize) -> &mut Client {
        let socket = &mut self.sockets[number];
        assert!(!socket.is_closed);
        if !std::mem::replace(&mut socket.is_queued, true) {
            self.ready.push_back(number);
        }
        &mut socket.client
    }

    /// Completes `count` calls, [`IN_FLIGHT`] at a time. The clients take turns, and `call` gets the
    /// number of the call.
    pub fn calls(&mut self, clients: &[usize], count: u64, call: impl FnMut(&mut Client, u64)) {
        self.pipeline(clients, (count, IN_FLIGHT), |it| it.responses, call);
    }

    /// Like [`Member::calls`], but all at the same time.
    pub fn burst(&mut self, clients: &[usize], count: u64, call: impl FnMut(&mut Client, u64)) {
        self.pipeline(clients, (count, count), |it| it.responses, call);
    }

    /// Completes one call.
    pub fn call<T>(&mut self, client: usize, call: impl FnOnce(&mut Client) -> T) {
        self.expect(|it| it.responses, 1, |member| drop(call(member.client(client))));
    }

    /// Like [`Member::calls`], for requests that are complete when they have raised `done` by one.
    pub fn pipeline(
        &mut self,
        clients: &[usize],
        (count, in_flight): (u64, u64),
        done: Count,
        mut call: impl FnMut(&mut Client, u64),
    ) {
        let (before, mut made) = (done(&self.counts), 0);
        self.until(|member| {
            let completed = done(&member.counts) - before;
            while made < count.min(completed + in_flight) {
                call(member.client(clients[made as usize % clients.len()]), made);
                made += 1;
            }
            count <= completed
        });
    }

    /// Runs `cause`, and steps until it has raised a count by exactly `rise`.
    pub fn expect(&mut self, count: Count, rise: u64, cause: impl FnOnce(&mut Member)) {
        let before = count(&self.counts);
        cause(self);
        self.until(|member| before + rise <= count(&member.counts));
        assert_eq!(count(&self.counts) - before, rise, "the clients received too much");
    }

    /// Lets more time pass than the period of any timer.
    pub fn idle(&mut self) {
        self.idle_for(2 * TIMER_S + 1);
    }

    pub fn idle_for(&mut self, seconds: u64) {
        let end_us = self.driver.now_us + seconds * SECOND_US;
        self.until(|member| end_us <= member.driver.now_us);
    }

    /// Kills the member, which ends all connections, and steps it until it serves again.
    pub fn restart(&mut self) {
        self.sockets.clear();
        self.ready.clear();
        self.driver.restart();
        self.until(|member| member.driver.serves());
    }

    pub fn until(&mut self, mut is_done: impl FnMut(&mut Member) -> bool) {
        let end_us = self.driver.now_us + WAIT_US_MAX;
        while !is_done(self) {
            assert!(self.driver.now_us < end_us, "the clients wait in vain: {:?}", self.counts);
            self.step();
        }
    }

    fn has_work(&self) -> bool {
        self.driver.next().0.steps_again()
            || !self.driver.inputs.is_empty()
            || !self.ready.is_empty()
            || !self.unaccepted.is_empty()
    }

    fn step(&mut self) {
        let (hint, wake_at_us) = self.driver.next();
        self.driver.now_us = match self.has_work() {
            true => self.driver.now_us + STEP_US,
            false => self.driver.now_us.max(wake_at_us.expect("a replica has timers")),
        };
        if hint != IoHint::Backpressure {
            self.read_sockets();
        }
        for number in self.unaccepted.drain(..self.unaccepted.len().min(ACCEPTS_MAX)) {
            let listener = self.sockets[number].protocol.listener();
            let connection = ConnectionId(number as u64);
            self.driver.inputs.push(Input::Accepted { connection, listener });
            self.ready.push_back(number);
        }
        self.driver.step();
        self.meter.on_step(std::mem::take(&mut self.driver.spent));
        for (connection, bytes) in std::mem::take(&mut self.driver.sent) {
            self.deliver(connection, &bytes);
        }
    }

    fn read_sockets(&mut self) {
        let mut received_bytes = 0;
        for _ in 0..self.ready.len().min(SOCKETS_MAX) {
            let number = self.ready.pop_front().expect("the loop is no longer than the queue");
            let (socket, connection) = (&mut self.sockets[number], ConnectionId(number as u64));
            if socket.is_closed {
                self.driver.inputs.push(Input::Closed { connection });
                continue;
            }
            socket.unread.extend(socket.client.take_output());
            if !self.driver.paused.contains(&connection) {
                let size_bytes = socket.unread.len().min(SOCKET_BYTES_MAX);
                let reads = socket.unread.make_contiguous()[..size_bytes].chunks(READ_BYTES_MAX);
                let received = reads.map(|it| Input::Received { connection, bytes: it.to_vec() });
                self.driver.inputs.extend(received);
                socket.unread.drain(..size_bytes);
                received_bytes += size_bytes;
            }
            socket.is_queued = !socket.unread.is_empty();
            self.ready.extend(socket.is_queued.then_some(number));
            if RECEIVED_BYTES_MAX <= received_bytes {
                break;
            }
        }
    }

    fn deliver(&mut self, connection: ConnectionId, bytes: &[u8]) {
        let number = connection.0 as usize;
        let Socket { client, unread, is_closed: false, .. } = &mut self.sockets[number] else {
            return;
        };
        self.counts.responses += client.take_responses(bytes);
        self.counts.key_values += std::mem::take(&mut client.key_values);
        self.counts.notices += std::mem::take(&mut client.notices);
        self.counts.canceled += std::mem::take(&mut client.canceled);
        // Acknowledgements and window updates.
        unread.extend(client.take_output());
        if !unread.is_empty() {
            self.client(number);
        }
    }
}
