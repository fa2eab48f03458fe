//! Executes one simulator run from its settings (`Plan`) to its end. Then runs the correctness
//! checks that need the complete record of client calls.

use super::availability;
use super::clients::tenant::Tenant;
use super::clients::watcher::Watcher;
use super::clients::{Clients, Program};
use super::coverage::{Counter, Coverage};
use super::plan::Plan;
use super::trace::{Level, Trace};
use super::world::checks::name_group;
use super::world::group::Group;
use super::world::{World, checks, hosted_checks};
use crate::check::compaction::{self, Compactions};
use crate::check::durable::{self, Replay};
use crate::check::history::{Call, History, NEVER_US, Outcome};
use crate::check::raises::Marked;
use crate::check::{Violation, cuts, fences, leases, linearizable, watches};
use crate::model::failure::{CORRUPT, LEARNER, NO_SPACE};
use crate::model::{Request, Response, Store};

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
    /// The number of all members' WAL writes, and their bytes.
    pub wal_writes: (u64, u64),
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
    let violation = world
        .run()
        .and_then(|()| if world.tie.is_reached() { Ok(()) } else { check_end(&mut world) })
        .err()
        .map(|mut violation| {
            for group in groups_of(&world) {
                let state = world.checks.describe(&world.members, group);
                violation.what += &format!("\n{group} in the end: {state}");
            }
            violation
        });
    let is_known = |outcome: &Outcome| !matches!(outcome, Outcome::Unknown);
    for Tenant { group, is_anonymous, history, .. } in &world.clients.tenants[1..] {
        let calls = history.calls.iter().filter(|call| *is_anonymous || call.revision().is_some());
        let counter = match group {
            Group::Fixed => Counter::FixedCall,
            _ if *is_anonymous => Counter::AnonymousCall,
            _ => Counter::HostedCall,
        };
        world.coverage.add_many(counter, calls.count() as u64);
    }
    let calls: Vec<_> = world.clients.tenants.iter().flat_map(|it| &it.history.calls).collect();
    Report {
        trace_hash: world.trace.hash(),
        events: world.trace.events(),
        virtual_us: world.now_us,
        calls: (calls.len(), calls.iter().filter(|call| is_known(&call.outcome)).count()),
        revision: calls.iter().filter_map(|call| call.revision()).max().unwrap_or_default(),
        starts: world.starts,
        wal_writes: world.wal_writes,
        compared: world.checks.compared(),
        coverage: world.coverage,
        lines: world.trace.lines().to_string(),
        violation,
    }
}

/// The groups that exist.
fn groups_of(world: &World) -> Vec<Group> {
    let hosted = world.clients.keyspaces.existing_groups().into_iter().map(Group::Hosted);
    world.plan.owners().iter().copied().chain(hosted).collect()
}

/// Runs all checks that apply at the end of a run.
fn check_end(world: &mut World) -> Result<(), Violation> {
    super::faults::copy::check_end(&world.members)?;
    for group in groups_of(world) {
        if let Some(slot) = world.checks.left_behind(&world.members, group) {
            let what =
                format!("member {slot} lacks entries of {group} that the others have discarded");
            return Err(Violation::new("transfer", what));
        }
        name_group(group, checks::check_convergence(&world.members, group))?;
    }
    if let Some(standby) = &world.standby {
        return standby.check_end(world.members.present());
    }
    for tenant in 0..world.clients.tenants.len() {
        name_group(world.clients.tenants[tenant].group, check_tenant(world, tenant))?;
    }
    check_cuts(&world.clients)?;
    if let Some(operator) = world.clients.operator_mut() {
        checks::check_members(&world.members, &operator.ledger)?;
    }
    checks::check_mirrors(&world.members)?;
    if world.plan.keyspaces.is_some() {
        world.clients.keyspaces.check()?;
        let existing = world.clients.keyspaces.existing_groups();
        world.checks.hosted.check_end(&world.members, &existing)?;
        hosted_checks::check_quotas(&world.members)?;
        hosted_checks::check_wal_sizes(&world.members, entry_bytes_max(world))?;
    }
    Ok(())
}

