//! A background write load that retries through failures, and a check that every acknowledged write
//! was applied exactly once.
//!
//! Writer `w` writes the numbers 1, 2, 3, ... The write of number `n` is a transaction that puts
//! the keys `all/w/n` and `last/w`. It does nothing if `all/w/n` already exists, so it is safe to
//! resend when the response is lost. Each writer asserts that the revisions in its responses never
//! decrease.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Instant;

use kit::fields::{list, number, text, value};
use kit::grpc::Client;
use kit::process::Cluster;
use kit::runtime::{block_on, with_timeout};

use crate::TIMEOUT;
use crate::query::{RETRY_INTERVAL, retry_rpc, rpc};

/// The progress of one writer.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// The writer's number, which is part of its keys.
    pub writer: usize,
    /// The last number acknowledged.
    pub acknowledged: i64,
    /// The revision in the last acknowledgement.
    pub revision: i64,
    /// The errors that its requests failed with.
    pub errors: Vec<String>,
}

/// Running writers.
pub struct Load {
    urls: Vec<String>,
    is_stopped: Arc<AtomicBool>,
    progress: mpsc::Receiver<()>,
    writers: Vec<JoinHandle<Record>>,
}

impl Load {
    /// Starts one writer per URL. Each continues from its record, or from 1 if `records` is empty.
    pub fn start(urls: &[String], records: Vec<Record>) -> Load {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let (acknowledgements, progress) = mpsc::channel();
        let first = |writer| Record { writer, ..Record::default() };
        let records =
            if records.is_empty() { (0..urls.len()).map(first).collect() } else { records };
        assert_eq!(records.len(), urls.len());
        let writers = urls.iter().cloned().zip(records).map(|(url, record)| {
            let (is_stopped, acknowledgements) = (is_stopped.clone(), acknowledgements.clone());
            std::thread::spawn(move || {
                block_on(write(&url, record, &is_stopped, &acknowledgements))
            })
        });
        Load { urls: urls.to_vec(), writers: writers.collect(), is_stopped, progress }
    }

    /// Waits for `writes` more acknowledgements, over all writers.
    ///
    /// # Panics
    /// If no write is acknowledged for [`TIMEOUT`].
    pub fn wait_for(&self, writes: usize) {
        for _ in 0..writes {
            if self.progress.recv_timeout(TIMEOUT).is_err() {
                panic!("no writer makes progress:\n{}", describe(&self.urls));
            }
        }
    }

    /// Waits for `writes` acknowledgements that arrive after this call.
    ///
    /// # Panics
    /// If no write is acknowledged for [`TIMEOUT`].
    pub fn wait_for_new(&self, writes: usize) {
        while self.progress.try_recv().is_ok() {}
        self.wait_for(writes);
    }

    /// Stops each writer once its current write is acknowledged.
    pub fn stop(self) -> Vec<Record> {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    }
}

/// Describes the status of each member, for a failure message.
fn describe(urls: &[String]) -> String {
    let of = |url: &String| {
        let status = rpc(url, "Maintenance.Status", "").map(|status| {
            let field = |name| value(&status, name).to_string();
            let names = ["header.member_id", "leader", "raftTerm", "raftIndex", "raftAppliedIndex"];
            names.map(|name| format!("{name} {}", field(name))).join(", ")
        });
        let read = rpc(url, "KV.Range", r#"key: "any""#).map(|_| "succeeded");
        format!("{url}: {status:?}; a linearizable read: {read:?}")
    };
    urls.iter().map(of).collect::<Vec<_>>().join("\n")
}

async fn write(
    url: &str,
    mut record: Record,
    is_stopped: &AtomicBool,
    progress: &mpsc::Sender<()>,
) -> Record {
    let client = Client::lazy(url);
    let writer = record.writer;
    record.errors.clear();
    while !is_stopped.load(Ordering::Relaxed) {
        let number = record.acknowledged + 1;
        let txn = format!(
            r#"compare {{ key: "all/{writer}/{number:06}" target: VERSION result: EQUAL }}
               success {{ request_put {{ key: "all/{writer}/{number:06}" value: "{number}" }} }}
               success {{ request_put {{ key: "last/{writer}" value: "{number}" }} }}"#
        );
        let begin = Instant::now();
        let revision = loop {
            match with_timeout(client.rpc("KV.Txn", &txn)).await {
                Ok(response) => break self::number(&response, "header.revision"),
                Err(error) => record.errors.push(format!("{number}: {error:?}")),
            }
            // The writer's member may be down for a while, but not for this long.
            assert!(begin.elapsed() < 2 * TIMEOUT, "writer {writer}: {:?}", record.errors.last());
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        assert!(record.revision <= revision, "writer {writer}: {revision} after {record:?}");
        record.revision = revision;
        record.acknowledged = number;
        let _ = progress.send(());
    }
    record
}

/// Asserts through each of `members` that every acknowledged write was applied exactly once.
///
/// # Panics
/// If a write is missing, was applied twice, or was never sent.
pub fn verify(cluster: &Cluster, members: &[usize], records: &[Record]) {
    let urls: Vec<_> = members.iter().map(|&member| cluster.client_url(member)).collect();
    verify_at(&urls, records);
}

/// Like [`verify`], but takes client URLs.
///
/// # Panics
/// If a write is missing, was applied twice, or was never sent.
pub fn verify_at(urls: &[String], records: &[Record]) {
    for url in urls {
        for record in records {
            let Record { writer, acknowledged, revision, .. } = *record;
            let all = format!(r#"key: "all/{writer}/" range_end: "all/{writer}0""#);
            let all = retry_rpc(url, "KV.Range", &all);
            let now = number(&all, "header.revision");
            assert!(revision <= now, "{url} went back from {revision} to {now}");
            let kvs = list(&all, "kvs");
            let found = i64::try_from(kvs.len()).unwrap();
            assert_eq!(found, acknowledged, "{url}, writer {writer}");
            for (number_before, kv) in (0..).zip(&kvs) {
                assert_eq!(text(kv, "value"), (number_before + 1).to_string());
                assert_eq!(number(kv, "version"), 1, "written twice");
            }
            let last = retry_rpc(url, "KV.Range", &format!(r#"key: "last/{writer}""#));
            let last = &list(&last, "kvs")[0];
            assert_eq!(text(last, "value"), acknowledged.to_string());
            assert_eq!(number(last, "version"), acknowledged, "a write was applied twice");
        }
    }
}
