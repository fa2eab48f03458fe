//! The bucket names and record encodings that etcd uses inside a backup (storage schema 3.6).
//!
//! Source: etcd's server/storage/schema/bucket.go.

use api::KeyValue;

use crate::etcd::encode;
use crate::etcd::protobuf::reader::{Fields, Malformed};
use crate::etcd::protobuf::writer;

/// Versions of keys, by revision.
pub const KEYS: &str = "key";
/// Leases, by id.
pub const LEASES: &str = "lease";
/// Store-wide metadata.
pub const META: &str = "meta";
/// Whether authentication is enabled.
pub const AUTH: &str = "auth";
/// The other buckets that etcd expects, in order; most are empty here.
pub const OTHERS: [&str; 7] =
    ["alarm", AUTH, "authRoles", "authUsers", "cluster", "members", "members_removed"];

/// Key in [`META`]: the revision of the last finished compaction.
pub const COMPACTED: &[u8] = b"finishedCompactRev";
/// Key in [`META`]: the revision of the last scheduled compaction.
pub const COMPACTING: &[u8] = b"scheduledCompactRev";
/// Key in [`META`]: the index of the last applied entry, as eight big-endian bytes.
pub const APPLIED_INDEX: &[u8] = b"consistent_index";
/// Key in [`META`]: the term of the last applied entry.
pub const APPLIED_TERM: &[u8] = b"term";
/// Corestone's own record. Its presence means that the deletions of the compact revision are in the
/// file.
pub const KEEPS_DELETIONS: &[u8] = b"corestoneKeepsDeletions";
/// Takes the place of that record if the store had dropped the events of the file's revision, which it names.
pub const LACKS_DELETIONS: &[u8] = b"corestoneLacksDeletions";
/// Key in [`META`]: the version of the storage schema.
pub const STORAGE_VERSION: &[u8] = b"storageVersion";

/// The key of a record in [`KEYS`]: a revision and the position of the change within it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevisionKey {
    /// Main revision.
    pub main: i64,
    /// Position within the revision, from 0.
    pub sub: i64,
}

impl RevisionKey {
    /// Encodes the key of a deletion, which is that of a put followed by `t`.
    pub fn encode_deletion(&self) -> [u8; 18] {
        let mut key = [b't'; 18];
        key[..17].copy_from_slice(&self.encode());
        key
    }

    /// Encodes the key of a put.
    pub fn encode(&self) -> [u8; 17] {
        let mut key = [b'_'; 17];
        key[..8].copy_from_slice(&self.main.to_be_bytes());
        key[9..].copy_from_slice(&self.sub.to_be_bytes());
        key
    }

    /// Decodes a key and returns whether it marks a deletion. `None` if the key is malformed.
    pub fn decode(key: &[u8]) -> Option<(RevisionKey, bool)> {
        let (main, rest) = key.split_first_chunk()?;
        let (sub, rest) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        let is_deletion = match rest {
            b"" => false,
            b"t" => true,
            _ => return None,
        };
        let revision_key =
            RevisionKey { main: i64::from_be_bytes(*main), sub: i64::from_be_bytes(*sub) };
        (0 <= revision_key.main && 0 <= revision_key.sub).then_some((revision_key, is_deletion))
    }
}

/// Encodes the value of a record in [`KEYS`].
pub fn encode_key_value(out: &mut Vec<u8>, kv: &KeyValue<'_>) {
    encode::encode_key_value(out, kv);
}

/// The size of what [`encode_key_value`] writes for `kv` with a value of `value_size_bytes`.
pub fn key_value_size_bytes(kv: &KeyValue<'_>, value_size_bytes: usize) -> u32 {
    let numbers = [(2, kv.create_revision), (3, kv.mod_revision), (4, kv.version), (6, kv.lease)];
    let numbers = numbers.map(|(field, number)| writer::int64_size_bytes(field, number));
    let strings = [(1, kv.key.len()), (5, value_size_bytes)].into_iter().filter(|(_, n)| 0 < *n);
    let strings = strings.map(|(field, size)| writer::length_delimited_size_bytes(field, size));
    strings.chain(numbers).sum::<usize>() as u32
}

/// Decodes the value of a record in [`KEYS`].
///
/// # Errors
/// The value is not a `mvccpb.KeyValue`.
pub fn decode_key_value(value: &[u8]) -> Result<KeyValue<'_>, Malformed> {
    let (mut kv, mut fields) = (KeyValue::default(), Fields::new(value));
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => kv.key = value.bytes()?,
            2 => kv.create_revision = value.int64()?,
            3 => kv.mod_revision = value.int64()?,
            4 => kv.version = value.int64()?,
            5 => kv.value = value.bytes()?,
            6 => kv.lease = value.int64()?,
            _ => {}
        }
    }
    Ok(kv)
}

/// Encodes the key and value of a record in [`LEASES`].
pub fn encode_lease(id: i64, ttl_s: i64) -> ([u8; 8], Vec<u8>) {
    let mut value = Vec::new();
    writer::int64(&mut value, 1, id);
    writer::int64(&mut value, 2, ttl_s);
    (id.to_be_bytes(), value)
}

/// Decodes the ID and TTL of a lease.
///
/// # Errors
/// The value is not a `leasepb.Lease`.
pub fn decode_lease(value: &[u8]) -> Result<(i64, i64), Malformed> {
    let (mut id, mut ttl_s) = (0, 0);
    let mut fields = Fields::new(value);
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => id = value.int64()?,
            2 => ttl_s = value.int64()?,
            _ => {}
        }
    }
    Ok((id, ttl_s))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_keys_sort_like_their_encoding_and_round_trip() {
        let revision_keys = [(1, 0), (1, 1), (2, 0), (256, 7), (i64::MAX, 0)];
        let revision_keys = revision_keys.map(|(main, sub)| RevisionKey { main, sub });
        assert!(
            revision_keys.is_sorted()
                && revision_keys.map(|revision_key| revision_key.encode()).is_sorted()
        );
        for revision_key in revision_keys {
            let key = revision_key.encode();
            assert_eq!(RevisionKey::decode(&key), Some((revision_key, false)));
            assert_eq!(
                RevisionKey::decode(&revision_key.encode_deletion()),
                Some((revision_key, true))
            );
            assert_eq!(RevisionKey::decode(&[&key[..], b"x"].concat()), None);
            assert_eq!(RevisionKey::decode(&key[..16]), None);
        }
        assert_eq!(RevisionKey::decode(&RevisionKey { main: -1, sub: 0 }.encode()), None);
    }

    #[test]
    fn leases_and_key_values_round_trip() {
        let (key, value) = encode_lease(77, 60);
        assert_eq!((key, decode_lease(&value)), (77_i64.to_be_bytes(), Ok((77, 60))));
        assert!(decode_lease(&value[..1]).is_err());
        let (create_revision, mod_revision, version, lease) = (3, 500, 2, -9);
        let kv = KeyValue { key: b"k", value: b"v", create_revision, mod_revision, version, lease };
        let mut value = Vec::new();
        encode_key_value(&mut value, &kv);
        assert_eq!(decode_key_value(&value), Ok(kv));
        assert!(decode_key_value(&value[..value.len() - 1]).is_err());
    }
}
