//! Tests of accepted connections and timers on both I/O drivers (portable and io_uring): sending,
//! pausing, closing and assigning connections to event-loop threads.

use std::collections::{BTreeMap, VecDeque};
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::path::PathBuf;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use member::base::log::Logger;
use member::config::url::ListenAddress;
use member::driver::CoreParts;
use member::driver::clock::Clock;
use member::driver::mesh::Mesh;
use member::driver::net::listener::{Acceptor, ListenOptions, ListenSocket};
use member::driver::waker::Waker;
use member::driver::wal::files::WalDirectory;
use shard::effect::{Effect, Effects};
use shard::input::{ConnectionId, CoreId, Input, ListenerKind};

use super::running::{Driver, FILES_WANTED, Running, Script, TIMEOUT, echo, run, serve_and_stop};

fn many_connections_echo(driver: Driver) {
    let reported = Arc::new(Mutex::new(BTreeMap::new()));
    let script_reported = Arc::clone(&reported);
    let running = Running::start(driver, |_| echo(script_reported));
    running.await_serving();
    let mut streams: Vec<_> = (0..200).map(|_| running.connect()).collect();
    for round in 0..20_u8 {
        for (n, stream) in streams.iter_mut().enumerate() {
            stream.write_all(&[round ^ n as u8; 100]).unwrap();
        }
        for (n, stream) in streams.iter_mut().enumerate() {
            let mut bytes = [0; 100];
            stream.read_exact(&mut bytes).unwrap();
            assert_eq!(bytes, [round ^ n as u8; 100]);
        }
    }
    drop(streams);
    running.stop().unwrap();
    let reported = reported.lock().unwrap();
    assert_eq!(reported.len(), 200);
    assert!(reported.values().all(|(received, _)| *received == 2000));
}

/// The kernel accepts a large response in pieces. Every byte arrives in order and is reported as
/// transmitted.
fn partial_writes_arrive_whole(driver: Driver) {
    const PIECES: usize = 400;
    const PIECE: usize = 50_000;
    let (reported, total) = channel();
    let running = Running::start(driver, move |_| {
        let mut is_first = true;
        let mut transmitted = 0;
        move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            for input in inputs.drain(..) {
                match input {
                    Input::Accepted { connection, .. } => {
                        for piece in 0..PIECES {
                            let bytes = vec![piece as u8; PIECE];
                            effects.push(Effect::Transmit { connection, bytes });
                        }
                    }
                    Input::Transmitted { size_bytes, .. } => {
                        transmitted += size_bytes;
                        if transmitted == PIECES * PIECE {
                            reported.send(transmitted).unwrap();
                        }
                    }
                    _ => {}
                }
            }
        }
    });
    running.await_serving();
    let mut stream = running.connect();
    for piece in 0..PIECES {
        let mut bytes = vec![0; PIECE];
        stream.read_exact(&mut bytes).unwrap();
        assert!(bytes.iter().all(|byte| *byte == piece as u8), "piece {piece}");
    }
    // The report arrives without any other input to trigger a step.
    assert_eq!(total.recv_timeout(TIMEOUT), Ok(PIECES * PIECE));
    running.stop().unwrap();
}

/// A paused connection delivers nothing until it is resumed. A closed one still sends its remaining
/// data.
fn pause_resume_and_close(driver: Driver) {
    let (seen, sizes) = channel();
    let running = Running::start(driver, move |_| {
        let mut is_first = true;
        let mut resume: Option<(u64, ConnectionId)> = None;
        let mut received = 0;
        move |now_us, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            for input in inputs.drain(..) {
                match input {
                    Input::Received { connection, bytes } if received == 0 => {
                        received = bytes.len();
                        effects.push(Effect::PauseReceive { connection, allows_half_close: false });
                        effects.push(Effect::Transmit { connection, bytes: b"paused ".to_vec() });
                        resume = Some((now_us + 50_000, connection));
                    }
                    Input::Received { connection, bytes } => {
                        assert!(resume.is_none(), "nothing comes in while paused");
                        received += bytes.len();
                        if received == 6 {
                            effects.push(Effect::Transmit { connection, bytes: b"bye".to_vec() });
                            effects.push(Effect::Close { connection });
                        }
                    }
                    Input::Closed { .. } => seen.send(received).unwrap(),
                    _ => {}
                }
            }
            if let Some((at_us, connection)) = resume {
                if at_us <= now_us {
                    resume = None;
                    effects.push(Effect::ResumeReceive { connection });
                } else {
                    effects.wake_at(at_us);
                }
            }
        }
    });
    running.await_serving();
    let mut stream = running.connect();
    stream.write_all(b"x").unwrap();
    let mut paused = [0; 7];
    stream.read_exact(&mut paused).unwrap();
    stream.write_all(b"hello").unwrap();
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).unwrap();
    assert_eq!(rest, b"bye");
    drop(stream);
    assert_eq!(sizes.recv_timeout(TIMEOUT), Ok(6));
    running.stop().unwrap();
}

