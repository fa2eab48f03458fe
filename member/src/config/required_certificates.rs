//! Refuses a configuration that asks for certificates where no listener would require one.
//!
//! Invariants:
//! - One listener that requires certificates is enough for its side. A metrics listener is not.
//! - The flags and variables beside a configuration file count, although they are not applied.

use super::tls::Side;
use super::url::ListenAddress;
use super::{Values, parse_switch};
use crate::base::config_error::ConfigError;
use crate::tls::TlsFiles;

/// The flags that ask one side's callers for certificates: the switch, the allowed names, and last
/// the CA file.
pub(super) fn flags_of(side: Side) -> [&'static str; 4] {
    match side {
        Side::Clients => [
            "client-cert-auth",
            "client-cert-allowed-cn",
            "client-cert-allowed-hostname",
            "trusted-ca-file",
        ],
        Side::Peers => [
            "peer-client-cert-auth",
            "peer-cert-allowed-cn",
            "peer-cert-allowed-hostname",
            "peer-trusted-ca-file",
        ],
    }
}

/// Checks one side, given its TLS settings and the listeners that give access to the store.
pub(super) fn check(
    values: &Values,
    side: Side,
    files: Option<&TlsFiles>,
    listened: &[ListenAddress],
) -> Result<(), ConfigError> {
    let has_tls_listener = listened.iter().any(ListenAddress::requires_tls);
    if has_tls_listener && files.is_some_and(|files| files.requires_certificates) {
        return Ok(());
    }
    let (name, [switch, .., ca_file]) = (side.name(), flags_of(side));
    // Without a TLS listener, a CA file is only an unused certificate.
    let request_in = |values: &Values| {
        flags_of(side).into_iter().find(|&flag| match values.text(flag) {
            text if flag == switch => parse_switch(flag, text).is_ok_and(|is_on| is_on),
            text => !text.is_empty() && (flag != ca_file || has_tls_listener),
        })
    };
    let (flag, remedy) = match (request_in(values), values.replaced().and_then(request_in)) {
        (Some(flag), _) if has_tls_listener => {
            (flag, format!("a self-signed certificate cannot verify one; set --{ca_file}"))
        }
        (Some(flag), _) => {
            (flag, format!("every {name} listener accepts plaintext; make one https or unixs only"))
        }
        (None, Some(flag)) => {
            let remedy = "flags and ETCD_ variables are ignored beside a configuration file; make \
                          the file require certificates";
            (flag, remedy.to_owned())
        }
        (None, None) => return Ok(()),
    };
    Err(ConfigError::Invalid(format!(
        "--{flag} asks for {name} certificates, but no listener would require one, because {remedy}, \
         or remove the setting"
    )))
}
