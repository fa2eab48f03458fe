//! The cluster of one seed, its operator, and the thread on which its clients run.
//!
//! The clients reach each member's TLS port through a relay. The operator uses a port without TLS. Only
//! that one is advertised, and a client with TLS ignores it, so no client finds a way around the relays.

use std::sync::Arc;
use std::time::Duration;

use api::random::Random;
use corestone_client::{
    Client, ClusterMember, Credentials, Error, Options, RangeRequest, ScopedOptions,
};
use kit::ca::CertificateAuthority;
use kit::process::{IoDriver, Member, Program};
use kit::runtime::new_runtime;
use kit::tool::Tool;
use kit::wait::Wait;
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::network::{Caller, Network};
use crate::oracle::Oracle;
use crate::run::Plan;
use crate::store::Store;

pub const VOTERS: [usize; 3] = [0, 1, 2];
pub const LEARNER: usize = 3;
pub const ALL: [usize; 4] = [0, 1, 2, LEARNER];
/// The limit on each of the operator's steps.
pub const TIMEOUT: Duration = Duration::from_secs(30);

const SHARDS: [&str; 2] = ["wide/0", "wide/1"];
/// The strict check would delay each seed by 5 s, until it accepts the learner.
const FLAGS: [&str; 4] =
    ["--pin=false", "--bcrypt-cost=4", "--max-learners=2", "--strict-reconfig-check=false"];

pub struct Site {
    /// Dropping this ends the clients' thread.
    _running: oneshot::Sender<()>,
    runtime: Handle,
    pub members: Vec<Member>,
    pub network: Network,
    pub oracle: Oracle,
    pub random: Random,
    ca: CertificateAuthority,
    is_sharded: bool,
}

impl Site {
    pub fn start(plan: &Plan) -> Site {
        let runtime = new_runtime();
        let (running, stopped) = oneshot::channel();
        let mut site = Site {
            _running: running,
            runtime: runtime.handle().clone(),
            members: Vec::new(),
            network: Network::default(),
            oracle: Oracle::new(),
            random: Random::new(plan.seed),
            ca: CertificateAuthority::new(),
            is_sharded: plan.is_sharded,
        };
        std::thread::spawn(move || runtime.block_on(stopped));
        let hosts = [Caller::Client, Caller::Stranded].map(Caller::relay_host);
        site.ca.sign_for_hosts("member", vec![ServerAuth], &hosts);
        site.members = ALL.map(|number| site.new_member(number, plan)).into();
        let initial = site.initial_cluster(&VOTERS);
        for member in &mut site.members[..LEARNER] {
            member.set_initial_cluster(&initial, false);
            member.spawn();
        }
        site.members[..LEARNER].iter_mut().for_each(|it| it.wait_until_ready().unwrap());
        site.add_learner(LEARNER);
        for words in ["user add root:secret", "auth enable"] {
            site.ctl(words);
        }
        if plan.is_sharded {
            site.ctl(&format!("keyspace create wide --shards={}", SHARDS.len()));
        }
        site.wait_until_voters_serve();
        site
    }

    fn new_member(&mut self, number: usize, plan: &Plan) -> Member {
        let driver = [IoDriver::Auto, IoDriver::Portable][self.random.below(2) as usize];
        let mut member = Member::unstarted(&Program::Corestone(driver), &FLAGS);
        member.use_tmpfs();
        member.set_name(&format!("m{number}"));
        let (plain, secure) =
            (plain_url(&member), format!("127.0.0.2:{}", member.binary_address().1));
        for flag in [
            format!("--cores={}", if plan.is_sharded { 1 + self.random.below(2) } else { 1 }),
            format!("--initial-advertise-peer-urls={}", peer_url(&member)),
            format!("--listen-binary-urls={plain},https://{secure}"),
            format!("--advertise-binary-urls={plain}"),
            format!("--cert-file={}", self.ca.path("member.pem").display()),
            format!("--key-file={}", self.ca.path("member.key").display()),
        ] {
            member.add_flag(&flag);
        }
        let peer = member.peer_url().replace("http://", "");
        for (caller, target) in
            [(Caller::Peer, &peer), (Caller::Client, &secure), (Caller::Stranded, &secure)]
        {
            self.network.add_relay(caller, number, target.parse().unwrap());
        }
        member
    }

    fn initial_cluster(&self, members: &[usize]) -> String {
        let entry = |number: &usize| format!("m{number}={}", peer_url(&self.members[*number]));
        members.iter().map(entry).collect::<Vec<_>>().join(",")
    }

    /// Tasks that the future spawns run on the clients' thread.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// A client whose endpoints are `first`, and then the other members in a random order.
    pub fn connect(&mut self, caller: Caller, first: usize) -> Store {
        let mut order = ALL.to_vec();
        order.sort_by_cached_key(|member| (*member != first, self.random.bits()));
        let port = |member: usize| self.members[member].binary_address().1;
        let urls = order.iter().map(|it| format!("https://{}:{}", caller.relay_host(), port(*it)));
        let mut tls = rustls::ClientConfig::clone(self.ca.connector(None).config());
        tls.alpn_protocols.clear();
        let base = Options { tls: Some(Arc::new(tls)), ..options(urls) };
        let keyspace = self.is_sharded.then(|| "wide".to_owned());
        self.block_on(Store::connect(ScopedOptions { base, keyspace })).unwrap()
    }

