//! Works out the members of etcd's cluster at the end of a member's log.
//!
//! Before 3.6, etcd takes its members from the *v2 store*, a JSON tree in the newest `.snap` file,
//! and from the membership changes after it. The database's copy may be wrong there: it can miss a
//! promotion, or keep the members from before a restore. Later releases still write that file. Like
//! etcd, this module passes over a missing or corrupt file, and takes an older one or the whole log.
//! The database's copy is the last resort.
//!
//! Invariants:
//! - A change that etcd rejects when it applies it has no effect here either.
//! - Every member has a non-zero ID and valid peer URLs, and there is a voter.
//!
//! Source: etcd's server/etcdserver/api/membership.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;

use net::url::Url;
use prost::Message;
use serde::Deserialize;
use shard::config::InitialMember;

use super::ImportError;
use super::original::Original;
use super::wal::Position;
use crate::files::identity::KnownMember;
use crate::restore::file::BackupFile;

/// A member, as etcd stores it in JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Member {
    pub id: u64,
    pub name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    pub is_learner: bool,
    /// In a membership change: it promotes the member instead of adding it.
    is_promote: bool,
}

impl Member {
    pub fn peer_urls(&self) -> &[String] {
        self.peer_urls.as_deref().unwrap_or_default()
    }

    pub fn known(&self) -> KnownMember {
        KnownMember { id: self.id, name: self.name.clone(), peer_urls: self.peer_urls().to_vec() }
    }
}

/// The members of a cluster, and the IDs that it will not use again.
#[derive(Clone, Debug, Default)]
pub(super) struct Membership {
    pub members: BTreeMap<u64, Member>,
    pub removed_ids: BTreeSet<u64>,
    /// Whether the v2 store holds keys of clients.
    pub has_v2_keys: bool,
}

#[derive(Message)]
struct Change {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    member_id: u64,
    #[prost(bytes, tag = "4")]
    member: Vec<u8>,
}

/// A `.snap` file.
#[derive(Message)]
struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    crc: u32,
    #[prost(bytes, tag = "2")]
    snapshot: Vec<u8>,
}

#[derive(Message)]
struct Snapshot {
    #[prost(bytes, tag = "1")]
    v2_store: Vec<u8>,
}

/// The v2 store, or one of its nodes.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Node {
    root: Option<Box<Node>>,
    value: String,
    children: Option<BTreeMap<String, Node>>,
}

impl Node {
    fn child(&self, name: &str) -> Option<&Node> {
        self.children.as_ref()?.get(name)
    }

    fn children_of(&self, path: &[&str]) -> impl Iterator<Item = (&String, &Node)> + use<'_> {
        let node = path.iter().try_fold(self, |node, name| node.child(name));
        node.into_iter().flat_map(|node| node.children.iter().flatten())
    }
}

