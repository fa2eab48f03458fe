//! `corestone ctl keyspace restore`, which creates a keyspace in a running cluster and sends it a
//! backup.
//!
//! Invariants:
//! - The keyspace is created only after the whole backup has passed its checks, and the members have space for it.
//! - A shard's batches are sent one at a time. The cluster ignores a batch that it has applied
//!   before, so one whose outcome is unknown is sent again.
//! - The command never drops a keyspace. After a failure, it says how to.

pub(super) mod all;
mod fit;
mod free_space;

use std::path::Path;
use std::time::Duration;

use api::keyspace::DEFAULT_NAME;
use api::revision::Raise;
use api::status::{
    AUTH_OLD_REVISION, Code, KEYSPACE_EXISTS, NO_SPACE, PERMISSION_DENIED, REQUEST_TOO_LARGE,
    TOO_MANY_REQUESTS, USER_EMPTY,
};
use clap::Args;
use corestone_client::{Client, Error, ResponseHeader};
pub(super) use fit::check_new_quota;
use free_space::FreeSpace;
use member::base::safe_text::Quoted;
use member::driver::clock::unix_us;
use member::files::data_directory::random_u64;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::ConfigureRequest;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::admin::client::AdminClient;
use super::admin::others::listed;
use super::connection::{connect, with_keyspace};
use super::keyspace::Settings;
use super::keyspace_status;
use super::options::CtlOptions;
use crate::common::batches::{KeyspaceBackup, ShardBatch};
use crate::common::failure::{EXIT_ERROR, Failure};
use crate::common::root_password::INHERITED;
use crate::common::signals::StopSignals;
use crate::common::terminal::{note, warn};

/// A batch is repeated for this many command timeouts, which outlasts the restart of a member.
const TIMEOUTS_PER_BATCH: u32 = 6;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The batches that are read ahead of the one in flight.
const QUEUED_BATCHES_MAX: usize = 2;

// What the command checks before it begins.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Checks {
    /// Only check that the restore would be accepted; if the keyspace exists, its space counts as free
    #[arg(long)]
    pub check_only: bool,
    /// Begin although a disk, a quota or the memory for leases seems too small
    #[arg(long)]
    skip_space_check: bool,
    /// Change the number of shards although clients may then miss the keys of a queue or a semaphore
    #[arg(long)]
    skip_queue_check: bool,
    /// The number of shards that the keyspace had, for a directory that has no manifest and only files of
    /// release 0.2.4 or older; too low a number loses keys
    #[arg(long, value_name = "N", conflicts_with = "all")]
    saved_shards: Option<u16>,
}

/// How the command restores a keyspace.
#[derive(Clone, Copy)]
pub(super) struct Restore<'a> {
    pub raise: Option<Raise>,
    pub checks: Checks,
    pub settings: &'a Settings,
    pub options: &'a CtlOptions,
    /// The cluster has authentication on, and comes from the same backup. A keyspace that had inherited its root's
    /// password does so again.
    pub keeps_root: bool,
}

