//! The event loop of a core, which performs all I/O for the pure shard.
//!
//! Each turn waits for events, converts them to inputs, steps the program once, and carries out the
//! resulting effects. The `portable` and `uring` drivers share this loop and differ only in how
//! they write the WAL. The driver makes no decisions about replication or data, only about I/O: how
//! much to read per turn, and whether to send or write first.
//!
//! Invariants:
//! - Effects are carried out in order, except that sends are batched per connection and the step's
//!   last WAL write is started next to them, at the end of the turn.
//! - After a fault, the core starts no further I/O.
//!
//! Source: docs/design/runtime.md.

pub mod affinity;
pub mod clock;
pub mod mesh;
pub mod net;
pub mod pages;
pub mod portable;
pub mod uring;
mod wait;
pub mod waker;
pub mod wal;
pub mod workers;

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use clock::Clock;
use engine::page::checkpoint::PageBytes;
use engine::wal::writer::WalWrite;
use mesh::Mesh;
use net::address_check::{AddressChecks, Verdict};
use net::connection::Connections;
use net::dialer::Dialer;
use net::fair_polling::FairPolling;
use net::listener::Acceptor;
use net::rejections::RejectionLog;
use pages::page_file::{PageJob, PageReport, PageWorker};
use pages::space_reserve::{ReserveMonitor, SpaceReserve};
use rustix::event::epoll::{self, Event, EventData, EventFlags};
use rustls::ClientConfig;
use serde_json::json;
use shard::call::Message;
use shard::effect::{Effect, Effects, PasswordJob, TokenJob};
use shard::input::{ConnectionId, CoreId, Input};
use shard::io_policy::IoHint;
use shard::metrics::counters::Counters;
use waker::Waker;
use wal::faults::{FaultyWalWriter, WalFaults};
use wal::files::{SegmentJob, SegmentWorker};
use wal::open_segments::OpenSegment;
use wal::writer::WalWriter;
use workers::password::PasswordWorker;
use workers::thread::WorkerThread;
use workers::token::{TokenKeys, TokenWorker};

use crate::error::Fault;
use crate::log::Logger;

/// What a core runs: the shard, or a script in a test.
pub trait Program {
    /// Consumes the inputs and appends the effects to carry out.
    fn step(&mut self, now_us: u64, inputs: &mut Vec<Input>, effects: &mut Effects);
    /// The program's metrics. It must return the same counters for its whole life.
    fn counters(&self) -> &Counters;
}

/// Renders the text of `/metrics` from a copy of each core's counters.
pub type RenderMetrics = dyn Fn(&[Vec<u64>]) -> Vec<u8> + Send + Sync;

/// Everything that a core needs besides its program.
pub struct CoreParts {
    /// The core's ID.
    pub core: CoreId,
    /// The cores that serve the same keyspace, including this one. Their metrics are reported
    /// together.
    pub keyspace_cores: Vec<CoreId>,
    /// The clock of the process.
    pub clock: Clock,
    /// The queues to and from the other cores.
    pub mesh: Arc<Mesh>,
    /// The keyspace's listening sockets, if this core owns a keyspace.
    pub acceptor: Option<Acceptor>,
    /// The worker for WAL segment files, if this core has a WAL.
    pub segments: Option<SegmentWorker>,
    /// The worker for the page file, if this core has one.
    pub pages: Option<PageWorker>,
    /// The TLS configuration for dialing peers with https URLs.
    pub peer_tls: Option<Arc<ClientConfig>>,
    /// The space reserve on the page file's file system, if this core has a page file.
    pub space_reserve: Option<Arc<SpaceReserve>>,
    /// Faults to inject into WAL writes, for tests.
    pub wal_faults: Option<WalFaults>,
    /// The bcrypt cost factor for password hashes.
    pub password_cost: u32,
    /// The JWT keys, if tokens are signed.
    pub token_keys: Option<Arc<TokenKeys>>,
    /// Renders the text of `/metrics`.
    pub render_metrics: Arc<RenderMetrics>,
    /// Called on `Effect::Serve`, once clients can connect.
    pub on_serve: Box<dyn FnMut() + Send>,
    /// The log.
    pub logger: Logger,
}

/// When the next turn of the loop is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Immediately.
    Again,
    /// At the next event, or at this time at the latest.
    Wait(Option<u64>),
    /// Never, because the program has stopped and all I/O is complete.
    Stopped,
}

