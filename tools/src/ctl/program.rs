//! The two names under which the command-line client runs.

/// Decides the few cases in which the released behaviour of `corestone ctl` differs from etcdctl's.
/// docs/reference/ctl.md lists them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Program {
    #[default]
    Ctl,
    Etcdctl,
}

impl Program {
    pub(super) fn name(self) -> &'static str {
        match self {
            Program::Ctl => "corestone ctl",
            Program::Etcdctl => "etcdctl",
        }
    }
}
