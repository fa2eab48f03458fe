//! Looks among a client's endpoints for the member that serves it best.
//!
//! The addresses are tried in turn, in the client's own order. The next attempt starts when one has ended or has taken
//! [`PATIENCE`], so a silent address delays the search only briefly.
//!
//! Invariant: another cluster is chosen only if most endpoints lead to it, it has the client's keyspace,
//! and no member of the client's own cluster was found that serves.
//!
//! Source: docs/format/wire.md.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::destination::{Cluster, Destination, Target};
use crate::dial::{DialError, Dialed, dial};
use crate::endpoint::Endpoint;
use crate::error::{Error, NOT_FOUND};
use crate::health::Trouble;

const PATIENCE: Duration = Duration::from_millis(500);

/// Returns a connection to the best member, which may be in a new cluster.
pub(crate) async fn search(destination: &Destination) -> Result<Dialed, DialError> {
    let mut census = Census::default();
    let own = find_best(destination, &mut census).await;
    let is_served = own.as_ref().is_ok_and(|dialed| dialed.greeting.trouble() == Trouble::NONE);
    match census.majority(&destination.endpoints) {
        Some(cluster) if !is_served && !destination.is_for_one_core() => {
            let found = search_abroad(&destination.in_cluster(cluster)).await;
            found.or_else(|failure| own.or(Err(failure)))
        }
        _ => own,
    }
}

/// A restored cluster gets its keyspaces only after it has started, so a missing one is no refusal there.
async fn search_abroad(destination: &Destination) -> Result<Dialed, DialError> {
    match find_best(destination, &mut Census::default()).await {
        Ok(mut dialed) => dialed.check_readable(&destination.options).await.map(|()| dialed),
        Err(DialError { error: Error::Status { code: NOT_FOUND, message }, .. }) => {
            let reason = format!("the endpoints lead to a new cluster: {message}");
            Err(Error::Unreachable { reason }.into())
        }
        Err(failure) => Err(failure),
    }
}

/// Returns a connection to the client's own cluster through one endpoint.
pub(crate) async fn search_at(
    endpoint: Endpoint,
    destination: &Destination,
) -> Result<Dialed, DialError> {
    find_best(
        &Destination { endpoints: vec![endpoint], ..destination.clone() },
        &mut Census::default(),
    )
    .await
}

enum Step {
    Resolve(Endpoint),
    Dial(Target),
}

enum Finding {
    Targets(Vec<Target>),
    Member(Box<Dialed>),
    Failure(Option<Target>, DialError),
}

async fn find_best(destination: &Destination, census: &mut Census) -> Result<Dialed, DialError> {
    let (endpoints, last) = (destination.ranked_endpoints(), destination.last.as_ref());
    let mut steps: VecDeque<_> = endpoints.iter().cloned().map(Step::Resolve).collect();
    let used = last.and_then(|last| endpoints.iter().position(|it| *it == last.endpoint));
    steps.rotate_left(used.map_or(0, |position| position + 1));
    let (mut running, mut mismatches) = (FuturesUnordered::new(), Vec::new());
    let (mut best, mut failure) = (None::<Box<Dialed>>, None::<DialError>);
    loop {
        running.extend(steps.pop_front().map(|step| step.run(destination)));
        // Silent addresses must leave time for the last one, and for a request there.
        let share = destination.options.request_timeout / 2 / endpoints.len() as u32;
        let patience = if steps.is_empty() { PATIENCE } else { PATIENCE.min(share) };
        match timeout(patience, running.next()).await {
            Ok(Some(Finding::Targets(mut targets))) => {
                let used = targets.iter().position(|target| Some(target) == last);
                targets.rotate_left(used.map_or(0, |position| position + 1));
                targets
                    .iter()
                    .rev()
                    .for_each(|target| steps.push_front(Step::Dial(target.clone())));
                census.targets.extend(targets);
            }
            Ok(Some(Finding::Member(dialed))) => {
                if dialed.greeting.trouble() == Trouble::NONE || destination.is_for_one_core() {
                    return Ok(*dialed);
                }
                best = best.into_iter().chain([dialed]).min_by_key(|it| it.greeting.trouble());
            }
            // The keyspace is refused, as it would be by every member.
            Ok(Some(Finding::Failure(
                _,
                refusal @ DialError { error: Error::Status { .. }, .. },
            ))) => return Err(refusal),
            Ok(Some(Finding::Failure(target, latest))) => {
                mismatches.extend(
                    target.as_ref().filter(|_| latest.is_mismatch).map(|it| it.endpoint.clone()),
                );
                census.strangers.extend(target.zip(latest.stranger));
                // A response says more than an address at which nothing listens.
                failure = failure
                    .into_iter()
                    .chain([latest])
                    .max_by_key(|it| it.is_mismatch || it.stranger.is_some());
            }
            Ok(None) => break,
            Err(_elapsed) if steps.is_empty() && best.is_some() => break,
            Err(_elapsed) => {}
        }
    }
    best.map(|dialed| *dialed).ok_or_else(|| DialError {
        is_mismatch: endpoints.iter().all(|it| mismatches.contains(it)),
        ..failure.expect("each endpoint gives a member or a failure")
    })
}