/// Compares each cut with the calls to all shards of its keyspace.
fn check_cuts(clients: &Clients) -> Result<(), Violation> {
    let keyspace_of = |tenant: &Tenant| tenant.group.hosted().map(|id| id.created_index());
    for slot in &clients.slots {
        let Program::Cutter(cutter) = &slot.program else { continue };
        let own = &clients.tenants[slot.tenant];
        let shards = clients.tenants.iter().filter(|it| keyspace_of(it) == keyspace_of(own));
        if shards.clone().any(|it| it.is_anonymous) && !cutter.cuts.is_empty() {
            return Err(Violation::new("cuts", format!("{} was cut without a login", own.group)));
        }
        let histories: Vec<_> =
            shards.filter(|it| !it.is_anonymous).map(|it| &it.history).collect();
        name_group(own.group, cutter.cuts.iter().try_for_each(|cut| cuts::check(cut, &histories)))?;
    }
    Ok(())
}

/// An upper bound on the size of all log entries of a run.
fn entry_bytes_max(world: &World) -> u64 {
    let calls = world.clients.tenants.iter().flat_map(|tenant| &tenant.history.calls);
    let values = calls.map(|call| match &call.request {
        Request::Put(put) => put.value.len(),
        Request::Txn(_) | Request::Extended(_) => {
            TXN_PUTS_MAX * (ENTRY_OVERHEAD_BYTES + world.plan.value_size_bytes_max)
        }
        _ => 0,
    });
    let batches = world.clients.slots.iter().map(|slot| match &slot.program {
        Program::Restorer(restorer) => restorer.sent_bytes,
        _ => 0,
    });
    values.map(|size_bytes| (ENTRY_OVERHEAD_BYTES + size_bytes) as u64).chain(batches).sum()
}

/// Drops the calls that a member rightly refused because it had lost a page. They must have no effect.
fn excuse_lost_pages(world: &mut World, tenant: usize) {
    let mut calls = std::mem::take(&mut world.clients.tenants[tenant].history.calls);
    calls.retain(|call| {
        let is_refused = matches!(&call.outcome, Outcome::Refused(it) if it.is(CORRUPT));
        !(is_refused && world.checks.lost_pages.contains(&world.clients.member_of(call.connection)))
    });
    world.clients.tenants[tenant].history.calls = calls;
}

/// Drops the calls that were refused because of a small quota. They must have no effect.
fn excuse_full_store(world: &mut World, tenant: usize) {
    if world.plan.small_quota.is_some() {
        let calls = &mut world.clients.tenants[tenant].history.calls;
        calls.retain(|call| match &call.outcome {
            Outcome::Refused(it) if it.message.starts_with(api::backlog::PAUSED) => {
                !matches!(call.request, Request::Extended(_))
            }
            Outcome::Refused(it) => !it.is(NO_SPACE),
            _ => true,
        });
    }
}

/// Checks a group's restore, if it had one, and prepares its calls for the other checkers.
fn check_restore(clients: &mut Clients, tenant: usize) -> Result<(), Violation> {
    let is_dropped = clients.is_dropped(tenant);
    let own = clients.slots.iter().filter(|slot| slot.tenant == tenant);
    let mut programs = own.map(|slot| &slot.program);
    let Some(Program::Watcher(auditor)) = programs.next() else { return Ok(()) };
    for program in programs {
        if let Program::Restorer(restorer) = program {
            let (restore, history) =
                (restorer.check(is_dropped)?, &mut clients.tenants[tenant].history);
            restore.check(history, &auditor.histories)?;
            restore.explain(history);
        }
    }
    Ok(())
}

/// Checks the calls and the watches of one group's clients.
fn check_tenant(world: &mut World, tenant: usize) -> Result<(), Violation> {
    excuse_lost_pages(world, tenant);
    excuse_full_store(world, tenant);
    check_restore(&mut world.clients, tenant)?;
    let Tenant { is_anonymous, history, backup, inherited, .. } = &world.clients.tenants[tenant];
    if *is_anonymous {
        let Some(call) = history.calls.iter().find(|call| call.revision().is_some()) else {
            return Ok(());
        };
        return Err(Violation::new("keyspaces", format!("{call:?} was served without a login")));
    }
    if let Some(rate_permille_max) = world.plan.clock_rate_permille_max() {
        leases::check(history, rate_permille_max)?;
    }
    let auditor = world.clients.slots.iter().find(|slot| slot.tenant == tenant);
    let Some(Program::Watcher(auditor)) = auditor.map(|slot| &slot.program) else {
        unreachable!("a tenant's first client watches all keys")
    };
    let restored = backup.as_ref().map(|backup| &backup.store).or(inherited.as_ref());
    let marked = world.checks.marked.get(&world.clients.tenants[tenant].group);
    if world.clients.is_dropped(tenant) {
        return verify_history(&audited_part(history, auditor), auditor, restored, marked)
            .map(|_| ());
    }
    let (replayed, mut compactions) = verify_history(history, auditor, restored, marked)?;
    compactions.may_drop_events = world.plan.small_quota.is_some();
    crate::faults::volume::check(world, &history.calls)?;
    if availability::check(world, tenant, auditor)? {
        world.coverage.add(Counter::OutageChecked);
    }
    for slot in world.clients.slots.iter_mut().filter(|slot| slot.tenant == tenant) {
        match &mut slot.program {
            Program::Watcher(watcher) => verify_watcher(watcher, &replayed, &compactions)?,
            Program::Caller(caller) if !world.plan.may_forget_writers() => {
                if let Some(slot) = caller.repeats.forgotten.first() {
                    return Err(Violation::new(
                        "repeats",
                        format!("call {slot} was forgotten without a cause"),
                    ));
                }
            }
            Program::Maintainer(maintainer) => maintainer.check()?,
            Program::Downloader(downloader) => downloader.check(&replayed.store)?,
            Program::Cutter(cutter) => cutter.check_backups(&replayed.store)?,
            _ => {}
        }
    }
    verify_liveness(world, tenant, &replayed)
}

