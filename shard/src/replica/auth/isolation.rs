//! Keeps the cluster's password hash out of a keyspace's store, and a keyspace's tokens out of all
//! others.
//!
//! Invariant: a root that inherits its password gets [`INHERITED_HASH`].
//!
//! Source: docs/design/security.md.

use api::Command;
use api::policy::INHERITED_HASH;
use api::protection::{Inheritance, is_inherited};
use bytes::BytesMut;
use engine::auth::ROOT;
use engine::command;
use engine::command::import::{Batch, Finish, Record, begin_batch};
use engine::engine::Engine;
use net::etcd::proto::corestonepb::keyspace_status_response::RootPassword;

use crate::config::Config;
use crate::replica::state::context::Context;
use crate::replica::write::propose::encoded;

/// The hash that the cluster's root had at the keyspace's creation, if the keyspace inherited it.
pub(super) fn cluster_hash(config: &Config) -> Option<&str> {
    config.hosted.as_ref()?.keyspace.root_password_hash.as_deref()
}

/// What the store gets for an inherited password.
pub(crate) fn hash_to_store(config: &Config) -> Option<&str> {
    cluster_hash(config).map(|_| INHERITED_HASH)
}

/// Where root's password comes from.
pub(crate) fn root_password(cx: &Context) -> RootPassword {
    let at_creation = cluster_hash(&cx.config).filter(|hash| !hash.is_empty());
    let has_source = at_creation.is_some() || *cx.engine.inheritance() != Inheritance::default();
    match cx.rules().users().get(ROOT).map(|root| root.password_hash.as_str()) {
        Some(hash) if is_inherited(hash) && has_source => RootPassword::Inherited,
        Some(hash) if Some(hash) == at_creation => RootPassword::Copied,
        Some(hash) if hash.starts_with('$') => RootPassword::Own,
        _ => RootPassword::None,
    }
}

/// Whether root's password is the cluster's.
pub(crate) fn inherits_root(cx: &Context) -> bool {
    matches!(root_password(cx), RootPassword::Inherited | RootPassword::Copied)
}

/// If `entry` ends the restore of a backup that has the cluster's hash, returns it without that.
#[cold]
#[inline(never)]
pub(crate) fn without_cluster_hash(config: &Config, entry: &[u8]) -> Option<BytesMut> {
    let hash = cluster_hash(config).filter(|hash| !hash.is_empty())?;
    let Ok((_, Command::Import { batch })) = command::decode(entry) else { return None };
    let Batch { import_id, sequence, records } = Batch::decode(batch).ok()?;
    let [Record::Finish(finish)] = records[..] else { return None };
    (finish.root_password_hash == Some(hash)).then(|| {
        let mut batch = begin_batch(import_id, sequence);
        Record::Finish(Finish { root_password_hash: hash_to_store(config), ..finish })
            .encode(&mut batch);
        encoded(&Command::Import { batch: &batch })
    })
}

/// The number by which a signed token names this group as its issuer. A group's ID can recur in a
/// restored or rebuilt cluster, and its store's random identity cannot. Until `cluster upgrade`, the
/// default keyspace leaves that out, as a member of release 0.2.4 does.
pub(super) fn issuer(config: &Config, engine: &Engine) -> u64 {
    let has_identity = config.follows_default() || engine.is_followed();
    config.group ^ if has_identity { engine.history_ids().identity } else { 0 }
}
