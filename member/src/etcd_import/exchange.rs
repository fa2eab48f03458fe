//! Exchanges reports with the other importing members, until `agreement` reaches a decision.
//!
//! A member asks the voters with `GET /members` on their peer URLs. While it waits, it responds to
//! every request on its own peer port with status 503 and its report in a header. A member that
//! already runs responds with its epoch, which is the fingerprint that it settled on.
//!
//! Invariants:
//! - A waiting member sends etcd nothing but that request and that status, so etcd treats it as a
//!   member that is down.
//! - A connection gets one second, and a request 16 KiB.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustls::{ClientConfig, ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;
use socket2::Socket;

use super::agreement::{Report, Standing, decide};
use super::members::{Member, Membership};
use crate::base::error::{StartError, system};
use crate::base::log::Logger;
use crate::config::Settings;
use crate::driver::net::bind::BoundSocket;
use crate::driver::net::tls::is_tls_handshake;
use crate::start::bootstrap::members::{FetchError, IMPORT_HEADER, TimedSocket, fetch};
use crate::start::listeners::in_bind_order;

/// Waits, without a limit, for the fingerprint that the member `own` settles on.
pub(super) fn agree(
    settings: &Settings,
    membership: &Membership,
    own: &Report,
    logger: &Logger,
) -> Result<u64, StartError> {
    if own.voters == [own.member_id] {
        return Ok(own.fingerprint);
    }
    let (mut accepting, mut dialing) = (None, None);
    if let Some(files) = &settings.peer_tls {
        files.generate_if_missing()?;
        let mut config = ServerConfig::clone(&*files.load()?);
        config.alpn_protocols.clear();
        (accepting, dialing) = (Some(Arc::new(config)), Some(files.load_for_dialing()?));
    }
    let listen = |address| {
        let bound = BoundSocket::bind(address, settings.reuse_port);
        let listening = bound.and_then(|bound| bound.listen().map(|()| bound));
        listening.map_err(|error| StartError::Listen { address: address.to_string(), error })
    };
    let ports = in_bind_order(&settings.listen_peer).map(listen).collect::<Result<_, _>>()?;
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\n{IMPORT_HEADER}: {}\r\nContent-Length: 0\r\n\
         Connection: close\r\n\r\n",
        json!(own)
    );
    let responder = Responder { ports, tls: accepting, response, is_done: AtomicBool::new(false) };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("import".to_owned());
        thread.spawn_scoped(scope, || responder.run()).map_err(system("start a thread"))?;
        let chosen = ask_until_decided(membership, own, dialing.as_ref(), logger);
        responder.is_done.store(true, Ordering::SeqCst);
        Ok(chosen)
    })
}

fn ask_until_decided(
    membership: &Membership,
    own: &Report,
    tls: Option<&Arc<ClientConfig>>,
    logger: &Logger,
) -> u64 {
    let mut logged: Option<(BTreeMap<u64, Standing>, Instant)> = None;
    loop {
        let standing = |voter: &Member| match voter.id == own.member_id {
            true => (voter.id, Standing::Waiting(own.clone())),
            false => (voter.id, ask(voter, own, tls)),
        };
        let voters = membership.voters().map(standing).collect();
        if let Some(chosen) = decide(own, &voters) {
            return chosen;
        }
        let is_due = |(last, at): &(_, Instant)| {
            at.elapsed() >= if *last == voters { LOG_INTERVAL } else { LOG_INTERVAL_MIN }
        };
        if logged.as_ref().is_none_or(is_due) {
            log_wait(&voters, logger);
            logged = Some((voters, Instant::now()));
        }
        std::thread::sleep(ASK_INTERVAL);
    }
}

