//! Adapts the members' URLs in a response to the port and the TLS server name of its connection.
//! Clients replace their endpoints with these URLs.
//!
//! Invariants:
//! - A URL chooses the keyspace in the same way as the connection did. A member without such a URL
//!   is listed with none.
//! - A client of etcd's API gets an error rather than a list without any URL.
//! - A client that speaks the binary protocol at a client URL is sent to client URLs only.
//!
//! Source: docs/reference/keyspaces.md.

use std::net::IpAddr;

use api::Member;
use api::keyspace::GroupKey;
use api::routing::KeyspaceHost;
use net::url::{Place, Url};

use super::connection::{Client, Codec, Session};
use super::directory::Directory;
use crate::call::{AdminResponse, CallResponse, Outcome, Unavailable};
use crate::input::ListenerKind;

/// Adapts `response`, if it lists members.
#[inline]
pub(super) fn adapt(response: &mut CallResponse, session: &Session, directory: &Directory) {
    let is_list = matches!(response.outcome, Outcome::Admin(AdminResponse::Members(_)));
    let (Outcome::Admin(AdminResponse::Members(members)) | Outcome::MembersChanged { members, .. }) =
        &mut response.outcome
    else {
        return;
    };
    let client = &session.client;
    let has_chosen = client.keyspace.name_for(None).is_some() && client.port != ListenerKind::Peer;
    if has_chosen {
        adapt_members(members, response.origin.group, client, directory);
    }
    if client.port == ListenerKind::Binary {
        return;
    }
    if let Codec::Binary(_) = session.codec {
        for member in members {
            member.binary_urls.clone_from(&member.client_urls);
        }
    } else if is_list && has_chosen && members.iter().all(|it| it.client_urls.is_empty()) {
        response.outcome = Outcome::Failed(Unavailable::NoKeyspaceUrl);
    }
}

#[cold]
fn adapt_members(members: &mut [Member], group: GroupKey, client: &Client, directory: &Directory) {
    if group != GroupKey::OWN {
        let defaults = directory.catalog().map_or(&[][..], |catalog| &catalog.members);
        for member in members.iter_mut() {
            let default = defaults.iter().find(|it| it.id == member.id);
            // In a hosted group, a member publishes the keyspace's port if it has one, and otherwise
            // the same URLs as in the default keyspace.
            match default.filter(|default| !default.client_urls.is_empty()) {
                Some(default) if !client.keyspace.has_dedicated_port() => {
                    member.client_urls.clone_from(&default.client_urls);
                    member.binary_urls.clone_from(&default.binary_urls);
                }
                Some(default)
                    if !member.client_urls.iter().any(|it| default.client_urls.contains(it)) => {}
                _ => (member.client_urls, member.binary_urls) = (Vec::new(), Vec::new()),
            }
        }
    }
    let Some(host) = client.keyspace.host() else { return };
    let urls = members.iter().flat_map(|it| it.client_urls.iter().chain(&it.binary_urls));
    let mut addresses = urls.filter_map(|url| tls_address(url));
    let is_per_member = addresses.any(|(name, _)| name.eq_ignore_ascii_case(&host.domain));
    for urls in members.iter_mut().flat_map(|it| [&mut it.client_urls, &mut it.binary_urls]) {
        let addresses = urls.iter().filter_map(|url| tls_address(url));
        let url_of = |(name, port): (String, String)| {
            let is_domain = is_per_member && name.parse::<IpAddr>().is_err();
            let domain = if is_domain { name.into() } else { host.domain.clone() };
            format!("https://{}:{port}", KeyspaceHost { keyspace: host.keyspace.clone(), domain })
        };
        *urls = addresses.map(url_of).collect();
        urls.sort_unstable();
        urls.dedup();
    }
}

/// The host and the port of a URL, if a client can send any server name there.
fn tls_address(url: &str) -> Option<(String, String)> {
    let url = Url::parse_allowing_slash(url).ok().filter(Url::uses_tls)?;
    match url.place() {
        Place::Tcp { port, .. } => Some((url.server_name().to_owned(), port.clone())),
        Place::Unix(_) => None,
    }
}
