//! Tests what a member acknowledges once the server has found its files deleted or replaced.

use api::PutRequest;
use api::wire::Request;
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
fn a_follower_that_has_lost_its_files_ends_at_its_next_tick() {
    let mut group = serving(3);
    let follower = group.follower();
    group.member(follower).lose_files();
    group.member(follower).advance(10_000);
    assert!(group.member(follower).has_exited);
}
