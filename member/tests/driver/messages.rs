//! Tests that messages between a member's event-loop threads all arrive, in order, even if they
//! overflow the queue between the threads.

use std::sync::mpsc::channel;

use shard::call::{LeaderState, Message};
use shard::input::{CoreId, Input};

use crate::running::{Driver, Running, TIMEOUT, serve_and_stop};

on_both_drivers! {
    messages_beyond_the_queue_capacity_arrive_in_order
}

/// One step can send more messages than the receiving core's queue holds.
fn messages_beyond_the_queue_capacity_arrive_in_order(driver: Driver) {
    let (done, all_came) = channel();
    let running = Running::start(driver, move |_| {
        let (mut is_first, mut next) = (true, 0);
        move |_, inputs, effects| {
            if is_first {
                for revision in 0..MESSAGES {
                    let notification = LeaderState { revision, ..LeaderState::default() };
                    effects.forward(CoreId(0), Message::Leader(notification));
                }
            }
            serve_and_stop(&mut is_first, inputs, effects);
            let batches = inputs.drain(..).filter_map(|input| match input {
                Input::Forwarded { messages, .. } => Some(messages),
                _ => None,
            });
            for message in batches.flatten() {
                let Message::Leader(notification) = message else {
                    panic!("nothing else was sent")
                };
                assert_eq!(notification.revision, next);
                next += 1;
                if next == MESSAGES {
                    done.send(()).unwrap();
                }
            }
        }
    });
    all_came.recv_timeout(TIMEOUT).unwrap();
    running.stop().unwrap();
}

/// Three times the queue's capacity.
const MESSAGES: i64 = 3 * member::driver::mesh::MESSAGES_MAX as i64;
