//! Remembers through which CA each remote certificate was last accepted. A CA file does not show which of
//! its CAs are still needed, and a connection may outlast its handshake by months.
//!
//! Invariants:
//! - A subject depends on at most one CA of a file, so a client that moves to a new CA frees the old one.
//! - The number of subjects is bounded for each CA, so the clients of one cannot hide those of another.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use super::aws_lc::Certificate;

const SUBJECTS_PER_AUTHORITY_MAX: usize = 64;

/// By CA file. Each listener and dialer has a verifier of its own, and all of them count.
static FILES: Mutex<BTreeMap<PathBuf, Authorities>> = Mutex::new(BTreeMap::new());

/// For each CA, its dependents' subjects, and when their certificates expire.
type Authorities = BTreeMap<AuthorityId, BTreeMap<String, i64>>;

/// A CA's subject and public key. They stay the same when its certificate is renewed.
type AuthorityId = (Vec<u8>, Vec<u8>);

/// Records that `end` was accepted through `authority`, which is in `file`.
pub(super) fn record(file: &Path, authority: &Certificate, end: &Certificate, now_s: i64) {
    let mut files = lock();
    let authorities = files.entry(file.to_owned()).or_default();
    authorities.retain(|_, subjects| {
        subjects.retain(|subject, until_s| now_s <= *until_s && *subject != end.subject);
        !subjects.is_empty()
    });
    let subjects = authorities.entry(id_of(authority)).or_default();
    if subjects.len() < SUBJECTS_PER_AUTHORITY_MAX {
        subjects.insert(end.subject.clone(), end.not_after_s);
    }
}

/// The subject of a valid certificate that was last accepted through `authority`, if there is one.
pub(super) fn any_of(file: &Path, authority: &Certificate, now_s: i64) -> Option<String> {
    let files = lock();
    let mut subjects = files.get(file)?.get(&id_of(authority))?.iter();
    subjects.find(|(_, until_s)| now_s <= **until_s).map(|(subject, _)| subject.clone())
}

pub(super) fn id_of(authority: &Certificate) -> AuthorityId {
    (authority.subject_der.clone(), authority.public_key.clone())
}

fn lock() -> MutexGuard<'static, BTreeMap<PathBuf, Authorities>> {
    FILES.lock().expect("a panic ends the process")
}
