//! Disturbs a cluster that is under load: with a backup, a compaction, a hash, a new member or the
//! loss of its leader.
//!
//! Invariant: a disturbance has a thread of its own, which is not joined after Ctrl-C, so that the run
//! ends at once.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use net::etcd::proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, MemberAddRequest, MemberAddResponse, MemberRemoveRequest,
};

use super::catalog::Disturbance;
use super::contender::Contender;
use crate::affinity::Cores;
use crate::client::{BlockingClient, Endpoint, Protocol, Security, Status};
use crate::cluster::member::{Joiner, Member, Placement};
use crate::cluster::poll;
use crate::error::BenchError;

/// The longest that a disturbance may last.
const EVENT_TIME_MAX: Duration = Duration::from_secs(600);
/// A probe for the new leader gives up on a put after this long, because the put may be lost.
const PROBE_TIMEOUT: Duration = Duration::from_millis(50);
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(60);
/// A new member that is slower than the load never catches up.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(120);
/// A new member may hold a call until it has caught up.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// etcd adds no member until the others have been connected for 5 s.
const ADDITION_TIME_MAX: Duration = Duration::from_secs(30);
/// A new member has caught up when it has a revision that the leader reported at most this long ago. The
/// pauses of `poll` are shorter.
const LAG_MAX: Duration = Duration::from_millis(250);

/// A disturbance in progress.
pub(super) struct Event {
    ended: Receiver<()>,
    /// It undoes its changes to the cluster after the end, and then returns the time of the end.
    thread: JoinHandle<Result<Instant, BenchError>>,
}

impl Event {
    /// Starts the disturbance.
    pub fn begin(
        contender: &mut Contender<'_>,
        kind: Disturbance,
        leader: usize,
    ) -> Result<Event, BenchError> {
        let cluster = &mut contender.cluster;
        let endpoints = cluster.endpoints(Protocol::Grpc);
        let member = if kind.ends_leader() { leader + 1 } else { leader };
        let endpoint = endpoints[member % endpoints.len()].clone();
        let security = cluster.admin_security().clone();
        let probe_key = format!("{}probe", cluster.prefix());
        let mut joiner = None;
        match kind {
            Disturbance::LeaderKill => cluster.kill(leader)?,
            Disturbance::LeaderFreeze => cluster.members()[leader].freeze()?,
            Disturbance::NewMember => {
                // In practice a new member has another host, so it must not take the others' CPUs.
                let cpus = Cores::allowed()?.of_load(cluster.description().cpus.len()).to_vec();
                joiner = Some((cluster.members()[leader].joiner()?, cpus));
            }
            Disturbance::Backup | Disturbance::Compaction | Disturbance::Hash => {}
        }
        let (end, ended) = mpsc::channel();
        let thread = thread::spawn(move || {
            let mut client = BlockingClient::open(&endpoint, &security)?;
            client.set_timeout(EVENT_TIME_MAX);
            let mut learner = None;
            let outcome = match kind {
                Disturbance::Backup => client.snapshot().map(drop),
                Disturbance::Compaction => client.run(async |connection| {
                    connection.compact(connection.status().await?.revision, true).await
                }),
                Disturbance::Hash => hash(&mut client),
                Disturbance::NewMember => {
                    let (joiner, cpus) = joiner.expect("it was chosen above");
                    let added = learner.insert(Learner::add(&mut client, joiner, cpus)?);
                    added.catch_up(&mut client, &security)
                }
                Disturbance::LeaderKill | Disturbance::LeaderFreeze => {
                    await_failover(&mut client, probe_key.as_bytes())
                }
            };
            let ended_at = Instant::now();
            let _ = end.send(());
            let removal = learner.map_or(Ok(()), |learner| learner.remove(&mut client));
            outcome.and(removal).map(|()| ended_at)
        });
        Ok(Event { ended, thread })
    }

    /// Waits for up to `timeout`, and returns whether the disturbance has ended or failed.
    pub fn ends_within(&self, timeout: Duration) -> bool {
        self.ended.recv_timeout(timeout) != Err(RecvTimeoutError::Timeout)
    }

    /// Whether [`Event::join`] would return at once.
    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Returns when the disturbance ended.
    pub fn join(self) -> Result<Instant, BenchError> {
        self.thread.join().expect("an event does not panic")
    }
}

fn hash(client: &mut BlockingClient) -> Result<(), BenchError> {
    let request = HashKvRequest { revision: 0 };
    client.call::<_, HashKvResponse>("/etcdserverpb.Maintenance/HashKV", &request).map(drop)
}

/// A new member. As a learner, it leaves the quorum as it is.
struct Learner {
    id: u64,
    member: Member,
}

impl Learner {
    fn add(
        leader: &mut BlockingClient,
        joiner: Joiner,
        cpus: Vec<usize>,
    ) -> Result<Learner, BenchError> {
        let request = MemberAddRequest { peer_urls: vec![joiner.peer_url()], is_learner: true };
        let added = poll(ADDITION_TIME_MAX, || {
            match leader.call::<_, MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &request) {
                Err(BenchError::Call(text)) if text.contains("unhealthy") => Ok(None),
                other => other.map(|response| response.member),
            }
        })?;
        let refused = || BenchError::Other("the cluster refuses a new member".to_owned());
        let id = added.ok_or_else(refused)?.id;
        let member = joiner.launch(Placement { cpus: Some(cpus), ..Placement::default() })?;
        Ok(Learner { id, member })
    }

    fn catch_up(&self, leader: &mut BlockingClient, security: &Security) -> Result<(), BenchError> {
        let endpoint = Endpoint::parse(&self.member.urls()[0])?;
        let (mut client, mut wanted) = (None, (leader.status()?.revision, Instant::now()));
        let caught_up = poll(CATCH_UP_TIME_MAX, || {
            self.member.check()?;
            let Ok(status) = status_of(&mut client, &endpoint, security) else { return Ok(None) };
            if LAG_MAX < wanted.1.elapsed() {
                wanted = (leader.status()?.revision, Instant::now());
            }
            Ok((wanted.0 <= status.revision).then_some(()))
        })?;
        caught_up.ok_or_else(|| {
            BenchError::Other(format!(
                "a new member did not catch up in {CATCH_UP_TIME_MAX:?}; it runs on the generator's \
                 CPUs, so use a machine with more of them"
            ))
        })
    }

    fn remove(self, leader: &mut BlockingClient) -> Result<(), BenchError> {
        leader.call("/etcdserverpb.Cluster/MemberRemove", &MemberRemoveRequest { id: self.id })
    }
}

/// Asks a member that may not listen yet. `client` keeps the connection.
fn status_of(
    client: &mut Option<BlockingClient>,
    endpoint: &Endpoint,
    security: &Security,
) -> Result<Status, BenchError> {
    let mut open = client.take().map_or_else(|| BlockingClient::open(endpoint, security), Ok)?;
    open.set_timeout(STATUS_TIMEOUT);
    client.insert(open).status()
}

/// Puts `key` until a put succeeds.
fn await_failover(client: &mut BlockingClient, key: &[u8]) -> Result<(), BenchError> {
    client.set_timeout(FAILOVER_TIME_MAX);
    client.run(async |connection| {
        // The timeout grows, so that a put can succeed on a slow disk too.
        let mut timeout = PROBE_TIMEOUT;
        loop {
            match tokio::time::timeout(timeout, connection.put(key, b"", 0)).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(error)) if error.is_broken() => return Err(error),
                Ok(Err(_)) => tokio::time::sleep(PROBE_TIMEOUT / 10).await,
                Err(_) => timeout += timeout / 20,
            }
        }
    })
}
