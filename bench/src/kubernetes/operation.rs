//! What an operator does while the load runs: taking a backup, or adding a member.
//!
//! Invariant: an operation passes only if it ends before the load does.

use std::time::Duration;

use net::etcd::proto::etcdserverpb::{MemberAddRequest, MemberAddResponse};
use tokio::time::{sleep, timeout, timeout_at};

use super::model::{Model, Resource};
use super::recorder::Recorder;
use super::results::{Completed, Criterion, Operation};
use crate::client::{Connection, Endpoint, Protocol};
use crate::cluster::Cluster;
use crate::cluster::member::{Member, Placement};
use crate::error::BenchError;

pub(super) struct Operator<'a> {
    pub cluster: &'a Cluster,
    /// A connection to the leader that nothing else uses.
    pub leader: &'a Connection,
    /// Where a new member runs.
    pub placement: &'a Placement,
}

impl Operator<'_> {
    /// Runs the model's operation, if it has one. The load continues if that fails. A new member
    /// runs until the result is dropped.
    pub async fn run(&self, model: &Model, recorder: &Recorder) -> Option<Member> {
        let operation = model.operation?;
        // The history is almost at its largest, and a compaction and the list come next.
        let due = model.warm_up() + model.measurement * 3 / 10;
        let end = recorder.instant(model.warm_up() + model.measurement);
        let mut member = None;
        let work = async {
            match operation {
                Operation::Backup => self.back_up(model).await,
                Operation::NewMember => self.catch_up(member.insert(self.add().await?)).await,
            }
        };
        recorder.sleep_until(due).await;
        recorder.operating.set((due, Duration::MAX));
        let outcome = timeout_at(end.into(), work).await;
        let duration = recorder.instant(due).elapsed();
        recorder.operating.set((due, due + duration));
        let fail = |how: &str| {
            recorder.fail(Criterion::Operation.failure(format!("the {} {how}", operation.name())))
        };
        match outcome {
            Ok(Ok(size_bytes)) => {
                let duration_s = duration.as_secs_f64();
                recorder.operation.set(Some(Completed { operation, duration_s, size_bytes }));
            }
            Ok(Err(error)) => fail(&format!("failed: {error}")),
            Err(_) => fail("did not end before the load"),
        }
        member
    }

    /// Verifies a backup's checksum, discards the backup, and returns its size.
    async fn back_up(&self, model: &Model) -> Result<u64, BenchError> {
        let size_bytes = self.leader.verified_snapshot().await?;
        if size_bytes < model.objects(Resource::Pod) * Resource::Pod.mean_size_bytes() {
            return Err(BenchError::Other(format!("{size_bytes} bytes cannot hold the Pods")));
        }
        Ok(size_bytes)
    }

    /// Adds a learner, so that the quorum stays the same.
    async fn add(&self) -> Result<Member, BenchError> {
        let joiner = self.cluster.members()[0].joiner()?;
        let add = MemberAddRequest { peer_urls: vec![joiner.peer_url()], is_learner: true };
        self.leader.call::<_, MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &add).await?;
        let placement = self.placement.clone();
        // Starting a process must not stall the generator.
        let launch = tokio::task::spawn_blocking(|| joiner.launch(placement));
        launch.await.expect("launching a member does not panic")
    }

    /// Waits until `member` has the revision that the leader had `LAG` earlier, and returns the size
    /// of its store.
    async fn catch_up(&self, member: &Member) -> Result<u64, BenchError> {
        let endpoint = Endpoint::parse(&member.urls()[0])?;
        let status = async || {
            let connection =
                Connection::connect(&endpoint, self.cluster.security(), Protocol::Grpc);
            connection.await.ok()?.status().await.ok()
        };
        loop {
            member.check()?;
            let revision = self.leader.status().await?.revision;
            sleep(LAG).await;
            if let Ok(Some(status)) = timeout(LAG, status()).await
                && revision <= status.revision
            {
                return Ok(status.db_size_bytes.cast_unsigned());
            }
        }
    }
}

const LAG: Duration = Duration::from_millis(500);
