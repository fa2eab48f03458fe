//! The `corestone ctl snapshot save` command, which downloads a backup from a running member.
//! A sharded keyspace is saved shard by shard, into a directory.
//!
//! Invariants:
//! - The file gets its name only after its SHA-256 checksum is verified and it is durable. Until
//!   then, an earlier file of that name is untouched.
//! - A failure, SIGINT or SIGTERM leaves no partial file behind.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use member::base::progress;
use net::etcd::backup::{CHECKSUM_SIZE_BYTES, Checksum};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};

use super::client::{AdminClient, within};
use super::exactly;
use super::others::{self, CHOOSE, note};
use crate::common::directions::is_archive;
use crate::common::failure::{EXIT_INTERRUPTED, Failure};
use crate::common::part_file::PartFile;
use crate::common::shards::PartDirectory;
use crate::common::signals::StopSignals;
use crate::ctl::connection::{shards_of, with_shard};
use crate::ctl::invocation::Invocation;
use crate::ctl::local::Replaced;
use crate::ctl::options::CtlOptions;
use crate::ctl::output::LINE;

#[derive(Clone, Debug, Subcommand)]
pub(in crate::ctl) enum SnapshotCommand {
    /// Download a backup from one member, verify its checksum, and write it to a file
    ///
    /// The backup holds one keyspace: the default one, or that of --keyspace. The download has no
    /// time limit unless --command-timeout is given. To examine or restore a backup, use `corestone
    /// snapshot` or `corestone ctl keyspace restore`.
    Save {
        /// The file to write; an existing file is replaced once the backup is complete. For a
        /// sharded keyspace, the directory to create
        #[arg(value_name = "FILE")]
        words: Vec<PathBuf>,
    },
    #[command(hide = true)]
    Status(Replaced),
    #[command(hide = true)]
    Restore(Replaced),
}

pub(super) async fn run(command: SnapshotCommand, ctl: &Invocation) -> Result<(), Failure> {
    let (options, printer) = &ctl.start(LINE).await?;
    let time_limit = ctl.arguments.command_timeout;
    let SnapshotCommand::Save { words } = command else { unreachable!("the others are local") };
    let [path] = exactly(words, "snapshot save expects one argument <filename>")?;
    if options.endpoints.len() != 1 {
        return Err(failure(format!(
            "snapshot must be requested to one selected node, not multiple [{}]",
            options.endpoints.join(" ")
        )));
    }
    let mut signals = StopSignals::catch()?;
    let version = tokio::select! {
        saved = within(time_limit.unwrap_or(Duration::MAX), save_keyspace(&path, options)) => {
            saved.map_err(|failure| failure.with_code(EXIT_INTERRUPTED))?
        }
        _ = signals.next() => return Err(failure("interrupted by a signal; no backup was saved")),
    };
    printer.show(&format!("Snapshot saved at {}", path.display()))?;
    if !version.is_empty() {
        printer.show(&format!("Server version {version}"))?;
    }
    if let Some(others) = others::names(options).await {
        note(&format!("the backup holds one keyspace; {CHOOSE} to save {others}"));
    }
    Ok(())
}

/// Saves the selected keyspace, and returns the storage version that the member reported.
async fn save_keyspace(path: &Path, options: &CtlOptions) -> Result<String, Failure> {
    let operator = AdminClient::as_operator(options).await?;
    let shards = match &operator {
        Some((_, shards)) => *shards,
        None => shards_of(options).await?.len() as u16,
    };
    let Some(name) = options.keyspace.as_ref().filter(|_| 1 < shards) else {
        return save(path, options, operator.map(|it| it.0)).await;
    };
    let unwritable = |error| unwritable(path, &error);
    let directory = PartDirectory::create(path).map_err(unwritable)?;
    let mut version = String::new();
    for shard in 0..shards {
        let options = &with_shard(options, Some(shard));
        let client =
            if operator.is_some() { AdminClient::as_operator(options).await? } else { None };
        version = save(&directory.file_of(shard), options, client.map(|it| it.0)).await?;
    }
    directory.commit(name, shards).map_err(unwritable)?;
    note(&format!(
        "the {shards} shards were saved one after another, so the backup is not of one instant \
         unless writes were stopped"
    ));
    Ok(version)
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    let advice = match is_archive(path) {
        true => {
            "; name a local file, or fill an archive with `corestone backup run` (see docs/backup.md)"
        }
        false => "",
    };
    failure(format!("cannot write {}: {error}{advice}", path.display()))
}

/// Saves one Raft group's backup, and returns the storage version that the member reported.
async fn save(
    path: &Path,
    options: &CtlOptions,
    operator: Option<AdminClient>,
) -> Result<String, Failure> {
    let unwritable = |error| unwritable(path, &error);
    let mut file = PartFile::create(path).map_err(unwritable)?;
    let client = match operator {
        Some(client) => client,
        None => AdminClient::connect(options).await?,
    };
    let waiting = progress::spinner("Waiting for the backup");
    let mut pieces =
        client.stream::<SnapshotResponse>(Method::Snapshot, SnapshotRequest {}).await?;
    let first = pieces.message().await?.unwrap_or_default();
    drop(waiting);
    if first.may_be_behind {
        note(
            "the member has no quorum, so the backup may be behind and lack acknowledged writes; if \
             other members survive, save one from each and keep the highest revision",
        );
    }

    let rest_bytes = first.remaining_bytes.saturating_add(CHECKSUM_SIZE_BYTES as u64);
    let bar = progress::bytes("Saving", rest_bytes.saturating_add(first.blob.len() as u64));
    let mut verifier = Verifier::default();
    let mut next = Some(first.blob);
    while let Some(blob) = next {
        file.write_all(&blob).map_err(unwritable)?;
        verifier.update(&blob);
        bar.inc(blob.len() as u64);
        next = pieces.message().await?.map(|piece| piece.blob);
    }
    if !verifier.is_intact() {
        return Err(failure("the backup that the member sent fails its checksum; save it again"));
    }
    file.commit().map_err(unwritable)?;
    Ok(first.version)
}

/// Checks that a stream of bytes ends with the checksum of all the bytes before it.
#[derive(Default)]
struct Verifier {
    checksum: Checksum,
    /// The last bytes, which may be the checksum and are therefore not in `checksum` yet.
    tail: Vec<u8>,
}

impl Verifier {
    fn update(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
        let covered = self.tail.len().saturating_sub(CHECKSUM_SIZE_BYTES);
        self.checksum.update(&self.tail[..covered]);
        self.tail.drain(..covered);
    }

    fn is_intact(&self) -> bool {
        self.tail == self.checksum.clone().finish()
    }
}

/// etcdctl has one exit code for everything that goes wrong with a backup.
fn failure(message: impl Into<String>) -> Failure {
    Failure::new(EXIT_INTERRUPTED, message)
}
