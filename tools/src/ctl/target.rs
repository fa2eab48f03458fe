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

use super::adapter::{ETCD_IDENTITY, GrpcAdapter, UNKNOWN_KEYSPACE};
use super::admin::others::warn;
use super::arguments::{ClusterCommand, CtlArguments, CtlCommand};
use super::program::Program;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure};
use crate::common::security::SecurityArguments;

const BINARY_DEFAULT: &str = "127.0.0.1:2378";
const CLIENT_DEFAULT: &str = "127.0.0.1:2379";
const ENDPOINTS_VARIABLE: &str = "ETCDCTL_ENDPOINTS";
const DISCOVERY_VARIABLE: &str = "ETCDCTL_DISCOVERY_SRV";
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
    let is_for_etcdctl = arguments.program == Program::Etcdctl
        || arguments.variables.iter().any(|used| used == ENDPOINTS_VARIABLE);
    normalize(arguments.endpoints.iter().map(String::as_str), is_for_etcdctl)
}

/// Drops blanks. In a list that was written for etcdctl, a missing port is 2379.
fn normalize<'a>(
    list: impl Iterator<Item = &'a str>,
    is_for_etcdctl: bool,
) -> Result<Vec<String>, Failure> {
    let complete = |endpoint: &str| {
        let with_port = format!("{}:2379", endpoint.trim_end_matches('/'));
        let lacks_port =
            endpoint.parse::<Endpoint>().is_err() && with_port.parse::<Endpoint>().is_ok();
        if lacks_port && is_for_etcdctl { with_port } else { endpoint.to_owned() }
    };
    let named = list.map(str::trim).filter(|it| !it.is_empty());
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
                for (host, port) in found {
                    // A forged record could name any host that has a certificate of its own.
                    if arguments.insecure_discovery || is_in_domain(&host, domain) {
                        urls.push(format!("{scheme}://{host}:{port}"));
                    } else {
                        warn(&format!("{host} is ignored, because it is outside {domain:?}"));
                    }
                }
            }
            Err(error) => errors.push(format!("{service}: {error}")),
        }
    }
    if urls.is_empty() { Err(errors.join("; ")) } else { Ok(urls) }
}

fn is_in_domain(host: &str, domain: &str) -> bool {
    let dotted = |name: &str| format!(".{}", name.trim_end_matches('.').to_ascii_lowercase());
    dotted(host).ends_with(&dotted(domain))
}

/// The endpoints of `corestone backup run` without `--endpoints`.
pub(crate) async fn backup_endpoints(security: &SecurityArguments) -> Result<Vec<String>, Failure> {
    let value = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let refuse =
        |why| Failure::new(EXIT_ERROR, format!("{why}; name the cluster with --endpoints"));
    let default = vec![BINARY_DEFAULT.to_owned()];
    if value(DISCOVERY_VARIABLE).is_some() {
        return Err(refuse(format!("this command cannot use {DISCOVERY_VARIABLE}")));
    }
    let Some(list) = value(ENDPOINTS_VARIABLE) else { return Ok(default) };
    let endpoints = normalize(list.to_string_lossy().split(','), true)?;
    if endpoints == default {
        return Ok(default);
    }
    let mut options = Options { endpoints, ..Options::default() };
    security.apply_tls(&mut options)?;
    GrpcAdapter::install();
    check_variable(ENDPOINTS_VARIABLE, &options).await?;
    // The backup would wait for ever for a cluster that needs etcdctl's TLS variables.
    match examine(&options.endpoints, &options).await {
        Ok(_) => Ok(options.endpoints),
        Err(failure) => Err(refuse(format!("cannot use {ENDPOINTS_VARIABLE} ({})", failure.error))),
    }
}

/// Decides between etcdctl's choice, which `options` hold, and port 2378.
pub(super) async fn reconcile(
    arguments: &CtlArguments,
    options: &mut Options,
) -> Result<(), Failure> {
    let is_used = |name: &&str| arguments.variables.iter().any(|used| used == name);
    let variable = [DISCOVERY_VARIABLE, ENDPOINTS_VARIABLE].into_iter().find(is_used);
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
    let (old, _) = examine_binary_default(options).await;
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
    let ((old, lacks_tls), new) =
        tokio::join!(examine_binary_default(options), examine(&options.endpoints, options));
    let usable = if lacks_tls { CLIENT_DEFAULT } else { BINARY_DEFAULT };
    // A port that needs other TLS settings cannot be what this command line means.
    match (old, new) {
        (_, Err(Unidentified { is_mismatch: true, .. })) => Ok(BINARY_DEFAULT),
        (Err(Unidentified { is_mismatch: true, .. }), _) => Ok(CLIENT_DEFAULT),
        (old, new) => require_same(&old, &new, CLIENT_DEFAULT).map(|()| usable),
    }
}

/// A loopback port is refused at once, so one that does not respond has a listener with a full queue.
async fn listens(address: &str) -> bool {
    !matches!(timeout(Duration::from_secs(1), TcpStream::connect(address)).await, Ok(Err(_)))
}

type Finding = Result<Identity, Unidentified>;

/// Also tries without TLS, because a script for port 2378 does not count on the TLS that variables turn
/// on. Returns whether that was necessary.
async fn examine_binary_default(options: &Options) -> (Finding, bool) {
    match examine(&[BINARY_DEFAULT.to_owned()], options).await {
        Err(Unidentified { is_mismatch: true, .. }) if options.tls.is_some() => {
            (examine(&[format!("http://{BINARY_DEFAULT}")], options).await, true)
        }
        finding => (finding, false),
    }
}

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
