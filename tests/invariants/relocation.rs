//! Moves hosted groups between the WALs of a member, as a start with another number of cores does,
//! and cuts the power at every step.

use std::collections::BTreeMap;

use api::keyspace::{HostedId, host_of};
use engine::wal::position::{GroupId, LogId, RunNumber};
use engine::wal::record::{EntryId, EntryRecord, HardState, Install, RecoveredEntry};
use engine::wal::recovery::recover;
use engine::wal::source::SegmentSource;
use engine::wal::writer::{SegmentSizes, Start, WalWrite, Writer};
use shard::RecoveredWal;
use shard::config::Config;
use shard::input::CoreId;
use shard::relocation::{HostWals, Task, WalStep};
use sim::member;
use sim::world::disk::WalDisk;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const SIZES: SegmentSizes = SegmentSizes { first_bytes: 16 << 10, other_bytes: 64 << 10 };
const FIRST_HOSTS: u16 = 3;
/// The run that wrote the last host's WAL. The other WALs have lower ones.
const LAST_RUN: u64 = 50;

fn groups() -> Vec<HostedId> {
    (1..=6).map(|slot| HostedId::new(9, slot)).collect()
}

/// All that a WAL says about one group.
#[derive(Debug, PartialEq)]
struct Stored {
    hard_state: HardState,
    ends: (EntryId, EntryId),
    install: Option<Install>,
    entries: Vec<RecoveredEntry>,
    missing: Vec<(u64, u64)>,
    is_corrupt: bool,
    metadata: Vec<Vec<u8>>,
}

/// A member's WALs, by host.
#[derive(Clone)]
struct Disks(BTreeMap<u16, WalDisk>);

impl Disks {
    /// Writes each group as one frame, and returns those frames too.
    fn new() -> (Disks, BTreeMap<HostedId, WalWrite>) {
        let (mut disks, mut frames) = (BTreeMap::new(), BTreeMap::new());
        for host in 0..FIRST_HOSTS {
            let run = RunNumber(if host + 1 == FIRST_HOSTS { LAST_RUN } else { 1 });
            let start = Start::fresh(LogId(u64::from(host) + 100), run);
            let (mut writer, mut disk) =
                (Writer::new(Start { sizes: SIZES, ..start }), WalDisk::default());
            for id in groups().into_iter().filter(|id| host_of(id.slot(), FIRST_HOSTS) == host) {
                append_group(&mut writer, id);
                frames.insert(id, flush(&mut writer, &mut disk));
            }
            writer.append_hard_state(GroupId(1), HardState::default());
            flush(&mut writer, &mut disk);
            disks.insert(host, disk);
        }
        (Disks(disks), frames)
    }

    /// Starts with `hosts` hosts. The power fails during step number `cut`, and then the result is
    /// `None`.
    fn start(&mut self, hosts: u16, cut: Option<usize>) -> Option<Vec<RecoveredWal>> {
        let mut config = Config { cores: hosts, ..member::config() };
        config.storage.wal_segment_sizes = SIZES;
        let read = |host: u16, disk: &WalDisk| {
            let config = config.clone().on_core(CoreId(host.min(hosts - 1)));
            RecoveredWal::read(&config, disk, None).unwrap()
        };
        (0..hosts).for_each(|host| _ = self.0.entry(host).or_default());
        let mut wals = HostWals::new(&config, groups());
        self.0.iter().for_each(|(host, disk)| wals.insert(*host, read(*host, disk)));
        let mut is_cut = (0..).map(|step| Some(step) == cut);
        loop {
            let tasks = wals.plan_round().unwrap();
            if tasks.is_empty() {
                return Some(wals.finish().into_iter().map(|(wal, _)| wal).collect());
            }
            for task in tasks {
                let (host, update) = match task {
                    Task::Update(host, update) => (host, update),
                    Task::Remove(_) if is_cut.next().unwrap() => return None,
                    Task::Remove(host) => {
                        self.0.remove(&host).unwrap();
                        continue;
                    }
                };
                let disk = self.0.get_mut(&host).unwrap();
                for step in update {
                    match (step, is_cut.next().unwrap()) {
                        (WalStep::Write(write), true) => {
                            disk.write(&write);
                            let mut random = api::random::Random::new(cut.unwrap() as u64);
                            disk.lose_power(|| !random.bits().is_multiple_of(4));
                            return None;
                        }
                        (_, true) => return None,
                        (WalStep::Write(write), _) => write_durably(disk, &write),
                        (WalStep::Create(file), _) => disk.prepare(file.id, file.size_bytes),
                        (WalStep::Delete(segment), _) => disk.delete(segment),
                    }
                }
                wals.insert(host, read(host, disk));
            }
        }
    }

