//! The plan of a simulator run, drawn from its seed: the cluster's configuration, the clients'
//! workload, and which faults occur how often.
//!
//! Following swarm testing, each seed leaves out most kinds of fault and request, so that different
//! seeds test many different combinations of the remaining kinds.
//!
//! Source: Groce et al., "Swarm Testing" (2012).

use api::ClusterVersion;
use shard::config::WriterRetention;

use super::faults::outage::OutageKind;
use super::faults::volume::RequestLimit;
use super::random::Random;
use super::world::clock::RATE_ONE;
use super::world::group::Group;
use super::world::network::Conditions;
use super::world::sectors::Survival;

/// A kind of fault that recurs during a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A process is killed. What it wrote stays readable.
    Kill,
    /// A member loses power. Any subset of its unsynced sectors survives.
    PowerCut,
    /// All members lose power.
    Blackout,
    /// A member is stopped cleanly.
    Stop,
    /// A process is paused.
    Pause,
    /// A clock jumps ahead.
    ClockJump,
    /// Traffic from one member to another is blocked.
    CutOneWay,
    /// All traffic between a member and its peers is blocked.
    Isolate,
    /// A connection breaks.
    Break,
    /// All connections of a member break.
    BreakAll,
    /// Syncs are slow for a while.
    SlowDisk,
    /// One write or sync fails, which ends the process.
    IoError,
    /// A disk is full for a while. A process that needs more space ends.
    FullDisk,
    /// The network's bandwidth changes.
    Throttle,
    /// A sequence of faults aimed at a leader or candidate; see `faults::targeted`.
    Targeted,
    /// A bit flips on a stopped member's disk; see `faults::rot`.
    Rot,
    /// A page write is lost or lands at the wrong offset; see `faults::misdirected`.
    MisdirectedWrite,
    /// A disk block becomes unreadable; see `faults::latent`.
    LatentError,
    /// A member's data directory is restored from an old copy; see `faults::disaster`.
    Rollback,
    /// All members are lost but one, which restarts with `--force-new-cluster`; see
    /// `faults::disaster`.
    Force,
    /// A bit flips in a page that a running process may have cached or verified; see
    /// `faults::decay`.
    LiveRot,
    /// A store changes and keeps valid checksums; see `faults::decay`. Only a focused plan has
    /// this.
    Divergence,
    /// A copy of a member runs beside its original; see `faults::copy`. Only a focused plan has this.
    Copy,
    /// The kernel drops pages from its cache without notice; see `faults::paging`.
    DroppedPages,
    /// Reads of the page file hang for a while; see `faults::paging`.
    HungReads,
    /// Peer connections pass nothing in one or both directions, and stay open; see `faults::outage`.
    DeadConnection,
}

/// The kinds that every plan draws from. Rollbacks, forced clusters and the faults of paging are
/// drawn separately.
pub const KINDS: [FaultKind; 19] = [
    FaultKind::Kill,
    FaultKind::PowerCut,
    FaultKind::Blackout,
    FaultKind::Stop,
    FaultKind::Pause,
    FaultKind::ClockJump,
    FaultKind::CutOneWay,
    FaultKind::Isolate,
    FaultKind::Break,
    FaultKind::BreakAll,
    FaultKind::SlowDisk,
    FaultKind::IoError,
    FaultKind::FullDisk,
    FaultKind::Throttle,
    FaultKind::Targeted,
    FaultKind::Rot,
    FaultKind::MisdirectedWrite,
    FaultKind::LatentError,
    FaultKind::LiveRot,
];

/// The kinds that corrupt a disk. They affect only one member, so the others keep intact copies.
pub(super) const CORRUPTIONS: [FaultKind; 5] = [
    FaultKind::Rot,
    FaultKind::MisdirectedWrite,
    FaultKind::LatentError,
    FaultKind::LiveRot,
    FaultKind::Divergence,
];
/// The kinds that are drawn from a separate generator, so that they do not change a seed's other
/// draws.
const DRAWN_SEPARATELY: [FaultKind; 3] =
    [FaultKind::MisdirectedWrite, FaultKind::LatentError, FaultKind::LiveRot];

const PRIORITIES: [&[u16]; 8] = [&[0], &[0], &[0], &[0], &[0], &[0, 0, 1], &[1, 1, 0], &[1, 2, 0]];

