//! [`Session`], a lease that is kept alive, under which a program takes locks, jobs and permits.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use api::status::LEASE_NOT_FOUND;

use super::claimer::{Calls, Claimer, Names};
use super::guard::LockGuard;
use super::place::Place;
use super::queue::Queue;
use super::{locked, persist};
use crate::client::Client;
use crate::error::Error;
use crate::keeper::{LeaseKeeper, deadline_of};
use crate::sharded::ShardedClient;

/// How long closing waits for jobs. It outlasts an election.
const CLOSE_WAIT: Duration = Duration::from_secs(3);

/// A lease that is renewed in the background. Created by [`Client::session`].
///
/// Clones share the lease, and still exclude each other from a lock. The renewals stop when the last
/// clone and the last guard, job and permit are dropped. After a session has expired, create a new one.
#[derive(Clone)]
pub struct Session(Arc<Inner>);

struct Inner {
    scope: Scope,
    keeper: LeaseKeeper,
    /// By the prefix of their queue.
    places: Mutex<HashMap<Vec<u8>, Weak<Place>>>,
    calls: Arc<Calls>,
}

/// Where the lease exists.
enum Scope {
    OneShard(Client),
    AllShards(ShardedClient),
}

impl Client {
    /// Starts a session. If this process dies or is cut off, its locks are released after `ttl_s` seconds.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn session(&self, ttl_s: i64) -> Result<Session, Error> {
        let (lease, sent_at) = self.grant(0, ttl_s).await?;
        let keeper = self.keep_lease(lease.id, lease.ttl_s);
        keeper.enforce(deadline_of(sent_at, lease.ttl_s));
        Ok(Session::new(Scope::OneShard(self.clone()), keeper))
    }
}

impl ShardedClient {
    /// Like [`Client::session`], with a lease in every shard.
    ///
    /// # Errors
    /// See [`ShardedClient::lease_grant`].
    pub async fn session(&self, ttl_s: i64) -> Result<Session, Error> {
        let (lease, sent_at) = self.grant(0, ttl_s).await?;
        let keeper = self.keep_lease(lease.id, lease.ttl_s);
        keeper.enforce(deadline_of(sent_at, lease.ttl_s));
        Ok(Session::new(Scope::AllShards(self.clone()), keeper))
    }
}

impl Session {
    fn new(scope: Scope, keeper: LeaseKeeper) -> Session {
        Session(Arc::new(Inner { scope, keeper, places: Mutex::default(), calls: Arc::default() }))
    }

    /// The ID of the lease, to which other keys can be attached too.
    pub fn lease_id(&self) -> i64 {
        self.0.keeper.id()
    }

    /// See [`LeaseKeeper::deadline`].
    pub fn deadline(&self) -> Instant {
        self.0.keeper.deadline()
    }

    /// Returns the [deadline](Session::deadline) once it is later than `known`, for work that must end before it. It
    /// never completes if the session expires first.
    pub fn renewed(&self, known: Instant) -> impl Future<Output = Instant> + Send + use<> {
        let renewed = self.0.keeper.view.clone().renewed(known.into());
        async move { renewed.await.into_std() }
    }

    /// Whether the lease may have expired, or the session was closed. This is final.
    pub fn is_expired(&self) -> bool {
        self.0.keeper.view.is_expired()
    }

    /// Completes when [`Session::is_expired`] becomes true.
    pub fn expired(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.keeper.view.clone().expired()
    }

    /// Waits for a lock, in the order of arrival and through any failure that the session survives.
    /// Dropping the future leaves the queue.
    ///
    /// It also waits while the keyspace's limits or its read-only state refuse the write of its
    /// key. The lock is not reentrant: tasks that share a session exclude each other too.
    ///
    /// As in etcd, a name must not be another lock's prefix up to a `/`. For example, the lock `a`
    /// waits for the holders of `a/b`. In a sharded keyspace, a name without a tag becomes
    /// `{NAME}`.
    ///
    /// # Errors
    /// [`Error::LeaseExpired`] if the session expires or its key is deleted, and [`Error::Status`] for a
    /// refusal that waiting does not cure.
    pub async fn lock(&self, name: impl AsRef<[u8]>) -> Result<LockGuard, Error> {
        self.campaign(name, b"").await
    }

