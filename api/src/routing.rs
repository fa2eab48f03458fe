//! The rules that decide which keyspace, and which of its shards, serves a request. Servers and
//! clients share them, so a client sends each request where a server accepts it.
//!
//! Invariants:
//! - A transaction runs in one shard. Each of its ranges must therefore lie among the keys of one tag.
//! - A range outside a transaction may span shards. Each shard then covers its own keys.
//!
//! Source: `docs/design/keyspaces.md`.

use crate::keyspace::{shard_of, tag_of};
use crate::status::{Code, Status};
use crate::{Computation, ExtendedTxn, RequestOp, TxnRequest};

/// A shard was sent a key, or a transaction, of another shard.
pub const WRONG_SHARD: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: the key belongs to another shard of the keyspace; corestone-client and `corestone \
     ctl` choose the shard if you name only the keyspace",
);

/// A transaction has keys of several shards, or a range that may have.
pub const CROSS_SHARD_TXN: Status = Status::fixed(
    Code::InvalidArgument,
    "corestone: a transaction must stay within one shard; give its keys the same tag in braces, as \
     in {user1}/name and {user1}/email, and keep its ranges within a prefix that includes the tag",
);

/// The keys that an append may choose are in several shards.
pub const APPEND_WITHOUT_TAG: Status = Status::fixed(
    Code::InvalidArgument,
    "corestone: in a sharded keyspace, the prefix of an append needs a tag in braces, as in {jobs}/",
);

/// The jobs of a claim and their marks may be in several shards.
pub const CLAIM_WITHOUT_TAG: Status = Status::fixed(
    Code::InvalidArgument,
    "corestone: in a sharded keyspace, both prefixes of a claim need the same tag in braces, as in \
     {mail}/jobs/ and {mail}/claims/",
);

/// The upper bits of the ID of a *local* lease, which only one shard of its keyspace has. Members and clients
/// of all releases must agree on them.
pub const LOCAL_LEASE_MARK: i64 = 0x10_ca11;

/// Whether a lease's ID says that it belongs to one shard.
pub fn is_local_lease(id: i64) -> bool {
    id >> LOCAL_LEASE_RANDOM_BITS == LOCAL_LEASE_MARK
}
/// The number of random bits below the mark.
pub const LOCAL_LEASE_RANDOM_BITS: u32 = 40;

/// The one shard that stores every possible key of a range, if there is such a shard. The range has
/// the conventions of [`crate::RangeRequest`].
pub fn shard_of_range(key: &[u8], range_end: &[u8], shards: u16) -> Option<u16> {
    let is_confined = shards == 1 || range_end.is_empty() || has_one_tag(key, range_end);
    is_confined.then(|| shard_of(key, shards))
}

/// Whether all keys of a range begin with the same bytes, up to the brace that closes a tag.
fn has_one_tag(key: &[u8], range_end: &[u8]) -> bool {
    let (Some(tag), Some(open)) = (tag_of(key), key.iter().position(|byte| *byte == b'{')) else {
        return false;
    };
    let prefix_end = key[..open + 1 + tag.len()].iter().chain(&[b'}' + 1]);
    range_end != [0] && range_end.iter().le(prefix_end)
}

/// The shard of all keys that a transaction compares, reads or writes in any branch, or `None` if
/// it has no keys. An empty key is left for the check that refuses it in any keyspace.
///
/// # Errors
/// [`CROSS_SHARD_TXN`] if there is no such shard.
pub fn shard_of_txn(txn: &TxnRequest<'_>, shards: u16) -> Result<Option<u16>, Status> {
    let (mut found, mut nested) = (None, Vec::new());
    let mut add = |key: &[u8], range_end: &[u8]| match shard_of_range(key, range_end, shards) {
        _ if key.is_empty() => Ok(()),
        Some(shard) if *found.get_or_insert(shard) == shard => Ok(()),
        _ => Err(CROSS_SHARD_TXN),
    };
    let mut next = Some(txn);
    while let Some(txn) = next {
        for compare in &txn.compare {
            add(compare.key, compare.range_end)?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                RequestOp::Range(range) => add(range.key, range.range_end)?,
                RequestOp::Put(put) => add(put.key, b"")?,
                RequestOp::DeleteRange(delete) => add(delete.key, delete.range_end)?,
                RequestOp::Txn(inner) => nested.push(inner),
            }
        }
        next = nested.pop();
    }
    Ok(found)
}

/// Like [`shard_of_txn`]. The name of a fence is no key, and has no shard.
///
/// # Errors
/// [`APPEND_WITHOUT_TAG`], [`CLAIM_WITHOUT_TAG`] or [`CROSS_SHARD_TXN`].
pub fn shard_of_extended(extended: &ExtendedTxn<'_>, shards: u16) -> Result<Option<u16>, Status> {
    let mut appends = extended.all_computed().filter(|(_, it)| *it == Computation::Append);
    if 1 < shards && appends.any(|(put, _)| tag_of(put.key).is_none()) {
        return Err(APPEND_WITHOUT_TAG);
    }
    for (marks, search) in extended.claims().filter(|_| 1 < shards) {
        if tag_of(marks.key).is_none() || tag_of(marks.key) != tag_of(search.prefix) {
            return Err(CLAIM_WITHOUT_TAG);
        }
    }
    shard_of_txn(extended.placeholders(), shards)
}

/// Splits `NAME` or `NAME/SHARD`. Returns `None` if what follows the slash is not a number.
pub fn split_shard(text: &str) -> Option<(&str, Option<u16>)> {
    let Some((name, number)) = text.split_once('/') else { return Some((text, None)) };
    let shard = number.parse().ok().filter(|_| !number.starts_with('+'))?;
    Some((name, Some(shard)))
}

