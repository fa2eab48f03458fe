//! Does what the server does before a member's cores run: reads the WALs, moves hosted groups to the
//! WALs of their cores, and opens the shards.
//!
//! Invariant: each operation of a move is durable before the next, unless the power is cut during it.

use engine::page::heap::HeapPages;
use engine::page::map::PageNumber;
use shard::config::Config;
use shard::cross_core::MemberWide;
use shard::input::CoreId;
use shard::relocation::{HostWals, Task, WalStep};
use shard::resource_plan::ResourcePlan;
use shard::{HostOptions, RecoveredWal, Shard, StartError};

use super::World;
use super::cores::Core;
use super::group::Group;
use super::process::{Member, Process, core_of_host};
use super::wal_files::WalFiles;
use crate::clients::session::Phase;
use crate::coverage::Counter;
use crate::trace::Level;

/// Why no process runs after a start.
pub(super) enum Failure {
    /// A shard refuses its files.
    Refused(StartError),
    /// The power must be cut now, in the middle of a move.
    Interrupted,
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Failure {
        Failure::Refused(error)
    }
}

/// Starts a process on what the disk holds.
pub(super) fn start(world: &mut World, slot: usize) -> Result<(), Failure> {
    let (seed, member) = (world.random.bits(), &mut world.members[slot]);
    let owners = world.plan.owners();
    member.begin_generation();
    if world.plan.keyspaces.as_ref().is_some_and(|plan| plan.changes_cores) {
        member.config.cores =
            (owners.len() + world.random.slot(world.plan.cores_max.into())) as u16;
    }
    // The time of day is right at each start, whatever the member's own clock shows.
    let clock_origin_us =
        member.config.clock_origin_us + world.now_us - member.clock.local_us(world.now_us);
    let config = Config { seed, clock_origin_us, ..member.config.clone() };
    member.process_id = config.process_id();
    member.disk.add_wals(config.cores.into());
    for (group, wal) in owners.iter().zip(&member.disk.wals) {
        let install = shard::pending_install(wal, group.id().0);
        member.disk.stores.entry(*group).or_default().finish_install(install.ok().flatten());
    }
    let mut wals = place_groups(world, slot, &config)?.finish();
    let member = &mut world.members[slot];
    for (core, group) in owners.iter().enumerate().skip(1) {
        let config = config.clone().on_core(CoreId(core as u16));
        let meta_pages = member.disk.store_mut(*group).meta_slots();
        let wal = RecoveredWal::read(&config, &member.disk.wals[core], Some(&meta_pages))?;
        wals.insert(core, (wal, Vec::new()));
    }
    let plan = ResourcePlan {
        fixed: config.keyspaces.len() as u64 - 1,
        volume_bytes: if is_tight(&config) { 0 } else { u64::MAX },
        ..ResourcePlan::of_cores(config.cores.into())
    };
    let (mut cores, budget) = (Vec::new(), MemberWide::new(plan));
    // A quarter of the members have a short disk, so they suspend runs. So much of it is the garbage of a keyspace
    // outside the simulation that they also ask for eager sweeps.
    if config.birth_id >> 60 & 3 == 0 {
        budget.set_pages_free_bytes(200 << 20);
        let outside = Box::leak(Box::new(budget.disk_share()));
        outside.free_disk_bytes((1 + (config.birth_id >> 56 & 15)) << 27);
    }
    for (core, (wal, stored_groups)) in (0..).map(CoreId).zip(wals) {
        let config = config.clone().on_core(core);
        let options =
            HostOptions { stored_groups, member: Some(budget.clone()), ..HostOptions::default() };
        let shard = if let Some(group) = owners.get(usize::from(core.0)) {
            let (map, meta_pages) = map_store(member, *group);
            let local_us = member.clock.local_us(world.now_us);
            Shard::open_with(config, (wal, options), Box::new(map), &meta_pages, local_us)?
        } else {
            Shard::host(config, wal, options)
        };
        // Opening the store may wait for the disk.
        shard.store().map(|store| store.heap().take_faults());
        cores.push(Core::new(shard));
    }
    member.disk.drop_cached_wals();
    member.process = Some(Process::new(cores, owners));
    Ok(())
}

