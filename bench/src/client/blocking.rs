//! Runs the client from synchronous code: [`block_on`] for a whole future, and [`BlockingClient`]
//! for single gRPC calls.

use std::time::Duration;

use bytes::Bytes;
use net::etcd::proto::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse, request_op, response_op,
};
use tokio::runtime::Runtime;
use tokio::task::LocalSet;

use super::connection::Connection;
use super::endpoint::{Endpoint, Protocol};
use super::error::CallError;
use super::model::{Consistency, List, Member, Status};
use super::prefix_end;
use super::security::Security;
use crate::error::{BenchError, io_error};

/// The key and range end that select all keys.
pub const EVERYTHING: [&[u8]; 2] = [b"\0", b"\0"];

/// The page size of a full scan, in keys.
const SCAN_KEYS: i64 = 5000;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);

/// A single-threaded runtime for tasks that are not `Send`.
struct Executor {
    tasks: LocalSet,
    /// `None` only while the executor is dropped.
    runtime: Option<Runtime>,
}

impl Executor {
    fn new() -> Result<Executor, BenchError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(io_error("building a runtime"))?;
        Ok(Executor { tasks: LocalSet::new(), runtime: Some(runtime) })
    }

    fn run<F: Future>(&self, future: F) -> F::Output {
        self.tasks.block_on(self.runtime.as_ref().expect("the executor is alive"), future)
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        drop(std::mem::take(&mut self.tasks));
        // Do not wait for a name lookup that has outlived its timeout.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Runs `future` on this thread, in the context that a [`Connection`] needs.
///
/// # Errors
/// If the runtime cannot be created.
pub fn block_on<F: Future>(future: F) -> Result<F::Output, BenchError> {
    Ok(Executor::new()?.run(future))
}

/// A blocking gRPC client, for use outside async code. A method fails if its call fails or times
/// out. If the connection has broken, the next call connects again.
pub struct BlockingClient {
    connection: Connection,
    security: Security,
    timeout: Duration,
    executor: Executor,
}

impl BlockingClient {
    /// Connects, and logs in if `security` has a user.
    pub fn open(endpoint: &Endpoint, security: &Security) -> Result<BlockingClient, BenchError> {
        let executor = Executor::new()?;
        let connection = executor.run(Connection::connect(endpoint, security, Protocol::Grpc))?;
        let security = security.clone();
        Ok(BlockingClient { connection, security, timeout: DEFAULT_TIMEOUT, executor })
    }

    /// Sets the time that each later call may take. The default is ten minutes.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Makes any call, as in `client.run(async |connection| connection.status().await)`.
    pub fn run<T>(
        &mut self,
        call: impl AsyncFnOnce(&Connection) -> Result<T, CallError>,
    ) -> Result<T, BenchError> {
        let BlockingClient { connection, security, timeout, executor } = self;
        executor.run(async {
            // The connection's task has not run since the last call. The first yield polls the
            // socket, and the second lets the task see whether the server has closed it.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            if connection.is_broken() {
                let endpoint = connection.endpoint().clone();
                *connection = Connection::connect(&endpoint, security, Protocol::Grpc).await?;
            }
            let Ok(result) = tokio::time::timeout(*timeout, call(connection)).await else {
                let endpoint = connection.endpoint();
                return Err(BenchError::Call(format!(
                    "{endpoint} did not respond in {timeout:.1?}"
                )));
            };
            Ok(result?)
        })
    }

    /// Makes any unary call; see [`Connection::call`].
    pub fn call<Q: prost::Message, R: prost::Message + Default>(
        &mut self,
        path: &str,
        request: &Q,
    ) -> Result<R, BenchError> {
        self.run(async |connection| connection.call(path, request).await)
    }

    /// Returns the member's status.
    pub fn status(&mut self) -> Result<Status, BenchError> {
        self.run(Connection::status)
    }

    /// Lists the members that this member knows of.
    pub fn members(&mut self) -> Result<Vec<Member>, BenchError> {
        self.run(Connection::members)
    }

    /// Downloads a backup, discards it, and returns its size in bytes.
    pub fn snapshot(&mut self) -> Result<u64, BenchError> {
        self.run(Connection::snapshot)
    }

    /// Reads a key linearizably. Returns 1 if it exists, otherwise 0.
    pub fn get(&mut self, key: &[u8]) -> Result<i64, BenchError> {
        let got =
            self.run(async |connection| connection.get(key, Consistency::Linearizable).await)?;
        Ok(i64::from(got.mod_revision != 0))
    }

    /// Writes a key and returns the new revision.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<i64, BenchError> {
        self.run(async |connection| connection.put(key, value, 0).await)
    }

    /// Counts all keys.
    pub fn count(&mut self) -> Result<i64, BenchError> {
        self.count_range(EVERYTHING)
    }

    /// Counts the keys that start with `prefix`.
    pub fn count_prefix(&mut self, prefix: &[u8]) -> Result<i64, BenchError> {
        self.count_range([prefix, &prefix_end(prefix)])
    }

    fn count_range(&mut self, [key, range_end]: [&[u8]; 2]) -> Result<i64, BenchError> {
        let list = List { key, range_end, count_only: true, ..List::default() };
        Ok(self.run(async |connection| connection.list(&list).await)?.count)
    }

    /// Reads all keys and values, page by page, and returns the number of keys.
    pub fn read_everything(&mut self) -> Result<usize, BenchError> {
        let [first, range_end] = EVERYTHING;
        let (mut key, mut read) = (first.to_vec(), 0);
        loop {
            let list = List { key: &key, range_end, limit: SCAN_KEYS, ..List::default() };
            let page = self.run(async |connection| connection.list(&list).await)?;
            read += page.keys as usize;
            if !page.more {
                return Ok(read);
            }
            key = page.last_key;
            key.push(0);
        }
    }

    /// Compacts at `revision` and waits for the physical compaction.
    pub fn compact(&mut self, revision: i64) -> Result<(), BenchError> {
        self.run(async |connection| connection.compact(revision, true).await)
    }

    /// Deletes all keys and returns their number.
    pub fn delete_everything(&mut self) -> Result<i64, BenchError> {
        self.delete_range(EVERYTHING)
    }

    /// Deletes the keys that start with `prefix` and returns their number.
    pub fn delete_prefix(&mut self, prefix: &[u8]) -> Result<i64, BenchError> {
        self.delete_range([prefix, &prefix_end(prefix)])
    }

    fn delete_range(&mut self, [key, range_end]: [&[u8]; 2]) -> Result<i64, BenchError> {
        Ok(self.run(async |connection| connection.delete(key, range_end).await)?.deleted)
    }

    /// Reads up to `limit` keys of each range in one transaction, and returns the number of keys
    /// read. If `put` is given, the transaction also writes that key, and so goes through the Raft
    /// log.
    pub fn read_ranges(
        &mut self,
        ranges: Vec<[Bytes; 2]>,
        limit: i64,
        put: Option<&[u8]>,
    ) -> Result<usize, BenchError> {
        let reads = ranges.into_iter().map(|[key, range_end]| {
            let range = RangeRequest { key, range_end, limit, ..RangeRequest::default() };
            request_op::Request::RequestRange(range)
        });
        let write = put.map(|key| {
            let put = PutRequest { key: Bytes::copy_from_slice(key), ..PutRequest::default() };
            request_op::Request::RequestPut(put)
        });
        let success = reads.chain(write).map(|op| RequestOp { request: Some(op) }).collect();
        let txn = TxnRequest { success, ..TxnRequest::default() };
        let response: TxnResponse = self.call("/etcdserverpb.KV/Txn", &txn)?;
        let keys = response.responses.iter().map(|response| match &response.response {
            Some(response_op::Response::ResponseRange(range)) => range.kvs.len(),
            _ => 0,
        });
        Ok(keys.sum())
    }
}
