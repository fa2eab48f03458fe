//! Keeps the client ports closed while this process may be a copy of a stopped member: it advertises none of
//! the member's stored peer URLs, and no member has reached it there. Its clients would write to the original's
//! cluster.
//!
//! It may as well be a member that has moved. It therefore does all other work, so that `member update`
//! finds a quorum and a leader.
//!
//! Invariants:
//! - Its name and client URLs enter no group's member list until the doubt has ended.
//! - Ports that have opened stay open, so `member update` may come before a move.
//! - A group's only voter always serves, because no other member could take that command.
//!
//! Source: docs/design/repair.md.

use super::bootstrap;
use crate::effect::{Effect, Effects};
use crate::log_fields::{hex_id, url_list};
use crate::peers::Peers;
use crate::replica::state::context::Context;
use crate::replica::state::members::CopyDoubt;
use crate::replica::write::propose::Proposals;
use crate::start_wait::StartWait;

/// Whether a start must leave the member's name and client URLs to [`review`].
pub(super) fn is_suspected(cx: &Context) -> bool {
    unadvertised_urls(cx).is_some()
}

/// Opens the client ports of a replica that has finished its start, or leaves that to [`review`]. A hosted group
/// has no ports of its own, so it serves at once.
pub(crate) fn open_ports(cx: &mut Context, fx: &mut Effects) {
    if is_suspected(cx) {
        cx.members.copy_doubt = CopyDoubt::New;
    }
    if !is_suspected(cx) || cx.config.hosted.is_some() {
        serve(cx, fx);
    }
}

fn serve(cx: &Context, fx: &mut Effects) {
    if !cx.config.follows_default() {
        cx.memory.shared.member.mark_ports_opened();
    }
    fx.push(Effect::Serve);
}

/// Publishes the member's URLs and opens the ports if the doubt has ended, and otherwise reports it once. A hosted
/// group has no `peers` of its own, and follows the default keyspace.
#[cold]
#[inline(never)]
pub(crate) fn review(
    cx: &mut Context,
    proposals: &mut Proposals,
    peers: Option<&Peers>,
    fx: &mut Effects,
) {
    let is_cleared = peers.map_or(cx.memory.shared.member.has_opened_ports(), Peers::was_dialed);
    let Some(stored) = unadvertised_urls(cx).filter(|_| !is_cleared) else {
        if bootstrap::is_published(cx) {
            cx.members.copy_doubt = CopyDoubt::None;
            cx.step.refresh_gauges();
            if peers.is_some() {
                serve(cx, fx);
            }
        } else if cx.store.is_open() && cx.leader().is_some() && !proposals.is_task_pending() {
            bootstrap::publish(cx, proposals);
            cx.step.run_again();
        }
        return;
    };
    if cx.members.copy_doubt == CopyDoubt::New && !cx.config.follows_default() {
        let message = "this member does not respond at its stored peer URL, so it may be a copy and \
                       serves no client; if it has moved, run `corestone ctl member update` at another \
                       member, and if it is a copy, restart it with --force-new-cluster";
        let fields = vec![
            ("member-id", hex_id(cx.config.member_id)),
            ("stored-peer-urls", url_list(stored)),
            ("advertised-peer-urls", url_list(&cx.config.peer_urls)),
        ];
        fx.warn(message, fields);
        fx.push(Effect::Starting(StartWait::PeerUrl));
    }
    cx.members.copy_doubt = CopyDoubt::Logged;
}

/// This member's stored peer URLs, if it advertises none of them.
fn unadvertised_urls(cx: &Context) -> Option<&[String]> {
    let stored = &cx.members.list().iter().find(|it| it.id == cx.config.member_id)?.peer_urls;
    let is_advertised = stored.iter().any(|url| cx.config.peer_urls.contains(url));
    (!is_advertised && cx.has_other_voter()).then_some(stored)
}
