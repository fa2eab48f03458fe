//! Decides whether a peer's certificate matches the address that the peer connects from.
//!
//! The rule is etcd's. A certificate with no IP addresses and no DNS names matches every address.
//! Any other certificate must list the address, a name that resolves to it, or a name or wildcard
//! that covers its reverse DNS name.

use std::ffi::CStr;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use rustls::pki_types::CertificateDer;
use socket2::SockAddr;

use super::aws_lc::{Certificate, Origin};

/// A connection's source address, and the subject alternative names of its certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressClaim {
    source: IpAddr,
    addresses: Vec<IpAddr>,
    names: Vec<String>,
}

impl AddressClaim {
    /// `None` if the certificate cannot be parsed.
    pub fn new(source: IpAddr, certificate: &CertificateDer<'_>) -> Option<AddressClaim> {
        let Certificate { addresses, names, .. } =
            Certificate::parse(certificate, Origin::Presented)?;
        // A dual-stack listener reports IPv4 peers as ::ffff:a.b.c.d.
        Some(AddressClaim { source: source.to_canonical(), addresses, names })
    }

    /// Whether it matches; `None` if only DNS can decide.
    pub fn matches_without_dns(&self) -> Option<bool> {
        if self.addresses.contains(&self.source) {
            return Some(true);
        }
        self.names.is_empty().then_some(self.addresses.is_empty())
    }

    /// Whether one of the names matches. Blocks for as long as the system's resolver does.
    pub fn matches_by_dns(&self) -> bool {
        self.matches_by(forward_lookup, reverse_lookup)
    }

    fn matches_by(
        &self,
        forward: impl Fn(&str) -> Vec<IpAddr>,
        reverse: impl FnOnce(IpAddr) -> Option<String>,
    ) -> bool {
        let mut exact = self.names.iter().filter(|name| !name.starts_with("*."));
        if exact.any(|name| forward(name).contains(&self.source)) {
            return true;
        }
        let Some(found) = reverse(self.source) else { return false };
        let found = found.strip_suffix('.').unwrap_or(&found);
        self.names.iter().any(|name| match name.strip_prefix('*') {
            Some(suffix) if suffix.starts_with('.') => found.ends_with(suffix),
            _ => found == name,
        })
    }

    /// Describes the mismatch, for the log.
    pub fn mismatch(&self) -> String {
        let AddressClaim { source, addresses, names } = self;
        format!(
            "tls: \"{source}\" does not match any of DNSNames {names:?} or IPAddresses {addresses:?}"
        )
    }
}

fn forward_lookup(name: &str) -> Vec<IpAddr> {
    let found = (name, 0).to_socket_addrs().into_iter().flatten();
    found.map(|address| address.ip().to_canonical()).collect()
}

fn reverse_lookup(address: IpAddr) -> Option<String> {
    let address = SockAddr::from(SocketAddr::new(address, 0));
    let mut name = [0_u8; libc::NI_MAXHOST as usize];
    // SAFETY: `address` is a socket address of the length passed, `name` holds NI_MAXHOST bytes,
    // and both outlive the call. No service name is requested.
    let result = unsafe {
        libc::getnameinfo(
            address.as_ptr().cast(),
            address.len(),
            name.as_mut_ptr().cast(),
            libc::NI_MAXHOST,
            std::ptr::null_mut(),
            0,
            libc::NI_NAMEREQD,
        )
    };
    let name = CStr::from_bytes_until_nul(&name).ok().filter(|_| result == 0)?;
    Some(name.to_str().ok()?.to_owned())
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    fn claim(source: &str, listed: &[&str]) -> AddressClaim {
        let listed: Vec<_> = listed.iter().map(ToString::to_string).collect();
        let params = CertificateParams::new(listed).unwrap();
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        AddressClaim::new(source.parse().unwrap(), certificate.der()).unwrap()
    }

    #[test]
    fn addresses_are_compared_without_dns() {
        for (source, listed, matches) in [
            ("192.0.2.1", &[][..], Some(true)),
            ("192.0.2.1", &["192.0.2.2", "192.0.2.1", "a.example"], Some(true)),
            ("::ffff:192.0.2.1", &["192.0.2.1"], Some(true)),
            ("2001:db8::1", &["2001:db8::1"], Some(true)),
            ("192.0.2.1", &["192.0.2.2", "2001:db8::1"], Some(false)),
            ("192.0.2.1", &["192.0.2.2", "a.example"], None),
        ] {
            assert_eq!(claim(source, listed).matches_without_dns(), matches, "{source} {listed:?}");
        }
    }

    #[test]
    fn names_match_by_forward_or_reverse_lookup() {
        let forward = |name: &str| match name {
            "here.example" => vec![[192, 0, 2, 9].into(), [192, 0, 2, 1].into()],
            "there.example" => vec![[192, 0, 2, 2].into()],
            other if other.contains('*') => panic!("a wildcard was looked up"),
            _ => Vec::new(),
        };
        for (listed, reverse, matches) in [
            (&["there.example", "here.example"][..], None, true),
            (&["there.example", "missing.example"], None, false),
            (&["pod.example"], Some("pod.example."), true),
            (&["*.svc.example"], Some("m0.etcd.svc.example"), true),
            (&["*.svc.example"], Some("m0.evilsvc.example"), false),
            (&["*.svc.example"], None, false),
            (&["pod.example"], Some("a.pod.example"), false),
        ] {
            let claim = claim("192.0.2.1", listed);
            let found = claim.matches_by(forward, |_| reverse.map(str::to_owned));
            assert_eq!(found, matches, "{listed:?} {reverse:?}");
        }
    }

    #[test]
    fn the_system_resolves_loopback_in_both_directions() {
        let loopback = IpAddr::from([127, 0, 0, 1]);
        assert!(forward_lookup("localhost").contains(&loopback));
        assert!(reverse_lookup(loopback).is_some_and(|name| !name.is_empty()));
    }
}
