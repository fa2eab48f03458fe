//! `snapshot save --all`, which saves every keyspace with its settings.
//!
//! Invariant: a keyspace that cannot be saved costs no other its backup, and fails the command.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use api::keyspace::{DEFAULT_NAME, KeyspaceOptions};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{KeyspaceStatusRequest, KeyspaceStatusResponse};

use super::keyspace::Selected;
use super::{failure, unwritable};
use crate::common::failure::Failure;
use crate::common::saved_settings::SavedSettings;
use crate::common::terminal::say;
use crate::common::whole_backup::{WholeDirectory, is_name};
use crate::ctl::admin::client::AdminClient;
use crate::ctl::admin::others::{Others, listed};
use crate::ctl::connection::{connect, with_endpoint, with_keyspace, without_keyspace};
use crate::ctl::options::CtlOptions;

/// The longest wait for a quorum. A longer `--command-timeout` is meant for the downloads.
const LIST_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// A keyspace's name, and its options or why they are not known.
type Listed = (String, Result<KeyspaceOptions, String>);

pub(super) async fn save(
    path: &Path,
    options: &CtlOptions,
    show: impl Fn(String) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let options = &without_keyspace(options);
    let mut whole = WholeDirectory::create(path).map_err(|error| unwritable(path, &error))?;
    let mut client = AdminClient::connect(options).await?;
    let default = status_of(&mut client, DEFAULT_NAME).await.map_err(|failure| {
        let advice =
            "--all needs a member's main port and, with authentication on, the cluster's root";
        failure.reworded(|why| format!("cannot list the keyspaces: {why}; {advice}"))
    })?;
    let mut incomplete = Vec::new();
    for (name, shape) in list(&mut client, options).await? {
        let directory = whole.add(&name);
        let saved = async {
            let status = status_of(&mut client, &name).await?;
            let mut options = with_keyspace(options, (name != DEFAULT_NAME).then(|| name.clone()));
            // With authentication on, the operator's ticket comes with the URL.
            if let Some(url) = status.fixed_urls.first().filter(|_| !default.is_auth_enabled) {
                options = with_endpoint(&options, url);
            }
            let policy = status.policy.unwrap_or_default();
            let settings = shape.as_ref().ok().map(|shape| SavedSettings::of(shape, &policy));
            Selected::find(&options).await?.save_directory(&directory, settings).await
        };
        let problems = match saved.await {
            Ok(saved) => {
                show(format!("Keyspace {name} saved"))?;
                let unlisted = shape.err().map(|why| format!("its settings cannot be read: {why}"));
                let lacks = saved.shortfall.into_iter().chain(unlisted);
                lacks.map(|why| format!("was saved, but {why}")).collect()
            }
            Err(Failure { message, .. }) => vec![format!("was not saved: {message}")],
        };
        problems.iter().for_each(|problem| say(format!("Error: keyspace {name} {problem}")));
        incomplete.extend((!problems.is_empty()).then_some(name));
    }
    whole.commit().map_err(|error| unwritable(path, &error))?;
    match listed(incomplete.into_iter()) {
        None => Ok(()),
        Some(names) => Err(failure(format!(
            "the backup was saved at {}, but is incomplete for {names}; remove the causes above, and save again",
            path.display()
        ))),
    }
}

/// The cluster's list needs a quorum. Without that, the member still knows the names.
async fn list(client: &mut AdminClient, options: &CtlOptions) -> Result<Vec<Listed>, Failure> {
    let mut options = options.clone();
    options.request_timeout = options.request_timeout.min(LIST_TIMEOUT_MAX);
    let all: Vec<Listed> = match connect(options)?.keyspace_list().await {
        Ok(list) => list.body.into_iter().map(|it| (it.name, Ok(it.options))).collect(),
        Err(error) => {
            let Others::Groups(groups) = Others::fetch(client).await else {
                return Err(error.into());
            };
            let names: BTreeSet<_> = groups.into_iter().map(|group| group.keyspace).collect();
            let names = [DEFAULT_NAME.to_owned()].into_iter().chain(names);
            names.map(|name| (name, Err(error.to_string()))).collect()
        }
    };
    match all.iter().find(|(name, _)| !is_name(name)) {
        None => Ok(all),
        Some((name, _)) => {
            Err(failure(format!("the member lists {name:?}, which is no keyspace's name")))
        }
    }
}

/// All shards have the same settings.
async fn status_of(
    client: &mut AdminClient,
    name: &str,
) -> Result<KeyspaceStatusResponse, Failure> {
    let request = KeyspaceStatusRequest { name: name.to_owned(), shard: 0 };
    client.call(Method::KeyspacesStatus, request).await
}
