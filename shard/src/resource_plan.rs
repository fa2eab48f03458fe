//! The *resource plan*: the disk space, memory, file descriptors and threads that a member needs, and
//! whether its machine has them. The start, the creation of a keyspace, `corestone doctor` and the
//! manual all take their numbers from here.
//!
//! Invariant: no need grows faster than the cores or the groups.
//!
//! Source: docs/reference/sizing.md.

use std::fmt;

use engine::wal::limits::{SEGMENT_FIRST_SIZE_BYTES, SEGMENT_SIZE_BYTES};
use net::etcd::proto::corestonepb::MemberResources;

const MIB: u64 = 1 << 20;

/// The WALs together may take the size of their volume divided by this.
const VOLUME_SHARE: u64 = 4;
/// The small segments that a busy WAL needs, however small the volume is.
pub const WAL_SEGMENTS_MIN: u64 = 4;
/// A WAL uses large segments if its share of the budget holds this many.
pub(crate) const LARGE_SEGMENTS_MIN: u64 = 6;
/// With this much, a WAL rarely makes a checkpoint come early.
const WAL_BYTES_USUAL: u64 = 8 * SEGMENT_SIZE_BYTES;
/// With up to this many cores, as by default, every WAL keeps its next segment ready.
pub(crate) const READY_CORES_MAX: u64 = 4;
/// The space reserve is sized for one WAL. Each further one needs this much free space for the pages of
/// its two checkpoint intervals, each of which is one small segment long when space is short.
pub const HEADROOM_BYTES_PER_WAL: u64 = 2 * SEGMENT_FIRST_SIZE_BYTES;
/// Writes wait for space while less than this is free besides the reserve and that headroom. One half is for the WAL's
/// next small segments. The other is for a sweep, and for pages that were expected to reuse the file's blocks.
pub const DISK_MARGIN_BYTES: u64 = 6 * SEGMENT_FIRST_SIZE_BYTES;

/// The memory of the program, its threads and its libraries.
pub(crate) const PROCESS_BYTES: u64 = 16 << 20;
/// The rings, queues and metrics of one core.
pub(crate) const CORE_BYTES: u64 = 4 << 20;
/// The part of that which a core touches when it starts.
pub(crate) const IDLE_CORE_BYTES: u64 = 2 << 20;
/// The state of a hosted replica that has no work.
pub(crate) const GROUP_BYTES: u64 = 64 << 10;
/// What a lease takes of the memory for records, in each shard that has it.
pub const LEASE_BYTES: u64 = 96;
/// What one share of the budget needs under sustained writes: two checkpoint intervals of dirty pages
/// and of log entries, some resident pages, and the process with [`CORES_PER_SHARE`] cores.
const BUSY_SHARE_BYTES: u64 = 384 << 20;
const CORES_PER_SHARE: u64 = 4;
/// What each further core needs under load: [`CORE_BYTES`], and its spare buffers.
const BUSY_CORE_BYTES: u64 = 6 << 20;
/// The spare buffers of one kind that all cores keep together.
const SPARE_BYTES: u64 = 64 << 20;
/// Their spare receive buffers also take at most the memory budget divided by this.
const SPARE_INPUT_SHARE: u64 = 48;

/// The descriptors of standard streams, locks, logs and the reserve, and those held for a moment.
const PROCESS_FILES: u64 = 20;
/// A keyspace with a core of its own has its page file open twice, a staging file and a directory.
const FILES_PER_OWNER: u64 = 4;
/// A core has an epoll set, a waker, the claim on its CPU, three segments, and two files for preparing
/// a segment.
const FILES_PER_CORE: u64 = 8;
/// The rings of a core, and their eventfds.
const RING_FILES_PER_CORE: u64 = 7;
/// The descriptors of a hosted group: its page file, and its staging file or a direct read.
pub const FILES_PER_STORE: u64 = 2;
/// The connections of health probes that need no client's slot.
pub const PROBE_FILES: u64 = 16;
/// The connections of peers that need no client's slot.
pub const PEER_FILES: u64 = 40;
/// Peers leave clients this many slots, so that an operator can connect.
pub const CLIENT_FILES_MIN: u64 = 16;
/// The fewest descriptors that are kept from clients. etcd keeps the same number.
const FILES_RESERVED: u64 = 150;

