//! [`ShardedWatch`], which merges one watch per shard into one stream.
//!
//! Invariants:
//! - The cursor covers exactly the messages that `next` has returned. A watch that starts after it
//!   therefore misses nothing and repeats nothing.
//! - The shards take turns, so a busy one does not hold back the others.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::Stream;
use futures_util::future::try_join_all;

use super::cursor::Cursor;
use crate::client::Client;
use crate::error::Error;
use crate::response::ResponseHeader;
use crate::watch::{WatchMessage, WatchRequest};
use crate::watch_stream::WatchStream;

/// The messages of a watch on a sharded keyspace. Created by
/// [`ShardedClient::watch`](crate::ShardedClient::watch). Dropping it cancels the watch.
///
/// The events of one shard, and therefore of one key or tag, arrive in order. There is no order
/// between the events of different shards.
pub struct ShardedWatch {
    /// Empty once the watch has ended.
    streams: Vec<(u16, WatchStream)>,
    /// The index of the stream whose turn is next.
    turn: usize,
    cursor: Cursor,
    header: ResponseHeader,
}

impl ShardedWatch {
    /// Watches each of `shards` after its revision in `cursor`, or from now if that is 0.
    pub(super) async fn open(
        shards: impl Iterator<Item = (u16, Client)>,
        request: &WatchRequest,
        mut cursor: Cursor,
    ) -> Result<ShardedWatch, Error> {
        let opening = shards.map(|(shard, client)| {
            let request = match cursor.revision(shard) {
                0 => request.clone(),
                seen => request.clone().from_revision(seen.saturating_add(1)),
            };
            async move { client.watch(request).await.map(|stream| (shard, stream)) }
        });
        let streams = try_join_all(opening).await?;
        let mut header = ResponseHeader::default();
        for (shard, stream) in &streams {
            header = ResponseHeader { revision: 0, raft_term: 0, ..stream.header() };
            if cursor.revision(*shard) == 0 {
                // Revision 1 is the empty store, which has no events.
                let seen = match request.start_revision {
                    0 => stream.header().revision,
                    start => start.max(2) - 1,
                };
                cursor.advance(*shard, seen);
            }
        }
        Ok(ShardedWatch { streams, turn: 0, cursor, header })
    }

    /// The position after the last message that [`ShardedWatch::next`] returned. Pass it to
    /// [`ShardedClient::watch_after`](crate::ShardedClient::watch_after) to continue from there.
    ///
    /// In a shard without events, only progress notifications move the cursor. Set
    /// [`progress_notify`](crate::WatchRequest::progress_notify) if you store cursors, so that compaction
    /// does not overtake them.
    pub fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// The cluster and the member that created the watch. The revision and the term are 0.
    pub fn header(&self) -> ResponseHeader {
        self.header
    }

    /// Waits for the next message, and returns it with the number of its shard. This method is
    /// cancel safe.
    ///
    /// An error in any shard, such as [`Error::Compacted`], ends the whole watch. Later calls
    /// return `None`.
    pub async fn next(&mut self) -> Option<Result<(u16, WatchMessage), Error>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Like [`WatchStream::require_leader`], for each shard.
    pub fn require_leader(&self) {
        self.streams.iter().for_each(|(_, stream)| stream.require_leader());
    }

    /// Requests a progress notification from each shard, which moves the cursor forward even in
    /// shards without events.
    pub fn request_progress(&self) {
        for (_, stream) in &self.streams {
            stream.request_progress();
        }
    }

    fn poll_streams(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<(u16, WatchMessage), Error>>> {
        let count = self.streams.len();
        for index in (self.turn..count).chain(0..self.turn.min(count)) {
            let (shard, stream) = &mut self.streams[index];
            if let Poll::Ready(next) = stream.poll_message(context) {
                self.turn = index + 1;
                return Poll::Ready(next.map(|message| Ok((*shard, message?))));
            }
        }
        if count == 0 { Poll::Ready(None) } else { Poll::Pending }
    }
}

impl Stream for ShardedWatch {
    type Item = Result<(u16, WatchMessage), Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(self.poll_streams(context));
        match &next {
            Some(Ok((shard, message))) => {
                // The store's revision may be ahead of the events that have been delivered.
                let last = message.events.iter().last().map(|event| event.kv.mod_revision);
                self.cursor.advance(*shard, last.unwrap_or(message.revision));
            }
            Some(Err(_)) | None => self.streams.clear(),
        }
        Poll::Ready(next)
    }
}
