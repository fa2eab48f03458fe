//! Writes the WAL through a dedicated io_uring.
//!
//! A *chain* is one durable write, submitted with one system call. It is either a write with
//! `RWF_DSYNC`, where the file system honours that flag, or a write linked to an fdatasync.
//!
//! The ring belongs to one thread (`SINGLE_ISSUER`). When a write completes, the kernel interrupts that
//! thread to start the linked sync and to post the completion, and signals an eventfd. With
//! `DEFER_TASKRUN`, the sync would wait for the end of the thread's step.
//!
//! Invariants:
//! - A chain is reported durable only after all earlier chains, because its sync may not cover
//!   their writes.
//! - The results of all operations in a chain are checked, because a short write cancels a linked
//!   sync.
//! - The thread never waits for the disk. A kernel thread issues each write (`IOSQE_ASYNC`), because
//!   even a direct write may wait for the file system's journal, to update the modification time.
//! - The thread never sleeps while a completion is waiting to be handled, or an entry to be submitted.
//! - No buffer is freed while the kernel may still read it.
//!
//! Source: io_uring_setup(2), io_uring_enter(2).

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, bounded};
use engine::wal::position::SegmentId;
use engine::wal::writer::WalWrite;
use io_uring::{IoUring, opcode, squeue, types};
use rustix::event::{EventfdFlags, eventfd};
use shard::input::Input;

use super::submit_or_keep;
use crate::base::error::Fault;
use crate::driver::threads::run_job;
use crate::driver::wal::open_segments::{OpenSegment, OpenSegments, SyncMode};
use crate::driver::wal::writer::WalWriter;

/// The io_uring driver's WAL writer.
pub struct RingWalWriter {
    ring: IoUring,
    /// The eventfd, which becomes readable when the ring has work.
    event: Arc<OwnedFd>,
    segments: OpenSegments,
    /// The chains in flight, in submission order.
    chains: VecDeque<Chain>,
    /// The sequence number of the first entry in `chains`.
    first_number: u64,
    /// Writes that are waiting for capacity in the ring.
    backlog: VecDeque<(Arc<OpenSegment>, WalWrite)>,
    /// The outcome of a failed write that a thread is repeating. It precedes all of `chains`.
    repeated: Option<Receiver<Result<WalWrite, Fault>>>,
    /// The eventfd was readable, so it must be reset.
    has_event: bool,
    /// The kernel has left entries in the submission queue.
    has_unsubmitted: bool,
    write_duration: Option<Duration>,
}

/// A write and its sync in flight, with the results received so far.
struct Chain {
    write: WalWrite,
    /// Keeps the file open for the kernel.
    open: Arc<OpenSegment>,
    started: Instant,
    written: Option<i32>,
    synced: Option<i32>,
    /// The kernel may have taken the write without its sync, which then does not wait for it.
    may_be_unlinked: bool,
}

impl Chain {
    /// Whether the kernel gave up without an I/O error, as it does when it is refused a thread. A sync
    /// that may have come before its write counts as cancelled too.
    fn is_cancelled(&self) -> bool {
        let cancelled = Some(-libc::ECANCELED);
        let is_whole = self.written == i32::try_from(self.write.buffer.size_bytes()).ok();
        let is_sync_void =
            self.synced == cancelled || self.may_be_unlinked && self.synced == Some(0);
        self.written == cancelled || is_whole && is_sync_void
    }
}

impl RingWalWriter {
    /// Creates the ring. Call this on the thread that will use it.
    pub fn new() -> io::Result<RingWalWriter> {
        let ring = IoUring::builder().setup_single_issuer().build(2 * CHAINS_MAX)?;
        let event = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        ring.submitter().register_eventfd(event.as_raw_fd())?;
        Ok(RingWalWriter {
            ring,
            event: Arc::new(event),
            segments: OpenSegments::default(),
            chains: VecDeque::new(),
            first_number: 0,
            backlog: VecDeque::new(),
            repeated: None,
            has_event: false,
            has_unsubmitted: false,
            write_duration: None,
        })
    }

