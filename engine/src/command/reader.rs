//! A bounds-checked reader for the fields of a log entry: little-endian integers, and byte strings
//! and lists with a length prefix.

use super::Malformed;

/// The bytes of an entry that have not been read yet.
pub(super) struct Reader<'a> {
    pub(super) rest: &'a [u8],
}

impl<'a> Reader<'a> {
    #[inline]
    fn take(&mut self, size: usize) -> Result<&'a [u8], Malformed> {
        let (head, rest) = self.rest.split_at_checked(size).ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(head)
    }

    #[inline]
    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (head, rest) = self.rest.split_first_chunk::<N>().ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(*head)
    }

    #[inline]
    pub(super) fn u8(&mut self) -> Result<u8, Malformed> {
        self.array::<1>().map(|bytes| bytes[0])
    }

    #[inline]
    pub(super) fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_le_bytes)
    }

    #[inline]
    pub(super) fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_le_bytes)
    }

    #[inline]
    pub(super) fn i64(&mut self) -> Result<i64, Malformed> {
        self.array().map(i64::from_le_bytes)
    }

    #[inline]
    pub(super) fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let size = self.u32()? as usize;
        self.take(size)
    }

    pub(super) fn text(&mut self, field: &'static str) -> Result<&'a str, Malformed> {
        std::str::from_utf8(self.bytes()?).map_err(|_| Malformed::Field(field))
    }

    pub(super) fn texts(&mut self, field: &'static str) -> Result<Vec<&'a str>, Malformed> {
        let count = self.count(4)?;
        (0..count).map(|_| self.text(field)).collect()
    }

    /// Reads the length of a list whose items take at least `item_size_bytes` each. A length that
    /// the remaining bytes cannot hold is rejected before anything is allocated.
    pub(super) fn count(&mut self, item_size_bytes: usize) -> Result<usize, Malformed> {
        let count = self.u32()? as usize;
        if count <= self.rest.len() / item_size_bytes {
            Ok(count)
        } else {
            Err(Malformed::Truncated)
        }
    }

    pub(super) fn flags<const N: usize>(
        &mut self,
        field: &'static str,
    ) -> Result<[bool; N], Malformed> {
        let bits = self.u8()?;
        if bits >> N == 0 {
            Ok(std::array::from_fn(|slot| bits >> slot & 1 == 1))
        } else {
            Err(Malformed::Field(field))
        }
    }
}