/// What a member runs, and what its machine offers. A limit of `u64::MAX` is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResourcePlan {
    /// The cores.
    pub cores: u64,
    /// The fixed keyspaces, each of which has one of the cores.
    pub fixed: u64,
    /// The shards of the keyspaces that were created at run time.
    pub groups: u64,
    /// The connections to other members.
    pub peer_links: u64,
    /// The listening sockets.
    pub listeners: u64,
    /// Whether the cores may use io_uring.
    pub has_rings: bool,
    /// The threads without which the member cannot run.
    pub threads_min: u64,
    /// Those, and the threads that only make it faster.
    pub threads_max: u64,
    /// The space reserve, if it is on the volume of the WALs.
    pub reserve_bytes: u64,
    /// The CPUs that the member may use.
    pub cpus: u64,
    /// The size of the volume of the WALs.
    pub volume_bytes: u64,
    /// Its free space.
    pub free_bytes: u64,
    /// The memory limit.
    pub memory_limit_bytes: u64,
    /// The limit on open files.
    pub files_limit: u64,
    /// The limit on threads.
    pub tasks_limit: u64,
}

impl ResourcePlan {
    /// A single member with only the default keyspace, on a machine without limits.
    pub fn of_cores(cores: u64) -> ResourcePlan {
        ResourcePlan {
            cores,
            fixed: 0,
            groups: 0,
            peer_links: 0,
            listeners: 3,
            has_rings: true,
            threads_min: 0,
            threads_max: 0,
            reserve_bytes: 0,
            cpus: cores,
            volume_bytes: u64::MAX,
            free_bytes: u64::MAX,
            memory_limit_bytes: u64::MAX,
            files_limit: u64::MAX,
            tasks_limit: u64::MAX,
        }
    }

    /// The plan with `groups` groups, and with peers that have these numbers of hosts. Two hosts are
    /// connected if they have a group in common.
    #[must_use]
    pub fn with_groups(self, groups: u64, peer_hosts: &[u64]) -> ResourcePlan {
        let links = |hosts: &u64| {
            let is_repeat =
                |slot: &u64| slot.is_multiple_of(self.hosts()) && slot.is_multiple_of(*hosts);
            1 + self.fixed + (1..groups).find(is_repeat).unwrap_or(groups)
        };
        ResourcePlan { groups, peer_links: peer_hosts.iter().map(links).sum(), ..self }
    }

    /// The cores that run hosted groups.
    pub fn hosts(&self) -> u64 {
        self.cores.saturating_sub(self.fixed).max(1)
    }

    /// The most WALs in use. A host without a group has none.
    pub fn wals(&self) -> u64 {
        self.fixed + self.hosts().min(1 + self.groups)
    }

    /// The part of the volume that the WALs divide.
    pub(crate) fn wal_part_bytes(&self) -> u64 {
        self.volume_bytes / VOLUME_SHARE
    }

    /// The least that the WALs need under load.
    pub fn wal_bytes_min(&self) -> u64 {
        self.wals() * WAL_SEGMENTS_MIN * SEGMENT_FIRST_SIZE_BYTES
    }

    /// The most that the WALs take under load.
    pub fn wal_budget_bytes(&self) -> u64 {
        self.wal_part_bytes().max(self.wal_bytes_min())
    }

    /// What the WALs usually take under load.
    pub fn wal_bytes_usual(&self) -> u64 {
        self.wal_budget_bytes().min(self.wals() * WAL_BYTES_USUAL)
    }

    /// The most that the WALs take when they have been idle for a while.
    pub fn wal_bytes_idle(&self) -> u64 {
        let ready = if self.cores <= READY_CORES_MAX { self.wals() } else { 1 + self.fixed };
        let bytes = self.wals() * SEGMENT_FIRST_SIZE_BYTES + ready * 2 * SEGMENT_SIZE_BYTES;
        bytes.min(self.wal_budget_bytes())
    }

