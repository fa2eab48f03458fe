//! Polls a group for what its watch does not report: that it has no newer revision, which leases
//! exist, and whether its users have changed.
//!
//! Invariant: the leases and users of an observation were read before its time, and its revision after.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engine::command::standby::AuthVersion;
use member::remote::source::Source;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tonic::Status;

use super::clock::uptime_us;

/// The observations that may wait for the reader.
const QUEUED_MAX: usize = 8;
/// The longest that leases and users delay an observation. It then goes without them.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(1);
/// The TTLs that are requested before those received are kept.
const TTLS_PER_STEP: usize = 512;
/// The known TTLs that each poll reads again. An ID can be revoked and granted between two polls.
const RECHECKS_PER_POLL: usize = 32;

/// The TTLs of leases, by their IDs.
pub(super) type LeaseTable = Arc<BTreeMap<i64, i64>>;

/// Its times are uptimes.
#[derive(Debug)]
pub(super) struct Observation {
    /// Every later revision was written after this time.
    pub asked_at_us: i64,
    /// This revision was written before this time.
    pub received_at_us: i64,
    pub revision: i64,
    /// With a time before they were requested.
    pub leases: Option<(LeaseTable, i64)>,
    /// With a time before it was requested.
    pub auth: Option<(AuthVersion, i64)>,
}

/// Polls until it is dropped, or until the member cannot report its revision.
#[derive(Debug)]
pub(super) struct Observer {
    queue: mpsc::Receiver<Result<Observation, Status>>,
    hurry: Arc<Notify>,
    _task: JoinSet<()>,
}

impl Observer {
    pub(super) fn start(source: Source, period: Duration) -> Observer {
        let ((sender, queue), hurry) = (mpsc::channel(QUEUED_MAX), Arc::new(Notify::new()));
        let (mut task, hurried) = (JoinSet::new(), Arc::clone(&hurry));
        task.spawn(async move {
            let (mut ticks, mut leases) = (interval(period), LeasePoll::default());
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                tokio::select! {
                    _ = ticks.tick() => {}
                    () = hurried.notified() => {}
                }
                if sender.send(observe(&source, &mut leases).await).await.is_err() {
                    return;
                }
            }
        });
        Observer { queue, hurry, _task: task }
    }

    /// Makes the next observation at once.
    pub(super) fn hurry(&self) {
        self.hurry.notify_one();
    }

    /// It is safe to cancel.
    pub(super) async fn next(&mut self) -> Result<Observation, Status> {
        self.queue.recv().await.unwrap_or_else(|| Err(Status::internal("the polling has ended")))
    }
}

async fn observe(source: &Source, leases: &mut LeasePoll) -> Result<Observation, Status> {
    let started_at_us = uptime_us();
    let (listed, auth) = tokio::join!(
        timeout(DETAILS_TIMEOUT, leases.update(source)),
        timeout(DETAILS_TIMEOUT, source.auth_version())
    );
    let asked_at_us = uptime_us();
    let revision = source.head().await?.revision;
    Ok(Observation {
        asked_at_us,
        received_at_us: uptime_us(),
        revision,
        leases: matches!(listed, Ok(Ok(()))).then(|| (Arc::clone(&leases.table), started_at_us)),
        auth: auth.ok().and_then(Result::ok).flatten().map(|auth| (auth, started_at_us)),
    })
}

#[derive(Debug, Default)]
struct LeasePoll {
    table: LeaseTable,
    count: usize,
    /// The last poll ran out of time or failed.
    is_unfinished: bool,
}

impl LeasePoll {
    /// Each page takes a round trip. If the time was too short for all, the next poll lists only the IDs.
    async fn update(&mut self, source: &Source) -> Result<(), Status> {
        // A poll that runs out of time counts too, so that the rechecks reach every lease in the end.
        self.count += 1;
        let is_slow = std::mem::replace(&mut self.is_unfinished, true);
        match if is_slow { None } else { source.all_lease_ttls().await? } {
            Some(all) if all.iter().map(|(id, ttl_s)| (id, ttl_s)).eq(&*self.table) => {}
            Some(all) => self.table = Arc::new(all.into_iter().collect()),
            None => update_from_ids(source, &mut self.table, self.count).await?,
        }
        self.is_unfinished = false;
        Ok(())
    }
}

/// If it is cancelled, the next call goes on where it stopped.
async fn update_from_ids(
    source: &Source,
    leases: &mut LeaseTable,
    poll: usize,
) -> Result<(), Status> {
    let mut ids = source.lease_ids().await?;
    let turn = poll % ids.len().div_ceil(RECHECKS_PER_POLL).max(1);
    let due = ids.chunks(RECHECKS_PER_POLL).nth(turn).unwrap_or_default();
    for (id, ttl_s) in source.lease_ttls(due).await? {
        if id != 0 && leases.get(&id) != Some(&ttl_s) {
            Arc::make_mut(leases).insert(id, ttl_s);
        }
    }
    if leases.keys().eq(&ids) {
        return Ok(());
    }
    let leases = Arc::make_mut(leases);
    leases.retain(|id, _| ids.binary_search(id).is_ok());
    ids.retain(|id| *id != 0 && !leases.contains_key(id));
    for ids in ids.chunks(TTLS_PER_STEP.max(source.ttls_per_call())) {
        leases.extend(source.lease_ttls(ids).await?);
        // etcd's leader may have lagged behind the member that listed them.
        let absent = Vec::from_iter(ids.iter().copied().filter(|id| !leases.contains_key(id)));
        leases.extend(source.lease_ttls(&absent).await?);
    }
    Ok(())
}
