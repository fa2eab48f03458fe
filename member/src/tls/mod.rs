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
mod aws_lc;
mod chain;
mod dependents;
mod diagnosis;
mod expiry;
#[doc(hidden)]
pub mod fuzz;
mod hostname;
mod inventory;
mod key_pair;
mod peer_address;
pub(crate) mod pem;
mod protocols;
mod refusal;
mod requirements;
mod self_signed;
mod verifier;
mod watched;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use authorities::Authorities;
use aws_lc::{Certificate, Origin};
pub(crate) use diagnosis::Diagnosis;
pub(crate) use inventory::{Dated, Inventory, Kind};
use key_pair::KeyPair;
pub use peer_address::AddressClaim;
pub use protocols::Protocols;
pub(crate) use refusal::date;
pub use refusal::explaining;
pub use requirements::RequirementFlags;
use requirements::Requirements;
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ServerConfig};
pub use self_signed::SelfSigned;
use verifier::{AcceptAnyCertificate, Verifier};
pub use watched::ReloadLog;
use watched::Watched;

use crate::base::config_error::ConfigError;
use crate::base::input::read_key_file;
use crate::base::secrets::shown_path;

/// The TLS flags for either client or peer connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate that this member presents.
    pub own: KeyFiles,
    /// A different certificate to present on outgoing connections, if any.
    pub own_for_dialing: Option<KeyFiles>,
    /// If set, `own` is a self-signed certificate that the member generates and renews.
    pub self_signed: Option<SelfSigned>,
    /// The trusted CA file. Without one, the system's CAs are trusted.
    pub authorities: Option<PathBuf>,
    /// Whether the other end of an accepted connection must present a trusted certificate.
    pub requires_certificates: bool,
    /// If set, a dialed peer's certificate must match this name instead of the dialed host.
    pub dialed_name: Option<ServerName<'static>>,
    /// Further requirements on the remote certificate.
    pub requirements: RequirementFlags,
    /// The allowed TLS versions and cipher suites.
    pub protocols: Protocols,
    /// Whether a client certificate authenticates the user in its common name.
    pub authenticates_users: bool,
    /// Whether a peer's certificate must match the address it connects from, if a flag says so. By
    /// default it must.
    pub checks_addresses: Option<bool>,
    /// Where reloads of these files are logged.
    pub reload_log: ReloadLog,
}

/// The PEM files of a certificate and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFiles {
    /// The end certificate, followed by any intermediate certificates.
    pub certificates: PathBuf,
    /// The end certificate's private key.
    pub key: PathBuf,
}

impl KeyFiles {
    fn load(&self, log: &ReloadLog) -> Result<Arc<Watched<KeyPair>>, ConfigError> {
        Watched::load(&[&self.certificates, &self.key], log).map(Arc::new)
    }
}

impl TlsFiles {
    /// Whether the remote end must present a certificate.
    pub fn needs_certificates(&self) -> bool {
        self.requires_certificates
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
        let own = self.own.load(&self.reload_log)?;
        let provider = self.protocols.provider();
        let config = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&self.protocols.versions())
            .map_err(|error| unusable(&self.own.certificates, &error.to_string()))?;
        let config = if self.requires_certificates {
            config.with_client_cert_verifier(self.verifier(&provider)?)
        } else {
            config.with_no_client_auth()
        };
        let mut config = config.with_cert_resolver(own);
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
        let algorithms = provider.signature_verification_algorithms;
        let verifier: Arc<dyn ServerCertVerifier> = match self.self_signed {
            Some(_) => Arc::new(AcceptAnyCertificate { algorithms }),
            None => self.verifier(&provider)?,
        };
        let own = self.own_for_dialing.as_ref().unwrap_or(&self.own);
        // A joining member contacts its peers before it has generated its certificate. Peers with
        // self-signed certificates do not require one.
        let has_none = self.self_signed.is_some() && !own.key.exists();
        let own = (!has_none).then(|| own.load(&self.reload_log)).transpose()?;
        build_client_config((&self.protocols, provider), verifier, own)
    }

    fn verifier(&self, provider: &CryptoProvider) -> Result<Arc<Verifier>, ConfigError> {
        Ok(Arc::new(Verifier {
            authorities: Authorities::load(self.authorities.as_deref(), &self.reload_log)?,
            requirements: self.requirements.load(&self.reload_log)?,
            dialed_name: self.dialed_name.clone(),
            algorithms: provider.signature_verification_algorithms,
        }))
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
    let (algorithms, log) = (provider.signature_verification_algorithms, ReloadLog::default());
    let verifier: Arc<dyn ServerCertVerifier> = if skips_verification {
        Arc::new(AcceptAnyCertificate { algorithms })
    } else {
        let authorities = Authorities::load(authorities, &log)?;
        let requirements = Requirements::default();
        Arc::new(Verifier { authorities, requirements, dialed_name: None, algorithms })
    };
    let own = own.map(|own| own.load(&log)).transpose()?;
    build_client_config((&protocols, provider), verifier, own)
}

fn build_client_config(
    (protocols, provider): (&Protocols, Arc<CryptoProvider>),
    verifier: Arc<dyn ServerCertVerifier>,
    own: Option<Arc<Watched<KeyPair>>>,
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
        Some(own) => config.with_client_cert_resolver(own),
    };
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// The common name of a DER certificate, if it has a non-empty one.
pub fn common_name_of(der: &[u8]) -> Option<String> {
    Certificate::parse(der, Origin::Presented)?.common_name
}

/// The `SubjectPublicKeyInfo` of a DER certificate.
pub(crate) fn public_key_of(der: &[u8]) -> Option<Vec<u8>> {
    Some(Certificate::parse(der, Origin::Presented)?.public_key)
}

fn unusable(path: &Path, reason: &str) -> ConfigError {
    ConfigError::Invalid(format!("{} cannot be used for TLS: {reason}", shown_path(path)))
}

fn read_file<T>(
    path: &Path,
    parse: fn(&[u8]) -> Result<T, &'static str>,
) -> Result<T, ConfigError> {
    let bytes = read_key_file(path).map_err(|error| unusable(path, &error.to_string()))?;
    parse(&bytes).map_err(|reason| unusable(path, reason))
}
