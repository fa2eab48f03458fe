//! Encodes and decodes *import batches*, the pieces in which a backup is sent to a running Raft
//! group. A client encodes a batch, the log holds it as opaque bytes, and each member decodes it
//! when it applies the entry.
//!
//! Invariants:
//! - A batch comes from a client, so decoding never panics. It checks everything that does not
//!   depend on the store's state.
//! - What counts as a valid batch is part of the log's meaning.
//!
//! Source: `docs/format/command.md`.

pub use api::revision::REVISION_MAX;
use api::{AuthChange, KeyValue};

use super::decode::check_key;
use super::encode::put_bytes;
use super::reader::Reader;
use super::{Malformed, auth};
use crate::auth::ROOT;
use crate::lease::Lease;
use crate::limits::{LEASE_TTL_S_MAX, PUT_KEY_SIZE_BYTES_MAX};
use crate::mvcc::version::Position;
use crate::page::limits::VALUE_SIZE_BYTES_MAX;

/// The most records in a batch. A batch is applied in one step.
pub const RECORDS_MAX: usize = 512;

/// The limit on changes in one revision. It is well below `u32::MAX`, because compaction counts
/// past the last change.
pub const CHANGES_MAX: u32 = 1 << 31;

const PUT: u8 = 1;
const DELETION: u8 = 2;
const LEASE: u8 = 3;
const ACCOUNT: u8 = 4;
const FINISH: u8 = 5;

/// A decoded batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch<'a> {
    /// A random number that all batches of one import share.
    pub import_id: u64,
    /// The number of batches before this one.
    pub sequence: u64,
    /// Its contents. Positions ascend, and [`Record::Finish`] is alone in its batch.
    pub records: Vec<Record<'a>>,
}

/// One item of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Record<'a> {
    /// A version of a key. Its mod revision is that of `at`.
    Put {
        at: Position,
        kv: KeyValue<'a>,
    },
    /// The deletion of a key, which need not exist.
    Deletion {
        at: Position,
        key: &'a [u8],
    },
    Lease(Lease),
    /// A new user, role, permission or role grant.
    Account(AuthChange<'a>),
    Finish(Finish<'a>),
}

/// The state in which an import leaves the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finish<'a> {
    /// The store's revision, which may be above that of its last version.
    pub revision: i64,
    /// The revision to compact at, or 0.
    pub compact_revision: i64,
    /// The least auth revision. Tokens from before the end of the import become invalid.
    pub auth_revision: u64,
    /// If set, authentication is turned on and the user `root` gets this password hash. Otherwise
    /// both stay as they are.
    pub root_password_hash: Option<&'a str>,
}

/// Returns the bytes of a batch without records, to which [`Record::encode`] appends.
pub fn begin_batch(import_id: u64, sequence: u64) -> Vec<u8> {
    [import_id.to_le_bytes(), sequence.to_le_bytes()].concat()
}

impl<'a> Batch<'a> {
    /// Decodes and validates a batch.
    pub fn decode(bytes: &'a [u8]) -> Result<Batch<'a>, Malformed> {
        let mut reader = Reader { rest: bytes };
        let (import_id, sequence) = (reader.u64()?, reader.u64()?);
        let mut records = Vec::new();
        while !reader.rest.is_empty() {
            require(records.len() < RECORDS_MAX, "number of records")?;
            records.push(Record::take(&mut reader)?);
        }
        let has_finish = records.iter().any(|record| matches!(record, Record::Finish(_)));
        require(!has_finish || records.len() == 1, "records beside the finish")?;
        let positions = records.iter().filter_map(Record::position);
        require(positions.is_sorted_by(|one, other| one < other), "order of revisions")?;
        Ok(Batch { import_id, sequence, records })
    }
}

impl<'a> Record<'a> {
    /// Where in the history the record belongs, if it changes a key.
    pub fn position(&self) -> Option<Position> {
        match self {
            Record::Put { at, .. } | Record::Deletion { at, .. } => Some(*at),
            Record::Lease(_) | Record::Account(_) | Record::Finish(_) => None,
        }
    }

