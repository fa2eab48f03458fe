//! Takes results from gRPC response messages. The frequent and the large ones are scanned in place.
//!
//! Source: the field numbers in net/proto.

use std::time::Instant;

use net::etcd::proto::etcdserverpb::{DeleteRangeResponse, MemberListResponse, StatusResponse};
use net::etcd::protobuf::reader::{Fields, Malformed, Value};
use net::grpc::framing::{PREFIX_SIZE_BYTES, decode_prefix};
use prost::Message;

use crate::client::error::{CallError, printable};
use crate::client::model::{
    Deleted, Event, Got, Item, KeyValue, Member, Page, Reply, Status, Taken, Wanted,
};
use crate::client::records::Records;

const INVALID: CallError = CallError::Malformed("invalid protobuf");

impl From<Malformed> for CallError {
    fn from(_: Malformed) -> CallError {
        INVALID
    }
}

impl From<prost::DecodeError> for CallError {
    fn from(_: prost::DecodeError) -> CallError {
        INVALID
    }
}

/// The size of the gRPC message that begins with `start`, including its prefix.
pub(super) fn message_size(start: &[u8]) -> Result<Option<usize>, CallError> {
    match decode_prefix(start) {
        Some(prefix) if prefix.flag != 0 => Err(CallError::Malformed("a compressed message")),
        prefix => Ok(prefix.map(|prefix| PREFIX_SIZE_BYTES + prefix.size_bytes)),
    }
}

/// The first field with this number.
fn find(message: &[u8], number: u32) -> Result<Option<Value<'_>>, Malformed> {
    let mut fields = Fields::new(message);
    while let Some((field, value)) = fields.next_field()? {
        if field == number {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

pub(super) fn number(message: &[u8], field: u32) -> Result<i64, Malformed> {
    find(message, field)?.map_or(Ok(0), Value::int64)
}

pub(super) fn bytes(message: &[u8], field: u32) -> Result<&[u8], Malformed> {
    find(message, field)?.map_or(Ok(&[]), Value::bytes)
}

/// The revision in a response's header.
pub(super) fn revision(response: &[u8]) -> Result<i64, Malformed> {
    number(bytes(response, 1)?, 3)
}

fn key_value(message: &[u8]) -> Result<KeyValue<'_>, Malformed> {
    let (mut fields, mut kv) = (Fields::new(message), KeyValue::default());
    while let Some((field, value)) = fields.next_field()? {
        match field {
            1 => kv.key = value.bytes()?,
            3 => kv.mod_revision = value.int64()?,
            5 => kv.value = value.bytes()?,
            _ => {}
        }
    }
    Ok(kv)
}

/// Takes the wanted result from a whole response.
pub(super) fn reply(wanted: Wanted, response: &[u8]) -> Result<Reply, CallError> {
    Ok(match wanted {
        Wanted::Revision => Reply::Number(revision(response)?),
        Wanted::Got => {
            let KeyValue { value, mod_revision, .. } = key_value(bytes(response, 2)?)?;
            let value_bytes = value.len() as u64;
            Reply::Got(Got { revision: revision(response)?, mod_revision, value_bytes })
        }
        Wanted::Swapped | Wanted::DeletedIf => {
            let range = bytes(bytes(response, 3)?, 1)?;
            let seen = key_value(bytes(range, 2)?)?.mod_revision;
            Reply::guarded(wanted, number(response, 2)? != 0, revision(response)?, seen)
        }
        Wanted::Deleted => {
            Reply::Deleted(Deleted { revision: revision(response)?, deleted: number(response, 2)? })
        }
        Wanted::Taken => {
            let kvs = DeleteRangeResponse::decode(response)?.prev_kvs;
            let items = kvs.iter().map(|kv| Item::new(&kv.key, &kv.value, kv.mod_revision));
            Reply::Taken(Box::new(Taken { revision: revision(response)?, items: items.collect() }))
        }
        Wanted::LeaseId => Reply::Number(number(response, 2)?),
        Wanted::LeaseTtl => Reply::Number(number(response, 3)?),
        Wanted::Name => Reply::Bytes(bytes(response, 2)?.to_vec()),
        Wanted::Status => Reply::Status(Box::new(status(StatusResponse::decode(response)?))),
        Wanted::Members => Reply::Members(members(MemberListResponse::decode(response)?)),
        Wanted::Message => Reply::Bytes(response.to_vec()),
        Wanted::Page | Wanted::SnapshotSize => unreachable!("these are scanned as they arrive"),
    })
}

fn status(response: StatusResponse) -> Status {
    let header = response.header.unwrap_or_default();
    Status {
        cluster_id: header.cluster_id,
        member_id: header.member_id,
        leader: response.leader,
        revision: header.revision,
        raft_term: response.raft_term,
        version: printable(&response.version),
        db_size_bytes: response.db_size,
    }
}

fn members(response: MemberListResponse) -> Vec<Member> {
    let texts = |urls: &[String]| urls.iter().map(|url| printable(url)).collect();
    let members = response.members.iter().map(|member| Member {
        id: member.id,
        name: printable(&member.name),
        client_urls: texts(&member.client_urls),
        peer_urls: texts(&member.peer_urls),
        is_learner: member.is_learner,
    });
    members.collect()
}

/// Scans a `RangeResponse` field by field as it arrives.
#[derive(Default)]
pub(super) struct PageScanner {
    prefix: Vec<u8>,
    fields: Records,
    received_bytes: usize,
    page: Page,
}

impl PageScanner {
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), CallError> {
        self.received_bytes += bytes.len();
        let (prefix, bytes) =
            bytes.split_at(bytes.len().min(PREFIX_SIZE_BYTES - self.prefix.len()));
        self.prefix.extend_from_slice(prefix);
        self.fields.feed(bytes, field_size, |field| scan_range(field, &mut self.page))
    }

    pub fn finish(self) -> Result<Reply, CallError> {
        if message_size(&self.prefix)? != Some(self.received_bytes) || !self.fields.is_empty() {
            return Err(CallError::Malformed("a list is not one whole message"));
        }
        Ok(Reply::Page(Box::new(self.page)))
    }
}