impl Restore<'_> {
    /// Restores `source` as the keyspace `name`. Returns the header of the response to its creation.
    pub(super) async fn run(self, name: &str, source: &Path) -> Result<ResponseHeader, Failure> {
        let Restore { raise, checks, settings, options, keeps_root } = self;
        // A wrong flag is reported before the backup is read.
        settings.options(None)?;
        let shards = (checks.saved_shards, settings.shards);
        let mut backup = KeyspaceBackup::open(source, shards, raise).map_err(failure)?;
        backup.warnings().iter().for_each(|text| warn(text));
        if !checks.skip_queue_check {
            check_queues(&backup)?;
        }
        let mut shape = settings.options(backup.settings())?;
        (shape.shards, shape.is_restored) = (backup.shards(), true);
        let mut space =
            fit::check(name, backup.needs(), shape.quota_bytes, checks, options).await?;
        if checks.check_only {
            return Ok(connect(options.clone())?.keyspace_list().await?.header);
        }
        let lacks_root = backup.inherits_root() && !keeps_root;
        let root =
            settings.root.read_or_ask(lacks_root.then_some(INHERITED), None).map_err(failure)?;
        if let Some(root) = &root {
            backup.set_root(root);
        } else if lacks_root {
            warn(&format!(
                "{INHERITED}. Root inherits this cluster's password, or has none if authentication is off \
             here; give it one with `corestone ctl keyspace reset-root {name}`"
            ));
        }
        let has_authentication = backup.has_authentication();
        let remedy = format!("run `corestone ctl keyspace drop {name}` and restore it again");
        let is_open = match settings.policy.open {
            Some(given) => given,
            None => {
                backup.settings().is_some_and(|it| it.is_open) && may_mark(name, options).await?
            }
        };
        let header = settings.create(name, shape, (None, is_open), options).await;
        let header = header.map_err(|(failure, may_exist)| {
            let advice = match may_exist {
                _ if failure.is(&KEYSPACE_EXISTS) => format!(
                    "; choose another name or, if it is left from an interrupted restore, {remedy}"
                ),
                _ if failure.is(&USER_EMPTY) || failure.is(&PERMISSION_DENIED) => {
                    "; restore as the cluster's root, with --user".to_owned()
                }
                true => format!("; if the keyspace was created, {remedy}"),
                false => String::new(),
            };
            failure.with_code(EXIT_ERROR).reworded(|why| format!("{why}{advice}"))
        })?;
        // The time is read now that the name is taken, so an earlier keyspace of that name has made its last revision.
        if raise.is_some_and(|raise| backup.raise(raise, unix_us())) {
            warn(Raise::CLOCK_WARNING);
        }
        let mut signals = StopSignals::catch()?;
        let fill = async {
            // The keyspace serves no client before it has its limits.
            if let Some(saved) = backup.settings() {
                configure(settings.requests_over(saved, name), options).await?;
            }
            send_all(name, backup, &mut space, options).await
        };
        let sent = tokio::select! {
            sent = fill => sent,
            _ = signals.next() => Err(failure("interrupted by a signal")),
        };
        sent.map_err(|failure| {
            failure
                .with_code(EXIT_ERROR)
                .reworded(|why| format!("{why}\nThe restore of {name} is incomplete: {remedy}."))
        })?;
        match (has_authentication, keeps_root) {
            (true, false) if root.is_none() => {
                note("authentication is on in it, with the users and passwords of the backup");
            }
            (false, true) if !is_open => warn(&format!(
                "authentication was off in {name} and is now on, with the password of the cluster's root"
            )),
            _ => {}
        }
        Ok(header)
    }
}

/// Whether a keyspace that its backup marks as open gets that mark, which only the cluster's root can set.
async fn may_mark(name: &str, options: &CtlOptions) -> Result<bool, Failure> {
    let mut client = AdminClient::connect(options).await?;
    let is_protected = keyspace_status::fetch(&mut client, DEFAULT_NAME).await?[0].is_auth_enabled;
    match is_protected {
        true => note(&format!("{name} is marked open, as it was when it was saved")),
        false => warn(&format!(
            "{name} was marked open, which needs authentication in this cluster; after `auth enable`, run \
             `corestone ctl keyspace update {name} --open`"
        )),
    }
    Ok(is_protected)
}

async fn configure(requests: Vec<ConfigureRequest>, options: &CtlOptions) -> Result<(), Failure> {
    if !requests.is_empty() {
        let mut client = AdminClient::connect(options).await?;
        for request in requests {
            client.call::<()>(Method::KeyspacesConfigure, request).await?;
        }
    }
    Ok(())
}

