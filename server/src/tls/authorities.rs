//! Loads the trusted certificates from the CA file, and verifies certificate chains against them.
//!
//! The webpki crate checks every certificate of a chain except the root. Go's `crypto/x509`, which
//! etcd uses, also checks the root's validity dates, path length and extended key usage. This
//! module adds those checks.
//!
//! Invariants:
//! - The CA file is read once, at startup.
//! - The validity dates of a trusted certificate are checked at every handshake that uses it.
//! - If a trusted certificate is not a CA, a peer may present it directly, but certificates signed
//!   by it are refused.
//!
//! Source: RFC 5280, sections 4.2.1 and 6.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, DistinguishedName, Error, OtherError, RootCertStore};
use webpki::{EndEntityCert, VerifiedPath};
use x509_cert::certificate::Version;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage};

use super::certificate::{certificates_of, parsed};
use super::unusable;
use crate::config::ConfigError;

/// The role of the end that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Server,
    Client,
}

/// The trusted certificates.
#[derive(Debug)]
pub(super) struct Authorities {
    /// Accepted as end certificates, byte for byte: `openssl req -x509` makes one file that is both
    /// certificate and CA, which webpki would refuse.
    certificates: Vec<CertificateDer<'static>>,
    /// The trusted certificates that may sign others.
    roots: RootCertStore,
    /// The limits of each entry in `roots`, in the same order.
    limits: Vec<Limits>,
}

/// When, and for what, a trusted certificate may be used.
#[derive(Debug)]
struct Limits {
    not_before: Duration,
    not_after: Duration,
    /// `None` allows every purpose.
    purposes: Option<Vec<ObjectIdentifier>>,
    may_sign: bool,
    intermediates_max: Option<u8>,
}

impl Authorities {
    /// Loads a PEM file of trusted certificates.
    ///
    /// # Errors
    /// The file is unusable, or contains no CA certificate that is currently valid.
    pub fn load(path: &Path) -> Result<Authorities, ConfigError> {
        let certificates = certificates_of(path)?;
        let authorities = Authorities::of_roots(&certificates);
        if !authorities.limits.iter().any(|limits| limits.check_dates(UnixTime::now()).is_ok()) {
            return Err(unusable(path, "it contains no CA certificate that is currently valid"));
        }
        Ok(Authorities { certificates, ..authorities })
    }

    /// Loads the file at `path` or, without one, the operating system's trusted certificates.
    ///
    /// # Errors
    /// The file is unusable, or the system has no trusted certificates.
    pub fn load_or_system(path: Option<&Path>) -> Result<Authorities, ConfigError> {
        if let Some(path) = path {
            return Authorities::load(path);
        }
        let authorities = Authorities::of_roots(&rustls_native_certs::load_native_certs().certs);
        if authorities.roots.is_empty() {
            return Err(unusable(
                Path::new("the system's certificate store"),
                "it is empty; set a CA file",
            ));
        }
        Ok(authorities)
    }

    fn of_roots(certificates: &[CertificateDer<'static>]) -> Authorities {
        let (mut roots, mut limits) = (RootCertStore::empty(), Vec::new());
        for der in certificates {
            if let Some(of_root) = Limits::of(der).filter(|limits| limits.may_sign)
                && roots.add(der.clone()).is_ok()
            {
                limits.push(of_root);
            }
        }
        Authorities { certificates: Vec::new(), roots, limits }
    }

    /// The CA names that a certificate request lists.
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        self.roots.subjects()
    }

    /// Verifies that `end` leads to a trusted certificate, and that the whole chain is valid at
    /// `now`.
    ///
    /// # Errors
    /// There is no such chain.
    pub fn verify(
        &self,
        (end, between): (&CertificateDer<'_>, &[CertificateDer<'_>]),
        purpose: Purpose,
        now: UnixTime,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), Error> {
        if self.certificates.iter().any(|trusted| trusted == end) {
            let limits = Limits::of(end).ok_or(CertificateError::BadEncoding)?;
            return limits.check(purpose, now, 0).map_err(tls_error);
        }
        let anchors = &self.roots.roots;
        // After an error webpki tries other paths, such as one to a renewed root with the same key.
        let check_root = |path: &VerifiedPath<'_>| {
            let index = anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()));
            let limits = &self.limits[index.ok_or(webpki::Error::UnknownIssuer)?];
            limits.check(purpose, now, path.intermediate_certificates().count())
        };
        let usage = match purpose {
            Purpose::Server => webpki::KeyUsage::server_auth(),
            Purpose::Client => webpki::KeyUsage::client_auth(),
        };
        let end = EndEntityCert::try_from(end).map_err(tls_error)?;
        end.verify_for_usage(algorithms.all, anchors, between, now, usage, None, Some(&check_root))
            .map(drop)
            .map_err(tls_error)
    }
}

