//! Fuzzes `corestone backup verify` and `restore` with an archive whose checksums are all correct.
//!
//! Input:
//! - three bytes that select what to restore (see `Archive::verify_and_restore`);
//! - a field with `corestone-archive.json`;
//! - a byte for the number of bases, and for each a field with the records of a [`database`];
//! - a list of segments, each a header and a body as fields.
//!
//! Invariant: a restore to a revision gives that revision (checked by `verify_and_restore`).

use std::fs;

use tools::archive::fuzz::Archive;

use super::archive_segment::fields_of;
use crate::input::{Input, field};
use crate::{database, golden, scratch};

pub fn run(data: &[u8]) -> bool {
    let mut input = Input(data);
    let (selection, marker) = ([(); 3].map(|()| input.byte()), input.field());
    let bases = (0..input.byte() % 8).map(|_| database::build(input.field())).collect();
    let mut segments = Vec::new();
    while !input.is_empty() && segments.len() < 32 {
        segments.push((input.field(), input.field()));
    }
    Archive { marker, bases, segments }.verify_and_restore(selection, scratch().path())
}

pub fn seeds() -> Vec<Vec<u8>> {
    let read = |path| fs::read(path).expect("a readable fixture");
    let mut seeds = Vec::new();
    // Each fixture in full, and up to its second base.
    for (format, bases, segments) in [(1, 3, 13), (1, 1, 6), (2, 4, 20), (2, 1, 6)] {
        let marker = format!("tests/fixtures/archive-{format}/corestone-archive.json");
        let mut files = [field(&read(golden::path(&marker))), vec![bases]].concat();
        for base in golden::archive_files(format, "bases").take(bases.into()) {
            files.extend(field(&database::records_in(&base)));
        }
        for segment in golden::archive_files(format, "segments").take(usize::from(segments)) {
            files.extend(fields_of(&read(segment)));
        }
        seeds.extend([0, 5, 2].map(|mode| [&[mode, segments - 1, 0], &files[..]].concat()));
    }
    seeds
}
