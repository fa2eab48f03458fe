//! The init container. When it succeeds, the pod's volume holds a member.
//!
//! Invariants:
//! - Only the first pod bootstraps a cluster, and only if all others report empty volumes.
//! - A release gets an empty cluster only once.
//! - Any other empty pod joins through a quorum, as a learner with a new ID.
//! - A member is deleted only if its own cluster has removed it, and every keyspace serves without it.
//! - A pod that has a member starts without a quorum, because the quorum may need it. The exceptions
//!   are a copied volume, and one that contradicts the value `restore` while its cluster is stopped.

use std::time::Duration;

use member::files::data_directory::random_u64;
use member::files::identity::{FORMAT_VERSION, Identity, KnownMember, StoredOrigin};
use member::start::bootstrap::members::RemoteCluster;

use super::announcement::{Announcement, Announcer, Phase};
use super::bootstrap::Bootstrap;
use super::census::{self, State};
use super::pods::{Pods, replicas};
use super::quorum::Quorum;
use super::restore::{self, RestoreValue};
use super::retry::{Result, repeat, report};
use super::{copy, force, marker, volume};

/// How long a pod tries to learn whether its member was removed, before it starts that member.
const DOUBT_MAX: Duration = Duration::from_secs(30);

pub(super) fn run(pods: &Pods, bootstrap: &Bootstrap) -> Result {
    let own = pods.own()?;
    let restore = RestoreValue::new(&bootstrap.restore);
    if let Some(identity) = volume::identity()? {
        let id = identity.member_id;
        if let Some(mismatch) = restore.mismatch()? {
            await_own_cluster(pods, &identity, &mismatch)?;
        }
        if copy::separate_if_copied(pods, own, &identity)?
            || force::run_if_requested(pods, &identity)?
            || !repeat(Duration::MAX, |waited| is_obsolete(pods, own, &identity, waited))?
        {
            report(&format!("the volume holds member {id:x}"));
            return Ok(());
        }
        report(&format!("deleting the data of member {id:x}, which the cluster has removed"));
        volume::discard()?;
    }
    volume::begin_empty()?;
    Announcer::start(pods, Announcement::new(Phase::Empty))?;
    if let Some(identity) = repeat(Duration::MAX, |_| enter(pods, own, bootstrap))? {
        report(&format!("joining as learner {:x}", identity.member_id));
        volume::stage(identity)?;
    } else {
        report("bootstrapping a cluster, because all pods have empty volumes");
        bootstrap.stage(pods)?;
    }
    restore.stage()?;
    volume::write_record(volume::STAGED, copy::HOST_RECORD, &pods.host(own))?;
    volume::commit()
}

/// Waits until another pod serves the volume's cluster. A wrong `restore` must not stop such a one.
fn await_own_cluster(pods: &Pods, identity: &Identity, mismatch: &str) -> Result {
    let remedy = restore::REMEDY;
    repeat(Duration::MAX, |_| {
        let (states, phases) = (census::take(pods), census::phases(pods));
        // The pods of a release that has just been uninstalled may still run.
        let serving = states.iter().zip(phases).filter(|(_, phase)| *phase == Some(Phase::Voter));
        let views: Vec<_> = serving.filter_map(|(state, _)| state.view()).collect();
        match views.first() {
            _ if views.iter().any(|view| view.id == identity.cluster_id) => Ok(()),
            Some(other) => Err(format!("{mismatch}; {}", foreign_volume(identity, other)).into()),
            None => Err(format!("{mismatch}. {remedy}").into()),
        }
    })?;
    report(&format!(
        "Warning: {mismatch}. It starts only because another pod serves its cluster, and will not \
         after all pods have stopped. {remedy}"
    ));
    Ok(())
}

fn foreign_volume(own: &Identity, other: &RemoteCluster) -> String {
    format!(
        "this volume belongs to cluster {:x} (epoch {}), but the other pods run {:x} (epoch {}). If \
         its data is not needed, delete the pod and its volume claim",
        own.cluster_id, own.epoch, other.id, other.epoch
    )
}

