//! The harness for the I/O driver tests: runs one event loop on a thread, with a closure in place
//! of the server's state machine.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use member::base::error::Fault;
use member::base::log::Logger;
use member::config::WalFaults;
use member::config::url::ListenAddress;
use member::driver::clock::Clock;
use member::driver::mesh::Mesh;
use member::driver::net::listener::{Acceptor, ListenOptions, ListenSocket};
use member::driver::net::slots::ClientSlots;
use member::driver::net::tls::ServerTls;
use member::driver::pages::page_file::{self, PageFileMap};
use member::driver::uring::probe::probe;
use member::driver::waker::Waker;
use member::driver::wal::files::WalDirectory;
use member::driver::{CoreParts, Program, portable, uring};
use shard::effect::{Effect, Effects};
use shard::input::{ConnectionId, CoreId, Input, ListenerKind};
use shard::metrics::counters::Counters;

/// The driver under test.
#[derive(Clone, Copy, Debug)]
pub(super) enum Driver {
    Portable,
    Uring,
}

/// Returns true, and reports a skip, if io_uring is unavailable, as in most containers.
pub(super) fn is_uring_refused() -> bool {
    let directory = tempfile::TempDir::new().unwrap();
    let failure = probe(directory.path(), None).err();
    if let Some(failure) = &failure {
        println!("{failure}");
        crate::skip::skip("io_uring is unavailable");
    }
    failure.is_some()
}

/// A program whose step is a closure.
pub(super) struct Script<F> {
    step: F,
    counters: Counters,
}

impl<F> Script<F> {
    /// Creates a program with one counter, set to 7.
    pub(super) fn new(step: F) -> Script<F> {
        let counters = Counters::new(1);
        counters.set(0, 7);
        Script { step, counters }
    }
}

impl<F: FnMut(u64, &mut Vec<Input>, &mut Effects)> Program for Script<F> {
    fn step(&mut self, now_us: u64, inputs: &mut Vec<Input>, effects: &mut Effects) {
        (self.step)(now_us, inputs, effects);
    }
    fn counters(&self) -> &Counters {
        &self.counters
    }
}

/// Optional settings for a core under test.
#[derive(Default)]
pub(super) struct StartOptions {
    /// Faults to inject into WAL writes.
    pub(super) wal_faults: Option<WalFaults>,
    /// TLS for the client listener. The peer listener is always plaintext.
    pub(super) tls: Option<ServerTls>,
    /// The number of client connection slots.
    pub(super) client_slots: Option<u64>,
}

/// A running core.
pub(super) struct Running {
    pub(super) address: SocketAddr,
    pub(super) peer_address: SocketAddr,
    pub(super) mesh: Arc<Mesh>,
    pub(super) thread: JoinHandle<Result<(), Fault>>,
    pub(super) directory: Arc<tempfile::TempDir>,
    pub(super) serving: Receiver<()>,
}

impl Running {
    pub(super) fn start<F>(
        driver: Driver,
        make: impl FnOnce(PageFileMap) -> F + Send + 'static,
    ) -> Running
    where
        F: FnMut(u64, &mut Vec<Input>, &mut Effects),
    {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        Running::start_in(Arc::new(directory), driver, None, make)
    }

    /// Starts a core in an existing directory, optionally with WAL faults.
    pub(super) fn start_in<F>(
        directory: Arc<tempfile::TempDir>,
        driver: Driver,
        wal_faults: Option<WalFaults>,
        make: impl FnOnce(PageFileMap) -> F + Send + 'static,
    ) -> Running
    where
        F: FnMut(u64, &mut Vec<Input>, &mut Effects),
    {
        let start_options = StartOptions { wal_faults, ..StartOptions::default() };
        Running::start_with(directory, driver, start_options, make)
    }

