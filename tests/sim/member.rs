//! A single simulated member that a test drives directly. It runs the production server logic
//! (`Shard`, a state machine without I/O) with an in-memory disk and in-memory connections.
//!
//! All I/O completes by the next step (one call of that state machine), unless the test holds it
//! back. For whole clusters with latency and random faults, see `world`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use engine::page::checkpoint::{PageBytes, PageWrite};
use engine::page::heap::HeapPages;
use engine::page::map::{Cause, PAGE_SIZE_BYTES, PageNumber, checksum};
use engine::page::store::Store;
use engine::snapshot::manifest::Manifest;
use engine::wal::source::SegmentSource;
use engine::wal::writer::{SegmentSizes, WalWrite};
use net::http2::Limits;
use shard::call::Message;
use shard::config::{
    AutoCompaction, ClientOptions, Config, InitialMember, MemberOrigin, RaftOptions, StorageOptions,
};
use shard::cross_core::MemberWide;
use shard::effect::{
    DigestJob, Effect, Effects, LogLevel, PasswordJob, SegmentNeed, SegmentOrigin,
};
use shard::input::{
    ConnectionId, CoreId, DialFailure, DialId, Digested, Input, ListenerKind, PasswordOutcome,
};
use shard::io_policy::IoHint;
use shard::keyspace::Keyspace;
use shard::metrics::Scalar;
use shard::resource_plan::ResourcePlan;
use shard::{DEFAULT_GROUP, HostOptions, RecoveredWal, Shard, StartError};

use super::capacity::Capacity;
use super::page_reads::{IssuedFetch, IssuedRead, PageReads};
use super::world::disk::WalDisk;

/// A member's files, which survive a crash.
#[derive(Clone, Debug, Default)]
pub struct Storage {
    /// The WAL segments.
    pub wal: WalDisk,
    /// The page file.
    pub pages: HeapPages,
    /// The staging file for a snapshot that is being received.
    pub staging: HeapPages,
    /// The size of the volume, from which the WAL's budget follows. Without it, the WAL has no bound.
    pub volume_bytes: Option<u64>,
    /// A member that starts on these files holds back its fetches from the first one on.
    pub holds_fetches: bool,
}

/// A running member, or one core of it.
pub struct SimMember {
    shard: Shard,
    /// Present if the storage has a volume of a known size.
    machine: Option<MemberWide>,
    storage: Storage,
    now_us: u64,
    inputs: Vec<Input>,
    effects: Effects,
    next_connection: u64,
    sent: BTreeMap<ConnectionId, Vec<u8>>,
    closed: BTreeSet<ConnectionId>,
    /// WAL writes that are not synced yet.
    unsynced: Vec<WalWrite>,
    is_disk_held: bool,
    /// The completions of page syncs that are held back. `None` while they are not held.
    held_page_syncs: Option<Vec<Input>>,
    /// The time that the disk takes for each page of a checkpoint.
    pub page_write_us: u64,
    /// When it has written those so far, and when each report about them is due.
    pages_written_us: u64,
    page_reports: VecDeque<(u64, Input)>,
    /// The number of upcoming snapshot installs that report success without writing anything.
    installs_lost: usize,
    /// The first page of the next install is also written over this page.
    install_target: Option<u64>,
    /// Snapshot installs start and never complete.
    are_installs_stuck: bool,
    /// The disk has no space for the staging file.
    is_staging_full: bool,
    /// Connections whose socket accepts no more bytes.
    stalled: BTreeSet<ConnectionId>,
    /// The disk's size and free space. A limit needs `Storage::volume_bytes`.
    pub capacity: Capacity,
    /// The fetches and direct reads of the page file.
    pub reads: PageReads,
    /// Dials that the test has not completed yet.
    pub dials: Vec<(DialId, String)>,
    /// Messages for the member's other cores.
    pub forwarded: Vec<(CoreId, Message)>,
    /// Connections handed to another core, each with the bytes received on it so far.
    pub handed_over: Vec<(CoreId, Vec<u8>)>,
    /// The disk operations so far, in order.
    pub disk_ops: Vec<DiskOp>,
    /// The size of all new WAL segment files, which a real driver fills with zeros.
    pub filled_bytes: u64,
    /// The extension of the space reserve.
    pub extension_bytes: u64,
    /// The largest extension that the disk has space for.
    pub extension_bytes_max: u64,
    /// The shard is ready for clients.
    pub is_serving: bool,
    /// The number of passwords that it has hashed or compared.
    pub password_jobs: usize,
    /// The shard has completed a clean stop.
    pub is_stopped: bool,
    /// The shard asked to end the process, because it was removed or cannot continue.
    pub has_exited: bool,
    /// The shard reported a fatal error, and is not stepped again.
    has_failed: bool,
    /// Log lines at WARN and above, except those about lost peers, and the reason for a fatal
    /// error.
    pub warnings: Vec<String>,
    /// Every log line, at all levels.
    pub log: Vec<String>,
}

