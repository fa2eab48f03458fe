//! The state that cores read and write during a step. All else passes between them in messages.
//!
//! Every value is an atomic, and a reader may see an old one. None changes the result of a log entry.
//! The memory budget is in `memory/`, and what concerns a lone member is in `lone_member.rs`. This is the rest:
//!
//! | Value | Written by | An old value is safe because |
//! |---|---|---|
//! | Free disk space | The server's monitor | It is only a sample, and a full disk is handled when a write fails |
//! | The time of day | The server's monitor | It is only shown to peers, which compare it with theirs again and again |
//! | Whether a group wants frequent samples of it | Each replica | Its writes only wait longer |
//! | Whether the member's files are lost | The server's monitor | The loss itself is noticed only a moment later |
//! | The garbage and the unwritten pages of all groups | Each replica | They only divide the free disk space among the groups |
//! | The default keyspace's cluster version | Its replica | It is written before any client can learn of it |
//! | Number of WALs | Each WAL, when it comes into use | A WAL's share is too large only until its next step |
//! | When the disk last finished page writes | Each replica | It is compared with a second, and only affects health |
//! | The scrub's clock | Each scrubbing replica | It only paces reads |
//! | Which group has a slot | The group's replica | Until then, the group counts as not running |
//! | Whether authentication is on | The group's replica | It only selects a pool; the replica checks the caller |
//! | Condition, standing | The group's replica | They only advise clients, who ask again |
//! | The epoch of stamps | The group's replica | The log refuses a stamp whose epoch is too old |
//! | Census of connections | Each core's sessions | It only affects the balance between cores |

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU32, AtomicU64};
use std::sync::{Arc, OnceLock};

use api::ClusterVersion;
use api::keyspace::{GROUPS_MAX, GroupKey};
use api::wire::Condition;

use crate::config::Config;
use crate::lone_member::LoneMember;
use crate::memory::{ClientPools, GroupShare, PageBudget};
use crate::placement::Census;
use crate::resource_plan::{HEADROOM_BYTES_PER_WAL, IDLE_CORE_BYTES, ResourcePlan};

/// The handle through which a core, and each of its replicas, reaches what is shared. The default keyspace
/// and those that were created at run time have one. A keyspace with a core to itself has its own.
#[derive(Clone, Debug)]
pub struct CrossCore {
    pub(crate) member: MemberWide,
    pub(crate) pools: ClientPools,
    pub(crate) census: Arc<Census>,
    /// By slot.
    groups: Arc<[GroupFlags]>,
}

/// What the sessions of any core can learn of a group without waking it.
#[derive(Debug)]
pub(crate) struct GroupFlags {
    /// The group that the other fields describe. A slot passes from a dropped group to a new one, and
    /// each core learns of that at its own time.
    group: AtomicU32,
    is_protected: AtomicBool,
    condition: AtomicU8,
    standing: AtomicU8,
    epoch: AtomicU64,
}

/// What sessions see of a group whose replica does not run.
static NOT_RUNNING: GroupFlags = GroupFlags::not_running();

/// Whether a replica follows its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    #[default]
    Current,
    /// The leader has been ahead of it for seconds.
    Lagging,
    /// It lags by more than a request may wait.
    Behind,
    /// It has had no leader for three election timeouts.
    Leaderless,
}

/// What all keyspaces of a member share. Clones refer to the same values.
#[derive(Clone, Debug)]
pub struct MemberWide(Arc<Machine>);

#[derive(Debug)]
struct Machine {
    plan: ResourcePlan,
    pages: PageBudget,
    lone: LoneMember,
    has_lost_files: AtomicBool,
    is_withdrawn: AtomicBool,
    has_opened_ports: AtomicBool,
    /// The free space on the volume of the WALs, and on that of the page files.
    free_bytes: AtomicU64,
    pages_free_bytes: AtomicU64,
    /// How often the latter has been measured.
    samples: AtomicU64,
    are_samples_awaited: AtomicBool,
    /// The time of day less the shards' time, or 0 if it is unknown.
    clock_origin_us: AtomicU64,
    garbage_bytes: AtomicU64,
    unwritten_bytes: AtomicU64,
    cluster_version: AtomicU16,
    wals: AtomicU64,
    pages_written_us: AtomicU64,
    /// For each share of the budget, until when its continuous and its verifying passes have used up their rate.
    scrubbed_until_us: Box<[[AtomicU64; 2]]>,
    /// Those of the default keyspace's cores. The first core to start creates them.
    tables: OnceLock<Tables>,
}

/// One group's part of the garbage that the member's page files hold, and of the pages that they have yet to get.
#[derive(Debug)]
pub struct DiskShare {
    member: MemberWide,
    garbage_bytes: u64,
    unwritten_bytes: u64,
}