impl Step {
    async fn run(self, destination: &Destination) -> Finding {
        match self {
            Step::Resolve(endpoint) => match resolve(&endpoint, destination).await {
                Ok(targets) => Finding::Targets(targets),
                Err(error) => Finding::Failure(None, error.into()),
            },
            Step::Dial(target) => match dial(target.clone(), destination).await {
                Ok(dialed) => Finding::Member(Box::new(dialed)),
                Err(failure) => Finding::Failure(Some(target), failure),
            },
        }
    }
}

/// Returns at least one target, with the one that the client prefers first.
pub(crate) async fn resolve(
    endpoint: &Endpoint,
    destination: &Destination,
) -> Result<Vec<Target>, Error> {
    let target = |address| Target { endpoint: endpoint.clone(), address };
    if endpoint.is_unix {
        return Ok(vec![target(None)]);
    }
    let found = timeout(destination.options.connect_timeout, lookup_host(&endpoint.address))
        .await
        .map_err(|_elapsed| endpoint.unreachable("timed out"))?;
    let mut targets: Vec<_> =
        found.map_err(|error| endpoint.unreachable(error))?.map(Some).map(target).collect();
    destination.rank(&mut targets);
    if targets.is_empty() {
        Err(endpoint.unreachable("the name has no address"))
    } else {
        Ok(targets)
    }
}

/// The addresses of one search, and those at which another cluster responded.
#[derive(Default)]
struct Census {
    targets: Vec<Target>,
    strangers: Vec<(Target, Cluster)>,
}

impl Census {
    fn majority(&self, endpoints: &[Endpoint]) -> Option<Cluster> {
        let votes =
            |cluster| endpoints.iter().filter(|endpoint| self.leads_to(endpoint, cluster)).count();
        self.strangers
            .iter()
            .map(|(_, cluster)| *cluster)
            .find(|cluster| endpoints.len() < 2 * votes(*cluster))
    }

    /// Whether most of an endpoint's addresses do. Members often listen in one address family only.
    fn leads_to(&self, endpoint: &Endpoint, cluster: Cluster) -> bool {
        [false, true].into_iter().any(|is_v6| {
            let counts = |target: &Target| {
                target.endpoint == *endpoint
                    && matches!(target.address, Some(SocketAddr::V6(_))) == is_v6
            };
            let found =
                self.strangers.iter().filter(|(target, it)| counts(target) && it.matches(cluster));
            self.targets.iter().filter(|target| counts(target)).count() < 2 * found.count()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;

    /// Each line is an endpoint, one of its addresses, and the identity of another cluster there, or 0.
    fn majority(lines: &[(&str, &str, u64)]) -> Option<u64> {
        let (mut census, mut endpoints) = (Census::default(), Vec::new());
        for &(name, address, identity) in lines {
            let endpoint = Endpoint::parse(name, &Options::default()).unwrap();
            let target = Target {
                endpoint: endpoint.clone(),
                address: Some(SocketAddr::new(address.parse().unwrap(), 1)),
            };
            census
                .strangers
                .extend((identity != 0).then(|| (target.clone(), Cluster { id: 1, identity })));
            census.targets.push(target);
            endpoints.push(endpoint);
        }
        endpoints.dedup();
        census.majority(&endpoints).map(|cluster| cluster.identity)
    }

    #[test]
    fn a_new_cluster_needs_most_endpoints_and_most_addresses_of_a_name() {
        assert_eq!(majority(&[("a", "::1", 7), ("b", "::2", 7), ("c", "::3", 0)]), Some(7));
        assert_eq!(majority(&[("a", "::1", 7), ("b", "::2", 8), ("c", "::3", 0)]), None);
        assert_eq!(majority(&[("a", "::1", 7), ("b", "::2", 0)]), None);
        assert_eq!(majority(&[("a", "::1", 7), ("a", "::2", 0), ("a", "::3", 0)]), None);
        assert_eq!(majority(&[("a", "::1", 0), ("a", "127.0.0.1", 7)]), Some(7));
    }
}
