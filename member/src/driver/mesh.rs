//! The mesh: the queues and shared state through which a member's event-loop threads (called cores)
//! communicate.
//!
//! Each core has one bounded queue for the messages of all others. Further bounded queues pass
//! connections between cores, because the core that accepts a connection may assign it to another
//! core. The shared state includes each core's metrics and the shutdown request.
//!
//! Invariants:
//! - When a message queue is full, the sending core keeps the message and applies backpressure to
//!   its connections until the queue has capacity.
//! - When the queue for a new connection is full, the core that accepted the connection serves it.
//!   Likewise, a client's connection that cannot move stays where it is.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use crossbeam::queue::ArrayQueue;
use shard::call::{Message, SOURCE_THREAD};
use shard::input::{CoreId, Input};
use shard::metrics::counters::Counters;
use shard::metrics::hosted::GroupMetrics;
use shard::metrics::states::StateGauge;
use tokio::sync::mpsc;

use super::net::connection::{Arrival, MovedClient, MovedConnection};
use super::net::slots::ClientSlots;
use super::waker::Waker;

/// The state that all cores of a member share.
#[derive(Debug)]
pub struct Mesh {
    cores: Vec<Mailbox>,
    client_slots: Arc<ClientSlots>,
    shutdown: AtomicBool,
    state_gauges: Mutex<Arc<[StateGauge]>>,
    source_thread: OnceLock<mpsc::Sender<Vec<Message>>>,
}

#[derive(Debug)]
struct Mailbox {
    waker: Waker,
    /// Each batch of messages with its sender.
    batches: ArrayQueue<(CoreId, Vec<Message>)>,
    /// The messages in them. Each sender may exceed the limit by one batch.
    messages: AtomicUsize,
    arrivals: ArrayQueue<Box<Arrival>>,
    /// Connections that another core accepted and then handed over to this one.
    moved: ArrayQueue<Box<MovedConnection>>,
    /// Clients' connections that come to the core of their keyspace.
    moved_clients: ArrayQueue<Box<MovedClient>>,
    /// Connections that closed on this core since the accepting core last read the count.
    departures: AtomicU64,
    /// The metrics of this core's shard.
    counters: OnceLock<Counters>,
    /// The metrics of this core's hosted groups.
    groups: Mutex<Arc<[GroupMetrics]>>,
}

impl Mesh {
    /// Creates a mesh with one core per waker, and no limit on clients.
    pub fn new(wakers: Vec<Waker>) -> Arc<Mesh> {
        Mesh::with_client_slots(wakers, ClientSlots::new(u64::MAX))
    }

    /// Creates a mesh with one core per waker and the given client slots.
    pub fn with_client_slots(wakers: Vec<Waker>, client_slots: Arc<ClientSlots>) -> Arc<Mesh> {
        assert!(!wakers.is_empty());
        let cores = wakers
            .into_iter()
            .map(|waker| Mailbox {
                waker,
                batches: ArrayQueue::new(BATCHES_MAX),
                messages: AtomicUsize::new(0),
                arrivals: ArrayQueue::new(ARRIVALS_MAX),
                moved: ArrayQueue::new(MOVED_MAX),
                moved_clients: ArrayQueue::new(ARRIVALS_MAX),
                departures: AtomicU64::new(0),
                counters: OnceLock::new(),
                groups: Mutex::default(),
            })
            .collect();
        Arc::new(Mesh {
            cores,
            client_slots,
            shutdown: AtomicBool::new(false),
            state_gauges: Mutex::default(),
            source_thread: OnceLock::new(),
        })
    }

    /// The client connection slots that all cores share.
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

    /// Sets the queue of the thread that talks to a standby's source. Call it before the cores start.
    pub fn attach_source_thread(&self, queue: mpsc::Sender<Vec<Message>>) {
        assert!(self.source_thread.set(queue).is_ok(), "a member has one source");
    }

    /// Sends a batch of messages to another core. Returns it if the queue is full.
    pub fn forward(
        &self,
        from: CoreId,
        to: CoreId,
        batch: Vec<Message>,
    ) -> Result<(), Vec<Message>> {
        if to == SOURCE_THREAD {
            let queue =
                self.source_thread.get().expect("the replica knows whether it has a source");
            return queue.try_send(batch).map_err(mpsc::error::TrySendError::into_inner);
        }
        let (mailbox, count) = (self.mailbox(to), batch.len());
        if MESSAGES_MAX <= mailbox.messages.load(Ordering::Relaxed) {
            return Err(batch);
        }
        mailbox.messages.fetch_add(count, Ordering::Relaxed);
        if let Err((_, batch)) = mailbox.batches.push((from, batch)) {
            mailbox.messages.fetch_sub(count, Ordering::Relaxed);
            return Err(batch);
        }
        mailbox.waker.wake();
        Ok(())
    }

    /// Sends a new connection to another core. Returns the connection if the queue is full.
    pub fn place(&self, to: CoreId, arrival: Arrival) -> Result<(), Arrival> {
        let mailbox = self.mailbox(to);
        mailbox.arrivals.push(Box::new(arrival)).map_err(|refused| *refused)?;
        mailbox.waker.wake();
        Ok(())
    }

