//! Ends the watches whose callers have lost their access, by the rule of `state/grants.rs`.
//!
//! A *review* visits the watches of all streams, over as many steps as that needs.
//!
//! Invariants:
//! - Until the review has ended, each delivery is checked. So no event follows the loss of access.
//! - After a further change of the rules, the review goes on from where it is, and comes round again.

use std::sync::Arc;

use api::{Access, Reject, status};
use engine::auth::LostAccess;
use engine::watch::effort::{Effort, INDEXING};
use engine::watch::watcher::WatcherId;
use serde_json::json;

use super::endings::DuePositions;
use super::streams::Stream;
use super::{NO_WATCH, Watches, parts};
use crate::call::{Origin, Positions, WatchNotice, WatchNoticeKind};
use crate::effect::Effects;
use crate::replica::state::context::Context;
use crate::replica::state::identity::Identity;

/// The effort of checking one watch.
const CHECK: u32 = 32;

#[derive(Debug)]
pub(super) struct Review {
    /// The other users' streams are passed over.
    lost: LostAccess,
    /// The stream that it has come to, and what is left to do there.
    origin: Option<Origin>,
    stage: Stage,
    /// That stream's watches that have lost their access.
    denied: Vec<(i64, WatcherId, Reject)>,
    is_outdated: bool,
}

/// `after` is the last watch that was visited.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Checking {
        after: Option<i64>,
    },
    /// All watches end, and gRPC then ends the stream, which its client resumes.
    SendingPositions(DuePositions),
    Revoking {
        done: usize,
    },
}

/// The number of revoked watches, with the caller and the reason of the first.
#[derive(Debug)]
struct Revocations {
    count: usize,
    user: Option<Arc<str>>,
    client: Option<Arc<str>>,
    reject: Reject,
}

impl Revocations {
    #[cold]
    fn log(&self, fx: &mut Effects) {
        let fields = vec![
            ("watches", json!(self.count)),
            ("user-name", json!(self.user.as_deref())),
            ("client", json!(self.client.as_deref())),
            ("reason", json!(status::from_reject(self.reject).message)),
        ];
        fx.info("ended watches whose users have lost access or must log in again", fields);
    }
}

/// Whether the current rules let a stream watch a range.
#[cold]
pub(super) fn check(
    cx: &Context,
    stream: &Stream,
    range: (&[u8], &[u8]),
    effort: &mut Effort,
) -> Result<(), Reject> {
    effort.spend(CHECK);
    if stream.identity == Identity::Member {
        return Ok(());
    }
    let identity = cx.grants.current(cx.rules(), &stream.identity)?;
    let may = |access, range| cx.rules().check_range(identity.caller().as_ref(), access, range);
    if let Some(key @ [_, ..]) = stream.recipe_key.as_deref() {
        may(Access::Write, (key, &[]))?;
    }
    may(Access::Read, range)
}

impl Watches {
    /// Call this when the rules may have taken access away, or the store that has them was replaced.
    #[cold]
    pub fn review_access(&mut self, cx: &mut Context, lost: &LostAccess) {
        // A watch outlives its token.
        if let LostAccess::Token(_) = lost {
            return;
        }
        if let Some(review) = &mut self.review {
            review.lost = LostAccess::Anyone;
            review.is_outdated |= review.origin.is_some();
        } else if !self.is_empty() {
            let (lost, stage) = (lost.clone(), Stage::Checking { after: None });
            let review =
                Review { lost, origin: None, stage, denied: Vec::new(), is_outdated: false };
            self.review = Some(Box::new(review));
            cx.step.run_again();
        }
    }

    #[cold]
    pub(super) fn continue_review(
        &mut self,
        cx: &mut Context,
        effort: &mut Effort,
        fx: &mut Effects,
    ) {
        let Some(mut review) = self.review.take() else { return };
        let (mut revoked, mut is_done) = (None, false);
        while !is_done && !effort.is_spent() {
            if let Some(stage) = self.review_watch(cx, &mut review, &mut revoked, effort) {
                review.stage = stage;
                continue;
            }
            review.origin = self.streams.next_after(review.origin).map(|(origin, _)| origin);
            (review.stage, review.denied) = (Stage::Checking { after: None }, Vec::new());
            is_done = review.origin.is_none() && !std::mem::take(&mut review.is_outdated);
            effort.spend(CHECK / 2);
        }
        self.review = (!is_done).then_some(review);
        revoked.inspect(|revoked: &Revocations| revoked.log(fx));
    }

    /// Does one piece of a stream's review. Returns the next, or `None` at its end.
    fn review_watch(
        &mut self,
        cx: &mut Context,
        Review { lost, origin, stage, denied, .. }: &mut Review,
        revoked: &mut Option<Revocations>,
        effort: &mut Effort,
    ) -> Option<Stage> {
        let origin = (*origin)?;
        let owner = self.streams.find(origin)?;
        let stream = &mut self.streams[owner];
        Some(match *stage {
            Stage::Checking { .. }
                if !lost.includes(cx.rules(), stream.user().unwrap_or_default()) =>
            {
                return None;
            }
            Stage::Checking { after } => match stream.next_watch(after) {
                Some((watch_id, watcher)) => {
                    let range = self.registry.range_of(watcher);
                    let reject = range.and_then(|range| check(cx, stream, range, effort).err());
                    denied.extend(reject.map(|reject| (watch_id, watcher, reject)));
                    Stage::Checking { after: Some(watch_id) }
                }
                None => {
                    let (user, client) = (stream.identity.user().cloned(), stream.client.clone());
                    let first = Revocations { count: 0, user, client, reject: denied.first()?.2 };
                    revoked.get_or_insert(first).count += denied.len();
                    match denied.len() == stream.watches.len() {
                        true => Stage::SendingPositions(DuePositions {
                            which: Positions::Needed,
                            after: None,
                        }),
                        false => Stage::Revoking { done: 0 },
                    }
                }
            },
            Stage::SendingPositions(due) => match self.send_position(cx, owner, due, effort) {
                Some(rest) => Stage::SendingPositions(rest),
                None => {
                    let (watch_id, kind) = (NO_WATCH, WatchNoticeKind::AllRevoked(denied[0].2));
                    let (raft_term, revision) = (cx.term(), self.registry.revision());
                    let notice = WatchNotice { origin, watch_id, raft_term, revision, kind };
                    parts::send(notice, &mut cx.step);
                    Stage::Revoking { done: 0 }
                }
            },
            Stage::Revoking { done } => {
                let &(watch_id, watcher, reject) = denied.get(done)?;
                effort.spend(INDEXING);
                // It may have ended meanwhile.
                if self.registry.remove(watcher) {
                    stream.watches.remove(&watch_id);
                    self.notify(cx, origin, watch_id, WatchNoticeKind::Revoked(reject));
                }
                Stage::Revoking { done: done + 1 }
            }
        })
    }

    /// The identity with which the lock, election or observer of this stream began to wait, if it is one.
    #[inline]
    pub fn recipe_identity(&self, origin: Origin) -> Option<&Identity> {
        let stream = &self.streams[self.streams.find(origin)?];
        stream.recipe_key.is_some().then_some(&stream.identity)
    }
}
