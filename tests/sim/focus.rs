//! Implements `sim --focus`, which biases simulator runs towards one area, such as elections or
//! disk corruption.
//!
//! A run's settings (its plan) are first drawn from the seed as usual. Only those that matter to
//! the area are then adjusted, so the others still vary from seed to seed.

use super::faults::outage::{self, OutageKind};
use super::faults::volume::RequestLimit;
use super::plan::{
    CORRUPTIONS, Churn, FaultKind, KeyspacePlan, Paging, Plan, VOTERS_MIN_WITH_CORRUPTION,
    needs_peers,
};
use super::random::Random;

/// The area that a seed concentrates on. Focused runs are shorter and have more of the faults and
/// calls that their area needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Focus {
    /// No focus: every setting is random
    #[default]
    Swarm,
    /// Elections, competing leaders and stale leaders
    Duels,
    /// Power cuts and slow disks
    Power,
    /// Leases across leader changes
    Leases,
    /// Watches that reconnect and catch up, with compaction, or that overload the cores
    Watches,
    /// Bit rot on one disk, and members that fall far behind
    Rot,
    /// Lost writes, misdirected writes and read errors on one disk
    Disk,
    /// Bit rot in the pages of a running member
    Decay,
    /// One store that differs from the others
    Divergence,
    /// Membership changes across leader changes
    Members,
    /// Data directories restored from copies, and forced clusters
    Recovery,
    /// Stores larger than memory, slow reads, and pages that decay on the disk
    Paging,
    /// Keyspaces that are created and dropped, whose groups share cores
    Keyspaces,
    /// A standby that copies a source, and is promoted
    Standby,
    /// Long checkpoint intervals, which some members must write early
    Intervals,
    /// Links, connections and disks that stay broken, while clients must be served
    Outage,
    /// Copies of members that run beside their originals
    Copies,
    /// Keyspaces that are restored from backups
    Restores,
    /// Disks that limit their requests per second, and more writes than they can take
    Iops,
    /// A store that reaches its quota and is emptied, again and again
    Full,
    /// Packed values in a store that is large beside its intervals, with runs, lazy sweeps and their requests
    Sweeps,
    /// Groups with long logs from an earlier release, whose cluster version the members raise
    Raise,
}

