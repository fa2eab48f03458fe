//! Finds out what the members wait for when a command has run out of time: a quorum, the end of their start,
//! or their own disk.

use std::time::Duration;

use api::endpoint::{Address, Endpoint};
use corestone_client::ScopedOptions;
use corestone_client::identity::identify;
use futures_util::future::join_all;
use member::driver::net::lobby::{QUESTION, RESPONSE_HEAD};
use shard::start_wait::StartWait;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use crate::common::failure::{Cause, Failure};

/// The most time that the question adds to a command that has failed.
const LIMIT: Duration = Duration::from_secs(2);
/// The same if no member has responded. One that is starting does so at once, and one that hangs never.
const STARTING_LIMIT: Duration = Duration::from_millis(500);
const RESPONSE_BYTES_MAX: u64 = 256;

/// Returns what is behind a failure, if the endpoints name it.
pub(super) async fn diagnose(failure: &Failure, options: &ScopedOptions) -> Option<String> {
    let may_serve = match failure.cause {
        Cause::Stalled => true,
        // Only a login needs a quorum to connect. Asking a member that hangs would just delay the error.
        Cause::Unreachable { has_stalled: true } => options.credentials.is_some(),
        Cause::Unreachable { has_stalled: false } | Cause::Status(_) | Cause::Other => return None,
    };
    let limit = LIMIT.min(options.connect_timeout / 2);
    if may_serve
        && let Ok(Some(cause)) = timeout(limit, Box::pin(cause_while_serving(options))).await
    {
        return cause;
    }
    let asked = options.endpoints.iter().map(|it| timeout(limit.min(STARTING_LIMIT), start_of(it)));
    let causes: Vec<_> = join_all(asked).await.into_iter().flatten().flatten().collect();
    (!causes.is_empty()).then(|| causes.join("; "))
}

/// Returns `None` if no member responds, and `Some(None)` if one does and is well.
async fn cause_while_serving(options: &ScopedOptions) -> Option<Option<String>> {
    let member = identify(options).await.ok()?;
    if member.lacks_leader {
        return Some(Some(format!(
            "no quorum: the member at {} has no leader; check that a majority of the members run and \
             can reach each other",
            member.address
        )));
    }
    Some(member.is_impaired.then(|| {
        format!(
            "the member at {} runs, but its disk has stalled, or it is catching up or cannot read \
             its store; see its log, and use another member",
            member.address
        )
    }))
}

/// Describes what the member at `endpoint` waits for, if it is starting.
async fn start_of(endpoint: &str) -> Option<String> {
    let response = match endpoint.parse::<Endpoint>().ok()?.address {
        Address::Unix(path) => ask(UnixStream::connect(path).await.ok()?).await?,
        Address::Tcp(host, port) => ask(TcpStream::connect((host, port)).await.ok()?).await?,
    };
    let name = response.strip_prefix(RESPONSE_HEAD)?;
    let wait = StartWait::ALL.into_iter().find(|wait| wait.name() == name);
    let explanation = wait.map_or("does not serve yet; see its log", StartWait::explanation);
    Some(format!("the member at {endpoint} is starting, and {explanation}"))
}

async fn ask(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Option<String> {
    stream.write_all(QUESTION).await.ok()?;
    let mut response = String::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).await.ok()?;
    Some(response)
}
