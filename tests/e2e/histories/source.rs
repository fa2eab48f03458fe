//! Runs the source, writes to it, and makes it lose history.
//!
//! Invariant: only this module changes the source, and no lease lives long enough to expire. The source's
//! state is thus always known, and it is compared with the model after each start.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use api::random::Random;
use kit::blocking::{Client, Read};
use kit::process::{Member, Program};
use kit::tool::Outcome;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use net::etcd::proto::etcdserverpb::request_op::Request;

use crate::model::State;
use crate::oracle::Oracle;
use crate::plan::{Loss, between, pick};
use crate::programs::{SourceTools, ctl, freeze, start};
use crate::writes::{Write, ttl_of};

/// A backup file or a copy of the data directory.
#[derive(Clone)]
struct Saved {
    path: PathBuf,
    state: Arc<State>,
}

pub struct Source<'a> {
    pub member: Member,
    pub state: Arc<State>,
    pub leases: BTreeSet<i64>,
    /// How often history has been lost.
    pub losses: i64,
    /// The source has no compaction above this.
    pub compacted: i64,
    /// The latest write that made each revision, in any history.
    written: BTreeMap<i64, Write>,
    backups: Vec<Saved>,
    directories: Vec<Saved>,
    client: Client,
    tools: SourceTools,
    random: Random,
    oracle: &'a Oracle,
}

/// A revision that is further ahead than this comes from a bump, and is not reached by writing.
const PASSING_WRITES_MAX: i64 = 200;
const BEYOND_THE_CLOCK: i64 = 100_000_000_000_000;

impl<'a> Source<'a> {
    pub fn start(member: Member, tools: SourceTools, random: Random, oracle: &'a Oracle) -> Self {
        let mut source = Source {
            client: Client::of(&member),
            member,
            state: Arc::new(State::empty()),
            leases: BTreeSet::new(),
            losses: 0,
            compacted: 1,
            written: BTreeMap::new(),
            backups: Vec::new(),
            directories: Vec::new(),
            tools,
            random,
            oracle,
        };
        source.begin_history(State::empty());
        source
    }

    fn begin_history(&mut self, state: State) {
        self.oracle.trace(format_args!("the source begins at revision {}", state.revision));
        (self.compacted, self.state) = (state.revision, Arc::new(state));
        self.oracle.advance(Arc::clone(&self.state), || ());
        self.restart();
    }

    pub fn restart(&mut self) {
        start(&mut self.member);
        self.client = Client::of(&self.member);
        self.leases = self.check_model();
    }

    /// Returns the leases, which the model does not have.
    pub fn check_model(&self) -> BTreeSet<i64> {
        let found = State::read(&self.client, Read::Linearizable).unwrap();
        let found = (found.revision, found.differences(&self.state));
        assert_eq!(found, (self.state.revision, Vec::new()), "the source differs from the model");
        self.client.leases().unwrap()
    }

    pub fn is_corestone(&self) -> bool {
        matches!(self.member.program(), Program::Corestone(_))
    }

    /// Makes exactly one revision.
    pub fn write(&mut self, write: Write) {
        let (revision, operations) = (self.state.revision + 1, write.operations(self.losses));
        let mut next = State { revision, keys: self.state.keys.clone() };
        for operation in &operations {
            next.apply(operation);
            if let Request::RequestPut(put) = operation
                && put.lease != 0
                && self.leases.insert(put.lease)
            {
                let grant = pb::LeaseGrantRequest { id: put.lease, ttl: ttl_of(put.lease) };
                self.client.call::<()>(Method::LeaseGrant, grant);
            }
        }
        if let Write::Revoke(id) = write {
            next.keys.retain(|_, kv| kv.lease != id);
        }
        if next.keys == self.state.keys {
            return self.write(Write::Heartbeat);
        }
        self.state = Arc::new(next);
        self.oracle.advance(Arc::clone(&self.state), || {
            if let Write::Revoke(id) = write {
                self.leases.remove(&id);
                return self
                    .client
                    .try_call(Method::LeaseRevoke, pb::LeaseRevokeRequest { id })
                    .unwrap();
            }
            let success = operations.into_iter().map(|it| pb::RequestOp { request: Some(it) });
            let request = pb::TxnRequest { success: success.collect(), ..Default::default() };
            let response: pb::TxnResponse = self.client.call(Method::Txn, request);
            assert_eq!(response.header.unwrap().revision, revision);
        });
        self.written.insert(revision, write);
        self.oracle.count("source: revisions");
    }