/// The parts of a [`CrossCore`] that have an entry for each slot.
type Tables = (ClientPools, Arc<Census>, Arc<[GroupFlags]>);

impl CrossCore {
    pub(crate) fn new(member: MemberWide, config: &Config) -> CrossCore {
        let flags = |_| GroupFlags::not_running();
        let tables = |slots| -> Tables {
            let census = Arc::new(Census::new(config.cores, slots));
            (ClientPools::new(config, slots), census, (0..slots).map(flags).collect())
        };
        let (pools, census, groups) = match config.follows_default() {
            true => tables(1),
            false => member.0.tables.get_or_init(|| tables(1 + usize::from(GROUPS_MAX))).clone(),
        };
        CrossCore { member, pools, census, groups }
    }

    /// The handle of a core that takes over core 0's pools and flags. Its driver has given it the rest.
    pub(crate) fn adopt(&self, first: &CrossCore) -> CrossCore {
        CrossCore { member: self.member.clone(), ..first.clone() }
    }

    /// The flags of `group`, and never those of another group that has its slot.
    #[inline]
    pub(crate) fn flags(&self, group: GroupKey) -> &GroupFlags {
        let flags = self.flags_in(group.slot());
        if flags.group.load(Acquire) == group.number() { flags } else { &NOT_RUNNING }
    }

    /// The flags that the replica in `slot` writes.
    #[inline]
    pub(crate) fn flags_in(&self, slot: u16) -> &GroupFlags {
        &self.groups[usize::from(slot)]
    }
}

impl GroupFlags {
    const fn not_running() -> GroupFlags {
        GroupFlags {
            group: AtomicU32::new(GroupKey::OWN.number()),
            is_protected: AtomicBool::new(false),
            condition: AtomicU8::new(Condition::Impaired as u8),
            standing: AtomicU8::new(Standing::Current as u8),
            epoch: AtomicU64::new(0),
        }
    }

    /// Gives the flags to `group`. The slot's earlier replica ran on the same core, and has ended.
    pub fn assign_to(&self, group: GroupKey) {
        self.group.store(group.number(), Release);
    }

    /// Whether authentication is on.
    #[inline]
    pub fn is_protected(&self) -> bool {
        self.is_protected.load(Relaxed)
    }

    pub fn set_protected(&self, is_protected: bool) {
        self.is_protected.store(is_protected, Relaxed);
    }

    pub fn condition(&self) -> Condition {
        self.condition.load(Relaxed).into()
    }

    pub fn set_condition(&self, condition: Condition) {
        self.condition.store(condition as u8, Relaxed);
    }

    pub fn epoch(&self) -> u64 {
        self.epoch.load(Relaxed)
    }

    pub fn set_epoch(&self, epoch: u64) {
        self.epoch.store(epoch, Relaxed);
    }

    pub fn standing(&self) -> Standing {
        let number = self.standing.load(Relaxed);
        [Standing::Current, Standing::Lagging, Standing::Behind, Standing::Leaderless]
            [usize::from(number)]
    }

    pub fn set_standing(&self, standing: Standing) {
        self.standing.store(standing as u8, Relaxed);
    }
}

/// Changes one `part` of a `sum` to `bytes`, and returns the sum.
fn replace_part(sum: &AtomicU64, part: &mut u64, bytes: u64) -> u64 {
    let change = bytes.wrapping_sub(std::mem::replace(part, bytes));
    if change != 0 {
        sum.fetch_add(change, Relaxed);
    }
    sum.load(Relaxed)
}

impl DiskShare {
    /// Records the group's garbage, and returns its part of the disk's free space. A group with a quarter of
    /// all garbage gets a quarter of that space.
    pub fn free_disk_bytes(&mut self, garbage_bytes: u64) -> u64 {
        let machine = &self.member.0;
        let all_bytes =
            replace_part(&machine.garbage_bytes, &mut self.garbage_bytes, garbage_bytes);
        let free_bytes = u128::from(machine.pages_free_bytes.load(Relaxed));
        (free_bytes * u128::from(garbage_bytes) / u128::from(all_bytes.max(1))) as u64
    }

    /// Records what the group has yet to write, and returns that of all other groups.
    pub(crate) fn unwritten_by_others(&mut self, bytes: u64) -> u64 {
        replace_part(&self.member.0.unwritten_bytes, &mut self.unwritten_bytes, bytes) - bytes
    }
}

impl Drop for DiskShare {
    fn drop(&mut self) {
        self.free_disk_bytes(0);
        self.unwritten_by_others(0);
    }
}

