//! What all methods of measuring have in common: the clusters of one job, the order in
//! which they take turns, and the checks around each window.
//!
//! Invariant: only one cluster is under load at a time.

use std::time::Instant;

use super::catalog::Method;
use super::contender::Contender;
use super::progress::Progress;
use super::schedule::Job;
use super::warnings::Observations;
use super::window::{self, Measured};
use super::{Arguments, compacting, resume};
use crate::client::Protocol;
use crate::error::BenchError;
use crate::load::Plan;
use crate::results::{self, Load};

/// The clusters and the surroundings of one job.
pub(super) struct Stage<'s, 'a> {
    pub job: &'s Job,
    pub arguments: &'a Arguments,
    /// Never empty.
    pub contenders: Vec<&'s mut Contender<'a>>,
    pub progress: &'s Progress,
    pub observations: &'s mut Observations,
}

/// A cluster and a protocol: one row of a result.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lane {
    /// An index into [`Stage::contenders`].
    pub contender: usize,
    pub protocol: Protocol,
}

impl Lane {
    pub fn recorded_protocol(self) -> results::Protocol {
        match self.protocol {
            Protocol::Grpc => results::Protocol::Grpc,
            Protocol::Binary => results::Protocol::Binary,
        }
    }
}

/// The order of `lanes` lanes in a round. It reverses from round to round, so that a drift in the
/// machine's speed favours none of them.
pub(super) fn turns(lanes: usize, round: usize) -> impl Iterator<Item = usize> {
    (0..lanes).map(move |turn| if round.is_multiple_of(2) { turn } else { lanes - 1 - turn })
}

impl Stage<'_, '_> {
    pub fn lanes(&self) -> Vec<Lane> {
        let mut lanes = Vec::new();
        for (contender, state) in self.contenders.iter().enumerate() {
            let protocols = state.protocols(&self.job.protocols);
            lanes.extend(protocols.into_iter().map(|protocol| Lane { contender, protocol }));
        }
        lanes
    }

    pub fn server(&self, lane: Lane) -> String {
        self.contenders[lane.contender].name().to_owned()
    }

    pub fn load(&self) -> Load {
        self.job.workload.load(self.contenders[0].cluster.prefix(), self.arguments)
    }

    /// Shows that `lane` is at `step`, and that the share `done` of the job is behind it.
    pub fn announce(&self, lane: Lane, step: &str, done: f64) {
        let (server, protocol) = (self.server(lane), lane.recorded_protocol());
        self.progress.step(&format!("{server}, {protocol}, {step}"), done);
    }

    pub fn plan(&self, lane: Lane) -> Result<Plan, BenchError> {
        self.contenders[lane.contender].plan(&self.job.workload, lane.protocol)
    }

    /// Measures one window of `plan`, and notes whatever makes it less trustworthy.
    pub fn measure(&mut self, lane: Lane, plan: Plan) -> Result<Measured, BenchError> {
        let contender = &*self.contenders[lane.contender];
        let is_neighbor = |other: &&&mut Contender<'_>| {
            other.cluster.is_local() && !std::ptr::eq(&***other, contender)
        };
        let neighbors_cpu_s = || -> f64 {
            let neighbors = self.contenders.iter().filter(is_neighbor);
            neighbors
                .filter_map(|other| other.cluster.usage().cpu)
                .map(|cpu| cpu.as_secs_f64())
                .sum()
        };
        let (start, cpu_before_s) = (Instant::now(), neighbors_cpu_s());
        let (workload, arguments) = (&self.job.workload, self.arguments);
        let measured = match workload.method {
            Method::Resume(start) => {
                resume::measure(contender, workload, (plan, start), arguments)?
            }
            Method::Compacting => compacting::measure(contender, workload, plan, arguments)?,
            _ => window::measure(contender, workload, plan, arguments)?,
        };
        let neighbor_share = (neighbors_cpu_s() - cpu_before_s) / start.elapsed().as_secs_f64();
        self.observations.note_window(&self.job.title(), neighbor_share, measured.is_cut_short);
        if measured.is_cut_short && self.arguments.may_compact() {
            contender.compact()?;
            contender.settle(Some(Instant::now()))?;
        }
        Ok(measured)
    }
}