/// The second label of a host name whose first label is a keyspace.
pub const HOST_LABEL: &str = "keyspace";

/// A host name of the form `NAME.keyspace.DOMAIN`, in lowercase.
#[derive(Clone, Debug)]
pub struct KeyspaceHost {
    /// The first label.
    pub keyspace: Box<str>,
    /// What follows the second label.
    pub domain: Box<str>,
}

impl KeyspaceHost {
    /// Returns `None` if `name` has another form.
    pub fn parse(name: &str) -> Option<KeyspaceHost> {
        let (keyspace, rest) = name.split_once('.')?;
        let (label, domain) = rest.split_once('.')?;
        let lowercase = |text: &str| text.to_ascii_lowercase().into();
        (label.eq_ignore_ascii_case(HOST_LABEL))
            .then(|| KeyspaceHost { keyspace: lowercase(keyspace), domain: lowercase(domain) })
    }

    /// Whether Kubernetes may have made this name, for a namespace or a service that is called `keyspace`.
    pub fn may_be_coincidence(&self) -> bool {
        self.domain.split('.').take(2).any(|label| label == "svc")
    }
}

impl std::fmt::Display for KeyspaceHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{HOST_LABEL}.{}", self.keyspace, self.domain)
    }
}

/// Checks that the hosts of a client's endpoints all choose the same keyspace, or all none. Otherwise a
/// client that names no keyspace would reach whichever it happens to connect to.
///
/// # Errors
/// The text for the user.
pub fn check_hosts<'a>(hosts: impl IntoIterator<Item = &'a str>) -> Result<(), String> {
    let keyspace_of = |host| {
        KeyspaceHost::parse(host).filter(|it| !it.may_be_coincidence()).map(|it| it.keyspace)
    };
    let mut hosts = hosts.into_iter();
    let Some(first) = hosts.next() else { return Ok(()) };
    match hosts.find(|host| keyspace_of(host) != keyspace_of(first)) {
        Some(other) => Err(format!(
            "the host names {first} and {other} stand for different keyspaces; give the endpoints \
             of one keyspace, or name the keyspace"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Compare, DeleteRangeRequest, PutRequest, RangeRequest};

    const SHARDS: u16 = 251;

    /// All strings of one to four bytes from an alphabet that has the braces and their neighbours.
    fn short_keys() -> Vec<Vec<u8>> {
        let mut keys = vec![Vec::new()];
        for at in 0..1 + 5 + 25 + 125 {
            let longer = b"\0a{}~".map(|byte| [&keys[at][..], &[byte]].concat());
            keys.extend(longer);
        }
        keys.remove(0);
        keys.sort();
        keys
    }

    #[test]
    fn every_key_of_a_confined_range_is_in_its_shard() {
        let (keys, mut checked) = (short_keys(), 0);
        for (at, key) in keys.iter().enumerate().filter(|(_, key)| key.contains(&b'{')) {
            for end in &keys {
                let Some(shard) = shard_of_range(key, end, SHARDS) else { continue };
                for inside in keys[at..].iter().take_while(|it| *it < end || end == &[0]) {
                    assert_eq!(shard_of(inside, SHARDS), shard, "{inside:?} in {key:?}..{end:?}");
                    checked += 1;
                }
            }
        }
        assert!(0 < checked, "no range was confined");
    }

    #[test]
    fn a_range_is_confined_by_a_prefix_with_a_whole_tag() {
        let shard = Some(shard_of(b"u", SHARDS));
        for (key, end) in [("a{u}", "a{u~"), ("{u}/", "{u}0"), ("{u}b", "{u}d"), ("u", "")] {
            assert_eq!(shard_of_range(key.as_bytes(), end.as_bytes(), SHARDS), shard, "{key}");
        }
        for (key, end) in [("{u", "{v"), ("{u}", "\0"), ("{u}", "{u~0"), ("{}", "{~"), ("a", "b")] {
            assert_eq!(shard_of_range(key.as_bytes(), end.as_bytes(), SHARDS), None, "{key}");
        }
        assert_eq!(shard_of_range(b"a", b"\0", 1), Some(0));
    }

    #[test]
    fn every_part_of_a_transaction_counts() {
        let put = |key| RequestOp::Put(PutRequest { key, ..Default::default() });
        let base = TxnRequest { success: vec![put(b"{u}1"), put(b"{u}2")], ..Default::default() };
        assert_eq!(shard_of_txn(&base, SHARDS), Ok(Some(shard_of(b"u", SHARDS))));
        assert_eq!(shard_of_txn(&TxnRequest::default(), SHARDS), Ok(None));
        let key = b"{v}";
        for stray in [
            put(key),
            RequestOp::Range(RangeRequest { key: b"{u}", range_end: key, ..Default::default() }),
            RequestOp::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
            RequestOp::Txn(TxnRequest {
                compare: vec![Compare { key, ..Default::default() }],
                ..Default::default()
            }),
        ] {
            let txn = TxnRequest { failure: vec![stray], ..base.clone() };
            assert_eq!(shard_of_txn(&txn, SHARDS), Err(CROSS_SHARD_TXN), "{txn:?}");
        }
    }

    #[test]
    fn a_shard_follows_a_slash() {
        assert_eq!(split_shard("a"), Some(("a", None)));
        assert_eq!(split_shard("a/12"), Some(("a", Some(12))));
        for text in ["a/", "a/+1", "a/1/2", "a/65536"] {
            assert_eq!(split_shard(text), None, "{text}");
        }
    }
}
