//! Describes work that waits for a page.

/// What is waiting for a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// A read, which may fail.
    Read,
    /// The apply loop, which cannot continue without the page.
    Apply,
}
