//! Describes the keyspaces that are created at run time, and maps keys to their shards.
//!
//! A *keyspace* is an independent store. It has one Raft group per *shard*. The default keyspace's
//! log records each such keyspace, and the list of them is called the *catalog*. Their groups are
//! *hosted*: many of them share one core, its WAL and its peer connections.
//!
//! Invariants:
//! - A hosted group's ID is never used twice in a cluster. It holds the index of the log entry that
//!   created the group, and the group's *slot*.
//! - No two existing groups have the same slot. The slot decides which core runs the group.
//!
//! Source: `docs/design/keyspaces.md`.

use xxhash_rust::xxh3::xxh3_64;

use crate::Reject;

/// The name of the keyspace that every member has.
pub const DEFAULT_NAME: &str = "default";
/// The ID of the default keyspace's Raft group.
pub const DEFAULT_GROUP: u64 = 1;
/// The maximum length of a keyspace name, in bytes.
pub const NAME_SIZE_BYTES_MAX: usize = 32;
/// The most hosted groups in a cluster, which is the sum of the shards of all its keyspaces.
pub const GROUPS_MAX: u16 = 2_048;
/// The most shards of one keyspace.
pub const SHARDS_MAX: u16 = 256;

const SLOT_BITS: u32 = 12;
/// The two highest bits of a hosted group's ID.
const HOSTED_TAG: u64 = 0b01;
const TAG_SHIFT: u32 = 62;
const _: () = assert!(GROUPS_MAX < 1 << SLOT_BITS);

/// The ID of a hosted group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostedId(u64);

impl HostedId {
    /// The group in `slot`, from 1 to [`GROUPS_MAX`], that the entry at `created_index` created.
    pub fn new(created_index: u64, slot: u16) -> HostedId {
        assert!((1..=GROUPS_MAX).contains(&slot));
        assert!(created_index < 1 << (TAG_SHIFT - SLOT_BITS));
        HostedId(HOSTED_TAG << TAG_SHIFT | created_index << SLOT_BITS | u64::from(slot))
    }

    /// The hosted group with this Raft group ID, or `None` for any other kind of group.
    pub fn from_group(group: u64) -> Option<HostedId> {
        let id = HostedId(group);
        (group >> TAG_SHIFT == HOSTED_TAG && (1..=GROUPS_MAX).contains(&id.slot())).then_some(id)
    }

    /// The Raft group ID, as the WAL, the page file and the peer protocol have it.
    pub fn group(self) -> u64 {
        self.0
    }

    /// The index of the default keyspace's log entry that created the group.
    pub fn created_index(self) -> u64 {
        (self.0 & !(HOSTED_TAG << TAG_SHIFT)) >> SLOT_BITS
    }

    /// The group's slot.
    pub fn slot(self) -> u16 {
        self.key().slot()
    }

    /// The short form of this ID.
    pub fn key(self) -> GroupKey {
        GroupKey(self.0 as u32)
    }
}

/// Addresses a group within one process: its slot, and enough of its creation index to distinguish
/// it from the slot's earlier groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupKey(u32);

impl GroupKey {
    /// The keyspace that a core serves unless the client names another: the default keyspace, or
    /// one that has a core to itself.
    pub const OWN: GroupKey = GroupKey(0);

    /// The group's slot, or 0 for [`GroupKey::OWN`].
    pub fn slot(self) -> u16 {
        (self.0 % (1 << SLOT_BITS)) as u16
    }

    /// The key as a number, which differs between the groups of one process.
    pub const fn number(self) -> u32 {
        self.0
    }
}

/// Which of a member's `hosts` cores for hosted groups runs the group in `slot`, counted from 0.
pub fn host_of(slot: u16, hosts: u16) -> u16 {
    slot % hosts
}

/// Whether `name` is allowed for a named keyspace. It becomes part of file names, so it may contain
/// only lowercase letters, digits and dashes. It must start with a letter, because `wal-0` belongs
/// to the default keyspace.
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let starts_with_letter = name.starts_with(|first: char| first.is_ascii_lowercase());
    let has_size = name.len() <= NAME_SIZE_BYTES_MAX;
    starts_with_letter && has_size && name.bytes().all(is_allowed) && name != DEFAULT_NAME
}

/// How much history a keyspace keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Retention {
    /// As the members' flags say for the default keyspace.
    #[default]
    Inherited,
    /// All of it, until a client compacts it.
    Unlimited,
    /// The history of this many seconds.
    Seconds(u64),
    /// This many revisions.
    Revisions(u64),
}

/// The settings that a keyspace is created with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyspaceOptions {
    /// The number of Raft groups, from 1 to [`SHARDS_MAX`]. With more than one, it is *sharded*.
    pub shards: u16,
    /// The storage quota of each shard. 0 stands for the members' flag, and a negative value for
    /// none.
    pub quota_bytes: i64,
    /// Automatic compaction.
    pub retention: Retention,
    /// Its first contents come from a backup, and it serves no client before they are complete.
    pub is_restored: bool,
}

impl Default for KeyspaceOptions {
    fn default() -> KeyspaceOptions {
        let retention = Retention::Inherited;
        KeyspaceOptions { shards: 1, quota_bytes: 0, retention, is_restored: false }
    }
}

