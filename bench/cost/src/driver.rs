//! Runs a `Shard` with simulated I/O. Disk writes complete by the next call of `Shard::step`, and the
//! network has no delay. A [`Driver`] is one core, and reaches the member's other cores through channels.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use api::keyspace::{HostedId, host_of};
use engine::page::checkpoint::{PageBytes, PageWrite};
use engine::page::heap::HeapPages;
use engine::page::map::PageNumber;
use engine::wal::writer::SegmentSizes;
use net::http2::Limits;
use shard::config::{
    AutoCompaction, ClientOptions, Config, InitialMember, MemberOrigin, RaftOptions, StorageOptions,
};
use shard::cross_core::MemberWide;
use shard::effect::{Effect, Effects, IoHint, PasswordJob};
use shard::input::{ConnectionId, CoreId, Input, PasswordOutcome};
use shard::keyspace::Keyspace;
use shard::{DEFAULT_GROUP, HostOptions, RecoveredWal, Shard};

use crate::files::{Files, Pages};

/// What one core shares with the other cores of its member.
pub struct Mesh {
    /// The core.
    pub core: CoreId,
    senders: Vec<Sender<Input>>,
    receiver: Receiver<Input>,
    budget: MemberWide,
}

impl Mesh {
    /// Connects `cores` cores.
    pub fn of_member(cores: u16) -> Vec<Mesh> {
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..cores).map(|_| mpsc::channel()).unzip();
        let budget = MemberWide::unlimited(1);
        let mesh = |(core, receiver)| Mesh {
            core: CoreId(core),
            senders: senders.clone(),
            receiver,
            budget: budget.clone(),
        };
        (0..cores).zip(receivers).map(mesh).collect()
    }
}

/// The shard, with its pending inputs and the measurements.
pub struct Driver {
    shard: Shard,
    mesh: Mesh,
    config: Config,
    files: Files,
    fx: Effects,
    /// The simulated time.
    pub now_us: u64,
    /// The connections that must not be read.
    pub paused: BTreeSet<ConnectionId>,
    /// The inputs of the next step.
    pub inputs: Vec<Input>,
    /// The bytes that the shard has sent, by connection.
    pub sent: Vec<(ConnectionId, Vec<u8>)>,
    /// Whether steps are currently measured.
    pub is_measured: bool,
    /// The number of measured steps.
    pub steps: u64,
    /// The number of WAL writes in the measured steps.
    pub wal_writes: u64,
    /// The number of checkpoints that the measured steps completed.
    pub checkpoints: u64,
    /// The time spent in the measured steps.
    pub spent: Duration,
    serves: bool,
    logins: u128,
}

impl Driver {
    /// Creates a one-member cluster and steps it until it is ready.
    pub fn serving() -> Driver {
        Driver::of_core(Mesh::of_member(1).remove(0))
    }

    /// Like [`Driver::serving`], but with checkpoints that are `divisor` times as frequent.
    pub fn with_shorter_intervals(divisor: u32) -> Driver {
        let mut config = config(CoreId(0), 1);
        config.storage.interval_bytes_max /= u64::from(divisor);
        config.storage.interval_pages_max /= divisor;
        Driver::start(Mesh::of_member(1).remove(0), config, Files::default())
    }

    /// Like [`Driver::serving`], but with other settings, and with a WAL that outlasts a restart.
    pub fn restartable(configure: impl FnOnce(&mut Config)) -> Driver {
        let mut config = config(CoreId(0), 1);
        configure(&mut config);
        Driver::start(Mesh::of_member(1).remove(0), config, Files::keeping_wal())
    }

    /// Creates one core of a one-member cluster. Core 0 is stepped until it is ready.
    pub fn of_core(mesh: Mesh) -> Driver {
        let config = config(mesh.core, mesh.senders.len() as u16);
        Driver::start(mesh, config, Files::default())
    }

    fn start(mesh: Mesh, config: Config, mut files: Files) -> Driver {
        let mut driver = Driver {
            shard: open(&mesh, &config, &mut files, 0),
            mesh,
            config,
            files,
            fx: Effects::default(),
            now_us: 0,
            paused: BTreeSet::new(),
            inputs: Vec::new(),
            sent: Vec::new(),
            is_measured: false,
            steps: 0,
            wal_writes: 0,
            checkpoints: 0,
            spent: Duration::ZERO,
            serves: false,
            logins: 0,
        };
        while driver.config.is_owner() && !driver.serves {
            driver.now_us += START_UP_STEP_US;
            driver.step();
        }
        driver
    }

    /// Kills a member of one core, and opens its files again. It serves after some steps.
    pub fn restart(&mut self) {
        let hosted = self.shard.hosted_replicas().map(|replica| Some(replica.id));
        for group in hosted.chain([None]).collect::<Vec<_>>() {
            let heap = std::mem::take(self.heap(group));
            self.files.close(group, heap);
        }
        self.mesh = Mesh::of_member(1).remove(0);
        self.shard = open(&self.mesh, &self.config, &mut self.files, self.now_us);
        (self.serves, self.fx) = (false, Effects::default());
        self.fx.step_again();
        self.inputs.clear();
        self.paused.clear();
    }

