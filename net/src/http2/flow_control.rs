//! Limits the memory and the work that an HTTP/2 client can demand of the server.
//!
//! - [`ReceiveWindow`] is the flow-control window of a stream or a connection.
//! - [`InputBudget`] is the memory that all connections of a thread share for incomplete requests.
//! - [`FrameBudget`] rate-limits frames that are cheap to send but make work for the server.
//!
//! A message that is larger than the normal window stalls until memory for all of it is reserved
//! from the `InputBudget`. That reservation is called a *grant*, and it enlarges the stream's and
//! the connection's window by the message's size.
//!
//! Invariants:
//! - A WINDOW_UPDATE never lets a client fill more buffer space than the normal window plus the
//!   grants.
//! - A message with a grant can always be completed.
//!
//! Source: RFC 9113, section 5.2.

use super::frame::{ConnectionError, ErrorCode};
use super::limits::{BUDGET_MAX, BUDGET_OVERDRAWN_MAX, BUDGET_PER_MESSAGE, WINDOW_BYTES_MAX};

/// The receive window of a stream or of the connection. All fields are in bytes.
///
/// Right after a WINDOW_UPDATE, `available + held <= base + reserved`: what the client may still
/// send plus what is buffered is at most the normal window plus its grants.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReceiveWindow {
    available: i64,
    base: i64,
    reserved: i64,
    held: i64,
    /// The part of `held` that belongs to messages without a grant.
    held_ungranted: i64,
}

impl ReceiveWindow {
    /// Creates a window that the client believes to be `available_bytes` and whose target size is
    /// `base_bytes`.
    pub fn new(available_bytes: i64, base_bytes: i64) -> ReceiveWindow {
        assert!(available_bytes <= WINDOW_BYTES_MAX);
        ReceiveWindow { available: available_bytes, base: base_bytes, ..ReceiveWindow::default() }
    }

    /// Records `size_bytes` of received data. Returns false if they exceed the window.
    #[inline]
    pub fn consume(&mut self, size_bytes: i64) -> bool {
        self.available -= size_bytes;
        0 <= self.available
    }

    /// Records that received bytes are buffered for a message without a grant.
    pub fn hold(&mut self, size_bytes: usize) {
        self.held += size_bytes as i64;
        self.held_ungranted += size_bytes as i64;
    }

    /// Records that received bytes are buffered for a message with a grant.
    pub fn hold_granted(&mut self, size_bytes: usize) {
        self.held += size_bytes as i64;
        assert!(0 < self.reserved);
    }

    /// Records that bytes buffered without a grant have been freed.
    pub fn unhold(&mut self, size_bytes: usize) {
        self.held -= size_bytes as i64;
        self.held_ungranted -= size_bytes as i64;
        assert!(0 <= self.held_ungranted && self.held_ungranted <= self.held);
    }

    /// Records a grant of `size_bytes` for a message of which `held_bytes` are already buffered.
    pub fn grant(&mut self, size_bytes: usize, held_bytes: usize) {
        self.reserved += size_bytes as i64;
        self.held_ungranted -= held_bytes as i64;
        assert!(0 <= self.held_ungranted);
    }

    /// Records that a message with a grant of `size_bytes` has been freed, along with its
    /// `held_bytes`.
    pub fn revoke(&mut self, size_bytes: usize, held_bytes: usize) {
        self.reserved -= size_bytes as i64;
        self.held -= held_bytes as i64;
        assert!(0 <= self.reserved && self.held_ungranted <= self.held);
    }

    /// Whether messages without a grant fill half the base window, so that grants should be
    /// requested.
    pub fn is_strained(&self) -> bool {
        self.base / 2 <= self.held_ungranted
    }

    /// Whether messages with a grant are stalled because messages without one have used up the
    /// window.
    pub fn is_blocked(&self) -> bool {
        0 < self.reserved && self.available < self.base / 4
    }

