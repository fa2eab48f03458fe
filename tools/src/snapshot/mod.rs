//! `corestone snapshot`: summarises a backup, restores a member from a backup, or salvages a backup
//! from the files of a stopped member.
//!
//! etcd calls a backup a snapshot. A running member serves one to `corestone ctl snapshot save`.
//! The flags of `restore` mean the same as those of `etcdutl snapshot restore`.
//!
//! Invariants:
//! - The backup is opened read-only.
//! - A restore verifies the checksum before it loads any record, unless `--skip-hash-check` is
//!   given.
//! - A restore puts `corestone.json`, the file with the member's IDs, in place last. A data
//!   directory that contains this file is therefore complete and durable.
//!
//! Source: etcd's `etcdutl/snapshot/v3_snapshot.go`.

#[cfg(test)]
mod restore_test;
mod salvage;
mod status;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use api::revision::Raise;
use clap::{Args, CommandFactory, Parser, Subcommand};
use member::base::checksum::Checksum;
use member::config::{self, Invocation, Settings};
use member::restore::contents::Contents;
use member::restore::destination::Destination;
use member::restore::file::BackupFile;
use member::restore::{SnapshotError, build};

use crate::common::bump::{self, BumpArguments};
use crate::common::directions::{self, BACKUP_COMMANDS, Kind};
use crate::common::label::Label;
use crate::common::root_password::{INHERITED, RootArguments};
use crate::common::terminal::{note, report_error, say, show, warn};
use crate::common::whole_backup;
use crate::inspect::InspectError;

/// Examine a backup, restore a member from one, or salvage one from a stopped member.
#[derive(Debug, Parser)]
#[command(name = "corestone snapshot", subcommand_required = true, arg_required_else_help = true)]
#[command(max_term_width = 100)]
struct SnapshotArguments {
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    /// Print a backup's hash, revision, number of keys, size and storage version
    Status {
        /// A backup of corestone or etcd, as written by `corestone ctl snapshot save` or etcdctl
        file: PathBuf,
        /// The output format
        #[arg(short, long, value_name = "FORMAT", default_value = "simple")]
        write_out: status::Format,
    },
    /// Create a member's data directory from a backup; run it once per member of the new cluster
    Restore(RestoreArguments),
    /// Write a backup of everything readable in one keyspace of a stopped member, and list what is lost
    #[command(after_help = "Exit status: 0 nothing of the keyspace is lost, 1 data is missing \
                            from the backup, 2 no backup was written")]
    Salvage(salvage::SalvageArguments),
}

#[derive(Debug, Args)]
struct RestoreArguments {
    /// A backup of corestone or etcd, as written by `corestone ctl snapshot save` or etcdctl, or the directory of
    /// `snapshot save --all`
    file: PathBuf,
    /// Do not verify the checksum; needed for a file copied from an etcd data directory
    #[arg(long)]
    skip_hash_check: bool,
    #[command(flatten)]
    member: MemberArguments,
    #[command(flatten)]
    bump: BumpArguments,
}

// The flags that describe a restored member. `corestone backup restore` has them too.
#[derive(Debug, Args)]
pub(crate) struct MemberArguments {
    /// The data directory to create; it must be empty or absent [default: NAME.corestone, or
    /// corestone.data without --name]
    #[arg(long)]
    data_dir: Option<String>,
    /// A separate directory for the WAL, if the member will run with --wal-dir
    #[arg(long)]
    wal_dir: Option<String>,
    /// The name of the restored member
    #[arg(long, default_value = "default")]
    name: String,
    /// All members of the new cluster, as NAME=PEER_URL,... [default: this member alone]
    #[arg(long)]
    initial_cluster: Option<String>,
    /// An input to the new cluster's ID; change it to get a different ID than the old cluster's
    #[arg(long, default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// The URLs at which the other members reach this one [default: `http://localhost:2380`]
    #[arg(long)]
    initial_advertise_peer_urls: Option<String>,
    /// Give root the password in this file, and turn authentication on; use the same for all members
    #[arg(long, value_name = "FILE")]
    root_password_file: Option<PathBuf>,
}

impl From<InspectError> for SnapshotError {
    fn from(error: InspectError) -> SnapshotError {
        SnapshotError::Usage(error.to_string())
    }
}

/// Returns the syntax of `corestone snapshot`, for manual pages and shell completions.
pub fn command() -> clap::Command {
    SnapshotArguments::command()
}