/// Adds whole fields of a `RangeResponse` to `page`.
pub(super) fn scan_range(fields: &[u8], page: &mut Page) -> Result<(), CallError> {
    let mut fields = Fields::new(fields);
    while let Some((field, value)) = fields.next_field()? {
        match field {
            1 => page.revision = number(value.bytes()?, 3)?,
            2 => page.add(key_value(value.bytes()?)?),
            3 => page.more = value.boolean()?,
            4 => page.count = value.int64()?,
            _ => {}
        }
    }
    Ok(())
}

/// The size of the protobuf field that begins with `start`.
fn field_size(start: &[u8]) -> Result<Option<usize>, CallError> {
    let Some((key, key_size)) = leading_varint(start)? else { return Ok(None) };
    let size = match key & 7 {
        0 => leading_varint(&start[key_size..])?.map(|(_, size)| size),
        1 => Some(8),
        2 => leading_varint(&start[key_size..])?
            .map(|(length, size)| size + length.min(u32::MAX.into()) as usize),
        5 => Some(4),
        _ => return Err(INVALID),
    };
    Ok(size.map(|size| key_size + size))
}

/// The varint at the start of `bytes` and its size, or `None` if it is incomplete.
fn leading_varint(bytes: &[u8]) -> Result<Option<(u64, usize)>, CallError> {
    let mut number = 0;
    for (at, byte) in bytes.iter().enumerate() {
        number |= u64::from(byte & 0x7f).checked_shl(7 * at as u32).ok_or(INVALID)?;
        if *byte < 0x80 {
            return Ok(Some((number, at + 1)));
        }
    }
    Ok(None)
}

/// A `WatchResponse` whose events have not been decoded.
#[derive(Default)]
pub(super) struct WatchResponse<'a> {
    pub id: u64,
    pub created: bool,
    pub canceled: bool,
    pub compact_revision: i64,
    pub cancel_reason: &'a [u8],
    /// The message from its first event on.
    events: &'a [u8],
}

impl<'a> WatchResponse<'a> {
    pub fn decode(message: &'a [u8]) -> Result<WatchResponse<'a>, Malformed> {
        let (mut fields, mut response) = (Fields::new(message), WatchResponse::default());
        loop {
            let rest = fields.rest();
            match fields.next_field()? {
                Some((2, id)) => response.id = id.uint64()?,
                Some((3, created)) => response.created = created.boolean()?,
                Some((4, canceled)) => response.canceled = canceled.boolean()?,
                Some((5, revision)) => response.compact_revision = revision.int64()?,
                Some((6, reason)) => response.cancel_reason = reason.bytes()?,
                Some((11, _)) if response.events.is_empty() => response.events = rest,
                Some(_) => {}
                None => return Ok(response),
            }
        }
    }

    pub fn for_each_event(
        &self,
        received: Instant,
        mut on_event: impl FnMut(&Event<'_>),
    ) -> Result<(), Malformed> {
        let mut fields = Fields::new(self.events);
        while let Some((field, value)) = fields.next_field()? {
            if field == 11 {
                on_event(&event(value.bytes()?, received)?);
            }
        }
        Ok(())
    }
}

fn event(message: &[u8], received: Instant) -> Result<Event<'_>, Malformed> {
    let (mut is_delete, mut kv, mut prev_value) = (false, KeyValue::default(), None);
    let mut fields = Fields::new(message);
    while let Some((field, value)) = fields.next_field()? {
        match field {
            1 => is_delete = value.boolean()?,
            2 => kv = key_value(value.bytes()?)?,
            3 => prev_value = Some(key_value(value.bytes()?)?.value),
            _ => {}
        }
    }
    let KeyValue { key, value, mod_revision: revision } = kv;
    Ok(Event { is_delete, revision, key, value, prev_value, received })
}
