//! Recognises a volume that was copied from another pod, and makes it a cluster of its own.
//!
//! Invariants:
//! - A copy never starts as a member of the original's cluster.
//! - It becomes a cluster only on request, unless its store shows that it is the only member.
//! - At most one copy of a release becomes a cluster, and only if no other pod holds a member.

use std::time::Duration;

use api::Member;
use member::files::identity::{Identity, StoredOrigin};
use net::url::Url;

use super::announcement::{Announcement, Announcer, Phase};
use super::pods::{PODS_MAX, Pods, is_name_of, replicas};
use super::retry::{Result, repeat, report};
use super::{census, force, volume};

/// The host that the volume last belonged to. It saves reading the store, which may be corrupt.
pub(super) const HOST_RECORD: &str = "pod-host";
/// Not on the volume, so that no further copy inherits it.
const REQUEST_FILE: &str = "/tmp/separate-copy";

/// The member from which a volume was copied.
#[derive(Debug, PartialEq, Eq)]
struct Original {
    host: String,
    is_only_member: bool,
}

/// Returns whether the volume was a copy. If so, it has become a cluster of its own.
pub(super) fn separate_if_copied(pods: &Pods, own: u8, identity: &Identity) -> Result<bool> {
    let (host, recorded) = (pods.host(own), volume::record(HOST_RECORD)?);
    if recorded.as_ref() == Some(&host) {
        return Ok(false);
    }
    let original = find_original(&host, identity, &volume::members(), recorded);
    if let Some(original) = &original {
        separate(pods, own, original)?;
    }
    // A member can start on a full disk.
    if let Err(error) = volume::write_record(volume::DATA, HOST_RECORD, &host) {
        report(&format!("Warning: {error}"));
    }
    Ok(original.is_some())
}

fn find_original(
    own_host: &str,
    identity: &Identity,
    members: &[Member],
    recorded: Option<String>,
) -> Option<Original> {
    let stored = members.iter().find(|member| member.id == identity.member_id);
    let hosts: Vec<String> =
        stored.into_iter().flat_map(|member| hosts_of(&member.peer_urls)).collect();
    // A stored host without a namespace would fit a copy in any other, so the record decides then too.
    let lacks_namespace = |host: &String| host.split('.').count() <= 2;
    let hosts = match recorded {
        Some(host) if hosts.iter().all(lacks_namespace) => vec![host],
        None if stored.is_none() => first_hosts(identity),
        _ => hosts,
    };
    let is_own = |host: &String| is_name_of(host, own_host);
    let host = hosts.first().filter(|_| !hosts.iter().any(is_own))?.clone();
    Some(Original { host, is_only_member: stored.is_some() && members.len() == 1 })
}

fn hosts_of(urls: &[String]) -> impl Iterator<Item = String> {
    urls.iter()
        .filter_map(|url| Some(Url::parse_allowing_slash(url).ok()?.server_name().to_owned()))
}

/// The hosts that the member may have had at first. A joiner's identity lists only the others.
fn first_hosts(identity: &Identity) -> Vec<String> {
    let Some(StoredOrigin::Founder(known) | StoredOrigin::Joiner(known)) = &identity.birth else {
        return Vec::new();
    };
    let hosts = known.iter().flat_map(|member| hosts_of(&member.peer_urls));
    hosts
        .filter_map(|host| Some(format!("{}.{}", identity.name, host.split_once('.')?.1)))
        .collect()
}

fn separate(pods: &Pods, own: u8, original: &Original) -> Result {
    let finding = format!(
        "this volume is a copy: its member's host is {}, but this pod is {}",
        original.host,
        pods.host(own)
    );
    let announcer = Announcer::start(pods, Announcement::new(Phase::Copy))?;
    let may_separate = || {
        census::require_own_name(pods, own)?;
        require_no_other_member(pods, own)?;
        if original.is_only_member || std::fs::exists(REQUEST_FILE)? {
            return announcer.claim(Phase::Separating, || require_no_other_member(pods, own));
        }
        Err(format!(
            "To make it a cluster of its own, run `kubectl exec {} -c prepare -- corestone pod \
             force-new-cluster`, and then delete the other pods and their volume claims",
            pods.name(own)
        )
        .into())
    };
    repeat(Duration::MAX, |_| Ok(may_separate().map_err(|why| format!("{finding}. {why}"))?))?;
    report(&format!("{finding}. Making it a cluster of its own"));
    force::start_once(pods, own)
}

