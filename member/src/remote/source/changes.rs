//! The stream of a source's revisions, read from a watch on all keys.
//!
//! etcd sends a watch that is behind 1,000 revisions every 100 ms, which is less than it can write.
//! While that is the case, further watches are opened at later revisions, and read in turn.
//!
//! Invariants:
//! - Revisions arrive in order and without a gap, a large one in several parts. Every revision of etcd
//!   changes a key, so a revision that the watch skips is reported as unavailable.
//! - A revision that was read from history at the source's compact revision is unavailable too. Older
//!   releases of etcd have dropped its deletions by then.
//! - Reading never waits for the check of the compact revision. That is a linearizable read, which a
//!   busy etcd serves more slowly than it sends responses.
//! - At most [`QUEUED_BYTES_MAX`] wait for the reader, or one fragment or part if that is larger.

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

use super::{History, Source};
use crate::remote::grpc_client::with_cause;

const QUEUED_BYTES_MAX: usize = 32 << 20;
/// A larger revision is passed on in parts of about this size.
const PART_SIZE_BYTES: usize = 8 << 20;
/// What a change costs in the queue besides its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 256;
/// The revisions that etcd sends at a time to a watch that is behind.
const CATCH_UP_REVISIONS: i64 = 1_000;
/// The most watches that are opened ahead of the current one.
const WATCHES_AHEAD_MAX: usize = 16;

/// The changes of one revision, or a part of them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Revision {
    /// The revision's number.
    pub number: i64,
    /// Its history ID, if the source has one for it.
    pub history_id: Option<u64>,
    /// The sub-revision of the first change.
    pub offset: u64,
    /// At least one, in the order of their sub-revisions.
    pub changes: Vec<Change>,
    /// Whether another part of this revision follows.
    pub has_more: bool,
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

/// What one response or fragment has brought.
struct Received {
    queued: Queued,
    /// Its first revision, if a compaction at that revision could have dropped deletions from it.
    unchecked: Option<i64>,
}

/// The revisions of a source from some revision on. Dropping it cancels the watches.
#[derive(Debug)]
pub struct Changes {
    queue: mpsc::UnboundedReceiver<Queued>,
    /// An error that follows the revisions which were returned last.
    error: Option<ChangesError>,
    _reader: JoinSet<()>,
}

impl Source {
    /// Starts to read the revisions from `first` on, in the background.
    pub fn changes(&self, first: i64) -> Changes {
        self.changes_within(first, QUEUED_BYTES_MAX)
    }

