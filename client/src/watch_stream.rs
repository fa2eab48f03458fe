//! [`WatchStream`], from which a user reads the messages of a watch.
//!
//! A watch is flow-controlled like an HTTP/2 stream. When the user reads events, the server may
//! send more: the size of those events is added back to the watch's window.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use api::wire::events_cost_bytes;
use futures_util::Stream;
use tokio::sync::mpsc;

use crate::error::Error;
use crate::response::ResponseHeader;
use crate::shared::Handle;
use crate::watch::WatchMessage;

/// The messages of one watch. Created by [`Client::watch`](crate::Client::watch). Dropping the
/// stream cancels the watch.
///
/// A watch of a quiet key keeps its place through compactions, because the client asks for its
/// progress regularly. If its member is lost, the watch can resume as long as about the last 5 s of
/// history are kept, or 30 s if the keyspace has just been idle.
///
/// It also implements the `Stream` trait of the `futures` crate.
pub struct WatchStream {
    /// Keeps the client's connection open while the stream exists.
    shared: Arc<Handle>,
    key: u64,
    header: ResponseHeader,
    messages: mpsc::UnboundedReceiver<Result<WatchMessage, Error>>,
}

impl WatchStream {
    pub(crate) fn new(
        shared: Arc<Handle>,
        key: u64,
        messages: mpsc::UnboundedReceiver<Result<WatchMessage, Error>>,
    ) -> WatchStream {
        let header = ResponseHeader::default();
        WatchStream { shared, key, header, messages }
    }

    pub(crate) fn on_created(&mut self, header: ResponseHeader) {
        self.header = header;
    }

    /// The header of the response that created the watch. A watch without a start revision reports
    /// the events after this header's revision.
    pub fn header(&self) -> ResponseHeader {
        self.header
    }

    /// Waits for the next message. This method is cancel safe.
    ///
    /// An error, such as [`Error::Compacted`], ends the watch. Later calls return `None`.
    pub async fn next(&mut self) -> Option<Result<WatchMessage, Error>> {
        poll_fn(|context| self.poll_message(context)).await
    }

    pub(crate) fn poll_message(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<WatchMessage, Error>>> {
        let message = ready!(self.messages.poll_recv(context));
        if let Some(Ok(message)) = &message
            && !message.is_progress()
        {
            self.shared.on_watch_read(self.key, events_cost_bytes(&message.events));
        }
        Poll::Ready(message)
    }

    /// Requests a progress notification, which arrives through [`WatchStream::next`] once the watch
    /// has caught up. The request is lost if the client is disconnected.
    pub fn request_progress(&self) {
        self.shared.request_watch_progress(self.key);
    }

    /// Makes the watch end with `etcdserver: no leader` (code 14) once the client has looked in vain for a
    /// member with a leader for [`keep_alive_interval`](crate::Options::keep_alive_interval). Without
    /// this, it waits silently for one. With the default options, the watch ends within about 7 s.
    pub fn require_leader(&self) {
        self.shared.require_leader(self.key);
    }
}

impl Stream for WatchStream {
    type Item = Result<WatchMessage, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_message(context)
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.shared.close_watch(self.key);
    }
}