/// The history of a dropped keyspace, whose last revisions the watch on all keys may have missed.
/// Whatever returned before a write that the watch has seen began, the watch has seen too. The
/// outcomes of later calls count as unknown.
fn audited_part(history: &History, auditor: &Watcher) -> History {
    let is_audited = |call: &&Call| call.is_effective() && call.revision() < Some(auditor.next());
    let end_us = history.calls.iter().filter(is_audited).map(|call| call.invoked_us).max();
    let messages = auditor.histories.iter().flat_map(|history| &history.messages);
    let received_us = messages.map(|(at_us, _)| *at_us).max().unwrap_or_default();
    let calls = history.calls.iter().filter(|call| call.invoked_us <= received_us).map(|call| {
        match Some(call.returned_us) < end_us || is_audited(&call) {
            true => call.clone(),
            false => Call { returned_us: NEVER_US, outcome: Outcome::Unknown, ..call.clone() },
        }
    });
    History { calls: calls.collect() }
}

fn verify_history(
    history: &History,
    auditor: &Watcher,
    restored: Option<&Store>,
    marked: Option<&Marked>,
) -> Result<(Replay, Compactions), Violation> {
    let highest = history.calls.iter().filter_map(|call| call.revision()).max();
    if auditor.next() <= highest.unwrap_or_default() {
        let what = format!("the watch on all keys is stuck at revision {}", auditor.next());
        return Err(Violation::new("liveness", what));
    }
    let mut events = auditor.observed_events();
    if let Some(marked) = marked {
        marked.complete(&mut events, auditor.next());
    }
    let raises = marked.map_or(Vec::new(), |marked| marked.raises(&auditor.histories));
    // The checker of watches compares the events of a backup.
    events.retain(|event| restored.is_none_or(|store| store.revision() < event.mod_revision));
    let replayed =
        durable::replay_from(restored.cloned().unwrap_or_default(), history, &events, &raises)?;
    linearizable::check(history, &replayed)?;
    fences::check(history, &replayed)?;
    let mut compactions = Compactions::of(history);
    compactions.add_raises(&raises, history);
    compaction::check(history, &compactions)?;
    Ok((replayed, compactions))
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
fn verify_liveness(world: &World, tenant: usize, replayed: &Replay) -> Result<(), Violation> {
    let violation = |what: String| Err(Violation::new("liveness", what));
    let calm_us = world.plan.fault_us;
    let quiet_us = calm_us + world.plan.calm_us;
    let Tenant { history: History { calls }, busy_since_us, .. } = &world.clients.tenants[tenant];
    let is_served = |from_us: u64, to_us: u64| {
        calls.iter().any(|call| {
            from_us <= call.invoked_us && call.invoked_us < to_us && call.revision().is_some()
        })
    };
    // By this time, servers and clients have given up the calls from the fault phase.
    let settled_us = calm_us + world.plan.calm_us / 2;
    let is_busy = tenant == 0 || busy_since_us.is_some_and(|since_us| since_us < calm_us);
    if is_busy && !is_served(settled_us, quiet_us) {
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
    if probes < world.clients.callers_of(tenant) {
        return violation(format!("only {probes} clients completed their final probe"));
    }
    Ok(())
}

/// The most puts in a transaction of the workload, and what an entry takes besides its values.
const TXN_PUTS_MAX: usize = 8;
const ENTRY_OVERHEAD_BYTES: usize = 128;
