//! A simulated client that periodically requests a leadership transfer to a random member.
//!
//! It has one request outstanding at a time and accepts any outcome.

use api::wire::{ClusterRequest, Message};

use super::session::{Client, Connection, Context, Phase, WorldRequest, soon_us};
use crate::random::Random;
use crate::trace::Level;
use crate::world::process::initial_member;

/// A client that requests leadership transfers.
#[derive(Debug)]
pub struct LeaderMover {
    random: Random,
    /// Mean time between two transfers.
    mean_us: u64,
    connection: Connection,
    next_us: u64,
    is_waiting: bool,
}

impl LeaderMover {
    /// A client that requests a transfer about every `mean_us`.
    pub fn new(random: Random, mean_us: u64) -> LeaderMover {
        LeaderMover {
            random,
            mean_us,
            connection: Connection::default(),
            next_us: mean_us,
            is_waiting: false,
        }
    }

    fn draw_next(&mut self, now_us: u64) {
        self.is_waiting = false;
        self.next_us = now_us + self.random.between(self.mean_us / 2, self.mean_us * 3 / 2);
    }
}

impl Client for LeaderMover {
    fn on_wake(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        if Phase::Faults < context.phase {
            return;
        }
        requests.push(WorldRequest::Wake(context.now_us + WAKE_US));
        if context.now_us < self.next_us {
            return;
        }
        if self.connection.is_disconnected() {
            let member = context.random_member(&mut self.random);
            self.connection.connect(member, context.now_us, requests);
        } else if self.is_waiting || self.connection.is_overdue(context.now_us) {
            // Reconnect, so that the next request goes to a random member.
            self.connection.hang_up(requests);
            self.draw_next(context.now_us);
        } else if self.connection.is_open() {
            let target_id = initial_member(context.random_member(&mut self.random)).id;
            let request = ClusterRequest::MoveLeader { target_id };
            context
                .trace
                .log(Level::Faults, context.now_us, || format!("the operator sends {request:?}"));
            self.connection.protocol().request(&request).expect("it is small");
            self.connection.flush(requests);
            self.draw_next(context.now_us);
            self.is_waiting = true;
        }
    }

    fn on_connected(
        &mut self,
        number: u64,
        _context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        self.connection.on_connected(number, requests);
    }

    fn on_bytes(
        &mut self,
        bytes: &[u8],
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let mut is_over = false;
        let is_valid = self.connection.feed(bytes, &mut |message| {
            is_over |= matches!(message, Message::GoAway { .. });
        });
        if !is_valid || is_over {
            self.connection.hang_up(requests);
            self.draw_next(context.now_us);
        }
    }

    fn on_broken(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.connection.on_broken();
        requests.push(WorldRequest::Wake(soon_us(context.now_us, &mut self.random)));
    }
}

/// The interval of the client's timer.
const WAKE_US: u64 = 50_000;
