//! Measures latency against throughput in an open loop. The clusters take turns, one try at a
//! time, each at the rates that its own [`Search`] chooses.

use std::collections::BTreeMap;

use super::search::Search;
use super::stage::{Lane, Stage, turns};
use super::window::{Measured, OUT_OF_SPACE, microseconds};
use crate::error::BenchError;
use crate::load::{Pacing, Plan};
use crate::results::{Curve, Results, Skipped, Sweep, SweepPoint, Window};

/// A try must complete this share of the calls that were due.
const COMPLETED_SHARE_MIN: f64 = 0.95;

/// Adds the sweep to `results`.
pub(super) fn run(stage: &mut Stage<'_, '_>, results: &mut Results) -> Result<(), BenchError> {
    let lanes = stage.lanes();
    let p99_limit_us = microseconds(stage.arguments.p99);
    let mut searches = Vec::new();
    for &lane in &lanes {
        stage.announce(lane, "closed loop", 0.0);
        let closed = stage.measure(lane, stage.plan(lane)?)?;
        let capacity_per_s = closed.window.rate_per_s;
        let mut search = Search::new(capacity_per_s, stage.arguments.quick);
        if closed.is_cut_short && closed.window.operations == 0 {
            search.abandon();
        }
        searches.push(search);
    }
    let mut tries = vec![BTreeMap::<u32, Vec<Window>>::new(); lanes.len()];
    let mut round = 1;
    while searches.iter().any(|search| search.rate().is_some()) {
        for index in turns(lanes.len(), round) {
            let (lane, Some(per_s)) = (lanes[index], searches[index].rate()) else { continue };
            stage.announce(lane, &format!("{per_s} per second"), round as f64 / (round + 4) as f64);
            let plan = Plan { pacing: Pacing::Open { per_s }, ..stage.plan(lane)? };
            let Measured { window, is_cut_short, .. } = stage.measure(lane, plan)?;
            if is_cut_short {
                // The try decides nothing, and a higher rate would need still more space.
                tries[index].remove(&per_s);
                searches[index].abandon();
                continue;
            }
            searches[index].record(holds(&window, per_s, p99_limit_us));
            tries[index].entry(per_s).or_default().push(window);
        }
        round += 1;
    }
    let curve = |(lane, tries)| curve(stage.server(lane), lane, tries, p99_limit_us);
    let curves = lanes.into_iter().zip(tries).map(curve);
    let (empty, curves): (Vec<Curve>, _) = curves.partition(|curve| curve.points.is_empty());
    results.skipped.extend(empty.into_iter().map(|curve| Skipped {
        name: stage.job.workload.name.to_owned(),
        server: Some(curve.server),
        reason: OUT_OF_SPACE.to_owned(),
    }));
    if curves.is_empty() {
        return Ok(());
    }
    results.sweeps.push(Sweep {
        name: stage.job.workload.name.to_owned(),
        description: stage.job.workload.describe(stage.arguments),
        setup: stage.job.setup,
        load: stage.load(),
        p99_limit_us,
        curves,
    });
    Ok(())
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
