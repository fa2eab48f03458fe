//! The background task that gives a client a connection whenever it has none, and a better one when its
//! member cannot serve it.
//!
//! Invariant: the client leaves a member only for one that serves it better. A member that is silent on
//! one connection but greets a new one is busy, and keeps its clients.
//!
//! Source: docs/format/wire.md.

use std::sync::Arc;

use tokio::time::{Instant, sleep, timeout};

use crate::backoff::Backoff;
use crate::destination::{Destination, Target};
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
        Need::BetterMember { silent: Some((target, member_id)) }
            if serving_member(target, &destination).await == Some(*member_id) =>
        {
            return None;
        }
        Need::BetterMember { .. } | Need::Connection => search(&destination).await,
    };
    let mut dialed = found.map_err(|failure| shared.on_dial_failed(failure, None, epoch)).ok()?;
    shared.accepts(need, &dialed.greeting).then_some(())?;
    let login = log_in(&mut dialed, &destination).await;
    let Dialed { stream, greeting } = dialed;
    login
        .map_err(|failure| shared.on_dial_failed(failure, Some(greeting.target.clone()), epoch))
        .ok()?;
    shared.accepts(need, &greeting).then_some(())?;
    let (generation, outgoing) = shared.install(greeting, epoch)?;
    tokio::spawn(run_connection(Arc::clone(shared), generation, stream, outgoing));
    Some(())
}

/// A login may wait behind many others, so it is given up early only if its member fails meanwhile.
async fn log_in(dialed: &mut Dialed, destination: &Destination) -> Result<(), DialError> {
    let target = dialed.greeting.target.clone();
    let failed = async {
        let any_cluster = Destination { cluster: None, shard_map: None, ..destination.clone() };
        let mut delay = destination.options.connect_timeout / 2;
        loop {
            sleep(delay).await;
            if serving_member(&target, &any_cluster).await.is_none() {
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

/// The ID of the member at `target`, if it greets a new connection promptly and serves.
async fn serving_member(target: &Target, destination: &Destination) -> Option<u64> {
    let dialing =
        timeout(destination.options.connect_timeout / 2, dial(target.clone(), destination));
    let greeting = dialing.await.ok()?.ok()?.greeting;
    (greeting.trouble() == Trouble::NONE).then_some(greeting.member_id)
}