    /// Starts a core with the given options.
    pub(super) fn start_with<F>(
        directory: Arc<tempfile::TempDir>,
        driver: Driver,
        start_options: StartOptions,
        make: impl FnOnce(PageFileMap) -> F + Send + 'static,
    ) -> Running
    where
        F: FnMut(u64, &mut Vec<Input>, &mut Effects),
    {
        let StartOptions { wal_faults, tls, client_slots } = start_options;
        let any = ListenAddress::Tcp((Ipv4Addr::LOCALHOST, 0).into());
        let tls_address = ListenAddress::Tls((Ipv4Addr::LOCALHOST, 0).into());
        let address = if tls.is_some() { &tls_address } else { &any };
        let options = ListenOptions { tls, ..ListenOptions::default() };
        let listener = ListenSocket::bind(address, ListenerKind::Client, &options).unwrap();
        let address = listener.local_address().unwrap().unwrap();
        let peers =
            ListenSocket::bind(&any, ListenerKind::Peer, &ListenOptions::default()).unwrap();
        let peer_address = peers.local_address().unwrap().unwrap();
        let wakers = vec![Waker::new().unwrap()];
        let mesh = match client_slots {
            Some(count) => Mesh::with_client_slots(wakers, ClientSlots::new(count)),
            None => Mesh::new(wakers),
        };
        let (serve, serving) = channel();
        let (here, within) = (Arc::clone(&mesh), Arc::clone(&directory));
        let thread = std::thread::spawn(move || {
            let wal = WalDirectory::open(within.path(), None).unwrap();
            let pages_path = within.path().join("default.pages");
            let (map, worker, _) = page_file::open(&pages_path, 1 << 30, None).unwrap();
            let parts = CoreParts {
                core: CoreId(0),
                keyspace_cores: vec![CoreId(0)],
                clock: Clock::start(),
                mesh: here,
                acceptor: Some(Acceptor::new(vec![listener, peers], vec![CoreId(0)])),
                segments: Some(wal.worker(None)),
                pages: Some(worker),
                groups_directory: None,
                peer_tls: None,
                password_cost: 4,
                spare_input_bytes: 1 << 20,
                token_keys: None,
                space_reserve: None,
                wal_faults,
                render_metrics: Arc::new(|counters| format!("{counters:?}").into_bytes()),
                on_serve: Box::new(move || serve.send(()).unwrap()),
                logger: Logger::start("error", true, &["stderr".to_owned()]).unwrap(),
                audit: None,
            };
            run(driver, Script::new(make(map)), parts)
        });
        Running { address, peer_address, mesh, thread, directory, serving }
    }

    pub(super) fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    pub(super) fn await_serving(&self) {
        self.serving.recv_timeout(TIMEOUT).unwrap();
    }

    pub(super) fn stop(self) -> Result<(), Fault> {
        self.mesh.request_shutdown();
        self.thread.join().unwrap()
    }
}

pub(super) fn run<F>(driver: Driver, script: Script<F>, parts: CoreParts) -> Result<(), Fault>
where
    F: FnMut(u64, &mut Vec<Input>, &mut Effects),
{
    match driver {
        Driver::Portable => portable::run(script, parts),
        Driver::Uring => uring::Rings::new(None).expect("io_uring").run(script, parts),
    }
}

pub(super) const FILES_WANTED: u64 = 50_000;
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

/// Emits `Serve` in the first step, and `Stop` when a shutdown is requested.
pub(super) fn serve_and_stop(is_first: &mut bool, inputs: &[Input], effects: &mut Effects) {
    if std::mem::take(is_first) {
        effects.push(Effect::Serve);
    }
    if inputs.iter().any(|input| matches!(input, Input::ShutdownRequested)) {
        effects.push(Effect::Stop);
    }
}

/// A program that echoes its input and counts the bytes received and transmitted per connection.
pub(super) fn echo(
    counts: Arc<Mutex<BTreeMap<ConnectionId, (usize, usize)>>>,
) -> impl FnMut(u64, &mut Vec<Input>, &mut Effects) {
    let mut is_first = true;
    move |_, inputs, effects| {
        serve_and_stop(&mut is_first, inputs, effects);
        let mut counts = counts.lock().unwrap();
        for input in inputs.drain(..) {
            match input {
                Input::Accepted { connection, .. } => {
                    assert!(
                        counts.insert(connection, (0, 0)).is_none(),
                        "connection IDs are unique"
                    );
                }
                Input::Received { connection, bytes } => {
                    counts.get_mut(&connection).expect("accepted first").0 += bytes.len();
                    effects.push(Effect::Transmit { connection, bytes });
                }
                Input::Transmitted { connection, size_bytes } => {
                    counts.get_mut(&connection).unwrap().1 += size_bytes;
                }
                _ => {}
            }
        }
    }
}