/// Parses the arguments after `corestone snapshot` and runs the command.
pub fn run_from(words: impl IntoIterator<Item = OsString>) -> ExitCode {
    let name = OsString::from("corestone snapshot");
    let words: Vec<OsString> = std::iter::once(name).chain(words).collect();
    let arguments = match SnapshotArguments::try_parse_from(&words) {
        Ok(arguments) => arguments,
        Err(_) if words.get(1).is_some_and(|word| word == "save") => {
            let hint = "`save` is a command of the client; run `corestone ctl snapshot save ...`";
            say(format_args!("error: {hint}\n{BACKUP_COMMANDS}"));
            return ExitCode::FAILURE;
        }
        Err(error) => {
            // If the message cannot be written, the exit code still reports the failure.
            let _ = directions::print_usage_error(&error);
            let is_salvage = words.get(1).is_some_and(|word| word == "salvage");
            let failure = if is_salvage { salvage::EXIT_NO_BACKUP } else { 1 };
            return ExitCode::from(if error.use_stderr() { failure } else { 0 });
        }
    };
    let (file, expected, done): (_, &[_], _) = match &arguments.command {
        SnapshotCommand::Status { file, write_out } => {
            (file, &[Kind::File], status::describe(file, *write_out))
        }
        SnapshotCommand::Restore(arguments) => {
            (&arguments.file, &[Kind::File, Kind::Whole], restore(arguments))
        }
        SnapshotCommand::Salvage(arguments) => return salvage::run(arguments),
    };
    match done {
        Ok(line) => {
            show(line);
            ExitCode::SUCCESS
        }
        Err(error) => {
            let message =
                directions::misplaced(file, expected).unwrap_or_else(|| error.with_remedy());
            report_error(message);
            ExitCode::FAILURE
        }
    }
}

fn restore(arguments: &RestoreArguments) -> Result<String, SnapshotError> {
    let (given, is_whole) = (&arguments.file, whole_backup::is_whole(&arguments.file));
    let file = if is_whole { &whole_backup::default_file(given) } else { given };
    let open = || BackupFile::open(file, arguments.skip_hash_check);
    let line = restore_member(&arguments.member, arguments.bump.raise()?, open)?;
    let rest = format!(
        "this restores only the default keyspace; once the members run, restore the others and all settings \
         with `corestone ctl keyspace restore --all {}`",
        given.display()
    );
    if let Some(warning) = is_whole.then_some(rest).or_else(|| Label::read(file)?.warning(file)) {
        warn(&warning);
    }
    Ok(line)
}

impl MemberArguments {
    /// Whether the new cluster has further members, which must be restored to the same state.
    pub(crate) fn has_other_members(&self) -> bool {
        let entries = self.initial_cluster.iter().flat_map(|list| list.split(','));
        entries.filter_map(|entry| entry.split_once('=')).any(|(name, _)| name.trim() != self.name)
    }
}

/// Creates a member from the backup that `open` returns, and describes the result. `open` is called
/// once the flags and the directories have been checked.
pub(crate) fn restore_member(
    arguments: &MemberArguments,
    raise: Option<Raise>,
    open: impl FnOnce() -> Result<BackupFile, SnapshotError>,
) -> Result<String, SnapshotError> {
    let settings = settings_of(arguments)?;
    let destination = Destination::check(&settings)?;
    let backup = open()?;
    let mut contents = Contents::read(&backup)?;
    replace_root(arguments, &mut contents).map_err(SnapshotError::Usage)?;
    bump::check_range(raise, contents.revision)?;
    let destination = destination.prepare(&settings)?;
    let fill = |store: &mut _| build::fill(store, &backup, &contents, raise);
    let built = build::build_restored_member(&settings, &destination, fill);
    let build::Restored { revision, warnings, .. } = built
        .and_then(|restored| destination.finish().map(|()| restored))
        .inspect_err(|_| destination.roll_back())?;
    for warning in warnings {
        warn(&warning);
    }
    let (name, path) = (&settings.name, settings.data_directory.display());
    if raise.is_some() {
        note("the cluster raises this revision when it starts, so that none is used twice");
    }
    Ok(format!("restored member {name} at revision {revision} in {path}"))
}

/// Gives root a new password, if one is given or the backup needs one.
fn replace_root(arguments: &MemberArguments, contents: &mut Contents) -> Result<(), String> {
    // All members must get the same hash, so its salt is not random.
    let Contents { revision, term, versions_count, .. } = contents;
    let (mut salt, token) = (Checksum::default(), &arguments.initial_cluster_token);
    salt.update(format!("{token} {revision} {term} {versions_count}").as_bytes());
    let (salt, is_needed) =
        (salt.finish().first_chunk().copied(), contents.accounts.inherits_root());
    let given =
        RootArguments { root_password_file: arguments.root_password_file.clone(), root_cn: None };
    match given.read_or_ask(is_needed.then_some(INHERITED), salt)? {
        Some(root) => contents.accounts.set_root(&root),
        None if is_needed => return Err(format!("{INHERITED}; give --root-password-file")),
        None => {}
    }
    Ok(())
}

