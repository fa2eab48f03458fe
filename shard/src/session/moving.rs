//! Moves a client's connection to the core that `placement` chooses for its group. That is the group of
//! its first call, unless it asks for one itself. The default keyspace's connections were placed when
//! they were accepted.
//!
//! Invariants:
//! - A connection moves only while no replica has a call of it. The calls that it has made in this
//!   step move with it, and so does its input that is not processed yet.
//! - A session in transit counts in no core's gauges, so the driver may drop it.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::keyspace::GroupKey;

use super::Context;
use super::by_connection::ByConnection;
use super::connection::Session;
use super::deferred::Deferred;
use crate::call::{Call, Origin};
use crate::effect::{Effect, Effects, MovedSession};
use crate::ids::{ConnectionId, CoreId};
use crate::metrics::Scalar;

/// What a session counts for on its core.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Footprint {
    /// Its share of the gauge of watch streams.
    pub watch_streams: u64,
}

/// What a [`MovedSession`] holds.
struct InTransit {
    session: Session,
    footprint: Footprint,
    /// The client's address, for log lines.
    remote: Option<Arc<str>>,
    calls: Vec<(Origin, Call)>,
    unread: Vec<Vec<u8>>,
}

/// Settles those of the `unsettled` sessions that have queued a call, and sends away the sessions that
/// belong on another core. Adds those to `departed`.
#[inline(never)]
pub(super) fn depart(
    sessions: &mut ByConnection<Session>,
    unsettled: &[ConnectionId],
    deferred: &mut Deferred,
    departed: &mut Vec<ConnectionId>,
    context: &mut Context,
    fx: &mut Effects,
) {
    let mut groups: BTreeMap<_, _> = context.moves.drain(..).collect();
    for (origin, _) in context.calls.iter().take_while(|_| !unsettled.is_empty()) {
        if let Some(session) = sessions.get_mut(&origin.connection)
            && !std::mem::replace(&mut session.is_settled, true)
        {
            groups.entry(origin.connection).or_insert(origin.group);
        }
    }
    let from = context.core();
    let mut leaving = BTreeMap::new();
    for (connection, group) in groups {
        let Some(session) = sessions.get_mut(&connection) else { continue };
        (session.is_settled, session.registration) = (true, None);
        let may_leave = group != GroupKey::OWN && !session.is_closing && !context.is_stopping;
        let footprint = may_leave.then(|| session.codec.footprint()).flatten();
        let to = footprint.map_or(from, |_| destination(group, context));
        session.registration =
            Some(context.memory.shared.census.register(group, to, &context.config));
        let Some(footprint) = footprint.filter(|_| to != from) else { continue };
        let session = sessions.remove(&connection).expect("the session was found above");
        context.metrics.subtract(Scalar::WatchStreams, footprint.watch_streams);
        context.metrics.subtract(Scalar::Connections, 1);
        let (remote, calls, unread) =
            (context.log.on_closed(connection), Vec::new(), deferred.remove(connection));
        let moved = InTransit { session, footprint, remote, calls, unread };
        leaving.insert(connection, (to, Box::new(moved)));
    }
    if leaving.is_empty() {
        return;
    }
    for (origin, call) in std::mem::take(&mut context.calls) {
        match leaving.get_mut(&origin.connection) {
            Some((_, moved)) => moved.calls.push((origin, call)),
            None => context.calls.push((origin, call)),
        }
    }
    for (connection, (to, state)) in leaving {
        departed.push(connection);
        let session = Box::new(MovedSession { from, state });
        fx.push(Effect::MoveSession { connection, to, session });
    }
}

/// A sharded keyspace uses several cores through its shards, so its connections are not spread.
fn destination(
    group: GroupKey,
    Context { directory, memory, config, now_us, .. }: &Context,
) -> CoreId {
    match directory.route_to(group) {
        Some(route) if !route.is_sharded() => memory.shared.census.core_for(group, config, *now_us),
        _ => config.core_of(group),
    }
}

impl MovedSession {
    /// Queues the session's calls on its new core, and returns it with its unprocessed input. If the
    /// core lacks the capacity, the session closes and its calls have no effect.
    pub(super) fn arrive(
        self,
        connection: ConnectionId,
        is_core_full: bool,
        context: &mut Context,
    ) -> (Session, Vec<Vec<u8>>) {
        let MovedSession { from, state } = self;
        let InTransit { mut session, footprint, remote, calls, unread } =
            *state.downcast().expect("only `depart` moves sessions");
        let core = context.core();
        context.metrics.add(Scalar::Connections, 1);
        context.metrics.add(Scalar::MovedConnections, u64::from(from != core));
        context.metrics.add(Scalar::WatchStreams, footprint.watch_streams);
        if let Some(remote) = remote {
            context.log.on_described(connection, remote);
        }
        (session.is_touched, session.is_queued, session.pausing_cores) = (false, false, 0);
        (session.has_events, session.visited) = Default::default();
        session.registration.iter_mut().for_each(|it| it.move_to(core));
        session.codec.on_moved(connection);
        session.meter.move_charges(&context.memory);
        if is_core_full {
            session.is_closing = true;
            return (session, Vec::new());
        }
        let readdress = |(origin, call)| (Origin { core, connection, ..origin }, call);
        context.calls.extend(calls.into_iter().map(readdress));
        // This core's catalog may be newer.
        session.review_keyspaces(connection, context);
        if context.is_stopping {
            session.drain();
        }
        (session, unread)
    }
}