/// The relative weights of the kinds of request. A `mistake` is a deliberately invalid request.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Shares {
    pub put: u64,
    pub read: u64,
    pub delete: u64,
    pub txn: u64,
    pub lease: u64,
    pub compact: u64,
    pub mistake: u64,
}

/// How the simulated operator changes the membership.
#[derive(Clone, Debug)]
pub struct Churn {
    /// Mean time between two changes.
    pub mean_us: u64,
    /// The maximum number of members.
    pub members_max: usize,
    /// The minimum number of voters.
    pub voters_min: usize,
    /// Data directories are wiped, one at a time. A write that only the wiped member and one other
    /// had acknowledged is then left with one copy; see `world::membership`.
    pub has_wipes: bool,
}

/// How keyspaces are created and dropped.
#[derive(Clone, Debug)]
pub struct KeyspacePlan {
    /// Mean time between two requests.
    pub mean_us: u64,
    /// The most hosted groups at a time.
    pub groups_max: u16,
    /// The share of requests that drop a keyspace.
    pub drop_permille: u64,
    /// The share of keyspaces that are restored from a backup.
    pub restore_permille: u64,
    /// The cluster version at which an earlier release has left the default and the fixed keyspace.
    pub first_version: Option<ClusterVersion>,
    /// Authentication is turned on and off in the default keyspace.
    pub has_auth: bool,
    /// Each start of a member draws its number of cores again.
    pub changes_cores: bool,
    /// A member is lost for good before the final probes, while the groups are quiescent.
    pub ends_with_loss: bool,
}

/// How the members' pages move between the disk and memory.
#[derive(Clone, Debug)]
pub struct Paging {
    /// Each member draws its limit on resident pages from these. `None` is no limit.
    pub resident_pages: &'static [Option<u64>],
    /// The minimum and maximum latency of a read.
    pub read_us: (u64, u64),
    /// The share of steps after which a member loses its verified copies. These would otherwise
    /// serve most reads of a small store, and keep their pages from being evicted.
    pub copy_loss_permille: u64,
    /// The rate of the continuous scrub; 0 turns it off.
    pub scrub_bytes_per_s: u64,
    /// The period of the continuous scrub.
    pub scrub_interval_us: u64,
    /// A read that would block panics, so that a backtrace shows the reader.
    pub panics_on_fault: bool,
}

impl Paging {
    /// Every page stays resident, and nothing is scrubbed continuously.
    pub const NONE: Paging = Paging {
        resident_pages: &[None],
        read_us: (50, 200),
        copy_loss_permille: 0,
        scrub_bytes_per_s: 0,
        scrub_interval_us: 5_000_000,
        panics_on_fault: false,
    };
    /// Limits far below the size of most stores.
    pub const FEW_PAGES: &[Option<u64>] = &[Some(1), Some(4), Some(8), Some(16), Some(32)];
    /// Limits below, near and above the size of a store.
    pub(super) const ANY_PAGES: &[Option<u64>] =
        &[Some(4), Some(16), Some(48), Some(128), Some(400), Some(4_096), None];
    /// A rate at which the scrub passes over any store several times after the faults end.
    pub const SCRUB_BYTES_PER_S: u64 = 8 << 20;

    fn draw(random: &mut Random) -> Paging {
        let (few, any) = (Paging::FEW_PAGES, Paging::ANY_PAGES);
        let resident_pages = *random.pick(&[&[None], few, few, any, any, any]);
        let copy_loss_permille = *random.pick(&[0, 10, 100, 1_000]);
        Paging {
            resident_pages,
            read_us: *random.pick(&[(10, 100), (50, 500), (100, 3_000), (1_000, 15_000)]),
            copy_loss_permille: if resident_pages == [None] { 0 } else { copy_loss_permille },
            scrub_bytes_per_s: if random.chance(300) { Paging::SCRUB_BYTES_PER_S } else { 0 },
            scrub_interval_us: *random.pick(&[1_000_000, 4_000_000, 8_000_000]),
            panics_on_fault: false,
        }
    }
}

