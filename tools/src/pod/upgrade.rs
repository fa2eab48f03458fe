//! The hook that runs before Helm changes a release. If it fails, Helm changes nothing.
//!
//! Invariants:
//! - A voter is removed only while every pod that stays is a current voter in every keyspace.
//! - A scale-down succeeds only once every keyspace has finished the removals, which may need the votes
//!   of the pods that go.
//! - A release whose pods show that it has no quorum can be changed in any other way, because that may
//!   be its repair. Silence does not show that, and neither do missing or refused credentials.
//! - An update that is stuck can be replaced. The pods then protect the quorum themselves, for their grace period.

use std::time::Duration;

use api::status::{AUTH_FAILED, NO_LEADER, PERMISSION_DENIED, USER_EMPTY};
use clap::{Args, value_parser};
use jiff::Timestamp;

use super::announcement::{Announcement, Phase};
use super::census::{self, State};
use super::pods::{PODS_MAX, Pods, former_replicas};
use super::quorum::{OUTAGE_MIN, Quorum, Survey};
use super::retry::{Result, repeat, report};

/// An update counts as stuck if no pod has changed for this time, or for half the timeout.
const STUCK_MIN: Duration = Duration::from_secs(30);
const OVERRIDE: &str = "To go ahead anyway, set the value `skipUpgradeCheck=true`, or give `helm \
                        rollback` the flag --no-hooks";

#[derive(Debug, Args)]
pub(super) struct Upgrade {
    /// The number of pods that stay
    #[arg(long, value_parser = value_parser!(u8).range(1..=i64::from(PODS_MAX)))]
    replicas: u8,
    /// How long to wait for the cluster
    #[arg(long, value_name = "DURATION", value_parser = member::config::duration::parse)]
    timeout: Duration,
    /// Do not check that a rolling update can begin
    #[arg(long)]
    skip_check: bool,
}

/// What the hook has seen in its earlier rounds. The times count from its start.
#[derive(Default)]
struct Seen {
    /// The value `replicas` before the upgrade. There is none before the installation.
    former: Option<u8>,
    quorum_at: Duration,
    was_refused: bool,
    is_shrinking: bool,
    announcements: Vec<Option<Announcement>>,
    change_at: Duration,
}

impl Upgrade {
    pub(super) fn run(&self, pods: &Pods) -> Result {
        let mut seen = Seen { former: former_replicas()?, ..Seen::default() };
        repeat(self.timeout, |waited| {
            let (states, announcements) = (census::take(pods), census::announcements(pods));
            // Pods that are pending may hold the only data, and no census shows them.
            seen.is_shrinking |=
                Some(self.replicas) < seen.former || is_shrinking(pods, self.replicas, &states);
            let kept = &announcements[..seen.former.unwrap_or(0).min(self.replicas).into()];
            if seen.announcements != kept {
                (seen.announcements, seen.change_at) = (kept.to_vec(), waited);
            }
            self.check(pods, &states, &mut seen, waited).map_err(|reason| match seen.is_shrinking {
                true => reason,
                false => format!("{reason}. {OVERRIDE}").into(),
            })
        })
    }

