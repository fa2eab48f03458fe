//! The `corestone ctl elect` command, which campaigns in a named election or observes its leaders.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use corestone_client::{
    Error, EventType, KeyValue, RangeResponse, ResponseHeader, ScopedOptions, SortOrder,
    WatchRequest,
};
use tokio::time::sleep;

use super::{Participant, Queue, RETRY_DELAY, TTL_S_DEFAULT, failure_of, is_temporary};
use crate::ctl::printable::Printable;
use crate::ctl::printer::Printer;
use crate::ctl::signals::StopSignals;
use crate::ctl::{EXIT_BAD_ARGUMENTS, Failure};

#[derive(Debug, Args)]
pub(in crate::ctl) struct ElectArguments {
    /// The election's name, and the value to publish as its leader
    #[arg(value_name = "NAME PROPOSAL")]
    words: Vec<OsString>,
    /// Print each leader's key and value instead of campaigning
    #[arg(long, short = 'l')]
    listen: bool,
}

pub(in crate::ctl) async fn run<W: Write>(
    arguments: ElectArguments,
    options: ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let message = match (&arguments.words[..], arguments.listen) {
        ([name], true) => {
            return observe(Queue::connect(options, name.as_bytes()).await?, printer).await;
        }
        ([name, proposal], false) => {
            let queue = Queue::connect(options, name.as_bytes()).await?;
            return campaign(queue, proposal.as_bytes(), printer).await;
        }
        ([_], false) => "no proposal argument but -l not set",
        ([_, _], true) => "proposal given but -l is set",
        _ => "elect takes one election name argument and an optional proposal argument",
    };
    Err(Failure::new(EXIT_BAD_ARGUMENTS, message))
}

/// Waits to be elected, prints its key, and leads until a signal arrives.
async fn campaign<W: Write>(
    queue: Queue,
    proposal: &[u8],
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let mut candidate = Participant::new(queue, TTL_S_DEFAULT, "elect: session expired").await?;
    let led = async {
        let own = candidate.wait_for_turn(proposal).await?;
        printer.show(&own.header, &Printable::Get(&own.body))?;
        candidate.hold().await
    };
    led.await.and(candidate.leave().await)
}

/// Prints each leader, and each new value of a leader, until a signal arrives.
async fn observe<W: Write>(queue: Queue, printer: &mut Printer<W>) -> Result<(), Failure> {
    let mut signals = StopSignals::catch()?;
    let mut observer = Observer { queue, printer, shown_revision: None };
    tokio::select! {
        failure = observer.run() => Err(failure),
        _ = signals.next() => Ok(()),
    }
}

struct Observer<'a, W: Write> {
    queue: Queue,
    printer: &'a mut Printer<W>,
    /// The revision of the last value printed. `None` until the cluster has responded.
    shown_revision: Option<i64>,
}

/// Why an observer stopped following a leader.
enum Stop {
    Request(Error),
    Output(io::Error),
}

impl<W: Write> Observer<'_, W> {
    /// Follows one leader after another. Once the cluster has responded, outages are waited out.
    async fn run(&mut self) -> Failure {
        loop {
            match self.follow_leader().await {
                Ok(()) => {}
                Err(Stop::Request(error))
                    if self.shown_revision.is_some() && is_temporary(&error) =>
                {
                    sleep(RETRY_DELAY).await;
                }
                Err(Stop::Request(error)) => return failure_of(error),
                Err(Stop::Output(error)) => return error.into(),
            }
        }
    }

    /// Prints the values of the leader, or of the first candidate if there is no leader, until its
    /// key is deleted.
    async fn follow_leader(&mut self) -> Result<(), Stop> {
        let oldest = self.queue.first(SortOrder::Ascend, 0).await.map_err(Stop::Request)?;
        self.shown_revision.get_or_insert(0);
        let mut leader = oldest.kvs.first().map(|kv| kv.key.to_vec());
        if let Some(kv) = oldest.kvs.first() {
            self.show(oldest.header, kv)?;
        }
        let prefix = WatchRequest::prefix(&self.queue.prefix[..]);
        let request = prefix.from_revision(oldest.header.revision + 1);
        let mut watch = self.queue.client.watch(request).await.map_err(Stop::Request)?;
        while let Some(message) = watch.next().await {
            for event in message.map_err(Stop::Request)?.events.iter() {
                if leader.get_or_insert_with(|| event.kv.key.to_vec()) != event.kv.key {
                    continue;
                }
                if event.event_type == EventType::Delete {
                    return Ok(());
                }
                let header = ResponseHeader { revision: event.kv.mod_revision, ..oldest.header };
                self.show(header, event.kv)?;
            }
        }
        Ok(())
    }

    /// Prints a leader's value, unless it is the one printed last.
    fn show(&mut self, header: ResponseHeader, kv: KeyValue<'_>) -> Result<(), Stop> {
        if self.shown_revision.replace(kv.mod_revision) == Some(kv.mod_revision) {
            return Ok(());
        }
        let mut range = RangeResponse::default();
        range.kvs.push(kv);
        self.printer.show(&header, &Printable::Get(&range)).map_err(Stop::Output)
    }
}
