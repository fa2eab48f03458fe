//! Certificates: which are shown, and whose are taken.
//!
//! Invariants: who asks for TLS gets it, or the member does not start; a connection is judged anew each time:
//! none is resumed, since its certificate may have been revoked meanwhile.
//! Source: fact sheet of etcd's command line, section 1.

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

/// What connections of one side, clients or peers, are sealed with: files of PEM, and what the flags say
/// besides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// Shown to the other end.
    pub own: KeyFiles,
    /// Shown where this end dials, if it is another one.
    pub own_for_dialing: Option<KeyFiles>,
    /// `shown` is made at the first start.
    pub self_signed: Option<SelfSigned>,
    /// The other end has to bring a certificate that one of these signed.
    pub authorities: Option<PathBuf>,
    /// What is asked of that certificate besides.
    pub requirements: RequirementFlags,
    /// Versions and ciphers.
    pub protocols: Protocols,
    /// Who brings a certificate is the user that it names.
    pub authenticates_users: bool,
    /// Whether a peer's certificate must match the address it connects from; `None` leaves that to
    /// the member's identity.
    pub address_policy: Option<AddressPolicy>,
}

/// A certificate and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFiles {
    /// Its own first, those between it and its authority behind it.
    pub certificates: PathBuf,
    /// The key of the first.
    pub key: PathBuf,
}

impl TlsFiles {
    /// Whether the other end has to bring a certificate.
    pub fn needs_certificates(&self) -> bool {
        self.authorities.is_some()
    }

    /// Reads what is there before anything is written.
    ///
    /// # Errors
    /// With the file and what is wrong with it.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.self_signed.is_some() { Ok(()) } else { self.load().map(drop) }
    }

    /// Makes what is to be made, once there is a data directory.
    ///
    /// # Errors
    /// With the file that cannot be written.
    pub fn generate_if_missing(&self) -> Result<(), ConfigError> {
        self.self_signed.as_ref().map_or(Ok(()), |made| made.generate_if_missing(&self.own))
    }

    /// Reads the files, for connections that are accepted.
    ///
    /// # Errors
    /// With the file and what is wrong with it.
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

    /// Reads the files, for connections that are dialed.
    ///
    /// # Errors
    /// With the file and what is wrong with it.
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
        let shown = self.own_for_dialing.as_ref().unwrap_or(&self.own);
        // Who joins asks its peers before it has a data directory, and they ask it for nothing.
        let has_none = self.self_signed.is_some() && !shown.key.exists();
        build_client_config((&self.protocols, provider), verifier, (!has_none).then_some(shown))
    }
}

/// For a client: whom it trusts, where nobody is named those that the system trusts, and what it shows.
///
/// # Errors
/// With the file and what is wrong with it.
pub fn client_config(
    authorities: Option<&Path>,
    shown: Option<&KeyFiles>,
    trusts_anybody: bool,
) -> Result<Arc<ClientConfig>, ConfigError> {
    let choice = Protocols::check(["", ""], Vec::new(), &mut Vec::new())?;
    let provider = choice.provider();
    let verifier: Arc<dyn ServerCertVerifier> = if trusts_anybody {
        Arc::new(AcceptAnyCertificate(Arc::clone(&provider)))
    } else {
        let authorities = Authorities::load_or_system(authorities)?;
        Arc::new(Verifier::new(authorities, Requirements::default(), &provider))
    };
    build_client_config((&choice, provider), verifier, shown)
}

fn build_client_config(
    (choice, provider): (&Protocols, Arc<CryptoProvider>),
    verifier: Arc<dyn ServerCertVerifier>,
    shown: Option<&KeyFiles>,
) -> Result<Arc<ClientConfig>, ConfigError> {
    let unusable = |error| ConfigError::Invalid(format!("no TLS can be spoken: {error}"));
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&choice.versions())
        .map_err(unusable)?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match shown {
        None => config.with_no_client_auth(),
        Some(shown) => config.with_client_cert_resolver(Arc::new(Certificate::load(shown)?)),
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