    /// Returns the increment for a WINDOW_UPDATE, or 0 if too little is due to be worth a frame.
    /// When the client has little window left, any increment is sent, so that messages with a grant
    /// can progress.
    #[inline]
    pub fn take_credit(&mut self) -> i64 {
        if self.may_owe_credit() { self.take_credit_due() } else { 0 }
    }

    /// False in the common case: there is no grant, and more than half of the base window is left.
    #[inline]
    pub fn may_owe_credit(&self) -> bool {
        self.reserved != 0 || 2 * self.available <= self.base + 1
    }

    fn take_credit_due(&mut self) -> i64 {
        let target = (self.base + self.reserved).min(WINDOW_BYTES_MAX);
        let due = target - self.available - self.held;
        let is_scarce = self.available < self.base / 4;
        if due <= 0 || (due < self.base / 2 && !is_scarce) {
            return 0;
        }
        self.available += due;
        assert!(self.available <= WINDOW_BYTES_MAX);
        due
    }

    /// The number of bytes that the client may still send.
    pub fn available_bytes(&self) -> i64 {
        self.available
    }

    /// The number of received bytes that are buffered.
    pub fn held_bytes(&self) -> i64 {
        self.held
    }

    /// The part of them that belongs to messages without a grant.
    #[inline]
    pub fn ungranted_bytes(&self) -> i64 {
        self.held_ungranted
    }

    /// The window without grants.
    pub fn base_bytes(&self) -> i64 {
        self.base
    }

    /// Changes the base size. A smaller size takes effect as the client uses up its current window.
    pub fn set_base(&mut self, base_bytes: i64) {
        assert!(0 < base_bytes && base_bytes <= WINDOW_BYTES_MAX);
        self.base = base_bytes;
    }
}

/// What a reservation of the core's input budget is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InputPurpose {
    /// The full size of a partly received message. If this is refused, the stream stalls.
    Message,
    /// A larger connection window. If this is refused, only throughput suffers.
    Window,
    /// A stream beyond the connection's free allowance. If this is refused, so is the stream.
    Stream,
}

/// The memory that all connections of a core share for partial messages, enlarged windows, and
/// streams beyond each connection's free allowance.
///
/// Windows and streams may use at most half of it, so that some is always left for messages.
#[derive(Debug)]
pub struct InputBudget {
    size_bytes: usize,
    used_bytes: usize,
}

impl InputBudget {
    /// A budget of `size_bytes`, nothing used.
    pub fn new(size_bytes: usize) -> InputBudget {
        InputBudget { size_bytes, used_bytes: 0 }
    }

    /// Reserves `size_bytes`. Returns false if too little is left for this purpose.
    pub fn reserve(&mut self, size_bytes: usize, purpose: InputPurpose) -> bool {
        let bound = match purpose {
            InputPurpose::Message => self.size_bytes,
            InputPurpose::Window | InputPurpose::Stream => self.size_bytes / 2,
        };
        let used_bytes = self.used_bytes.saturating_add(size_bytes);
        if bound < used_bytes {
            return false;
        }
        self.used_bytes = used_bytes;
        true
    }

    /// Releases a reservation.
    pub fn release(&mut self, size_bytes: usize) {
        assert!(size_bytes <= self.used_bytes);
        self.used_bytes -= size_bytes;
    }

    /// Bytes reserved now.
    pub fn used_bytes(&self) -> usize {
        self.used_bytes
    }
}

/// A token bucket that limits frames which are cheap for the client to send but make work for the
/// server. While it is overdrawn, the connection is not read.
#[derive(Debug)]
pub struct FrameBudget {
    left: i32,
    /// What was spent beyond the budget since it was last full.
    overdrawn: i32,
}

impl FrameBudget {
    /// A full budget.
    pub fn new() -> FrameBudget {
        FrameBudget { left: BUDGET_MAX, overdrawn: 0 }
    }

