//! A simulated client that sends a backup to one shard of a new keyspace. Like `corestone ctl keyspace
//! restore`, it sends one batch at a time, and repeats it after an error that may pass.
//!
//! During the faults it also loses responses, sends late copies of earlier batches and batches of another
//! restore, and may give up, after which the administrator drops the keyspace.

use std::sync::Arc;

use api::status::{KEYSPACE_NOT_FOUND, NOT_RESTORING};
use api::wire::{KeyspaceRequest, Message};
use engine::command::import::begin_batch;

use super::backup;
use super::protocol::Selection;
use super::session::{Client, Connection, Context, Phase, WorldRequest, soon_us};
use crate::check::Violation;
use crate::check::history::NEVER_US;
use crate::check::restores::{Backup, Restore};
use crate::coverage::Counter;
use crate::model::Failure;
use crate::model::failure::{LEARNER, TOO_MANY_REQUESTS};
use crate::random::Random;
use crate::trace::Level;

/// The share of restorers that plan to give up.
const ABANDONED_PERMILLE: u64 = 150;
/// The share of requests that are not the next batch, while there is one.
const STRAY_PERMILLE: u64 = 200;
/// The share of responses that are lost with their connection.
const LOST_PERMILLE: u64 = 100;
/// The longest pause between two requests after the restore.
const STRAY_PAUSE_US_MAX: u64 = 1_000_000;
/// After this long at the latest, a connection and its request are given up.
const TIMEOUT_US: u64 = 2_000_000;

/// What a request carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sent {
    /// The first batch that is not acknowledged.
    Next,
    /// The acknowledged batch with this number.
    Copy(usize),
    /// A batch of another restore, with the number of the next one.
    Foreign,
}

/// A client that restores one shard.
#[derive(Debug)]
pub struct Restorer {
    random: Random,
    /// The index of the entry that created the keyspace.
    keyspace: u64,
    selection: Selection,
    backup: Arc<Backup>,
    /// The last batch turns authentication on.
    has_auth: bool,
    batches: Vec<Vec<u8>>,
    /// The next connection logs in, although the keyspace began without authentication.
    tries_login: bool,
    acknowledged: usize,
    /// How often the next batch has been sent.
    attempts: usize,
    /// It gives up once this many batches are acknowledged, unless the faults have ended.
    abandons_at: Option<usize>,
    pause_us_max: u64,
    connection: Connection,
    /// The responses that the selection and the login still wait for.
    awaited: usize,
    in_flight: Option<Sent>,
    /// When the next request begins, or the current one is given up.
    next_us: u64,
    sent_us: u64,
    finished_us: u64,
    /// The first response that was wrong.
    wrong: Option<String>,
    /// The size of all its requests.
    pub sent_bytes: u64,
}

impl Restorer {
    /// A client that restores `backup` into a shard of the keyspace that the entry at `keyspace` created.
    pub fn new(
        keyspace: u64,
        selection: Selection,
        backup: Arc<Backup>,
        has_auth: bool,
        mut random: Random,
    ) -> Restorer {
        let batches = backup::batches(&backup, has_auth, &mut random);
        Restorer {
            abandons_at: random.chance(ABANDONED_PERMILLE).then(|| random.slot(batches.len())),
            pause_us_max: *random.pick(&[1_000, 100_000, 500_000]),
            random,
            keyspace,
            selection,
            backup,
            has_auth,
            batches,
            tries_login: false,
            acknowledged: 0,
            attempts: 0,
            connection: Connection::default(),
            awaited: 0,
            in_flight: None,
            next_us: 0,
            sent_us: NEVER_US,
            finished_us: NEVER_US,
            wrong: None,
            sent_bytes: 0,
        }
    }

