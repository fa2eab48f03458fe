//! The container beside the member. It promotes a learner, and then opens the port of its readiness
//! probe. The cluster refuses the promotion until every keyspace has caught up. When the pod is
//! deleted, this container decides when the member stops.
//!
//! Invariants:
//! - A pod does not become ready while its member holds the only copy in a release with several
//!   replicas, or while authentication is off in a release that has a password.
//! - The port stays open, so no later failure of another pod makes this container unready.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use api::status::{AUTH_FAILED, AUTH_NOT_ENABLED};
use signal_hook::consts::SIGTERM;
use signal_hook::iterator::Signals;

use super::announcement::{Announcement, Announcer, Phase};
use super::pods::{Pods, grace_s, replicas, revision};
use super::quorum::{Quorum, authenticate};
use super::retry::{Result, repeat, report};
use super::{census, marker, stop, volume};

const POLL: Duration = Duration::from_secs(1);

pub(super) fn run(pods: &Pods, exits_on_signal: &AtomicBool) -> Result {
    let own = pods.own()?;
    let id = volume::identity()?.ok_or("the volume holds no member; delete the pod")?.member_id;
    marker::keep_set();
    repeat(Duration::MAX, |_| {
        census::require_own_name(pods, own)?;
        become_voter(pods, own, id)?;
        require_authentication(pods, own)?;
        // The other pods count on this member as soon as it is announced.
        let is_ready = census::is_own_member_ready().unwrap_or(false);
        if is_ready { Ok(()) } else { Err("the member is not ready; read its log".into()) }
    })?;
    let mut signals = Signals::new([SIGTERM])?;
    exits_on_signal.store(false, Ordering::SeqCst);
    let first = Announcement {
        phase: Phase::Voter,
        revision: revision(),
        is_updating: is_updating(pods) == Some(true),
        grace_s: grace_s(),
        deleted_at: None,
    };
    let announcer = Announcer::start(pods, first)?;
    report(&format!("member {id:x} is a voter"));
    let (all, shared) = (pods.clone(), announcer.clone());
    thread::spawn(move || follow_update(&all, &shared));
    signals.forever().next();
    stop::decide(pods, own, id, &announcer)
}

/// Whether the first pod has another revision than this one. That is unknown while it is down.
fn is_updating(pods: &Pods) -> Option<bool> {
    let first = census::announcement_of(pods, 0).filter(|it| it.phase != Phase::Empty)?;
    Some(first.revision != revision())
}

/// Remembers an update until it ends, because a pod that cannot start does not report its revision.
fn follow_update(pods: &Pods, announcer: &Announcer) {
    loop {
        if let Some(is_updating) = is_updating(pods) {
            announcer.with(|it| it.is_updating = is_updating);
            if !is_updating {
                return;
            }
        }
        thread::sleep(POLL);
    }
}

fn become_voter(pods: &Pods, own: u8, id: u64) -> Result {
    let members = census::view_of(pods, own)?.members;
    let voters: Vec<_> = members.iter().filter(|it| !it.is_learner).map(|it| it.id).collect();
    if !voters.contains(&id) {
        return Quorum::find(pods, &census::take(pods))?.promote(id);
    }
    if voters.len() == 1 && 1 < replicas()? {
        return Err("no other pod has a copy of the data yet".into());
    }
    Ok(())
}

fn require_authentication(pods: &Pods, own: u8) -> Result {
    let Some(password) = pods.password()? else { return Ok(()) };
    match authenticate(pods, own, password) {
        Err(error) if error.to_string() == AUTH_NOT_ENABLED.message => {
            Err("the value `auth.secret` is set, but authentication is off; run `auth enable` in \
                 this cluster, or in its source if it is a standby"
                .into())
        }
        // The cluster is protected, and an outdated secret must not take it out of service.
        Err(error) if error.to_string() == AUTH_FAILED.message => {
            report("Warning: no pod can join until the secret has root's current password");
            Ok(())
        }
        outcome => outcome,
    }
}
