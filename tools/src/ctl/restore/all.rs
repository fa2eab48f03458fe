//! `corestone ctl keyspace restore --all`, which restores a backup of every keyspace into a cluster that was restored
//! from the same backup.
//!
//! Invariants:
//! - A keyspace that exists is left as it is.
//! - A keyspace that is not restored keeps no other from it, and fails the command.

use std::path::Path;

use api::keyspace::DEFAULT_NAME;
use corestone_client::ResponseHeader;
use member::restore::contents::Contents;
use member::restore::file::BackupFile;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{HistoryRequest, HistoryResponse};

use super::{Restore, configure, failure};
use crate::common::directions::{Kind, misplaced};
use crate::common::failure::Failure;
use crate::common::signals::StopSignals;
use crate::common::terminal::{note, say, warn};
use crate::common::{shards, whole_backup};
use crate::ctl::admin::client::AdminClient;
use crate::ctl::admin::others::listed;
use crate::ctl::connection::connect;
use crate::ctl::keyspace_status;

const MISSING: &str = "the backup lacks it, although the cluster had it";

/// Calls `show` with each keyspace that it has restored.
pub(in crate::ctl) async fn run(
    source: &Path,
    restore: Restore<'_>,
    show: impl Fn(ResponseHeader, &str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let names = whole_backup::names(source).map_err(|error| {
        failure(misplaced(source, &[Kind::File, Kind::Shards]).unwrap_or(error.with_remedy()))
    })?;
    let existing = connect(restore.options.clone())?.keyspace_list().await?;
    let mut client = AdminClient::connect(restore.options).await?;
    let default: HistoryResponse = client.call(Method::StandbyHistory, HistoryRequest {}).await?;
    check_default(source, default.revision)?;
    let keeps_root = keyspace_status::fetch(&mut client, DEFAULT_NAME).await?[0].is_auth_enabled;
    let (restore, mut signals) = (Restore { keeps_root, ..restore }, StopSignals::catch()?);
    let mut failed = Vec::new();
    // The default keyspace's limits must not slow the others.
    let (default, others): (Vec<_>, _) = names.iter().partition(|name| *name == DEFAULT_NAME);
    for name in others.into_iter().chain(default) {
        let (directory, exists) = (source.join(name), existing.iter().any(|it| it.name == *name));
        let one = async {
            if !directory.exists() {
                Err(failure(MISSING))
            } else if name == DEFAULT_NAME {
                restore_default_settings(&directory, restore).await
            } else if exists && !restore.checks.check_only {
                Err(failure(format!(
                    "it exists, and was left as it is; to replace it, run `corestone ctl keyspace drop {name}` \
                     and restore again"
                )))
            } else {
                if shards::manifest(&directory).is_ok_and(|it| it.settings.is_none()) {
                    warn(&format!(
                        "the backup lacks the settings of {name}, so it gets the defaults"
                    ));
                }
                show(restore.run(name, &directory).await?, name)
            }
        };
        let restored = tokio::select! {
            biased;
            _ = signals.next() => return Err(failure(format!(
                "interrupted by a signal at the keyspace {name}; drop that if this command has created it, and \
                 restore again"
            ))),
            restored = Box::pin(one) => restored,
        };
        if let Err(Failure { message, .. }) = restored {
            say(format!("Error: keyspace {name}: {message}"));
            failed.push(name.clone());
        }
    }
    note("the keys and users of the default keyspace come only from `corestone snapshot restore`");
    let outcome =
        if restore.checks.check_only { "cannot be restored" } else { "were not restored" };
    match listed(failed.into_iter()) {
        None => Ok(()),
        Some(names) => Err(failure(format!("these keyspaces {outcome}: {names}; see above"))),
    }
}

/// Refuses a cluster whose default keyspace, at `revision`, cannot have the backup's keys.
fn check_default(source: &Path, revision: i64) -> Result<(), Failure> {
    let path = whole_backup::default_file(source);
    if !path.exists() {
        return Ok(());
    }
    let contents = BackupFile::open(&path, true).and_then(|file| Contents::read(&file));
    let saved = contents.map_err(|error| failure(error.with_remedy()))?.revision;
    if saved <= revision {
        return Ok(());
    }
    let source = source.display();
    Err(failure(format!(
        "this cluster's default keyspace is at revision {revision}, so it lacks that of the backup, which is at \
         {saved}. Nothing was restored. Start the members from `corestone snapshot restore {source}` first, or \
         restore single keyspaces with `corestone ctl keyspace restore NAME {source}/NAME`"
    )))
}

async fn restore_default_settings(directory: &Path, restore: Restore<'_>) -> Result<(), Failure> {
    let manifest = shards::manifest(directory).map_err(|error| failure(error.with_remedy()))?;
    match manifest.settings {
        None => warn("the backup lacks the limits of the default keyspace"),
        Some(_) if restore.checks.check_only => {}
        Some(settings) => configure(settings.requests(DEFAULT_NAME), restore.options).await?,
    }
    Ok(())
}