    /// Appends the messages queued for `core` to `inputs`, up to a limit.
    pub fn receive(&self, core: CoreId, inputs: &mut Vec<Input>) {
        let mailbox = self.mailbox(core);
        let count_max =
            (self.cores.len() - 1).clamp(1, SENDERS_PER_STEP_MAX) * MESSAGES_PER_STEP_MAX;
        let mut count = 0;
        while count < count_max
            && let Some((from, messages)) = mailbox.batches.pop()
        {
            count += messages.len();
            inputs.push(Input::Forwarded { from, messages });
        }
        mailbox.messages.fetch_sub(count, Ordering::Relaxed);
        if !mailbox.batches.is_empty() {
            mailbox.waker.mark_work();
        }
    }

    /// Takes the next new connection assigned to `core`.
    pub fn take_arrival(&self, core: CoreId) -> Option<Arrival> {
        self.mailbox(core).arrivals.pop().map(|arrival| *arrival)
    }

    /// Hands an established connection over to another core. If the queue is full, the connection
    /// is closed and its remote end reconnects.
    pub fn move_to(&self, to: CoreId, moved: MovedConnection) {
        let mailbox = self.mailbox(to);
        if mailbox.moved.push(Box::new(moved)).is_ok() {
            mailbox.waker.wake();
        }
    }

    /// Takes the next connection handed over to `core`.
    pub fn take_moved(&self, core: CoreId) -> Option<MovedConnection> {
        self.mailbox(core).moved.pop().map(|moved| *moved)
    }

    /// Sends a client's connection to another core. Returns the connection if the queue is full.
    pub fn move_client(&self, to: CoreId, moved: Box<MovedClient>) -> Result<(), Box<MovedClient>> {
        let mailbox = self.mailbox(to);
        mailbox.moved_clients.push(moved)?;
        mailbox.waker.wake();
        Ok(())
    }

    /// Takes the next client's connection that has moved to `core`.
    pub fn take_moved_client(&self, core: CoreId) -> Option<Box<MovedClient>> {
        self.mailbox(core).moved_clients.pop()
    }

    /// Records that a connection counted by `shard::placement` has closed on `core`.
    pub fn record_departure(&self, core: CoreId) {
        self.mailbox(core).departures.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how many such connections have closed on `core` since the last call.
    pub fn take_departures(&self, core: CoreId) -> u64 {
        self.mailbox(core).departures.swap(0, Ordering::Relaxed)
    }

    /// Makes a core's metrics readable by all cores.
    pub fn publish_counters(&self, core: CoreId, counters: Counters) {
        assert!(
            self.mailbox(core).counters.set(counters).is_ok(),
            "a core publishes its counters only once"
        );
    }

    /// Copies the metrics of those of `cores` that have started.
    pub fn copy_counters(&self, cores: &[CoreId]) -> Vec<Vec<u64>> {
        let published = cores.iter().filter_map(|core| self.mailbox(*core).counters.get());
        published.map(Counters::snapshot).collect()
    }

    /// The metrics of all cores that have started.
    pub fn counters(&self) -> impl Iterator<Item = (CoreId, &Counters)> {
        let cores = (0..self.cores.len() as u16).map(CoreId);
        cores.filter_map(|core| Some((core, self.mailbox(core).counters.get()?)))
    }

    /// Makes the metrics of a core's hosted groups readable by all cores, in place of earlier ones.
    pub fn publish_groups(&self, core: CoreId, groups: Vec<GroupMetrics>) {
        *self.mailbox(core).groups.lock().expect("a panic ends the process") = groups.into();
    }

    /// The metrics of the hosted groups of `cores`.
    pub fn groups_of(&self, cores: &[CoreId]) -> Vec<GroupMetrics> {
        let of_core = |core: &CoreId| {
            Arc::clone(&self.mailbox(*core).groups.lock().expect("a panic ends the process"))
        };
        cores.iter().map(of_core).collect::<Vec<_>>().concat()
    }

    /// Makes the gauges of the member's summary readable by all cores, in place of earlier ones.
    pub fn publish_states(&self, gauges: Vec<StateGauge>) {
        *self.state_gauges.lock().expect("a panic ends the process") = gauges.into();
    }

    /// The gauges of the member's summary.
    pub fn states(&self) -> Arc<[StateGauge]> {
        Arc::clone(&self.state_gauges.lock().expect("a panic ends the process"))
    }

    /// Requests a clean shutdown of all cores.
    pub fn request_shutdown(&self) {
        self.shutdown.store(true, Ordering::SeqCst);
        for mailbox in &self.cores {
            mailbox.waker.wake();
        }
    }

    /// Whether a shutdown has been requested.
    pub fn is_shutdown_requested(&self) -> bool {
        self.shutdown.load(Ordering::SeqCst)
    }
}

/// The capacity of a core's message queue.
pub const MESSAGES_MAX: usize = 16 * 1024;
/// Its capacity in batches, whose buffers take up to 8 KiB each.
pub const BATCHES_MAX: usize = 2 * 1024;
/// A step takes this many messages for each other core, but for at most `SENDERS_PER_STEP_MAX` of them.
const MESSAGES_PER_STEP_MAX: usize = 1024;
const SENDERS_PER_STEP_MAX: usize = 4;
/// The most connections on their way to one core. A further one stays where it is, and its requests are
/// forwarded.
const ARRIVALS_MAX: usize = 1024;
/// The capacity of a core's queue of handed-over peer connections.
const MOVED_MAX: usize = 64;
