//! The state of one member in a simulator run: its configuration, disk, clock and pending faults,
//! and its process while it runs.

use std::collections::{BTreeMap, BTreeSet};

use api::keyspace::{HostedId, host_of as host_of_slot};
use engine::page::checkpoint::PageWrite;
use engine::page::heap::HeapPages;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::page::store::Store;
use engine::wal::writer::SegmentSizes;
use shard::config::{
    ClientOptions, Config, InitialMember, MemberOrigin, RaftOptions, StorageOptions,
};
use shard::input::ConnectionId;
use shard::{DEFAULT_GROUP, HostedReplica};

use super::clock::Clock;
use super::cores::{Core, Mesh};
use super::group::{CLUSTER_ID, Group};
use super::network::LinkId;
use super::page_io::ReadsInFlight;
use super::storage::DiskImage;
use crate::faults::misdirected::Misdirection;
use crate::faults::rot::SyncedWrites;
use crate::faults::spared::Repairs;
use crate::faults::volume::Volume;
use crate::member::keep_resident;
use crate::plan::Plan;
use crate::random::Random;

/// Whether a member's process is restarted when it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The process is restarted.
    Present,
    /// The process is restarted in a wiped directory under the old member ID. The cluster must
    /// refuse it.
    Impostor,
    /// It runs on a copy of a running member's directory. The cluster must refuse it.
    Copy,
    /// It runs on a copy of a member that was down. The cluster may admit it until that one is back.
    EarlyCopy,
    /// The process is not restarted: the member was removed, or its directory is lost.
    Gone,
}

impl Standing {
    /// Whether another member has the same directory and IDs.
    pub fn is_copy(self) -> bool {
        matches!(self, Standing::Copy | Standing::EarlyCopy)
    }
}

/// One simulated member.
pub struct Member {
    /// The configuration of each process, except for its seed.
    pub config: Config,
    /// Whether the process is restarted.
    pub standing: Standing,
    /// The member has logged that it was removed.
    pub is_removed: bool,
    /// The last role that the member logged in the default keyspace was leader.
    pub is_leading: bool,
    /// The disk, which outlives each process.
    pub disk: DiskImage,
    /// The maps of earlier processes, whose cached pages the next one finds in memory. A power cut
    /// empties this.
    pub page_cache: BTreeMap<Group, HeapPages>,
    /// The member's clock.
    pub clock: Clock,
    /// The process, if one runs.
    pub process: Option<Process>,
    /// The number of processes started so far. Events carry it, so that those of an earlier process
    /// are dropped.
    pub generation: u64,
    /// The ID in the hellos of the last process.
    pub process_id: u64,
    /// Without power, dials to the member time out instead of being refused.
    pub has_power: bool,
    /// (extra latency of every sync, time at which that ends).
    pub slow_disk: (u64, u64),
    /// No sync ends before this time.
    pub syncs_hang_until_us: u64,
    /// Like `slow_disk`, but only for the WAL, which may be on a disk of its own.
    pub slow_wal: (u64, u64),
    /// (share of page reads that hang, time until which they do).
    pub hung_reads: (u64, u64),
    /// The most recent synced WAL writes, oldest first.
    pub wal_written: SyncedWrites,
    /// The disk is full until this time.
    pub full_until_us: u64,
    /// The next write or sync fails.
    pub is_disk_failing: bool,
    /// The page writes that will be lost or misdirected.
    pub misdirection: Misdirection,
    /// The power is cut while the next WAL write is in flight.
    pub loses_power_in_next_write: bool,
    /// The power is cut during the write that follows the next segment head.
    pub loses_power_after_segment_head: bool,
}

