//! Tests how the leader sweeps compacted values.

use api::wire::Request;
use api::{DeleteRangeRequest, PutRequest};
use engine::page::map::PAGE_SIZE_BYTES;
use sim::check::trees;
use sim::clients::binary::SimClient;
use sim::member::{SimMember, Storage};

use super::group::{Group, initial_config};
use super::scripted::{Scripted, refuse_dials};

/// A leader with one scripted follower.
struct Leader {
    member: SimMember,
    peer: Scripted,
    client: SimClient,
}

impl Leader {
    fn new() -> Leader {
        let mut config = initial_config(0, 3);
        config.storage.quota_backend_bytes = 0;
        config.storage.interval_pages_max = 24_576;
        let mut member = SimMember::start(config, Storage::default(), 1_000_000).unwrap();
        refuse_dials(&mut member);
        let mut peer = Scripted::join(&mut member, 2);
        peer.elect(&mut member);
        Leader { client: SimClient::connect(&mut member), member, peer }
    }

    fn call(&mut self, request: &Request<'_>) {
        let id = self.client.send(request);
        self.client.exchange(&mut self.member);
        self.peer.follow(&mut self.member);
        self.client.fetch(&mut self.member);
        self.client.outcome(id).expect("a response came").expect("the request succeeds");
    }

    /// Writes numbered keys until `size_bytes` are in use, and returns their number.
    fn fill(&mut self, value_bytes: usize, size_bytes: u64) -> u32 {
        let (value, mut keys) = (&vec![7; value_bytes], 0_u32);
        while self.in_use_bytes() < size_bytes {
            let key = &keys.to_be_bytes();
            self.call(&Request::Put(PutRequest { key, value, ..PutRequest::default() }));
            keys += 1;
        }
        keys
    }

    /// Deletes the keys with these numbers, of the `keys` that were written, and compacts.
    fn delete(&mut self, keys: u32, numbers: impl Iterator<Item = u32>) {
        let mut revision = 1 + i64::from(keys);
        for key in numbers.map(u32::to_be_bytes) {
            self.call(&Request::DeleteRange(DeleteRangeRequest {
                key: &key,
                ..Default::default()
            }));
            revision += 1;
        }
        self.call(&Request::Compact { revision, physical: false });
    }

    fn in_use_bytes(&self) -> u64 {
        self.member.store().pages_in_use() * PAGE_SIZE_BYTES as u64
    }

    fn run_for_s(&mut self, seconds: u64) {
        for _ in 0..100 * seconds {
            self.member.advance(10_000);
            self.peer.follow(&mut self.member);
        }
    }
}

#[test]
fn a_sweep_on_a_full_disk_reuses_the_pages_that_it_frees() {
    let mut leader = Leader::new();
    let keys = leader.fill(17_000, 32 << 20);
    leader.run_for_s(2);
    let pages = leader.member.store().pages();
    leader.member.set_disk_full(true);
    leader.delete(keys, (0..keys).step_by(10));
    leader.run_for_s(3);
    assert!(leader.in_use_bytes() < 29 << 20, "{} bytes in use", leader.in_use_bytes());
    let grown_pages = leader.member.store().pages() - pages;
    assert!(grown_pages < 2_500, "the file has grown by {grown_pages} pages");
}

const SECRET: [u8; 2_000] = [0xa7; 2_000];

/// An idle group with packed values, of which that of key 1 is `SECRET`.
fn with_secret(members: usize, keys: u32) -> Group {
    let mut group = Group::serving(members);
    let mut client = group.connect(0);
    for number in 0..keys {
        let (key, value) = (&number.to_be_bytes(), if number == 1 { &SECRET } else { &[7; 2_000] });
        let put = PutRequest { key, value, ..PutRequest::default() };
        group.call(0, &mut client, &Request::Put(put)).expect("put");
    }
    group.advance(5_000_000);
    group
}

/// A page in use that has a part of the secret. Corruption in a free page goes unnoticed.
fn page_of_secret(member: &SimMember) -> Option<usize> {
    let pages = &member.storage().pages;
    pages.bytes().chunks(PAGE_SIZE_BYTES).enumerate().position(|(number, page)| {
        page.chunks(64).any(|part| part == &SECRET[..64]) && {
            let mut altered = pages.clone();
            altered.bytes_mut()[number * PAGE_SIZE_BYTES + 2_000] ^= 1;
            trees::check(1, &altered) != Ok(true)
        }
    })
}

fn delete_physically(group: &mut Group, numbers: impl Iterator<Item = u32>) {
    let (mut client, mut revision) = (group.connect(0), 0);
    for key in numbers.map(u32::to_be_bytes) {
        let delete = Request::DeleteRange(DeleteRangeRequest { key: &key, ..Default::default() });
        revision = group.call(0, &mut client, &delete).expect("deleted").0.revision;
    }
    group.call(0, &mut client, &Request::Compact { revision, physical: true }).expect("compacted");
}

#[test]
fn a_defragmentation_at_a_follower_removes_a_single_compacted_value() {
    let mut group = with_secret(3, 200);
    delete_physically(&mut group, 1..2);
    group.advance(10_000_000);
    let follower = group.follower();
    assert!(page_of_secret(group.member(follower)).is_some());
    // The first proposal is lost.
    group.isolate(follower, true);
    let connection = group.begin_defragment(follower);
    group.cut(follower);
    group.isolate(follower, false);
    group.end_defragment(follower, connection).unwrap();
    assert_eq!(page_of_secret(group.member(follower)), None);
}

#[test]
fn a_sweep_skips_a_leaf_that_cannot_be_repaired() {
    let mut group = with_secret(1, 1_000);
    let page = page_of_secret(group.member(0)).unwrap();
    group.member(0).alter_page(page as u64);
    group.restart_cold(0);
    group.advance(5_000_000);
    let before = group.member(0).store().pages_in_use();
    delete_physically(&mut group, (10..1_000).step_by(2));
    let member = group.member(0);
    assert!(member.log.iter().any(|line| line.contains("compaction skips values")));
    assert!(member.store().pages_in_use() < before * 4 / 5);
}
