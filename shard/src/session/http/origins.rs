//! Keeps web pages from using their visitor's access to a member.
//!
//! A browser names the page in the header `Origin`, with every request but a `GET` or `HEAD` that is
//! for the page's own origin or whose response the page cannot read. No such request reads or changes a
//! key. A browser sends a gRPC request to another origin only after a preflight request, which is refused.
//!
//! A page can also make its own host name resolve to a member's address, and then call the member as
//! its own origin (*DNS rebinding*). With TLS, the certificate prevents that. Without, the name must be
//! known to be the member's.
//!
//! Invariant: a request without an origin is never refused here, on any port.

use core::net::IpAddr;

use net::etcd::json::method_of_path;
use net::etcd::method::Method;
use net::http1::Cors;
use net::http2::HttpFields;
use net::url::Url;

use super::access::{host_name, text_response};
use super::console;
use super::probe::HttpResponse;
use crate::config::Config;
use crate::ids::ConnectionId;
use crate::session::Context;
use crate::session::connection::Client;

/// The headers of a request that decide whether a page of another origin made it.
pub(super) struct Source<'a> {
    /// Empty if the request has none.
    pub origin: &'a str,
    pub host: &'a str,
    /// It may be a form that the browser has sent without TLS. Nothing else can go from an https page to an http URL.
    pub may_be_plain_form: bool,
}

pub(super) enum Verdict {
    /// The request comes from a program, from the member's own page, or from one that `--cors` allows.
    Served,
    /// Another member's console asks for this member's state or load, and needs these CORS headers.
    OtherConsole(HttpFields),
    Refused(HttpResponse),
}

/// Judges a request for `path`, or its preflight request.
pub(super) fn judge(
    (connection, client): (ConnectionId, &Client),
    Source { origin, host, may_be_plain_form }: Source<'_>,
    path: &str,
    context: &mut Context,
) -> Verdict {
    let mut allowed = context.config.clients.cors_origins.iter();
    if origin.is_empty() || allowed.any(|it| it == origin || it == Cors::ANY_ORIGIN) {
        return Verdict::Served;
    }
    let scheme = origin.split_once("://").filter(|(_, it)| it.eq_ignore_ascii_case(host));
    let reason = match scheme {
        // A proxy may have ended the TLS connection.
        Some(("https", _)) if client.is_tls || !may_be_plain_form => return Verdict::Served,
        Some(("http" | "https", _)) if !client.is_tls => {
            if is_own_name(host_name(host), &context.config) {
                return Verdict::Served;
            }
            "without TLS, a web page may call this member only by an address, localhost or an \
             advertised name; use one of those, or add the page's origin to --cors"
        }
        _ if is_for_other_console(origin, path, context) => {
            let cors = Cors::for_console(&[Cors::ANY_ORIGIN.to_owned()]);
            return Verdict::OtherConsole(cors.fields_for(origin.as_bytes()));
        }
        _ => "a web page of another origin may call this member only if --cors names that origin",
    };
    let message = "refused an HTTP request from a page of another origin";
    let details = vec![("origin", crate::log_fields::text(origin))];
    context.log.on_refused(connection, (message, reason), details, context.now_us);
    Verdict::Refused(text_response(403, &format!("corestone: {reason}")))
}

/// Whether no stranger decides where `name` leads.
fn is_own_name(name: &str, config: &Config) -> bool {
    let is_name = |known: &str| known.eq_ignore_ascii_case(name);
    let mut advertised = config.client_urls.iter().filter_map(|url| Url::parse(url).ok());
    is_name("localhost")
        || address_of(name).is_some()
        || config.clients.allowed_hosts.iter().any(|allowed| is_name(allowed))
        || advertised.any(|url| is_name(url.server_name()))
}

/// Whether a member's console makes one of the calls that it makes at all members. It may have been
/// opened at an advertised URL, or at that URL's port on loopback, as through a tunnel.
fn is_for_other_console(origin: &str, path: &str, context: &Context) -> bool {
    let is_polled =
        matches!(method_of_path(path), Some(Method::Status | Method::Overview | Method::Top));
    let has_console = !context.config.clients.console_files.is_empty();
    let Some((scheme, name, port)) = parts_of(origin).filter(|_| is_polled && has_console) else {
        return false;
    };
    let is_loopback = name == "localhost" || address_of(name).is_some_and(|it| it.is_loopback());
    let members = console::member_origins(context);
    members.iter().filter_map(|member| parts_of(member)).any(|member| {
        (member.0, member.2) == (scheme, port)
            && (is_loopback || member.1.eq_ignore_ascii_case(name))
    })
}

/// The scheme, the host name and the port of an origin.
fn parts_of(origin: &str) -> Option<(&str, &str, &str)> {
    let (scheme, authority) = origin.split_once("://")?;
    let name = host_name(authority);
    let port = match authority.rsplit_once(':').filter(|_| name != authority) {
        Some((_, port)) => port,
        None if scheme == "https" => "443",
        None => "80",
    };
    Some((scheme, name, port))
}

/// An IPv6 address keeps its brackets if no port has followed it.
fn address_of(name: &str) -> Option<IpAddr> {
    name.trim_matches(['[', ']']).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_without_a_port_has_that_of_its_scheme() {
        assert_eq!(parts_of("https://a.example"), parts_of("https://a.example:443"));
        assert_eq!(parts_of("http://[::1]:2379"), Some(("http", "::1", "2379")));
        assert_eq!(parts_of("http://[::1]"), Some(("http", "[::1]", "80")));
        assert_eq!(parts_of("null"), None);
    }
}
