//! Decides whether a port serves an HTTP request at all. It refuses hosts that are not in
//! `--host-whitelist`, pages of other origins while the console is on, and requests that are meant for another port.
//!
//! A web page can make its own host name resolve to a member's address, and then call the member as
//! its own origin (*DNS rebinding*). The whitelist prevents that.
//!
//! Invariants:
//! - As in etcd, the whitelist applies only on the client port and only without TLS, whether or not
//!   authentication is enabled.

use core::net::IpAddr;

use net::etcd::method::Method;
use serde_json::json;

use super::probe::{HttpResponse, TEXT};
use super::{console, gateway};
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
    keyspace: Option<&[u8]>,
    context: &mut Context,
) -> Option<HttpResponse> {
    if client.port == ListenerKind::Client
        && let Some(reason) = client.keyspace.misdirected(host.as_bytes(), keyspace, context)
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

/// The headers of a request that decide whether a page of another origin made it.
pub(super) struct Source<'a> {
    /// Empty unless a browser sent the request.
    pub origin: &'a str,
    pub host: &'a str,
}

/// With `--enable-console`, the refusal of a call, or of its preflight request, from a page that `--cors`
/// does not name. Any page may ask for this member's state, and the other members' consoles for its load.
pub(super) fn check_origin(
    (connection, client): (ConnectionId, &Client),
    (verb, path): (&str, &str),
    Source { origin, host }: Source<'_>,
    context: &mut Context,
) -> Option<HttpResponse> {
    let options = &context.config.clients;
    if options.console_files.is_empty() || origin.is_empty() {
        return None;
    }
    // A proxy may have ended the TLS connection, so a plain connection accepts both schemes.
    let plain = origin.strip_prefix("http://").filter(|_| !client.is_tls);
    let authority = origin.strip_prefix("https://").or(plain);
    let is_trusted = authority.is_some_and(|authority| authority.eq_ignore_ascii_case(host))
        || options.cors_origins.iter().any(|allowed| allowed == origin);
    let is_open = match net::etcd::json::method_of_path(path) {
        Some(Method::Top) => {
            authority.is_some_and(is_loopback) || console::member_origins(context).contains(origin)
        }
        Some(method) => matches!(method, Method::Status | Method::Overview),
        // A browser sends a gRPC request only after a preflight request.
        None => verb != "OPTIONS" && !gateway::is_path(path),
    };
    if is_trusted || is_open {
        return None;
    }
    let message = "refused an HTTP request from a page of another origin";
    let reason = "with --enable-console, a web page of another origin may call this member only if \
                  --cors names that origin";
    let details = vec![("origin", crate::log_fields::text(origin))];
    context.log.on_refused(connection, (message, reason), details, context.now_us);
    Some(text_response(403, &format!("corestone: {reason}")))
}

fn is_loopback(authority: &str) -> bool {
    let name = host_name(authority);
    name == "localhost" || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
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
fn host_name(host: &str) -> &str {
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
