//! Takes results from binary-protocol responses. Key-values are scanned in place.
//!
//! Source: docs/format/wire.md.

use std::time::Instant;

use api::ResponseOp;
use api::keyspace::SHARDS_MAX;
use api::wire::{Answer, Frame, Malformed, Opcode, ServerIdentity};

use crate::client::error::{CallError, printable};
use crate::client::model::{
    Deleted, Event, Got, Item, KeyValue, Member, Page, Reply, Status, Taken, Wanted,
};
use crate::client::records::Records;

/// The revision and the Raft term.
const HEADER_SIZE_BYTES: usize = 16;
/// The part of a range's response that precedes the key-values.
const RANGE_HEAD_SIZE_BYTES: usize = HEADER_SIZE_BYTES + 24;
/// The part of a key-value that precedes the key.
const KV_HEAD_SIZE_BYTES: usize = 40;

const EVENT_IS_DELETE: u8 = 1;
const EVENT_HAS_PREVIOUS: u8 = 2;

const TRUNCATED: CallError = CallError::Malformed("a message is truncated");
const UNEXPECTED: CallError = CallError::Malformed("the response does not match the request");

impl From<Malformed> for CallError {
    fn from(_: Malformed) -> CallError {
        CallError::Malformed("an invalid frame of the binary protocol")
    }
}

fn array<const SIZE: usize>(bytes: &[u8], offset: usize) -> Option<[u8; SIZE]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn number(bytes: &[u8], offset: usize) -> Option<i64> {
    array(bytes, offset).map(i64::from_le_bytes)
}

fn size(bytes: &[u8], offset: usize) -> Option<usize> {
    array(bytes, offset).map(|size| u32::from_le_bytes(size) as usize)
}

fn kv_size(start: &[u8]) -> Option<usize> {
    Some(KV_HEAD_SIZE_BYTES + size(start, 32)? + size(start, 36)?)
}

/// Takes the first key-value off `packed`.
fn take_kv<'a>(packed: &mut &'a [u8]) -> Option<KeyValue<'a>> {
    let (kv, rest) = packed.split_at_checked(kv_size(packed)?)?;
    *packed = rest;
    let (key, value) = kv[KV_HEAD_SIZE_BYTES..].split_at(size(kv, 32)?);
    Some(KeyValue { key, value, mod_revision: number(kv, 8)? })
}

fn got(body: &[u8]) -> Option<Got> {
    let mut packed = body.get(RANGE_HEAD_SIZE_BYTES..)?;
    let kv = if packed.is_empty() { KeyValue::default() } else { take_kv(&mut packed)? };
    let value_bytes = kv.value.len() as u64;
    Some(Got { revision: number(body, 0)?, mod_revision: kv.mod_revision, value_bytes })
}

/// The number of shards in a shard map, where it follows the keyspace's ID.
pub(super) fn shards(body: &[u8]) -> Result<u16, CallError> {
    let count = array(body, HEADER_SIZE_BYTES + 8).map(u16::from_le_bytes);
    count.filter(|count| (1..=SHARDS_MAX).contains(count)).ok_or(UNEXPECTED)
}