/// A disk operation that was requested or completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum DiskOp {
    WalWrite,
    WalSynced,
    PageWrite,
    PageSync,
    MetaWrite { slot: u64 },
    PunchHole { pages: u64 },
    PagesInstall,
}

/// A configuration for tests, with small checkpoint intervals so that checkpoints happen.
pub fn config() -> Config {
    Config {
        core: CoreId(0),
        cores: 1,
        keyspaces: vec![Keyspace::default_of(0xcd)],
        group: DEFAULT_GROUP,
        first_keyspaces: Vec::new(),
        hosted: None,
        cluster_id: 0xcd,
        member_id: 0xab,
        birth_id: 0xb1,
        epoch: 0,
        checks_peer_addresses: false,
        origin: MemberOrigin::Initial {
            members: vec![InitialMember {
                id: 0xab,
                name: "sim".to_string(),
                peer_urls: vec!["http://sim:2380".to_string()],
            }],
        },
        name: "sim".to_string(),
        peer_urls: vec!["http://sim:2380".to_string()],
        client_urls: vec!["http://sim:2379".to_string()],
        binary_urls: Vec::new(),
        seed: 7,
        clock_origin_us: api::revision::CLOCK_EPOCH_US + 365 * 86_400_000_000,
        server_version: "3.7.1".to_string(),
        raft: RaftOptions {
            learners_max: 1,
            heartbeat_interval_us: 100_000,
            election_timeout_us: 1_000_000,
            is_strict_reconfig: true,
            is_pre_vote: true,
            leader_priority: 0,
            is_force_new_cluster: false,
            forces_peer_urls: true,
            has_source: false,
            is_peer_port_named: true,
        },
        clients: ClientOptions {
            max_txn_ops: 128,
            max_request_bytes: 1_572_864,
            auth_token_ttl_us: 300_000_000,
            has_signed_tokens: false,
            http2: Limits::default(),
            slow_call_us: u64::MAX,
            has_gateway: true,
            console_files: &[],
            is_audited: false,
            owner_connections_first: shard::placement::OWNER_CONNECTIONS_FIRST,
            cors_origins: Vec::new(),
            allowed_hosts: Vec::new(),
            watch_progress_interval_us: 600_000_000,
            watch_points_max: u32::MAX,
            response_memory_bytes: 256 << 20,
        },
        storage: StorageOptions {
            memory_budget_bytes: u64::MAX,
            resident_bytes_min: 0,
            backup_window_bytes_max: 1 << 30,
            seal_units_max: u32::MAX,
            space_reserve_bytes: 0,
            scrub_bytes_per_s: 0,
            scrub_requests_per_s: None,
            scrub_interval_us: 600_000_000,
            quota_backend_bytes: 0,
            auto_compaction: AutoCompaction::Off,
            has_initial_corrupt_check: true,
            is_log_retained: false,
            interval_bytes_max: 64 << 10,
            interval_pages_max: 64,
            range_tombstone_keys_min: 8,
            log_tail_entries: shard::limits::LOG_TAIL_ENTRIES,
            writer_retention: Default::default(),
            wal_segment_sizes: SegmentSizes::default(),
        },
    }
}

