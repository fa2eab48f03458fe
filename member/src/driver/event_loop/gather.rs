//! Collects the events that an event loop passes to its state machine in one turn (one pass of the
//! loop). They come from the loop's sockets, its WAL writer, its worker threads and the member's
//! other event loops.
//!
//! Invariants:
//! - A turn reads a bounded number of bytes from clients and advances a bounded number of TLS
//!   handshakes.
//! - Client traffic never keeps a peer connection from being read.

use std::io;

use rustix::event::epoll::EventFlags;
use serde_json::json;
use shard::input::{ConnectionId, Input};
use shard::io_policy::IoHint;
use shard::metrics::Histogram;

use super::{Core, KEY_WAKER, KEY_WAL};
use crate::base::error::Fault;
use crate::driver::Program;
use crate::driver::net::address_check::Verdict;
use crate::driver::net::connection::{Arrival, MovedClient};
use crate::driver::net::{dialer, listener};

impl<P: Program> Core<P> {
    /// Collects all pending inputs for the next step. Returns the current time.
    pub(super) fn gather(&mut self, is_ready: bool) -> Result<u64, Fault> {
        self.forward();
        if is_ready && self.events.iter().any(|event| event.data.u64() == KEY_WAL) {
            self.wal.on_event();
        }
        self.wal.completed(&mut self.inputs)?;
        if let Some(took) = self.wal.take_write_duration() {
            self.program.observe(Histogram::WalWrite, took);
        }
        if self.waker.take_work() || self.workers.has_backlog() {
            self.gather_from_threads()?;
        }
        self.reads.collect(&mut self.inputs).map_err(Fault::EventLoop)?;
        self.inputs.extend(self.workers.take_reserve_change());
        self.connections.take_inputs(&mut self.inputs);
        if is_ready {
            self.gather_ready();
        }
        let now_us = self.context.clock.now_us();
        self.connections.shrink_receive_pool(now_us);
        self.major_faults.report(now_us, &mut self.inputs);
        for (check, claim) in self.connections.take_address_checks() {
            if let Some(verdict) = self.address_checks.begin(check, claim, now_us) {
                self.on_address_checked(verdict, now_us);
            }
        }
        for failure in self.connections.take_tls_failures() {
            self.rejections.log_tls_failure(&failure, now_us, &self.context.logger);
        }
        for connected in self.dialer.poll(&self.epoll, now_us, &mut self.inputs) {
            self.connections.adopt_dialed(&self.epoll, connected);
        }
        self.connections.on_deadline(&self.epoll, now_us, &mut self.inputs);
        let slots = self.context.mesh.client_slots();
        let displaced = self.connections.give_way_to_peers(&self.epoll, slots, &mut self.inputs);
        if 0 < displaced && slots.is_first_displacement() {
            let message = "closing clients' connections, because other members need their file \
                           descriptors; raise the open-file limit (ulimit -n)";
            self.context.logger.warn(message, &[]);
        }
        if let Some(acceptor) = &mut self.context.acceptor {
            acceptor.on_deadline(&self.epoll, now_us).map_err(Fault::EventLoop)?;
        }
        Ok(now_us)
    }

    /// Collects the inputs from worker threads and other cores.
    #[inline(never)]
    fn gather_from_threads(&mut self) -> Result<(), Fault> {
        let core = self.context.core;
        if self.context.mesh.is_shutdown_requested() && !self.is_shutdown_reported {
            self.is_shutdown_reported = true;
            self.connections.on_shutdown();
            self.inputs.push(Input::ShutdownRequested);
        }
        self.workers.collect_reports(&mut *self.wal, &mut self.inputs)?;
        let now_us = self.context.clock.now_us();
        self.collect_store_events(now_us)?;
        for verdict in self.address_checks.finished(now_us) {
            self.on_address_checked(verdict, now_us);
        }
        self.program.gather(&mut self.inputs);
        self.context.mesh.receive(core, &mut self.inputs);
        while let Some(arrival) = self.context.mesh.take_arrival(core) {
            self.admit(arrival);
        }
        while let Some(moved) = self.context.mesh.take_moved(core) {
            if let Err(error) = self.connections.adopt_moved(&self.epoll, moved) {
                self.log_dropped_connection(&error);
            }
        }
        while let Some(moved) = self.context.mesh.take_moved_client(core) {
            self.adopt_client(*moved);
        }
        Ok(())
    }

    pub(super) fn adopt_client(&mut self, moved: MovedClient) {
        if let Err(error) = self.connections.adopt_client(&self.epoll, moved) {
            self.log_dropped_connection(&error);
        }
    }

