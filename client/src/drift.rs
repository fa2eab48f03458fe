//! The background task that takes a client back to a member that it prefers, so that a fleet spreads out again
//! after a failure or a rolling restart.
//!
//! Invariant: the client moves only to a member that has served at every probe for a minute or more.
//!
//! Source: docs/format/wire.md.

use std::sync::Arc;

use tokio::time::{Instant, sleep};

use crate::backoff::up_to_twice;
use crate::connector::adopt;
use crate::destination::Destination;
use crate::dial::{Dialed, dial};
use crate::health::{PROBE_TICKS, Trouble};
use crate::search::resolve;
use crate::shared::Shared;

/// The least time between two looks for such a member, and for which one is observed. The most is twice that.
const PAUSE_TICKS: u32 = 30;
const OBSERVATION_TICKS: u32 = 120;

/// Runs until it is aborted.
pub(crate) async fn drift(shared: Arc<Shared>) {
    loop {
        sleep(up_to_twice(shared.options.tick() * PAUSE_TICKS)).await;
        try_to_move(&shared).await;
    }
}

async fn try_to_move(shared: &Arc<Shared>) -> Option<()> {
    let (epoch, destination, member_id) =
        (shared.epoch(), shared.destination(), shared.member_id()?);
    let mut dialed = find_preferred(&destination, member_id).await?;
    let is_unchanged = || shared.epoch() == epoch && shared.member_id() == Some(member_id);
    let until = Instant::now() + up_to_twice(shared.options.tick() * OBSERVATION_TICKS);
    while Instant::now() < until {
        sleep(shared.options.tick() * PROBE_TICKS).await;
        dialed.probe(&shared.options).await.ok()?;
        (is_unchanged() && dialed.greeting.trouble() == Trouble::NONE).then_some(())?;
    }
    dialed.log_in(&destination).await.ok()?;
    shared.refresh_watches().await;
    is_unchanged().then(|| adopt(shared, dialed, epoch))?
}

/// The first member that serves, if the client's order has it before the one in use.
async fn find_preferred(destination: &Destination, member_id: u64) -> Option<Dialed> {
    let (own, endpoints) = (destination.last.as_ref()?, destination.ranked_endpoints());
    for endpoint in &endpoints[..=endpoints.iter().position(|it| *it == own.endpoint)?] {
        let targets = resolve(endpoint, destination).await.unwrap_or_default();
        for target in targets.into_iter().take_while(|target| target != own) {
            match dial(target, destination).await {
                Ok(dialed) if dialed.greeting.member_id == member_id => return None,
                Ok(dialed) if dialed.greeting.trouble() == Trouble::NONE => return Some(dialed),
                Ok(_) | Err(_) => {}
            }
        }
    }
    None
}
