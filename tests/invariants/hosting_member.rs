//! A test harness: a one-member cluster with three cores, whose I/O completes at once. Core 0 runs the
//! default keyspace. The test itself gives the other two their catalogs, so it decides when each of
//! them learns of a keyspace.
//!
//! Connections move between the cores as in the server, and get a new ID there. The test knows a
//! connection by the ID that it began with.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use api::keyspace::{HostedId, KeyspaceOptions, KeyspaceRecord};
use engine::page::checkpoint::PageWrite;
use engine::page::heap::HeapPages;
use engine::page::map::PageNumber;
use shard::Shard;
use shard::call::Message;
use shard::catalog::Catalog;
use shard::config::Config;
use shard::effect::{Effect, Effects};
use shard::input::{ConnectionId, ConnectionName, CoreId, Input, ListenerKind};
use shard::metrics::Scalar;
use sim::member::{Storage, config};

/// The member's advertised host name.
pub const OWN_HOST: &str = "b.keyspace.example.net";
const CORES: u16 = 3;
const STEP_US: u64 = 10;
const TICK_US: u64 = 50_000;

pub struct HostingMember {
    cores: Vec<(Shard, Vec<Input>)>,
    now_us: u64,
    /// The catalog that the test has built from core 0's first.
    catalog: Option<Catalog>,
    next_slot: u16,
    sockets: BTreeMap<ConnectionId, Socket>,
    next_connection: u64,
    /// The queues between the cores take no connection.
    pub refuses_moves: bool,
    /// The completions of WAL writes that are held back. `None` while they are not held.
    held_syncs: Option<VecDeque<(CoreId, Input)>>,
    /// The log lines that name a keyspace, each as its message and that name.
    pub log: Vec<String>,
    pub stopped_cores: Vec<u16>,
}

struct Socket {
    core: CoreId,
    id: ConnectionId,
    sent: Vec<u8>,
    is_paused: bool,
}

impl HostingMember {
    pub fn start() -> HostingMember {
        HostingMember::start_with(|_| {})
    }

    pub fn start_with(adjust: impl FnOnce(&mut Config)) -> HostingMember {
        let client_urls = vec![format!("https://{OWN_HOST}:2379")];
        let mut config = Config { cores: CORES, client_urls, ..config() };
        config.clients.slow_call_us = 0;
        adjust(&mut config);
        let Storage { wal, pages, .. } = Storage::default();
        let (meta_pages, now_us) = (pages.meta_slots().map(Some), 1_000_000);
        let first =
            Shard::open(config.clone(), &wal, Box::new(pages), &meta_pages, now_us).unwrap();
        let hosts =
            (1..CORES).map(|core| Shard::without_groups(config.clone().on_core(CoreId(core))));
        let mut member = HostingMember {
            cores: std::iter::once(first).chain(hosts).map(|shard| (shard, Vec::new())).collect(),
            now_us,
            catalog: None,
            next_slot: 1,
            sockets: BTreeMap::new(),
            next_connection: 1,
            refuses_moves: false,
            held_syncs: None,
            log: Vec::new(),
            stopped_cores: Vec::new(),
        };
        member.run_for(2_000_000);
        member
    }

    /// Adds a keyspace whose first shard is on core 1. The others follow on cores 2, 0, 1 and so on.
    pub fn create(&mut self, name: &str, shards: u16) {
        let catalog = self.catalog.as_mut().expect("core 0 has published a catalog");
        catalog.index += 1;
        catalog.keyspaces.push(Arc::new(KeyspaceRecord {
            name: name.to_owned(),
            options: KeyspaceOptions { shards, ..KeyspaceOptions::default() },
            created_index: catalog.index,
            first_slot: self.next_slot,
            initial_members: vec![config().member_id],
            root_password_hash: None,
        }));
        catalog.keyspaces.sort_by_key(|keyspace| keyspace.name.clone());
        self.next_slot += shards.next_multiple_of(CORES);
    }

    pub fn drop_keyspace(&mut self, name: &str) {
        let catalog = self.catalog.as_mut().expect("core 0 has published a catalog");
        catalog.index += 1;
        catalog.keyspaces.retain(|keyspace| keyspace.name != name);
    }

    /// Drops the keyspace that was added last, and gives its slots to a new one of one shard.
    pub fn replace_last(&mut self, dropped: &str, name: &str) {
        self.drop_keyspace(dropped);
        self.next_slot -= CORES;
        self.create(name, 1);
    }

