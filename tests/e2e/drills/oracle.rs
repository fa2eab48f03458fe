//! Writes to every group, records what was acknowledged, and panics with the name of a violation:
//!
//! - `Lost`: an acknowledged write is gone, although no command said so beforehand.
//! - `Open`: a keyspace serves a client that has not logged in.
//! - `Misled`: the signal said to go on, but a keyspace takes no write.
//! - `Expired`: a lease ends before its TTL has passed since an acknowledged renewal.
//! - `Endless`: a procedure does not end, or an abandoned lease does not.
//!
//! Each group also has a witness (`witness.rs`).

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use corestone_client::{Client, Credentials, Error, Options, RangeRequest, ScopedOptions};
use kit::runtime::block_on;
use kit::wait::Wait;
use rustls::ClientConfig;

use crate::leases::{self, Holder};
use crate::witness::Witness;

pub const TIMEOUT: Duration = Duration::from_secs(90);
const PAUSE: Duration = Duration::from_millis(100);
/// `events` is a fixed keyspace until the cluster is restored from backups.
pub const GROUPS: [&str; 5] = ["default", "events", "orders", "users/0", "users/1"];

/// Repeats a step that the manual says to repeat, or to wait for.
#[track_caller]
pub fn eventually<T>(what: &str, step: impl FnMut() -> Result<T, String>) -> T {
    match Wait::up_to(TIMEOUT).every_ms(200).poll(step) {
        Ok(value) => value,
        Err(error) => panic!("Endless: {what}: {error}"),
    }
}

pub struct Group {
    name: &'static str,
    options: ScopedOptions,
    /// A tag that puts a key into this shard.
    tag: String,
    next: AtomicU64,
    acknowledged: Mutex<Vec<String>>,
    holder: tokio::sync::Mutex<Holder>,
    witness: Mutex<Witness>,
}

impl Group {
    fn client(&self, timeout_s: u64) -> Client {
        let mut options = self.options.clone();
        options.credentials = Some(Credentials { name: "root".into(), password: "secret".into() });
        options.request_timeout = Duration::from_secs(timeout_s);
        let first = self.next.load(Relaxed) as usize % options.endpoints.len();
        options.endpoints.rotate_left(first);
        Client::lazy_scoped(options).unwrap()
    }

    fn key(&self, prefix: &str) -> String {
        format!("{prefix}/{}{}", self.tag, self.next.fetch_add(1, Relaxed))
    }

    async fn write(&self, client: &Client) -> Result<(), Error> {
        let key = self.key("w");
        client.put(&key, &key).await?;
        self.acknowledged.lock().unwrap().push(key);
        Ok(())
    }

    /// Puts values of 50 kB under `ballast/`, up to the first refusal.
    pub fn fill(&self, count: usize) -> Result<(), String> {
        block_on(async {
            let client = self.client(20);
            for _ in 0..count {
                client.put(self.key("ballast"), [7; 50_000]).await.map_err(|it| it.to_string())?;
            }
            Ok(())
        })
    }

    fn verify(&self) {
        let (name, expected) = (self.name, self.acknowledged.lock().unwrap().clone());
        let range = RangeRequest { key: b"w/", range_end: b"w0", ..RangeRequest::default() };
        let stored = eventually(&format!("reading {name}"), || {
            block_on(async {
                match Client::lazy_scoped(self.options.clone()).unwrap().range(range).await {
                    Ok(_) => panic!("Open: {name} is read without a login"),
                    Err(error) if error.to_string().contains("user name is empty") => {}
                    Err(error) => return Err(error),
                }
                self.client(10).range(range).await
            })
            .map_err(|error| error.to_string())
        });
        let stored: BTreeSet<_> = stored.kvs.iter().map(|kv| kv.value).collect();
        let lost: Vec<_> = expected.iter().filter(|key| !stored.contains(key.as_bytes())).collect();
        assert!(lost.is_empty(), "Lost: {} writes to {name}, first {}", lost.len(), lost[0]);
        if let Some(violation) = &self.holder.blocking_lock().violation {
            panic!("Expired: in {name}, {violation}");
        }
        eventually(&format!("the abandoned lease of {name}"), || {
            block_on(async { leases::check_ended(&self.client(10)).await })
        });
    }

