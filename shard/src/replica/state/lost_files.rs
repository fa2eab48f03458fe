//! What a member does once the server has found its files deleted or replaced. It still writes to the open
//! files, but its next start will not find them.
//!
//! Invariants:
//! - No client's write is acknowledged from then on. A login still succeeds, because a backup needs one.
//! - A member ends if there is another voter. Otherwise its open files are the last copy, so it keeps running.
//!
//! Source: docs/reference/recovery.md.

use api::{AuthChange, Command};
use engine::command;

use super::context::Context;
use crate::call::Unavailable;
use crate::effect::{Effect, Effects};

/// How often a member that keeps running repeats its advice.
const REPEAT_US: u64 = 60_000_000;

impl Context {
    #[inline]
    pub fn has_lost_files(&self) -> bool {
        self.memory.shared.member.has_lost_files()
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

    /// Ends a member that has lost its files, or says how to save its data. The default keyspace calls this
    /// at each tick.
    #[cold]
    #[inline(never)]
    pub fn act_on_lost_files(&mut self, fx: &mut Effects) {
        if self.has_other_voter() {
            let reason = "this member's files were deleted or replaced; put them back and start it \
                          again, or remove it from the cluster and add a new member";
            fx.push(Effect::Fail { reason: reason.to_owned() });
        } else if self.next_lost_files_line_us <= self.step.now_us() {
            self.next_lost_files_line_us = self.step.now_us() + REPEAT_US;
            self.step.refresh_gauges();
            let message = "this member's files were deleted or replaced, so it refuses writes; it may \
                           hold the last copy of the data, so save a backup with \
                           `corestone ctl snapshot save --all DIR` before you stop it";
            fx.error(message, Vec::new());
        }
    }
}
