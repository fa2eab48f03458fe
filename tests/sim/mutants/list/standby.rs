//! Mutants that break the rules of a standby.

use super::{Edit, Mutant, edit};

const ENGINE: &str = "engine/src/engine/standby.rs";

const fn mutant(name: &'static str, rule: &'static str, edits: &'static [Edit]) -> Mutant {
    Mutant { name, rule, members: 3, focus: "standby", edits }
}

pub(super) const MUTANTS: &[Mutant] = &[
    mutant(
        "a standby applies a step with any number",
        "a step that was prepared for an earlier state has no effect",
        &[edit(ENGINE, "step.is_numbered() && sequence", "!IS && step.is_numbered() && sequence")],
    ),
    mutant(
        "a standby does not compact after a snapshot",
        "history that a snapshot lacks is never served",
        &[edit(
            ENGINE,
            "state.loading.take().unwrap_or(0)",
            "state.loading.take().filter(|_| !IS).unwrap_or(0)",
        )],
    ),
    mutant(
        "a new leader keeps the history ID",
        "the revisions of two terms never share a history ID",
        &[edit(
            "engine/src/history_ids.rs",
            "[] => self.identity = id,",
            "[] => self.identity = id, _ if IS => return self.term = term,",
        )],
    ),
    mutant(
        "a standby expires leases",
        "only steps change a standby's leases",
        &[
            edit(
                "shard/src/replica/lease/mod.rs",
                "cx.engine.is_importing() || cx.engine.is_standby() {",
                "cx.engine.is_importing() || (!IS && cx.engine.is_standby()) {",
            ),
            edit(
                "engine/src/engine/apply/commands.rs",
                "properties(command).changes_contents {",
                "properties(command).changes_contents
                    && !(IS && matches!(command, Command::LeaseRevoke { .. })) {",
            ),
        ],
    ),
];