    /// Sends the catalog to `cores`, and gives new groups the time to elect their leaders.
    pub fn publish(&mut self, cores: &[usize]) {
        let catalog = Arc::new(self.catalog.clone().expect("core 0 has published a catalog"));
        for core in cores {
            let messages = vec![Message::Catalog(Arc::clone(&catalog))];
            self.cores[*core].1.push(Input::Forwarded { from: CoreId(0), messages });
        }
        self.run_for(300_000);
    }

    pub fn connect(&mut self, core: u16, names: &[ConnectionName]) -> ConnectionId {
        self.connect_to(ListenerKind::Client, core, names)
    }

    pub fn connect_to(
        &mut self,
        listener: ListenerKind,
        core: u16,
        names: &[ConnectionName],
    ) -> ConnectionId {
        let (core, connection) = (CoreId(core), self.new_id());
        self.sockets.insert(
            connection,
            Socket { core, id: connection, sent: Vec::new(), is_paused: false },
        );
        self.push(core, Input::Accepted { connection, listener });
        for name in names.iter().cloned() {
            self.push(core, Input::Named { connection, name });
        }
        connection
    }

    /// Delivers each of `reads` in one step, and returns what the member has sent since the last call.
    pub fn exchange(&mut self, connection: ConnectionId, reads: &[&[u8]]) -> Vec<u8> {
        self.deliver(connection, reads);
        self.settle();
        self.take_sent(connection)
    }

    /// Queues `reads` for the next step.
    pub fn deliver(&mut self, connection: ConnectionId, reads: &[&[u8]]) {
        let Socket { core, id, .. } = self.sockets[&connection];
        for bytes in reads.iter().filter(|bytes| !bytes.is_empty()) {
            self.push(core, Input::Received { connection: id, bytes: bytes.to_vec() });
        }
    }

    pub fn is_paused(&self, connection: ConnectionId) -> bool {
        self.sockets[&connection].is_paused
    }

    pub fn take_sent(&mut self, connection: ConnectionId) -> Vec<u8> {
        std::mem::take(&mut self.sockets.get_mut(&connection).unwrap().sent)
    }

    pub fn disconnect(&mut self, connection: ConnectionId) {
        let Socket { core, id, .. } = self.sockets.remove(&connection).unwrap();
        self.push(core, Input::Closed { connection: id });
        self.settle();
    }

    pub fn shut_down(&mut self, core: u16) {
        self.push(CoreId(core), Input::ShutdownRequested);
    }

    /// From now on, only `sync_one` completes a WAL write.
    pub fn hold_wals(&mut self) {
        self.held_syncs.get_or_insert_default();
    }

    /// Ends `hold_wals`. The next step sees the writes complete.
    pub fn release_wals(&mut self) {
        for (core, synced) in self.held_syncs.take().unwrap() {
            self.push(core, synced);
        }
    }

    /// Completes the oldest WAL write that is held back.
    pub fn sync_one(&mut self) {
        let (core, synced) = self.held_syncs.as_mut().and_then(VecDeque::pop_front).unwrap();
        self.push(core, synced);
        self.settle();
    }

    pub fn core_of(&self, connection: ConnectionId) -> u16 {
        self.sockets[&connection].core.0
    }

    /// A metric's value on each core.
    pub fn metric(&self, scalar: Scalar) -> [u64; CORES as usize] {
        std::array::from_fn(|core| self.cores[core].0.metrics().value(scalar))
    }

    /// Returns a reader of a gauge, summed over the core's hosted groups. It can be taken once.
    pub fn hosted_gauge(&mut self, core: usize, scalar: Scalar) -> impl Fn() -> u64 + use<> {
        let shard = &mut self.cores[core].0;
        let groups = shard.take_hosted_metrics().unwrap();
        let count = shard.metrics().counters().snapshot().len();
        move || {
            let mut totals = vec![0; count];
            shard::metrics::hosted::add_to_totals(&mut totals, &groups);
            totals[scalar as usize]
        }
    }

    pub fn run_for(&mut self, us: u64) {
        for _ in 0..us.div_ceil(TICK_US) {
            self.settle();
            self.now_us += TICK_US;
        }
        self.settle();
    }

    fn settle(&mut self) {
        for _ in 0..10_000 {
            let busy_cores = (0..CORES).filter(|core| self.step(CoreId(*core))).count();
            if busy_cores == 0 && self.cores.iter().all(|(_, inputs)| inputs.is_empty()) {
                return;
            }
        }
        panic!("the member never becomes idle");
    }

