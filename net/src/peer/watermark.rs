//! A member's statement of how far its durable state has come.
//!
//! Peers store the last one and repeat it in their hellos. A member whose data directory is behind its
//! own watermark was put back from an older copy.

/// A point that a member's data directory has durably reached. All zeros says nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watermark {
    /// The number of the member's start.
    pub incarnation: u64,
    /// Random for each start: tells apart two starts that got the same number. 0 if unknown.
    pub start_id: u64,
    /// The member's Raft term.
    pub term: u64,
    /// A committed index that its log holds.
    pub index: u64,
}

impl Watermark {
    /// The size of its encoding.
    pub const SIZE_BYTES: usize = 32;

    /// Its four numbers, little-endian.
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
