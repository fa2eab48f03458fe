//! Binary-protocol encoding of watch messages. A watch is identified by the ID of the request that
//! created it.
//!
//! Invariants:
//! - `WatchCreated` comes before any event.
//! - The events of one revision are in one message, which may span several frames. Only with
//!   `FEATURE_REPEATS` may fragments precede it.
//! - `WatchCanceled` is the last message for its ID.

use zerocopy::little_endian::{I64, U32};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::error::Malformed;
use super::frame::{begin_frame, end_frames};
use super::limits;
use super::opcode::Opcode;
use super::outbox::events_cost_bytes;
use super::reader::{Reader, check_flags, check_reserved, flag, push_text, size_field};
use super::response::WireResponseHeader;
use crate::{EventList, KvList};

/// Selects which kinds of event a watch reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WatchFilter {
    /// Report puts and deletions.
    #[default]
    All,
    /// Report only deletions.
    NoPut,
    /// Report only puts.
    NoDelete,
    /// Report no events. The watch delivers only progress notifications.
    Nothing,
}

/// A request to watch one key, or the keys in `[key, range_end)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCreateRequest<'a> {
    /// The first key. Empty means the smallest possible key.
    pub key: &'a [u8],
    /// The end of the range, as in [`RangeRequest::range_end`](crate::RangeRequest::range_end).
    pub range_end: &'a [u8],
    /// The first revision to report. 0 means the next revision.
    pub start_revision: i64,
    /// How many bytes of events the server may send before the client grants more credit.
    pub credit_bytes: i64,
    /// Whether to send periodic progress notifications while there are no events.
    pub progress_notify: bool,
    /// Whether each event includes the previous key-value.
    pub prev_kv: bool,
    /// Which kinds of event to report.
    pub filter: WatchFilter,
}

#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct WatchCreateFields {
    start_revision: I64,
    credit_bytes: I64,
    key_size_bytes: U32,
    range_end_size_bytes: U32,
    flags: u8,
    reserved: [u8; 7],
}

const _: () = assert!(size_of::<WatchCreateFields>() == 32);

const FLAG_PROGRESS_NOTIFY: u8 = 1;
const FLAG_PREV_KV: u8 = 2;
const FLAG_NO_PUT: u8 = 4;
const FLAG_NO_DELETE: u8 = 8;

impl<'a> WatchCreateRequest<'a> {
    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        let filter = match self.filter {
            WatchFilter::All => 0,
            WatchFilter::NoPut => FLAG_NO_PUT,
            WatchFilter::NoDelete => FLAG_NO_DELETE,
            WatchFilter::Nothing => FLAG_NO_PUT | FLAG_NO_DELETE,
        };
        let fields = WatchCreateFields {
            start_revision: I64::new(self.start_revision),
            credit_bytes: I64::new(self.credit_bytes),
            key_size_bytes: size_field(self.key),
            range_end_size_bytes: size_field(self.range_end),
            flags: filter
                | flag(self.progress_notify, FLAG_PROGRESS_NOTIFY)
                | flag(self.prev_kv, FLAG_PREV_KV),
            reserved: [0; 7],
        };
        output.extend_from_slice(fields.as_bytes());
        output.extend_from_slice(self.key);
        output.extend_from_slice(self.range_end);
    }

    pub(super) fn decode(reader: &mut Reader<'a>) -> Result<WatchCreateRequest<'a>, Malformed> {
        let fields: &WatchCreateFields = reader.fixed()?;
        let known = FLAG_PROGRESS_NOTIFY | FLAG_PREV_KV | FLAG_NO_PUT | FLAG_NO_DELETE;
        let flags = check_flags(fields.flags, known)?;
        check_reserved(&fields.reserved)?;
        let filter = match (flags & FLAG_NO_PUT != 0, flags & FLAG_NO_DELETE != 0) {
            (false, false) => WatchFilter::All,
            (true, false) => WatchFilter::NoPut,
            (false, true) => WatchFilter::NoDelete,
            (true, true) => WatchFilter::Nothing,
        };
        Ok(WatchCreateRequest {
            key: reader.bytes(fields.key_size_bytes.get().into())?,
            range_end: reader.bytes(fields.range_end_size_bytes.get().into())?,
            start_revision: fields.start_revision.get(),
            credit_bytes: check_credit(fields.credit_bytes.get())?,
            progress_notify: flags & FLAG_PROGRESS_NOTIFY != 0,
            prev_kv: flags & FLAG_PREV_KV != 0,
            filter,
        })
    }
}

