//! The TLS configuration and the user with which to connect, and etcdctl's flags for them.
//!
//! Invariants:
//! - No `Debug` output or error holds a password or a token.
//! - Clones of a [`Security`] share one token per endpoint, because each login costs the server a
//!   bcrypt hash.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Mutex};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use super::endpoint::{Endpoint, Protocol};
use super::error::printable;
use crate::error::BenchError;

/// etcdctl's flags for TLS and authentication.
#[derive(Clone, Default, clap::Args)]
pub struct SecurityFlags {
    /// Verify servers with the CA certificates in this file instead of the system's
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// The client certificate
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// The private key of the client certificate
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Accept any server certificate
    #[arg(long)]
    pub insecure_skip_tls_verify: bool,
    /// Log in as this user
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    pub user: Option<String>,
    /// The user's password [default: $ETCDCTL_PASSWORD]
    #[arg(long)]
    pub password: Option<String>,
}

impl fmt::Debug for SecurityFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecurityFlags")
            .field("cacert", &self.cacert)
            .field("cert", &self.cert)
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}

impl SecurityFlags {
    /// Reads the files that the flags name.
    ///
    /// # Errors
    /// [`BenchError::Usage`] if a file is unreadable or invalid, or a flag lacks its counterpart.
    pub fn load(&self) -> Result<Security, BenchError> {
        let has_file = self.cacert.is_some() || self.cert.is_some() || self.key.is_some();
        let tls = (has_file || self.insecure_skip_tls_verify).then(|| self.tls()).transpose()?;
        let security = Security { tls, login: None };
        let Some(user) = &self.user else {
            return match self.password {
                Some(_) => Err(usage("--password needs --user")),
                None => Ok(security),
            };
        };
        match (&self.password, user.split_once(':'), std::env::var("ETCDCTL_PASSWORD")) {
            (Some(password), ..) => Ok(security.with_user(user, password)),
            (None, Some((name, password)), _) => Ok(security.with_user(name, password)),
            (None, None, Ok(password)) => Ok(security.with_user(user, &password)),
            (None, None, Err(_)) => Err(usage(
                "--user has no password; write --user NAME:PASSWORD, pass --password, or set \
                 ETCDCTL_PASSWORD",
            )),
        }
    }

    fn tls(&self) -> Result<Tls, BenchError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let algorithms = provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the default provider supports the default versions");
        let builder = if self.insecure_skip_tls_verify {
            builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyServer(algorithms)))
        } else {
            builder.with_root_certificates(self.roots()?)
        };
        let mut config = match (&self.cert, &self.key) {
            (None, None) => builder.with_no_client_auth(),
            (Some(cert), Some(key)) => {
                let chain = certificates("--cert", cert)?;
                let secret = PrivateKeyDer::from_pem_file(key)
                    .map_err(|error| unreadable("--key", key, "private key", &error))?;
                builder.with_client_auth_cert(chain, secret).map_err(|error| {
                    let (cert, key) = (cert.display(), key.display());
                    usage(&format!("--cert {cert} and --key {key} are not a usable pair: {error}"))
                })?
            }
            _ => return Err(usage("--cert and --key must be given together")),
        };
        // etcd's client does not resume sessions either.
        config.resumption = rustls::client::Resumption::disabled();
        let mut grpc = config.clone();
        grpc.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Tls { grpc: Arc::new(grpc), other: Arc::new(config) })
    }

    fn roots(&self) -> Result<RootCertStore, BenchError> {
        let mut roots = RootCertStore::empty();
        let Some(path) = &self.cacert else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            return Ok(roots);
        };
        for certificate in certificates("--cacert", path)? {
            roots.add(certificate).map_err(|error| {
                usage(&format!("--cacert {} holds an invalid certificate: {error}", path.display()))
            })?;
        }
        Ok(roots)
    }
}

fn usage(message: &str) -> BenchError {
    BenchError::Usage(printable(message))
}

fn certificates(flag: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, BenchError> {
    CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .and_then(|all| if all.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(all) })
        .map_err(|error| unreadable(flag, path, "certificate", &error))
}

fn unreadable(flag: &str, path: &Path, content: &str, error: &pem::Error) -> BenchError {
    let path = path.display();
    usage(&match error {
        pem::Error::Io(error) => format!("cannot read {flag} {path}: {error}"),
        _ => format!("{flag} {path} holds no {content} in PEM format"),
    })
}

/// How to secure connections. The default has no user, and trusts the system's CAs for `https`.
#[derive(Clone, Default)]
pub struct Security {
    tls: Option<Tls>,
    login: Option<Arc<Login>>,
}

#[derive(Clone)]
struct Tls {
    grpc: Arc<ClientConfig>,
    other: Arc<ClientConfig>,
}

/// The newest token for an endpoint. A connection holds the lock while it logs in.
pub(super) type SharedToken = Arc<tokio::sync::Mutex<Option<Vec<u8>>>>;

/// A user's credentials and tokens.
pub(super) struct Login {
    pub name: String,
    pub password: String,
    tokens: Mutex<HashMap<Endpoint, SharedToken>>,
}

impl Login {
    pub fn token(&self, endpoint: &Endpoint) -> SharedToken {
        let mut tokens = self.tokens.lock().expect("no holder of the lock panics");
        tokens.entry(endpoint.clone()).or_default().clone()
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Security");
        fields.field("has_tls", &self.has_tls()).field("user", &self.user()).finish()
    }
}

impl Security {
    /// The same TLS configuration with another user.
    #[must_use]
    pub fn with_user(&self, name: &str, password: &str) -> Security {
        let login =
            Login { name: name.into(), password: password.into(), tokens: Mutex::default() };
        Security { tls: self.tls.clone(), login: Some(Arc::new(login)) }
    }

    /// The user's name.
    pub fn user(&self) -> Option<&str> {
        self.login().map(|login| login.name.as_str())
    }

    /// Whether a TLS flag was given.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether the client presents a certificate.
    pub fn has_client_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.other.client_auth_cert_resolver.has_certs())
    }

    pub(super) fn login(&self) -> Option<&Login> {
        self.login.as_deref()
    }

    /// The TLS configuration for `protocol`, or for HTTP/1.
    pub(super) fn tls_config(&self, protocol: Option<Protocol>) -> Arc<ClientConfig> {
        static SYSTEM: LazyLock<Tls> =
            LazyLock::new(|| SecurityFlags::default().tls().expect("no flag names a file"));
        let tls = self.tls.as_ref().unwrap_or_else(|| &SYSTEM);
        if protocol == Some(Protocol::Grpc) { tls.grpc.clone() } else { tls.other.clone() }
    }
}

/// Accepts any certificate, but still checks that the server holds its key.
#[derive(Debug)]
struct AnyServer(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