    /// Appends the record to a batch.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Record::Put { at, kv } => {
                put_change(PUT, *at, kv.key, out);
                put_numbers(&[kv.create_revision, kv.version, kv.lease], out);
                put_bytes(kv.value, out);
            }
            Record::Deletion { at, key } => put_change(DELETION, *at, key, out),
            Record::Lease(lease) => {
                out.push(LEASE);
                put_numbers(&[lease.id, lease.ttl_s], out);
            }
            Record::Account(change) => {
                out.push(ACCOUNT);
                auth::put(change, out);
            }
            Record::Finish(finish) => {
                out.push(FINISH);
                put_numbers(&[finish.revision, finish.compact_revision], out);
                out.extend_from_slice(&finish.auth_revision.to_le_bytes());
                out.push(finish.root_password_hash.is_some().into());
                if let Some(password_hash) = finish.root_password_hash {
                    auth::put(&AuthChange::UserAdd { name: ROOT, password_hash }, out);
                }
            }
        }
    }

    pub(super) fn take(reader: &mut Reader<'a>) -> Result<Record<'a>, Malformed> {
        Ok(match reader.u8()? {
            PUT => {
                let (at, key) = take_change(reader)?;
                let kv = KeyValue {
                    key,
                    mod_revision: at.main,
                    create_revision: reader.i64()?,
                    version: reader.i64()?,
                    lease: reader.i64()?,
                    value: reader.bytes()?,
                };
                require((1..=at.main).contains(&kv.create_revision), "create revision")?;
                require((1..=REVISION_MAX).contains(&kv.version), "version")?;
                require(kv.value.len() <= VALUE_SIZE_BYTES_MAX, "value size")?;
                Record::Put { at, kv }
            }
            DELETION => take_change(reader).map(|(at, key)| Record::Deletion { at, key })?,
            LEASE => {
                let lease = Lease { id: reader.i64()?, ttl_s: reader.i64()? };
                require(lease.id != 0 && (1..=LEASE_TTL_S_MAX).contains(&lease.ttl_s), "lease")?;
                Record::Lease(lease)
            }
            ACCOUNT => match auth::take(reader)? {
                change @ (AuthChange::RoleAdd { .. }
                | AuthChange::RoleGrantPermission { .. }
                | AuthChange::UserAdd { .. }
                | AuthChange::UserGrantRole { .. }) => Record::Account(change),
                _ => return Err(Malformed::Field("auth change kind")),
            },
            FINISH => Record::Finish(take_finish(reader)?),
            _ => return Err(Malformed::Field("record kind")),
        })
    }
}

fn put_change(kind: u8, at: Position, key: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(&at.main.to_le_bytes());
    out.extend_from_slice(&at.sub.to_le_bytes());
    put_bytes(key, out);
}

fn put_numbers(numbers: &[i64], out: &mut Vec<u8>) {
    out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
}

fn take_change<'a>(reader: &mut Reader<'a>) -> Result<(Position, &'a [u8]), Malformed> {
    let (at, key) = (Position { main: reader.i64()?, sub: reader.u32()? }, reader.bytes()?);
    require((1..=REVISION_MAX).contains(&at.main) && at.sub < CHANGES_MAX, "revision")?;
    check_key(key)?;
    require(key.len() <= PUT_KEY_SIZE_BYTES_MAX, "key size")?;
    Ok((at, key))
}

fn take_finish<'a>(reader: &mut Reader<'a>) -> Result<Finish<'a>, Malformed> {
    let (revision, compact_revision, auth_revision) = (reader.i64()?, reader.i64()?, reader.u64()?);
    require((1..=REVISION_MAX).contains(&revision), "revision")?;
    require((0..=revision).contains(&compact_revision), "compact revision")?;
    require(auth_revision <= REVISION_MAX as u64, "auth revision")?;
    let [has_root] = reader.flags("finish flags")?;
    let root_password_hash = match has_root.then(|| auth::take(reader)).transpose()? {
        None => None,
        Some(AuthChange::UserAdd { name: ROOT, password_hash }) => Some(password_hash),
        Some(_) => return Err(Malformed::Field("root user")),
    };
    Ok(Finish { revision, compact_revision, auth_revision, root_password_hash })
}

pub(super) fn require(is_valid: bool, field: &'static str) -> Result<(), Malformed> {
    if is_valid { Ok(()) } else { Err(Malformed::Field(field)) }
}
