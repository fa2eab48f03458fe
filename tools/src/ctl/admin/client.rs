//! The gRPC client of `corestone ctl`. It finds an endpoint that responds, logs in, and applies
//! the command timeout.
//!
//! Invariants:
//! - An endpoint is chosen before the command's first request is sent. A request is repeated only
//!   if the server refused its token, so no change is made twice.

use std::time::Duration;

use api::status::{AUTH_OLD_REVISION, INVALID_AUTH_TOKEN};
use api::wire::Condition;
use corestone_client::{Client, Credentials, Error, Options};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use member::remote::grpc_client::{self, Connection, Endpoint, Ticket};
use net::etcd::method::Method;
use net::etcd::proto::health::{HealthCheckRequest, HealthCheckResponse};
use prost::Message;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status, Streaming};

use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, Failure};
use crate::common::terminal::note;
use crate::ctl::connection::with_endpoint;
use crate::ctl::grpc;
use crate::ctl::options::{CtlOptions, names_other};

/// A connection to one member, logged in if there are credentials.
pub(in crate::ctl) struct AdminClient {
    connection: Connection,
    credentials: Option<Credentials>,
    request_timeout: Duration,
}

impl AdminClient {
    /// Connects to the first endpoint that responds, waiting up to the command timeout for one.
    pub(in crate::ctl) async fn connect(options: &CtlOptions) -> Result<AdminClient, Failure> {
        AdminClient::over(find_member(options).await?, options).await
    }

    /// Like [`AdminClient::connect`], without a login.
    pub(super) async fn anonymous(options: &CtlOptions) -> Result<AdminClient, Failure> {
        let (connection, request_timeout) = (find_member(options).await?, options.request_timeout);
        Ok(AdminClient { connection, credentials: None, request_timeout })
    }

    /// Returns a client of the same member that reads the selected keyspace or shard as the cluster's operator, and
    /// the keyspace's number of shards. `None` if the credentials are not the operator's.
    pub(super) async fn as_operator(
        &self,
        options: &CtlOptions,
    ) -> Result<Option<(AdminClient, u16)>, Failure> {
        let Some(keyspace) = &options.keyspace else { return Ok(None) };
        let (mut connection, ticket) = (self.connection.clone(), Ticket::draw(keyspace)?);
        let request_timeout = options.request_timeout;
        let asked = ticket.register(connection.clone(), options.credentials.as_ref());
        // A tenant's own backup must not depend on the default keyspace.
        let access = within(request_timeout, asked).await.unwrap_or_else(|status| {
            let reason = status.message();
            note(&format!(
                "cannot act as the cluster's operator ({reason}); trying in the keyspace"
            ));
            None
        });
        let Some(access) = access else { return Ok(None) };
        if let Some(url) = access.fixed_urls.first() {
            connection = find_member(&with_endpoint(options, url)).await?;
        }
        ticket.attach(&mut connection)?;
        let shards = access.shards as u16;
        Ok(Some((AdminClient { connection, credentials: None, request_timeout }, shards)))
    }

    /// Tries each endpoint once, for a request that only adds a note to a command's result.
    pub(in crate::ctl) async fn try_connect(options: &CtlOptions) -> Result<AdminClient, Failure> {
        let endpoints: Vec<_> = options.endpoints.iter().map(parse).collect::<Result<_, _>>()?;
        AdminClient::over(open_any(&endpoints, options).await?, options).await
    }

    /// Returns a client on the same connection for the keyspace or shard that `options` select.
    pub(super) async fn for_keyspace(&self, options: &CtlOptions) -> Result<AdminClient, Failure> {
        AdminClient::over(self.connection.clone(), options).await
    }

    async fn over(
        mut connection: Connection,
        options: &CtlOptions,
    ) -> Result<AdminClient, Failure> {
        connection.select_keyspace(options.keyspace.as_deref())?;
        let mut client = AdminClient {
            connection: options.grpc.apply(&connection)?,
            credentials: options.credentials.clone(),
            request_timeout: options.request_timeout,
        };
        client.log_in().await?;
        Ok(client)
    }

    /// The connection, with its keyspace and its token.
    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Whether the server is known to be etcd.
    pub(super) async fn is_etcd(&self) -> bool {
        within(self.request_timeout, grpc::is_etcd(&self.connection)).await.unwrap_or(false)
    }

    /// Sets the time limit of later calls.
    pub(super) fn set_request_timeout(&mut self, limit: Duration) {
        self.request_timeout = limit;
    }

    /// Sends a request and waits for its response.
    pub(in crate::ctl) async fn call<R: Message + Default + 'static>(
        &mut self,
        method: Method,
        request: impl Message + Clone + 'static,
    ) -> Result<R, Failure> {
        let limit = self.request_timeout;
        match within(limit, self.connection.unary(method, request.clone())).await {
            Err(status) if self.credentials.is_some() && is_token_outdated(&status) => {
                self.log_in().await?;
                Ok(within(limit, self.connection.unary(method, request)).await?)
            }
            Err(status)
                if status.code() == tonic::Code::Unimplemented
                    && method.path().starts_with("/corestonepb.") =>
            {
                Err(tonic::Status::unimplemented(LACKS_COMMAND).into())
            }
            response => Ok(response?),
        }
    }

    /// Sends a request whose responses are a stream. No time limit applies.
    pub(in crate::ctl) async fn stream<R: Message + Default + 'static>(
        &self,
        method: Method,
        request: impl Message + 'static,
    ) -> Result<Streaming<R>, Status> {
        self.connection.stream(method, tokio_stream::once(request)).await
    }

    async fn log_in(&mut self) -> Result<(), Failure> {
        let Some(Credentials { name, password }) = &self.credentials else { return Ok(()) };
        let login = within(self.request_timeout, self.connection.log_in(name, password)).await;
        login.map_err(|status| Failure::from(status).with_code(EXIT_BAD_CONNECTION))
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        let status = grpc_client::with_cause(status);
        Error::Status { code: status.code() as u32, message: status.message().to_owned() }.into()
    }
}