/// Maps a group's page file, with the pages that earlier processes left in memory, and reads its
/// meta pages.
pub(super) fn map_store(member: &mut Member, group: Group) -> (HeapPages, [Option<Vec<u8>>; 2]) {
    let files = member.disk.store_mut(group);
    let map = files.map_pages();
    match member.page_cache.remove(&group) {
        Some(cache) => map.evict_like(&cache),
        None => map.evict_all(),
    }
    // No member accounts for the pages of a checkpoint that a crash interrupted.
    let durable_pages = files.newest_meta().map_or(0, |meta| meta.page_count);
    (durable_pages..map.page_count()).for_each(|page| map.evict(PageNumber(page)));
    (map, files.meta_slots())
}

/// Reads the hosts' WALs, and moves each hosted group to that of its core.
fn place_groups(world: &mut World, slot: usize, config: &Config) -> Result<HostWals, Failure> {
    let (disk, cores) = (&mut world.members[slot].disk, usize::from(config.cores));
    let owners = world.plan.owners();
    let core_of = |host: u16| core_of_host(owners, host.into());
    let mut hosts =
        HostWals::new(config, disk.stores.keys().filter_map(|it| it.hosted()).collect());
    let meta_pages = disk.store_mut(Group::Default).meta_slots();
    let read = |host: u16, files: &WalFiles| {
        let config = Config { core: CoreId(core_of(host) as u16), ..config.clone() };
        RecoveredWal::read(&config, files, (host == 0).then_some(&meta_pages))
    };
    for (host, files) in (0..).map_while(|host| Some((host, disk.wals.get(core_of(host))?))) {
        if core_of(host) < cores || !files.segment_sizes().is_empty() {
            hosts.insert(host, read(host, files)?);
        }
    }
    let may_crash = world.phase == Phase::Faults && world.random.chance(CRASHING_MOVE_PERMILLE);
    loop {
        let tasks = hosts.plan_round().expect("a few groups fit in any WAL");
        if tasks.is_empty() {
            world.members[slot].disk.wals.truncate(cores);
            return Ok(hosts);
        }
        world.members[slot].wal_written.clear();
        for task in tasks {
            let (host, steps) = match task {
                Task::Update(host, steps) => (host, steps),
                Task::Remove(host) => {
                    world.members[slot].disk.wals[core_of(host)] = WalFiles::default();
                    continue;
                }
            };
            world.coverage.add(Counter::WalUpdatedForMove);
            world.trace.log(Level::Faults, world.now_us, || {
                format!("member {slot} updates WAL {host} for {cores} cores")
            });
            let files = &mut world.members[slot].disk.wals[core_of(host)];
            for step in steps {
                perform(files, step);
                if may_crash && world.random.chance(CRASHING_STEP_PERMILLE) {
                    world.coverage.add(Counter::MoveInterrupted);
                    return Err(Failure::Interrupted);
                }
                files.sync_all();
            }
            hosts.insert(host, read(host, files)?);
        }
    }
}

/// Half of the members whose segments have two sizes give their WALs the smallest shares, and refuse to create
/// keyspaces for lack of space.
pub(super) fn is_tight(config: &Config) -> bool {
    let sizes = config.storage.wal_segment_sizes;
    sizes.first_bytes < sizes.other_bytes && config.birth_id >> 63 == 0
}

/// Performs a step of a move without syncing it.
pub(super) fn perform(files: &mut WalFiles, step: WalStep) {
    match step {
        WalStep::Create(file) => files.prepare(file.id, file.size_bytes),
        WalStep::Write(write) => {
            files.segment_mut(write.segment).write(write.offset_bytes, write.buffer.as_bytes());
        }
        WalStep::Delete(segment) => files.delete(segment),
    }
}

/// The share of moves during the fault phase that a power cut may interrupt, and its chance at each
/// of their steps.
const CRASHING_MOVE_PERMILLE: u64 = 400;
const CRASHING_STEP_PERMILLE: u64 = 120;
