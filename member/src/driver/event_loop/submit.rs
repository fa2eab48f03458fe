//! Starts the I/O that the server's state machine has requested: network sends, WAL writes, and
//! file and password jobs for the worker threads.
//!
//! One call of the state machine (a *step*) returns a list of such requests (*effects*), which this
//! module processes in order. Outgoing data is queued until all the effects have been processed, so
//! that each connection needs one system call per step.

use engine::wal::position::SegmentId;
use shard::effect::{Effect, SegmentOrigin};
use shard::io_policy::IoHint;

use super::Core;
use crate::base::error::Fault;
use crate::driver::Program;
use crate::driver::net::lobby;
use crate::driver::wal::files::SegmentJob;
use crate::driver::workers::spill::SpillRequest;

impl<P: Program> Core<P> {
    /// Carries out the effects of a step.
    pub(super) fn submit(&mut self, now_us: u64) -> Result<(), Fault> {
        let mut list = std::mem::take(&mut self.effects.list);
        for effect in list.drain(..) {
            self.submit_one(effect, now_us)?;
        }
        self.effects.list = list;
        self.forward();
        self.workers.end_step(now_us);
        self.stores.as_mut().map_or(Ok(()), |stores| stores.end_step(now_us))?;
        for buffer in self.effects.spent_inputs.drain(..) {
            self.connections.recycle_receive_buffer(buffer);
        }
        // With few sends, send first, because a follower may be waiting for one to start its own
        // write. Many client responses would delay the WAL write, so then it goes first.
        if SENDS_FIRST_MAX < self.connections.dirty_count()
            || self.effects.hint == IoHint::WriteFirst
        {
            self.begin_wal_write()?;
        }
        self.connections.flush(&self.epoll);
        self.connections.take_sent_buffers(&mut self.effects.spare_outputs);
        for _ in 0..self.connections.take_closed_placed_count() {
            self.context.mesh.record_departure(self.context.core);
        }
        self.begin_wal_write()?;
        self.reads.start_queued(now_us).map_err(Fault::EventLoop)
    }

    /// Starts the step's WAL write, unless it has been started.
    fn begin_wal_write(&mut self) -> Result<(), Fault> {
        self.wal_write.take().map_or(Ok(()), |write| self.wal.write(write))
    }

    fn close_segment(&mut self, segment: SegmentId) {
        if let Some(open) = self.wal.detach(segment) {
            self.workers.submit_segment_job(SegmentJob::Close(open));
        }
    }

    fn submit_one(&mut self, effect: Effect, now_us: u64) -> Result<(), Fault> {
        match effect {
            Effect::Transmit { connection, bytes } => {
                self.connections.transmit(&self.epoll, connection, bytes, now_us);
            }
            Effect::WalWrite(write) => {
                if let Some(earlier) = self.wal_write.replace(write) {
                    self.wal.write(earlier)?;
                }
            }
            Effect::Forward { to, messages } => self.unforwarded.push_back((to, messages)),
            rare => return self.submit_rare(rare, now_us),
        }
        Ok(())
    }

    /// Handles the infrequent effects, outside the hot path.
    #[inline(never)]
    fn submit_rare(&mut self, effect: Effect, now_us: u64) -> Result<(), Fault> {
        match effect {
            Effect::Transmit { .. } | Effect::WalWrite(_) | Effect::Forward { .. } => {
                unreachable!("submit_one handles these effects")
            }
            Effect::PauseReceive { connection, allows_half_close } => {
                self.connections.pause(&self.epoll, connection, allows_half_close);
            }
            Effect::ResumeReceive { connection } => {
                self.connections.resume(&self.epoll, connection);
            }
            Effect::Close { connection } => {
                self.connections.close(&self.epoll, connection, now_us);
            }
            Effect::Abort { connection } => self.connections.abort(&self.epoll, connection),
            Effect::HandOver { connection, to, bytes } => {
                if let Some(moved) = self.connections.release(&self.epoll, connection, bytes) {
                    self.context.mesh.move_to(to, moved);
                }
            }
            Effect::MoveSession { connection, to, session } => {
                if let Some(moved) =
                    self.connections.release_client(&self.epoll, connection, session)
                    && let Err(moved) = self.context.mesh.move_client(to, moved)
                {
                    self.adopt_client(*moved);
                }
            }
            Effect::WalSegmentPrepare { segment, size_bytes, origin, need } => {
                // The WAL has begun the previous segment, so the one before that is complete.
                self.close_segment(SegmentId(segment.0.saturating_sub(2)));
                if let SegmentOrigin::Recycled(old) = origin {
                    self.close_segment(old);
                }
                self.workers.submit_segment_job(SegmentJob::Prepare {
                    segment,
                    size_bytes,
                    origin,
                    need,
                });
            }
            Effect::WalSegmentDelete { segment } => {
                self.close_segment(segment);
                self.workers.submit_segment_job(SegmentJob::Delete { segment });
            }
            Effect::WalDeletionsSync => self.workers.submit_segment_job(SegmentJob::SyncDeletions),
            Effect::Dial { dial, url } => {
                if let Some(connected) = self.dialer.dial(&self.epoll, dial, &url, now_us) {
                    self.connections.adopt_dialed(&self.epoll, connected);
                }
            }
            Effect::PageFetch { .. }
            | Effect::PageRead { .. }
            | Effect::PageWrite { .. }
            | Effect::EndPiece
            | Effect::PageSync { .. }
            | Effect::ExtendReserve { .. }
            | Effect::MetaWrite { .. }
            | Effect::PunchHole { .. }
            | Effect::PagesErase { .. }
            | Effect::MapCached { .. }
            | Effect::StagingWrite { .. }
            | Effect::StagingSync { .. }
            | Effect::CheckInstallSpace { .. }
            | Effect::PagesInstall { .. }
            | Effect::StagingDiscard
            | Effect::Spill { .. }
            | Effect::SpillClose { .. }
            | Effect::Digest { .. }
            | Effect::Password { .. }
            | Effect::Token { .. } => self.submit_for_replica(None, effect)?,
            Effect::OfGroup { group, effect } => self.submit_for_replica(Some(group), *effect)?,
            Effect::StoreOpen { group, install } => self.stores().open(group, install),
            Effect::StoreRemove { group } => {
                self.reads.remove_group(group);
                self.workers.submit_spill_request(SpillRequest::CloseAll(group));
                self.stores().remove(group);
            }
            Effect::Log { level, message, fields, caller } => {
                self.context.logger.log_from(caller, level, &message, &fields);
            }
            Effect::Audit(line) => {
                self.context
                    .audit
                    .as_ref()
                    .expect("a shard audits only if there is a log")
                    .append(line);
            }
            Effect::ReadMetrics { token } => self.workers.submit_scrape(token)?,
            Effect::Starting(wait) => lobby::announce(wait),
            Effect::Serve => {
                if let Some(acceptor) = &mut self.context.acceptor {
                    acceptor.open_to_clients(&self.epoll).map_err(Fault::EventLoop)?;
                }
                (self.context.on_serve)();
                self.major_faults.begin(now_us);
            }
            Effect::EndProcess => self.context.mesh.request_shutdown(),
            Effect::EndAsCopy => return Err(Fault::Copy),
            Effect::EndAsPossibleCopy => return Err(Fault::PossibleCopy),
            Effect::Fail { reason } => return Err(Fault::Shard(reason)),
            Effect::Stop => self.is_stopped = true,
        }
        Ok(())
    }
}

/// If at most this many connections have data, they are flushed before the WAL write starts.
const SENDS_FIRST_MAX: usize = 2;
