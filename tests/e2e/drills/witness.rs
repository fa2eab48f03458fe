//! A client of one group that remembers, through every recovery, what it has been given. It panics with
//! the name of a violation:
//!
//! - `Reused`: a revision, a lock's token or an appended name is not above all earlier ones.
//! - `Missed`: a watch resumes without an error, but its events do not lead to the store's keys.

use std::collections::BTreeSet;

use corestone_client::{Client, Error, RangeRequest, WatchRequest};

const LOCK_TTL_S: i64 = 10;

/// The appended names that a watcher knew when it was last connected.
struct Cache {
    revision: i64,
    names: BTreeSet<Vec<u8>>,
}

pub struct Witness {
    group: &'static str,
    /// It begins every key, and has the tag that chooses a shard.
    prefix: String,
    revision: i64,
    token: i64,
    name: Vec<u8>,
    /// One from each visit. None is ever brought up to date, so each spans all later recoveries.
    caches: Vec<Cache>,
}

impl Witness {
    pub fn new(group: &'static str, tag: &str) -> Witness {
        let (prefix, name, caches) = (format!("witness/{tag}/"), Vec::new(), Vec::new());
        Witness { group, prefix, revision: 0, token: 0, name, caches }
    }

    /// Takes a lock, appends a name, and resumes the watch of each earlier visit. Returns how many of
    /// those got their events. The client must be new, because one that has seen another history ends
    /// its watches by itself.
    pub async fn visit(&mut self, client: &Client) -> Result<usize, Error> {
        let session = client.session(LOCK_TTL_S).await?;
        let guard = session.lock(format!("{}lock", self.prefix)).await?;
        let token = guard.fencing_token();
        guard.release().await?;
        session.close().await?;
        let names = format!("{}names/", self.prefix);
        let appended = client.append(&names, "").await?;
        let (revision, name) = (appended.header.revision, appended.body);
        let reused = [
            (revision <= self.revision).then(|| format!("revision {revision}")),
            (token <= self.token).then(|| format!("token {token}")),
            (name <= self.name).then(|| format!("name {}", name.escape_ascii())),
        ];
        let (group, reused) = (self.group, Vec::from_iter(reused.into_iter().flatten()).join(", "));
        assert!(
            reused.is_empty(),
            "Reused: {group} gave {reused} after revision {}",
            self.revision
        );
        (self.revision, self.token, self.name) = (revision, token, name);

        let end = format!("{}names0", self.prefix);
        let (key, range_end) = (names.as_bytes(), end.as_bytes());
        let listed = client.range(RangeRequest { key, range_end, ..Default::default() }).await?;
        self.revision = listed.header.revision;
        let stored = BTreeSet::from_iter(listed.kvs.iter().map(|kv| kv.key.to_vec()));
        let mut resumed = 0;
        for cache in &self.caches {
            match cache.resume(client, &names, revision).await {
                Ok(known) if known == stored => resumed += 1,
                Ok(known) => panic!(
                    "Missed: a watch of {group} after revision {} is wrong about {} keys",
                    cache.revision,
                    known.symmetric_difference(&stored).count(),
                ),
                Err(Error::Compacted { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        self.caches.push(Cache { revision: self.revision, names: stored });
        Ok(resumed)
    }
}

impl Cache {
    /// What the watcher knows once it has the events up to `last`. No name is ever deleted.
    async fn resume(
        &self,
        client: &Client,
        prefix: &str,
        last: i64,
    ) -> Result<BTreeSet<Vec<u8>>, Error> {
        let request = WatchRequest::prefix(prefix).from_revision(self.revision + 1);
        let (mut watch, mut names) = (client.watch(request).await?, self.names.clone());
        loop {
            let next = tokio::time::timeout(kit::wait::TIMEOUT, watch.next()).await;
            let message =
                next.expect("Missed: a watch gets neither events nor an error").unwrap()?;
            names.extend(message.events.iter().map(|event| event.kv.key.to_vec()));
            if last <= message.revision {
                return Ok(names);
            }
        }
    }
}
