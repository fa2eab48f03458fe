//! Fuzzes the verification of a certificate chain.
//!
//! Input: a list of certificates. Each is a control byte, a field with the part between the version
//! and the extensions, and a field with the extensions. Bits 0 and 1 of the control byte select the
//! key with which the target signs it, and bit 2 makes it trusted instead of presented. The first
//! presented certificate is the server's own.
//!
//! Invariant: a certificate is accepted only if it is trusted, or signatures lead from it to the key
//! of a trusted one.

use member::tls::fuzz::accepts_server;

use crate::input::{Input, field};
use crate::x509;

const TRUSTED: u8 = 4;
/// A time in 2033.
const NOW_S: i64 = 2_000_000_000;

pub fn run(data: &[u8]) -> bool {
    let mut input = Input(data);
    let (mut trusted, mut presented, mut signers) = (Vec::new(), Vec::new(), Vec::new());
    while !input.is_empty() && trusted.len() + presented.len() < 16 {
        let control = input.byte();
        let certificate = x509::certificate(input.field(), input.field(), control);
        if control & TRUSTED == 0 {
            presented.push(certificate);
            signers.push(x509::public_key(control));
        } else {
            trusted.push(certificate);
        }
    }
    if !accepts_server(&presented, &trusted, NOW_S) {
        return false;
    }
    let mut reached = trusted;
    while !reached.contains(&presented[0]) {
        let next = presented.iter().zip(&signers).find(|&(certificate, &signer)| {
            let has_key = |issuer: &Vec<u8>| issuer.windows(signer.len()).any(|it| it == signer);
            !reached.contains(certificate) && reached.iter().any(has_key)
        });
        reached.push(next.expect("signatures lead to a trusted key").0.clone());
    }
    true
}

pub fn seeds() -> Vec<Vec<u8>> {
    let issue = |subject, key, control: u8, extensions: &[u8]| {
        let fields = x509::fields(subject, control % 4, x509::ED25519, x509::public_key(key));
        [vec![control], field(&fields), field(extensions)].concat()
    };
    let (ca, end) = (x509::ca_extensions(), x509::end_extensions());
    let root = issue(0, 0, TRUSTED, &ca);
    let chains = [
        vec![issue(2, 2, 0, &end), root.clone()],
        vec![issue(2, 2, 1, &end), issue(1, 1, 0, &ca), root.clone()],
        // Version 1.
        vec![issue(2, 2, 0, &[]), issue(0, 0, TRUSTED, &[])],
        // The server's own certificate is trusted.
        vec![issue(2, 2, 2, &end), issue(2, 2, TRUSTED | 2, &end)],
        // Of three issuers with one name, the first has another key and the second an unknown CA.
        vec![
            issue(2, 2, 1, &end),
            issue(1, 3, 0, &ca),
            issue(1, 1, 3, &ca),
            issue(1, 1, 0, &ca),
            root,
        ],
    ];
    chains.map(|chain| chain.concat()).into()
}
