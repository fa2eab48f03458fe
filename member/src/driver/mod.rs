//! The driver: performs all I/O for the server's deterministic state machine, the shard.
//!
//! A member has several event-loop threads (called cores), each with its own shard. Each core turns
//! socket, disk and timer events into its shard's inputs, and carries out the actions (*effects*)
//! that the shard requests.
//!
//! `portable` and `uring` are the two entry points. They share `event_loop` and differ only in how
//! they write the WAL and read pages. `net`, `wal` and `pages` do the socket and file I/O, `workers`
//! runs blocking jobs on other threads, and `mesh` connects the cores.
//!
//! The driver decides nothing about replication or data. It only schedules I/O: for example, how
//! much to read per pass of the loop, and whether network sends or disk writes go first.
//!
//! Source: docs/design/runtime.md.

pub mod affinity;
pub mod audit;
pub mod checkup;
pub mod clock;
pub(crate) mod console;
mod event_loop;
pub mod mesh;
pub mod metered;
pub mod net;
pub mod pages;
pub mod portable;
pub mod threads;
pub mod uring;
pub mod waker;
pub mod wal;
pub mod workers;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::keyspace::HostedId;
use clock::Clock;
use engine::page::map::PageMap;
use mesh::Mesh;
use net::listener::Acceptor;
use pages::page_file::PageFileMap;
use pages::page_worker::PageWorker;
use pages::space_reserve::SpaceReserve;
use rustls::ClientConfig;
use shard::effect::Effects;
use shard::input::{CoreId, Input};
use shard::metrics::Histogram;
use shard::metrics::counters::Counters;
use shard::metrics::hosted::GroupMetrics;
use shard::metrics::states::StateGauge;
use wal::files::SegmentWorker;
use workers::token::TokenKeys;

use crate::base::log::Logger;
use crate::config::WalFaults;
use crate::driver::audit::AuditLog;

/// What a core runs: the shard, or a script in a test.
pub trait Program {
    /// Consumes the inputs and appends the effects to carry out.
    fn step(&mut self, now_us: u64, inputs: &mut Vec<Input>, effects: &mut Effects);
    /// Appends the inputs that other threads have left for the program itself.
    fn gather(&mut self, _inputs: &mut Vec<Input>) {}
    /// The program's metrics. It must return the same counters for its whole life.
    fn counters(&self) -> &Counters;
    /// Records a duration that the driver measured.
    fn observe(&self, _histogram: Histogram, _took: Duration) {}
    /// Records a time in which the core was not waiting for work.
    fn observe_awake_us(&mut self, _began_us: u64, _us: u64) {}
    /// Whether new connections should avoid a core.
    fn is_core_busy(&self, _core: CoreId, _now_us: u64) -> bool {
        false
    }
    /// Takes the page file that an `Effect::StoreOpen` asked for, with its two meta pages.
    fn on_store_opened(&mut self, _group: HostedId, _map: PageFileMap, _: [Option<Vec<u8>>; 2]) {}
    /// That page file cannot be opened now.
    fn on_store_refused(&mut self, _group: HostedId) {}
    /// The metrics of the program's hosted groups, if one has started or stopped since the last call.
    fn take_hosted_metrics(&mut self) -> Option<Vec<GroupMetrics>> {
        None
    }
    /// The gauges of the member's summary, if a group was added or dropped since the last call.
    fn take_state_gauges(&mut self) -> Option<Vec<StateGauge>> {
        None
    }
    /// The map of a hosted group or of the core's own keyspace, if the program has it.
    fn page_map(&mut self, _group: Option<HostedId>) -> Option<&mut dyn PageMap> {
        None
    }
}

/// Addresses a completion to a hosted group. `None` is the core's own replica.
fn of_group(group: Option<HostedId>, input: Input) -> Input {
    match group {
        Some(group) => Input::OfGroup { group, input: Box::new(input) },
        None => input,
    }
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
    /// The directory for the page files of hosted groups, if this core runs such groups.
    pub groups_directory: Option<PathBuf>,
    /// The TLS configuration for dialing peers with https URLs.
    pub peer_tls: Option<Arc<ClientConfig>>,
    /// The space reserve on the page files' file system, if this core may have page files.
    pub space_reserve: Option<Arc<SpaceReserve>>,
    /// Faults to inject into WAL writes, for tests.
    pub wal_faults: Option<WalFaults>,
    /// The bcrypt cost factor for password hashes.
    pub password_cost: u32,
    /// The most memory that the core keeps in receive buffers for reuse.
    pub spare_input_bytes: usize,
    /// The JWT keys, if tokens are signed.
    pub token_keys: Option<Arc<TokenKeys>>,
    /// Renders the text of `/metrics`.
    pub render_metrics: Arc<RenderMetrics>,
    /// Called on `Effect::Serve`, once clients can connect.
    pub on_serve: Box<dyn FnMut() + Send>,
    /// The log.
    pub logger: Logger,
    /// The audit log, if there is one.
    pub audit: Option<AuditLog>,
}
