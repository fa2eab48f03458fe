//! The `corestone ctl alarm` commands: list and disarm.

use std::io::Write;

use clap::Subcommand;
use corestone_client::ScopedOptions;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::alarm_request::AlarmAction;
use net::etcd::proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse};
use serde::Serialize;

use super::client::AdminClient;
use super::exactly;
use super::report::Report;
use super::shards::{Shards, in_shard};
use crate::ctl::Failure;
use crate::ctl::json::is_zero_unsigned;
use crate::ctl::printer::Printer;

#[derive(Debug, Subcommand)]
pub(in crate::ctl) enum AlarmCommand {
    /// Print the alarms that are raised
    List {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Clear all alarms, and print those that were cleared
    Disarm {
        #[arg(hide = true)]
        words: Vec<String>,
    },
}

pub(super) async fn run<W: Write>(
    command: AlarmCommand,
    options: &ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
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
    let (mut all, mut shards) = (AlarmResponse::default(), Vec::new());
    for (shard, client) in &mut Shards::connect(options).await?.clients {
        let response = if disarms { disarm(client).await } else { list(client).await };
        let response = response.map_err(|failure| in_shard(*shard, failure))?;
        all.header = all.header.or(response.header);
        all.alarms.extend(response.alarms);
        shards.resize(all.alarms.len(), *shard);
    }
    report(&all, &shards, printer.style().hex).show(printer)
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

/// `shards` has the shard of each alarm.
fn report(response: &AlarmResponse, shards: &[Option<u16>], hex: bool) -> Report {
    let mut report = Report::of(response, response.header);
    let mut alarms = Vec::new();
    for (raised, &shard) in response.alarms.iter().zip(shards) {
        let (member_id, name) = (raised.member_id, raised.alarm().as_str_name());
        let place = shard.map(|shard| format!(" shard:{shard}")).unwrap_or_default();
        report.line(match member_id {
            0 => format!("alarm:{name}{place}"),
            _ => format!("memberID:{member_id} alarm:{name}{place}"),
        });
        let id = if hex { format!("{member_id:x}") } else { member_id.to_string() };
        if let Some(shard) = shard {
            report.fields_line(format_args!("\"Shard\" : {shard}"));
        }
        report.fields_line(format_args!("\"MemberID\" : {id}\n\"AlarmType\" : {name}\n"));
        alarms.push(JsonAlarm { member_id, alarm: raised.alarm, shard });
    }
    report.json("alarms", alarms);
    report
}

#[derive(Serialize)]
struct JsonAlarm {
    #[serde(rename = "memberID", skip_serializing_if = "is_zero_unsigned")]
    member_id: u64,
    alarm: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<u16>,
}
