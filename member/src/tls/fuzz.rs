//! The entry points of the fuzz targets for certificates, which are in `tests/fuzz`.

use std::collections::BTreeSet;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::CertificateDer;

use super::aws_lc::{Certificate, Origin, Purpose};
use super::chain::{Chain, Rules};
use super::requirements::Revocations;

/// Parses a certificate. `None` if it is malformed.
pub fn subject_and_issuer(der: &[u8], is_trusted: bool) -> Option<[String; 2]> {
    let origin = if is_trusted { Origin::Trusted } else { Origin::Presented };
    Certificate::parse(der, origin).map(|it| [it.subject, it.issuer])
}

/// Parses a file of revocation lists. `None` if it is malformed.
pub fn revoked_serials(file: &[u8]) -> Option<BTreeSet<Vec<u8>>> {
    Some(Revocations::parse(file).ok()?.0)
}

/// Whether the chain that a server has `presented` is valid at `now_s`.
pub fn accepts_server(presented: &[Vec<u8>], trusted: &[Vec<u8>], now_s: i64) -> bool {
    let [end, others @ ..] = presented else { return false };
    let others: Vec<_> = others.iter().map(|der| CertificateDer::from_slice(der)).collect();
    let trusted: Vec<_> =
        trusted.iter().filter_map(|der| Certificate::parse(der, Origin::Trusted)).collect();
    let algorithms = default_provider().signature_verification_algorithms;
    let rules = Rules { purpose: Purpose::Server, now_s, algorithms };
    Chain::parse(end, &others).is_ok_and(|chain| chain.verify(&trusted, &rules).is_ok())
}
