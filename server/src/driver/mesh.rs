//! Between the cores of a member: bounded queues, one for each pair, and what a core must be told
//! besides messages: connections placed on it or handed on to it, and the wish to stop.
//!
//! Invariants: a queue may be full. A message then waits with its sender, which reads nothing more
//! from its connections until there is room, and a connection stays where it was accepted.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use crossbeam::queue::ArrayQueue;
use shard::call::Message;
use shard::input::{CoreId, Input, ListenerKind};
use shard::metrics::counters::Counters;
use socket2::Socket;

use super::net::connection::MovedConnection;
use super::net::slots::{ClientSlot, ClientSlots};
use super::net::tls::TlsMode;
use super::waker::Waker;

/// A connection on its way to the core that will serve it.
#[derive(Debug)]
pub struct Arrival {
    /// The socket, not blocking.
    pub socket: Socket,
    /// The door it came in by.
    pub listener: ListenerKind,
    /// It was counted where connections are spread over the cores, and is to be counted out.
    pub is_placed: bool,
    /// What it is to be sealed with.
    pub tls: Option<TlsMode>,
    /// A client's.
    pub client_slot: Option<ClientSlot>,
}

/// All cores of a member, as each of them sees the others.
#[derive(Debug)]
pub struct Mesh {
    cores: Vec<Mailbox>,
    client_slots: Arc<ClientSlots>,
    shutdown: AtomicBool,
}

#[derive(Debug)]
struct Mailbox {
    waker: Waker,
    /// By sender.
    messages: Vec<ArrayQueue<Box<Message>>>,
    arrivals: ArrayQueue<Arrival>,
    /// Connections that another core accepted and found to be this one's.
    moved: ArrayQueue<MovedConnection>,
    /// Connections that ended here since the accepting core last asked.
    departures: AtomicU64,
    /// The figures of its shard.
    counters: OnceLock<Counters>,
}

impl Mesh {
    /// The mesh of as many cores as there are wakers, with room for as many clients as the process may
    /// have.
    pub fn new(wakers: Vec<Waker>) -> Arc<Mesh> {
        let seats = ClientSlots::of_process(wakers.len());
        Mesh::with_client_slots(wakers, seats)
    }

    /// The same with room for so many clients.
    pub fn with_client_slots(wakers: Vec<Waker>, seats: Arc<ClientSlots>) -> Arc<Mesh> {
        let count = wakers.len();
        assert!(1 <= count);
        let cores = wakers
            .into_iter()
            .map(|waker| Mailbox {
                waker,
                messages: (0..count).map(|_| ArrayQueue::new(MESSAGES_MAX)).collect(),
                arrivals: ArrayQueue::new(ARRIVALS_MAX),
                moved: ArrayQueue::new(MOVED_MAX),
                departures: AtomicU64::new(0),
                counters: OnceLock::new(),
            })
            .collect();
        Arc::new(Mesh { cores, client_slots: seats, shutdown: AtomicBool::new(false) })
    }

    /// How many cores there are.
    pub fn core_count(&self) -> u16 {
        u16::try_from(self.cores.len()).expect("made from a u16 of cores")
    }

    /// Room for clients, at all cores together.
    pub fn client_slots(&self) -> &Arc<ClientSlots> {
        &self.client_slots
    }

    /// The waker of a core.
    pub fn waker(&self, core: CoreId) -> &Waker {
        &self.mailbox(core).waker
    }

    fn mailbox(&self, core: CoreId) -> &Mailbox {
        &self.cores[usize::from(core.0)]
    }

    /// Hands a message over; it comes back when the queue is full.
    pub fn forward(
        &self,
        from: CoreId,
        to: CoreId,
        message: Box<Message>,
    ) -> Result<(), Box<Message>> {
        let mailbox = self.mailbox(to);
        mailbox.messages[usize::from(from.0)].push(message)?;
        mailbox.waker.wake();
        Ok(())
    }

    /// Hands a connection over; it comes back when the queue is full.
    pub fn place(&self, to: CoreId, arrival: Arrival) -> Result<(), Arrival> {
        let mailbox = self.mailbox(to);
        mailbox.arrivals.push(arrival)?;
        mailbox.waker.wake();
        Ok(())
    }

    /// Takes the messages that lie there for a core, as inputs.
    pub fn receive(&self, core: CoreId, inputs: &mut Vec<Input>) {
        let mailbox = self.mailbox(core);
        for (from, queue) in mailbox.messages.iter().enumerate() {
            let from = CoreId(u16::try_from(from).expect("made from a u16 of cores"));
            for _ in 0..MESSAGES_PER_STEP_MAX {
                let Some(message) = queue.pop() else { break };
                inputs.push(Input::Forwarded { from, message });
            }
            if !queue.is_empty() {
                mailbox.waker.mark_work();
            }
        }
    }

    /// Takes one connection placed on a core.
    pub fn take_arrival(&self, core: CoreId) -> Option<Arrival> {
        self.mailbox(core).arrivals.pop()
    }

    /// Hands on a connection that was accepted already. Where nobody takes it in it is closed, and its other
    /// end tries again.
    pub fn move_to(&self, to: CoreId, moved: MovedConnection) {
        let mailbox = self.mailbox(to);
        if mailbox.moved.push(moved).is_ok() {
            mailbox.waker.wake();
        }
    }

    /// Takes one connection handed on to a core.
    pub fn take_moved(&self, core: CoreId) -> Option<MovedConnection> {
        self.mailbox(core).moved.pop()
    }

    /// Counts a connection that ended on a core.
    pub fn record_departure(&self, core: CoreId) {
        self.mailbox(core).departures.fetch_add(1, Ordering::Relaxed);
    }

    /// How many ended on a core since the last call.
    pub fn take_departures(&self, core: CoreId) -> u64 {
        self.mailbox(core).departures.swap(0, Ordering::Relaxed)
    }

    /// Shows a core's figures to all.
    pub fn publish_counters(&self, core: CoreId, cells: Counters) {
        assert!(self.mailbox(core).counters.set(cells).is_ok(), "a core begins once");
    }

    /// Copies of the figures of these cores, as far as they have begun.
    pub fn copy_counters(&self, cores: &[CoreId]) -> Vec<Vec<u64>> {
        let shown = cores.iter().filter_map(|core| self.mailbox(*core).counters.get());
        shown.map(Counters::snapshot).collect()
    }

    /// Asks all cores to stop cleanly.
    pub fn request_shutdown(&self) {
        self.shutdown.store(true, Ordering::SeqCst);
        for mailbox in &self.cores {
            mailbox.waker.wake();
        }
    }

    /// Whether that was asked for.
    pub fn is_shutdown_requested(&self) -> bool {
        self.shutdown.load(Ordering::SeqCst)
    }
}

/// Messages from one core to another that wait.
pub const MESSAGES_MAX: usize = 16 * 1024;
const MESSAGES_PER_STEP_MAX: usize = 1024;
const ARRIVALS_MAX: usize = 1024;
/// Connections of peers that wait for their core.
const MOVED_MAX: usize = 64;
