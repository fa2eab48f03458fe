//! Verifies the certificate chain that the other end of a connection presents.
//!
//! AWS-LC builds and verifies the path. This module adds the rules in which Go's `crypto/x509`,
//! which etcd uses, differs: extended key usage, weak signatures, elliptic curves, and how path
//! length is counted. It also refuses RSA keys under 2048 bits, which Go accepts.
//!
//! Invariants:
//! - A chain is accepted only if AWS-LC has verified a path to a trusted certificate.
//! - The dates, path length and usage of the trusted certificate count too.
//! - If a trusted certificate is not a CA, it may be presented directly, but certificates signed by
//!   it are refused.
//!
//! Source: RFC 5280, sections 4.2.1 and 6.

use std::cell::Cell;

use rustls::CertificateError;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::CertificateDer;

use super::aws_lc::{Certificate, Origin, PathError, Purpose, verify_path};
use super::refusal::{Refusal, date};

/// The certificates that one end presents.
#[derive(Debug)]
pub(super) struct Chain {
    pub end: Certificate,
    /// The other certificates, in any order. Not all need be part of the path.
    pub intermediates: Vec<Certificate>,
}

/// What a chain is verified for.
#[derive(Debug)]
pub(super) struct Rules {
    pub purpose: Purpose,
    /// The time, in seconds since the Unix epoch.
    pub now_s: i64,
    /// The algorithms that certificates may be signed with.
    pub algorithms: WebPkiSupportedAlgorithms,
}

/// The certificate at which a path fails, the kind of alert, and the reason.
type Failure<'a> = (&'a Certificate, CertificateError, String);

impl Chain {
    /// Parses the certificates of a handshake.
    ///
    /// # Errors
    /// One is malformed.
    pub fn parse(end: &[u8], intermediates: &[CertificateDer<'_>]) -> Result<Chain, Refusal> {
        let parse = |der: &[u8], index| {
            Certificate::parse(der, Origin::Presented).ok_or_else(|| Refusal::malformed(index))
        };
        let intermediates = intermediates.iter().zip(1..).map(|(der, index)| parse(der, index));
        Ok(Chain { end: parse(end, 0)?, intermediates: intermediates.collect::<Result<_, _>>()? })
    }

    /// The end certificate, then the others.
    pub fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        [&self.end].into_iter().chain(&self.intermediates)
    }

    /// Verifies that the end certificate leads to one of `trusted`, and returns the path from it to that.
    ///
    /// # Errors
    /// There is no valid path. The refusal describes the first one that was tried.
    pub fn verify<'a>(
        &'a self,
        trusted: &'a [Certificate],
        rules: &Rules,
    ) -> Result<Vec<&'a Certificate>, Refusal> {
        self.verify_through(trusted, |_| true, rules)
    }

    /// Like [`Chain::verify`], with only the issuers for which `is_allowed` holds.
    ///
    /// # Errors
    /// There is no valid path through them.
    pub fn verify_through<'a>(
        &'a self,
        trusted: &'a [Certificate],
        is_allowed: impl Fn(&Certificate) -> bool,
        rules: &Rules,
    ) -> Result<Vec<&'a Certificate>, Refusal> {
        let allowed = |all: &'a [Certificate]| all.iter().filter(|it| is_allowed(it)).collect();
        let refused =
            |(at, kind, reason): Failure<'_>| Refusal::in_chain(&self.end, at, kind, &reason);
        // The size of a key bounds the time that one signature takes to check.
        for large in self.certificates().filter(|it| Some(RSA_BITS_MAX) < it.rsa_bits) {
            check_key_size(large).map_err(|reason| refused((large, BAD_CERTIFICATE, reason)))?;
        }
        let (end, mut intermediates, mut trusted): (_, Vec<_>, Vec<_>) =
            match trusted.iter().find(|trusted| trusted.der == self.end.der) {
                Some(itself) => (itself, Vec::new(), vec![itself]),
                None => (&self.end, allowed(&self.intermediates), allowed(trusted)),
            };
        let signatures_left = Cell::new(SIGNATURES_MAX);
        let mut first = None;
        // AWS-LC tries one path. If a CA in it is unusable, another may lead around it, as when an
        // expired root is still listed beside its cross-signed successor.
        loop {
            let path = verify_path(end, &intermediates, &trusted, rules.now_s, &signatures_left);
            let path = path.map_err(|(at, error)| failure(at, error));
            let failure = match path.and_then(|path| rules.check(&path).map(|()| path)) {
                Ok(path) => return Ok(path),
                Err(failure) => failure,
            };
            if signatures_left.get() == 0 {
                let reason = "too many certificates have the name of an issuer";
                return Err(Refusal::of(end, CertificateError::UnknownIssuer, reason));
            }
            let at = failure.0;
            let first = first.get_or_insert(failure);
            if std::ptr::eq(at, end) {
                return Err(refused(first.clone()));
            }
            intermediates.retain(|other| !std::ptr::eq(*other, at));
            trusted.retain(|other| !std::ptr::eq(*other, at));
        }
    }
}

