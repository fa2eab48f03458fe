//! Makes and checks *proofs* of logins, with which a client logs in again without the cost of a password hash.
//!
//! A proof is an HMAC under the group's login key, which is replicated and stored but is in no backup. So each
//! member accepts it at any time, and a stolen hash is not enough to make one.
//!
//! Invariant: a proof holds only together with its password, and while the user has the hash that this matched.
//!
//! Source: docs/design/security.md.

use api::{LoginKey, LoginProof};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::hash_queue::Attempt;

fn mac(key: &LoginKey, attempt: &Attempt) -> Hmac<Sha256> {
    let Attempt { name, compared_hash, password, .. } = attempt;
    let mut mac = Hmac::new_from_slice(&key.0).expect("HMAC takes any key");
    for text in [name, compared_hash, password] {
        mac.update(&(text.len() as u64).to_le_bytes());
        mac.update(text.as_bytes());
    }
    mac
}

/// The proof for an attempt whose password has matched.
pub(super) fn make(key: &LoginKey, attempt: &Attempt) -> LoginProof {
    LoginProof(mac(key, attempt).finalize().into_bytes().into())
}

pub(super) fn holds(key: &LoginKey, attempt: &Attempt, proof: &LoginProof) -> bool {
    mac(key, attempt).verify_slice(&proof.0).is_ok()
}