    fn gather_ready(&mut self) {
        // Backpressure: stop reading sockets while a queue to another core is full. The core with
        // the peer connections keeps reading, because it forwards responses, whose number is
        // bounded by the requests that other cores sent it.
        let may_read = self.unforwarded.is_empty() || self.context.core == listener::PEERS_CORE;
        let mut budget = if may_read { RECEIVE_PER_STEP_BYTES_MAX } else { 0 };
        let events = std::mem::take(&mut self.events);
        for event in self.fair_polling.begin_turn(&events) {
            match event.data.u64() {
                KEY_WAKER => self.waker.drain(),
                // `gather` has already passed this event to the WAL writer.
                KEY_WAL => {}
                key if listener::KEY_FIRST <= key => self.accept(key),
                key if dialer::KEY_FIRST <= key => self.connect(key),
                id => {
                    // epoll is level-triggered, so input that is not read now is reported again.
                    let id = ConnectionId(id);
                    // Peers are read even when clients have used up the budget, because commits and
                    // leadership depend on them.
                    let has_capacity = 0 < budget || may_read && !self.connections.is_client(id);
                    let flags = if has_capacity {
                        self.allowed_events(id, event.flags)
                    } else {
                        self.fair_polling.skip(id);
                        event.flags & EventFlags::OUT
                    };
                    let inputs = &mut self.inputs;
                    let size = self.connections.on_ready(&self.epoll, id, flags, inputs);
                    let has_closed = matches!(inputs.last(), Some(Input::Closed { connection }) if *connection == id);
                    budget =
                        budget.saturating_sub(size + usize::from(has_closed) * CLOSE_COST_BYTES);
                }
            }
        }
        self.events = events;
    }

    /// Masks the events that this turn will not handle: client input while the program applies
    /// backpressure, and handshakes beyond the limit per turn.
    fn allowed_events(&mut self, id: ConnectionId, flags: EventFlags) -> EventFlags {
        if self.effects.hint == IoHint::Backpressure && self.connections.is_client(id) {
            return flags & EventFlags::OUT;
        }
        let is_in_turn =
            !self.connections.is_handshaking(id) || self.fair_polling.admit_handshake(id);
        if is_in_turn { flags } else { EventFlags::empty() }
    }

    fn accept(&mut self, key: u64) {
        let now_us = self.context.clock.now_us();
        let Some(acceptor) = &mut self.context.acceptor else { return };
        let (mesh, logger) = (&self.context.mesh, &self.context.logger);
        let is_busy = &|core| self.program.is_core_busy(core, now_us);
        let arrivals =
            acceptor.accept(&self.epoll, key, (self.context.core, mesh), is_busy, now_us, logger);
        for arrival in arrivals {
            self.admit(arrival);
        }
        // Any bytes that have already arrived are read in the next turn.
    }

    fn connect(&mut self, key: u64) {
        let now_us = self.context.clock.now_us();
        if let Some(connected) = self.dialer.on_ready(&self.epoll, key, now_us) {
            self.connections.adopt_dialed(&self.epoll, connected);
        }
    }

    fn admit(&mut self, arrival: Arrival) {
        let is_placed = arrival.is_placed;
        let admitted = self.connections.accept(&self.epoll, arrival);
        if let Err(error) = admitted {
            self.log_dropped_connection(&error);
            if is_placed {
                self.context.mesh.record_departure(self.context.core);
            }
        }
    }

    /// Logs a connection that was closed because it could not be added to this core.
    fn log_dropped_connection(&self, error: &io::Error) {
        let fields = [("error", json!(error.to_string()))];
        let message = "dropped a new connection that could not be set up; if this repeats, check \
                       the error and fs.epoll.max_user_watches";
        self.context.logger.warn(message, &fields);
    }

    #[cold]
    fn on_address_checked(&mut self, (check, outcome): Verdict, now_us: u64) {
        let (id, inputs) = (check.connection, &mut self.inputs);
        self.connections.on_address_checked(&self.epoll, id, outcome.is_ok(), inputs);
        if let Err(reason) = outcome {
            self.rejections.log_mismatch(&check, &reason, now_us, &self.context.logger);
        }
    }
}

/// The most that is read from all connections before one step.
const RECEIVE_PER_STEP_BYTES_MAX: usize = 4 << 20;
/// Closing a socket takes long, so a turn closes at most 128.
const CLOSE_COST_BYTES: usize = RECEIVE_PER_STEP_BYTES_MAX / 128;
