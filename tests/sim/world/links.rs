//! Connects member processes and clients to the simulated network: opens and closes their
//! connections, and delivers arriving bytes to them. A link is the network's record of one
//! connection.

use shard::MovedSession;
use shard::input::{ConnectionId, DialFailure, DialId, Input, ListenerKind};

use super::group::Group;
use super::network::{End, Host, LinkId};
use super::queue::Event;
use super::{World, client_io, cores};
use crate::check::bounds::Bound;
use crate::coverage::Counter;

/// Sends bytes on a member's connection.
pub(crate) fn transmit(world: &mut World, slot: usize, connection: ConnectionId, bytes: Vec<u8>) {
    let Some(&(link, end)) = world.members[slot].process_mut().links.get(&connection) else {
        return;
    };
    let taken = world.network.transmit(link, end, bytes, world.now_us, &mut world.queue);
    if 0 < taken {
        cores::deliver_transmitted(world, slot, connection, taken, false);
    }
    let unsent_bytes = world.network.unsent_bytes(link, end);
    world.checks.check_bound(slot, Bound::UnsentBytes, unsent_bytes);
}

/// Stops or resumes reading from a member's connection.
pub(crate) fn pause(world: &mut World, slot: usize, connection: ConnectionId, is_paused: bool) {
    let Some(&(link, end)) = world.members[slot].process_mut().links.get(&connection) else {
        return;
    };
    world.network.pause(link, end, is_paused, world.now_us, &mut world.queue);
}

/// Closes a member's connection once its bytes are sent, or after a timeout.
pub(crate) fn close(world: &mut World, slot: usize, connection: ConnectionId) {
    let Some(&(link, end)) = world.members[slot].process_mut().links.get(&connection) else {
        return;
    };
    if world.network.is_dead(link, end) {
        world.members[slot].process_mut().links.remove(&connection);
        return cores::deliver(world, slot, Input::Closed { connection });
    }
    let (at_us, event) = match world.network.close(link, end) {
        true => {
            let at_us = world.network.last_us(link, end).max(world.now_us) + 1;
            (at_us, Event::Breaks { link })
        }
        false => (world.now_us + CLOSE_US_MAX, Event::CloseEnds { link, end }),
    };
    world.queue.push(at_us, event);
}

/// Delivers the bytes that are due in one direction of a link.
pub(crate) fn arrive(world: &mut World, link: LinkId, from_end: usize) {
    let Some(ends) = world.network.ends(link) else { return };
    let receiver = ends[1 - from_end];
    if let Host::Member(slot) = receiver.host
        && has_link(world, slot, receiver.connection, link)
        && cores::postpones_read(world, slot, receiver.connection, link, from_end)
    {
        return;
    }
    let now_us = world.now_us;
    let mut arrivals = std::mem::take(&mut world.arrivals);
    let queue = &mut world.queue;
    let taken = world.network.arrive(link, from_end, now_us, &mut arrivals, queue);
    if let (Host::Member(slot), true) = (ends[from_end].host, 0 < taken) {
        on_taken(world, slot, link, from_end, ends[from_end].connection, taken);
    }
    for arrival in arrivals.drain(..) {
        world.trace.mix(now_us, 2, link.0 << 1 | from_end as u64, &arrival.bytes);
        if world.network.is_closing(link, 1 - from_end) {
            continue;
        }
        match arrival.end.host {
            Host::Member(slot) => {
                let connection = arrival.end.connection;
                if has_link(world, slot, connection, link) {
                    let bytes = arrival.bytes;
                    cores::deliver(world, slot, Input::Received { connection, bytes });
                }
            }
            Host::Client(client) if world.clients.slots[client].link == Some(link) => {
                client_io::with_client(world, client, |program, context, requests| {
                    program.on_bytes(&arrival.bytes, context, requests);
                });
            }
            Host::Client(_) => {}
        }
    }
    world.arrivals = arrivals;
}

/// Called when a member's socket accepts bytes that had been waiting.
fn on_taken(
    world: &mut World,
    slot: usize,
    link: LinkId,
    end: usize,
    connection: ConnectionId,
    size_bytes: usize,
) {
    if has_link(world, slot, connection, link) {
        cores::deliver_transmitted(world, slot, connection, size_bytes, true);
    }
    if world.network.is_closing(link, end) && world.network.unsent_bytes(link, end) == 0 {
        let at_us = world.network.last_us(link, end).max(world.now_us) + 1;
        world.queue.push(at_us, Event::Breaks { link });
    }
}

/// Reschedules the end of closing connections, whose last bytes arrive sooner once the network
/// faults are removed.
pub(crate) fn hurry_closes(world: &mut World) {
    for link in world.network.links() {
        let Some(ends) = world.network.ends(link) else { continue };
        for (number, end) in ends.iter().enumerate() {
            let is_closed = match end.host {
                Host::Member(_) => {
                    world.network.is_closing(link, number)
                        && world.network.unsent_bytes(link, number) == 0
                }
                Host::Client(client) => world.clients.slots[client].link != Some(link),
            };
            if is_closed {
                let at_us = world.network.last_us(link, number).max(world.now_us) + 1;
                world.queue.push(at_us, Event::Breaks { link });
            }
        }
    }
}

fn has_link(world: &World, slot: usize, connection: ConnectionId, link: LinkId) -> bool {
    let process = world.members[slot].process.as_ref();
    let known = process.and_then(|process| process.links.get(&connection));
    known.is_some_and(|(known, _)| *known == link)
}