    fn ctl(&self, words: &str) {
        let flags = format!("--user=root:secret --command-timeout={TIMEOUT:?}");
        Tool::plain_ctl(&plain_url(&self.members[0])).with(&flags).ok(words);
    }

    /// Repeats one of the operator's steps at a member until it has a result.
    #[track_caller]
    fn eventually<T>(
        &self,
        at: usize,
        group: &str,
        step: impl AsyncFn(Client) -> Result<Option<T>, Error>,
    ) -> T {
        Wait::up_to(TIMEOUT).every_ms(100).until(&format!("{group} at m{at}"), || {
            let options = options([plain_url(&self.members[at])]).in_keyspace(group);
            match self.block_on(async { step(Client::connect_scoped(options).await?).await }) {
                Ok(Some(result)) => Ok(result),
                other => Err(other.err()),
            }
        })
    }

    /// The Raft groups that the clients use.
    fn groups(&self) -> &'static [&'static str] {
        if self.is_sharded { &SHARDS } else { &["default"] }
    }

    pub fn wait_until_voters_serve(&self) {
        for member in VOTERS {
            for group in self.groups() {
                self.eventually(member, group, async |client| read(client).await.map(Some));
            }
        }
    }

    /// Checks that the relays have recognised all links of a member that is cut off.
    pub fn assert_lacks_quorum(&self, member: usize) {
        for group in self.groups() {
            let options = options([plain_url(&self.members[member])]).in_keyspace(*group);
            let reading = async { read(Client::connect_scoped(options).await?).await };
            let outcome = self.block_on(async { timeout(Duration::from_secs(1), reading).await });
            assert!(!matches!(outcome, Ok(Ok(()))), "m{member} is not cut off in {group}");
        }
    }

    /// The member that leads each group.
    pub fn leaders(&self) -> Vec<usize> {
        let ids = VOTERS.map(|member| self.id_of(member));
        let leader = async |client: Client| {
            client.status().await.map(|status| ids.iter().position(|id| *id == status.leader))
        };
        self.groups().iter().map(|group| self.eventually(0, group, leader)).collect()
    }

    async fn listing(
        &self,
        client: &Client,
        member: usize,
    ) -> Result<Option<ClusterMember>, Error> {
        let url = peer_url(&self.members[member]);
        Ok(client.member_list().await?.body.into_iter().find(|it| it.peer_urls.contains(&url)))
    }

    pub fn id_of(&self, member: usize) -> u64 {
        self.eventually(0, "default", async |client| self.listing(&client, member).await).id
    }

    pub fn remove(&self, member: usize) {
        self.eventually((member + 1) % VOTERS.len(), "default", async |client| {
            match self.listing(&client, member).await? {
                Some(listed) => client.member_remove(listed.id).await.map(|_| None),
                None => Ok(Some(())),
            }
        });
    }

    pub fn add_learner(&mut self, member: usize) {
        let url = peer_url(&self.members[member]);
        // The new member asks any of the others for the list, and exits if that lacks it.
        for at in VOTERS.into_iter().filter(|at| *at != member) {
            self.eventually(at, "default", async |client| {
                match self.listing(&client, member).await? {
                    None => client.member_add(&[&url], true).await.map(|_| None),
                    listed => Ok(listed),
                }
            });
        }
        let initial = self.initial_cluster(&ALL);
        self.members[member].set_initial_cluster(&initial, true);
        self.members[member].restart();
    }

    pub fn promote(&self, member: usize) {
        self.eventually((member + 1) % VOTERS.len(), "default", async |client| {
            match self.listing(&client, member).await? {
                Some(it) if it.is_learner => client.member_promote(it.id).await.map(|_| None),
                listed => Ok(listed),
            }
        });
        self.ctl(&format!("cluster check --wait {TIMEOUT:?}"));
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.network.close();
        if std::thread::panicking() {
            eprintln!("{}", self.oracle.timeline());
        }
    }
}

/// A linearizable read that any shard accepts.
async fn read(client: Client) -> Result<(), Error> {
    client
        .range(RangeRequest { key: b"y", range_end: b"z", ..RangeRequest::default() })
        .await
        .map(drop)
}

fn options(endpoints: impl IntoIterator<Item = String>) -> Options {
    let credentials = Credentials { name: "root".to_owned(), password: "secret".to_owned() };
    Options { credentials: Some(credentials), ..Options::new(endpoints) }
}

fn plain_url(member: &Member) -> String {
    let (host, port) = member.binary_address();
    format!("http://{host}:{port}")
}

fn peer_url(member: &Member) -> String {
    member.peer_url().replace("127.0.0.1", Caller::Peer.relay_host())
}
