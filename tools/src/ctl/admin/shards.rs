//! Applies an administrative command to every shard of the selected keyspace. Each shard has its own
//! users, roles and alarms. A keyspace that is not sharded counts as one shard.
//!
//! Invariants:
//! - A change goes to the shards in order, and stops at the first that fails.
//! - Repeating a change that stopped finishes it: shards that have it already are passed over.

use api::status::{
    PERMISSION_NOT_GRANTED, ROLE_EXISTS, ROLE_NOT_FOUND, ROLE_NOT_GRANTED, USER_EXISTS,
    USER_NOT_FOUND,
};
use net::etcd::method::Method;
use prost::Message;

use super::client::AdminClient;
use crate::common::failure::{EXIT_ERROR, Failure};
use crate::ctl::connection::{shards_of, with_shard};
use crate::ctl::options::CtlOptions;

/// One member's connection, for each shard of a keyspace.
pub(super) struct Shards {
    /// The shard's number is `None` if the keyspace is not sharded.
    pub(super) clients: Vec<(Option<u16>, AdminClient)>,
}

impl Shards {
    pub(super) async fn connect(options: &CtlOptions) -> Result<Shards, Failure> {
        Shards::connect_to(options, &shards_of(options).await?).await
    }

    pub(super) async fn connect_to(
        options: &CtlOptions,
        shards: &[Option<u16>],
    ) -> Result<Shards, Failure> {
        let first = AdminClient::connect(&with_shard(options, shards[0])).await?;
        let mut clients = vec![(shards[0], first)];
        for shard in &shards[1..] {
            let client = clients[0].1.for_keyspace(&with_shard(options, *shard)).await;
            clients.push((*shard, client.map_err(|failure| in_shard(*shard, failure))?));
        }
        Ok(Shards { clients })
    }

    /// Makes a change in every shard, and returns the response of the first that changed.
    /// `is_done` recognises the refusal of a shard that has the change already.
    pub(super) async fn change<R>(
        &mut self,
        change: impl AsyncFn(&mut AdminClient) -> Result<R, Failure>,
        is_done: impl Fn(&Failure) -> bool,
    ) -> Result<R, Failure> {
        let mut outcome = None;
        for (shard, client) in &mut self.clients {
            let next = match change(client).await {
                Err(mut failure) if !is_done(&failure) => {
                    if let Some(Ok(_)) = outcome {
                        failure.message += "; earlier shards were changed, so repeat the command \
                                            to finish";
                    }
                    return Err(in_shard(*shard, failure));
                }
                next => next,
            };
            outcome = outcome.filter(Result::is_ok).or(Some(next));
        }
        outcome.expect("a keyspace has at least one shard")
    }

    /// Asks every shard, and returns the first response. Fails unless `content` is the same in all.
    /// A user or role counts as missing only if every shard lacks it.
    pub(super) async fn read<R: Message + Default + 'static, C: PartialEq>(
        &mut self,
        method: Method,
        request: impl Message + Clone + 'static,
        content: impl Fn(&R) -> C,
    ) -> Result<R, Failure> {
        let content = |response: &Result<R, Failure>| response.as_ref().ok().map(&content);
        let mut first: Option<Result<R, Failure>> = None;
        for (shard, client) in &mut self.clients {
            let response = match client.call(method, request.clone()).await {
                Err(failure) if !is_absent(&failure) => return Err(in_shard(*shard, failure)),
                response => response,
            };
            if first.as_ref().is_some_and(|first| content(first) != content(&response)) {
                let message = "its response differs from shard 0's; repeat the last change, or \
                               examine each shard with --keyspace NAME/SHARD";
                return Err(in_shard(*shard, Failure::new(EXIT_ERROR, message)));
            }
            first.get_or_insert(response);
        }
        first.expect("a keyspace has at least one shard")
    }
}

fn is_absent(failure: &Failure) -> bool {
    failure.is(&USER_NOT_FOUND) || failure.is(&ROLE_NOT_FOUND)
}

/// Whether a failure says that the change of this method has been made before.
pub(super) fn is_done(method: Method, failure: &Failure) -> bool {
    let refusal = match method {
        Method::UserAdd => USER_EXISTS,
        Method::UserDelete => USER_NOT_FOUND,
        Method::UserRevokeRole => ROLE_NOT_GRANTED,
        Method::RoleAdd => ROLE_EXISTS,
        Method::RoleDelete => ROLE_NOT_FOUND,
        Method::RoleRevokePermission => PERMISSION_NOT_GRANTED,
        _ => return false,
    };
    failure.is(&refusal)
}

/// Names the shard in a failure, unless it is the first, whose failure is the keyspace's.
pub(super) fn in_shard(shard: Option<u16>, failure: Failure) -> Failure {
    match shard {
        None | Some(0) => failure,
        Some(shard) => failure.reworded(|why| format!("shard {shard}: {why}")),
    }
}
