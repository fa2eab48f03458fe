//! Opens the gRPC connections of `corestone ctl`, and applies the flags that only gRPC has.

use api::status::{NO_LEADER, NOT_SUPPORTED_FOR_LEARNER};
use api::wire::Condition;
use corestone_client::Options;
use member::remote::grpc_client::{self, Connection, Endpoint};
use net::etcd::method::Method;
use tonic::{Code, Status};

/// The settings for which the client's [`Options`] have no field.
#[derive(Clone, Default)]
pub(super) struct Settings {
    pub token: Option<String>,
    pub request_bytes_max: Option<usize>,
    pub response_bytes_max: Option<usize>,
    /// The command depends on these settings, so it must not use the binary protocol.
    pub is_required: bool,
}

impl Settings {
    /// Returns the connection for the user's own requests, with the token and the size limits.
    pub(super) fn apply(&self, connection: &Connection) -> Result<Connection, Status> {
        let mut connection = connection.with_limits(
            self.request_bytes_max.unwrap_or(MESSAGE_BYTES_MAX),
            self.response_bytes_max.unwrap_or(MESSAGE_BYTES_MAX),
        );
        self.token.iter().try_for_each(|token| connection.set_token(token))?;
        Ok(connection)
    }
}

/// Connects. The caller sets the time limit.
pub(super) async fn open(
    endpoint: &Endpoint,
    options: &Options,
    reconnects: bool,
) -> Result<Connection, Status> {
    let options = grpc_client::Options {
        tls: options.tls.clone(),
        server_name: None,
        // The caller's shorter limit must end first, so that it sees a timeout as one.
        dial_timeout: options.connect_timeout.saturating_mul(2),
        keepalive_time: options.keep_alive_interval,
        keepalive_timeout: options.keep_alive_timeout,
        response_bytes_max: MESSAGE_BYTES_MAX,
        reconnects,
    };
    Connection::open(endpoint, &options).await
}

/// Asks whether a member serves, with an empty request that a learner refuses. A missing login does not
/// matter, because the member checks that last.
pub(super) async fn condition(member: &Connection, method: Method) -> Result<Condition, Status> {
    match member.requiring_leader().unary::<(), ()>(method, ()).await {
        Err(status) if is_connection_lost(&status) => Err(status),
        Err(status) if status.message() == NO_LEADER.message => Ok(Condition::NoLeader),
        Err(status) if status.message() == NOT_SUPPORTED_FOR_LEARNER.message => {
            Ok(Condition::Learner)
        }
        Err(status) if status.code() == Code::Unavailable => Ok(Condition::Impaired),
        _ => Ok(Condition::Serving),
    }
}

/// Whether the server is etcd, which ignores a keyspace's name.
pub(super) async fn is_etcd(server: &Connection) -> Result<bool, Status> {
    // corestone refuses this name at once, so the call reaches no store and no audit log.
    let mut server = server.clone();
    server.select_keyspace(Some("-"))?;
    match server.unary::<(), ()>(Method::Overview, ()).await {
        Err(status) if is_connection_lost(&status) => Err(status),
        outcome => Ok(outcome.is_err_and(|status| status.code() == Code::Unimplemented)),
    }
}

/// Whether a call failed in the transport, and not in the server.
pub(super) fn is_connection_lost(status: &Status) -> bool {
    let is_from = |server| status.message().starts_with(server);
    status.code() == Code::Unavailable && !is_from("etcdserver: ") && !is_from("corestone: ")
}

pub(super) const NO_KEYSPACES: &str = "the endpoint is etcd or an older release of corestone, which \
    cannot select a keyspace; check --endpoints, --keyspace and CORESTONE_KEYSPACE";
/// etcdctl's limit for a response.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;