    /// The eventfd that becomes readable when the ring has work.
    pub fn event_file(&self) -> BorrowedFd<'_> {
        self.event.as_fd()
    }

    fn push(&mut self, open: Arc<OpenSegment>, write: WalWrite) {
        assert!(self.chains.len() < CHAINS_MAX as usize);
        let number = self.first_number + self.chains.len() as u64;
        let descriptor = types::Fd(open.file.as_raw_fd());
        let bytes = write.buffer.as_bytes();
        let size = u32::try_from(bytes.len()).expect("a WAL buffer is smaller than a segment");
        let first = opcode::Write::new(descriptor, bytes.as_ptr(), size).offset(write.offset_bytes);
        let second = opcode::Fsync::new(descriptor).flags(types::FsyncFlags::DATASYNC);
        // A write with `RWF_DSYNC` needs no separate sync, so its sync counts as already
        // successful.
        let (first, second, synced) = match open.sync_mode() {
            SyncMode::Dsync => (first.rw_flags(libc::RWF_DSYNC).build(), None, Some(0)),
            SyncMode::Skipped => (first.build(), None, Some(0)),
            SyncMode::Fdatasync => {
                let second = second.build().user_data(number << 1 | 1);
                (first.build().flags(squeue::Flags::IO_LINK), Some(second), None)
            }
        };
        let first = first.flags(squeue::Flags::ASYNC).user_data(number << 1);
        // SAFETY: the chain owns the buffer and the file. It is kept, and the buffer is not
        // modified, until both completions have been taken. Moving the chain does not move the heap
        // buffer, and `drop` waits for the chains in flight.
        let pushed = unsafe {
            let mut ring = self.ring.submission();
            ring.push(&first).and_then(|()| second.map_or(Ok(()), |second| ring.push(&second)))
        };
        assert!(pushed.is_ok(), "the ring has capacity for all chains");
        self.chains.push_back(Chain {
            write,
            open,
            started: Instant::now(),
            written: None,
            synced,
            may_be_unlinked: false,
        });
    }

    fn start_backlog(&mut self) -> io::Result<()> {
        let before = self.chains.len();
        while self.chains.len() < CHAINS_MAX as usize {
            let Some((open, write)) = self.backlog.pop_front() else { break };
            self.push(open, write);
        }
        if before < self.chains.len() || self.has_unsubmitted {
            self.on_submitted(submit_or_keep(&self.ring)?);
        }
        Ok(())
    }

    /// A kernel that is short of memory may take only some entries, and a link ends with its system call.
    fn on_submitted(&mut self, count: usize) {
        self.has_unsubmitted = !self.ring.submission().is_empty();
        if self.has_unsubmitted && 0 < count {
            let unsynced = self.chains.iter_mut().filter(|chain| chain.synced.is_none());
            unsynced.for_each(|chain| chain.may_be_unlinked = true);
        }
    }

    /// Whether the ring has completions, or entries to submit.
    fn has_work(&mut self) -> bool {
        self.has_event
            || self.has_unsubmitted
            || !self.ring.completion().is_empty()
            || self.repeated.as_ref().is_some_and(|outcome| !outcome.is_empty())
    }

    /// Leaves a failed or short write to a thread, which repeats it if the disk was full or the
    /// kernel cancelled it.
    #[cold]
    fn repeat(&mut self, chain: Chain, written: io::Result<usize>) -> io::Result<()> {
        let (done, outcome) = bounded(1);
        let event = Arc::clone(&self.event);
        run_job("wal-repeat", move || {
            let finished = if chain.is_cancelled() {
                chain.open.write_and_sync(&chain.write).map(drop)
            } else {
                chain.open.finish(&chain.write, written, || Ok(()))
            };
            drop(chain.open);
            // The writer may be gone, and a full counter wakes the core anyway.
            let _ = done.send(finished.map(|()| chain.write));
            #[expect(clippy::host_endian_bytes, reason = "an eventfd counts in the host's order")]
            let _ = rustix::io::write(event, &1_u64.to_ne_bytes());
        })?;
        self.repeated = Some(outcome);
        Ok(())
    }

    fn reap(&mut self) {
        for completion in self.ring.completion() {
            let number = completion.user_data() >> 1;
            let slot = usize::try_from(number - self.first_number).expect("the chain is in flight");
            let chain = &mut self.chains[slot];
            let outcome = if completion.user_data() & 1 == 0 {
                self.write_duration = Some(chain.started.elapsed());
                &mut chain.written
            } else {
                &mut chain.synced
            };
            assert!(outcome.is_none(), "each part completes once");
            *outcome = Some(completion.result());
        }
    }
}

impl WalWriter for RingWalWriter {
    fn attach(&mut self, segment: SegmentId, open: OpenSegment) {
        self.segments.attach(segment, open);
    }

    fn detach(&mut self, segment: SegmentId) -> Option<Arc<OpenSegment>> {
        self.segments.detach(segment)
    }

    fn write(&mut self, write: WalWrite) -> Result<(), Fault> {
        assert!(self.backlog.len() < BACKLOG_MAX);
        let open = Arc::clone(self.segments.get(write.segment));
        self.backlog.push_back((open, write));
        self.start_backlog().map_err(Fault::EventLoop)
    }

