//! Sends a cluster's members the requests that are not part of a load: status, alarms, metrics and
//! round trips. None of them changes anything.
//!
//! Invariant: no connection is kept, so none is broken after a member restarts, and none adds to a
//! member's work during a measurement.

use std::time::{Duration, Instant};

use net::etcd::proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, StatusRequest, StatusResponse,
};
use net::etcd::proto::health::{HealthCheckRequest, HealthCheckResponse};

use super::metrics::Metrics;
use super::{Kind, is_permission_denied};
use crate::client::{BlockingClient, CallError, Endpoint, Security, printable};
use crate::error::BenchError;
use crate::interrupt;
use crate::statistics::median;

/// The addresses of the members, and the credentials with the most rights.
#[derive(Clone, Debug)]
pub(super) struct Access {
    /// Where each member serves gRPC.
    pub(super) endpoints: Vec<Endpoint>,
    /// Where each serves its metrics. It is empty unless all of them do.
    pub(super) metrics: Vec<Endpoint>,
    pub(super) security: Security,
    /// The quota of a member that states none.
    pub(super) quota_bytes: Option<u64>,
}

/// What a member says about itself.
#[derive(Clone, Debug)]
pub(super) struct MemberStatus {
    /// The version of etcd or of its API.
    pub(super) version: String,
    pub(super) is_leader: bool,
    pub(super) has_leader: bool,
    file_bytes: u64,
    in_use_bytes: u64,
    /// 0 if it is not stated, and negative if there is none.
    quota_bytes: i64,
}

impl Access {
    pub(super) fn open(&self, member: usize) -> Result<BlockingClient, BenchError> {
        let mut client = BlockingClient::open(&self.endpoints[member], &self.security)?;
        client.set_timeout(REQUEST_TIMEOUT);
        Ok(client)
    }

    /// A member's metrics, which are empty if it does not serve them.
    pub(super) fn scrape(&self, member: usize) -> Metrics {
        let scrape = |endpoint| Metrics::scrape(endpoint, &self.security);
        self.metrics.get(member).map(scrape).unwrap_or_default()
    }

    /// Fails if the member's quota is unknown, because a guess could make it raise NOSPACE.
    pub(super) fn status(&self, member: usize) -> Result<MemberStatus, BenchError> {
        let status = self.stated_status(member)?;
        let quota_bytes = match (status.quota_bytes, self.quota_bytes) {
            (stated @ 1.., _) => stated,
            (_, Some(given)) => i64::try_from(given).unwrap_or(i64::MAX),
            (..0, None) => WITHOUT_QUOTA_BYTES,
            (0, None) => {
                return Err(BenchError::Usage(format!(
                    "{} states its quota neither in its status nor in /metrics, so the benchmark \
                     could fill it; give --metrics-target, or the quota with --quota-bytes",
                    self.endpoints[member]
                )));
            }
        };
        Ok(MemberStatus { quota_bytes, ..status })
    }

    fn stated_status(&self, member: usize) -> Result<MemberStatus, BenchError> {
        let path = "/etcdserverpb.Maintenance/Status";
        match self.open(member)?.call::<_, StatusResponse>(path, &StatusRequest::default()) {
            Ok(status) => Ok(MemberStatus {
                version: printable(&status.version),
                is_leader: status.header.is_some_and(|header| header.member_id == status.leader),
                has_leader: status.leader != 0,
                file_bytes: status.db_size.max(0) as u64,
                in_use_bytes: status.db_size_in_use.max(0) as u64,
                // etcd states its quota here only since 3.6.
                quota_bytes: match status.db_size_quota {
                    0 => self.scrape(member).number(QUOTA).unwrap_or(0.0) as i64,
                    quota_bytes => quota_bytes,
                },
            }),
            // Some releases of etcd give their status only to root.
            Err(error) if is_permission_denied(&error) => {
                MemberStatus::of_metrics(&self.scrape(member)).ok_or_else(|| {
                    BenchError::Other(format!(
                        "{} gives this user neither its status nor /metrics, so the benchmark \
                         cannot keep within its quota; give --metrics-target, or a user with the root role",
                        self.endpoints[member]
                    ))
                })
            }
            Err(error) => Err(error),
        }
    }

    /// Whether the NOSPACE alarm is raised. It counts as not raised if it cannot be read.
    pub(super) fn is_out_of_space(&self, member: usize) -> bool {
        let path = "/etcdserverpb.Maintenance/Alarm";
        let list = |mut client: BlockingClient| client.call(path, &AlarmRequest::default());
        self.open(member).and_then(list).is_ok_and(|response: AlarmResponse| {
            response.alarms.iter().any(|it| it.alarm == AlarmType::Nospace as i32)
        })
    }

    /// Times gRPC health checks, which touch neither the log nor the store. A TCP handshake would
    /// end at the first proxy, and etcd closes a connection that sends many HTTP/2 pings.
    pub(super) fn round_trip_us(&self, member: usize) -> Result<f64, BenchError> {
        let mut client = self.open(member)?;
        let (begin, mut times) = (Instant::now(), Vec::new());
        while times.len() < 5 || (times.len() < 100 && begin.elapsed() < ROUND_TRIPS_DURATION) {
            interrupt::check()?;
            times.push(client.run(async |it| {
                let (path, request) =
                    ("/grpc.health.v1.Health/Check", HealthCheckRequest::default());
                let sent = Instant::now();
                match it.call::<_, HealthCheckResponse>(path, &request).await {
                    // A refusal has made the round trip too.
                    Ok(_) | Err(CallError::Status { .. }) => Ok(sent.elapsed()),
                    Err(error) => Err(error),
                }
            })?);
        }
        Ok(median(times.iter().map(|time| time.as_secs_f64() * 1e6)))
    }
}

impl MemberStatus {
    fn of_metrics(metrics: &Metrics) -> Option<MemberStatus> {
        Some(MemberStatus {
            version: metrics.label("etcd_server_version", "server_version")?,
            is_leader: metrics.count("etcd_server_is_leader")? == 1,
            has_leader: metrics.count("etcd_server_has_leader")? == 1,
            file_bytes: metrics.count("etcd_mvcc_db_total_size_in_bytes")?,
            in_use_bytes: metrics.count("etcd_mvcc_db_total_size_in_use_in_bytes")?,
            quota_bytes: metrics.number(QUOTA)? as i64,
        })
    }

    /// The bytes by which the store can grow before it reaches its quota.
    pub(super) fn free_bytes(&self, kind: Kind) -> u64 {
        (self.quota_bytes.max(0) as u64).saturating_sub(match kind {
            Kind::Corestone => self.in_use_bytes,
            Kind::Etcd => self.file_bytes,
        })
    }
}

const QUOTA: &str = "etcd_server_quota_backend_bytes";
/// Stands in for a quota that is turned off, because the size of the disk is unknown.
const WITHOUT_QUOTA_BYTES: i64 = 8 << 30;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ROUND_TRIPS_DURATION: Duration = Duration::from_millis(250);