impl Membership {
    /// Reads the members of `original`, whose directory `member` is at `path`.
    pub fn read(
        original: &Original,
        path: &Path,
        learners_max: usize,
    ) -> Result<Membership, ImportError> {
        let (log, stored) = (&original.log, Membership::in_database(&original.database)?);
        let (mut membership, index) = Membership::in_newest_snapshot(&log.usable_snapshots, path)?
            .unwrap_or_else(|| (stored.clone(), original.applied.index));
        for entry in log.entries.iter().filter(|it| it.is_member_change() && index < it.index) {
            let reason = || format!("the membership change in entry {} is corrupt", entry.index);
            let applied = membership.apply(&entry.data, &stored, learners_max);
            applied.ok_or_else(|| ImportError::corrupt(path)(reason()))?;
        }
        // A member that joined publishes its name later, in an entry that is not a change.
        for member in membership.members.values_mut() {
            if let Some(known) = stored.members.get(&member.id).filter(|it| !it.name.is_empty()) {
                member.name.clone_from(&known.name);
            }
        }
        membership.check().map_err(ImportError::corrupt(path))?;
        Ok(membership)
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| !member.is_learner)
    }

    /// The voters, with which the new store begins.
    pub fn initial_members(&self) -> Vec<InitialMember> {
        let initial = |member: &Member| InitialMember {
            id: member.id,
            name: member.name.clone(),
            peer_urls: member.peer_urls().to_vec(),
        };
        self.voters().map(initial).collect()
    }

    fn in_database(database: &BackupFile) -> Result<Membership, ImportError> {
        let mut membership = Membership::default();
        let corrupt = || database.refuse("a member's record is corrupt");
        database.for_each("members", |_, value| {
            let member: Member = serde_json::from_slice(value).map_err(|_| corrupt())?;
            membership.members.insert(member.id, member);
            Ok(())
        })?;
        database.for_each("members_removed", |key, _| {
            let id = str::from_utf8(key).ok().and_then(parse_id);
            membership.removed_ids.insert(id.ok_or_else(corrupt)?);
            Ok(())
        })?;
        Ok(membership)
    }

    /// The members in the first of `snapshots` that has an intact file, and its index.
    fn in_newest_snapshot(
        snapshots: &[Position],
        path: &Path,
    ) -> Result<Option<(Membership, u64)>, ImportError> {
        for &Position { term, index } in snapshots {
            let file = path.join(format!("snap/{term:016x}-{index:016x}.snap"));
            let found = match std::fs::read(&file) {
                _ if index == 0 => Some(Membership::default()),
                Ok(bytes) => Membership::in_snapshot(&bytes),
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                Err(error) => return Err(ImportError::unreadable(&file, error)),
            };
            if let Some(membership) = found {
                return Ok(Some((membership, index)));
            }
        }
        Ok(None)
    }

    /// Returns `None` if the file is corrupt.
    fn in_snapshot(bytes: &[u8]) -> Option<Membership> {
        let file = SnapshotFile::decode(bytes).ok()?;
        if crc32c::crc32c(&file.snapshot) != file.crc {
            return None;
        }
        let store = Snapshot::decode(&file.snapshot[..]).ok()?.v2_store;
        let root = serde_json::from_slice::<Node>(&store).ok()?.root?;
        let has_v2_keys = root.children_of(&["1"]).next().is_some();
        let mut membership = Membership { has_v2_keys, ..Membership::default() };
        for (id, node) in root.children_of(&["0", "members"]) {
            let parse = |node: &Node| serde_json::from_str::<Member>(&node.value).ok();
            let name = node.child("attributes").and_then(parse).unwrap_or_default().name;
            let member =
                Member { id: parse_id(id)?, name, ..parse(node.child("raftAttributes")?)? };
            membership.members.insert(member.id, member);
        }
        for (id, _) in root.children_of(&["0", "removed_members"]) {
            membership.removed_ids.insert(parse_id(id)?);
        }
        Some(membership)
    }

    /// Applies a change, unless etcd rejects it. Returns `None` if it is corrupt.
    fn apply(&mut self, data: &[u8], stored: &Membership, learners_max: usize) -> Option<()> {
        let Change { kind, member_id: id, member } = Change::decode(data).ok()?;
        if self.removed_ids.contains(&id) {
            return Some(());
        }
        if kind == CHANGE_REMOVE {
            self.removed_ids.extend(self.members.remove(&id).map(|_| id));
            return Some(());
        }
        let new = Member { id, ..serde_json::from_slice(&member).ok()? };
        let others = self.members.values().filter(|other| other.id != id);
        let is_url_taken =
            others.flat_map(Member::peer_urls).any(|url| new.peer_urls().contains(url));
        // The limit may have been another then, so the database decides for what it knows.
        let is_over_limit = new.is_learner
            && learners_max <= self.members.len() - self.voters().count()
            && !stored.members.contains_key(&id)
            && !stored.removed_ids.contains(&id);
        match (kind, self.members.get_mut(&id)) {
            (CHANGE_ADD | CHANGE_ADD_LEARNER, Some(old)) => old.is_learner &= !new.is_promote,
            (CHANGE_ADD | CHANGE_ADD_LEARNER, None) => {
                if !new.is_promote && !is_url_taken && !is_over_limit {
                    self.members.insert(id, new);
                }
            }
            (CHANGE_UPDATE, Some(old)) if !is_url_taken => old.peer_urls = new.peer_urls,
            (CHANGE_UPDATE, _) => {}
            _ => return None,
        }
        Some(())
    }

    fn check(&self) -> Result<(), String> {
        let voters = self.voters().count();
        if voters == 0 || MEMBERS_MAX < self.members.len() {
            let count = self.members.len();
            return Err(format!(
                "its cluster has {count} members, of which {voters} vote; corestone needs a voter, \
                 and supports {MEMBERS_MAX} members"
            ));
        }
        let is_invalid = |member: &&Member| {
            let urls = member.peer_urls();
            member.id == 0
                || self.removed_ids.contains(&member.id)
                || urls.is_empty()
                || urls.iter().any(|url| Url::parse_allowing_slash(url).is_err())
        };
        match self.members.values().find(is_invalid) {
            Some(member) => Err(format!("member {:x} has an invalid ID or peer URL", member.id)),
            None => Ok(()),
        }
    }
}

