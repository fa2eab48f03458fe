//! Opens and removes the files of *hosted* groups, those of the keyspaces that clients create, and
//! observes these groups while they run.
//!
//! Invariants:
//! - A keyspace gets its clients as soon as any member runs one of its groups.
//! - Files are removed only when the removal completes, so a crash before that leaves them.

use api::keyspace::{GroupKey, HostedId, SettingsChange};
use api::policy::{Configuration, INHERITED_HASH, PolicyChange, RecordChange, Root};
use engine::wal::record::Install;
use shard::call::{Call, Claim, GroupAction, GroupCall, KeyspaceCall, Message, Origin};
use shard::input::{ConnectionId, CoreId, Input};

use super::group::Group;
use super::network::Host;
use super::queue::Event;
use super::{World, boot, cores, disk_io, hosted_checks, lifecycle, links, page_io, protection};
use crate::check::log_lines::Cause;
use crate::clients::session::Phase;
use crate::coverage::Counter;
use crate::trace::Level;

/// The end of an operation on a hosted group's files.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum StoreEvent {
    Opened { id: HostedId, install: Option<Install> },
    Removed { id: HostedId },
}

/// Begins to open a group's files, and creates them if necessary.
pub(crate) fn open_store(world: &mut World, slot: usize, id: HostedId, install: Option<Install>) {
    let group = Group::Hosted(id);
    world.trace.log(Level::Faults, world.now_us, || format!("member {slot} opens {group}"));
    let checked = world.checks.hosted.on_open(slot, id);
    world.checks.report(checked);
    world.members[slot].disk.stores.entry(group).or_default();
    schedule(world, slot, StoreEvent::Opened { id, install });
}

/// Begins to remove a group's files.
pub(crate) fn remove_store(world: &mut World, slot: usize, id: HostedId) {
    let group = Group::Hosted(id);
    world.trace.log(Level::Faults, world.now_us, || format!("member {slot} removes {group}"));
    world.checks.hosted.on_remove(slot, id);
    let checked = world.clients.keyspaces.on_dropped(id.created_index());
    world.checks.report(checked);
    schedule(world, slot, StoreEvent::Removed { id });
}

fn schedule(world: &mut World, slot: usize, event: StoreEvent) {
    let at_us = world.now_us + disk_io::sync_us(world, slot);
    let generation = world.members[slot].generation;
    world.queue.push(at_us, Event::Store { member: slot, generation, event: Box::new(event) });
}

/// Completes an operation and reports it to the process.
pub(crate) fn complete(world: &mut World, slot: usize, generation: u64, event: StoreEvent) {
    let member = &mut world.members[slot];
    let Some(process) = member.alive(generation) else { return };
    let (StoreEvent::Opened { id, .. } | StoreEvent::Removed { id }) = event;
    let (group, core) = (Group::Hosted(id), process.core_of(Group::Hosted(id)));
    match event {
        StoreEvent::Opened { install, .. } => {
            let Some(files) = member.disk.stores.get_mut(&group) else { return };
            files.finish_install(install);
            let (map, meta_pages) = boot::map_store(member, group);
            member.process_mut().cores[core].shard.on_store_opened(id, Box::new(map), meta_pages);
            world.coverage.add(Counter::GroupOpened);
            cores::wake(world, slot, world.now_us + 1);
        }
        StoreEvent::Removed { .. } => {
            member.disk.stores.remove(&group);
            member.page_cache.remove(&group);
            world.coverage.add(Counter::GroupRemoved);
            cores::deliver_to_core(world, slot, core, Input::StoreRemoved { group: id });
        }
    }
}

/// Examines the hosted groups of a core after its step.
pub(crate) fn on_step(world: &mut World, slot: usize, core: usize) {
    if world.plan.keyspaces.is_none() {
        return;
    }
    let shard = &world.members[slot].process_mut().cores[core].shard;
    let replicas: Vec<_> = shard.hosted_replicas().map(|it| (it.id, it.is_quiescent())).collect();
    let is_certain = world.clients.keyspaces.is_protection_certain;
    let checked = shard.hosted_replicas().try_for_each(|it| {
        hosted_checks::check_secrets(&it)?;
        if is_certain { world.checks.protection.check(&it) } else { Ok(()) }
    });
    world.checks.report(checked);
    protection::operate(world);
    for (id, is_quiescent) in replicas {
        if !world.clients.keyspaces.is_known(id.created_index()) {
            let replica = world.members[slot].process_mut().replica(id).expect("it runs");
            let record = replica.hosted.keyspace.clone();
            world.trace.log(Level::Faults, world.now_us, || format!("{record:?} exists"));
            world.coverage.add(Counter::KeyspaceCreated);
            let first = world.clients.slots.len();
            world.clients.add_keyspace(&world.plan, record, world.now_us, &mut world.random);
            world.wake_clients(first);
        }
        if is_quiescent && Phase::Quiet <= world.phase {
            let is_first = world.checks.hosted.on_quiescent(slot, id);
            world.coverage.add_many(Counter::GroupQuiescent, is_first.into());
        }
        page_io::on_step(world, slot, Group::Hosted(id));
    }
}