impl MemberWide {
    /// The state of a member whose machine is as `plan` describes.
    pub fn new(plan: ResourcePlan) -> MemberWide {
        let shares = plan.fixed as usize + 1;
        MemberWide(Arc::new(Machine {
            plan,
            pages: PageBudget::new(shares),
            lone: LoneMember::default(),
            has_lost_files: AtomicBool::new(false),
            is_withdrawn: AtomicBool::new(false),
            has_opened_ports: AtomicBool::new(false),
            free_bytes: AtomicU64::new(plan.free_bytes),
            pages_free_bytes: AtomicU64::new(u64::MAX),
            samples: AtomicU64::new(0),
            are_samples_awaited: AtomicBool::new(false),
            clock_origin_us: AtomicU64::new(0),
            garbage_bytes: AtomicU64::new(0),
            unwritten_bytes: AtomicU64::new(0),
            cluster_version: AtomicU16::new(0),
            wals: AtomicU64::new(0),
            pages_written_us: AtomicU64::new(0),
            scrubbed_until_us: (0..shares).map(|_| Default::default()).collect(),
            tables: OnceLock::new(),
        }))
    }

    /// The state of a member with one core for each of `keyspaces`, on a machine without limits.
    pub fn unlimited(keyspaces: usize) -> MemberWide {
        let cores = keyspaces as u64;
        MemberWide::new(ResourcePlan { fixed: cores - 1, ..ResourcePlan::of_cores(cores) })
    }

    /// What the member does without, as long as it has never had a peer.
    #[inline]
    pub fn lone(&self) -> &LoneMember {
        &self.0.lone
    }

    /// Records that one of the member's files was deleted or replaced. Returns whether it is the first.
    pub fn mark_files_lost(&self) -> bool {
        !self.0.has_lost_files.swap(true, Relaxed)
    }

    /// Whether that has happened since the start.
    #[inline]
    pub fn has_lost_files(&self) -> bool {
        self.0.has_lost_files.load(Relaxed)
    }

    /// Has all cores close their peer connections for good.
    pub(crate) fn withdraw(&self) {
        self.0.is_withdrawn.store(true, Relaxed);
    }