fn parse_id(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

const CHANGE_ADD: i32 = 0;
const CHANGE_REMOVE: i32 = 1;
const CHANGE_UPDATE: i32 = 2;
const CHANGE_ADD_LEARNER: i32 = 3;
/// The most members that a Raft configuration holds.
const MEMBERS_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn after(changes: &[(i32, u64, Value)], stored: &Membership) -> Membership {
        let mut membership = Membership::default();
        for (kind, member_id, member) in changes.iter().cloned() {
            let change = Change { kind, member_id, member: member.to_string().into_bytes() };
            membership.apply(&change.encode_to_vec(), stored, 1).unwrap();
        }
        membership
    }

    fn at(host: &str, is_learner: bool) -> Value {
        json!({"peerURLs": [format!("http://{host}:1")], "isLearner": is_learner})
    }

    #[test]
    fn changes_that_etcd_rejects_have_no_effect() {
        let promote = json!({"peerURLs": null, "isPromote": true});
        let changes = [
            (CHANGE_ADD, 1, at("a", false)),
            (CHANGE_ADD, 2, at("a", false)),
            (CHANGE_ADD, 3, at("c", false)),
            (CHANGE_REMOVE, 3, Value::Null),
            (CHANGE_ADD, 3, at("c", false)),
            (CHANGE_REMOVE, 4, Value::Null),
            (CHANGE_ADD_LEARNER, 5, at("e", true)),
            (CHANGE_ADD_LEARNER, 6, at("f", true)),
            (CHANGE_ADD, 5, promote.clone()),
            (CHANGE_ADD, 7, promote),
            (CHANGE_UPDATE, 5, at("a", false)),
            (CHANGE_UPDATE, 1, at("z", false)),
        ];
        let membership = after(&changes, &Membership::default());
        let voters = membership.voters().map(|it| (it.id, it.peer_urls()[0].as_str()));
        assert_eq!(Vec::from_iter(voters), [(1, "http://z:1"), (5, "http://e:1")]);
        assert_eq!(
            (membership.members.len(), Vec::from_iter(&membership.removed_ids)),
            (2, vec![&3])
        );
        membership.check().unwrap();
        // etcd ran with a higher --max-learners.
        let stored = after(&[(CHANGE_ADD_LEARNER, 6, at("f", true))], &Membership::default());
        assert!(after(&changes, &stored).members[&6].is_learner);
        assert!(stored.check().unwrap_err().contains("0 vote"));
    }

    #[test]
    fn a_snapshot_gives_the_members_unless_it_is_corrupt() {
        let directory = |children: Value| json!({"Children": children});
        let member = directory(json!({
            "raftAttributes": {"Value": at("a", true).to_string(), "Children": null},
            "attributes": {"Value": r#"{"name":"m1"}"#},
        }));
        let cluster = directory(json!({
            "members": directory(json!({"1f": member})),
            "removed_members": directory(json!({"a": {}})),
        }));
        let root = directory(json!({"0": cluster, "1": directory(json!({"key": {}}))}));
        let v2_store = json!({"Root": root}).to_string().into_bytes();
        let snapshot = Snapshot { v2_store }.encode_to_vec();
        let bytes = SnapshotFile { crc: crc32c::crc32c(&snapshot), snapshot }.encode_to_vec();
        let membership = Membership::in_snapshot(&bytes).unwrap();
        let member = &membership.members[&0x1f];
        assert!(member.is_learner && member.name == "m1" && membership.has_v2_keys);
        assert!(membership.removed_ids.contains(&10));
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert!(Membership::in_snapshot(&flipped).is_none(), "{at}");
            assert!(Membership::in_snapshot(&bytes[..at]).is_none(), "{at}");
        }
    }
}
