//! Checks a member after a crash. Its keys, history, leases and compaction state must agree with
//! everything that clients observed before the crash.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corestone_client::{Client, Error, RangeRequest, WatchRequest};
use kit::random::Random;

use crate::history::{Events, History, collect};
use crate::load::{LEASE_TTL_S, Round};
use crate::operation::{KeyState, State};

/// The expected state of the store, carried from round to round.
pub struct Expected {
    pub history: History,
    pub leases: BTreeSet<i64>,
    /// The highest revision whose compaction was acknowledged.
    pub compacted: i64,
    /// The highest revision whose compaction was requested.
    pub compaction_requested: i64,
}

impl Expected {
    pub fn new() -> Expected {
        let leases = BTreeSet::new();
        Expected { history: History::new(), leases, compacted: 0, compaction_requested: 0 }
    }

    /// Checks everything that the last round observed, and a random part of the earlier history.
    ///
    /// # Panics
    /// If a response contradicts what was observed.
    pub async fn check(&mut self, client: &Client, round: Round, random: &mut Random) {
        let newest_before = self.history.newest();
        let current = read_all(client, 0).await;
        assert!(newest_before <= current.0, "revision {} after {newest_before}", current.0);
        self.compacted = self.compacted.max(round.compacted);
        self.compaction_requested = self.compaction_requested.max(round.compaction_requested);
        self.check_leases(client, &round).await;

        let from = self.old_revision(random);
        let mut observed = watched(client, from, current.0).await;
        let new = observed.split_off(&(newest_before + 1));
        for (revision, events) in observed {
            assert_eq!(Some(&events), self.history.events(revision), "revision {revision} changed");
        }
        let (watched, reads) = (round.watched, round.reads);
        self.history.extend(new, round.requests, &self.leases);
        assert_eq!(self.history.newest(), current.0, "the watch and the read disagree");
        assert_eq!(self.history.state(), &current.1, "the events and the read disagree");
        for (revision, events) in watched {
            assert_eq!(
                Some(&events),
                self.history.events(revision),
                "revision {revision} differs from what a watch saw before the kill"
            );
        }
        self.check_reads(reads);
        self.check_lease_keys(client).await;
        self.check_old_state(client, random).await;
        self.check_compacted(client).await;
    }

    /// Checks that every value that a read returned survived the crash.
    fn check_reads(&self, reads: Vec<(Vec<u8>, Option<KeyState>, i64)>) {
        for (key, state, revision) in reads {
            assert!(revision <= self.history.newest(), "a read had the lost revision {revision}");
            let Some(state) = state else { continue };
            let events = self.history.events(state.mod_revision);
            let written = events.and_then(|events| events.get(&key));
            assert_eq!(written, Some(&Some(state)), "a read of {key:?} at {revision}");
        }
    }

    /// Picks a start revision for a watch that covers some old revisions and all new ones.
    fn old_revision(&self, random: &mut Random) -> i64 {
        let newest = self.history.newest();
        let oldest = (self.compaction_requested + 1).max(newest - OLD_REVISIONS_MAX).max(2);
        let span = u64::try_from((newest + 1 - oldest).max(0)).unwrap();
        oldest + i64::try_from(random.below(span + 1)).unwrap()
    }

    /// Checks every revision that has not been compacted.
    pub async fn check_whole_history(&self, client: &Client) {
        let newest = self.history.newest();
        let first = (self.compaction_requested + 1).max(2);
        let observed = watched(client, first, newest).await;
        let count = usize::try_from(newest + 1 - first).unwrap();
        assert_eq!(observed.len(), count, "every revision has events");
        for (revision, events) in observed {
            assert_eq!(Some(&events), self.history.events(revision), "at {revision}");
        }
    }

    async fn check_leases(&mut self, client: &Client, round: &Round) {
        let found: BTreeSet<i64> = client.leases().await.unwrap().iter().copied().collect();
        let may_live = || self.leases.iter().chain(&round.granted);
        for lease in &found {
            let is_expected = may_live().any(|expected| expected == lease);
            assert!(
                is_expected || round.grants_pending.contains(lease),
                "lease {lease} was never requested"
            );
            assert!(!round.revoked.contains(lease), "lease {lease} lives after its revoke");
        }
        for lease in may_live() {
            let may_be_gone =
                round.revoked.contains(lease) || round.revokes_pending.contains(lease);
            assert!(may_be_gone || found.contains(lease), "lease {lease} is lost");
        }
        self.leases = found;
    }

