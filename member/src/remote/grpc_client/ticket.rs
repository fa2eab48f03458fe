//! Gets the cluster's operator a *ticket*: a token that reads one shard of a keyspace at one member.
//!
//! Invariant: the operator's password goes only to the default keyspace.

use api::keyspace::DEFAULT_NAME;
use api::policy::TICKET_PREFIX;
use api::routing::split_shard;
use corestone_client::Credentials;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{AccessRequest, AccessResponse};
use net::etcd::proto::etcdserverpb::{AuthStatusRequest, AuthStatusResponse};
use tonic::{Code, Status};

use super::Connection;
use crate::files::data_directory::random_u64;

/// A random token, and the keyspace or shard that it is meant for.
pub struct Ticket<'k> {
    keyspace: &'k str,
    token: String,
}

impl Ticket<'_> {
    /// Draws a ticket for `NAME` or `NAME/SHARD`.
    pub fn draw(keyspace: &str) -> Result<Ticket<'_>, Status> {
        let token = format!("{TICKET_PREFIX}{:016x}{:016x}", random_u64()?, random_u64()?);
        Ok(Ticket { keyspace, token })
    }

    /// Asks a member to accept the ticket. `None` if it will not: the caller is not the operator, the
    /// cluster is open, the port is another keyspace's, or the server is etcd.
    ///
    /// # Errors
    /// The member could not decide.
    pub async fn register(
        &self,
        mut member: Connection,
        credentials: Option<&Credentials>,
    ) -> Result<Option<AccessResponse>, Status> {
        let Some((name, shard)) = split_shard(self.keyspace) else { return Ok(None) };
        let (name, shard) = (name.to_owned(), shard.unwrap_or(0).into());
        let request = AccessRequest { name, shard, ticket: self.token.clone() };
        member.select_keyspace(Some(DEFAULT_NAME))?;
        let asked = async {
            let status: AuthStatusResponse =
                member.unary(Method::AuthStatus, AuthStatusRequest {}).await?;
            if !status.enabled {
                return Ok(None);
            }
            if let Some(Credentials { name, password }) = credentials {
                member.log_in(name, password).await?;
            }
            member.unary(Method::KeyspacesAccess, request).await.map(Some)
        };
        asked.await.or_else(|status: Status| match status.code() {
            Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded => Err(status),
            _ => Ok(None),
        })
    }

    /// Makes a connection's later calls go to the keyspace, with this ticket.
    pub fn attach(&self, connection: &mut Connection) -> Result<(), Status> {
        connection.select_keyspace(Some(self.keyspace))?;
        connection.set_token(&self.token)
    }
}