    pub fn write_some(&mut self, count_min: i64, count_max: i64) {
        for _ in 0..between(&mut self.random, count_min, count_max) {
            let write = Write::random(&mut self.random);
            self.write(write);
        }
    }

    /// Repeats the writes of the lost history, up to its `revision`.
    pub fn repeat_until(&mut self, revision: i64) {
        while (1..=PASSING_WRITES_MAX).contains(&(revision - self.state.revision)) {
            let lost = self.written.get(&(self.state.revision + 1));
            self.write(lost.copied().unwrap_or(Write::Heartbeat));
        }
    }

    pub fn delete_many(&mut self) {
        // Long keys exceed what corestone lets a watch buffer. In etcd they would only make every later
        // snapshot slow to check.
        let key_size_bytes = if self.is_corestone() { 900 } else { 2 };
        for set in 0..between(&mut self.random, 2, 4) {
            self.write(Write::Bulk { set, key_size_bytes });
        }
        self.write_some(0, 2);
        self.write(Write::DeleteAll("bulk/"));
    }

    /// Often compacts at a deletion, which old releases of etcd then leave out of a watch.
    pub fn compact(&mut self) {
        let key = self.random.below(10);
        self.write(Write::Rename(key));
        let last = self.state.revision;
        let any = between(&mut self.random, self.compacted + 1, last);
        self.compacted = pick(&mut self.random, &[any, last - 1, last, last]).max(any);
        self.oracle.trace(format_args!("compaction at {} of {last}", self.compacted));
        let request = pb::CompactionRequest { revision: self.compacted, physical: true };
        self.client.call::<()>(Method::Compact, request);
    }

    fn saved_as(&self, name: String) -> Saved {
        let path = self.member.data_directory().with_file_name(name);
        Saved { path, state: Arc::clone(&self.state) }
    }

    pub fn save_backup(&mut self) {
        // etcdutl bumps a store that was never written from revision 0.
        if self.state.revision == 1 {
            self.write(Write::Heartbeat);
        }
        let saved = self.saved_as(format!("backup-{}", self.backups.len()));
        Outcome::checked(ctl(&self.member).command(["snapshot", "save"]).arg(&saved.path))
            .succeeds();
        self.backups.push(saved);
    }

    /// Copies the directory as a snapshot of its disk would, so that the leader's term goes on.
    pub fn save_directory(&mut self) {
        let saved = self.saved_as(format!("directory-{}", self.directories.len()));
        freeze(&self.member);
        copy(&self.member.data_directory(), &saved.path);
        self.member.resume();
        self.directories.push(saved);
    }

    /// Replaces the source's data, and returns the revision at which the new history begins.
    pub fn lose_history(&mut self, loss: Loss) -> i64 {
        let (directory, old_revision) = (self.member.data_directory(), self.state.revision);
        self.member.kill();
        std::fs::remove_dir_all(&directory).unwrap();
        let state = match loss {
            Loss::Rebuild => State::empty(),
            Loss::DirectoryPutBack => {
                let saved = pick(&mut self.random, &self.directories);
                copy(&saved.path, &directory);
                State::clone(&saved.state)
            }
            Loss::Restore | Loss::RestoreWithBump => {
                let Saved { path, state } = pick(&mut self.random, &self.backups);
                // A bump may fall short of the old revision, meet it, or pass it.
                let lost = (old_revision - state.revision).max(1);
                let bump = pick(&mut self.random, &[1, lost, lost + 1, 1_000, 1_000_000_000]);
                let bump = if loss == Loss::Restore { 0 } else { bump };
                // corestone adds only an amount that gives more than its clock.
                let bump = if 0 < bump && self.is_corestone() { BEYOND_THE_CLOCK } else { bump };
                self.tools.restore(&path, bump, &self.member);
                State { revision: state.revision + bump, keys: state.keys.clone() }
            }
        };
        let first = state.revision;
        self.losses += 1;
        self.begin_history(state);
        let lost = (old_revision - first).clamp(0, PASSING_WRITES_MAX);
        let sequel = match self.random.below(6) {
            _ if lost == 0 => "begins at or after the old revision",
            kind if kind == 0 || lost == PASSING_WRITES_MAX => "begins behind the old revision",
            1 => {
                self.write_some(lost, lost);
                "reaches the old revision with other writes"
            }
            _ => {
                self.repeat_until(old_revision);
                "reaches the old revision with the same routine writes"
            }
        };
        self.oracle.trace(format_args!("the new history {sequel}"));
        self.oracle.count(format!("source: a new history {sequel}"));
        first
    }
}

fn copy(from: &Path, to: &Path) {
    Outcome::checked(Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(to))
        .succeeds();
}