/// A running process.
pub struct Process {
    /// The cores. All but that of a fixed keyspace are *hosts*, which run the hosted groups.
    pub cores: Vec<Core>,
    /// The groups that own the first cores.
    pub owners: &'static [Group],
    /// The messages in flight between the cores.
    pub mesh: Mesh,
    /// For each connection, its link and which end of the link this process has.
    pub links: BTreeMap<ConnectionId, (LinkId, usize)>,
    /// The connections that were accepted by a listener other than the peers'.
    pub clients: BTreeSet<ConnectionId>,
    /// The next connection's number.
    pub next_connection: u64,
    /// What is tracked of each group's store.
    pub tallies: BTreeMap<Group, Tally>,
    /// The owners whose ports accept client connections.
    pub serving: BTreeSet<Group>,
    /// The process is paused until this time.
    pub paused_until_us: u64,
    /// Its unfinished writes to page files.
    pub volume: Volume,
}

/// What the simulator tracks of one open store.
#[derive(Debug, Default)]
pub struct Tally {
    /// The reads of the page file in flight.
    pub reads: ReadsInFlight,
    /// The contents of the spill files, by number.
    pub spill_files: BTreeMap<u64, Vec<u8>>,
    /// The store's extension of the space reserve.
    pub extension_bytes: u64,
    /// The group has been stepped since its store was opened.
    pub has_run: bool,
    /// The store has written pages before their interval ended.
    pub has_written_early: bool,
    /// When its last defragmentation began.
    pub defragmenting_since_us: u64,
    /// The repairs of the store's pages.
    pub repairs: Repairs,
}

impl Process {
    /// A process whose cores have not been stepped yet.
    pub fn new(cores: Vec<Core>, owners: &'static [Group]) -> Process {
        Process {
            cores,
            owners,
            mesh: Mesh::default(),
            links: BTreeMap::new(),
            clients: BTreeSet::new(),
            next_connection: 1,
            tallies: BTreeMap::new(),
            serving: BTreeSet::new(),
            paused_until_us: 0,
            volume: Volume::default(),
        }
    }

    /// The core that runs a group.
    pub fn core_of(&self, group: Group) -> usize {
        match group {
            Group::Default => 0,
            Group::Fixed => 1,
            Group::Hosted(id) => {
                core_of_host(self.owners, host_of_slot(id.slot(), self.hosts() as u16).into())
            }
        }
    }

    /// The number of hosts.
    pub fn hosts(&self) -> usize {
        self.cores.len() + 1 - self.owners.len()
    }

    /// The group whose port a core serves.
    pub fn served_by(&self, core: usize) -> Group {
        self.owners.get(core).copied().unwrap_or_default()
    }

    /// The hosted groups that run.
    pub fn hosted(&self) -> impl Iterator<Item = HostedReplica<'_>> {
        self.cores.iter().flat_map(|core| core.shard.hosted_replicas())
    }

    /// All groups that run.
    pub fn groups(&self) -> Vec<Group> {
        let hosted = self.hosted().map(|replica| Group::Hosted(replica.id));
        self.owners.iter().copied().chain(hosted).collect()
    }

    /// A hosted group, if it runs.
    pub fn replica(&self, id: HostedId) -> Option<HostedReplica<'_>> {
        let core = &self.cores[self.core_of(Group::Hosted(id))];
        core.shard.hosted_replicas().find(|replica| replica.id == id)
    }

    /// The store of a group, if it runs.
    pub fn store(&self, group: Group) -> Option<&Store> {
        match group {
            Group::Default | Group::Fixed => self.cores[self.core_of(group)].shard.store(),
            Group::Hosted(id) => self.replica(id).map(|replica| replica.store()),
        }
    }

    /// A running group's map of its page file.
    pub fn page_map(&self, group: Group) -> Option<&HeapPages> {
        self.store(group).map(Store::heap)
    }

    /// Like `page_map`. This also drops the store's verified copies.
    pub fn page_map_mut(&mut self, group: Group) -> Option<&mut HeapPages> {
        let core = self.core_of(group);
        let map = match group {
            Group::Default | Group::Fixed => self.cores[core].shard.page_map_mut(),
            Group::Hosted(id) => self.cores[core].shard.hosted_page_map_mut(id),
        };
        Some(map?.downcast_mut())
    }

    /// What is tracked of a group's store.
    pub fn tally(&mut self, group: Group) -> &mut Tally {
        self.tallies.entry(group).or_default()
    }
}