    fn visit(&self) {
        let mut witness = self.witness.lock().unwrap();
        eventually(&format!("the witness of {}", self.name), || {
            block_on(async { witness.visit(&self.client(10)).await }).map_err(|it| it.to_string())
        });
    }
}

pub struct Oracle {
    groups: [Arc<Group>; 5],
    is_writing: Arc<AtomicBool>,
    writers: Vec<JoinHandle<()>>,
}

impl Oracle {
    pub fn new(
        endpoints: &[String],
        of_events: &[String],
        tls: Option<Arc<ClientConfig>>,
    ) -> Oracle {
        let group = |name: &'static str| {
            let mut options: ScopedOptions = match name {
                "default" => Options::new(endpoints).into(),
                "events" => Options::new(of_events).into(),
                _ => Options::new(endpoints).in_keyspace(name),
            };
            options.tls.clone_from(&tls);
            let mut tags = ('a'..='z').map(|letter| format!("{{{letter}}}"));
            let shard = u16::from(name == "users/1");
            let tag = tags.find(|tag| api::keyspace::shard_of(tag.as_bytes(), 2) == shard).unwrap();
            let (acknowledged, holder) = Default::default();
            let witness = Mutex::new(Witness::new(name, &tag));
            Arc::new(Group { name, options, tag, next: 0.into(), acknowledged, holder, witness })
        };
        Oracle { groups: GROUPS.map(group), is_writing: Arc::default(), writers: Vec::new() }
    }

    pub fn group(&self, name: &str) -> &Group {
        self.groups.iter().find(|group| group.name == name).unwrap()
    }

    pub fn start_writers(&mut self) {
        self.is_writing.store(true, Relaxed);
        for group in self.groups.clone() {
            let is_writing = Arc::clone(&self.is_writing);
            self.writers.push(std::thread::spawn(move || {
                block_on(async {
                    let client = group.client(2);
                    // A restore may have lost the last lease.
                    group.holder.lock().await.forget();
                    while is_writing.load(Relaxed) {
                        // A write that is not acknowledged may or may not be stored.
                        let _ = group.write(&client).await;
                        group.holder.lock().await.keep(&client).await;
                        tokio::time::sleep(PAUSE).await;
                    }
                });
            }));
        }
    }

    pub fn abandon_leases(&self) {
        for group in &self.groups {
            eventually(&format!("a lease in {}", group.name), || {
                block_on(async {
                    leases::abandon(&group.client(10), &group.key("abandoned")).await
                })
            });
        }
    }

    pub fn stop_writers(&mut self) {
        self.is_writing.store(false, Relaxed);
        self.writers.drain(..).for_each(|writer| writer.join().unwrap());
    }

    /// The number of acknowledged writes of each group.
    pub fn marks(&self) -> [usize; 5] {
        self.groups.each_ref().map(|group| group.acknowledged.lock().unwrap().len())
    }

    pub fn writes_count(&self) -> usize {
        self.marks().iter().sum()
    }

    /// Accepts the loss of the writes after `marks`.
    pub fn forget_after(&self, marks: [usize; 5]) {
        for (group, mark) in self.groups.iter().zip(marks) {
            group.acknowledged.lock().unwrap().truncate(mark);
        }
    }

    /// Checks that every group takes a write at the first attempt.
    pub fn assert_writable(&self) {
        for group in &self.groups {
            if let Err(error) = block_on(async { group.write(&group.client(20)).await }) {
                panic!("Misled: {} takes no write: {error}", group.name);
            }
        }
    }

    /// Checks that every group takes a write once it has replaced a leader that was stopped.
    pub fn assert_survives(&self) {
        let deadline = Instant::now() + TIMEOUT / 2;
        for group in &self.groups {
            while let Err(error) = block_on(async { group.write(&group.client(2)).await }) {
                assert!(Instant::now() < deadline, "Misled: {} is down: {error}", group.name);
                std::thread::sleep(PAUSE);
            }
        }
    }

    pub fn verify(&self) {
        self.groups.iter().for_each(|group| group.verify());
    }

    /// Sends each group's witness, which needs to write.
    pub fn visit(&self) {
        self.groups.iter().for_each(|group| group.visit());
    }
}

impl Drop for Oracle {
    fn drop(&mut self) {
        self.stop_writers();
    }
}
