//! Checks a remote certificate against the revocation list (CRL) and the allowed common names and
//! host names.
//!
//! Invariants:
//! - These checks run after chain verification and never replace it.
//! - While the CRL is unreadable, every certificate is refused.
//!
//! Source: RFC 5280, section 5.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, OtherError};
use x509_cert::certificate::Rfc5280;
use x509_cert::crl::CertificateList;
use x509_cert::der::Decode;

use super::certificate::{common_name_of, parsed};
use super::unusable;
use super::watched::Watched;
use crate::config::ConfigError;

/// The certificate requirements as the flags state them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequirementFlags {
    /// The path of a CRL in DER format.
    pub revocations: Option<PathBuf>,
    /// The allowed common names. Empty allows all.
    pub common_names: Vec<String>,
    /// The certificate must be valid for one of these host names. Empty allows all.
    pub hostnames: Vec<ServerName<'static>>,
}

/// The certificate requirements, with the CRL loaded.
#[derive(Debug, Default)]
pub(super) struct Requirements {
    revocations: Option<Watched<BTreeSet<Vec<u8>>>>,
    common_names: Vec<String>,
    hostnames: Vec<ServerName<'static>>,
}

impl RequirementFlags {
    /// Loads the CRL.
    ///
    /// # Errors
    /// The file is unreadable or is not a DER CRL.
    pub(super) fn load(&self) -> Result<Requirements, ConfigError> {
        let load = |path: &PathBuf| Watched::load(&[path], read_revocations);
        Ok(Requirements {
            revocations: self.revocations.as_ref().map(load).transpose()?,
            common_names: self.common_names.clone(),
            hostnames: self.hostnames.clone(),
        })
    }
}

fn read_revocations(paths: &[PathBuf]) -> Result<BTreeSet<Vec<u8>>, ConfigError> {
    let [path] = paths else { unreachable!("a CRL is one file") };
    let bytes = std::fs::read(path).map_err(|error| unusable(path, &error.to_string()))?;
    let list = CertificateList::<Rfc5280>::from_der(&bytes);
    let list = list.map_err(|error| {
        let remedy = "convert a PEM file with `openssl crl -outform DER`";
        unusable(path, &format!("it is not a CRL in DER format ({error}); {remedy}"))
    })?;
    let revoked = list.tbs_cert_list.revoked_certificates.unwrap_or_default();
    Ok(revoked.iter().map(|revoked| revoked.serial_number.as_bytes().to_vec()).collect())
}

impl Requirements {
    /// Checks a certificate whose chain has been verified, and its intermediates.
    ///
    /// # Errors
    /// A certificate is revoked, the CRL is unreadable, or the name is not allowed.
    pub fn check(
        &self,
        end: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        if let Some(revocations) = &self.revocations {
            let revoked = revocations.current().map_err(|error| {
                let text =
                    format!("all certificates are refused until the CRL is readable: {error}");
                CertificateError::Other(OtherError(Arc::new(ConfigError::Invalid(text))))
            })?;
            for der in [end].into_iter().chain(intermediates) {
                if revoked.contains(parsed(der)?.tbs_certificate().serial_number().as_bytes()) {
                    return Err(CertificateError::Revoked.into());
                }
            }
        }
        let is_named = self.common_names.is_empty()
            || common_name_of(end).is_some_and(|name| self.common_names.contains(&name));
        let is_hosted = self.hostnames.is_empty() || {
            let certificate = ParsedCertificate::try_from(end)?;
            self.hostnames.iter().any(|name| verify_server_name(&certificate, name).is_ok())
        };
        if is_named && is_hosted {
            return Ok(());
        }
        // This error produces a "bad certificate" alert, as in etcd.
        Err(CertificateError::NotValidForName.into())
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, SerialNumber};

    use super::*;

    fn certificate(name: &str) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(vec![format!("{name}.example")]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(SerialNumber::from_slice(name.as_bytes()));
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn an_allowed_common_name_or_hostname_is_accepted() {
        let [ann, bob] = ["ann", "bob"].map(certificate);
        let refused = Err(CertificateError::NotValidForName.into());
        let names =
            Requirements { common_names: vec!["ann".to_owned()], ..Requirements::default() };
        let hostnames = vec![ServerName::try_from("ann.example").unwrap()];
        for requirements in [names, Requirements { hostnames, ..Requirements::default() }] {
            assert_eq!(requirements.check(&ann, &[]), Ok(()));
            assert_eq!(requirements.check(&bob, std::slice::from_ref(&ann)), refused);
        }
        assert_eq!(Requirements::default().check(&bob, &[]), Ok(()));
    }

    #[test]
    fn a_revoked_certificate_anywhere_in_the_chain_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |_: &[PathBuf]| Ok(BTreeSet::from([b"bob".to_vec()]));
        let revocations = Some(Watched::load(&[file.path()], read).unwrap());
        let requirements = Requirements { revocations, ..Requirements::default() };
        let [ann, bob] = ["ann", "bob"].map(certificate);
        assert_eq!(requirements.check(&ann, &[]), Ok(()));
        assert_eq!(requirements.check(&bob, &[]), Err(CertificateError::Revoked.into()));
        assert_eq!(requirements.check(&ann, &[bob]), Err(CertificateError::Revoked.into()));
    }
}
