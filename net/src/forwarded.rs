//! Collects the keyspaces' host names that a request has beside its authority. A proxy that replaces the
//! authority passes on the client's in such a header.
//!
//! Invariant: these names only ever get a request refused, so it does not matter who has sent them.
//!
//! Source: RFC 7239, section 5.3.

use api::routing::KeyspaceHost;

/// The headers in which proxies pass on the client's authority. So does `Host`, beside another authority.
const FIELDS: [&str; 4] =
    ["forwarded", "x-forwarded-host", "x-original-host", "x-envoy-original-host"];
/// This many different names are kept, which is more than a chain of proxies adds.
const HOSTS_MAX: usize = 4;
/// The size of a DNS name with a port.
const HOST_BYTES_MAX: usize = 260;

/// The forwarded host names of one request that have the form `NAME.keyspace.DOMAIN`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ForwardedHosts(Vec<Box<str>>);

impl ForwardedHosts {
    pub(crate) fn is_field(name: &[u8]) -> bool {
        FIELDS.iter().any(|field| name.eq_ignore_ascii_case(field.as_bytes()))
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Reads a list of hosts, or the parameters of `Forwarded`.
    #[cold]
    pub(crate) fn add(&mut self, value: &[u8]) {
        for item in String::from_utf8_lossy(value).split([',', ';']) {
            let (parameter, host) = item.split_once('=').unwrap_or(("host", item));
            let host = host.trim().trim_matches('"');
            if parameter.trim().eq_ignore_ascii_case("host")
                && host.len() <= HOST_BYTES_MAX
                && self.0.len() < HOSTS_MAX
                && KeyspaceHost::parse(host).is_some()
                && !self.0.iter().any(|known| **known == *host)
            {
                self.0.push(host.into());
            }
        }
    }

    /// The names, each of which may have a port.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(|host| host.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts_in(value: &str) -> Vec<Box<str>> {
        let mut hosts = ForwardedHosts::default();
        hosts.add(value.as_bytes());
        hosts.0
    }

    #[test]
    fn only_the_host_names_of_keyspaces_are_kept() {
        let expected = ["a.keyspace.d:1".into(), "b.Keyspace.d".into()];
        assert_eq!(hosts_in("lb, a.keyspace.d:1,b.Keyspace.d , a.keyspace.d:1"), expected);
        let parameters = r#"by=c.keyspace.d;Host="a.keyspace.d:1", for="[::1]"; host=b.Keyspace.d"#;
        assert_eq!(hosts_in(parameters), expected);
    }

    #[test]
    fn their_number_and_size_are_bounded() {
        let many: Vec<_> = (0..100).map(|number| format!("k{number}.keyspace.d")).collect();
        assert_eq!(hosts_in(&many.join(",")).len(), HOSTS_MAX);
        assert_eq!(hosts_in(&format!("a.keyspace.{}", "d".repeat(HOST_BYTES_MAX))), []);
    }
}
