//! What etcd did with an entry, as far as its files show. They record the cluster's minor version,
//! which no member's release is below, and no patch release.

/// The order is that of precedence: of the verdicts of several checks, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Accepted,
    /// Releases that may have written the log differ about such a request.
    Disputed(&'static str),
    /// Every such release rejects it, for this reason.
    Rejected(&'static str),
}

impl Verdict {
    /// The verdict of a check that only some releases make, if `is_optional`.
    pub(super) fn disputed_if(self, is_optional: bool, request: &'static str) -> Verdict {
        match self {
            Verdict::Rejected(_) if is_optional => Verdict::Disputed(request),
            other => other,
        }
    }
}

/// The oldest minor version of etcd 3 that may have applied an entry; 0 if it is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Release(pub u32);

impl Release {
    /// Reads a cluster version such as `3.5.0`.
    pub(super) fn parse(version: &[u8]) -> Release {
        let minor = || str::from_utf8(version).ok()?.strip_prefix("3.")?.split('.').next();
        Release(minor().and_then(|minor| minor.parse().ok()).unwrap_or(0))
    }
}
