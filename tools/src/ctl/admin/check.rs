//! The `corestone ctl cluster check` command, the gate between the steps of a rolling restart or a
//! replacement. One member surveys the others, so any one endpoint is enough.
//!
//! Invariant: the exit status follows from the one survey that is printed.

use std::time::{Duration, Instant};

use api::status::{AUTH_FAILED, PERMISSION_DENIED, USER_EMPTY};
use clap::Args;
use member::base::progress;
use member::base::safe_text::escaped_controls;
use net::etcd::proto::corestonepb::member_summary::Presence;
use net::etcd::proto::corestonepb::{Finding, MemberSummary};
use serde_json::json;
use shard::summary::verdict::{Verdict, judge, name_of, name_of_member};

use super::client::AdminClient;
use super::others::{listed, survey};
use super::refuse;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure};
use crate::ctl::connection::{with_endpoint, without_keyspace};
use crate::ctl::invocation::Invocation;
use crate::ctl::membership::addition::{warn_of_shared_names, warn_of_unlisted_urls};
use crate::ctl::options::CtlOptions;
use crate::ctl::output::Text;
use crate::ctl::printer::Format::{Json, Simple, Table};
use crate::ctl::printer::Output;

const RETRY_PAUSE: Duration = Duration::from_millis(250);
const COLUMNS: [&str; 5] = ["KEYSPACE", "LEADER", "CURRENT", "CAN STOP", "STATE"];

#[derive(Clone, Debug, Args)]
pub(in crate::ctl) struct CheckArguments {
    /// Succeed if every keyspace keeps its quorum without this member and every member could restart, even if something else is wrong
    #[arg(long, value_name = "NAME|ID")]
    stop: Option<String>,
    /// Repeat the check until it passes, for at most this long [without a value: 10m]
    #[arg(long, value_name = "TIME", value_parser = member::config::duration::parse)]
    #[arg(num_args = 0..=1, default_missing_value = "10m")]
    wait: Option<Duration>,
}

