//! The timers of an HTTP/2 connection. They time out a client that does not finish the handshake or
//! stops making progress, and they send keep-alive pings.
//!
//! This module also refills the token bucket that rate-limits the client's frames, and limits the
//! client's pings by grpc-go's keep-alive rules, with etcd's settings.
//!
//! Invariants:
//! - The connection reads no clock. Its current time is the time that the caller last passed in.
//! - Timers are only as precise as the interval between calls to `tick`.
//! - Timers start at the first call to `tick`.

use api::status::Code;

use super::{CONNECTION, Connection, Drain, KEEP_ALIVE_PING, Outcome, Stage};
use crate::http2::application::Application;
use crate::http2::frame::{self, ConnectionError, ErrorCode, kind};
use crate::http2::limits::{
    BUDGET_PER_SECOND, CLIENT_PING_IDLE_INTERVAL_MS_MIN, CLIENT_PING_STRIKES_MAX, DRAIN_MS_MAX,
    HEADER_BLOCK_MS_MAX, MESSAGE_PROGRESS_BYTES_MIN, PREFACE_MS_MAX, STALLED_PROGRESS_MS_MAX,
    STALLED_WRITE_MS_MAX, WINDOW_IDLE_MS_MAX,
};

/// The current time and the times of recent events.
#[derive(Debug, Default)]
pub(super) struct Clock {
    /// The time of the first tick.
    started: Option<u64>,
    now_ms: u64,
    input_ms: u64,
    block_begun_ms: u64,
    drain_ms: u64,
    /// When output was last taken, or started to wait.
    output_ms: u64,
    output_waits: bool,
    /// When stalled input or output last made progress.
    progress_ms: u64,
    /// Bytes of partial messages received since `progress_ms`.
    progress_bytes: usize,
    /// The time up to which the frame budget has been refilled.
    refilled_ms: u64,
    /// When the server sent the keep-alive ping that is still outstanding.
    ping_sent_ms: Option<u64>,
    client_ping_ms: Option<u64>,
    client_ping_strikes: u32,
    /// When the client last sent a ping while it was receiving responses.
    responding_ms: Option<u64>,
    /// Ticks may have been left out since the last one.
    is_resting: bool,
}

impl Clock {
    /// The time of the last tick.
    pub(super) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The time elapsed since `then_ms`.
    pub(super) fn since(&self, then_ms: u64) -> u64 {
        self.now_ms.saturating_sub(then_ms)
    }

    pub(super) fn on_input(&mut self) {
        self.input_ms = self.now_ms;
        self.ping_sent_ms = None;
    }

    pub(super) fn on_block_begun(&mut self) {
        self.block_begun_ms = self.now_ms;
    }

    pub(super) fn on_drain(&mut self) {
        self.drain_ms = self.now_ms;
    }

    pub(super) fn on_flushed(&mut self, is_empty: bool) {
        self.output_ms = self.now_ms;
        self.output_waits = !is_empty;
    }

    pub(super) fn on_progress(&mut self) {
        self.progress_ms = self.now_ms;
        self.progress_bytes = 0;
    }

    /// Records bytes of a partial message. A trickle of a few bytes does not count as progress.
    pub(super) fn on_message_bytes(&mut self, size_bytes: usize) {
        self.progress_bytes += size_bytes;
        if MESSAGE_PROGRESS_BYTES_MIN <= self.progress_bytes {
            self.on_progress();
        }
    }
}

impl Connection {
    /// Advances the time, which is monotonic with any origin, and runs the timers that are due.
    /// Call this at least once per second, except after [`Connection::try_rest`].
    pub fn tick(&mut self, now_ms: u64, app: &mut impl Application) {
        if self.is_closed() {
            return;
        }
        assert!(self.clock.now_ms <= now_ms || self.clock.started.is_none());
        if self.clock.started.is_none() {
            self.clock = Clock {
                started: Some(now_ms),
                input_ms: now_ms,
                block_begun_ms: now_ms,
                drain_ms: now_ms,
                output_ms: now_ms,
                progress_ms: now_ms,
                refilled_ms: now_ms,
                ..Clock::default()
            };
        }
        self.clock.now_ms = now_ms;
        if std::mem::take(&mut self.clock.is_resting) {
            // The rest does not count as a stall, and earns no budget beyond the full one.
            (self.clock.output_ms, self.clock.progress_ms) = (now_ms, now_ms);
            self.clock.refilled_ms = self.clock.refilled_ms.max(self.clock.input_ms);
        }
        self.refill_budget();
        self.narrow_window(app);
        if let Err(error) = self.check_deadlines() {
            self.fail(error, app);
        }
        self.check_transport(app);
        if !self.is_closed() {
            self.check_progress(app);
            self.keep_alive();
            self.finish_input(app);
        }
    }