/// The settings of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// The number of initial members.
    pub members: usize,
    /// The maximum number of cores per member, besides that of a fixed keyspace.
    pub cores_max: u16,
    /// The number of clients that make calls.
    pub callers: usize,
    /// The share of clients that use gRPC.
    pub grpc_permille: u64,
    /// The number of callers with long pauses, whose next call may reach a long-deposed leader.
    pub slow_callers: usize,
    /// The number of watchers, besides the one that watches all keys.
    pub watchers: usize,
    /// The duration of the fault phase.
    pub fault_us: u64,
    /// How long clients continue after the faults end.
    pub calm_us: u64,
    /// The kinds of fault in this run, each with its mean interval.
    pub faults: Vec<(FaultKind, u64)>,
    /// The slot of the only member whose disk may be corrupted or rolled back.
    pub corrupt_member: usize,
    /// The patterns in which unsynced sectors may survive a power cut.
    pub survivals: Vec<Survival>,
    /// The network conditions at the start of the run.
    pub conditions: Conditions,
    /// The minimum and maximum latency of a sync.
    pub sync_us: (u64, u64),
    /// The members' memory for pages, and their reads.
    pub paging: Paging,
    /// The maximum deviation of a member's clock rate, in parts per million.
    pub clock_skew: u64,
    /// The minimum and maximum pause between two calls of a client.
    pub think_us: (u64, u64),
    /// The maximum number of outstanding calls per client.
    pub pipeline: usize,
    /// The mean interval between requested leadership transfers, if there are any.
    pub move_leader_us: Option<u64>,
    /// The mean interval between maintenance requests, if there are any.
    pub maintenance_us: Option<u64>,
    /// The membership changes, if there are any.
    pub churn: Option<Churn>,
    /// The keyspaces that are created at run time, if there are any.
    pub keyspaces: Option<KeyspacePlan>,
    /// Every member runs a fixed keyspace.
    pub has_fixed_keyspace: bool,
    /// The cluster is a standby, and has no other clients than its source threads.
    pub is_standby: bool,
    /// The partial failure that lasts until the faults end, if there is one.
    pub outage: Option<OutageKind>,
    /// The limit on the disks' requests until the faults end, if there is one.
    pub request_limit: Option<RequestLimit>,
    /// The cores are too slow for their many watches until the faults end, and nothing else is wrong.
    pub has_watch_overload: bool,
    /// The member whose quota is so small that the clients fill and empty the store, and that quota in bytes.
    pub small_quota: Option<(usize, i64)>,
    /// Members refuse membership changes that would lose the quorum.
    pub is_strict_reconfig: bool,
    /// The number of distinct keys.
    pub keys: usize,
    /// The maximum size of a value.
    pub value_size_bytes_max: usize,
    /// The mix of requests.
    pub shares: Shares,
    /// The share of requests that etcd lacks, for the callers whose connections have them.
    pub coordination_permille: u64,
    /// The members' election timeout.
    pub election_timeout_us: u64,
    /// The members' heartbeat interval.
    pub heartbeat_interval_us: u64,
    /// The members' leader priorities, by their numbers. The list repeats.
    pub leader_priorities: &'static [u16],
    /// The size limit of a checkpoint interval, in pages.
    pub interval_pages_max: u32,
    /// The size limit of a checkpoint interval, in bytes.
    pub interval_bytes_max: u64,
    /// The number of keys from which a deletion uses a range tombstone.
    pub range_tombstone_keys_min: u32,
    /// The number of applied entries kept for followers. It is small, so that a member that was
    /// down needs a snapshot.
    pub log_tail_entries: u64,
    /// When writers are forgotten. By default, no run lasts long enough for that.
    pub writer_retention: WriterRetention,
    /// The size of a WAL segment. It is small, so that segments are filled and recycled within a
    /// run.
    pub wal_segment_size_bytes: u64,
}

