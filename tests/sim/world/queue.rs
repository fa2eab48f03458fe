//! The simulator's event queue, ordered by simulated time.
//!
//! Invariants:
//! - Events with the same time are popped in the order in which they were pushed.
//! - Each event loop (*core*) of a simulated member has at most one queued *step*, the event that
//!   runs one pass of that loop. Pushing a new step replaces the queued one.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use shard::input::DialId;

use super::disk_io::Completion;
use super::group::Group;
use super::hosting::StoreEvent;
use super::network::LinkId;
use super::page_io::ReadEvent;
use crate::faults::outage::Stage;
use crate::faults::targeted::Action;

/// A scheduled event. One with a `generation` is ignored if that process has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Event {
    Step {
        member: usize,
        generation: u64,
        core: usize,
    },
    /// The oldest message from one core to another arrives.
    Forwarded {
        member: usize,
        generation: u64,
        from: usize,
        to: usize,
    },
    /// A disk operation completes.
    Disk {
        member: usize,
        generation: u64,
        done: Completion,
    },
    /// The files of a hosted group have been opened or removed.
    Store {
        member: usize,
        generation: u64,
        event: Box<StoreEvent>,
    },
    /// A read of the page file reaches its next stage.
    PageIo {
        member: usize,
        generation: u64,
        group: Group,
        event: Box<ReadEvent>,
    },
    DialEnds {
        member: usize,
        generation: u64,
        core: usize,
        dial: DialId,
        url: String,
    },
    DialFails {
        member: usize,
        generation: u64,
        core: usize,
        dial: DialId,
    },
    /// Bytes of one direction of a link may have arrived.
    Arrives {
        link: LinkId,
        from_end: usize,
    },
    /// A link breaks and loses its bytes in flight.
    Breaks {
        link: LinkId,
    },
    /// A closing end stops waiting for its unsent bytes.
    CloseEnds {
        link: LinkId,
        end: usize,
    },
    Client {
        client: usize,
    },
    ConnectEnds {
        client: usize,
        member: usize,
        attempt: u64,
    },
    PowerCut {
        member: usize,
        generation: u64,
    },
    Starts {
        member: usize,
    },
    Fault {
        kind: usize,
    },
    Heals {
        cut: u64,
    },
    /// One action of a targeted fault is due.
    Targeted {
        action: Action,
    },
    Outage {
        stage: Stage,
    },
    Phase,
    /// The source of a standby changes, and the source threads go on.
    Standby,
}

/// An event's position in the order: its time, then its sequence number.
type Position = (u64, u64);

/// The events that are scheduled.
#[derive(Debug, Default)]
pub struct Queue {
    /// A min-heap of positions, each with its index in `events`.
    heap: BinaryHeap<Reverse<(Position, u32)>>,
    events: Vec<Option<Event>>,
    /// The unused indexes of `events`.
    free: Vec<u32>,
    /// The steps, kept outside the heap: they are half of all events, most are rescheduled before
    /// they run, and there are few cores.
    steps: Vec<(Position, CoreOf)>,
    pushed: u64,
}

/// One core of one process.
#[derive(Clone, Copy, Debug)]
struct CoreOf {
    member: usize,
    generation: u64,
    core: usize,
}

impl Queue {
    /// Schedules an event. A step replaces the pending step of the same core.
    pub fn push(&mut self, at_us: u64, event: Event) {
        self.pushed += 1;
        let position = (at_us, self.pushed);
        if let Event::Step { member, generation, core } = event {
            return self.push_step(position, CoreOf { member, generation, core });
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            u32::try_from(self.events.len() - 1).expect("fewer than 2^32 events are queued")
        });
        let empty = self.events[slot as usize].replace(event);
        assert!(empty.is_none(), "the slot was free");
        self.heap.push(Reverse((position, slot)));
    }

    fn push_step(&mut self, position: Position, of: CoreOf) {
        let is_of = |(_, other): &&mut (Position, CoreOf)| {
            (other.member, other.core) == (of.member, of.core)
        };
        match self.steps.iter_mut().find(is_of) {
            Some(step) => *step = (position, of),
            None => self.steps.push((position, of)),
        }
    }

    /// Removes and returns the next event with its time.
    pub fn pop(&mut self) -> Option<(u64, Event)> {
        let first = self.heap.peek().map(|Reverse((position, _))| *position);
        let step = self.steps.iter().enumerate().min_by_key(|(_, (position, _))| *position);
        if let Some((number, (position, _))) = step
            && first.is_none_or(|first| *position < first)
        {
            let ((at_us, _), CoreOf { member, generation, core }) = self.steps.swap_remove(number);
            return Some((at_us, Event::Step { member, generation, core }));
        }
        let Reverse(((at_us, _), slot)) = self.heap.pop()?;
        self.free.push(slot);
        let event = self.events[slot as usize].take();
        Some((at_us, event.expect("a queued position has an event")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_comes_first_then_the_order_of_pushing() {
        let mut queue = Queue::default();
        let client = |client| Event::Client { client };
        queue.push(5, client(1));
        queue.push(3, client(2));
        queue.push(5, client(0));
        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, [(3, client(2)), (5, client(1)), (5, client(0))]);
    }

    #[test]
    fn steps_are_ordered_with_other_events_and_unique_per_core() {
        let mut queue = Queue::default();
        let client = |client| Event::Client { client };
        let step = |member, generation, core| Event::Step { member, generation, core };
        queue.push(5, step(0, 1, 0));
        queue.push(5, client(1));
        queue.push(9, step(1, 1, 0));
        queue.push(5, step(1, 2, 0));
        queue.push(5, step(1, 2, 1));
        queue.push(4, client(2));
        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(
            order,
            [
                (4, client(2)),
                (5, step(0, 1, 0)),
                (5, client(1)),
                (5, step(1, 2, 0)),
                (5, step(1, 2, 1))
            ]
        );
        queue.push(7, client(3));
        assert_eq!(queue.pop(), Some((7, client(3))));
        assert_eq!(queue.events.len(), 2, "slots are used again");
    }
}
