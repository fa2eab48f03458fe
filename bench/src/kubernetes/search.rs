//! Finds the largest size that passes: doubles, bisects, and confirms.
//!
//! Invariants:
//! - A size fails only if two trials in a row fail.
//! - The result has passed three times, and no size at or below it has failed.

use super::results::{Capacity, Trial};
use crate::error::BenchError;

/// Searches up to `nodes_max`, calling `trial` for each size to try.
pub(super) fn run(
    nodes_max: u32,
    mut trial: impl FnMut(u32) -> Result<Trial, BenchError>,
) -> Result<Capacity, BenchError> {
    // One entry for each pass, ascending.
    let mut passes: Vec<u32> = Vec::new();
    let (mut failed_nodes, mut at_least) = (None, true);
    loop {
        let best = passes.last().copied().unwrap_or(0);
        let is_confirmed = best == 0 || passes.ends_with(&[best; 1 + CONFIRMATIONS]);
        let nodes = match failed_nodes {
            None if best < nodes_max => (2 * best).max(FIRST_NODES).min(nodes_max),
            Some(failed) if (best / 10).max(GAP_MIN) < failed - best => best.midpoint(failed),
            _ if !is_confirmed => best,
            _ => return Ok(Capacity { nodes: best, failed_nodes, at_least }),
        };
        let first = trial(nodes)?;
        let retry = if first.failures.is_empty() { None } else { Some(trial(nodes)?) };
        match retry.filter(|retry| !retry.failures.is_empty()) {
            None => passes.push(nodes),
            Some(retry) => {
                passes.retain(|passed| *passed < nodes);
                failed_nodes = Some(nodes);
                at_least = first.is_inconclusive() || retry.is_inconclusive();
            }
        }
    }
}

const FIRST_NODES: u32 = 5000;
const CONFIRMATIONS: usize = 2;
/// Ends the search for a server that fails at every size.
const GAP_MIN: u32 = 100;

#[cfg(test)]
mod tests {
    use super::super::results::Criterion;
    use super::*;

    fn failing(criterion: Criterion) -> Trial {
        Trial { failures: vec![criterion.failure(String::new())], ..Trial::default() }
    }

    /// `passes` gets a size, and how often it has been tried before.
    fn search(failed: &Trial, passes: impl Fn(u32, usize) -> bool) -> (Capacity, Vec<u32>) {
        let mut tried = Vec::new();
        let capacity = run(250_000, |nodes| {
            let earlier = tried.iter().filter(|it| **it == nodes).count();
            tried.push(nodes);
            Ok(if passes(nodes, earlier) { Trial::default() } else { failed.clone() })
        });
        (capacity.unwrap(), tried)
    }

    #[test]
    fn it_doubles_retries_bisects_and_confirms() {
        let (capacity, tried) = search(&failing(Criterion::List), |nodes, _| nodes < 17_000);
        assert_eq!(
            capacity,
            Capacity { nodes: 16_250, failed_nodes: Some(17_500), at_least: false }
        );
        assert_eq!(
            tried,
            [5000, 10_000, 20_000, 20_000, 15_000, 17_500, 17_500, 16_250, 16_250, 16_250]
        );
    }

    #[test]
    fn neither_single_failures_nor_lucky_passes_change_the_result() {
        let failed = failing(Criterion::List);
        for limit in (0..250_000).step_by(997) {
            let unlucky = search(&failed, |nodes, earlier| nodes <= limit && earlier % 2 == 1);
            let lucky = search(&failed, |nodes, earlier| nodes <= limit || earlier < 2);
            for Capacity { nodes, at_least, .. } in [unlucky.0, lucky.0] {
                assert!((nodes..nodes + GAP_MIN.max(nodes / 10)).contains(&limit), "{limit}");
                assert!(!at_least);
            }
        }
    }

    #[test]
    fn the_limits_of_the_benchmark_give_a_lower_bound() {
        let limited = Trial { generator_limited: true, ..failing(Criterion::RequestLatency) };
        let (capacity, _) = search(&limited, |_, _| true);
        assert_eq!(capacity, Capacity { nodes: 250_000, failed_nodes: None, at_least: true });
        for failed in [limited, failing(Criterion::DiskSpace)] {
            let (capacity, _) = search(&failed, |nodes, _| nodes <= 40_000);
            assert_eq!((capacity.nodes, capacity.at_least), (40_000, true));
        }
    }
}
