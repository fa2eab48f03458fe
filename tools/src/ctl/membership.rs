//! The `corestone ctl member` and `corestone ctl move-leader` commands.

pub(super) mod addition;

use corestone_client::{Client, ClusterMember, Response};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::admin::others::note_left_out;
use super::arguments::MemberCommand;
use super::connection::{connect, connect_to_first_shard, with_endpoint, without_keyspace};
use super::invocation::Invocation;
use super::output::members;
use crate::common::failure::{Cause, EXIT_BAD_ARGUMENTS, EXIT_BAD_FEATURE, Failure};

pub(super) async fn run(command: MemberCommand, ctl: &Invocation) -> Result<(), Failure> {
    match command {
        MemberCommand::List { consistency } => {
            let (options, printer) = ctl.start(members::LIST).await?;
            let is_linearizable = match &consistency[..] {
                "l" => true,
                "s" => false,
                other => {
                    let message = format!("unknown consistency flag {other:?}");
                    return Err(Failure::new(EXIT_BAD_FEATURE, message));
                }
            };
            let client = connect_to_first_shard(&options).await?;
            printer.show_response(&client.member_list_with(is_linearizable).await?)
        }
        MemberCommand::Add { words, peer_urls, learner } => {
            addition::run(&words, &peer_urls, learner, ctl).await
        }
        MemberCommand::Remove { words } => {
            change(&words, "removed from", ctl, async |it, id| Ok(it.member_remove(id).await?))
                .await
        }
        MemberCommand::Update { words, peer_urls } => {
            let update =
                async |it: Client, id| Ok(it.member_update(id, &split(&peer_urls)?).await?);
            change(&words, "updated in", ctl, update).await
        }
        MemberCommand::Promote { words } => {
            change(&words, "promoted in", ctl, async |it, id| Ok(it.member_promote(id).await?))
                .await
        }
    }
}

async fn change(
    words: &[String],
    done: &'static str,
    ctl: &Invocation,
    call: impl AsyncFnOnce(Client, u64) -> Result<Response<Vec<ClusterMember>>, Failure>,
) -> Result<(), Failure> {
    let (options, printer) = ctl.start(members::CHANGE).await?;
    let id = member_id(words)?;
    let Response { header, body } = call(connect(without_keyspace(&options))?, id).await?;
    printer.show_at(header, &(id, done, body), None)
}

/// Finds the leader among the endpoints and requests a leadership transfer from it.
pub(super) async fn move_leader(words: &[String], ctl: &Invocation) -> Result<(), Failure> {
    let (options, printer) = ctl.start(members::MOVE_LEADER).await?;
    let [word] = words else {
        let message = "move-leader command needs 1 argument";
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
    };
    let target_id = parse_id(word).map_err(|message| Failure::new(EXIT_BAD_ARGUMENTS, message))?;
    let ask = async |endpoint: &String| {
        let client = connect(with_endpoint(&options, endpoint))?;
        Ok::<_, Failure>((client.status().await?, client))
    };
    let mut responses: FuturesUnordered<_> = options.endpoints.iter().map(ask).collect();
    let mut outcome = Ok(());
    while let Some(response) = responses.next().await {
        match response {
            Ok((status, client)) if status.leader == status.header.member_id => {
                client.move_leader(target_id).await?;
                let line =
                    format!("Leadership transferred from {:x} to {target_id:x}", status.leader);
                printer.show(&line)?;
                note_left_out(&options, "only the default keyspace's leader moved").await;
                return Ok(());
            }
            response => outcome = outcome.and(response.map(drop)),
        }
    }
    outcome?;
    let endpoints = options.endpoints.join(" ");
    let message = format!("no leader endpoint given at [{endpoints}]");
    Err(Failure { code: EXIT_BAD_ARGUMENTS, message, cause: Cause::Stalled })
}

fn member_id(words: &[String]) -> Result<u64, Failure> {
    let [word] = words else {
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, "member ID is not provided"));
    };
    parse_id(word).map_err(|why| {
        let message = format!("bad member ID arg ({why}), expecting ID in Hex");
        Failure::new(EXIT_BAD_ARGUMENTS, message)
    })
}

/// Parses a member ID in hexadecimal. The error text is that of Go's `strconv.ParseUint`.
fn parse_id(word: &str) -> Result<u64, String> {
    let is_hex = word.bytes().all(|digit| digit.is_ascii_hexdigit());
    let parsed = if is_hex { u64::from_str_radix(word, 16).ok() } else { None };
    parsed.ok_or_else(|| {
        let is_too_large = is_hex && !word.is_empty();
        let why = if is_too_large { "value out of range" } else { "invalid syntax" };
        format!("strconv.ParseUint: parsing {word:?}: {why}")
    })
}

fn split(peer_urls: &str) -> Result<Vec<&str>, Failure> {
    if peer_urls.is_empty() {
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, "member peer urls not provided"));
    }
    Ok(peer_urls.split(',').collect())
}
