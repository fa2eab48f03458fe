//! Validates the flags with which a new member finds the other initial members: through DNS SRV
//! records, or through another cluster that serves as a discovery service.
//!
//! Invariant: at most one of `--initial-cluster`, `--discovery-srv` and `--discovery-endpoints` is
//! in use.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::checks::parse_duration;
use super::{Values, parse_switch};
use crate::base::config_error::ConfigError;

/// Where a new member finds the other initial members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// In DNS SRV records.
    Srv {
        /// The domain that has the records.
        domain: String,
        /// The suffix of the service names, possibly empty.
        service_name: String,
    },
    /// In the store of another cluster.
    Service(Box<DiscoveryService>),
}

/// How to reach a discovery service. The `Debug` output omits the token and the credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct DiscoveryService {
    /// The name under which the initial members register.
    pub token: String,
    /// The service's client URLs; at least one.
    pub endpoints: Vec<String>,
    /// The time allowed to connect.
    pub dial_timeout: Duration,
    /// The time allowed for one request.
    pub request_timeout: Duration,
    /// The idle time after which the service is pinged.
    pub keepalive_time: Duration,
    /// The time that the service has to acknowledge a ping.
    pub keepalive_timeout: Duration,
    /// Whether a connection may be made without TLS.
    pub is_insecure_transport: bool,
    /// Whether any certificate of the service is accepted.
    pub skips_tls_verify: bool,
    /// The certificate to present.
    pub cert_file: Option<PathBuf>,
    /// The private key of that certificate.
    pub key_file: Option<PathBuf>,
    /// The CAs that sign the service's certificate.
    pub ca_file: Option<PathBuf>,
    /// The name that the service's certificate must have, if it is not the endpoint's host.
    pub server_name: Option<String>,
    /// The user name, possibly empty.
    pub user: String,
    /// The password, possibly empty.
    pub password: String,
}

impl fmt::Debug for DiscoveryService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiscoveryService")
            .field("endpoints", &self.endpoints)
            .finish_non_exhaustive()
    }
}

/// Returns the kind of discovery that the flags select, if any. The error texts are etcd's.
/// An error matters only to a member that has to bootstrap.
pub(super) fn check(values: &Values) -> Result<Option<Discovery>, ConfigError> {
    let invalid = |text: &str| Err(ConfigError::Invalid(text.to_owned()));
    let has = |flag: &str| !values.text(flag).is_empty();
    let sources = ["initial-cluster", "discovery-srv", "discovery-endpoints"];
    if 1 < sources.into_iter().filter(|flag| has(flag)).count() {
        return invalid(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
             \"discovery-endpoints\" or \"discovery-srv\"",
        );
    }
    if has("discovery-token") != has("discovery-endpoints") {
        return invalid("both --discovery-token and --discovery-endpoints must be set");
    }
    let text = |flag: &str| values.text(flag).to_owned();
    if has("discovery-srv") {
        let (domain, service_name) = (text("discovery-srv"), text("discovery-srv-name"));
        return Ok(Some(Discovery::Srv { domain, service_name }));
    }
    if !has("discovery-endpoints") {
        return Ok(None);
    }
    let endpoints = values.text("discovery-endpoints").split(',');
    let endpoints: Vec<_> = endpoints.map(|endpoint| endpoint.trim().to_owned()).collect();
    if endpoints.iter().any(String::is_empty) {
        return invalid("--discovery-endpoints must not contain empty endpoints");
    }
    let duration = |flag: &str| parse_duration(values, flag).map(Duration::from_micros);
    let switch = |flag: &str| parse_switch(flag, values.text(flag));
    let path = |flag: &str| has(flag).then(|| PathBuf::from(values.text(flag)));
    Ok(Some(Discovery::Service(Box::new(DiscoveryService {
        token: text("discovery-token"),
        endpoints,
        dial_timeout: duration("discovery-dial-timeout")?,
        request_timeout: duration("discovery-request-timeout")?,
        keepalive_time: duration("discovery-keepalive-time")?,
        keepalive_timeout: duration("discovery-keepalive-timeout")?,
        is_insecure_transport: switch("discovery-insecure-transport")?,
        skips_tls_verify: switch("discovery-insecure-skip-tls-verify")?,
        cert_file: path("discovery-cert"),
        key_file: path("discovery-key"),
        ca_file: path("discovery-cacert"),
        server_name: has("discovery-server-name").then(|| text("discovery-server-name")),
        user: text("discovery-user"),
        password: text("discovery-password"),
    }))))
}
