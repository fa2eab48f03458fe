//! Converts etcd's data directory into a corestone member beside it, at the member's start.
//!
//! `original` finds and locks etcd's files, `wal` and `members` read them, and `store` and `replay`
//! fill the new store. `exchange` and `agreement` then settle which member's store the cluster
//! starts from. A member whose own store differs starts empty, and receives that one from the leader.
//!
//! Invariants:
//! - etcd's files are only read.
//! - The member is built in a staging directory, and its identity file is put in place last. An
//!   import that is killed at any point leaves no member, and the next start repeats it.
//! - Every member continues from its own term in etcd, even if it starts empty. A majority has seen
//!   the term of etcd's last leader, so the next leader's term is higher.
//! - A member does not start beside etcd's data if that has changed since the import.
//!
//! Source: docs/reference/import.md.

mod agreement;
mod error;
mod exchange;
pub(crate) mod fuzz;
mod members;
mod original;
mod receipt;
mod replay;
mod store;
mod wal;

use agreement::Report;
use error::ImportError;
use members::{Member, Membership};
use original::{Location, Original};
use receipt::Receipt;
use serde_json::json;
use shard::start_wait::StartWait;

use crate::base::error::{DirectoryError, StartError, system};
use crate::base::log::Logger;
use crate::config::{ClusterState, Settings};
use crate::files::data_directory::contents::{ETCD_DATABASE_IN_MEMBER, IMPORT_STAGING_NAME};
use crate::files::data_directory::{IDENTITY_NAME, write_identity};
use crate::files::identity::{Identity, StoredOrigin};
use crate::restore::build;
use crate::restore::destination::Destination;
use crate::restore::new_store::NewStore;
use crate::start::bootstrap;
use crate::start::listeners::EarlyPorts;

/// Imports etcd's data if the settings ask for that or `etcdutl` has just restored it. For an
/// existing member, checks that etcd's data is not newer. An import may take long, so it opens the
/// `early` ports for probes.
pub(crate) fn prepare_directory(
    settings: &Settings,
    cores: u16,
    early: &mut EarlyPorts,
    logger: &Logger,
) -> Result<(), StartError> {
    let prepared = match Location::find(settings) {
        found if settings.data_directory.join(IDENTITY_NAME).exists() => {
            check_unchanged(settings, found, logger)
        }
        Some(location) if settings.imports_etcd_data || location.is_fresh_restore() => {
            import(settings, &location, cores, early, logger)
        }
        // A member that joins, or that follows a source, gets its data from there.
        None if settings.imports_etcd_data
            && settings.cluster_state == ClusterState::New
            && settings.follow.is_none() =>
        {
            Err(ImportError::Absent(settings.data_directory.clone()))
        }
        _ => Ok(()),
    };
    prepared.map_err(|error| DirectoryError::Import(error.to_string()).into())
}

/// Refuses an existing member if etcd's data beside it is probably what the operator means to serve.
fn check_unchanged(
    settings: &Settings,
    found: Option<Location>,
    logger: &Logger,
) -> Result<(), ImportError> {
    let data = &settings.data_directory;
    let changed = |database: &std::path::Path| {
        let depth = ETCD_DATABASE_IN_MEMBER.split('/').count();
        let member = database.ancestors().nth(depth).unwrap_or(database).to_path_buf();
        Err(ImportError::Changed { member, data: data.clone() })
    };
    let Some(receipt) = Receipt::read(data)? else {
        let is_meant = |it: &Location| settings.imports_etcd_data || it.is_fresh_restore();
        return found.filter(is_meant).map_or(Ok(()), |location| changed(&location.database()));
    };
    // The import may have been killed just before it removed this.
    let _ = std::fs::remove_dir_all(data.join(IMPORT_STAGING_NAME));
    let database = found.as_ref().map(Location::database).or(receipt.outside.clone());
    let Some(database) = database.filter(|database| database.exists()) else { return Ok(()) };
    let now = Receipt::of(&database, data)?;
    // Only the time distinguishes two restores of one backup. For other data it is ignored, because a
    // plain copy, as in kubeadm's rollback, changes it too.
    let is_restored = !receipt.has_time_of(&now) && found.is_none_or(|it| it.is_fresh_restore());
    if is_restored || !receipt.has_contents_of(&now) {
        return changed(&database);
    }
    // cozystack's operator restores again if the directory itself is gone.
    let message =
        "etcd's data is unchanged since its import, and is no longer used; member/ may be emptied";
    logger.info(message, &[("database", json!(database.display().to_string()))]);
    Ok(())
}

