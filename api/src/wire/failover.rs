//! Binary-protocol encoding of the requests with which a client decides whether to stay with a member,
//! and whether it can resume its watches there.
//!
//! A client sends them only to a server that announces [`FEATURE_FAILOVER`].
//!
//! Source: docs/format/wire.md.

use zerocopy::little_endian::{I64, U64};

use super::client::ClientRequest;
use super::error::Malformed;
use super::hello::FEATURE_FAILOVER;
use super::opcode::Opcode;
use super::reader::Reader;
use super::response::WireResponseHeader;

/// A request about the member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverRequest {
    /// Asks for the [`Condition`] of each shard. It needs no login.
    Conditions,
    /// Asks whether the shard's history contains a point. The response is a [`HistoryReply`].
    History(HistoryPoint),
}

/// Whether a member can serve a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Condition {
    /// It can, however busy it is.
    Serving = 0,
    /// It knows of no leader.
    NoLeader = 1,
    /// It is a learner.
    Learner = 2,
    /// Its store is not open, is being replaced or is fenced, its disk has stalled, or it was removed.
    Impaired = 3,
}

/// What a member says about one shard in response to [`FailoverRequest::Conditions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardReport {
    /// Whether it can serve the shard.
    pub condition: Condition,
    /// The epoch for new [stamps](crate::Stamp), or 0 if it knows of none.
    pub epoch: u64,
}

impl ShardReport {
    pub(super) fn encode(&self, has_epoch: bool, output: &mut Vec<u8>) {
        output.push(self.condition as u8);
        output.extend(has_epoch.then(|| self.epoch.to_le_bytes()).into_iter().flatten());
    }

    /// Decodes the body of a response on a connection with or without [`super::FEATURE_REPEATS`].
    pub fn decode_all(body: &[u8], has_epochs: bool) -> Vec<ShardReport> {
        let report = |bytes: &[u8]| ShardReport {
            condition: bytes[0].into(),
            epoch: bytes[1..].try_into().map_or(0, u64::from_le_bytes),
        };
        body.chunks_exact(if has_epochs { 9 } else { 1 }).map(report).collect()
    }
}

/// A revision, with the history ID of the leader's term that wrote it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryPoint {
    /// The revision.
    pub revision: i64,
    /// Its history ID, or 0 if that is unknown.
    pub id: u64,
}

/// What a member knows about a shard's history, as far as it has applied the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryReply {
    /// Whether the history contains the request's point, if both have an ID for its revision.
    pub is_contained: Option<bool>,
    /// The history ID of the header's revision.
    pub id: u64,
    /// The history ID of all later revisions that the member reports in `next_term`.
    pub next_id: u64,
    /// See `next_id`.
    pub next_term: u64,
}

impl FailoverRequest {
    pub(super) fn decode(opcode: Opcode, body: &[u8]) -> Result<FailoverRequest, Malformed> {
        let mut reader = Reader::new(body);
        let request = match opcode {
            Opcode::Conditions => FailoverRequest::Conditions,
            Opcode::History => FailoverRequest::History(HistoryPoint {
                revision: reader.fixed::<I64>()?.get(),
                id: reader.fixed::<U64>()?.get(),
            }),
            _ => return Err(Malformed::Opcode),
        };
        reader.finish().map(|()| request)
    }
}

impl ClientRequest for FailoverRequest {
    fn opcode(&self) -> Opcode {
        match self {
            FailoverRequest::Conditions => Opcode::Conditions,
            FailoverRequest::History(_) => Opcode::History,
        }
    }

    fn is_write(&self) -> bool {
        false
    }

    fn encode(&self, output: &mut Vec<u8>) {
        if let FailoverRequest::History(point) = self {
            output.extend_from_slice(&point.revision.to_le_bytes());
            output.extend_from_slice(&point.id.to_le_bytes());
        }
    }

    fn features(&self) -> u64 {
        FEATURE_FAILOVER
    }
}

impl From<u8> for Condition {
    /// A condition that a later release adds counts as impaired.
    fn from(number: u8) -> Condition {
        match number {
            0 => Condition::Serving,
            1 => Condition::NoLeader,
            2 => Condition::Learner,
            _ => Condition::Impaired,
        }
    }
}

impl HistoryReply {
    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        output
            .extend([self.id, self.next_id, self.next_term].into_iter().flat_map(u64::to_le_bytes));
        output.push(self.is_contained.map_or(0, |is_contained| if is_contained { 1 } else { 2 }));
    }

    /// Decodes the complete body of a response.
    ///
    /// # Errors
    /// [`Malformed`] if the body is invalid.
    pub fn decode(body: &[u8]) -> Result<(WireResponseHeader, HistoryReply), Malformed> {
        let mut reader = Reader::new(body);
        let header = WireResponseHeader::decode(&mut reader)?;
        let [id, next_id, next_term] = reader.fixed::<[U64; 3]>()?.map(U64::get);
        let is_contained = match reader.fixed::<u8>()? {
            0 => None,
            1 => Some(true),
            2 => Some(false),
            _ => return Err(Malformed::Field("verdict")),
        };
        reader.finish()?;
        Ok((header, HistoryReply { is_contained, id, next_id, next_term }))
    }
}