/// Lets only `pages` pages stay resident, besides the hot ones that have a verified copy.
pub fn keep_resident(config: &mut Config, pages: u64) {
    config.storage.memory_budget_bytes = 0;
    config.storage.resident_bytes_min = pages * PAGE_SIZE_BYTES as u64;
}

impl Storage {
    /// Empties the page cache, so that the next start is cold.
    pub fn drop_cache(&mut self) {
        self.pages.evict_all();
    }

    /// Repeats a snapshot install that a crash interrupted, as the server does first at start-up.
    fn finish_install(&mut self) {
        let install = shard::pending_install(&self.wal, DEFAULT_GROUP);
        let staging = std::mem::take(&mut self.staging);
        let mut read = |first: u64, bytes: &mut [u8]| {
            let from = first as usize * PAGE_SIZE_BYTES;
            let Some(found) = staging.bytes().get(from..from + bytes.len()) else { return false };
            bytes.copy_from_slice(found);
            true
        };
        let manifest =
            install.ok().flatten().and_then(|install| Manifest::decode(install, &mut read));
        let Some(manifest) = manifest else { return };
        let mut write = |first: u64, bytes: &[u8]| {
            self.pages.write(&PageWrite {
                first: PageNumber(first),
                bytes: PageBytes::copy_from_slice(bytes),
            });
        };
        let place = |page: u64| page as usize * PAGE_SIZE_BYTES;
        for (first, count) in &manifest.runs {
            write(*first, &staging.bytes()[place(*first)..place(first + count)]);
        }
        write(manifest.meta().slot(), &manifest.meta_page);
    }
}

/// The bytes of a backup up to the end of a job. They serve as the state of its hash.
pub fn hashed_bytes(job: DigestJob) -> Vec<u8> {
    let state = job.state.map(|state| state.downcast().expect("the state is from the last job"));
    let mut bytes: Vec<u8> = *state.unwrap_or_default();
    job.pieces.iter().for_each(|piece| bytes.extend_from_slice(piece));
    bytes
}

/// The result of the job that ends with these bytes.
pub fn digested(is_last: bool, bytes: Vec<u8>) -> Digested {
    if !is_last {
        return Digested::Partly(Box::new(bytes));
    }
    Digested::Wholly(basics::backup_file::checksum(&bytes))
}

/// A readable hash that stands in for bcrypt.
pub fn fake_hash(password: &str) -> String {
    format!("hash of {password}")
}

/// Runs a password job with [`fake_hash`].
pub fn password_outcome(job: PasswordJob) -> PasswordOutcome {
    match job {
        PasswordJob::Hash { password } => PasswordOutcome::Hashed(fake_hash(&password)),
        PasswordJob::Compare { password, password_hash } => {
            match fake_hash(&password) == password_hash {
                true => PasswordOutcome::Match { secret: [7; 16], login_key: [8; 16] },
                false => PasswordOutcome::Mismatch,
            }
        }
    }
}

impl SimMember {
    /// Starts a member from what `storage` holds.
    pub fn start(config: Config, storage: Storage, now_us: u64) -> Result<SimMember, StartError> {
        SimMember::start_on_disk(config, storage, now_us, false)
    }