pub(in crate::ctl) async fn run(
    arguments: &CheckArguments,
    ctl: &Invocation,
) -> Result<(), Failure> {
    let (options, printer) = ctl.start(OUTPUT).await?;
    let options = &without_keyspace(&options);
    let (began, mut client) = (Instant::now(), None);
    let waiting = arguments.wait.map(|_| progress::spinner("Waiting for the keyspaces"));
    let has_time = || arguments.wait.is_some_and(|wait| began.elapsed() < wait);
    let (members, objection) = loop {
        match survey_any(&mut client, options).await {
            Ok(members) => match objection(&members, arguments.stop.as_deref())? {
                Some(_) if has_time() => {}
                objection => break (members, objection),
            },
            Err(failure) if has_time() && !is_final(&failure) => {}
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    };
    drop(waiting);
    warn_of_unlisted_urls(&members);
    warn_of_shared_names(members.iter().map(|member| (member.id, &*member.name)));
    printer.show(&(members.clone(), objection.is_none()))?;
    objection.map_or(Ok(()), |message| Err(Failure::new(EXIT_ERROR, message)))
}

/// Asks the member that responded last, or else each endpoint. Some may be cut off.
async fn survey_any(
    last: &mut Option<AdminClient>,
    options: &CtlOptions,
) -> Result<Vec<MemberSummary>, Failure> {
    if let Some(client) = last
        && let Ok(members) = survey(client).await
        && has_quorum(&members)
    {
        return Ok(members);
    }
    let mut outcome = Err(refuse("no endpoint was given"));
    for endpoint in &options.endpoints {
        *last = None;
        let next = match AdminClient::try_connect(&with_endpoint(options, endpoint)).await {
            Ok(client) => survey(last.insert(client)).await,
            Err(failure) => Err(failure),
        };
        if next.as_ref().map_or_else(is_final, |members| has_quorum(members)) {
            return next;
        }
        outcome = outcome.or(next);
    }
    outcome
}

fn has_quorum(members: &[MemberSummary]) -> bool {
    judge(members).first().is_some_and(Verdict::is_available)
}

/// Whether neither waiting nor another endpoint would help.
fn is_final(failure: &Failure) -> bool {
    failure.code == EXIT_BAD_ARGUMENTS
        || [AUTH_FAILED, PERMISSION_DENIED, USER_EMPTY].iter().any(|it| failure.is(it))
}

/// Why the check does not pass.
fn objection(members: &[MemberSummary], stop: Option<&str>) -> Result<Option<String>, Failure> {
    let verdicts = judge(members);
    let names = |fails: &dyn Fn(&Verdict<'_>) -> bool| {
        listed(verdicts.iter().filter(|it| fails(it)).map(|it| name_of(it.group)))
    };
    let Some(word) = stop else {
        let names = names(&|verdict| !verdict.problems().is_empty());
        let unwell =
            names.map(|names| format!("not fully replicated, or refusing writes: {names}"));
        return Ok(
            unwell.or_else(|| Some(format!("do not restart any member: {}", obstacle(members)?)))
        );
    };
    let is_meant =
        |it: &&MemberSummary| it.name == word || u64::from_str_radix(word, 16) == Ok(it.id);
    let [member] = members.iter().filter(is_meant).collect::<Vec<_>>()[..] else {
        return Err(refuse(format!("--stop {word:?} does not name one member; see `member list`")));
    };
    let (names, name) = (names(&|it| !it.survives_stop_of(member.id)), name_of_member(member));
    let reason = names.map(|names| format!("there would be no quorum in {names}"));
    let reason = reason.or_else(|| obstacle_to_stop(members, member));
    Ok(reason.map(|reason| format!("do not stop {name}: {reason}")))
}

/// What the members' checkups have found, each with the member that has found it.
fn findings(members: &[MemberSummary]) -> impl Iterator<Item = (&MemberSummary, &Finding)> {
    members.iter().flat_map(|member| member.findings.iter().map(move |it| (member, it)))
}

fn described((member, finding): (&MemberSummary, &Finding)) -> String {
    format!("at {}, {}", name_of_member(member), escaped_controls(&finding.text))
}

/// Why some member could not come back after a restart.
fn obstacle(members: &[MemberSummary]) -> Option<String> {
    findings(members).find(|(_, finding)| finding.prevents_restart).map(described)
}

/// The same, unless `member` is cut off already and has nothing to lose.
fn obstacle_to_stop(members: &[MemberSummary], member: &MemberSummary) -> Option<String> {
    obstacle(members).filter(|_| member.presence() != Presence::Unreachable)
}

/// A survey, and whether the check has passed.
type Checked = (Vec<MemberSummary>, bool);

const OUTPUT: &Output<Checked> = &[(Simple, show_table), (Table, show_table), (Json, show_json)];

fn show_json(out: &mut Text, (members, passes): &Checked) {
    let verdicts = judge(members);
    let member = |it: &MemberSummary| {
        let can_stop = verdicts.iter().all(|verdict| verdict.survives_stop_of(it.id))
            && obstacle_to_stop(members, it).is_none();
        let finding = |Finding { text, prevents_restart, peer }| json!({"text": text, "prevents_restart": prevents_restart, "peer": peer});
        let findings: Vec<_> = it.findings.iter().cloned().map(finding).collect();
        json!({"id": it.id, "name": it.name, "can_stop": can_stop, "findings": findings})
    };
    let group = |it: &Verdict<'_>| {
        json!({
            "keyspace": it.group.keyspace,
            "shard": it.group.shard,
            "leader": it.group.leader,
            "current": it.current,
            "problems": it.problems(),
        })
    };
    let members: Vec<_> = members.iter().map(member).collect();
    let groups: Vec<_> = verdicts.iter().map(group).collect();
    out.json(&json!({"ok": passes, "members": members, "groups": groups}));
}

fn show_table(out: &mut Text, (members, _): &Checked) {
    let names = |is_listed: &dyn Fn(u64) -> bool| {
        let mut names: Vec<_> =
            members.iter().filter(|it| is_listed(it.id)).map(name_of_member).collect();
        names.sort();
        if names.is_empty() { "none".to_owned() } else { names.join(" or ") }
    };
    let is_free =
        |id| members.iter().any(|it| it.id == id && obstacle_to_stop(members, it).is_none());
    let row = |verdict: &Verdict<'_>| {
        let problems = Some(verdict.problems().join("; ")).filter(|text| !text.is_empty());
        vec![
            name_of(verdict.group),
            names(&|id| id == verdict.group.leader),
            format!("{} of {}", verdict.current.len(), members.len()),
            names(&|id| verdict.survives_stop_of(id) && is_free(id)),
            problems.unwrap_or_else(|| "fully replicated".to_owned()),
        ]
    };
    out.table(&COLUMNS, judge(members).iter().map(row));
    for found in findings(members) {
        let level = if found.1.prevents_restart { "Problem" } else { "Warning" };
        out.line(format!("{level}: {}", described(found)));
    }
}
