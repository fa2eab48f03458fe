//! [`RangeStream`], from which a user reads a range of any size.

use std::sync::Arc;

use api::status::Code;
use api::wire::{Answer, Malformed, RangeStreamRequest, Request};
use api::{RangeRequest, RangeResponse};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::connection::{Body, Failure, Outcome};
use crate::error::Error;
use crate::response::{Response, ResponseHeader};
use crate::shared::Handle;

/// How far the member may send ahead of the reader.
const WINDOW_BYTES: i64 = 4 << 20;

/// The parts of one range, in order. Created by [`Client::range_stream`](crate::Client::range_stream).
/// Dropping the stream cancels the read.
pub struct RangeStream {
    /// Keeps the client's connection open while the stream exists.
    shared: Arc<Handle>,
    first: Option<(ResponseHeader, Body)>,
    rest: Option<Box<Rest>>,
}

/// Where the messages after a stream's first chunk arrive.
#[derive(Debug)]
pub(crate) struct Rest {
    pub(crate) generation: u64,
    pub(crate) request_id: u64,
    pub(crate) outcomes: mpsc::UnboundedReceiver<Outcome>,
}

impl RangeStream {
    /// Waits for the first part.
    pub(crate) async fn open(
        shared: Arc<Handle>,
        shard: Option<u16>,
        range: RangeRequest<'_>,
    ) -> Result<RangeStream, Error> {
        let request = RangeStreamRequest { range, credit_bytes: WINDOW_BYTES };
        let first = match shared.call(shard, &request).await {
            // The adapter for gRPC has no streams.
            Err(Error::Status { code, .. }) if code == Code::Unimplemented as u32 => {
                shared.call(shard, &Request::Range(range)).await
            }
            first => first,
        };
        Ok(RangeStream { shared, first: Some(first?), rest: None })
    }

    /// Waits for the next part, for at most the request timeout. This method is cancel safe.
    ///
    /// The last part has the header, `count` and `more` of the whole range. Each earlier one has the
    /// revision that is being read. After the last part or an error, this returns `None`.
    pub async fn next(&mut self) -> Option<Result<Response<RangeResponse>, Error>> {
        let message = match self.first.take() {
            Some(first) => Ok(first),
            None => self.rest.as_mut()?.receive(&self.shared).await,
        };
        let rest = self.rest.take();
        Some(message.and_then(|(header, body)| match body {
            Body::Common(Answer::Range(body)) => Ok(Response { header, body }),
            Body::Chunk(body, opened) => {
                let rest = self.rest.insert(opened.or(rest).expect("the first chunk has the rest"));
                self.shared.on_chunk_read(rest, body.kvs.size_bytes() as i64);
                Ok(Response { header, body })
            }
            _ => Err(Error::Protocol(Malformed::Opcode)),
        }))
    }
}

impl Drop for RangeStream {
    fn drop(&mut self) {
        // The connection recognises a dropped stream by its closed channel.
        (self.first, self.rest) = (None, None);
        self.shared.cancel_dropped_streams();
    }
}

impl Rest {
    async fn receive(&mut self, shared: &Handle) -> Result<(ResponseHeader, Body), Error> {
        let outcome = timeout(shared.options.request_timeout, self.outcomes.recv()).await;
        match outcome.map_err(|_elapsed| Error::Timeout)? {
            Some(Ok(message)) => Ok(message),
            Some(Err(Failure::Status { code, message, .. })) => {
                Err(Error::Status { code, message })
            }
            Some(Err(Failure::Malformed(malformed))) => Err(Error::Protocol(malformed)),
            Some(Err(Failure::LostSent | Failure::LostUnsent)) | None => Err(Error::Disconnected),
        }
    }
}