/// Connects to an endpoint that serves gRPC.
///
/// If none does, the binary protocol's client finds out why. It waits for a member that is still
/// starting, and names a wrong port, a wrong certificate or a member that is too old.
async fn find_member(options: &CtlOptions) -> Result<Connection, Failure> {
    let endpoints: Vec<_> = options.endpoints.iter().map(parse).collect::<Result<_, _>>()?;
    let started_at = Instant::now();
    let time_left = || options.request_timeout.saturating_sub(started_at.elapsed());
    let unreachable =
        |status: Status| Failure::from(Error::Unreachable { reason: status.message().to_owned() });
    let first_error = match within(time_left(), open_any(&endpoints, options)).await {
        Ok(connection) => return Ok(connection),
        Err(status) if time_left().is_zero() => return Err(unreachable(status)),
        Err(status) => status,
    };
    let anonymous =
        Options { credentials: None, request_timeout: time_left(), ..options.base.clone() }.into();
    let Ok(binary_client) = Client::lazy_scoped(anonymous) else { return Err(first_error.into()) };
    let binary_response = binary_client.versions().await;
    let status = match within(time_left(), open_any(&endpoints, options)).await {
        Ok(connection) => return Ok(connection),
        Err(status) => status,
    };
    Err(match binary_response {
        Ok(_) | Err(Error::Status { .. } | Error::Timeout) => unreachable(status),
        Err(error) => error.into(),
    })
}

/// Tries each endpoint once, and prefers a voter that has a leader. The error is a timeout if any attempt
/// timed out.
async fn open_any(endpoints: &[Endpoint], options: &CtlOptions) -> Result<Connection, Status> {
    let mut error = Status::unavailable("no endpoint was given");
    // Silent endpoints must leave time for the last one, and for the command.
    let share = options.request_timeout / 2 / endpoints.len().max(1) as u32;
    let (mut waiting, mut running) = (endpoints.iter(), FuturesUnordered::new());
    let mut fallback: Option<(Connection, Condition)> = None;
    loop {
        running.extend(waiting.next().map(|endpoint| async move {
            let examined = async {
                let connection = open(endpoint, options).await?;
                let condition = match endpoints {
                    [_] => Condition::Serving,
                    _ => grpc::condition(&connection, Method::AuthStatus).await?,
                };
                Ok::<_, Status>((connection, condition))
            };
            (endpoint, within(options.connect_timeout, examined).await)
        }));
        let patience = if waiting.len() == 0 { share } else { share.min(PATIENCE) };
        match timeout(patience, running.next()).await {
            Ok(Some((_, Ok((connection, Condition::Serving))))) => return Ok(connection),
            Ok(Some((_, Ok(found)))) => {
                fallback = fallback.filter(|it| it.1 != Condition::Learner).or(Some(found));
            }
            Ok(Some((_, Err(_)))) if error.code() == Code::DeadlineExceeded => {}
            Ok(Some((endpoint, Err(status)))) => {
                error = Status::new(status.code(), format!("{endpoint}: {}", status.message()));
            }
            Err(_elapsed) if 0 < waiting.len() || fallback.is_none() => {}
            Ok(None) | Err(_) => return fallback.map(|it| it.0).ok_or(error),
        }
    }
}

/// Connects, and checks that the endpoint responds in gRPC and will not ignore the keyspace.
async fn open(endpoint: &Endpoint, options: &CtlOptions) -> Result<Connection, Status> {
    let connection = grpc::open(endpoint, options, true).await?;
    let check = HealthCheckRequest::default();
    match connection.unary::<_, HealthCheckResponse>(Method::HealthCheck, check).await {
        Err(status) if status.code() == Code::Unavailable => Err(status),
        _ if names_other(options.keyspace.as_deref()) && grpc::is_etcd(&connection).await? => {
            Err(Status::failed_precondition(grpc::NO_KEYSPACES))
        }
        _ => Ok(connection),
    }
}

pub(in crate::ctl) fn parse(text: impl AsRef<str>) -> Result<Endpoint, Failure> {
    let text = text.as_ref();
    text.parse().map_err(|_| Failure::new(EXIT_BAD_ARGUMENTS, format!("invalid endpoint {text:?}")))
}

/// Gives up on a call after `limit`, with etcdctl's message.
pub(in crate::ctl) async fn within<T, E: From<Status>>(
    limit: Duration,
    call: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let timed_out = |_| Status::deadline_exceeded("context deadline exceeded");
    timeout(limit, call).await.map_err(timed_out)?
}

fn is_token_outdated(status: &Status) -> bool {
    [INVALID_AUTH_TOKEN, AUTH_OLD_REVISION]
        .iter()
        .any(|refusal| refusal.message == status.message())
}

pub(in crate::ctl) const LACKS_COMMAND: &str = "the endpoint is etcd or an older release of corestone, which \
                                        lacks this command; check --endpoints, or upgrade the member";
/// How long one endpoint may take before the next is tried too.
const PATIENCE: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_endpoint_is_a_bad_argument() {
        assert_eq!(parse("a").unwrap().to_string(), "a:2379");
        assert_eq!(parse("a:b").unwrap_err().code, EXIT_BAD_ARGUMENTS);
    }
}