fn check_queues(backup: &KeyspaceBackup) -> Result<(), Failure> {
    let Some(prefixes) = listed(backup.hidden_queues().map(|it| Quoted(it).to_string())) else {
        return Ok(());
    };
    let (saved, change) = match backup.saved_shards() {
        1 => (1, "with several shards, clients look for NAME under {NAME}/ instead of NAME/"),
        saved => {
            (saved, "with one shard, clients that name one without its braces look under NAME/")
        }
    };
    Err(failure(format!(
        "the backup has the jobs or permits of queues or semaphores under {prefixes}, which clients would \
         miss: {change}. Nothing was restored. Let the consumers empty those queues, delete the \
         permits, and save the keyspace again. If it was dropped, first restore this backup as it was, \
         with --shards {saved}. If the keys are no queue's, or all clients have the braces in its name, \
         add --skip-queue-check"
    )))
}

async fn send_all(
    name: &str,
    backup: KeyspaceBackup,
    space: &mut FreeSpace,
    options: &CtlOptions,
) -> Result<(), Failure> {
    let options_of = |shard| with_keyspace(options, Some(format!("{name}/{shard}")));
    let clients = (0..backup.shards()).map(|shard| connect(options_of(shard)));
    let clients: Vec<Client> = clients.collect::<Result<_, _>>()?;
    let import_id = random_u64()?;
    let (queue, mut batches) = mpsc::channel(QUEUED_BATCHES_MAX);
    let reader = tokio::task::spawn_blocking(move || {
        backup.for_each_batch(import_id, &mut |batch| queue.blocking_send(batch).is_ok())
    });
    let patience = options.request_timeout.saturating_mul(TIMEOUTS_PER_BATCH);
    while let Some(batch) = batches.recv().await {
        space.before_sending(batch.bytes.len() as u64, options).await?;
        match send(&clients[usize::from(batch.shard)], &batch, patience).await {
            // The last batch may change root's password, so that its repetition is refused.
            Err(error)
                if batch.is_last
                    && is_login_outdated(&error)
                    && has_finished(options_of(batch.shard)).await? => {}
            sent => sent.map_err(explain)?,
        }
    }
    reader.await.map_err(|error| failure(error.to_string()))?.map_err(failure)
}

async fn send(client: &Client, batch: &ShardBatch, patience: Duration) -> Result<(), Error> {
    let started_at = Instant::now();
    loop {
        let Err(error) = client.keyspace_import(&batch.bytes).await else { return Ok(()) };
        if !is_passing(&error) || patience <= started_at.elapsed() {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Whether a shard has its last batch. Until then, it refuses a read before it checks the caller.
async fn has_finished(mut options: CtlOptions) -> Result<bool, Failure> {
    options.credentials = None;
    let read = connect(options)?.lease_time_to_live(0).await.map_err(Failure::from);
    Ok(read.err().is_none_or(|it| it.is(&USER_EMPTY) || it.is(&PERMISSION_DENIED)))
}

fn is_login_outdated(error: &Error) -> bool {
    matches!(error, Error::LoginRefused { .. })
        || [USER_EMPTY, AUTH_OLD_REVISION].iter().any(|it| it.message == error.to_string())
}

/// Whether a later attempt may succeed. A member may not know the new keyspace yet.
fn is_passing(error: &Error) -> bool {
    match error {
        Error::Unreachable { .. } => true,
        Error::Status { code, .. } if *code == Code::NotFound as u32 => true,
        _ => error.is_outcome_unknown() || error.to_string() == TOO_MANY_REQUESTS.message,
    }
}

fn explain(error: Error) -> Failure {
    let failure = Failure::from(error.clone());
    let advice = match error {
        Error::LoginRefused { .. } => "; a new keyspace knows only the user root",
        _ if failure.is(&NO_SPACE) => {
            "; the keyspace needs a larger quota, unless a member's disk is full, which its log would say"
        }
        _ if failure.is(&REQUEST_TOO_LARGE) => {
            "; a key and value of the backup need a larger --max-request-bytes on the members"
        }
        _ => "",
    };
    failure.reworded(|why| format!("{why}{advice}"))
}

fn failure(message: impl Into<String>) -> Failure {
    Failure::new(EXIT_ERROR, message)
}
