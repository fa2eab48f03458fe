//! Tests whom the peer port of a member without peers admits.

use api::wire::ClusterRequest;
use net::peer::{Hello, Purpose, Refusal};

use super::group::{Group, url_of};
use super::scripted::{Scripted, hello_of};

fn lone(is_port_named: bool) -> Group {
    Group::serving_with(1, |config| config.raft.is_peer_port_named = is_port_named)
}

fn refusals(group: &mut Group) -> [Option<Refusal>; 2] {
    [Purpose::Raft, Purpose::Snapshot]
        .map(|purpose| Scripted::dial(group.member(0), &Hello { purpose, ..hello_of(2) }).refusal)
}

#[test]
fn the_default_port_admits_a_peer_only_after_member_add() {
    let mut group = lone(false);
    assert_eq!(refusals(&mut group), [Some(Refusal::Busy); 2]);
    let (mut client, url) = (group.connect(0), url_of(1));
    let add = ClusterRequest::MemberAdd { is_learner: true, peer_urls: vec![&url] };
    group.call(0, &mut client, &add).expect("the member is added");
    assert_eq!(refusals(&mut group), [None; 2]);
}

/// The member may be an old copy of one that has peers by now, and only they can report that.
#[test]
fn a_named_port_admits_a_peer_that_the_member_does_not_know() {
    assert_eq!(refusals(&mut lone(true)), [None; 2]);
}
