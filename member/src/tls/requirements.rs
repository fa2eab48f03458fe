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

use rustls::CertificateError;

use super::aws_lc::revoked_serials;
use super::chain::{BAD_CERTIFICATE, Chain};
use super::refusal::Refusal;
use super::watched::{ReloadLog, Reloadable, Watched};
use super::{hostname, pem, read_file};
use crate::base::config_error::ConfigError;

/// The certificate requirements as the flags state them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequirementFlags {
    /// The path of a CRL in DER or PEM format.
    pub revocations: Option<PathBuf>,
    /// The allowed common names. Empty allows all.
    pub common_names: Vec<String>,
    /// The certificate must be valid for one of these host names. Empty allows all.
    pub hostnames: Vec<String>,
}

/// The certificate requirements, with the CRL loaded.
#[derive(Debug, Default)]
pub(super) struct Requirements {
    revocations: Option<Watched<Revocations>>,
    common_names: Vec<String>,
    hostnames: Vec<String>,
}

impl RequirementFlags {
    /// Loads the CRL.
    ///
    /// # Errors
    /// The file is unreadable or is not a CRL.
    pub(super) fn load(&self, log: &ReloadLog) -> Result<Requirements, ConfigError> {
        let load = |path: &PathBuf| Watched::load(&[path], log);
        Ok(Requirements {
            revocations: self.revocations.as_ref().map(load).transpose()?,
            common_names: self.common_names.clone(),
            hostnames: self.hostnames.clone(),
        })
    }
}

/// The revoked serial numbers. As in etcd, they count whichever CA issued them.
#[derive(Debug)]
pub(super) struct Revocations(pub BTreeSet<Vec<u8>>);

impl Revocations {
    /// Parses one list in DER format, or all the lists of a PEM file.
    pub fn parse(file: &[u8]) -> Result<Revocations, &'static str> {
        let serials = revoked_serials(file).or_else(|| {
            let lists = pem::sections(file).ok()?.into_iter().filter(|it| it.label == "X509 CRL");
            let lists: Vec<_> = lists.map(|it| revoked_serials(&it.der)).collect::<Option<_>>()?;
            (!lists.is_empty()).then(|| lists.concat())
        });
        Ok(Revocations(
            serials.ok_or("it is not a CRL in DER or PEM format")?.into_iter().collect(),
        ))
    }
}

impl Reloadable for Revocations {
    const RELOADED: &'static str = "reloaded the CRL";
    const FAILED: &'static str =
        "cannot reload the CRL; all certificates are refused until it is readable";

    fn read(paths: &[PathBuf]) -> Result<Revocations, ConfigError> {
        let [path] = paths else { unreachable!("a CRL is one file") };
        read_file(path, Revocations::parse)
    }

    fn summary(&self) -> String {
        format!("{} revoked", self.0.len())
    }
}

impl Requirements {
    /// Checks a chain that has been verified.
    ///
    /// # Errors
    /// A certificate is revoked, the CRL is unreadable, or the name is not allowed.
    pub fn check(&self, chain: &Chain) -> Result<(), Refusal> {
        let end = &chain.end;
        if let Some(revocations) = &self.revocations {
            let revoked = revocations.current().map_err(|error| {
                let reason =
                    format!("all certificates are refused until the CRL is readable: {error}");
                Refusal::of(end, BAD_CERTIFICATE, &reason)
            })?;
            if let Some(at) = chain.certificates().find(|it| revoked.0.contains(&it.serial)) {
                return Err(Refusal::in_chain(end, at, CertificateError::Revoked, "it is revoked"));
            }
        }
        let Requirements { common_names, hostnames, .. } = self;
        let is_named = end.common_name.as_ref().is_some_and(|name| common_names.contains(name));
        let is_hosted = hostnames.iter().any(|host| hostname::is_valid_for(end, host));
        let reason = if !common_names.is_empty() && !is_named {
            format!("its common name is not one of {common_names:?}")
        } else if !hostnames.is_empty() && !is_hosted {
            format!("it is valid for {}, not one of {hostnames:?}", hostname::listed(end))
        } else {
            return Ok(());
        };
        // The alert and the first words are etcd's.
        let reason = format!("client certificate authentication failed: {reason}");
        Err(Refusal::of(end, BAD_CERTIFICATE, &reason))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        CertificateParams, CertificateRevocationListParams, DnType, Issuer, KeyIdMethod, KeyPair,
        RevokedCertParams, SerialNumber,
    };
    use rustls::pki_types::CertificateDer;

    use super::*;

    fn certificate(name: &str) -> CertificateDer<'static> {
        let mut params =
            CertificateParams::new(vec![format!("{}.example", name.escape_default())]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(SerialNumber::from_slice(name.as_bytes()));
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    fn check(requirements: &Requirements, names: &[&str]) -> Result<(), CertificateError> {
        let chain: Vec<_> = names.iter().map(|name| certificate(name)).collect();
        requirements.check(&Chain::parse(&chain[0], &chain[1..]).unwrap()).map_err(|it| it.kind)
    }

    fn list_revoking(name: &str) -> rcgen::CertificateRevocationList {
        let this_update = rcgen::date_time_ymd(2020, 1, 1);
        let revoked = RevokedCertParams {
            serial_number: SerialNumber::from_slice(name.as_bytes()),
            revocation_time: this_update,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update,
            next_update: rcgen::date_time_ymd(2100, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let issuer = Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap());
        list.signed_by(&issuer).unwrap()
    }

    #[test]
    fn an_allowed_common_name_or_hostname_is_accepted() {
        let names =
            Requirements { common_names: vec!["ann".to_owned()], ..Requirements::default() };
        let hostnames = vec!["ann.example".to_owned()];
        for requirements in [names, Requirements { hostnames, ..Requirements::default() }] {
            assert_eq!(check(&requirements, &["ann"]), Ok(()));
            assert_eq!(check(&requirements, &["bob", "ann"]), Err(BAD_CERTIFICATE));
        }
        assert_eq!(check(&Requirements::default(), &["bob"]), Ok(()));
    }

    #[test]
    fn a_revoked_certificate_anywhere_in_the_chain_is_refused() {
        // The first byte of this serial number has its top bit set, so DER pads it.
        const REVOKED: &str = "éve";
        let pem = ["bob", REVOKED].map(|name| list_revoking(name).pem().unwrap()).concat();
        for content in [list_revoking(REVOKED).der().to_vec(), pem.into_bytes()] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), content).unwrap();
            let revocations = Some(Watched::load(&[file.path()], &ReloadLog::default()).unwrap());
            let requirements = Requirements { revocations, ..Requirements::default() };
            assert_eq!(check(&requirements, &["ann"]), Ok(()));
            assert_eq!(check(&requirements, &[REVOKED]), Err(CertificateError::Revoked));
            assert_eq!(check(&requirements, &["ann", REVOKED]), Err(CertificateError::Revoked));
        }
    }
}
