//! Cuts a byte stream into records that state their own size: frames, messages or key-values.
//!
//! Invariants:
//! - Only a record that spans two pieces of input is copied.
//! - The same records come out however the input is split.

use super::error::CallError;

/// The largest record that is reassembled.
pub(super) const RECORD_SIZE_BYTES_MAX: usize = 1 << 30;

/// The most buffer space that is kept between records.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// The start of a record whose end has not arrived.
#[derive(Debug, Default)]
pub(super) struct Records {
    partial: Vec<u8>,
}

impl Records {
    /// Whether the input so far ended between two records.
    pub fn is_empty(&self) -> bool {
        self.partial.is_empty()
    }

    /// Calls `on_record` with each record that `bytes` completes. `size_of` gets the start of a
    /// record and returns the record's whole size, or `None` if that takes more bytes.
    #[inline]
    pub fn feed(
        &mut self,
        mut bytes: &[u8],
        size_of: impl Fn(&[u8]) -> Result<Option<usize>, CallError>,
        mut on_record: impl FnMut(&[u8]) -> Result<(), CallError>,
    ) -> Result<(), CallError> {
        while !self.partial.is_empty() {
            let size = size_of(&self.partial)?;
            if size == Some(self.partial.len()) {
                on_record(&self.partial)?;
                self.partial.clear();
                self.partial.shrink_to(KEPT_BYTES_MAX);
            } else if bytes.is_empty() {
                return Ok(());
            } else if size.is_some_and(|size| RECORD_SIZE_BYTES_MAX < size) {
                return Err(CallError::Malformed("a message exceeds 1 GiB"));
            } else {
                let missing = size.map_or(1, |size| size - self.partial.len());
                let (taken, rest) = bytes.split_at(missing.min(bytes.len()));
                self.partial.extend_from_slice(taken);
                bytes = rest;
            }
        }
        while !bytes.is_empty() {
            let Some((record, rest)) = size_of(bytes)?.and_then(|at| bytes.split_at_checked(at))
            else {
                self.partial.extend_from_slice(bytes);
                break;
            };
            on_record(record)?;
            bytes = rest;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_split_gives_the_same_records() {
        let wanted: [&[u8]; 4] = [b"-\x03abc", b"-\x00", b"-\x01d", b"-\x00"];
        let input = wanted.concat();
        for piece_size in 1..=input.len() {
            let (mut records, mut seen) = (Records::default(), Vec::new());
            for piece in input.chunks(piece_size) {
                let size_of = |start: &[u8]| Ok(start.get(1).map(|size| 2 + usize::from(*size)));
                let on_record = |record: &[u8]| {
                    seen.push(record.to_vec());
                    Ok(())
                };
                records.feed(piece, size_of, on_record).unwrap();
            }
            assert_eq!(seen, wanted);
            assert!(records.is_empty());
        }
    }

    #[test]
    fn an_oversized_record_is_refused() {
        let mut records = Records::default();
        let mut feed = || records.feed(b"x", |_| Ok(Some(RECORD_SIZE_BYTES_MAX + 1)), |_| Ok(()));
        assert!(feed().and_then(|()| feed()).is_err());
    }
}
