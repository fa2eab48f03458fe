//! A simulated client that downloads backups from random members, slowly enough for compactions and
//! faults to happen meanwhile. It has one download at a time, and accepts any refusal.

use basics::backup_file::Backup;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use shard::input::ListenerKind;

use super::grpc::slow_call::SlowCall;
use super::session::{Client, Context, Phase, WorldRequest};
use crate::check::Violation;
use crate::check::backups;
use crate::check::compaction::Compactions;
use crate::coverage::Counter;
use crate::model::Store;
use crate::random::Random;

/// The longest pause between two reads.
const PAUSE_US_MAX: u64 = 60_000;
/// The next download begins when nothing has arrived for this long.
const SILENCE_US: u64 = 1_000_000;

/// A client that downloads backups.
pub struct Downloader {
    random: Random,
    /// The download in progress, and its bytes so far.
    download: Option<(SlowCall, Vec<u8>)>,
    next_download_us: u64,
    backups: Vec<Result<Backup, Violation>>,
}

impl Downloader {
    /// A client that has no backups yet.
    pub fn new(random: Random) -> Downloader {
        Downloader { random, download: None, next_download_us: SILENCE_US, backups: Vec::new() }
    }

    /// Checks the backups that the client has received in full.
    ///
    /// # Errors
    /// See `check::backups`.
    pub fn check(&self, store: &Store) -> Result<(), Violation> {
        self.backups
            .iter()
            .try_for_each(|backup| backups::check(backup.as_ref().map_err(Clone::clone)?, store))
    }
}

impl Client for Downloader {
    fn on_wake(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        let is_over = Phase::Calm < context.phase;
        if is_over || self.next_download_us <= context.now_us {
            self.download = None;
            requests.push(WorldRequest::HangUp);
            if is_over {
                return;
            }
            let member = context.random_member(&mut self.random);
            requests.push(WorldRequest::Connect(member, ListenerKind::Client));
            self.next_download_us = context.now_us + SILENCE_US;
        }
        let output = self.download.as_mut().map(|(call, _)| call.read_on());
        requests.extend(output.filter(|bytes| !bytes.is_empty()).map(WorldRequest::Send));
        requests.push(WorldRequest::Wake(context.now_us + self.random.between(1, PAUSE_US_MAX)));
    }

    fn on_connected(&mut self, _: u64, _: &mut Context<'_>, _: &mut Vec<WorldRequest>) {
        let mut call = SlowCall::new(Method::Snapshot);
        call.send(&SnapshotRequest::default());
        self.download = Some((call, Vec::new()));
    }

    fn on_bytes(&mut self, bytes: &[u8], context: &mut Context<'_>, _: &mut Vec<WorldRequest>) {
        let Some((call, file)) = &mut self.download else { return };
        self.next_download_us = context.now_us + SILENCE_US;
        for piece in call.feed::<SnapshotResponse>(bytes) {
            file.extend_from_slice(&piece.blob);
        }
        let Some(end) = &call.end else { return };
        if end.is_ok() {
            let backup = backups::read(file);
            let compacted = Compactions::of(context.history).lower_bound(context.now_us);
            if backup.as_ref().is_ok_and(|backup| backup.revision < compacted) {
                context.coverage.add(Counter::BackupOutlivedCompaction);
            }
            self.backups.push(backup);
        }
        self.download = None;
    }

    fn on_broken(&mut self, _: &mut Context<'_>, _: &mut Vec<WorldRequest>) {
        self.download = None;
    }
}
