//! The `corestone ctl lease` commands: grant, revoke, timetolive, keep-alive and list.

use std::time::{Duration, Instant};

use corestone_client::{Error, Granted};
use tokio::time::sleep;

use super::arguments::LeaseCommand;
use super::invocation::Invocation;
use super::output::leases;
use super::printer::{Format, Printer};
use super::requests::parse_lease_id;
use super::store::Store;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, Failure};

pub(super) async fn run(command: LeaseCommand, ctl: &Invocation) -> Result<(), Failure> {
    match command {
        LeaseCommand::Grant { words } => {
            let (options, printer) = ctl.start(leases::GRANT).await?;
            let ttl = single_argument(&words, "lease grant command needs TTL argument")?;
            let ttl_s: i64 = ttl.parse().map_err(|_not_a_number| {
                let message = format!("bad TTL (parsing {ttl:?}: invalid syntax)");
                Failure::new(EXIT_BAD_ARGUMENTS, message)
            })?;
            let granted = Store::connect(options).await?.lease_grant(ttl_s).await;
            printer.show_response(&granted.map_err(|error| failed_to("grant", error))?)
        }
        LeaseCommand::Revoke { words } => {
            let (options, printer) = ctl.start(leases::REVOKE).await?;
            let id = lease_id(&words, "lease revoke command needs 1 argument")?;
            let revoked = Store::connect(options).await?.lease_revoke(id).await;
            printer.show_at(revoked.map_err(|error| failed_to("revoke", error))?.header, &id, None)
        }
        LeaseCommand::Timetolive { words, keys } => {
            let (options, printer) = ctl.start(leases::TIME_TO_LIVE).await?;
            let id = lease_id(&words, "lease timetolive command needs lease ID as argument")?;
            let lease = Store::connect(options).await?.lease_time_to_live(id, keys).await?;
            printer.show_at(lease.header, &(lease.body, keys), None)
        }
        LeaseCommand::KeepAlive { words, once } => {
            let (options, printer) = ctl.start(leases::KEEP_ALIVE).await?;
            let id = lease_id(&words, "lease keep-alive command needs lease ID as argument")?;
            keep_alive(id, once, &Store::connect(options).await?, &printer).await
        }
        LeaseCommand::List => {
            let (options, printer) = ctl.start(leases::LIST).await?;
            printer.show_response(&Store::connect(options).await?.leases().await?)
        }
    }
}

fn failed_to(verb: &str, error: Error) -> Failure {
    Failure::from(error).reworded(|why| format!("failed to {verb} lease ({why})"))
}

/// Renews a lease every third of its TTL, until it no longer exists.
async fn keep_alive(
    id: i64,
    once: bool,
    store: &Store,
    printer: &Printer<Granted>,
) -> Result<(), Failure> {
    let mut expires_at = Instant::now();
    loop {
        let sent_at = Instant::now();
        let renewed = match store.lease_keep_alive(id).await {
            // The lease outlasts a failure that is shorter than its TTL.
            Err(error) if error.is_transient() && Instant::now() < expires_at => {
                sleep(RETRY_DELAY).await;
                continue;
            }
            outcome => outcome?,
        };
        if renewed.ttl_s <= 0 {
            if once {
                let message = "etcdserver: requested lease not found";
                return Err(Failure::new(EXIT_BAD_CONNECTION, message));
            }
            if printer.format == Format::Simple {
                printer.show_line(&format!("lease {id:016x} expired or revoked."))?;
            }
            return Ok(());
        }
        printer.show_response(&renewed)?;
        if once {
            return Ok(());
        }
        let ttl = Duration::from_secs(renewed.ttl_s.unsigned_abs());
        expires_at = sent_at + ttl;
        sleep((ttl / 3).saturating_sub(sent_at.elapsed())).await;
    }
}

const RETRY_DELAY: Duration = Duration::from_millis(500);

fn single_argument<'a>(words: &'a [String], needs: &str) -> Result<&'a str, Failure> {
    match words {
        [word] => Ok(word),
        _ => Err(Failure::new(EXIT_BAD_ARGUMENTS, needs)),
    }
}

fn lease_id(words: &[String], needs: &str) -> Result<i64, Failure> {
    parse_lease_id(single_argument(words, needs)?).map_err(|why| {
        let message = format!("bad lease ID arg ({why}), expecting ID in Hex");
        Failure::new(EXIT_BAD_ARGUMENTS, message)
    })
}