impl Plan {
    /// Like [`Plan::draw`], but biased towards `focus`.
    pub fn focused(seed: u64, members: usize, focus: Focus) -> Plan {
        let mut plan = Plan::draw(seed, members);
        if focus == Focus::Swarm {
            return plan;
        }
        let mut random = Random::new(seed ^ 0xf0c5_0000);
        let random = &mut random;
        plan.fault_us = random.between(6_000_000, 12_000_000);
        plan.value_size_bytes_max = plan.value_size_bytes_max.min(300);
        plan.think_us = *random.pick(&[(1_000, 10_000), (1_000, 40_000)]);
        let often = |random: &mut Random| random.between(200_000, 1_500_000);
        match focus {
            Focus::Swarm => {}
            Focus::Duels | Focus::Leases => {
                plan.set_fault(FaultKind::Targeted, often(random));
                plan.election_timeout_us = 300_000;
                plan.heartbeat_interval_us = 30_000;
                plan.watchers = plan.watchers.min(1);
                plan.callers = 4 + plan.members;
                plan.slow_callers = plan.callers / 2;
                plan.keys = *random.pick(&[2, 8]);
            }
            Focus::Power => {
                let mean_us = often(random) * random.between(1, 5);
                plan.set_fault(FaultKind::PowerCut, mean_us);
                plan.set_fault(FaultKind::SlowDisk, often(random));
                plan.sync_us = *random.pick(&[(100, 400), (100, 3_000), (2_000, 20_000)]);
                plan.value_size_bytes_max = *random.pick(&[300, 5_000]);
                plan.callers = 6;
                plan.interval_pages_max = *random.pick(&[24, 64]);
                plan.interval_bytes_max = *random.pick(&[4 << 10, 16 << 10]);
                plan.shares.put += 20;
            }
            Focus::Rot | Focus::Disk => {
                if focus == Focus::Disk {
                    plan.faults.retain(|(kind, _)| *kind != FaultKind::Rot);
                    plan.set_fault(FaultKind::MisdirectedWrite, often(random));
                    plan.set_fault(FaultKind::LatentError, often(random));
                } else {
                    plan.set_fault(FaultKind::Rot, often(random));
                }
                plan.set_fault(FaultKind::Kill, 2 * often(random));
                plan.set_fault(FaultKind::PowerCut, 3 * often(random));
                plan.set_fault(FaultKind::Isolate, 2 * often(random));
                plan.value_size_bytes_max = *random.pick(&[300, 5_000]);
                plan.callers = 6;
                plan.watchers = 2;
                plan.interval_pages_max = *random.pick(&[24, 256]);
                plan.interval_bytes_max = *random.pick(&[16 << 10, 64 << 10]);
                plan.log_tail_entries = *random.pick(&[10, 100]);
                plan.shares.put += 20;
            }
            Focus::Decay => {
                plan.set_fault(FaultKind::LiveRot, often(random) / 20);
                plan.value_size_bytes_max = *random.pick(&[300, 5_000]);
                plan.keys = *random.pick(&[40, 300]);
                plan.callers = 4;
                plan.interval_pages_max = 64;
                plan.interval_bytes_max = *random.pick(&[16 << 10, 64 << 10]);
                plan.shares.read += 20;
            }
            Focus::Divergence => {
                // Faults that keep a voter down for long would leave no majority, and raise the
                // alarm.
                use FaultKind::{Break, BreakAll, Kill, Pause, PowerCut, SlowDisk, Stop};
                let short = [Kill, PowerCut, Stop, Pause, Break, BreakAll, SlowDisk];
                plan.faults.retain(|(kind, _)| short.contains(kind));
                plan.set_fault(FaultKind::Divergence, 3 * often(random));
                plan.churn = None;
                plan.interval_bytes_max = *random.pick(&[16 << 10, 64 << 10]);
                // A snapshot for an intact member can cause a tie, which ends the run. This makes them rare.
                plan.log_tail_entries = 1_000_000;
                // Without compactions, only a re-seeding member cancels a watch.
                plan.shares.compact = 0;
            }
            Focus::Members => {
                plan.set_fault(FaultKind::Targeted, often(random));
                plan.set_fault(FaultKind::PowerCut, 2 * often(random));
                plan.election_timeout_us = 300_000;
                plan.heartbeat_interval_us = 30_000;
                plan.callers = 4;
                plan.churn = Some(Churn {
                    mean_us: random.between(100_000, 600_000),
                    members_max: members + 2,
                    voters_min: random.between(1, 4) as usize,
                    has_wipes: random.chance(500),
                });
            }
            Focus::Recovery => {
                plan.faults.retain(|(kind, _)| !CORRUPTIONS.contains(kind));
                plan.election_timeout_us = 300_000;
                plan.heartbeat_interval_us = 30_000;
                plan.callers = 4;
                plan.shares.put += 20;
                plan.set_fault(FaultKind::Kill, 3 * often(random));
                plan.set_fault(FaultKind::Isolate, 2 * often(random));
                if random.chance(700) {
                    plan.churn = None;
                    plan.set_fault(FaultKind::Rollback, often(random) / 2);
                } else {
                    let mean_us = random.between(100_000, 600_000);
                    let (members_max, voters_min, has_wipes) = (members + 2, 1, false);
                    plan.churn = Some(Churn { mean_us, members_max, voters_min, has_wipes });
                    plan.set_fault(FaultKind::Force, random.between(1_000_000, 6_000_000));
                }
            }
            Focus::Paging => {
                plan.paging.resident_pages = *random.pick(&[Paging::FEW_PAGES, Paging::ANY_PAGES]);
                plan.paging.copy_loss_permille = *random.pick(&[10, 100, 1_000]);
                plan.set_fault(FaultKind::DroppedPages, often(random));
                plan.set_fault(FaultKind::HungReads, 2 * often(random));
                plan.set_fault(FaultKind::PowerCut, 5 * often(random));
                if random.chance(400) {
                    plan.paging.scrub_bytes_per_s = Paging::SCRUB_BYTES_PER_S;
                    plan.set_fault(FaultKind::LiveRot, often(random) / 2);
                }
                plan.maintenance_us = random.chance(600).then(|| often(random));
                plan.value_size_bytes_max = *random.pick(&[300, 1_500, 6_000]);
                plan.keys = *random.pick(&[40, 300]);
                plan.callers = 4;
                plan.interval_pages_max = *random.pick(&[24, 64]);
                plan.interval_bytes_max = *random.pick(&[16 << 10, 64 << 10]);
                plan.shares.put += 20;
                plan.shares.read += 20;
            }
            Focus::Intervals => {
                plan.set_fault(FaultKind::PowerCut, 3 * often(random));
                if plan.has_corruption() {
                    plan.set_fault(FaultKind::LiveRot, often(random) / 10);
                }
                (plan.keys, plan.value_size_bytes_max, plan.callers) = (300, 300, 4);
                plan.interval_pages_max = *random.pick(&[6, 10]);
                plan.interval_bytes_max = 64 << 10;
                plan.shares.put += 40;
            }
            Focus::Sweeps => {
                plan.set_fault(FaultKind::PowerCut, 3 * often(random));
                (plan.keys, plan.value_size_bytes_max) = (*random.pick(&[40, 120]), 5_000);
                (plan.callers, plan.think_us) = (4, (5_000, 40_000));
                plan.interval_pages_max = *random.pick(&[10, 24]);
                (plan.shares.put, plan.shares.compact) = (plan.shares.put + 80, 4);
                plan.shares.delete = plan.shares.delete.min(2);
            }
            Focus::Copies => {
                use FaultKind::{DroppedPages, HungReads, SlowDisk};
                plan.faults.retain(|(kind, _)| [SlowDisk, DroppedPages, HungReads].contains(kind));
                plan.set_fault(FaultKind::Copy, often(random));
                (plan.conditions.spike_permille, plan.conditions.excise_per_million) = (0, 0);
                plan.churn = None;
                if random.chance(400) {
                    plan.add_keyspaces();
                }
            }
            Focus::Outage => plan.add_outage(random),
            Focus::Iops => plan.limit_requests(random),
            Focus::Full => plan.fill_and_empty(random),
            Focus::Keyspaces => {
                plan.add_keyspaces();
                plan.set_fault(FaultKind::Kill, 4 * often(random));
                plan.set_fault(FaultKind::PowerCut, 4 * often(random));
            }
            Focus::Raise => {
                plan.add_keyspaces();
                let version = plan.old_version();
                let keyspaces = plan.keyspaces.as_mut().expect("they were added");
                (keyspaces.first_version, keyspaces.groups_max) = (Some(version), 1);
                plan.has_fixed_keyspace |= random.chance(200);
                // The raise is over within a few elections, so the faults come early.
                plan.fault_us = random.between(3_000_000, 6_000_000);
                (plan.election_timeout_us, plan.heartbeat_interval_us) = (300_000, 30_000);
                for kind in [FaultKind::Kill, FaultKind::PowerCut, FaultKind::Isolate] {
                    plan.set_fault(kind, 2 * often(random));
                }
                plan.value_size_bytes_max = *random.pick(&[300, 1_500, 5_000]);
                plan.think_us = (10_000, 60_000);
            }
            Focus::Restores => {
                plan.add_keyspaces();
                let keyspaces = plan.keyspaces.as_mut().expect("they were added");
                (keyspaces.restore_permille, keyspaces.groups_max) = (900, 3);
                (keyspaces.mean_us, keyspaces.has_auth) = (300_000, random.chance(400));
                keyspaces.drop_permille = *random.pick(&[0, 100]);
                for kind in [FaultKind::Kill, FaultKind::PowerCut, FaultKind::Isolate] {
                    plan.set_fault(kind, 2_000_000 + 4 * often(random));
                }
                (plan.election_timeout_us, plan.heartbeat_interval_us) = (300_000, 30_000);
                // Restarts and snapshots then begin at checkpoints with a part of a backup.
                plan.interval_bytes_max = *random.pick(&[4 << 10, 16 << 10]);
                plan.log_tail_entries = *random.pick(&[10, 100]);
                plan.think_us = (5_000, 60_000);
            }
            Focus::Standby => {
                (plan.is_standby, plan.churn, plan.keyspaces, plan.move_leader_us) =
                    (true, None, None, None);
                plan.has_fixed_keyspace = false;
                // These may lose acknowledged entries by design.
                plan.faults
                    .retain(|(kind, _)| !matches!(kind, FaultKind::Force | FaultKind::Divergence));
                plan.set_fault(FaultKind::Kill, 3 * often(random));
                plan.set_fault(FaultKind::Isolate, 3 * often(random));
                plan.keys = *random.pick(&[8, 40, 300]);
            }
            Focus::Watches if seed % 8 == 7 => plan.overload_with_watches(random),
            Focus::Watches => {
                plan.set_fault(FaultKind::BreakAll, often(random));
                plan.set_fault(FaultKind::Throttle, often(random));
                plan.watchers = 4;
                plan.value_size_bytes_max = *random.pick(&[20, 300, 5_000]);
                plan.shares.compact = 4;
                plan.shares.delete = 20;
                plan.shares.put = 20;
                plan.shares.read += 10;
            }
        }
        if focus == Focus::Leases {
            plan.shares.lease = 60;
            plan.faults.retain(|(kind, _)| *kind != FaultKind::ClockJump);
        }
        if plan.has_corruption()
            && let Some(churn) = &mut plan.churn
        {
            churn.voters_min = churn.voters_min.max(VOTERS_MIN_WITH_CORRUPTION);
            churn.has_wipes = false;
        }
        plan.drop_impossible_disasters();
        plan.calm_us = 5_000_000 + 5 * plan.election_timeout_us;
        if focus == Focus::Restores {
            // A whole restore may still lie ahead when the cluster has recovered.
            plan.calm_us += 4_000_000;
        }
        plan
    }

