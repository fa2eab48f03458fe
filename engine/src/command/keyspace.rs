//! Encodes a keyspace's options, and its record in the system tree (the B+tree that holds the
//! store's metadata). The log entry that creates a keyspace and the record share the options' layout.
//!
//! Invariant: each value has one encoding, and other bytes are rejected with [`Malformed`].
//!
//! Source: `docs/format/command.md` and `docs/format/versions.md`.

use api::keyspace::{KeyspaceOptions, KeyspaceRecord, Retention, SettingsChange};
use bytes::BufMut;

use super::Malformed;
use super::encode::put_bytes;
use super::reader::Reader;

pub(super) fn put_options(options: &KeyspaceOptions, out: &mut Vec<u8>) {
    out.put_u8(options.is_restored.into());
    out.put_u16_le(options.shards);
    out.put_i64_le(options.quota_bytes);
    put_retention(options.retention, out);
}

pub(super) fn take_options(reader: &mut Reader<'_>) -> Result<KeyspaceOptions, Malformed> {
    let [is_restored] = reader.flags("keyspace flags")?;
    let (shards, quota_bytes) = (u16::from_le_bytes(reader.array()?), reader.i64()?);
    Ok(KeyspaceOptions { shards, quota_bytes, retention: take_retention(reader)?, is_restored })
}

pub(super) fn put_change(change: &SettingsChange, out: &mut Vec<u8>) {
    out.put_u8(u8::from(change.quota_bytes.is_some()) | u8::from(change.retention.is_some()) << 1);
    if let Some(quota_bytes) = change.quota_bytes {
        out.put_i64_le(quota_bytes);
    }
    if let Some(retention) = change.retention {
        put_retention(retention, out);
    }
}

pub(super) fn take_change(reader: &mut Reader<'_>) -> Result<SettingsChange, Malformed> {
    let [has_quota, has_retention] = reader.flags("keyspace change flags")?;
    Ok(SettingsChange {
        quota_bytes: has_quota.then(|| reader.i64()).transpose()?,
        retention: has_retention.then(|| take_retention(reader)).transpose()?,
    })
}

fn put_retention(retention: Retention, out: &mut Vec<u8>) {
    let (mode, amount) = match retention {
        Retention::Inherited => (0, 0),
        Retention::Unlimited => (1, 0),
        Retention::Seconds(seconds) => (2, seconds),
        Retention::Revisions(count) => (3, count),
    };
    out.put_u8(mode);
    out.put_u64_le(amount);
}

fn take_retention(reader: &mut Reader<'_>) -> Result<Retention, Malformed> {
    Ok(match (reader.u8()?, reader.u64()?) {
        (0, 0) => Retention::Inherited,
        (1, 0) => Retention::Unlimited,
        (2, seconds) => Retention::Seconds(seconds),
        (3, count) => Retention::Revisions(count),
        _ => return Err(Malformed::Field("retention")),
    })
}

/// The record without its name, which is in its key.
pub(crate) fn encode_record(record: &KeyspaceRecord) -> Vec<u8> {
    let mut out = Vec::new();
    put_options(&record.options, &mut out);
    out.put_u64_le(record.created_index);
    out.put_u16_le(record.first_slot);
    out.put_u32_le(record.initial_members.len() as u32);
    record.initial_members.iter().for_each(|id| out.put_u64_le(*id));
    if let Some(hash) = &record.root_password_hash {
        put_bytes(hash.as_bytes(), &mut out);
    }
    out
}

pub(crate) fn decode_record(name: &str, value: &[u8]) -> Result<KeyspaceRecord, Malformed> {
    let mut reader = Reader { rest: value };
    let record = KeyspaceRecord {
        name: name.to_owned(),
        options: take_options(&mut reader)?,
        created_index: reader.u64()?,
        first_slot: u16::from_le_bytes(reader.array()?),
        initial_members: (0..reader.count(size_of::<u64>())?)
            .map(|_| reader.u64())
            .collect::<Result<_, _>>()?,
        root_password_hash: match reader.rest {
            [] => None,
            _ => Some(reader.text("password hash")?.to_owned()),
        },
    };
    if reader.rest.is_empty() { Ok(record) } else { Err(Malformed::TrailingBytes) }
}