    fn check(&self, pods: &Pods, states: &[State], seen: &mut Seen, waited: Duration) -> Result {
        if !seen.is_shrinking && (self.skip_check || has_no_members(seen.former, states)) {
            return Ok(());
        }
        pods.password().and(pods.client_options()).and(pods.peer_options())?;
        let quorum = match Quorum::find(pods, states) {
            // A refused handshake sometimes looks like a closed connection, so one refusal decides.
            Err(reason) if seen.was_refused || is_refusal(&reason.to_string()) => {
                seen.was_refused = true;
                return Err(format!("{reason}. Check the secrets in `auth` and `tls`").into());
            }
            Err(reason) if !shows_outage(states, seen.former, &reason.to_string()) => {
                return Err(format!(
                    "{reason}. The members may be serving; check that no network policy or mesh \
                     blocks the hook's pod"
                )
                .into());
            }
            Err(reason) if !seen.is_shrinking && seen.quorum_at + OUTAGE_MIN <= waited => {
                report(&format!("Warning: the upgrade goes ahead without a quorum: {reason}"));
                return Ok(());
            }
            found => found?,
        };
        seen.quorum_at = waited;
        if !is_settled(&seen.announcements)
            && waited < seen.change_at + STUCK_MIN.min(self.timeout / 2)
        {
            return Err("a pod is not ready, or an earlier update has not finished".into());
        }
        let survey = quorum.survey()?;
        shrink(pods, self.replicas, &quorum, &survey)?;
        if seen.is_shrinking {
            survey.require("has no quorum", &|it| it.is_available())?;
            survey.require_removals_finished()?;
        }
        match check_first_restart(pods, self.replicas, &quorum, &survey) {
            Err(reason) if self.skip_check || is_guarded_update(&seen.announcements) => {
                let remedy = stuck_remedy(pods, &seen.announcements, Timestamp::now());
                report(&format!("Warning: {reason}. {remedy}"));
                Ok(())
            }
            outcome => outcome,
        }
    }
}

/// Some deployment tools run the hook before the first installation too, when even DNS may be blocked.
fn has_no_members(former: Option<u8>, states: &[State]) -> bool {
    !states.iter().any(|it| if former.is_some() { it.may_be_member() } else { it.view().is_some() })
}

/// Whether the pods' responses show that no quorum exists. `failures` has the error of each.
fn shows_outage(states: &[State], former: Option<u8>, failures: &str) -> bool {
    let running = states.iter().filter_map(State::view).count();
    let is_silent = states.iter().any(|state| matches!(state, State::Unknown(_)));
    let is_minority = running <= usize::from(former.unwrap_or(0) / 2);
    !is_silent && (is_minority || failures.matches(&*NO_LEADER.message).count() == running)
}

/// Whether all pods are ready, and have the same revision.
fn is_settled(announcements: &[Option<Announcement>]) -> bool {
    let first = announcements.iter().flatten().next().map(|it| &it.revision);
    let is_current = |it: &Announcement| it.phase == Phase::Voter && Some(&it.revision) == first;
    announcements.iter().all(|it| it.as_ref().is_some_and(is_current))
}

/// Whether an update has begun, and the last pod would keep its member running for the quorum.
fn is_guarded_update(announcements: &[Option<Announcement>]) -> bool {
    matches!(announcements.last(), Some(Some(last)) if last.revision.is_some())
        && announcements.iter().flatten().any(|it| it.is_updating || it.phase == Phase::Waiting)
}

/// Names the pods to delete, and the time for which a deleted pod can keep the quorum without them.
fn stuck_remedy(pods: &Pods, announcements: &[Option<Announcement>], now: Timestamp) -> String {
    let (mut stuck, mut running) = (Vec::new(), Vec::new());
    for (pod, announcement) in (0..).zip(announcements) {
        match announcement {
            Some(it) if !matches!(it.phase, Phase::Empty | Phase::Copy | Phase::Separating) => {
                running.push((pods.name(pod), it));
            }
            _ => stuck.push(pods.name(pod)),
        }
    }
    let action = match stuck.is_empty() {
        true => "After this upgrade, delete the pod that is stuck".to_owned(),
        false => format!("After this upgrade, run `kubectl delete pod {}`", stuck.join(" ")),
    };
    // If no pod has been deleted yet, this upgrade deletes the last one.
    let first =
        running.iter().rev().min_by_key(|(_, it)| (it.phase == Phase::Voter, it.deleted_at));
    let deadline = first.and_then(|(name, first)| {
        let (grace_s, began_s) = (first.grace_s?, first.deleted_at.unwrap_or(now).as_second());
        Some((name, grace_s, Timestamp::from_second(began_s + i64::from(grace_s)).ok()?))
    });
    let Some((name, grace_s, end)) = deadline else { return action };
    format!(
        "{action}. Otherwise {name} stops, and the quorum is lost, when its grace period of \
         {grace_s} s ends, at about {end}"
    )
}

