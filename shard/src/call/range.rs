//! A read of a key, a range or one level, as a call carries it.

use api::Level;

/// A range request that owns its keys.
#[derive(Clone, Debug, Default)]
pub struct OwnedRange {
    /// The key, the range end, and the delimiter of a listing.
    pub(super) keys: Vec<u8>,
    key_size_bytes: u32,
    /// Of a listing.
    prefix_size_bytes: u32,
    options: RangeOptions,
}

/// The fields of [`api::RangeRequest`] other than its keys, and how the response is sent.
#[derive(Clone, Copy, Debug, Default)]
struct RangeOptions {
    limit: i64,
    revision: i64,
    sort_order: api::SortOrder,
    sort_target: api::SortTarget,
    serializable: bool,
    keys_only: bool,
    count_only: bool,
    is_streamed: bool,
    /// 0 unless it is a listing.
    delimiter_size_bytes: u8,
    min_mod_revision: i64,
    max_mod_revision: i64,
    min_create_revision: i64,
    max_create_revision: i64,
}

impl OwnedRange {
    /// Copies the keys of a request.
    pub fn new(request: &api::RangeRequest<'_>) -> OwnedRange {
        let mut keys = Vec::with_capacity(request.key.len() + request.range_end.len());
        keys.extend_from_slice(request.key);
        keys.extend_from_slice(request.range_end);
        let options = RangeOptions {
            limit: request.limit,
            revision: request.revision,
            sort_order: request.sort_order,
            sort_target: request.sort_target,
            serializable: request.serializable,
            keys_only: request.keys_only,
            count_only: request.count_only,
            is_streamed: false,
            delimiter_size_bytes: 0,
            min_mod_revision: request.min_mod_revision,
            max_mod_revision: request.max_mod_revision,
            min_create_revision: request.min_create_revision,
            max_create_revision: request.max_create_revision,
        };
        OwnedRange { keys, key_size_bytes: request.key.len() as u32, prefix_size_bytes: 0, options }
    }

    /// Like [`OwnedRange::new`], for a caller that accepts `Outcome::RangeChunk`.
    pub(crate) fn streamed(request: &api::RangeRequest<'_>) -> OwnedRange {
        let mut range = OwnedRange::new(request);
        range.options.is_streamed = true;
        range
    }

    /// Like [`OwnedRange::new`], for a listing.
    pub(crate) fn of_level(request: &api::RangeRequest<'_>, level: Level<'_>) -> OwnedRange {
        let mut range = OwnedRange::new(request);
        range.keys.extend_from_slice(level.delimiter);
        range.prefix_size_bytes = level.prefix_size_bytes as u32;
        range.options.delimiter_size_bytes =
            level.delimiter.len().try_into().expect("it is bounded");
        range
    }

    /// The level, if it is a listing.
    pub(crate) fn level(&self) -> Option<Level<'_>> {
        let (prefix_size_bytes, delimiter) = (self.prefix_size_bytes as usize, self.parts().2);
        (!delimiter.is_empty()).then_some(Level { prefix_size_bytes, delimiter })
    }

    #[inline]
    fn parts(&self) -> (&[u8], &[u8], &[u8]) {
        let (key, rest) = self.keys.split_at(self.key_size_bytes as usize);
        let (range_end, delimiter) =
            rest.split_at(rest.len() - usize::from(self.options.delimiter_size_bytes));
        (key, range_end, delimiter)
    }

    pub(crate) fn is_streamed(&self) -> bool {
        self.options.is_streamed
    }

    /// Borrows the request.
    pub fn request(&self) -> api::RangeRequest<'_> {
        let (key, range_end, _) = self.parts();
        api::RangeRequest {
            key,
            range_end,
            limit: self.options.limit,
            revision: self.options.revision,
            sort_order: self.options.sort_order,
            sort_target: self.options.sort_target,
            serializable: self.options.serializable,
            keys_only: self.options.keys_only,
            count_only: self.options.count_only,
            min_mod_revision: self.options.min_mod_revision,
            max_mod_revision: self.options.max_mod_revision,
            min_create_revision: self.options.min_create_revision,
            max_create_revision: self.options.max_create_revision,
        }
    }

    pub(super) fn make_serializable(&mut self) {
        self.options.serializable = true;
    }

    /// Whether a local, possibly stale read is acceptable.
    pub fn is_serializable(&self) -> bool {
        self.options.serializable
    }
}
