//! Decides which peer and client URLs a member advertises.
//!
//! As in etcd, a member that listens on `0.0.0.0` and would advertise the default `localhost` URL
//! advertises the address of its default route instead, which other machines can reach.

use std::net::Ipv4Addr;

use super::{Values, default_route, flags, url};
use crate::base::config_error::ConfigError;

/// etcd's default for `--initial-cluster`. Packaged configurations spell it out.
const DEFAULT_CLUSTER: &str = "default=http://localhost:2380";

/// Unsets `--initial-cluster` if it holds etcd's default where etcd would replace that default.
pub(super) fn drop_default_cluster(values: &mut Values) {
    let is_replaced = values.text("name") != "default" || has_discovery(values);
    if is_replaced && values.text("initial-cluster") == DEFAULT_CLUSTER {
        values.unset("initial-cluster");
    }
}

/// Returns the peer URLs, sorted.
pub(super) fn peer_urls(values: &Values) -> Result<Vec<String>, ConfigError> {
    let cluster = match values.text("initial-cluster") {
        "" if !has_discovery(values) => DEFAULT_CLUSTER,
        cluster => cluster,
    };
    // The member must advertise what the initial cluster lists for it.
    let own = format!("{}=http://localhost:2380", values.text("name"));
    let is_listed = cluster.split(',').any(|entry| entry == own);
    let host = || if is_listed { None } else { default_route::source_address() };
    urls(values, "initial-advertise-peer-urls", "listen-peer-urls", host).map(sorted)
}

/// Whether the peer URLs differ from their default, which packaged configurations spell out.
pub(super) fn are_peer_urls_named(values: &Values) -> bool {
    let name = "initial-advertise-peer-urls";
    flags::find(name).is_some_and(|flag| values.text(name) != flag.default)
}

/// Returns the client URLs, in the order in which they were written.
pub(super) fn client_urls(values: &Values) -> Result<Vec<String>, ConfigError> {
    // As in etcd, a configuration file may leave the advertised URL at its default.
    let is_explicit =
        values.is_set("listen-client-urls") && !values.is_from_file("listen-client-urls");
    if is_explicit && !values.is_set("advertise-client-urls") {
        return Err(ConfigError::Invalid(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly"
                .to_owned(),
        ));
    }
    urls(values, "advertise-client-urls", "listen-client-urls", default_route::source_address)
}

/// The advertised URLs of the binary port, if the member has one.
pub(super) fn binary_urls(
    values: &Values,
    listened: &[url::ListenAddress],
    client_urls: &[String],
    warnings: &mut Vec<String>,
) -> Result<Vec<String>, ConfigError> {
    let explicit = values.text("advertise-binary-urls");
    if explicit.is_empty() {
        return Ok(url::default_advertised(listened, client_urls));
    }
    let urls = url::check_advertised("advertise-binary-urls", explicit)?;
    if listened.is_empty() {
        let warning = "--advertise-binary-urls has no effect without --listen-binary-urls";
        warnings.push(warning.to_owned());
        return Ok(Vec::new());
    }
    Ok(urls)
}

/// Sorts a list and removes its duplicates, as etcd does with lists of URLs and hosts.
pub(super) fn sorted(mut list: Vec<String>) -> Vec<String> {
    list.sort();
    list.dedup();
    list
}

fn has_discovery(values: &Values) -> bool {
    ["discovery-srv", "discovery-endpoints"].iter().any(|flag| !values.text(flag).is_empty())
}

fn urls(
    values: &Values,
    flag: &str,
    listen_flag: &str,
    host: impl FnOnce() -> Option<Ipv4Addr>,
) -> Result<Vec<String>, ConfigError> {
    let urls = url::check_advertised(flag, values.text(flag))?;
    let is_default = flags::find(flag).is_some_and(|flag| urls == [flag.default]);
    let first = values.list(listen_flag).into_iter().min().unwrap_or_default();
    let port = first.split_once("://0.0.0.0:").and_then(|(_, port)| port.parse::<u16>().ok());
    let port = port.filter(|port| is_default && *port != 0);
    Ok(port.and_then(|port| Some(vec![format!("http://{}:{port}", host()?)])).unwrap_or(urls))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Invocation, read};

    fn values(flags: &[&str]) -> Values {
        let flags: Vec<_> = flags.iter().map(|flag| format!("--{flag}")).collect();
        let Ok(Invocation::Run(values)) = read(&flags, &[]) else { panic!("valid flags") };
        values
    }

    #[test]
    fn a_wildcard_listener_replaces_only_the_default_url() {
        let advertised = |flags: &[&str], host: Option<[u8; 4]>| {
            let host = || host.map(Ipv4Addr::from);
            urls(&values(flags), "advertise-client-urls", "listen-client-urls", host).unwrap()
        };
        let (any, host) = ("listen-client-urls=http://0.0.0.0:7", Some([10, 0, 0, 1]));
        assert_eq!(advertised(&[any], host), ["http://10.0.0.1:7"]);
        assert_eq!(advertised(&[any], None), ["http://localhost:2379"]);
        assert_eq!(advertised(&[any, "advertise-client-urls=http://a:7"], host), ["http://a:7"]);
        let local = "listen-client-urls=http://127.0.0.1:7";
        assert_eq!(advertised(&[local], host), ["http://localhost:2379"]);
    }

    #[test]
    fn a_peer_url_that_the_initial_cluster_lists_is_kept() {
        let any = "listen-peer-urls=http://0.0.0.0:2380";
        for flags in [&[any][..], &[any, "name=a", "initial-cluster=a=http://localhost:2380"]] {
            assert_eq!(peer_urls(&values(flags)).unwrap(), ["http://localhost:2380"]);
        }
    }
}
