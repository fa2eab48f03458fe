//! The list of mutants. A mutant is a deliberate bug that breaks one rule of the system, to show
//! that the tests would detect it.
//!
//! A mutant consists of text replacements, which are applied to a copy of the sources, so the
//! shipped code contains no trace of it. In a replacement, the word `IS` becomes an expression that
//! is true while that mutant is enabled, so one build holds all mutants. Some mutants also disable
//! the assertion that guards their rule, because the checkers must detect the harm without it.
//!
//! Invariants:
//! - The text that an edit replaces occurs exactly once in its file.
//! - While `IS` is false, a replacement behaves like the original text.

mod consensus;
mod coordination;
mod cuts;
mod erasure;
mod grpc;
mod interleavings;
mod keyspaces;
mod leases;
mod loss;
mod members;
mod outage;
mod paging;
mod processes;
mod recovery;
mod repeats;
mod restores;
mod round_trips;
mod semantics;
mod space;
mod standby;
mod storage;

use std::ops::Range;

/// A deliberate bug.
pub struct Mutant {
    /// What the mutated code does wrong.
    pub name: &'static str,
    /// The rule that the mutant breaks.
    pub rule: &'static str,
    /// The size of the simulated cluster that detects the mutant. Tests and suites ignore it.
    pub members: usize,
    /// What detects the mutant: a `--focus` of the simulator, the suite of a [`Trial`], or one test,
    /// written as the three fields of [`Test`] with spaces between them.
    pub focus: &'static str,
    /// The changes to the sources.
    pub edits: &'static [Edit],
}

/// A mutant that a seeded suite with real processes detects.
pub struct Trial {
    /// Its `focus` is the suite's name.
    pub mutant: Mutant,
    /// The seeds that may be tried.
    pub seeds: Range<u64>,
    /// The suite must print a line with each of these, in which `...` matches any text. Another failure
    /// would not show that it detects this bug.
    pub signs: &'static [&'static str],
}

impl Mutant {
    /// The mutant's trial, if a suite with real processes detects it.
    pub fn trial(&self) -> Option<&'static Trial> {
        processes::TRIALS.iter().find(|trial| trial.mutant.name == self.name)
    }

    /// The test that detects the mutant, or `None` if seeds do.
    pub fn test(&self) -> Option<Test> {
        match self.focus.split(' ').collect::<Vec<_>>()[..] {
            [package, target, name] => Some(Test { package, target, name }),
            [_] => None,
            _ => panic!("\"{}\" is neither a focus nor a test", self.focus),
        }
    }
}

/// A scripted test.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Test {
    /// The package's directory, which is its name without `corestone-`.
    pub package: &'static str,
    /// The suite, as in cargo's `--test`.
    pub target: &'static str,
    /// The test's name, with its module.
    pub name: &'static str,
}

/// A text replacement in one source file.
pub struct Edit {
    /// The file's path, relative to the repository root.
    pub file: &'static str,
    /// The exact text to replace.
    pub find: &'static str,
    /// The replacement, in which `IS` is true while the mutant is enabled.
    pub becomes: &'static str,
}

const fn edit(file: &'static str, find: &'static str, becomes: &'static str) -> Edit {
    Edit { file, find, becomes }
}

/// All mutants. A mutant's position in this list is its number.
pub fn all() -> Vec<&'static Mutant> {
    let lists = [
        consensus::MUTANTS,
        storage::MUTANTS,
        loss::MUTANTS,
        members::MUTANTS,
        recovery::MUTANTS,
        semantics::MUTANTS,
        grpc::MUTANTS,
        paging::MUTANTS,
        keyspaces::MUTANTS,
        space::MUTANTS,
        erasure::MUTANTS,
        standby::MUTANTS,
        interleavings::MUTANTS,
        round_trips::MUTANTS,
        outage::MUTANTS,
        repeats::MUTANTS,
        coordination::MUTANTS,
        restores::MUTANTS,
        cuts::MUTANTS,
        leases::MUTANTS,
    ];
    let of_processes = processes::TRIALS.iter().map(|trial| &trial.mutant);
    of_processes.chain(lists.into_iter().flatten()).collect()
}