    /// Whether the member has lost its files, and leaves the cluster to the other voters.
    #[inline]
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.0.is_withdrawn.load(Relaxed)
    }

    /// Records that the default keyspace has opened its client ports.
    pub(crate) fn mark_ports_opened(&self) {
        self.0.has_opened_ports.store(true, Relaxed);
    }

    /// Whether it has, so that this process does not count as a possible copy.
    pub(crate) fn has_opened_ports(&self) -> bool {
        self.0.has_opened_ports.load(Relaxed)
    }

    /// Records that the time of day is `unix_us` at the shards' time `now_us`. The host's clock may be set at any time.
    pub fn set_time_of_day(&self, unix_us: u64, now_us: u64) {
        self.0.clock_origin_us.store(unix_us.wrapping_sub(now_us), Relaxed);
    }

    /// The time of day at the shards' time `now_us`, if the driver reports it.
    pub(crate) fn unix_us(&self, now_us: u64) -> Option<u64> {
        let origin_us = self.0.clock_origin_us.load(Relaxed);
        (origin_us != 0).then(|| origin_us.wrapping_add(now_us))
    }

    /// Records the free space on the volume of the WALs.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.0.free_bytes.store(bytes, Relaxed);
    }

    /// Records the free space on the volume of the page files.
    pub fn set_pages_free_bytes(&self, bytes: u64) {
        self.0.pages_free_bytes.store(bytes, Relaxed);
        self.0.samples.fetch_add(1, Release);
    }

    /// Records that a group is short of disk space, and can use what returns only once a sample shows it.
    pub(crate) fn await_samples(&self) {
        self.0.are_samples_awaited.store(true, Relaxed);
    }

    /// How often to sample the free space in the next 100 ms.
    pub fn take_samples_wanted(&self) -> u32 {
        if self.0.are_samples_awaited.swap(false, Relaxed) { 10 } else { 1 }
    }

    /// Lets a group count its garbage and its unwritten pages among those of all groups.
    pub fn disk_share(&self) -> DiskShare {
        DiskShare { member: self.clone(), garbage_bytes: 0, unwritten_bytes: 0 }
    }

    /// Records how much the process's heap has grown since before the cores started. Their own part of
    /// that is counted already.
    pub fn set_heap_bytes(&self, bytes: u64) {
        self.0.pages.set_heap_bytes(bytes.saturating_sub(self.0.plan.cores * IDLE_CORE_BYTES));
    }

    /// The part of that growth that no use accounts for, if it is measured.
    pub fn uncounted_bytes(&self) -> Option<u64> {
        self.0.pages.uncounted_bytes()
    }

    /// The plan of the start, with the present free space.
    pub(crate) fn plan(&self) -> ResourcePlan {
        ResourcePlan { free_bytes: self.0.free_bytes.load(Relaxed), ..self.0.plan }
    }

    /// The free space below which the WALs in use raise NOSPACE.
    pub(crate) fn wal_headroom_bytes(&self) -> u64 {
        let plan = &self.0.plan;
        let wanted_bytes = self.wals().saturating_sub(1) * HEADROOM_BYTES_PER_WAL;
        if plan.reserve_bytes == 0 { 0 } else { wanted_bytes.min(plan.wal_part_bytes()) }
    }

    /// The free space on the volume of the page files.
    pub(crate) fn pages_free_bytes(&self) -> u64 {
        self.0.pages_free_bytes.load(Relaxed)
    }

    /// The number of that sample. Read it first.
    pub(crate) fn sample_number(&self) -> u64 {
        self.0.samples.load(Acquire)
    }

    /// Gives the group or core that `config` describes its part in the budget for pages.
    pub(crate) fn join(&self, config: &Config) -> GroupShare {
        GroupShare::new(self.0.pages.clone(), config)
    }

    /// Records the cluster version that the default keyspace has applied.
    pub(crate) fn set_cluster_version(&self, version: ClusterVersion) {
        self.0.cluster_version.store(version.number(), Release);
    }

    /// Whether the default keyspace has applied `version`, even if this core has not received that change yet.
    pub(crate) fn has_cluster_version(&self, version: ClusterVersion) -> bool {
        version.number() <= self.0.cluster_version.load(Acquire)
    }

    /// The number of WALs in use.
    #[inline]
    pub(crate) fn wals(&self) -> u64 {
        self.0.wals.load(Relaxed)
    }

    /// Counts one more WAL as being in use, and returns their number.
    pub(crate) fn add_wal(&self) -> u64 {
        self.0.wals.fetch_add(1, Relaxed) + 1
    }

    /// Records that the disk has finished some page writes of a group.
    pub(crate) fn on_pages_written(&self, now_us: u64) {
        self.0.pages_written_us.fetch_max(now_us, Relaxed);
    }

    /// When it last did so, for any group.
    pub(crate) fn pages_written_us(&self) -> u64 {
        self.0.pages_written_us.load(Relaxed)
    }

    /// Records reads of a group's scrub that take `duration_us` at the rate of its share. Returns when the
    /// group may read again, which is after the reads that the others have made.
    pub(crate) fn book_scrub(
        &self,
        (group, is_verifying): (&GroupShare, bool),
        now_us: u64,
        duration_us: u64,
    ) -> u64 {
        let clocks = &self.0.scrubbed_until_us[usize::from(group.owner().0)];
        let until_us = &clocks[usize::from(is_verifying)];
        until_us.fetch_max(now_us, Relaxed);
        until_us.fetch_add(duration_us, Relaxed) + duration_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::DEFAULT_OWNER;

    #[test]
    fn groups_divide_the_free_disk_space_as_they_do_the_garbage() {
        let member = MemberWide::unlimited(1);
        member.set_pages_free_bytes(1_000);
        let [mut first, mut second] = [(); 2].map(|()| member.disk_share());
        assert_eq!(first.free_disk_bytes(500), 1_000);
        assert_eq!([first.free_disk_bytes(300), second.free_disk_bytes(100)], [1_000, 250]);
        assert_eq!(first.free_disk_bytes(300), 750);
        assert_eq!([second.unwritten_by_others(70), first.unwritten_by_others(5)], [0, 70]);
        drop(second);
        assert_eq!([first.free_disk_bytes(300), first.unwritten_by_others(5)], [1_000, 0]);
    }

    #[test]
    fn each_further_wal_needs_free_space_if_there_is_a_reserve() {
        let headrooms_mib = |reserve_bytes| {
            let plan =
                ResourcePlan { reserve_bytes, volume_bytes: 80 << 20, ..ResourcePlan::of_cores(4) };
            let member = MemberWide::new(plan);
            [(); 4].map(|()| {
                member.add_wal();
                member.wal_headroom_bytes() >> 20
            })
        };
        assert_eq!([1, 0].map(headrooms_mib), [[0, 8, 16, 20], [0; 4]]);
    }

    #[test]
    fn the_scrubs_of_all_groups_keep_to_one_rate() {
        let member = MemberWide::unlimited(1);
        let all = [(); 3].map(|()| GroupShare::of(member.0.pages.clone(), DEFAULT_OWNER));
        let next_us = all.each_ref().map(|it| member.book_scrub((it, true), 1_000, 100));
        assert_eq!(next_us, [1_100, 1_200, 1_300]);
        assert_eq!(member.book_scrub((&all[0], false), 1_000, 7), 1_007);
        assert_eq!(member.book_scrub((&all[0], true), 5_000, 100), 5_100);
    }
}