/// Whether the volume's member must make way for a new one.
fn is_obsolete(pods: &Pods, own: u8, identity: &Identity, waited: Duration) -> Result<bool> {
    let &Identity { cluster_id, epoch, member_id, .. } = identity;
    let is_same = |view: &RemoteCluster| (view.id, view.epoch) == (cluster_id, epoch);
    let states = census::take(pods);
    let views: Vec<_> = states.iter().filter_map(State::view).collect();
    // When all pods start together, the others learn from the first, which no scale-down removes.
    if (own == 0 || !views.is_empty())
        && views.iter().all(|it| is_same(it) && it.members.iter().any(|it| it.id == member_id))
    {
        return Ok(false);
    }
    let in_doubt = |reason| if waited < DOUBT_MAX { Err(reason) } else { Ok(false) };
    let quorum = match Quorum::find(pods, &states) {
        Ok(quorum) => quorum,
        Err(reason) => return in_doubt(reason),
    };
    if !is_same(&quorum.cluster) {
        return Err(foreign_volume(identity, &quorum.cluster).into());
    }
    if quorum.has(member_id) {
        return Ok(false);
    }
    let is_unneeded = quorum.survey()?.require("may need this removed member", &|it| {
        it.is_available() && !it.group.voters.contains(&member_id)
    });
    is_unneeded.map_or_else(in_doubt, |()| require_wanted(own).map(|()| true))
}

fn require_wanted(own: u8) -> Result {
    let replicas = replicas()?;
    if own < replicas {
        return Ok(());
    }
    Err(format!("the release has {replicas} replicas; scale it with Helm, not with kubectl").into())
}

/// Joins the cluster. Returns `None` if this pod is to bootstrap one.
fn enter(pods: &Pods, own: u8, bootstrap: &Bootstrap) -> Result<Option<Identity>> {
    require_wanted(own)?;
    census::require_own_name(pods, own)?;
    let states = census::take(pods);
    if own != 0 || states.iter().any(|state| state.view().is_some()) {
        return join(pods, own, &Quorum::find(pods, &states)?).map(Some);
    }
    match census::objection_to_bootstrap(&states, replicas()?) {
        Some((pod, why)) => Err(format!("{} may hold data: {why}", pods.name(pod)).into()),
        None if bootstrap.no_bootstrap => {
            Err("all volumes are empty, and the value `allowBootstrap` is false".into())
        }
        None if bootstrap.is_empty() => marker::require_absent().map(|()| None),
        None => Ok(None),
    }
}

fn join(pods: &Pods, own: u8, quorum: &Quorum) -> Result<Identity> {
    // This is the member whose volume was lost, or the learner of an interrupted attempt.
    if let Some(former) = quorum.member_at(pods, own) {
        let survey = quorum.survey()?;
        if survey.has_response_of(former.id) {
            return Err(format!("this pod's former member {:x} still runs", former.id).into());
        }
        survey.require("has no quorum", &|it| it.is_available())?;
        quorum.remove(former)?;
    }
    let (member_id, mut others) = quorum.add_learner(pods.peer_url(own))?;
    others.sort_by_key(|member| member.id);
    let others = others.into_iter().map(|member| KnownMember {
        id: member.id,
        name: pods.at(&member.peer_urls).map_or(member.name, |pod| pods.name(pod)),
        peer_urls: member.peer_urls,
    });
    // The identity is fixed here, because an `--initial-cluster` would be outdated by the next join.
    Ok(Identity {
        format_version: FORMAT_VERSION,
        birth_id: random_u64()?,
        cluster_id: quorum.cluster.id,
        member_id,
        name: pods.name(own),
        cores: 1,
        keyspaces: Vec::new(),
        hosted_keyspaces: Vec::new(),
        epoch: quorum.cluster.epoch,
        birth: Some(StoredOrigin::Joiner(others.collect())),
        checks_peer_addresses: quorum.cluster.checks_peer_addresses,
    })
}
