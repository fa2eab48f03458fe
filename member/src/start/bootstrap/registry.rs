//! Interprets the keys that a discovery service holds for one token.
//!
//! Under `/_etcd/registry/TOKEN`, the operator stores the cluster's size in `_config/size`, and
//! each member stores its `name=url` entries in `members/ID`.
//!
//! Invariants:
//! - The cluster consists of the members whose keys were created first, so all members agree on it.
//! - The token is a secret: no message contains it, or a key.
//!
//! Source: etcd's `server/etcdserver/api/v3discovery/discovery.go`.

use net::etcd::proto::mvccpb::KeyValue;

use crate::config::initial_cluster::InitialCluster;

/// One member's view of the keys of a token.
pub(super) struct Registry {
    root: String,
    name: String,
    /// The key under which this member registers.
    pub own_key: String,
}

/// A member that has registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Registration {
    /// Its `name=url` entries.
    pub entries: String,
    pub is_own: bool,
}

impl Registry {
    pub fn new(token: &str, name: &str, member_id: u64) -> Registry {
        // etcd joins the token as a path.
        let mut parts = vec!["_etcd", "registry"];
        for part in token.split('/') {
            match part {
                "" | "." => {}
                ".." => drop(parts.pop()),
                part => parts.push(part),
            }
        }
        let root: String = parts.into_iter().flat_map(|part| ["/", part]).collect();
        Registry { own_key: format!("{root}/members/{member_id:x}"), name: name.to_owned(), root }
    }

    pub fn size_key(&self) -> String {
        format!("{}/_config/size", self.root)
    }

    /// The first key and the end of the range that holds the registrations.
    pub fn members_range(&self) -> (String, String) {
        (format!("{}/members", self.root), format!("{}/membert", self.root))
    }

    /// Returns the first `size` registrations. A value without a `=` is not one.
    ///
    /// # Errors
    /// The cluster is complete without this member, or another member has its name.
    pub fn members(
        &self,
        mut keys: Vec<KeyValue>,
        size: usize,
    ) -> Result<Vec<Registration>, String> {
        keys.sort_by_key(|key| key.create_revision);
        let valid = keys.iter().filter(|key| key.value.contains(&b'=')).take(size);
        let registration = |key: &KeyValue| Registration {
            entries: String::from_utf8_lossy(&key.value).trim().to_owned(),
            is_own: key.key == self.own_key.as_bytes(),
        };
        let members: Vec<_> = valid.map(registration).collect();
        if members.len() == size && !members.iter().any(|member| member.is_own) {
            return Err(format!(
                "discovery: cluster is full: {size} other members have registered with this token. \
                 Use a new token for each cluster, and add later members with `member add`"
            ));
        }
        let has_own_name = |member: &&Registration| {
            member.entries.split_once('=').is_some_and(|(name, _)| name == self.name)
        };
        if let Some(other) = members.iter().filter(|member| !member.is_own).find(has_own_name) {
            return Err(format!(
                "discovery: another member has registered as {}. Give each member its own --name; \
                 if this member's peer URLs have changed, use a new token",
                other.entries
            ));
        }
        Ok(members)
    }
}

/// Parses the value of the size key.
pub(super) fn size_of(key: Option<&KeyValue>) -> Result<usize, String> {
    let remedy = "put the number of initial members in /_etcd/registry/TOKEN/_config/size on the \
                  discovery service, where TOKEN is --discovery-token";
    let key = key.ok_or_else(|| format!("discovery: size key not found; {remedy}"))?;
    let size = str::from_utf8(&key.value).ok().and_then(|text| text.parse().ok());
    size.filter(|size| 0 < *size).ok_or_else(|| format!("discovery: size key is bad; {remedy}"))
}

/// Combines the registrations of a complete cluster.
pub(super) fn cluster_of(members: &[Registration]) -> Result<InitialCluster, String> {
    let entries: Vec<_> = members.iter().map(|member| &*member.entries).collect();
    let cluster = InitialCluster::parse(&entries.join(","))
        .map_err(|error| format!("discovery: invalid peer URL: {error}"))?;
    if cluster.count() != members.len() {
        return Err(format!(
            "discovery: {} members registered as {cluster}; give each member its own --name, and \
             use a new token",
            members.len()
        ));
    }
    Ok(cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(id: &str, value: &str, create_revision: i64) -> KeyValue {
        let key = format!("/_etcd/registry/t/members/{id}").into();
        KeyValue { key, value: value.to_owned().into(), create_revision, ..KeyValue::default() }
    }

    #[test]
    fn the_token_is_joined_as_a_path() {
        for token in ["a/b", "/a//b/", "./a/c/../b"] {
            let registry = Registry::new(token, "m", 0xab);
            assert_eq!(registry.own_key, "/_etcd/registry/a/b/members/ab");
            assert_eq!(registry.size_key(), "/_etcd/registry/a/b/_config/size");
        }
    }

    #[test]
    fn the_first_valid_registrations_form_the_cluster() {
        let keys = || {
            let [a, b, c] = ["a=http://h:1", " b=http://h:2\n", "c=http://h:3"];
            vec![key("a", a, 9), key("b", b, 4), key("c", c, 5), key("d", "junk", 1)]
        };
        let members = Registry::new("t", "c", 0xc).members(keys(), 2).unwrap();
        assert_eq!(cluster_of(&members).unwrap().to_string(), "b=http://h:2,c=http://h:3");
        let late = Registry::new("t", "a", 0xa);
        assert!(late.members(keys(), 2).unwrap_err().contains("cluster is full"));
        assert_eq!(late.members(keys(), 4).unwrap().len(), 3);
        let error = Registry::new("t", "b", 0xe).members(keys(), 4).unwrap_err();
        assert!(error.contains("registered as b=http://h:2"), "{error}");
    }

    #[test]
    fn unusable_values_are_explained() {
        assert_eq!(size_of(Some(&key("", "+3", 1))), Ok(3));
        assert!(size_of(None).unwrap_err().contains("size key not found"));
        for value in ["", "0", "-1", "3 ", "three"] {
            assert!(size_of(Some(&key("", value, 1))).unwrap_err().contains("size key is bad"));
        }
        for (entries, part) in [("b=ftp://h:2", "invalid peer URL"), ("a=http://h:2", "own --name")]
        {
            let members = ["a=http://h:1", entries]
                .map(|entries| Registration { entries: entries.to_owned(), is_own: false });
            assert!(cluster_of(&members).unwrap_err().contains(part), "{entries}");
        }
    }
}
