//! Checks liveness *during* an outage (`faults/outage.rs`): while a majority of the members have working
//! disks and reach each other, a client that tries the next member after an error gets its writes, events
//! and renewals within [`SERVED_WITHIN_US`].
//!
//! It also checks that no write is sent for a client that has left, that no client is sent away while all
//! members are slow, and that a lease lasts for its TTL from the response to its renewal.
//!
//! tests/README.md lists what the bound excludes.

use super::clients::Program;
use super::clients::roamer::{Errand, Roamer, TIMEOUT_US};
use super::clients::watcher::Watcher;
use super::faults::outage::{BEGIN_US, END_US, OutageKind, SETTLED_US};
use super::world::World;
use crate::check::watches::WatchMessage;
use crate::check::{Call, Outcome, Violation};
use crate::model::{Request, Response};

/// The longest time without a write or a renewal, and the longest delay of an event.
pub const SERVED_WITHIN_US: u64 = 16_000_000;
/// The time for a response to reach its client, or a cancellation its member.
const TRANSIT_US: u64 = 100_000;

/// Checks the clients of one tenant, unless its group did not serve before the outage. Returns whether
/// it has checked them.
///
/// # Errors
/// The first client that was not served as promised.
pub fn check(world: &World, tenant: usize, auditor: &Watcher) -> Result<bool, Violation> {
    let history = &world.clients.tenants[tenant].history.calls;
    let programs =
        world.clients.slots.iter().filter(|it| it.tenant == tenant).map(|it| &it.program);
    let calls_of =
        |roamer: &Roamer| roamer.calls.iter().map(|at| &history[*at]).collect::<Vec<_>>();
    let has_served = |call: &Call| call.is_effective() && call.returned_us + TIMEOUT_US < BEGIN_US;
    let Some(kind) = world.plan.outage.filter(|_| history.iter().any(has_served)) else {
        return Ok(false);
    };
    for program in programs {
        let checked = match (program, kind) {
            (Program::Roamer(roamer), OutageKind::SlowCommit)
                if 0 < roamer.sent_away && tenant == 0 =>
            {
                Err("a client was sent away although all members were slow".to_owned())
            }
            (Program::Roamer(roamer), _) => match roamer.errand {
                Errand::Write | Errand::Renew => check_gaps(&calls_of(roamer)),
                Errand::WriteHere => check_abandoned(world, &calls_of(roamer), auditor),
                Errand::Hold => check_lifetime(&calls_of(roamer)),
            },
            (Program::Watcher(watcher), _) if watcher.is_loyal() => check_events(watcher, history),
            _ => Ok(()),
        };
        checked.map_err(|what| Violation::new("availability", what))?;
    }
    Ok(true)
}

fn check_gaps(calls: &[&Call]) -> Result<(), String> {
    let mut served_us = BEGIN_US;
    for at_us in
        calls.iter().map(|call| call.returned_us).filter(|at_us| *at_us < END_US).chain([END_US])
    {
        if served_us + SERVED_WITHIN_US < at_us {
            let request = calls.last().map(|call| &call.request);
            return Err(format!(
                "no call like {request:?} succeeded from {served_us} to {at_us} us"
            ));
        }
        served_us = served_us.max(at_us);
    }
    Ok(())
}

fn check_events(watcher: &Watcher, calls: &[Call]) -> Result<(), String> {
    let messages = watcher.histories.iter().flat_map(|history| &history.messages);
    let reached = |(at_us, message): &(u64, WatchMessage)| match message {
        WatchMessage::Events(_, events) => Some((*at_us, events.iter().last()?.kv.mod_revision)),
        _ => None,
    };
    let reached: Vec<_> = messages.filter_map(reached).collect();
    for call in calls
        .iter()
        .filter(|call| call.is_effective() && call.returned_us < END_US - SERVED_WITHIN_US)
    {
        let due_us = call.returned_us + SERVED_WITHIN_US;
        let by_then = reached[..reached.partition_point(|(at_us, _)| *at_us <= due_us)].last();
        if by_then.map(|(_, revision)| *revision) < call.revision() {
            return Err(format!(
                "watch {} lacks the event of {call:?} at {due_us} us",
                watcher.number()
            ));
        }
    }
    Ok(())
}

/// A member that reaches no other cannot have sent a write before its client gave it up.
fn check_abandoned(world: &World, calls: &[&Call], auditor: &Watcher) -> Result<(), String> {
    let events = auditor.observed_events();
    for call in calls
        .iter()
        .filter(|it| (SETTLED_US..END_US - TIMEOUT_US - TRANSIT_US).contains(&it.invoked_us))
    {
        let (member, Request::Put(put)) = (world.clients.member_of(call.connection), &call.request)
        else {
            unreachable!("the client only puts");
        };
        let is_alone = (0..world.members.count())
            .all(|other| other == member || !world.outage.are_linked(member, other));
        if is_alone && events.iter().any(|event| event.kv.is_some_and(|kv| kv.value == put.value)) {
            return Err(format!("member {member} sent {call:?} after its client had left"));
        }
    }
    Ok(())
}

fn check_lifetime(calls: &[&Call]) -> Result<(), String> {
    let mut promised_us = 0;
    for call in calls {
        let Outcome::Done { response, .. } = &call.outcome else { continue };
        match *response {
            Response::LeaseGrant { ttl_s, .. }
            | Response::LeaseKeepAlive { ttl_s: ttl_s @ 1.., .. } => {
                promised_us = call.returned_us + ttl_s as u64 * 1_000_000;
            }
            Response::LeaseTimeToLive { ttl_s: -1, .. }
                if call.returned_us + TRANSIT_US < promised_us =>
            {
                return Err(format!(
                    "{call:?} found a lease gone that was promised until {promised_us} us"
                ));
            }
            _ => {}
        }
    }
    Ok(())
}