    /// The smallest volume on which every WAL uses large segments.
    pub fn full_speed_volume_bytes(&self) -> u64 {
        VOLUME_SHARE * self.wals() * LARGE_SEGMENTS_MIN * SEGMENT_SIZE_BYTES
    }

    /// The free space below which the member raises NOSPACE.
    pub fn headroom_bytes(&self) -> u64 {
        if self.reserve_bytes == 0 { 0 } else { (self.wals() - 1) * HEADROOM_BYTES_PER_WAL }
    }

    /// The least disk space besides the stores and the reserve.
    pub fn disk_bytes_min(&self) -> u64 {
        self.wal_bytes_min() + self.headroom_bytes()
    }

    /// The most heap of an idle member with empty stores.
    pub fn memory_bytes_idle(&self) -> u64 {
        PROCESS_BYTES + self.cores * CORE_BYTES + self.groups * GROUP_BYTES
    }

    /// The smallest memory budget that holds under sustained writes.
    pub fn memory_bytes_busy(&self) -> u64 {
        let further_cores = self.hosts().saturating_sub(CORES_PER_SHARE);
        (1 + self.fixed) * BUSY_SHARE_BYTES + further_cores * BUSY_CORE_BYTES
    }

    /// The memory that a core keeps in spare receive buffers, which no pool counts.
    pub fn spare_input_bytes_per_core(&self, budget_bytes: u64) -> usize {
        let part_bytes = (budget_bytes / SPARE_INPUT_SHARE / self.cores).max(MIB);
        self.spare_bytes_per_core().min(part_bytes.try_into().unwrap_or(usize::MAX))
    }

    /// The memory that a core keeps in spare WAL buffers.
    pub fn spare_bytes_per_core(&self) -> usize {
        (SPARE_BYTES / self.cores.max(CORES_PER_SHARE)) as usize
    }

    /// The descriptors of a member without hosted groups and connections.
    fn own_files(&self) -> u64 {
        let per_core = FILES_PER_CORE + if self.has_rings { RING_FILES_PER_CORE } else { 0 };
        PROCESS_FILES + self.listeners + (1 + self.fixed) * FILES_PER_OWNER + self.cores * per_core
    }

    /// The most descriptors without clients.
    pub fn files(&self) -> u64 {
        self.own_files() + self.groups * FILES_PER_STORE + self.peer_links
    }

    /// The descriptors that are no slots, unless the limit is very low.
    pub fn reserved_files(&self) -> u64 {
        (self.own_files() + PROBE_FILES + PEER_FILES).max(FILES_RESERVED)
    }

    /// The slots of the groups, and of the peers' connections that the reserve does not cover.
    fn taken_slots(&self) -> u64 {
        self.groups * FILES_PER_STORE + self.peer_links.saturating_sub(PEER_FILES)
    }

    /// Stores may take three quarters of the slots.
    fn slots_min(&self) -> u64 {
        ((self.groups * FILES_PER_STORE).div_ceil(3) * 4).max(self.taken_slots() + CLIENT_FILES_MIN)
    }

    /// The descriptors that clients, hosted groups and further peers divide. Under a very low limit,
    /// they get up to half rather than none.
    pub fn slots(&self) -> u64 {
        let half = self.files_limit / 2;
        let reserved = self.reserved_files().min(half.max(self.own_files()));
        self.files_limit.saturating_sub(reserved).max(self.slots_min().min(half))
    }

    /// The most client connections.
    pub fn clients_max(&self) -> u64 {
        self.slots().saturating_sub(self.taken_slots())
    }

    /// The lowest limit on open files that covers the reserve, the groups and a few clients.
    pub fn files_limit_min(&self) -> u64 {
        self.reserved_files() + self.slots_min()
    }

    /// What the volume lacks, if `existing_wals` of the WALs have their files already.
    pub fn disk_shortage(&self, existing_wals: u64) -> Option<Shortage> {
        let held_bytes = existing_wals * SEGMENT_FIRST_SIZE_BYTES;
        let size_bytes = self.volume_bytes - self.reserve_bytes.min(self.volume_bytes / 2);
        let available_bytes = self.free_bytes.saturating_add(held_bytes).min(size_bytes);
        Shortage::of(Resource::Disk, self.disk_bytes_min(), available_bytes)
            .filter(|_| existing_wals < self.wals())
    }

