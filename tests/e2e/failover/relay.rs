//! A TCP relay on loopback that holds back or throttles what passes through it.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

/// Arrays have the direction to the member first.
#[derive(Default)]
pub struct State {
    /// Holds back the data of this many connections, oldest first.
    pub held: [usize; 2],
    /// Holds back the peer connections that the member with this ID opens.
    pub held_dialer: Option<u64>,
    /// The limit for each connection and direction, or 0.
    pub bytes_per_s: usize,
    pub connections: usize,
    pub received_bytes: [usize; 2],
    /// Both ends of each open connection, by its number.
    sockets: BTreeMap<usize, [TcpStream; 2]>,
    is_dropped: bool,
}

pub const ALL: usize = usize::MAX;

pub struct Relay {
    pub address: String,
    shared: Arc<Shared>,
}

type Shared = (Mutex<State>, Condvar);

impl Relay {
    pub fn to(target: &str) -> Relay {
        let target = target.trim_start_matches("http://").to_owned();
        let (listener, shared) =
            (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<Shared>::default());
        let relay = Relay {
            address: listener.local_addr().unwrap().to_string(),
            shared: Arc::clone(&shared),
        };
        std::thread::spawn(move || {
            let is_open = |_: &TcpStream| !shared.0.lock().unwrap().is_dropped;
            for (number, near) in listener.incoming().flatten().take_while(is_open).enumerate() {
                shared.0.lock().unwrap().connections += 1;
                let Ok(far) = TcpStream::connect(&target) else { continue };
                let sockets = [&near, &far].map(|it| it.try_clone().unwrap());
                shared.0.lock().unwrap().sockets.insert(number, sockets);
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || serve([near, far], number, &shared));
            }
        });
        relay
    }

    /// Breaks all connections. What is held back is lost.
    pub fn reset(&self) {
        self.with(|state| {
            state
                .sockets
                .values()
                .flatten()
                .for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
            state.held = [0, 0];
        });
    }

    /// Reads or changes the state.
    pub fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.shared.0.lock().unwrap());
        self.shared.1.notify_all();
        result
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.with(|state| *state = State { is_dropped: true, ..State::default() });
        // This ends the wait for a connection.
        let _ = TcpStream::connect(&self.address);
    }
}

fn serve(ends: [TcpStream; 2], number: usize, (state, changed): &Shared) {
    // A peer's hello has the sender's ID at byte 64; see docs/format/peer.md.
    let mut hello = [0; 72];
    let _ = ends[0].peek(&mut hello);
    let dialer = Some(u64::from_le_bytes(hello[64..].try_into().unwrap()));
    let pump = |direction: usize| {
        let (mut from, mut to, mut buffer) =
            (&ends[direction], &ends[1 - direction], vec![0; 64 << 10]);
        let _ = to.set_nodelay(true);
        while let Ok(size @ 1..) = from.read(&mut buffer) {
            let mut state = state.lock().unwrap();
            state.received_bytes[direction] += size;
            let is_held = |it: &mut State| number < it.held[direction] || it.held_dialer == dialer;
            let rate = changed.wait_while(state, is_held).unwrap().bytes_per_s;
            if to.write_all(&buffer[..size]).is_err() {
                break;
            }
            let delay_us = (size * 1_000_000).checked_div(rate).unwrap_or(0);
            std::thread::sleep(Duration::from_micros(delay_us as u64));
        }
        let _ = to.shutdown(Shutdown::Write);
    };
    std::thread::scope(|scope| {
        scope.spawn(|| pump(0));
        pump(1);
    });
    state.lock().unwrap().sockets.remove(&number);
}