    /// The shard.
    pub fn shard(&self) -> &Shard {
        &self.shard
    }

    /// Whether the shard accepts clients.
    pub fn serves(&self) -> bool {
        self.serves
    }

    /// What the last step wants to happen before the next, and when that is due at the latest.
    pub fn next(&self) -> (IoHint, Option<u64>) {
        (self.fx.hint, self.fx.wake_at_us)
    }

    /// Lets time pass without requests, until the shard has written its changes to durable pages.
    pub fn idle(&mut self) {
        for _ in 0..IDLE_US / IDLE_STEP_US {
            self.idle_step();
        }
    }

    /// Lets a little time pass, and runs one step.
    pub fn idle_step(&mut self) {
        self.now_us += IDLE_STEP_US;
        self.step();
    }

    /// The numbers of the keyspace's shards that this core runs, once all of them serve.
    pub fn serving_shards(&self, shards: u16) -> Option<Vec<u16>> {
        let keyspace = &self.shard.hosted_replicas().next()?.hosted.keyspace;
        let cores = self.mesh.senders.len() as u16;
        let is_own =
            |shard: &u16| host_of(keyspace.group(*shard).slot(), cores) == self.mesh.core.0;
        let own: Vec<u16> = (0..shards).filter(is_own).collect();
        let serving = self.shard.hosted_replicas().filter(|replica| replica.is_serving);
        (serving.count() == own.len()).then_some(own)
    }

    /// Runs one step and carries out its effects.
    pub fn step(&mut self) {
        self.now_us += STEP_US;
        self.inputs.extend(self.mesh.receiver.try_iter());
        self.fx.begin_step();
        if self.is_measured {
            self.measured_step();
        } else {
            self.shard.step(self.now_us, &mut self.inputs, &mut self.fx);
        }
        self.inputs.clear();
        self.fx.spent_inputs.clear();
        let mut list = std::mem::take(&mut self.fx.list);
        for effect in list.drain(..) {
            let completion = self.on_effect(effect, None);
            self.inputs.extend(completion);
        }
        self.fx.list = list;
    }

    /// Callgrind counts the instructions inside this function, which it finds by name.
    #[inline(never)]
    fn measured_step(&mut self) {
        let begin = Instant::now();
        self.shard.step(self.now_us, &mut self.inputs, &mut self.fx);
        self.spent += begin.elapsed();
        self.steps += 1;
    }

    /// Carries out an effect of `group`, or of the core itself. Returns its completion.
    fn on_effect(&mut self, effect: Effect, group: Option<HostedId>) -> Option<Input> {
        match effect {
            Effect::Transmit { connection, bytes } => {
                let size_bytes = bytes.len();
                self.sent.push((connection, bytes));
                return Some(Input::Transmitted { connection, size_bytes });
            }
            Effect::WalWrite(write) => {
                self.wal_writes += u64::from(self.is_measured);
                self.files.write_wal(&write);
                return Some(Input::WalSynced { end: write.end, buffer: write.buffer });
            }
            Effect::WalSegmentPrepare { segment, size_bytes, origin, .. } => {
                self.files.prepare_segment(segment, size_bytes, origin);
                return Some(Input::WalSegmentReady { segment });
            }
            Effect::WalSegmentDelete { segment } => self.files.delete_segment(segment),
            Effect::PageWrite { first, bytes } => self.write(group, first, bytes),
            Effect::PageFetch { first, count, .. } => {
                let is_read = self.heap(group).fetch(PageNumber(first), count);
                return Some(Input::PageFetched { first, count, is_read });
            }
            Effect::PageRead { id, first, count } => {
                let bytes = self.heap(group).read(PageNumber(first), count);
                return Some(Input::PageRead { id, bytes: bytes.map(PageBytes::copy_from_slice) });
            }
            Effect::ExtendReserve { size_bytes } => {
                return Some(Input::ReserveExtended { size_bytes });
            }
            Effect::EndPiece => return Some(Input::PieceWritten),
            Effect::PageSync { interval } => return Some(Input::PagesSynced { interval }),
            Effect::MetaWrite { interval, slot, bytes } => {
                self.write(group, slot, bytes);
                self.checkpoints += u64::from(self.is_measured);
                return Some(Input::MetaSynced { interval });
            }
            Effect::StoreOpen { group, .. } => {
                let (pages, meta_pages) = self.files.open(Some(group));
                self.shard.on_store_opened(group, pages, meta_pages);
                self.fx.step_again();
            }
            Effect::StoreRemove { group } => return Some(Input::StoreRemoved { group }),
            Effect::Password { number, job } => {
                return Some(Input::PasswordDone { number, outcome: self.on_password(job) });
            }
            Effect::PauseReceive { connection, .. } => drop(self.paused.insert(connection)),
            Effect::ResumeReceive { connection } => drop(self.paused.remove(&connection)),
            Effect::OfGroup { group, effect } => {
                // The same step may have dropped the group.
                self.shard.hosted_page_map_mut(group)?;
                let input = Box::new(self.on_effect(*effect, Some(group))?);
                return Some(Input::OfGroup { group, input });
            }
            Effect::Forward { to, messages } => {
                let Mesh { core, senders, .. } = &self.mesh;
                // The other core may have finished.
                let _ = senders[usize::from(to.0)].send(Input::Forwarded { from: *core, messages });
            }
            Effect::Serve => self.serves = true,
            Effect::Close { .. } | Effect::Abort { .. } => {
                panic!("the shard closed a client's connection")
            }
            Effect::MoveSession { .. } => panic!("a client connected to the wrong core"),
            _ => {}
        }
        None
    }

