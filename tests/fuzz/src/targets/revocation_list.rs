//! Fuzzes the parsing of certificate revocation lists, and the splitting of PEM files.
//!
//! Input: a file in DER or PEM.
//!
//! Invariant: a list revokes the same serial numbers in both formats.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use member::tls::fuzz::revoked_serials;

use crate::x509::{self, ED25519, FUTURE, PAST, der, extension, sequence};

pub fn run(data: &[u8]) -> bool {
    let serials = revoked_serials(data);
    // A section of PEM has twenty dashes.
    if data.iter().filter(|byte| **byte == b'-').count() < 20 {
        assert_eq!(serials, revoked_serials(&pem(data)));
    }
    serials.is_some_and(|serials| !serials.is_empty())
}

fn pem(der: &[u8]) -> Vec<u8> {
    let text = BASE64_STANDARD.encode(der);
    format!("-----BEGIN X509 CRL-----\r\n{text}\n-----END X509 CRL-----\n").into_bytes()
}

pub fn seeds() -> Vec<Vec<u8>> {
    let head = [ED25519, &x509::name(0), PAST, FUTURE].concat();
    let plain = sequence(&[&[2, 1, 7], PAST]);
    let reason = sequence(&[&extension(21, false, &[10, 1, 1])]);
    let entries = sequence(&[&plain, &sequence(&[&der(2, &[&[0], &[0x99; 19]]), PAST, &reason])]);
    let extensions = sequence(&[
        &extension(20, false, &[2, 1, 1]),              // the list's number
        &extension(35, false, b"\x30\x03\x80\x01\x07"), // the authority's key identifier
        &extension(28, true, b"\x30\x07\xa0\x05\xa0\x03\x86\x01x"), // distribution point
    ]);
    let version_1 = x509::sign(&[&head, &sequence(&[&plain])], 0);
    let version_2 = x509::sign(&[&[2, 1, 1], &head, &entries, &der(0xa0, &[&extensions])], 0);
    vec![[pem(&version_1), pem(&version_2)].concat(), version_1, version_2]
}
