//! Tests the hosted groups of a whole cluster, with simulator runs that have one kind of event each.
//! In a drawn run, restarts and elections often wake a group that has missed such an event.

use sim::coverage::{Counter, Coverage};
use sim::plan::{Churn, FaultKind, KeyspacePlan, Plan};
use sim::run::{Report, run};
use sim::trace::Level;
use sim::world::hosting::Loss;

/// A short run with little load and no faults.
pub fn quiet_plan(seed: u64) -> Plan {
    let mut plan = Plan::steady(seed, 3);
    plan.keyspaces = Some(KeyspacePlan {
        mean_us: 50_000,
        groups_max: 3,
        drop_permille: 0,
        restore_permille: 0,
        first_version: None,
        has_auth: false,
        changes_cores: false,
        ends_with_loss: false,
    });
    (plan.watchers, plan.think_us) = (0, (100_000, 300_000));
    (plan.election_timeout_us, plan.heartbeat_interval_us) = (300_000, 30_000);
    (plan.fault_us, plan.calm_us) = (2_000_000, 4_000_000);
    plan
}

/// Runs a plan, which must pass the simulator's checks and have `event`.
#[track_caller]
fn run_with(plan: Plan, event: Counter) -> Report {
    let (seed, report) = (plan.seed, run(plan, Level::Faults, false));
    assert_eq!(report.violation, None, "seed {seed}");
    assert!(0 < report.coverage.count(event), "seed {seed} has no {event:?}");
    report
}

/// Each kind of loss gets several seeds, because the lost member may lead no hosted group.
#[test]
fn quiescent_groups_replace_a_lost_leader() {
    for seed in 0..4 * Loss::ALL.len() as u64 {
        let mut plan = quiet_plan(seed);
        plan.keyspaces.as_mut().unwrap().ends_with_loss = true;
        run_with(plan, Counter::QuiescentMemberLost);
    }
}

/// A probe at any member follows each change at once, and members restart with older catalogs.
#[test]
fn authentication_reaches_every_group_that_is_not_marked_open() {
    for seed in 0..6 {
        let mut plan = quiet_plan(seed);
        plan.keyspaces.as_mut().unwrap().has_auth = true;
        plan.has_fixed_keyspace = seed % 2 == 0;
        (plan.fault_us, plan.faults) = (20_000_000, vec![(FaultKind::Kill, 4_000_000)]);
        run_with(plan, Counter::KeyspaceProtected);
    }
}

#[test]
fn running_groups_follow_a_membership_change() {
    for seed in 0..2 {
        let mut plan = quiet_plan(seed);
        (plan.fault_us, plan.is_strict_reconfig) = (30_000_000, false);
        plan.churn =
            Some(Churn { mean_us: 2_000_000, members_max: 4, voters_min: 2, has_wipes: false });
        run_with(plan, Counter::MemberRemoved);
    }
}

/// The simulator checks at the end that each such member votes in every group, unless it was removed.
#[test]
fn joining_members_are_promoted_through_faults_and_absent_ones_are_removed() {
    let mut coverage = Coverage::default();
    for seed in 0..4 {
        let mut plan = quiet_plan(seed);
        (plan.fault_us, plan.calm_us, plan.is_strict_reconfig) = (25_000_000, 8_000_000, false);
        plan.faults = vec![(FaultKind::Kill, 5_000_000), (FaultKind::Isolate, 5_000_000)];
        plan.churn =
            Some(Churn { mean_us: 300_000, members_max: 5, voters_min: 2, has_wipes: false });
        coverage.merge(&run_with(plan, Counter::MemberRemoved).coverage);
    }
    for counter in [Counter::MemberJoined, Counter::AbsentMemberJoined] {
        assert!(0 < coverage.count(counter), "no {counter:?}: {coverage}");
    }
}

#[test]
fn every_group_that_a_copy_sets_back_notices_it() {
    for seed in 0..3 {
        let mut plan = quiet_plan(seed);
        plan.has_fixed_keyspace = true;
        // The first fault takes the copy, and the second restores it. The member restarts before
        // the third.
        (plan.fault_us, plan.faults) = (42_000_000, vec![(FaultKind::Rollback, 14_000_000)]);
        let lines = run_with(plan, Counter::RolledBack).lines;
        let first = lines.split(" is rolled back in ").nth(1).unwrap();
        let groups: usize = first.split(' ').next().unwrap().parse().unwrap();
        let warnings = first.matches("the data directory is older than a peer remembers").count();
        assert_eq!(warnings, groups, "seed {seed}");
    }
}