/// Builds the settings that bootstrap needs from the restore's arguments.
fn settings_of(arguments: &MemberArguments) -> Result<Settings, SnapshotError> {
    let MemberArguments { data_dir, wal_dir, initial_cluster, .. } = arguments;
    let flags = [
        ("name", Some(&arguments.name)),
        ("data-dir", data_dir.as_ref()),
        ("wal-dir", wal_dir.as_ref()),
        ("initial-cluster", initial_cluster.as_ref()),
        ("initial-cluster-token", Some(&arguments.initial_cluster_token)),
        ("initial-advertise-peer-urls", arguments.initial_advertise_peer_urls.as_ref()),
    ];
    let words = flags.iter().filter_map(|(flag, value)| Some(format!("--{flag}={}", (*value)?)));
    // A restore contacts no peer and needs no certificates. This flag only lets https peer URLs
    // pass validation.
    let words = words.chain(["--auto-tls".to_owned(), "--peer-auto-tls".to_owned()]);
    match config::read(&words.collect::<Vec<_>>(), &[])? {
        Invocation::Run(values) => Ok(Settings::check(values)?),
        Invocation::Version | Invocation::Help(_) => unreachable!("neither flag is in the list"),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use member::base::error::StartError;
    use member::files::data_directory::{DEFAULT_KEYSPACE, DataDirectory};

    use super::*;

    /// Returns the arguments for restoring a file that does not exist.
    fn restore_arguments(data: &Path, flags: &[&str]) -> RestoreArguments {
        let words = ["x", "restore", "no-such-file", "--data-dir", data.to_str().unwrap()];
        let words = words.into_iter().chain(flags.iter().copied());
        match SnapshotArguments::parse_from(words).command {
            SnapshotCommand::Restore(arguments) => arguments,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_tls_cluster_is_restored_without_its_certificates() {
        let base = tempfile::tempdir().unwrap();
        let flags = [
            "--name=a",
            "--initial-cluster=a=https://10.0.0.1:2380,b=https://10.0.0.2:2380",
            "--initial-advertise-peer-urls=https://10.0.0.1:2380",
        ];
        let settings =
            settings_of(&restore_arguments(&base.path().join("data"), &flags).member).unwrap();
        // This must not contact the peers: their addresses are not on this machine.
        let identity = member::start::bootstrap::create_identity_offline(&settings, 1).unwrap();
        assert_eq!(identity.name, "a");
        assert!(!base.path().join("data").exists());
    }

    fn begin_member(destination: &Destination<'_>, settings: &Settings) {
        let create_identity = || member::start::bootstrap::create_identity_offline(settings, 1);
        let mut member = DataDirectory::open::<StartError>(
            &destination.staging,
            destination.wal,
            create_identity,
        )
        .unwrap();
        member.commit_new_identity().unwrap();
        member.wal_directory(DEFAULT_KEYSPACE).unwrap();
    }

    /// The next restore removes what a killed one left, and nothing else.
    #[test]
    fn a_killed_restore_does_not_block_the_next() {
        let base = tempfile::tempdir().unwrap();
        let (data, wal) = (base.path().join("data"), base.path().join("wal"));
        std::fs::create_dir_all(data.join("lost+found")).unwrap();
        let settings =
            settings_of(&restore_arguments(&data, &["--wal-dir", wal.to_str().unwrap()]).member)
                .unwrap();
        let destination =
            || Destination::check(&settings).and_then(|destination| destination.prepare(&settings));
        let first_attempt = destination().unwrap();
        assert!(destination().is_err(), "a second restore is locked out");
        begin_member(&first_attempt, &settings);
        std::fs::write(data.join("default.pages"), "moved up already").unwrap();
        drop(first_attempt);
        drop(destination().unwrap());
        let names = |path: &Path| {
            let entries = path.read_dir().unwrap();
            let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
            names.sort();
            names
        };
        assert_eq!(
            (names(&data), names(&wal)),
            (vec!["lock".into(), "lost+found".into()], vec!["lock".into()])
        );
        std::fs::write(data.join("default.pages"), "not from a restore").unwrap();
        assert!(destination().is_err());
        assert!(data.join("default.pages").exists());
    }

    #[test]
    fn a_retry_accepts_a_wal_directory_inside_the_data_directory() {
        for foreign in ["member/snap", "member/wal/0.wal"] {
            let data = tempfile::tempdir().unwrap();
            let flag = format!("--wal-dir={}/member/wal", data.path().display());
            let settings = settings_of(&restore_arguments(data.path(), &[&flag]).member).unwrap();
            // The first attempt was killed after creating this directory.
            std::fs::create_dir(data.path().join("member")).unwrap();
            for is_killed in [true, false, false] {
                let destination =
                    Destination::check(&settings).and_then(|it| it.prepare(&settings)).unwrap();
                begin_member(&destination, &settings);
                if !is_killed {
                    destination.roll_back();
                }
            }
            std::fs::write(data.path().join(foreign), "etcd's").unwrap();
            assert!(Destination::check(&settings).is_err());
            std::fs::rename(data.path().join("member/wal"), data.path().join("member/log"))
                .unwrap();
            assert!(Destination::check(&settings).is_err());
        }
    }

    #[test]
    fn an_existing_wal_is_not_overwritten() {
        let base = tempfile::tempdir().unwrap();
        let (data, wal) = (base.path().join("data"), base.path().join("wal"));
        std::fs::create_dir_all(wal.join("wal-0")).unwrap();
        let arguments = restore_arguments(&data, &["--wal-dir", wal.to_str().unwrap()]);
        let refused = |part: &str| {
            let error = restore(&arguments).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
            assert!(!data.exists());
        };
        refused("exists and is not empty");
        std::fs::remove_dir(wal.join("wal-0")).unwrap();
        refused("no-such-file");
    }
}
