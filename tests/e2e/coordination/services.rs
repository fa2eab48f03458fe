//! Services that register under a lease, write to each shard, and cache the keys of all the others.
//! One begins at each voter.

use std::collections::BTreeMap;
use std::time::Duration;

use corestone_client::{Error, EventType, KeyValue, LeaseState, PutRequest};
use tokio::time::sleep;

use crate::network::Caller;
use crate::oracle::{Oracle, POLL_INTERVAL, Violation};
use crate::site::{Site, VOTERS};
use crate::store::{Store, prepare};

const WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// A throttled link needs more than a lease's time to live for this.
const BULK_BYTES: usize = 600_000;

pub fn start(site: &mut Site) {
    for number in VOTERS {
        let (store, oracle) = (site.connect(Caller::Client, number), &site.oracle);
        site.block_on(async {
            register(&store, oracle, &format!("service-{number}")).await;
            oracle.spawn(&format!("cache {number}"), cache(store.clone(), oracle.clone(), number));
            for key in store.keys(&format!("cached/writer-{number}")) {
                oracle.spawn(&key, write(store.clone(), oracle.clone(), key.clone()));
            }
        });
    }
}

/// Registers one more client at `member`. The returned future starts a large read in each shard.
pub fn prepare_bulk_reads(site: &mut Site, member: usize) -> impl Future<Output = ()> + use<> {
    let store = site.connect(Caller::Client, member);
    site.block_on(async {
        register(&store, &site.oracle, "bulk-reader").await;
        for key in store.keys("bulk") {
            prepare(|| store.client_of(&key).put(&key, vec![0; BULK_BYTES])).await;
        }
    });
    async move {
        for key in store.keys("bulk") {
            let client = store.client_of(&key).clone();
            // The read may time out, but must not cost the lease.
            tokio::spawn(async move { client.get(key).await });
        }
    }
}

/// The keeper gives the client's view of the lease, and the caches give the cluster's.
async fn register(store: &Store, oracle: &Oracle, name: &str) {
    let mut keeper = prepare(|| store.keep_new_lease()).await;
    for key in store.keys(&format!("cached/{name}")) {
        let put = PutRequest { key: key.as_bytes(), lease: keeper.id(), ..PutRequest::default() };
        let written = prepare(|| store.client_of(&key).put_with(put)).await;
        expect_in_caches(oracle, &key, written.header.revision);
    }
    oracle.spawn(&format!("the keeper of {name}"), async move {
        while keeper.changed().await.is_some_and(|state| state != LeaseState::Expired) {}
        Err(Error::LeaseExpired)
    });
}

/// Has one put in flight and no time limit of its own, so a put that hangs counts in full.
async fn write(store: Store, oracle: Oracle, key: String) -> Result<(), Error> {
    let mut count = 0;
    loop {
        count += 1;
        oracle.expect(&key, count, Violation::LateWrite);
        let revision = loop {
            match store.client_of(&key).put(&key, count.to_string()).await {
                Ok(put) => break put.header.revision,
                Err(error) => oracle.trace(&format!("{key}: {error}")),
            }
            sleep(POLL_INTERVAL).await;
        };
        oracle.reach(&key, count);
        expect_in_caches(&oracle, &key, revision);
        sleep(WRITE_INTERVAL).await;
    }
}

fn expect_in_caches(oracle: &Oracle, key: &str, revision: i64) {
    for number in VOTERS {
        oracle.expect(&entry(number, key.as_bytes()), revision, Violation::StaleCache);
    }
}

/// Nothing is compacted or restored, so the watch must never end.
async fn cache(store: Store, oracle: Oracle, number: usize) -> Result<(), Error> {
    let (kvs, mut watch) = store.follow("cached/").await?;
    let mut versions = BTreeMap::new();
    let mut replace = |kv: KeyValue<'_>| {
        oracle.reach(&entry(number, kv.key), kv.mod_revision);
        versions.insert(kv.key.to_vec(), kv.version).unwrap_or(0)
    };
    for kv in kvs.iter() {
        replace(kv);
    }
    loop {
        let message = watch.next().await?;
        for event in message.events.iter() {
            let (before, subject) = (replace(event.kv), entry(number, event.kv.key));
            if event.event_type == EventType::Delete {
                oracle.report(Violation::LostLease, &subject, "deleted");
            } else if event.kv.version != before + 1 {
                let text = format!("version {} follows {before}", event.kv.version);
                oracle.report(Violation::WrongEvent, &subject, &text);
            }
        }
    }
}

fn entry(cache: usize, key: &[u8]) -> String {
    format!("{} in cache {cache}", key.escape_ascii())
}
