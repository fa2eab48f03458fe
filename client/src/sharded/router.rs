//! Sends each call of a sharded client to the core that leads its shard, and follows the leaders in
//! a background task.
//!
//! The *seed* is a connection to any member, which moves to another when it fails. It carries the
//! watches and the questions about leaders. It also carries the calls of a shard whose leader is
//! unknown or cannot be reached, which the member then forwards. A route that is out of date
//! therefore costs a hop, and never a wrong result.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::wire::{Answer, ClientRequest, ClusterRequest};
use futures_util::future::join_all;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::routes::Routes;
use crate::attempts::Attempts;
use crate::connection::Body;
use crate::destination::Destination;
use crate::error::{Error, UNAVAILABLE};
use crate::keyspaces::{connect_to_shards, leader_of};
use crate::response::ResponseHeader;
use crate::shared::{Handle, Readiness};

/// Dropping the router ends its background task.
pub(crate) struct Router {
    tracker: Arc<Tracker>,
    task: JoinHandle<()>,
}

/// The state that the calls share with the background task.
struct Tracker {
    seed: Arc<Handle>,
    routes: Mutex<Routes>,
    /// Wakes the background task.
    doubted: Notify,
    /// For each shard, signalled when it gets another leader.
    moved: Vec<Notify>,
}

impl Router {
    pub(super) async fn connect(destination: Destination) -> Result<Arc<Router>, Error> {
        let (seed, map) = connect_to_shards(destination).await?;
        let tracker = Arc::new(Tracker {
            seed: Arc::new(seed),
            moved: map.cores.iter().map(|_| Notify::new()).collect(),
            routes: Mutex::new(Routes::new(map.cores.len(), 0)),
            doubted: Notify::new(),
        });
        let (first_round, ended) = oneshot::channel();
        let task = tokio::spawn(Arc::clone(&tracker).follow_leaders(first_round));
        let router = Arc::new(Router { tracker, task });
        // Calls do not depend on the responses, so a shard that gives none delays them only briefly.
        let _ = timeout(PATIENCE, ended).await;
        Ok(router)
    }

    pub(crate) fn shard_count(&self) -> u16 {
        self.tracker.moved.len() as u16
    }

    pub(crate) fn seed(&self) -> &Arc<Handle> {
        &self.tracker.seed
    }

    /// Like [`Shared::call_with`](crate::shared::Shared::call_with).
    pub(crate) async fn call_with(
        &self,
        shard: u16,
        request: &(impl ClientRequest + Sync),
        attempts: &mut Attempts<'_>,
    ) -> Result<(ResponseHeader, Body), Error> {
        let (tracker, now) = (&*self.tracker, Instant::now());
        let calling = async {
            loop {
                let error = match tracker.attempt(shard, request, now, attempts).await {
                    Ok((header, body)) => {
                        if tracker.routes().on_response(shard, header.raft_term) {
                            tracker.doubt(shard);
                        }
                        return Ok((header, body));
                    }
                    Err(error) => error,
                };
                if error.is_outcome_unknown() {
                    tracker.doubt(shard);
                } else {
                    tracker.routes().on_response(shard, 0);
                }
                if request.is_write() || !matches!(error, Error::Status { code: UNAVAILABLE, .. }) {
                    return Err(error);
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let outcome = timeout_at(now + tracker.seed.options.request_timeout, calling).await;
        outcome.unwrap_or_else(|_elapsed| {
            Err(attempts.timeout().unwrap_or_else(|| tracker.seed.unreachable()))
        })
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Tracker {
    fn routes(&self) -> MutexGuard<'_, Routes> {
        let mut routes = self.routes.lock().unwrap_or_else(PoisonError::into_inner);
        routes.enter(self.seed.epoch());
        routes
    }

    fn doubt(&self, shard: u16) {
        self.routes().doubt(shard);
        self.doubted.notify_one();
    }

    /// Sends a request to the shard's leader if it can, and otherwise through the seed.
    async fn attempt(
        &self,
        shard: u16,
        request: &(impl ClientRequest + Sync),
        now: Instant,
        attempts: &mut Attempts<'_>,
    ) -> Result<(ResponseHeader, Body), Error> {
        loop {
            let moved = pin!(self.moved[usize::from(shard)].notified());
            let Some(lane) = self.ready_lane(shard, now).await else { break };
            // The old leader may be cut off, and never respond. A write waits for it unless it has failed.
            let deposed = async {
                moved.await;
                if request.is_write() {
                    Box::pin(lane.wait_until_failing(shard)).await;
                }
            };
            let outcome = tokio::select! {
                biased;
                outcome = lane.call_without_deadline(Some(shard), request, attempts) => outcome,
                () = deposed => {
                    attempts.on_lost()?;
                    continue;
                }
            };
            match outcome {
                Err(Error::Unreachable { .. }) => break,
                outcome => return outcome,
            }
        }
        self.doubt(shard);
        self.seed.call_without_deadline(Some(shard), request, attempts).await
    }

    /// Returns the connection to the shard's leader. Waits briefly for one that is new.
    async fn ready_lane(&self, shard: u16, now: Instant) -> Option<Arc<Handle>> {
        loop {
            let (lane, readiness) = self.routes().lane(shard, &self.seed, now)?;
            match readiness {
                Readiness::Ready => return Some(lane.connection),
                Readiness::Connecting => {
                    let connected = lane.connection.wait_for_first_connection();
                    timeout_at(lane.opened_at + PATIENCE, connected).await.ok()?.ok()?;
                }
                Readiness::Down | Readiness::OtherCore => return None,
            }
        }
    }

    /// Looks up the leaders that are in doubt, for ever. Signals `first_round` after the first time.
    async fn follow_leaders(self: Arc<Tracker>, first_round: oneshot::Sender<()>) {
        let mut first_round = Some(first_round);
        let mut members_due_at = Instant::now();
        loop {
            let doubted = self.routes().take_doubted(PATIENCE, self.seed.options.request_timeout);
            let needs_members = !doubted.is_empty() && members_due_at <= Instant::now();
            let leaders = join_all(doubted.into_iter().map(|shard| self.look_up_leader(shard)));
            if needs_members {
                tokio::join!(leaders, self.look_up_members());
                members_due_at = Instant::now() + MEMBERS_INTERVAL;
            } else {
                leaders.await;
            }
            drop(first_round.take());
            sleep(RETRY_DELAY).await;
            // Without a doubt, the time limit starts the next check for silent shards.
            let _ = timeout(PATIENCE, self.doubted.notified()).await;
        }
    }

    /// A failure changes nothing: the next call that takes a detour raises the doubt again.
    async fn look_up_leader(&self, shard: u16) {
        if let Ok(response) = leader_of(&self.seed, shard).await
            && self.routes().on_leader(shard, &response)
        {
            self.moved[usize::from(shard)].notify_waiters();
        }
    }

    async fn look_up_members(&self) {
        let request = ClusterRequest::MemberList { is_linearizable: false };
        if let Ok((_, Body::Common(Answer::MemberList(members)))) =
            self.seed.call(Some(0), &request).await
        {
            self.routes().on_members(members);
        }
    }
}

/// How long a call waits for a direct route before it takes the seed, and how long a leader may be
/// silent before it is in doubt.
const PATIENCE: Duration = Duration::from_millis(500);
/// The shortest time between two attempts at a read, and between two lookups of a leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The shortest time between two lookups of the members' URLs.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(5);
