//! Performs the actions that a simulated member requests, such as sending bytes or writing a log
//! line, in place of the real server's I/O code. These actions are called effects. Those that
//! concern the disk are passed to `disk_io`, `page_io` and `spill_io`.

use crate::clients::auth_switch::with_any_password;
use crate::standby;
use api::ClusterVersion;
use shard::call::SOURCE_THREAD;
use shard::effect::{Effect, LogLevel};
use shard::input::Input;
use shard::metrics::Scalar;

use super::disk_io::Requester;
use super::group::Group;
use super::page_io::{self, DirectRead};
use super::process::{Process, Standing};
use super::queue::Event;
use super::{World, cores, disk_io, hosting, lifecycle, links, membership, spill_io};
use crate::check::Violation;
use crate::faults::{copy, decay, disaster, latent, targeted};
use crate::member::password_outcome;
use crate::trace::Level;

/// Performs one effect of a step.
pub(crate) fn submit(world: &mut World, slot: usize, generation: u64, core: usize, effect: Effect) {
    // An earlier effect of the step may have ended the process.
    let Some(process) = world.members[slot].alive(generation) else { return };
    let served = process.served_by(core);
    match effect {
        Effect::Transmit { connection, bytes } => links::transmit(world, slot, connection, bytes),
        Effect::PauseReceive { connection, .. } => links::pause(world, slot, connection, true),
        Effect::ResumeReceive { connection } => links::pause(world, slot, connection, false),
        Effect::Close { connection } | Effect::Abort { connection } => {
            links::close(world, slot, connection)
        }
        Effect::Dial { dial, url } => {
            let at_us = world.now_us + 2 * world.network.latency_us();
            let ends = Event::DialEnds { member: slot, generation, core, dial, url };
            world.queue.push(at_us, ends);
        }
        Effect::Log { level, message, fields, .. } => {
            log(world, (slot, core), level, &message, &fields)
        }
        Effect::HandOver { connection, to, bytes } => {
            links::hand_over(world, slot, connection, to.0.into(), bytes)
        }
        Effect::MoveSession { connection, to, session } => {
            links::move_session(world, slot, connection, (core, to.0.into()), session);
        }
        Effect::Audit(_) => unreachable!("the audit log is off here"),
        Effect::ReadMetrics { token } => {
            let text = b"metrics\n".to_vec();
            cores::deliver_to_core(world, slot, core, Input::MetricsRead { token, text });
        }
        Effect::StoreOpen { group, install } => hosting::open_store(world, slot, group, install),
        Effect::StoreRemove { group } => hosting::remove_store(world, slot, group),
        Effect::OfGroup { group, effect } => {
            assert!(effect.is_of_replica());
            submit_for(world, Requester { slot, core, group: Group::Hosted(group) }, *effect);
        }
        Effect::Starting(_) => {}
        Effect::Serve => {
            world.checks.on_serving(&world.members, slot);
            world
                .trace
                .log(Level::Faults, world.now_us, || format!("member {slot} serves {served}"));
            let process = world.members[slot].process_mut();
            let version = process.cores[core].shard.metrics().value(Scalar::ClusterVersion);
            if version < ClusterVersion::OLDEST_SERVED.number().into() {
                let what = format!("member {slot} serves {served} at cluster version {version}");
                world.checks.report(Err(Violation::new("versions", what)));
            }
            process.serving.insert(served);
            if process.serving.len() == process.owners.len() {
                disaster::on_serving(world, slot);
            }
        }
        Effect::Stop => {
            let cores = &mut world.members[slot].process_mut().cores;
            cores[core].is_stopped = true;
            if !cores.iter().all(|core| core.is_stopped) {
                return;
            }
            world.trace.log(Level::Faults, world.now_us, || format!("member {slot} stopped"));
            world.members[slot].disk.last_stop = shard::settle::LastStop::Clean;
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
        Effect::EndAsCopy => copy::on_ended(world, slot),
        Effect::EndAsPossibleCopy => copy::on_ended_unmarked(world, slot),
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
        Effect::Forward { to: SOURCE_THREAD, messages } => {
            messages.into_iter().for_each(|message| standby::on_message(world, slot, message))
        }
        Effect::Forward { to, messages } => cores::forward(world, slot, core, to, messages),
        effect => submit_for(world, Requester { slot, core, group: served }, effect),
    }
}

/// Performs an effect on a core's WAL, or one that a group's replica has requested.
fn submit_for(world: &mut World, by: Requester, effect: Effect) {
    let Requester { slot, group, .. } = by;
    match effect {
        Effect::Token { .. } => unreachable!("no token is signed here"),
        Effect::Password { number, job } => {
            let outcome = password_outcome(with_any_password(job));
            cores::deliver_to_group(world, slot, group, Input::PasswordDone { number, outcome });
        }
        Effect::PageFetch { first, count, is_background } => {
            page_io::fetch(world, (slot, group), first, count, is_background);
        }
        Effect::PageRead { id, first, count } => {
            page_io::read_directly(world, slot, group, DirectRead { id, first, count });
        }
        // The simulated kernel drops mapped and unmapped pages alike.
        Effect::MapCached { .. } => {}
        Effect::Spill { number, job } => spill_io::submit(world, (slot, group), number, job),
        Effect::Digest { number, job } => {
            spill_io::submit_digest(world, (slot, group), number, job)
        }
        Effect::SpillClose { number } => {
            world.members[slot].process_mut().tally(group).spill_files.remove(&number);
        }
        disk => disk_io::submit(world, by, disk),
    }
}

/// Handles a log line of a member: counts it, checks it, and follows role changes and removals.
fn log(
    world: &mut World,
    (slot, core): (usize, usize),
    level: LogLevel,
    message: &str,
    fields: &[(&'static str, serde_json::Value)],
) {
    world.trace.log(Level::Faults, world.now_us, || {
        format!("member {slot} logs on core {core} {level:?} {message} {fields:?}")
    });
    world.coverage.on_log(message, fields);
    if latent::is_expected_failure(world, slot, message, fields) {
        return latent::lose_member(world, slot, &message);
    }
    if decay::is_right_tie(world, slot, message, fields)
        || copy::is_right_refusal(&world.members, message, fields)
    {
        return;
    }
    world.checks.on_log_line(slot, level, message, fields);
    let Some(group) = group_of(world.members[slot].process_mut(), core, fields) else { return };
    if group == Group::Default {
        super::erasure::on_log_line(world, slot, message);
    }
    if message.starts_with("repaired a corrupt page")
        || message.contains("rebuilding it from the log")
    {
        world.members[slot].process_mut().cores[core].repairs += 1;
    }
    if message == REMOVED && group == Group::Default {
        membership::on_removal_logged(world, slot);
    }
    if message == "role changed" {
        if group == Group::Default {
            world.members[slot].is_leading =
                fields.iter().any(|(name, value)| *name == "role" && value == "Leader");
        }
        world.checks.on_role_changed(&world.members, (slot, group));
        targeted::on_role_changed(world, slot, group);
    }
}

/// The group that has logged a line with these fields, unless it has stopped since.
fn group_of(
    process: &Process,
    core: usize,
    fields: &[(&'static str, serde_json::Value)],
) -> Option<Group> {
    let field = |wanted| fields.iter().find(|(name, _)| *name == wanted).map(|(_, value)| value);
    let Some(name) = field("keyspace") else { return Some(process.served_by(core)) };
    let shard = field("shard").and_then(serde_json::Value::as_u64).unwrap_or_default();
    let mut replicas = process.hosted().filter(|it| *name == it.hosted.keyspace.name);
    replicas.find(|it| u64::from(it.hosted.shard) == shard).map(|it| Group::Hosted(it.id))
}

/// The log line of a member that has learned of its removal.
const REMOVED: &str = "the member has been permanently removed from the cluster";