impl Plan {
    /// Draws the plan of `seed` for a cluster of `members`.
    pub fn draw(seed: u64, members: usize) -> Plan {
        let mut random = Random::new(seed ^ 0x5157_a7e1);
        let random = &mut random;
        let mut faults = Vec::new();
        let mut separate = Random::new(seed ^ 0x0d15_c000);
        for kind in KINDS {
            let is_separate = DRAWN_SEPARATELY.contains(&kind);
            let drawn = if is_separate { &mut separate } else { &mut *random };
            let permille = match kind {
                FaultKind::Targeted => 600,
                _ if is_separate => 150,
                _ => 300,
            };
            let is_there = drawn.chance(permille);
            let mean_us = drawn.between(500_000, 8_000_000);
            if is_there && !(members == 1 && needs_peers(kind)) {
                faults.push((kind, mean_us));
            }
        }
        let value_size_bytes_max = *random.pick(&[20, 20, 300, 5_000, 40_000]);
        // The history keeps every value in memory, so large values get a low request rate.
        let paces: &[(u64, u64)] = match value_size_bytes_max {
            ..1_000 => &[(2_000, 6_000), (1_000, 20_000), (1_000, 50_000), (1_000, 300_000)],
            _ => &[(1_000, 50_000), (1_000, 300_000)],
        };
        let election_timeout_us = *random.pick(&[300_000, 1_000_000, 1_000_000, 2_000_000]);
        let has_corruption = faults.iter().any(|(kind, _)| CORRUPTIONS.contains(kind));
        let mut disasters = Random::new(seed ^ 0xd15a_57e5);
        if 1 < members && disasters.chance(400) {
            faults.push((FaultKind::Rollback, disasters.between(500_000, 3_000_000)));
        }
        if disasters.chance(120) {
            faults.push((FaultKind::Force, disasters.between(4_000_000, 12_000_000)));
        }
        let mut paging = Random::new(seed ^ 0x9a61_0000);
        for kind in [FaultKind::DroppedPages, FaultKind::HungReads] {
            if paging.chance(300) {
                faults.push((kind, paging.between(100_000, 4_000_000)));
            }
        }
        let mut connections = Random::new(seed ^ 0xdead_c000);
        if 1 < members && connections.chance(200) {
            faults.push((FaultKind::DeadConnection, connections.between(2_000_000, 8_000_000)));
        }
        let mut plan = Plan {
            seed,
            members,
            cores_max: *Random::new(seed ^ 0xc07e_5000).pick(&[1, 1, 2, 3]),
            grpc_permille: *Random::new(seed ^ 0x6b9c_0000).pick(&[0, 500, 500, 1_000]),
            callers: random.between(1, 7) as usize,
            slow_callers: 0,
            watchers: random.between(0, 5) as usize,
            fault_us: random.between(4_000_000, 16_000_000),
            calm_us: 5_000_000 + 5 * election_timeout_us,
            faults,
            corrupt_member: random.slot(members),
            survivals: draw_survivals(random),
            conditions: draw_conditions(random),
            sync_us: *random.pick(&[(20, 60), (100, 400), (100, 3_000), (2_000, 20_000)]),
            paging: Paging::draw(&mut paging),
            clock_skew: *random.pick(&[0, 100, 10_000, 50_000]),
            think_us: *random.pick(paces),
            pipeline: *random.pick(&[1, 1, 2, 8]),
            move_leader_us: (1 < members && random.chance(250))
                .then(|| random.between(200_000, 4_000_000)),
            maintenance_us: paging.chance(250).then(|| paging.between(300_000, 1_500_000)),
            is_standby: false,
            outage: None,
            request_limit: None,
            has_watch_overload: false,
            small_quota: None,
            churn: draw_churn(random, members, has_corruption),
            keyspaces: None,
            has_fixed_keyspace: Random::new(seed ^ 0xf1ed_0000).chance(FIXED_KEYSPACE_PERMILLE),
            is_strict_reconfig: random.chance(500),
            keys: *random.pick(&[2, 8, 40, 300]),
            value_size_bytes_max,
            shares: draw_shares(random),
            coordination_permille: *Random::new(seed ^ 0xc00d_0000).pick(&[0, 0, 150, 500]),
            election_timeout_us,
            heartbeat_interval_us: election_timeout_us / 10,
            leader_priorities: Random::new(seed ^ 0x7072_696f).pick::<&[u16]>(&PRIORITIES),
            interval_pages_max: *random.pick(&[24, 64, 256, 4_096]),
            interval_bytes_max: *random.pick(&[16 << 10, 64 << 10, 1 << 20]),
            range_tombstone_keys_min: *random.pick(&[0, 1, 3, 20]),
            log_tail_entries: *random.pick(&[10, 100, 1_000, 5_000]),
            wal_segment_size_bytes: *random.pick(&[2 << 20, 2 << 20, 4 << 20]),
            writer_retention: match Random::new(seed ^ 0x57a3_9000).chance(400) {
                true => WriterRetention { idle_us: 100_000, size_bytes_min: 0 },
                false => WriterRetention::default(),
            },
        };
        if Random::new(seed ^ 0x6b65_7900).chance(KEYSPACES_PERMILLE) {
            plan.add_keyspaces();
        }
        plan.drop_impossible_disasters();
        plan
    }

    /// Whether a group may rightly forget a write that its client still repeats.
    pub fn may_forget_writers(&self) -> bool {
        self.writer_retention != WriterRetention::default()
            || self.has(FaultKind::Force)
            || self.keyspaces.as_ref().is_some_and(|it| it.has_auth)
    }

