//! The background task that gives a client a connection whenever it has none, and a better one when its
//! member cannot serve it.
//!
//! Invariant: this task leaves a member only for one that serves it better. A member that is silent on
//! one connection but greets a new one is busy, and keeps its clients.
//!
//! Source: docs/format/wire.md.

use std::sync::Arc;

use tokio::time::{Instant, sleep, timeout};

use crate::backoff::Backoff;
use crate::destination::{Cluster, Destination, Purpose, Target};
use crate::dial::{DialError, Dialed, dial};
use crate::health::Trouble;
use crate::search::{search, search_at};
use crate::shared::{Need, Shared};
use crate::tasks::run_connection;

/// Runs until the client is closed.
pub(crate) async fn maintain_connection(shared: Arc<Shared>) {
    let options = &shared.options;
    let mut backoff = Backoff::new(options.backoff_min, options.backoff_max);
    let mut pauses = Backoff::new(options.tick() / 2, options.keep_alive_interval);
    let (mut installed_at, mut idle_since) = (None::<Instant>, Instant::now());
    while let Some(need) = shared.wait_for_need().await {
        if options.tick() < idle_since.elapsed() {
            pauses.reset();
        }
        match installed_at.take() {
            // Back off if the last connection was short-lived: a server may accept connections only to drop or
            // redirect them.
            Some(at) if at.elapsed() < options.backoff_max => sleep(backoff.next_delay()).await,
            Some(_) => backoff.reset(),
            None => {}
        }
        if connect(&shared, &need).await.is_some() {
            installed_at = Some(Instant::now());
        } else if let Need::BetterMember { .. } = need {
            let _ = timeout(pauses.next_delay(), shared.wait_until_disconnected()).await;
        } else {
            sleep(backoff.next_delay()).await;
        }
        idle_since = Instant::now();
    }
}

/// Makes one search, and installs its result if that meets the need.
async fn connect(shared: &Arc<Shared>, need: &Need) -> Option<()> {
    let (epoch, destination) = (shared.epoch(), shared.destination());
    let found = match need {
        Need::Redirect(endpoint) => search_at(endpoint.clone(), &destination).await,
        Need::BetterMember { target, member_id, is_silent: true }
            if examine(target, *member_id, &destination).await == Trouble::NONE =>
        {
            return None;
        }
        // The member may still lead, but out of this client's reach. Another one can forward the calls.
        Need::BetterMember { member_id, .. } if destination.is_for_one_core() => {
            let others = Destination { purpose: Purpose::AnyShard, ..destination };
            let found = search(&others).await.ok()?.greeting;
            if found.member_id != *member_id && found.trouble() == Trouble::NONE {
                shared.close_if_silent();
            }
            return None;
        }
        Need::BetterMember { .. } | Need::Connection => search(&destination).await,
    };
    let mut dialed = found.map_err(|failure| shared.on_dial_failed(failure, None, epoch)).ok()?;
    shared.accepts(need, &dialed.greeting).then_some(())?;
    if let Need::BetterMember { target, member_id, is_silent: false } = need
        && destination.cluster.is_some_and(|own| own.matches(Cluster::of(&dialed.greeting.session)))
    {
        // An election may have ended since the member's last report, and it may learn that a little later.
        sleep(shared.options.tick() / 4).await;
        if examine(target, *member_id, &destination).await <= dialed.greeting.trouble() {
            return None;
        }
    }
    let target = dialed.greeting.target.clone();
    let login = log_in(&mut dialed, &destination).await;
    login.map_err(|failure| shared.on_dial_failed(failure, Some(target), epoch)).ok()?;
    shared.refresh_watches().await;
    shared.accepts(need, &dialed.greeting).then(|| adopt(shared, dialed, epoch))?
}

/// Makes a connection the current one, unless the client was reconfigured since `epoch`.
pub(crate) fn adopt(
    shared: &Arc<Shared>,
    Dialed { stream, greeting }: Dialed,
    epoch: u64,
) -> Option<()> {
    let (generation, outgoing) = shared.install(greeting, epoch)?;
    tokio::spawn(run_connection(Arc::clone(shared), generation, stream, outgoing));
    Some(())
}

/// A login may wait behind many others, so it is given up early only if its member fails meanwhile.
async fn log_in(dialed: &mut Dialed, destination: &Destination) -> Result<(), DialError> {
    let (target, member_id) = (dialed.greeting.target.clone(), dialed.greeting.member_id);
    let failed = async {
        let any_cluster = Destination { cluster: None, shard_map: None, ..destination.clone() };
        let mut delay = destination.options.connect_timeout / 2;
        loop {
            sleep(delay).await;
            if examine(&target, member_id, &any_cluster).await != Trouble::NONE {
                return target.endpoint.unreachable("the member has no leader or does not respond");
            }
            delay *= 2;
        }
    };
    tokio::select! {
        biased;
        outcome = dialed.log_in(destination) => outcome,
        // A new client gets one attempt at each endpoint, which may use all its time.
        error = failed, if destination.cluster.is_some() => Err(error.into()),
    }
}

/// What a member says about itself on a new connection. It counts as silent unless it does so promptly.
async fn examine(target: &Target, member_id: u64, destination: &Destination) -> Trouble {
    let limit = destination.options.connect_timeout / 2;
    match timeout(limit, dial(target.clone(), destination)).await {
        Ok(Ok(Dialed { greeting, .. })) if greeting.member_id == member_id => greeting.trouble(),
        _ => Trouble::SILENT,
    }
}
