//! The Prometheus metrics of `corestone backup run`, and the HTTP endpoint that serves them.
//!
//! Invariant: a group's lag is computed when it is requested, so it grows while anything is stuck.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{Method, Request, Response, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use shard::metrics::begin_family;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::clock::uptime_us;
use super::context::Context;
use crate::archive::group::Group;

const CONNECTIONS_MAX: usize = 16;
const REQUEST_SIZE_BYTES_MAX: usize = 8 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Number(AtomicI64);

impl Number {
    pub(super) fn set(&self, value: i64) {
        self.0.store(value, Ordering::Relaxed);
    }

    pub(super) fn add(&self, value: i64) {
        self.0.fetch_add(value, Ordering::Relaxed);
    }

    pub(super) fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(super) struct GroupMetrics {
    /// Every write before this uptime can be restored. Until there is such a time, it is the start.
    pub safe_until_us: Number,
    pub archived_revision: Number,
    pub source_revision: Number,
    pub base_time_us: Number,
    pub written_bytes: Number,
    pub gaps: Number,
    pub errors: Number,
    pub is_restorable: Number,
    pub missing_files: Number,
    pub timeline: Number,
    pub doubts_clock: Number,
    lacks_marker: Arc<Number>,
}

#[derive(Debug, Default)]
pub(super) struct Metrics {
    groups: Mutex<BTreeMap<Group, Arc<GroupMetrics>>>,
    /// When the keyspaces were last known.
    pub listed_at_us: Number,
    pub lacks_marker: Arc<Number>,
    /// The text of the metrics about the TLS files.
    certificates: Mutex<String>,
}

/// A name after `corestone_backup_`, a description, and the value at a given time.
type Family = (&'static str, &'static str, fn(&GroupMetrics, i64) -> f64);

const FAMILIES: [Family; 11] = [
    ("lag_seconds", "The age of the oldest write that the archive may lack.", |group, now_us| {
        seconds((now_us - group.safe_until_us.get()).max(0))
    }),
    ("archived_revision", "The newest revision that can be restored.", |group, _| {
        group.archived_revision.get() as f64
    }),
    ("source_revision", "The cluster's revision when it was last asked.", |group, _| {
        group.source_revision.get() as f64
    }),
    ("base_timestamp_seconds", "When the newest base was added.", |group, _| {
        seconds(group.base_time_us.get())
    }),
    ("written_bytes_total", "Bytes of segments and bases written.", |group, _| {
        group.written_bytes.get() as f64
    }),
    ("gaps_total", "Times that the archive could not continue without a gap.", |group, _| {
        group.gaps.get() as f64
    }),
    ("errors_total", "Failed attempts to read the cluster or to use the archive.", |group, _| {
        group.errors.get() as f64
    }),
    (
        "restorable",
        "Whether the archive has the files that its newest moment needs.",
        |group, _| f64::from(group.is_restorable.get() == 1 && group.lacks_marker.get() == 0),
    ),
    ("missing_files", "Segments and bases within the retention that are lost.", |group, _| {
        group.missing_files.get() as f64
    }),
    ("timeline", "The newest timeline.", |group, _| group.timeline.get() as f64),
    ("clock_trusted", "Whether the times that are being recorded can be restored.", |group, _| {
        f64::from(group.doubts_clock.get() == 0)
    }),
];

fn seconds(microseconds: i64) -> f64 {
    microseconds as f64 / 1e6
}

impl Metrics {
    pub(super) fn add(&self, group: &Group) -> Arc<GroupMetrics> {
        let lacks_marker = Arc::clone(&self.lacks_marker);
        let metrics = Arc::new(GroupMetrics { lacks_marker, ..GroupMetrics::default() });
        metrics.safe_until_us.set(uptime_us());
        self.groups().insert(group.clone(), Arc::clone(&metrics));
        metrics
    }

    pub(super) fn remove(&self, group: &Group) {
        self.groups().remove(group);
    }

    fn groups(&self) -> MutexGuard<'_, BTreeMap<Group, Arc<GroupMetrics>>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_certificates(&self, text: String) {
        *self.certificates.lock().unwrap_or_else(PoisonError::into_inner) = text;
    }

    fn write(&self, text: &mut String) -> std::fmt::Result {
        text.push_str(&self.certificates.lock().unwrap_or_else(PoisonError::into_inner));
        let (groups, now_us) = (self.groups(), uptime_us());
        let begin = |text: &mut String, name: &str, help: &str| {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            begin_family(text, &format!("corestone_backup_{name}"), kind, help);
        };
        for (name, help, value_of) in FAMILIES {
            begin(text, name, help);
            for (Group { keyspace, shard, .. }, metrics) in groups.iter() {
                let labels = format!("keyspace=\"{keyspace}\",shard=\"{shard}\"");
                writeln!(
                    text,
                    "corestone_backup_{name}{{{labels}}} {}",
                    value_of(metrics, now_us)
                )?;
            }
        }
        let (name, age) = ("keyspace_list_age_seconds", seconds(now_us - self.listed_at_us.get()));
        begin(text, name, "The time since the cluster's keyspaces were last known.");
        writeln!(text, "corestone_backup_{name} {age}")
    }
}

/// Serves `/metrics` until it is dropped. Connections beyond the limit are closed.
pub(super) async fn serve(listener: TcpListener, context: Arc<Context>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            // The process may be out of file descriptors.
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() < CONNECTIONS_MAX {
            connections.spawn(timeout(REQUEST_TIMEOUT, respond(socket, Arc::clone(&context))));
        }
    }
}

async fn respond(socket: TcpStream, context: Arc<Context>) -> hyper::Result<()> {
    let service = service_fn(|request: Request<_>| {
        let mut text = String::new();
        let is_known = request.method() == Method::GET && request.uri().path() == "/metrics";
        let is_written = is_known && context.metrics.write(&mut text).is_ok();
        let status = if is_written { StatusCode::OK } else { StatusCode::NOT_FOUND };
        let head =
            Response::builder().status(status).header(CONTENT_TYPE, "text/plain; version=0.0.4");
        std::future::ready(head.body(text))
    });
    let mut server = http1::Builder::new();
    server.keep_alive(false).half_close(true).max_buf_size(REQUEST_SIZE_BYTES_MAX);
    server.serve_connection(TokioIo::new(socket), service).await
}