impl Member {
    /// The initial member in `slot`, not started yet.
    pub fn new(plan: &Plan, slot: usize, random: &mut Random) -> Member {
        let members = (0..plan.members).map(initial_member).collect();
        Member::with_empty_disk(
            plan,
            0,
            initial_member(slot),
            MemberOrigin::Initial { members },
            random,
        )
    }

    /// A member with an empty directory, not started yet.
    pub fn with_empty_disk(
        plan: &Plan,
        now_us: u64,
        own: InitialMember,
        origin: MemberOrigin,
        random: &mut Random,
    ) -> Member {
        let skew = plan.clock_skew;
        let rate = super::clock::RATE_ONE - skew + random.between(0, 2 * skew + 1);
        let mut config = config(plan, own, origin, random);
        config.raft.has_source = plan.is_standby;
        config.first_keyspaces.extend(crate::clients::keyspaces::first_keyspace(plan));
        Member {
            config,
            standing: Standing::Present,
            is_removed: false,
            is_leading: false,
            disk: DiskImage::default(),
            page_cache: BTreeMap::new(),
            clock: Clock::new(now_us, random.between(1, 1 << 40), rate),
            process: None,
            generation: 0,
            process_id: 0,
            has_power: true,
            slow_disk: (0, 0),
            syncs_hang_until_us: 0,
            slow_wal: (0, 0),
            hung_reads: (0, 0),
            wal_written: SyncedWrites::default(),
            full_until_us: 0,
            is_disk_failing: false,
            misdirection: Misdirection::default(),
            loses_power_in_next_write: false,
            loses_power_after_segment_head: false,
        }
    }

    /// Prepares for the next process, and ends the faults that were aimed at the last one.
    pub fn begin_generation(&mut self) {
        assert!(self.process.is_none());
        self.generation += 1;
        self.is_leading = false;
        self.has_power = true;
        self.is_disk_failing = false;
        self.misdirection.clear_pending();
        self.loses_power_in_next_write = false;
        self.loses_power_after_segment_head = false;
    }

    /// The Raft status of a group, if it runs here.
    pub fn raft_status(&self, group: Group) -> Option<raft::Status> {
        let process = self.process.as_ref()?;
        match group {
            Group::Default | Group::Fixed => {
                process.cores[process.core_of(group)].shard.raft_status()
            }
            Group::Hosted(id) => process.replica(id).map(|replica| replica.raft_status()),
        }
    }

    /// The running process.
    ///
    /// # Panics
    /// No process is running.
    pub fn process_mut(&mut self) -> &mut Process {
        self.process.as_mut().expect("the member is running")
    }

    /// Called after a write to the page file: updates the mapping, and may mark the write as lost.
    pub fn on_pages_written(&mut self, group: Group, write: &PageWrite, random: &mut Random) {
        let Some(map) = self.process_mut().page_map_mut(group) else { return };
        map.write(write);
        let size_bytes = self.disk.store_mut(group).pages_mut().size_bytes();
        self.misdirection.on_write(group, write, size_bytes / PAGE_SIZE_BYTES as u64, random);
    }

    /// The running process, if it is the one numbered `generation`.
    pub fn alive(&mut self, generation: u64) -> Option<&mut Process> {
        if self.generation != generation {
            return None;
        }
        self.process.as_mut()
    }
}

/// The number of a host's core, and so of its WAL.
pub fn core_of_host(owners: &[Group], host: usize) -> usize {
    if host == 0 { 0 } else { host + owners.len() - 1 }
}

/// The ID, name and peer URL of the initial member in `slot`.
pub fn initial_member(slot: usize) -> InitialMember {
    InitialMember {
        id: 0x100 + slot as u64,
        name: format!("m{slot}"),
        peer_urls: vec![peer_url(slot)],
    }
}

