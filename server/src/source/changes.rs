//! The stream of a source's revisions, read from a watch on all keys.
//!
//! etcd sends a watch that is behind 1,000 revisions every 100 ms, which is less than it can write.
//! While that is the case, further watches are opened at later revisions, and read in turn.
//!
//! Invariants:
//! - Revisions arrive whole, in order and without a gap. Every revision of etcd changes a key, so a
//!   revision that the watch skips is reported as unavailable.
//! - At most [`QUEUED_BYTES_MAX`] wait for the reader, or one fragment or revision if that is larger.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::watch_request::RequestUnion;
use net::etcd::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use net::etcd::proto::mvccpb::event::EventType;
use net::etcd::proto::mvccpb::{Event, KeyValue};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::Source;
use crate::grpc_client::with_cause;

const QUEUED_BYTES_MAX: usize = 32 << 20;
/// What a change costs in the queue besides its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 256;
/// The revisions that etcd sends at a time to a watch that is behind.
const CATCH_UP_REVISIONS: i64 = 1_000;
/// The most watches that are opened ahead of the current one.
const WATCHES_AHEAD_MAX: usize = 16;

/// All changes of one revision. A change's index is its sub-revision.
#[derive(Clone, Debug, PartialEq)]
pub struct Revision {
    /// The revision's number.
    pub number: i64,
    /// Its changes; at least one.
    pub changes: Vec<Change>,
}

/// A put or a deletion.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// Of a deletion, only the key and the mod revision are set.
    pub kv: KeyValue,
    /// Whether the key was deleted.
    pub is_deletion: bool,
}

/// Why a stream of revisions has ended.
#[derive(Debug, thiserror::Error)]
pub enum ChangesError {
    /// The source has compacted or skipped the next revision. Only a new snapshot helps.
    #[error("the source no longer has revision {0}")]
    Unavailable(i64),
    /// The connection failed, or the source ended the watch.
    #[error("{}", .0.message())]
    Interrupted(#[from] Status),
}

/// Revisions, and their share of the queue.
type Queued = Result<(Vec<Revision>, OwnedSemaphorePermit), ChangesError>;

/// The revisions of a source from some revision on. Dropping it cancels the watches.
#[derive(Debug)]
pub struct Changes {
    queue: mpsc::UnboundedReceiver<Queued>,
    /// An error that follows the revisions which were returned last.
    error: Option<ChangesError>,
    _reader: JoinSet<()>,
}

impl Source {
    /// Starts to read the revisions from `first` on, in a task of its own.
    pub fn changes(&self, first: i64) -> Changes {
        self.changes_within(first, QUEUED_BYTES_MAX)
    }

    /// Like [`Source::changes`], with another bound on the bytes that wait for the reader.
    pub fn changes_within(&self, first: i64, queued_bytes_max: usize) -> Changes {
        // The semaphore of `Watches::forward` bounds the queue.
        let (sender, queue) = mpsc::unbounded_channel();
        let watches = Watches { source: self.clone(), next: first, ahead: VecDeque::new() };
        let mut reader = JoinSet::new();
        reader.spawn(async move {
            if let Err(error) = watches.forward(&sender, queued_bytes_max).await {
                // If the receiver is gone, the error does not matter.
                let _ = sender.send(Err(error));
            }
        });
        Changes { queue, error: None, _reader: reader }
    }
}

impl Changes {
    /// Waits for the next revision, and returns it with all others that have arrived. It is safe to
    /// cancel.
    ///
    /// # Errors
    /// The stream has ended.
    pub async fn next(&mut self) -> Result<Vec<Revision>, ChangesError> {
        self.error.take().map_or(Ok(()), Err)?;
        let ended = || Err(Status::unavailable("the watch has ended").into());
        let (mut revisions, _) = self.queue.recv().await.unwrap_or_else(ended)?;
        while let Ok(queued) = self.queue.try_recv() {
            match queued {
                Ok((more, _)) => revisions.extend(more),
                Err(error) => self.error = Some(error),
            }
        }
        Ok(revisions)
    }
}

/// A stream with one watch. Dropping it cancels the watch.
struct Watch {
    responses: Streaming<WatchResponse>,
    /// The stream is reset only after its requests have ended too.
    _requests: mpsc::Sender<WatchRequest>,
}

struct Watches {
    source: Source,
    /// The first revision that has not been forwarded.
    next: i64,
    /// Watches that are not read yet, with their first revisions in ascending order.
    ahead: VecDeque<(i64, Watch)>,
}

impl Watches {
    async fn forward(
        mut self,
        queue: &mpsc::UnboundedSender<Queued>,
        queued_bytes_max: usize,
    ) -> Result<(), ChangesError> {
        let space = Arc::new(Semaphore::new(queued_bytes_max));
        let mut watch = self.open(self.next).await?;
        // The events that are not forwarded yet, and the first revision of the current response.
        let (mut received, mut first) = (Vec::new(), None);
        loop {
            let response = self.receive(&mut watch).await?;
            received.extend(response.events);
            first = first.or(received.first().map(revision_of));
            let last = received.last().map_or(0, revision_of);
            let events = take_whole_revisions(&mut received, response.fragment);
            let size_bytes = events.iter().map(size_of_event).sum::<usize>().min(queued_bytes_max);
            let revisions = group(events, &mut self.next)?;
            let share = Arc::clone(&space).acquire_many_owned(size_bytes as u32).await;
            let share = share.expect("the semaphore is never closed");
            if !revisions.is_empty() && queue.send(Ok((revisions, share))).is_err() {
                return Ok(());
            }
            if response.fragment {
                continue;
            }
            if first
                .take()
                .is_some_and(|first| last.saturating_sub(first) == CATCH_UP_REVISIONS - 1)
            {
                self.open_ahead(response.header.unwrap_or_default().revision).await?;
            }
            while let Some((first, _)) = self.ahead.front()
                && *first <= self.next
            {
                (_, watch) = self.ahead.pop_front().expect("checked above");
            }
        }
    }

