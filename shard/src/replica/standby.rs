//! A replica's part in being a standby, a read-only copy of another cluster. The server's source
//! thread does the copying, through the calls that this module serves.
//!
//! Invariants:
//! - A standby serves no keys or leases before its first snapshot is complete.
//! - A linearizable read of keys goes to the source thread, which sends it back once this member has
//!   the source's current revision. A read that its caller may not make never takes a place there.

use api::{KeyValue, Reject};
use engine::engine::Engine;
use engine::history_ids::{HistoryIds, Span};
use net::etcd::proto::corestonepb::{HistoryResponse, HistorySpan, StandbyStatusResponse};

use super::access::authorize;
use super::lease::Leases;
use super::state::context::{Context, Stage};
use super::state::counters::PendingCounters;
use super::state::identity::Identity;
use super::state::page_waits::Need;
use crate::call::{
    Call, Claim, Consistency, Message, Origin, Outcome, SOURCE_THREAD, StandbyCall, StandbyHealth,
    StandbyResponse, StandbyState, Unavailable,
};

/// The bytes of keys and values that one call reads, counting this much per key besides.
const LISTED_BYTES_MAX: usize = 256 << 10;
const LISTED_KEY_OVERHEAD_BYTES: usize = 64;

/// How long a report counts that the member is current. The next may wait for a silent source.
const CURRENT_FOR_US: u64 = 4_000_000;

/// Whether a standby must confirm a read with its source.
#[cold]
pub(super) fn needs_source(call: &Call) -> bool {
    matches!(call, Call::Range(_) | Call::ReadTxn { .. })
        && call.properties().read == Some(Consistency::Linearizable)
}

/// Passes a read to the source thread. It is authorized again when it comes back and executes.
#[cold]
#[inline(never)]
pub(super) fn divert_read(cx: &mut Context, origin: Origin, call: Call, identity: Identity) {
    if let Ok(Err(reject)) = authorize(cx, &identity, &call) {
        return cx.respond(origin, Outcome::Refused(reject));
    }
    let size_bytes = size_of::<(Message, Call)>() + call.heap_bytes();
    let Some(charge) = cx.charge_call(&identity, size_bytes, |_| None) else {
        return cx.fail(origin, Unavailable::Busy);
    };
    let claim = match identity {
        Identity::Member => Claim::Member,
        Identity::Anonymous => Claim::Anonymous,
        Identity::User(name, _) => Claim::Certified(name),
    };
    let read = (origin, Call::Claimed(claim, Box::new(call)), charge);
    pass_on(cx, origin, Message::ChargedCall(Box::new(read)));
}

/// `None` unless the cluster is a standby.
pub(super) fn health(
    engine: &Engine,
    counters: &PendingCounters,
    now_us: u64,
) -> Option<StandbyHealth> {
    let standby = engine.standby().filter(|standby| !standby.is_promoted)?;
    Some(if standby.mismatch.is_some() {
        StandbyHealth::Diverged
    } else if standby.is_loading() {
        StandbyHealth::Loading
    } else if counters.standby_current_until_us <= now_us {
        StandbyHealth::Unconfirmed
    } else {
        StandbyHealth::Current
    })
}

fn pass_on(cx: &mut Context, origin: Origin, message: Message) {
    match cx.config.raft.has_source {
        true => cx.step.send(SOURCE_THREAD, message),
        false => cx.fail(origin, Unavailable::NoSource),
    }
}

/// Lets the source thread cancel the request of a client that has left.
pub(super) fn abandon(cx: &mut Context, origin: Origin) {
    if cx.engine.is_standby() && cx.config.raft.has_source {
        pass_on(cx, origin, Message::Call(origin, Call::Abandon));
    }
}

/// Serves a call that has been authorized.
#[cold]
#[inline(never)]
pub(super) fn serve(cx: &mut Context, leases: &Leases, origin: Origin, call: StandbyCall) {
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
            return pass_on(cx, origin, Message::Call(origin, Call::Standby(Box::new(call))));
        }
        _ if cx.stage() != Stage::Serving || !cx.store.is_open() => None,
        StandbyCall::History => Some(history(&cx.engine)),
        StandbyCall::State => Some(state(cx)),
        StandbyCall::ReportLag(lag_us) => {
            cx.counters.standby_lag_us = lag_us;
            Some(state(cx))
        }
        StandbyCall::ReportCurrent(is_current) => {
            let until_us = if is_current { cx.step.now_us() + CURRENT_FOR_US } else { 0 };
            cx.counters.standby_current_until_us = until_us;
            Some(state(cx))
        }
        StandbyCall::RaiseTerm(term) => {
            cx.raft.raise_term(raft::Term(term));
            Some(state(cx))
        }
        StandbyCall::LeasesAmong(ids) => {
            let ttls = leases.clock.ttls_among(&ids);
            (!leases.is_loading()).then(|| StandbyResponse::Leases(ttls.collect()))
        }
        StandbyCall::Leases(after) => {
            let page = leases.clock.after(after).take(crate::call::LeaseQuery::PAGE_SIZE);
            let ttls = page.map(|lease| (lease.id, lease.ttl_s));
            (!leases.is_loading()).then(|| StandbyResponse::Leases(ttls.collect()))
        }
        StandbyCall::Keys(from) => list_keys(cx, from),
    };
    match response {
        Some(response) => cx.respond(origin, Outcome::Standby(Box::new(response))),
        None => cx.fail(origin, Unavailable::TooManyRequests),
    }
}

fn state(cx: &Context) -> StandbyResponse {
    StandbyResponse::State(StandbyState {
        standby: cx.engine.standby(),
        revision: cx.engine.revision(),
        compact_revision: cx.engine.compact_revision(),
        is_leader: cx.is_settled_leader(),
        cluster_id: cx.config.cluster_id,
        term: cx.term(),
        used_bytes: cx.engine.in_use_size_bytes(),
        quota_bytes: cx.config.storage.quota_bytes().unwrap_or(u64::MAX),
    })
}

fn history(engine: &Engine) -> StandbyResponse {
    let HistoryIds { identity, term, ref spans } = *engine.history_ids();
    let spans = spans.iter().map(|&Span { id, after_revision }| HistorySpan { id, after_revision });
    let (revision, spans) = (engine.revision(), spans.collect());
    StandbyResponse::History(HistoryResponse { revision, identity, term, spans })
}

/// Lists keys up to the first page that is not in memory, which is then fetched.
fn list_keys(cx: &mut Context, from: Vec<u8>) -> Option<StandbyResponse> {
    let (mut keys, mut next, mut size_bytes) = (Vec::new(), from.clone(), 0);
    let sink = |key: &[u8], live: Option<KeyValue<'_>>| {
        keys.extend(live.map(|kv| (key.to_vec(), kv.into())));
        next = [key, &[0]].concat();
        size_bytes += key.len() + live.map_or(0, |kv| kv.value.len()) + LISTED_KEY_OVERHEAD_BYTES;
        size_bytes < LISTED_BYTES_MAX
    };
    let listed = cx.engine.store().pager().without_blocking(|| cx.engine.newest_keys(&from, sink));
    let is_done = match listed {
        Ok(is_done) => is_done,
        Err(error) if cx.await_page(&error, Need::Read) => false,
        Err(_) => return None,
    };
    Some(StandbyResponse::Keys { keys, next: (!is_done).then_some(next) })
}
