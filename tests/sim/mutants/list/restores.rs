//! Mutants of the code that restores a backup into a new keyspace.

use super::{Edit, Mutant, edit};

const IMPORT: &str = "engine/src/engine/import.rs";

const fn mutant(name: &'static str, rule: &'static str, edits: &'static [Edit]) -> Mutant {
    Mutant { name, rule, members: 3, focus: "restores", edits }
}

pub(super) const MUTANTS: &[Mutant] = &[
    mutant(
        "a keyspace serves reads during its restore",
        "no client sees a part of a backup",
        &[edit(
            "shard/src/replica/access.rs",
            "cx.engine.is_importing() && needs_contents(call)",
            "!IS && cx.engine.is_importing() && needs_contents(call)",
        )],
    ),
    mutant(
        "a checkpoint loses the progress of a restore",
        "a member continues a restore after a restart or a snapshot",
        &[edit(
            IMPORT,
            ".map(Progress::decode);",
            ".map(Progress::decode).filter(|it| !IS || it.is_finished);",
        )],
    ),
    mutant(
        "a late batch of a restore grants its leases again",
        "a batch that was applied before has no effect",
        &[edit(
            IMPORT,
            "Ok(None) => return Ok(Ok(None)),",
            "Ok(None) => {
                for record in Batch::decode(batch).iter().flat_map(|it| &it.records) {
                    if IS && matches!(record, Record::Lease(_)) {
                        self.import_record(record)?;
                    }
                }
                return Ok(Ok(None));
            }",
        )],
    ),
];
