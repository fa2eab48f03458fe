//! Parses and validates listen URLs and advertised URLs, as strictly as etcd does.
//!
//! Invariants:
//! - A listen URL names an IP address, `localhost` or a socket path. Other host names are refused,
//!   because their addresses can change while the member runs.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use super::ConfigError;

/// An address that a listener binds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddress {
    /// A plaintext TCP address.
    Tcp(SocketAddr),
    /// A TCP address that requires TLS.
    Tls(SocketAddr),
    /// A TCP address that accepts both plaintext and TLS, distinguished by the first byte.
    Either(SocketAddr),
    /// A Unix socket at this path.
    Unix(PathBuf),
}

impl ListenAddress {
    /// Returns the socket address, or `None` for a Unix socket.
    pub fn socket(&self) -> Option<SocketAddr> {
        match self {
            ListenAddress::Tcp(address)
            | ListenAddress::Tls(address)
            | ListenAddress::Either(address) => Some(*address),
            ListenAddress::Unix(_) => None,
        }
    }

    /// Turns a plaintext TCP address into a TLS one; other addresses are unchanged.
    pub fn with_tls(self) -> ListenAddress {
        match self {
            ListenAddress::Tcp(address) => ListenAddress::Tls(address),
            other => other,
        }
    }

    /// Whether the address accepts TLS connections.
    pub fn accepts_tls(&self) -> bool {
        matches!(self, ListenAddress::Tls(_) | ListenAddress::Either(_))
    }
}

/// Removes duplicates. An address listed for both http and https becomes [`ListenAddress::Either`].
pub fn merge_duplicates(addresses: Vec<ListenAddress>) -> Vec<ListenAddress> {
    let mut merged: Vec<ListenAddress> = Vec::new();
    for address in addresses {
        // Port 0 is never a duplicate: the kernel picks a different port for each.
        let socket = address.socket().filter(|socket| socket.port() != 0);
        let same = |it: &ListenAddress| *it == address || socket.is_some() && it.socket() == socket;
        match (merged.iter().position(same), socket) {
            (Some(slot), Some(socket)) if merged[slot] != address => {
                merged[slot] = ListenAddress::Either(socket);
            }
            (Some(_), Some(_)) => {}
            _ => merged.push(address),
        }
    }
    merged
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ListenAddress::Tcp(address)
            | ListenAddress::Tls(address)
            | ListenAddress::Either(address) => write!(f, "{address}"),
            ListenAddress::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

/// Splits a comma-separated list, dropping empty items.
pub fn split(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|url| !url.is_empty()).map(str::to_owned).collect()
}

/// Parses a comma-separated list of listen URLs.
pub fn check_listen(flag: &str, list: &str) -> Result<Vec<ListenAddress>, ConfigError> {
    split(list).iter().map(|url| check_listen_one(flag, url)).collect()
}

fn check_listen_one(flag: &str, url: &str) -> Result<ListenAddress, ConfigError> {
    let (scheme, rest) = check_scheme(flag, url)?;
    if scheme == "unix" {
        return Ok(ListenAddress::Unix(PathBuf::from(rest)));
    }
    let (host, port) = check_host_port(flag, url, rest)?;
    let uses_tls = scheme == "https";
    let ip = if host == "localhost" {
        IpAddr::V4(Ipv4Addr::LOCALHOST)
    } else {
        host.trim_start_matches('[').trim_end_matches(']').parse().map_err(|_| {
            ConfigError::Invalid(format!("expected IP in URL for binding ({url}) of --{flag}"))
        })?
    };
    let address = SocketAddr::new(ip, port);
    Ok(if uses_tls { ListenAddress::Tls(address) } else { ListenAddress::Tcp(address) })
}

/// Validates a comma-separated list of advertised URLs.
pub fn check_advertised(flag: &str, list: &str) -> Result<Vec<String>, ConfigError> {
    let urls = split(list);
    for url in &urls {
        let (scheme, rest) = check_scheme(flag, url)?;
        if scheme != "unix" {
            check_host_port(flag, url, rest)?;
        }
    }
    Ok(urls)
}

/// Derives the URLs to advertise for `listened` when no flag names them.
///
/// A wildcard address takes the host of the first client URL. A loopback address is advertised only
/// if that host is loopback too.
pub fn default_advertised(listened: &[ListenAddress], client_urls: &[String]) -> Vec<String> {
    let client_host = client_urls.iter().find_map(|url| {
        let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
        let (host, _port) = rest?.rsplit_once(':')?;
        Some(host)
    });
    let is_client_local = client_host.is_none_or(|host| {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    });
    let advertised_urls = listened.iter().filter_map(|listened| {
        // Skip Unix sockets, which are local, and port 0, which is not known until it is bound.
        let address = listened.socket().filter(|address| address.port() != 0)?;
        let scheme = if listened.accepts_tls() { "https" } else { "http" };
        if address.ip().is_unspecified() {
            return client_host.map(|host| format!("{scheme}://{host}:{}", address.port()));
        }
        let is_reachable = !address.ip().is_loopback() || is_client_local;
        is_reachable.then(|| format!("{scheme}://{address}"))
    });
    advertised_urls.collect()
}

