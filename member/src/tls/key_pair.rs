//! Loads this member's certificate and private key, and supplies the current ones to each TLS
//! handshake.
//!
//! Invariants:
//! - If the certificate file and the key file do not match, as can happen during a renewal,
//!   handshakes keep using the previous certificate and key.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::aws_lc::{Certificate, Origin};
use super::chain::{Chain, check_key_size};
use super::refusal::{date, described};
use super::watched::{Reloadable, Watched};
use super::{pem, read_file, unusable};
use crate::base::config_error::ConfigError;
use crate::base::secrets::shown_path;

/// A certificate chain and the private key of its first certificate.
#[derive(Debug)]
pub(super) struct KeyPair {
    pub chain: Chain,
    certified: Arc<CertifiedKey>,
}

impl Reloadable for KeyPair {
    const RELOADED: &'static str = "reloaded the certificate and its key";
    const FAILED: &'static str =
        "cannot reload the certificate and its key; the previous ones stay in use";

    fn read(paths: &[PathBuf]) -> Result<KeyPair, ConfigError> {
        let [chain_path, key_path] = paths else { unreachable!("a key pair has two files") };
        let key = read_file(key_path, pem::private_key)?;
        let chain = read_file(chain_path, pem::certificates)?;
        let end = Certificate::parse(&chain[0], Origin::Presented);
        let end = end.ok_or_else(|| unusable(chain_path, "its first certificate is malformed"))?;
        let refused = |reason: &str| {
            unusable(chain_path, &format!("the certificate {}: {reason}", described(&end)))
        };
        check_key_size(&end).map_err(|reason| refused(&reason))?;
        let key = any_supported_type(&key).map_err(|_| unusable(key_path, UNSUPPORTED_KEY))?;
        if key.public_key().is_some_and(|public| *public != *end.public_key) {
            return Err(refused(&format!("it does not match the key in {}", shown_path(key_path))));
        }
        // The other end decides what to make of a malformed one.
        let parsed = chain[1..].iter().filter_map(|der| Certificate::parse(der, Origin::Presented));
        let intermediates = parsed.collect();
        let certified = CertifiedKey::new(chain.into_iter().map(Into::into).collect(), key);
        Ok(KeyPair { chain: Chain { end, intermediates }, certified: Arc::new(certified) })
    }

    fn summary(&self) -> String {
        format!("{}, valid until {}", described(&self.chain.end), date(self.chain.end.not_after_s))
    }
}

const UNSUPPORTED_KEY: &str = "its private key is malformed or of an unsupported kind; use RSA \
    with two primes and 2048 to 8192 bits, ECDSA with P-256, P-384 or P-521, or Ed25519";

impl ResolvesServerCert for Watched<KeyPair> {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current_or_last().certified))
    }
}

impl ResolvesClientCert for Watched<KeyPair> {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current_or_last().certified))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