impl Limits {
    fn of(der: &CertificateDer<'_>) -> Option<Limits> {
        let certificate = parsed(der).ok()?;
        let certificate = certificate.tbs_certificate();
        let constraints = certificate.get_extension::<BasicConstraints>().ok()?.map(|(_, it)| it);
        // Certificates before version 3 have no extensions.
        let is_ca = constraints.as_ref().map_or(certificate.version() != Version::V3, |it| it.ca);
        let usage = certificate.get_extension::<KeyUsage>().ok()?;
        Some(Limits {
            not_before: certificate.validity().not_before.to_unix_duration(),
            not_after: certificate.validity().not_after.to_unix_duration(),
            purposes: certificate.get_extension::<ExtendedKeyUsage>().ok()?.map(|(_, it)| it.0),
            may_sign: is_ca && usage.is_none_or(|(_, usage)| usage.key_cert_sign()),
            intermediates_max: constraints.and_then(|it| it.path_len_constraint),
        })
    }

    fn check_dates(&self, time: UnixTime) -> Result<(), webpki::Error> {
        let [not_before, not_after] =
            [self.not_before, self.not_after].map(UnixTime::since_unix_epoch);
        if time < not_before {
            return Err(webpki::Error::CertNotValidYet { time, not_before });
        }
        if not_after < time {
            return Err(webpki::Error::CertExpired { time, not_after });
        }
        Ok(())
    }

    fn check(
        &self,
        purpose: Purpose,
        now: UnixTime,
        intermediates: usize,
    ) -> Result<(), webpki::Error> {
        self.check_dates(now)?;
        if self.intermediates_max.is_some_and(|max| usize::from(max) < intermediates) {
            return Err(webpki::Error::PathLenConstraintViolated);
        }
        let wanted = if purpose == Purpose::Server { SERVER_AUTH } else { CLIENT_AUTH };
        match &self.purposes {
            Some(purposes) if !purposes.contains(&wanted) && !purposes.contains(&ANY_PURPOSE) => {
                let (required, present) = (webpki::KeyUsage::client_auth(), Vec::new());
                let context = webpki::RequiredEkuNotFoundContext { required, present };
                Err(webpki::Error::RequiredEkuNotFoundContext(context))
            }
            _ => Ok(()),
        }
    }
}