/// A client that neither reads nor disconnects is reset after the close deadline and the 20 s for reading
/// what its socket holds.
fn a_close_does_not_wait_for_ever(driver: Driver) {
    let (closed, took) = channel();
    let running = Running::start(driver, move |_| {
        let mut is_first = true;
        let mut began = None;
        move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            for input in inputs.drain(..) {
                match input {
                    Input::Accepted { connection, .. } => {
                        // Start timing before allocating the bytes, because the driver counts from
                        // the start of the step.
                        began = Some(Instant::now());
                        let bytes = vec![1; 64 << 20];
                        effects.push(Effect::Transmit { connection, bytes });
                        effects.push(Effect::Close { connection });
                    }
                    Input::Closed { .. } => closed.send(began.unwrap().elapsed()).unwrap(),
                    _ => {}
                }
            }
        }
    });
    running.await_serving();
    let mut stream = running.connect();
    let drain = Duration::from_secs(20);
    let took = took.recv_timeout(drain + TIMEOUT).unwrap();
    assert!(drain + Duration::from_millis(900) <= took, "{took:?}");
    let read = stream.read_to_end(&mut Vec::new());
    assert_eq!(read.map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
    running.stop().unwrap();
}

/// A client that shuts down its sending side still receives a delayed response.
fn a_half_closed_client_still_gets_its_response(driver: Driver) {
    let (closed, end) = channel();
    let running = Running::start(driver, move |_| {
        let mut is_first = true;
        let mut response: Option<(u64, ConnectionId)> = None;
        move |now_us, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            for input in inputs.drain(..) {
                match input {
                    Input::Received { connection, .. } => {
                        effects.push(Effect::PauseReceive { connection, allows_half_close: true });
                        response = Some((now_us + 50_000, connection));
                    }
                    Input::Closed { .. } => closed.send(response.is_none()).unwrap(),
                    _ => {}
                }
            }
            if let Some((at_us, connection)) = response {
                if at_us <= now_us {
                    response = None;
                    effects.push(Effect::Transmit { connection, bytes: b"response".to_vec() });
                    effects.push(Effect::ResumeReceive { connection });
                } else {
                    effects.wake_at(at_us);
                }
            }
        }
    });
    running.await_serving();
    let mut stream = running.connect();
    stream.write_all(b"request").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut reported = Vec::new();
    stream.read_to_end(&mut reported).unwrap();
    assert_eq!(reported, b"response");
    assert_eq!(end.recv_timeout(TIMEOUT), Ok(true), "the connection closes after the response");
    running.stop().unwrap();
}

/// The disconnect of a paused client is detected even though its last bytes are never read.
fn the_disconnect_of_a_paused_client_is_detected(driver: Driver) {
    let (closed, end) = channel();
    let (paused, is_paused) = channel();
    let running = Running::start(driver, move |_| {
        let mut is_first = true;
        move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            for input in inputs.drain(..) {
                match input {
                    Input::Received { connection, .. } => {
                        effects.push(Effect::PauseReceive { connection, allows_half_close: false });
                        paused.send(()).unwrap();
                    }
                    Input::Closed { .. } => closed.send(()).unwrap(),
                    _ => {}
                }
            }
        }
    });
    running.await_serving();
    let mut stream = running.connect();
    stream.write_all(b"first").unwrap();
    is_paused.recv_timeout(TIMEOUT).unwrap();
    stream.write_all(b"never read").unwrap();
    drop(stream);
    end.recv_timeout(TIMEOUT).unwrap();
    running.stop().unwrap();
}