    fn wake_file(&self) -> Option<BorrowedFd<'_>> {
        Some(self.event_file())
    }

    fn on_event(&mut self) {
        self.has_event = true;
    }

    /// Resets the eventfd before it takes the completions, so that a later one signals it again.
    fn completed(&mut self, inputs: &mut Vec<Input>) -> Result<(), Fault> {
        if !self.has_work() {
            return Ok(());
        }
        self.has_event = false;
        let mut count = [0; 8];
        // An error means that the counter was already zero.
        let _ = rustix::io::read(&self.event, &mut count);
        self.reap();
        if let Some(Ok(outcome)) = self.repeated.as_ref().map(Receiver::try_recv) {
            self.repeated = None;
            let write = outcome?;
            inputs.push(Input::WalSynced { end: write.end, buffer: write.buffer });
        }
        while self.repeated.is_none()
            && let Some(Chain { written: Some(written), synced: Some(synced), .. }) =
                self.chains.front()
        {
            let (written, synced) = (to_io_result(*written), to_io_result(*synced));
            let chain = self.chains.pop_front().expect("checked above");
            self.first_number += 1;
            if chain.is_cancelled()
                || !written.as_ref().is_ok_and(|count| *count == chain.write.buffer.size_bytes())
            {
                self.repeat(chain, written).map_err(Fault::EventLoop)?;
                break;
            }
            chain.open.finish(&chain.write, written, || synced.map(drop))?;
            inputs.push(Input::WalSynced { end: chain.write.end, buffer: chain.write.buffer });
        }
        self.start_backlog().map_err(Fault::EventLoop)
    }

    fn take_write_duration(&mut self) -> Option<Duration> {
        self.write_duration.take()
    }

    fn is_quiet(&mut self) -> bool {
        self.is_idle() || !self.has_work()
    }

    fn is_idle(&self) -> bool {
        self.chains.is_empty() && self.backlog.is_empty() && self.repeated.is_none()
    }
}

/// Converts a completion's result, which is a byte count or a negative errno.
fn to_io_result(result: i32) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))
}

impl Drop for RingWalWriter {
    fn drop(&mut self) {
        // After a fault, writes may still be in flight, and the kernel reads their buffers.
        while self.chains.iter().any(|chain| chain.written.is_none() || chain.synced.is_none()) {
            match self.ring.submit_and_wait(1) {
                Ok(_) => self.reap(),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The kernel may still use the buffers, so leak them.
                Err(_) => {
                    std::mem::forget(std::mem::take(&mut self.chains));
                    return;
                }
            }
        }
    }
}