    /// Checks that every key's lease exists, and that a few leases list exactly their keys.
    async fn check_lease_keys(&self, client: &Client) {
        let mut attached: BTreeMap<i64, BTreeSet<Vec<u8>>> = BTreeMap::new();
        for (key, state) in self.history.state() {
            if state.lease != 0 {
                assert!(self.leases.contains(&state.lease), "{key:?} outlived its lease");
                attached.entry(state.lease).or_default().insert(key.clone());
            }
        }
        for lease in self.leases.iter().rev().take(LEASES_CHECKED) {
            let response = client.lease_keys(*lease).await.unwrap();
            assert_eq!(response.granted_ttl_s, LEASE_TTL_S);
            assert!(0 < response.ttl_s && response.ttl_s <= LEASE_TTL_S, "{response:?}");
            let keys: BTreeSet<Vec<u8>> = response.keys.iter().map(|key| key.to_vec()).collect();
            assert_eq!(keys, attached.remove(lease).unwrap_or_default(), "keys of {lease}");
        }
    }

    /// Checks a read at a random past revision.
    async fn check_old_state(&self, client: &Client, random: &mut Random) {
        let first = (self.compaction_requested + 1).max(2);
        let newest = self.history.newest();
        if newest < first {
            return;
        }
        let span = u64::try_from(newest - first + 1).unwrap();
        let revision = first + i64::try_from(random.below(span)).unwrap();
        let (_, state) = read_all(client, revision).await;
        assert_eq!(state, self.history.state_at(revision), "all keys at {revision}");
    }

    /// Checks that an acknowledged compaction survived.
    async fn check_compacted(&self, client: &Client) {
        if self.compacted < 2 {
            return;
        }
        let (key, revision) = (b"k".as_slice(), self.compacted - 1);
        let read = RangeRequest { key, revision, ..RangeRequest::default() };
        match client.range(read).await {
            Err(Error::Status { message, .. }) if message == COMPACTED => {}
            other => panic!("revision {revision} was compacted: {other:?}"),
        }
    }
}

/// Reads every key at `revision` (0 means the current one). Returns the revision read and the keys.
async fn read_all(client: &Client, revision: i64) -> (i64, State) {
    let mut state = State::new();
    let mut revision = revision;
    let mut key = b"\0".to_vec();
    loop {
        let range = RangeRequest {
            key: &key,
            range_end: b"\0",
            limit: PAGE_KEYS,
            revision,
            ..RangeRequest::default()
        };
        let response = client.range(range).await.unwrap();
        if revision == 0 {
            revision = response.header.revision;
        }
        for kv in response.kvs.iter() {
            state.insert(kv.key.to_vec(), KeyState::of(&kv));
            key = kv.key.to_vec();
            key.push(0);
        }
        if !response.more {
            return (revision, state);
        }
    }
}

/// The events from one revision to another.
async fn watched(client: &Client, from: i64, to: i64) -> BTreeMap<i64, Events> {
    let mut observed = BTreeMap::new();
    if to < from {
        return observed;
    }
    let mut stream = client.watch(WatchRequest::prefix("").from_revision(from)).await.unwrap();
    while observed.last_key_value().is_none_or(|(newest, _)| *newest < to) {
        let next = tokio::time::timeout(TIMEOUT, stream.next()).await;
        let message = match next.expect("past events arrive without delay") {
            Some(Ok(message)) => message,
            other => panic!("the watch from {from} ended before {to}: {other:?}"),
        };
        collect(&message, &mut observed);
    }
    observed
}

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// How many old revisions are watched again after a restart, at most.
const OLD_REVISIONS_MAX: i64 = 1000;
const LEASES_CHECKED: usize = 4;
const PAGE_KEYS: i64 = 40;
const TIMEOUT: Duration = Duration::from_secs(30);
