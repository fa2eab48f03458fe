//! Tests the cluster version, the replicated number that determines which data formats the members
//! may use in log entries and stored records. A new cluster starts at the newest version. An
//! existing cluster moves to a higher version only when every member supports that version.

use api::wire::VersionRequest;
use net::peer::{Hello, Refusal};
use sim::clients::binary::SimClient;
use sim::member::{SimMember, Storage};

use super::group::Group;
use super::scripted::{Scripted, hello_of, start};

const START_US: u64 = 1_000_000;

pub fn old_release(id: u64) -> Hello {
    Hello { cluster_version_max: 1, ..hello_of(id) }
}

/// The cluster version in the response, or the text of the refusal.
fn request_version(
    member: &mut SimMember,
    peer: &mut Scripted,
    request: VersionRequest,
) -> Result<u16, String> {
    let mut client = SimClient::connect(member);
    let id = client.send(&request);
    client.exchange(member);
    peer.follow(member);
    client.fetch(member);
    match client.outcome(id) {
        Some(refused) => Err(refused.unwrap_err().message),
        None => Ok(client.versions.pop().expect("a response came").cluster_version),
    }
}

#[test]
fn a_new_cluster_starts_at_the_newest_version() {
    let mut group = Group::serving(3);
    for slot in 0..3 {
        let body = group.http_get(slot, shard::input::ListenerKind::Client, "/version");
        assert!(body.ends_with(r#""clusterVersion":14,"clusterVersionMax":14}}"#), "{body}");
    }
}

#[test]
fn the_version_rises_only_when_every_member_supports_it() {
    let mut member = start(Storage::default(), START_US);
    let mut peer = Scripted::join(&mut member, 2);
    let old = Scripted::dial(&mut member, &old_release(3));
    peer.elect(&mut member);
    assert!(member.is_serving);
    assert_eq!(
        request_version(&mut member, &mut peer, VersionRequest::Get),
        Ok(1),
        "founded with an old member"
    );
    let refusal = request_version(&mut member, &mut peer, VersionRequest::Upgrade).unwrap_err();
    assert!(refusal.contains("member 3 runs an older release"), "{refusal}");
    member.disconnect(old.connection);
    let refusal = request_version(&mut member, &mut peer, VersionRequest::Upgrade).unwrap_err();
    assert!(refusal.contains("member 3 is not connected"), "{refusal}");
    assert_eq!(request_version(&mut member, &mut peer, VersionRequest::Get), Ok(1));

    let upgraded = Scripted::dial(&mut member, &Hello { incarnation: 2, ..hello_of(3) });
    for _ in 0..2 {
        assert_eq!(request_version(&mut member, &mut peer, VersionRequest::Upgrade), Ok(14));
    }
    member.disconnect(upgraded.connection);
    let gone_back = Scripted::dial(&mut member, &Hello { incarnation: 3, ..old_release(3) });
    assert!(matches!(gone_back.refusal, Some(Refusal::Version { .. })), "{:?}", gone_back.refusal);
    assert!(member.warnings.concat().contains("upgrade the member"), "{:?}", member.warnings);
}
