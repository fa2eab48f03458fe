//! Keeps the leases of a promoted cluster alive while they are alive on its former source. A fenced etcd
//! still renews leases, so a client that has not moved yet still believes that it holds its locks.
//!
//! Every member does this, so it depends on no leader. One task asks the source, and another renews, so
//! that a silent source delays no renewal.
//!
//! Invariants:
//! - A lease is renewed only if the source has shown it alive, or is responding about more urgent ones.
//!   That ends [`SILENCE_MAX`] after a check has failed.
//! - A lease that has run out on either side is not looked at again by this process.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::status::CORRUPT_CLUSTER;
use engine::engine::Standby;
use futures_util::{StreamExt, stream};
use shard::call::{Call, Outcome};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use super::{Context, is};
use crate::remote::source::{Kind, Verdict};

const TICK: Duration = Duration::from_millis(100);
/// How long a lease is still renewed while the source does not respond, as during its election.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// A lease has run out if it shows no second left for this long. corestone shows no negative TTL.
const ZERO_TIME_MAX: Duration = Duration::from_secs(2);
/// The leases that are checked or renewed before the more urgent ones get another turn.
const BATCH_MAX: usize = 1_024;

/// A lease that may be alive on the source.
struct Lease {
    ttl_s: i64,
    check_at: Instant,
    renew_at: Instant,
    /// `None` until the source has responded.
    held_until: Option<Instant>,
    zero_since: Option<Instant>,
}

impl Lease {
    fn new(ttl_s: i64, now: Instant) -> Lease {
        Lease { ttl_s, check_at: now, renew_at: now, held_until: None, zero_since: None }
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(self.ttl_s.unsigned_abs()) / 4
    }

    /// Takes the whole seconds that the source shows. Returns whether the lease is alive there.
    fn on_checked(&mut self, remaining_s: i64, is_etcd: bool, now: Instant) -> bool {
        // A lease of one second shows 0 all its life.
        let may_be_over = remaining_s == 0 && !(is_etcd && self.ttl_s == 1);
        self.zero_since = may_be_over.then(|| self.zero_since.unwrap_or(now));
        let left = Duration::from_secs(remaining_s.unsigned_abs() + 1);
        (self.check_at, self.renew_at) = (now + self.interval().min(left), now);
        self.held_until = Some(self.check_at + SILENCE_MAX);
        0 <= remaining_s && self.zero_since.is_none_or(|since| now < since + ZERO_TIME_MAX)
    }

    /// The source has responded about other leases. If that has kept this one waiting, it counts as alive.
    fn on_passed_over(&mut self, now: Instant) {
        if self.check_at + self.interval() <= now {
            self.held_until = Some(now + SILENCE_MAX);
        }
    }

    fn is_renewal_due(&self, now: Instant) -> bool {
        self.renew_at <= now && Some(self.renew_at) <= self.held_until
    }

    /// The source may renew the lease until the next check, so a renewal follows if that check fails.
    fn on_renewed(&mut self, now: Instant) {
        self.renew_at =
            if now < self.check_at { self.check_at + TICK } else { now + self.interval() };
    }
}

struct Inherited<'a> {
    cx: &'a Context,
    standby: Standby,
    leases: Mutex<BTreeMap<i64, Lease>>,
}

/// Waits for the promotion, and runs until none of the leases is alive on the source.
pub(super) async fn run(cx: Arc<Context>) {
    let (standby, ttls) = loop {
        match cx.local.state().await.map(|state| state.standby) {
            Ok(None) => return,
            Ok(Some(standby)) if standby.mismatch.is_some() => return,
            Ok(Some(standby)) if standby.is_promoted => {
                if let Ok(ttls) = cx.local.leases().await {
                    break (standby, ttls);
                }
            }
            _ => {}
        }
        sleep(TICK).await;
    };
    let leases = ttls.into_iter().map(|(id, ttl_s)| (id, Lease::new(ttl_s, Instant::now())));
    let inherited = Inherited { cx: &cx, standby, leases: Mutex::new(leases.collect()) };
    tokio::select! {
        () = inherited.check_all() => {}
        () = inherited.renew_all() => {}
    }
    cx.logger.info("the former source keeps no lease alive; --follow may be removed", &[]);
}

