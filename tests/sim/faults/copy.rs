//! Starts a copy of a member's data directory on another host, with the original's flags or with a peer
//! URL of its own. The original either runs, or is down until the next occurrence of the fault.
//!
//! Invariants:
//! - A copy never serves or leads if its original was running when it started.
//! - A copy with a peer URL of its own never serves.
//! - Every copy ends once its original runs, and no other process ends as a copy.
//! - A copy that ends marks its directory, unless the cluster began at an old version.
//! - No other fault keeps the original from responding, because the copy would then rightly be admitted.

use super::disaster::durable_disk;
use crate::check::Violation;
use crate::check::log_lines::Cause;
use crate::coverage::Counter;
use crate::trace::Level;
use crate::world::membership::Members;
use crate::world::network::Host;
use crate::world::process::{Member, Standing, peer_url};
use crate::world::{World, lifecycle, links};

/// Copies the member in `slot`. While a copy runs, starts its original instead.
pub(crate) fn start(world: &mut World, slot: usize) {
    let present = world.members.present().to_vec();
    if running_copy(&world.members).is_some() {
        return present.into_iter().for_each(|slot| lifecycle::start(world, slot));
    }
    let serves = |slot: &usize| {
        let process = world.members[*slot].process.as_ref();
        process.is_some_and(|process| process.serving.len() == process.owners.len())
    };
    if !present.iter().all(serves) {
        return;
    }
    let mut copy = Member::new(&world.plan, slot, &mut world.random);
    copy.config = world.members[slot].config.clone();
    copy.disk = durable_disk(&world.members[slot].disk, &mut world.random);
    if world.random.chance(500) {
        copy.config.peer_urls = vec![peer_url(world.members.count())];
    }
    copy.standing = Standing::Copy;
    match world.random.slot(4) {
        0 => {
            copy.standing = Standing::EarlyCopy;
            world.checks.expect_warnings(Cause::LostState);
            lifecycle::end_process(world, slot, false);
        }
        // In these two cases, a peer has no connection with the original when the copy dials.
        1 => lifecycle::kill(world, (slot + 1) % present.len()),
        2 => {
            for link in world.network.links_of(Host::Member(slot)) {
                links::break_link(world, link);
            }
        }
        _ => {}
    }
    let (standing, new) = (copy.standing, world.members.push(copy));
    world
        .trace
        .log(Level::Faults, world.now_us, || format!("member {new}: {standing:?} of {slot}"));
    lifecycle::start(world, new);
}

/// Called when a process ends because it is a copy.
pub(crate) fn on_ended(world: &mut World, slot: usize) {
    let member = &mut world.members[slot];
    if !member.standing.is_copy() {
        let what = format!("member {slot} was taken for a copy");
        return world.checks.report(Err(Violation::new("members", what)));
    }
    let has_served = !member.process_mut().serving.is_empty();
    world.coverage.add(if has_served { Counter::CopyReplaced } else { Counter::CopyRefused });
    world.members.dismiss(slot);
    lifecycle::end_process(world, slot, false);
}

/// Called when a process ends as a copy without marking its directory. Its supervisor would start it again.
pub(crate) fn on_ended_unmarked(world: &mut World, slot: usize) {
    // No simulated member moves, which alone could explain this.
    let what = format!("member {slot} has ended as a copy, and is free to start again");
    world.checks.report(Err(Violation::new("members", what)));
}

/// Whether a log line refuses a real copy, or a process that has ended since its hello.
pub(crate) fn is_right_refusal(
    members: &Members,
    message: &str,
    fields: &[(&'static str, serde_json::Value)],
) -> bool {
    let Some((_, id)) = fields.iter().find(|(name, _)| *name == "run-id") else { return false };
    let id = id.as_str().and_then(|id| u64::from_str_radix(id, 16).ok()).expect("a hexadecimal ID");
    let is_wronged =
        |it: &Member| it.process_id == id && it.process.is_some() && !it.standing.is_copy();
    message.starts_with("refused a copy of a member") && !members.iter().any(is_wronged)
}

/// Checks a process that begins to serve clients.
pub(crate) fn check_serving(members: &Members, slot: usize) -> Result<(), Violation> {
    if members[slot].standing.is_copy() && members[slot].config.peer_urls == [peer_url(slot)] {
        let what = format!("member {slot} is a copy with its own peer URL, and serves clients");
        return Err(Violation::new("members", what));
    }
    Ok(())
}

/// Checks that no copy is left at the end of a run.
pub(crate) fn check_end(members: &Members) -> Result<(), Violation> {
    running_copy(members).map_or(Ok(()), |slot| {
        Err(Violation::new("members", format!("member {slot} still runs beside its original")))
    })
}

fn running_copy(members: &Members) -> Option<usize> {
    members.iter().position(|member| member.standing.is_copy())
}
