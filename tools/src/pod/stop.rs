//! Keeps a deleted pod's member running while the quorum needs it. An update deletes the last outdated
//! pod whatever state the earlier ones are in, and it ignores the disruption budget.
//!
//! The container `promote` decides, because its log can be read. The member's `preStop` hook waits until
//! that container has ended.
//!
//! Invariants:
//! - A pod announces that it stops before it last counts the others. So of the pods that stop together,
//!   the last to announce it has counted none of them.
//! - A silent pod is not counted.
//! - A member that does not serve is not kept, and neither is a cluster that is stopped as a whole.

use std::io::ErrorKind::ConnectionRefused;
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use jiff::Timestamp;

use super::announcement::{Announcer, Phase, STATE_PORT};
use super::census;
use super::pods::{Pods, replicas};
use super::quorum::{OUTAGE_MIN, Quorum};
use super::retry::{Result, repeat, report};

/// The time for the service to drop this pod, and for pods that were deleted with it to announce that.
const NOTICE: Duration = Duration::from_secs(2);
/// Pods count as deleted together within this time. Updates and drains may delete several over a longer one.
const TOGETHER_MAX: Duration = Duration::from_secs(8);
const POLL: Duration = Duration::from_millis(200);
/// All containers share this directory, and it ends with the pod.
const PERMISSION_FILE: &str = "/tmp/allow-stop";

/// The member's `preStop` hook. The pod's grace period limits it.
pub(super) fn await_decision() {
    while TcpStream::connect((Ipv4Addr::LOCALHOST, STATE_PORT)).is_ok() {
        sleep(POLL);
    }
}

pub(super) fn allow() -> Result {
    std::fs::write(PERMISSION_FILE, "")
        .map_err(|error| format!("cannot write {PERMISSION_FILE}: {error}"))?;
    report("once this pod is deleted, its member stops even if the quorum needs it");
    Ok(())
}

/// Returns when the member `id` may stop.
pub(super) fn decide(pods: &Pods, own: u8, id: u64, announcer: &Announcer) -> Result {
    announcer.with(|it| (it.phase, it.deleted_at) = (Phase::Deleted, Some(Timestamp::now())));
    sleep(NOTICE);
    let (mut last_ready, mut unsurveyed_since) = (Duration::ZERO, None);
    let reason = repeat(Duration::MAX, |waited| {
        if TOGETHER_MAX <= waited {
            announcer.with(|it| it.phase = Phase::Waiting);
        }
        if Path::new(PERMISSION_FILE).exists() {
            return Ok("`corestone pod allow-stop` was run");
        }
        if census::are_all_absent(pods) {
            return Ok("the release has been uninstalled");
        }
        let (voters, phases) = (voters(pods, own)?, census::phases(pods));
        if voters == [Some(own)] {
            return Ok("it is the only voter");
        }
        if are_deleted_together(&voters, &phases, |pod| is_down(pods, own, pod).unwrap_or(false)) {
            // The others have to see the same.
            sleep(NOTICE);
            return Ok("the pods of all running voters have been deleted");
        }
        match census::is_own_member_ready() {
            Ok(true) => last_ready = waited,
            Err(error) if error.kind() == ConnectionRefused => return Ok("it does not run"),
            _ if last_ready + OUTAGE_MIN <= waited => return Ok("it does not serve"),
            _ => {}
        }
        require_others(pods, own, &voters, &phases)?;
        match quorum_at(pods, own).and_then(|quorum| quorum.survey()) {
            Ok(survey) => {
                unsurveyed_since = None;
                survey
                    .require_spare(id, &pods.name(own))
                    .map_err(|it| format!("{it}. {OVERRIDE}"))?;
            }
            // An outdated password or certificate must not block the update that replaces it.
            Err(reason) if *unsurveyed_since.get_or_insert(waited) + OUTAGE_MIN <= waited => {
                report(&format!("Warning: cannot check the keyspaces: {reason}"));
            }
            Err(reason) => return Err(reason),
        }
        let count_again = || require_others(pods, own, &voters, &census::phases(pods));
        announcer.claim(Phase::Stopping, count_again)?;
        Ok("the others have a quorum")
    })?;
    report(&format!("the member may stop, because {reason}"));
    Ok(())
}

const OVERRIDE: &str = "To stop this member anyway, run `corestone pod allow-stop` in its pod";