    /// Like [`Source::changes`], with another bound on the bytes that wait for the reader.
    pub fn changes_within(&self, first: i64, queued_bytes_max: usize) -> Changes {
        // The semaphore of `Watches::forward` bounds both queues together.
        let (sender, received) = mpsc::unbounded_channel();
        let (checked, queue) = mpsc::unbounded_channel();
        let assembler = Assembler { next: first, ..Assembler::default() };
        let watches = Watches { source: self.clone(), assembler, ahead: VecDeque::new() };
        let mut reader = JoinSet::new();
        reader.spawn(async move {
            if let Err(error) = watches.forward(&sender, queued_bytes_max).await {
                // If the receiver is gone, the error does not matter.
                let _ = sender.send(Received { queued: Err(error), unchecked: None });
            }
        });
        let source = self.clone();
        reader.spawn(async move {
            let is_compacted = |revision| source.is_compacted(revision);
            if let Err(error) = check_compactions(received, &checked, is_compacted).await {
                let _ = checked.send(Err(error));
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

/// Passes revisions on once they are known to be whole. The compact revision only rises, so one check
/// covers all that was received before it.
async fn check_compactions<F: Future<Output = Result<bool, Status>>>(
    mut received: mpsc::UnboundedReceiver<Received>,
    checked: &mpsc::UnboundedSender<Queued>,
    mut is_compacted: impl FnMut(i64) -> F,
) -> Result<(), ChangesError> {
    let mut waiting = Vec::new();
    while 0 < received.recv_many(&mut waiting, usize::MAX).await {
        let mut is_checked = false;
        for Received { queued, unchecked } in waiting.drain(..) {
            if let Some(revision) = unchecked.filter(|_| !is_checked) {
                if is_compacted(revision - 1).await? {
                    return Err(ChangesError::Unavailable(revision));
                }
                is_checked = true;
            }
            let (revisions, share) = queued?;
            if !revisions.is_empty() && checked.send(Ok((revisions, share))).is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// A stream with one watch. Dropping it cancels the watch.
struct Watch {
    responses: Streaming<WatchResponse>,
    /// The stream is reset only after its requests have ended too.
    _requests: mpsc::Sender<WatchRequest>,
}

impl Watch {
    async fn open(source: &Source, start_revision: i64) -> Result<Watch, Status> {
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
        let connection = &mut source.connection().await;
        let responses = connection.stream(Method::Watch, ReceiverStream::new(requests)).await?;
        Ok(Watch { responses, _requests: sender })
    }

    /// The watch begins a revision early, so the source refuses it if `first` is the compact revision.
    async fn open_early(source: &Source, first: i64) -> Result<Watch, Status> {
        Watch::open(source, (first - 1).max(1)).await
    }
}

struct Watches {
    source: Source,
    assembler: Assembler,
    /// Watches that are not read yet, with their first revisions in ascending order. Each is opened by
    /// a task of its own, because etcd creates no watch while it reads its history.
    ahead: VecDeque<(i64, JoinSet<Result<Watch, Status>>)>,
}

impl Watches {
    async fn forward(
        mut self,
        queue: &mpsc::UnboundedSender<Received>,
        queued_bytes_max: usize,
    ) -> Result<(), ChangesError> {
        let space = Arc::new(Semaphore::new(queued_bytes_max));
        let mut history = self.source.applied_history().await?;
        let mut is_early = !history.is_of_corestone();
        let mut watch = match is_early {
            true => Watch::open_early(&self.source, self.assembler.next).await?,
            false => self.open_checked().await?,
        };
        // The first revision of the current response, and whether the watch was behind before it.
        let (mut first, mut was_behind) = (None, false);
        loop {
            let WatchResponse { header, events, fragment, .. } =
                match self.receive(&mut watch).await {
                    // Behind a proxy, corestone says the same if the early revision is too large for a watch.
                    Err(ChangesError::Unavailable(_)) if std::mem::take(&mut is_early) => {
                        watch = self.open_checked().await?;
                        continue;
                    }
                    response => response?,
                };
            is_early &= events.is_empty();
            let (header, next) = (header.unwrap_or_default(), self.assembler.next);
            let last = events.last().map_or(0, revision_of);
            let mut unchecked = None;
            if let (None, Some(event)) = (first, events.first()) {
                first = Some(revision_of(event));
                // A compaction may have reached exactly the revision at which a slow watch stood.
                let is_from_history = was_behind || next < header.revision;
                if first == Some(next) && is_from_history && !history.is_of_corestone() {
                    unchecked = first;
                }
            }
            if !history.covers(last, header.raft_term) {
                history = self.source.applied_history().await?;
            }
            let revisions = self.assembler.take(events, fragment, &history)?;
            let changes = revisions.iter().flat_map(|revision| &revision.changes);
            let size_bytes = changes.map(size_of_change).sum::<usize>().min(queued_bytes_max);
            let share = Arc::clone(&space).acquire_many_owned(size_bytes as u32).await;
            let share = share.expect("the semaphore is never closed");
            if (!revisions.is_empty() || unchecked.is_some())
                && queue.send(Received { queued: Ok((revisions, share)), unchecked }).is_err()
            {
                return Ok(());
            }
            let Some(first) = first.take_if(|_| !fragment) else { continue };
            was_behind = last < header.revision;
            if last.saturating_sub(first) == CATCH_UP_REVISIONS - 1 {
                self.open_ahead(header.revision, &history);
            }
            while let Some((first, _)) = self.ahead.front()
                && *first <= self.assembler.next
            {
                let (_, mut opening) = self.ahead.pop_front().expect("checked above");
                // Only the runtime's shutdown cancels the task.
                let Some(Ok(opened)) = opening.join_next().await else { return Ok(()) };
                watch = opened?;
            }
        }
    }

    /// For a source whose own compactions keep their revision whole, so that they cannot race with this.
    async fn open_checked(&self) -> Result<Watch, ChangesError> {
        let next = self.assembler.next;
        match self.source.is_compacted(next - 1).await? {
            true => Err(ChangesError::Unavailable(next)),
            false => Ok(Watch::open(&self.source, next).await?),
        }
    }

    /// Opens a watch for each further response up to `head`. Each begins early to avoid the check of
    /// the compact revision, which these watches can delay beyond its timeout.
    fn open_ahead(&mut self, head: i64, history: &History) {
        while self.ahead.len() < WATCHES_AHEAD_MAX {
            let first = match self.ahead.back() {
                Some((previous, _)) => previous + CATCH_UP_REVISIONS - 1,
                // The current watch needs no check, and may hold revisions that are compacted by now.
                None if history.is_of_corestone() => self.assembler.next + CATCH_UP_REVISIONS - 1,
                None => self.assembler.next,
            };
            if head < first {
                break;
            }
            let (source, mut opening) = (self.source.clone(), JoinSet::new());
            opening.spawn(async move { Watch::open_early(&source, first).await });
            self.ahead.push_back((first, opening));
        }
    }

    /// Returns the next response, or the next fragment of one.
    async fn receive(&self, watch: &mut Watch) -> Result<WatchResponse, ChangesError> {
        let response = watch.responses.message().await.map_err(with_cause)?;
        let response = response.ok_or_else(|| Status::unavailable("the watch has ended"))?;
        if self.assembler.next <= response.compact_revision {
            return Err(ChangesError::Unavailable(self.assembler.next));
        }
        if response.canceled {
            let reason = format!("the source cancelled the watch: {}", response.cancel_reason);
            return Err(Status::aborted(reason).into());
        }
        Ok(response)
    }
}

fn size_of_change(change: &Change) -> usize {
    CHANGE_OVERHEAD_BYTES + change.kv.key.len() + change.kv.value.len()
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Groups the events of responses and fragments by revision.
#[derive(Default)]
struct Assembler {
    /// The first revision that has not been passed on completely.
    next: i64,
    /// The changes of that revision that were passed on, and those that are held, with their size.
    offset: u64,
    held: Vec<Change>,
    held_bytes: usize,
}

impl Assembler {
    /// Returns what can be passed on. A further fragment may continue the last revision.
    fn take(
        &mut self,
        events: Vec<Event>,
        is_fragment: bool,
        history: &History,
    ) -> Result<Vec<Revision>, ChangesError> {
        let mut revisions = Vec::new();
        for event in events {
            let (number, is_deletion) = (revision_of(&event), event.r#type() == EventType::Delete);
            if self.held.is_empty() {
                if number < self.next {
                    // It was passed on before this watch was opened.
                    continue;
                }
            } else if number != self.next || PART_SIZE_BYTES <= self.held_bytes {
                revisions.push(self.release(number == self.next, history));
            }
            if number != self.next {
                return Err(ChangesError::Unavailable(self.next));
            }
            let change = Change { kv: event.kv.unwrap_or_default(), is_deletion };
            self.held_bytes += size_of_change(&change);
            self.held.push(change);
        }
        if !is_fragment && !self.held.is_empty() {
            revisions.push(self.release(false, history));
        }
        Ok(revisions)
    }

    fn release(&mut self, has_more: bool, history: &History) -> Revision {
        let Assembler { next: number, offset, held: changes, .. } = std::mem::take(self);
        (self.next, self.offset) =
            if has_more { (number, offset + changes.len() as u64) } else { (number + 1, 0) };
        Revision { number, history_id: history.id_at(number), offset, changes, has_more }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Part = (i64, u64, usize, bool);

    fn from(next: i64) -> Assembler {
        Assembler { next, ..Assembler::default() }
    }

    /// Returns the number, offset, length and `has_more` of each part, or the unavailable revision.
    fn take(to: &mut Assembler, revisions: &[i64], is_fragment: bool) -> Result<Vec<Part>, i64> {
        let kv = |mod_revision| Some(KeyValue { mod_revision, ..Default::default() });
        let events = revisions.iter().map(|number| Event { kv: kv(*number), ..Default::default() });
        let part = |it: Revision| (it.number, it.offset, it.changes.len(), it.has_more);
        match to.take(events.collect(), is_fragment, &History::default()) {
            Ok(revisions) => Ok(revisions.into_iter().map(part).collect()),
            Err(ChangesError::Unavailable(number)) => Err(number),
            Err(other) => panic!("{other}"),
        }
    }

    /// Checks revision 4, which needs no check, and 5 to 9, of which 8 and 9 arrive during the first
    /// check. The source has each of `compact_revisions` for one check. Returns the revisions that were
    /// passed on, and the unavailable one.
    async fn check(compact_revisions: &[i64]) -> (Vec<i64>, Option<i64>) {
        let response = |number| {
            let share = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
            let queued = Ok((vec![Revision { number, ..Revision::default() }], share));
            Received { queued, unchecked: (4 < number).then_some(number) }
        };
        let (sender, received) = mpsc::unbounded_channel();
        let (checked, mut queue) = mpsc::unbounded_channel();
        (4..8).for_each(|number| sender.send(response(number)).unwrap());
        let (mut sender, mut compact_revisions) = (Some(sender), compact_revisions.iter());
        let is_compacted = |revision: i64| {
            if let Some(sender) = sender.take() {
                (8..10).for_each(|number| sender.send(response(number)).unwrap());
            }
            std::future::ready(Ok(revision < *compact_revisions.next().expect("too many checks")))
        };
        let unavailable = match check_compactions(received, &checked, is_compacted).await {
            Ok(()) => None,
            Err(ChangesError::Unavailable(number)) => Some(number),
            Err(other) => panic!("{other}"),
        };
        let passed = std::iter::from_fn(|| queue.try_recv().ok());
        (passed.map(|queued| queued.unwrap().0[0].number).collect(), unavailable)
    }

    #[tokio::test]
    async fn responses_that_wait_together_share_one_check() {
        assert_eq!(check(&[4, 7]).await, (vec![4, 5, 6, 7, 8, 9], None));
    }

    #[tokio::test]
    async fn a_response_at_the_compact_revision_is_unavailable() {
        assert_eq!(check(&[5]).await, (vec![4], Some(5)));
    }

    #[tokio::test]
    async fn a_check_covers_no_response_that_arrives_during_it() {
        assert_eq!(check(&[4, 8]).await, (vec![4, 5, 6, 7], Some(8)));
    }

    #[test]
    fn events_are_grouped_by_revision_and_repeated_ones_are_dropped() {
        let parts = take(&mut from(5), &[3, 4, 4, 5, 6, 6, 7], false).unwrap();
        assert_eq!(parts, [(5, 0, 1, false), (6, 0, 2, false), (7, 0, 1, false)]);
    }

    #[test]
    fn only_the_last_revision_of_a_fragment_is_held_back() {
        let assembler = &mut from(4);
        assert_eq!(take(assembler, &[4, 4, 5, 5], true).unwrap(), [(4, 0, 2, false)]);
        assert_eq!(take(assembler, &[5], true).unwrap(), []);
        assert_eq!(take(assembler, &[], false).unwrap(), [(5, 0, 3, false)]);
    }

    #[test]
    fn a_large_revision_is_passed_on_in_parts() {
        let (assembler, count) = (&mut from(5), PART_SIZE_BYTES / CHANGE_OVERHEAD_BYTES);
        assert_eq!(take(assembler, &vec![5; 2 * count], true).unwrap(), [(5, 0, count, true)]);
        let rest = take(assembler, &[6], false).unwrap();
        assert_eq!(rest, [(5, count as u64, count, false), (6, 0, 1, false)]);
    }

    #[test]
    fn a_skipped_revision_is_unavailable() {
        for (revisions, missing) in [(&[6][..], 5), (&[5, 7], 6), (&[5, 6, 5], 7)] {
            assert_eq!(take(&mut from(5), revisions, false), Err(missing));
        }
    }
}
