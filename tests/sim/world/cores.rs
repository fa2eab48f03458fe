//! Simulates the event-loop threads ("cores") of a member's process. It schedules their steps
//! (passes of the event loop), routes inputs to them, and carries messages between them.
//!
//! Invariants:
//! - Each connection belongs to one core, which the connection's ID determines.
//! - Messages from one core to another arrive in order, each after a random delay.
//! - Pausing a process pauses all its cores.
//! - Each step returns an [`IoHint`] that says what I/O to do next, and the simulator follows it as
//!   the real server does. If the hint asks for backpressure or coalescing, the core receives no
//!   bytes from clients, while bytes from peers still arrive.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use engine::wal::writer::WalWrite;
use shard::Shard;
use shard::call::Message;
use shard::effect::{Effect, Effects};
use shard::input::{ConnectionId, CoreId, Input, ListenerKind};
use shard::io_policy::IoHint;

use super::group::Group;
use super::network::LinkId;
use super::process::core_of_host;
use super::queue::Event;
use super::{World, effects, hosting, page_io};
use crate::check::bounds::Bound;
use crate::clients::session::Phase;
use crate::coverage::Counter;

/// One core of a running process.
pub struct Core {
    /// The core's shard.
    pub shard: Shard,
    /// The inputs for the next step.
    pub inputs: Vec<Input>,
    /// The output of the last step.
    pub effects: Effects,
    /// The time of the next step, if one is scheduled.
    pub step_us: Option<u64>,
    /// The core has completed a clean stop.
    pub is_stopped: bool,
    /// The writes of the core's WAL in flight.
    pub wal_in_flight: VecDeque<WalWrite>,
    /// The evictions that the coverage includes.
    pub pages_evicted: u64,
    /// The repairs of corrupt pages that the core has logged.
    pub repairs: u64,
    /// The number of consecutive steps that each requested another step at once, or in the past.
    consecutive_steps: usize,
    /// The client connections whose bytes wait in their sockets until the core reads clients again,
    /// each as a link and its sending end.
    unread: BTreeSet<(LinkId, usize)>,
}

impl Core {
    /// A core that has not been stepped yet.
    pub fn new(shard: Shard) -> Core {
        Core {
            shard,
            inputs: Vec::new(),
            effects: Effects::default(),
            step_us: None,
            is_stopped: false,
            wal_in_flight: VecDeque::new(),
            pages_evicted: 0,
            repairs: 0,
            consecutive_steps: 0,
            unread: BTreeSet::new(),
        }
    }
}

/// The messages in flight between the cores of a process, by sender and receiver.
#[derive(Debug, Default)]
pub struct Mesh {
    channels: BTreeMap<(usize, usize), Channel>,
}

#[derive(Debug, Default)]
struct Channel {
    batches: VecDeque<Vec<Message>>,
    last_us: u64,
}

/// Steps a core, if this is still its scheduled time, and performs the effects.
pub(crate) fn step(world: &mut World, slot: usize, generation: u64, number: usize) {
    let now_us = world.now_us;
    let member = &mut world.members[slot];
    let local_us = member.clock.local_us(now_us);
    let clock = member.clock;
    let Some(process) = member.alive(generation) else { return };
    let paused_until_us = process.paused_until_us;
    let core = &mut process.cores[number];
    if core.step_us != Some(now_us) {
        return;
    }
    core.step_us = None;
    if now_us < paused_until_us {
        return wake_core(world, slot, number, paused_until_us);
    }
    core.effects.begin_step();
    let inputs = core.inputs.len();
    core.shard.step(local_us, &mut core.inputs, &mut core.effects);
    assert!(core.inputs.is_empty(), "a step takes all inputs");
    // Recycle receive buffers as send buffers. The real driver supplies buffers that it has
    // sent.
    for mut bytes in core.effects.spent_inputs.drain(..) {
        if core.effects.spare_outputs.len() < EMPTIED_MAX {
            bytes.clear();
            core.effects.spare_outputs.push(bytes);
        }
    }
    let mut effects = std::mem::take(&mut core.effects.list);
    let wake_us = core.effects.wake_at_us.map(|local_us| clock.world_us(local_us));
    let hint = core.effects.hint;
    world.coverage.on_hint(hint);
    if hint == IoHint::WriteFirst {
        send_after_wal_write(&mut effects);
    }
    if reads_clients(hint, local_us) {
        while let Some((link, from_end)) = core.unread.pop_first() {
            world.queue.push(now_us, Event::Arrives { link, from_end });
        }
    }
    let steps_again = hint.steps_again();
    let is_due = core.effects.wake_at_us.is_some_and(|at_us| at_us < local_us);
    core.consecutive_steps = if steps_again || is_due { core.consecutive_steps + 1 } else { 0 };
    let consecutive_steps = core.consecutive_steps;
    let core_id = (number as u64) << 48 | (slot as u64) << 32;
    let summary = core_id | (inputs as u64) << 16 | effects.len() as u64;
    world.trace.mix(now_us, 1, summary, &[]);
    world.checks.check_bound(slot, Bound::Effects, effects.len());
    world.checks.check_bound(slot, Bound::ConsecutiveSteps, consecutive_steps);
    if let Some(group) = world.plan.owners().get(number) {
        page_io::on_step(world, slot, *group);
    }
    hosting::on_step(world, slot, number);
    for effect in effects.drain(..) {
        effects::submit(world, slot, generation, number, effect);
    }
    if let Some(process) = world.members[slot].alive(generation) {
        process.cores[number].effects.list = effects;
    }
    let is_overloaded = world.plan.has_watch_overload && world.phase == Phase::Faults;
    if is_overloaded {
        world.checks.on_overloaded_step(slot, &world.members[slot], now_us);
    }
    if steps_again {
        wake_core(
            world,
            slot,
            number,
            now_us + if is_overloaded { OVERLOADED_STEP_US } else { STEP_US },
        );
    }
    let coalesce_end_us = match hint {
        IoHint::Coalesce { until_us } => Some(clock.world_us(until_us)),
        _ => None,
    };
    if let Some(wake_us) = wake_us.into_iter().chain(coalesce_end_us).min() {
        wake_core(world, slot, number, wake_us.max(now_us + STEP_US));
    }
}

