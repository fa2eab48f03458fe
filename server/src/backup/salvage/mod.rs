//! `corestone snapshot salvage`: a backup from the files of a stopped member.
//!
//! The member's state is its newest checkpoint plus the log after it. If that needs a corrupt page,
//! the same state is computed from the older checkpoint, or from the whole log, where the WAL still
//! reaches back that far. Failing that, the store is rebuilt from the readable pages.
//!
//! Invariants: the member's files are opened read-only; the log is applied without a gap, so every
//! value in the backup is one that the member held; whatever is missing is reported as a loss.

mod log;
mod output;
mod report;
mod source;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use engine::engine::{Engine, OpenError};
use engine::page::map::{Corruption, PageMap};
use engine::page::meta::Meta;
use engine::salvage::{Losses, Rebuild};
use log::Log;
use output::Output;
use report::Report;
use source::Source;

use super::SnapshotError;
use super::new_store::NewStore;
use crate::data_directory::DEFAULT_KEYSPACE;
use crate::driver::pages::page_file::PageFileMap;
use crate::inspect::{CopiedPages, PageReader};

/// The backup was written, but data is missing from it.
const EXIT_LOSSES: u8 = 1;
/// No backup was written.
pub(super) const EXIT_NO_BACKUP: u8 = 2;

#[derive(Debug, Args)]
pub(super) struct SalvageArguments {
    /// The data directory of a stopped member; it is not changed
    data_dir: PathBuf,
    /// The backup to write; it must not exist yet
    file: PathBuf,
    /// The WAL directory, if the member was started with --wal-dir
    #[arg(long)]
    wal_dir: Option<PathBuf>,
    /// The keyspace to save
    #[arg(long, default_value = DEFAULT_KEYSPACE)]
    keyspace: String,
}

/// Why one way to the member's state failed.
#[derive(Debug)]
enum Failure {
    /// It needs a corrupt page; another way may not.
    Corrupt(Corruption),
    /// No way can work.
    Fatal(SnapshotError),
}

impl From<Corruption> for Failure {
    fn from(corruption: Corruption) -> Failure {
        Failure::Corrupt(corruption)
    }
}

impl From<SnapshotError> for Failure {
    fn from(error: SnapshotError) -> Failure {
        Failure::Fatal(error)
    }
}

impl From<OpenError> for Failure {
    fn from(error: OpenError) -> Failure {
        match error {
            OpenError::Corruption(corruption) => Failure::Corrupt(corruption),
            OpenError::State => {
                SnapshotError::Usage(format!("the page file cannot be read: {error}")).into()
            }
        }
    }
}

/// A store that the log is applied to and the backup is read from.
trait WorkingStore {
    type Map: PageMap;

    fn engine(&mut self) -> &mut Engine<Self::Map>;

    /// Frees memory; called between any two steps of work.
    fn release_memory(&mut self) -> Result<(), SnapshotError>;
}

/// A checkpoint of the member. What the log changes stays in memory.
impl<'a> WorkingStore for Engine<CopiedPages<'a>> {
    type Map = CopiedPages<'a>;

    fn engine(&mut self) -> &mut Engine<CopiedPages<'a>> {
        self
    }

    fn release_memory(&mut self) -> Result<(), SnapshotError> {
        self.store_mut().map_mut().trim();
        Ok(())
    }
}

impl WorkingStore for NewStore {
    type Map = PageFileMap;

    fn engine(&mut self) -> &mut Engine<PageFileMap> {
        &mut self.engine
    }

    fn release_memory(&mut self) -> Result<(), SnapshotError> {
        NewStore::checkpoint_if_full(self)
    }
}

/// Runs the command and prints its report.
pub(super) fn run(arguments: &SalvageArguments) -> ExitCode {
    // If nothing reads the output, the exit status still says what happened.
    match salvage(arguments) {
        Ok(report) => {
            let _ = write!(io::stdout(), "{report}");
            ExitCode::from(if report.has_losses() { EXIT_LOSSES } else { 0 })
        }
        Err(error) => {
            let _ = writeln!(io::stderr(), "Error: {error}");
            ExitCode::from(EXIT_NO_BACKUP)
        }
    }
}

