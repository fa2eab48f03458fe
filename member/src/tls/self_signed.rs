//! Generates the self-signed certificates for `--auto-tls` and `--peer-auto-tls`. They encrypt
//! traffic but do not authenticate either end.
//!
//! Invariants:
//! - An existing certificate is reused unchanged.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};

use super::{KeyFiles, unusable};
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
        if files.certificates.exists() && files.key.exists() {
            return Ok(());
        }
        let (certificate, key) =
            self.generate().map_err(|error| unusable(&files.certificates, &error.to_string()))?;
        let directory = files.certificates.parent().expect("the certificate path has a parent");
        std::fs::create_dir_all(directory)
            .map_err(|error| unusable(directory, &error.to_string()))?;
        write(&files.key, &key)?;
        write(&files.certificates, &certificate)
    }

    fn generate(&self) -> Result<(String, String), rcgen::Error> {
        let mut names: Vec<_> = self.addresses.iter().map(ToString::to_string).collect();
        if self.addresses.iter().any(IpAddr::is_loopback) {
            names.push("localhost".to_owned());
        }
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "corestone");
        let now = SystemTime::now();
        params.not_before = now.into();
        params.not_after = (now + self.validity_years * YEAR).into();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate()?;
        Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
    }
}

fn write(path: &Path, text: &str) -> Result<(), ConfigError> {
    replace_file(path, text).map_err(|error| unusable(path, &error.to_string()))
}

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
