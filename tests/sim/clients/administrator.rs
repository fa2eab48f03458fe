//! A simulated administrator that creates, updates and drops keyspaces during the faults. After the
//! faults, it only drops the keyspaces whose restore was given up.
//!
//! Invariants:
//! - Each request has a connection of its own, to a random member.
//! - A name is created again only after its keyspace was dropped and that keyspace's clients have
//!   stopped, so a client's calls all reach one keyspace.

use api::keyspace::KeyspaceOptions;
use api::wire::{KeyspaceRequest, Message};

use super::keyspaces::{Keyspaces, Requested, Requests};
use super::protocol::log_in;
use super::session::{Client, Connection, Context, Phase, WorldRequest};
use crate::coverage::Counter;
use crate::model::Failure;
use crate::plan::KeyspacePlan;
use crate::random::Random;
use crate::trace::Level;

/// A request that the administrator can send.
#[derive(Clone, Debug)]
enum Operation {
    Create { name: String, shards: u16, is_restored: bool },
    Drop { name: String },
}

/// How far the request on the current connection has come.
#[derive(Debug)]
enum Progress {
    Connecting,
    /// The login fails while authentication is off, which does no harm.
    LoggingIn,
    Sent {
        operation: Operation,
        at_us: u64,
    },
}

/// A client that creates and drops keyspaces.
#[derive(Debug)]
pub struct Administrator {
    random: Random,
    plan: KeyspacePlan,
    connection: Connection,
    progress: Progress,
    /// When the next connection begins, or the current one is given up.
    next_us: u64,
    /// The shards of all creations that were not refused.
    groups: u16,
}

impl Administrator {
    /// An administrator that follows `plan`.
    pub fn new(random: Random, plan: KeyspacePlan) -> Administrator {
        Administrator {
            random,
            connection: Connection::default(),
            progress: Progress::Connecting,
            next_us: 0,
            groups: 0,
            plan,
        }
    }

    fn draw(&mut self, keyspaces: &Keyspaces) -> Option<Operation> {
        let existing: Vec<_> = keyspaces.existing().collect();
        let capacity =
            self.plan.groups_max.saturating_sub(keyspaces.existing_groups().len() as u16);
        if !existing.is_empty() && self.random.chance(self.plan.drop_permille) {
            return Some(Operation::Drop { name: self.random.pick(&existing).name.clone() });
        }
        if capacity == 0 || CREATED_GROUPS_FACTOR * self.plan.groups_max <= self.groups {
            return None;
        }
        let is_free = |(name, requested): &(&String, &Requested)| {
            keyspaces.count(name) == (requested.creations.possible, requested.creations.possible)
        };
        let name = match keyspaces.requested.iter().find(is_free) {
            Some((name, _)) if self.random.chance(SAME_NAME_PERMILLE) => name.clone(),
            _ => format!("k{}", keyspaces.requested.len()),
        };
        let shards = capacity.min(*self.random.pick(&SHARDS));
        let permille = self.plan.restore_permille;
        Some(Operation::Create {
            name,
            shards,
            is_restored: 0 < permille && self.random.chance(permille),
        })
    }

    fn send(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        let operation = match context.keyspaces.abandoned() {
            Some(name) => Some(Operation::Drop { name: name.to_owned() }),
            None if context.phase == Phase::Faults => self.draw(context.keyspaces),
            None => None,
        };
        let Some(operation) = operation else { return self.finish(context, requests) };
        let at_us = context.now_us;
        let names = context.keyspaces.existing().map(|keyspace| keyspace.name.clone());
        requests.extend(names.map(WorldRequest::UpdateKeyspace));
        context
            .trace
            .log(Level::Faults, at_us, || format!("the administrator sends {operation:?}"));
        let session = self.connection.protocol();
        let sent = match &operation {
            Operation::Create { name, shards, is_restored } => {
                requests.push(WorldRequest::RetireClients(name.clone()));
                context.keyspaces.protected_names.remove(name);
                self.groups += shards;
                let options = KeyspaceOptions {
                    shards: *shards,
                    is_restored: *is_restored,
                    ..KeyspaceOptions::default()
                };
                session.request(&KeyspaceRequest::Create { name, options })
            }
            Operation::Drop { name } => session.request(&KeyspaceRequest::Drop { name }),
        };
        sent.expect("it is small");
        requests_of(&operation, context.keyspaces).possible += 1;
        self.connection.flush(requests);
        self.progress = Progress::Sent { operation, at_us };
    }

