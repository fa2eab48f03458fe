//! Checks the promise of a defragmentation: when it succeeds, no file of its member has a value that was
//! compacted before it began, and a power cut brings none back.
//!
//! The checker knows a value of the default keyspace by its name, which it repeats between dots. It looks only
//! for the values that were certainly replaced and compacted, and that no client may send again.

use std::collections::{BTreeMap, BTreeSet};

use super::World;
use super::group::Group;
use super::sectors::{SectorFile, Survival};
use super::storage::DiskImage;
use crate::check::compaction::Compactions;
use crate::check::{History, Violation};
use crate::clients::Program;
use crate::coverage::Counter;
use crate::model::Request;
use crate::random::Random;

/// No name is longer.
const NAME_BYTES_MAX: usize = 16;

/// Follows the log lines of the default keyspace on a member.
pub(super) fn on_log_line(world: &mut World, slot: usize, message: &str) {
    let tally = world.members[slot].process_mut().tally(Group::Default);
    match message {
        "starting defragment" => tally.defragmenting_since_us = world.now_us,
        // A disk that loses or misdirects writes may keep anything.
        "finished defragment" if !world.plan.may_be_corrupt(slot) => {
            let since_us = tally.defragmenting_since_us;
            check(world, slot, since_us);
        }
        _ => {}
    }
}

fn check(world: &mut World, slot: usize, since_us: u64) {
    let mut compacted = compacted_names(&world.clients.tenants[0].history, since_us);
    for client in world.clients.slots.iter().filter(|client| client.tenant == 0) {
        if let Program::Caller(caller) = &client.program {
            let prefix = caller.repeated_name_prefix();
            compacted
                .retain(|name| prefix.as_ref().is_none_or(|it| !name.starts_with(it.as_bytes())));
        }
    }
    if compacted.is_empty() {
        return;
    }
    world.coverage.add(Counter::ErasureChecked);
    let mut cut = world.members[slot].disk.clone();
    cut.lose_power(Survival::Nothing, &mut Random::new(world.now_us));
    for (mut disk, when) in [(world.members[slot].disk.clone(), "now"), (cut, "after a power cut")]
    {
        if let Some((file, name)) = find_any(&mut disk, &compacted) {
            let what = format!("member {slot} has the compacted value {name} in its {file} {when}");
            world.checks.report(Err(Violation::new("erasure", what)));
        }
    }
}

/// The names of the values that a put had replaced, at a revision that was compacted before `before_us`.
fn compacted_names(history: &History, before_us: u64) -> BTreeSet<&[u8]> {
    let compacted = Compactions::of(history).lower_bound(before_us);
    let mut puts = BTreeMap::new();
    for call in &history.calls {
        if let (Request::Put(put), Some(revision)) = (&call.request, call.revision())
            && revision <= compacted
            && !put.ignores_value
        {
            puts.insert((&put.key, revision), names_in(&put.value).next());
        }
    }
    let pairs = puts.iter().zip(puts.keys().skip(1));
    pairs.filter(|((old, _), new)| old.0 == new.0).filter_map(|((_, name), _)| *name).collect()
}

/// The short pieces of `bytes` that stand between two dots. A page or a value may end within a name, and the
/// next byte may happen to be a dot, so a piece is left out if it is a part of its neighbour.
fn names_in(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let pieces = || bytes.split(|byte| *byte == b'.');
    pieces().zip(pieces().skip(1)).zip(pieces().skip(2)).filter_map(|((before, piece), after)| {
        let is_cut = |whole: &[u8], is_part: bool| {
            is_part && piece.len() < whole.len() && whole.len() <= NAME_BYTES_MAX
        };
        let is_name = piece.len() <= NAME_BYTES_MAX
            && !is_cut(before, before.starts_with(piece))
            && !is_cut(after, after.ends_with(piece));
        is_name.then_some(piece)
    })
}

/// The kind of a file that has one of `names`, and that name.
fn find_any(disk: &mut DiskImage, names: &BTreeSet<&[u8]>) -> Option<(&'static str, String)> {
    let find = |kind, file: &mut SectorFile| {
        let bytes = file.written_bytes();
        let name = names_in(&bytes).find(|name| names.contains(name))?;
        Some((kind, String::from_utf8_lossy(name).into_owned()))
    };
    let mut segments = disk.wals.iter_mut().flat_map(|wal| wal.files_mut());
    let in_wal = segments.find_map(|file| find("WAL", file));
    drop(segments);
    let store = disk.store_mut(Group::Default);
    in_wal
        .or_else(|| find("page file", store.pages_mut()))
        .or_else(|| find("staging file", store.maybe_staging_mut()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_a_page_has_cut_is_not_taken_for_another() {
        let names = |bytes: &'static [u8]| Vec::from_iter(names_in(bytes));
        assert_eq!(names(b"2-2.2-2.2-"), [b"2-2"]);
        assert_eq!(names(b"4.2-2144.2-2.\xb6"), [b"2-2144"]);
        assert_eq!(names(b"\xb6.2-2.12-2.1"), [b"12-2"]);
    }
}
