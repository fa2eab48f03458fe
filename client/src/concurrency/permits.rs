//! Semaphores, whose permits return when their holder's session ends.

use api::{DeleteRangeRequest, KeyValue};

use super::claimer::Names;
use super::hold::Hold;
use super::queue::Queue;
use super::session::Session;
use crate::Guard;
use crate::client::Client;
use crate::error::{Error, invalid_argument};
use crate::sharded::ShardedClient;
use crate::txn::{Txn, prefix_end};

/// Their names have four digits.
const PERMITS_MAX: u32 = 9_999;
/// Half of the default limit on a transaction's operations.
const PERMITS_PER_TXN: usize = 64;

/// A permit that a session holds. Dropping it releases it in the background.
#[must_use = "dropping the permit releases it"]
pub struct Permit {
    hold: Hold,
    /// Keeps the lease alive.
    _session: Session,
}

impl Client {
    /// Gives a semaphore up to 9,999 permits, which are keys under `NAME/permits/`. If it has had more, their
    /// holders keep them until they release them. In a sharded keyspace, a name without a tag becomes `{NAME}`.
    ///
    /// # Errors
    /// See [`Client`](Client#errors). The count may then be between the old and the new one.
    pub async fn set_permits(&self, name: impl AsRef<[u8]>, count: u32) -> Result<(), Error> {
        if PERMITS_MAX < count {
            return Err(invalid_argument("a semaphore can have up to 9,999 permits"));
        }
        let prefix = Names::of_semaphore(&Queue::new(self, name.as_ref())?).prefix;
        let key = |number| [&prefix, format!("{number:04}").as_bytes()].concat();
        let (first_surplus, range_end) = (key(count), &prefix_end(&prefix));
        self.delete_range(DeleteRangeRequest { key: &first_surplus, range_end, prev_kv: false })
            .await?;
        for keys in Vec::from_iter((0..count).map(key)).chunks(PERMITS_PER_TXN) {
            let txn = keys.iter().fold(Txn::new(), |txn, key| txn.then_put(key, ""));
            self.txn(&txn).await?;
        }
        Ok(())
    }
}

impl ShardedClient {
    /// Gives a semaphore its permits, like [`Client::set_permits`].
    ///
    /// # Errors
    /// See [`Client::set_permits`].
    pub async fn set_permits(&self, name: impl AsRef<[u8]>, count: u32) -> Result<(), Error> {
        self.shard_for_name(&name)?.set_permits(name, count).await
    }
}

impl Session {
    /// Waits for a permit of a semaphore, through any failure that the session survives. Waiters are served
    /// in the order of their arrival. Dropping the future loses no permit.
    ///
    /// # Errors
    /// [`Error::Status`] with code 9 (failed precondition) if the semaphore has no permits. See also
    /// [`Session::take`].
    pub async fn acquire(&self, name: impl AsRef<[u8]>) -> Result<Permit, Error> {
        let hold = self.claimer(name.as_ref(), Names::of_semaphore)?.take(1).await?.swap_remove(0);
        Ok(Permit { hold, _session: self.clone() })
    }
}

impl Permit {
    /// The permit's key, which no other holder has.
    pub fn kv(&self) -> KeyValue<'_> {
        self.hold.kv()
    }

    /// A comparison for [`Txn::when`] that is true exactly while the permit is held.
    pub fn comparison(&self) -> Guard<'_> {
        self.hold.comparison()
    }

    /// Releases the permit, and waits for that.
    ///
    /// # Errors
    /// See [`Job::release`](crate::Job::release).
    pub async fn release(self) -> Result<(), Error> {
        self.hold.release().await
    }
}