    /// Like `start`, but `is_disk_held` holds back WAL syncs from the very first write.
    pub fn start_on_disk(
        config: Config,
        mut storage: Storage,
        now_us: u64,
        is_disk_held: bool,
    ) -> Result<SimMember, StartError> {
        storage.finish_install();
        let slots = storage.pages.meta_slots().map(Some);
        let map = storage.pages.clone();
        let plan = |volume_bytes| ResourcePlan { volume_bytes, ..ResourcePlan::of_cores(1) };
        let machine = storage.volume_bytes.map(plan).map(MemberWide::new);
        let options = HostOptions { member: machine.clone(), ..HostOptions::default() };
        let mut capacity = Capacity::default();
        capacity.reserve_bytes = config.storage.space_reserve_bytes;
        capacity.set_allocated(0..storage.pages.page_count(), true);
        let wal = RecoveredWal::read(&config, &storage.wal, Some(&slots))?;
        let shard = Shard::open_with(config, (wal, options), Box::new(map), &slots, now_us)?;
        // Opening the store may wait for the disk.
        shard.store().map(|store| store.heap().take_faults());
        let mut member = SimMember {
            shard,
            machine,
            storage,
            now_us,
            inputs: Vec::new(),
            effects: Effects::default(),
            next_connection: 1,
            sent: BTreeMap::new(),
            closed: BTreeSet::new(),
            unsynced: Vec::new(),
            is_disk_held,
            held_page_syncs: None,
            page_write_us: 0,
            pages_written_us: 0,
            page_reports: VecDeque::new(),
            installs_lost: 0,
            install_target: None,
            are_installs_stuck: false,
            is_staging_full: false,
            extension_bytes: 0,
            extension_bytes_max: u64::MAX,
            stalled: BTreeSet::new(),
            capacity,
            reads: PageReads::default(),
            dials: Vec::new(),
            forwarded: Vec::new(),
            handed_over: Vec::new(),
            disk_ops: Vec::new(),
            filled_bytes: 0,
            is_serving: false,
            password_jobs: 0,
            is_stopped: false,
            has_exited: false,
            has_failed: false,
            warnings: Vec::new(),
            log: Vec::new(),
        };
        member.reads.hold_fetches(member.storage.holds_fetches);
        member.settle();
        Ok(member)
    }

    /// Opens a connection.
    pub fn connect(&mut self, listener: ListenerKind) -> ConnectionId {
        let connection = ConnectionId(self.next_connection);
        self.next_connection += 1;
        self.sent.insert(connection, Vec::new());
        self.inputs.push(Input::Accepted { connection, listener });
        connection
    }

    /// Delivers bytes received on a connection.
    pub fn receive(&mut self, connection: ConnectionId, bytes: Vec<u8>) {
        if !bytes.is_empty() {
            self.inputs.push(Input::Received { connection, bytes });
        }
    }

    /// Closes a connection from the remote end.
    pub fn disconnect(&mut self, connection: ConnectionId) {
        self.inputs.push(Input::Closed { connection });
        self.sent.remove(&connection);
    }

    /// Whether the member has not closed a connection.
    pub fn is_connected(&self, connection: ConnectionId) -> bool {
        !self.closed.contains(&connection)
    }

    /// Takes the bytes that the member sent on a connection.
    pub fn take_sent(&mut self, connection: ConnectionId) -> Vec<u8> {
        self.sent.get_mut(&connection).map(std::mem::take).unwrap_or_default()
    }

    /// Sets the free space that the member sees on the volume of its page files.
    pub fn set_free_disk_bytes(&mut self, bytes: u64) {
        self.machine.as_ref().expect("its volume has a size").set_pages_free_bytes(bytes);
    }

    /// Reports the member's files as deleted, as the server's monitor does.
    pub fn lose_files(&mut self) {
        self.machine.as_ref().expect("its volume has a size").mark_files_lost();
    }

    /// Holds back the completion of WAL writes, or releases them.
    pub fn hold_disk(&mut self, is_held: bool) {
        self.is_disk_held = is_held;
        if !is_held {
            self.complete_wal();
        }
    }

    /// Holds back the completion of page writes and syncs, and so of checkpoints, or releases them.
    pub fn hold_page_syncs(&mut self, is_held: bool) {
        match is_held {
            true => _ = self.held_page_syncs.get_or_insert_default(),
            false => self.inputs.extend(self.held_page_syncs.take().unwrap_or_default()),
        }
    }

    /// Completes the oldest pending WAL write. Returns false if there is none.
    pub fn sync_one(&mut self) -> bool {
        if self.unsynced.is_empty() {
            return false;
        }
        let write = self.unsynced.remove(0);
        self.complete_write(write);
        true
    }

    /// Makes a connection's socket accept no more bytes.
    pub fn stall(&mut self, connection: ConnectionId) {
        self.stalled.insert(connection);
    }