/// Asks the waiting init container to go on. Returns false if that has not found a copy.
pub(super) fn request(pods: &Pods, own: u8) -> Result<bool> {
    if !matches!(census::own_phase(pods, own), Some(Phase::Copy | Phase::Separating)) {
        return Ok(false);
    }
    census::require_own_name(pods, own)?;
    require_no_other_member(pods, own)?;
    std::fs::write(REQUEST_FILE, "").map_err(|it| format!("cannot write {REQUEST_FILE}: {it}"))?;
    report(&format!(
        "{} is becoming a cluster of its own. Once it runs, delete the other pods and their volume \
         claims",
        pods.name(own)
    ));
    Ok(true)
}

fn require_no_other_member(pods: &Pods, own: u8) -> Result {
    let (states, replicas) = (census::take(pods), replicas()?);
    let state = |pod: u8| &states[usize::from(pod)];
    let mut others = (0..PODS_MAX).filter(|pod| *pod != own && *state(*pod) != census::State::Copy);
    let objection = others.find_map(|pod| Some((pod, state(pod).objection(pod < replicas)?)));
    let Some((pod, why)) = objection else { return Ok(()) };
    // Otherwise this volume may hold the release's only data.
    let remedy = match state(pod).view() {
        Some(_) => ". If this copy is not needed, delete its pod and its volume claim",
        None => "",
    };
    Err(format!(
        "`corestone pod force-new-cluster` can make the copy a cluster of its own, but not while {} \
         may hold another ({why}){remedy}",
        pods.name(pod)
    )
    .into())
}

#[cfg(test)]
mod tests {
    use member::files::identity::KnownMember;

    use super::*;

    const PROD: &str = "db-1.db-peers.prod.svc.cluster.local";
    const STAGING: &str = "db-1.db-peers.staging.svc.cluster.local";

    /// Judges the volume of member 1, which has joined in `prod`. Returns `is_only_member` for a copy.
    fn judge(pod: &str, members: &[(u64, &str)], recorded: Option<&str>) -> Option<bool> {
        let urls = |host: &str| vec![format!("https://{host}:2380")];
        let text = r#"{"format_version": 1, "birth_id": "1", "cluster_id": "1", "member_id": "1",
                       "name": "db-1", "cores": 1}"#;
        let first =
            KnownMember { id: 2, name: "db-0".into(), peer_urls: urls(&PROD.replace('1', "0")) };
        let birth = Some(StoredOrigin::Joiner(vec![first]));
        let identity = Identity { birth, ..Identity::parse(text).unwrap() };
        let member = |&(id, host)| Member { id, peer_urls: urls(host), ..Member::default() };
        let members: Vec<_> = members.iter().map(member).collect();
        find_original(pod, &identity, &members, recorded.map(Into::into))
            .map(|it| it.is_only_member)
    }

    #[test]
    fn the_store_decides_whose_volume_it_is() {
        let two = [(1, PROD), (2, "other")];
        assert_eq!(judge(PROD, &two, Some(STAGING)), None);
        assert_eq!(judge(STAGING, &two, None), Some(false));
        assert_eq!(judge("other", &two, None), Some(false));
        assert_eq!(judge(PROD, &[(1, STAGING)], None), Some(true));
        assert_eq!(judge(PROD, &[(1, "db-1.db-peers.prod.svc")], None), None);
        assert_eq!(judge(STAGING, &[(1, "db-1.db-peers.prod")], None), Some(true));
        assert_eq!(judge(PROD, &[(1, "db-1.db-peers")], None), None);
        assert_eq!(judge(STAGING, &[(1, "db-1.db-peers")], Some(PROD)), Some(true));
    }

    #[test]
    fn a_member_that_its_store_does_not_list_never_counts_as_the_only_one() {
        for members in [&[][..], &[(2, "other")]] {
            assert_eq!(judge(PROD, members, None), None);
            assert_eq!(judge(STAGING, members, None), Some(false));
            assert_eq!(judge(PROD, members, Some(STAGING)), Some(false));
        }
    }
}
