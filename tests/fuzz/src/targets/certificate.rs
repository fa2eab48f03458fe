//! Fuzzes the parsing of one X.509 certificate, both as a presented and as a trusted one.
//!
//! Input: the certificate in DER.
//!
//! Invariants:
//! - The subject and the issuer, which are logged, are printable ASCII.
//! - A certificate with a byte after its end is refused.

use member::tls::fuzz::subject_and_issuer;

use crate::golden::hex;
use crate::x509::{self, der, sequence};

pub fn run(data: &[u8]) -> bool {
    let accepted = [false, true].map(|is_trusted| {
        let Some(names) = subject_and_issuer(data, is_trusted) else { return false };
        assert!(names.concat().bytes().all(|byte| matches!(byte, b' '..=b'~')), "{names:?}");
        assert_eq!(subject_and_issuer(&[data, &[0]].concat(), is_trusted), None);
        true
    });
    accepted == [true; 2]
}

pub fn seeds() -> Vec<Vec<u8>> {
    let rsa = sequence(&[&der(2, &[&[0], &[0xc5; 256]]), &der(2, &[&[1, 0, 1]])]);
    let generator = hex("036b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296");
    let mut seeds = Vec::new();
    for (algorithm, key) in [
        (x509::ED25519.to_vec(), x509::public_key(1)),
        (hex("300d06092a864886f70d0101010500"), &rsa),
        (hex("300b06092a864886f70d01010a"), &rsa), // RSA-PSS
        (hex("301306072a8648ce3d020106082a8648ce3d030107"), &generator), // P-256
    ] {
        for extensions in [Vec::new(), x509::ca_extensions(), x509::end_extensions()] {
            seeds.push(x509::certificate(&x509::fields(1, 0, &algorithm, key), &extensions, 0));
        }
    }
    seeds
}
