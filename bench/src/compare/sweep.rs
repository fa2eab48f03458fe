//! Measures latency against throughput in an open loop. The clusters take turns, one try at a
//! time, each at the rates that its own [`Search`] chooses.

use std::collections::BTreeMap;

use super::search::Search;
use super::stage::{Lane, Stage, turns};
use super::window::microseconds;
use crate::error::BenchError;
use crate::load::{Pacing, Plan};
use crate::results::{Curve, Sweep, SweepPoint, Window};

/// A try must complete this share of the calls that were due.
const COMPLETED_SHARE_MIN: f64 = 0.95;

pub(super) fn run(stage: &mut Stage<'_, '_>) -> Result<Sweep, BenchError> {
    let lanes = stage.lanes();
    let p99_limit_us = microseconds(stage.arguments.p99);
    let mut searches = Vec::new();
    for &lane in &lanes {
        stage.announce(lane, "closed loop", 0.0);
        let capacity_per_s = stage.measure(lane, stage.plan(lane)?)?.window.rate_per_s;
        searches.push(Search::new(capacity_per_s, stage.arguments.quick));
    }
    let mut tries = vec![BTreeMap::<u32, Vec<Window>>::new(); lanes.len()];
    let mut round = 1;
    while searches.iter().any(|search| search.rate().is_some()) {
        for index in turns(lanes.len(), round) {
            let (lane, Some(per_s)) = (lanes[index], searches[index].rate()) else { continue };
            stage.announce(lane, &format!("{per_s} per second"), round as f64 / (round + 4) as f64);
            let plan = Plan { pacing: Pacing::Open { per_s }, ..stage.plan(lane)? };
            let window = stage.measure(lane, plan)?.window;
            searches[index].record(holds(&window, per_s, p99_limit_us));
            tries[index].entry(per_s).or_default().push(window);
        }
        round += 1;
    }
    let curve = |(lane, tries)| curve(stage.server(lane), lane, tries, p99_limit_us);
    Ok(Sweep {
        name: stage.job.workload.name.to_owned(),
        description: stage.job.workload.describe(stage.arguments),
        setup: stage.job.setup,
        load: stage.load(),
        p99_limit_us,
        curves: lanes.into_iter().zip(tries).map(curve).collect(),
    })
}

fn holds(window: &Window, per_s: u32, p99_limit_us: f64) -> bool {
    window.failures == 0
        && (COMPLETED_SHARE_MIN * f64::from(per_s) * window.duration_s).floor()
            <= window.operations as f64
        && window.latency.at(99.0).is_some_and(|p99| p99 <= p99_limit_us)
}

fn curve(server: String, lane: Lane, tries: BTreeMap<u32, Vec<Window>>, limit_us: f64) -> Curve {
    let point = |(per_s, mut windows): (u32, Vec<Window>)| {
        let rank = |window: &Window| {
            let p99_us = window.latency.at(99.0).map_or(u64::MAX, |p99| p99 as u64);
            (!holds(window, per_s, limit_us), p99_us)
        };
        windows.sort_by_key(rank);
        let window = windows.remove(0);
        let held = holds(&window, per_s, limit_us);
        SweepPoint { offered_per_s: f64::from(per_s), held, window, other_tries: windows }
    };
    let points: Vec<SweepPoint> = tries.into_iter().map(point).collect();
    let highest = points.iter().rposition(|point| point.held);
    let next = points.get(highest.map_or(0, |index| index + 1));
    Curve {
        server,
        protocol: lane.recorded_protocol(),
        highest_rate_per_s: highest.map(|index| points[index].offered_per_s),
        generator_limited: next.is_some_and(|point| point.window.generator_limit.is_some()),
        bounded: next.is_some(),
        points,
    }
}
