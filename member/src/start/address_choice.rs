//! Refuses to start a member whose peers' certificates may never have matched their addresses, until its
//! operator has chosen whether they must. Release 0.1.0 had no such check, and enforcing it unasked could
//! cut a member of its clusters off from all peers.
//!
//! Invariant: a refusal leaves an existing member's files as they are.

use crate::base::config_error::ConfigError;
use crate::config::Settings;
use crate::config::url::ListenAddress;
use crate::files::data_directory::{IDENTITY_NAME, read_identity};
use crate::files::identity::Identity;

/// Checks the member in the data directory, if there is one. Call it before the directory is opened,
/// which also reports an identity that cannot be read.
pub(crate) fn check_stored(settings: &Settings) -> Result<(), ConfigError> {
    match read_identity(&settings.data_directory.join(IDENTITY_NAME)) {
        Ok(Some(identity)) => check(settings, &identity),
        Ok(None) | Err(_) => Ok(()),
    }
}

/// Checks the member with this identity. A new one has learned from its peers whether their cluster has
/// always had the check.
pub(crate) fn check(settings: &Settings, identity: &Identity) -> Result<(), ConfigError> {
    let is_unchosen = settings
        .peer_tls
        .as_ref()
        .is_some_and(|files| files.needs_certificates() && files.checks_addresses.is_none());
    // A Unix socket has no address to check.
    let has_tls_port = settings
        .listen_peer
        .iter()
        .any(|it| matches!(it, ListenAddress::Tls(_) | ListenAddress::Either(_)));
    if identity.checks_peer_addresses || !is_unchosen || !has_tls_port {
        return Ok(());
    }
    Err(ConfigError::Invalid(
        "release 0.1.0 created this cluster, so its peers' certificates may not match the addresses \
         that they connect from; if they all match, set --peer-enforce-client-san-verification, and \
         otherwise reissue them first, or set --peer-skip-client-san-verification"
            .to_owned(),
    ))
}
