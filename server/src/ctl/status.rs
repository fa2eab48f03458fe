//! The `corestone ctl endpoint` commands, which query the status or health of each endpoint over a
//! separate connection.

use std::io::{self, Write};
use std::time::Instant;

use corestone_client::{Client, Error, MemberStatus, Options, Response, ResponseHeader, Versions};

use super::arguments::{EndpointArguments, EndpointCommand};
use super::connection::{connect, with_endpoint};
use super::printable::{EndpointHealth, EndpointStatus, Printable};
use super::printer::{Format, Printer};
use super::security::enable_tls_for_https;
use super::{EXIT_ERROR, Failure};

pub(super) async fn run<W: Write>(
    arguments: EndpointArguments,
    mut options: Options,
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
async fn endpoints_of_cluster(options: &Options) -> Result<(Vec<String>, Vec<String>), Failure> {
    let members = connect(options.clone())?.member_list().await.map_err(|error| {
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
    options: &Options,
) -> Result<Vec<(String, Result<Response<MemberStatus>, Error>)>, Failure> {
    let mut responses = Vec::with_capacity(options.endpoints.len());
    for endpoint in &options.endpoints {
        responses
            .push((endpoint.clone(), connect(with_endpoint(options, endpoint))?.status().await));
    }
    Ok(responses)
}

pub(super) async fn run_status<W: Write>(
    options: Options,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let mut failed = 0;
    let mut statuses = Vec::new();
    for endpoint in &options.endpoints {
        match status_of(endpoint, &connect(with_endpoint(&options, endpoint))?).await {
            Ok(status) => statuses.push(status),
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

async fn status_of(endpoint: &str, client: &Client) -> Result<EndpointStatus, Error> {
    let Response { header, body: status } = client.status().await?;
    let versions = match client.versions().await {
        Ok(response) => response.body,
        // Only release 0.1.0 lacks this call.
        Err(Error::Status { code: UNIMPLEMENTED, .. }) => Versions::new("0.1.0", 1, 1),
        Err(error) => return Err(error),
    };
    Ok(EndpointStatus { endpoint: endpoint.to_owned(), header, status, versions })
}

/// Checks each endpoint with a linearizable read. The key does not have to exist.
async fn run_health<W: Write>(options: Options, printer: &mut Printer<W>) -> Result<(), Failure> {
    let mut healths = Vec::new();
    for endpoint in &options.endpoints {
        let started_at = Instant::now();
        let response = connect(with_endpoint(&options, endpoint))?.get("health").await;
        let took = started_at.elapsed();
        let error = match response {
            Ok(_) | Err(Error::Status { code: PERMISSION_DENIED, .. }) => String::new(),
            Err(error) => error.to_string(),
        };
        if !error.is_empty() && printer.format() == Format::Simple {
            let line = format!("{endpoint} is unhealthy: failed to commit proposal: {error}");
            // If the message cannot be written, the exit code still reports the failure.
            let _ = writeln!(io::stderr(), "{line}");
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
