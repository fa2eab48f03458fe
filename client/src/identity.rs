//! Finds out for `corestone ctl` what its endpoints lead to. This needs no login and no quorum.

use api::wire::Condition;

use crate::destination::{Destination, Purpose};
use crate::dial::Greeting;
use crate::error::Error;
use crate::options::ScopedOptions;
use crate::search::search;

/// What the best member among some endpoints says about itself.
#[derive(Debug)]
pub struct Identity {
    /// The address at which it responded.
    pub address: String,
    /// Whether it knows of no leader for some shard.
    pub lacks_leader: bool,
    /// Whether it has a leader for some shard, but cannot serve that shard.
    pub is_impaired: bool,
}

/// Tries each endpoint, without waiting for one that is down.
pub async fn identify(options: &ScopedOptions) -> Result<Identity, Error> {
    let found = search(&Destination::new(options.clone(), Purpose::AnyShard)?).await;
    let Greeting { target, reports, .. } = found.map_err(|failure| failure.error)?.greeting;
    let has = |condition| reports.iter().any(|it| it.condition == condition);
    Ok(Identity {
        address: target.endpoint.address,
        lacks_leader: has(Condition::NoLeader),
        is_impaired: has(Condition::Impaired),
    })
}
