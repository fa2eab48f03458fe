//! Executes one simulator run from its settings (`Plan`) to its end. Then runs the correctness
//! checks that need the complete record of client calls.

use super::clients::Program;
use super::clients::watcher::Watcher;
use super::coverage::Coverage;
use super::plan::Plan;
use super::trace::{Level, Trace};
use super::world::{World, checks};
use crate::check::compaction::{self, Compactions};
use crate::check::durable::{self, Replay};
use crate::check::history::Outcome;
use crate::check::{Violation, leases, linearizable, watches};
use crate::model::failure::LEARNER;
use crate::model::{Request, Response};

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The hash of all events.
    pub trace_hash: u64,
    /// The number of events in the hash.
    pub events: u64,
    /// The simulated duration.
    pub virtual_us: u64,
    /// The numbers of calls made and of calls with a known outcome.
    pub calls: (usize, usize),
    /// The highest revision in a response.
    pub revision: i64,
    /// The number of process starts.
    pub starts: u64,
    /// The numbers of checkpoints and of committed entries that were compared between members.
    pub compared: (usize, usize),
    /// The coverage counters.
    pub coverage: Coverage,
    /// The trace's lines, unless they were printed.
    pub lines: String,
    /// The first violation found, if any.
    pub violation: Option<Violation>,
}

/// Runs a plan. Trace lines up to `level` are printed if `is_printed`, and returned otherwise.
pub fn run(plan: Plan, level: Level, is_printed: bool) -> Report {
    let mut world = World::new(plan, Trace::new(level, is_printed));
    let violation =
        world.run().and_then(|()| check_end(&mut world)).err().map(|violation| Violation {
            what: format!(
                "{}\nin the end: {}",
                violation.what,
                world.checks.describe(&world.members)
            ),
            ..violation
        });
    let is_known = |outcome: &Outcome| !matches!(outcome, Outcome::Unknown);
    let calls = &world.clients.history.calls;
    Report {
        trace_hash: world.trace.hash(),
        events: world.trace.events(),
        virtual_us: world.now_us,
        calls: (calls.len(), calls.iter().filter(|call| is_known(&call.outcome)).count()),
        revision: calls.iter().filter_map(|call| call.revision()).max().unwrap_or_default(),
        starts: world.starts,
        compared: world.checks.compared(),
        coverage: world.coverage,
        lines: world.trace.lines().to_string(),
        violation,
    }
}

/// Runs all checks that apply at the end of a run.
fn check_end(world: &mut World) -> Result<(), Violation> {
    if let Some(slot) = world.checks.left_behind(&world.members) {
        let what = format!("member {slot} lacks entries that the others have discarded");
        return Err(Violation::new("transfer", what));
    }
    checks::check_convergence(&world.members)?;
    let replayed = verify_history(world)?;
    let compactions = Compactions::of(&world.clients.history);
    compaction::check(&world.clients.history, &compactions)?;
    if let Some(rate_permille_max) = world.plan.clock_rate_permille_max() {
        leases::check(&world.clients.history, rate_permille_max)?;
    }
    if let Some(operator) = world.clients.operator_mut() {
        checks::check_members(&world.members, &operator.ledger)?;
    }
    for slot in &mut world.clients.slots {
        match &mut slot.program {
            Program::Watcher(watcher) => verify_watcher(watcher, &replayed, &compactions)?,
            Program::Maintainer(maintainer) => maintainer.check()?,
            _ => {}
        }
    }
    verify_liveness(world, &replayed)
}

fn verify_history(world: &World) -> Result<Replay, Violation> {
    let Program::Watcher(auditor) = &world.clients.slots[0].program else {
        unreachable!("the first client watches all keys")
    };
    let highest = world.clients.history.calls.iter().filter_map(|call| call.revision()).max();
    if auditor.next() <= highest.unwrap_or_default() {
        let what = format!("the watch on all keys is stuck at revision {}", auditor.next());
        return Err(Violation::new("liveness", what));
    }
    let replayed = durable::replay(&world.clients.history, &auditor.observed_events())?;
    linearizable::check(&world.clients.history, &replayed)?;
    Ok(replayed)
}

fn verify_watcher(
    watcher: &mut Watcher,
    replayed: &Replay,
    compactions: &Compactions,
) -> Result<(), Violation> {
    if let Some(last) = watcher.histories.last_mut() {
        last.is_complete = true;
    }
    if watcher.next() <= replayed.store.revision() {
        let what = format!(
            "watch {} is stuck at revision {} of {}",
            watcher.number(),
            watcher.next(),
            replayed.store.revision()
        );
        return Err(Violation::new("liveness", what));
    }
    watcher
        .histories
        .iter()
        .try_for_each(|history| watches::check(history, &replayed.store, compactions))
}

/// Checks that, after the faults end, calls succeed, every member serves the newest revision, and
/// every lease expires.
fn verify_liveness(world: &World, replayed: &Replay) -> Result<(), Violation> {
    let violation = |what: String| Err(Violation::new("liveness", what));
    let calm_us = world.plan.fault_us;
    let quiet_us = calm_us + world.plan.calm_us;
    let calls = &world.clients.history.calls;
    let is_served = |from_us: u64, to_us: u64| {
        calls.iter().any(|call| {
            from_us <= call.invoked_us && call.invoked_us < to_us && call.revision().is_some()
        })
    };
    // By this time, servers and clients have given up the calls from the fault phase.
    let settled_us = calm_us + world.plan.calm_us / 2;
    if !is_served(settled_us, quiet_us) {
        return violation(format!("no call was served between {settled_us} and {quiet_us} us"));
    }
    let mut probes = 0;
    for call in calls.iter().filter(|call| quiet_us <= call.invoked_us) {
        if let (Request::Range(_), Outcome::Refused(failure)) = (&call.request, &call.outcome) {
            // A learner's refusal counts as a completed probe. The `members` checker covers its
            // role.
            probes += usize::from(failure.is(LEARNER));
        }
        let Outcome::Done { revision, response } = &call.outcome else { continue };
        match (&call.request, response) {
            (Request::Range(_), Response::Range(_)) => {
                if *revision != replayed.store.revision() {
                    return violation(format!("the final probe is stale: {call:?}"));
                }
                probes += 1;
            }
            (Request::Leases, Response::Leases(ids)) if !ids.is_empty() => {
                return violation(format!("leases without renewals did not expire: {ids:?}"));
            }
            _ => {}
        }
    }
    let callers =
        world.clients.slots.iter().filter(|slot| matches!(slot.program, Program::Caller(_)));
    if probes < callers.count() {
        return violation(format!("only {probes} clients completed their final probe"));
    }
    Ok(())
}
