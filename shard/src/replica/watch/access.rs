//! Ends the watches whose callers have lost their access, by the rule of `auth/grants.rs`.
//!
//! Invariant: the review follows the change of the rules at once, so no later event is delivered.

use std::sync::Arc;

use api::{Access, Reject, status};
use serde_json::json;

use super::{NO_WATCH, Watches, parts};
use crate::call::{Origin, WatchNotice, WatchNoticeKind};
use crate::effect::Effects;
use crate::replica::auth::access::Identity;
use crate::replica::context::Context;

/// The number of revoked watches, with the caller and the reason of the first.
#[derive(Debug)]
pub(super) struct Revocations {
    count: usize,
    user: Option<Arc<str>>,
    client: Option<Arc<str>>,
    reject: Reject,
}

impl Revocations {
    #[cold]
    pub fn log(&self, fx: &mut Effects) {
        let fields = vec![
            ("watches", json!(self.count)),
            ("user-name", json!(self.user.as_deref())),
            ("client", json!(self.client.as_deref())),
            ("reason", json!(status::from_reject(self.reject).message)),
        ];
        fx.info("ended watches whose users have lost access or must log in again", fields);
    }
}

impl Watches {
    /// Call this when the rules have changed, or the store that has them.
    #[cold]
    pub fn review_access(&mut self, cx: &mut Context) {
        let (rules, mut ended) = (cx.rules(), Vec::new());
        for stream in self.streams.iter_mut().filter(|it| it.identity != Identity::Member) {
            let identity = cx.grants.current(rules, &stream.identity);
            let caller = identity.as_ref().map(Identity::caller).map_err(|reject| *reject);
            let may = |access, range| rules.check_range(caller?.as_ref(), access, range);
            let may_wait = match stream.recipe_key.as_deref() {
                Some(key @ [_, ..]) => may(Access::Write, (key, &[])),
                _ => Ok(()),
            };
            for (watch_id, watcher) in &stream.watches {
                let Some(range) = self.registry.range_of(*watcher) else { continue };
                let reject = may_wait.and_then(|()| may(Access::Read, range)).err();
                ended.extend(reject.map(|reject| (stream.origin, *watch_id, reject)));
            }
        }
        for of_stream in ended.chunk_by(|a, b| a.0 == b.0) {
            let (origin, _, reject) = of_stream[0];
            self.announce(cx, origin, of_stream.len(), reject);
            for &(origin, watch_id, reject) in of_stream {
                self.revoke(cx, origin, watch_id, reject);
            }
        }
    }

    /// `count` of a stream's watches are about to be revoked.
    fn announce(&mut self, cx: &mut Context, origin: Origin, count: usize, reject: Reject) {
        let owner = self.streams.find(origin).expect("the stream was just reviewed");
        let stream = &self.streams[owner];
        let (user, client) = (stream.identity.user().cloned(), stream.client.clone());
        let first = || Box::new(Revocations { count: 0, user, client, reject });
        self.revoked.get_or_insert_with(first).count += count;
        cx.step.run_again();
        if count == stream.watches.len() {
            self.send_positions(cx, owner);
            let (watch_id, kind) = (NO_WATCH, WatchNoticeKind::AllRevoked(reject));
            let (raft_term, revision) = (cx.term(), self.registry.revision());
            parts::send(WatchNotice { origin, watch_id, raft_term, revision, kind }, &mut cx.step);
        }
    }

    fn revoke(&mut self, cx: &mut Context, origin: Origin, watch_id: i64, reject: Reject) {
        let owner = self.streams.find(origin).expect("the stream was just reviewed");
        // An earlier notice may have ended it.
        let Some(watcher) = self.streams[owner].watches.remove(&watch_id) else { return };
        self.registry.remove(watcher);
        self.notify(cx, origin, watch_id, WatchNoticeKind::Revoked(reject));
    }

    /// The identity with which the lock, election or observer of this stream began to wait, if it is one.
    #[inline]
    pub fn recipe_identity(&self, origin: Origin) -> Option<&Identity> {
        let stream = &self.streams[self.streams.find(origin)?];
        stream.recipe_key.is_some().then_some(&stream.identity)
    }
}
