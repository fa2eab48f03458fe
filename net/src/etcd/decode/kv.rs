//! Decodes the requests of the KV service, except transactions.
//!
//! If an embedded message appears twice, protobuf requires the two to be merged. The `merge_*`
//! functions therefore decode into an existing request instead of returning a new one.

use api::status::Status;
use api::{DeleteRangeRequest, PutRequest, RangeRequest, SortOrder, SortTarget, status};

use crate::etcd::protobuf::reader::{Fields, Malformed, leading_bytes};

/// A client's compaction request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionRequest {
    /// Versions that no read at this revision or later needs are removed.
    pub revision: i64,
    /// Whether to delay the response until the versions have been removed.
    pub physical: bool,
}

/// A range whose sort fields are not validated yet, because a later field may replace them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RangeDraft<'a> {
    pub(super) request: RangeRequest<'a>,
    sort_order: i32,
    sort_target: i32,
}

impl<'a> RangeDraft<'a> {
    /// Returns the request, or `None` if its sort order or sort target is unknown.
    pub(super) fn finish(self) -> Option<RangeRequest<'a>> {
        let sort_order = match self.sort_order {
            0 => SortOrder::None,
            1 => SortOrder::Ascend,
            2 => SortOrder::Descend,
            _ => return None,
        };
        let sort_target = match self.sort_target {
            0 => SortTarget::Key,
            1 => SortTarget::Version,
            2 => SortTarget::Create,
            3 => SortTarget::Mod,
            4 => SortTarget::Value,
            _ => return None,
        };
        Some(RangeRequest { sort_order, sort_target, ..self.request })
    }
}

pub(super) fn merge_range<'a>(
    draft: &mut RangeDraft<'a>,
    message: &'a [u8],
) -> Result<(), Malformed> {
    let mut fields = Fields::new(message);
    let request = &mut draft.request;
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => request.key = value.bytes()?,
            2 => request.range_end = value.bytes()?,
            3 => request.limit = value.int64()?,
            4 => request.revision = value.int64()?,
            5 => draft.sort_order = value.enumeration()?,
            6 => draft.sort_target = value.enumeration()?,
            7 => request.serializable = value.boolean()?,
            8 => request.keys_only = value.boolean()?,
            9 => request.count_only = value.boolean()?,
            10 => request.min_mod_revision = value.int64()?,
            11 => request.max_mod_revision = value.int64()?,
            12 => request.min_create_revision = value.int64()?,
            13 => request.max_create_revision = value.int64()?,
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn merge_put<'a>(
    request: &mut PutRequest<'a>,
    message: &'a [u8],
) -> Result<(), Malformed> {
    let mut fields = Fields::new(message);
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => request.key = value.bytes()?,
            2 => request.value = value.bytes()?,
            3 => request.lease = value.int64()?,
            4 => request.prev_kv = value.boolean()?,
            5 => request.ignore_value = value.boolean()?,
            6 => request.ignore_lease = value.boolean()?,
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn merge_delete_range<'a>(
    request: &mut DeleteRangeRequest<'a>,
    message: &'a [u8],
) -> Result<(), Malformed> {
    let mut fields = Fields::new(message);
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => request.key = value.bytes()?,
            2 => request.range_end = value.bytes()?,
            3 => request.prev_kv = value.boolean()?,
            _ => {}
        }
    }
    Ok(())
}

/// Decodes an `etcdserverpb.RangeRequest`.
///
/// # Errors
/// The message is malformed, or a sort field is unknown. In the second case an empty key is
/// reported instead, because etcd checks the key first.
pub fn decode_range(message: &[u8]) -> Result<RangeRequest<'_>, Status> {
    let mut draft = RangeDraft::default();
    merge_range(&mut draft, message)?;
    draft.finish().ok_or(if draft.request.key.is_empty() {
        status::EMPTY_KEY
    } else {
        status::INVALID_SORT_OPTION
    })
}

/// Decodes an `etcdserverpb.PutRequest`. Fails if it is malformed.
pub fn decode_put(message: &[u8]) -> Result<PutRequest<'_>, Status> {
    if let Some(request) = decode_put_fast_path(message) {
        return Ok(request);
    }
    let mut request = PutRequest::default();
    merge_put(&mut request, message)?;
    Ok(request)
}

/// Decodes the usual put: a key, a value and nothing else. Returns `None` for any other message,
/// valid or not.
fn decode_put_fast_path(message: &[u8]) -> Option<PutRequest<'_>> {
    let (key, rest) = leading_bytes(message, 1)?;
    let (value, rest) = leading_bytes(rest, 2)?;
    rest.is_empty().then(|| PutRequest { key, value, ..PutRequest::default() })
}

/// Decodes an `etcdserverpb.DeleteRangeRequest`. Fails if it is malformed.
pub fn decode_delete_range(message: &[u8]) -> Result<DeleteRangeRequest<'_>, Status> {
    let mut request = DeleteRangeRequest::default();
    merge_delete_range(&mut request, message)?;
    Ok(request)
}

/// Decodes an `etcdserverpb.CompactionRequest`. Fails if it is malformed.
pub fn decode_compaction(message: &[u8]) -> Result<CompactionRequest, Status> {
    let mut request = CompactionRequest::default();
    let mut fields = Fields::new(message);
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => request.revision = value.int64()?,
            2 => request.physical = value.boolean()?,
            _ => {}
        }
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::protobuf::writer;

    #[track_caller]
    fn check(message: &[u8]) {
        let mut request = PutRequest::default();
        let merged = merge_put(&mut request, message).map(|()| request);
        assert!(
            decode_put_fast_path(message).is_none_or(|plain| merged == Ok(plain)),
            "{message:x?}"
        );
    }

    #[test]
    fn put_fast_path_agrees_with_the_general_decoder() {
        for (key_size, value_size) in [(1, 1), (0, 3), (5, 0), (127, 128), (130, 20), (9, 300)] {
            let mut message = Vec::new();
            writer::bytes_element(&mut message, 1, &vec![0x12; key_size]);
            writer::bytes_element(&mut message, 2, &vec![0x0a; value_size]);
            assert!(decode_put_fast_path(&message).is_some());
            (0..=message.len()).for_each(|end| check(&message[..end]));
            for place in 0..message.len() {
                for byte in [0, 1, 2, 3, 0x0a, 0x12, 0x18, 0x7f, 0x80, 0x81, 0xff] {
                    let mut other = message.clone();
                    other[place] = byte;
                    check(&other);
                }
            }
        }
    }
}
