//! Gives a keyspace's root new credentials.

use api::policy::{LOCKED_HASH, Root};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{ResetRootRequest, RootCredentials};

use super::admin::client::AdminClient;
use super::keyspace_status;
use crate::common::failure::{EXIT_ERROR, Failure};

pub(super) fn credentials(Root { password_hash, common_name }: Root) -> RootCredentials {
    let password_hash = if password_hash == LOCKED_HASH { String::new() } else { password_hash };
    RootCredentials { password_hash, common_name }
}

/// Resets root in each shard of a keyspace, one after another.
pub(super) async fn reset(client: &mut AdminClient, name: &str, root: Root) -> Result<(), Failure> {
    let root = Some(credentials(root));
    for shard in 0..keyspace_status::fetch(client, name).await?.len() as u32 {
        let request = ResetRootRequest { name: name.to_owned(), shard, root: root.clone() };
        client.call::<()>(Method::KeyspacesResetRoot, request).await.map_err(|failure| {
            let advice = format!("the shards before {shard} have the new root, so run this again");
            match shard {
                0 => failure,
                _ => failure.with_code(EXIT_ERROR).reworded(|why| format!("{why}; {advice}")),
            }
        })?;
    }
    Ok(())
}
