//! Parses the flags that give keyspaces ports of their own. A keyspace is an independent key-value
//! store within the cluster. Every cluster has a default keyspace, which needs none of these flags.
//! A new cluster also creates the keyspaces that they name.
//!
//! The flags' values have the form `name=URL,name=URL`, like `--initial-cluster`.
//!
//! Invariants:
//! - The result is sorted by name, and each name appears once.
//! - Every keyspace that any flag names has a client listen URL.

use std::collections::BTreeMap;

use shard::keyspace::{NAME_SIZE_BYTES_MAX, is_valid_name};

use super::url::{self, ListenAddress};
use super::values::Values;
use crate::base::config_error::ConfigError;

/// The addresses of one keyspace on this member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceSettings {
    /// The keyspace's name.
    pub name: String,
    /// Listen addresses for gRPC and HTTP clients.
    pub listen_client: Vec<ListenAddress>,
    /// Listen addresses for the binary protocol.
    pub listen_binary: Vec<ListenAddress>,
    /// The advertised client URLs.
    pub client_urls: Vec<String>,
    /// The advertised URLs of the binary protocol.
    pub binary_urls: Vec<String>,
}

const LISTEN: &str = "listen-keyspace-urls";
const LISTEN_BINARY: &str = "listen-keyspace-binary-urls";
const ADVERTISE: &str = "advertise-keyspace-urls";

/// Parses the keyspace flags. `default_urls` are the default keyspace's advertised client URLs;
/// their host is advertised for wildcard listen addresses.
pub fn check(
    values: &Values,
    default_urls: &[String],
) -> Result<Vec<KeyspaceSettings>, ConfigError> {
    let listened = pairs(LISTEN, values.text(LISTEN))?;
    let binary = pairs(LISTEN_BINARY, values.text(LISTEN_BINARY))?;
    let advertised = pairs(ADVERTISE, values.text(ADVERTISE))?;
    for (flag, named) in [(LISTEN_BINARY, &binary), (ADVERTISE, &advertised)] {
        if let Some(name) = named.keys().find(|name| !listened.contains_key(*name)) {
            return Err(ConfigError::Invalid(format!(
                "--{flag} names the keyspace {name}, but --{LISTEN} does not; add it there"
            )));
        }
    }
    let keyspaces = listened.into_iter().map(|(name, urls)| {
        let listen_client = url::merge_duplicates(url::check_listen(LISTEN, &urls)?);
        let explicit = binary.get(&name).map_or("", String::as_str);
        let listen_binary = url::check_listen(LISTEN_BINARY, explicit)?;
        let client_urls = match advertised.get(&name) {
            Some(urls) => url::check_advertised(ADVERTISE, urls)?,
            None => url::default_advertised(&listen_client, default_urls),
        };
        let binary_urls = url::default_advertised(&listen_binary, &client_urls);
        Ok(KeyspaceSettings { name, listen_client, listen_binary, client_urls, binary_urls })
    });
    keyspaces.collect()
}

/// Groups `name=URL` pairs into one comma-separated URL list per name.
fn pairs(flag: &str, text: &str) -> Result<BTreeMap<String, String>, ConfigError> {
    let mut named: BTreeMap<String, String> = BTreeMap::new();
    for pair in url::split(text) {
        let invalid = |reason: String| {
            ConfigError::Invalid(format!("invalid value {pair:?} for flag --{flag}: {reason}"))
        };
        let (name, url) =
            pair.split_once('=').ok_or_else(|| invalid("expected name=URL".to_owned()))?;
        if !is_valid_name(name) {
            return Err(invalid(format!(
                "a keyspace name consists of lowercase letters, digits and dashes, begins with a \
                 letter, has at most {NAME_SIZE_BYTES_MAX} characters, and is not 'default'"
            )));
        }
        let urls = named.entry(name.to_owned()).or_default();
        if !urls.is_empty() {
            urls.push(',');
        }
        urls.push_str(url);
    }
    Ok(named)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::values::{Invocation, read};

    fn checked(arguments: &[&str]) -> Result<Vec<KeyspaceSettings>, String> {
        let arguments: Vec<_> = arguments.iter().map(|it| (*it).to_owned()).collect();
        let Ok(Invocation::Run(values)) = read(&arguments, &[]) else { panic!("valid flags") };
        let default_urls = ["http://10.0.0.1:2379".to_owned()];
        check(&values, &default_urls).map_err(|error| error.to_string())
    }

    #[test]
    fn keyspaces_are_sorted_by_name() {
        let listen = "--listen-keyspace-urls=leases=http://127.0.0.1:7,events=http://0.0.0.0:5,\
                      events=https://10.0.0.1:6";
        let binary = "--listen-keyspace-binary-urls=events=http://0.0.0.0:8";
        let advertised_urls = "--advertise-keyspace-urls=leases=http://db:7";
        let keyspaces = checked(&[listen, binary, advertised_urls]).unwrap();
        let names: Vec<_> = keyspaces.iter().map(|keyspace| keyspace.name.as_str()).collect();
        assert_eq!(names, ["events", "leases"]);
        assert_eq!(keyspaces[0].client_urls, ["http://10.0.0.1:5", "https://10.0.0.1:6"]);
        assert_eq!(keyspaces[0].binary_urls, ["http://10.0.0.1:8"]);
        assert_eq!(keyspaces[1].client_urls, ["http://db:7"]);
        assert_eq!(checked(&[]), Ok(Vec::new()));
    }

    #[test]
    fn invalid_keyspace_flags_are_refused() {
        for (arguments, part) in [
            (vec!["--listen-keyspace-urls=http://127.0.0.1:5"], "name"),
            (vec!["--listen-keyspace-urls=default=http://127.0.0.1:5"], "not 'default'"),
            (vec!["--listen-keyspace-urls=a/b=http://127.0.0.1:5"], "lowercase letters"),
            (vec!["--listen-keyspace-urls=events=http://db:5"], "expected IP"),
            (vec!["--advertise-keyspace-urls=events=http://db:5"], "does not"),
        ] {
            let error = checked(&arguments).unwrap_err();
            assert!(error.contains(part), "{arguments:?}: {error}");
        }
    }
}
