//! A replica's part in being a standby, a read-only copy of another cluster. The server's source
//! thread does the copying, through the calls that this module serves.
//!
//! Invariants:
//! - A standby serves no keys or leases before its first snapshot is complete.
//! - A linearizable read of keys goes to the source thread, which sends it back once this member has
//!   the source's current revision.

use api::Reject;
use engine::page::map::PageMap;
use net::etcd::proto::corestonepb::StandbyStatusResponse;

use super::context::{Context, Stage};
use super::lease::Leases;
use super::repair::pages::Need;
use crate::call::{
    Call, Claim, Consistency, Message, Origin, Outcome, SOURCE_THREAD, StandbyCall,
    StandbyResponse, StandbyState, Unavailable,
};

/// The bytes of keys that one call lists, counting this much per key besides.
const LISTED_BYTES_MAX: usize = 256 << 10;
const LISTED_KEY_OVERHEAD_BYTES: usize = 64;

/// Passes a client's read to the source thread if it is linearizable, and returns it otherwise.
#[cold]
#[inline(never)]
pub(super) fn divert_read<M: PageMap>(
    cx: &mut Context<M>,
    origin: Origin,
    (claim, call): (Claim, Call),
) -> Option<(Claim, Call)> {
    let reads_keys = matches!(call, Call::Range(_) | Call::ReadTxn { .. });
    if !(reads_keys && call.properties().read == Some(Consistency::Linearizable)) {
        return Some((claim, call));
    }
    match cx.engine.standby().is_some_and(|standby| standby.has_base) {
        true => pass_on(cx, origin, Call::Claimed(claim, Box::new(call))),
        false => cx.respond(origin, Outcome::Refused(Reject::StandbyLoading)),
    }
    None
}

fn pass_on<M: PageMap>(cx: &mut Context<M>, origin: Origin, call: Call) {
    match cx.config.raft.has_source {
        true => cx.outbox.push((SOURCE_THREAD, Message::Call(origin, call))),
        false => cx.fail(origin, Unavailable::NoSource),
    }
}

/// Lets the source thread cancel the request of a client that has left.
pub(super) fn abandon<M: PageMap>(cx: &mut Context<M>, origin: Origin) {
    if cx.engine.is_standby() && cx.config.raft.has_source {
        pass_on(cx, origin, Call::Abandon);
    }
}

/// Serves a call that has been authorized.
#[cold]
#[inline(never)]
pub(super) fn serve<M: PageMap>(
    cx: &mut Context<M>,
    leases: &Leases,
    origin: Origin,
    call: StandbyCall,
) {
    let response = match call {
        StandbyCall::Status(_) | StandbyCall::Promote(_) if cx.engine.standby().is_none() => {
            return cx.respond(origin, Outcome::Refused(Reject::NotStandby));
        }
        // A promotion is final, and the member may have been restarted without a source since.
        StandbyCall::Status(_) if !cx.engine.is_standby() => {
            let (state, revision) = ("promoted".to_owned(), cx.engine.revision());
            Some(StandbyResponse::Status(StandbyStatusResponse {
                state,
                revision,
                ..Default::default()
            }))
        }
        // Until then this member has no users, so nothing has checked the caller.
        StandbyCall::Promote(_) if cx.engine.standby().is_some_and(|it| !it.has_base) => {
            return cx.respond(origin, Outcome::Refused(Reject::StandbyLoading));
        }
        StandbyCall::Status(_) | StandbyCall::Promote(_) => {
            return pass_on(cx, origin, Call::Standby(Box::new(call)));
        }
        _ if cx.stage != Stage::Serving || !cx.store.is_open() => None,
        StandbyCall::State => Some(state(cx)),
        StandbyCall::ReportLag(lag_us) => {
            cx.counters.standby_lag_us = lag_us;
            Some(state(cx))
        }
        StandbyCall::Leases => {
            (!leases.is_loading()).then(|| StandbyResponse::Leases(leases.clock.ttls()))
        }
        StandbyCall::Keys(from) => list_keys(cx, from),
    };
    match response {
        Some(response) => cx.respond(origin, Outcome::Standby(Box::new(response))),
        None => cx.fail(origin, Unavailable::TooManyRequests),
    }
}

fn state<M: PageMap>(cx: &Context<M>) -> StandbyResponse {
    StandbyResponse::State(StandbyState {
        standby: cx.engine.standby(),
        revision: cx.engine.revision(),
        compact_revision: cx.engine.compact_revision(),
        is_leader: cx.is_settled_leader(),
    })
}

/// Lists keys up to the first page that is not in memory, which is then fetched.
fn list_keys<M: PageMap>(cx: &mut Context<M>, from: Vec<u8>) -> Option<StandbyResponse> {
    let (mut keys, mut next, mut size_bytes) = (Vec::new(), from.clone(), 0);
    let mut sink = |key: &[u8], mod_revision: Option<i64>| {
        keys.extend(mod_revision.map(|revision| (key.to_vec(), revision)));
        next = [key, &[0]].concat();
        size_bytes += key.len() + LISTED_KEY_OVERHEAD_BYTES;
        size_bytes < LISTED_BYTES_MAX
    };
    let listed =
        cx.engine.store().pager().without_blocking(|| cx.engine.newest_keys(&from, &mut sink));
    let is_done = match listed {
        Ok(is_done) => is_done,
        Err(error) if cx.await_page(&error, Need::Read) => false,
        Err(_) => return None,
    };
    Some(StandbyResponse::Keys { keys, next: (!is_done).then_some(next) })
}
