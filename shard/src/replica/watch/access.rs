//! Ends the watches whose callers have lost their access, by the rule of `auth/grants.rs`.
//!
//! Invariant: the review follows the change of the rules at once, so no later event is delivered.

use api::{Access, Reject};

use super::Watches;
use crate::call::{Origin, WatchNoticeKind};
use crate::replica::auth::access::Identity;
use crate::replica::context::Context;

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
        ended
            .into_iter()
            .for_each(|(origin, watch_id, reject)| self.revoke(cx, origin, watch_id, reject));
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