    /// Returns whether the ticks before `until_ms` may be left out, for as long as the connection has
    /// neither input nor output. Call this right after a tick.
    pub fn try_rest(&mut self, until_ms: u64) -> bool {
        let interval_ms = self.transmit.limits.keep_alive_interval_ms;
        self.clock.is_resting = self.stage == Stage::Running
            && self.drain == Drain::NotStarted
            && self.block.is_none()
            && self.unsent_bytes() + self.held_bytes() + self.window_reserved_bytes == 0
            && self.credited_bytes == 0
            && self.transmit.awaiting_grant.is_empty()
            && !self.transmit.is_full()
            && self.transmit.budget.is_full()
            && self.clock.ping_sent_ms.is_none()
            && (interval_ms == 0 || until_ms <= self.clock.input_ms.saturating_add(interval_ms));
        self.clock.is_resting
    }

    /// Sets the time for the next input without running any timers.
    pub fn set_time(&mut self, now_ms: u64) {
        if self.clock.started.is_some() {
            assert!(self.clock.now_ms <= now_ms);
            self.clock.now_ms = now_ms;
        }
    }

    /// Records that the transport accepted some output, which shows that the client is reading.
    pub fn on_transmitted(&mut self) {
        self.clock.output_ms = self.clock.now_ms;
    }

    fn since(&self, then_ms: u64) -> u64 {
        self.clock.since(then_ms)
    }

    /// Refills the frame budget for the time that has passed.
    fn refill_budget(&mut self) {
        let refill = self.since(self.clock.refilled_ms) * BUDGET_PER_SECOND / 1000;
        if 0 < refill {
            self.transmit.budget.refill(refill);
            self.clock.refilled_ms += refill * 1000 / BUDGET_PER_SECOND;
            if 1000 <= self.since(self.clock.input_ms) {
                self.credited_bytes = 0;
            }
        }
    }

    /// Returns an idle connection's enlarged window to the core's input budget.
    fn narrow_window(&mut self, app: &mut impl Application) {
        let is_idle = WINDOW_IDLE_MS_MAX <= self.since(self.clock.input_ms);
        if is_idle && 0 < self.window_reserved_bytes {
            let base_bytes = i64::from(self.transmit.limits.connection_window_bytes_min);
            self.transmit.receive_window.set_base(base_bytes);
            app.release_input(std::mem::take(&mut self.window_reserved_bytes));
        }
    }

    fn check_deadlines(&mut self) -> Outcome {
        let started_ms = self.clock.started.expect("set by the tick");
        let is_new = matches!(self.stage, Stage::Preface | Stage::Settings);
        if is_new && PREFACE_MS_MAX <= self.since(started_ms) {
            return Err(ConnectionError::new(
                ErrorCode::Protocol,
                "timed out waiting for the connection preface",
            ));
        }
        let is_block_late = HEADER_BLOCK_MS_MAX <= self.since(self.clock.block_begun_ms);
        if self.block.is_some() && is_block_late {
            let text = "timed out waiting for the end of a header block";
            return Err(ConnectionError::new(ErrorCode::EnhanceYourCalm, text));
        }
        if self.drain == Drain::Announced && DRAIN_MS_MAX <= self.since(self.clock.drain_ms) {
            self.finish_drain();
        }
        Ok(())
    }

    /// Aborts the connection if the transport accepts no output or a keep-alive ping times out.
    fn check_transport(&mut self, app: &mut impl Application) {
        let has_output = !self.transmit.output.is_empty();
        if has_output && !self.clock.output_waits {
            self.clock.output_waits = true;
            self.clock.output_ms = self.clock.now_ms;
        }
        let is_stalled = has_output && STALLED_WRITE_MS_MAX <= self.since(self.clock.output_ms);
        let timeout_ms = self.transmit.limits.keep_alive_timeout_ms;
        let is_silent = self.clock.ping_sent_ms.is_some_and(|sent| timeout_ms <= self.since(sent));
        if is_stalled || is_silent {
            app.ended(if is_stalled {
                "the client has stopped reading"
            } else {
                "no response to a ping"
            });
            self.stage = Stage::Aborted;
            self.transmit.output.clear();
            self.transmit.freeze_output();
            self.closed(app);
        }
    }

