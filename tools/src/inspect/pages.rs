//! `corestone inspect pages`: verifies every page of the newest checkpoint (the store's B+trees as
//! last written to disk).
//!
//! The command first walks the trees and lists all corrupt pages. If there are none, it also runs
//! the storage engine's verification of the whole store. That step copies the store into memory, so
//! it is skipped for large stores.
//!
//! Invariants:
//! - Corruption is not reported if the member wrote a newer checkpoint during the walk. A running
//!   member reuses the pages of old checkpoints, which would look like corruption.

use std::io::{self, Write};

use engine::engine::{Engine, OpenError};
use engine::page::map::PAGE_SIZE_BYTES;
use engine::page::meta::Meta;
use member::base::progress;
use member::files::reading::READ_ATTEMPTS_MAX;
use member::files::reading::page_reader::{CopiedPages, PageReader, Slot};
use member::files::reading::paths::KeyspacePaths;

use super::meta::TREE_NAMES;
use super::page_walk::{Fault, WalkResult, walk};
use super::{InspectError, Verdict};

/// The result of the engine's verification.
enum Check {
    Intact(Summary),
    Corrupt(OpenError),
    /// Verification was skipped, because the store uses more than [`COPY_SIZE_BYTES_MAX`].
    TooLarge(Summary),
}

/// The store's revisions and totals.
struct Summary {
    revision: i64,
    compact_revision: i64,
    keys: u64,
    leases: usize,
    in_use_size_bytes: u64,
}

pub(super) fn inspect(
    paths: &KeyspacePaths,
    out: &mut impl Write,
) -> Result<Verdict, InspectError> {
    let Some(reader) = PageReader::open(&paths.page_file)? else {
        writeln!(out, "no page file yet")?;
        return Ok(Verdict::Intact);
    };
    for _ in 0..READ_ATTEMPTS_MAX {
        let Some(meta) = reader.newest() else {
            let is_fresh = reader.slots().iter().all(|slot| *slot == Slot::NeverWritten);
            let words =
                if is_fresh { "no checkpoint yet" } else { "DAMAGED: no meta page is valid" };
            writeln!(out, "{words}")?;
            return Ok(Verdict::corrupt_if(!is_fresh));
        };
        let found = walk(&reader, &meta);
        let check = (found.faults_count == 0).then(|| check(&reader, &meta));
        let is_intact = matches!(check, Some(Check::Intact(_) | Check::TooLarge(_)));
        if is_intact || reader.newest().is_some_and(|newest| newest.interval == meta.interval) {
            show(&meta, &found, check.as_ref(), out)?;
            return Ok(Verdict::corrupt_if(!is_intact));
        }
    }
    writeln!(
        out,
        "not verified: the member replaced the checkpoint during each of {READ_ATTEMPTS_MAX} \
         attempts; retry when it is less busy or stopped"
    )?;
    Ok(Verdict::Intact)
}

fn check(reader: &PageReader, meta: &Meta) -> Check {
    let _spinner = progress::spinner("Verifying the store");
    let opened = Engine::open(Box::new(CopiedPages::new(reader, meta)), meta);
    let (engine, leases) = match opened.and_then(|engine| {
        let leases = engine.leases()?.len();
        Ok((engine, leases))
    }) {
        Ok(opened) => opened,
        Err(error) => return Check::Corrupt(error),
    };
    let summary = Summary {
        revision: engine.revision(),
        compact_revision: engine.compact_revision(),
        keys: engine.keys_count(),
        leases,
        in_use_size_bytes: engine.in_use_size_bytes(),
    };
    if COPY_SIZE_BYTES_MAX < summary.in_use_size_bytes {
        return Check::TooLarge(summary);
    }
    match engine.verify() {
        Ok(()) => Check::Intact(summary),
        Err(corruption) => Check::Corrupt(OpenError::Corruption(corruption)),
    }
}

fn show(
    meta: &Meta,
    found: &WalkResult,
    check: Option<&Check>,
    out: &mut impl Write,
) -> io::Result<()> {
    let (interval, applied_index, pages) = (meta.interval, meta.applied_index, meta.page_count);
    writeln!(out, "checkpoint: interval {interval}, applied index {applied_index}, {pages} pages")?;
    for (name, count) in TREE_NAMES.iter().zip(&found.trees) {
        writeln!(
            out,
            "{name}: {} entries, {} branches, {} leaves, {} pages of runs",
            count.entries, count.branches, count.leaves, count.run_pages
        )?;
    }
    writeln!(out, "freelist: {} pages", found.freelist_pages)?;
    for fault in &found.faults {
        writeln!(out, "DAMAGED: {fault}")?;
    }
    let unlisted = found.faults_count - found.faults.len() as u64;
    if 0 < unlisted {
        writeln!(out, "DAMAGED: {unlisted} more pages")?;
    }
    match check {
        None => {
            let hidden = "the pages below them were not checked";
            writeln!(out, "{} corrupt pages; {hidden}", found.faults_count)
        }
        Some(Check::Corrupt(error)) => {
            let fault = match error {
                OpenError::Corruption(corruption) => Fault::Corrupt(*corruption).to_string(),
                OpenError::State => error.to_string(),
            };
            writeln!(out, "DAMAGED: {fault}")
        }
        Some(Check::Intact(summary)) => {
            show_summary(summary, out)?;
            writeln!(out, "every page is intact and referenced once, and the keys are in order")
        }
        Some(Check::TooLarge(summary)) => {
            show_summary(summary, out)?;
            let limit = COPY_SIZE_BYTES_MAX;
            writeln!(
                out,
                "every page is intact; key order and page ownership are not checked above \
                 {limit} bytes"
            )
        }
    }
}

fn show_summary(summary: &Summary, out: &mut impl Write) -> io::Result<()> {
    let Summary { revision, compact_revision, keys, leases, in_use_size_bytes } = summary;
    let pages = in_use_size_bytes / PAGE_SIZE_BYTES as u64;
    writeln!(
        out,
        "store: revision {revision}, compact revision {compact_revision}, {keys} keys, {leases} \
         leases, {pages} pages in use"
    )
}

/// The largest store that is copied into memory for verification.
const COPY_SIZE_BYTES_MAX: u64 = 4 << 30;