    /// Replaces all faults by one outage, and all load by light clients on a quick network.
    fn add_outage(&mut self, random: &mut Random) {
        let drawn = std::mem::replace(self, Plan::steady(self.seed, self.members));
        let kind = if random.chance(100) { OutageKind::SlowCommit } else { OutageKind::Minority };
        (self.outage, self.fault_us) = ((1 < self.members).then_some(kind), outage::END_US);
        (self.callers, self.watchers, self.think_us, self.keys) = (1, 0, (100_000, 500_000), 8);
        (self.cores_max, self.grpc_permille) = (drawn.cores_max, drawn.grpc_permille);
        self.election_timeout_us = drawn.election_timeout_us.min(1_000_000);
        self.heartbeat_interval_us = self.election_timeout_us / 10;
        (self.leader_priorities, self.log_tail_entries) =
            (drawn.leader_priorities, drawn.log_tail_entries);
        self.interval_bytes_max = drawn.interval_bytes_max;
        self.move_leader_us =
            (self.outage == Some(OutageKind::Minority) && random.chance(400)).then_some(300_000);
        self.has_fixed_keyspace = random.chance(100);
        if random.chance(200) {
            self.keyspaces = Some(KeyspacePlan {
                mean_us: 400_000,
                groups_max: 2,
                drop_permille: 0,
                restore_permille: 0,
                first_version: None,
                has_auth: false,
                changes_cores: false,
                ends_with_loss: false,
            });
        }
    }