    /// Limits how long memory stays tied up without progress: by responses that the client does not
    /// read, by messages that it does not complete, or by messages that wait for the core's input
    /// budget.
    fn check_progress(&mut self, app: &mut impl Application) {
        let awaits_grant = !self.transmit.awaiting_grant.is_empty();
        let is_stuck = awaits_grant || self.transmit.is_full() || 0 < self.held_bytes();
        if std::mem::take(&mut self.transmit.progressed) || !is_stuck {
            self.clock.on_progress();
        }
        let is_input_held = awaits_grant || 0 < self.held_bytes();
        let timeout_ms = if is_input_held { STALLED_PROGRESS_MS_MAX } else { STALLED_WRITE_MS_MAX };
        let is_late = timeout_ms <= self.since(self.clock.progress_ms);
        if is_input_held && !self.transmit.is_full() {
            self.end_stalled_messages(is_late && !awaits_grant, app);
        }
        if !is_late || !awaits_grant && !self.transmit.is_full() {
            return;
        }
        let Some(&id) = self.transmit.awaiting_grant.front() else {
            let text = "no progress";
            return self.fail(ConnectionError::new(ErrorCode::EnhanceYourCalm, text), app);
        };
        // The core is short of memory, which is not the client's fault, so only this call fails.
        let slot = self.transmit.streams.find(id).expect("a removed stream is in no queue");
        self.clock.on_progress();
        let text = "not enough memory to receive the rest of the message";
        self.fail_call(slot, Code::ResourceExhausted, text, app);
    }

    /// Resets the streams whose messages stay incomplete: those with a grant that have stopped growing,
    /// and all of them if the connection `is_late`. The other streams may have other clients.
    fn end_stalled_messages(&mut self, is_late: bool, app: &mut impl Application) {
        let started_ms = self.clock.started.expect("set by the tick");
        let stalled = self.transmit.streams.iter().filter(|stream| {
            let idle_ms = self.since(stream.grown_ms.max(started_ms));
            let is_stopped = 0 < stream.reserved_bytes && STALLED_PROGRESS_MS_MAX <= idle_ms;
            !stream.message.is_empty() && !stream.held_back && (is_late || is_stopped)
        });
        let ids: Vec<_> = stalled.map(|stream| stream.id).collect();
        if !ids.is_empty() {
            app.reset("the client has not finished a request in 30 s");
            self.reset_streams(ids, app);
        }
    }

    fn keep_alive(&mut self) {
        let interval_ms = self.transmit.limits.keep_alive_interval_ms;
        let is_idle = 0 < interval_ms && interval_ms <= self.since(self.clock.input_ms);
        if is_idle && self.clock.ping_sent_ms.is_none() && self.stage == Stage::Running {
            self.clock.ping_sent_ms = Some(self.clock.now_ms);
            let out = &mut self.transmit.output;
            frame::write(kind::PING, 0, CONNECTION, &KEEP_ALIVE_PING, out);
        }
    }

    /// Enforces etcd's minimum interval between client pings. Pings are exempt while the client
    /// receives responses: grpc-go pings to measure the bandwidth-delay product as it reads, and
    /// may still be reading long after the server sent the data.
    pub(super) fn check_ping_interval(&mut self) -> Outcome {
        if self.transmit.limits.client_ping_interval_ms_min == 0 {
            return Ok(());
        }
        let last_ms = self.clock.client_ping_ms.replace(self.clock.now_ms);
        if std::mem::take(&mut self.transmit.sent_since_ping) {
            self.clock.responding_ms = Some(self.clock.now_ms);
        }
        let exempt_ms = self.transmit.limits.client_ping_interval_ms_min;
        if self
            .clock
            .responding_ms
            .is_some_and(|responding_ms| self.since(responding_ms) < exempt_ms)
        {
            self.clock.client_ping_strikes = 0;
            return Ok(());
        }
        let interval_ms_min = if self.stream_count() == 0 {
            CLIENT_PING_IDLE_INTERVAL_MS_MIN
        } else {
            self.transmit.limits.client_ping_interval_ms_min
        };
        if last_ms.is_some_and(|last_ms| self.since(last_ms) < interval_ms_min) {
            self.clock.client_ping_strikes += 1;
        }
        if CLIENT_PING_STRIKES_MAX < self.clock.client_ping_strikes {
            return Err(ConnectionError::new(ErrorCode::EnhanceYourCalm, "too_many_pings"));
        }
        Ok(())
    }
}