fn import(
    settings: &Settings,
    location: &Location,
    cores: u16,
    early: &mut EarlyPorts,
    logger: &Logger,
) -> Result<(), ImportError> {
    let original = location.open()?;
    let receipt = Receipt::of(&location.database(), &settings.data_directory)?;
    let membership = Membership::read(&original, &location.member, settings.learners_max)?;
    let log = &original.log;
    if !membership.members.contains_key(&log.member_id) {
        return Err(ImportError::NotMember(log.member_id));
    }
    let destination = Destination::beside_etcd(settings)?;
    *early = EarlyPorts::open(settings, StartWait::Import);
    let fields = [
        ("from", json!(location.member.display().to_string())),
        ("cluster-id", json!(format!("{:x}", log.cluster_id))),
        ("member-id", json!(format!("{:x}", log.member_id))),
        ("database-index", json!(original.applied.index)),
        ("commit-index", json!(log.commit_index)),
        ("last-index", json!(original.last().index)),
    ];
    logger.info("importing etcd's data", &fields);
    let import = Import { settings, original, membership, destination, cores, logger };
    let finished = import.stage().and_then(|()| {
        receipt.write(&import.destination.staging).map_err(system("write etcd-import.json"))?;
        // A member that has run as etcd may be the only survivor, which is imported with the flag.
        Ok(match import.original.log.is_fresh_restore {
            true => import.destination.finish(),
            false => import.destination.move_into_place(),
        }?)
    });
    finished.inspect_err(|_| import.destination.roll_back())
}

/// An import in progress.
struct Import<'a> {
    settings: &'a Settings,
    original: Original,
    membership: Membership,
    destination: Destination<'a>,
    cores: u16,
    logger: &'a Logger,
}

impl Import<'_> {
    /// Leaves a member in the staging directory: with the imported store if the cluster agrees on
    /// it, and otherwise empty.
    fn stage(&self) -> Result<(), ImportError> {
        let own = &self.membership.members[&self.original.log.member_id];
        let identity = self.identity(own.is_learner)?;
        let report = self.build(&identity)?;
        let is_forced = self.settings.is_force_new_cluster && !self.original.log.is_fresh_restore;
        let epoch = match is_forced {
            true => report.fingerprint,
            false => exchange::agree(self.settings, &self.membership, &report, self.logger)?,
        };
        let fields = [
            ("revision", json!(report.revision)),
            ("store", json!(format!("{:x}", report.fingerprint))),
        ];
        if epoch == report.fingerprint {
            let identity = Identity { epoch, ..identity };
            write_identity(&self.destination.staging, &identity).map_err(StartError::Directory)?;
            self.logger.info("imported etcd's data", &fields);
        } else if self.original.log.is_fresh_restore {
            return Err(ImportError::OtherBackup);
        } else {
            self.destination.clear()?;
            let identity = Identity { epoch, ..self.identity(true)? };
            build::build_empty(&self.destination, identity, self.original.term())?;
            let message = "etcd's data on this member differs from the store that the members \
                           agreed on; receiving that store from the leader";
            self.logger.info(message, &fields);
        }
        Ok(())
    }

    /// The member's identity. A joiner learns the voters from its store, so without one it votes but
    /// never campaigns.
    fn identity(&self, is_joiner: bool) -> Result<Identity, StartError> {
        let (cluster_id, member_id) = (self.original.log.cluster_id, self.original.log.member_id);
        let others = self.membership.members.values().filter(|member| member.id != member_id);
        let origin = match is_joiner {
            true => StoredOrigin::Joiner(others.map(Member::known).collect()),
            false => StoredOrigin::Founder(self.membership.voters().map(Member::known).collect()),
        };
        bootstrap::identity_with_ids(self.settings, self.cores, (cluster_id, member_id, origin))
    }

    fn build(&self, identity: &Identity) -> Result<Report, ImportError> {
        let Import { settings, original, membership, .. } = self;
        let voters = membership.initial_members();
        let mut fingerprint = 0;
        let fill = |new: &mut NewStore| {
            let restored = store::fill(new, original, membership, settings)?;
            fingerprint = new.fingerprint()?;
            Ok(restored)
        };
        let restored =
            build::build_as(settings, &self.destination, identity.clone(), &voters, fill)?;
        for warning in restored.warnings {
            self.logger
                .warn("a part of etcd's data needs attention", &[("detail", json!(warning))]);
        }
        let last = original.last();
        Ok(Report {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            fingerprint,
            term: last.term,
            index: last.index,
            revision: restored.revision,
            voters: voters.iter().map(|voter| voter.id).collect(),
        })
    }
}
