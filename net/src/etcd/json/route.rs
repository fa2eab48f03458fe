//! Maps the URL paths of the JSON gateway to gRPC methods.

use crate::etcd::method::Method;

/// Returns the method for a path without its query string. `/v3beta/` is an alias of `/v3/`. The
/// gateway serves only POST.
pub fn method_of_path(path: &str) -> Option<Method> {
    let name = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))?;
    Method::ALL.iter().copied().find(|method| method.gateway_paths().contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_leads_to_its_own_method() {
        for method in Method::ALL.iter().copied() {
            for name in method.gateway_paths() {
                assert_eq!(method_of_path(&format!("/v3/{name}")), Some(method), "{name}");
            }
        }
    }

    #[test]
    fn only_exact_paths_with_a_known_prefix_match() {
        let names = [
            ("/v3/kv/range", Some(Method::Range)),
            ("/v3beta/kv/range", Some(Method::Range)),
            ("/v3/kv/lease/timetolive", Some(Method::LeaseTimeToLive)),
            ("/v3/maintenance/transfer-leadership", Some(Method::MoveLeader)),
            ("/v3alpha/kv/range", None),
            ("/v3/kv/range/", None),
            ("/v3/", None),
            ("/v2/keys", None),
        ];
        for (path, method) in names {
            assert_eq!(method_of_path(path), method, "{path}");
        }
    }
}