/// `wake_at` fires and is never early, and `step_again` steps immediately.
fn timers_fire(driver: Driver) {
    let (fired, times) = channel();
    let running = Running::start(driver, move |_| {
        let mut is_first = true;
        let mut due_us = None;
        let mut again = 0;
        let mut count = 0;
        move |now_us, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            inputs.clear();
            if again < 100 {
                again += 1;
                effects.step_again();
                return;
            }
            if due_us.is_some_and(|at_us| at_us <= now_us) {
                fired.send(now_us - due_us.unwrap()).unwrap();
                due_us = None;
                count += 1;
            }
            if count < 20 {
                let at_us = *due_us.get_or_insert(now_us + 5_000);
                effects.wake_at(at_us);
            }
        }
    });
    for _ in 0..20 {
        times.recv_timeout(TIMEOUT).unwrap();
    }
    running.stop().unwrap();
}

/// An active connection keeps working next to ten thousand idle ones.
fn idle_connections_do_not_matter(driver: Driver) {
    use rustix::process::{Resource, Rlimit, setrlimit};
    let wanted = Some(FILES_WANTED);
    // Only root may raise the hard limit. Otherwise the test uses fewer connections.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: wanted, maximum: wanted });
    let limit = member::base::machine::raise_file_limit();
    // Both ends of each connection are in this process, and so is the other driver's run of this
    // test.
    let count = usize::try_from(limit.saturating_sub(2_000) / 4).unwrap().min(10_000);
    let reported = Arc::new(Mutex::new(BTreeMap::new()));
    let script_reported = Arc::clone(&reported);
    let running = Running::start(driver, |_| echo(script_reported));
    running.await_serving();
    let mut idle: VecDeque<_> = (0..count).map(|_| running.connect()).collect();
    let mut live = running.connect();
    let mut bytes = [0; 4];
    for n in 0..2_000_u32 {
        live.write_all(&n.to_be_bytes()).unwrap();
        live.read_exact(&mut bytes).unwrap();
        assert_eq!(bytes, n.to_be_bytes());
    }
    // The oldest idle connection still works.
    let mut oldest = idle.pop_front().unwrap();
    oldest.write_all(b"here").unwrap();
    oldest.read_exact(&mut bytes).unwrap();
    assert_eq!(&bytes, b"here");
    assert_eq!(reported.lock().unwrap().len(), count + 1);
    drop(idle);
    running.stop().unwrap();
}

/// Metrics are rendered from the shared counters, without messages to the cores.
fn metrics_are_rendered_from_what_was_published(driver: Driver) {
    let (read, texts) = channel();
    let running = Running::start(driver, move |_| {
        let mut is_first = true;
        let mut steps = 0;
        move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            steps += 1;
            match steps {
                1 => effects.step_again(),
                2 => effects.push(Effect::ReadMetrics { token: 5 }),
                _ => {}
            }
            for input in inputs.drain(..) {
                if let Input::MetricsRead { token, text } = input {
                    read.send((token, text)).unwrap();
                }
            }
        }
    });
    assert_eq!(texts.recv_timeout(TIMEOUT), Ok((5, b"[[7]]".to_vec())));
    running.stop().unwrap();
}

