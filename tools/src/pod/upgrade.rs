//! The hook that runs before Helm changes a release. If it fails, Helm changes nothing.
//!
//! Invariants:
//! - A voter is removed only while every pod that stays is a current voter in every keyspace.
//! - A scale-down succeeds only once every keyspace has finished the removals, which may need the votes
//!   of the pods that go.
//! - A release without a quorum can be changed in any other way, because that may be its repair.
//!   Credentials that are missing or refused do not show that it has none.

use std::time::Duration;

use api::status::{AUTH_FAILED, PERMISSION_DENIED, USER_EMPTY};

use super::census::{self, State};
use super::pods::{Pods, former_replicas};
use super::quorum::{Quorum, Survey};
use super::retry::{Result, repeat, report};

/// How long to look for a quorum, so that an election is not taken for an outage.
const OUTAGE_MIN: Duration = Duration::from_secs(15);

pub(super) fn run(pods: &Pods, replicas: u8, timeout: Duration) -> Result {
    // Pods that are pending may hold the only data, and no census shows them.
    let has_fewer_pods = Some(replicas) < former_replicas()?;
    let (mut last_seen, mut was_refused) = (Duration::ZERO, false);
    repeat(timeout, |waited| {
        let states = census::take(pods);
        // Some deployment tools run the hook before the first installation too.
        if !has_fewer_pods && !states.iter().any(State::may_be_member) {
            return Ok(());
        }
        pods.password().and(pods.client_options()).and(pods.peer_options())?;
        let is_shrinking = has_fewer_pods || is_shrinking(pods, replicas, &states);
        let quorum = match Quorum::find(pods, &states) {
            // A refused handshake sometimes looks like a closed connection, so one refusal decides.
            Err(reason) if was_refused || is_refusal(&reason.to_string()) => {
                was_refused = true;
                return Err(format!("{reason}. Check the secrets in `auth` and `tls`").into());
            }
            Err(reason) if !is_shrinking && last_seen + OUTAGE_MIN <= waited => {
                report(&format!("Warning: the upgrade goes ahead unchecked: {reason}"));
                return Ok(());
            }
            found => found?,
        };
        last_seen = waited;
        let survey = quorum.survey()?;
        shrink(pods, replicas, &quorum, &survey)?;
        if is_shrinking {
            survey.require("has no quorum", &|it| it.is_available())?;
            survey.require_removals_finished()?;
        }
        check_first_restart(pods, replicas, &quorum, &survey)
    })
}

/// Whether a member has refused the login, or either side the other's certificate.
fn is_refusal(reason: &str) -> bool {
    let of_rustls = ["invalid peer certificate", "received fatal alert"];
    [AUTH_FAILED, USER_EMPTY, PERMISSION_DENIED].iter().any(|it| reason.contains(&*it.message))
        || of_rustls.iter().any(|text| reason.contains(text))
}

/// Whether a pod that will go may be a member.
fn is_shrinking(pods: &Pods, replicas: u8, states: &[State]) -> bool {
    let mut listed = states.iter().filter_map(State::view).flat_map(|view| &view.members);
    states[replicas.into()..].iter().any(State::may_be_member)
        || listed.any(|member| Some(replicas) <= pods.at(&member.peer_urls))
}

/// Succeeds if no member has to go. Otherwise removes one, and asks for another round.
fn shrink(pods: &Pods, replicas: u8, quorum: &Quorum, survey: &Survey) -> Result {
    let leaving = quorum.members.iter().filter(|it| Some(replicas) <= pods.at(&it.peer_urls));
    // Those that add nothing to the quorum go first.
    let next = leaving.min_by_key(|it| (!it.is_learner, survey.has_response_of(it.id)));
    let Some(next) = next else { return Ok(()) };
    if !next.is_learner {
        for pod in 0..replicas {
            let id = quorum.member_at(pods, pod).map(|member| member.id);
            survey.require(&format!("needs {} before it can shrink", pods.name(pod)), &|it| {
                id.is_some_and(|id| it.current.contains(&id) && it.group.voters.contains(&id))
            })?;
        }
    }
    quorum.remove(next)?;
    Err("the keyspaces have to follow that removal".into())
}

/// Kubernetes restarts the last pod first, even while an earlier one is down.
fn check_first_restart(pods: &Pods, replicas: u8, quorum: &Quorum, survey: &Survey) -> Result {
    let last = replicas - 1;
    let Some(member) = quorum.member_at(pods, last).filter(|_| 0 < last) else { return Ok(()) };
    survey.require(&format!("would lose its quorum if {} restarted", pods.name(last)), &|it| {
        !it.is_available() || it.survives_stop_of(member.id)
    })
}
