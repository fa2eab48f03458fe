//! Chooses the endpoints of a command as etcdctl does: from DNS, a flag or a variable, or else the local
//! member.
//!
//! Invariant: a variable's target is never replaced by the default.

use std::time::Duration;

use corestone_client::Options;
use corestone_client::identity::identify;
use member::remote::grpc_client::{Endpoint, srv_targets};
use tokio::time::timeout;

use super::adapter::GrpcAdapter;
use super::arguments::CtlArguments;
use super::grpc;
use super::program::Program;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure};
use crate::common::security::SecurityArguments;
use crate::common::terminal::warn;

const HOST_DEFAULT: &str = "127.0.0.1";
const ENDPOINTS_VARIABLE: &str = "ETCDCTL_ENDPOINTS";
const DISCOVERY_VARIABLE: &str = "ETCDCTL_DISCOVERY_SRV";

/// The endpoints of a command of `corestone ctl`.
pub(super) async fn endpoints(
    arguments: &CtlArguments,
    limit: Duration,
) -> Result<Vec<String>, Failure> {
    let domain = &arguments.discovery_srv;
    if !domain.is_empty() {
        if !arguments.endpoints.is_empty() {
            warn("the given endpoints are ignored, because DNS discovery is set too");
        }
        let found = timeout(limit, discover(arguments, takes_plaintext(arguments)?)).await;
        return found
            .unwrap_or_else(|_| Err("the DNS server does not respond".to_owned()))
            .map_err(|why| {
                Failure::new(EXIT_ERROR, format!("no endpoint was found in {domain:?}: {why}"))
            });
    }
    if arguments.endpoints.is_empty() {
        return normalize([HOST_DEFAULT].into_iter());
    }
    normalize(arguments.endpoints.iter().map(String::as_str))
}

/// Drops blanks and quotes, and adds the default port where there is none.
fn normalize<'a>(list: impl Iterator<Item = &'a str>) -> Result<Vec<String>, Failure> {
    let complete = |text: &str| text.parse().map_or(text.to_owned(), |it: Endpoint| it.to_string());
    let named = list.map(str::trim).filter(|it| !it.is_empty());
    let endpoints: Vec<_> = named.map(complete).collect();
    if endpoints.is_empty() {
        let message = "the list of endpoints is empty; give at least one";
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
    }
    Ok(endpoints)
}

/// Whether discovered endpoints may lack TLS. If a flag asks for TLS, a record must not turn it off, because the
/// password and the values would then travel in plain text.
fn takes_plaintext(arguments: &CtlArguments) -> Result<bool, Failure> {
    let mut options = Options::default();
    arguments.security.apply_tls(&mut options)?;
    let asks_for_tls = options.tls.is_some() || !arguments.insecure_transport;
    Ok(arguments.insecure_discovery && (!asks_for_tls || arguments.program == Program::Etcdctl))
}

async fn discover(arguments: &CtlArguments, takes_plaintext: bool) -> Result<Vec<String>, String> {
    let CtlArguments { discovery_srv: domain, discovery_srv_name: name, .. } = arguments;
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };
    let (mut urls, mut errors) = (Vec::new(), Vec::new());
    for (ssl, scheme) in [("-ssl", "https"), ("", "http")] {
        let service = format!("_etcd-client{ssl}{suffix}._tcp.{domain}");
        match srv_targets(&service).await? {
            Ok(_) if ssl.is_empty() && !takes_plaintext => {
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
    if value(DISCOVERY_VARIABLE).is_some() {
        return Err(refuse(format!("this command cannot use {DISCOVERY_VARIABLE}")));
    }
    let Some(list) = value(ENDPOINTS_VARIABLE) else {
        return normalize([HOST_DEFAULT].into_iter());
    };
    let endpoints = normalize(list.to_string_lossy().split(','))?;
    let mut options = Options { endpoints: endpoints.clone(), ..Options::default() };
    // A member that is starting accepts connections before it responds.
    options.connect_timeout = options.request_timeout;
    security.apply_tls(&mut options)?;
    GrpcAdapter::install(grpc::Settings::default());
    // The backup would wait for ever for a cluster that needs etcdctl's TLS variables.
    match Box::pin(identify(&options.into())).await {
        Ok(_) => Ok(endpoints),
        Err(error) => Err(refuse(format!("cannot use {ENDPOINTS_VARIABLE} ({error})"))),
    }
}
