//! Logs a warning if authentication protects only part of a cluster's data.
//!
//! A cluster can hold several independent key-value stores, called keyspaces, each with its own
//! users and roles. Running `auth enable` in the default keyspace therefore leaves the others open
//! to any client. The warning means that authentication is on in the default keyspace but off in
//! another.
//!
//! Invariant: the warning is logged once each time this situation arises, and once after each
//! restart while it lasts.

use crate::call::Message;
use crate::config::DEFAULT_OWNER;
use crate::effect::Effects;
use crate::ids::CoreId;
use crate::replica::state::context::{Context, Stage};

const WARNING: &str = "authentication is on in the default keyspace but off in this one, so any client \
                       that reaches it can read and write; add a root user and run `auth enable` at \
                       this keyspace's URL";

#[derive(Debug, Default)]
pub(crate) struct OpenKeyspace {
    /// As last sent by the default keyspace, or received by another.
    is_default_protected: bool,
    has_warned: bool,
}

impl OpenKeyspace {
    pub fn on_default_auth(&mut self, is_enabled: bool) {
        self.is_default_protected = is_enabled;
    }

    /// The default keyspace announces its setting, and the others compare it with their own.
    #[inline]
    pub fn check(&mut self, cx: &mut Context, fx: &mut Effects) {
        let is_alone = cx.config.keyspaces.len() < 2 && cx.config.hosted.is_none();
        if is_alone || cx.stage() != Stage::Serving {
            return;
        }
        // After a start, the last changes are applied only once a leader has committed them again.
        if cx.leader().is_none() || !cx.has_applied_own_term() {
            return;
        }
        let is_enabled = cx.rules().is_enabled();
        if cx.config.follows_default() {
            if self.take_warning(is_enabled) {
                fx.warn(WARNING, Vec::new());
            }
        } else if std::mem::replace(&mut self.is_default_protected, is_enabled) != is_enabled {
            let owners = (0..).map(CoreId).take(cx.config.keyspaces.len());
            for core in owners.filter(|core| *core != DEFAULT_OWNER) {
                cx.step.send(core, Message::DefaultAuth { is_enabled });
            }
        }
    }

    /// Whether the warning is due for a keyspace with this setting.
    fn take_warning(&mut self, is_protected: bool) -> bool {
        let is_exposed = self.is_default_protected && !is_protected;
        let had_warned = std::mem::replace(&mut self.has_warned, is_exposed);
        is_exposed && !had_warned
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_comes_once_each_time_a_keyspace_becomes_exposed() {
        let mut state = OpenKeyspace::default();
        for (is_default_protected, is_protected, warns) in [
            (false, false, false),
            (true, false, true),
            (true, false, false),
            (true, true, false),
            (true, false, true),
            (false, false, false),
            (true, false, true),
        ] {
            state.is_default_protected = is_default_protected;
            assert_eq!(state.take_warning(is_protected), warns);
        }
    }
}