    /// Charges `cost`. Fails with a connection error if slowing the connection has not stopped the flood.
    pub fn spend(&mut self, cost: i32) -> Result<(), ConnectionError> {
        assert!(0 <= cost);
        self.left -= cost;
        self.overdrawn += (-self.left).clamp(0, cost);
        if BUDGET_OVERDRAWN_MAX < self.overdrawn {
            let text = "too many frames that do no useful work";
            return Err(ConnectionError::new(ErrorCode::EnhanceYourCalm, text));
        }
        Ok(())
    }

    /// Adds `count` to the budget, up to its maximum.
    pub fn refill(&mut self, count: u64) {
        let count = i32::try_from(count).unwrap_or(BUDGET_MAX);
        self.left = self.left.saturating_add(count).min(BUDGET_MAX);
        if self.left == BUDGET_MAX {
            self.overdrawn = 0;
        }
    }

    /// Whether a refill would add nothing.
    pub fn is_full(&self) -> bool {
        self.left == BUDGET_MAX
    }

    /// Whether the connection must wait for a refill.
    pub fn is_spent(&self) -> bool {
        self.left < 0
    }

    /// Refills the budget for `count` messages or statuses that the server has sent.
    pub fn refill_for_sent(&mut self, count: u64) {
        self.refill(count * BUDGET_PER_MESSAGE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credit_is_returned_when_half_the_base_is_due() {
        let mut window = ReceiveWindow::new(1000, 1000);
        assert!(window.consume(499));
        assert_eq!(window.take_credit(), 0);
        assert!(window.consume(1));
        assert_eq!(window.take_credit(), 500);
        assert!(!window.consume(1001));
    }

    #[test]
    fn held_bytes_are_not_credited_until_granted() {
        let mut window = ReceiveWindow::new(1000, 1000);
        assert!(window.consume(1000));
        window.hold(1000);
        assert!(window.is_strained());
        assert_eq!(window.take_credit(), 0);
        window.grant(3000, 1000);
        assert!(!window.is_strained());
        assert_eq!(window.take_credit(), 3000);
        assert!(window.consume(2000));
        window.hold_granted(2000);
        window.revoke(3000, 3000);
        assert_eq!(window.take_credit(), 0, "exactly the base is left");
        assert_eq!(window.available_bytes(), 1000);
    }

    #[test]
    fn windows_that_are_half_full_are_owed_nothing() {
        for base in [0, 1, 2, 3, 10, 11, 12, 13] {
            for available in -2..30 {
                let held = (available + 2) % 4;
                let window = ReceiveWindow { available, base, held, ..ReceiveWindow::default() };
                let (mut one, mut other) = (window, window);
                assert_eq!(one.take_credit(), other.take_credit_due(), "{window:?}");
                assert_eq!(one.available, other.available, "{window:?}");
            }
        }
    }

    #[test]
    fn a_smaller_base_waits_for_the_peer() {
        let mut window = ReceiveWindow::new(4000, 4000);
        window.set_base(1000);
        assert!(window.consume(3000));
        assert_eq!(window.take_credit(), 0);
        assert!(window.consume(500));
        assert_eq!(window.take_credit(), 500);
    }

    #[test]
    fn windows_leave_half_of_the_budget_to_messages() {
        let mut budget = InputBudget::new(100);
        assert!(budget.reserve(50, InputPurpose::Window));
        assert!(!budget.reserve(1, InputPurpose::Window));
        assert!(budget.reserve(50, InputPurpose::Message));
        assert!(!budget.reserve(1, InputPurpose::Message));
        budget.release(100);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn the_frame_budget_ends_below_zero_and_never_exceeds_its_size() {
        let mut budget = FrameBudget::new();
        budget.refill(1 << 40);
        assert_eq!(budget.spend(BUDGET_MAX), Ok(()));
        assert!(!budget.is_spent());
        assert_eq!(budget.spend(BUDGET_OVERDRAWN_MAX), Ok(()));
        assert!(budget.is_spent() && budget.spend(1).is_err());
    }
}
