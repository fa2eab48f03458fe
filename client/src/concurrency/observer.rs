//! Reads and follows the leader of an election.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};

use api::{EventType, KeyValue, SortOrder};
use futures_util::stream::{BoxStream, try_unfold};
use futures_util::{Stream, StreamExt};
use tokio::time::sleep;

use super::queue::{Holder, Queue};
use super::{RETRY_DELAY, may_retry};
use crate::client::Client;
use crate::error::Error;
use crate::response::ResponseHeader;
use crate::watch::WatchRequest;
use crate::watch_stream::WatchStream;

/// The leaders of an election, and each new value of a leader. Created by [`Client::observe`].
///
/// It waits out failures, and may skip a leader that has resigned already.
pub struct Observer(BoxStream<'static, Result<Holder, Error>>);

impl Client {
    /// Returns the leader of an election, or the holder of a lock.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn leader(&self, name: impl AsRef<[u8]>) -> Result<Option<Holder>, Error> {
        let oldest = Queue::new(self, name.as_ref())?.read(SortOrder::Ascend, 0).await?;
        Ok(oldest.kvs.first().map(|kv| Holder::new(oldest.header, kv)))
    }

    /// Follows an election, beginning with its present leader.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn observe(&self, name: impl AsRef<[u8]>) -> Result<Observer, Error> {
        let (watch, leader, latest, unread) = Default::default();
        let mut following =
            Following { queue: Queue::new(self, name.as_ref())?, watch, leader, latest, unread };
        following.advance().await?;
        Ok(Observer(try_unfold(following, Following::next).boxed()))
    }
}

impl Observer {
    /// Waits for the next leader or value. This method is cancel safe. After an error it returns `None`.
    pub async fn next(&mut self) -> Option<Result<Holder, Error>> {
        self.0.next().await
    }
}

impl Stream for Observer {
    type Item = Result<Holder, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

struct Following {
    queue: Queue,
    /// `None` if the queue must be read again.
    watch: Option<WatchStream>,
    /// The leader's key. While there is none, the next candidate leads.
    leader: Option<Vec<u8>>,
    latest: Option<Holder>,
    unread: VecDeque<Holder>,
}

impl Following {
    async fn next(mut self) -> Result<Option<(Holder, Following)>, Error> {
        loop {
            if let Some(holder) = self.unread.pop_front() {
                return Ok(Some((holder, self)));
            }
            match self.advance().await {
                Err(error) if may_retry(&error) => sleep(RETRY_DELAY).await,
                outcome => outcome?,
            }
        }
    }

    /// Reads the queue, or one message of the watch.
    async fn advance(&mut self) -> Result<(), Error> {
        let Some(mut watch) = self.watch.take() else {
            let oldest = self.queue.read(SortOrder::Ascend, 0).await?;
            self.leader = oldest.kvs.first().map(|kv| kv.key.to_vec());
            if let Some(kv) = oldest.kvs.first() {
                self.report(oldest.header, kv);
            }
            let request = WatchRequest::prefix(&self.queue.prefix[..])
                .from_revision(oldest.header.revision + 1);
            self.watch = Some(self.queue.client.watch(request).await?);
            return Ok(());
        };
        let message = watch.next().await.ok_or(Error::Closed)??;
        for event in message.events.iter() {
            if self.leader.get_or_insert_with(|| event.kv.key.to_vec()) != event.kv.key {
                continue;
            }
            if event.event_type == EventType::Delete {
                return Ok(());
            }
            self.report(
                ResponseHeader { revision: event.kv.mod_revision, ..watch.header() },
                event.kv,
            );
        }
        self.watch = Some(watch);
        Ok(())
    }

    fn report(&mut self, header: ResponseHeader, kv: KeyValue<'_>) {
        if self.latest.as_ref().is_none_or(|latest| latest.kv() != kv) {
            self.unread.push_back(self.latest.insert(Holder::new(header, kv)).clone());
        }
    }
}
