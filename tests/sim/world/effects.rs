//! Performs the actions that a simulated member requests, such as sending bytes or writing a log
//! line, in place of the real server's I/O code. These actions are called effects. Those that
//! concern the disk are passed to `disk_io` and `page_io`.

use shard::effect::{Effect, LogLevel};
use shard::input::Input;

use super::page_io::{self, DirectRead};
use super::process::Standing;
use super::queue::Event;
use super::{World, cores, disk_io, lifecycle, links, membership};
use crate::check::Violation;
use crate::sim::faults::{disaster, targeted};
use crate::sim::member::password_outcome;
use crate::sim::trace::Level;

/// Performs one effect of a step.
pub(crate) fn submit(world: &mut World, slot: usize, generation: u64, core: usize, effect: Effect) {
    if world.members[slot].alive(generation).is_none() {
        // An earlier effect of the step ended the process.
        return;
    }
    match effect {
        Effect::Transmit { connection, bytes } => links::transmit(world, slot, connection, bytes),
        Effect::PauseReceive { connection, .. } => links::pause(world, slot, connection, true),
        Effect::ResumeReceive { connection } => links::pause(world, slot, connection, false),
        Effect::Close { connection } => links::close(world, slot, connection),
        Effect::Dial { dial, url } => {
            let at_us = world.now_us + 2 * world.network.latency_us();
            let ends = Event::DialEnds { member: slot, generation, dial, url };
            world.queue.push(at_us, ends);
        }
        Effect::Log { level, message, fields, .. } => log(world, slot, level, &message, &fields),
        Effect::ReadMetrics { token } => {
            let text = b"metrics\n".to_vec();
            cores::deliver_to_core(world, slot, core, Input::MetricsRead { token, text });
        }
        Effect::Token { .. } => unreachable!("no token is signed here"),
        Effect::Password { number, job } => {
            let outcome = password_outcome(job);
            cores::deliver_to_core(world, slot, core, Input::PasswordDone { number, outcome });
        }
        Effect::StoreOpen { .. } | Effect::StoreRemove { .. } | Effect::OfGroup { .. } => {
            unreachable!("no client creates a keyspace")
        }
        Effect::Serve => {
            world.checks.on_serving(&world.members, slot);
            world.members[slot].process_mut().is_serving = true;
            world.trace.log(Level::Faults, world.now_us, || format!("member {slot} serves"));
            disaster::on_serving(world, slot);
        }
        Effect::Stop => {
            let cores = &mut world.members[slot].process_mut().cores;
            cores[core].is_stopped = true;
            if !cores.iter().all(|core| core.is_stopped) {
                return;
            }
            world.trace.log(Level::Faults, world.now_us, || format!("member {slot} stopped"));
            lifecycle::end_process(world, slot, false);
            lifecycle::start_later(world, slot);
        }
        Effect::EndProcess if world.members[slot].is_removed => {
            lifecycle::end_process(world, slot, false);
            membership::on_removed_ended(world, slot);
            lifecycle::start_later(world, slot);
        }
        Effect::EndProcess => {
            let what = format!("member {slot} exited without having been removed");
            world.checks.report(Err(Violation::new("world", what)));
        }
        Effect::Fail { reason }
            if world.members[slot].standing == Standing::Impostor
                && reason.contains("another data directory") =>
        {
            lifecycle::end_process(world, slot, false);
            lifecycle::start_later(world, slot);
        }
        Effect::Fail { reason } => {
            let what = format!("member {slot} fails: {reason}");
            world.checks.report(Err(Violation::new("world", what)));
        }
        Effect::Forward { to, message } => cores::forward(world, slot, core, to, message),
        Effect::PageFetch { first, count, is_background } => {
            page_io::fetch(world, slot, first, count, is_background);
        }
        Effect::PageRead { id, first, count } => {
            page_io::read_directly(world, slot, DirectRead { id, first, count });
        }
        disk => disk_io::submit(world, slot, generation, disk),
    }
}

/// Handles a log line of a member: counts it, checks it, and follows role changes and removals.
fn log(
    world: &mut World,
    slot: usize,
    level: LogLevel,
    message: &str,
    fields: &[(&'static str, serde_json::Value)],
) {
    world.trace.log(Level::Faults, world.now_us, || {
        format!("member {slot} logs {level:?} {message} {fields:?}")
    });
    world.coverage.on_log(message, fields);
    if message.starts_with("repaired a corrupt page") {
        world.members[slot].process_mut().repairs += 1;
    }
    if message == REMOVED {
        membership::on_removal_logged(world, slot);
    }
    if message == "role changed" {
        world.members[slot].is_leading =
            fields.iter().any(|(name, value)| *name == "role" && value == "Leader");
        world.checks.on_role_changed(&world.members, slot);
        targeted::on_role_changed(world, slot);
    }
    world.checks.on_log_line(slot, level, message, fields);
}

/// The log line of a member that has learned of its removal.
const REMOVED: &str = "the member has been permanently removed from the cluster";