    /// Completes a dial with a new connection.
    pub fn dialed(&mut self, dial: DialId) -> ConnectionId {
        let connection = ConnectionId(self.next_connection);
        self.next_connection += 1;
        self.sent.insert(connection, Vec::new());
        self.inputs.push(Input::Dialed { dial, connection });
        connection
    }

    /// Completes a dial with a failure.
    pub fn dial_failed(&mut self, dial: DialId, failure: DialFailure) {
        self.inputs.push(Input::DialFailed { dial, failure });
    }

    /// Delivers a message from another core of the member.
    pub fn receive_from_core(&mut self, from: CoreId, message: Message) {
        self.inputs.push(Input::Forwarded { from, messages: vec![message] });
    }

    /// Whether inputs are waiting for the next step.
    pub fn has_inputs(&self) -> bool {
        !self.inputs.is_empty() || self.reads.has_released()
    }

    /// The status of the member's Raft node.
    pub fn raft_status(&self) -> raft::Status {
        self.shard.raft_status().expect("the member has a group")
    }

    /// The value of a counter or gauge.
    pub fn metric(&self, scalar: Scalar) -> u64 {
        self.shard.metrics().value(scalar)
    }

    /// The member's files.
    pub fn storage(&self) -> &Storage {
        &self.storage
    }

    /// Flips one bit of a page, on the disk and in the running member's mapping.
    pub fn alter_page(&mut self, page: u64) {
        let at = page as usize * PAGE_SIZE_BYTES + 2_000;
        self.storage.pages.bytes_mut()[at] ^= 1;
        self.page_map_mut().bytes_mut()[at] ^= 1;
    }

    /// Flips one bit of a page on the disk. Its cached copy stays intact until it is evicted.
    pub fn decay_page(&mut self, page: u64) {
        let bytes = self.storage.pages.page_mut(PageNumber(page));
        bytes[2_000] ^= 1;
        let cause = Cause::Mismatch(checksum(bytes));
        self.page_map_mut().decay(PageNumber(page), cause);
    }

    /// Makes the disk fail to read a page until it is written again. Its cached copy stays intact
    /// until it is evicted.
    pub fn break_page(&mut self, page: u64) {
        self.storage.pages.make_unreadable(PageNumber(page));
        self.page_map_mut().decay(PageNumber(page), Cause::Unreadable);
    }

    /// The member's store.
    pub fn store(&self) -> &Store {
        self.shard.store().expect("the member has a group")
    }

    /// This also drops the store's verified copies.
    fn page_map_mut(&mut self) -> &mut HeapPages {
        self.shard.page_map_mut().expect("the member has a group").downcast_mut()
    }

    /// Empties the page cache and the verified copies, and makes the member notice.
    pub fn drop_cache(&mut self) {
        self.page_map_mut().evict_all();
        self.inputs.push(Input::PagesFaulted { count: 0 });
        self.settle();
    }

    /// Drops a page from the page cache, as the kernel may, without notifying the member.
    pub fn evict_unnoticed(&mut self, page: u64) {
        self.store().heap().evict(PageNumber(page));
    }

    /// Whether a page is in the page cache.
    pub fn is_cached(&self, page: u64) -> bool {
        self.store().heap().is_cached(PageNumber(page))
    }

    /// The first pages of the reads that would have blocked the core, since the last call or since
    /// the store was opened.
    pub fn take_faults(&mut self) -> Vec<u64> {
        self.store().heap().take_faults().iter().map(|page| page.0).collect()
    }

    /// Makes the next `count` snapshot installs report success without writing anything.
    pub fn lose_installs(&mut self, count: usize) {
        self.installs_lost = count;
    }

    /// The first page of the next install is also written over `page`.
    pub fn misdirect_install(&mut self, page: u64) {
        self.install_target = Some(page);
    }

    /// Makes all later snapshot installs hang.
    pub fn stick_installs(&mut self) {
        self.are_installs_stuck = true;
    }

