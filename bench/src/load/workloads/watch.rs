//! The watch fan-out workload: each call is a put under a prefix that all watchers watch. The
//! value carries the put's index and due time, from which the latency of each event follows. The
//! first thread makes the puts, on a connection of their own; the watchers are spread over all
//! threads.
//!
//! Invariants, each of which ends the load with an error if the server breaks it:
//! - Every watcher of a thread receives the same revisions, in ascending order.
//! - A watcher that has received the last acknowledged put has received all of them.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::subscription::Subscription;
use crate::client::{Connection, Consistency, Event};
use crate::error::BenchError;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::link::Link;
use crate::load::recorder::{Call, Done};

/// What has been put, and how far each watcher has come.
#[derive(Debug)]
pub(in crate::load) struct Deliveries {
    /// The time from which the due times in values count.
    epoch: Instant,
    puts: Mutex<Puts>,
    watchers: Vec<Progress>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Puts {
    attempted: u64,
    acknowledged: u64,
    /// The highest acknowledged revision.
    revision: i64,
    /// No more puts follow.
    are_over: bool,
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct Progress {
    revision: AtomicI64,
    /// One more than the highest index of a put that the watcher has received.
    index_end: AtomicU64,
}

impl Deliveries {
    pub fn new(watchers: usize) -> Deliveries {
        let watchers = (0..watchers).map(|_| Progress::default()).collect();
        Deliveries { epoch: Instant::now(), puts: Mutex::default(), watchers }
    }

    /// Whether every watcher has received the last acknowledged put.
    pub fn are_complete(&self) -> bool {
        let revision = self.puts().revision;
        self.watchers.iter().all(|watcher| revision <= watcher.revision.load(Ordering::Relaxed))
    }

    /// For each watcher, the index of the first put that it has yet to receive.
    pub fn received(&self) -> Vec<u64> {
        self.watchers.iter().map(|watcher| watcher.index_end.load(Ordering::Relaxed)).collect()
    }

    fn puts(&self) -> MutexGuard<'_, Puts> {
        self.puts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) async fn run(generator: &Rc<Generator>, watchers: usize) -> Result<(), BenchError> {
    let numbers = || generator.stripe().of(watchers);
    let order = Rc::new(RefCell::new(Order::new(numbers().count())));
    // A watch begins at its member's revision. After a linearizable read, that is past the puts of
    // earlier loads.
    let catch_up = async |generator: &Rc<Generator>, link: Rc<Link>, _| {
        let key = generator.data().path(DIRECTORY);
        link.connection().await.get(&key, Consistency::Linearizable).await
    };
    generator.for_each(generator.stripe().of(generator.plan().connections), catch_up).await?;
    let subscribe = async |generator: &Rc<Generator>, link, watcher: Watcher| {
        let prefix = generator.data().path(DIRECTORY);
        let subscription = Subscription { link, prefix, is_kubernetes: false };
        subscription.start(generator, move |event| watcher.receive(event)).await
    };
    let watcher = |(position, number)| Watcher {
        generator: generator.clone(),
        order: order.clone(),
        position,
        number,
    };
    generator.for_each(numbers().enumerate().map(watcher), subscribe).await?;

    let deliveries = &generator.control.deliveries;
    if generator.thread == 0 {
        let link = generator.open_link(&generator.plan().security).await?;
        let putters = (0..generator.plan().workers()).map(|_| (Putter::default(), link.clone()));
        generator.drive_linked(putters).await?;
        deliveries.puts().are_over = true;
    } else {
        generator.drive(Vec::<Putter>::new()).await?;
    }
    while !(deliveries.puts().are_over && deliveries.are_complete()) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let (puts, events) = (*deliveries.puts(), order.borrow().events());
    // A put that failed may have been applied.
    if 0 < numbers().count() && !(puts.acknowledged..=puts.attempted).contains(&events) {
        let puts = puts.acknowledged;
        return Err(BenchError::Other(format!(
            "watchers received {events} events for {puts} puts"
        )));
    }
    Ok(())
}

#[derive(Default)]
struct Putter {
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Worker for Putter {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        call: Call,
    ) -> Result<Done, Failure> {
        let (data, deliveries) = (generator.data(), &generator.control.deliveries);
        data.write_key_in(DIRECTORY, data.slot(call.index), &mut self.key);
        data.value(call.index).clone_into(&mut self.value);
        let due_ns = (call.due - deliveries.epoch).as_nanos() as u64;
        self.value[..8].copy_from_slice(&call.index.to_le_bytes());
        self.value[8..STAMP_BYTES].copy_from_slice(&due_ns.to_le_bytes());
        deliveries.puts().attempted += 1;
        let revision = connection.put(&self.key, &self.value, 0).await?;
        let mut puts = deliveries.puts();
        puts.acknowledged += 1;
        puts.revision = puts.revision.max(revision);
        Ok(Done { is_untimed: true, ..Done::default() })
    }
}

struct Watcher {
    generator: Rc<Generator>,
    order: Rc<RefCell<Order>>,
    /// Among the thread's watchers, and among the plan's.
    position: usize,
    number: usize,
}

impl Watcher {
    fn receive(&self, event: &Event<'_>) {
        let control = &self.generator.control;
        let fail = |text: String| control.fail(BenchError::Other(text));
        if let Err(defect) = self.order.borrow_mut().check(self.position, event.revision) {
            return fail(format!("watcher {} {defect}", self.number));
        }
        let ([index, due_ns, ..], _) = event.value.as_chunks::<8>() else {
            return fail("another client writes under the watched prefix; use another".to_owned());
        };
        let progress = &control.deliveries.watchers[self.number];
        let index_end = u64::from_le_bytes(*index).saturating_add(1);
        progress.index_end.fetch_max(index_end, Ordering::Relaxed);
        progress.revision.store(event.revision, Ordering::Relaxed);
        let due = Duration::from_nanos(u64::from_le_bytes(*due_ns));
        let latency = (event.received - control.deliveries.epoch).saturating_sub(due);
        let mut recorder = self.generator.recorder();
        recorder.record_event(event.key.len() + event.value.len());
        recorder.tally.record_latency(latency, 1);
    }
}

/// Compares the revisions that each watcher receives with those of the watcher that is ahead.
struct Order {
    /// The revisions from event number `first` on. It keeps what the slowest watcher still needs.
    revisions: VecDeque<i64>,
    first: u64,
    latest: i64,
    /// The number of events that each watcher has received.
    received: Vec<u64>,
}

impl Order {
    fn new(watchers: usize) -> Order {
        Order { revisions: VecDeque::new(), first: 0, latest: 0, received: vec![0; watchers] }
    }

    /// The number of events that the watcher that is ahead has received.
    fn events(&self) -> u64 {
        self.first + self.revisions.len() as u64
    }

    fn check(&mut self, watcher: usize, revision: i64) -> Result<(), String> {
        match self.revisions.get((self.received[watcher] - self.first) as usize) {
            Some(expected) if *expected == revision => {}
            Some(expected) => {
                return Err(format!(
                    "received revision {revision} where another received {expected}"
                ));
            }
            None if revision <= self.latest => {
                return Err(format!("received revision {revision} after {}", self.latest));
            }
            None => self.append(revision),
        }
        self.received[watcher] += 1;
        Ok(())
    }

    fn append(&mut self, revision: i64) {
        if self.events().is_multiple_of(1024) {
            let slowest = self.received.iter().copied().min().unwrap_or(self.first);
            self.revisions.drain(..(slowest - self.first) as usize);
            self.first = slowest;
        }
        self.revisions.push_back(revision);
        self.latest = revision;
    }
}

/// A value begins with the put's index and its due time.
pub(in crate::load) const STAMP_BYTES: usize = 16;
const DIRECTORY: &str = "watch/";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchers_may_lag_and_old_revisions_are_forgotten() {
        let mut order = Order::new(2);
        for revision in 1..=5000 {
            order.check(0, 2 * revision).unwrap();
            if 100 < revision {
                order.check(1, 2 * (revision - 100)).unwrap();
            }
        }
        assert_eq!(order.events(), 5000);
        assert!(order.revisions.len() <= 1124);
    }

    #[test]
    fn a_skipped_repeated_or_reordered_event_is_found() {
        let mut order = Order::new(2);
        order.check(0, 5).unwrap();
        order.check(0, 7).unwrap();
        assert_eq!(order.check(1, 7).unwrap_err(), "received revision 7 where another received 5");
        assert_eq!(order.check(0, 7).unwrap_err(), "received revision 7 after 7");
        assert_eq!(order.check(0, 6).unwrap_err(), "received revision 6 after 7");
    }
}
