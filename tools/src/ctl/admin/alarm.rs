//! The `corestone ctl alarm` commands: list and disarm. Without `--keyspace`, they cover all keyspaces.

use clap::Subcommand;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{DisarmRequest, GroupAlarm};
use net::etcd::proto::etcdserverpb::alarm_request::AlarmAction;
use net::etcd::proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use serde::Serialize;
use shard::summary::ALARMS_MAX;
use shard::summary::verdict::{judge, name_of};

use super::client::AdminClient;
use super::exactly;
use super::others::{Others, listed, survey};
use super::shards::{Shards, in_shard};
use crate::common::failure::{Cause, EXIT_ERROR, Failure};
use crate::common::terminal::note;
use crate::ctl::invocation::Invocation;
use crate::ctl::json::is_zero_unsigned;
use crate::ctl::printer::Format::{Fields, Json, Protobuf, Simple};
use crate::ctl::printer::Output;
use crate::ctl::program::Program;

#[derive(Clone, Debug, Subcommand)]
pub(in crate::ctl) enum AlarmCommand {
    /// Print the alarms that are raised, in all keyspaces unless --keyspace names one
    List {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Clear the alarms of all keyspaces, or of --keyspace, and print those that were cleared
    Disarm {
        #[arg(hide = true)]
        words: Vec<String>,
    },
}

pub(super) async fn run(command: AlarmCommand, ctl: &Invocation) -> Result<(), Failure> {
    let (options, printer) = &ctl.start(OUTPUT).await?;
    let disarms = match command {
        AlarmCommand::List { words } => {
            let [] = exactly(words, "alarm list command accepts no arguments")?;
            false
        }
        AlarmCommand::Disarm { words } => {
            let [] = exactly(words, "alarm disarm command accepts no arguments")?;
            true
        }
    };
    let (mut all, mut places) = (AlarmResponse::default(), Vec::new());
    let mut shards = Shards::connect(options).await?;
    for (shard, client) in &mut shards.clients {
        let response = if disarms { disarm(client).await } else { list(client).await };
        let response = response.map_err(|failure| in_shard(*shard, failure))?;
        all.header = all.header.or(response.header);
        all.alarms.extend(response.alarms);
        places.resize(all.alarms.len(), Place { keyspace: None, shard: shard.map(u32::from) });
    }
    let mut outcome = Ok(());
    if options.keyspace.is_none() && printer.style.program == Program::Ctl {
        let add = |alarm, place| {
            all.alarms.push(alarm);
            places.push(place);
        };
        outcome = cover_others(&mut shards.clients[0].1, disarms, add).await;
    }
    printer.show(&(all, places)).and(outcome)
}

/// Where an alarm is, as far as the command line does not say so.
#[derive(Clone, Serialize)]
struct Place {
    #[serde(skip_serializing_if = "Option::is_none")]
    keyspace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<u32>,
}

/// The alarm of a standby's fence, and of stores that differ. Clearing it by accident could leave two
/// writable copies.
const FENCE: GroupAlarm = GroupAlarm { member_id: 0, is_corrupt: true };

/// Lists or clears the alarms of all keyspaces but the default one. A failure stops no other keyspace.
async fn cover_others(
    client: &mut AdminClient,
    disarms: bool,
    mut add: impl FnMut(AlarmMember, Place),
) -> Result<(), Failure> {
    if Others::fetch(client).await.visible().is_empty() {
        return Ok(());
    }
    let (members, mut failed, mut cause) = (survey(client).await?, Vec::new(), Cause::Other);
    let verdicts = judge(&members);
    for verdict in verdicts.iter().skip(1) {
        let (group, name) = (verdict.group, name_of(verdict.group));
        if group.alarms.len() == ALARMS_MAX {
            note(&format!("{name} may have further alarms; name it with --keyspace to cover all"));
        }
        for alarm in verdict.alarms() {
            if disarms && alarm == FENCE {
                failed.push(format!("{name} (a standby has fenced it, or its stores differ; once that is resolved, disarm \
                     it with --keyspace, or at its own port)"));
                continue;
            }
            let request = DisarmRequest { group: group.id, alarm: Some(alarm) };
            if disarms
                && let Err(failure) = client.call::<()>(Method::KeyspacesDisarm, request).await
            {
                failed.push(format!("{name} ({})", failure.message));
                if cause != Cause::Stalled {
                    cause = failure.cause;
                }
                break;
            }
            let kind = if alarm.is_corrupt { AlarmType::Corrupt } else { AlarmType::Nospace };
            let keyspace = Some(group.keyspace.escape_debug().to_string());
            let place = Place { keyspace, shard: (1 < group.shards).then_some(group.shard) };
            add(AlarmMember { member_id: alarm.member_id, alarm: kind.into() }, place);
        }
    }
    let down = verdicts.iter().filter(|it| !it.is_available()).map(|it| name_of(it.group));
    if let Some(names) = listed(down) {
        note(&format!("these keyspaces do not serve: {names}; see `corestone ctl cluster check`"));
    }
    match listed(failed.into_iter()) {
        Some(names) => {
            Err(Failure { code: EXIT_ERROR, message: format!("alarms remain in {names}"), cause })
        }
        None => Ok(()),
    }
}

async fn list(client: &mut AdminClient) -> Result<AlarmResponse, Failure> {
    let request = AlarmRequest { action: AlarmAction::Get.into(), ..AlarmRequest::default() };
    client.call(Method::Alarm, request).await
}

/// Clears each alarm. The result combines several responses, so it has no header.
async fn disarm(client: &mut AdminClient) -> Result<AlarmResponse, Failure> {
    let mut alarms = Vec::new();
    for AlarmMember { member_id, alarm } in list(client).await?.alarms {
        let request = AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
        alarms.extend(client.call::<AlarmResponse>(Method::Alarm, request).await?.alarms);
    }
    Ok(AlarmResponse { header: None, alarms })
}

/// The alarms, and the place of each.
const OUTPUT: &Output<(AlarmResponse, Vec<Place>)> = &[
    (Simple, |out, (response, places)| {
        for (raised, Place { keyspace, shard }) in response.alarms.iter().zip(places) {
            let words = [
                (raised.member_id != 0).then(|| format!("memberID:{}", raised.member_id)),
                Some(format!("alarm:{}", raised.alarm().as_str_name())),
                keyspace.as_ref().map(|name| format!("keyspace:{name}")),
                shard.map(|shard| format!("shard:{shard}")),
            ];
            out.line(Vec::from_iter(words.into_iter().flatten()).join(" "));
        }
    }),
    (Json, |out, (response, places)| {
        let alarms = response.alarms.iter().zip(places.iter().cloned());
        let alarms =
            alarms.map(|(it, place)| JsonAlarm { member_id: it.member_id, alarm: it.alarm, place });
        out.grpc_json(response.header, "alarms", Vec::from_iter(alarms));
    }),
    (Fields, |out, (response, places)| {
        out.grpc_header_fields(response.header);
        for (raised, Place { keyspace, shard }) in response.alarms.iter().zip(places) {
            keyspace.iter().for_each(|name| out.field("Keyspace", format_args!("\"{name}\"")));
            shard.iter().for_each(|shard| out.field("Shard", shard));
            out.id("MemberID", raised.member_id);
            out.field("AlarmType", raised.alarm().as_str_name());
            out.line("");
        }
    }),
    (Protobuf, |out, (response, _)| out.protobuf(response)),
];

#[derive(Serialize)]
struct JsonAlarm {
    #[serde(rename = "memberID", skip_serializing_if = "is_zero_unsigned")]
    member_id: u64,
    alarm: i32,
    #[serde(flatten)]
    place: Place,
}
