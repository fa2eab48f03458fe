//! Takes one cluster through the phases of a trial, on the calling thread.
//!
//! Invariants:
//! - Whatever a server does wrong is a failure of the trial, and not an error of the run.
//! - Every wait has a bound, and Ctrl-C ends it.

use std::rc::Rc;
use std::time::{Duration, Instant};

use super::api_server::{ApiServer, Client};
use super::criteria::{error, judge, patiently};
use super::load::Load;
use super::model::{API_SERVERS, Model, Resource};
use super::monitor::Monitor;
use super::operation::Operator;
use super::recorder::Recorder;
use super::results::{Criterion, Failure, Phase, Trial};
use super::schedule::Schedule;
use super::watches::Watches;
use super::{fill, reads};
use crate::client::block_on;
use crate::cluster::member::{Member, Placement};
use crate::cluster::{Cluster, poll};
use crate::error::BenchError;
use crate::interrupt;

/// Runs `model` on an empty local cluster, whose files may grow to `file_bytes_max`. `on_phase` is
/// called when a phase after the fill begins. A new member runs at `spare`.
///
/// # Errors
/// If the cluster has no leader at the start, or the run is interrupted.
pub fn run(
    cluster: &Cluster,
    spare: &Placement,
    model: Model,
    file_bytes_max: u64,
    on_phase: &dyn Fn(Phase),
) -> Result<Trial, BenchError> {
    assert!(cluster.is_local(), "a trial writes outside the benchmark's prefix");
    let (start, leader) = (Instant::now(), cluster.leader()?.unwrap_or(0));
    let (monitor, recorder) =
        (Monitor::new(cluster, file_bytes_max), Rc::new(Recorder::new(model.warm_up())));
    let run =
        Run { cluster, spare, model, leader, monitor: &monitor, recorder: &recorder, on_phase };
    let mut trial = block_on(async {
        let outcome = tokio::select! {
            outcome = run.phases() => outcome,
            outcome = run.supervise() => outcome,
        };
        outcome.unwrap_or_else(|failure| recorder.abort(failure));
        let mut trial = recorder.results();
        monitor.finish(&mut trial);
        trial
    })?;
    interrupt::check()?;
    // A member's sockets close before its exit can be seen.
    let term = monitor.check_term().err();
    let is_unreachable = term.as_ref().is_some_and(|it| it.criterion == Criterion::Error);
    let may_be_exiting = is_unreachable || trial.phase == Phase::Fill && has_error(&trial);
    let wait = if may_be_exiting { EXIT_TIMEOUT } else { Duration::ZERO };
    let exit = poll(wait, || Ok(monitor.check_members().err()))?;
    exit.or(term).into_iter().for_each(|failure| recorder.fail(failure));
    trial.failures = recorder.results().failures;
    (trial.nodes, trial.duration_s) = (model.nodes, start.elapsed().as_secs_f64());
    judge(&mut trial);
    Ok(trial)
}

fn has_error(trial: &Trial) -> bool {
    trial.failures.iter().any(|failure| failure.criterion == Criterion::Error)
}

struct Run<'a> {
    cluster: &'a Cluster,
    spare: &'a Placement,
    model: Model,
    leader: usize,
    monitor: &'a Monitor<'a>,
    recorder: &'a Rc<Recorder>,
    on_phase: &'a dyn Fn(Phase),
}

impl Run<'_> {
    async fn phases(&self) -> Result<(), Failure> {
        let Run { cluster, model, recorder, .. } = *self;
        self.monitor.sample().await?;
        let unreachable = |cause| error("connecting", cause);
        let mut servers = Vec::new();
        for _ in 0..API_SERVERS {
            servers.push(ApiServer::connect(cluster).await.map_err(unreachable)?);
        }
        let own = Client::connect(cluster).await.map_err(unreachable)?;
        // The list is that of an API server that starts, so it shares no connection.
        let lister = Client::connect(cluster).await.map_err(unreachable)?;
        let admin = Client::connect(cluster).await.map_err(unreachable)?;
        let operator = Operator { cluster, leader: admin.to(self.leader), placement: self.spare };
        let (connection, schedule) = (own.to(self.leader), Schedule::new(model.nodes));

        let revisions = fill::run(&model, connection).await?;
        let mut counts = Vec::new();
        for resource in Resource::ALL {
            // Taking turns also waits until every member has applied the fill.
            counts.push(patiently("the first count", reads::count(own.next(), resource, 0)).await?);
        }
        let status = patiently("the first status", connection.status()).await?;
        self.monitor.term.set(Some(status.raft_term));

        self.begin(Phase::WarmUp);
        let mut watches = Vec::new();
        for (resource, count) in Resource::ALL.into_iter().zip(&counts) {
            watches.push(Watches::open(&servers, resource, count, recorder).await?);
        }
        let load = Load::new(model, recorder.clone(), servers, watches, revisions);
        let measurement = async {
            recorder.sleep_until(model.warm_up()).await;
            self.begin(Phase::Measurement);
            Ok(operator.run(&model, recorder).await)
        };
        let rounds = load.compact_and_list(connection, lister.to(self.leader), counts[0].revision);
        let all = async { tokio::try_join!(biased; measurement, load.dispatch(schedule), rounds) };
        let (new_member, ..) = tokio::select! {
            ended = all => ended?,
            failure = load.watch_failure() => return Err(failure),
        };

        self.begin(Phase::Verification);
        let is_running = new_member.as_ref().map_or(Ok(()), Member::check);
        is_running.map_err(|exit| Criterion::Crash.failure(exit.to_string()))?;
        load.check(connection).await
    }

    /// Returns when the trial must end early.
    async fn supervise(&self) -> Result<(), Failure> {
        while !self.recorder.is_aborted() && !interrupt::requested() {
            self.monitor.sample().await?;
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
        Ok(())
    }

    fn begin(&self, phase: Phase) {
        self.monitor.begin(phase);
        (self.on_phase)(phase);
    }
}

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
