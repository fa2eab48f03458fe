//! Defines `Watermark`, a summary of how far a member's durable state has advanced: its start
//! count, its Raft term and a committed log index. It is used to detect a member that was started
//! from an older copy of its data directory.
//!
//! A member sends its watermark to its peers. Each peer stores the last one that it received, and
//! sends it back in the next connection handshake. If the member's data directory is behind the
//! watermark that comes back, the directory is an older copy.

/// A point that a member's data directory has durably reached. All zeros means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watermark {
    /// Incremented each time the member starts.
    pub incarnation: u64,
    /// A random ID that distinguishes two starts with the same incarnation; 0 if unknown.
    pub start_id: u64,
    /// The member's Raft term.
    pub term: u64,
    /// A committed index that the member's log holds.
    pub index: u64,
}

impl Watermark {
    /// The size of its encoding.
    pub const SIZE_BYTES: usize = 32;

    /// Encodes the four fields as little-endian integers.
    pub fn to_bytes(self) -> [u8; Watermark::SIZE_BYTES] {
        let words = [self.incarnation, self.start_id, self.term, self.index];
        zerocopy::transmute!(words.map(u64::to_le_bytes))
    }

    /// Reads what [`Watermark::to_bytes`] wrote.
    pub fn from_bytes(bytes: &[u8; Watermark::SIZE_BYTES]) -> Watermark {
        let words: [[u8; 8]; 4] = zerocopy::transmute!(*bytes);
        let [incarnation, start_id, term, index] = words.map(u64::from_le_bytes);
        Watermark { incarnation, start_id, term, index }
    }
}
