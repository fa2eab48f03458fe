//! Whether writes of the log may be left to go on without the core.
//!
//! Where a disk needs a flush, the kernel makes that of such a write in an ordinary thread on the processor
//! that took the disk's interrupt. Behind a process that keeps this processor busy it waits for a tick of the
//! scheduler, twenty times the write. Nobody tells a member of such a neighbour: it sees its writes come late.
//! Invariants: single late writes change nothing; every pause ends, and a neighbour who stays costs
//! [`LATE_WRITES_MAX`] late writes in [`PAUSE_US_MAX`]. Where other writes come late too it is the disk, and
//! pauses stay short.
//! Source: docs/decisions/2026-12-25-the-write-goes-first.md.

/// How the last unattended writes went.
#[derive(Debug, Default)]
pub(crate) struct UnattendedWrites {
    /// One bit for each of the last eight: it came late.
    late: u8,
    /// The same of the writes that went another way.
    others_late: u8,
    /// The last pause, less a share for each write in time since.
    pause_us: u64,
    paused_until_us: u64,
}

impl UnattendedWrites {
    /// Whether a write that begins now may be one.
    pub fn are_allowed(&self, now_us: u64) -> bool {
        self.paused_until_us <= now_us
    }

    /// One has ended.
    pub fn on_synced(&mut self, took_us: u64, now_us: u64) {
        assert!(self.late.count_ones() < LATE_WRITES_MAX);
        let is_late = LATE_US <= took_us;
        self.late = self.late << 1 | u8::from(is_late);
        if self.late.count_ones() == LATE_WRITES_MAX {
            self.late = 0;
            self.pause_us = (2 * self.pause_us).clamp(PAUSE_US_MIN, PAUSE_US_MAX);
            self.paused_until_us = now_us + self.pause_us;
        } else if !is_late {
            self.pause_us -= self.pause_us / FORGIVEN_SHARE;
        }
    }

    /// A write that went another way has ended.
    pub fn on_other_synced(&mut self, took_us: u64) {
        self.others_late = self.others_late << 1 | u8::from(LATE_US <= took_us);
        if LATE_WRITES_MAX <= self.others_late.count_ones() {
            self.pause_us = 0;
        }
    }
}

/// The shortest tick of a scheduler.
const LATE_US: u64 = 1_000;
/// So many of the last eight begin a pause.
const LATE_WRITES_MAX: u32 = 4;
/// The first pause is short: a disk is late for a moment now and then, behind a checkpoint.
const PAUSE_US_MIN: u64 = 20_000;
const PAUSE_US_MAX: u64 = 10_000_000;
/// A write in time takes this part off the next pause.
const FORGIVEN_SHARE: u64 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes one after the other for a minute; the unattended ones take what `took_us` says of their number
    /// and time. When each of these began.
    fn unattended(took_us: impl Fn(usize, u64) -> u64) -> Vec<u64> {
        let (mut writes, mut now_us, mut begun) = (UnattendedWrites::default(), 0, Vec::new());
        while now_us < 60 * SECOND_US {
            if !writes.are_allowed(now_us) {
                writes.on_other_synced(250);
                now_us += 250;
                continue;
            }
            let took_us = took_us(begun.len(), now_us);
            begun.push(now_us);
            now_us += took_us;
            writes.on_synced(took_us, now_us);
        }
        begun
    }

    fn longest_gap_us(begun: &[u64], from_us: u64) -> u64 {
        let gaps = begun.windows(2).filter(|pair| from_us <= pair[0]);
        gaps.map(|pair| pair[1] - pair[0]).max().expect("there were writes")
    }

    #[test]
    fn single_late_writes_change_nothing() {
        let begun = unattended(|number, _| if number % 3 == 0 { 4_000 } else { 200 });
        assert_eq!(longest_gap_us(&begun, 0), 4_000);
    }

    #[test]
    fn a_neighbour_who_stays_costs_few_writes() {
        assert!(unattended(|_, _| 4_000).len() < 60);
        assert!(unattended(|number, _| if number % 2 == 0 { 4_000 } else { 200 }).len() < 200);
    }

    #[test]
    fn one_who_left_is_forgotten() {
        let is_late = |number, now_us| now_us < 30 * SECOND_US || number % 1_000 < 4;
        let begun = unattended(|number, now_us| if is_late(number, now_us) { 4_000 } else { 200 });
        assert_eq!(longest_gap_us(&begun, 0), 4_000 + PAUSE_US_MAX);
        assert_eq!(longest_gap_us(&begun, 45 * SECOND_US), 4_000 + PAUSE_US_MIN);
    }

    #[test]
    fn a_disk_that_is_late_either_way_makes_no_pause_longer() {
        let mut writes = UnattendedWrites::default();
        for now_us in (0..10).map(|round| round * SECOND_US) {
            (0..LATE_WRITES_MAX).for_each(|_| writes.on_synced(4_000, now_us));
            assert!(!writes.are_allowed(now_us) && writes.are_allowed(now_us + PAUSE_US_MIN));
            (0..LATE_WRITES_MAX).for_each(|_| writes.on_other_synced(4_000));
        }
    }

    const SECOND_US: u64 = 1_000_000;
}
