//! The objectives of a trial, and the failures that state how they were missed.

use std::fmt::Display;
use std::time::Duration;

use super::results::{Criterion, Failure, Trial};
use crate::report::units::{duration, seconds};

impl Criterion {
    pub(super) fn failure(self, message: String) -> Failure {
        Failure { criterion: self, message }
    }
}

impl Trial {
    /// Whether its failure may be due to the benchmark's own limits instead of the server's.
    pub(super) fn is_inconclusive(&self) -> bool {
        self.generator_limited
            || self.failures.iter().any(|it| it.criterion == Criterion::DiskSpace)
    }
}

/// Adds the failures that the trial's measurements show.
pub(super) fn judge(trial: &mut Trial) {
    let requests = trial.requests.iter().map(|(request, latency)| {
        (Criterion::RequestLatency, request.name(), latency, REQUEST_P99_US)
    });
    let watches = (Criterion::WatchLatency, "watch delivery", &trial.watch_delivery, WATCH_P99_US);
    for (criterion, name, latency, limit_us) in requests.chain([watches]) {
        if let Some(p99_us) = latency.at(99.0).filter(|p99_us| limit_us < *p99_us) {
            let [p99, limit] = [p99_us, limit_us].map(duration);
            trial.failures.push(criterion.failure(format!("{name}: p99 was {p99}, above {limit}")));
        }
    }
    if let Some(list) = trial.list.filter(|list| LIST_S < list.duration_s) {
        let [time, limit] = [list.duration_s, LIST_S].map(seconds);
        let message = format!("the list of Pods took {time}, above {limit}");
        trial.failures.push(Criterion::List.failure(message));
    }
    trial.failures.sort_by_key(|failure| failure.criterion);
    // The mean CPU share would hide a generator that was saturated only during the list.
    trial.generator_limited = GENERATOR_SHARE_MAX < trial.generator_cpu_share
        || REQUEST_P99_US / 2.0 < trial.generator_delay_us;
}

pub(super) fn error(what: &str, cause: impl Display) -> Failure {
    Criterion::Error.failure(format!("{what} failed: {cause}"))
}

/// Waits for `call`, but no longer than [`PATIENCE`].
pub(super) async fn patiently<T>(
    what: &str,
    call: impl Future<Output = Result<T, impl Display>>,
) -> Result<T, Failure> {
    match tokio::time::timeout(PATIENCE, call).await {
        Ok(result) => result.map_err(|cause| error(what, cause)),
        Err(_) => Err(error(what, format!("no complete response in {} s", PATIENCE.as_secs()))),
    }
}

/// An API server gives a request up after this time, and so does a trial.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
const REQUEST_P99_US: f64 = 100_000.0;
const WATCH_P99_US: f64 = 1_000_000.0;
const LIST_S: f64 = 30.0;
const GENERATOR_SHARE_MAX: f64 = 0.8;

#[cfg(test)]
mod tests {
    use super::super::results::{PodList, Request};
    use super::*;
    use crate::results::{Latency, Percentile};

    fn judged(
        [count_ms, watch_ms, list_s, cpu_share, delay_ms]: [f64; 5],
    ) -> (Vec<Criterion>, bool) {
        let p99 = |ms: f64| Latency {
            percentiles: vec![Percentile { percentile: 99.0, latency_us: ms * 1e3 }],
            ..Latency::default()
        };
        let mut trial = Trial {
            requests: [(Request::Get, p99(1.0)), (Request::Count, p99(count_ms))].into(),
            watch_delivery: p99(watch_ms),
            list: Some(PodList { duration_s: list_s, ..PodList::default() }),
            generator_cpu_share: cpu_share,
            generator_delay_us: delay_ms * 1e3,
            ..Trial::default()
        };
        judge(&mut trial);
        (trial.failures.iter().map(|it| it.criterion).collect(), trial.generator_limited)
    }

    #[test]
    fn each_objective_holds_at_its_limit_and_fails_above_it() {
        let limits = [100.0, 1000.0, 30.0, 0.8, 50.0];
        let above = |index: usize| {
            let mut values = limits;
            values[index] *= 1.01;
            judged(values)
        };
        assert_eq!(judged(limits), (vec![], false));
        assert_eq!(above(0), (vec![Criterion::RequestLatency], false));
        assert_eq!(above(1), (vec![Criterion::WatchLatency], false));
        assert_eq!(above(2), (vec![Criterion::List], false));
        assert_eq!([above(3), above(4)], [(vec![], true), (vec![], true)]);
    }
}
