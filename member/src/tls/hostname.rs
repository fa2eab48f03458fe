//! Decides whether a certificate is valid for a host name or IP address, by Go's rules.
//!
//! Unlike the rules for public web sites, they allow a wildcard directly above the last label, as
//! in `*.etcd`, which clusters use with short service names.
//!
//! Invariants:
//! - Only the subject alternative names count, never the common name.
//! - A wildcard is the whole first label, and stands for exactly one label.

use std::net::IpAddr;

use super::aws_lc::Certificate;

/// Whether `certificate` is valid for `host`.
pub(super) fn is_valid_for(certificate: &Certificate, host: &str) -> bool {
    let unbracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    match unbracketed.unwrap_or(host).parse::<IpAddr>() {
        Ok(address) => certificate.addresses.contains(&address.to_canonical()),
        Err(_) => certificate.names.iter().any(|pattern| matches(pattern, host)),
    }
}

/// The first few hosts that `certificate` is valid for, for a message.
pub(super) fn listed(certificate: &Certificate) -> String {
    let names = certificate.names.iter().map(|name| name.chars().take(253).collect());
    let hosts = names.chain(certificate.addresses.iter().map(ToString::to_string));
    format!("{:?}", hosts.take(HOSTS_SHOWN).collect::<Vec<String>>())
}

const HOSTS_SHOWN: usize = 16;

fn matches(pattern: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    if relative.is_empty() {
        return false;
    }
    if pattern.eq_ignore_ascii_case(host) || pattern.eq_ignore_ascii_case(relative) {
        return true;
    }
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed)
    };
    let parents = pattern.strip_prefix("*.").zip(relative.split_once('.'));
    relative.split('.').all(is_label)
        && parents.is_some_and(|(wanted, (_, parent))| wanted.eq_ignore_ascii_case(parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_whole_label() {
        for (pattern, host, is_match) in [
            ("m0.etcd", "M0.ETCD.", true),
            ("*.etcd", "m_0.Etcd", true),
            ("*.etcd", "m0.etcd.", true),
            ("*.etcd", "*.etcd", true),
            ("*.etcd", "etcd", false),
            ("*.etcd", ".etcd", false),
            ("*.etcd", "a.m0.etcd", false),
            ("*.etcd", "m0.etcd.example", false),
            ("m*.etcd", "m0.etcd", false),
            ("m0.*", "m0.etcd", false),
            ("*.*", "m0.etcd", false),
            ("*", "etcd", false),
            ("*.", "etcd.", false),
            ("etcd\0.example", "etcd", false),
            ("", "", false),
        ] {
            assert_eq!(matches(pattern, host), is_match, "{pattern} {host}");
        }
    }
}