    /// Takes a lock unless it is held or awaited.
    ///
    /// Returns `None` if the lock is taken. Like [`Session::lock`], it waits while the keyspace's
    /// limits or its read-only state refuse the write of its key.
    ///
    /// # Errors
    /// See [`Session::lock`].
    pub async fn try_lock(&self, name: impl AsRef<[u8]>) -> Result<Option<LockGuard>, Error> {
        self.join(name.as_ref(), b"", false).await
    }

    /// Waits to lead an election. An election is a lock whose holder publishes a value, which others read
    /// with [`Client::leader`] and [`Client::observe`].
    ///
    /// ```
    /// use corestone_client::{Client, Error, Session};
    ///
    /// async fn lead(session: &Session) -> Result<(), Error> {
    ///     let leadership = session.campaign("scheduler", "starting").await?;
    ///     leadership.proclaim("10.0.0.7:9000").await?;
    ///     leadership.lost().await;
    ///     Ok(())
    /// }
    ///
    /// async fn follow(client: &Client) -> Result<(), Error> {
    ///     let mut leaders = client.observe("scheduler").await?;
    ///     while let Some(leader) = leaders.next().await {
    ///         println!("the leader is {}", leader?.kv().value.escape_ascii());
    ///     }
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// See [`Session::lock`].
    pub async fn campaign(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<LockGuard, Error> {
        Ok(self
            .join(name.as_ref(), value.as_ref(), true)
            .await?
            .expect("waiting ends with a turn or an error"))
    }

    /// Ends the session and its guards, and revokes the lease, which deletes its keys. It first waits for up to
    /// 3 s for the jobs that are being finished.
    ///
    /// # Errors
    /// See [`Client`](Client#errors). The keys then stay until the lease expires.
    pub async fn close(&self) -> Result<(), Error> {
        if !self.is_expired() {
            let _ = tokio::time::timeout(CLOSE_WAIT, self.0.calls.unsettled.settle()).await;
        }
        self.0.keeper.give_up();
        let revoked = match &self.0.scope {
            Scope::OneShard(client) => client.lease_revoke(self.lease_id()).await,
            Scope::AllShards(client) => client.lease_revoke(self.lease_id()).await,
        };
        match revoked {
            Err(error) if error != Error::from_status(&LEASE_NOT_FOUND) => Err(error),
            _ => Ok(()),
        }
    }

    async fn join(
        &self,
        name: &[u8],
        value: &[u8],
        waits: bool,
    ) -> Result<Option<LockGuard>, Error> {
        let place = self.place(name)?;
        let acquiring = async {
            let Some(mut ticket) = place.ticket(waits).await else { return Ok(None) };
            let created_at = persist(|| place.create(value)).await?;
            ticket.created_at = created_at;
            match persist(|| place.first_in_line(created_at, waits)).await? {
                Some(holder) => Ok(Some(LockGuard::new(self.clone(), ticket, holder))),
                None => ticket.release().await.map(|()| None),
            }
        };
        place.while_alive(acquiring).await
    }

    fn queue(&self, name: &[u8]) -> Result<Queue, Error> {
        match &self.0.scope {
            Scope::OneShard(client) => Queue::new(client, name),
            Scope::AllShards(client) => Queue::new(client.shard_for_name(name)?, name),
        }
    }

    pub(super) fn claimer(
        &self,
        name: &[u8],
        names_of: fn(&Queue) -> Names,
    ) -> Result<Arc<Claimer>, Error> {
        let (queue, lease) = (self.queue(name)?, (self.lease_id(), self.0.keeper.view.clone()));
        Ok(Claimer::new(&queue.client, names_of(&queue), lease, Arc::clone(&self.0.calls)))
    }

    fn place(&self, name: &[u8]) -> Result<Arc<Place>, Error> {
        let queue = self.queue(name)?;
        let mut places = locked(&self.0.places);
        if let Some(place) = places.get(&queue.prefix).and_then(Weak::upgrade) {
            return Ok(place);
        }
        if places.len() == places.capacity() {
            places.retain(|_, place| 0 < place.strong_count());
        }
        let place = Arc::new(Place::new(queue, self.lease_id(), self.0.keeper.view.clone()));
        places.insert(place.queue.prefix.clone(), Arc::downgrade(&place));
        Ok(place)
    }
}