    /// Draws one of the cluster versions that members raise by themselves.
    pub(super) fn old_version(&self) -> ClusterVersion {
        let served = ClusterVersion::OLDEST_SERVED.number().into();
        let number = Random::new(self.seed ^ 0x01d0_7e50).between(1, served) as u16;
        ClusterVersion::from_number(number).expect("it is below the newest")
    }

    /// Has clients create, use and drop keyspaces.
    pub fn add_keyspaces(&mut self) {
        let random = &mut Random::new(self.seed ^ 0x6b65_7901);
        let old = Some(self.old_version());
        let versions = [None, None, None, old, old];
        self.keyspaces = Some(KeyspacePlan {
            mean_us: random.between(100_000, 1_200_000),
            groups_max: *random.pick(&[1, 2, 3, 5]),
            drop_permille: *random.pick(&[0, 150, 400]),
            restore_permille: 0,
            first_version: *random.pick(&versions),
            has_auth: random.chance(200),
            changes_cores: random.chance(500),
            ends_with_loss: random.chance(400),
        });
        self.cores_max = *random.pick(&[1, 2, 3, 4]);
        // The keyspaces' clients take the place of some others, so that a run costs about the same.
        self.callers = self.callers.min(3);
        self.watchers = self.watchers.min(1);
        // A segment must hold its head and a full frame of 1 MiB.
        self.wal_segment_size_bytes = *random.pick(&[1_280 << 10, 2 << 20]);
    }

    /// Removes the disasters that could legitimately lose writes in this plan: any of them together
    /// with disk corruption, and a rollback together with membership changes, since a new member
    /// has no watermark for the member that is rolled back.
    pub(super) fn drop_impossible_disasters(&mut self) {
        let (has_corruption, has_churn) = (self.has_corruption(), self.churn.is_some());
        if let Some(keyspaces) = &mut self.keyspaces {
            // The operator does not log in, and expects every member to run in the end.
            keyspaces.has_auth &= !has_churn;
            keyspaces.ends_with_loss &= !has_churn;
        }
        self.faults.retain(|(kind, _)| match kind {
            FaultKind::Rollback => !has_corruption && !has_churn,
            FaultKind::Force => !has_corruption,
            _ => true,
        });
    }

    /// The plan for benchmarking the simulator: one minute of steady load without faults.
    pub fn steady(seed: u64, members: usize) -> Plan {
        let mut plan = Plan::draw(seed, members);
        plan.faults.clear();
        plan.move_leader_us = None;
        plan.writer_retention = WriterRetention::default();
        plan.maintenance_us = None;
        plan.churn = None;
        plan.keyspaces = None;
        plan.has_fixed_keyspace = false;
        plan.fault_us = 60_000_000;
        plan.cores_max = 1;
        plan.grpc_permille = 0;
        plan.callers = 4;
        plan.watchers = 2;
        plan.think_us = (2_000, 10_000);
        plan.pipeline = 1;
        plan.keys = 300;
        plan.value_size_bytes_max = 300;
        plan.sync_us = (100, 400);
        plan.paging = Paging::NONE;
        plan.clock_skew = 100;
        plan.conditions = Conditions {
            latency_us: 100,
            jitter_us: 50,
            spike_permille: 0,
            spike_us: 0,
            rate_bytes_per_ms: 0,
            excise_per_million: 0,
        };
        plan.shares =
            Shares { put: 40, read: 40, delete: 5, txn: 10, lease: 5, compact: 0, mistake: 0 };
        plan.coordination_permille = 0;
        plan.election_timeout_us = 1_000_000;
        plan.heartbeat_interval_us = 100_000;
        plan.leader_priorities = &[0];
        plan.interval_pages_max = 1_024;
        plan.interval_bytes_max = 1 << 20;
        plan.range_tombstone_keys_min = 4_096;
        plan.log_tail_entries = 5_000;
        plan.wal_segment_size_bytes = 4 << 20;
        plan
    }

