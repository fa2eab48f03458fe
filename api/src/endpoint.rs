//! Parses the address of a server, for the client library and for every command. It takes the forms of etcd's
//! Go client, and the port may be left out.
//!
//! Invariants:
//! - `https` and `unixs` endpoints always use TLS, and `http` endpoints never do. The others use it
//!   if the caller has configured it.
//! - An error never repeats the text, which may hold a password.

use std::fmt;
use std::str::FromStr;

/// The default client port.
const PORT_DEFAULT: u16 = 2379;

/// A server to connect to. It is displayed as it was given, with the port added if it had none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    text: String,
    /// Where the server listens.
    pub address: Address,
    /// Whether it uses TLS, if the scheme decides that.
    pub tls: Option<bool>,
}

/// Where a server listens. It is displayed as `host:port` or as the path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// A host name or IP address, without brackets, and a port.
    Tcp(String, u16),
    /// The path of a Unix socket.
    Unix(String),
}

/// The text is not an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "an endpoint must be HOST:PORT, http://HOST:PORT, https://HOST:PORT, unix://PATH or \
     unixs://PATH"
)]
pub struct InvalidEndpoint;

impl Endpoint {
    /// Whether a connection uses TLS, given whether the caller has configured TLS.
    pub fn uses_tls(&self, is_configured: bool) -> bool {
        self.tls.unwrap_or(is_configured)
    }

    /// The name that the server's certificate must have. For a Unix socket, it is the file's name
    /// up to a colon, so that `unixs://localhost:2379` works with a certificate for `localhost`.
    pub fn host(&self) -> &str {
        match &self.address {
            Address::Tcp(host, _) => host,
            Address::Unix(path) => {
                let name = path.rsplit('/').next().unwrap_or_default();
                name.rsplit_once(':').map_or(name, |(host, _)| host)
            }
        }
    }
}

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Endpoint, InvalidEndpoint> {
        // Scripts copy the URLs of `member list -w fields` with their quotes, which etcdctl accepts.
        let text = text.trim().trim_matches('"');
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        let (tls, prefix, authority) =
            match (&*scheme.to_ascii_lowercase(), rest.strip_prefix("//")) {
                // `unix:2379` is a host and a port.
                (scheme @ ("unix" | "unixs"), path) if rest.parse::<u16>().is_err() => {
                    let path = Some(path.unwrap_or(rest)).filter(|path| !path.is_empty());
                    let address = Address::Unix(path.ok_or(InvalidEndpoint)?.to_owned());
                    let tls = (scheme == "unixs").then_some(true);
                    return Ok(Endpoint { text: text.to_owned(), address, tls });
                }
                // As in etcd's client, a URL's path is ignored.
                (scheme @ ("http" | "tcp" | "https"), Some(rest)) => {
                    let authority = rest.split('/').next().unwrap_or_default();
                    (Some(scheme == "https"), &text[..text.len() - rest.len()], authority)
                }
                _ => (None, "", text.strip_suffix('/').unwrap_or(text)),
            };
        let (host, port) =
            split_port(authority).filter(|_| !text.contains('@')).ok_or(InvalidEndpoint)?;
        let text = if port.is_some() {
            text.to_owned()
        } else {
            format!("{prefix}{authority}:{PORT_DEFAULT}")
        };
        Ok(Endpoint {
            text,
            address: Address::Tcp(host.to_owned(), port.unwrap_or(PORT_DEFAULT)),
            tls,
        })
    }
}

/// Returns the host without its brackets, and the port if there is one.
fn split_port(authority: &str) -> Option<(&str, Option<u16>)> {
    let (host, rest) = match authority.strip_prefix('[') {
        Some(bracketed) => bracketed.split_once(']')?,
        None => authority.split_at(authority.find(':').unwrap_or(authority.len())),
    };
    let port = if rest.is_empty() { None } else { Some(rest.strip_prefix(':')?.parse().ok()?) };
    let host = if host.is_empty() && port.is_some() { "localhost" } else { host };
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~%:".contains(&byte);
    (!host.is_empty() && host.bytes().all(is_allowed)).then_some((host, port))
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(host, port) if host.contains(':') => write!(f, "[{host}]:{port}"),
            Address::Tcp(host, port) => write!(f, "{host}:{port}"),
            Address::Unix(path) => f.write_str(path),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_decides_the_address_and_the_use_of_tls() {
        for (text, address, host, tls) in [
            ("a.example:1", "a.example:1", "a.example", None),
            (" :1", "localhost:1", "localhost", None),
            ("\"http://[::1]:1/\"", "[::1]:1", "::1", Some(false)),
            ("HTTPS://10.0.0.1:1/v3", "10.0.0.1:1", "10.0.0.1", Some(true)),
            ("tcp://a", "a:2379", "a", Some(false)),
            ("unix:2379", "unix:2379", "unix", None),
            ("unix:///run/s@1", "/run/s@1", "s@1", None),
            ("unix:run/s", "run/s", "s", None),
            ("unixs://localhost:1", "localhost:1", "localhost", Some(true)),
        ] {
            let endpoint: Endpoint = text.parse().expect(text);
            assert_eq!(
                (&*endpoint.address.to_string(), endpoint.host(), endpoint.tls),
                (address, host, tls)
            );
            assert_eq!(
                matches!(endpoint.address, Address::Unix(_)),
                text.starts_with("unix") && host != "unix"
            );
        }
    }

    #[test]
    fn only_a_missing_port_changes_the_text() {
        let shown = ["a", "[::1]", "http://a/", "HTTP://a:1/"]
            .map(|it| it.parse::<Endpoint>().unwrap().to_string());
        assert_eq!(shown, ["a:2379", "[::1]:2379", "http://a:2379", "HTTP://a:1/"]);
    }

    #[test]
    fn other_texts_are_refused() {
        let urls = ["http://", "ftp://a:1", "unix://", "http://ann:1/secret@a:1"];
        for text in ["", "a:b", "a:70000", "a:1/path", "a b:1", "::1", "ann:secret@a:1"]
            .into_iter()
            .chain(urls)
        {
            assert_eq!(text.parse::<Endpoint>(), Err(InvalidEndpoint), "{text}");
        }
    }
}
