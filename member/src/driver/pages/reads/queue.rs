//! Decides which page read starts next.
//!
//! Invariants:
//! - Clients' fetches start ahead of background reads. A few of those may always be in flight, so they
//!   do not starve.
//! - Keyspaces take turns. While the clients of several fetch pages, none fills the disk's queue.

use std::collections::BTreeMap;

use api::keyspace::HostedId;
use shard::turns::{Contention, KeyspaceId, Turns};

use super::read::Request;

/// The most fetches in flight for the clients of one keyspace, which is what the ring takes.
const KEYSPACE_IN_FLIGHT_MAX: usize = 256;
/// The same limit beside other keyspaces: half of the pool's threads.
const KEYSPACE_BESIDE_OTHERS_MAX: usize = 16;
/// The most background reads in flight.
const BACKGROUND_IN_FLIGHT_MAX: usize = 16;
/// The same limit while a client waits for a fetch.
const BACKGROUND_BESIDE_CLIENTS_MAX: usize = 4;

#[derive(Debug, Default)]
pub(super) struct ReadQueue {
    for_clients: Turns<Request>,
    background: Turns<Request>,
    /// No count is 0.
    clients_in_flight: BTreeMap<KeyspaceId, usize>,
    background_in_flight: usize,
    contention: Contention,
}

impl ReadQueue {
    pub fn push(&mut self, request: Request) {
        let queue = if request.purpose.is_background() {
            &mut self.background
        } else {
            &mut self.for_clients
        };
        queue.push(KeyspaceId::of(request.group), request);
    }

    /// Discards a group's reads that have not started, and returns their number.
    pub fn remove_group(&mut self, group: HostedId) -> usize {
        let remove = |queue: &mut Turns<Request>| {
            let before = queue.len();
            queue.retain(KeyspaceId::of(Some(group)), |request| request.group != Some(group));
            before - queue.len()
        };
        remove(&mut self.for_clients) + remove(&mut self.background)
    }

    /// Takes a read that may start now. It is in flight until [`ReadQueue::on_finished`].
    pub fn pop(&mut self, now_us: u64) -> Option<Request> {
        let limit = match self.contention.is_contended(now_us) {
            true => KEYSPACE_BESIDE_OTHERS_MAX,
            false => KEYSPACE_IN_FLIGHT_MAX,
        };
        let is_ready = |it| self.clients_in_flight.get(&it).is_none_or(|count| *count < limit);
        if let Some(request) = self.for_clients.pop_if(is_ready) {
            let keyspace = KeyspaceId::of(request.group);
            *self.clients_in_flight.entry(keyspace).or_default() += 1;
            self.contention.on_use(keyspace, now_us);
            return Some(request);
        }
        let limit = match self.clients_in_flight.is_empty() {
            true => BACKGROUND_IN_FLIGHT_MAX,
            false => BACKGROUND_BESIDE_CLIENTS_MAX,
        };
        if limit <= self.background_in_flight {
            return None;
        }
        self.background.pop().inspect(|_| self.background_in_flight += 1)
    }

    pub fn on_finished(&mut self, request: Request) {
        let keyspace = KeyspaceId::of(request.group);
        if request.purpose.is_background() {
            self.background_in_flight -= 1;
        } else if let Some(count @ 2..) = self.clients_in_flight.get_mut(&keyspace) {
            *count -= 1;
        } else {
            self.clients_in_flight.remove(&keyspace);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::read::Purpose;
    use super::*;

    #[test]
    fn a_keyspace_has_the_whole_disk_only_while_no_other_takes_a_turn() {
        let purpose = Purpose::Fetch { is_background: false };
        let fetch = |group| Request { group, purpose, first: 2, count: 1 };
        let mut queue = ReadQueue::default();
        (0..1_000).for_each(|it| queue.push(fetch(Some(HostedId::new(7, 1 + it % 8)))));
        let run = |queue: &mut ReadQueue, now_us| {
            let started: Vec<_> = std::iter::from_fn(|| queue.pop(now_us)).collect();
            started.iter().for_each(|request| queue.on_finished(*request));
            (started.len(), started.iter().position(|request| request.group.is_none()))
        };
        assert_eq!(run(&mut queue, 0), (KEYSPACE_IN_FLIGHT_MAX, None));
        queue.push(fetch(None));
        assert_eq!(run(&mut queue, 0), (KEYSPACE_BESIDE_OTHERS_MAX + 1, Some(0)));
        assert_eq!(run(&mut queue, shard::limits::CONTENTION_US), (KEYSPACE_IN_FLIGHT_MAX, None));
    }
}