    /// The groups that own a core, by the number of that core.
    pub fn owners(&self) -> &'static [Group] {
        if self.has_fixed_keyspace { &[Group::Default, Group::Fixed] } else { &[Group::Default] }
    }

    /// The maximum number of members at any time.
    pub fn members_max(&self) -> usize {
        self.churn.as_ref().map_or(self.members, |churn| churn.members_max)
    }

    /// Whether this member's disk may be corrupted.
    pub fn may_be_corrupt(&self, member: usize) -> bool {
        member == self.corrupt_member && self.has_corruption()
    }

    /// Whether the plan corrupts a disk.
    pub fn has_corruption(&self) -> bool {
        CORRUPTIONS.iter().any(|kind| self.has(*kind))
    }

    /// Whether the plan has faults of this kind.
    pub fn has(&self, kind: FaultKind) -> bool {
        self.faults.iter().any(|(there, _)| *there == kind)
    }

    /// The highest rate of a leader's clock relative to simulated time, in thousandths and rounded
    /// up. `None` if clocks can jump, since then there is no bound.
    pub fn clock_rate_permille_max(&self) -> Option<u64> {
        let has_jumps = self.faults.iter().any(|(kind, _)| *kind == FaultKind::ClockJump);
        (!has_jumps).then(|| (RATE_ONE + self.clock_skew).div_ceil(1_000) + 1)
    }
}

/// The share of plans in which clients create keyspaces.
const KEYSPACES_PERMILLE: u64 = 250;
/// The share of plans that have a fixed keyspace.
const FIXED_KEYSPACE_PERMILLE: u64 = 200;

pub(super) fn needs_peers(kind: FaultKind) -> bool {
    matches!(
        kind,
        FaultKind::CutOneWay
            | FaultKind::Isolate
            | FaultKind::Blackout
            | FaultKind::Targeted
            | FaultKind::Rot
            | FaultKind::MisdirectedWrite
            | FaultKind::LatentError
            | FaultKind::LiveRot
            | FaultKind::Divergence
            | FaultKind::Copy
    )
}

/// The minimum number of voters in a run with disk corruption, so that another member always holds
/// what the corrupt one loses.
pub(super) const VOTERS_MIN_WITH_CORRUPTION: usize = 3;

fn draw_churn(random: &mut Random, members: usize, has_corruption: bool) -> Option<Churn> {
    let churn = Churn {
        mean_us: random.between(200_000, 2_000_000),
        members_max: members + random.between(1, 4) as usize,
        voters_min: random
            .between(if has_corruption { VOTERS_MIN_WITH_CORRUPTION as u64 } else { 1 }, 4)
            as usize,
        has_wipes: random.chance(500) && !has_corruption,
    };
    random.chance(300).then_some(churn)
}

fn draw_survivals(random: &mut Random) -> Vec<Survival> {
    let all = [
        Survival::Nothing,
        Survival::Everything,
        Survival::Each { permille: 500 },
        Survival::Each { permille: 950 },
        Survival::Prefix,
        Survival::Suffix,
    ];
    let mut drawn: Vec<Survival> = all.into_iter().filter(|_| random.chance(500)).collect();
    if drawn.is_empty() {
        drawn.push(Survival::Each { permille: 500 });
    }
    drawn
}

fn draw_conditions(random: &mut Random) -> Conditions {
    Conditions {
        latency_us: *random.pick(&[20, 100, 100, 1_000, 20_000]),
        jitter_us: *random.pick(&[0, 50, 500, 5_000]),
        spike_permille: *random.pick(&[0, 0, 1, 20]),
        spike_us: *random.pick(&[5_000, 100_000, 700_000]),
        rate_bytes_per_ms: 0,
        excise_per_million: *random.pick(&[0, 0, 0, 100]),
    }
}

fn draw_shares(random: &mut Random) -> Shares {
    let mut share = |usual: u64| if random.chance(250) { 0 } else { random.between(1, usual + 1) };
    Shares {
        put: 1 + share(40),
        read: share(40),
        delete: share(10),
        txn: share(20),
        lease: share(15),
        compact: share(2),
        mistake: share(3),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_differ_and_every_fault_is_drawn_somewhere() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..100 {
            let plan = Plan::draw(seed, 3);
            assert_eq!(format!("{plan:?}"), format!("{:?}", Plan::draw(seed, 3)));
            seen.extend(plan.faults.iter().map(|(kind, _)| *kind));
            assert!(plan.heartbeat_interval_us < plan.election_timeout_us);
        }
        use FaultKind::{DeadConnection, DroppedPages, Force, HungReads, Rollback};
        assert_eq!(
            seen.len(),
            KINDS.len() + [Rollback, Force, DroppedPages, HungReads, DeadConnection].len()
        );
    }
}
