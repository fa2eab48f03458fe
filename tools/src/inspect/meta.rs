//! `corestone inspect meta`: prints the last two checkpoints of a member's store. A checkpoint is
//! the store as written to disk at one log index. Each is recorded in one of the two meta pages of
//! the B+tree file.

use std::io::{self, Write};

use engine::page::limits::TREES;
use engine::page::meta::Meta;
use member::files::reading::page_reader::{PageReader, Slot};
use member::files::reading::paths::KeyspacePaths;

use super::{InspectError, Verdict};

pub(super) fn inspect(
    paths: &KeyspacePaths,
    out: &mut impl Write,
) -> Result<Verdict, InspectError> {
    let Some(reader) = PageReader::open(&paths.page_file)? else {
        writeln!(out, "no page file yet")?;
        return Ok(Verdict::Intact);
    };
    let slots = reader.slots();
    for (number, slot) in slots.iter().enumerate() {
        match slot {
            Slot::NeverWritten => writeln!(out, "slot {number}: never written")?,
            Slot::Unreadable => writeln!(out, "slot {number}: DAMAGED: it cannot be read")?,
            Slot::Corrupt => writeln!(
                out,
                "slot {number}: DAMAGED: torn, altered or in an unknown format; a power cut during \
                 a checkpoint can also cause this"
            )?,
            Slot::Valid(meta) => show(number, meta, out)?,
        }
    }
    let newest = slots.iter().filter_map(|slot| match slot {
        Slot::Valid(meta) => Some(meta),
        _ => None,
    });
    match newest.max_by_key(|meta| meta.interval) {
        Some(meta) => writeln!(out, "newest: slot {}", meta.slot())?,
        None => writeln!(out, "newest: none")?,
    }
    let is_corrupt = |slot: &Slot| matches!(slot, Slot::Corrupt | Slot::Unreadable);
    Ok(Verdict::corrupt_if(slots.iter().any(is_corrupt)))
}

fn show(number: usize, meta: &Meta, out: &mut impl Write) -> io::Result<()> {
    writeln!(
        out,
        "slot {number}: interval {}, applied index {}, group {}, {} pages, {} bytes of state",
        meta.interval,
        meta.applied_index,
        meta.group,
        meta.page_count,
        meta.state.len()
    )?;
    let tombstone_names = std::iter::repeat(&TREE_NAMES[TREES]);
    for (name, tree) in TREE_NAMES[..TREES].iter().chain(tombstone_names).zip(meta.roots()) {
        if tree.height == 0 {
            writeln!(out, "  {name}: empty")?;
            continue;
        }
        writeln!(
            out,
            "  {name}: root {}, checksum {:016x}, height {}, entries {}, weight {}",
            tree.root.0, tree.checksum.0, tree.height, tree.entries, tree.weight
        )?;
    }
    Ok(())
}

/// The printed name of each tree, in the order of the roots. Range tombstones all use the last
/// name.
pub(super) const TREE_NAMES: [&str; TREES + 1] =
    ["keys", "history", "system", "values", "garbage", "buried"];
