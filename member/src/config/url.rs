//! Turns the URLs in flags into addresses to listen on and URLs to advertise. `net::url` has the
//! syntax.
//!
//! Invariants:
//! - A listen URL names an IP address, `localhost`, a socket path, or no host at all. Other host
//!   names are refused, because their addresses can change while the member runs.
//! - An advertised URL has the text that etcd would publish, so it gives the same member ID.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use net::url::{Place, Url};

use crate::base::config_error::ConfigError;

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
    Unix(PathBuf, Security),
}

/// What a listener accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Security {
    /// Only plaintext.
    Plain,
    /// Only TLS.
    Tls,
    /// Both, distinguished by the first byte.
    Either,
}

impl ListenAddress {
    /// Returns the socket address, or `None` for a Unix socket.
    pub fn socket(&self) -> Option<SocketAddr> {
        match self {
            ListenAddress::Tcp(address)
            | ListenAddress::Tls(address)
            | ListenAddress::Either(address) => Some(*address),
            ListenAddress::Unix(..) => None,
        }
    }

    /// Returns the path of a Unix socket.
    pub fn path(&self) -> Option<&Path> {
        match self {
            ListenAddress::Unix(path, _) => Some(path),
            ListenAddress::Tcp(_) | ListenAddress::Tls(_) | ListenAddress::Either(_) => None,
        }
    }

    /// What the address accepts.
    pub fn security(&self) -> Security {
        match self {
            ListenAddress::Tcp(_) => Security::Plain,
            ListenAddress::Tls(_) => Security::Tls,
            ListenAddress::Either(_) => Security::Either,
            ListenAddress::Unix(_, security) => *security,
        }
    }

    fn with_security(self, security: Security) -> ListenAddress {
        match self {
            ListenAddress::Unix(path, _) => ListenAddress::Unix(path, security),
            ListenAddress::Tcp(address)
            | ListenAddress::Tls(address)
            | ListenAddress::Either(address) => match security {
                Security::Plain => ListenAddress::Tcp(address),
                Security::Tls => ListenAddress::Tls(address),
                Security::Either => ListenAddress::Either(address),
            },
        }
    }

    /// Makes the address require TLS.
    pub fn with_tls(self) -> ListenAddress {
        self.with_security(Security::Tls)
    }

    /// Whether the address accepts TLS connections.
    pub fn accepts_tls(&self) -> bool {
        self.security() != Security::Plain
    }

    /// Whether the address refuses plaintext connections.
    pub fn requires_tls(&self) -> bool {
        self.security() == Security::Tls
    }

    /// The URL of the address without TLS.
    pub fn plain_url(&self) -> String {
        format!("{}://{self}", if self.path().is_some() { "unix" } else { "http" })
    }

    /// Whether both addresses need the same socket. All wildcard addresses are alike. Port 0 is
    /// never shared, because the kernel picks a different port each time.
    pub fn shares_socket_with(&self, other: &ListenAddress) -> bool {
        let (Some(one), Some(another)) = (self.socket(), other.socket()) else {
            return self.path() == other.path();
        };
        let are_wildcards = one.ip().is_unspecified() && another.ip().is_unspecified();
        one.port() != 0 && one.port() == another.port() && (one == another || are_wildcards)
    }
}

/// Removes duplicates. An address that is listed with and without TLS accepts both.
pub fn merge_duplicates(addresses: Vec<ListenAddress>) -> Vec<ListenAddress> {
    let mut merged: Vec<ListenAddress> = Vec::new();
    for address in addresses {
        match merged.iter_mut().find(|earlier| earlier.shares_socket_with(&address)) {
            Some(earlier) if earlier.security() == address.security() => {}
            Some(earlier) => *earlier = address.with_security(Security::Either),
            None => merged.push(address),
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
            ListenAddress::Unix(path, _) => write!(f, "{}", path.display()),
        }
    }
}

/// Splits a comma-separated list, dropping empty items.
pub fn split(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|url| !url.is_empty()).map(str::to_owned).collect()
}

/// Parses a comma-separated list of listen URLs, and merges its duplicates.
pub fn check_listen(flag: &str, list: &str) -> Result<Vec<ListenAddress>, ConfigError> {
    let addresses: Result<_, _> =
        split(list).iter().map(|url| check_listen_one(flag, url)).collect();
    addresses.map(merge_duplicates)
}

fn check_listen_one(flag: &str, text: &str) -> Result<ListenAddress, ConfigError> {
    let url = parse(flag, text)?;
    let address = match url.place() {
        Place::Unix(path) => ListenAddress::Unix(PathBuf::from(path), Security::Plain),
        Place::Tcp { host, port } => {
            let ip = match host.as_str() {
                "" => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
                "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
                _ => host.parse().map_err(|_| {
                    let text = format!("expected IP in URL for binding ({text}) of --{flag}");
                    ConfigError::Invalid(text)
                })?,
            };
            // As in Go, an empty port is port 0.
            let port = format!("0{port}")
                .parse()
                .map_err(|_| invalid(flag, text, "the port must be a number from 0 to 65535"))?;
            ListenAddress::Tcp(SocketAddr::new(ip.to_canonical(), port))
        }
    };
    Ok(if url.uses_tls() { address.with_tls() } else { address })
}