/// The peer URL of a host.
pub fn peer_url(host: usize) -> String {
    format!("http://m{host}:2380")
}

/// The inverse of `peer_url`.
pub fn host_of(url: &str) -> Option<usize> {
    let host = url.strip_prefix("http://m")?;
    host.split(':').next()?.parse().ok()
}

/// Builds a member's configuration. Local settings vary between members, to check that applying an
/// entry does not depend on them.
fn config(plan: &Plan, own: InitialMember, origin: MemberOrigin, random: &mut Random) -> Config {
    let name = &own.name;
    let birth_id = random.bits();
    let number = host_of(&own.peer_urls[0]).unwrap_or(0);
    let large_quota = *random.pick(&[0, -1, 1 << 30]);
    let small_quota = plan.small_quota.filter(|(slot, _)| *slot == number);
    let quota_backend_bytes = small_quota.map_or(large_quota, |(_, bytes)| bytes);
    let mut config = Config {
        keyspaces: plan.owners().iter().map(|group| group.keyspace()).collect(),
        group: DEFAULT_GROUP,
        cluster_id: CLUSTER_ID,
        member_id: own.id,
        birth_id,
        origin,
        client_urls: vec![format!("http://{name}:2379")],
        binary_urls: vec![format!("http://{name}:2378")],
        name: own.name,
        peer_urls: own.peer_urls,
        cores: plan.owners().len() as u16 + (birth_id >> 32) as u16 % plan.cores_max,
        raft: RaftOptions {
            learners_max: 1,
            is_strict_reconfig: plan.is_strict_reconfig,
            heartbeat_interval_us: plan.heartbeat_interval_us,
            election_timeout_us: plan.election_timeout_us,
            leader_priority: plan.leader_priorities[number % plan.leader_priorities.len()],
            ..crate::member::config().raft
        },
        clients: ClientOptions {
            auth_token_ttl_us: 300_000_000,
            has_signed_tokens: false,
            // A run has few clients.
            owner_connections_first: (birth_id >> 24) as u32 % 3,
            watch_progress_interval_us: random.between(1_000_000, 600_000_000),
            watch_points_max: [1, 40, if plan.has_watch_overload { 100 } else { u32::MAX }]
                [(birth_id >> 48) as usize % 3],
            ..crate::member::config().clients
        },
        storage: StorageOptions {
            quota_backend_bytes,
            backup_window_bytes_max: [1 << 10, 4 << 10, 1 << 30][own.id as usize % 3],
            seal_units_max: match plan.has_watch_overload {
                // With slow steps, a checkpoint that is sealed in many of them would delay applying too.
                true => u32::MAX,
                false => [1, 8, u32::MAX][(birth_id >> 16) as usize % 3],
            },
            space_reserve_bytes: 0,
            scrub_bytes_per_s: plan.paging.scrub_bytes_per_s,
            scrub_requests_per_s: None,
            scrub_interval_us: plan.paging.scrub_interval_us,
            interval_bytes_max: plan.interval_bytes_max + random.between(0, 4) * 4_096,
            interval_pages_max: plan.interval_pages_max + random.between(0, 4) as u32,
            range_tombstone_keys_min: plan.range_tombstone_keys_min,
            log_tail_entries: plan.log_tail_entries,
            writer_retention: plan.writer_retention,
            wal_segment_sizes: SegmentSizes {
                first_bytes: plan.wal_segment_size_bytes,
                other_bytes: plan.wal_segment_size_bytes + (birth_id >> 62 & 1) * (64 << 10),
            },
            ..crate::member::config().storage
        },
        ..crate::member::config()
    };
    if let Some(pages) = *Random::new(birth_id).pick(plan.paging.resident_pages) {
        keep_resident(&mut config, pages);
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_lead_back_to_their_hosts() {
        assert_eq!(host_of(&initial_member(2).peer_urls[0]), Some(2));
        assert_eq!(host_of("http://elsewhere:2380"), None);
    }
}
