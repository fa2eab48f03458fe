//! `corestone snapshot salvage`: writes a backup from the files of a stopped, possibly corrupt
//! member.
//!
//! The command applies the member's log to its newest checkpoint (the store as written to disk at
//! one log index). If that hits a corrupt page, it starts again from the previous checkpoint or
//! from an empty store, provided that the WAL reaches back far enough. As a last resort, it
//! rebuilds the store from the readable pages.
//!
//! Invariants:
//! - The member's files are opened read-only.
//! - The log is applied without gaps, so every value in the backup is one that the member held.
//! - Everything that is missing from the backup is reported as a loss.
//! - Authentication is on in the backup if what is lost may have had it on.
//! - Unless `--keyspace` is given, the keyspaces that the backup leaves out are named.

mod log;
mod output;
mod report;
mod source;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use engine::engine::{Engine, OpenError};
use engine::page::map::PageError;
use engine::page::meta::Meta;
use engine::salvage::{Losses, Rebuild};
use log::Log;
use member::base::progress;
use member::base::safe_text::shell_word;
use member::files::reading::page_reader::{CopiedPages, PageReader};
use member::restore::SnapshotError;
use member::restore::new_store::NewStore;
use output::Output;
use report::Report;
use source::Checkpoints;

use crate::common::label::Label;
use crate::common::shards::{Manifest, PartDirectory};
use crate::common::terminal::{Terminal, report_error};
use crate::inspect::{Group, Inventory, lock_stopped};

/// Exit code: the backup was written, but data is missing from it.
const EXIT_LOSSES: u8 = 1;
/// Exit code: no backup was written.
pub(super) const EXIT_NO_BACKUP: u8 = 2;

#[derive(Debug, Args)]
pub(super) struct SalvageArguments {
    /// The data directory of a stopped member; it is not modified
    data_dir: PathBuf,
    /// The backup file to write, or the directory for a sharded keyspace; it must not exist yet
    file: PathBuf,
    /// The WAL directory, if the member was started with --wal-dir
    #[arg(long)]
    wal_dir: Option<PathBuf>,
    /// The keyspace to save: NAME, NAME/SHARD, or the ID of a page file in groups/ [default: default]
    #[arg(long)]
    keyspace: Option<String>,
}

/// Why an attempt to reconstruct the member's state failed.
#[derive(Debug)]
enum Failure {
    /// The attempt needs a corrupt page. Another starting point may work.
    Corrupt(PageError),
    /// No attempt can succeed.
    Fatal(SnapshotError),
}