/// Runs a core's event loop until its program stops.
fn run_until_stopped<P: Program, W: WalWriter>(
    program: P,
    wal: W,
    mut parts: CoreParts,
) -> Result<(), Fault> {
    if let Some(faults) = parts.wal_faults.take() {
        let wal = FaultyWalWriter::new(wal, faults, parts.clock);
        return turn_until_stopped(Core::new(program, wal, parts));
    }
    turn_until_stopped(Core::new(program, wal, parts))
}

fn turn_until_stopped<P: Program, W: WalWriter>(core: io::Result<Core<P, W>>) -> Result<(), Fault> {
    let mut core = core.map_err(Fault::EventLoop)?;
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
pub struct Core<P, W> {
    program: P,
    wal: W,
    /// This core's waker. The other cores reach it through the mesh.
    waker: Waker,
    epoll: OwnedFd,
    events: Vec<Event>,
    connections: Connections,
    fair_polling: FairPolling,
    rejections: RejectionLog,
    address_checks: AddressChecks,
    dialer: Dialer,
    segments: Option<WorkerThread<SegmentWorker>>,
    pages: Option<WorkerThread<PageWorker>>,
    /// Not before there is a password.
    passwords: Option<WorkerThread<PasswordWorker>>,
    /// Only where they are signed.
    tokens: Option<WorkerThread<TokenWorker>>,
    space: ReserveMonitor,
    inputs: Vec<Input>,
    effects: Effects,
    /// The step's last WAL write, until it is started.
    wal_write: Option<WalWrite>,
    /// Messages for other cores that did not fit their queue yet, in order.
    unforwarded: VecDeque<(CoreId, Box<Message>)>,
    /// Pages written in this step.
    page_batch: Vec<(u64, PageBytes)>,
    /// Rendered metrics, to be delivered in the next step.
    metrics_responses: Vec<Input>,
    is_shutdown_reported: bool,
    is_stopped: bool,
    parts: Parts,
}

/// What of `CoreParts` is used as it is.
struct Parts {
    core: CoreId,
    keyspace_cores: Vec<CoreId>,
    clock: Clock,
    mesh: Arc<Mesh>,
    acceptor: Option<Acceptor>,
    password_cost: u32,
    render_metrics: Arc<RenderMetrics>,
    on_serve: Box<dyn FnMut() + Send>,
    logger: Logger,
}

impl<P: Program, W: WalWriter> Core<P, W> {
    /// Sets up epoll, starts listening for peers and starts the worker threads.
    pub fn new(program: P, wal: W, mut parts: CoreParts) -> io::Result<Core<P, W>> {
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
        let start = |worker| WorkerThread::start(worker, waker.clone());
        let segments = parts.segments.map(start).transpose()?;
        let start = |worker| WorkerThread::start(worker, waker.clone());
        let pages = parts.pages.map(start).transpose()?;
        let start = |keys| WorkerThread::start(TokenWorker(keys), waker.clone());
        let tokens = parts.token_keys.map(start).transpose()?;
        Ok(Core {
            program,
            wal,
            address_checks: AddressChecks::new(waker.clone()),
            waker,
            epoll,
            events: Vec::with_capacity(EVENTS_PER_WAIT_MAX),
            connections: Connections::new(),
            fair_polling: FairPolling::default(),
            rejections: RejectionLog::default(),
            dialer,
            segments,
            pages,
            passwords: None,
            tokens,
            space: ReserveMonitor::new(parts.space_reserve),
            inputs: Vec::new(),
            unforwarded: VecDeque::new(),
            effects: Effects::default(),
            wal_write: None,
            page_batch: Vec::new(),
            metrics_responses: Vec::new(),
            is_shutdown_reported: false,
            is_stopped: false,
            parts: Parts {
                core: parts.core,
                keyspace_cores: parts.keyspace_cores,
                clock: parts.clock,
                mesh: parts.mesh,
                acceptor: parts.acceptor,
                password_cost: parts.password_cost,
                render_metrics: parts.render_metrics,
                on_serve: parts.on_serve,
                logger: parts.logger,
            },
        })
    }

    /// Runs one turn, after waiting as long as the previous turn's result `next` allows.
    pub fn turn(&mut self, next: Next) -> Result<Next, Fault> {
        let is_ready = self.wait(next)?;
        let now_us = self.gather(is_ready)?;
        self.effects.begin_step();
        self.program.step(now_us, &mut self.inputs, &mut self.effects);
        self.inputs.clear();
        self.submit(now_us)?;
        self.next()
    }

    /// Sends queued messages to other cores until a queue is full.
    fn forward(&mut self) {
        while let Some((to, message)) = self.unforwarded.pop_front() {
            if let Err(message) = self.parts.mesh.forward(self.parts.core, to, message) {
                return self.unforwarded.push_front((to, message));
            }
        }
    }

    /// Collects all pending inputs for the next step. Returns the current time.
    fn gather(&mut self, is_ready: bool) -> Result<u64, Fault> {
        self.forward();
        if is_ready && self.events.iter().any(|event| event.data.u64() == KEY_WAL) {
            self.wal.on_event();
        }
        self.wal.completed(&mut self.inputs)?;
        let has_backlog = self.segments.as_ref().is_some_and(WorkerThread::has_backlog)
            || self.pages.as_ref().is_some_and(WorkerThread::has_backlog);
        if self.waker.take_work() || has_backlog {
            self.gather_from_threads()?;
        }
        self.inputs.extend(self.space.take_change());
        self.inputs.append(&mut self.metrics_responses);
        self.connections.take_inputs(&mut self.inputs);
        if is_ready {
            self.gather_ready();
        }
        let now_us = self.parts.clock.now_us();
        for (check, claim) in self.connections.take_address_checks() {
            if let Some(verdict) = self.address_checks.begin(check, claim, now_us) {
                self.on_address_checked(verdict, now_us);
            }
        }
        for failure in self.connections.take_tls_failures() {
            self.rejections.log_tls_failure(&failure, now_us, &self.parts.logger);
        }
        for connected in self.dialer.poll(&self.epoll, now_us, &mut self.inputs) {
            self.connections.adopt_dialed(&self.epoll, connected);
        }
        self.connections.on_deadline(&self.epoll, now_us, &mut self.inputs);
        if let Some(acceptor) = &mut self.parts.acceptor {
            acceptor.on_deadline(&self.epoll, now_us).map_err(Fault::EventLoop)?;
        }
        Ok(now_us)
    }

    /// Collects the inputs from worker threads and other cores.
    #[inline(never)]
    fn gather_from_threads(&mut self) -> Result<(), Fault> {
        let core = self.parts.core;
        if self.parts.mesh.is_shutdown_requested() && !self.is_shutdown_reported {
            self.is_shutdown_reported = true;
            self.inputs.push(Input::ShutdownRequested);
        }
        if let Some(segments) = &mut self.segments {
            while let Some(ready) = segments.report()? {
                self.wal.attach(ready.segment, OpenSegment::new(ready.file, ready.reserve));
                self.inputs.push(Input::WalSegmentReady { segment: ready.segment });
            }
        }
        if let Some(pages) = &mut self.pages {
            while let Some(report) = pages.report()? {
                self.inputs.push(match report {
                    PageReport::Synced { interval } => Input::PagesSynced { interval },
                    PageReport::MetaSynced { interval } => Input::MetaSynced { interval },
                    PageReport::StagingSynced { number } => Input::StagingSynced { number },
                    PageReport::StagingOutOfSpace { number } => Input::StagingOutOfSpace { number },
                    PageReport::Installed => Input::PagesInstalled,
                    PageReport::PunchFailed { error } => {
                        let fields = [("error", json!(error))];
                        let message = "cannot return the disk space of free pages to the file system; no data is affected, \
                 and the pages will be reused";
                        self.parts.logger.warn(message, &fields);
                        continue;
                    }
                });
            }
        }
        if let Some(passwords) = &mut self.passwords {
            while let Some((number, outcome)) = passwords.report()? {
                self.inputs.push(Input::PasswordDone { number, outcome });
            }
        }
        if let Some(tokens) = &mut self.tokens {
            while let Some((number, outcome)) = tokens.report()? {
                self.inputs.push(Input::TokenDone { number, outcome });
            }
        }
        let now_us = self.parts.clock.now_us();
        for verdict in self.address_checks.finished(now_us) {
            self.on_address_checked(verdict, now_us);
        }
        self.parts.mesh.receive(core, &mut self.inputs);
        while let Some(arrival) = self.parts.mesh.take_arrival(core) {
            self.admit(arrival);
        }
        while let Some(moved) = self.parts.mesh.take_moved(core) {
            if let Err(error) = self.connections.adopt_moved(&self.epoll, moved) {
                self.log_dropped_connection(&error);
            }
        }
        Ok(())
    }

    #[cold]
    fn on_address_checked(&mut self, (check, outcome): Verdict, now_us: u64) {
        let (id, inputs) = (check.connection, &mut self.inputs);
        self.connections.on_address_checked(&self.epoll, id, outcome.is_ok(), inputs);
        if let Err(reason) = outcome {
            self.rejections.log_mismatch(&check, &reason, now_us, &self.parts.logger);
        }
    }

    fn admit(&mut self, arrival: mesh::Arrival) {
        let is_placed = arrival.is_placed;
        let admitted = self.connections.accept(&self.epoll, arrival);
        if let Err(error) = admitted {
            self.log_dropped_connection(&error);
            if is_placed {
                self.parts.mesh.record_departure(self.parts.core);
            }
        }
    }

    /// Logs a connection that was closed because it could not be added to this core.
    fn log_dropped_connection(&self, error: &io::Error) {
        let fields = [("error", json!(error.to_string()))];
        self.parts.logger.warn("dropped a new connection that could not be set up; if this repeats, check the error and \
                 fs.epoll.max_user_watches", &fields);
    }

    fn gather_ready(&mut self) {
        // Backpressure: stop reading sockets while a queue to another core is full. The core with
        // the peer connections keeps reading, because it forwards responses, whose number is
        // bounded by the requests that other cores sent it.
        let may_read = self.unforwarded.is_empty() || self.parts.core == net::listener::PEERS_CORE;
        let mut budget = if may_read { RECEIVE_PER_STEP_BYTES_MAX } else { 0 };
        let events = std::mem::take(&mut self.events);
        for event in self.fair_polling.begin_turn(&events) {
            match event.data.u64() {
                KEY_WAKER => self.waker.drain(),
                // `gather` has already passed this event to the WAL writer.
                KEY_WAL => {}
                key if net::listener::KEY_FIRST <= key => self.accept(key),
                key if net::dialer::KEY_FIRST <= key => self.connect(key),
                id => {
                    // epoll is level-triggered, so input that is not read now is reported again.
                    let id = ConnectionId(id);
                    // Peers are read even when clients have used up the budget, because commits and
                    // leadership depend on them.
                    let has_capacity = 0 < budget || may_read && !self.connections.is_client(id);
                    let flags = if has_capacity {
                        self.flags_for_now(id, event.flags)
                    } else {
                        self.fair_polling.skip(id);
                        event.flags & EventFlags::OUT
                    };
                    let inputs = &mut self.inputs;
                    let size = self.connections.on_ready(&self.epoll, id, flags, inputs);
                    budget = budget.saturating_sub(size);
                }
            }
        }
        self.events = events;
    }

    /// Masks the events that this turn will not handle: client input while the program applies
    /// backpressure, and handshakes beyond the limit per turn.
    fn flags_for_now(&mut self, id: ConnectionId, flags: EventFlags) -> EventFlags {
        if self.effects.hint == IoHint::Backpressure && self.connections.is_client(id) {
            return flags & EventFlags::OUT;
        }
        let is_in_turn =
            !self.connections.is_handshaking(id) || self.fair_polling.admit_handshake(id);
        if is_in_turn { flags } else { EventFlags::empty() }
    }

    fn accept(&mut self, key: u64) {
        let now_us = self.parts.clock.now_us();
        let Some(acceptor) = &mut self.parts.acceptor else { return };
        let (mesh, logger) = (&self.parts.mesh, &self.parts.logger);
        let arrivals = acceptor.accept(&self.epoll, key, self.parts.core, mesh, now_us, logger);
        for arrival in arrivals {
            self.admit(arrival);
        }
        // Any bytes that have already arrived are read in the next turn.
    }

    fn connect(&mut self, key: u64) {
        let now_us = self.parts.clock.now_us();
        if let Some(connected) = self.dialer.on_ready(&self.epoll, key, now_us) {
            self.connections.adopt_dialed(&self.epoll, connected);
        }
    }

    /// Carries out the effects of a step.
    fn submit(&mut self, now_us: u64) -> Result<(), Fault> {
        let mut list = std::mem::take(&mut self.effects.list);
        for effect in list.drain(..) {
            self.submit_one(effect, now_us)?;
        }
        self.effects.list = list;
        self.forward();
        self.order_page_batch();
        if self.space.wants_restore(now_us) {
            self.order_pages(PageJob::RestoreReserve);
        }
        for buffer in self.effects.spent_inputs.drain(..) {
            self.connections.recycle_receive_buffer(buffer);
        }
        // With few sends, send first, because a follower may be waiting for one to start its own
        // write. Many client responses would delay the WAL write, so then it goes first.
        if SENDS_FIRST_MAX < self.connections.dirty_count()
            || self.effects.hint == IoHint::WriteFirst
        {
            self.begin_wal_write()?;
        }
        self.connections.flush(&self.epoll);
        self.connections.take_sent_buffers(&mut self.effects.spare_outputs);
        for _ in 0..self.connections.take_closed_placed_count() {
            self.parts.mesh.record_departure(self.parts.core);
        }
        self.begin_wal_write()
    }

    /// Starts the step's WAL write, unless it has been started.
    fn begin_wal_write(&mut self) -> Result<(), Fault> {
        self.wal_write.take().map_or(Ok(()), |write| self.wal.write(write))
    }

    fn submit_one(&mut self, effect: Effect, now_us: u64) -> Result<(), Fault> {
        match effect {
            Effect::Transmit { connection, bytes } => {
                self.connections.transmit(&self.epoll, connection, bytes, now_us);
            }
            Effect::WalWrite(write) => {
                if let Some(earlier) = self.wal_write.replace(write) {
                    self.wal.write(earlier)?;
                }
            }
            Effect::Forward { to, message } => self.unforwarded.push_back((to, message)),
            rare => return self.submit_rare(rare, now_us),
        }
        Ok(())
    }

    /// Handles the infrequent effects, outside the hot path.
    #[inline(never)]
    fn submit_rare(&mut self, effect: Effect, now_us: u64) -> Result<(), Fault> {
        match effect {
            Effect::Transmit { .. } | Effect::WalWrite(_) | Effect::Forward { .. } => {
                unreachable!("submit_one handles these effects")
            }
            Effect::PauseReceive { connection, allows_half_close } => {
                self.connections.pause(&self.epoll, connection, allows_half_close);
            }
            Effect::ResumeReceive { connection } => {
                self.connections.resume(&self.epoll, connection);
            }
            Effect::Close { connection } => {
                self.connections.close(&self.epoll, connection, now_us);
            }
            Effect::HandOver { connection, to, bytes } => {
                if let Some(moved) = self.connections.release(&self.epoll, connection, bytes) {
                    self.parts.mesh.move_to(to, moved);
                }
            }
            Effect::WalSegmentPrepare { segment, size_bytes, origin } => {
                if let shard::effect::SegmentOrigin::Recycled(old) = origin {
                    self.wal.detach(old);
                }
                self.order_segment(SegmentJob::Prepare { segment, size_bytes, origin });
            }
            Effect::WalSegmentDelete { segment } => {
                self.wal.detach(segment);
                self.order_segment(SegmentJob::Delete { segment });
            }
            Effect::PageWrite { first, bytes } => {
                self.page_batch.push((first, bytes));
            }
            Effect::PageSync { interval } => self.order_pages(PageJob::Sync { interval }),
            Effect::MetaWrite { interval, slot, bytes } => {
                self.order_pages(PageJob::Meta { interval, slot, bytes });
            }
            Effect::PunchHole { first, pages } => {
                self.order_pages(PageJob::Punch { runs: vec![(first, pages)] });
            }
            Effect::Dial { dial, url } => {
                if let Some(connected) = self.dialer.dial(&self.epoll, dial, &url, now_us) {
                    self.connections.adopt_dialed(&self.epoll, connected);
                }
            }
            Effect::StagingWrite { first, bytes, is_urgent } => {
                self.order_pages(PageJob::StagingWrite { first, bytes, is_urgent });
            }
            Effect::StagingSync { number } => self.order_pages(PageJob::StagingSync { number }),
            Effect::CheckInstallSpace { runs, checkpoint_pages: snapshot_pages } => {
                self.order_pages(PageJob::CheckSpace { runs, snapshot_pages });
            }
            Effect::PagesInstall { runs, checkpoint_pages: snapshot_pages } => {
                self.order_pages(PageJob::Install { runs, snapshot_pages });
            }
            Effect::StagingDiscard => self.order_pages(PageJob::StagingDiscard),
            Effect::Password { number, job } => self.order_password(number, job)?,
            Effect::Token { number, job } => self.order_token(number, job),
            Effect::Log { level, message, fields, caller } => {
                self.parts.logger.log_from(caller, level, &message, &fields);
            }
            Effect::ReadMetrics { token } => {
                let text = (self.parts.render_metrics)(
                    &self.parts.mesh.copy_counters(&self.parts.keyspace_cores),
                );
                self.metrics_responses.push(Input::MetricsRead { token, text });
            }
            Effect::Serve => {
                if let Some(acceptor) = &mut self.parts.acceptor {
                    acceptor.open_to_clients(&self.epoll).map_err(Fault::EventLoop)?;
                }
                (self.parts.on_serve)();
            }
            Effect::EndProcess => self.parts.mesh.request_shutdown(),
            Effect::Fail { reason } => return Err(Fault::Shard(reason)),
            Effect::Stop => self.is_stopped = true,
        }
        Ok(())
    }

    fn order_password(&mut self, number: u64, job: PasswordJob) -> Result<(), Fault> {
        if self.passwords.is_none() {
            let waker = self.waker.clone();
            let worker = PasswordWorker::new(self.parts.password_cost);
            self.passwords = Some(WorkerThread::start(worker, waker).map_err(Fault::EventLoop)?);
        }
        let passwords = self.passwords.as_mut().expect("just started");
        passwords.submit((number, job));
        Ok(())
    }

    fn order_token(&mut self, number: u64, job: TokenJob) {
        let tokens = self.tokens.as_mut().expect("token jobs require signing keys");
        tokens.submit((number, job));
    }

    fn order_segment(&mut self, job: SegmentJob) {
        let segments = self.segments.as_mut().expect("only a program with a WAL has segments");
        segments.submit(job);
    }

    /// Page writes of a step go to their thread as one order, before any order behind them.
    fn order_pages(&mut self, job: PageJob) {
        self.order_page_batch();
        let pages = self.pages.as_mut().expect("only a program with a page file writes pages");
        pages.submit(job);
    }

    fn order_page_batch(&mut self) {
        if self.page_batch.is_empty() {
            return;
        }
        let job = PageJob::Write { pages: std::mem::take(&mut self.page_batch) };
        let pages = self.pages.as_mut().expect("only a program with a page file writes pages");
        pages.submit(job);
    }

    /// Decides when the next turn is due. A stopped core keeps running until its file I/O is
    /// complete.
    fn next(&mut self) -> Result<Next, Fault> {
        if self.is_stopped {
            if let Some(acceptor) = &mut self.parts.acceptor {
                acceptor.close();
            }
            let is_idle = self.wal.is_idle()
                && self.segments.as_ref().is_none_or(WorkerThread::is_idle)
                && self.pages.as_ref().is_none_or(WorkerThread::is_idle);
            if is_idle {
                return Ok(Next::Stopped);
            }
        }
        if self.effects.hint != IoHint::Wait
            || !self.metrics_responses.is_empty()
            || !self.unforwarded.is_empty()
            || self.connections.has_urgent_inputs()
            || self.dialer.has_inputs()
        {
            return Ok(Next::Again);
        }
        let accepting = self.parts.acceptor.as_ref().and_then(Acceptor::deadline_us);
        let (closing, dialing) = (self.connections.deadline_us(), self.dialer.deadline_us());
        let times = [self.effects.wake_at_us, closing, dialing, accepting, self.wal.deadline_us()];
        Ok(Next::Wait(times.into_iter().flatten().min()))
    }
}

const KEY_WAKER: u64 = u64::MAX;
const KEY_WAL: u64 = u64::MAX - 1;
const EVENTS_PER_WAIT_MAX: usize = 1024;
/// If at most this many connections have data, they are flushed before the WAL write starts.
const SENDS_FIRST_MAX: usize = 2;
/// The most that is read from all connections before one step.
const RECEIVE_PER_STEP_BYTES_MAX: usize = 4 << 20;
