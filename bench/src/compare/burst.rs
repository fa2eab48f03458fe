//! Records the latency of gets at a fixed rate after a burst of puts: first alone, while a server gives
//! its memory back, and then beside light writes.
//!
//! By default, the burst has 1,024 puts in flight for 15 s. The gets then run alone for 15 s, and for 5 s
//! beside 500 puts per second.
//!
//! Invariant: no get is sent during the burst, because it would only measure the queue of the puts.

use std::time::Duration;

use super::catalog::{Workload, burst_of};
use super::contender::Contender;
use super::intervals::{Recorder, interval};
use super::window::wait;
use super::{Arguments, timeline};
use crate::client::Protocol;
use crate::error::BenchError;
use crate::interrupt;
use crate::load::{Pacing, Plan};
use crate::results::Trace;

/// The lengths of the phases, in multiples of `--seconds`.
const CALM_ROUNDS: u32 = 2;
const BURST_ROUNDS: u32 = 15;
const READING_ROUNDS: u32 = 15;
const WRITING_ROUNDS: u32 = 5;
pub(super) const ROUNDS: u32 = CALM_ROUNDS + BURST_ROUNDS + READING_ROUNDS + WRITING_ROUNDS;
const LIGHT_PUTS_PER_S: u32 = 500;

pub(super) fn trace(
    contender: &Contender<'_>,
    workload: &Workload,
    gets: Plan,
    arguments: &Arguments,
) -> Result<Trace, BenchError> {
    let rounds = |count: u32| count * arguments.round();
    let puts = contender.plan(&burst_of(workload), Protocol::Grpc)?;
    let light = Plan { pacing: Pacing::Open { per_s: LIGHT_PUTS_PER_S }, ..puts.clone() };
    let gets = gets.start()?;
    interrupt::sleep(arguments.warm_up())?;
    let mut recorder = Recorder::new(&gets, interval(arguments));
    recorder.record_for(rounds(CALM_ROUNDS))?;

    let event_start = recorder.start.elapsed();
    gets.pause_for(|| {
        put_for(puts, rounds(BURST_ROUNDS))?;
        recorder.skip();
        Ok::<_, BenchError>(())
    })?;
    let event_end = recorder.start.elapsed();
    recorder.record_for(rounds(READING_ROUNDS))?;
    let light = light.start()?;
    recorder.record_for(rounds(WRITING_ROUNDS))?;
    let trace = timeline::finish(contender, &gets, recorder, event_start..event_end);
    light.stop()?;
    gets.stop()?;
    trace
}

/// Fails unless the puts succeed for the whole time, because a smaller burst would favour its server.
fn put_for(puts: Plan, time: Duration) -> Result<(), BenchError> {
    let running = puts.start()?;
    let has_lasted = wait(&running, time)?;
    match running.stop()?.failure {
        Some(failure) => Err(BenchError::Call(format!("a put of the burst failed: {failure}"))),
        None if has_lasted => Ok(()),
        None => Err(BenchError::Other(
            "the burst used up its share of the quota or the disk; provide more space, or lower \
             --seconds"
                .to_owned(),
        )),
    }
}