    async fn open(&self, start_revision: i64) -> Result<Watch, Status> {
        let all = Bytes::from_static(b"\0");
        let create = WatchCreateRequest {
            key: all.clone(),
            range_end: all,
            start_revision,
            fragment: true,
            ..Default::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let (sender, requests) = mpsc::channel(1);
        sender.try_send(request).expect("the channel is new");
        let connection = &mut self.source.connection().await;
        let responses = connection.stream(Method::Watch, ReceiverStream::new(requests)).await?;
        Ok(Watch { responses, _requests: sender })
    }

    async fn open_ahead(&mut self, head: i64) -> Result<(), Status> {
        while self.ahead.len() < WATCHES_AHEAD_MAX {
            let previous = self.ahead.back().map_or(self.next, |(first, _)| *first);
            let first = previous + CATCH_UP_REVISIONS;
            if head < first {
                break;
            }
            self.ahead.push_back((first, self.open(first).await?));
        }
        Ok(())
    }

    /// Returns the next response, or the next fragment of one.
    async fn receive(&self, watch: &mut Watch) -> Result<WatchResponse, ChangesError> {
        let response = watch.responses.message().await.map_err(with_cause)?;
        let response = response.ok_or_else(|| Status::unavailable("the watch has ended"))?;
        if self.next < response.compact_revision {
            return Err(ChangesError::Unavailable(self.next));
        }
        if response.canceled {
            let reason = format!("the source cancelled the watch: {}", response.cancel_reason);
            return Err(Status::aborted(reason).into());
        }
        Ok(response)
    }
}

fn size_of_event(event: &Event) -> usize {
    CHANGE_OVERHEAD_BYTES + event.kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len())
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Takes all events, except those of the last revision if a further fragment may continue it.
fn take_whole_revisions(events: &mut Vec<Event>, has_more: bool) -> Vec<Event> {
    let count = match events.last().map(revision_of).filter(|_| has_more) {
        Some(last) => events.partition_point(|event| revision_of(event) < last),
        None => events.len(),
    };
    events.drain(..count).collect()
}

/// Groups the events from revision `next` on by revision, and advances `next` past them.
fn group(events: Vec<Event>, next: &mut i64) -> Result<Vec<Revision>, ChangesError> {
    let mut revisions: Vec<Revision> = Vec::new();
    for event in events {
        let (number, is_deletion) = (revision_of(&event), event.r#type() == EventType::Delete);
        let change = Change { kv: event.kv.unwrap_or_default(), is_deletion };
        match revisions.last_mut() {
            Some(last) if last.number == number => last.changes.push(change),
            // The previous watch has already delivered it.
            None if number < *next => {}
            _ if number == *next => {
                revisions.push(Revision { number, changes: vec![change] });
                *next += 1;
            }
            _ => return Err(ChangesError::Unavailable(*next)),
        }
    }
    Ok(revisions)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events(revisions: &[i64]) -> Vec<Event> {
        let kv = |mod_revision| Some(KeyValue { mod_revision, ..Default::default() });
        revisions.iter().map(|number| Event { kv: kv(*number), ..Default::default() }).collect()
    }

    #[test]
    fn events_are_grouped_by_revision_and_repeated_ones_are_dropped() {
        let mut next = 5;
        let revisions = group(events(&[3, 4, 4, 5, 6, 6, 7]), &mut next).unwrap();
        let sizes: Vec<_> = revisions.iter().map(|it| (it.number, it.changes.len())).collect();
        assert_eq!((sizes, next), (vec![(5, 1), (6, 2), (7, 1)], 8));
    }

    #[test]
    fn only_the_last_revision_of_a_fragment_is_held_back() {
        let mut received = events(&[3, 4, 4, 5, 5]);
        assert_eq!(take_whole_revisions(&mut received, true), events(&[3, 4, 4]));
        assert_eq!(take_whole_revisions(&mut received, true), []);
        assert_eq!(take_whole_revisions(&mut received, false), events(&[5, 5]));
    }

    #[test]
    fn a_skipped_revision_is_unavailable() {
        for (revisions, missing) in [(&[6][..], 5), (&[5, 7], 6), (&[5, 6, 5], 7)] {
            let error = group(events(revisions), &mut 5).unwrap_err();
            assert!(matches!(error, ChangesError::Unavailable(number) if number == missing));
        }
    }
}