    /// Every password matches.
    fn on_password(&mut self, job: PasswordJob) -> PasswordOutcome {
        match job {
            PasswordJob::Hash { .. } => PasswordOutcome::Hashed(format!("$2b$10${:.<53}", "")),
            PasswordJob::Compare { .. } => {
                self.logins += 1;
                PasswordOutcome::Match { secret: self.logins.to_le_bytes(), login_key: [1; 16] }
            }
        }
    }

    fn write(&mut self, group: Option<HostedId>, first: u64, bytes: PageBytes) {
        self.heap(group).write(&PageWrite { first: PageNumber(first), bytes });
    }

    fn heap(&mut self, group: Option<HostedId>) -> &mut HeapPages {
        let pages = match group {
            Some(group) => self.shard.hosted_page_map_mut(group),
            None => self.shard.page_map_mut(),
        };
        let pages = pages.expect("a group's effects come from the core that has its pages");
        &mut pages.downcast_mut::<Pages>().heap
    }
}

fn open(mesh: &Mesh, config: &Config, files: &mut Files, now_us: u64) -> Shard {
    let (member, stored_groups) = (Some(mesh.budget.clone()), files.stored_groups());
    let options = HostOptions { member, stored_groups, ..HostOptions::default() };
    if !config.is_owner() {
        return Shard::host(config.clone(), RecoveredWal::fresh(config), options);
    }
    let (pages, meta_pages) = files.open(None);
    let wal = RecoveredWal::read(config, files, Some(&meta_pages)).expect("the WAL is intact");
    Shard::open_with(config.clone(), (wal, options), pages, &meta_pages, now_us)
        .expect("the store is intact")
}

fn config(core: CoreId, cores: u16) -> Config {
    let peer_urls = vec!["http://127.0.0.1:2380".to_owned()];
    let member = InitialMember { id: 1, name: "step".to_owned(), peer_urls: peer_urls.clone() };
    Config {
        core,
        cores,
        keyspaces: vec![Keyspace::default_of(1)],
        group: DEFAULT_GROUP,
        first_keyspaces: Vec::new(),
        hosted: None,
        cluster_id: 1,
        member_id: member.id,
        birth_id: 1,
        epoch: 0,
        checks_peer_addresses: false,
        name: member.name.clone(),
        origin: MemberOrigin::Initial { members: vec![member] },
        peer_urls,
        client_urls: vec!["http://127.0.0.1:2379".to_owned()],
        binary_urls: Vec::new(),
        seed: 1,
        clock_origin_us: 0,
        server_version: "3.7.0".to_owned(),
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
            max_request_bytes: 1536 << 10,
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
            response_memory_bytes: 64 << 20,
        },
        storage: StorageOptions {
            // The defaults of a member with 8 GiB of memory per core, which holds the whole store.
            memory_budget_bytes: u64::from(cores) * (6 << 30),
            resident_bytes_min: 16 << 20,
            backup_window_bytes_max: 1 << 30,
            seal_units_max: u32::MAX,
            space_reserve_bytes: 0,
            scrub_bytes_per_s: 4 << 20,
            scrub_requests_per_s: Some(64),
            scrub_interval_us: 600_000_000,
            quota_backend_bytes: -1,
            auto_compaction: AutoCompaction::Off,
            has_initial_corrupt_check: false,
            is_log_retained: false,
            interval_bytes_max: 64 << 20,
            interval_pages_max: 24_576,
            range_tombstone_keys_min: 4_096,
            log_tail_entries: 5_000,
            writer_retention: Default::default(),
            wal_segment_sizes: SegmentSizes::default(),
        },
    }
}

/// The simulated time between two steps, under load and during start-up.
const STEP_US: u64 = 20;
const START_UP_STEP_US: u64 = 50_000;
/// An idle shard begins the checkpoint of a bulk load after a second, and paces its writes.
const IDLE_US: u64 = 20_000_000;
const IDLE_STEP_US: u64 = 1_000;