/// The most chains in flight. Further writes wait in the backlog.
const CHAINS_MAX: u32 = 16;
/// The most writes in the backlog. The shard submits far fewer.
const BACKLOG_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use engine::wal::buffer::WalBuffer;
    use engine::wal::limits::BLOCK_SIZE_BYTES;
    use engine::wal::position::WalPosition;
    use rustix::event::{PollFd, PollFlags, poll};

    use super::*;
    use crate::driver::uring::skip::skip;

    /// Submits more writes than fit the ring, and checks their order and contents.
    #[test]
    fn writes_complete_in_order_in_both_sync_modes() {
        for sync_mode in [SyncMode::Dsync, SyncMode::Fdatasync] {
            let Ok(mut writer) = RingWalWriter::new() else {
                return skip("io_uring is unavailable");
            };
            let (segment, file) = (SegmentId(1), tempfile::tempfile().unwrap());
            writer
                .attach(segment, OpenSegment::with_sync_mode(file.try_clone().unwrap(), sync_mode));
            let count = 2 * u64::from(CHAINS_MAX);
            let block = BLOCK_SIZE_BYTES as u64;
            for slot in 0..count {
                let mut buffer = WalBuffer::new();
                buffer.extend_from_slice(&[slot as u8 + 1; BLOCK_SIZE_BYTES]);
                let end = WalPosition::new(segment, (slot + 1) * block);
                let offset_bytes = slot * block;
                writer.write(WalWrite { segment, offset_bytes, buffer, end }).unwrap();
            }
            let mut inputs = Vec::new();
            while !writer.is_idle() {
                // Like the event loop, wait only if no completion is pending.
                if writer.is_quiet() {
                    let mut files = [PollFd::from_borrowed_fd(writer.event_file(), PollFlags::IN)];
                    poll(&mut files, None).unwrap();
                    writer.on_event();
                }
                writer.completed(&mut inputs).unwrap();
            }
            assert_eq!(inputs.len() as u64, count);
            for (slot, input) in (0..count).zip(inputs) {
                let Input::WalSynced { end, .. } = input else { panic!("{input:?}") };
                assert_eq!(end, WalPosition::new(segment, (slot + 1) * block));
                let mut bytes = [0; BLOCK_SIZE_BYTES];
                file.read_exact_at(&mut bytes, slot * block).unwrap();
                assert_eq!(bytes, [slot as u8 + 1; BLOCK_SIZE_BYTES]);
            }
        }
    }

    #[test]
    fn a_linked_sync_completes_while_the_thread_makes_no_system_call() {
        let Ok(mut writer) = RingWalWriter::new() else {
            return skip("io_uring is unavailable");
        };
        let (segment, file) = (SegmentId(1), tempfile::tempfile().unwrap());
        writer.attach(segment, OpenSegment::with_sync_mode(file, SyncMode::Fdatasync));
        let (buffer, end) = (WalBuffer::zeroed(BLOCK_SIZE_BYTES), WalPosition::new(segment, 4096));
        writer.write(WalWrite { segment, offset_bytes: 0, buffer, end }).unwrap();
        let began = Instant::now();
        while writer.chains[0].synced.is_none() {
            assert!(began.elapsed() < Duration::from_secs(60), "the sync waits for this thread");
            writer.reap();
        }
    }

    #[test]
    fn a_write_or_sync_that_the_kernel_cancels_is_repeated() {
        for written in [-libc::ECANCELED, BLOCK_SIZE_BYTES as i32] {
            let Ok(mut writer) = RingWalWriter::new() else {
                return skip("io_uring is unavailable");
            };
            let open = Arc::new(OpenSegment::new(tempfile::tempfile().unwrap(), None));
            let (segment, buffer) = (SegmentId(1), WalBuffer::zeroed(BLOCK_SIZE_BYTES));
            let end = WalPosition::new(segment, BLOCK_SIZE_BYTES as u64);
            writer.chains.push_back(Chain {
                write: WalWrite { segment, offset_bytes: 0, buffer, end },
                open: Arc::clone(&open),
                started: Instant::now(),
                written: Some(written),
                synced: Some(-libc::ECANCELED),
                may_be_unlinked: false,
            });
            writer.on_event();
            writer.completed(&mut Vec::new()).unwrap();
            writer.repeated.take().unwrap().recv().unwrap().unwrap();
            assert_eq!(open.file.metadata().unwrap().len(), BLOCK_SIZE_BYTES as u64);
        }
    }

    #[test]
    fn a_sync_that_was_submitted_apart_from_its_write_is_repeated() {
        let Ok(mut writer) = RingWalWriter::new() else {
            return skip("io_uring is unavailable");
        };
        let open = OpenSegment::with_sync_mode(tempfile::tempfile().unwrap(), SyncMode::Fdatasync);
        let (segment, buffer) = (SegmentId(1), WalBuffer::zeroed(BLOCK_SIZE_BYTES));
        let end = WalPosition::new(segment, BLOCK_SIZE_BYTES as u64);
        writer.push(Arc::new(open), WalWrite { segment, offset_bytes: 0, buffer, end });
        // SAFETY: the call has no argument, and submits an entry whose chain the writer keeps.
        let count = unsafe { writer.ring.submitter().enter::<libc::sigset_t>(1, 0, 0, None) };
        writer.on_submitted(count.unwrap());
        assert!(!writer.is_quiet());
        let (began, mut inputs) = (Instant::now(), Vec::new());
        while writer.repeated.is_none() {
            writer.completed(&mut inputs).unwrap();
            assert!(inputs.is_empty() && began.elapsed() < Duration::from_secs(60));
        }
        writer.repeated.take().unwrap().recv().unwrap().unwrap();
    }

    #[test]
    fn the_thread_that_takes_over_a_failed_write_wakes_the_writer() {
        let Ok(mut writer) = RingWalWriter::new() else {
            return skip("io_uring is unavailable");
        };
        let (segment, read_only) = (SegmentId(1), std::fs::File::open("/dev/null").unwrap());
        writer.attach(segment, OpenSegment::new(read_only, None));
        let (buffer, end) = (WalBuffer::zeroed(BLOCK_SIZE_BYTES), WalPosition::new(segment, 4096));
        writer.write(WalWrite { segment, offset_bytes: 0, buffer, end }).unwrap();
        let mut inputs = Vec::new();
        let fault = loop {
            assert!(!writer.is_idle() && inputs.is_empty());
            if writer.is_quiet() {
                let mut files = [PollFd::from_borrowed_fd(writer.event_file(), PollFlags::IN)];
                poll(&mut files, None).unwrap();
                writer.on_event();
            }
            if let Err(fault) = writer.completed(&mut inputs) {
                break fault;
            }
        };
        assert!(matches!(fault, Fault::WalWrite { segment: 1, .. }), "{fault:?}");
    }
}