impl From<PageError> for Failure {
    fn from(corruption: PageError) -> Failure {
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

/// A store that the log is applied to and the backup is exported from.
trait WorkingStore {
    fn engine(&mut self) -> &mut Engine;

    /// Releases memory if too much is in use. Called between steps of work.
    fn release_memory(&mut self) -> Result<(), SnapshotError>;
}

/// One of the member's checkpoints. Pages that the log modifies stay in memory.
impl WorkingStore for Engine {
    fn engine(&mut self) -> &mut Engine {
        self
    }

    fn release_memory(&mut self) -> Result<(), SnapshotError> {
        self.store_mut().map_mut().trim();
        Ok(())
    }
}

impl WorkingStore for NewStore {
    fn engine(&mut self) -> &mut Engine {
        &mut self.engine
    }

    fn release_memory(&mut self) -> Result<(), SnapshotError> {
        NewStore::checkpoint_if_full(self)
    }
}

/// Runs the command and prints its report.
pub(super) fn run(arguments: &SalvageArguments) -> ExitCode {
    match salvage(arguments) {
        Ok(reports) => {
            ExitCode::from(if reports.iter().any(Report::has_losses) { EXIT_LOSSES } else { 0 })
        }
        Err(error) => {
            report_error(error);
            ExitCode::from(EXIT_NO_BACKUP)
        }
    }
}

fn salvage(arguments: &SalvageArguments) -> Result<Vec<Report>, SnapshotError> {
    let (data, wal) = (&*arguments.data_dir, arguments.wal_dir.as_deref());
    let _lock = lock_stopped(data, wal)?;
    let inventory = Inventory::read(data, wal)?;
    let groups = inventory.select_or_default(arguments.keyspace.as_deref())?;
    let output = Output::new(&arguments.file, [data].into_iter().chain(wal))?;
    let reports = match groups[..] {
        [group] => salvage_group(group, &output).map(|report| vec![report]),
        _ => salvage_shards(&groups, &output),
    };
    // If the output cannot be written, the exit code still reports the outcome.
    let _ =
        reports.iter().flatten().try_for_each(|report| write!(Terminal(io::stdout()), "{report}"));
    if arguments.keyspace.is_none() {
        let _ = name_others(&inventory, arguments, &mut Terminal(io::stderr()));
    }
    reports
}

/// Prints the command that saves each keyspace other than the default one.
fn name_others(
    inventory: &Inventory,
    arguments: &SalvageArguments,
    notes: &mut impl Write,
) -> io::Result<()> {
    let others = inventory.other_keyspaces();
    if !others.is_empty() {
        writeln!(notes, "Note: this covers only the default keyspace. Save the others with:")?;
    }
    let word = |path: &PathBuf| shell_word(&path.to_string_lossy());
    let wal = arguments.wal_dir.as_ref().map(|wal| format!(" --wal-dir {}", word(wal)));
    let (data, wal) = (word(&arguments.data_dir), wal.unwrap_or_default());
    others.iter().try_for_each(|name| {
        let file = word(&arguments.file);
        writeln!(notes, "  corestone snapshot salvage --keyspace {name} {data} {file}.{name}{wal}")
    })
}

fn salvage_shards(shards: &[&Group], output: &Output) -> Result<Vec<Report>, SnapshotError> {
    let directory = PartDirectory::create(output.final_path()).map_err(|it| output.failed(&it))?;
    let save = |group: &&Group| salvage_group(group, &output.of_shard(&directory, group.shard));
    let reports = shards.iter().map(save).collect::<Result<_, _>>()?;
    let Group { keyspace, options, .. } = shards[0];
    // A stopped member may lack a write to one shard, and have a later one to another.
    let manifest =
        Manifest { keyspace: keyspace.clone(), shards: options.shards, ..Manifest::default() };
    directory.commit(&manifest).map_err(|error| output.failed(&error))?;
    Ok(reports)
}

fn salvage_group(group: &Group, output: &Output) -> Result<Report, SnapshotError> {
    let log = Log::read(&group.paths);
    let mut report = Report::default();
    let checkpoints = Checkpoints::read(&group.paths.page_file, log.install(), &mut report)?;
    let newest = checkpoints.newest_first().next();
    let end = log.end_after(newest.map_or(0, |(_, meta)| meta.applied_index));
    if end == 0 {
        let name = group.name();
        return Err(SnapshotError::Usage(format!(
            "nothing of keyspace {name} can be salvaged: it has no readable checkpoint, and {}",
            log.truncation_risk().unwrap_or("the log's first entry is not in the WAL")
        )));
    }
    let salvage =
        Salvage { log: &log, output, label: Label::of_shard(group.shard, group.options.shards) };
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
        // The member's corrupt pages became losses, so this page is in the scratch file.
        Failure::Corrupt(cause) => cause.into(),
        Failure::Fatal(error) => error,
    })
}

/// The inputs that all attempts share.
struct Salvage<'a> {
    log: &'a Log,
    output: &'a Output,
    label: Label,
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
                let engine = Engine::open(Box::new(CopiedPages::new(reader, meta)), meta)?;
                self.finish(engine, &losses, None, report)
            }
            None => self.finish(self.output.scratch_store()?, &losses, None, report),
        }
    }

    /// Copies the readable parts of a checkpoint into a new store, applies the log, and saves the
    /// result.
    fn rebuild(&self, reader: &PageReader, meta: &Meta, report: Report) -> Result<Report, Failure> {
        let pages = CopiedPages::new(reader, meta);
        let mut store = self.output.scratch_store()?;
        let spinner = progress::spinner("Copying the readable pages");
        let mut rebuild = Rebuild::new(&pages, meta, &mut store.engine)?;
        while rebuild.step(&mut store.engine)? {
            store.checkpoint_if_full()?;
        }
        let losses = rebuild.finish(&mut store.engine)?;
        drop(spinner);
        let revision = store.engine.revision();
        self.finish(store, &losses, Some(revision), report)
    }

    /// Applies the log to `store` and writes the backup. `eventless_revision` is a revision whose
    /// events the store lacks.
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
            // Raise the revision: a watch that started at this one would miss its deletions.
            engine.load_revision(engine.revision() + 1);
            report.note_raised_revision(engine.revision());
        }
        if engine.is_importing() {
            report.lose("the rest of the keyspace: its restore was not finished".to_owned());
        }
        if engine.standby().is_some_and(|standby| !standby.has_base) {
            report.lose("the source's data: the standby's first snapshot was not complete".into());
        }
        let is_auth_in_doubt = !engine.auth().is_enabled() && self.log.may_enable_auth(engine);
        if is_auth_in_doubt {
            engine.protect_salvaged()?;
        }
        report.add_losses(losses);
        report.note_auth(engine.auth(), losses, is_auth_in_doubt);
        report.summarize(engine, self.output.final_path())?;
        self.output.write(&mut store, self.label)?;
        Ok(report)
    }
}
