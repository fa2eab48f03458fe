//! Chooses the endpoints of a command.
//!
//! Without a flag, a script may mean either of two targets: port 2378, which is the released default, or
//! etcdctl's choice, which is a variable or port 2379.
//!
//! Invariants:
//! - With a flag that names the target, or under the name etcdctl, nothing else is contacted.
//! - If both targets could take the command, it runs only if they are the same store.
//! - A variable's target is never replaced by a default.
//! - The comparison sends no password and no token.

use std::time::Duration;

use corestone_client::Options;
use corestone_client::identity::{Identity, Unidentified, identify};
use member::remote::grpc_client::{Endpoint, srv_targets};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::adapter::{ETCD_IDENTITY, UNKNOWN_KEYSPACE};
use super::admin::others::warn;
use super::arguments::{ClusterCommand, CtlArguments, CtlCommand};
use super::program::Program;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure};

const BINARY_DEFAULT: &str = "127.0.0.1:2378";
const CLIENT_DEFAULT: &str = "127.0.0.1:2379";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The endpoints that etcdctl would use.
pub(super) async fn of_etcdctl(
    arguments: &CtlArguments,
    limit: Duration,
) -> Result<Vec<String>, Failure> {
    let domain = &arguments.discovery_srv;
    if !domain.is_empty() {
        if !arguments.endpoints.is_empty() {
            warn("the given endpoints are ignored, because DNS discovery is set too");
        }
        let found = timeout(limit, discover(arguments)).await;
        return found
            .unwrap_or_else(|_| Err("the DNS server does not respond".to_owned()))
            .map_err(|why| {
                Failure::new(EXIT_ERROR, format!("no endpoint was found in {domain:?}: {why}"))
            });
    }
    if arguments.endpoints.is_empty() {
        return Ok(vec![CLIENT_DEFAULT.to_owned()]);
    }
    let complete = |endpoint: &str| {
        let with_port = format!("{}:2379", endpoint.trim_end_matches('/'));
        let lacks_port =
            endpoint.parse::<Endpoint>().is_err() && with_port.parse::<Endpoint>().is_ok();
        if lacks_port && arguments.program == Program::Etcdctl {
            with_port
        } else {
            endpoint.to_owned()
        }
    };
    let named = arguments.endpoints.iter().map(|it| it.trim()).filter(|it| !it.is_empty());
    let endpoints: Vec<_> = named.map(complete).collect();
    if endpoints.is_empty() {
        let message = "the list of endpoints is empty; give at least one";
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
    }
    Ok(endpoints)
}

async fn discover(arguments: &CtlArguments) -> Result<Vec<String>, String> {
    let CtlArguments { discovery_srv: domain, discovery_srv_name: name, .. } = arguments;
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };
    let (mut urls, mut errors) = (Vec::new(), Vec::new());
    for (ssl, scheme) in [("-ssl", "https"), ("", "http")] {
        let service = format!("_etcd-client{ssl}{suffix}._tcp.{domain}");
        match srv_targets(&service).await? {
            Ok(_) if ssl.is_empty() && !arguments.insecure_discovery => {
                warn(&format!("{service} is ignored, because its endpoints have no TLS"));
            }
            Ok(found) => {
                urls.extend(found.iter().map(|(host, port)| format!("{scheme}://{host}:{port}")))
            }
            Err(error) => errors.push(format!("{service}: {error}")),
        }
    }
    if urls.is_empty() { Err(errors.join("; ")) } else { Ok(urls) }
}

/// Decides between etcdctl's choice, which `options` hold, and port 2378.
pub(super) async fn reconcile(
    arguments: &CtlArguments,
    options: &mut Options,
) -> Result<(), Failure> {
    let is_used = |name: &&str| arguments.variables.iter().any(|used| used == name);
    let variable = ["ETCDCTL_DISCOVERY_SRV", "ETCDCTL_ENDPOINTS"].into_iter().find(is_used);
    let is_default = arguments.endpoints.is_empty() && arguments.discovery_srv.is_empty();
    match (arguments.program, variable) {
        (Program::Ctl, Some(variable)) => check_variable(variable, options).await,
        (Program::Ctl, None) if is_default => {
            options.endpoints = vec![choose_default(&arguments.command, options).await?.to_owned()];
            Ok(())
        }
        _ => Ok(()),
    }
}