    /// Sets whether the disk lacks the space to receive a snapshot.
    pub fn set_staging_full(&mut self, is_short: bool) {
        self.is_staging_full = is_short;
    }

    /// Requests a clean stop.
    pub fn shut_down(&mut self) {
        self.inputs.push(Input::ShutdownRequested);
    }

    /// Notifies the member that its disk is full except for the reserve, or no longer is.
    pub fn set_disk_full(&mut self, is_short: bool) {
        self.inputs.push(Input::DiskSpaceLow { is_low: is_short });
    }

    /// Advances the clock and runs the member until it is idle.
    pub fn advance(&mut self, us: u64) {
        self.now_us += us;
        self.settle();
    }

    /// The member's current time.
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Kills the process. Everything written stays readable, and the page cache survives.
    pub fn kill(self) -> Storage {
        if let Some(store) = self.shard.store() {
            for page in (0..self.storage.pages.page_count()).map(PageNumber) {
                self.storage.pages.fetch(page, 1);
            }
            self.storage.pages.evict_like(store.heap());
        }
        self.storage
    }

    /// Cuts the power. Each unsynced WAL sector survives if `keeps` returns true.
    pub fn lose_power(mut self, keeps: impl FnMut() -> bool) -> Storage {
        self.storage.wal.lose_power(keeps);
        self.storage.drop_cache();
        self.storage
    }

    /// Steps the member until it has nothing to do at the current time.
    pub fn settle(&mut self) {
        for _ in 0..STEPS_MAX {
            self.step();
            if self.has_failed || !self.has_inputs() && !self.effects.hint.steps_again() {
                return;
            }
        }
        panic!("the member never becomes idle");
    }

    /// Steps the member once, `us` after its last step, like a core that gets little CPU time.
    pub fn step_after(&mut self, us: u64) {
        self.now_us += us;
        self.step();
    }

    /// The time until the wake-up that the last step requested.
    pub fn wakes_after_us(&self) -> Option<u64> {
        self.effects.wake_at_us.map(|at_us| at_us.saturating_sub(self.now_us))
    }

    /// The hint of the last step.
    pub fn hint(&self) -> IoHint {
        self.effects.hint
    }

    /// Steps the shard once and performs its effects.
    pub fn step(&mut self) {
        if let Some(store) = self.shard.store() {
            self.reads.complete(&self.storage.pages, store.heap(), &mut self.inputs);
        }
        self.report_pages();
        if let Some(machine) = &self.machine {
            let wal_bytes = || self.storage.wal.segments().iter().map(|it| it.size_bytes).sum();
            self.inputs.extend(self.capacity.review(wal_bytes, machine, self.now_us));
        }
        if self.has_failed {
            return self.inputs.clear();
        }
        self.effects.begin_step();
        self.shard.step(self.now_us, &mut self.inputs, &mut self.effects);
        assert!(self.inputs.is_empty());
        self.now_us += STEP_US;
        for effect in std::mem::take(&mut self.effects.list) {
            self.submit(effect);
        }
        self.effects.spent_inputs.clear();
        if !self.is_disk_held {
            self.complete_wal();
        }
    }

    fn report_pages(&mut self) {
        while self.page_reports.front().is_some_and(|(at_us, _)| *at_us <= self.now_us) {
            let inputs = self.held_page_syncs.as_mut().unwrap_or(&mut self.inputs);
            inputs.extend(self.page_reports.pop_front().map(|(_, input)| input));
        }
    }

    fn report_when_written(&mut self, input: Input) {
        self.page_reports.push_back((self.pages_written_us, input));
        self.report_pages();
    }

    fn complete_wal(&mut self) {
        while self.sync_one() {}
    }

    fn complete_write(&mut self, write: WalWrite) {
        self.storage.wal.sync(&write);
        self.disk_ops.push(DiskOp::WalSynced);
        self.inputs.push(Input::WalSynced { end: write.end, buffer: write.buffer });
    }

