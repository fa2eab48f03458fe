//! The request that lists one level of keys. Its response is a [`crate::RangeResponse`], in which a
//! *folder* stands for all keys that agree up to the first delimiter after the prefix.
//!
//! Source: docs/design/coordination.md.

use crate::status::{Code, Status};
use crate::{KeyValue, RangeRequest, prefix_end};

/// The longest delimiter.
pub const DELIMITER_SIZE_BYTES_MAX: usize = 16;

const DELIMITER_TOO_LONG: Status =
    Status::fixed(Code::InvalidArgument, "corestone: the delimiter may have at most 16 bytes");

/// A request for the keys and folders directly under a prefix, in ascending order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListRequest<'a> {
    /// Empty for all keys.
    pub prefix: &'a [u8],
    /// What ends a folder's name. Empty stands for a slash.
    pub delimiter: &'a [u8],
    /// Keys before this one are left out. See [`next_start`].
    pub start: &'a [u8],
    /// If not empty, this key and later ones are left out.
    pub end: &'a [u8],
    /// The most keys and folders to return. 0 or less means no limit.
    pub limit: i64,
    /// As [`RangeRequest::revision`].
    pub revision: i64,
    /// As [`RangeRequest::serializable`].
    pub serializable: bool,
    /// Whether to omit the values.
    pub keys_only: bool,
}

/// How a read of a range divides its keys into folders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Level<'a> {
    /// The size of the prefix that all keys of the range have.
    pub prefix_size_bytes: usize,
    /// It is not empty.
    pub delimiter: &'a [u8],
}

impl Level<'_> {
    /// The folder that holds `key`, unless that is directly under the prefix.
    pub fn folder_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let mut windows = key.get(self.prefix_size_bytes..)?.windows(self.delimiter.len());
        let offset = windows.position(|it| it[0] == self.delimiter[0] && it == self.delimiter)?;
        Some(&key[..self.prefix_size_bytes + offset + self.delimiter.len()])
    }
}

impl<'a> ListRequest<'a> {
    /// The range that the request reads, and its level. `end_buffer` will hold the range's end.
    ///
    /// # Errors
    /// The delimiter is too long.
    pub fn as_range<'r>(
        &self,
        end_buffer: &'r mut Vec<u8>,
    ) -> Result<(RangeRequest<'r>, Level<'a>), Status>
    where
        'a: 'r,
    {
        let ListRequest { prefix, start, end, limit, revision, serializable, keys_only, .. } =
            *self;
        let delimiter = match self.delimiter {
            [] => b"/",
            long if DELIMITER_SIZE_BYTES_MAX < long.len() => return Err(DELIMITER_TOO_LONG),
            delimiter => delimiter,
        };
        *end_buffer = prefix_end(prefix);
        let is_narrowed = !matches!(end, [] | [0]) && (*end_buffer == [0] || end < &end_buffer[..]);
        let range = RangeRequest {
            key: start.max(prefix).max(&[0]),
            range_end: if is_narrowed { end } else { end_buffer },
            limit,
            revision,
            serializable,
            keys_only,
            ..RangeRequest::default()
        };
        Ok((range, Level { prefix_size_bytes: prefix.len(), delimiter }))
    }
}

/// Whether an entry of a listing is a folder. A folder has only its name, which ends with the delimiter.
pub fn is_folder(entry: &KeyValue<'_>) -> bool {
    entry.version == 0
}

/// The [`ListRequest::start`] of the page that follows the one with this last entry, if there is more.
pub fn next_start(last: &KeyValue<'_>) -> Vec<u8> {
    if is_folder(last) { prefix_end(last.key) } else { [last.key, &[0]].concat() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_ends_with_the_first_delimiter_after_the_prefix() {
        let level = Level { prefix_size_bytes: 3, delimiter: b"::" };
        assert_eq!(level.folder_of(b"a::b:c::d::e"), Some(&b"a::b:c::"[..]));
        assert_eq!(level.folder_of(b"a::::"), Some(&b"a::::"[..]));
        for key in [&b"a::"[..], b"a:::", b"a::b:c"] {
            assert_eq!(level.folder_of(key), None);
        }
    }

    #[test]
    fn start_and_end_only_narrow_the_prefix() {
        for ([prefix, start, end], expected) in [
            (["b/", "", ""], ["b/", "b0"]),
            (["b/", "a", "c"], ["b/", "b0"]),
            (["b/", "b/1", "b/5"], ["b/1", "b/5"]),
            (["b/", "", "\0"], ["b/", "b0"]),
            (["", "", ""], ["\0", "\0"]),
            (["", "", "c"], ["\0", "c"]),
        ] {
            let [prefix, start, end] = [prefix, start, end].map(str::as_bytes);
            let (list, mut buffer) =
                (ListRequest { prefix, start, end, ..Default::default() }, vec![]);
            let (range, level) = list.as_range(&mut buffer).unwrap();
            assert_eq!([range.key, range.range_end], expected.map(str::as_bytes));
            assert_eq!(level.delimiter, b"/");
        }
    }
}