/// Breaks a connection and notifies both ends.
pub(crate) fn break_link(world: &mut World, link: LinkId) {
    let Some(ends) = world.network.remove(link) else { return };
    world.trace.mix(world.now_us, 3, link.0, &[]);
    for end in ends {
        match end.host {
            Host::Member(slot) => {
                if has_link(world, slot, end.connection, link) {
                    let process = world.members[slot].process.as_mut().expect("it has the link");
                    process.links.remove(&end.connection);
                    process.clients.remove(&end.connection);
                    cores::deliver(world, slot, Input::Closed { connection: end.connection });
                }
            }
            Host::Client(client) if world.clients.slots[client].link == Some(link) => {
                world.clients.slots[client].link = None;
                client_io::with_client(world, client, |program, context, requests| {
                    program.on_broken(context, requests);
                });
            }
            Host::Client(_) => {}
        }
    }
}

/// Creates a member's end of a connection that it accepts on a port of `owner`.
pub(crate) fn accept(world: &mut World, slot: usize, owner: Group, listener: ListenerKind) -> End {
    let core = cores::accepting_core(world, slot, owner, listener);
    let connection = cores::next_connection(world, slot, core);
    if listener != ListenerKind::Peer {
        world.members[slot].process_mut().clients.insert(connection);
    }
    cores::deliver(world, slot, Input::Accepted { connection, listener });
    End { host: Host::Member(slot), connection }
}

/// Moves a peer's connection to another core, which accepts it and reads `bytes` first.
pub(crate) fn hand_over(
    world: &mut World,
    slot: usize,
    old: ConnectionId,
    to: usize,
    bytes: Vec<u8>,
) {
    let Some(connection) = reassign(world, slot, old, to) else { return };
    world.coverage.add(Counter::HandOver);
    cores::deliver(world, slot, Input::Accepted { connection, listener: ListenerKind::Peer });
    cores::deliver(world, slot, Input::Received { connection, bytes });
}

/// Moves a client's connection from one core to another. Sometimes the other cannot take it, and it
/// comes back.
pub(crate) fn move_session(
    world: &mut World,
    slot: usize,
    old: ConnectionId,
    (from, to): (usize, usize),
    session: Box<MovedSession>,
) {
    let to = if world.random.chance(MOVE_REFUSED_PERMILLE) { from } else { to };
    let Some(connection) = reassign(world, slot, old, to) else { return };
    world.coverage.add(Counter::SessionMoved);
    cores::deliver_to_core(world, slot, to, Input::SessionMoved { connection, session });
    let inputs = &mut world.members[slot].process_mut().cores[from].inputs;
    let mut size_bytes = 0;
    inputs.retain(|input| match input {
        Input::Transmitted { connection, size_bytes: sent } if *connection == old => {
            size_bytes += sent;
            false
        }
        _ => true,
    });
    if 0 < size_bytes {
        cores::deliver(world, slot, Input::Transmitted { connection, size_bytes });
    }
}

/// Gives a connection a new ID on the core `to`, unless it has closed.
fn reassign(world: &mut World, slot: usize, old: ConnectionId, to: usize) -> Option<ConnectionId> {
    let connection = cores::next_connection(world, slot, to);
    let process = world.members[slot].process_mut();
    let (link, end) = process.links.remove(&old)?;
    process.links.insert(connection, (link, end));
    if process.clients.remove(&old) {
        process.clients.insert(connection);
    }
    world.network.rename(link, end, connection);
    Some(connection)
}

/// Creates a link between two ends, and records it in the processes that own them.
pub(crate) fn register(world: &mut World, ends: [End; 2]) -> LinkId {
    let link = world.network.connect(ends);
    for (number, end) in ends.iter().enumerate() {
        if let Host::Member(slot) = end.host {
            let process = world.members[slot].process.as_mut().expect("it has just accepted");
            process.links.insert(end.connection, (link, number));
        }
    }
    link
}

/// Completes a member's dial to a peer, with a connection or a failure.
pub(crate) fn end_dial(
    world: &mut World,
    slot: usize,
    generation: u64,
    (core, dial): (usize, DialId),
    url: &str,
) {
    if world.members[slot].alive(generation).is_none() {
        return;
    }
    let Some(target) = world.members.slot_at(url) else {
        let failure = DialFailure::Unreachable;
        return cores::deliver_to_core(world, slot, core, Input::DialFailed { dial, failure });
    };
    let (from, to) = (Host::Member(slot), Host::Member(target));
    let is_silent = world.network.is_cut(from, to)
        || world.network.is_cut(to, from)
        || !world.members[target].has_power;
    if is_silent {
        let at_us = world.now_us + shard::limits::DIAL_TIMEOUT_US / 2;
        return world.queue.push(at_us, Event::DialFails { member: slot, generation, core, dial });
    }
    if world.members[target].process.is_none() {
        let failure = DialFailure::Refused;
        return cores::deliver_to_core(world, slot, core, Input::DialFailed { dial, failure });
    }
    let theirs = accept(world, target, Group::Default, ListenerKind::Peer);
    let connection = cores::next_connection(world, slot, core);
    let ours = End { host: from, connection };
    register(world, [ours, theirs]);
    cores::deliver_to_core(world, slot, core, Input::Dialed { dial, connection });
}

/// The share of moving connections that find the other core's queue full.
const MOVE_REFUSED_PERMILLE: u64 = 100;
/// The longest time for which unsent bytes delay a close.
const CLOSE_US_MAX: u64 = 1_000_000;