impl Rules {
    /// Checks a verified path, which begins with the end certificate.
    fn check<'a>(&self, path: &[&'a Certificate]) -> Result<(), Failure<'a>> {
        for (depth, &at) in path.iter().enumerate() {
            check_key_size(at).map_err(|reason| (at, BAD_CERTIFICATE, reason))?;
            if at.has_other_curve {
                let reason = "its key is on an unsupported elliptic curve; reissue it with P-256, \
                              P-384 or P-521";
                return Err((at, BAD_CERTIFICATE, reason.to_owned()));
            }
            // The trusted certificate's own signature proves nothing, so it may be weak.
            if depth + 1 < path.len() && !self.allows_signature_of(at) {
                let reason = "it is signed with an insecure or unsupported algorithm, such as \
                              SHA-1; reissue it with SHA-256";
                return Err((at, BAD_CERTIFICATE, reason.to_owned()));
            }
            // AWS-LC does not count a CA that has the same name as its issuer.
            if at.intermediates_max.is_some_and(|max| max < depth.saturating_sub(1)) {
                return Err(failure(at, PathError::PathLength));
            }
            if at.has_critical_netscape_type {
                return Err(failure(at, PathError::CriticalExtension));
            }
            if !at.allows(self.purpose) {
                let usage =
                    if self.purpose == Purpose::Server { "serverAuth" } else { "clientAuth" };
                let reason = format!("its extended key usage lacks {usage}");
                return Err((at, CertificateError::InvalidPurpose, reason));
            }
        }
        Ok(())
    }

    fn allows_signature_of(&self, certificate: &Certificate) -> bool {
        // rustls omits the tag and the length, which is one byte for every allowed algorithm.
        let used = certificate.signature_algorithm.get(2..).unwrap_or_default();
        self.algorithms.all.iter().any(|allowed| {
            // Some CAs write a NULL where the algorithm has no parameters.
            matches!(used.strip_prefix(&*allowed.signature_alg_id()), Some([] | [0x05, 0x00]))
        })
    }
}

/// Refuses an RSA key that is too weak, or too slow to verify with.
///
/// # Errors
/// The reason.
pub(super) fn check_key_size(certificate: &Certificate) -> Result<(), String> {
    match certificate.rsa_bits {
        Some(bits) if !(RSA_BITS_MIN..=RSA_BITS_MAX).contains(&bits) => Err(format!(
            "its RSA key has {bits} bits; reissue it with {RSA_BITS_MIN} to {RSA_BITS_MAX} bits"
        )),
        _ => Ok(()),
    }
}

/// Where Go has a well-known phrase for the error, the reason includes it.
fn failure(at: &Certificate, error: PathError) -> Failure<'_> {
    let bad = |reason: &str| (BAD_CERTIFICATE, reason.to_owned());
    let (kind, reason) = match error {
        PathError::UnknownIssuer => {
            (CertificateError::UnknownIssuer, "certificate signed by unknown authority".to_owned())
        }
        PathError::Expired => {
            (CertificateError::Expired, format!("certificate expired at {}", date(at.not_after_s)))
        }
        PathError::NotValidYet => (
            CertificateError::NotValidYet,
            format!("certificate is not valid before {}", date(at.not_before_s)),
        ),
        PathError::NotCa => bad("it is not a CA, or its key usage lacks keyCertSign"),
        PathError::PathLength => bad("too many intermediates for path length constraint"),
        PathError::NameConstraints => bad("one of its names violates a CA's name constraints"),
        PathError::CriticalExtension => bad("unhandled critical extension"),
        PathError::Other(reason) => bad(reason),
    };
    (at, kind, reason)
}

/// An error for which rustls sends the alert "bad certificate", as Go does for most refusals.
pub(super) const BAD_CERTIFICATE: CertificateError = CertificateError::BadEncoding;
/// How many possible issuers are tried for one chain. Go has the same bound.
const SIGNATURES_MAX: u32 = 100;
const RSA_BITS_MIN: usize = 2048;
/// Go's bound too.
const RSA_BITS_MAX: usize = 8192;

#[cfg(test)]
#[path = "chain_test.rs"]
mod tests;
