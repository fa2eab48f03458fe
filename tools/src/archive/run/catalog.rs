//! Passes on what the cluster says about its keyspaces: which of them the archive must have, and their
//! settings.
//!
//! Invariant: neither task delays the groups, and each ends when the sender of the catalog is dropped.

use std::sync::Arc;
use std::time::Duration;

use api::keyspace::KeyspaceInfo;
use futures_util::{StreamExt, stream};
use member::remote::source::Source;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{KeyspaceStatusRequest, KeyspaceStatusResponse};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::cluster::Route;
use super::context::{Context, Warning};
use super::siblings::Siblings;
use crate::archive::error::ArchiveError;
use crate::archive::group::Group;
use crate::archive::listing::Listing;
use crate::common::saved_settings::SavedSettings;

const CALLS_IN_FLIGHT_MAX: usize = 8;

/// The keyspaces that are followed.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub keyspaces: Vec<(KeyspaceInfo, Arc<Siblings>)>,
    /// If not, the cluster's list could not be read yet.
    pub is_complete: bool,
}

/// Keeps the archive's listing equal to the catalog.
pub(super) async fn keep_listing(
    context: Arc<Context>,
    mut catalog: watch::Receiver<Catalog>,
    is_partial: bool,
) {
    let mut warning = Warning::default();
    loop {
        let listing = {
            let Catalog { keyspaces, is_complete } = &*catalog.borrow_and_update();
            let groups = keyspaces.iter().map(|(info, _)| Group::first_of(info));
            Listing { keyspaces: is_complete.then(|| groups.collect()), is_partial }
        };
        let written = listing.write(&context.store).await;
        let message = "cannot write the list of keyspaces to the archive";
        let pause = pause_after(&context, written, &mut warning, message);
        if let Ok(Err(_)) = timeout(pause, catalog.changed()).await {
            return;
        }
    }
}

/// Reads the settings of all keyspaces whenever the catalog changes, and at each check.
pub(super) async fn keep_settings(
    context: Arc<Context>,
    default: Route,
    mut catalog: watch::Receiver<Catalog>,
) {
    let (mut source, mut warning) = (None, Warning::default());
    loop {
        let keyspaces = catalog.borrow_and_update().keyspaces.clone();
        let read = async {
            let connected = match source.take() {
                Some(source) => source,
                None => context.cluster.connect(&default).await?.0,
            };
            let calls = keyspaces.into_iter().map(|it| read_settings(connected.clone(), it));
            let results = stream::iter(calls).buffer_unordered(CALLS_IN_FLIGHT_MAX);
            results.fold(Ok(()), |all, one| async { all.and(one) }).await?;
            source = Some(connected);
            Ok(())
        };
        let message = "cannot read the settings of a keyspace; trying again";
        let pause = pause_after(&context, read.await, &mut warning, message);
        if let Ok(Err(_)) = timeout(pause, catalog.changed()).await {
            return;
        }
    }
}

async fn read_settings(
    source: Source,
    (info, siblings): (KeyspaceInfo, Arc<Siblings>),
) -> Result<(), Status> {
    let request = KeyspaceStatusRequest { name: info.name, shard: 0 };
    let policy = match source.call(Method::KeyspacesStatus, request).await {
        Ok(KeyspaceStatusResponse { policy, .. }) => policy.unwrap_or_default(),
        // etcd has no settings, and a keyspace may have been dropped just now.
        Err(status) if matches!(status.code(), Code::Unimplemented | Code::NotFound) => {
            return Ok(());
        }
        Err(status) => return Err(status),
    };
    let text = serde_json::to_string(&SavedSettings::of(&info.options, &policy));
    siblings.settings.send_replace(Some(text.expect("settings are plain data")));
    Ok(())
}

fn pause_after(
    context: &Context,
    result: Result<(), ArchiveError>,
    warning: &mut Warning,
    message: &str,
) -> Duration {
    let Err(error) = result else { return context.check_interval() };
    warning.log(&context.logger, message, error);
    context.poll_interval()
}
