//! Parses the address of a member: a host and port or a Unix socket, with or without TLS.

use api::routing::check_hosts;

use crate::error::{Error, invalid_argument};
use crate::options::{Options, ScopedOptions};

/// The default client port.
const PORT_DEFAULT: u16 = 2379;

/// A parsed endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// `host:port`, or the path of a Unix socket.
    pub(crate) address: String,
    pub(crate) is_unix: bool,
    /// Whether connections to this endpoint use TLS.
    pub(crate) uses_tls: bool,
}

impl Endpoint {
    /// Parses an endpoint. One without a scheme, or with `unix`, uses TLS if `options` has a TLS
    /// configuration.
    pub(crate) fn parse(endpoint: &str, options: &Options) -> Result<Endpoint, Error> {
        let invalid = || Error::InvalidEndpoint { endpoint: endpoint.to_owned() };
        // `unix:2379` is a host and a port.
        if let Some((scheme @ ("unix" | "unixs"), path)) = endpoint.split_once(':')
            && path.parse::<u16>().is_err()
        {
            let path = path.strip_prefix("//").unwrap_or(path);
            if path.is_empty() || scheme == "unixs" && !options.has_tls() {
                return Err(invalid());
            }
            let uses_tls = options.has_tls();
            return Ok(Endpoint { address: path.to_owned(), is_unix: true, uses_tls });
        }
        let (scheme, rest) = endpoint.split_once("://").unzip();
        // As in etcd's client, a URL's path is ignored.
        let authority = rest.and_then(|rest| rest.split('/').next()).unwrap_or_default();
        let (uses_tls, address) = match scheme.map(str::to_ascii_lowercase).as_deref() {
            None => (options.has_tls(), endpoint),
            Some("http" | "tcp") => (false, authority),
            Some("https") if options.has_tls() => (true, authority),
            Some(_) => return Err(invalid()),
        };
        let address = address.strip_suffix('/').unwrap_or(address);
        if address.is_empty() || address.contains(['/', ' ']) || endpoint.contains('@') {
            return Err(invalid());
        }
        let after_bracket = address.rsplit(']').next().unwrap_or(address);
        let address = match after_bracket.rsplit_once(':') {
            None => format!("{address}:{PORT_DEFAULT}"),
            Some((_, port)) if port.parse::<u16>().is_err() => return Err(invalid()),
            Some(_) if address.rfind(':') == Some(0) => format!("localhost{address}"),
            Some(_) => address.to_owned(),
        };
        Ok(Endpoint { address, is_unix: false, uses_tls })
    }

    /// Parses the endpoints in `options`, of which there must be at least one. Splitting a list may leave
    /// spaces and empty ones, which are ignored. Together with the options, they must mean one keyspace.
    pub(crate) fn parse_all(options: &ScopedOptions) -> Result<Vec<Endpoint>, Error> {
        let given = options.endpoints.iter().map(|it| it.trim()).filter(|it| !it.is_empty());
        let parsed: Vec<_> =
            given.map(|endpoint| Endpoint::parse(endpoint, options)).collect::<Result<_, _>>()?;
        if parsed.is_empty() {
            return Err(Error::InvalidEndpoint { endpoint: String::new() });
        }
        match &options.keyspace {
            Some(name) => check_named(name)?,
            None => check_hosts(parsed.iter().map(Endpoint::host)).map_err(invalid_argument)?,
        }
        Ok(parsed)
    }

    /// The name that the server's certificate must have. For a Unix socket, it is the file's name
    /// without a port, as in etcd's client.
    pub(crate) fn host(&self) -> &str {
        let name = self.address.rsplit('/').next().unwrap_or_default();
        let host = name.rsplit_once(':').map_or(name, |(host, _port)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }

    pub(crate) fn url(&self) -> String {
        let scheme = if self.is_unix { "unix" } else { "http" };
        format!("{scheme}{}://{}", if self.uses_tls { "s" } else { "" }, self.address)
    }

    pub(crate) fn unreachable(&self, reason: impl std::fmt::Display) -> Error {
        Error::Unreachable { reason: format!("{}: {reason}", self.address) }
    }
}

/// Refuses the empty name, which the protocol takes for no choice.
pub(crate) fn check_named(keyspace: &str) -> Result<(), Error> {
    let message =
        "the keyspace's name is empty; give a name, or `default` for the default keyspace";
    if keyspace.is_empty() { Err(invalid_argument(message)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_hosts_with_or_without_port_and_scheme() {
        let check = |endpoint: &str| {
            let checked = Endpoint::parse(endpoint, &Options::default()).ok()?;
            assert!(!checked.uses_tls, "TLS is not configured");
            Some(checked.address)
        };
        assert_eq!(check("a:1").as_deref(), Some("a:1"));
        assert_eq!(check("http://a:1/").as_deref(), Some("a:1"));
        assert_eq!(check("HTTP://:1/v3").as_deref(), Some("localhost:1"));
        assert_eq!(check("a").as_deref(), Some("a:2379"));
        assert_eq!(check("[::1]").as_deref(), Some("[::1]:2379"));
        assert_eq!(check("[::1]:9").as_deref(), Some("[::1]:9"));
        for endpoint in ["", "http://", "https://a:1", "a:b", "a:70000", "a:1/path", "u@a:1"] {
            assert_eq!(check(endpoint), None, "{endpoint}");
        }
    }

    #[test]
    fn unix_endpoints_are_paths() {
        let parse = |endpoint| Endpoint::parse(endpoint, &Options::default());
        for (endpoint, path) in
            [("unix:///run/a", "/run/a"), ("unix://a:1", "a:1"), ("unix:run/a", "run/a")]
        {
            let parsed = parse(endpoint).unwrap();
            assert_eq!((&parsed.address[..], parsed.is_unix), (path, true));
        }
        assert!(!parse("unix:2379").unwrap().is_unix);
        assert!(parse("unix://").is_err() && parse("unixs://a").is_err());
    }
}
