//! The `corestone ctl endpoint` commands, which query the status, health or hash of all endpoints at
//! once, each over its own connection.

use std::time::Instant;

use api::status::{AUTH_FAILED, Code};
use corestone_client::{ClusterMember, Error, RangeRequest, Response};
use futures_util::future::join_all;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{
    self as pb, AlarmResponse, HashKvRequest, HashKvResponse, StatusResponse,
};

use super::admin::client::AdminClient;
use super::admin::others::warn_of_trouble;
use super::arguments::EndpointCommand;
use super::connection::{connect, connect_to_first_shard, shards_of, with_endpoint, with_shard};
use super::invocation::Invocation;
use super::options::CtlOptions;
use super::output::endpoints::{self, EndpointHash, EndpointHealth, EndpointStatus};
use super::output::header_of;
use super::printer::{Format, Printer};
use super::program::Program;
use super::quorum;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure};
use crate::common::security::enable_tls_for_https;
use crate::common::terminal::{note, say};

pub(super) async fn run(
    command: EndpointCommand,
    covers_cluster: bool,
    ctl: &Invocation,
) -> Result<(), Failure> {
    let (program, mut without_url) = (ctl.arguments.program, Vec::new());
    let mut widen = async |mut options: CtlOptions| {
        if covers_cluster {
            (options.endpoints, without_url) = endpoints_of_cluster(&options, program).await?;
            enable_tls_for_https(&mut options)?;
        }
        Ok::<_, Failure>(options)
    };
    match command {
        EndpointCommand::Status => {
            let (options, printer) = ctl.start(endpoints::STATUSES).await?;
            let ask = async |options, shard| status_of(options, shard, program).await;
            let (statuses, failure) =
                gather(&widen(options).await?, "status", program, ask).await?;
            printer.show(&statuses)?;
            if failure.is_some() {
                return Err(Failure::new(EXIT_ERROR, "failed to get the status of some endpoints"));
            }
        }
        EndpointCommand::Health => {
            let (options, printer) = ctl.start(endpoints::HEALTHS).await?;
            run_health(widen(options).await?, &printer).await?;
        }
        EndpointCommand::Hashkv { rev } => {
            let (options, printer) = ctl.start(endpoints::HASHES).await?;
            let ask = async |options, shard| hash_of(options, shard, rev).await;
            let (hashes, failure) = gather(&widen(options).await?, "hash", program, ask).await?;
            printer.show(&hashes)?;
            failure.map_or(Ok(()), Err)?;
        }
    }
    if without_url.is_empty() {
        return Ok(());
    }
    let names = without_url.join(", ");
    let message = format!(
        "these members advertise no URL for this keyspace and were skipped: {names}; name them in \
         --endpoints"
    );
    Err(Failure::new(EXIT_ERROR, message))
}

/// Returns the members' URLs, and the names of started members that have none.
async fn endpoints_of_cluster(
    options: &CtlOptions,
    program: Program,
) -> Result<(Vec<String>, Vec<String>), Failure> {
    let client = connect_to_first_shard(options).await?;
    let members = client.member_list().await.map_err(|error| without_members(error.into()))?;
    let (mut urls, mut without_url) = (Vec::new(), Vec::new());
    for ClusterMember { name, client_urls, binary_urls, .. } in &members.body {
        // Members on different hosts may advertise the same loopback address as their binary URL.
        let is_own = members.iter().filter(|it| it.binary_urls == *binary_urls).count() == 1;
        let is_usable = is_own && !binary_urls.is_empty() && program == Program::Ctl;
        let own = if is_usable { binary_urls } else { client_urls };
        if !name.is_empty() && own.is_empty() {
            without_url.push(name.clone());
        }
        urls.extend_from_slice(own);
    }
    Ok((urls, without_url))
}

pub(super) fn without_members(failure: Failure) -> Failure {
    let context = "failed to fetch endpoints from etcd cluster member list";
    failure.with_code(EXIT_ERROR).reworded(|why| format!("{context}: {why}"))
}

async fn note_diagnosis(failure: Option<&Failure>, options: &CtlOptions) {
    let Some(failure) = failure else { return };
    quorum::diagnose(failure, options).await.iter().for_each(|diagnosis| note(diagnosis));
}

/// Asks every endpoint and reports those that fail. Returns the responses and the last failure.
async fn gather<T>(
    options: &CtlOptions,
    what: &str,
    program: Program,
    ask: impl AsyncFn(CtlOptions, Option<u16>) -> Result<T, Failure>,
) -> Result<(Vec<T>, Option<Failure>), Failure> {
    let outcomes = options.endpoints.iter().map(async |endpoint| {
        let (options, mut responses) = (with_endpoint(options, endpoint), Vec::new());
        let failure = ask_each_shard(&options, &ask, &mut responses).await.err();
        note_diagnosis(failure.as_ref().map(|it| &it.0), &options).await;
        (endpoint, responses, failure)
    });
    let (mut all, mut last) = (Vec::new(), None);
    for (endpoint, responses, failure) in join_all(outcomes).await {
        all.extend(responses);
        let Some((failure, shard)) = failure else { continue };
        if failure.code == EXIT_BAD_ARGUMENTS
            || program == Program::Etcdctl && shard.is_none() && failure.is(&AUTH_FAILED)
        {
            return Err(failure);
        }
        say(format!("Failed to get the {what} of endpoint {endpoint} ({})", failure.message));
        last = Some(failure.with_code(EXIT_ERROR));
    }
    Ok((all, last))
}