/// With two cores, connections beyond the owner's share are placed on the other core.
fn connections_are_spread(driver: Driver) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let any = ListenAddress::Tcp((Ipv4Addr::LOCALHOST, 0).into());
    let listener =
        ListenSocket::bind(&any, ListenerKind::Client, &ListenOptions::default()).unwrap();
    let address = listener.local_address().unwrap().unwrap();
    let mesh = Mesh::new(vec![Waker::new().unwrap(), Waker::new().unwrap()]);
    let (serve, serving): (Sender<()>, _) = channel();
    let mut acceptor = Some(Acceptor::new(vec![listener], vec![CoreId(0), CoreId(1)]));
    let logger = Logger::start("error", true, &["stderr".to_owned()]).unwrap();
    let counts: Vec<_> = (0..2).map(|_| Arc::new(Mutex::new(BTreeMap::new()))).collect::<Vec<_>>();
    let mut threads = Vec::new();
    for core in [1_u16, 0] {
        let path: PathBuf = directory.path().join(format!("wal-{core}"));
        std::fs::create_dir(&path).unwrap();
        let (mesh, logger, serve) = (Arc::clone(&mesh), logger.clone(), serve.clone());
        let reported = Arc::clone(&counts[usize::from(core)]);
        let acceptor = if core == 0 { acceptor.take() } else { None };
        threads.push(std::thread::spawn(move || {
            let parts = CoreParts {
                audit: None,
                core: CoreId(core),
                keyspace_cores: vec![CoreId(0), CoreId(1)],
                clock: Clock::start(),
                mesh,
                acceptor,
                segments: Some(WalDirectory::open(&path, None).unwrap().worker(None)),
                pages: None,
                groups_directory: None,
                peer_tls: None,
                password_cost: 4,
                spare_input_bytes: 1 << 20,
                token_keys: None,
                space_reserve: None,
                wal_faults: None,
                render_metrics: Arc::new(|_| Vec::new()),
                on_serve: Box::new(move || serve.send(()).unwrap()),
                logger,
            };
            run(driver, Script::new(echo(reported)), parts)
        }));
    }
    for _ in 0..2 {
        serving.recv_timeout(TIMEOUT).unwrap();
    }
    let mut streams: Vec<_> = (0..40)
        .map(|_| {
            let stream = TcpStream::connect(address).unwrap();
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            stream
        })
        .collect();
    for stream in &mut streams {
        stream.write_all(b"ping").unwrap();
        let mut bytes = [0; 4];
        stream.read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes, b"ping");
    }
    mesh.request_shutdown();
    for thread in threads {
        thread.join().unwrap().unwrap();
    }
    let sizes: Vec<_> = counts.iter().map(|reported| reported.lock().unwrap().len()).collect();
    assert_eq!(sizes, [20, 20]);
}

/// Peers are accepted from the start. A client can connect, but waits for `Effect::Serve`.
fn peers_are_accepted_before_clients(driver: Driver) {
    let (came_in, listeners) = channel();
    let running = Running::start(driver, move |_| {
        let mut is_first = true;
        move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
            for input in inputs.iter() {
                match input {
                    Input::Accepted { listener, .. } => came_in.send(*listener).unwrap(),
                    // The peer's message is the signal to serve.
                    Input::Received { .. } => serve_and_stop(&mut is_first, &[], effects),
                    Input::ShutdownRequested => effects.push(Effect::Stop),
                    _ => {}
                }
            }
            inputs.clear();
        }
    });
    let _client = TcpStream::connect(running.address).unwrap();
    let began = Instant::now();
    let mut peer = loop {
        match TcpStream::connect(running.peer_address) {
            Ok(stream) => break stream,
            // The socket is bound, but the core has not started listening yet.
            Err(error) => assert!(began.elapsed() < TIMEOUT, "{error}"),
        }
    };
    assert_eq!(listeners.recv_timeout(TIMEOUT), Ok(ListenerKind::Peer));
    // Another turn of the loop passes without the client.
    let _second_peer = TcpStream::connect(running.peer_address).unwrap();
    assert_eq!(listeners.recv_timeout(TIMEOUT), Ok(ListenerKind::Peer));
    peer.write_all(b"serve").unwrap();
    running.await_serving();
    assert_eq!(listeners.recv_timeout(TIMEOUT), Ok(ListenerKind::Client));
    drop(peer);
    running.stop().unwrap();
}

on_both_drivers! {
    many_connections_echo
    partial_writes_arrive_whole
    pause_resume_and_close
    a_close_does_not_wait_for_ever
    the_disconnect_of_a_paused_client_is_detected
    a_half_closed_client_still_gets_its_response
    timers_fire
    idle_connections_do_not_matter
    metrics_are_rendered_from_what_was_published
    connections_are_spread
    peers_are_accepted_before_clients
}