    fn on_outcome(&mut self, failure: Option<Failure>, context: &mut Context<'_>) {
        let Progress::Sent { operation, at_us } = &self.progress else { return };
        context.trace.log(Level::Faults, context.now_us, || match &failure {
            None => format!("{operation:?} has succeeded"),
            Some(failure) => format!("{operation:?} got {failure:?}"),
        });
        let keyspaces = &mut *context.keyspaces;
        let is_refused = failure.as_ref().is_some_and(Failure::is_definite);
        let counts = requests_of(operation, keyspaces);
        counts.done += usize::from(failure.is_none());
        counts.possible -= usize::from(is_refused);
        match operation {
            Operation::Create { shards, .. } if is_refused => self.groups -= shards,
            _ if failure.is_some() => {}
            Operation::Create { name, .. } => {
                if keyspaces.protected_since_us.is_some_and(|since_us| since_us < *at_us) {
                    keyspaces.protected_names.insert(name.clone());
                }
            }
            Operation::Drop { .. } => context.coverage.add(Counter::KeyspaceDropped),
        }
    }

    /// Closes the connection, and waits before the next request.
    fn finish(&mut self, context: &Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.connection.hang_up(requests);
        let has_any = context.keyspaces.existing().next().is_some();
        let mean_us = if has_any { self.plan.mean_us } else { RETRY_US };
        self.next_us = context.now_us + self.random.between(1, 2 * mean_us);
        requests.push(WorldRequest::Wake(self.next_us));
    }
}

fn requests_of<'k>(operation: &Operation, all: &'k mut Keyspaces) -> &'k mut Requests {
    match operation {
        Operation::Create { name, .. } => {
            &mut all.requested.entry(name.clone()).or_default().creations
        }
        Operation::Drop { name } => &mut all.requested.entry(name.clone()).or_default().drops,
    }
}

impl Client for Administrator {
    fn on_wake(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        if context.phase != Phase::Faults && context.keyspaces.abandoned().is_none() {
            return self.connection.hang_up(requests);
        }
        if self.next_us <= context.now_us {
            self.connection.hang_up(requests);
            let member = context.random_member(&mut self.random);
            self.connection.connect(member, context.now_us, requests);
            (self.progress, self.next_us) = (Progress::Connecting, context.now_us + TIMEOUT_US);
        }
        requests.push(WorldRequest::Wake(self.next_us));
    }

    fn on_connected(&mut self, number: u64, _: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.connection.on_connected(number, requests);
    }

    fn on_bytes(
        &mut self,
        bytes: &[u8],
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let (mut outcome, mut is_over) = (None, false);
        let is_valid = self.connection.feed(bytes, &mut |message| match message {
            Message::Response { .. } => outcome = Some(None),
            Message::Error { request_id: 0, .. } | Message::GoAway { .. } => is_over = true,
            Message::Error { code, message, .. } => {
                outcome = Some(Some(Failure::new(code, message)))
            }
            Message::Reconnect { .. } => {}
            other => panic!("unexpected {other:?}"),
        });
        match (&self.progress, outcome) {
            (Progress::Sent { .. }, Some(failure)) => {
                self.on_outcome(failure, context);
                self.finish(context, requests);
            }
            _ if !is_valid || is_over => self.finish(context, requests),
            _ if !self.connection.is_open() => {}
            (Progress::Connecting, _) if self.plan.has_auth => {
                log_in(self.connection.protocol());
                self.connection.flush(requests);
                self.progress = Progress::LoggingIn;
            }
            (Progress::Connecting, _) | (Progress::LoggingIn, Some(_)) => {
                self.send(context, requests)
            }
            (Progress::LoggingIn | Progress::Sent { .. }, None) => {}
        }
    }

    fn on_broken(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.finish(context, requests);
    }
}

/// Each keyspace has one of these numbers of shards.
const SHARDS: [u16; 5] = [1, 1, 1, 2, 3];
/// A run creates at most this many times the groups that may exist at once.
const CREATED_GROUPS_FACTOR: u16 = 3;
/// The share of creations that take the name of a dropped keyspace, if there is one.
const SAME_NAME_PERMILLE: u64 = 700;
/// The mean time between two requests while no keyspace exists.
const RETRY_US: u64 = 100_000;
/// After this long, a connection and its request are given up.
const TIMEOUT_US: u64 = 2_000_000;
