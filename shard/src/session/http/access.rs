//! Decides whether a port serves an HTTP request at all. It refuses hosts that are not in
//! `--host-whitelist`, and requests that are meant for another port. `origins.rs` refuses web pages.
//!
//! Invariant: as in etcd, the whitelist applies only on the client port and only without TLS, whether
//! or not authentication is enabled.

use net::forwarded::ForwardedHosts;
use serde_json::json;

use super::gateway;
use super::probe::{HttpResponse, TEXT};
use crate::ids::ConnectionId;
use crate::input::ListenerKind;
use crate::session::Context;
use crate::session::connection::Client;
use crate::session::protocol::{self, Protocol};

/// The characters of a refused host that are logged: as many as a DNS name can have.
const HOST_CHARACTERS_MAX: usize = 253;

/// The refusal of a request for `host`, which may have a port. It is sent without CORS headers.
pub(super) fn check_host(
    (connection, client): (ConnectionId, &Client),
    host: &str,
    (keyspace, forwarded): (Option<&[u8]>, &ForwardedHosts),
    context: &mut Context,
) -> Option<HttpResponse> {
    let mut hosts = std::iter::once(host.as_bytes()).chain(forwarded.iter());
    if client.port == ListenerKind::Client
        && let Some(reason) =
            hosts.find_map(|it| client.keyspace.misdirected(it, keyspace, context))
    {
        return Some(text_response(421, reason));
    }
    let (allowed, name) = (&context.config.clients.allowed_hosts, host_name(host));
    let is_exempt = allowed.is_empty() || client.is_tls || client.port != ListenerKind::Client;
    if is_exempt || allowed.iter().any(|allowed| allowed == name) {
        return None;
    }
    let message = "refused an HTTP request to prevent DNS rebinding";
    let reason = "the request's host is not in --host-whitelist; add it there, or use TLS";
    let shown: String = name.chars().take(HOST_CHARACTERS_MAX).collect();
    let details = vec![("host", json!(shown))];
    context.log.on_refused(connection, (message, reason), details, context.now_us);
    Some(text_response(421, &format!("corestone: {reason}")))
}

/// The refusal of a request whose path belongs to another port, or to etcd's peer protocol.
pub(super) fn check_path(
    (connection, client): (ConnectionId, &Client),
    path: &str,
    context: &mut Context,
) -> Option<HttpResponse> {
    let (status, protocol) = match (client.port, path) {
        // etcd reads the body of a peer's response only with this status.
        (_, path) if path == "/raft" || path.starts_with("/raft/") => (412, Protocol::EtcdPeer),
        (ListenerKind::Client | ListenerKind::Metrics, "/members") => (404, Protocol::Join),
        (ListenerKind::Metrics | ListenerKind::Peer, path) if gateway::is_path(path) => {
            (404, Protocol::Gateway)
        }
        _ => return None,
    };
    let refusal = protocol::refuse((connection, client.port), protocol, context);
    Some(text_response(status, &refusal.message))
}

/// The refusal of an HTTP/2 request that is not gRPC. Only the client port serves those.
pub(super) fn check_http2(
    (connection, client): (ConnectionId, &Client),
    context: &mut Context,
) -> Option<HttpResponse> {
    let protocol = match client.port {
        ListenerKind::Client => return None,
        ListenerKind::Binary => Protocol::Http,
        ListenerKind::Metrics | ListenerKind::Peer => Protocol::Grpc,
    };
    Some(text_response(
        400,
        &protocol::refuse((connection, client.port), protocol, context).message,
    ))
}

pub(super) fn text_response(status: u16, line: &str) -> HttpResponse {
    HttpResponse { status, content_type: TEXT, body: format!("{line}\n").into_bytes() }
}

/// Removes the port, and with it the brackets of an IPv6 address. As in etcd, a host that is not of
/// the form `name:port` is left as it is.
pub(super) fn host_name(host: &str) -> &str {
    let Some((name, port)) = host.rsplit_once(':') else { return host };
    let (name, forbidden) = match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(address) => (address, &['[', ']'][..]),
        None => (name, &['[', ']', ':'][..]),
    };
    if name.contains(forbidden) || port.contains(['[', ']']) { host } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_well_formed_port_is_removed() {
        for (host, name) in [("a", "a"), ("a:1", "a"), ("a:", "a"), ("[::1]:2", "::1"), ("", "")] {
            assert_eq!(host_name(host), name);
        }
        for host in ["[::1]", "::1", "a:1:2", "[a:1", "a]:1", "[a]:1]"] {
            assert_eq!(host_name(host), host);
        }
    }
}
