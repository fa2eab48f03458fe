//! Tests what a member acknowledges once the server has found its files deleted or replaced.

use api::PutRequest;
use api::wire::Request;
use raft::Role;
use shard::input::ListenerKind;

use super::group::Group;

fn serving(count: usize) -> Group {
    let mut group = Group::new(count);
    for slot in 0..count {
        group.restore(
            slot,
            sim::member::Storage { volume_bytes: Some(1 << 40), ..Default::default() },
        );
    }
    group.start_all();
    group
}

#[test]
fn a_write_that_was_accepted_before_the_loss_is_not_acknowledged_after_it() {
    let mut group = serving(1);
    let mut client = group.connect(0);
    let put = Request::Put(PutRequest { key: b"key", ..PutRequest::default() });
    group.member(0).hold_disk(true);
    let accepted = group.send(0, &mut client, &put);
    group.member(0).lose_files();
    group.member(0).hold_disk(false);
    assert!(group.wait(0, &mut client, accepted).is_err());
    let last = group.member(0).raft_status().last;
    assert!(group.call(0, &mut client, &put).is_err());
    assert_eq!(group.member(0).raft_status().last, last);
    group.advance(1_000_000);
    assert!(!group.member(0).has_exited);
    assert!(group.http_get(0, ListenerKind::Client, "/health").contains("deleted or replaced"));
}

#[test]
fn the_others_go_on_without_a_member_that_has_lost_its_files() {
    for was_leader in [true, false] {
        let mut group = serving(3);
        let lost = if was_leader { group.leader().unwrap() } else { group.follower() };
        let other = (lost + 1) % 3;
        group.member(lost).lose_files();
        group.advance(10_000);
        let before = group.member(lost).raft_status();
        let waited_us = group.run_until("another member leads", |group| {
            (0..3).any(|slot| slot != lost && group.member(slot).raft_status().role == Role::Leader)
        });
        assert!(waited_us < group.configs[0].raft.election_timeout_us / 2, "{waited_us} us");
        super::disaster::put(&mut group, other, b"later");
        group.advance(10_000_000);
        let after = group.member(lost).raft_status();
        assert_eq!((after.term, after.commit, after.leader), (before.term, before.commit, None));
        assert!(!group.member(lost).has_exited);

        // It makes no quorum with either of them.
        group.kill((lost + 2) % 3);
        group.advance(10_000_000);
        assert_eq!(group.member(other).raft_status().leader, None);
    }
}
