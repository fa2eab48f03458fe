//! A member's persistent identity, stored as `corestone.json` in its data directory. It records the
//! member and cluster IDs, and the origin: whether the member founded its cluster or joined it.
//!
//! The file is written at the member's first start. It is rewritten in only two cases:
//! - `--force-new-cluster` increments the *epoch*, which all members of a cluster share.
//! - Its lists of keyspaces change; see `start/keyspace_flags.rs`.
//!
//! Invariants:
//! - The IDs and the origin never change.
//! - A file with another format version or an unknown field is refused, because it may record a
//!   guarantee that this version would not keep.
//!
//! Source: docs/format/directory.md.

use serde::{Deserialize, Serialize};
use shard::config::{InitialMember, MemberOrigin};

/// Version of the data directory's layout and of the formats in its files.
pub const FORMAT_VERSION: u32 = 1;

/// A member's identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// The format version of the data directory.
    pub format_version: u32,
    /// The data-directory ID, chosen at random when the directory was created.
    #[serde(with = "hex")]
    pub birth_id: u64,
    /// The cluster ID.
    #[serde(with = "hex")]
    pub cluster_id: u64,
    /// The member ID.
    #[serde(with = "hex")]
    pub member_id: u64,
    /// The member's name at bootstrap.
    pub name: String,
    /// The number of cores at bootstrap.
    pub cores: u16,
    /// The names of the fixed keyspaces, which have a core each, sorted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keyspaces: Vec<String>,
    /// The names in `--listen-keyspace-urls` that are known to be no fixed keyspaces, sorted. Neither this
    /// release nor 0.2.4 takes them for such.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosted_keyspaces: Vec<String>,
    /// Says from which store the cluster began; see [`shard::epoch`].
    #[serde(default)]
    pub epoch: u64,
    /// How the member entered its cluster. Missing in directories that predate multi-member
    /// clusters.
    #[serde(default)]
    pub birth: Option<StoredOrigin>,
    /// The cluster has, since its bootstrap, refused peers whose certificates do not match their
    /// addresses. It is missing in a cluster that release 0.1.0 created.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checks_peer_addresses: bool,
}

/// How a member entered its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum StoredOrigin {
    /// It bootstrapped the cluster as one of these initial members.
    Founder(Vec<KnownMember>),
    /// It joined an existing cluster that had these other members.
    Joiner(Vec<KnownMember>),
}

/// A member as it was known when this data directory was created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KnownMember {
    /// The member ID.
    #[serde(with = "hex")]
    pub id: u64,
    /// The member's name in `--initial-cluster`.
    pub name: String,
    /// The member's peer URLs in `--initial-cluster`.
    pub peer_urls: Vec<String>,
}

impl Identity {
    /// Parses the identity file. The error describes what is wrong with it.
    pub fn parse(text: &str) -> Result<Identity, String> {
        // Check the version first, because a newer file may have unknown fields.
        let loose: serde_json::Value =
            serde_json::from_str(text).map_err(|error| error.to_string())?;
        match loose.get("format_version").and_then(serde_json::Value::as_u64) {
            Some(version) if version == u64::from(FORMAT_VERSION) => {}
            Some(version) => {
                return Err(format!(
                    "it has format version {version}, but this release of corestone supports \
                     {FORMAT_VERSION}"
                ));
            }
            None => return Err("it has no format version".to_owned()),
        }
        serde_json::from_value(loose).map_err(|error| error.to_string())
    }

    /// Serialises the identity as the file's JSON text.
    pub fn render(&self) -> String {
        assert!(self.format_version == FORMAT_VERSION);
        let mut text = serde_json::to_string_pretty(self)
            .expect("an identity is numbers and text, which JSON can hold");
        text.push('\n');
        text
    }