/// Whether a core whose last step gave `hint` reads client sockets at its local time `now_us`.
fn reads_clients(hint: IoHint, now_us: u64) -> bool {
    match hint {
        IoHint::Wait | IoHint::Continue | IoHint::WriteFirst => true,
        IoHint::Coalesce { until_us } => until_us <= now_us,
        IoHint::Backpressure => false,
    }
}

/// Moves the sends and closes that precede a step's WAL write to just after it.
fn send_after_wal_write(effects: &mut [Effect]) {
    if let Some(write) = effects.iter().position(|effect| matches!(effect, Effect::WalWrite(_))) {
        effects[..=write].sort_by_key(|effect| {
            matches!(effect, Effect::Transmit { .. } | Effect::Close { .. } | Effect::Abort { .. })
        });
    }
}

/// Returns true if `connection` is a client's and its core reads no client now. The bytes from
/// `from_end` of `link` must then stay in the network, and arrive again when it reads clients.
pub(crate) fn postpones_read(
    world: &mut World,
    slot: usize,
    connection: ConnectionId,
    link: LinkId,
    from_end: usize,
) -> bool {
    let local_us = world.members[slot].clock.local_us(world.now_us);
    let process = world.members[slot].process_mut();
    let number = core_of(connection, process.cores.len());
    let core = &mut process.cores[number];
    if reads_clients(core.effects.hint, local_us) || !process.clients.contains(&connection) {
        return false;
    }
    core.unread.insert((link, from_end));
    world.coverage.add(Counter::ReadPostponed);
    true
}

/// Schedules a step of every core of a process at `at_us` or earlier.
pub(crate) fn wake(world: &mut World, slot: usize, at_us: u64) {
    let cores = world.members[slot].process.as_ref().map_or(0, |process| process.cores.len());
    (0..cores).for_each(|core| wake_core(world, slot, core, at_us));
}

fn wake_core(world: &mut World, slot: usize, number: usize, at_us: u64) {
    let generation = world.members[slot].generation;
    let Some(process) = &mut world.members[slot].process else { return };
    let core = &mut process.cores[number];
    if core.step_us.is_none_or(|step_us| at_us < step_us) {
        core.step_us = Some(at_us);
        world.queue.push(at_us, Event::Step { member: slot, generation, core: number });
    }
}

/// Delivers an input to the right core: the one with the connection, all of them for a
/// shutdown, and otherwise the one that owns the default keyspace.
pub(crate) fn deliver(world: &mut World, slot: usize, input: Input) {
    let Some(process) = &world.members[slot].process else { return };
    let count = process.cores.len();
    match input {
        Input::ShutdownRequested => {
            (0..count)
                .for_each(|core| deliver_to_core(world, slot, core, Input::ShutdownRequested));
        }
        Input::Accepted { connection, .. }
        | Input::Received { connection, .. }
        | Input::Transmitted { connection, .. }
        | Input::Closed { connection } => {
            deliver_to_core(world, slot, core_of(connection, count), input);
        }
        other => deliver_to_core(world, slot, OWNER, other),
    }
}

