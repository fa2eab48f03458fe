//! Decides when a group needs a new base, and saves it while the group's revisions keep flowing.
//!
//! Invariants:
//! - A base is verified before it is uploaded, and uploaded before a segment refers to it.
//! - The segments from a base's `replay_from` on have every revision after the base's.

use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::command::standby::AuthVersion;
use tokio::task::{JoinSet, spawn_blocking};

use super::appender::Appender;
use super::cluster::Route;
use super::context::Context;
use crate::archive::error::{ArchiveError, failed};
use crate::archive::segment::Base;
use crate::archive::series::{open_backup, stated_checksum};
use crate::archive::store::Scratch;
use crate::archive::time::{microseconds, now_us};
use crate::data_directory::random_u64;

/// A base is due early once the changes since the last are this large, and four times its size. That
/// bounds the work of a restore.
const CHANGES_SIZE_BYTES_MIN: u64 = 1 << 30;
/// After a base, the next waits this many times as long as it took, so that a stream of changes to
/// users does not keep a member busy with backups.
const PAUSE_FACTOR: u32 = 10;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// The bases of one group. A base in progress outlasts a lost connection.
#[derive(Debug)]
pub(super) struct Bases {
    /// The result has the time that the work took.
    saving: JoinSet<Result<(Base, Duration), ArchiveError>>,
    /// A base that waits for the series to reach its revision.
    uploaded: Option<Base>,
    has_newer_users: bool,
    not_before: Instant,
    retry_delay: Duration,
}

impl Bases {
    pub(super) fn new() -> Bases {
        Bases {
            saving: JoinSet::new(),
            uploaded: None,
            has_newer_users: false,
            not_before: Instant::now(),
            retry_delay: RETRY_DELAY_MIN,
        }
    }

    /// Compares the users' version, which was requested after `time_us`, with the newest base's.
    /// Returns true when it first differs.
    pub(super) fn note_users(&mut self, base: &Base, auth: AuthVersion, time_us: i64) -> bool {
        let is_same =
            (base.auth_revision, base.is_auth_enabled) == (Some(auth.revision), auth.is_enabled);
        let is_first = !is_same && base.time_us < time_us && !self.has_newer_users;
        self.has_newer_users |= is_first;
        is_first
    }

    pub(super) fn start_if_due(
        &mut self,
        context: &Arc<Context>,
        route: &Route,
        series: &Appender,
    ) {
        let header = series.header();
        let is_due = header.base.as_ref().is_none_or(|base| {
            let age_us = now_us().saturating_sub(base.time_us);
            // A series without changes still needs a base now and then, or nothing would expire.
            let has_changed = base.revision < header.last_revision || base.auth_revision.is_none();
            let interval = match has_changed {
                true => context.base_interval,
                false => context.base_interval.max(context.retention),
            };
            self.has_newer_users
                || series.needs_base()
                || microseconds(interval) <= age_us
                || CHANGES_SIZE_BYTES_MIN.max(base.size_bytes.saturating_mul(4))
                    < series.bytes_since_base()
        });
        let is_busy = !self.saving.is_empty() || self.uploaded.is_some();
        if is_due && !is_busy && self.not_before <= Instant::now() {
            let (context, route) = (Arc::clone(context), route.clone());
            self.saving.spawn(save(context, route, header.sequence, header.after_revision));
        }
    }

    /// Waits until a base has been uploaded, or has failed. It is safe to cancel.
    pub(super) async fn progress(&mut self) -> Result<(), ArchiveError> {
        let Some(ended) = self.saving.join_next().await else {
            return std::future::pending().await;
        };
        match ended.unwrap_or_else(|error| Err(failed("the task has ended", error))) {
            Ok((base, took)) => {
                (self.uploaded, self.retry_delay) = (Some(base), RETRY_DELAY_MIN);
                self.not_before = Instant::now() + took * PAUSE_FACTOR;
                Ok(())
            }
            Err(error) => {
                self.not_before = Instant::now() + self.retry_delay;
                self.retry_delay = RETRY_DELAY_MAX.min(self.retry_delay * 2);
                Err(error)
            }
        }
    }

    /// Returns the uploaded base, if a series at `revision` can add it.
    pub(super) fn take_ready(&mut self, revision: i64) -> Option<Base> {
        let base = self.uploaded.take_if(|base| base.revision <= revision)?;
        self.has_newer_users = false;
        Some(base)
    }
}

/// Saves a base over a connection of its own. Segment `replay_from` begins after `after_revision`.
async fn save(
    context: Arc<Context>,
    route: Route,
    replay_from: u64,
    after_revision: i64,
) -> Result<(Base, Duration), ArchiveError> {
    let _slot = context.base_slots.acquire().await;
    let started_at = Instant::now();
    let mut file = context.scratch.file()?;
    let (source, _) = context.cluster.connect(&route).await?;
    // If it is unknown, the next observation that knows it asks for another base.
    let auth = source.auth_version().await.ok().flatten();
    source.download(&mut file).await?;
    drop(source);
    context.cluster.confirm(&route).await?;
    let copy = file.try_clone().map_err(Scratch::failed)?;
    let verify = || open_backup(copy, "the member's backup").map(|(_, contents)| contents.revision);
    let revision = spawn_blocking(verify).await.map_err(|it| failed("cannot verify it", it))??;
    if revision < after_revision {
        let reason = format!("it has revision {revision}, and the archive has {after_revision}");
        return Err(failed("the member's backup is stale", reason));
    }
    let size_bytes = file.metadata().map_err(Scratch::failed)?.len();
    let base = Base {
        replay_from,
        nonce: random_u64().map_err(|error| failed("cannot read /dev/urandom", error))?,
        revision,
        size_bytes,
        sha256: stated_checksum(&file, size_bytes).map_err(Scratch::failed)?,
        auth_revision: auth.map(|auth| auth.revision),
        is_auth_enabled: auth.is_some_and(|auth| auth.is_enabled),
        ..Base::default()
    };
    context
        .store
        .upload(&route.group.base_path(replay_from, base.nonce), &file, size_bytes)
        .await?;
    Ok((base, started_at.elapsed()))
}