    /// Converts the stored origin for the shard. If none is stored, this member is the only initial
    /// member of its cluster, with `peer_urls`.
    pub fn origin(&self, peer_urls: &[String]) -> MemberOrigin {
        match &self.birth {
            Some(StoredOrigin::Founder(members)) => {
                MemberOrigin::Initial { members: initial_members(members) }
            }
            Some(StoredOrigin::Joiner(members)) => {
                MemberOrigin::Joined { members: initial_members(members) }
            }
            None => MemberOrigin::Initial {
                members: vec![InitialMember {
                    id: self.member_id,
                    name: self.name.clone(),
                    peer_urls: peer_urls.to_vec(),
                }],
            },
        }
    }
}

fn initial_members(members: &[KnownMember]) -> Vec<InitialMember> {
    let convert = |member: &KnownMember| InitialMember {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
    };
    members.iter().map(convert).collect()
}

impl From<InitialMember> for KnownMember {
    fn from(member: InitialMember) -> KnownMember {
        KnownMember { id: member.id, name: member.name, peer_urls: member.peer_urls }
    }
}

/// Serialises IDs as etcd prints them: hexadecimal without a prefix.
mod hex {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(id: &u64, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&format!("{id:016x}"))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        let text = String::deserialize(from)?;
        u64::from_str_radix(&text, 16).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(id: u64, name: &str) -> KnownMember {
        let peer_urls = vec![format!("http://{name}:2380")];
        KnownMember { id, name: name.to_owned(), peer_urls }
    }

    fn identity(birth: Option<StoredOrigin>) -> Identity {
        Identity {
            format_version: FORMAT_VERSION,
            birth_id: u64::MAX,
            cluster_id: 0xcdf8_1819_4e3a_8c32,
            member_id: 2,
            name: "m".to_owned(),
            cores: 1,
            keyspaces: vec!["events".to_owned()],
            hosted_keyspaces: vec!["jobs".to_owned()],
            epoch: 3,
            checks_peer_addresses: true,
            birth,
        }
    }

    #[test]
    fn identities_round_trip() {
        for birth in [
            None,
            Some(StoredOrigin::Founder(vec![known(1, "a"), known(2, "m")])),
            Some(StoredOrigin::Joiner(vec![known(1, "a")])),
        ] {
            let identity = identity(birth);
            assert_eq!(Identity::parse(&identity.render()), Ok(identity));
        }
    }

    #[test]
    fn a_file_without_an_origin_describes_a_one_member_cluster() {
        let text = "{\"format_version\": 1, \"birth_id\": \"0000000000000001\", \"cluster_id\": \
                    \"cdf818194e3a8c32\", \"member_id\": \"8e9e05c52164694d\", \"name\": \"m\", \
                    \"cores\": 2}";
        let identity = Identity::parse(text).unwrap();
        assert_eq!((identity.epoch, identity.keyspaces.len()), (0, 0));
        assert!(!identity.checks_peer_addresses);
        assert!(!identity.render().contains("checks_peer"), "the older release refuses the field");
        let urls = ["http://localhost:2380".to_owned()];
        let MemberOrigin::Initial { members } = identity.origin(&urls) else {
            panic!("expected an initial member")
        };
        assert_eq!(members.len(), 1);
        assert_eq!(members[0].id, 0x8e9e_05c5_2164_694d);
        assert_eq!(members[0].peer_urls, urls);
    }

    #[test]
    fn the_origin_keeps_the_stored_member_list() {
        let urls = ["http://elsewhere:1".to_owned()];
        let joiner = identity(Some(StoredOrigin::Joiner(vec![known(1, "a")])));
        let MemberOrigin::Joined { members } = joiner.origin(&urls) else {
            panic!("expected a joined member")
        };
        assert_eq!(members[0].peer_urls, ["http://a:2380"]);
        let initial = identity(Some(StoredOrigin::Founder(vec![known(1, "a"), known(2, "m")])));
        let MemberOrigin::Initial { members } = initial.origin(&urls) else {
            panic!("expected an initial member")
        };
        assert_eq!(members.len(), 2);
    }

    #[test]
    fn a_field_that_is_not_known_is_refused() {
        let text = identity(None).render().replace("\"cores\"", "\"encryption\": 1, \"cores\"");
        assert!(Identity::parse(&text).unwrap_err().contains("encryption"));
    }
}
