//! Measures what the kernel holds in the buffers of clients' sockets, and reports it to the shard,
//! because a cgroup is charged for it.
//!
//! A socket is measured soon after it may have begun to hold much, and then at growing intervals until
//! it is nearly empty. One that moves little data, or none, costs nothing.
//!
//! Source: docs/design/memory.md.

use std::cmp::Reverse;
use std::os::fd::{AsRawFd, OwnedFd};

use shard::input::{ConnectionId, Input, SocketBytes};
use socket2::Socket;

use super::{Connection, Connections, State};

/// Sizes are rounded down to a multiple of this.
const STEP_BYTES: usize = 8 << 10;
/// A client on a local network has acknowledged a response by then, so most measurements find nothing.
const INTERVAL_US_MIN: u64 = 4_000;
const INTERVAL_US_MAX: u64 = 256_000;

/// What is known about the kernel's buffers of one socket.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    reported: SocketBytes,
    /// The most by which the output can exceed what was reported.
    unmeasured_bytes: usize,
    /// When the next measurement is due, and the interval that precedes it.
    next: Option<(u64, u64)>,
}

impl Buffers {
    /// Returns whether the socket must be measured.
    #[inline]
    pub(super) fn on_sent(&mut self, size_bytes: usize) -> bool {
        self.unmeasured_bytes = self.unmeasured_bytes.saturating_add(size_bytes);
        STEP_BYTES <= self.unmeasured_bytes
    }

    /// Forgets the schedule of the core that the connection has left.
    pub(super) fn on_moved(&mut self) {
        self.next = None;
    }
}

impl Connection {
    /// Whether this is a client's connection for which the kernel holds more than a little output.
    pub(super) fn holds_output(&self) -> bool {
        self.is_client()
            && STEP_BYTES <= self.buffers.reported.output + self.buffers.unmeasured_bytes
            && STEP_BYTES <= measure(&self.socket).output
    }
}

impl Connections {
    /// Has a client's socket measured after the shortest interval.
    #[inline(never)]
    pub(super) fn measure_soon(&mut self, id: ConnectionId) {
        let is_due = |it: &mut Connection| {
            it.is_client() && it.buffers.next.is_none_or(|(_, us)| INTERVAL_US_MIN < us)
        };
        if self.find(id).is_some_and(is_due) {
            self.measure_after(id, INTERVAL_US_MIN);
        }
    }

    fn measure_after(&mut self, id: ConnectionId, interval_us: u64) {
        let at_us = self.now_us + interval_us;
        self.find(id).expect("the caller has found it").buffers.next = Some((at_us, interval_us));
        self.measurements.push(Reverse((at_us, id)));
    }

    /// When the next measurement is due.
    #[inline]
    pub(super) fn measurement_us(&self) -> Option<u64> {
        self.measurements.peek().map(|Reverse((at_us, _))| *at_us)
    }

    /// Makes the next measurement, unless an earlier one has replaced it.
    #[inline(never)]
    pub(super) fn measure_next(&mut self, epoll: &OwnedFd, inputs: &mut Vec<Input>) {
        let Some(Reverse((at_us, id))) = self.measurements.pop() else { return };
        let Some(connection) = self.find(id) else { return };
        let buffers = &mut connection.buffers;
        let Some((_, interval_us)) = buffers.next.take_if(|(due_us, _)| *due_us == at_us) else {
            return;
        };
        let exact = measure(&connection.socket);
        buffers.unmeasured_bytes = exact.output % STEP_BYTES;
        let [output, input] = [exact.output, exact.input].map(|it| it - it % STEP_BYTES);
        let socket = SocketBytes { output, input };
        if std::mem::replace(&mut buffers.reported, socket) != socket {
            inputs.push(Input::Buffered { connection: id, socket });
        }
        let is_draining = matches!(connection.state, State::Draining { .. });
        // Input can arrive unnoticed while reading is paused.
        if 0 < output + input || connection.is_paused {
            self.measure_after(id, INTERVAL_US_MAX.min(2 * interval_us));
        }
        if is_draining {
            self.review_draining(epoll, id, output, inputs);
        }
    }
}

/// The memory of a socket's queues, with the kernel's overhead. It is 0 where the kernel does not report it.
fn measure(socket: &Socket) -> SocketBytes {
    let mut info = [0_u32; libc::SK_MEMINFO_WMEM_QUEUED as usize + 1];
    let mut size = size_of_val(&info) as libc::socklen_t;
    // SAFETY: the kernel writes at most `size` bytes, which is the size of `info`.
    unsafe {
        let (socket, info) = (socket.as_raw_fd(), info.as_mut_ptr().cast());
        libc::getsockopt(socket, libc::SOL_SOCKET, libc::SO_MEMINFO, info, &raw mut size);
    }
    let bytes = |field| info[field as usize] as usize;
    // TCP counts its output as queued, and a Unix socket as allocated.
    let output = bytes(libc::SK_MEMINFO_WMEM_QUEUED).max(bytes(libc::SK_MEMINFO_WMEM_ALLOC));
    SocketBytes { output, input: bytes(libc::SK_MEMINFO_RMEM_ALLOC) }
}
