//! The `corestone ctl endpoint` commands, which query the status or health of each endpoint over a
//! separate connection.

use std::io::{self, Write};
use std::time::Instant;

use corestone_client::{
    Client, Error, MemberStatus, RangeRequest, Response, ResponseHeader, ScopedOptions, Versions,
};

use super::admin::others::warn_of_trouble;
use super::arguments::{EndpointArguments, EndpointCommand};
use super::connection::{connect, connect_to_first_shard, shards_of, with_endpoint, with_shard};
use super::printable::{EndpointHealth, EndpointStatus, Printable};
use super::printer::{Format, Printer};
use crate::common::failure::{EXIT_ERROR, Failure};
use crate::common::security::enable_tls_for_https;

pub(super) async fn run<W: Write>(
    arguments: EndpointArguments,
    mut options: ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let mut without_url = Vec::new();
    if arguments.cluster {
        (options.endpoints, without_url) = endpoints_of_cluster(&options).await?;
        enable_tls_for_https(&mut options)?;
    }
    match arguments.command {
        EndpointCommand::Status => run_status(options, printer).await?,
        EndpointCommand::Health => run_health(options, printer).await?,
    }
    if without_url.is_empty() {
        return Ok(());
    }
    let names = without_url.join(", ");
    let message = format!(
        "these members advertise no binary protocol URL and were skipped: {names}; set \
         --listen-binary-urls or --advertise-binary-urls on them"
    );
    Err(Failure::new(EXIT_ERROR, message))
}

/// Fetches the member list. Returns all binary URLs, and the names of started members that have
/// none. Client URLs cannot be used instead, because they serve only the etcd API.
async fn endpoints_of_cluster(
    options: &ScopedOptions,
) -> Result<(Vec<String>, Vec<String>), Failure> {
    let client = connect_to_first_shard(options).await?;
    let members = client.member_list().await.map_err(|error| {
        let message = format!("failed to fetch endpoints from etcd cluster member list: {error}");
        Failure::new(EXIT_ERROR, message)
    })?;
    let (mut urls, mut without_url) = (Vec::new(), Vec::new());
    for member in members.body {
        if !member.name.is_empty() && member.binary_urls.is_empty() {
            without_url.push(member.name);
        }
        urls.extend(member.binary_urls);
    }
    Ok((urls, without_url))
}

/// Requests the status of each endpoint.
pub(super) async fn fetch_statuses(
    options: &ScopedOptions,
) -> Result<Vec<(String, Result<Response<MemberStatus>, Error>)>, Failure> {
    let mut responses = Vec::with_capacity(options.endpoints.len());
    for endpoint in &options.endpoints {
        responses
            .push((endpoint.clone(), connect(with_endpoint(options, endpoint))?.status().await));
    }
    Ok(responses)
}

pub(super) async fn run_status<W: Write>(
    options: ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let mut failed = 0;
    let mut statuses = Vec::new();
    for endpoint in &options.endpoints {
        let ask = async |shard, client: Client| {
            status_of(endpoint, shard, &client).await.map(|status| statuses.push(status))
        };
        match for_each_shard(&with_endpoint(&options, endpoint), ask).await? {
            Ok(()) => warn_of_trouble(&with_endpoint(&options, endpoint)).await,
            Err(error) => {
                failed += 1;
                let line = format!("Failed to get the status of endpoint {endpoint} ({error})");
                // If the message cannot be written, the exit code still reports the failure.
                let _ = writeln!(io::stderr(), "{line}");
            }
        }
    }
    printer.show(&ResponseHeader::default(), &Printable::Statuses(&statuses))?;
    match failed {
        0 => Ok(()),
        _ => Err(Failure::new(EXIT_ERROR, "failed to get the status of some endpoints")),
    }
}

/// Passes `check` a client of each shard, or of the keyspace if it is not sharded. The inner result
/// describes the first error.
async fn for_each_shard(
    options: &ScopedOptions,
    mut check: impl AsyncFnMut(Option<u16>, Client) -> Result<(), Error>,
) -> Result<Result<(), String>, Failure> {
    let shards = match shards_of(options).await {
        Ok(shards) => shards,
        Err(error) => return Ok(Err(error.to_string())),
    };
    for shard in shards {
        if let Err(error) = check(shard, connect(with_shard(options, shard))?).await {
            let place = shard.map(|shard| format!("shard {shard}: ")).unwrap_or_default();
            return Ok(Err(format!("{place}{error}")));
        }
    }
    Ok(Ok(()))
}

async fn status_of(
    endpoint: &str,
    shard: Option<u16>,
    client: &Client,
) -> Result<EndpointStatus, Error> {
    let Response { header, body: status } = client.status().await?;
    let versions = match client.versions().await {
        Ok(response) => response.body,
        // Only release 0.1.0 lacks this call.
        Err(Error::Status { code: UNIMPLEMENTED, .. }) => Versions::new("0.1.0", 1, 1),
        Err(error) => return Err(error),
    };
    Ok(EndpointStatus { endpoint: endpoint.to_owned(), shard, header, status, versions })
}

/// Checks each endpoint with a linearizable read of each shard. The key does not have to exist.
async fn run_health<W: Write>(
    options: ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    // A shard refuses a single key that belongs to another, but not a range.
    let range_end: &[u8] = if options.keyspace.is_some() { b"health\x01" } else { b"" };
    let range = RangeRequest { key: b"health", range_end, ..RangeRequest::default() };
    let read = async |_shard, client: Client| match client.range(range).await {
        Ok(_) | Err(Error::Status { code: PERMISSION_DENIED, .. }) => Ok(()),
        Err(error) => Err(error),
    };
    let mut healths = Vec::new();
    for endpoint in &options.endpoints {
        let started_at = Instant::now();
        let response = for_each_shard(&with_endpoint(&options, endpoint), read).await?;
        let took = started_at.elapsed();
        let error = response.err().unwrap_or_default();
        if !error.is_empty() && printer.format() == Format::Simple {
            let line = format!("{endpoint} is unhealthy: failed to commit proposal: {error}");
            // If the message cannot be written, the exit code still reports the failure.
            let _ = writeln!(io::stderr(), "{line}");
        }
        if error.is_empty() {
            warn_of_trouble(&with_endpoint(&options, endpoint)).await;
        }
        healths.push(EndpointHealth { endpoint: endpoint.clone(), took, error });
    }
    printer.show(&ResponseHeader::default(), &Printable::Healths(&healths))?;
    match healths.iter().all(EndpointHealth::is_healthy) {
        true => Ok(()),
        false => Err(Failure::new(EXIT_ERROR, "unhealthy cluster")),
    }
}

/// The gRPC status code for a denied request. An endpoint that returns it is healthy.
const PERMISSION_DENIED: u32 = 7;
/// The gRPC status code for a call that the server does not implement.
const UNIMPLEMENTED: u32 = 12;
