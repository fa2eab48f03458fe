//! Warns of a keyspace that is open to anyone while the default keyspace has authentication on.
//!
//! Each keyspace has its own users and roles, so `auth enable` in the default one protects no other.
//! Invariant: the warning is logged once each time that state begins, and once after each start in it.

use engine::page::map::PageMap;

use crate::call::Message;
use crate::config::DEFAULT_OWNER;
use crate::effect::{Effects, LogLevel};
use crate::input::CoreId;
use crate::replica::{Replica, Stage};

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
    /// Whether the warning is due for a keyspace with this setting.
    fn take_warning(&mut self, is_protected: bool) -> bool {
        let is_exposed = self.is_default_protected && !is_protected;
        let had_warned = std::mem::replace(&mut self.has_warned, is_exposed);
        is_exposed && !had_warned
    }
}

impl<M: PageMap> Replica<M> {
    /// The default keyspace turned authentication on or off.
    pub fn on_default_auth(&mut self, is_enabled: bool) {
        self.gate.open_keyspace.is_default_protected = is_enabled;
    }

    /// The default keyspace announces its setting; the others compare it with their own.
    pub(crate) fn check_open_keyspace(&mut self, fx: &mut Effects) {
        if self.config.keyspaces.len() < 2 || self.stage != Stage::Serving {
            return;
        }
        // After a start, the last changes are applied only once a leader has committed them again.
        if self.raft.soft_state().leader.is_none() || !self.has_applied_own_term() {
            return;
        }
        let is_enabled = self.asks_callers();
        let state = &mut self.gate.open_keyspace;
        if self.config.follows_default() {
            if state.take_warning(is_enabled) {
                fx.log(LogLevel::Warn, WARNING.to_owned(), Vec::new());
            }
        } else if std::mem::replace(&mut state.is_default_protected, is_enabled) != is_enabled {
            let owners = (0..).map(CoreId).take(self.config.keyspaces.len());
            for core in owners.filter(|core| *core != DEFAULT_OWNER) {
                self.outbox.messages.push((core, Message::DefaultAuth { is_enabled }));
            }
        }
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