    /// Replaces all faults by a limit on the disks, and all load by large puts.
    fn limit_requests(&mut self, random: &mut Random) {
        *self = Plan::steady(self.seed, self.members);
        let only = (1 < self.members && random.chance(500)).then(|| random.slot(self.members));
        let has_wal = random.chance(500);
        self.request_limit = Some(RequestLimit { request_us: 10_000, only, has_wal });
        (self.fault_us, self.callers, self.watchers) = (12_000_000, 12, 0);
        (self.value_size_bytes_max, self.think_us) = (40_000, (10_000, 60_000));
        (self.interval_pages_max, self.interval_bytes_max) = (3_072, 32 << 20);
        (self.shares.put, self.shares.read) = (80, 10);
    }

    /// Replaces all faults by more watches and writes than the cores can serve.
    fn overload_with_watches(&mut self, random: &mut Random) {
        let drawn = std::mem::replace(self, Plan::steady(self.seed, self.members));
        (self.has_watch_overload, self.grpc_permille) = (true, drawn.grpc_permille);
        (self.fault_us, self.watchers, self.keys) = (3_000_000, 12 * self.members, 4);
        (self.callers, self.think_us) = (*random.pick(&[3, 12]), (2_000, 40_000));
        (self.shares.put, self.shares.compact) = (100, *random.pick(&[0, 2]));
    }

    /// Gives one member a small quota. Long keys with short values then make a deletion's events most of the store.
    fn fill_and_empty(&mut self, random: &mut Random) {
        self.small_quota =
            Some((random.slot(self.members), random.between(192, 320) as i64 * 1_024));
        // A member that is replaced would leave its alarm behind.
        (self.churn, self.keyspaces, self.has_fixed_keyspace) = (None, None, false);
        self.faults.retain(|(kind, _)| !matches!(kind, FaultKind::Force | FaultKind::Divergence));
        self.set_fault(FaultKind::PowerCut, random.between(1_000_000, 6_000_000));
        (self.keys, self.value_size_bytes_max, self.think_us) = (1_000, 20, (1_000, 10_000));
        (self.callers, self.watchers, self.maintenance_us) = (4, 3, Some(200_000));
        (self.shares.put, self.shares.delete, self.shares.compact) = (150, 0, 0);
    }

    /// Sets the mean interval of a kind of fault, replacing whatever was drawn.
    fn set_fault(&mut self, kind: FaultKind, mean_us: u64) {
        self.faults.retain(|(known, _)| *known != kind);
        if !(self.members == 1 && needs_peers(kind)) {
            self.faults.push((kind, mean_us));
        }
    }
}