fn ask(voter: &Member, own: &Report, tls: Option<&Arc<ClientConfig>>) -> Standing {
    let mut reason = String::new();
    for url in voter.peer_urls() {
        reason = match fetch(url, EXCHANGE_WAIT_MAX, tls) {
            Ok(remote) if remote.id != own.cluster_id => "it belongs to another cluster".to_owned(),
            Ok(remote) if remote.epoch == 0 || shard::epoch::is_of_restore(remote.epoch) => {
                "it runs without etcd's data; stop it, remove its corestone files, and start it \
                 on etcd's data directory with --import-etcd-data"
                    .to_owned()
            }
            Ok(remote) => {
                let mut members = remote.members.iter();
                if !members.any(|it| it.id == own.member_id && !it.client_urls.is_empty()) {
                    return Standing::Settled(remote.epoch);
                }
                // Starting again from etcd's data would forget votes and acknowledged writes.
                "it has already run with this member; import etcd's data there again too, or \
                 remove this member and add it again with an empty data directory"
                    .to_owned()
            }
            Err(FetchError::Importing(text)) => match serde_json::from_str::<Report>(&text) {
                Ok(it) if (it.cluster_id, it.member_id) == (own.cluster_id, voter.id) => {
                    return Standing::Waiting(it);
                }
                _ => "it is another member, or belongs to another cluster".to_owned(),
            },
            Err(FetchError::Etcd) => "it still runs etcd".to_owned(),
            Err(error) => format!("{url}: {error}"),
        };
    }
    Standing::Absent(reason)
}

fn log_wait(voters: &BTreeMap<u64, Standing>, logger: &Logger) {
    let describe = |standing: &Standing| match standing {
        Standing::Waiting(Report { fingerprint, term, index, revision, .. }) => format!(
            "waits with store {fingerprint:x}: term {term}, index {index}, revision {revision}"
        ),
        Standing::Settled(fingerprint) => format!("runs with store {fingerprint:x}"),
        Standing::Absent(reason) => reason.clone(),
    };
    let voters = voters.iter().map(|(id, standing)| (format!("{id:x}"), describe(standing)));
    let remedy = "stop etcd on the other members, and start corestone there with \
                  --import-etcd-data; if the stores differ and a member is gone for good, start \
                  the one with the highest term and index with --force-new-cluster";
    logger.warn(
        "waiting for the other members to import etcd's data",
        &[("voters", json!(BTreeMap::from_iter(voters))), ("remedy", json!(remedy))],
    );
}

/// Responds on the peer ports.
struct Responder {
    ports: Vec<BoundSocket>,
    tls: Option<Arc<ServerConfig>>,
    response: String,
    is_done: AtomicBool,
}

impl Responder {
    fn run(&self) {
        let ports = self.ports.iter().map(|port| PollFd::new(port.socket(), PollFlags::IN));
        let mut ports: Vec<_> = ports.collect();
        while !self.is_done.load(Ordering::SeqCst) {
            // An error here concerns one connection, and its sender asks again.
            let _ = poll(&mut ports, Some(&ACCEPT_WAIT_MAX));
            for port in &self.ports {
                let _ = port.socket().accept().and_then(|(socket, _)| self.serve(port, socket));
            }
        }
    }

    fn serve(&self, port: &BoundSocket, socket: Socket) -> io::Result<()> {
        let deadline = Instant::now() + EXCHANGE_WAIT_MAX;
        socket.set_read_timeout(Some(EXCHANGE_WAIT_MAX))?;
        let mut first = [0];
        rustix::net::recv(&socket, &mut first, rustix::net::RecvFlags::PEEK)?;
        let socket = TimedSocket { socket, deadline };
        match &self.tls {
            Some(config) if port.address().accepts_tls() && is_tls_handshake(first[0]) => {
                let session =
                    ServerConnection::new(Arc::clone(config)).map_err(io::Error::other)?;
                self.respond(StreamOwned::new(session, socket))
            }
            _ if port.address().requires_tls() => Ok(()),
            _ => self.respond(socket),
        }
    }

    fn respond(&self, mut stream: impl Read + Write) -> io::Result<()> {
        let (mut request, mut size) = (vec![0; REQUEST_SIZE_BYTES_MAX], 0);
        while !request[..size].windows(4).any(|bytes| bytes == b"\r\n\r\n") {
            let more = stream.read(&mut request[size..])?;
            size += more;
            // Anything else is a Raft message, from etcd or from a member that already runs.
            if more == 0 || !b"GET ".starts_with(&request[..size.min(4)]) {
                return Ok(());
            }
        }
        stream.write_all(self.response.as_bytes())?;
        stream.flush()
    }
}

/// The time limit for one request, on either side.
const EXCHANGE_WAIT_MAX: Duration = Duration::from_secs(1);
const ASK_INTERVAL: Duration = Duration::from_millis(100);
const ACCEPT_WAIT_MAX: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };
/// The time between log lines while nothing changes, and the least time between any two.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
const LOG_INTERVAL_MIN: Duration = Duration::from_secs(1);
const REQUEST_SIZE_BYTES_MAX: usize = 16 << 10;
