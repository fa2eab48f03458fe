//! Reads a keyspace of the source with the credentials of the cluster's operator, who needs no account
//! in it.

use std::sync::Arc;

use futures_util::future::join_all;
use tonic::Status;

use super::{CALL_TIMEOUT, Source, SourceAddress};
use crate::remote::grpc_client::Ticket;

/// How to get a ticket for a keyspace.
#[derive(Clone, Debug)]
pub struct Operator {
    /// The default keyspace, with the operator's credentials.
    pub cluster: Arc<SourceAddress>,
    /// `NAME` or `NAME/SHARD`.
    pub keyspace: String,
    /// The keyspace's port does not reach the default keyspace.
    pub is_fixed: bool,
}

impl Source {
    /// Returns whether the cluster has accepted a ticket. If not, the connection has no token.
    pub(super) async fn log_in_as(&self, operator: &Operator) -> Result<bool, Status> {
        let (ticket, cluster) = (&Ticket::draw(&operator.keyspace)?, &operator.cluster);
        let register = |member| {
            self.within(CALL_TIMEOUT, ticket.register(member, cluster.credentials.as_ref()))
        };
        let mut connection = self.connection.lock().await;
        let is_accepted = if operator.is_fixed {
            // Any of the endpoints may be the member that has this port.
            let mut attempts = Vec::new();
            for endpoint in &cluster.endpoints {
                attempts.push(async {
                    register(cluster.open(endpoint).await?.connection().await).await
                });
            }
            join_all(attempts).await.iter().any(|attempt| matches!(attempt, Ok(Some(_))))
        } else {
            register(connection.clone()).await?.is_some()
        };
        match is_accepted {
            true => ticket.attach(&mut connection)?,
            false => connection.select_keyspace(Some(&operator.keyspace))?,
        }
        Ok(is_accepted)
    }
}