    /// What the memory limit lacks for an idle member.
    pub fn memory_shortage(&self) -> Option<Shortage> {
        Shortage::of(Resource::Memory, self.memory_bytes_idle(), self.memory_limit_bytes)
    }

    /// What the limit on threads lacks.
    pub fn tasks_shortage(&self) -> Option<Shortage> {
        Shortage::of(Resource::Tasks, self.threads_min, self.tasks_limit)
    }

    /// What the machine lacks for a start.
    pub fn start_shortages(&self, existing_wals: u64) -> impl Iterator<Item = Shortage> + use<> {
        let files = Shortage::of(Resource::Files, self.files(), self.files_limit);
        let disk = self.disk_shortage(existing_wals);
        [disk, self.memory_shortage(), files, self.tasks_shortage()].into_iter().flatten()
    }

    /// What the machine lacks for a new keyspace of `shards` shards.
    pub fn creation_shortage(&self, shards: u64, peer_hosts: &[u64]) -> Option<Shortage> {
        let grown = self.with_groups(self.groups + shards, peer_hosts);
        let files = Shortage::of(Resource::Files, grown.files_limit_min(), self.files_limit);
        grown.disk_shortage(self.wals()).or(grown.memory_shortage()).or(files)
    }
}

impl From<ResourcePlan> for MemberResources {
    fn from(plan: ResourcePlan) -> MemberResources {
        MemberResources {
            cores: plan.cores,
            fixed: plan.fixed,
            listeners: plan.listeners,
            reserve_bytes: plan.reserve_bytes,
            cpus: plan.cpus,
            volume_bytes: plan.volume_bytes,
            free_bytes: plan.free_bytes,
            memory_limit_bytes: plan.memory_limit_bytes,
            files_limit: plan.files_limit,
            has_rings: plan.has_rings,
            stores: None,
        }
    }
}

impl From<MemberResources> for ResourcePlan {
    fn from(sent: MemberResources) -> ResourcePlan {
        ResourcePlan {
            fixed: sent.fixed,
            listeners: sent.listeners,
            reserve_bytes: sent.reserve_bytes,
            cpus: sent.cpus,
            volume_bytes: sent.volume_bytes,
            free_bytes: sent.free_bytes,
            memory_limit_bytes: sent.memory_limit_bytes,
            files_limit: sent.files_limit,
            has_rings: sent.has_rings,
            ..ResourcePlan::of_cores(sent.cores)
        }
    }
}

/// Something that a machine limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// Disk space, in MiB.
    Disk,
    /// Memory, in MiB.
    Memory,
    /// File descriptors.
    Files,
    /// Threads.
    Tasks,
}

/// A need that a machine does not meet. It is displayed as a predicate, followed by the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// What is short.
    pub resource: Resource,
    /// How much of it the member needs.
    pub needed: u32,
    /// How much of it there is.
    pub available: u32,
}

impl Shortage {
    /// The message that refuses a keyspace because `member` has this shortage.
    pub fn refusal_of_keyspace(self, member: &str) -> String {
        format!("with the new keyspace, {member} {self} there or --shards")
    }

    fn of(resource: Resource, needed: u64, available: u64) -> Option<Shortage> {
        let unit = if matches!(resource, Resource::Disk | Resource::Memory) { MIB } else { 1 };
        (available < needed).then(|| Shortage {
            resource,
            needed: needed.div_ceil(unit) as u32,
            available: (available / unit) as u32,
        })
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, remedy) = match self.resource {
            Resource::Disk => ("MiB of disk space for its WALs", "free or add disk space"),
            Resource::Memory => ("MiB of memory", "raise its memory limit"),
            Resource::Files => ("open files", "raise its limit (ulimit -n, LimitNOFILE)"),
            Resource::Tasks => ("threads", "raise its limit (ulimit -u, TasksMax, pids.max)"),
        };
        let Shortage { needed, available, .. } = self;
        write!(f, "needs {needed} {what} and can have {available}; {remedy}, or lower --cores")
    }
}
