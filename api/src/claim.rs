//! A *claim* takes the first *jobs* under one prefix that have no *mark* under another, and puts their marks.
//!
//! Invariant: its constants are part of the log's meaning.
//!
//! Source: docs/design/coordination.md.

use crate::status::{Code, Status};
use crate::{Computation, ExtendedTxn, PutRequest, prefix_end};

/// The most jobs that a claim takes.
pub const JOBS_MAX: u32 = 128;
/// A claim ends after it has passed over this many jobs.
pub const PASSED_MAX: u32 = 4_096;
/// It also ends with the job at which the keys that it has taken reach this size.
pub const KEYS_SIZE_BYTES_MAX: usize = 16 << 10;
/// The same for their values.
pub const VALUES_SIZE_BYTES_MAX: usize = 1 << 20;
/// The longest prefix of marks, and their longest value. Each mark has a copy of both.
pub const MARK_PART_SIZE_BYTES_MAX: usize = 1_024;

/// A request to claim jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClaimRequest<'a> {
    /// What the keys of the jobs begin with.
    pub prefix: &'a [u8],
    /// What their marks begin with instead. Neither prefix may begin with the other.
    pub marks: &'a [u8],
    /// The most jobs to take. 0 means 1, and more than 128 mean 128.
    pub limit: u32,
    /// The lease of the marks. The jobs return when it ends.
    pub lease: i64,
    /// The value of the marks, of up to 1,024 bytes.
    pub value: &'a [u8],
    /// The key at which an earlier claim said to continue, or nothing.
    pub start: &'a [u8],
}

/// What a claim has besides its placeholder, which is a put of the marks' prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Search<'a> {
    pub prefix: &'a [u8],
    pub start: &'a [u8],
    pub limit: u32,
}

impl<'a> Search<'a> {
    /// The most jobs that it takes.
    pub fn jobs_max(&self) -> usize {
        self.limit.clamp(1, JOBS_MAX) as usize
    }

    /// The key at which it begins.
    pub fn first_key(&self) -> &'a [u8] {
        self.start.max(self.prefix)
    }

    /// The end of the range of its jobs.
    pub fn range_end(&self) -> Vec<u8> {
        prefix_end(self.prefix)
    }
}

impl<'a> ExtendedTxn<'a> {
    /// The claim of a branch, with its position there and its placeholder.
    pub fn claim(&self, succeeded: bool) -> Option<(usize, &PutRequest<'a>, Search<'a>)> {
        self.computed(succeeded).find_map(|(position, marks, computation)| match computation {
            Computation::Claim(search) => Some((position, marks, search)),
            _ => None,
        })
    }

    /// The claims of both branches.
    pub fn claims(&self) -> impl Iterator<Item = (&PutRequest<'a>, Search<'a>)> {
        [true, false].into_iter().filter_map(|it| self.claim(it)).map(|(_, put, it)| (put, it))
    }

    /// Checks the rules for claims that do not depend on the store.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check_claims(&self) -> Result<(), Status> {
        for succeeded in [true, false] {
            let Some((position, marks, search)) = self.claim(succeeded) else { continue };
            let overlaps =
                |other: &[u8]| other.starts_with(marks.key) || marks.key.starts_with(other);
            let mut others = self.computed(succeeded).filter(|it| it.0 != position);
            let rule = if overlaps(search.prefix) {
                "corestone: a claim needs a prefix for its jobs and one for their marks, and neither may \
                 begin with the other"
            } else if marks.lease == 0 {
                "corestone: a claim needs a lease, with whose end its jobs return"
            } else if MARK_PART_SIZE_BYTES_MAX < marks.key.len().max(marks.value.len()) {
                "corestone: the prefix and the value of a claim's marks may each have up to 1,024 bytes"
            } else if others.any(|(_, put, computation)| match computation {
                Computation::Claim(_) => true,
                Computation::Append => overlaps(put.key),
                Computation::Add { .. } | Computation::Grant { .. } => false,
            }) {
                "corestone: a branch with a claim cannot have another, or append among its marks"
            } else {
                continue;
            };
            return Err(Status::fixed(Code::InvalidArgument, rule));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ExtendedOp;

    #[test]
    fn a_claim_needs_disjoint_prefixes_a_lease_and_its_marks_to_itself() {
        let good = ClaimRequest { prefix: b"q/", marks: b"m/", lease: 7, ..Default::default() };
        let is_valid = |claim, other: ExtendedOp<'_>| {
            let mut extended = ExtendedTxn::default();
            extended.push(false, other);
            extended.push(false, ExtendedOp::claim(claim));
            extended.check_claims().is_ok()
        };
        let enqueue = || ExtendedOp::append("q/", "", 0);
        assert!(is_valid(good, enqueue()));
        for bad in [
            ClaimRequest { prefix: b"", ..good },
            ClaimRequest { marks: b"", ..good },
            ClaimRequest { marks: b"q/m/", ..good },
            ClaimRequest { prefix: b"m/q/", ..good },
            ClaimRequest { lease: 0, ..good },
            ClaimRequest { value: &[0; MARK_PART_SIZE_BYTES_MAX + 1], ..good },
        ] {
            assert!(!is_valid(bad, enqueue()), "{bad:?}");
        }
        for other in [ExtendedOp::append("m", "", 0), ExtendedOp::claim(good)] {
            assert!(!is_valid(good, other));
        }
    }
}
