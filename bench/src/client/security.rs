//! The TLS configuration and the user with which to connect, and etcdctl's flags for them.
//!
//! Invariants:
//! - No `Debug` output or error holds a password or a token.
//! - Clones of a [`Security`] share one token per endpoint, because each login costs the server a
//!   bcrypt hash.

use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock, Mutex};

use member::tls::{KeyFiles, client_config};
use rustls::ClientConfig;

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
        let own = match (self.cert.clone(), self.key.clone()) {
            (Some(certificates), Some(key)) => Some(KeyFiles { certificates, key }),
            (None, None) => None,
            _ => return Err(usage("--cert and --key must be given together")),
        };
        let other =
            client_config(self.cacert.as_deref(), own.as_ref(), self.insecure_skip_tls_verify)
                .map_err(|error| usage(&error.to_string()))?;
        let mut grpc = ClientConfig::clone(&other);
        grpc.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Tls { grpc: Arc::new(grpc), other })
    }
}

fn usage(message: &str) -> BenchError {
    BenchError::Usage(printable(message))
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
    pub(super) fn tls_config(
        &self,
        protocol: Option<Protocol>,
    ) -> Result<Arc<ClientConfig>, String> {
        static SYSTEM: LazyLock<Result<Tls, String>> =
            LazyLock::new(|| SecurityFlags::default().tls().map_err(|error| error.to_string()));
        let tls = self.tls.as_ref().map_or_else(|| SYSTEM.as_ref(), Ok)?;
        Ok(Arc::clone(if protocol == Some(Protocol::Grpc) { &tls.grpc } else { &tls.other }))
    }
}
