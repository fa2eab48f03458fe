//! The `corestone ctl lease` commands: grant, revoke, timetolive, keep-alive and list.

use std::io::Write;
use std::time::{Duration, Instant};

use corestone_client::ScopedOptions;
use tokio::time::sleep;

use super::arguments::LeaseCommand;
use super::printable::Printable;
use super::printer::{Format, Printer};
use super::requests::parse_lease_id;
use super::store::Store;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, EXIT_ERROR, Failure};

pub(super) async fn run<W: Write>(
    command: LeaseCommand,
    options: ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    match command {
        LeaseCommand::Grant { words } => {
            let ttl = single_argument(&words, "lease grant command needs TTL argument")?;
            let ttl_s: i64 = ttl.parse().map_err(|_not_a_number| {
                let message = format!("bad TTL (parsing {ttl:?}: invalid syntax)");
                Failure::new(EXIT_BAD_ARGUMENTS, message)
            })?;
            let granted =
                Store::connect(options).await?.lease_grant(ttl_s).await.map_err(|error| {
                    Failure::new(EXIT_ERROR, format!("failed to grant lease ({error})"))
                })?;
            printer.show(&granted.header, &Printable::LeaseGrant(granted.body))?;
        }
        LeaseCommand::Revoke { words } => {
            let id = lease_id(&words, "lease revoke command needs 1 argument")?;
            let revoked =
                Store::connect(options).await?.lease_revoke(id).await.map_err(|error| {
                    let message = format!("failed to revoke lease ({error})");
                    Failure::new(EXIT_ERROR, message)
                })?;
            printer.show(&revoked.header, &Printable::LeaseRevoke { id })?;
        }
        LeaseCommand::Timetolive { words, keys } => {
            let id = lease_id(&words, "lease timetolive command needs lease ID as argument")?;
            let lease = Store::connect(options).await?.lease_time_to_live(id, keys).await?;
            printer
                .show(&lease.header, &Printable::LeaseTimeToLive { lease: &lease.body, keys })?;
        }
        LeaseCommand::KeepAlive { words, once } => {
            let id = lease_id(&words, "lease keep-alive command needs lease ID as argument")?;
            keep_alive(id, once, &Store::connect(options).await?, printer).await?;
        }
        LeaseCommand::List => {
            let leases = Store::connect(options).await?.leases().await?;
            printer.show(&leases.header, &Printable::Leases(&leases.body))?;
        }
    }
    Ok(())
}

/// Renews a lease every third of its TTL, until it no longer exists.
async fn keep_alive<W: Write>(
    id: i64,
    once: bool,
    store: &Store,
    printer: &mut Printer<W>,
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
            if printer.format() == Format::Simple {
                printer.show_line(&format!("lease {id:016x} expired or revoked."))?;
            }
            return Ok(());
        }
        printer.show(&renewed.header, &Printable::LeaseKeepAlive(renewed.body))?;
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
