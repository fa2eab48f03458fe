//! The `corestone ctl alarm` commands: list and disarm.

use std::io::Write;

use clap::Subcommand;
use corestone_client::Options;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::alarm_request::AlarmAction;
use net::etcd::proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse};
use serde::Serialize;

use super::client::AdminClient;
use super::exactly;
use super::report::Report;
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
    options: &Options,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let response = match command {
        AlarmCommand::List { words } => {
            let [] = exactly(words, "alarm list command accepts no arguments")?;
            list(&mut AdminClient::connect(options).await?).await?
        }
        AlarmCommand::Disarm { words } => {
            let [] = exactly(words, "alarm disarm command accepts no arguments")?;
            disarm(&mut AdminClient::connect(options).await?).await?
        }
    };
    report(&response, printer.style().hex).show(printer)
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

fn report(response: &AlarmResponse, hex: bool) -> Report {
    let mut report = Report::of(response, response.header);
    let mut alarms = Vec::new();
    for raised in &response.alarms {
        let (member_id, name) = (raised.member_id, raised.alarm().as_str_name());
        report.line(match member_id {
            0 => format!("alarm:{name}"),
            _ => format!("memberID:{member_id} alarm:{name}"),
        });
        let id = if hex { format!("{member_id:x}") } else { member_id.to_string() };
        report.fields_line(format_args!("\"MemberID\" : {id}\n\"AlarmType\" : {name}\n"));
        alarms.push(JsonAlarm { member_id, alarm: raised.alarm });
    }
    report.json("alarms", alarms);
    report
}

#[derive(Serialize)]
struct JsonAlarm {
    #[serde(rename = "memberID", skip_serializing_if = "is_zero_unsigned")]
    member_id: u64,
    alarm: i32,
}