/// Delivers an input to one core, and schedules its step.
pub(crate) fn deliver_to_core(world: &mut World, slot: usize, core: usize, input: Input) {
    let Some(process) = &mut world.members[slot].process else { return };
    process.cores[core].inputs.push(input);
    let delay_us = world.random.between(1, STEP_US);
    wake_core(world, slot, core, world.now_us + delay_us);
}

/// Reports that a socket accepted bytes. As in the real driver, the core normally learns this
/// at its next step, and is woken only if it may be waiting to send more.
pub(crate) fn deliver_transmitted(
    world: &mut World,
    slot: usize,
    connection: ConnectionId,
    size_bytes: usize,
    was_blocked: bool,
) {
    let Some(process) = &mut world.members[slot].process else { return };
    let core = core_of(connection, process.cores.len());
    process.cores[core].inputs.push(Input::Transmitted { connection, size_bytes });
    if was_blocked || DEFERRED_BYTES_MAX <= size_bytes {
        let delay_us = world.random.between(1, STEP_US);
        wake_core(world, slot, core, world.now_us + delay_us);
    }
}

/// Delivers the completion of one of a group's effects.
pub(crate) fn deliver_to_group(world: &mut World, slot: usize, group: Group, input: Input) {
    let Some(process) = &world.members[slot].process else { return };
    let input = match group {
        Group::Default | Group::Fixed => input,
        Group::Hosted(group) => Input::OfGroup { group, input: Box::new(input) },
    };
    deliver_to_core(world, slot, process.core_of(group), input);
}

/// The core that accepts a connection on a port of `owner`. Any host may get a client of the
/// default keyspace's ports.
pub(crate) fn accepting_core(
    world: &mut World,
    slot: usize,
    owner: Group,
    listener: ListenerKind,
) -> usize {
    let process = world.members[slot].process_mut();
    if owner == Group::Default && listener != ListenerKind::Peer && 1 < process.hosts() {
        return core_of_host(process.owners, world.random.slot(process.hosts()));
    }
    process.core_of(owner)
}

/// Allocates the ID of a new connection of `core`.
pub(crate) fn next_connection(world: &mut World, slot: usize, core: usize) -> ConnectionId {
    let process = world.members[slot].process_mut();
    let number = process.next_connection;
    process.next_connection += 1;
    ConnectionId(number * process.cores.len() as u64 + core as u64)
}

/// Sends a batch of messages from one core to another.
pub(crate) fn forward(
    world: &mut World,
    slot: usize,
    from: usize,
    to: CoreId,
    messages: Vec<Message>,
) {
    world.coverage.add(Counter::CrossCoreMessage);
    let delay_us = match world.random.chance(BUSY_PERMILLE) {
        true => world.random.between(1, BUSY_US_MAX),
        false => world.random.between(1, STEP_US),
    };
    let (now_us, generation) = (world.now_us, world.members[slot].generation);
    let to = usize::from(to.0);
    let process = world.members[slot].process_mut();
    assert!(from != to && to < process.cores.len());
    let channel = process.mesh.channels.entry((from, to)).or_default();
    channel.batches.push_back(messages);
    channel.last_us = channel.last_us.max(now_us + delay_us);
    let at_us = channel.last_us;
    world.queue.push(at_us, Event::Forwarded { member: slot, generation, from, to });
}

/// Delivers the oldest batch in flight between two cores.
pub(crate) fn end_forward(world: &mut World, slot: usize, generation: u64, from: usize, to: usize) {
    let Some(process) = world.members[slot].alive(generation) else { return };
    let channel = process.mesh.channels.get_mut(&(from, to));
    let messages = channel.and_then(|channel| channel.batches.pop_front()).expect("it was sent");
    let from = CoreId(from as u16);
    deliver_to_core(world, slot, to, Input::Forwarded { from, messages });
}

fn core_of(connection: ConnectionId, count: usize) -> usize {
    (connection.0 % count as u64) as usize
}

/// The core that owns the default keyspace and listens on the peer port.
const OWNER: usize = 0;
/// The simulated duration of a step.
const STEP_US: u64 = 10;
/// The same for a step that leaves work undone, while the cores are too slow for their watches.
const OVERLOADED_STEP_US: u64 = 2_000;
/// The maximum number of spare send buffers per core.
const EMPTIED_MAX: usize = 16;
/// A socket that accepts at least this many bytes wakes its core, as in the real driver.
const DEFERRED_BYTES_MAX: usize = 32 << 10;
/// The share of cross-core messages that find the receiver busy, and the longest such delay.
const BUSY_PERMILLE: u64 = 50;
const BUSY_US_MAX: u64 = 3_000;
