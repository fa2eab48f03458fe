//! Clients that compete for locks and an election. One begins at each member, including the learner.
//!
//! All tasks run on one thread, and a guard never becomes valid again. So two guards are valid at once
//! only if an earlier one is valid when the next is returned.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use api::random::Random;
use corestone_client::{Error, LockGuard, Session, Txn};
use kit::relay::Flow;
use tokio::time::{sleep, timeout};

use crate::network::{Caller, Network};
use crate::oracle::{Oracle, POLL_INTERVAL, RECOVERY_MAX, TTL_S, Violation};
use crate::site::{ALL, Site};
use crate::store::{Store, prepare};

/// This lock and the election change hands all the time.
const BUSY: &str = "{busy}";
const ELECTION: &str = "{election}";
/// This lock is held through every fault, while the other clients wait.
const KEPT: &str = "{kept}";
/// The first holder of this lock is cut off from all members.
const STRANDED: &str = "{stranded}";
/// Each new leader may give that holder's lease its whole time again, so it can outlast all faults.
const TAKEOVER_MAX: Duration = Duration::from_secs(60);

/// Every guard of a seed, with the name of its lock.
type Guards = Arc<Mutex<Vec<(&'static str, Weak<LockGuard>)>>>;

#[derive(Clone)]
struct Contender {
    name: String,
    store: Store,
    session: Session,
    oracle: Oracle,
    guards: Guards,
}

pub fn start(site: &mut Site) {
    let (guards, mut random) = (Guards::default(), Random::new(site.random.bits()));
    let all = ALL.map(|member| Contender::new(site, Caller::Client, member, &guards));
    let stranded = Contender::new(site, Caller::Stranded, 0, &guards);
    let oracle = &site.oracle;
    site.block_on(async {
        let [keeper, heir] = [(); 2].map(|()| &all[random.below(ALL.len() as u64) as usize]);
        let guard = keeper.acquire(KEPT).await.unwrap();
        oracle.spawn(KEPT, hold(guard));
        let guard = stranded.acquire(STRANDED).await.unwrap();
        let delay = Duration::from_millis(random.below(5_000));
        oracle.spawn(STRANDED, stranded.lose(guard, heir.clone(), site.network.clone(), delay));
        oracle.expect(BUSY, 1, Violation::StuckLock);
        oracle.expect(ELECTION, 1, Violation::StuckLock);
        for it in &all {
            for lock in [BUSY, ELECTION] {
                oracle.spawn(&it.name, it.clone().compete(lock, Random::new(random.bits())));
            }
            let waiter = it.clone();
            oracle.spawn(&it.name, async move { hold(waiter.acquire(KEPT).await?).await });
        }
        oracle.spawn("the observer", heir.clone().observe());
    });
}

async fn hold(guard: Arc<LockGuard>) -> Result<(), Error> {
    guard.lost().await;
    Err(Error::LeaseExpired)
}

impl Contender {
    fn new(site: &mut Site, caller: Caller, member: usize, guards: &Guards) -> Contender {
        let store = site.connect(caller, member);
        let session = match &store {
            Store::Unsharded(client) => site.block_on(prepare(|| client.session(TTL_S))),
            Store::Sharded(client) => site.block_on(prepare(|| client.session(TTL_S))),
        };
        let (name, oracle) = (format!("contender {member}"), site.oracle.clone());
        Contender { name, store, session, oracle, guards: Arc::clone(guards) }
    }

    async fn acquire(&self, lock: &'static str) -> Result<Arc<LockGuard>, Error> {
        let guard = Arc::new(match lock {
            ELECTION => self.session.campaign(lock, &self.name).await?,
            _ => self.session.lock(lock).await?,
        });
        let (token, mut guards) = (guard.fencing_token(), self.guards.lock().unwrap());
        let before = self.oracle.reach(lock, token);
        let text = format!("{} got the token {token} after {before}", self.name);
        let mut earlier = guards.iter().filter(|it| it.0 == lock).filter_map(|it| it.1.upgrade());
        if earlier.any(|it| it.is_held()) {
            self.oracle.report(Violation::TwoGuards, lock, &text);
        }
        if token <= before {
            self.oracle.report(Violation::WrongFence, lock, &text);
        }
        guards.push((lock, Arc::downgrade(&guard)));
        Ok(guard)
    }

    async fn compete(self, lock: &'static str, mut random: Random) -> Result<(), Error> {
        loop {
            // Some give up waiting, which must leave no key in the queue.
            let patience = match random.below(4) {
                0 => Duration::from_millis(random.below(2_000)),
                _ => Duration::MAX,
            };
            let Ok(guard) = timeout(patience, self.acquire(lock)).await else { continue };
            let (guard, work) = (guard?, Duration::from_millis(random.below(2_000)));
            let token = guard.fencing_token();
            self.oracle.expect_later(lock, token + 1, work + RECOVERY_MAX, Violation::StuckLock);
            if lock == ELECTION {
                self.oracle.expect("the observer", token, Violation::StaleCache);
            }
            if !self.write_fenced(lock, &guard).await {
                self.oracle.report(Violation::WrongFence, lock, "the holder's write was refused");
            }
            if timeout(work, guard.lost()).await.is_ok() {
                return Err(Error::LeaseExpired);
            }
            // The other guards are dropped.
            if random.below(2) == 0 {
                Arc::into_inner(guard).unwrap().release().await?;
            }
        }
    }

    /// Returns whether the guard's comparison was true. The caller's expectation bounds the time.
    async fn write_fenced(&self, lock: &str, guard: &LockGuard) -> bool {
        let key = format!("fenced/{lock}");
        let txn = Txn::new().when(guard.comparison()).then_put(&key, &self.name);
        loop {
            match self.store.client_of(&key).txn(&txn).await {
                Ok(response) => return response.succeeded,
                Err(error) => self.oracle.trace(&format!("{}: {key}: {error}", self.name)),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Keeps its guard while it is cut off and `heir` takes the lock, and then tries to use it.
    async fn lose(
        self,
        guard: Arc<LockGuard>,
        heir: Contender,
        network: Network,
        delay: Duration,
    ) -> Result<(), Error> {
        self.oracle.expect_later("the takeover", 1, TAKEOVER_MAX, Violation::StuckLock);
        sleep(delay).await;
        self.oracle.trace("a holder is cut off");
        network.set_stranded(Flow::Cut);
        let inherited = heir.acquire(STRANDED).await?;
        if timeout(POLL_INTERVAL, guard.lost()).await.is_err() {
            self.oracle.report(Violation::TwoGuards, STRANDED, "the holder was not notified");
        }
        self.oracle.trace("that holder has lost its lock, and comes back");
        network.set_stranded(Flow::Open);
        if self.write_fenced(STRANDED, &guard).await || guard.is_held() {
            self.oracle.report(Violation::WrongFence, STRANDED, "the lost guard still works");
        }
        self.oracle.reach("the takeover", 1);
        hold(inherited).await
    }

    async fn observe(self) -> Result<(), Error> {
        let mut leaders = self.store.client_of(ELECTION).observe(ELECTION).await?;
        loop {
            let token = leaders.next().await.ok_or(Error::Closed)??.kv().create_revision;
            if token <= self.oracle.reach("the observer", token) {
                self.oracle.report(Violation::WrongEvent, "the observer", "saw an earlier leader");
            }
        }
    }
}
