//! Builds the first member of a new cluster. All other pods join it.
//!
//! Invariants:
//! - Authentication is on in the store before the member first runs. A standby copies it instead.
//! - Each bootstrap draws another cluster ID, so an earlier cluster's volumes are recognised.

use std::process::Command as Process;

use api::{AuthChange, Command, Response};
use clap::Args;
use engine::auth::ROOT;
use member::config::{self, Invocation, Settings};
use member::files::data_directory::random_u64;
use member::restore::SnapshotError;
use member::restore::build::{Restored, build_member};
use member::restore::destination::Destination;
use member::start::bootstrap::create_identity_offline;

use super::pods::Pods;
use super::retry::Result;
use super::volume::{self, SCRATCH, STAGED};
use crate::common::root_password::RootArguments;

// What the first pod does if all volumes are empty.
#[derive(Debug, Args)]
pub(super) struct Bootstrap {
    /// Wait even if all volumes are empty
    #[arg(long)]
    pub no_bootstrap: bool,
    /// Bootstrap without a store, for a member that runs with --follow
    #[arg(long, conflicts_with = "restore")]
    standby: bool,
    /// Bootstrap with this command: `snapshot restore ...` or `backup restore ...`
    #[arg(last = true)]
    pub restore: Vec<String>,
}

impl Bootstrap {
    /// Whether the cluster would get no data, from a backup or from a source.
    pub(super) fn is_empty(&self) -> bool {
        self.restore.is_empty() && !self.standby
    }

    pub(super) fn stage(&self, pods: &Pods) -> Result {
        let (name, url) = (pods.name(0), pods.peer_url(0));
        let mut flags = vec![
            format!("--name={name}"),
            format!("--data-dir={STAGED}"),
            format!("--initial-advertise-peer-urls={url}"),
            format!("--initial-cluster={name}={url}"),
            format!("--initial-cluster-token={:x}", random_u64()?),
        ];
        if !self.restore.is_empty() {
            flags.extend(pods.password_file.iter().map(|it| format!("--root-password-file={it}")));
            let mut restore = Process::new(std::env::current_exe()?);
            let status = restore.args(&self.restore).args(flags).env("TMPDIR", SCRATCH).status()?;
            let failed =
                format!("the restore has failed ({status}); check the values in `restore`");
            return if status.success() { Ok(()) } else { Err(failed.into()) };
        }
        // No port is opened here. The flag only lets an https URL pass validation.
        flags.push("--peer-auto-tls".to_owned());
        let Invocation::Run(values) = config::read(&flags, &[])? else {
            unreachable!("no flag asks for the help or the version");
        };
        let settings = Settings::check(values)?;
        let root_password_file =
            pods.password_file.as_ref().filter(|_| !self.standby).map(Into::into);
        match (RootArguments { root_password_file, root_cn: None }).read_or_ask(None, None)? {
            Some(root) => stage_with_root(&settings, &root.password_hash),
            None => volume::stage(create_identity_offline(&settings, 1)?),
        }
    }
}

fn stage_with_root(settings: &Settings, password_hash: &str) -> Result {
    let destination = Destination::check(settings)?.prepare(settings)?;
    build_member(settings, &destination, |store| {
        for change in [
            AuthChange::RoleAdd { role: ROOT },
            AuthChange::UserAdd { name: ROOT, password_hash },
            AuthChange::UserGrantRole { name: ROOT, role: ROOT },
            AuthChange::Enable,
        ] {
            if let Response::Rejected { reject, .. } = store.apply(&Command::Auth(change))? {
                let why = api::status::from_reject(reject).message;
                return Err(SnapshotError::Usage(format!("cannot create the user root: {why}")));
            }
        }
        Ok(Restored { revision: store.engine.revision(), term: 0, warnings: Vec::new() })
    })?;
    Ok(destination.finish()?)
}