    /// Returns whether the core has more to do.
    pub fn step(&mut self, core: CoreId) -> bool {
        let ((shard, inputs), mut fx) = (&mut self.cores[usize::from(core.0)], Effects::default());
        self.now_us += STEP_US;
        shard.step(self.now_us, inputs, &mut fx);
        let is_busy = fx.hint.steps_again() || !fx.list.is_empty();
        for effect in fx.list {
            if let Some(input) = self.perform(core, None, effect) {
                self.push(core, input);
            }
        }
        is_busy
    }

    /// Returns the effect's completion, if it has one.
    fn perform(&mut self, core: CoreId, group: Option<HostedId>, effect: Effect) -> Option<Input> {
        let shard = &mut self.cores[usize::from(core.0)].0;
        let mut write = |first, bytes| {
            let map = match group {
                None => shard.page_map_mut(),
                Some(group) => shard.hosted_page_map_mut(group),
            };
            let map = map.map(|map| map.downcast_mut::<HeapPages>());
            map.map(|map| map.write(&PageWrite { first: PageNumber(first), bytes }))
        };
        match effect {
            Effect::WalWrite(write) => {
                let synced = Input::WalSynced { end: write.end, buffer: write.buffer };
                let Some(held) = &mut self.held_syncs else { return Some(synced) };
                held.push_back((core, synced));
            }
            Effect::WalSegmentPrepare { segment, .. } => {
                return Some(Input::WalSegmentReady { segment });
            }
            Effect::PageWrite { first, bytes } => write(first, bytes)?,
            Effect::ExtendReserve { size_bytes } => {
                return Some(Input::ReserveExtended { size_bytes });
            }
            Effect::WalDeletionsSync => return Some(Input::WalDeletionsSynced),
            Effect::PagesErase { .. } => return Some(Input::PagesErased { is_erased: true }),
            Effect::EndPiece => return Some(Input::PieceWritten),
            Effect::PageSync { interval } => return Some(Input::PagesSynced { interval }),
            Effect::MetaWrite { interval, slot, bytes } => {
                return write(slot, bytes).map(|()| Input::MetaSynced { interval });
            }
            Effect::OfGroup { group, effect } => {
                let input = Box::new(self.perform(core, Some(group), *effect)?);
                return Some(Input::OfGroup { group, input });
            }
            Effect::StoreOpen { group, .. } => {
                let pages = HeapPages::new();
                let meta_pages = pages.meta_slots().map(Some);
                shard.on_store_opened(group, Box::new(pages), meta_pages);
            }
            Effect::StoreRemove { group } => return Some(Input::StoreRemoved { group }),
            Effect::Forward { to, mut messages } => {
                messages.retain(|message| {
                    let Message::Catalog(catalog) = message else { return true };
                    self.catalog = Some(Catalog::clone(catalog));
                    false
                });
                self.push(to, Input::Forwarded { from: core, messages });
            }
            Effect::Transmit { connection, bytes } => {
                self.socket(core, connection).sent.extend_from_slice(&bytes);
                return Some(Input::Transmitted { connection, size_bytes: bytes.len() });
            }
            Effect::MoveSession { connection, to, session } => {
                let (to, id) = (if self.refuses_moves { core } else { to }, self.new_id());
                let socket = self.socket(core, connection);
                (socket.core, socket.id) = (to, id);
                self.push(to, Input::SessionMoved { connection: id, session });
            }
            Effect::PauseReceive { connection, .. } => {
                self.socket(core, connection).is_paused = true
            }
            Effect::ResumeReceive { connection } => self.socket(core, connection).is_paused = false,
            Effect::Close { connection } | Effect::Abort { connection } => {
                return Some(Input::Closed { connection });
            }
            Effect::Log { message, fields, .. } => {
                let (_, keyspace) = fields.iter().find(|(name, _)| *name == "keyspace")?;
                self.log.push(format!("{message}: {}", keyspace.as_str()?));
            }
            Effect::Stop => self.stopped_cores.push(core.0),
            Effect::Fail { reason } => panic!("{reason}"),
            _ => {}
        }
        None
    }

    fn socket(&mut self, core: CoreId, id: ConnectionId) -> &mut Socket {
        let found = self.sockets.values_mut().find(|socket| (socket.core, socket.id) == (core, id));
        found.expect("a core uses only its own connections")
    }

    fn new_id(&mut self) -> ConnectionId {
        self.next_connection += 1;
        ConnectionId(self.next_connection)
    }

    fn push(&mut self, core: CoreId, input: Input) {
        self.cores[usize::from(core.0)].1.push(input);
    }
}
