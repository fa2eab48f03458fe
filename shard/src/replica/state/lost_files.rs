//! What a member does once the server has found its files deleted or replaced. It still writes to the open
//! files, but its next start will not find them.
//!
//! Invariants:
//! - No client's write is acknowledged from then on. An only voter still takes logins, because a backup needs one.
//! - The member keeps running and serves backups, because its open files may be the last copy. The other voters
//!   may have lost theirs too, or may never have started.
//! - If there is another voter, the member *withdraws*: it closes its peer connections and takes no new ones. To its
//!   peers it has crashed, and its own replicas have no quorum.
//!
//! Source: docs/reference/recovery.md.

use api::{AuthChange, Command};
use engine::command;

use super::context::Context;
use crate::call::Unavailable;
use crate::effect::Effects;

/// How often the member repeats its advice.
const REPEAT_US: u64 = 60_000_000;

impl Context {
    #[inline]
    pub fn has_lost_files(&self) -> bool {
        self.memory.shared.member.has_lost_files()
    }

    #[inline]
    pub fn is_withdrawn(&self) -> bool {
        self.memory.shared.member.is_withdrawn()
    }

    /// Why a member that has lost its files refuses a client's command, if it does.
    #[cold]
    #[inline(never)]
    pub fn refusal_without_files(&self, command: &[u8]) -> Option<Unavailable> {
        match command::decode(command) {
            _ if self.has_other_voter() => Some(Unavailable::Stopped),
            Ok((_, Command::Auth(AuthChange::Authenticate { .. }))) => None,
            _ => Some(Unavailable::FilesLost),
        }
    }

    /// Withdraws a member that has lost its files, and says how to save its data. The default keyspace calls
    /// this at each tick.
    #[cold]
    #[inline(never)]
    pub fn act_on_lost_files(&mut self, fx: &mut Effects) {
        if self.has_other_voter() {
            self.memory.shared.member.withdraw();
        }
        if self.step.now_us() < self.next_lost_files_line_us {
            return;
        }
        self.next_lost_files_line_us = self.step.now_us() + REPEAT_US;
        self.step.refresh_gauges();
        let message = if self.is_withdrawn() {
            "this member's files were deleted or replaced, so it takes no more part in the cluster; \
             if the other members have lost theirs too, save a backup with `corestone ctl snapshot \
             save --all DIR` before you stop it, and otherwise stop it and replace it"
        } else {
            "this member's files were deleted or replaced, so it refuses writes; it may hold the \
             last copy of the data, so save a backup with `corestone ctl snapshot save --all DIR` \
             before you stop it"
        };
        fx.error(message, Vec::new());
    }
}
