//! The event loop that each of a member's main threads (called cores) runs.
//!
//! The loop performs the I/O for a `Program`: the server's deterministic state machine, or a script
//! in a test. Each turn of the loop waits for events, passes them to the program in one call, and
//! starts the I/O that the program requests.
//!
//! Invariants:
//! - After the program stops, the loop continues until its WAL writes and file jobs are complete.
//! - After a fatal error, the loop starts no further I/O.

mod gather;
mod hosted;
mod submit;
mod wait;
mod workers;

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use engine::wal::writer::WalWrite;
use rustix::event::epoll::{self, Event, EventData, EventFlags};
use shard::call::Message;
use shard::effect::Effects;
use shard::input::{CoreId, Input};
use workers::Workers;

use super::clock::Clock;
use super::mesh::Mesh;
use super::net::address_check::AddressChecks;
use super::net::connection::Connections;
use super::net::dialer::Dialer;
use super::net::fair_polling::FairPolling;
use super::net::listener::Acceptor;
use super::net::rejections::RejectionLog;
use super::pages::hosted::HostedStores;
use super::pages::major_faults::MajorFaults;
use super::pages::page_worker::PageWorker;
use super::pages::reads::PageReads;
use super::uring::read_ring::ReadRing;
use super::waker::Waker;
use super::wal::faults::FaultyWalWriter;
use super::wal::writer::WalWriter;
use super::{CoreParts, Program};
use crate::base::error::Fault;
use crate::base::log::Logger;
use crate::driver::audit::AuditLog;

/// When the next turn of the loop is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    /// Immediately.
    Again,
    /// At the next event, or at this time at the latest.
    Wait(Option<u64>),
    /// Never, because the program has stopped and all I/O is complete.
    Stopped,
}

/// Runs a core's event loop until its program stops. Without a ring, threads read the pages.
pub(super) fn run_until_stopped<P: Program>(
    program: P,
    mut wal: Box<dyn WalWriter>,
    read_ring: Option<ReadRing>,
    mut parts: CoreParts,
) -> Result<(), Fault> {
    if let Some(faults) = parts.wal_faults.take() {
        wal = Box::new(FaultyWalWriter::new(wal, faults, parts.clock));
    }
    let mut core = Core::new(program, wal, read_ring, parts).map_err(Fault::EventLoop)?;
    let mut next = Next::Again;
    while next != Next::Stopped {
        match core.turn(next) {
            Ok(turned) => next = turned,
            Err(fault) => {
                // The process is about to exit. Dropping the core would wait for its worker
                // threads, which may have gigabytes to copy, while peers wait for its connections
                // to close.
                std::mem::forget(core);
                return Err(fault);
            }
        }
    }
    Ok(())
}

/// The state of one core's event loop.
struct Core<P> {
    program: P,
    wal: Box<dyn WalWriter>,
    /// This core's waker. The other cores reach it through the mesh.
    waker: Waker,
    epoll: OwnedFd,
    events: Vec<Event>,
    /// The consecutive polls that neither slept nor found an event.
    empty_polls: u32,
    /// The start of the waking time that the program has not been given yet.
    awake_since_us: u64,
    connections: Connections,
    fair_polling: FairPolling,
    rejections: RejectionLog,
    address_checks: AddressChecks,
    dialer: Dialer,
    workers: Workers,
    /// Present if the core runs hosted groups.
    stores: Option<HostedStores>,
    reads: PageReads,
    major_faults: MajorFaults,
    inputs: Vec<Input>,
    effects: Effects,
    /// The step's last WAL write, until it is started.
    wal_write: Option<WalWrite>,
    /// Messages for other cores that did not fit their queue yet, in order.
    unforwarded: VecDeque<(CoreId, Vec<Message>)>,
    is_shutdown_reported: bool,
    is_stopped: bool,
    context: Context,
}

/// The members of [`CoreParts`] that the loop uses directly.
struct Context {
    core: CoreId,
    clock: Clock,
    mesh: Arc<Mesh>,
    acceptor: Option<Acceptor>,
    on_serve: Box<dyn FnMut() + Send>,
    logger: Logger,
    audit: Option<AuditLog>,
}