/// Validates a comma-separated list of advertised URLs. Returns each once, in its canonical form.
pub fn check_advertised(flag: &str, list: &str) -> Result<Vec<String>, ConfigError> {
    let mut urls = Vec::new();
    for text in split(list) {
        let url = parse(flag, &text)?.to_string();
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    Ok(urls)
}

/// Whether a comma-separated list of `URL` or `NAME=URL` items has a URL with TLS.
pub fn any_uses_tls(list: &str) -> bool {
    let uses_tls = |text: &str| Url::parse_allowing_slash(text).is_ok_and(|url| url.uses_tls());
    let named_uses_tls = |item: &str| item.split_once('=').is_some_and(|(_, url)| uses_tls(url));
    list.split(',').any(|item| uses_tls(item) || named_uses_tls(item))
}

/// Derives the URLs to advertise for `listened` when no flag names them.
///
/// A wildcard address takes the host of the first client URL. A loopback address is advertised only
/// if that host is loopback too.
pub fn default_advertised(listened: &[ListenAddress], client_urls: &[String]) -> Vec<String> {
    let client_host = client_urls.iter().find_map(|url| {
        let url = Url::parse_allowing_slash(url).ok()?;
        let authority = url.authority();
        let (host, _port) = authority.rsplit_once(':')?;
        matches!(url.place(), Place::Tcp { .. }).then(|| host.to_owned())
    });
    let is_client_local = client_host.as_ref().is_none_or(|host| {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    });
    let advertised_urls = listened.iter().filter_map(|listened| {
        // Skip Unix sockets, which are local, and port 0, which is not known until it is bound.
        let address = listened.socket().filter(|address| address.port() != 0)?;
        let scheme = if listened.accepts_tls() { "https" } else { "http" };
        if address.ip().is_unspecified() {
            let host = client_host.as_ref()?;
            return Some(format!("{scheme}://{host}:{}", address.port()));
        }
        let is_reachable = !address.ip().is_loopback() || is_client_local;
        is_reachable.then(|| format!("{scheme}://{address}"))
    });
    advertised_urls.collect()
}

fn parse(flag: &str, text: &str) -> Result<Url, ConfigError> {
    Url::parse_allowing_slash(text).map_err(|error| invalid(flag, text, error))
}

fn invalid(flag: &str, text: &str, reason: impl fmt::Display) -> ConfigError {
    ConfigError::Invalid(format!("invalid value {text:?} for flag --{flag}: {reason}"))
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
        let unusual = check("HTTP://:01/,http://u:p@[::ffff:127.0.0.1]:?x,unixs://a:0").unwrap();
        let texts: Vec<_> = unusual.iter().map(ListenAddress::plain_url).collect();
        assert_eq!(texts, ["http://0.0.0.0:1", "http://127.0.0.1:0", "unix://a:0"]);
        assert!(unusual[2].requires_tls());
    }

    #[test]
    fn invalid_listen_urls_are_refused_with_a_reason() {
        for (url, part) in [
            ("http://example.com:2379", "expected IP in URL for binding"),
            ("unixs://", "socket file"),
            ("ftp://127.0.0.1:2379", "URL scheme"),
            ("127.0.0.1:2379", "URL scheme"),
            ("http://127.0.0.1", "host:port"),
            ("http://127.0.0.1:99999", "the port"),
            ("http://127.0.0.1:1/path", "path"),
            ("http://", "host:port"),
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
    fn wildcards_of_one_port_and_urls_of_one_path_share_a_socket() {
        let addresses = check("http://0.0.0.0:1,http://[::]:1,http://:1,unix:///a,unixs:/a");
        let wildcard = ListenAddress::Tcp("0.0.0.0:1".parse().unwrap());
        assert_eq!(
            addresses.unwrap(),
            [wildcard, ListenAddress::Unix("/a".into(), Security::Either)]
        );
    }

    #[test]
    fn advertised_urls_are_canonical_and_distinct() {
        let list = "HTTP://a.example:1,unixs://x, http://a.example:1,http://b:1/";
        let urls = check_advertised("advertise-client-urls", list);
        assert_eq!(urls.unwrap(), ["http://a.example:1", "unixs://x", "http://b:1/"]);
    }

    #[test]
    fn tls_is_found_in_any_spelling() {
        for list in ["https://a:1", "http://a:1,unixs:a", "a=http://a:1,b= HTTPS://b:1"] {
            assert!(any_uses_tls(list), "{list}");
        }
        assert!(!any_uses_tls("https=http://a:1,unix:///https"));
    }
}
