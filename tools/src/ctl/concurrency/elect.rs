//! The `corestone ctl elect` command, which campaigns in a named election or observes its leaders.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use corestone_client::RangeResponse;

use super::{Participant, TTL_S_DEFAULT, connect, failure_of, show};
use crate::common::failure::{EXIT_BAD_ARGUMENTS, Failure};
use crate::common::signals::StopSignals;
use crate::ctl::invocation::Invocation;
use crate::ctl::options::CtlOptions;
use crate::ctl::output::keys;
use crate::ctl::printer::Printer;

#[derive(Clone, Debug, Args)]
pub(in crate::ctl) struct ElectArguments {
    /// The election's name, and the value to publish as its leader
    #[arg(value_name = "NAME PROPOSAL")]
    words: Vec<OsString>,
    /// Print each leader's key and value instead of campaigning
    #[arg(long, short = 'l')]
    listen: bool,
}

pub(in crate::ctl) async fn run(
    arguments: ElectArguments,
    ctl: &Invocation,
) -> Result<(), Failure> {
    let (options, printer) = ctl.start(keys::GET).await?;
    let message = match (&arguments.words[..], arguments.listen) {
        ([name], true) => return observe(options, name.as_bytes(), &printer).await,
        ([name, proposal], false) => {
            return campaign(options, name.as_bytes(), proposal.as_bytes(), &printer).await;
        }
        ([_], false) => "no proposal argument but -l not set",
        ([_, _], true) => "proposal given but -l is set",
        _ => "elect takes one election name argument and an optional proposal argument",
    };
    Err(Failure::new(EXIT_BAD_ARGUMENTS, message))
}

/// Waits to be elected, prints its key, and leads until a signal arrives.
async fn campaign(
    options: CtlOptions,
    name: &[u8],
    proposal: &[u8],
    printer: &Printer<RangeResponse>,
) -> Result<(), Failure> {
    let client = connect(options, name).await?;
    let mut candidate = Participant::new(&client, TTL_S_DEFAULT, "elect: session expired").await?;
    let led = async {
        let guard = candidate.wait_for_turn(name, proposal).await?;
        candidate.hold(&guard, printer).await
    };
    led.await.and(candidate.leave().await)
}

/// Prints each leader, and each new value of a leader, until a signal arrives.
async fn observe(
    options: CtlOptions,
    name: &[u8],
    printer: &Printer<RangeResponse>,
) -> Result<(), Failure> {
    let client = connect(options, name).await?;
    let mut signals = StopSignals::catch()?;
    let printing = async {
        let mut leaders = client.observe(name).await.map_err(failure_of)?;
        while let Some(leader) = leaders.next().await {
            show(&leader.map_err(failure_of)?, 0, printer)?;
        }
        Ok(())
    };
    tokio::select! {
        outcome = printing => outcome,
        _ = signals.next() => Ok(()),
    }
}
