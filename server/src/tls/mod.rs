//! Certificates: which are shown, and whose are taken.
//!
//! Invariants: who asks for TLS gets it, or the member does not start; a connection is judged anew each time:
//! none is resumed, since its certificate may have been revoked meanwhile.
//! Source: fact sheet of etcd's command line, section 1.

mod authorities;
mod certificate;
mod choice;
mod demands;
mod peer_address;
mod self_made;
mod verifier;
mod watched;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use authorities::Authorities;
use certificate::Certificate;
pub use certificate::common_name_of;
pub use choice::Choice;
pub use demands::DemandFiles;
use demands::Demands;
pub use peer_address::{AddressClaim, AddressPolicy};
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem;
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ServerConfig};
use self_made::Anybody;
pub use self_made::SelfMade;
use verifier::Verifier;

use crate::config::ConfigError;
use crate::config::secrets::shown_path;

/// What connections of one side, clients or peers, are sealed with: files of PEM, and what the flags say
/// besides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// Shown to the other end.
    pub shown: KeyFiles,
    /// Shown where this end dials, if it is another one.
    pub shown_dialing: Option<KeyFiles>,
    /// `shown` is made at the first start.
    pub self_made: Option<SelfMade>,
    /// The other end has to bring a certificate that one of these signed.
    pub authorities: Option<PathBuf>,
    /// What is asked of that certificate besides.
    pub demands: DemandFiles,
    /// Versions and ciphers.
    pub choice: Choice,
    /// Who brings a certificate is the user that it names.
    pub is_naming_users: bool,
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
        if self.self_made.is_some() { Ok(()) } else { self.load().map(drop) }
    }

    /// Makes what is to be made, once there is a data directory.
    ///
    /// # Errors
    /// With the file that cannot be written.
    pub fn make(&self) -> Result<(), ConfigError> {
        self.self_made.as_ref().map_or(Ok(()), |made| made.make(&self.shown))
    }

    /// Reads the files, for connections that are accepted.
    ///
    /// # Errors
    /// With the file and what is wrong with it.
    pub fn load(&self) -> Result<Arc<ServerConfig>, ConfigError> {
        let certificate = Certificate::load(&self.shown)?;
        let provider = self.choice.provider();
        let config = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&self.choice.versions())
            .map_err(|error| unusable(&self.shown.certificates, &error.to_string()))?;
        let config = match &self.authorities {
            None => config.with_no_client_auth(),
            Some(path) => {
                let verifier =
                    Verifier::new(Authorities::load(path)?, self.demands.load()?, &provider);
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
        let provider = self.choice.provider();
        let verifier: Arc<dyn ServerCertVerifier> = match &self.authorities {
            _ if self.self_made.is_some() => Arc::new(Anybody(Arc::clone(&provider))),
            authorities => {
                let authorities = Authorities::load_or_system(authorities.as_deref())?;
                Arc::new(Verifier::new(authorities, self.demands.load()?, &provider))
            }
        };
        let shown = self.shown_dialing.as_ref().unwrap_or(&self.shown);
        // Who joins asks its peers before it has a data directory, and they ask it for nothing.
        let has_none = self.self_made.is_some() && !shown.key.exists();
        dialing((&self.choice, provider), verifier, (!has_none).then_some(shown))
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
    let choice = Choice::check(["", ""], Vec::new(), &mut Vec::new())?;
    let provider = choice.provider();
    let verifier: Arc<dyn ServerCertVerifier> = if trusts_anybody {
        Arc::new(Anybody(Arc::clone(&provider)))
    } else {
        let authorities = Authorities::load_or_system(authorities)?;
        Arc::new(Verifier::new(authorities, Demands::default(), &provider))
    };
    dialing((&choice, provider), verifier, shown)
}

fn dialing(
    (choice, provider): (&Choice, Arc<CryptoProvider>),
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
