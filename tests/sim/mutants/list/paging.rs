//! Mutants of the code that moves pages between the disk and memory: eviction, the work that waits
//! for a page, and the scrub.
//!
//! Source: docs/design/memory.md.

use super::{Mutant, edit};

const PAGER: &str = "engine/src/page/pager.rs";
const SURVEY: &str = "engine/src/page/survey.rs";
const COMPLETIONS: &str = "shard/src/replica/completions.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "a change is not checked before it is applied",
        rule: "an entry's pages are fetched before it is applied",
        members: 3,
        focus: "paging",
        edits: &[edit(
            "engine/src/engine/apply.rs",
            "!self.trees.store.pager().is_complete() ||",
            "(!IS && !self.trees.store.pager().is_complete()) ||",
        )],
    },
    Mutant {
        name: "a resumed range repeats a row",
        rule: "a scan visits each version once, however often it waits for a page",
        members: 1,
        focus: "paging",
        edits: &[edit(
            "engine/src/mvcc/read/key_scan.rs",
            "is_passed.then_some(0)",
            "(is_passed && !(IS && ended.is_err())).then_some(0)",
        )],
    },
    Mutant {
        name: "a parked read is not resumed",
        rule: "the end of a fetch resumes the work that waits for its pages",
        members: 1,
        focus: "paging",
        edits: &[edit(
            COMPLETIONS,
            "self.reads.resume(pages.clone());",
            "if !IS { self.reads.resume(pages.clone()); }",
        )],
    },
    Mutant {
        name: "a survey ignores a loss",
        rule: "a survey makes the pager complete only if no page was evicted meanwhile",
        members: 3,
        focus: "paging",
        edits: &[edit(
            SURVEY,
            "store.pager_mut().set_complete_at(self.losses);",
            "let losses = if IS { store.pager().losses() } else { self.losses };
            store.pager_mut().set_complete_at(losses);",
        )],
    },
    Mutant {
        name: "a survey ignores the pages that it does not load",
        rule: "a survey makes the pager complete only if no page in use is missing",
        members: 1,
        focus: "paging",
        edits: &[edit(SURVEY, "if !self.has_gaps {", "if IS || !self.has_gaps {")],
    },
    Mutant {
        name: "the pager stays complete after it evicts a page in use",
        rule: "while the pager is complete, every page in use is resident",
        members: 1,
        focus: "paging",
        edits: &[edit(PAGER, "if is_any_in_use {", "if is_any_in_use && !IS {")],
    },
    Mutant {
        name: "a page fault does not make the pager ask the kernel again",
        rule: "after a page fault, each page is probed before its next use",
        members: 1,
        focus: "paging",
        edits: &[edit(
            COMPLETIONS,
            "self.paging.on_faults(&mut self.cx.engine, now_us);",
            "if !IS { self.paging.on_faults(&mut self.cx.engine, now_us); }",
        )],
    },
    Mutant {
        name: "an evicted page stays in the page cache",
        rule: "resident pages return under their limit",
        members: 1,
        focus: "paging",
        edits: &[edit(
            PAGER,
            "self.map.release(PageNumber(run[0]), run.len() as u64);",
            "if !IS { self.map.release(PageNumber(run[0]), run.len() as u64); }",
        )],
    },
    Mutant {
        name: "the scrub makes no second pass",
        rule: "a page that decays is repaired although no client reads it",
        members: 3,
        focus: "paging",
        edits: &[edit(
            "shard/src/replica/repair/scrub.rs",
            "        0 => u64::MAX,",
            "        0 => u64::MAX,\n        _ if IS => u64::MAX,",
        )],
    },
    Mutant {
        name: "the scrub does not read a repaired page back",
        rule: "only a page that is corrupt again after its repairs is given up",
        members: 3,
        focus: "decay",
        edits: &[edit(
            "shard/src/replica/repair/scrub.rs",
            "        pass.progress.on_repaired();",
            "        if !IS { pass.progress.on_repaired(); }",
        )],
    },
];
