//! Where a member listens, and which protocol to speak to it.

use std::fmt;
use std::str::FromStr;

use api::endpoint::Address;

use super::error::printable;
use super::security::Security;
use crate::error::BenchError;

/// A client protocol.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    clap::ValueEnum,
    serde::Serialize,
    serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// etcd's gRPC API.
    Grpc,
    /// corestone's binary protocol.
    Binary,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Protocol::Grpc => "grpc",
            Protocol::Binary => "binary",
        })
    }
}

/// A member's address: `http://host:port`, `https://host:port` or `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Endpoint {
    /// `None` if the address has no scheme.
    is_https: Option<bool>,
    host: String,
    port: u16,
    /// The keyspace that calls go to.
    keyspace: Option<&'static str>,
    /// A connection of the binary protocol moves to the core that runs this shard of the keyspace.
    pub(super) shard: u16,
}

impl Endpoint {
    /// Parses an address.
    ///
    /// # Errors
    /// [`BenchError::Usage`] if `text` has none of the three forms.
    pub fn parse(text: &str) -> Result<Endpoint, BenchError> {
        let invalid = || {
            // Whatever precedes an `@` may be a password.
            let shown = printable(text.rsplit('@').next().unwrap_or(text));
            BenchError::Usage(format!(
                "\"{shown}\" is not an endpoint; write http://HOST:PORT or https://HOST:PORT, and pass a \
                 user with --user"
            ))
        };
        let parsed: api::endpoint::Endpoint = text.parse().map_err(|_| invalid())?;
        let Address::Tcp(host, port @ 1..) = parsed.address else { return Err(invalid()) };
        Ok(Endpoint { is_https: parsed.tls, host, port, keyspace: None, shard: 0 })
    }

    /// The same address for calls to one of corestone's keyspaces. etcd ignores the name.
    #[must_use]
    pub fn with_keyspace(&self, keyspace: &'static str) -> Endpoint {
        Endpoint { keyspace: Some(keyspace), ..self.clone() }
    }

    /// The same keyspace on the core that runs `shard`, for the binary protocol.
    #[must_use]
    pub fn near_shard(&self, shard: u16) -> Endpoint {
        Endpoint { shard, ..self.clone() }
    }

    pub(super) fn keyspace(&self) -> Option<&'static str> {
        self.keyspace
    }

    /// The host name or IP address, without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The TCP port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// `host:port`.
    pub fn authority(&self) -> String {
        Address::Tcp(self.host.clone(), self.port).to_string()
    }

    /// Whether connections use TLS. Without a scheme they do if a TLS flag was given.
    pub fn uses_tls(&self, security: &Security) -> bool {
        self.is_https.unwrap_or_else(|| security.has_tls())
    }
}

impl FromStr for Endpoint {
    type Err = BenchError;

    fn from_str(text: &str) -> Result<Endpoint, BenchError> {
        Endpoint::parse(text)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = self.is_https.map_or("", |tls| if tls { "https://" } else { "http://" });
        write!(f, "{scheme}{}", self.authority())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_three_forms_parse() {
        let plain = Security::default();
        for (text, host, uses_tls) in [
            ("http://a.example:1", "a.example", false),
            ("https://[::1]:1/", "::1", true),
            ("127.0.0.1:1", "127.0.0.1", false),
        ] {
            let endpoint = Endpoint::parse(text).unwrap();
            assert_eq!((endpoint.host(), endpoint.port()), (host, 1));
            assert_eq!(endpoint.uses_tls(&plain), uses_tls);
            assert_eq!(endpoint.to_string(), text.trim_end_matches('/'));
        }
    }

    #[test]
    fn other_forms_are_refused_without_showing_a_password() {
        let texts = ["", "a:0", "a:65536", "ftp://a:1", "unix://a:1"];
        for text in texts.into_iter().chain(["a\r:1", "http://u:secret@a:1", "u:secret@a"]) {
            let message = Endpoint::parse(text).unwrap_err().to_string();
            assert!(!message.contains("secret"), "{message}");
        }
    }
}