    /// Checks its own responses at the end of a run, and returns what the other clients' must agree with.
    ///
    /// # Errors
    /// A batch got the wrong response, or the restore has neither ended nor been dropped.
    pub fn check(&self, is_dropped: bool) -> Result<Restore<'_>, Violation> {
        if let Some(what) = &self.wrong {
            return Err(Violation::new("restores", what));
        }
        if !is_dropped && !self.is_finished() {
            let what = format!(
                "the restore is stuck at batch {} of {}",
                self.acknowledged,
                self.batches.len()
            );
            return Err(Violation::new("liveness", what));
        }
        Ok(Restore { backup: &self.backup, sent_us: self.sent_us, finished_us: self.finished_us })
    }

    fn is_finished(&self) -> bool {
        self.acknowledged == self.batches.len()
    }

    fn is_at_last(&self) -> bool {
        self.acknowledged + 1 == self.batches.len()
    }

    fn send(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        let has_faults = context.phase == Phase::Faults;
        let is_stray = has_faults && 0 < self.acknowledged && self.random.chance(STRAY_PERMILLE);
        let sent = match is_stray || self.is_finished() {
            true => {
                let (any, newest) = (self.random.slot(self.acknowledged), self.acknowledged - 1);
                *self.random.pick(&[Sent::Copy(any), Sent::Copy(newest), Sent::Foreign])
            }
            false => Sent::Next,
        };
        let batch = match sent {
            Sent::Next => {
                context.coverage.add_many(Counter::BatchRepeated, (0 < self.attempts).into());
                self.attempts += 1;
                if self.is_at_last() {
                    self.sent_us = self.sent_us.min(context.now_us);
                }
                &self.batches[self.acknowledged]
            }
            Sent::Copy(number) => &self.batches[number],
            Sent::Foreign => &begin_batch(self.random.bits(), self.acknowledged as u64),
        };
        let import = KeyspaceRequest::Import { batch };
        self.connection.protocol().request_to(self.selection.shard, &import).expect("it fits");
        self.connection.flush(requests);
        self.sent_bytes += batch.len() as u64;
        self.in_flight = Some(sent);
        // A request that is given up early races with its repetition at another member.
        let patience_us = *self.random.pick(&[1_000, 200_000, 500_000, TIMEOUT_US]);
        self.wake_at(context.now_us + if has_faults { patience_us } else { TIMEOUT_US }, requests);
    }

    /// Returns whether the connection is still of use.
    fn on_outcome(
        &mut self,
        sent: Sent,
        failure: Option<&Failure>,
        context: &mut Context<'_>,
    ) -> bool {
        let (Selection { name, shard, .. }, count) = (&self.selection, self.batches.len());
        let (shard, done) = (shard.unwrap_or(0), self.acknowledged);
        let what = format!(
            "restore of {name}/{shard} at batch {done} of {count}: {sent:?} got {failure:?}"
        );
        context.trace.log(Level::Faults, context.now_us, || what.clone());
        match (sent, failure) {
            (Sent::Next, None) => self.on_acknowledged(context),
            // The last batch may have changed the authentication, and so may the cluster.
            (_, Some(it)) if it.is_about_login() => self.tries_login = self.has_auth,
            (Sent::Copy(_), None) => {
                let is_written = self.backup.store.revision() < context.seen.revision;
                context.coverage.add_many(Counter::BatchAfterWrites, is_written.into());
            }
            (Sent::Foreign, Some(it)) if it.message == NOT_RESTORING.message => {
                context.coverage.add(Counter::ForeignBatchRefused)
            }
            (_, Some(it)) if is_passing(it) => {}
            _ => drop(self.wrong.get_or_insert(what)),
        }
        failure.is_none()
    }

    fn on_acknowledged(&mut self, context: &mut Context<'_>) {
        (self.acknowledged, self.attempts) = (self.acknowledged + 1, 0);
        if self.is_finished() {
            self.finished_us = context.now_us;
            self.selection.logs_in |= self.has_auth;
            context.coverage.add(Counter::GroupRestored);
            context
                .coverage
                .add_many(Counter::RestoredShard, self.selection.shard.is_some().into());
            context.coverage.add_many(Counter::RestoredWithAuth, self.selection.logs_in.into());
        }
    }

    fn wake_at(&mut self, at_us: u64, requests: &mut Vec<WorldRequest>) {
        self.next_us = at_us;
        requests.push(WorldRequest::Wake(at_us));
    }
}

/// Whether a later attempt may succeed, perhaps at another member.
fn is_passing(failure: &Failure) -> bool {
    !failure.is_definite()
        || failure.message == KEYSPACE_NOT_FOUND.message
        || failure.is(TOO_MANY_REQUESTS)
        || failure.is(LEARNER)
}

impl Client for Restorer {
    fn on_wake(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        if context.now_us < self.next_us {
            return requests.push(WorldRequest::Wake(self.next_us));
        }
        if context.phase == Phase::Faults && self.abandons_at == Some(self.acknowledged) {
            context.coverage.add(Counter::RestoreAbandoned);
            context.keyspaces.on_abandoned(self.keyspace);
            return self.connection.hang_up(requests);
        }
        if Phase::Quiet <= context.phase {
            return self.connection.hang_up(requests);
        }
        if self.connection.is_open() && self.awaited == 0 && self.in_flight.is_none() {
            return self.send(context, requests);
        }
        self.connection.hang_up(requests);
        self.connection.connect(context.random_member(&mut self.random), context.now_us, requests);
        self.wake_at(context.now_us + TIMEOUT_US, requests);
    }

    fn on_connected(&mut self, number: u64, _: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.connection.on_connected(number, requests);
        let logs_in = std::mem::take(&mut self.tries_login) || self.selection.logs_in;
        let selection = Selection { logs_in, ..self.selection.clone() };
        (self.awaited, self.in_flight) = (selection.request(self.connection.protocol()), None);
        self.connection.flush(requests);
    }

    fn on_bytes(
        &mut self,
        bytes: &[u8],
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let (mut outcomes, mut is_over) = (Vec::new(), false);
        let is_valid = self.connection.feed(bytes, &mut |message| match message {
            Message::Response { .. } => outcomes.push(None),
            Message::Error { request_id: 0, .. } | Message::GoAway { .. } => is_over = true,
            Message::Error { code, message, .. } => {
                outcomes.push(Some(Failure::new(code, message)))
            }
            Message::Reconnect { .. } => {}
            other => panic!("unexpected {other:?}"),
        });
        let has_faults = context.phase == Phase::Faults;
        for failure in &outcomes {
            is_over |= match self.in_flight.take() {
                Some(_) if has_faults && self.random.chance(LOST_PERMILLE) => true,
                Some(sent) => !self.on_outcome(sent, failure.as_ref(), context),
                None => {
                    self.awaited -= 1;
                    failure.is_some()
                }
            };
        }
        if !is_valid || is_over {
            self.on_broken(context, requests);
        } else if !outcomes.is_empty() && self.awaited == 0 {
            let pause_us = match (self.is_finished(), has_faults) {
                (true, _) => self.random.between(0, STRAY_PAUSE_US_MAX),
                (false, true) => self.random.between(0, self.pause_us_max),
                (false, false) => 0,
            };
            self.wake_at(context.now_us + pause_us, requests);
        }
    }

    fn on_broken(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.connection.hang_up(requests);
        let at_us = soon_us(context.now_us, &mut self.random);
        self.wake_at(at_us, requests);
    }
}
