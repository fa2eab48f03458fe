//! A TCP relay that holds back, cuts, throttles, delays or alters what passes through it.
//!
//! The caller must send first, as in every protocol of a member: its first bytes decide how the
//! connection is treated.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream, ToSocketAddrs};
use std::ops::Range;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// In [`State::held`], this selects present and future connections.
pub const ALL: usize = usize::MAX;

/// Dropping it closes its port, and opens the flow of the connections that remain.
pub struct Relay {
    pub address: String,
    shared: Arc<Shared>,
}

/// Arrays have the direction to the target first.
#[derive(Default)]
pub struct State {
    pub flow: Flow,
    /// Replaces `flow` for the peer connections that the member with this ID opens.
    pub dialer_flow: Option<(u64, Flow)>,
    /// Holds back the data of this many connections, oldest first.
    pub held: [usize; 2],
    /// The most that a new connection passes on at once, if not 64 KiB.
    pub chunk_bytes: Option<usize>,
    /// Throttling delays each direction of a connection by about this much at most, in all.
    pub throttled_max: Option<Duration>,
    /// Delays each direction of a new connection. Chunks in flight overlap, as on a long wire.
    pub latency: Duration,
    pub on_start: Option<StartHook>,
    pub on_response: Option<ResponseHook>,
    /// Counts the accepted connections. A test may reset it.
    pub connections: usize,
    pub received_bytes: [usize; 2],
    /// The ends of each open connection, by its number.
    sockets: BTreeMap<usize, Vec<Arc<TcpStream>>>,
    /// Connections with lower numbers pass nothing.
    silenced: usize,
    is_dropped: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flow {
    #[default]
    Open,
    /// Nothing passes, not even a connection's start or end. As with TCP, it arrives after the repair.
    Cut,
    /// For each connection and direction. Each chunk takes `delay` longer.
    Throttled { bytes_per_s: u64, delay: Duration },
}

/// May change a caller's first bytes, and return another target for it.
pub type StartHook = Box<dyn FnMut(&mut [u8; START_BYTES]) -> Option<String> + Send>;
/// May change a chunk from the target.
pub type ResponseHook = Box<dyn FnMut(&mut [u8]) -> Verdict + Send>;

/// What becomes of a chunk from the target.
pub enum Verdict {
    Pass,
    /// The caller's connection is closed instead.
    Close,
    /// The caller receives nothing more, and its connection stays open.
    Stall,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

struct Connection {
    shared: Arc<Shared>,
    number: usize,
    /// The ID of the member that opened it, if it is a peer connection.
    dialer: Option<u64>,
}

impl Relay {
    /// Listens on a free loopback port. `target` is `http://HOST:PORT` or `HOST:PORT`.
    pub fn to(target: &str) -> Relay {
        Relay::at("127.0.0.1:0", target)
    }

    pub fn at(address: impl ToSocketAddrs, target: &str) -> Relay {
        let target = target.trim_start_matches("http://").to_owned();
        let (listener, shared) = (TcpListener::bind(address).unwrap(), Arc::<Shared>::default());
        // The default backlog is too short for a thousand connections at once.
        rustix::net::listen(&listener, 4096).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let relay = Relay { address, shared: Arc::clone(&shared) };
        std::thread::spawn(move || {
            for (number, near) in listener.incoming().flatten().map(Arc::new).enumerate() {
                let mut state = shared.lock();
                if state.is_dropped {
                    return;
                }
                state.connections += 1;
                state.sockets.insert(number, vec![Arc::clone(&near)]);
                drop(state);
                let connection = Connection { shared: Arc::clone(&shared), number, dialer: None };
                let target = target.clone();
                // An error, such as a target that is down, closes the caller's connection.
                std::thread::spawn(move || connection.serve(&near, target));
            }
        });
        relay
    }

    /// Reads or changes the state.
    pub fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.shared.lock());
        self.shared.changed.notify_all();
        result
    }

    /// Limits each connection and direction.
    pub fn set_rate(&self, bytes_per_s: u64) {
        self.with(|state| state.flow = Flow::Throttled { bytes_per_s, delay: Duration::ZERO });
    }

    /// Breaks all connections. What is held back is lost.
    pub fn reset(&self) {
        self.with(|state| {
            state.sockets.values().flatten().for_each(|it| drop(it.shutdown(Shutdown::Both)));
            state.held = [0, 0];
        });
    }

    /// As behind a faulty proxy, the present connections stay open and pass nothing. Later ones work.
    pub fn silence(&self) {
        self.with(|state| state.silenced = state.sockets.keys().last().map_or(0, |last| last + 1));
    }