fn check_scheme<'a>(flag: &str, url: &'a str) -> Result<(&'a str, &'a str), ConfigError> {
    let invalid = |reason: &str| {
        ConfigError::Invalid(format!("invalid value {url:?} for flag --{flag}: {reason}"))
    };
    let (scheme, rest) = url
        .split_once("://")
        .ok_or_else(|| invalid("URL scheme must be http, https, unix, or unixs"))?;
    match scheme {
        "http" | "https" | "unix" if rest.is_empty() => Err(invalid("missing host in address")),
        "http" | "https" | "unix" => Ok((scheme, rest)),
        "unixs" => Err(ConfigError::refused(flag, url)),
        _ => Err(invalid("URL scheme must be http, https, unix, or unixs")),
    }
}

fn check_host_port<'a>(
    flag: &str,
    url: &str,
    rest: &'a str,
) -> Result<(&'a str, u16), ConfigError> {
    let invalid = |reason: &str| {
        ConfigError::Invalid(format!("invalid value {url:?} for flag --{flag}: {reason}"))
    };
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    if rest.contains('/') {
        return Err(invalid("URL must not contain a path"));
    }
    let (host, port) = rest
        .rsplit_once(':')
        .ok_or_else(|| invalid("URL address does not have the form \"host:port\""))?;
    let port = port.parse().map_err(|_| invalid("the port must be a number from 0 to 65535"))?;
    Ok((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(list: &str) -> Result<Vec<ListenAddress>, String> {
        check_listen("listen-client-urls", list).map_err(|error| error.to_string())
    }

    #[test]
    fn ip_addresses_localhost_and_socket_paths_are_bound() {
        let addresses =
            check("http://localhost:2379,http://[::1]:1,http://0.0.0.0:2,unix:///run/x").unwrap();
        let https = check("https://127.0.0.1:1").unwrap();
        assert!(matches!(https[..], [ListenAddress::Tls(_)]));
        let texts: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        assert_eq!(texts, ["127.0.0.1:2379", "[::1]:1", "0.0.0.0:2", "/run/x"]);
        assert_eq!(check("").unwrap(), []);
    }

    #[test]
    fn invalid_listen_urls_are_refused_with_a_reason() {
        for (url, part) in [
            ("http://example.com:2379", "expected IP in URL for binding"),
            ("unixs://x", "TLS"),
            ("ftp://127.0.0.1:2379", "URL scheme"),
            ("127.0.0.1:2379", "URL scheme"),
            ("http://127.0.0.1", "host:port"),
            ("http://127.0.0.1:99999", "the port"),
            ("http://127.0.0.1:1/path", "path"),
            ("http://", "missing host"),
        ] {
            let error = check(url).unwrap_err();
            assert!(error.contains(part), "{url}: {error}");
        }
    }

    #[test]
    fn unreachable_addresses_are_not_advertised() {
        let advertised_urls = |listened: &str, client: &str| {
            let clients = check_advertised("advertise-client-urls", client).unwrap();
            default_advertised(&check(listened).unwrap(), &clients).join(",")
        };
        let local = "http://127.0.0.1:2378";
        assert_eq!(advertised_urls(local, "http://localhost:2379"), local);
        assert_eq!(advertised_urls(local, "http://[::1]:2379"), local);
        assert_eq!(advertised_urls(local, ""), local);
        assert_eq!(advertised_urls(local, "http://a.example:2379"), "");
        assert_eq!(advertised_urls(local, "http://10.0.0.1:2379"), "");
        let any = "http://0.0.0.0:1,http://[::]:2";
        assert_eq!(advertised_urls(any, "unix://x,http://a.b:2379"), "http://a.b:1,http://a.b:2");
        assert_eq!(
            advertised_urls(any, "http://[fd00::1]:3"),
            "http://[fd00::1]:1,http://[fd00::1]:2"
        );
        assert_eq!(advertised_urls(any, ""), "");
        assert_eq!(advertised_urls("http://10.0.0.1:1", "http://a.b:2379"), "http://10.0.0.1:1");
        assert_eq!(
            advertised_urls("unix:///run/x,http://127.0.0.1:0", "http://127.0.0.1:2379"),
            ""
        );
    }

    #[test]
    fn an_address_listed_for_http_and_https_accepts_both() {
        let local = "http://127.0.0.1:1,https://localhost:1,http://127.0.0.1:2,http://127.0.0.1:2";
        let others = "unix:///a,unix:///b,http://127.0.0.1:0,http://127.0.0.1:0";
        let addresses = merge_duplicates(check(&format!("{local},{others}")).unwrap());
        assert_eq!(addresses.len(), 6);
        assert_eq!(addresses[0], ListenAddress::Either("127.0.0.1:1".parse().unwrap()));
        assert_eq!(addresses[1], ListenAddress::Tcp("127.0.0.1:2".parse().unwrap()));
    }

    #[test]
    fn names_may_be_advertised() {
        let urls = check_advertised("advertise-client-urls", "http://a.example:1,unix://x");
        assert_eq!(urls.unwrap(), ["http://a.example:1", "unix://x"]);
    }
}
