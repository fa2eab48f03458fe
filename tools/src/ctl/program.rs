//! The two names under which the command-line client runs.

use crate::common::failure::{EXIT_BAD_ARGUMENTS, Failure};

/// Decides the few cases in which the released behaviour of `corestone ctl` differs from etcdctl's.
/// docs/reference/ctl.md lists them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Program {
    #[default]
    Ctl,
    Etcdctl,
}

impl Program {
    /// Fails with `message` if `is_slip`. etcdctl goes on, and so does this program under that name.
    pub(super) fn refuse_slip(self, is_slip: bool, message: &str) -> Result<(), Failure> {
        match self {
            Program::Ctl if is_slip => Err(Failure::new(EXIT_BAD_ARGUMENTS, message)),
            _ => Ok(()),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Program::Ctl => "corestone ctl",
            Program::Etcdctl => "etcdctl",
        }
    }
}