/// Whether a client of `id` may connect to the member in `slot`. A lagging member would take the name
/// of a keyspace that was created again for the dropped one, whose calls have another history.
pub(crate) fn admits(world: &World, slot: usize, id: HostedId) -> bool {
    let serves = || Some(world.members[slot].process.as_ref()?.replica(id)?.is_serving);
    !world.clients.keyspaces.has_reused_name(id.created_index()) || serves() == Some(true)
}

/// What its peers see of a member that is lost for good. Consecutive seeds take turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Its connections stay open, so only the missing heartbeats show the loss.
    Silent,
    /// Its connections close, and dials are refused.
    Process,
    /// Its connections close, and dials time out.
    Machine,
}

impl Loss {
    /// Every kind.
    pub const ALL: [Loss; 3] = [Loss::Silent, Loss::Process, Loss::Machine];
}

/// Ends one member for good while its groups are quiescent, if the others have a quorum in all of them.
/// Returns whether it has.
pub(crate) fn lose_member(world: &mut World) -> bool {
    let members = &world.members;
    let survives = |group: Group| {
        let voters = members.configuration(group).map(|it| it.voters).unwrap_or_default();
        let is_voter =
            |slot: &&usize| voters.iter().any(|it| it.0 == members[**slot].config.member_id);
        2 < voters.len() && members.present().iter().filter(is_voter).count() == voters.len()
    };
    if world.plan.has_corruption() || !members.stored_groups().into_iter().all(survives) {
        return false;
    }
    let slot = *world.random.pick(members.present());
    let loss = Loss::ALL[world.plan.seed as usize % Loss::ALL.len()];
    world
        .trace
        .log(Level::Faults, world.now_us, || format!("member {slot} is lost for good: {loss:?}"));
    world.coverage.add(Counter::QuiescentMemberLost);
    world.checks.expect_warnings(Cause::Disruption);
    world.members.dismiss(slot);
    if loss == Loss::Silent {
        world.members[slot].process = None;
        for link in world.network.links_of(Host::Member(slot)) {
            if world.network.ends(link).is_some_and(|ends| matches!(ends[0].host, Host::Client(_)))
            {
                links::break_link(world, link);
            }
        }
    } else {
        lifecycle::end_process(world, slot, false);
    }
    world.members[slot].has_power = loss == Loss::Process;
    true
}

/// Gives a keyspace a new quota and limits that it will not reach, resets its root without changing the
/// password, and starts a survey.
pub(crate) fn update_keyspace(world: &mut World, name: String) {
    let slot = *world.random.pick(world.members.present());
    let process = world.members[slot].process.as_ref();
    let Some(process) = process.filter(|it| it.serving.contains(&Group::Default)) else { return };
    if process.hosted().any(|replica| replica.hosted.keyspace.options.quota_bytes != 0) {
        world.coverage.add(Counter::KeyspaceUpdated);
    }
    let change =
        SettingsChange { quota_bytes: Some((1 << 40) + world.now_us as i64), retention: None };
    let policy = PolicyChange { limits: [change.quota_bytes; 7], ..PolicyChange::default() };
    let limits = Configuration { name: name.clone(), record: RecordChange::Update(change), policy };
    let update = match world.now_us % 2 {
        0 => KeyspaceCall::Update { name: name.clone(), change },
        _ => KeyspaceCall::Configure(Box::new(limits)),
    };
    // A later keyspace of this name may be open, and its clients would not log in.
    let is_first = world.clients.keyspaces.requested[&name].drops.possible == 0;
    let inherits = process.hosted().any(|it| {
        it.hosted.keyspace.name == name && it.hosted.keyspace.root_password_hash.is_some()
    });
    let root = Root { password_hash: INHERITED_HASH.to_owned(), common_name: "app".to_owned() };
    let reset = Box::new(GroupCall { name, shard: 0, action: GroupAction::ResetRoot(root) });
    let reset = (is_first && inherits).then_some(KeyspaceCall::Group(reset));
    for call in [update, KeyspaceCall::Survey].into_iter().chain(reset) {
        call_as_root(world, slot, call);
    }
}

/// Makes a call to a member that serves, as a client that has hung up.
pub(super) fn call_as_root(world: &mut World, slot: usize, call: KeyspaceCall) {
    let (process, core) = (world.members[slot].process.as_ref(), CoreId(0));
    if process.is_some_and(|it| it.serving.contains(&Group::Default)) {
        let origin =
            Origin { core, group: GroupKey::OWN, connection: ConnectionId(1 << 62), stream: 1 };
        let call = Call::Claimed(Claim::Certified("root".into()), Box::new(Call::Keyspace(call)));
        let messages = vec![Message::Call(origin, call)];
        cores::deliver_to_core(world, slot, 0, Input::Forwarded { from: core, messages });
    }
}
