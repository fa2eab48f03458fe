//! Binds a member's listening sockets at startup, from the URLs in its settings.
//!
//! Invariants:
//! - A port that a flag names must be bound, or the member does not start.
//! - Every listener that accepts plaintext beside the TLS flags is named in a warning.

use std::collections::BTreeMap;
use std::io;

use serde_json::{Value, json};
use shard::config::MemberOrigin;
use shard::input::ListenerKind;
use shard::start_wait::StartWait;

use crate::base::error::StartError;
use crate::base::log::Logger;
use crate::config::Settings;
use crate::config::keyspaces::KeyspaceSettings;
use crate::config::url::ListenAddress;
use crate::driver::net::bind::BoundSocket;
use crate::driver::net::listener::{ListenOptions, ListenSocket};
use crate::driver::net::lobby;
use crate::driver::net::tls::ServerTls;
use crate::files::identity::Identity;
use crate::tls::TlsFiles;

/// The options of the listeners that use these TLS files, or no TLS.
pub(crate) fn listen_options(
    settings: &Settings,
    files: Option<&TlsFiles>,
) -> Result<ListenOptions, StartError> {
    Ok(ListenOptions {
        reuse_port: settings.reuse_port,
        tls: files.map(ServerTls::load).transpose()?,
    })
}

/// Client ports that listen while a new member waits for names, discovery or its peers. As with
/// etcd, a TCP probe succeeds meanwhile. In Kubernetes, the names may depend on that probe.
#[derive(Debug, Default)]
pub(crate) struct EarlyPorts(Vec<BoundSocket>);

impl EarlyPorts {
    /// Listens on the client ports that are free. [`bind_remaining`] reports the others.
    pub(crate) fn open(settings: &Settings, wait: StartWait) -> EarlyPorts {
        lobby::announce(wait);
        let ports = in_bind_order(&settings.listen_client).filter(|it| it.socket().is_some());
        let bound = ports.filter_map(|it| BoundSocket::bind(it, settings.reuse_port).ok());
        EarlyPorts(
            bound.filter_map(|mut it| it.listen_with_lobby().is_ok().then_some(it)).collect(),
        )
    }

    fn take(&mut self, address: &ListenAddress) -> Option<BoundSocket> {
        let index = self.0.iter().position(|bound| bound.address() == address)?;
        Some(self.0.swap_remove(index))
    }
}

/// Binds the default keyspace's listeners. A member without peers does without the default peer port
/// if it cannot bind that, since another member on this host may have it.
pub(crate) fn bind_remaining(
    settings: &Settings,
    mut early: EarlyPorts,
    [client_options, peer_options]: [&ListenOptions; 2],
    origin: &MemberOrigin,
    logger: &Logger,
) -> Result<Vec<ListenSocket>, StartError> {
    lobby::announce(StartWait::Files);
    let is_alone = matches!(origin, MemberOrigin::Initial { members } if members.len() == 1);
    let endpoints = [
        (&settings.listen_peer, ListenerKind::Peer, settings.is_peer_explicit || !is_alone),
        (&settings.listen_client, ListenerKind::Client, true),
        (&settings.listen_metrics, ListenerKind::Metrics, true),
        (&settings.listen_binary, ListenerKind::Binary, true),
    ];
    let mut listeners = Vec::new();
    for (addresses, kind, is_needed) in endpoints {
        let options = if kind == ListenerKind::Peer { peer_options } else { client_options };
        // Members that shared a default port by accident would get each other's connections.
        let reuse_port = options.reuse_port && is_needed;
        for address in in_bind_order(addresses) {
            let bound = if kind == ListenerKind::Client { early.take(address) } else { None };
            let bound = bound.map_or_else(|| BoundSocket::bind(address, reuse_port), Ok);
            let listener = bound.and_then(|mut bound| {
                if kind == ListenerKind::Client {
                    bound.listen_with_lobby()?;
                }
                ListenSocket::new(bound, kind, options)
            });
            match listener {
                Ok(listener) => listeners.push(listener),
                Err(error) if !is_needed => {
                    let message = "cannot bind the default peer port, so no member can join this \
                                   one; set --listen-peer-urls to a free port";
                    logger.warn(message, &error_fields(address, &error));
                }
                Err(error) => {
                    return Err(StartError::Listen { address: address.to_string(), error });
                }
            }
        }
    }
    for listener in &listeners {
        log_ipv4_only(listener.bound(), logger);
        warn_of_plaintext(settings, listener.bound().address(), listener.kind(), logger);
    }
    for (address, kind) in settings.keyspaces.iter().flat_map(endpoints_of) {
        warn_of_plaintext(settings, address, kind, logger);
    }
    Ok(listeners)
}

/// Binds the listeners of each fixed keyspace, in the order of their cores.
pub(crate) fn bind_keyspaces(
    settings: &Settings,
    identity: &Identity,
    options: &ListenOptions,
) -> Result<Vec<Vec<ListenSocket>>, StartError> {
    let bind_one = |name: &String| {
        let named = settings.keyspaces.iter().find(|named| named.name == *name);
        named.into_iter().flat_map(endpoints_of).map(|endpoint| bind(endpoint, options)).collect()
    };
    identity.keyspaces.iter().map(bind_one).collect()
}

