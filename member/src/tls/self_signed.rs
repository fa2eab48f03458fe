//! Generates the self-signed certificates for `--auto-tls` and `--peer-auto-tls`. They encrypt
//! traffic but do not authenticate either end.
//!
//! Invariants:
//! - An existing certificate is reused until its renewal is due.
//! - A renewal keeps the key if it can, so it replaces only one file, and a client that trusts the old
//!   certificate accepts the new one until the old one expires.
//! - The certificate is written last, so a renewal that is interrupted is still due.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};

use super::aws_lc::{Certificate, Origin};
use super::{KeyFiles, expiry, pem, read_file, unusable};
use crate::base::config_error::ConfigError;
use crate::files::data_directory::replace_file;

/// The parameters of a self-signed certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelfSigned {
    /// The listen addresses, which become the subject alternative names.
    pub addresses: Vec<IpAddr>,
    /// The validity period, from 1 to 1,000 years.
    pub validity_years: u32,
}

impl SelfSigned {
    /// Writes a certificate and its key, unless both exist.
    ///
    /// # Errors
    /// A file cannot be written.
    pub(super) fn generate_if_missing(&self, files: &KeyFiles) -> Result<(), ConfigError> {
        if !SelfSigned::is_missing(files) {
            return Ok(());
        }
        let directory = files.certificates.parent().expect("the certificate path has a parent");
        std::fs::create_dir_all(directory)
            .map_err(|error| unusable(directory, &error.to_string()))?;
        self.issue(files, None, Timestamp::now().as_second())
    }

    pub(super) fn is_missing(files: &KeyFiles) -> bool {
        !files.certificates.exists() || !files.key.exists()
    }

    /// Replaces a self-signed certificate that expires soon, or that a wrong clock has dated in the
    /// future. Returns the outcome, or `None` if there is nothing to renew.
    pub(super) fn renew_if_due(
        &self,
        files: &KeyFiles,
        now_s: i64,
    ) -> Option<Result<(), ConfigError>> {
        let chain = read_file(&files.certificates, pem::certificates).ok()?;
        let old = Certificate::parse(&chain[0], Origin::Presented)?;
        let is_due = expiry::is_due(&old, now_s) || now_s < old.not_before_s;
        (is_due && old.subject == old.issuer).then(|| {
            let key = std::fs::read_to_string(&files.key).ok();
            self.issue(files, key.and_then(|key| KeyPair::from_pem(&key).ok()), now_s)
        })
    }

    /// Writes a certificate for `key`, or for a new key, which is written first.
    fn issue(&self, files: &KeyFiles, key: Option<KeyPair>, now_s: i64) -> Result<(), ConfigError> {
        let failed = |error: rcgen::Error| unusable(&files.certificates, &error.to_string());
        let key = match key {
            Some(key) => key,
            None => {
                let key = KeyPair::generate().map_err(failed)?;
                write(&files.key, &key.serialize_pem())?;
                key
            }
        };
        write(&files.certificates, &self.certify(&key, now_s).map_err(failed)?)
    }

    fn certify(&self, key: &KeyPair, now_s: i64) -> Result<String, rcgen::Error> {
        let mut names: Vec<_> = self.addresses.iter().map(ToString::to_string).collect();
        if self.addresses.iter().any(IpAddr::is_loopback) {
            names.push("localhost".to_owned());
        }
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "corestone");
        let now = UNIX_EPOCH + Duration::from_secs(now_s.try_into().unwrap_or(0));
        params.not_before = now.into();
        params.not_after = (now + self.validity_years * YEAR).into();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        Ok(params.self_signed(key)?.pem())
    }
}

fn write(path: &Path, text: &str) -> Result<(), ConfigError> {
    replace_file(path, text).map_err(|error| unusable(path, &error.to_string()))
}

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