/// Takes the wanted result from a whole response.
pub(super) fn reply(
    wanted: Wanted,
    opcode: Opcode,
    body: &[u8],
    server: &ServerIdentity,
) -> Result<Reply, CallError> {
    match (wanted, opcode) {
        (Wanted::Got, Opcode::RangeReply) => return got(body).map(Reply::Got).ok_or(TRUNCATED),
        (
            Wanted::Revision,
            Opcode::PutReply
            | Opcode::ExtendedTxnReply
            | Opcode::CompactReply
            | Opcode::LeaseRevokeReply,
        ) => {
            return number(body, 0).map(Reply::Number).ok_or(TRUNCATED);
        }
        _ => {}
    }
    let (header, decoded) = Answer::decode(opcode, body)?;
    let revision = header.revision;
    Ok(match (wanted, decoded) {
        (Wanted::Swapped | Wanted::DeletedIf, Answer::Txn(txn)) => {
            let seen = match txn.responses.first() {
                Some(ResponseOp::Range(range)) => range.kvs.first().map_or(0, |kv| kv.mod_revision),
                _ => 0,
            };
            Reply::guarded(wanted, txn.succeeded, revision, seen)
        }
        (Wanted::Deleted, Answer::DeleteRange(response)) => {
            Reply::Deleted(Deleted { revision, deleted: response.deleted })
        }
        (Wanted::Taken, Answer::DeleteRange(response)) => {
            let items =
                response.prev_kvs.iter().map(|kv| Item::new(kv.key, kv.value, kv.mod_revision));
            Reply::Taken(Box::new(Taken { revision, items: items.collect() }))
        }
        (Wanted::LeaseId, Answer::LeaseGrant { id, .. }) => Reply::Number(id),
        (Wanted::LeaseTtl, Answer::LeaseKeepAlive { ttl_s, .. }) => Reply::Number(ttl_s),
        (Wanted::Name, Answer::Authenticate) => Reply::Bytes(Vec::new()),
        (Wanted::Status, Answer::Status(status)) => Reply::Status(Box::new(Status {
            cluster_id: server.cluster_id,
            member_id: server.member_id,
            leader: status.leader,
            revision,
            raft_term: header.raft_term,
            version: printable(&status.version),
            db_size_bytes: status.db_size_bytes,
        })),
        (Wanted::Members, Answer::MemberList(members)) => {
            Reply::Members(members.iter().map(member).collect())
        }
        _ => return Err(UNEXPECTED),
    })
}

fn member(member: &api::Member) -> Member {
    let texts = |urls: &[String]| urls.iter().map(|url| printable(url)).collect();
    Member {
        id: member.id,
        name: printable(&member.name),
        client_urls: texts(&member.client_urls),
        peer_urls: texts(&member.peer_urls),
        is_learner: member.is_learner,
    }
}

/// Scans the response to a list frame by frame.
#[derive(Default)]
pub(super) struct PageScanner {
    head: Vec<u8>,
    kvs: Records,
    kvs_size_bytes: i64,
    page: Page,
}

impl PageScanner {
    /// Scans a frame, and returns the result if the frame is the last.
    pub fn feed(&mut self, frame: &Frame<'_>) -> Result<Option<Reply>, CallError> {
        if frame.opcode != Opcode::RangeReply {
            return Err(UNEXPECTED);
        }
        let head_size = frame.body.len().min(RANGE_HEAD_SIZE_BYTES - self.head.len());
        let (head, packed) = frame.body.split_at(head_size);
        self.head.extend_from_slice(head);
        self.kvs_size_bytes += packed.len() as i64;
        let on_kv = |mut kv: &[u8]| take_kv(&mut kv).map(|kv| self.page.add(kv)).ok_or(TRUNCATED);
        self.kvs.feed(packed, |start| Ok(kv_size(start)), on_kv)?;
        if frame.more { Ok(None) } else { self.finish().map(Some).ok_or(TRUNCATED) }
    }

    fn finish(&mut self) -> Option<Reply> {
        let page = Page {
            revision: number(&self.head, 0)?,
            count: number(&self.head, HEADER_SIZE_BYTES)?,
            more: *self.head.get(HEADER_SIZE_BYTES + 16)? != 0,
            ..std::mem::take(&mut self.page)
        };
        let is_whole = number(&self.head, HEADER_SIZE_BYTES + 8)? == self.kvs_size_bytes;
        (is_whole && self.kvs.is_empty()).then(|| Reply::Page(Box::new(page)))
    }
}

/// Delivers the events of a `WatchEvents` message, and returns the credit that they cost.
pub(super) fn events(
    body: &[u8],
    received: Instant,
    mut on_event: impl FnMut(&Event<'_>),
) -> Result<i64, CallError> {
    let mut scan = || {
        let count = size(body, HEADER_SIZE_BYTES)?;
        let events = body.get(HEADER_SIZE_BYTES + 4..)?;
        let (kinds, mut packed) = events.split_at_checked(count)?;
        for kind in kinds {
            let KeyValue { key, value, mod_revision: revision } = take_kv(&mut packed)?;
            let has_previous = kind & EVENT_HAS_PREVIOUS != 0;
            let prev_value = if has_previous { Some(take_kv(&mut packed)?.value) } else { None };
            let is_delete = kind & EVENT_IS_DELETE != 0;
            on_event(&Event { is_delete, revision, key, value, prev_value, received });
        }
        Some(events.len() as i64)
    };
    scan().ok_or(TRUNCATED)
}
