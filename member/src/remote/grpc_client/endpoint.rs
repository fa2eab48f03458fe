//! Parses the address of a gRPC server, in the forms that etcd's Go client takes.
//!
//! Invariants:
//! - `https` and `unixs` endpoints always use TLS, and `http` endpoints never do. The others use it
//!   if the caller has configured it.
//! - An error never repeats the text, which may hold a password.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use http::uri::Authority;

/// A server to connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    text: String,
    pub(super) address: Address,
    tls: TlsUse,
}

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Address {
    /// A host name or IP address, without brackets, and a port.
    Tcp(String, u16),
    Unix(PathBuf),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TlsUse {
    Always,
    Never,
    IfConfigured,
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
        self.tls == TlsUse::Always || self.tls == TlsUse::IfConfigured && is_configured
    }

    /// The name that the server's certificate must have. For a Unix socket, it is the file's name
    /// up to a colon, so that `unixs://localhost:2379` works with a certificate for `localhost`.
    pub fn host(&self) -> &str {
        match &self.address {
            Address::Tcp(host, _) => host,
            Address::Unix(path) => {
                let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
                name.rsplit_once(':').map_or(name, |(host, _)| host)
            }
        }
    }

    /// The value of HTTP/2's `:authority`.
    pub(super) fn authority(&self) -> String {
        match &self.address {
            Address::Tcp(host, port) if host.contains(':') => format!("[{host}]:{port}"),
            Address::Tcp(host, port) => format!("{host}:{port}"),
            Address::Unix(_) => "localhost".to_owned(),
        }
    }
}

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Endpoint, InvalidEndpoint> {
        let text = text.trim();
        let (scheme, rest) = text.split_once(':').ok_or(InvalidEndpoint)?;
        let (address, tls) = match (&*scheme.to_ascii_lowercase(), rest.strip_prefix("//")) {
            ("unix", path) => (unix(path.unwrap_or(rest))?, TlsUse::IfConfigured),
            ("unixs", path) => (unix(path.unwrap_or(rest))?, TlsUse::Always),
            ("http", Some(rest)) => (tcp(without_path(rest))?, TlsUse::Never),
            ("https", Some(rest)) => (tcp(without_path(rest))?, TlsUse::Always),
            _ => (tcp(text)?, TlsUse::IfConfigured),
        };
        Ok(Endpoint { text: text.to_owned(), address, tls })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn without_path(rest: &str) -> &str {
    rest.split_once('/').map_or(rest, |(authority, _)| authority)
}

fn unix(path: &str) -> Result<Address, InvalidEndpoint> {
    if path.is_empty() { Err(InvalidEndpoint) } else { Ok(Address::Unix(path.into())) }
}

fn tcp(text: &str) -> Result<Address, InvalidEndpoint> {
    let authority: Authority = text.parse().map_err(|_| InvalidEndpoint)?;
    let port = authority.port_u16().filter(|_| !text.contains('@')).ok_or(InvalidEndpoint)?;
    let host = match authority.host().trim_start_matches('[').trim_end_matches(']') {
        "" => "localhost",
        host => host,
    };
    Ok(Address::Tcp(host.to_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_decides_the_address_and_the_use_of_tls() {
        let tcp = |host: &str| Address::Tcp(host.to_owned(), 1);
        let unix = |path: &str| Address::Unix(path.into());
        for (text, address, host, uses_tls) in [
            ("a.example:1", tcp("a.example"), "a.example", [false, true]),
            (" :1", tcp("localhost"), "localhost", [false, true]),
            ("http://[::1]:1/", tcp("::1"), "::1", [false, false]),
            ("HTTPS://10.0.0.1:1", tcp("10.0.0.1"), "10.0.0.1", [true, true]),
            ("unix:///run/s", unix("/run/s"), "s", [false, true]),
            ("unix:run/s", unix("run/s"), "s", [false, true]),
            ("unixs://localhost:1", unix("localhost:1"), "localhost", [true, true]),
        ] {
            let endpoint: Endpoint = text.parse().expect(text);
            assert_eq!((&endpoint.address, endpoint.host()), (&address, host));
            assert_eq!([false, true].map(|it| endpoint.uses_tls(it)), uses_tls, "{text}");
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["", "a", "a:b", "http://a", "ftp://a:1", "unix://", "ann:secret@a:1"] {
            assert_eq!(text.parse::<Endpoint>(), Err(InvalidEndpoint), "{text}");
        }
    }
}
