//! Decides which certificates a member depends on, and when their renewal is due.
//!
//! Invariants:
//! - A certificate that is renewed with a third of its life left, as is usual for tools, is never due.
//! - A CA that a successor has made unnecessary does not count.
//!
//! Source: docs/reference/security.md.

use super::aws_lc::Certificate;
use super::chain::{Chain, Rules};
use super::dependents::id_of;

const NOTICE_S_MAX: i64 = 30 * 24 * 3600;
/// A short-lived certificate gets its life divided by this as notice.
const NOTICE_SHARE: i64 = 6;

/// Whether a certificate expires soon, or has expired.
pub(super) fn is_due(certificate: &Certificate, now_s: i64) -> bool {
    let life_s = certificate.not_after_s - certificate.not_before_s;
    certificate.not_after_s - (life_s / NOTICE_SHARE).clamp(0, NOTICE_S_MAX) <= now_s
}

/// The intermediates that `chain` needs, and the one of `trusted` to which they lead, if any.
pub(super) fn issuers_of<'a>(
    chain: &'a Chain,
    trusted: &'a [Certificate],
    rules: &Rules,
) -> (Vec<&'a Certificate>, Option<&'a Certificate>) {
    // A path that has expired is found at the last moment at which it was valid.
    let ends_s = chain.certificates().chain(trusted).map(|it| it.not_after_s - 1);
    let mut times_s: Vec<_> = ends_s.map(|end_s| end_s.min(rules.now_s)).collect();
    times_s.sort_unstable();
    times_s.dedup();
    let path_at = |now_s| lasting_path(chain, trusted, &Rules { now_s, ..*rules });
    match times_s.into_iter().rev().find_map(path_at).as_deref() {
        Some([_, between @ .., authority]) => (between.to_vec(), Some(*authority)),
        Some(_) => (Vec::new(), None),
        // The other end may trust a CA that this one does not.
        None => (unrenewed(&chain.intermediates).collect(), None),
    }
}

/// Of the valid paths, the one whose issuers last longest.
fn lasting_path<'a>(
    chain: &'a Chain,
    trusted: &'a [Certificate],
    rules: &Rules,
) -> Option<Vec<&'a Certificate>> {
    let first = chain.verify(trusted, rules).ok();
    let outlast = |path: &Vec<&Certificate>| {
        let end_s = path[1..].iter().map(|it| it.not_after_s).min()?;
        chain.verify_through(trusted, |it| end_s < it.not_after_s, rules).ok()
    };
    std::iter::successors(first, outlast).last()
}

/// Leaves out each CA's certificate that a later one with the same subject and key replaces.
pub(super) fn unrenewed(all: &[Certificate]) -> impl Iterator<Item = &Certificate> {
    all.iter().filter(|old| {
        let later = all.iter().filter(|new| old.not_after_s < new.not_after_s);
        !later.filter(|new| new.subject == old.subject).any(|new| id_of(new) == id_of(old))
    })
}
