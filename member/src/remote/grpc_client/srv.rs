//! Looks up the servers of a service in DNS SRV records.
//!
//! Source: RFC 2782.

use hickory_resolver::TokioResolver;
use hickory_resolver::proto::rr::{Name, RData};

/// Returns the sorted hosts and ports of `service`. The inner error says why the lookup found none.
///
/// # Errors
/// The name or the resolver's configuration is invalid, so another attempt cannot succeed.
pub async fn srv_targets(service: &str) -> Result<Result<Vec<(String, u16)>, String>, String> {
    let name = Name::from_str_relaxed(service).map_err(|error| {
        format!("{service:?} is not a DNS name ({error}); check --discovery-srv")
    })?;
    // A new resolver has not cached that the records were missing.
    let resolver = TokioResolver::builder_tokio().and_then(|builder| builder.build());
    let resolver = resolver
        .map_err(|error| format!("cannot use /etc/resolv.conf for --discovery-srv: {error}"))?;
    let lookup = match resolver.srv_lookup(name).await {
        Ok(lookup) => lookup,
        Err(error) if error.is_no_records_found() => return Ok(Err("no such records".to_owned())),
        Err(error) => return Ok(Err(error.to_string())),
    };
    let targets = lookup.answers().iter().filter_map(|record| match &record.data {
        // The target "." means that the service is not available.
        RData::SRV(srv) if !srv.target.is_root() => {
            Some((srv.target.to_ascii().trim_end_matches('.').to_owned(), srv.port))
        }
        _ => None,
    });
    let mut targets: Vec<_> = targets.collect();
    targets.sort();
    targets.dedup();
    Ok(Ok(targets))
}
