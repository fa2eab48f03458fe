//! The *stamp* by which a Raft group recognises the copies of one write, so that it applies only the first.
//!
//! Invariant: all copies of a write have the same writer, epoch and sequence number.
//!
//! Source: docs/design/exactly-once.md.

use std::collections::VecDeque;

/// The size of an encoded stamp, which is the same in a request and in a log entry.
pub const STAMP_SIZE_BYTES: usize = 32;

/// A sequence number is less than this above its floor. Part of the log's meaning.
pub const WRITE_WINDOW: usize = 4_096;

/// Identifies a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The random number that a client has chosen for its writes to one group.
    pub writer: u64,
    /// The group's epoch, as the client knew it before it sent the first copy.
    pub epoch: u64,
    /// The write's number among those of its writer.
    pub sequence: u64,
    /// The writer no longer waits for any write with a lower number.
    pub floor: u64,
    /// An earlier copy may have been applied.
    pub is_repeat: bool,
}

impl Stamp {
    /// The stamp's bytes.
    #[inline]
    pub fn encode(&self) -> [u8; STAMP_SIZE_BYTES] {
        let distance = self.sequence - self.floor;
        assert!(distance < WRITE_WINDOW as u64);
        let last = distance | u64::from(self.is_repeat) << 16;
        zerocopy::transmute!([self.writer, self.epoch, self.sequence, last].map(u64::to_le_bytes))
    }

    /// Returns `None` if the floor is out of range or a reserved bit is set.
    #[inline]
    pub fn decode(bytes: &[u8; STAMP_SIZE_BYTES]) -> Option<Stamp> {
        let numbers: [[u8; 8]; 4] = zerocopy::transmute!(*bytes);
        let [writer, epoch, sequence, last] = numbers.map(u64::from_le_bytes);
        let (distance, flags) = (last & 0xffff, last >> 16);
        let floor = sequence.checked_sub(distance)?;
        let stamp = Stamp { writer, epoch, sequence, floor, is_repeat: flags == 1 };
        (distance < WRITE_WINDOW as u64 && flags <= 1).then_some(stamp)
    }
}

/// Gives stamps to a client's writes to one group.
#[derive(Debug, Default)]
pub struct Stamper {
    /// The newest epoch that a member has reported, or 0 if the group takes no stamps.
    pub epoch: u64,
    writer: Option<u64>,
    floor: u64,
    /// Whether each write from the floor on has ended.
    has_ended: VecDeque<bool>,
}

impl Stamper {
    /// Stamps a new write, unless the group takes no stamps. `random` draws the ID of a new writer.
    #[inline]
    pub fn begin(&mut self, random: impl FnOnce() -> u64) -> Option<Stamp> {
        if self.epoch == 0 {
            return None;
        }
        if self.has_ended.len() == WRITE_WINDOW {
            // A slow write keeps its stamp, and does not hold up the others.
            self.restart(self.epoch);
        }
        let (writer, floor) = (*self.writer.get_or_insert_with(random), self.floor);
        let sequence = floor + self.has_ended.len() as u64;
        self.has_ended.push_back(false);
        Some(Stamp { writer, epoch: self.epoch, sequence, floor, is_repeat: false })
    }

    /// The write has its result, or its caller has given it up.
    #[inline]
    pub fn end(&mut self, stamp: &Stamp) {
        if self.writer == Some(stamp.writer) {
            self.has_ended[(stamp.sequence - self.floor) as usize] = true;
            while self.has_ended.front() == Some(&true) {
                self.has_ended.pop_front();
                self.floor += 1;
            }
        }
    }

    /// The group has refused a stamp as forgotten, and has named its present epoch.
    pub fn on_forgotten(&mut self, stamp: &Stamp, epoch: u64) {
        if self.writer == Some(stamp.writer) {
            self.restart(epoch);
        }
    }

    /// Continues as a new writer.
    pub fn restart(&mut self, epoch: u64) {
        *self = Stamper { epoch, ..Stamper::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_round_trips_and_an_invalid_one_is_refused() {
        let stamp = Stamp { writer: 1, epoch: 2, sequence: 5_000, floor: 905, is_repeat: true };
        assert_eq!(Stamp::decode(&stamp.encode()), Some(stamp));
        for (offset, byte) in [(17, 0), (25, 0x10), (26, 2), (31, 1)] {
            let mut bytes = stamp.encode();
            bytes[offset] = byte;
            assert_eq!(Stamp::decode(&bytes), None, "{offset}");
        }
    }

    #[test]
    fn the_floor_is_the_oldest_open_write_and_a_full_window_begins_another_writer() {
        let mut stamper = Stamper::default();
        assert_eq!(stamper.begin(|| 7), None);
        stamper.epoch = 9;
        let [first, slow, third] = [(); 3].map(|()| stamper.begin(|| 7).unwrap());
        stamper.end(&third);
        stamper.end(&first);
        for sequence in 3..=WRITE_WINDOW as u64 {
            let stamp = stamper.begin(|| 8).unwrap();
            assert_eq!((stamp.writer, stamp.sequence, stamp.floor), (7, sequence, 1));
            stamper.end(&stamp);
        }
        let next = stamper.begin(|| 8).unwrap();
        stamper.end(&slow);
        assert_eq!((next.writer, stamper.begin(|| 9).unwrap().floor), (8, next.sequence));
    }
}
