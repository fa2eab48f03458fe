//! Validates the flags that select TLS versions and cipher suites, and applies them to rustls.
//!
//! Cipher suites have their IANA names, as in Go.
//!
//! Invariants:
//! - A version or TLS 1.2 cipher suite that the flags exclude is never offered.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use crate::base::config_error::ConfigError;

/// The allowed TLS versions and cipher suites, for both clients and peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocols {
    has_tls12: bool,
    has_tls13: bool,
    /// The names of the allowed TLS 1.2 suites. Empty means all.
    suites: Vec<String>,
    /// The flag's suites if none of them is supported, and otherwise empty.
    unusable_suites: Vec<String>,
}

impl Protocols {
    /// Validates the minimum and maximum version, each empty if unset, and the cipher suites.
    ///
    /// # Errors
    /// A value is unknown or the values conflict. The text is etcd's where etcd has the same error.
    pub fn check(
        [lowest, highest]: [&str; 2],
        suites: Vec<String>,
        warnings: &mut Vec<String>,
    ) -> Result<Protocols, ConfigError> {
        let invalid = |text: String| Err(ConfigError::Invalid(text));
        for version in [lowest, highest] {
            if !["", "TLS1.2", "TLS1.3"].contains(&version) {
                return invalid(format!(
                    "unexpected TLS version {version:?} (must be one of: TLS1.2, TLS1.3)"
                ));
            }
        }
        let (has_tls12, has_tls13) = (lowest != "TLS1.3", highest != "TLS1.2");
        let protocols = Protocols { has_tls12, has_tls13, suites, unusable_suites: Vec::new() };
        if !protocols.has_tls12 && !protocols.has_tls13 {
            return invalid(format!(
                "min version ({lowest}) is greater than max version ({highest})"
            ));
        }
        if !protocols.has_tls12 && !protocols.suites.is_empty() {
            let text = "cipher suites cannot be configured when only TLS1.3 is enabled";
            return invalid(text.to_owned());
        }
        let supported: Vec<_> = aws_lc_rs::ALL_CIPHER_SUITES.iter().map(name_of).collect();
        let (known, other): (Vec<_>, Vec<_>) = protocols
            .suites
            .iter()
            .cloned()
            .partition(|name| supported.contains(&canonical_name(name)));
        if let Some(name) = other.iter().find(|name| !UNSUPPORTED_SUITES.contains(&name.as_str())) {
            return invalid(format!("unexpected TLS cipher suite {name:?}"));
        }
        if known.is_empty() && !other.is_empty() {
            return Ok(Protocols { unusable_suites: other, ..protocols });
        }
        if !other.is_empty() {
            warnings.push(format!("ignoring unsupported cipher suites: {}", other.join(", ")));
        }
        Ok(Protocols {
            suites: known.iter().map(|name| canonical_name(name)).collect(),
            ..protocols
        })
    }

    /// Checks that a cipher suite is left, which matters only if some URL uses TLS.
    ///
    /// # Errors
    /// The flag lists unsupported suites only.
    pub fn check_usable(&self) -> Result<(), ConfigError> {
        if self.unusable_suites.is_empty() {
            return Ok(());
        }
        Err(ConfigError::Invalid(format!(
            "--cipher-suites: corestone supports none of {}; use ECDHE with AES-GCM or \
             CHACHA20-POLY1305",
            self.unusable_suites.join(", ")
        )))
    }

    pub(super) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let versions = [(&TLS13, self.has_tls13), (&TLS12, self.has_tls12)];
        versions.into_iter().filter(|(_, is_enabled)| *is_enabled).map(|(it, _)| it).collect()
    }

    pub(super) fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider = aws_lc_rs::default_provider();
        if !self.suites.is_empty() {
            // TLS 1.3 suites are not configurable, as in Go.
            let is_tls13 = |suite: &SupportedCipherSuite| suite.version() == &TLS13;
            provider
                .cipher_suites
                .retain(|suite| is_tls13(suite) || self.suites.contains(&name_of(suite)));
        }
        Arc::new(provider)
    }
}

fn name_of(suite: &SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replace("TLS13_", "TLS_")
}

/// Expands the short names that Go accepts for the two ChaCha20 suites.
fn canonical_name(name: &str) -> String {
    match name.ends_with("_CHACHA20_POLY1305") {
        true => format!("{name}_SHA256"),
        false => name.to_owned(),
    }
}

/// Suites that Go supports but corestone does not, because they are too weak.
const UNSUPPORTED_SUITES: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
];

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the numbers of versions, cipher suites and warnings, or the error text.
    fn protocols(versions: [&str; 2], suites: &[&str]) -> Result<[usize; 3], String> {
        let (suites, mut warnings) = (suites.iter().map(ToString::to_string), Vec::new());
        let protocols = Protocols::check(versions, suites.collect(), &mut warnings);
        let protocols = protocols.map_err(|error| error.to_string())?;
        protocols.check_usable().map_err(|error| error.to_string())?;
        Ok([protocols.versions().len(), protocols.provider().cipher_suites.len(), warnings.len()])
    }

    #[test]
    fn versions_and_cipher_suites_follow_the_flags() {
        const GOOD: &str = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        const SHORT: &str = "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305";
        let all = aws_lc_rs::ALL_CIPHER_SUITES.len();
        assert_eq!(protocols(["", ""], &[]), Ok([2, all, 0]));
        assert_eq!(protocols(["TLS1.3", ""], &[]), Ok([1, all, 0]));
        assert_eq!(protocols(["", "TLS1.2"], &[GOOD]), Ok([1, 4, 0]));
        assert_eq!(protocols(["", ""], &[GOOD, SHORT]), Ok([2, 5, 0]));
        assert_eq!(protocols(["", ""], &[GOOD, UNSUPPORTED_SUITES[0]]), Ok([2, 4, 1]));
        for (versions, suites, part) in [
            (["TLS1.3", "TLS1.2"], &[][..], "is greater than max version"),
            (["TLS1.1", ""], &[], "unexpected TLS version \"TLS1.1\""),
            (["TLS1.3", ""], &[GOOD], "when only TLS1.3 is enabled"),
            (["", ""], &[GOOD, "TLS_ECDHE_RSA_WITH_AES_128_GMC_SHA256"], "unexpected TLS cipher"),
            (["", ""], &[UNSUPPORTED_SUITES[0]], "supports none of"),
        ] {
            let error = protocols(versions, suites).unwrap_err();
            assert!(error.contains(part), "{versions:?} {suites:?}: {error}");
        }
    }
}
