//! The container beside the member. It promotes a learner, and then opens the port of its readiness
//! probe. The cluster refuses the promotion until every keyspace has caught up.
//!
//! Invariants:
//! - A pod does not become ready while its member holds the only copy in a release with several
//!   replicas, or while authentication is off in a release that has a password.
//! - The port stays open, so no later failure of another pod makes this container unready.

use std::time::Duration;

use api::status::{AUTH_FAILED, AUTH_NOT_ENABLED};

use super::pods::{Pods, replicas};
use super::quorum::{Quorum, authenticate};
use super::retry::{Result, repeat, report};
use super::{census, volume};

pub(super) fn run(pods: &Pods) -> Result {
    let own = pods.own()?;
    let id = volume::identity()?.ok_or("the volume holds no member; delete the pod")?.member_id;
    repeat(Duration::MAX, |_| {
        become_voter(pods, own, id)?;
        require_authentication(pods, own)
    })?;
    census::announce(pods, "voter")?;
    report(&format!("member {id:x} is a voter"));
    loop {
        std::thread::park();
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