/// rustls chooses the alert for the other end by this error.
fn tls_error(error: webpki::Error) -> Error {
    use webpki::Error as Pki;
    Error::InvalidCertificate(match error {
        Pki::BadDer | Pki::BadDerTime | Pki::TrailingData(_) => CertificateError::BadEncoding,
        Pki::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        Pki::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Pki::UnknownIssuer => CertificateError::UnknownIssuer,
        Pki::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Pki::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}

/// RFC 5280, section 4.2.1.12.
const SERVER_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
const CLIENT_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");
const ANY_PURPOSE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");

#[cfg(test)]
mod tests {
    use rcgen::{
        CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    };

    use super::*;

    type Der = CertificateDer<'static>;
    const ALWAYS: (i32, i32) = (2000, 2100);

    fn params(name: &str, (from, until): (i32, i32)) -> CertificateParams {
        let mut params = CertificateParams::new(vec!["m.example".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_before = rcgen::date_time_ymd(from, 1, 1);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        if name != "leaf" {
            params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        }
        params
    }

    /// Each certificate is signed by the one before it, the first by itself.
    fn chain<const N: usize>(all: [CertificateParams; N]) -> [Der; N] {
        let mut issuer = None;
        all.map(|params| {
            let key = KeyPair::generate().unwrap();
            let certificate = match &issuer {
                None => params.self_signed(&key),
                Some(issuer) => params.signed_by(&key, issuer),
            };
            issuer = Some(Issuer::new(params, key));
            certificate.unwrap().der().clone()
        })
    }

    /// The results for a server and for a client, in the middle of `year`.
    fn verify(trusted: &[Der], end: &Der, between: &[Der], year: u64) -> [Result<(), Error>; 2] {
        let authorities =
            Authorities { certificates: trusted.to_vec(), ..Authorities::of_roots(trusted) };
        let since = Duration::from_secs((year - 1970) * 31_557_600 + 15_000_000);
        let algorithms =
            rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms;
        [Purpose::Server, Purpose::Client].map(|purpose| {
            authorities.verify(
                (end, between),
                purpose,
                UnixTime::since_unix_epoch(since),
                &algorithms,
            )
        })
    }

    fn assert_refused(results: [Result<(), Error>; 2], reason: &str) {
        for result in results {
            assert!(format!("{result:?}").contains(reason), "{result:?} instead of {reason}");
        }
    }

    #[test]
    fn the_dates_of_every_certificate_in_a_chain_count() {
        for short in ["root", "intermediate", "leaf"] {
            let [root, intermediate, leaf] = chain(
                ["root", "intermediate", "leaf"]
                    .map(|name| params(name, if name == short { (2020, 2030) } else { ALWAYS })),
            );
            let (trusted, between) = ([root], [intermediate]);
            assert_eq!(verify(&trusted, &leaf, &between, 2025), [Ok(()), Ok(())], "{short}");
            assert_refused(verify(&trusted, &leaf, &between, 2019), "NotValidYet");
            assert_refused(verify(&trusted, &leaf, &between, 2030), "Expired");
        }
    }

    #[test]
    fn a_renewed_root_takes_over_from_the_expired_one() {
        let key = KeyPair::generate().unwrap();
        let roots = [(2020, 2030), (2029, 2040)]
            .map(|years| params("root", years).self_signed(&key).unwrap().der().clone());
        let issuer = Issuer::new(params("root", ALWAYS), key);
        let leaf =
            params("leaf", ALWAYS).signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
        for year in [2025, 2035] {
            assert_eq!(verify(&roots, leaf.der(), &[], year), [Ok(()), Ok(())]);
        }
        assert_refused(verify(&roots, leaf.der(), &[], 2040), "Expired");
    }

    #[test]
    fn the_path_length_and_the_purposes_of_a_root_count() {
        let mut root = params("root", ALWAYS);
        root.is_ca = IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
        let [short, intermediate, leaf] =
            chain([root.clone(), params("intermediate", ALWAYS), params("leaf", ALWAYS)]);
        assert_refused(verify(&[short], &leaf, &[intermediate], 2025), "PathLen");
        root.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let [root, leaf] = chain([root, params("leaf", ALWAYS)]);
        let refused = Err(CertificateError::InvalidPurpose.into());
        assert_eq!(verify(&[root], &leaf, &[], 2025), [Ok(()), refused]);
    }

    #[test]
    fn only_a_ca_signs_for_others() {
        let ca = || IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        for (is_ca, usages, may_sign) in [
            (ca(), vec![KeyUsagePurpose::KeyCertSign], true),
            (ca(), vec![], true),
            (ca(), vec![KeyUsagePurpose::CrlSign], false),
            (IsCa::ExplicitNoCa, vec![], false),
            (IsCa::NoCa, vec![], false),
        ] {
            let mut root = params("root", ALWAYS);
            (root.is_ca, root.key_usages) = (is_ca, usages);
            let [root, leaf] = chain([root, params("leaf", ALWAYS)]);
            assert_eq!(verify(&[root], &leaf, &[], 2025).map(|it| it.is_ok()), [may_sign; 2]);
        }
    }

    #[test]
    fn a_trusted_certificate_is_accepted_for_its_own_dates_and_purposes() {
        let mut own = params("own", (2020, 2030));
        let any = chain([own.clone()]);
        assert_eq!(verify(&any, &any[0], &[], 2025), [Ok(()), Ok(())]);
        assert_refused(verify(&any, &any[0], &[], 2019), "NotValidYet");
        assert_refused(verify(&any, &any[0], &[], 2030), "Expired");
        own.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let server = chain([own]);
        let refused = Err(CertificateError::InvalidPurpose.into());
        assert_eq!(verify(&server, &server[0], &[], 2025), [Ok(()), refused]);
    }
}