/// Asks each shard, or the keyspace if it is not sharded, until one fails. The error says which.
async fn ask_each_shard<T>(
    options: &CtlOptions,
    ask: &impl AsyncFn(CtlOptions, Option<u16>) -> Result<T, Failure>,
    responses: &mut Vec<T>,
) -> Result<(), (Failure, Option<u16>)> {
    for shard in shards_of(options).await.map_err(|error| (error.into(), None))? {
        let place = shard.map(|shard| format!("shard {shard}: ")).unwrap_or_default();
        let response = ask(with_shard(options, shard), shard).await;
        responses.push(response.map_err(|it| (it.reworded(|why| place + why), shard))?);
    }
    Ok(())
}

async fn status_of(
    options: CtlOptions,
    shard: Option<u16>,
    program: Program,
) -> Result<EndpointStatus, Failure> {
    let client = connect(options.clone())?;
    let Response { header, body: mut status } = client.status().await?;
    let (versions, mut downgrade) =
        (client.versions().await?.body, Some(pb::DowngradeInfo::default()));
    let mut complete = async || {
        // The binary protocol's status lacks the alarms and the downgrade.
        let mut client = AdminClient::connect(&options).await?;
        let full: StatusResponse = client.call(Method::Status, ()).await?;
        (status.errors, downgrade) = (full.errors, full.downgrade_info);
        if program == Program::Ctl {
            warn_of_trouble(&mut client, &options).await;
        }
        Ok(())
    };
    // A learner, for one, takes a login only in the binary protocol.
    if let Err(Failure { message, .. }) = complete().await {
        note(&format!("the alarms at {} are not shown ({message})", options.endpoints[0]));
    }
    // An endpoint that has only gRPC reports no release.
    let versions = Some(versions).filter(|it| program == Program::Ctl && !it.release.is_empty());
    let endpoint = options.endpoints[0].clone();
    Ok(EndpointStatus { endpoint, shard, header, status, downgrade, versions })
}

async fn hash_of(
    options: CtlOptions,
    shard: Option<u16>,
    revision: i64,
) -> Result<EndpointHash, Failure> {
    let mut client = AdminClient::connect(&options).await?;
    let HashKvResponse { header, hash, compact_revision, hash_revision } =
        client.call(Method::HashKv, HashKvRequest { revision }).await?;
    let (header, endpoint) = (header_of(header), options.endpoints[0].clone());
    Ok(EndpointHash { endpoint, shard, header, hash, compact_revision, hash_revision })
}

async fn run_health(
    options: CtlOptions,
    printer: &Printer<[EndpointHealth]>,
) -> Result<(), Failure> {
    let (program, format) = (printer.style.program, printer.format);
    let checks = options.endpoints.iter().map(async |endpoint| {
        let (options, started_at) = (with_endpoint(&options, endpoint), Instant::now());
        let ask = async |options, _shard| check_health(options, program).await;
        let failure = match ask_each_shard(&options, &ask, &mut Vec::new()).await {
            Err((failure, _)) if failure.code == EXIT_BAD_ARGUMENTS => return Err(failure),
            outcome => outcome.err().map(|it| it.0),
        };
        let error = failure.as_ref().map(|it| it.message.clone()).unwrap_or_default();
        let took = started_at.elapsed();
        if !error.is_empty() && format == Format::Simple {
            say(format!("{endpoint} is unhealthy: failed to commit proposal: {error}"));
        }
        note_diagnosis(failure.as_ref(), &options).await;
        Ok(EndpointHealth { endpoint: endpoint.clone(), took, error })
    });
    let healths: Vec<_> = join_all(checks).await.into_iter().collect::<Result<_, _>>()?;
    printer.show(&healths)?;
    match healths.iter().all(EndpointHealth::is_healthy) {
        true => Ok(()),
        false => Err(Failure::new(EXIT_ERROR, "unhealthy cluster")),
    }
}

/// A healthy shard serves or denies a linearizable read, and has no alarm. `corestone ctl` also heeds the errors in
/// its status. etcdctl does not, and launchers restart a member that fails its check, which would destroy the last copy
/// of deleted files.
async fn check_health(options: CtlOptions, program: Program) -> Result<(), Failure> {
    // A shard refuses a single key that belongs to another, but not a range.
    let range_end: &[u8] = if options.keyspace.is_some() { b"health\x01" } else { b"" };
    let client = connect(options.clone())?;
    match client.range(RangeRequest { key: b"health", range_end, ..Default::default() }).await {
        Ok(_) | Err(Error::Status { code: PERMISSION_DENIED, .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let mut client = AdminClient::connect(&options).await?;
    let AlarmResponse { alarms, .. } = client.call(Method::Alarm, ()).await?;
    let mut errors = Vec::new();
    if program == Program::Ctl {
        warn_of_trouble(&mut client, &options).await;
        // etcd shows its status only to root.
        let status = client.call::<StatusResponse>(Method::Status, ()).await;
        errors = status.map(|it| it.errors).unwrap_or_default();
    }
    let names: Vec<_> = alarms.iter().map(|it| it.alarm().as_str_name()).collect();
    match names[..] {
        [] if errors.is_empty() => Ok(()),
        [] => Err(Failure::new(EXIT_ERROR, errors.join("; "))),
        _ => Err(Failure::new(EXIT_ERROR, format!("Active Alarm(s): {} ", names.join(" ")))),
    }
}

const PERMISSION_DENIED: u32 = Code::PermissionDenied as u32;
