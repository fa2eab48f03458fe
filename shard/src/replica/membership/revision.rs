//! Raises the revision of a store that may have lost history, before any client is served.
//!
//! A restore or a forced start only marks the store, because the members of one restore must have equal stores. The
//! first leader then chooses the revision (`api::revision`), in a log entry.
//!
//! Invariants:
//! - A marked store is not served. The mark is in its checkpoints and snapshots, so a restart cannot skip the raise.
//! - A standby is never marked, since its revisions are its source's. Nor is an unfinished import, whose last batch
//!   brings the revision.
//!
//! Source: docs/reference/recovery.md.

use api::Command;
use api::revision::{Raise, Raised};
use serde_json::json;

use crate::effect::Effects;
use crate::replica::state::context::Context;
use crate::replica::write::propose::Proposals;

/// The next entry with which a forced start marks the store, unless it needs none.
pub(super) fn next_of_force(cx: &Context) -> Option<Command<'static>> {
    let (engine, mark) = (&cx.engine, Command::RequireRaise(Raise::USUAL));
    if engine.is_standby() || engine.is_importing() || engine.required_raise().is_some() {
        None
    } else if engine.cluster_version() < mark.first_version() {
        // No other member is left to ask.
        Some(Command::ClusterUpgrade(mark.first_version()))
    } else {
        Some(mark)
    }
}

/// Returns whether the start may go on. If not, the leader proposes the raise.
pub(super) fn prepare_to_serve(
    cx: &mut Context,
    proposals: &mut Proposals,
    fx: &mut Effects,
) -> bool {
    let Some(raise) = cx.engine.required_raise() else { return true };
    if cx.is_leader() && cx.has_applied_own_term() {
        let (from, unix_us) = (cx.engine.revision(), cx.config.clock_origin_us + cx.step.now_us());
        let Raised { revision, is_clock_unusable } = raise.choose(from, unix_us);
        proposals.propose_task(cx, &Command::RaiseRevision { revision });
        let fields = vec![("from", json!(from)), ("to", json!(revision))];
        if is_clock_unusable {
            fx.warn(Raise::CLOCK_WARNING, fields);
        } else {
            fx.info(
                "raising the revision, because writes may have been lost; watchers must list again",
                fields,
            );
        }
    }
    false
}