/// Checks that a grant of credit is not negative, and clamps it to the limit.
pub(super) fn check_credit(credit_bytes: i64) -> Result<i64, Malformed> {
    if credit_bytes < 0 {
        return Err(Malformed::Field("credit"));
    }
    Ok(credit_bytes.min(limits::WATCH_CREDIT_BYTES_MAX))
}

pub(super) fn decode_credit(body: &[u8]) -> Result<i64, Malformed> {
    let mut reader = Reader::new(body);
    let credit: &I64 = reader.fixed()?;
    let credit = check_credit(credit.get())?;
    reader.finish()?;
    Ok(credit)
}

/// Why a watch ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchCanceled<'a> {
    /// The oldest revision that can still be watched if compaction ended the watch, and 0
    /// otherwise.
    pub compact_revision: i64,
    /// etcd's error message. Empty if the client canceled the watch or compaction ended it.
    pub reason: &'a str,
}

impl<'a> WatchCanceled<'a> {
    pub(super) fn encode(&self, header: WireResponseHeader, output: &mut Vec<u8>) {
        header.encode(output);
        output.extend_from_slice(&self.compact_revision.to_le_bytes());
        push_text(output, self.reason);
    }

    pub(super) fn decode(
        body: &'a [u8],
    ) -> Result<(WireResponseHeader, WatchCanceled<'a>), Malformed> {
        let mut reader = Reader::new(body);
        let header = WireResponseHeader::decode(&mut reader)?;
        let compact_revision = reader.fixed::<I64>()?.get();
        let reason = reader.text()?;
        reader.finish()?;
        Ok((header, WatchCanceled { compact_revision, reason }))
    }
}

/// Events that are encoded once for any number of watches.
#[derive(Debug)]
pub struct EventsMessage {
    /// Frames that every client accepts.
    pub(super) frames: Vec<u8>,
    pub(super) cost_bytes: i64,
}

impl EventsMessage {
    /// The events of one revision must be in one message, apart from the fragments before it.
    pub fn new(header: WireResponseHeader, events: &EventList) -> EventsMessage {
        EventsMessage::of(Opcode::WatchEvents, header, events)
    }

    /// Events whose revision the next message continues. It needs [`super::FEATURE_REPEATS`].
    pub fn fragment(header: WireResponseHeader, events: &EventList) -> EventsMessage {
        EventsMessage::of(Opcode::WatchFragment, header, events)
    }

    fn of(opcode: Opcode, header: WireResponseHeader, events: &EventList) -> EventsMessage {
        assert!(!events.is_empty());
        let headers = 3 + events.size_bytes() / limits::FRAME_SIZE_BYTES_MIN;
        let mut frames =
            Vec::with_capacity(events.size_bytes() + headers * limits::FRAME_HEADER_SIZE_BYTES);
        let start = begin_frame(&mut frames);
        encode_events(header, events, &mut frames);
        end_frames(&mut frames, start, opcode, 0, limits::FRAME_SIZE_BYTES_MIN);
        EventsMessage { frames, cost_bytes: events_cost_bytes(events) }
    }
}

/// Encodes events: the header, the number of events as `u32`, one kind byte per event, then the
/// packed key-values.
pub(super) fn encode_events(header: WireResponseHeader, events: &EventList, output: &mut Vec<u8>) {
    let (kinds, kvs) = events.parts();
    header.encode(output);
    output.extend_from_slice(size_field(kinds).as_bytes());
    output.extend_from_slice(kinds);
    kvs.append_packed(output);
}

pub(super) fn decode_events(body: &[u8]) -> Result<(WireResponseHeader, EventList), Malformed> {
    let mut reader = Reader::new(body);
    let header = WireResponseHeader::decode(&mut reader)?;
    let kinds_count = reader.fixed::<U32>()?.get();
    let kinds = reader.bytes(kinds_count.into())?;
    let kvs = KvList::check_packed(reader.rest()).ok_or(Malformed::Truncated)?;
    let events = EventList::check_parts(kinds, kvs).ok_or(Malformed::Field("event kind"))?;
    Ok((header, events))
}