impl Inherited<'_> {
    fn leases(&self) -> MutexGuard<'_, BTreeMap<i64, Lease>> {
        self.leases.lock().expect("a panic ends the process")
    }

    /// The leases that are due, given since when, with the most urgent first.
    fn due(&self, due_since: impl Fn(&Lease) -> Option<Instant>) -> Vec<i64> {
        let urgency = |(id, it): (&i64, &Lease)| Some((due_since(it)? + it.interval(), *id));
        let mut due: Vec<_> = self.leases().iter().filter_map(urgency).collect();
        due.sort_unstable();
        due.into_iter().take(BATCH_MAX).map(|(_, id)| id).collect()
    }

    async fn check_all(&self) {
        let mut seen_at = Instant::now();
        while !self.leases().is_empty() && self.check_on_one_member(&mut seen_at).await.is_err() {
            sleep((seen_at.elapsed() / 8).clamp(TICK, SILENCE_MAX)).await;
            if let Ok(own) = self.cx.local.leases().await {
                self.leases().retain(|id, _| own.contains_key(id));
            }
        }
    }

    /// Succeeds when nothing is left to check.
    async fn check_on_one_member(&self, seen_at: &mut Instant) -> Result<(), Status> {
        let (source, head) = self.cx.link.dial().await?;
        let (mark, kind) = (self.standby.mark, source.kind().await?);
        let verdict = source.history().await?.judge(mark.id, mark.revision);
        // The old cluster may have become a standby of this one, which shows every lease alive.
        if head.cluster_id != self.standby.source_id
            || kind == Kind::Standby
            || matches!(verdict, Verdict::Diverged | Verdict::Replaced)
        {
            return Ok(());
        }
        while !self.leases().is_empty() {
            let now = Instant::now();
            let due = self.due(|lease| Some(lease.check_at).filter(|at| *at <= now));
            for shown in source.lease_times(&due).await? {
                let (leases, is_etcd) = (&mut *self.leases(), kind == Kind::Etcd);
                *seen_at = Instant::now();
                let lease = leases.get_mut(&shown.id);
                if !lease.is_some_and(|lease| lease.on_checked(shown.ttl, is_etcd, *seen_at)) {
                    leases.remove(&shown.id);
                }
            }
            if due.len() < BATCH_MAX {
                sleep(TICK).await;
            } else {
                self.leases().values_mut().for_each(|lease| lease.on_passed_over(*seen_at));
            }
        }
        Ok(())
    }

    async fn renew_all(&self) {
        loop {
            let now = Instant::now();
            let due = self.due(|lease| lease.is_renewal_due(now).then_some(lease.renew_at));
            stream::iter(due).for_each_concurrent(None, |id| self.renew(id, now)).await;
            sleep_until(now + TICK).await;
        }
    }

    /// A renewal that fails stays due.
    async fn renew(&self, id: i64, now: Instant) {
        match self.cx.local.call(Call::LeaseKeepAlive { id }).await {
            Ok(Outcome::LeaseKeepAlive { ttl_s: 0, .. }) => drop(self.leases().remove(&id)),
            Ok(_) => drop(self.leases().entry(id).and_modify(|lease| lease.on_renewed(now))),
            // This cluster is fenced in its turn.
            Err(error) if is(&error, &CORRUPT_CLUSTER) => drop(self.leases().remove(&id)),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When a lease is last renewed, if the source shows `shown(seconds)`, or is silent at `None`.
    fn last_renewal_s(ttl_s: i64, shown: impl Fn(i64) -> Option<i64>) -> Option<u64> {
        let start = Instant::now();
        let (mut lease, mut last) = (Lease::new(ttl_s, start), None);
        for elapsed in (0..10_000).map(|ticks| ticks * TICK) {
            let now = start + elapsed;
            let shown = shown(elapsed.as_secs() as i64).filter(|_| lease.check_at <= now);
            if shown.is_some_and(|remaining_s| !lease.on_checked(remaining_s, false, now)) {
                break;
            }
            if lease.is_renewal_due(now) {
                lease.on_renewed(now);
                last = Some(elapsed.as_secs());
            }
        }
        last
    }

    #[test]
    fn a_lease_is_renewed_until_it_runs_out_on_the_source() {
        assert_eq!(last_renewal_s(60, |_| Some(50)), Some(990));
        assert_eq!(last_renewal_s(60, |s| Some(50 - s)), Some(45));
        assert_eq!(last_renewal_s(60, |s| Some((50 - s).max(0))), Some(52));
        assert_eq!(last_renewal_s(60, |_| Some(-1)), None);
    }

    #[test]
    fn a_lease_that_waits_for_its_first_check_is_renewed_in_time() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut lease = Lease::new(8, start);
        for (now, is_due) in [(start + second, false), (start + 2 * second, true)] {
            lease.on_passed_over(now);
            assert_eq!(lease.is_renewal_due(now), is_due);
        }
    }

    #[test]
    fn a_lease_is_renewed_after_the_source_has_stopped_but_not_for_long() {
        assert_eq!(last_renewal_s(600, |s| (s < 160).then_some(599)), Some(300));
        assert_eq!(last_renewal_s(2, |s| (s < 160).then_some(1)), Some(164));
        assert_eq!(last_renewal_s(60, |_| None), None);
    }
}