async fn check_variable(variable: &str, options: &Options) -> Result<(), Failure> {
    if options.endpoints == [BINARY_DEFAULT] || !listens(BINARY_DEFAULT).await {
        return Ok(());
    }
    let mut old = examine(&[BINARY_DEFAULT.to_owned()], options).await;
    // A script for port 2378 does not count on the TLS that the variables turn on.
    if old.as_ref().is_err_and(|it| it.is_mismatch) && options.tls.is_some() {
        old = examine(&[format!("http://{BINARY_DEFAULT}")], options).await;
    }
    if old.as_ref().is_err_and(|it| it.is_mismatch) {
        return Ok(());
    }
    let name = format!("{} (from {variable})", options.endpoints.join(",").escape_debug());
    require_same(&old, &examine(&options.endpoints, options).await, &name)
}

async fn choose_default(
    command: &CtlCommand,
    options: &mut Options,
) -> Result<&'static str, Failure> {
    let started_at = Instant::now();
    loop {
        match (listens(CLIENT_DEFAULT).await, listens(BINARY_DEFAULT).await) {
            (true, true) => break,
            (true, false) => return Ok(CLIENT_DEFAULT),
            (false, true) => return Ok(BINARY_DEFAULT),
            // A member may be starting.
            _ if started_at.elapsed() < options.request_timeout => sleep(POLL_INTERVAL).await,
            // The command reports the failure in its own format, without waiting once more.
            _ => {
                warn(&format!("nothing listens at {CLIENT_DEFAULT} or {BINARY_DEFAULT}"));
                if !matches!(command, CtlCommand::Cluster(ClusterCommand::Check(_))) {
                    options.request_timeout = options.request_timeout.min(POLL_INTERVAL);
                }
                return Ok(BINARY_DEFAULT);
            }
        }
    }
    let binary = [BINARY_DEFAULT.to_owned()];
    // A port that needs other TLS settings cannot be what this command line means.
    match tokio::join!(examine(&binary, options), examine(&options.endpoints, options)) {
        (_, Err(Unidentified { is_mismatch: true, .. })) => Ok(BINARY_DEFAULT),
        (Err(Unidentified { is_mismatch: true, .. }), _) => Ok(CLIENT_DEFAULT),
        (old, new) => require_same(&old, &new, CLIENT_DEFAULT).map(|()| BINARY_DEFAULT),
    }
}

/// A loopback port is refused at once, so one that does not respond has a listener with a full queue.
async fn listens(address: &str) -> bool {
    !matches!(timeout(Duration::from_secs(1), TcpStream::connect(address)).await, Ok(Err(_)))
}

type Finding = Result<Identity, Unidentified>;

async fn examine(endpoints: &[String], options: &Options) -> Finding {
    // A member that is starting accepts connections before it responds.
    let connect_timeout = options.connect_timeout.max(options.request_timeout);
    let endpoints = endpoints.to_vec();
    Box::pin(identify(&Options { endpoints, connect_timeout, ..options.clone() }.into())).await
}

fn require_same(old: &Finding, new: &Finding, name: &str) -> Result<(), Failure> {
    let problem = match (old, new) {
        (Ok(old), Ok(new)) if !is_same_cluster(old, new) => {
            format!(
                "are different clusters, with the IDs {:x} and {:x}",
                old.cluster_id, new.cluster_id
            )
        }
        (Ok(old), Ok(new)) => match (old.keyspace_id, new.keyspace_id) {
            (Some(old), Some(new)) if old != new && ![old, new].contains(&UNKNOWN_KEYSPACE) => {
                "are different keyspaces".to_owned()
            }
            _ => return Ok(()),
        },
        (Err(failure), _) | (_, Err(failure)) => {
            format!("may be different clusters ({})", failure.error)
        }
    };
    let advice = "nothing was done, so choose one with --endpoints";
    Err(Failure::new(EXIT_ERROR, format!("{BINARY_DEFAULT} and {name} {problem}; {advice}")))
}

fn is_same_cluster(old: &Identity, new: &Identity) -> bool {
    let identities = [old.cluster_identity, new.cluster_identity];
    // The client URL of a release without keyspaces looks like etcd.
    let is_unknown = identities.contains(&0)
        && (!identities.contains(&ETCD_IDENTITY) || old.keyspace_id.is_none());
    old.cluster_id == new.cluster_id && (identities[0] == identities[1] || is_unknown)
}