/// Binds the listeners of the keyspaces that are not fixed. Core 0 accepts their connections.
pub(crate) fn bind_hosted(
    settings: &Settings,
    identity: &Identity,
    options: &ListenOptions,
) -> Result<Vec<ListenSocket>, StartError> {
    let listeners = hosted(settings, identity).flat_map(|keyspace| {
        endpoints_of(keyspace)
            .map(|endpoint| Ok(bind(endpoint, options)?.dedicated_to(&keyspace.name)))
    });
    listeners.collect()
}

/// The advertised client and binary URLs of the keyspaces that are not fixed, by name.
pub(crate) fn hosted_urls(
    settings: &Settings,
    identity: &Identity,
) -> BTreeMap<String, (Vec<String>, Vec<String>)> {
    let keyspaces = hosted(settings, identity).cloned();
    keyspaces.map(|it| (it.name, (it.client_urls, it.binary_urls))).collect()
}

fn hosted<'a>(
    settings: &'a Settings,
    identity: &'a Identity,
) -> impl Iterator<Item = &'a KeyspaceSettings> {
    settings.keyspaces.iter().filter(|keyspace| !identity.keyspaces.contains(&keyspace.name))
}

fn bind(
    (address, kind): (&ListenAddress, ListenerKind),
    options: &ListenOptions,
) -> Result<ListenSocket, StartError> {
    let failed = |error| StartError::Listen { address: address.to_string(), error };
    ListenSocket::bind(address, kind, options).map_err(failed)
}

fn endpoints_of(
    keyspace: &KeyspaceSettings,
) -> impl Iterator<Item = (&ListenAddress, ListenerKind)> {
    let clients = in_bind_order(&keyspace.listen_client).map(|it| (it, ListenerKind::Client));
    clients.chain(in_bind_order(&keyspace.listen_binary).map(|it| (it, ListenerKind::Binary)))
}

/// Puts wildcard addresses last. `0.0.0.0` then leaves IPv6 to an IPv6 address with its port.
pub(crate) fn in_bind_order(addresses: &[ListenAddress]) -> impl Iterator<Item = &ListenAddress> {
    let (wildcards, others): (Vec<_>, Vec<_>) = addresses
        .iter()
        .partition(|address| address.socket().is_some_and(|it| it.ip().is_unspecified()));
    others.into_iter().chain(wildcards)
}

fn log_ipv4_only(bound: &BoundSocket, logger: &Logger) {
    let Some(error) = bound.ipv6_error() else { return };
    let fields = error_fields(bound.address(), error);
    if error.kind() == io::ErrorKind::AddrInUse {
        logger.warn("listening on IPv4 only: another socket has this port for IPv6", &fields);
    } else {
        logger.info("listening on IPv4 only: this host has no IPv6", &fields);
    }
}

fn error_fields(address: &ListenAddress, error: &io::Error) -> [(&'static str, Value); 2] {
    [("address", json!(address.to_string())), ("error", json!(error.to_string()))]
}

/// Warns if a listener lets callers bypass the TLS flags. The messages are etcd's.
fn warn_of_plaintext(
    settings: &Settings,
    address: &ListenAddress,
    kind: ListenerKind,
    logger: &Logger,
) {
    let (checks_certificates, has_tls) = match kind {
        ListenerKind::Peer => (settings.checks_peer_certificates, settings.peer_tls.is_some()),
        _ => (settings.checks_client_certificates, settings.tls.is_some()),
    };
    let message = match kind {
        _ if address.requires_tls() => return,
        ListenerKind::Peer if checks_certificates => {
            "scheme is HTTP while --peer-client-cert-auth is enabled; ignoring client cert auth \
             for this URL"
        }
        ListenerKind::Peer if has_tls => {
            "scheme is HTTP while key and cert files are present; ignoring key and cert files"
        }
        _ if checks_certificates => {
            "scheme is http or unix while --client-cert-auth is enabled; ignoring client cert \
             auth for this URL"
        }
        ListenerKind::Client | ListenerKind::Binary if has_tls => {
            "scheme is http or unix while key and cert files are present; ignoring key and cert \
             files"
        }
        _ => return,
    };
    let (field, exposed) = match kind {
        ListenerKind::Peer => ("peer-url", "act as a member"),
        ListenerKind::Client => ("client-url", "use the etcd API"),
        ListenerKind::Binary => ("binary-url", "use the binary protocol and the etcd API"),
        ListenerKind::Metrics => ("metrics-url", "read metrics and health checks"),
    };
    let remedy = format!(
        "any caller that reaches this URL can {exposed} without TLS; if that is not intended, make \
         it https or unixs"
    );
    logger.warn(message, &[(field, json!(address.plain_url())), ("remedy", json!(remedy))]);
}