    fn submit(&mut self, effect: Effect) {
        match effect {
            Effect::Transmit { connection, bytes } => {
                let size_bytes = bytes.len();
                let is_stalled = self.stalled.contains(&connection);
                if let Some(sent) = self.sent.get_mut(&connection) {
                    sent.extend_from_slice(&bytes);
                    if is_stalled {
                        return;
                    }
                    self.inputs.push(Input::Transmitted { connection, size_bytes });
                }
            }
            Effect::PauseReceive { .. } | Effect::ResumeReceive { .. } => {}
            Effect::Close { connection } | Effect::Abort { connection } => {
                self.closed.insert(connection);
                self.inputs.push(Input::Closed { connection });
            }
            Effect::WalWrite(write) => {
                self.storage.wal.write(&write);
                self.disk_ops.push(DiskOp::WalWrite);
                self.unsynced.push(write);
            }
            Effect::WalSegmentPrepare { origin, need: SegmentNeed::Optional, .. }
                if !self.capacity.has_plenty() =>
            {
                if let SegmentOrigin::Recycled(old) = origin {
                    self.storage.wal.delete(old);
                }
                self.inputs.push(Input::WalSegmentRefused);
            }
            Effect::WalSegmentPrepare { segment, size_bytes, origin, .. } => {
                match origin {
                    SegmentOrigin::Fresh => {
                        self.filled_bytes += size_bytes;
                        self.storage.wal.prepare(segment, size_bytes);
                    }
                    SegmentOrigin::Recycled(old) => self.storage.wal.recycle(old, segment),
                }
                self.inputs.push(Input::WalSegmentReady { segment });
            }
            Effect::WalSegmentDelete { segment } => self.storage.wal.delete(segment),
            Effect::PageWrite { first, bytes } => {
                self.disk_ops.push(DiskOp::PageWrite);
                self.pages_written_us = self.pages_written_us.max(self.now_us)
                    + self.page_write_us * (bytes.len() / PAGE_SIZE_BYTES) as u64;
                self.write_pages(&PageWrite { first: PageNumber(first), bytes });
            }
            Effect::PageFetch { first, count, is_background } => {
                self.reads.on_fetch(IssuedFetch { first, count, is_background });
            }
            Effect::PageRead { id, first, count } => {
                self.reads.on_direct_read(IssuedRead { id, first, count }, &self.storage.pages);
            }
            Effect::EndPiece => self.report_when_written(Input::PieceWritten),
            Effect::PageSync { interval } => {
                self.disk_ops.push(DiskOp::PageSync);
                self.report_when_written(Input::PagesSynced { interval });
            }
            Effect::ExtendReserve { size_bytes } => {
                if size_bytes <= self.extension_bytes_max && self.capacity.has_plenty() {
                    self.extension_bytes = size_bytes;
                }
                self.inputs.push(Input::ReserveExtended { size_bytes: self.extension_bytes });
            }
            Effect::MetaWrite { interval, slot, bytes } => {
                self.disk_ops.push(DiskOp::MetaWrite { slot });
                self.write_pages(&PageWrite { first: PageNumber(slot), bytes });
                self.inputs.push(Input::MetaSynced { interval });
            }
            Effect::PunchHole { first, pages } => {
                self.capacity.set_allocated(first..first + pages, false);
                self.disk_ops.push(DiskOp::PunchHole { pages });
            }
            Effect::PagesErase { runs, is_last } => {
                let end = (self.storage.pages.bytes().len() / PAGE_SIZE_BYTES) as u64;
                for (first, pages) in runs.into_iter().filter(|(first, _)| *first < end) {
                    let bytes = vec![0; pages.min(end - first) as usize * PAGE_SIZE_BYTES].into();
                    self.write_pages(&PageWrite { first: PageNumber(first), bytes });
                }
                if is_last {
                    self.storage.staging = HeapPages::new();
                }
                self.inputs.push(Input::PagesErased { is_erased: true });
            }
            Effect::WalDeletionsSync => self.inputs.push(Input::WalDeletionsSynced),
            Effect::Dial { dial, url } => self.dials.push((dial, url)),
            Effect::StagingWrite { first, bytes, .. } => {
                self.storage.staging.write(&PageWrite { first: PageNumber(first), bytes });
            }
            Effect::CheckInstallSpace { .. } | Effect::MapCached { .. } => {}
            Effect::StagingSync { number } if self.is_staging_full => {
                self.inputs.push(Input::StagingOutOfSpace { number });
            }
            Effect::StagingSync { number } => self.inputs.push(Input::StagingSynced { number }),
            Effect::PagesInstall { runs, .. } => {
                self.disk_ops.push(DiskOp::PagesInstall);
                if self.are_installs_stuck {
                    return;
                }
                let is_lost = 0 < self.installs_lost;
                self.installs_lost = self.installs_lost.saturating_sub(1);
                for (first, count) in runs.into_iter().filter(|_| !is_lost) {
                    let place = |page: u64| page as usize * PAGE_SIZE_BYTES;
                    let bytes = &self.storage.staging.bytes()[place(first)..place(first + count)];
                    let write = PageWrite {
                        first: PageNumber(first),
                        bytes: PageBytes::copy_from_slice(bytes),
                    };
                    self.write_pages(&write);
                    if let Some(page) = self.install_target.take() {
                        let bytes = write.bytes.slice(..PAGE_SIZE_BYTES);
                        self.write_pages(&PageWrite { first: PageNumber(page), bytes });
                    }
                }
                self.inputs.push(Input::PagesInstalled);
            }
            Effect::StagingDiscard => self.storage.staging = HeapPages::new(),
            Effect::Forward { to, messages } => {
                self.forwarded.extend(messages.into_iter().map(|message| (to, message)));
            }
            Effect::HandOver { connection, to, bytes } => {
                self.sent.remove(&connection);
                self.handed_over.push((to, bytes));
            }
            Effect::Log { level, message, fields, .. } => {
                let fields: Vec<_> =
                    fields.iter().map(|(name, value)| (name, value.to_string())).collect();
                let line = format!("{message} {fields:?}");
                if LogLevel::Warn <= level && !crate::check::log_lines::is_about_lost_peer(&message)
                {
                    self.warnings.push(line.clone());
                }
                self.log.push(line);
            }
            Effect::Audit(_) => unreachable!("the audit log is off here"),
            Effect::ReadMetrics { token } => {
                self.inputs.push(Input::MetricsRead { token, text: b"metrics\n".to_vec() });
            }
            Effect::Spill { .. } | Effect::SpillClose { .. } => {
                unreachable!("a backup fits its window here")
            }
            Effect::Digest { number, job } => {
                let result = digested(job.is_last, hashed_bytes(job));
                self.inputs.push(Input::DigestDone { number, result });
            }
            Effect::Token { .. } => unreachable!("no token is signed here"),
            Effect::Password { number, job } => {
                self.password_jobs += 1;
                let outcome = password_outcome(job);
                self.inputs.push(Input::PasswordDone { number, outcome });
            }
            Effect::Starting(_) => {}
            Effect::Serve => self.is_serving = true,
            Effect::StoreOpen { .. }
            | Effect::StoreRemove { .. }
            | Effect::OfGroup { .. }
            | Effect::MoveSession { .. } => {
                unreachable!("a scripted member runs no hosted group")
            }
            Effect::EndProcess => self.has_exited = true,
            Effect::EndAsCopy | Effect::EndAsPossibleCopy => {
                unreachable!("no scripted member is a copy")
            }
            Effect::Fail { reason } => {
                (self.has_exited, self.has_failed) = (true, true);
                self.warnings.push(reason);
            }
            Effect::Stop => self.is_stopped = true,
        }
    }

    fn write_pages(&mut self, write: &PageWrite) {
        let (first, pages) = (write.first.0, (write.bytes.len() / PAGE_SIZE_BYTES) as u64);
        self.capacity.set_allocated(first..first + pages, true);
        self.storage.pages.write(write);
        self.page_map_mut().write(write);
    }
}

/// The simulated duration of a step.
const STEP_US: u64 = 10;
/// `settle` treats more steps than this as an endless loop.
const STEPS_MAX: usize = 100_000;
