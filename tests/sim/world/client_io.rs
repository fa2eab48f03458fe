//! Runs the simulated clients when their timers fire or their connections change, and carries out
//! their requests to the simulator.
//!
//! Most requests are to connect or to send bytes. One client acts as the operator and changes the
//! cluster's membership, so it can also ask to start a member or wipe a data directory.
//!
//! Invariants:
//! - A client affects the cluster only through its [`WorldRequest`]s.

use shard::input::{ConnectionId, ListenerKind};

use super::network::{End, Host};
use super::queue::Event;
use super::{World, hosting, links, membership};
use crate::clients::Clients;
use crate::clients::session::{Client, Context, WorldRequest};
use crate::clients::tenant::Tenant;

fn begin_connect(world: &mut World, client: usize, member: usize, listener: ListenerKind) {
    let slot = &mut world.clients.slots[client];
    slot.attempt += 1;
    slot.listener = listener;
    let attempt = slot.attempt;
    let at_us = world.now_us + 2 * world.network.latency_us();
    world.queue.push(at_us, Event::ConnectEnds { client, member, attempt });
}

/// Completes a client's attempt to connect, unless the client has given it up.
pub(crate) fn end_connect(world: &mut World, client: usize, slot: usize, attempt: u64) {
    if world.clients.slots[client].attempt != attempt {
        return;
    }
    let process = world.members[slot].process.as_ref();
    let listener = world.clients.slots[client].listener;
    let group = world.clients.tenants[world.clients.slots[client].tenant].group;
    let owner = group.port_owner();
    if !process.is_some_and(|it| it.serving.contains(&owner) || listener == ListenerKind::Peer)
        || group.hosted().is_some_and(|id| !hosting::admits(world, slot, id))
    {
        return with_client(world, client, |program, context, requests| {
            program.on_broken(context, requests);
        });
    }
    let number = world.clients.next_connection_number(slot);
    let theirs = links::accept(world, slot, owner, listener);
    let ours = End { host: Host::Client(client), connection: ConnectionId(number) };
    let link = links::register(world, [ours, theirs]);
    if listener == ListenerKind::Client {
        // HTTP has no checksums, so it cannot detect bytes dropped from a connection.
        world.network.make_lossless(link);
    }
    world.clients.slots[client].link = Some(link);
    with_client(world, client, |program, context, requests| {
        program.on_connected(number, context, requests);
    });
}

/// Wakes a client, if this is still its scheduled time.
pub(crate) fn on_timer(world: &mut World, client: usize) {
    if world.clients.slots[client].wake_us == Some(world.now_us) {
        world.clients.slots[client].wake_us = None;
        with_client(world, client, |program, context, requests| program.on_wake(context, requests));
    }
}

/// Calls `act` on a client, and then carries out the requests that the client made.
pub(crate) fn with_client(
    world: &mut World,
    client: usize,
    act: impl FnOnce(&mut dyn Client, &mut Context<'_>, &mut Vec<WorldRequest>),
) {
    if world.clients.slots[client].is_retired {
        return;
    }
    let mut requests = std::mem::take(&mut world.clients.requests);
    let Clients { slots, tenants, keyspaces, .. } = &mut world.clients;
    let Tenant { history, seen, .. } = &mut tenants[slots[client].tenant];
    let mut context = Context {
        now_us: world.now_us,
        present: world.members.present(),
        phase: world.phase,
        history,
        seen,
        keyspaces,
        trace: &mut world.trace,
        coverage: &mut world.coverage,
    };
    act(slots[client].program.as_client(), &mut context, &mut requests);
    for request in requests.drain(..) {
        handle_request(world, client, request);
    }
    world.clients.requests = requests;
}

fn handle_request(world: &mut World, client: usize, request: WorldRequest) {
    match request {
        WorldRequest::Connect(member, listener) => begin_connect(world, client, member, listener),
        WorldRequest::Send(bytes) => {
            if let Some(link) = world.clients.slots[client].link {
                world.network.transmit(link, 0, bytes, world.now_us, &mut world.queue);
            }
        }
        WorldRequest::HangUp => {
            world.clients.slots[client].attempt += 1;
            if let Some(link) = world.clients.slots[client].link.take() {
                let at_us = world.network.last_us(link, 0).max(world.now_us) + 1;
                world.queue.push(at_us, Event::Breaks { link });
            }
        }
        WorldRequest::Wake(at_us) => {
            world.clients.wake(client, at_us, world.now_us, &mut world.queue);
        }
        WorldRequest::RetireClients(name) => {
            retire(world, |tenant| tenant.selection.as_ref().is_some_and(|it| it.name == name))
        }
        WorldRequest::UpdateKeyspace(name) => super::hosting::update_keyspace(world, name),
        WorldRequest::Enroll(list) => membership::enroll(world, &list),
        WorldRequest::Wipe { id, expected } => membership::maybe_wipe(world, id, &expected),
    }
}

/// Stops the clients of some tenants, and breaks their connections.
pub(crate) fn retire(world: &mut World, is_chosen: impl Fn(&Tenant) -> bool) {
    for client in 0..world.clients.slots.len() {
        let slot = &mut world.clients.slots[client];
        if is_chosen(&world.clients.tenants[slot.tenant]) {
            (slot.is_retired, slot.attempt) = (true, slot.attempt + 1);
            for link in world.network.links_of(Host::Client(client)) {
                links::break_link(world, link);
            }
        }
    }
}
