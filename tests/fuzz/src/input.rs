//! The format of the targets' inputs.
//!
//! An input is a sequence of control bytes and fields. A field is a little-endian `u16` length
//! followed by that many bytes. Reading never fails: a short input yields zeros and short fields.

/// The unread part of a fuzzer's input.
pub struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    /// Returns whether the whole input has been read.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads one control byte.
    pub fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    /// Reads one length-prefixed field.
    pub fn field(&mut self) -> &'a [u8] {
        let size = usize::from(u16::from_le_bytes([self.byte(), self.byte()]));
        let (field, rest) = self.0.split_at(size.min(self.0.len()));
        self.0 = rest;
        field
    }
}

/// Encodes `bytes` as a field that [`Input::field`] reads.
pub fn field(bytes: &[u8]) -> Vec<u8> {
    let size = u16::try_from(bytes.len()).expect("a field is shorter than 64 KiB");
    [&size.to_le_bytes(), bytes].concat()
}

/// Splits `bytes` into chunks of varying size, as a socket would. Pattern 0 yields one chunk.
pub fn chunks(mut bytes: &[u8], pattern: u8) -> impl Iterator<Item = &[u8]> {
    let mut step = 0;
    std::iter::from_fn(move || {
        step += 7;
        let size = if pattern == 0 { bytes.len() } else { 1 + step % usize::from(pattern) };
        bytes.split_off(..size.min(bytes.len())).filter(|chunk| !chunk.is_empty())
    })
}

/// Corrupts `file`. Each three bytes of `edits` are a little-endian offset and an XOR mask.
pub fn corrupt(file: &mut [u8], edits: &[u8]) {
    for &[low, high, mask] in edits.as_chunks().0 {
        if let Some(byte) = file.get_mut(usize::from(u16::from_le_bytes([low, high]))) {
            *byte ^= mask;
        }
    }
}

/// Fills in both checksums of a frame of the binary or the peer protocol.
///
/// Both have a 32-byte header that starts with its own checksum and then the body's.
pub fn seal_frame(frame: &mut [u8]) {
    use xxhash_rust::xxh3::xxh3_64;
    let body = xxh3_64(&frame[32..]);
    frame[8..16].copy_from_slice(&body.to_le_bytes());
    let header = xxh3_64(&frame[8..32]);
    frame[..8].copy_from_slice(&header.to_le_bytes());
}
