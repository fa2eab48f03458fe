//! Decides when a group needs a new base, and saves it while the group's revisions keep flowing.
//!
//! Invariants:
//! - A base is verified before it is uploaded, and uploaded before a segment refers to it.
//! - The segments from a base's `replay_from` on have every revision after the base's.
//! - A base has the history of the connection from which the chain got the base's revision.

use std::time::{Duration, Instant};

use engine::command::standby::AuthVersion;
use member::files::data_directory::random_u64;
use member::remote::source::Source;
use tokio::task::JoinSet;

use super::appender::Appender;
use super::clock::uptime_us;
use super::context::Job;
use super::proof::is_same_history;
use crate::archive::error::{ArchiveError, failed, in_thread};
use crate::archive::segment::Base;
use crate::archive::series::{open_backup, stated_checksum};
use crate::archive::store::Scratch;
use crate::archive::time::microseconds;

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
    /// The series' revision when the connection was lost with which the base in progress began.
    proved_until: Option<i64>,
    /// The uptime at which this process last added a base.
    added_at_us: Option<i64>,
    has_newer_users: bool,
    /// Until then, only a base that a restore needs is begun.
    paused_until: Instant,
    not_before: Instant,
    retry_delay: Duration,
}

impl Bases {
    pub(super) fn new() -> Bases {
        Bases {
            saving: JoinSet::new(),
            uploaded: None,
            proved_until: None,
            added_at_us: None,
            has_newer_users: false,
            paused_until: Instant::now(),
            not_before: Instant::now(),
            retry_delay: RETRY_DELAY_MIN,
        }
    }

    /// Compares the users' version, which was requested after `time_us`, with the newest base's.
    /// Returns true when it first differs.
    pub(super) fn note_users(&mut self, base: &Base, auth: AuthVersion, time_us: i64) -> bool {
        let is_same =
            (base.auth_revision, base.is_auth_enabled) == (Some(auth.revision), auth.is_enabled);
        let is_first = !is_same && self.added_at_us < Some(time_us) && !self.has_newer_users;
        self.has_newer_users |= is_first;
        is_first
    }

    /// Notes that a session has ended at `revision`. The next one proves the history only up to there.
    pub(super) fn note_disconnection(&mut self, revision: i64) {
        self.proved_until.get_or_insert(revision);
    }

    /// Returns whether it has begun a base.
    pub(super) fn start_if_due(&mut self, job: &Job, source: &Source, series: &Appender) -> bool {
        let (context, header) = (&job.context, series.header());
        let is_due = header.base.as_ref().is_none_or(|base| {
            let age_us = series.time_since_us(base);
            // A series without changes still needs a base now and then, or nothing would expire.
            let has_changed = base.revision < header.last_revision || base.auth_revision.is_none();
            let interval = match has_changed {
                true => context.base_interval,
                false => context.base_interval.max(context.retention),
            };
            self.has_newer_users
                || microseconds(interval) <= age_us
                || CHANGES_SIZE_BYTES_MIN.max(base.size_bytes.saturating_mul(4))
                    < series.bytes_since_base()
        });
        let is_due = series.needs_base() || (is_due && self.paused_until <= Instant::now());
        let is_busy = !self.saving.is_empty() || self.uploaded.is_some();
        let starts = is_due && !is_busy && self.not_before <= Instant::now();
        if starts {
            self.proved_until = None;
            self.saving.spawn(save(
                job.clone(),
                source.clone(),
                header.sequence,
                series.begun_revision(),
            ));
        }
        starts
    }

    /// Waits until a base has been uploaded, or has failed. It is safe to cancel.
    pub(super) async fn progress(&mut self) -> Result<(), ArchiveError> {
        let Some(ended) = self.saving.join_next().await else {
            return std::future::pending().await;
        };
        match ended.unwrap_or_else(|error| Err(failed("the task has ended", error))) {
            Ok((base, took)) => {
                (self.uploaded, self.retry_delay) = (Some(base), RETRY_DELAY_MIN);
                self.paused_until = Instant::now() + took * PAUSE_FACTOR;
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
        self.uploaded.take_if(|base| self.proved_until.is_some_and(|last| last < base.revision));
        let base = self.uploaded.take_if(|base| base.revision <= revision)?;
        (self.has_newer_users, self.added_at_us) = (false, Some(uptime_us()));
        Some(base)
    }
}

/// Saves a base of the history that `followed` has. The segments from `replay_from` on have all
/// revisions after `after_revision`.
async fn save(
    Job { context, route, .. }: Job,
    followed: Source,
    replay_from: u64,
    after_revision: i64,
) -> Result<(Base, Duration), ArchiveError> {
    let _slot = context.base_slots.acquire().await;
    let started_at = Instant::now();
    let mut file = context.scratch.file()?;
    // Over a connection of its own, the download does not delay the revisions.
    let (own, _) = context.cluster.connect(&route).await?;
    let source = if is_same_history(&followed, &own).await? { own } else { followed };
    // If it is unknown, the next observation that knows it asks for another base.
    let auth = source.auth_version().await.ok().flatten();
    source.download(&mut file).await?;
    drop(source);
    context.cluster.confirm(&route).await?;
    let copy = file.try_clone().map_err(Scratch::failed)?;
    let verify = || open_backup(copy, "the member's backup").map(|(_, contents)| contents.revision);
    let revision = in_thread(verify).await?;
    if revision < after_revision {
        let reason = format!("it has revision {revision}, and the archive has {after_revision}");
        return Err(failed("the member's backup is stale", reason));
    }
    let size_bytes = file.metadata().map_err(Scratch::failed)?.len();
    let base = Base {
        replay_from,
        nonce: random_u64().map_err(|error| failed("cannot call getrandom", error))?,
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
