//! The `corestone ctl top` command, a live view of the requests that the members serve.
//!
//! Each member knows only its own clients, so the command asks all endpoints and adds up their
//! responses.
//!
//! Invariant: an endpoint that fails is named in the output, and is tried again at the next refresh.

mod merge;
mod view;

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use futures_util::future::join_all;
use member::base::safe_text::ascii_json;
use member::base::secrets::redact;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::top_request::Order;
use net::etcd::proto::corestonepb::{TopRequest, TopResponse};
use net::etcd::proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use view::View;

use super::client::AdminClient;
use super::others::note_left_out;
use super::shards::Shards;
use crate::common::failure::Failure;
use crate::common::security::enable_tls_for_https;
use crate::ctl::connection::{shards_of, with_endpoint, with_shard};
use crate::ctl::invocation::Invocation;
use crate::ctl::options::CtlOptions;
use crate::ctl::printer::Format::{Json, Simple};
use crate::ctl::printer::{Format, Output};

/// The most rows that a member lists. All are requested, because a row that is large in sum may be small
/// on one member.
const MEMBER_ROWS_MAX: u32 = 100;
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

#[derive(Clone, Debug, Args)]
pub(in crate::ctl) struct TopArguments {
    /// Count only the requests whose first key begins with this
    prefix: Option<OsString>,
    /// Ask every member of the cluster, through its advertised client URL
    #[arg(long)]
    cluster: bool,
    /// The levels below PREFIX by which requests are grouped; a key with fewer levels counts for
    /// its longest prefix
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u32).range(1..=16))]
    depth: u32,
    /// The byte that ends a level
    #[arg(long, default_value = "/")]
    separator: OsString,
    /// What to sort by
    #[arg(long, value_enum, default_value_t = Sort::Requests)]
    sort: Sort,
    /// The most rows in each table
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=100))]
    limit: u32,
    /// The length of the period that is shown, from 1 to 10 seconds; the period ends one second
    /// before the view
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=10))]
    seconds: u32,
    /// The time between refreshes
    #[arg(long, default_value = "2s", value_parser = member::config::duration::parse)]
    interval: Duration,
    /// Stop after this many views; 0 never stops [default: 0 for text on a terminal, otherwise 1]
    #[arg(long)]
    count: Option<u64>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Sort {
    Requests,
    Bytes,
    Latency,
}

/// One member, and its connection while that works.
struct Endpoint {
    options: CtlOptions,
    shards: Option<Shards>,
}

pub(super) async fn run(arguments: TopArguments, ctl: &Invocation) -> Result<(), Failure> {
    let (mut options, printer) = ctl.start(OUTPUT).await?;
    note_left_out(&options, "only the default keyspace's load is shown").await;
    let order = match arguments.sort {
        Sort::Requests => Order::Requests,
        Sort::Bytes => Order::Bytes,
        Sort::Latency => Order::Latency,
    };
    let request = TopRequest {
        prefix: arguments.prefix.unwrap_or_default().into_vec().into(),
        depth: arguments.depth,
        separator: arguments.separator.into_vec().into(),
        limit: MEMBER_ROWS_MAX,
        seconds: arguments.seconds,
        order: order.into(),
    };
    let shards = shards_of(&options).await?;
    if arguments.cluster {
        options.endpoints = one_url_per_member(&with_shard(&options, shards[0])).await?;
        enable_tls_for_https(&mut options)?;
    }
    let endpoint = |url: &String| Endpoint { options: with_endpoint(&options, url), shards: None };
    let mut endpoints: Vec<_> = options.endpoints.iter().map(endpoint).collect();
    let is_live = printer.format != Format::Json && std::io::stdout().is_terminal();
    let count = arguments.count.unwrap_or(u64::from(!is_live));
    let mut shown = 0;
    loop {
        let results = join_all(endpoints.iter_mut().map(|it| it.ask(&shards, &request))).await;
        let (mut parts, mut failures) = (Vec::new(), Vec::new());
        for (url, result) in options.endpoints.iter().zip(results) {
            match result {
                Ok(responses) => parts.extend(responses),
                Err(failure) => failures.push((redact(url).into_owned(), failure)),
            }
        }
        if parts.is_empty() && shown == 0 && !failures.is_empty() {
            return Err(failures.swap_remove(0).1);
        }
        let top = TopResponse { seconds: arguments.seconds, ..merge::merge(parts, order) };
        let view = View { top, endpoints: endpoints.len(), failures };
        printer.show(&(view, arguments.limit as usize, is_live && count != 1))?;
        shown += 1;
        if shown == count {
            return Ok(());
        }
        tokio::time::sleep(arguments.interval.max(INTERVAL_MIN)).await;
    }
}

/// A view, its most rows, and whether it replaces the screen.
const OUTPUT: &Output<(View, usize, bool)> = &[
    (Simple, |out, (view, limit, is_redrawn)| match is_redrawn {
        true => out.raw_line(CLEAR_SCREEN.to_owned() + &view.fit(*limit, screen_size()).join("\n")),
        false => out.line(view.lines(*limit).join("\n")),
    }),
    (Json, |out, (view, limit, _)| out.line(ascii_json(&view.json(*limit)))),
];

impl Endpoint {
    /// Returns the response of each shard.
    async fn ask(
        &mut self,
        shards: &[Option<u16>],
        request: &TopRequest,
    ) -> Result<Vec<TopResponse>, Failure> {
        let mut connected = match self.shards.take() {
            Some(connected) => connected,
            None => Shards::connect_to(&self.options, shards).await?,
        };
        let mut responses = Vec::new();
        for (_, client) in &mut connected.clients {
            responses.push(client.call(Method::Top, request.clone()).await?);
        }
        self.shards = Some(connected);
        Ok(responses)
    }
}

/// The list needs no leader, because there may be none during an incident.
async fn one_url_per_member(options: &CtlOptions) -> Result<Vec<String>, Failure> {
    let mut client = AdminClient::connect(options).await?;
    let request = MemberListRequest { linearizable: false };
    let list: MemberListResponse = client.call(Method::MemberList, request).await?;
    Ok(list
        .members
        .into_iter()
        .filter_map(|member| member.client_urls.into_iter().next())
        .collect())
}

/// The terminal's rows and columns, or the usual ones if it does not say.
fn screen_size() -> (usize, usize) {
    match rustix::termios::tcgetwinsize(std::io::stdout()) {
        Ok(size) if 0 < size.ws_row && 0 < size.ws_col => (size.ws_row.into(), size.ws_col.into()),
        _ => (24, 80),
    }
}
