//! A blocking gRPC client for single requests. It uses only the etcd API, so it works with both
//! corestone and etcd.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};

use crate::error::{BenchError, io_error};
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    request_op,
};

pub(crate) async fn connect(address: &str) -> Result<Channel, BenchError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    Ok(endpoint.tcp_nodelay(true).connect().await?)
}

pub(crate) fn range_of(key: Bytes, range_end: Bytes) -> RangeRequest {
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

/// The key and range end that select all keys.
pub const EVERYTHING: [&[u8]; 2] = [b"\0", b"\0"];

/// A blocking client. Its methods return an error if the RPC fails.
pub struct BlockingClient {
    runtime: Runtime,
    client: KvClient<Channel>,
}

impl BlockingClient {
    /// Connects to `host:port`.
    ///
    /// # Errors
    /// If the connection fails.
    pub fn connect(address: &str) -> Result<BlockingClient, BenchError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(io_error("building a runtime"))?;
        let channel = runtime.block_on(connect(address))?;
        let client = KvClient::new(channel).max_decoding_message_size(RESPONSE_SIZE_BYTES_MAX);
        Ok(BlockingClient { runtime, client })
    }

    /// Reconnects until a linearizable read succeeds, and returns the time that took.
    ///
    /// # Errors
    /// The last error, if `timeout` expires first.
    pub fn first_read(address: &str, timeout: Duration) -> Result<Duration, BenchError> {
        let begin = Instant::now();
        loop {
            let completed =
                BlockingClient::connect(address).and_then(|mut caller| caller.get(b"first"));
            match completed {
                Ok(_) => return Ok(begin.elapsed()),
                Err(error) if timeout <= begin.elapsed() => return Err(error),
                Err(_) => std::thread::yield_now(),
            }
        }
    }

    /// Reads a key serializably, from the member's local state. Returns 1 if it exists, otherwise
    /// 0.
    #[allow(clippy::missing_errors_doc)]
    pub fn get_serializable(&mut self, key: &[u8]) -> Result<i64, BenchError> {
        let range = range_of(Bytes::copy_from_slice(key), Bytes::new());
        let range = RangeRequest { serializable: true, ..range };
        Ok(self.runtime.block_on(self.client.range(range))?.into_inner().count)
    }

    /// Reads a key linearizably. Returns 1 if it exists, otherwise 0.
    ///
    /// # Errors
    /// If the RPC fails.
    pub fn get(&mut self, key: &[u8]) -> Result<i64, BenchError> {
        let range = range_of(Bytes::copy_from_slice(key), Bytes::new());
        Ok(self.runtime.block_on(self.client.range(range))?.into_inner().count)
    }

    /// Writes a key and returns the new revision.
    #[allow(clippy::missing_errors_doc)]
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<i64, BenchError> {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        let put = PutRequest { key, value, ..PutRequest::default() };
        let header = self.runtime.block_on(self.client.put(put))?.into_inner().header;
        Ok(header.map_or(0, |header| header.revision))
    }

    /// Counts all keys.
    #[allow(clippy::missing_errors_doc)]
    pub fn count(&mut self) -> Result<i64, BenchError> {
        let [key, range_end] = EVERYTHING.map(Bytes::from_static);
        let range = RangeRequest { count_only: true, ..range_of(key, range_end) };
        Ok(self.runtime.block_on(self.client.range(range))?.into_inner().count)
    }

    /// Reads all keys and values, page by page, and returns the number of keys.
    #[allow(clippy::missing_errors_doc)]
    pub fn read_everything(&mut self) -> Result<usize, BenchError> {
        let [mut key, range_end] = EVERYTHING.map(Bytes::from_static);
        let mut read = 0;
        loop {
            let range = RangeRequest { limit: SCAN_KEYS, ..range_of(key, range_end.clone()) };
            let response = self.runtime.block_on(self.client.range(range))?.into_inner();
            read += response.kvs.len();
            let Some(last) = response.kvs.last().filter(|_| response.more) else { return Ok(read) };
            key = [&last.key[..], &[0]].concat().into();
        }
    }

    /// Compacts at `revision` and waits for the physical compaction.
    #[allow(clippy::missing_errors_doc)]
    pub fn compact(&mut self, revision: i64) -> Result<(), BenchError> {
        let compaction = CompactionRequest { revision, physical: true };
        self.runtime.block_on(self.client.compact(compaction))?;
        Ok(())
    }

    /// Deletes all keys and returns their number.
    #[allow(clippy::missing_errors_doc)]
    pub fn delete_everything(&mut self) -> Result<i64, BenchError> {
        let [key, range_end] = EVERYTHING.map(Bytes::from_static);
        let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
        Ok(self.runtime.block_on(self.client.delete_range(delete))?.into_inner().deleted)
    }

    /// Reads up to `limit` keys of each range in one transaction, and returns the number of keys
    /// read. If `put` is given, the transaction also writes that key, and so goes through the Raft
    /// log.
    #[allow(clippy::missing_errors_doc)]
    pub fn read_ranges(
        &mut self,
        ranges: Vec<[Bytes; 2]>,
        limit: i64,
        put: Option<&[u8]>,
    ) -> Result<usize, BenchError> {
        let read = |[key, range_end]: [Bytes; 2]| {
            let range = RangeRequest { limit, ..range_of(key, range_end) };
            RequestOp { request: Some(request_op::Request::RequestRange(range)) }
        };
        let mut success: Vec<RequestOp> = ranges.into_iter().map(read).collect();
        if let Some(key) = put {
            let put = PutRequest { key: Bytes::copy_from_slice(key), ..PutRequest::default() };
            success.push(RequestOp { request: Some(request_op::Request::RequestPut(put)) });
        }
        let txn = TxnRequest { success, ..TxnRequest::default() };
        let response = self.runtime.block_on(self.client.txn(txn))?.into_inner();
        let kvs = response.responses.iter().map(|response| match &response.response {
            Some(crate::proto::etcdserverpb::response_op::Response::ResponseRange(range)) => {
                range.kvs.len()
            }
            _ => 0,
        });
        Ok(kvs.sum())
    }
}

/// The page size of a full scan, in keys.
const SCAN_KEYS: i64 = 5000;

/// The largest response that the client accepts.
const RESPONSE_SIZE_BYTES_MAX: usize = 1 << 30;
