//! Releases what closed connections have held here and in the replicas, a bounded amount in each step.
//!
//! Invariant: a closed session gets no more messages, and keeps its charges until it is released.

use std::collections::VecDeque;

use super::SessionLayer;
use super::connection::{Codec, Session};
use crate::effect::Effects;
use crate::ids::ConnectionId;
use crate::metrics::Scalar;

/// A step releases this many connections and streams.
const STEP_RELEASES_MAX: usize = 256;

/// The sessions whose connections have closed, oldest first.
#[derive(Default)]
pub(super) struct Closed {
    sessions: VecDeque<(ConnectionId, Box<Session>)>,
    /// Of this step.
    releases: usize,
}

impl Closed {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    #[inline]
    pub fn end_step(&mut self) {
        self.releases = 0;
    }
}

impl SessionLayer {
    pub fn on_closed(&mut self, connection: ConnectionId) {
        let Some(session) = self.sessions.remove(&connection) else { return };
        self.closed.sessions.push_back((connection, Box::new(session)));
        self.release_some();
    }

    /// Continues with the sessions of earlier steps, and requests a step for the rest.
    #[inline(never)]
    pub(super) fn release_closed(&mut self, fx: &mut Effects) {
        self.release_some();
        if !self.closed.is_empty() {
            fx.step_again();
        }
    }

    fn release_some(&mut self) {
        while let left @ 1.. = STEP_RELEASES_MAX.saturating_sub(self.closed.releases)
            && let Some((connection, mut session)) = self.closed.sessions.pop_front()
        {
            let (Session { codec, meter, .. }, context) = (&mut *session, &mut self.context);
            let count = match codec {
                Codec::Binary(binary) => binary.close_watches(left, connection, context),
                Codec::Grpc(grpc) => grpc.close_streams(left, connection, meter, context),
                Codec::Http(_) | Codec::Unknown(_) | Codec::Refused(_) => 0,
            };
            if 0 < count {
                self.closed.releases += count;
                self.closed.sessions.push_front((connection, session));
            } else {
                self.closed.releases += self.release(connection, *session);
            }
        }
    }

    /// Frees a session at once. Returns the number of its gRPC streams, and one for itself.
    pub(super) fn release(&mut self, connection: ConnectionId, mut session: Session) -> usize {
        let (context, mut count) = (&mut self.context, 1);
        context.metrics.subtract(Scalar::Connections, 1);
        match &mut session.codec {
            Codec::Unknown(_) | Codec::Refused(_) => {}
            Codec::Grpc(grpc) => {
                count += grpc.stream_count();
                grpc.on_closed(connection, &mut session.meter, context);
            }
            Codec::Http(http) => http.on_closed(context),
            Codec::Binary(binary) => binary.on_closed(connection, context),
        }
        context.log.on_closed(connection);
        count
    }
}
