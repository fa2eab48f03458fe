//! Runs a few simulator seeds as part of `cargo test`. Each must pass all checks, and running it
//! twice must give the same hash of all simulated events.

use std::process::Command;

use api::ClusterVersion;
use shard::config::WriterRetention;
use sim::coverage::{Counter, Coverage};
use sim::focus::Focus;
use sim::plan::{Churn, FaultKind, KeyspacePlan, Paging, Plan, Shares};
use sim::run::run;
use sim::trace::Level;

fn smoke(members: usize, seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let again = format!("{} --seed {seed} --members {members}", env!("CARGO_BIN_EXE_sim"));
        let report = run(Plan::draw(seed, members), Level::Silent, false);
        assert_eq!(report.violation, None, "{again}");
        let second = run(Plan::draw(seed, members), Level::Silent, false);
        assert_eq!(report.trace_hash, second.trace_hash, "two runs of a seed differ: {again}");
    }
}

#[test]
fn seeds_of_one_member() {
    smoke(1, 0..20);
}

#[test]
fn seeds_of_three_members() {
    smoke(3, 0..24);
}

#[test]
fn a_panic_fails_its_seed_and_ends_the_run_unless_that_keeps_going() {
    for (option, count) in [(None, 2), (Some("--keep-going"), 3)] {
        let mut sim = Command::new(env!("CARGO_BIN_EXE_sim"));
        sim.args("--seeds 0..3 --members 1 --threads 1 --panic-in 1".split(' ')).args(option);
        let output = sim.output().expect("it was built");
        let [stdout, stderr] =
            [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(stderr.contains("\nseed 1 panicked; again: "), "{stderr}");
        assert!(stdout.starts_with(&format!("{count} seeds from 0,")), "{stdout}");
        assert!(stdout.ends_with("\nfailed seeds: [1]\n"), "{stdout}");
    }
}

/// Drawn plans have too few outstanding calls to fill a step, so this plan is written out.
#[test]
fn a_flood_of_writes_reaches_overlap_and_backpressure() {
    let mut plan = Plan::steady(1, 1);
    (plan.callers, plan.watchers, plan.pipeline) = (8, 0, 3_000);
    (plan.think_us, plan.value_size_bytes_max) = ((0, 0), 20);
    plan.shares = Shares { put: 1, read: 0, delete: 3, txn: 0, lease: 0, compact: 0, mistake: 0 };
    // With this latency all callers connect at their first attempt, so their bursts arrive within
    // a few steps of each other.
    (plan.conditions.latency_us, plan.conditions.jitter_us) = (130_000, 8);
    plan.sync_us = (100, 100);
    (plan.fault_us, plan.calm_us) = (600_000, 800_000);
    let report = run(plan, Level::Silent, false);
    assert_eq!(report.violation, None);
    for counter in [
        Counter::StepWait,
        Counter::StepContinue,
        Counter::StepWriteFirst,
        Counter::StepBackpressure,
        Counter::ReadPostponed,
    ] {
        assert!(0 < report.coverage.count(counter), "no {counter:?}: {}", report.coverage);
    }
}

/// The network's latency makes the clients slower than the member, which coalescing requires.
#[test]
fn bulk_writes_are_coalesced_with_one_and_three_members() {
    // Each member sees only its own callers, so three members need more of them.
    for (members, callers) in [(1, 8), (3, 16)] {
        let mut plan = Plan::steady(1, members);
        (plan.callers, plan.watchers, plan.pipeline) = (callers, 0, 64);
        (plan.think_us, plan.value_size_bytes_max) = ((0, 0), 20);
        plan.shares =
            Shares { put: 1, read: 0, delete: 0, txn: 0, lease: 0, compact: 0, mistake: 0 };
        (plan.conditions.latency_us, plan.conditions.jitter_us) = (3_000, 8);
        plan.sync_us = (100, 100);
        (plan.fault_us, plan.calm_us) = (600_000, 800_000);
        let report = run(plan, Level::Silent, false);
        assert_eq!(report.violation, None);
        for counter in [Counter::StepCoalesce, Counter::ReadPostponed] {
            assert!(0 < report.coverage.count(counter), "no {counter:?}: {}", report.coverage);
        }
    }
}

#[test]
fn pages_that_rot_are_repaired_and_stores_that_diverge_are_reseeded() {
    for (focus, counter) in
        [(Focus::Decay, Counter::PageRepaired), (Focus::Divergence, Counter::Reseed)]
    {
        let mut coverage = Coverage::default();
        for seed in 0..3 {
            let report = run(Plan::focused(seed, 3, focus), Level::Silent, false);
            assert_eq!(report.violation, None, "seed {seed}, {focus:?}");
            coverage.merge(&report.coverage);
        }
        assert!(0 < coverage.count(counter), "{focus:?}: {coverage}");
    }
}

/// The store has a few pages, and each rots more often than the scrub reads it back.
#[test]
fn the_third_repair_of_a_page_lasts() {
    let mut plan = Plan::steady(1, 3);
    (plan.fault_us, plan.keys, plan.think_us) = (8_000_000, 2, (200_000, 400_000));
    (plan.paging.scrub_bytes_per_s, plan.paging.scrub_interval_us) =
        (Paging::SCRUB_BYTES_PER_S, 1_000_000);
    plan.interval_bytes_max = 1 << 10;
    plan.faults = vec![(FaultKind::LiveRot, 1_000)];
    let report = run(plan, Level::Silent, false);
    assert_eq!(report.violation, None);
    assert!(3 <= report.coverage.count(Counter::PageRepaired), "{}", report.coverage);
}

#[test]
fn repeated_writes_apply_once_also_when_their_writers_are_forgotten() {
    let mut coverage = Coverage::default();
    for (seed, focus) in [(0, Focus::Duels), (1, Focus::Power), (2, Focus::Rot)] {
        let mut plan = Plan::focused(seed, 3, focus);
        (plan.grpc_permille, plan.keyspaces) = (0, None);
        if seed == 0 {
            plan.writer_retention = WriterRetention { idle_us: 100_000, size_bytes_min: 0 };
        }
        let report = run(plan, Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        coverage.merge(&report.coverage);
    }
    for counter in [Counter::WriteRepeated, Counter::WriteForgotten, Counter::PowerCut] {
        assert!(0 < coverage.count(counter), "no {counter:?}: {coverage}");
    }
}

/// Which seed reaches which case changes with the code, so seeds run until all cases are reached.
#[test]
fn computed_puts_listings_and_fences_hold_through_faults() {
    let mut unreached = vec![
        Counter::Added,
        Counter::SumOutOfBounds,
        Counter::Appended,
        Counter::Claimed,
        Counter::ClaimRepeated,
        Counter::PutWithTtl,
        Counter::ComputedRepeated,
        Counter::ComputedOverGrpc,
        Counter::ComputedInShard,
        Counter::FolderListed,
        Counter::FencedWrite,
        Counter::FencedWriteRefused,
        Counter::RaiseRefused,
    ];
    for seed in 1..=32 {
        let mut plan = changing_keyspaces(seed);
        let keyspaces = plan.keyspaces.as_mut().expect("they were added");
        (keyspaces.has_auth, keyspaces.ends_with_loss) = (false, false);
        (plan.coordination_permille, plan.grpc_permille, plan.keys) = (900, 250, 8);
        (plan.callers, plan.think_us, plan.fault_us) = (5, (5_000, 50_000), 5_000_000);
        let report = run(plan, Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        unreached.retain(|counter| report.coverage.count(*counter) == 0);
        if unreached.is_empty() {
            return;
        }
    }
    panic!("no seed reached {unreached:?}");
}

/// The member waits for the rest of a request, or the only caller for the rest of a response, when the faults end.
#[test]
fn a_caller_whose_connection_has_lost_bytes_is_served_after_the_faults() {
    for seed in 0..4 {
        let mut plan = Plan::steady(seed, 1);
        (plan.callers, plan.fault_us, plan.calm_us) = (1, 3_000_000, 6_500_000);
        plan.conditions.excise_per_million = 20_000;
        assert_eq!(run(plan, Level::Silent, false).violation, None, "seed {seed}");
    }
}

#[test]
fn a_copy_of_a_member_gives_way_to_its_original() {
    let mut unreached = vec![Counter::CopyRefused, Counter::CopyReplaced, Counter::HostedCall];
    for seed in 0..16 {
        let report = run(Plan::focused(seed, 3, Focus::Copies), Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        unreached.retain(|counter| report.coverage.count(*counter) == 0);
        if unreached.is_empty() {
            return;
        }
    }
    panic!("no seed reached {unreached:?}");
}

#[test]
fn members_apply_promptly_while_watches_overload_them() {
    let plan = Plan::focused(7, 3, Focus::Watches);
    assert!(plan.has_watch_overload);
    assert_eq!(run(plan, Level::Silent, false).violation, None);
}

#[test]
fn clients_are_served_during_an_outage() {
    let mut coverage = Coverage::default();
    // In the last, leadership keeps moving while a follower's disk hangs.
    for (seed, members) in [(0, 3), (2, 3), (3, 5), (1_798_700_752, 3)] {
        let report = run(Plan::focused(seed, members, Focus::Outage), Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(0 < report.coverage.count(Counter::OutageChecked), "seed {seed}");
        coverage.merge(&report.coverage);
    }
    assert!(0 < coverage.count(Counter::ConnectionDied), "{coverage}");
}

#[test]
fn calls_wait_evenly_on_disks_with_few_requests_per_second() {
    for (seed, members) in [(0, 1), (1, 3), (2, 3)] {
        let report = run(Plan::focused(seed, members, Focus::Iops), Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(0 < report.coverage.count(Counter::DiskLimited), "seed {seed}");
    }
}

/// A follower has a much smaller WAL share than the leader, whose disk is slow.
#[test]
fn calls_wait_evenly_while_a_follower_ends_the_intervals() {
    let report = run(Plan::focused(202_701_040_678, 3, Focus::Iops), Level::Silent, false);
    assert_eq!(report.violation, None);
}

/// The leader has few resident pages and slow reads, and is thousands of entries behind when the clients stop.
#[test]
fn leases_expire_once_a_slow_leader_has_applied_its_log() {
    let report = run(Plan::focused(92_948_613_188_514, 3, Focus::Intervals), Level::Silent, false);
    assert_eq!(report.violation, None);
}

/// A follower has memory for three unwritten pages and slow syncs, and restarts far behind.
#[test]
fn a_follower_that_writes_early_after_each_entry_catches_up() {
    let report = run(Plan::focused(435, 3, Focus::Intervals), Level::Silent, false);
    assert_eq!(report.violation, None);
}

#[test]
fn a_full_store_drops_its_events_through_faults() {
    for (seed, members) in [(0, 1), (1, 3), (2, 3)] {
        let report = run(Plan::focused(seed, members, Focus::Full), Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(0 < report.coverage.count(Counter::EventsDropped), "seed {seed}");
        assert!(seed != 1 || 0 < report.coverage.count(Counter::AlarmEnded), "no client disarms");
    }
}

#[test]
fn a_standby_copies_its_source_and_is_promoted() {
    let mut coverage = Coverage::default();
    // In the last two, one step changes a key many times while its history is not in memory.
    for (seed, members) in [(0, 1), (1, 3), (2, 3), (320, 1), (381, 3)] {
        let report = run(Plan::focused(seed, members, Focus::Standby), Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        coverage.merge(&report.coverage);
    }
    for counter in [Counter::StandbyStep, Counter::StandbyEvents, Counter::Kill] {
        assert!(0 < coverage.count(counter), "no {counter:?}: {coverage}");
    }
}

#[test]
fn long_intervals_are_written_early_through_power_cuts_and_rot() {
    let mut unreached = vec![Counter::EarlyWrites, Counter::EarlyWriteRebuilt, Counter::PowerCut];
    for seed in 0..24 {
        let mut plan = Plan::focused(seed, 3, Focus::Intervals);
        plan.faults = vec![(FaultKind::PowerCut, 1_500_000), (FaultKind::LiveRot, 50_000)];
        (plan.churn, plan.keyspaces, plan.fault_us) = (None, None, 5_000_000);
        let report = run(plan, Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        unreached.retain(|counter| report.coverage.count(*counter) == 0);
        if 2 <= seed && unreached.is_empty() {
            return;
        }
    }
    panic!("no seed reached {unreached:?}");
}

/// Writes arrive during the replay that rebuilds a corrupt early write.
#[test]
fn a_replay_refuses_no_write_and_does_not_block() {
    // These seeds write thousands of batches early, so a change of their traces rarely spares them all.
    let has_rebuilt = |seed| {
        let report = run(Plan::focused(seed, 3, Focus::Intervals), Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        0 < report.coverage.count(Counter::EarlyWriteRebuilt)
    };
    assert!([27, 22, 17, 36].into_iter().any(has_rebuilt), "no seed reached a rebuild");
}

#[test]
fn failed_writes_that_stay_in_the_cache_are_not_recovered() {
    let mut coverage = Coverage::default();
    for (seed, members) in [(0, 1), (1, 1), (2, 1), (3, 1), (4, 1), (5, 3)] {
        let mut plan = Plan::steady(seed, members);
        (plan.fault_us, plan.think_us) = (10_000_000, (20_000, 80_000));
        // A frame of several sectors rarely survives whole.
        (plan.value_size_bytes_max, plan.keys, plan.watchers) = (2_000, 8, 0);
        (plan.shares.put, plan.shares.read, plan.shares.txn) = (100, 5, 0);
        (plan.election_timeout_us, plan.heartbeat_interval_us) = (300_000, 30_000);
        plan.faults = vec![
            (FaultKind::IoError, 1_500_000),
            (FaultKind::Stop, 6_000_000),
            (FaultKind::PowerCut, 6_000_000),
        ];
        let report = run(plan, Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        coverage.merge(&report.coverage);
    }
    assert!(0 < coverage.count(Counter::FailedWriteCached), "{coverage}");
}

#[test]
fn backups_outlive_compactions() {
    let mut coverage = Coverage::default();
    for seed in 0..2 {
        let mut plan = Plan::focused(seed, 3, Focus::Watches);
        plan.faults = vec![(FaultKind::PowerCut, 2_000_000)];
        (plan.churn, plan.maintenance_us) = (None, Some(2_000_000));
        (plan.keys, plan.value_size_bytes_max) = (200, 40_000);
        (plan.shares.delete, plan.shares.txn, plan.watchers) = (0, 0, 0);
        plan.think_us = (20_000, 100_000);
        let report = run(plan, Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        coverage.merge(&report.coverage);
    }
    for counter in [Counter::BackupOutlivedCompaction, Counter::SpillRead] {
        assert!(0 < coverage.count(counter), "no {counter:?}: {coverage}");
    }
}

#[test]
fn stores_larger_than_memory_are_served_without_blocking() {
    let mut coverage = Coverage::default();
    for seed in 0..2 {
        let mut plan = Plan::focused(seed, 3, Focus::Paging);
        plan.paging.resident_pages = Paging::FEW_PAGES;
        plan.paging.scrub_bytes_per_s = Paging::SCRUB_BYTES_PER_S;
        plan.faults = vec![
            (FaultKind::DroppedPages, 200_000),
            (FaultKind::HungReads, 1_500_000),
            (FaultKind::PowerCut, 2_000_000),
            (FaultKind::LiveRot, 100_000),
        ];
        (plan.churn, plan.maintenance_us) = (None, Some(300_000));
        let report = run(plan, Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        coverage.merge(&report.coverage);
    }
    for counter in [
        Counter::ColdStart,
        Counter::PageEvicted,
        Counter::PageDropped,
        Counter::PageFault,
        Counter::Fetch,
        Counter::FetchOvertook,
        Counter::DirectRead,
        Counter::ReadHung,
        Counter::PageDecayed,
        Counter::ScrubbedDisk,
        Counter::MaintenanceRequest,
    ] {
        assert!(0 < coverage.count(counter), "no {counter:?}: {coverage}");
    }
}

fn changing_keyspaces(seed: u64) -> Plan {
    let mut plan = Plan::steady(seed, 3);
    plan.add_keyspaces();
    plan.keyspaces = Some(KeyspacePlan {
        mean_us: 200_000,
        groups_max: 3,
        drop_permille: 300,
        restore_permille: 0,
        first_version: Some(ClusterVersion::V2),
        has_auth: true,
        changes_cores: true,
        ends_with_loss: true,
    });
    (plan.cores_max, plan.grpc_permille, plan.think_us) = (3, 500, (10_000, 100_000));
    (plan.election_timeout_us, plan.heartbeat_interval_us) = (300_000, 30_000);
    (plan.fault_us, plan.calm_us) = (8_000_000, 6_000_000);
    plan.faults = vec![(FaultKind::Kill, 2_000_000), (FaultKind::PowerCut, 3_000_000)];
    plan
}

/// Which seed reaches which case changes with the code, so seeds run until all cases are reached.
#[test]
fn keyspaces_are_created_used_moved_and_dropped() {
    let mut unreached = vec![
        Counter::VersionSwitched,
        Counter::HostedCall,
        Counter::GroupRemoved,
        Counter::KeyspaceUpdated,
        Counter::HandOver,
        Counter::WalUpdatedForMove,
    ];
    for seed in 1..=16 {
        let report = run(changing_keyspaces(seed), Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        unreached.retain(|counter| report.coverage.count(*counter) == 0);
        if unreached.is_empty() {
            return;
        }
    }
    panic!("no seed reached {unreached:?}");
}

#[test]
fn keyspaces_are_restored_through_faults() {
    let mut unreached = vec![
        Counter::RestoredShard,
        Counter::RestoredWithAuth,
        Counter::RestoreAbandoned,
        Counter::RefusedDuringRestore,
        Counter::BackupRead,
        Counter::BatchRepeated,
        Counter::BatchAfterWrites,
        Counter::ForeignBatchRefused,
        Counter::PowerCut,
    ];
    for seed in 1..=16 {
        let mut plan = changing_keyspaces(seed);
        let keyspaces = plan.keyspaces.as_mut().expect("they were added");
        (keyspaces.restore_permille, keyspaces.drop_permille) = (1_000, 0);
        let report = run(plan, Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        unreached.retain(|counter| report.coverage.count(*counter) == 0);
        if unreached.is_empty() {
            return;
        }
    }
    panic!("no seed reached {unreached:?}");
}

/// In this seed, one batch changes a key many times while its history is not in memory.
#[test]
fn a_restore_waits_for_its_pages() {
    let report = run(Plan::focused(43, 3, Focus::Restores), Level::Silent, false);
    assert_eq!(report.violation, None);
    assert!(0 < report.coverage.count(Counter::GroupRestored), "{}", report.coverage);
}

#[test]
fn old_groups_with_long_logs_are_raised_through_faults() {
    let mut coverage = Coverage::default();
    for seed in 0..8 {
        let report = run(Plan::focused(seed, 3, Focus::Raise), Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(0 < report.coverage.count(Counter::VersionSwitched), "seed {seed}");
        coverage.merge(&report.coverage);
    }
    assert!(2_000 < coverage.count(Counter::OldEntry), "{coverage}");
    for counter in [Counter::Repacked, Counter::PowerCut, Counter::FixedCall] {
        assert!(0 < coverage.count(counter), "no {counter:?}: {coverage}");
    }
}

#[test]
fn a_first_leader_without_space_for_a_keyspace_serves_without_it() {
    let report = run(Plan::focused(202_701_083_021, 3, Focus::Keyspaces), Level::Silent, false);
    assert_eq!(report.violation, None);
}

#[test]
fn a_core_that_has_not_received_the_cluster_version_yet_refuses_no_call_for_it() {
    let report = run(Plan::focused(2_027_010_442_612, 3, Focus::Duels), Level::Silent, false);
    assert_eq!(report.violation, None);
}

#[test]
fn members_with_little_space_tighten_lazy_sweeps_through_power_cuts() {
    let mut tightened = 0;
    for seed in 0..6 {
        let report = run(Plan::focused(seed, 3, Focus::Sweeps), Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        tightened += report.coverage.count(Counter::SweepRequested);
    }
    assert!(0 < tightened);
}

#[test]
fn a_fixed_keyspace_serves_through_faults_and_membership_changes() {
    assert!((0..20).any(|seed| Plan::draw(seed, 3).has_fixed_keyspace));
    let mut coverage = Coverage::default();
    for seed in 0..3 {
        let mut plan = Plan::steady(seed, 3);
        (plan.has_fixed_keyspace, plan.is_strict_reconfig) = (true, false);
        (plan.cores_max, plan.grpc_permille, plan.think_us) = (2, 500, (10_000, 100_000));
        (plan.election_timeout_us, plan.heartbeat_interval_us) = (300_000, 30_000);
        (plan.fault_us, plan.calm_us) = (20_000_000, 6_500_000);
        plan.faults = vec![(FaultKind::Kill, 6_000_000), (FaultKind::PowerCut, 6_000_000)];
        plan.churn =
            Some(Churn { mean_us: 300_000, members_max: 4, voters_min: 3, has_wipes: false });
        let report = run(plan, Level::Silent, false);
        assert_eq!(report.violation, None, "seed {seed}");
        coverage.merge(&report.coverage);
    }
    for counter in [
        Counter::FixedCall,
        Counter::HandOver,
        Counter::PowerCut,
        Counter::LearnerAdded,
        Counter::MemberRemoved,
    ] {
        assert!(0 < coverage.count(counter), "no {counter:?}: {coverage}");
    }
}
