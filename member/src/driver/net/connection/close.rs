//! Closes connections gracefully: sends the remaining data, shuts down the sending side, and gives
//! the remote end one second to read before the socket is dropped.
//!
//! While the remote end keeps sending, the wait is extended a second at a time, up to
//! `LINGER_ROUNDS_MAX` seconds in total.
//!
//! Invariant: while the member runs, a client's socket is not dropped with much output in it. The kernel
//! would keep that for minutes, and the shard could no longer count it.

use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::event::epoll;
use shard::input::{ConnectionId, Input, ListenerKind};

use super::{Connection, Connections, State, slot_of};

impl Connections {
    /// Starts a graceful close. Unsent data gets one second, or longer while the remote end keeps
    /// sending.
    pub fn close(&mut self, epoll: &OwnedFd, id: ConnectionId, now_us: u64) {
        let Some(connection) = self.find(id) else { return };
        if connection.state != State::Open {
            return;
        }
        connection.state = State::Closing;
        connection.is_paused = false;
        let close_notify = connection.tls.as_mut().and_then(|tls| tls.close_notify());
        connection.unsent.extend(close_notify);
        connection.update_interest(epoll, id);
        let is_from_peer = connection.listener == Some(ListenerKind::Peer);
        self.deadlines.push_back((now_us + CLOSE_WAIT_US_MAX, id));
        self.mark_dirty(id);
        if is_from_peer {
            self.limit_closing_peers(epoll, id);
        }
    }

    /// Closes a connection at once, and frees its output.
    pub fn abort(&mut self, epoll: &OwnedFd, id: ConnectionId) {
        let mut pending = std::mem::take(&mut self.pending);
        self.discard(epoll, id, &mut pending);
        self.pending = pending;
    }

    /// Stops waiting for clients to read what the kernel holds for their ended connections.
    pub fn on_shutdown(&mut self) {
        self.is_stopping = true;
    }

    /// Connections to the peer listener take no client slot, so the number that may linger is
    /// limited here.
    #[cold]
    #[inline(never)]
    fn limit_closing_peers(&mut self, epoll: &OwnedFd, id: ConnectionId) {
        self.closing_peers.push_back(id);
        if CLOSING_PEERS_MAX < self.closing_peers.len()
            && let Some(oldest) = self.closing_peers.pop_front()
        {
            self.abort(epoll, oldest);
        }
    }

    /// The earliest deadline of a closing connection or of a measurement.
    pub fn deadline_us(&self) -> Option<u64> {
        let closing_us = self.deadlines.front().map(|(at_us, _)| *at_us);
        closing_us.into_iter().chain(self.measurement_us()).min()
    }

    /// Makes the measurements that are due, and ends the closing connections whose deadline has passed.
    ///
    /// A remote end that is still sending is probably still reading, and gets more time. Closing
    /// its socket would make the kernel discard the data in flight and send a reset.
    pub fn on_deadline(&mut self, epoll: &OwnedFd, now_us: u64, inputs: &mut Vec<Input>) {
        self.now_us = now_us;
        for _ in 0..DEADLINES_PER_TURN_MAX {
            if self.measurement_us().is_none_or(|at_us| now_us < at_us) {
                break;
            }
            self.measure_next(epoll, inputs);
        }
        for _ in 0..DEADLINES_PER_TURN_MAX {
            let Some(&(_, id)) = self.deadlines.front().filter(|(at_us, _)| *at_us <= now_us)
            else {
                break;
            };
            self.deadlines.pop_front();
            if self.find(id).is_some_and(Connection::extend_linger) {
                self.deadlines.push_back((now_us + CLOSE_WAIT_US_MAX, id));
            } else {
                self.end(epoll, id, inputs);
            }
        }
    }

    /// Stops all reading and sending. The connection is closed once the kernel has sent its output.
    pub(super) fn end(&mut self, epoll: &OwnedFd, id: ConnectionId, inputs: &mut Vec<Input>) {
        let (is_stopping, until_us) = (self.is_stopping, self.now_us + DRAIN_US_MAX);
        let Some(connection) = self.find(id) else { return };
        if is_stopping || !connection.holds_output() {
            self.remove(epoll, id, inputs);
        } else if !matches!(connection.state, State::Draining { .. }) {
            connection.state = State::Draining { until_us };
            connection.unsent.clear();
            // An error means that the connection is already gone, which the measurement will show.
            let _ = connection.socket.shutdown(Shutdown::Write);
            let _ = epoll::delete(epoll, &connection.socket);
            self.measure_soon(id);
        }
    }

    /// Closes a draining connection if the client has read its output, or has taken too long.
    pub(super) fn review_draining(
        &mut self,
        epoll: &OwnedFd,
        id: ConnectionId,
        output_bytes: usize,
        inputs: &mut Vec<Input>,
    ) {
        let Some(State::Draining { until_us }) = self.find(id).map(|it| it.state) else { return };
        if output_bytes == 0 || self.is_stopping {
            self.remove(epoll, id, inputs);
        } else if until_us <= self.now_us {
            self.discard(epoll, id, inputs);
        }
    }

    /// Closes a connection at once, with a reset if the kernel holds output for it.
    pub(super) fn discard(&mut self, epoll: &OwnedFd, id: ConnectionId, inputs: &mut Vec<Input>) {
        let Some(connection) = self.find(id) else { return };
        if connection.holds_output() {
            // An error means that the connection is already gone.
            let _ = connection.socket.set_linger(Some(Duration::ZERO));
        }
        self.remove(epoll, id, inputs);
    }

    fn remove(&mut self, epoll: &OwnedFd, id: ConnectionId, inputs: &mut Vec<Input>) {
        let connection = self.vacate(slot_of(id));
        // Closing the socket removes it from epoll only if no duplicate of the descriptor exists.
        let _ = epoll::delete(epoll, &connection.socket);
        self.closed_placed_count += u64::from(connection.is_placed);
        inputs.push(Input::Closed { connection: id });
    }

    /// Returns how many connections counted by `shard::placement` have closed since the last call.
    pub fn take_closed_placed_count(&mut self) -> u64 {
        std::mem::take(&mut self.closed_placed_count)
    }
}

impl Connection {
    /// Returns whether a closing connection gets another second.
    fn extend_linger(&mut self) -> bool {
        self.linger_rounds += 1;
        std::mem::take(&mut self.has_new_input) && self.linger_rounds < LINGER_ROUNDS_MAX
    }
}

/// The time between two deadlines of a closing connection.
pub(super) const CLOSE_WAIT_US_MAX: u64 = 1_000_000;
/// The time for a client to read what the kernel holds of an ended connection.
pub(super) const DRAIN_US_MAX: u64 = 20_000_000;
/// The most measurements, and the most deadlines of closing connections, in one turn. Each takes a system call.
pub(super) const DEADLINES_PER_TURN_MAX: usize = 128;
/// The most connections of the peer listener that may be closing at once.
const CLOSING_PEERS_MAX: usize = 32;
/// The most deadlines that a closing connection can reach before it is dropped.
const LINGER_ROUNDS_MAX: u32 = 20;
