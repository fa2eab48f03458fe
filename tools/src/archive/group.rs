//! The name of a *group*, which is an unsharded keyspace or one shard, and the paths of its files in
//! an archive.
//!
//! A keyspace that is dropped and created again has another ID, and so other paths. A restored cluster
//! may use an ID again; that keyspace then begins a timeline under the same paths.

use std::fmt;
use std::str::FromStr;

use api::keyspace::{KeyspaceInfo, SHARDS_MAX, is_valid_name};
use member::files::data_directory::DEFAULT_KEYSPACE;

/// The directory that has a directory for each group.
pub(super) const GROUPS_DIRECTORY: &str = "keyspaces";

/// A keyspace or shard with its own revisions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
    pub keyspace: String,
    /// The ID that `corestone ctl keyspace list` shows, or 0 for the default keyspace.
    pub id: u64,
    pub shards: u16,
    pub shard: u16,
}

impl Group {
    pub(super) fn default_keyspace() -> Group {
        Group { keyspace: DEFAULT_KEYSPACE.to_owned(), id: 0, shard: 0, shards: 1 }
    }

    /// The first shard of a listed keyspace.
    pub(super) fn first_of(KeyspaceInfo { name, id, options, .. }: &KeyspaceInfo) -> Group {
        Group { keyspace: name.clone(), id: *id, shard: 0, shards: options.shards }
    }

    /// All shards of this group's keyspace.
    pub(super) fn siblings(&self) -> impl DoubleEndedIterator<Item = Group> {
        (0..self.shards).map(|shard| Group { shard, ..self.clone() })
    }

    pub(super) fn is_default(&self) -> bool {
        self.keyspace == DEFAULT_KEYSPACE
    }

    /// Whether both are shards of one keyspace. Such groups are neighbours when sorted.
    pub(super) fn is_sibling_of(&self, other: &Group) -> bool {
        (&self.keyspace, self.id, self.shards) == (&other.keyspace, other.id, other.shards)
    }

    pub(super) fn directory_name(&self) -> String {
        let Group { keyspace, id, shard, shards } = self;
        format!("{keyspace}.{id:016x}.{shard}-of-{shards}")
    }

    /// Returns `None` for a name that [`Group::directory_name`] does not produce.
    pub(super) fn from_directory_name(name: &str) -> Option<Group> {
        let (keyspace, rest) = name.split_once('.')?;
        let (id, rest) = rest.split_once('.')?;
        let (shard, shards) = rest.split_once("-of-")?;
        let (id, shard) = (u64::from_str_radix(id, 16).ok()?, shard.parse().ok()?);
        let group =
            Group { keyspace: keyspace.to_owned(), id, shard, shards: shards.parse().ok()? };
        let is_valid = (group.is_default() || is_valid_name(keyspace))
            && (shard < group.shards && group.shards <= SHARDS_MAX);
        (is_valid && group.directory_name() == name).then_some(group)
    }

    pub(super) fn segments_directory(&self) -> String {
        format!("{GROUPS_DIRECTORY}/{}/segments", self.directory_name())
    }

    pub(super) fn bases_directory(&self) -> String {
        format!("{GROUPS_DIRECTORY}/{}/bases", self.directory_name())
    }

    pub(super) fn segment_path(&self, sequence: u64) -> String {
        format!("{}/{sequence:016}.seg", self.segments_directory())
    }

    /// The nonce keeps the bases of two processes, or of two attempts, apart.
    pub(super) fn base_path(&self, replay_from: u64, nonce: u64) -> String {
        format!("{}/{replay_from:016}-{nonce:016x}.db", self.bases_directory())
    }
}

impl fmt::Display for Group {
    /// Writes the name that selects the group in a request.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.shards {
            1 => f.write_str(&self.keyspace),
            _ => write!(f, "{}/{}", self.keyspace, self.shard),
        }
    }
}

/// The segment number in the name of a segment or a base. Other files have none.
pub(super) fn sequence_in(name: &str) -> Option<u64> {
    let (digits, rest) = name.split_at_checked(16)?;
    let is_base = rest.len() == 20 && rest.starts_with('-') && rest.ends_with(".db");
    let is_known = (rest == ".seg" || is_base) && digits.bytes().all(|it| it.is_ascii_digit());
    digits.parse().ok().filter(|_| is_known)
}

/// The value of `--keyspace`: `NAME`, or `NAME/SHARD`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Selector {
    pub keyspace: String,
    pub shard: Option<u16>,
}

impl Selector {
    pub(super) fn matches(&self, group: &Group) -> bool {
        self.keyspace == group.keyspace && self.shard.is_none_or(|shard| shard == group.shard)
    }
}

impl FromStr for Selector {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Selector, &'static str> {
        let (keyspace, shard) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
        let shard = shard.map(str::parse).transpose().map_err(|_| "a shard is a number")?;
        if keyspace != DEFAULT_KEYSPACE && !is_valid_name(keyspace) {
            return Err("a name has up to 32 lowercase letters, digits and dashes");
        }
        Ok(Selector { keyspace: keyspace.to_owned(), shard })
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.keyspace)?;
        self.shard.map_or(Ok(()), |shard| write!(f, "/{shard}"))
    }
}
