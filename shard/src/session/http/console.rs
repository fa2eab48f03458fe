//! Serves the files of the web console under `/ui/`, if `--enable-console` is set.
//!
//! Invariant: every file is sent with a content security policy that allows only the console's own
//! scripts and styles, and requests to the cluster's members.

use std::collections::BTreeSet;

use net::http2::HttpFields;
use net::url::Url;

use super::access::text_response;
use super::probe::{HttpResponse, TEXT};
use crate::input::ListenerKind;
use crate::session::Context;
use crate::session::connection::Client;

/// The most members' origins in the policy, and the longest. Together they fit one HTTP/2 frame.
const ORIGINS_MAX: usize = 32;
const ORIGIN_BYTES_MAX: usize = 280;

/// The response to a request under `/ui`, with its headers, or directions to the console.
pub(super) fn serve(
    client: &Client,
    (verb, path): (&str, &str),
    context: &Context,
) -> Option<(HttpResponse, HttpFields)> {
    if client.port != ListenerKind::Client {
        return None;
    }
    let files = context.config.clients.console_files;
    // The status and the first line are etcd's, which has neither page.
    let directions = |text: &str| {
        let response = text_response(404, &format!("404 page not found\ncorestone: {text}"));
        (verb == "GET").then(|| (response, HttpFields::default()))
    };
    if path == "/" && !files.is_empty() {
        return directions("the web console is at /ui/");
    }
    let name = path.strip_prefix("/ui").filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
    if files.is_empty() {
        return directions("the web console is off; with --enable-console, it is at /ui/");
    }
    let name = match name.strip_prefix('/') {
        _ if verb != "GET" => {
            return Some((text_response(405, "Method Not Allowed"), HttpFields::default()));
        }
        // The address is relative, so it holds behind a proxy that adds a prefix.
        None => {
            return Some((text_response(302, "Found"), [("Location", "ui/".to_owned())].into()));
        }
        Some("") => "index.html",
        Some(name) => name,
    };
    let (_, body) = files.iter().find(|(known, _)| *known == name)?;
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => TEXT,
    };
    let fields = [
        ("Content-Security-Policy", policy(context)),
        ("X-Content-Type-Options", "nosniff".to_owned()),
        ("Referrer-Policy", "same-origin".to_owned()),
        ("Cache-Control", "no-cache".to_owned()),
    ];
    Some((HttpResponse { status: 200, content_type, body: body.to_vec() }, fields.into()))
}

/// The origins at which the members serve their consoles.
pub(super) fn member_origins(context: &Context) -> BTreeSet<String> {
    let members = context.directory.catalog().into_iter().flat_map(|catalog| &catalog.members);
    let urls = members.flat_map(|member| &member.client_urls);
    urls.filter_map(|url| origin_of(url)).collect()
}

fn policy(context: &Context) -> String {
    let origins = member_origins(context);
    let origins: String = origins.iter().take(ORIGINS_MAX).flat_map(|it| [" ", it]).collect();
    format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src \
         'self'{origins}; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'"
    )
}

/// The origin of a member's URL, if a policy can name it. It cannot name an IPv6 address.
fn origin_of(url: &str) -> Option<String> {
    let origin = Url::parse(url).ok()?.to_string();
    let authority = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"))?;
    let is_plain = authority.bytes().all(|it| it.is_ascii_alphanumeric() || b".-:".contains(&it));
    (is_plain && origin.len() <= ORIGIN_BYTES_MAX).then_some(origin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_cannot_add_to_the_policy() {
        assert_eq!(origin_of("https://a-1.example:2379").unwrap(), "https://a-1.example:2379");
        for url in ["http://*:1", "http://a;b:1", "http://a'b:1", "http://[::1]:1", "unix://a:1"] {
            assert_eq!(origin_of(url), None, "{url}");
        }
    }
}