/// Whether a member has refused the login, or either side the other's certificate.
fn is_refusal(reason: &str) -> bool {
    let of_rustls = ["invalid peer certificate", "received fatal alert"];
    [AUTH_FAILED, USER_EMPTY, PERMISSION_DENIED].iter().any(|it| reason.contains(&*it.message))
        || of_rustls.iter().any(|text| reason.contains(text))
}

/// Whether a pod that will go runs a member, or is listed as one.
fn is_shrinking(pods: &Pods, replicas: u8, states: &[State]) -> bool {
    let mut listed = states.iter().filter_map(State::view).flat_map(|view| &view.members);
    states[replicas.into()..].iter().any(|state| state.view().is_some())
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
    survey.require_spare(member.id, &pods.name(last))
}

#[cfg(test)]
mod tests {
    use member::start::bootstrap::members::RemoteCluster;

    use super::State::{Absent, Empty, Stopped};
    use super::*;

    fn silent() -> State {
        State::Unknown("timed out".to_owned())
    }

    fn running() -> State {
        let members = Vec::new();
        State::Running(RemoteCluster {
            has_leader: None,
            id: 1,
            epoch: 0,
            checks_peer_addresses: true,
            keyspaces: None,
            members,
        })
    }

    /// A letter for each pod: down (-), at a revision (a, b), in an unfinished
    /// update to b (B), or deleted and waiting (w).
    fn announced(letters: &str) -> Vec<Option<Announcement>> {
        let of = |letter: char| Announcement {
            phase: if letter == 'w' { Phase::Waiting } else { Phase::Voter },
            revision: Some(letter.to_lowercase().to_string()),
            is_updating: letter == 'B',
            grace_s: Some(3600),
            deleted_at: (letter == 'w').then_some(Timestamp::UNIX_EPOCH),
        };
        letters.chars().map(|letter| (letter != '-').then(|| of(letter))).collect()
    }

    #[test]
    fn silence_is_not_an_outage() {
        for (states, leaderless, is_outage) in [
            ([silent(), silent(), silent()], 0, false),
            ([Stopped, running(), silent()], 1, false),
            ([Absent, running(), running()], 0, false),
            ([running(), running(), running()], 1, false),
            ([Absent, running(), running()], 2, true),
            ([Empty, Absent, running()], 0, true),
            ([Stopped, Stopped, Stopped], 0, true),
        ] {
            let failures = NO_LEADER.message.repeat(leaderless);
            assert_eq!(shows_outage(&states, Some(3), &failures), is_outage, "{states:?}");
        }
    }

    #[test]
    fn only_a_first_installation_ignores_silence() {
        assert!(has_no_members(None, &[silent()]) && !has_no_members(Some(1), &[silent()]));
        assert!(has_no_members(Some(3), &[Absent, Empty]) && !has_no_members(None, &[running()]));
    }

    #[test]
    fn an_unfinished_update_differs_from_a_member_that_is_down() {
        for (letters, settled, guarded) in [
            ("aaa", true, false),
            ("-bb", false, false),
            ("aa-", false, false),
            ("aaB", false, true),
            ("a-B", false, true),
            ("-BB", false, true),
            ("-aw", false, true),
            ("aw-", false, false),
        ] {
            let all = announced(letters);
            assert_eq!(
                (is_settled(&all), is_guarded_update(&all)),
                (settled, guarded),
                "{letters}"
            );
        }
    }

    #[test]
    fn a_stuck_update_names_the_pods_to_delete_and_the_deadline() {
        let now = Timestamp::from_second(600).unwrap();
        for (letters, action, deadline) in [
            (
                "a-B",
                "pod db-1`. Otherwise db-2 stops",
                "3600 s ends, at about 1970-01-01T01:10:00Z",
            ),
            ("-wB", "pod db-0`. Otherwise db-1 stops", "1970-01-01T01:00:00Z"),
            ("-a-BB", "pod db-0 db-2`. Otherwise db-4 stops", "01:10:00Z"),
            ("aaB", "the pod that is stuck", "01:10:00Z"),
        ] {
            let remedy = stuck_remedy(&Pods::example(), &announced(letters), now);
            assert!(remedy.contains(action) && remedy.ends_with(deadline), "{letters}: {remedy}");
        }
    }
}