impl KeyspaceOptions {
    /// Checks that a keyspace may be created with these settings.
    ///
    /// # Errors
    /// The limit that a setting is outside of.
    pub fn check(&self) -> Result<(), Reject> {
        if !(1..=SHARDS_MAX).contains(&self.shards) {
            return Err(Reject::ShardCountInvalid);
        }
        match self.retention {
            Retention::Seconds(0) | Retention::Revisions(0) => Err(Reject::RetentionInvalid),
            _ => Ok(()),
        }
    }
}

/// A change to the settings of an existing keyspace. `None` keeps a setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SettingsChange {
    /// The new value of [`KeyspaceOptions::quota_bytes`].
    pub quota_bytes: Option<i64>,
    /// The new value of [`KeyspaceOptions::retention`].
    pub retention: Option<Retention>,
}

/// How a keyspace came to exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyspaceKind {
    /// Every cluster has it.
    Default,
    /// A flag named it when the cluster was bootstrapped. It cannot be dropped.
    Fixed,
    /// It was created at run time.
    Hosted,
}

/// A keyspace as the list of keyspaces shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceInfo {
    /// Its name.
    pub name: String,
    /// The ID of its Raft group, or of the group of shard 0.
    pub id: u64,
    /// How it came to exist.
    pub kind: KeyspaceKind,
    /// Its settings. Unless it is hosted, they are the defaults, which stand for the members' flags.
    pub options: KeyspaceOptions,
}

/// A keyspace in the catalog. Only its quota and its retention change after its creation.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyspaceRecord {
    /// Its name.
    pub name: String,
    /// Its settings.
    pub options: KeyspaceOptions,
    /// The index of the log entry that created it.
    pub created_index: u64,
    /// The slot of shard 0. The other shards have the slots after it.
    pub first_slot: u16,
    /// The cluster's voters at its creation, in ascending order. They found its groups.
    pub initial_members: Vec<u64>,
    /// Set if it inherited its root from a cluster with authentication on: the password hash that
    /// the cluster's root had then, which is empty for a user without a password.
    pub root_password_hash: Option<String>,
}

impl KeyspaceRecord {
    /// The group of a shard.
    pub fn group(&self, shard: u16) -> HostedId {
        assert!(shard < self.options.shards);
        HostedId::new(self.created_index, self.first_slot + shard)
    }

    /// What clients may know of the keyspace.
    pub fn info(&self) -> KeyspaceInfo {
        let (name, id) = (self.name.clone(), self.group(0).group());
        KeyspaceInfo { name, id, kind: KeyspaceKind::Hosted, options: self.options }
    }

    /// The groups of all shards, in order.
    pub fn groups(&self) -> impl Iterator<Item = HostedId> {
        (0..self.options.shards).map(|shard| self.group(shard))
    }

    /// Which of a shard's `voters`, in ascending order of their IDs, should lead it. The quotients
    /// keep one core from getting all of a member's leaders if there are as many cores as members.
    pub fn preferred_leader(&self, shard: u16, voters: usize) -> usize {
        let spread = |number: u16| usize::from(number) + usize::from(number) / voters;
        (spread(self.first_slot) + spread(shard)) % voters
    }
}

impl std::fmt::Debug for KeyspaceRecord {
    /// Omits the password hash.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyspaceRecord")
            .field("name", &self.name)
            .field("options", &self.options)
            .field("created_index", &self.created_index)
            .field("first_slot", &self.first_slot)
            .field("initial_members", &self.initial_members)
            .finish_non_exhaustive()
    }
}

/// A key's *tag*: the bytes between its first `{` and the first `}` after that, unless there are
/// none.
pub fn tag_of(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|byte| *byte == b'{')? + 1..];
    Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]).filter(|tag| !tag.is_empty())
}

/// The shard that stores `key`: the 64-bit xxh3 of its tag, or else of the whole key, modulo
/// `shards`.
pub fn shard_of(key: &[u8], shards: u16) -> u16 {
    (xxh3_64(tag_of(key).unwrap_or(key)) % u64::from(shards)) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_id_holds_its_creation_index_and_slot() {
        let id = HostedId::new(77, GROUPS_MAX);
        assert_eq!((id.created_index(), id.slot()), (77, GROUPS_MAX));
        assert_eq!(HostedId::from_group(id.group()), Some(id));
        assert_ne!(id.key(), HostedId::new(78, GROUPS_MAX).key());
        for other in [0, 1, 1 << 62, u64::MAX, id.group() | 1 << 63] {
            assert_eq!(HostedId::from_group(other), None);
        }
    }

    #[test]
    fn keys_with_the_same_tag_share_a_shard() {
        assert_eq!(tag_of(b"a{user1}b{c}"), Some(&b"user1"[..]));
        for key in [&b"plain"[..], b"a{}b{c}", b"a{b", b"a}b{"] {
            assert_eq!(tag_of(key), None);
        }
        assert_eq!(shard_of(b"x{user1}", 251), shard_of(b"user1", 251));
    }

    #[test]
    fn names_are_safe_in_file_names() {
        assert!(["events", "k8s-leases", "a"].into_iter().all(is_valid_name));
        let long = "a".repeat(NAME_SIZE_BYTES_MAX + 1);
        let unfit = ["", "0", "default", "a/b", "..", "Events", "-a", "a b", &long];
        assert!(!unfit.into_iter().any(is_valid_name));
    }
}