fn salvage(arguments: &SalvageArguments) -> Result<Report, SnapshotError> {
    let source = Source::open(arguments)?;
    let directories = [Some(&*arguments.data_dir), arguments.wal_dir.as_deref()];
    let output = Output::new(&arguments.file, directories.into_iter().flatten())?;
    let log = Log::read(&source.paths);
    let mut report = Report::default();
    let checkpoints = source.checkpoints(log.install(), &mut report)?;
    let newest = checkpoints.newest_first().next();
    let end = log.end_after(newest.map_or(0, |(_, meta)| meta.applied_index));
    if end == 0 {
        let directory = arguments.data_dir.display();
        return Err(SnapshotError::Usage(format!(
            "nothing in {directory} can be salvaged: it has no readable checkpoint, and {}",
            log.truncation_risk().unwrap_or("the log's first entry is not in the WAL")
        )));
    }
    let salvage = Salvage { log: &log, output: &output };
    for start in checkpoints.newest_first().map(Some).chain([None]) {
        if log.end_after(start.map_or(0, |(_, meta)| meta.applied_index)) < end {
            continue;
        }
        match salvage.replay_from(start, report.clone()) {
            Ok(report) => return Ok(report),
            Err(Failure::Corrupt(cause)) => match start {
                Some((_, meta)) => report.note_corrupt_checkpoint(meta, &cause),
                None => return Err(cause.into()),
            },
            Err(Failure::Fatal(error)) => return Err(error),
        }
    }
    let (reader, meta) = newest.expect("without a checkpoint the whole log was replayed");
    salvage.rebuild(reader, meta, report).map_err(|failure| match failure {
        // The member's corrupt pages are losses; this one belongs to the scratch file.
        Failure::Corrupt(cause) => cause.into(),
        Failure::Fatal(error) => error,
    })
}

/// What all ways to the member's state share.
struct Salvage<'a> {
    log: &'a Log,
    output: &'a Output,
}

impl Salvage<'_> {
    /// Applies the log to a checkpoint, or to an empty store, and saves the result.
    fn replay_from(
        &self,
        start: Option<(&PageReader, &Meta)>,
        report: Report,
    ) -> Result<Report, Failure> {
        let losses = Losses::default();
        match start {
            Some((reader, meta)) => {
                let engine = Engine::open(CopiedPages::new(reader, meta), meta)?;
                self.finish(engine, &losses, None, report)
            }
            None => self.finish(self.output.scratch_store()?, &losses, None, report),
        }
    }

    /// Copies what is readable of a checkpoint into a new store, applies the log, and saves the result.
    fn rebuild(&self, reader: &PageReader, meta: &Meta, report: Report) -> Result<Report, Failure> {
        let pages = CopiedPages::new(reader, meta);
        let mut store = self.output.scratch_store()?;
        let mut rebuild = Rebuild::new(&pages, meta, &mut store.engine)?;
        while rebuild.step(&mut store.engine)? {
            store.checkpoint_if_full()?;
        }
        let losses = rebuild.finish(&mut store.engine)?;
        let revision = store.engine.revision();
        self.finish(store, &losses, Some(revision), report)
    }

    /// `eventless_revision` is a revision whose events `store` does not have.
    fn finish(
        &self,
        mut store: impl WorkingStore,
        losses: &Losses,
        eventless_revision: Option<i64>,
        mut report: Report,
    ) -> Result<Report, Failure> {
        self.log.apply(&mut store, losses, &mut report)?;
        let engine = store.engine();
        if eventless_revision == Some(engine.revision()) {
            // A watch may start at the backup's revision, and would miss its deletions.
            engine.load_revision(engine.revision() + 1);
            report.note_raised_revision(engine.revision());
        }
        report.add_losses(losses, engine.auth().is_enabled());
        report.summarize(engine, self.output.path())?;
        self.output.write(&mut store)?;
        Ok(report)
    }
}
