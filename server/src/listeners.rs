//! Binds a member's listening sockets at startup, from the URLs in its settings.
//!
//! Invariants:
//! - A port that a flag names must be bound, or the member does not start.
//! - A member never advertises the binary protocol on a port that it did not bind.

use serde_json::json;
use shard::config::MemberOrigin;
use shard::input::ListenerKind;

use crate::config::Settings;
use crate::driver::net::listener::{ListenOptions, ListenSocket};
use crate::driver::net::tls::ServerTls;
use crate::error::StartError;
use crate::identity::Identity;
use crate::log::Logger;
use crate::tls::TlsFiles;

/// The options of the listeners that use these TLS files, or no TLS.
pub(crate) fn listen_options(
    settings: &Settings,
    files: Option<&TlsFiles>,
    identity: &Identity,
) -> Result<ListenOptions, StartError> {
    let load = |files| ServerTls::load(files, identity);
    Ok(ListenOptions { reuse_port: settings.reuse_port, tls: files.map(load).transpose()? })
}

/// Binds the default keyspace's listeners. An optional listener on a default port is skipped with a
/// warning if binding fails, since another member on this host may have the port.
pub(crate) fn bind_all(
    settings: &Settings,
    [client_options, peer_options]: [&ListenOptions; 2],
    origin: &MemberOrigin,
    logger: &Logger,
) -> Result<Vec<ListenSocket>, StartError> {
    let is_alone = matches!(origin, MemberOrigin::Initial { members } if members.len() == 1);
    let endpoints = [
        (&settings.listen_peer, ListenerKind::Peer, settings.is_peer_explicit || !is_alone),
        (&settings.listen_client, ListenerKind::Client, true),
        (&settings.listen_metrics, ListenerKind::Metrics, true),
        (&settings.listen_binary, ListenerKind::Binary, settings.is_binary_explicit),
    ];
    let mut listeners = Vec::new();
    for (addresses, kind, is_needed) in endpoints {
        let options = if kind == ListenerKind::Peer { peer_options } else { client_options };
        for address in addresses {
            match ListenSocket::bind(address, kind, options) {
                Ok(listener) => listeners.push(listener),
                Err(error) if !is_needed => {
                    let fields = [
                        ("address", json!(address.to_string())),
                        ("error", json!(error.to_string())),
                    ];
                    logger.warn(port_taken_warning(kind), &fields);
                }
                Err(error) => {
                    return Err(StartError::Listen { address: address.to_string(), error });
                }
            }
        }
    }
    Ok(listeners)
}

/// Binds the listeners of each keyspace other than the default one, in the order of their cores.
pub(crate) fn bind_keyspaces(
    settings: &Settings,
    identity: &Identity,
    options: &ListenOptions,
) -> Result<Vec<Vec<ListenSocket>>, StartError> {
    let bind_one = |name: &String| {
        let named = settings.keyspaces.iter().find(|named| named.name == *name);
        let clients = named.iter().flat_map(|named| &named.listen_client);
        let binary = named.iter().flat_map(|named| &named.listen_binary);
        let endpoints = clients.map(|address| (address, ListenerKind::Client));
        let endpoints = endpoints.chain(binary.map(|address| (address, ListenerKind::Binary)));
        let listeners = endpoints.map(|(address, kind)| {
            let failed = |error| StartError::Listen { address: address.to_string(), error };
            ListenSocket::bind(address, kind, options).map_err(failed)
        });
        listeners.collect()
    };
    identity.keyspaces.iter().map(bind_one).collect()
}

/// Returns the settings without the binary URLs if no binary listener was bound. Advertising them
/// would send clients to the process that has the port.
pub(crate) fn as_bound(settings: &Settings, listeners: &[ListenSocket]) -> Settings {
    let mut settings = settings.clone();
    if !listeners.iter().any(|listener| listener.kind() == ListenerKind::Binary) {
        settings.binary_urls.clear();
    }
    settings
}

fn port_taken_warning(kind: ListenerKind) -> &'static str {
    match kind {
        ListenerKind::Peer => {
            "cannot bind the default peer port, so no member can join this one; set \
                 --listen-peer-urls to a free port"
        }
        _ => {
            "the binary protocol is not served: cannot bind its default port; set \
                 --listen-binary-urls to a free port"
        }
    }
}
