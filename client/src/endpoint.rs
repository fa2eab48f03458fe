//! The address of a member, together with the decision whether to use TLS.

use api::endpoint::Address;
use api::routing::check_hosts;

use crate::error::{Error, invalid_argument};
use crate::options::{Options, ScopedOptions};

/// A parsed endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// `host:port`, or the path of a Unix socket.
    pub(crate) address: String,
    host: String,
    pub(crate) is_unix: bool,
    /// Whether connections to this endpoint use TLS.
    pub(crate) uses_tls: bool,
}

impl Endpoint {
    /// Parses an endpoint. One without a scheme, or with `unix`, uses TLS if `options` has a TLS
    /// configuration.
    pub(crate) fn parse(endpoint: &str, options: &Options) -> Result<Endpoint, Error> {
        let parsed = endpoint.parse::<api::endpoint::Endpoint>().ok();
        let parsed = parsed.filter(|parsed| options.has_tls() || !parsed.uses_tls(false));
        let parsed =
            parsed.ok_or_else(|| Error::InvalidEndpoint { endpoint: endpoint.to_owned() })?;
        Ok(Endpoint {
            address: parsed.address.to_string(),
            host: parsed.host().to_owned(),
            is_unix: matches!(parsed.address, Address::Unix(_)),
            uses_tls: parsed.uses_tls(options.has_tls()),
        })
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

    /// The name that the server's certificate must have.
    pub(crate) fn host(&self) -> &str {
        &self.host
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
    fn an_endpoint_with_tls_needs_a_configuration() {
        let parse =
            |endpoint| Endpoint::parse(endpoint, &Options::default()).map(|it| it.url()).ok();
        assert_eq!(parse("[::1]").as_deref(), Some("http://[::1]:2379"));
        assert_eq!(parse("unix:run/a").as_deref(), Some("unix://run/a"));
        assert_eq!(["https://a:1", "unixs://a"].map(parse), [None, None]);
    }
}
