//! A simulated client that asks random members for cuts of a sharded keyspace, through one of its shards.
//! After some cuts it downloads every shard's backup. It accepts any refusal, and does not log in.

use basics::backup_file::Backup;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{CutRequest, CutResponse};
use net::etcd::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use shard::input::ListenerKind;

use super::grpc::slow_call::SlowCall;
use super::session::{Client, Context, Phase, WorldRequest};
use crate::check::cuts::Cut;
use crate::check::{Violation, backups};
use crate::coverage::Counter;
use crate::model::Store;
use crate::plan::Plan;
use crate::random::Random;

/// A call is given up when nothing has arrived for this long.
const SILENCE_US: u64 = 2_000_000;
/// The factor by which the longest pause between two calls exceeds that of a caller.
const PAUSE_FACTOR: u64 = 20;
/// The share of cuts whose backups are downloaded, in a plan with maintenance.
const SAVED_PERMILLE: u64 = 150;

/// A client that takes cuts.
pub struct Cutter {
    random: Random,
    keyspace: String,
    shard: usize,
    pause_us_max: u64,
    saves: bool,
    member: usize,
    /// The ID of the last cut's backups, or 0.
    id: u64,
    /// The shards whose backups are still to be downloaded. The last one is next.
    unsaved: Vec<usize>,
    /// The call in progress, when it began, and the bytes of a download.
    call: Option<(SlowCall, u64, Vec<u8>)>,
    next_us: u64,
    /// The cuts that it has received.
    pub cuts: Vec<Cut>,
    /// Each complete backup, with its shard and that shard's revision in the cut.
    backups: Vec<(usize, i64, Result<Backup, Violation>)>,
}

impl Cutter {
    /// A client that calls this shard of the keyspace.
    pub fn new(random: Random, keyspace: String, shard: u16, plan: &Plan) -> Cutter {
        Cutter {
            random,
            keyspace,
            shard: shard.into(),
            pause_us_max: PAUSE_FACTOR * plan.think_us.1,
            saves: plan.maintenance_us.is_some(),
            member: 0,
            id: 0,
            unsaved: Vec::new(),
            call: None,
            next_us: 0,
            cuts: Vec::new(),
            backups: Vec::new(),
        }
    }

    /// Checks the revisions of all backups, and compares those of its own shard with that shard's `store`.
    ///
    /// # Errors
    /// A backup is not of its cut.
    pub fn check_backups(&self, store: &Store) -> Result<(), Violation> {
        for (shard, revision, backup) in &self.backups {
            let backup = backup.as_ref().map_err(Clone::clone)?;
            if backup.revision != *revision {
                let what = format!("the backup at {revision} has revision {}", backup.revision);
                return Err(Violation::new("cuts", what));
            } else if *shard == self.shard {
                backups::check(backup, store)?;
            }
        }
        Ok(())
    }

    fn end_call(&mut self, now_us: u64, requests: &mut Vec<WorldRequest>) {
        self.call = None;
        self.next_us = now_us + self.random.between(1, self.pause_us_max);
        requests.extend([WorldRequest::HangUp, WorldRequest::Wake(self.next_us)]);
    }
}

impl Client for Cutter {
    fn on_wake(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        if self.next_us <= context.now_us {
            if self.call.take().is_some() {
                self.unsaved.clear();
            }
            requests.push(WorldRequest::HangUp);
            if Phase::Calm < context.phase {
                return;
            }
            if self.unsaved.is_empty() || !context.present.contains(&self.member) {
                self.member = context.random_member(&mut self.random);
            }
            requests.push(WorldRequest::Connect(self.member, ListenerKind::Client));
            self.next_us = context.now_us + SILENCE_US;
        }
        requests.push(WorldRequest::Wake(self.next_us));
    }

    fn on_connected(
        &mut self,
        number: u64,
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let shard = self.unsaved.last().unwrap_or(&self.shard);
        let metadata = [("corestone-keyspace", format!("{}/{shard}", self.keyspace))];
        let method = if self.unsaved.is_empty() { Method::Cut } else { Method::Snapshot };
        let mut call = SlowCall::with_metadata(method, &metadata);
        if method == Method::Cut {
            self.id = if self.saves && self.random.chance(SAVED_PERMILLE) { number } else { 0 };
            call.send(&CutRequest { id: self.id, renew: false });
        } else {
            call.send(&SnapshotRequest { cut: self.id });
        }
        requests.push(WorldRequest::Send(call.read_on()));
        self.call = Some((call, context.now_us, Vec::new()));
    }

    fn on_bytes(
        &mut self,
        bytes: &[u8],
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let Some((call, invoked_us, file)) = &mut self.call else { return };
        self.next_us = context.now_us + SILENCE_US;
        if self.unsaved.is_empty() {
            if let Some(CutResponse { revisions }) = call.feed(bytes).pop() {
                context.coverage.add(Counter::CutTaken);
                self.unsaved.extend((0..revisions.len()).filter(|_| self.id != 0));
                self.cuts.push(Cut { invoked_us: *invoked_us, revisions });
                return self.end_call(context.now_us, requests);
            }
        } else {
            call.feed::<SnapshotResponse>(bytes).iter().for_each(|piece| file.extend(&piece.blob));
        }
        let Some(end) = &call.end else {
            let output = Some(call.read_on()).filter(|bytes| !bytes.is_empty());
            return requests.extend(output.map(WorldRequest::Send));
        };
        match (self.unsaved.pop(), self.cuts.last()) {
            (Some(shard), Some(cut)) if end.is_ok() => {
                context.coverage.add(Counter::CutSaved);
                self.backups.push((shard, cut.revisions[shard], backups::read(file)));
            }
            (None, _) if end.as_ref().is_err_and(|text| text.contains("failed the cut")) => {
                context.coverage.add(Counter::CutFailed);
            }
            _ => {}
        }
        self.end_call(context.now_us, requests);
    }

    fn on_broken(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.unsaved.clear();
        self.end_call(context.now_us, requests);
    }
}
