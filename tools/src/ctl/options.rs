//! Turns the global flags of `corestone ctl` into the options of its connections.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use api::keyspace::DEFAULT_NAME;
use api::routing::check_hosts;
use corestone_client::{Options, ScopedOptions};
use member::remote::grpc_client::Endpoint;

use super::adapter::GrpcAdapter;
use super::admin::refuse;
use super::arguments::{CtlArguments, CtlCommand};
use super::program::Program;
use super::{grpc, target};
use crate::common::failure::Failure;
use crate::common::keyspace_variable;
use crate::common::security::enable_tls;
use crate::common::terminal::{note, warn};

/// The options of a command's connections. It dereferences to those that both protocols have.
#[derive(Clone)]
pub(super) struct CtlOptions {
    pub scoped: ScopedOptions,
    pub grpc: grpc::Settings,
}

impl Deref for CtlOptions {
    type Target = ScopedOptions;

    fn deref(&self) -> &ScopedOptions {
        &self.scoped
    }
}

impl DerefMut for CtlOptions {
    fn deref_mut(&mut self) -> &mut ScopedOptions {
        &mut self.scoped
    }
}

pub(super) async fn prepare(arguments: &CtlArguments) -> Result<CtlOptions, Failure> {
    let (keyspace, defaults) = (selected_keyspace(arguments)?, Options::default());
    let request_timeout = arguments.command_timeout.unwrap_or(COMMAND_TIMEOUT_DEFAULT);
    // For etcdctl, zero turns these limits off.
    let or = |given: Duration, other| if given.is_zero() { other } else { given };
    let mut options = Options {
        endpoints: target::endpoints(arguments, request_timeout).await?,
        request_timeout,
        connect_timeout: or(arguments.dial_timeout, request_timeout),
        keep_alive_interval: or(arguments.keepalive_time, defaults.keep_alive_interval)
            .max(KEEP_ALIVE_MIN),
        keep_alive_timeout: or(arguments.keepalive_timeout, defaults.keep_alive_timeout)
            .max(KEEP_ALIVE_MIN),
        client_name: concat!("corestone-ctl/", env!("CARGO_PKG_VERSION")).to_owned(),
        ..defaults
    };
    match arguments.auth_jwt_token.is_empty() {
        true => arguments.security.apply(&mut options)?,
        false => arguments.security.apply_tls(&mut options)?,
    }
    options
        .credentials
        .take_if(|it| it.password.is_empty() && arguments.program == Program::Etcdctl);
    if !arguments.insecure_transport {
        enable_tls(&mut options)?;
    }
    if keyspace.is_none() {
        let parsed = options.endpoints.iter().filter_map(|it| super::admin::client::parse(it).ok());
        check_hosts(Vec::from_iter(parsed).iter().map(Endpoint::host)).map_err(refuse)?;
    }
    let options = ScopedOptions { base: options, keyspace };
    let grpc = grpc_settings(arguments, &options);
    GrpcAdapter::install(grpc.clone());
    if arguments.debug {
        note(&format!(
            "endpoints {:?}, keyspace {:?}, user {:?}, TLS configured: {}, variables {:?}",
            options.endpoints,
            options.keyspace.as_deref().unwrap_or_default(),
            // With --password, all of NAME:PASSWORD counts as the name.
            options.credentials.as_ref().and_then(|it| it.name.split(':').next()).unwrap_or(""),
            options.tls.is_some(),
            arguments.variables,
        ));
    }
    Ok(CtlOptions { scoped: options, grpc })
}

fn grpc_settings(arguments: &CtlArguments, options: &ScopedOptions) -> grpc::Settings {
    use CtlCommand::{Add, Append, Claim, Del, Get, Lease, Ls, Put, Txn, Watch};
    let [request_bytes_max, response_bytes_max] =
        [arguments.max_request_bytes, arguments.max_recv_bytes]
            .map(|bytes| usize::try_from(bytes).ok().filter(|bytes| 0 < *bytes));
    let token = Some(arguments.auth_jwt_token.clone()).filter(|token| !token.is_empty());
    let is_limited = request_bytes_max.or(response_bytes_max).is_some()
        && matches!(
            arguments.command,
            Put(_)
                | Get(_)
                | Del(_)
                | Txn(_)
                | Watch(_)
                | Lease(_)
                | Add(_)
                | Append(_)
                | Claim(_)
                | Ls(_)
        );
    // Another keyspace may be sharded, which needs the binary protocol.
    let is_required = token.is_some() || is_limited && !names_other(options.keyspace.as_deref());
    if is_limited && !is_required {
        warn("--max-request-bytes and --max-recv-bytes do not apply to a named keyspace");
    }
    grpc::Settings { token, request_bytes_max, response_bytes_max, is_required }
}

/// The keyspace that the flag names, or else the environment.
fn selected_keyspace(arguments: &CtlArguments) -> Result<Option<String>, Failure> {
    let name = match &arguments.keyspace {
        Some(name) if name.is_empty() => Err(keyspace_variable::empty("--keyspace")),
        Some(name) => Ok(Some(name.clone())),
        // A script that was written for etcd may have such a variable for its own use.
        None if arguments.program == Program::Etcdctl => keyspace_variable::read_without("ETCD_"),
        None => keyspace_variable::read(),
    };
    match name.map_err(refuse)? {
        Some(name) if !name.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err(refuse(format!("invalid keyspace {name:?}")))
        }
        name => Ok(name),
    }
}

/// Whether a keyspace other than the default one is named. etcd has only the default one.
pub(super) fn names_other(keyspace: Option<&str>) -> bool {
    keyspace.is_some_and(|name| name != DEFAULT_NAME)
}

const COMMAND_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The lower bound for the keep-alive interval and timeout; shorter ones would fail on healthy
/// connections.
const KEEP_ALIVE_MIN: Duration = Duration::from_millis(100);
