//! The queue workload: each call adds an item, and ends when a consumer has claimed it. The queue
//! therefore holds at most one item for each worker.
//!
//! With corestone's Append, a consumer reads the first keys and deletes up to the last of them. The
//! items that the deletion returns are its own. Otherwise both sides follow the algorithm of `Queue` in
//! etcd's package `recipes`, which claims one item at a time.
//!
//! Invariant: the load fails unless each acknowledged item is claimed once, and in order. That is the
//! order of appended keys, and otherwise that of the commits, because those keys are clock readings.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use api::extended::suffix_of;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::queue_recipe::Recipe;
use crate::client::{CallError, Connection, List, Taken};
use crate::error::BenchError;
use crate::load::generator::{FAILURE_PAUSE, Failure, Generator, Worker};
use crate::load::link::Link;
use crate::load::recorder::{Call, Done};

const CONSUMERS: usize = 8;
/// The most appended items that one deletion claims.
const CLAIM_ITEMS_MAX: i64 = 64;
/// How long the consumers get to empty the queue at the end.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(5);

pub(super) async fn run(generator: &Rc<Generator>, is_computed: bool) -> Result<(), BenchError> {
    let recipe = Recipe::new(generator.unused_prefix().await?.into());
    let queue = Rc::new(Queue { recipe, is_computed, ledger: RefCell::default() });
    for consumer in 0..CONSUMERS {
        generator.spawn(queue.clone().consume(generator.clone(), generator.link(consumer)));
    }
    generator.check_at_end(queue.clone().check());
    generator.drive(generator.worker_numbers().map(|_| queue.clone())).await
}

struct Queue {
    recipe: Recipe,
    is_computed: bool,
    ledger: RefCell<Ledger>,
}

impl Worker for Rc<Queue> {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        call: Call,
    ) -> Result<Done, Failure> {
        let filler = generator.data().value(call.index).get(size_of::<u64>()..);
        let value = [&call.index.to_le_bytes(), filler.unwrap_or_default()].concat();
        let claimed = self.ledger.borrow_mut().expect(call.index);
        if self.is_computed {
            connection.append(&self.recipe.prefix, &value).await?;
        } else {
            self.recipe.enqueue(connection, &value).await?;
        }
        self.ledger.borrow_mut().acknowledge(call.index);
        claimed.await.expect("the ledger outlives the calls");
        Ok(Done::default())
    }
}

impl Queue {
    async fn consume(self: Rc<Self>, generator: Rc<Generator>, link: Rc<Link>) {
        loop {
            let connection = link.connection().await;
            let claimed = if self.is_computed {
                self.claim_appended(&connection).await
            } else {
                self.recipe.dequeue(&connection).await
            };
            match claimed {
                Ok(Taken { revision, items }) => items.iter().for_each(|item| {
                    let appended = suffix_of(&item.key).filter(|_| self.is_computed);
                    let place = appended.unwrap_or((item.mod_revision, 0));
                    self.ledger.borrow_mut().claim(revision, place, &item.value);
                }),
                Err(error) => {
                    generator.recorder().tally.record_failure(&error);
                    sleep(FAILURE_PAUSE).await;
                }
            }
        }
    }

    async fn claim_appended(&self, connection: &Connection) -> Result<Taken, CallError> {
        let (key, range_end, limit) =
            (&self.recipe.prefix[..], &self.recipe.end[..], CLAIM_ITEMS_MAX);
        let list = List { key, range_end, limit, keys_only: true, ..List::default() };
        let mut first = connection.list(&list).await?;
        if first.keys == 0 {
            return self
                .recipe
                .next_put(connection, first.revision + 1)
                .await
                .map(|_| Taken::default());
        }
        first.last_key.push(0);
        connection.take(key, &first.last_key).await
    }

    async fn check(self: Rc<Self>) -> Result<(), BenchError> {
        let deadline = Instant::now() + DRAIN_TIME_MAX;
        while self.ledger.borrow().has_unclaimed() && Instant::now() < deadline {
            sleep(FAILURE_PAUSE).await;
        }
        let defect = self.ledger.borrow_mut().defect();
        defect.map_or(Ok(()), |defect| Err(BenchError::Other(defect.to_owned())))
    }
}

/// An item's place in the queue: a revision, and an index in it.
type Place = (i64, u32);

/// What has happened to the items. Each one's value begins with the index of its call.
#[derive(Default)]
struct Ledger {
    /// For each item that is not claimed: whether it was acknowledged, and its producer.
    waiting: HashMap<u64, (bool, oneshot::Sender<()>)>,
    /// Each claimed item, with the revision of its claim.
    claims: Vec<(i64, Place)>,
    has_surplus: bool,
}

impl Ledger {
    fn expect(&mut self, index: u64) -> oneshot::Receiver<()> {
        let (producer, claimed) = oneshot::channel();
        self.waiting.insert(index, (false, producer));
        claimed
    }

    fn acknowledge(&mut self, index: u64) {
        self.waiting.entry(index).and_modify(|(is_acknowledged, _)| *is_acknowledged = true);
    }

    fn claim(&mut self, revision: i64, place: Place, value: &[u8]) {
        self.claims.push((revision, place));
        match value.first_chunk().and_then(|it| self.waiting.remove(&u64::from_le_bytes(*it))) {
            // The producer has gone if its write failed.
            Some((_, producer)) => producer.send(()).unwrap_or_default(),
            None => self.has_surplus = true,
        }
    }

    fn has_unclaimed(&self) -> bool {
        self.waiting.values().any(|(is_acknowledged, _)| *is_acknowledged)
    }

    fn defect(&mut self) -> Option<&'static str> {
        self.claims.sort_by_key(|(revision, _)| *revision);
        if self.has_surplus {
            Some("an item of the queue was claimed twice")
        } else if self.has_unclaimed() {
            Some("an item of the queue was never claimed")
        } else if !self.claims.is_sorted_by(|(_, earlier), (_, later)| earlier < later) {
            Some("the items of the queue were claimed out of order")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_acknowledged_item_must_be_claimed_once_and_in_order() {
        // A claim is a revision and an item. Item 2 was not acknowledged.
        let cases: [(&[(i64, u64)], _); 6] = [
            (&[(8, 1), (7, 0)], None),
            (&[(7, 0), (7, 1), (8, 2)], None),
            (&[(7, 0), (8, 1), (9, 1)], Some("twice")),
            (&[(7, 0)], Some("claimed")),
            (&[(8, 0), (7, 1)], Some("order")),
            (&[(7, 1), (7, 0)], Some("order")),
        ];
        for (claims, last_word) in cases {
            let mut ledger = Ledger::default();
            (0..3).for_each(|item| drop(ledger.expect(item)));
            (0..2).for_each(|item| ledger.acknowledge(item));
            for &(revision, item) in claims {
                ledger.claim(revision, (item as i64, 0), &item.to_le_bytes());
            }
            let defect = ledger.defect();
            assert_eq!(defect.and_then(|text| text.rsplit(' ').next()), last_word, "{claims:?}");
        }
    }
}
