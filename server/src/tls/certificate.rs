//! Loads and parses X.509 certificates, and supplies this member's current certificate to each TLS
//! handshake.
//!
//! Invariants:
//! - If the certificate file and the key file do not match, as can happen during a renewal,
//!   handshakes keep using the previous certificate and key.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, SignatureScheme};
use x509_cert::der::Decode;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::ext::pkix::name::DirectoryString;

use super::watched::Watched;
use super::{KeyFiles, unusable, unusable_pem};
use crate::config::ConfigError;

/// A certificate and its key, reloaded when their files change.
#[derive(Debug)]
pub(super) struct Certificate(Watched<CertifiedKey>);

impl Certificate {
    /// Loads the certificate and its key.
    ///
    /// # Errors
    /// A file is unusable. The error names the file and the problem.
    pub fn load(files: &KeyFiles) -> Result<Certificate, ConfigError> {
        Watched::load(&[&files.certificates, &files.key], read).map(Certificate)
    }
}

fn read(paths: &[PathBuf]) -> Result<CertifiedKey, ConfigError> {
    let [certificates, key] = paths else { unreachable!("a certificate has two files") };
    let der = PrivateKeyDer::from_pem_file(key);
    let der = der.map_err(|error| unusable_pem(key, &error))?;
    let provider = aws_lc_rs::default_provider();
    let certified = CertifiedKey::from_der(certificates_of(certificates)?, der, &provider);
    certified.map_err(|error| unusable(certificates, &error.to_string()))
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current_or_last())
    }
}

impl ResolvesClientCert for Certificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current_or_last())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Reads all certificates in a PEM file.
///
/// # Errors
/// The file is unreadable, malformed or contains no certificate.
pub(super) fn certificates_of(path: &Path) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let found = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<_, _>>);
    let found: Vec<_> = found.map_err(|error| unusable_pem(path, &error))?;
    if found.is_empty() {
        return Err(unusable(path, "it contains no certificate"));
    }
    Ok(found)
}

/// Parses a DER certificate.
///
/// # Errors
/// The encoding is invalid.
pub(super) fn parsed(der: &CertificateDer<'_>) -> Result<x509_cert::Certificate, Error> {
    x509_cert::Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding.into())
}

/// The certificate's common name, if it has a non-empty one. Of several, the last is used, as in
/// Go.
pub fn common_name_of(der: &CertificateDer<'_>) -> Option<String> {
    let certificate = parsed(der).ok()?;
    let names = certificate.tbs_certificate().subject().iter();
    let name = names.filter(|attribute| attribute.oid == COMMON_NAME).last()?;
    let name = DirectoryString::try_from(&name.value).ok()?;
    Some(name.value().into_owned()).filter(|name| !name.is_empty())
}

/// X.520, section 6.2.2.
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    use super::*;

    #[test]
    fn the_last_common_name_is_used() {
        let named = |names: &[(DnType, &str)]| {
            let mut params = CertificateParams::default();
            params.distinguished_name = DistinguishedName::new();
            for (kind, name) in names {
                params.distinguished_name.push(kind.clone(), *name);
            }
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            common_name_of(certificate.der())
        };
        // The common name's OID in another form, because rcgen keeps only one value per `DnType`.
        let again = DnType::CustomDnType(vec![2, 5, 4, 3]);
        let both = [(DnType::CommonName, "root"), (DnType::OrganizationName, "o"), (again, "bob")];
        assert_eq!(named(&both).as_deref(), Some("bob"));
        assert_eq!(named(&both[..2]).as_deref(), Some("root"));
        assert_eq!(named(&both[1..2]), None);
        assert_eq!(named(&[(DnType::CommonName, "")]), None);
    }
}
