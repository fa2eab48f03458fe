//! The phases that both `memory` and `large` run. A function returns an error only if it fails
//! before the measurement begins; a later error is in the phase.

use std::time::{Duration, Instant};

use super::meter::{Meter, Reading, calls};
use super::results::Phase;
use super::server::Server;
use crate::error::BenchError;
use crate::load::Operation;

/// Writes the hot key, and then every key of the store, in transactions and in key order.
pub(super) fn fill(server: &Server<'_>) -> Result<Phase, BenchError> {
    server.hot_key().fill()?;
    let plan = server.random(Operation::Put);
    let meter = Meter::start(&[server], Some(server.read_hot_key()?));
    let work = plan.fill_in_order();
    let keys = Some(server.data.keys());
    Ok(meter.finish(&[server], work.map(|()| Phase { keys, ..Phase::default() })))
}

/// Kills the member if it runs, drops its files from the page cache, and starts it under its limit.
/// The phase ends with the first linearizable read.
pub(super) fn cold_start(server: &mut Server<'_>) -> Result<Phase, BenchError> {
    server.member.kill()?;
    server.member.drop_cached_files()?;
    server.limit();
    let meter = Meter::start(&[server], None);
    let member = &mut server.member;
    let work =
        member.relaunch().and_then(|()| member.wait_until_ready_within(server.options.timeout()));
    Ok(meter.finish(&[server], work.map(|()| Phase::default())))
}

/// Waits until the idle member reads little from the disk, which means that the scrub after its
/// start has ended. A member that was set to scrub faster gets the time for two passes.
pub(super) fn await_scrub(server: &Server<'_>) -> Result<Phase, BenchError> {
    let read_bytes = || Reading::of(server).read_bytes.unwrap_or_default();
    let last_bytes = read_bytes() + 2 * server.store_bytes()?;
    let meter = Meter::start(&[server], Some(server.read_hot_key()?));
    let wait = || loop {
        let (begin, before_bytes) = (Instant::now(), read_bytes());
        server.wait(server.options.seconds.min(IDLE_WINDOW))?;
        let per_s =
            read_bytes().saturating_sub(before_bytes) as f64 / begin.elapsed().as_secs_f64();
        if per_s < IDLE_READ_BYTES_PER_S_MAX || last_bytes < read_bytes() {
            return Ok(Phase { idle_read_bytes_per_s: Some(per_s), ..Phase::default() });
        }
    };
    Ok(meter.finish(&[server], wait()))
}

/// Random gets, after a warm-up.
pub(super) fn gets(server: &Server<'_>) -> Result<Phase, BenchError> {
    gets_for(server, [server.options.seconds / 4, server.options.seconds])
}

/// Random gets. `windows` holds the lengths of the warm-up and of the measurement.
pub(super) fn gets_for(server: &Server<'_>, windows: [Duration; 2]) -> Result<Phase, BenchError> {
    let mut phase = random_calls(server, Operation::Get, windows)?;
    let (usage, gets) = (&phase.members[0], phase.load.as_ref().map(|it| it.latency.samples));
    let per_get = usage.read_bytes.zip(gets).map(|(bytes, gets)| bytes as f64 / gets as f64);
    let sizes = usage.peak_cache_bytes.zip(phase.store_bytes);
    let cold_share = sizes.map(|(cache, store)| 1.0 - cache as f64 / store as f64);
    let cold_share = cold_share.filter(|share| COLD_SHARE_MIN <= *share);
    phase.read_per_get_bytes = per_get;
    phase.read_per_cold_get_bytes = per_get.zip(cold_share).map(|(bytes, share)| bytes / share);
    Ok(phase)
}

/// Random puts, after a warm-up.
pub(super) fn puts(server: &Server<'_>) -> Result<Phase, BenchError> {
    random_calls(server, Operation::Put, [server.options.seconds / 4, server.options.seconds])
}

fn random_calls(
    server: &Server<'_>,
    operation: Operation,
    [warm_up, measured]: [Duration; 2],
) -> Result<Phase, BenchError> {
    let (hot_key, load) = (server.read_hot_key()?, server.random(operation).start()?);
    server.wait(warm_up)?;
    let meter = Meter::start(&[server], Some(hot_key));
    load.begin_window();
    let work = server.wait(measured).and_then(|()| {
        let mut tally = load.end_window();
        // A slow server may complete no call in a short window.
        while tally.calls() == 0 && tally.failures == 0 && !load.is_finished() {
            server.wait(measured)?;
            tally.merge(&load.end_window());
        }
        if tally.calls() == 0 {
            return Err(BenchError::Call(tally.failure.unwrap_or("no response".to_owned())));
        }
        Ok(Phase { load: Some(calls(&tally)), ..Phase::default() })
    });
    Ok(meter.finish(&[server], work))
}

/// Between corestone's continuous scrub and the one after a start.
const IDLE_READ_BYTES_PER_S_MAX: f64 = (8 << 20) as f64;
const IDLE_WINDOW: Duration = Duration::from_secs(2);
/// If the cache can hold more of the store, its size says too little about the share of cold gets.
const COLD_SHARE_MIN: f64 = 0.5;