    /// The groups, after checking that each is only in the WAL of its host.
    fn contents(&self, hosts: u16) -> BTreeMap<HostedId, Stored> {
        assert_eq!(self.0.len(), usize::from(hosts));
        let mut contents = BTreeMap::new();
        for (host, disk) in self.0.iter().filter(|(_, disk)| !disk.segments().is_empty()) {
            let Ok(mut wal) = recover(disk) else { continue };
            for (group, log) in wal.groups {
                let Some(id) = HostedId::from_group(group.0) else { continue };
                assert_eq!(host_of(id.slot(), hosts), *host);
                let is_own = |value: &Vec<u8>| value[..8] == group.0.to_le_bytes();
                let stored = Stored {
                    hard_state: log.state.hard_state,
                    ends: (log.state.checkpoint, log.state.last),
                    install: log.state.install,
                    entries: log.entries.into(),
                    missing: log.missing,
                    is_corrupt: log.state.is_corrupt,
                    metadata: wal.metadata.values().filter(|it| is_own(it)).cloned().collect(),
                };
                wal.metadata.retain(|_, value| !is_own(value));
                contents.insert(id, stored);
            }
            assert!(wal.metadata.is_empty(), "a group has left records behind");
        }
        contents
    }

    /// Overwrites a part of a group's frame with zeros.
    fn erase(&mut self, id: HostedId, frame: &WalWrite, range: std::ops::Range<usize>) {
        let disk = self.0.get_mut(&host_of(id.slot(), FIRST_HOSTS)).unwrap();
        let mut buffer = frame.buffer.clone();
        buffer.as_mut_bytes()[range].fill(0);
        write_durably(disk, &WalWrite { buffer, ..*frame });
    }
}

/// Slot 1 has only a vote, slot 2 a pending install, and the others a checkpoint and entries.
fn append_group(writer: &mut Writer, id: HostedId) {
    let (group, slot) = (GroupId(id.group()), u64::from(id.slot()));
    writer.append_hard_state(group, HardState { term: slot, vote: 7, commit: slot - 1 });
    if slot == 2 {
        writer.append_install(group, Install { last: EntryId { index: 40, term: 2 }, checksum: 5 });
    }
    for index in (1..=slot + 4).filter(|_| 2 < slot) {
        let data = &vec![index as u8; 3000];
        writer.append_entry(EntryRecord { group, index, term: slot, kind: 1, data });
    }
    if 2 < slot {
        writer.append_checkpoint(group, EntryId { index: 2, term: slot });
    }
    for peer in [7_u64, 8] {
        let mut value = [group.0, peer, 8, slot].map(u64::to_le_bytes).concat();
        value.resize(engine::wal::limits::METADATA_VALUE_BYTES_MAX, 0);
        writer.append_metadata(xxh3_64_with_seed(&peer.to_le_bytes(), group.0), &value);
    }
}

/// Writes what is pending, and returns the last frame.
fn flush(writer: &mut Writer, disk: &mut WalDisk) -> WalWrite {
    loop {
        let Some(write) = writer.finish_frame() else {
            let file = writer.wants_segment().unwrap();
            disk.prepare(file.id, file.size_bytes);
            writer.segment_ready(file.id);
            continue;
        };
        write_durably(disk, &write);
        writer.synced(write.end);
        if writer.is_empty() {
            return write;
        }
    }
}

fn write_durably(disk: &mut WalDisk, write: &WalWrite) {
    disk.write(write);
    disk.sync(write);
}

#[test]
fn groups_survive_a_power_cut_at_any_step_and_yet_another_number_of_cores() {
    let (original, _) = Disks::new();
    let expected = original.contents(FIRST_HOSTS);
    assert_eq!(expected.len(), groups().len());
    for hosts in [1, 2, 4] {
        for cut in 0.. {
            let mut cut_once = original.clone();
            let is_finished = cut_once.start(hosts, Some(cut)).is_some();
            for last_hosts in 1..=4 {
                let mut disks = cut_once.clone();
                disks.start(last_hosts % 4 + 1, Some(cut * 7 % 19));
                let wals = disks.start(last_hosts, None).unwrap();
                let case = format!("{hosts} hosts, cut at step {cut}, then {last_hosts} hosts");
                assert!(disks.contents(last_hosts) == expected, "{case}");
                let run = wals[0].next_run();
                assert!(LAST_RUN < run && wals.iter().all(|wal| wal.next_run() == run), "{case}");
            }
            if is_finished {
                assert!(5 < cut, "{hosts} hosts needed no move");
                break;
            }
        }
    }
}

#[test]
fn a_start_with_the_same_number_of_cores_writes_nothing() {
    let wals = Disks::new().0.start(FIRST_HOSTS, Some(0)).expect("there is no first step");
    assert!(wals.iter().all(|wal| wal.next_run() == LAST_RUN + 1));
}

#[test]
fn a_log_keeps_its_holes_when_it_moves() {
    let (mut disks, frames) = Disks::new();
    let id = groups()[4];
    disks.erase(id, &frames[&id], 4096..8192);
    let expected = disks.contents(FIRST_HOSTS);
    assert_eq!(expected[&id].missing, [(3, 9)]);
    disks.start(1, None).unwrap();
    assert!(disks.contents(1) == expected);
}

#[test]
fn a_group_whose_records_are_all_lost_does_not_look_new() {
    let (mut disks, frames) = Disks::new();
    let id = groups()[4];
    disks.erase(id, &frames[&id], 0..frames[&id].buffer.size_bytes());
    assert!(!disks.contents(FIRST_HOSTS).contains_key(&id));
    let wals = disks.start(FIRST_HOSTS, None).unwrap();
    assert!(wals[2].hosted_groups().contains(&id));
    disks.start(1, None).unwrap();
    assert!(disks.contents(1)[&id].is_corrupt);
}