/// Assumes that all replicas vote if the member cannot be asked, as with an expired certificate.
fn voters(pods: &Pods, own: u8) -> Result<Vec<Option<u8>>> {
    census::voters(pods, own).or_else(|_| Ok((0..replicas()?).map(Some).collect()))
}

fn quorum_at(pods: &Pods, own: u8) -> Result<Quorum> {
    Quorum::at(pods, own, &census::view_of(pods, own)?)
}

/// Asks the members, because a pod is also silent while DNS has its former address.
fn is_down(pods: &Pods, own: u8, pod: u8) -> Result<bool> {
    let quorum = quorum_at(pods, own)?;
    let survey = quorum.survey()?;
    Ok(quorum.member_at(pods, pod).is_none_or(|member| !survey.has_response_of(member.id)))
}

/// Whether the cluster is being stopped as a whole, as when its namespace is deleted.
fn are_deleted_together(
    voters: &[Option<u8>],
    phases: &[Option<Phase>],
    is_down: impl Fn(u8) -> bool,
) -> bool {
    let phase = |pod: u8| phases[usize::from(pod)];
    let is_deleted = |pod| matches!(phase(pod), Some(Phase::Deleted | Phase::Stopping));
    let is_gone = |pod| !matches!(phase(pod), Some(Phase::Voter | Phase::Waiting)) && is_down(pod);
    let rest: Vec<_> = voters.iter().filter(|voter| !voter.is_some_and(is_deleted)).collect();
    2 * rest.len() < voters.len() && rest.iter().all(|voter| voter.is_some_and(is_gone))
}

/// Fails unless a majority goes on running. Only the survey judges the voters outside the release.
fn require_others(pods: &Pods, own: u8, voters: &[Option<u8>], phases: &[Option<Phase>]) -> Result {
    let stays = |pod: u8| {
        matches!(phases[usize::from(pod)], Some(Phase::Voter | Phase::Deleted | Phase::Waiting))
    };
    let down = voters.iter().flatten().filter(|pod| **pod != own && !stays(**pod));
    let down: Vec<_> = down.map(|pod| pods.name(*pod)).collect();
    if !voters.contains(&Some(own)) || voters.len() / 2 < voters.len() - down.len() - 1 {
        return Ok(());
    }
    let awaited = if down.is_empty() { "a third voter".to_owned() } else { down.join(" or ") };
    Err(format!(
        "the quorum needs this member until {awaited} is ready. If an earlier update has left that \
         pod unable to start, delete it, so that it gets the current values. {OVERRIDE}"
    )
    .into())
}

#[cfg(test)]
mod tests {
    use super::Phase::{Deleted, Empty, Stopping, Voter, Waiting};
    use super::*;

    fn may_stop(voters: &[Option<u8>], phases: &[Option<Phase>]) -> bool {
        require_others(&Pods::example(), 0, voters, phases).is_ok()
    }

    #[test]
    fn a_member_stops_only_if_a_majority_announces_that_it_stays() {
        let five: Vec<_> = (0..5).map(Some).collect();
        let up = Some(Voter);
        for (other, stays) in [
            (up, true),
            (Some(Deleted), true),
            (Some(Waiting), true),
            (Some(Stopping), false),
            (Some(Empty), false),
            (None, false),
        ] {
            assert_eq!(
                may_stop(&five[..3], &[Some(Waiting), other, up, up, up]),
                stays,
                "{other:?}"
            );
            assert_eq!(may_stop(&five, &[Some(Waiting), other, None, up, up]), stays, "{other:?}");
            assert_eq!(may_stop(&[Some(0), Some(1), None], &[Some(Waiting), other]), stays);
        }
        assert!(!may_stop(&five[..2], &[up; 3]), "two voters need each other");
        assert!(may_stop(&five[1..3], &[None; 3]), "it does not vote");
    }

    #[test]
    fn a_cluster_stops_as_a_whole_only_if_all_that_run_are_deleted_at_once() {
        for (first, second, is_down, stops) in [
            (Some(Stopping), Some(Deleted), false, true),
            (None, Some(Deleted), true, true),
            (None, Some(Deleted), false, false),
            (Some(Voter), Some(Deleted), true, false),
            (None, Some(Waiting), true, false),
            (None, None, true, false),
        ] {
            let (voters, phases) = ([Some(0), Some(1), Some(2)], [first, second, Some(Deleted)]);
            assert_eq!(are_deleted_together(&voters, &phases, |_| is_down), stops, "{phases:?}");
        }
    }
}