    /// The number of connections that have reached the target and are still open.
    pub fn open_connections(&self) -> usize {
        self.shared.lock().sockets.values().filter(|ends| ends.len() == 2).count()
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.with(|it| *it = State { is_dropped: true, silenced: it.silenced, ..State::default() });
        // This ends the wait for a connection.
        let _ = TcpStream::connect(&self.address);
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl Connection {
    fn serve(mut self, near: &TcpStream, mut target: String) -> io::Result<()> {
        let mut start = self.read_start(near)?;
        if let (Some(hook), Some(bytes)) =
            (&mut self.shared.lock().on_start, start.first_chunk_mut())
        {
            target = hook(bytes).unwrap_or(target);
        }
        drop(self.wait_while_cut_or(|_| false));
        let far = Arc::new(TcpStream::connect(target)?);
        self.shared.lock().sockets.entry(self.number).or_default().push(Arc::clone(&far));
        std::thread::scope(|scope| {
            scope.spawn(|| self.forward(0, start.chain(near), &far));
            self.forward(1, &*far, near);
        });
        Ok(())
    }

    /// Returns the caller's first bytes, and takes a peer's ID from them.
    fn read_start(&mut self, mut near: &TcpStream) -> io::Result<Vec<u8>> {
        let mut start = vec![0; 4096];
        let size = near.read(&mut start)?;
        start.truncate(size);
        // A peer port also serves HTTP, whose requests may be shorter than a hello.
        let is_peer = start.starts_with(PEER_MAGIC);
        let for_hook = if self.shared.lock().on_start.is_some() { START_BYTES } else { 0 };
        let needed = if is_peer { PEER_ID.end } else { for_hook };
        start.resize(size.max(needed), 0);
        near.read_exact(&mut start[size..])?;
        self.dialer = is_peer.then(|| u64::from_le_bytes(start[PEER_ID].try_into().unwrap()));
        Ok(start)
    }

    /// Serves one direction until it ends.
    fn forward(&self, direction: usize, from: impl Read, mut to: &TcpStream) {
        let _ = to.set_nodelay(true);
        let latency = self.shared.lock().latency;
        let end = if latency.is_zero() {
            self.pump(direction, from, |chunk| to.write_all(chunk).is_ok())
        } else {
            std::thread::scope(|scope| {
                let (wire, arrivals) = sync_channel::<(Instant, Vec<u8>)>(CHUNKS_IN_FLIGHT);
                scope.spawn(move || {
                    arrivals.into_iter().try_for_each(|(due, chunk)| {
                        std::thread::sleep(due.saturating_duration_since(Instant::now()));
                        to.write_all(&chunk)
                    })
                });
                let send = |chunk: &[u8]| wire.send((Instant::now() + latency, chunk.to_vec()));
                self.pump(direction, from, |chunk| send(chunk).is_ok())
            })
        };
        let is_silent = self.number < self.wait_while_cut_or(|_| false).silenced;
        if let Some(how) = end.filter(|_| !is_silent) {
            let _ = to.shutdown(how);
        }
    }

    /// Passes chunks to `deliver` for as long as it takes them. Returns how to close the receiver.
    fn pump(
        &self,
        direction: usize,
        mut from: impl Read,
        mut deliver: impl FnMut(&[u8]) -> bool,
    ) -> Option<Shutdown> {
        let mut buffer = vec![0; self.shared.lock().chunk_bytes.unwrap_or(CHUNK_BYTES)];
        let (mut owed, mut throttled) = (Duration::ZERO, Duration::ZERO);
        while let Ok(size @ 1..) = from.read(&mut buffer) {
            let chunk = &mut buffer[..size];
            self.shared.lock().received_bytes[direction] += size;
            let mut state = self.wait_while_cut_or(|state| self.number < state.held[direction]);
            let hook = state.on_response.as_mut().filter(|_| direction == 1);
            match hook.map_or(Verdict::Pass, |hook| hook(chunk)) {
                Verdict::Pass => {}
                Verdict::Close => return Some(Shutdown::Both),
                Verdict::Stall => return None,
            }
            if let Flow::Throttled { bytes_per_s, delay } = self.flow(&state)
                && state.throttled_max.is_none_or(|max| throttled < max)
            {
                owed += delay + Duration::from_micros(size as u64 * 1_000_000 / bytes_per_s);
            }
            let is_silent = self.number < state.silenced;
            drop(state);
            if SLEEP_MIN < owed {
                throttled += owed;
                std::thread::sleep(std::mem::take(&mut owed));
            }
            if !is_silent && !deliver(chunk) {
                break;
            }
        }
        Some(Shutdown::Write)
    }

    fn wait_while_cut_or(&self, is_held: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        let must_wait = |state: &mut State| self.flow(state) == Flow::Cut || is_held(state);
        self.shared.changed.wait_while(self.shared.lock(), must_wait).unwrap()
    }

    fn flow(&self, state: &State) -> Flow {
        match state.dialer_flow {
            Some((id, flow)) if Some(id) == self.dialer => flow,
            _ => state.flow,
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.lock().sockets.remove(&self.number);
    }
}

/// How a peer's stream begins, and where it has the ID of its member. Source: docs/format/peer.md.
const PEER_MAGIC: &[u8] = b"corepeer";
const PEER_ID: Range<usize> = 64..72;
/// The size of a header of the binary protocol.
const START_BYTES: usize = 32;
const CHUNK_BYTES: usize = 64 << 10;
const CHUNKS_IN_FLIGHT: usize = 256;
/// A shorter sleep would overshoot, so short delays are added up.
const SLEEP_MIN: Duration = Duration::from_millis(5);
