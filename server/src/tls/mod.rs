//! Builds rustls configurations from the TLS flags: which certificate a member or client presents,
//! and which certificates it trusts.
//!
//! Invariants:
//! - If TLS is configured but cannot be set up, the member does not start. It never falls back to
//!   plaintext.
//! - Sessions are never resumed. Every connection verifies the certificate again, because it may
//!   have been revoked.
//!
//! Source: docs/design/security.md.

mod authorities;
mod certificate;
mod peer_address;
mod protocols;
mod requirements;
mod self_signed;
mod verifier;
mod watched;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use authorities::Authorities;
use certificate::Certificate;
pub use certificate::common_name_of;
pub use peer_address::{AddressClaim, AddressPolicy};
pub use protocols::Protocols;
pub use requirements::RequirementFlags;
use requirements::Requirements;
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem;
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ServerConfig};
use self_signed::AcceptAnyCertificate;
pub use self_signed::SelfSigned;
use verifier::Verifier;

use crate::config::ConfigError;
use crate::config::secrets::shown_path;

/// The TLS flags for either client or peer connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate that this member presents.
    pub own: KeyFiles,
    /// A different certificate to present on outgoing connections, if any.
    pub own_for_dialing: Option<KeyFiles>,
    /// If set, `own` is a self-signed certificate that is generated at the first start.
    pub self_signed: Option<SelfSigned>,
    /// The trusted CA file. If set, the remote end must present a certificate signed by one of
    /// these CAs.
    pub authorities: Option<PathBuf>,
    /// Further requirements on the remote certificate.
    pub requirements: RequirementFlags,
    /// The allowed TLS versions and cipher suites.
    pub protocols: Protocols,
    /// Whether a client certificate authenticates the user in its common name.
    pub authenticates_users: bool,
    /// Whether a peer's certificate must match the address it connects from. With `None`, the
    /// member's identity file decides.
    pub address_policy: Option<AddressPolicy>,
}

/// The PEM files of a certificate and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFiles {
    /// The end certificate, followed by any intermediate certificates.
    pub certificates: PathBuf,
    /// The end certificate's private key.
    pub key: PathBuf,
}

impl TlsFiles {
    /// Whether the remote end must present a certificate.
    pub fn needs_certificates(&self) -> bool {
        self.authorities.is_some()
    }

    /// Validates the files, without writing anything. A self-signed certificate is not checked.
    ///
    /// # Errors
    /// A file is unusable. The error names the file and the problem.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.self_signed.is_some() { Ok(()) } else { self.load().map(drop) }
    }

    /// Generates the self-signed certificate, if one is configured and missing. The data directory
    /// must exist.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn generate_if_missing(&self) -> Result<(), ConfigError> {
        self.self_signed
            .as_ref()
            .map_or(Ok(()), |self_signed| self_signed.generate_if_missing(&self.own))
    }

    /// Builds the configuration for accepting connections.
    ///
    /// # Errors
    /// A file is unusable. The error names the file and the problem.
    pub fn load(&self) -> Result<Arc<ServerConfig>, ConfigError> {
        let certificate = Certificate::load(&self.own)?;
        let provider = self.protocols.provider();
        let config = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&self.protocols.versions())
            .map_err(|error| unusable(&self.own.certificates, &error.to_string()))?;
        let config = match &self.authorities {
            None => config.with_no_client_auth(),
            Some(path) => {
                let verifier =
                    Verifier::new(Authorities::load(path)?, self.requirements.load()?, &provider);
                config.with_client_cert_verifier(Arc::new(verifier))
            }
        };
        let mut config = config.with_cert_resolver(Arc::new(certificate));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// Builds the configuration for dialing peers.
    ///
    /// # Errors
    /// A file is unusable. The error names the file and the problem.
    pub fn load_for_dialing(&self) -> Result<Arc<ClientConfig>, ConfigError> {
        let provider = self.protocols.provider();
        let verifier: Arc<dyn ServerCertVerifier> = match &self.authorities {
            _ if self.self_signed.is_some() => {
                Arc::new(AcceptAnyCertificate(Arc::clone(&provider)))
            }
            authorities => {
                let authorities = Authorities::load_or_system(authorities.as_deref())?;
                Arc::new(Verifier::new(authorities, self.requirements.load()?, &provider))
            }
        };
        let own = self.own_for_dialing.as_ref().unwrap_or(&self.own);
        // A joining member contacts its peers before it has generated its certificate. Peers with
        // self-signed certificates do not require one.
        let has_none = self.self_signed.is_some() && !own.key.exists();
        build_client_config((&self.protocols, provider), verifier, (!has_none).then_some(own))
    }
}

/// Builds the configuration for the command-line client. Without a CA file it trusts the system's
/// CAs.
///
/// # Errors
/// A file is unusable. The error names the file and the problem.
pub fn client_config(
    authorities: Option<&Path>,
    own: Option<&KeyFiles>,
    skips_verification: bool,
) -> Result<Arc<ClientConfig>, ConfigError> {
    let protocols = Protocols::check(["", ""], Vec::new(), &mut Vec::new())?;
    let provider = protocols.provider();
    let verifier: Arc<dyn ServerCertVerifier> = if skips_verification {
        Arc::new(AcceptAnyCertificate(Arc::clone(&provider)))
    } else {
        let authorities = Authorities::load_or_system(authorities)?;
        Arc::new(Verifier::new(authorities, Requirements::default(), &provider))
    };
    build_client_config((&protocols, provider), verifier, own)
}

fn build_client_config(
    (protocols, provider): (&Protocols, Arc<CryptoProvider>),
    verifier: Arc<dyn ServerCertVerifier>,
    own: Option<&KeyFiles>,
) -> Result<Arc<ClientConfig>, ConfigError> {
    let unusable = |error| {
        ConfigError::Invalid(format!(
            "the TLS versions and cipher suites cannot be used together: {error}"
        ))
    };
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&protocols.versions())
        .map_err(unusable)?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match own {
        None => config.with_no_client_auth(),
        Some(own) => config.with_client_cert_resolver(Arc::new(Certificate::load(own)?)),
    };
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn unusable(path: &Path, reason: &str) -> ConfigError {
    ConfigError::Invalid(format!("{} cannot be used for TLS: {reason}", shown_path(path)))
}

/// The PEM parser's own messages quote the file, which may hold a private key.
fn unusable_pem(path: &Path, error: &pem::Error) -> ConfigError {
    match error {
        pem::Error::Io(error) => unusable(path, &error.to_string()),
        pem::Error::NoItemsFound => unusable(path, "it has no PEM section of the expected kind"),
        _ => unusable(path, "it is not valid PEM"),
    }
}