impl<P: Program> Core<P> {
    /// Sets up epoll, starts listening for peers and starts the worker threads.
    fn new(
        program: P,
        wal: Box<dyn WalWriter>,
        read_ring: Option<ReadRing>,
        mut parts: CoreParts,
    ) -> io::Result<Core<P>> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let waker = parts.mesh.waker(parts.core).clone();
        epoll::add(&epoll, &waker, EventData::new_u64(KEY_WAKER), EventFlags::IN)?;
        if let Some(event) = wal.wake_file() {
            epoll::add(&epoll, event, EventData::new_u64(KEY_WAL), EventFlags::IN)?;
        }
        if let Some(acceptor) = &mut parts.acceptor {
            acceptor.open_at_start(&epoll)?;
        }
        parts.mesh.publish_counters(parts.core, program.counters().clone());
        let dialer = Dialer::new(waker.clone(), parts.peer_tls.clone());
        let page_file = parts.pages.as_ref().map(PageWorker::shared);
        let major_faults = MajorFaults::new(page_file.is_some());
        let read_ring =
            read_ring.filter(|_| page_file.is_some() || parts.groups_directory.is_some());
        let reads = PageReads::new(page_file, read_ring, &waker)?;
        let workers = Workers::start(&mut parts, &waker)?;
        let stores = parts.groups_directory.take().map(|directory| {
            let (reserve, slots) = (parts.space_reserve.clone(), parts.mesh.client_slots().clone());
            HostedStores::new(directory, reserve, slots, waker.clone(), parts.logger.clone())
        });
        Ok(Core {
            program,
            wal,
            address_checks: AddressChecks::new(waker.clone()),
            waker,
            epoll,
            events: Vec::with_capacity(EVENTS_PER_WAIT_MAX),
            empty_polls: 0,
            awake_since_us: parts.clock.now_us(),
            connections: Connections::new(parts.spare_input_bytes),
            fair_polling: FairPolling::default(),
            rejections: RejectionLog::default(),
            dialer,
            workers,
            stores,
            reads,
            major_faults,
            inputs: Vec::new(),
            unforwarded: VecDeque::new(),
            effects: Effects::default(),
            wal_write: None,
            is_shutdown_reported: false,
            is_stopped: false,
            context: Context {
                core: parts.core,
                clock: parts.clock,
                mesh: parts.mesh,
                acceptor: parts.acceptor,
                on_serve: parts.on_serve,
                logger: parts.logger,
                audit: parts.audit,
            },
        })
    }

    /// Runs one turn, after waiting as long as the previous turn's result `next` allows.
    fn turn(&mut self, next: Next) -> Result<Next, Fault> {
        let is_ready = self.wait(next)?;
        let now_us = self.gather(is_ready)?;
        self.count_awake(now_us);
        self.effects.begin_step();
        self.program.step(now_us, &mut self.inputs, &mut self.effects);
        self.inputs.clear();
        if let Some(groups) = self.program.take_hosted_metrics() {
            self.context.mesh.publish_groups(self.context.core, groups);
        }
        if let Some(gauges) = self.program.take_state_gauges() {
            self.context.mesh.publish_states(gauges);
        }
        self.submit(now_us)?;
        Ok(self.next())
    }

    /// Sends queued messages to other cores until a queue is full.
    fn forward(&mut self) {
        while let Some((to, batch)) = self.unforwarded.pop_front() {
            if let Err(batch) = self.context.mesh.forward(self.context.core, to, batch) {
                return self.unforwarded.push_front((to, batch));
            }
        }
    }

    /// Decides when the next turn is due. A stopped core keeps running until its file I/O is
    /// complete.
    fn next(&mut self) -> Next {
        if self.is_stopped {
            if let Some(acceptor) = &mut self.context.acceptor {
                acceptor.close();
            }
            let are_stores_idle = self.stores.as_ref().is_none_or(HostedStores::is_idle);
            if self.wal.is_idle() && self.workers.is_file_io_idle() && are_stores_idle {
                return Next::Stopped;
            }
        }
        if self.effects.hint.steps_again()
            || !self.unforwarded.is_empty()
            || self.connections.has_urgent_inputs()
            || self.dialer.has_inputs()
        {
            return Next::Again;
        }
        let accepting = self.context.acceptor.as_ref().and_then(Acceptor::deadline_us);
        let (closing, dialing) = (self.connections.deadline_us(), self.dialer.deadline_us());
        let (writing, opening) = (self.wal.deadline_us(), self.stores.as_ref());
        let opening = opening.and_then(HostedStores::deadline_us);
        let times = [self.effects.wake_at_us, closing, dialing, accepting, writing, opening];
        Next::Wait(times.into_iter().flatten().min())
    }
}

/// The epoll keys of the waker and the WAL writer, above those of all sockets.
const KEY_WAKER: u64 = u64::MAX;
const KEY_WAL: u64 = u64::MAX - 1;
const EVENTS_PER_WAIT_MAX: usize = 1024;
