//! Measures the lowest latency that the disk and the network allow for a durable put, in two ways:
//!
//! - It times one durable 4 KiB write and one 64-byte loopback round trip separately. Their sum is
//!   the *floor*: no server that syncs before it responds can be faster.
//! - It times a round trip to an echo server that does a durable write before each response. This
//!   is more realistic, because the disk idles between writes. A disk that has been idle for 50 us
//!   is slower than a disk written in a tight loop.

use std::fs::File;
use std::io::{IoSlice, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use io_uring::{IoUring, opcode, squeue, types};
use rustix::fs::{Advice, OFlags, fadvise, fcntl_setfl};
use rustix::io::{ReadWriteFlags, pwritev2};

use crate::affinity::pin_to;
use crate::error::{BenchError, io_error};

/// The median latencies of one measurement.
#[derive(Clone, Copy, Debug)]
pub struct Floor {
    /// A durable direct 4 KiB write, by the fastest of three methods.
    pub write: Duration,
    /// A 64-byte round trip between the load's core and the member's.
    pub round_trip: Duration,
    /// A round trip to an echo server that does a durable write before it responds.
    pub writing_echo: Duration,
}

impl Floor {
    /// The floor: the write plus the round trip, each measured separately.
    pub fn sum(&self) -> Duration {
        self.write + self.round_trip
    }
}

/// Measures the floor, using a fully written file and the same cores as the benchmark.
#[derive(Debug)]
pub struct FloorProbe<'a> {
    file: File,
    member_cores: &'a [usize],
    load_cores: &'a [usize],
}

impl<'a> FloorProbe<'a> {
    /// Creates an unnamed test file in `directory`.
    ///
    /// # Errors
    /// If the file system is full or does not support direct I/O.
    pub fn new(
        directory: &Path,
        member_cores: &'a [usize],
        load_cores: &'a [usize],
    ) -> Result<FloorProbe<'a>, BenchError> {
        let file = prepare_file(directory).map_err(io_error("preparing a file"))?;
        Ok(FloorProbe { file, member_cores, load_cores })
    }

    /// Takes `samples` samples of each latency and returns the medians. Writes and the echo server
    /// run on the member's cores. The calling thread ends up pinned to the load's cores.
    ///
    /// # Errors
    /// If a write or a socket operation fails.
    pub fn measure(&self, samples: u64) -> Result<Floor, BenchError> {
        assert!(0 < samples && samples <= FILE_BLOCKS);
        pin_to(self.member_cores)?;
        let write = measure_write(&self.file, samples);
        let write = write.map_err(io_error("measuring durable writes"))?;
        let round_trip = self.measure_echo(None, samples)?;
        let writing_echo = self.measure_echo(Some(&self.file), samples)?;
        Ok(Floor { write, round_trip, writing_echo })
    }

    /// Measures round trips to an echo server on the member's cores. If `file` is given, the server
    /// writes to it before each response.
    fn measure_echo(&self, file: Option<&File>, samples: u64) -> Result<Duration, BenchError> {
        let listener = TcpListener::bind("127.0.0.1:0").map_err(io_error("listening"))?;
        let socket = listener.local_addr().and_then(TcpStream::connect);
        let socket = socket.map_err(io_error("connecting"))?;
        pin_to(self.member_cores)?;
        std::thread::scope(|scope| {
            let echo = scope.spawn(move || echo_one(&listener, file));
            pin_to(self.load_cores)?;
            let round_trip = measure_round_trip(socket, samples);
            echo.join().expect("the echo reports errors").map_err(io_error("echoing"))?;
            round_trip.map_err(io_error("round trip"))
        })
    }
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// Creates a file and writes every block, so that later writes change no metadata. Then enables
/// direct I/O.
fn prepare_file(directory: &Path) -> std::io::Result<File> {
    let mut file = tempfile::tempfile_in(directory)?;
    let zeros = vec![0; 1 << 20];
    for _ in 0..FILE_BLOCKS * BLOCK_SIZE_BYTES / zeros.len() as u64 {
        file.write_all(&zeros)?;
    }
    file.sync_all()?;
    // A direct write to a cached block would first have to invalidate it.
    fadvise(&file, 0, None, Advice::DontNeed)?;
    fcntl_setfl(&file, OFlags::DIRECT)?;
    Ok(file)
}

fn measure_write(file: &File, samples: u64) -> std::io::Result<Duration> {
    let buffer = AlignedBlock::new();
    let plain = median(measure_plain(file, buffer.bytes(), samples)?);
    let single = median(measure_single(file, buffer.bytes(), samples)?);
    // If io_uring is unavailable, use only the other two methods.
    let linked = measure_linked(file, buffer.bytes(), samples).map_or(plain, median);
    Ok(plain.min(single).min(linked))
}

fn measure_plain(file: &File, block: &[u8], samples: u64) -> std::io::Result<Vec<Duration>> {
    let mut times = Vec::with_capacity(samples as usize);
    for sample in 0..samples {
        let begin = Instant::now();
        file.write_all_at(block, sample * BLOCK_SIZE_BYTES)?;
        file.sync_data()?;
        times.push(begin.elapsed());
    }
    Ok(times)
}

/// Measures `RWF_DSYNC` writes, which take one device command if the disk needs no flush.
fn measure_single(file: &File, block: &[u8], samples: u64) -> std::io::Result<Vec<Duration>> {
    let mut times = Vec::with_capacity(samples as usize);
    for sample in 0..samples {
        let begin = Instant::now();
        let offset = sample * BLOCK_SIZE_BYTES;
        write_durably(file, block, offset)?;
        times.push(begin.elapsed());
    }
    Ok(times)
}

fn write_durably(file: &File, block: &[u8], offset: u64) -> std::io::Result<()> {
    let written = pwritev2(file, &[IoSlice::new(block)], offset, ReadWriteFlags::DSYNC)?;
    assert!(written == block.len(), "a direct block write is never short");
    Ok(())
}

fn measure_linked(file: &File, block: &[u8], samples: u64) -> std::io::Result<Vec<Duration>> {
    let mut ring: IoUring =
        IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(4)?;
    let descriptor = types::Fd(file.as_raw_fd());
    let mut times = Vec::with_capacity(samples as usize);
    for sample in 0..samples {
        let begin = Instant::now();
        let write = opcode::Write::new(descriptor, block.as_ptr(), block.len() as u32)
            .offset(sample * BLOCK_SIZE_BYTES)
            .build()
            .flags(squeue::Flags::IO_LINK);
        let sync =
            opcode::Fsync::new(descriptor).flags(types::FsyncFlags::DATASYNC).build().user_data(1);
        // SAFETY: `block` and `file` outlive the loop, and both completions are taken before the
        // next turn, so the kernel never reads the buffer after it is gone.
        unsafe { ring.submission().push_multiple(&[write, sync]) }
            .map_err(|_full| std::io::Error::other("the ring is full"))?;
        ring.submit_and_wait(2)?;
        let expected = [block.len() as i32, 0];
        for completion in ring.completion() {
            if completion.result() != expected[completion.user_data() as usize] {
                return Err(std::io::Error::from_raw_os_error(-completion.result()));
            }
        }
        times.push(begin.elapsed());
    }
    Ok(times)
}

fn echo_one(listener: &TcpListener, file: Option<&File>) -> std::io::Result<()> {
    let block = AlignedBlock::new();
    let mut offset = 0;
    let (mut socket, _) = listener.accept()?;
    socket.set_nodelay(true)?;
    let mut message = [0; MESSAGE_SIZE_BYTES];
    loop {
        match socket.read_exact(&mut message) {
            Ok(()) => {
                if let Some(file) = file {
                    write_durably(file, block.bytes(), offset)?;
                    offset = (offset + BLOCK_SIZE_BYTES) % (FILE_BLOCKS * BLOCK_SIZE_BYTES);
                }
                socket.write_all(&message)?;
            }
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

fn measure_round_trip(mut socket: TcpStream, samples: u64) -> std::io::Result<Duration> {
    socket.set_nodelay(true)?;
    let mut message = [7; MESSAGE_SIZE_BYTES];
    let mut times = Vec::with_capacity(samples as usize);
    for _ in 0..samples {
        let begin = Instant::now();
        socket.write_all(&message)?;
        socket.read_exact(&mut message)?;
        times.push(begin.elapsed());
    }
    Ok(median(times))
}

/// A block-aligned buffer, as direct I/O requires.
struct AlignedBlock {
    memory: Vec<u8>,
    begin: usize,
}

impl AlignedBlock {
    fn new() -> AlignedBlock {
        let memory = vec![0xa5; 2 * BLOCK_SIZE_BYTES as usize];
        let begin = memory.as_ptr().align_offset(BLOCK_SIZE_BYTES as usize);
        assert!(begin <= BLOCK_SIZE_BYTES as usize);
        AlignedBlock { memory, begin }
    }

    fn bytes(&self) -> &[u8] {
        &self.memory[self.begin..][..BLOCK_SIZE_BYTES as usize]
    }
}

const BLOCK_SIZE_BYTES: u64 = 4096;
const FILE_BLOCKS: u64 = 4096;
const MESSAGE_SIZE_BYTES: usize = 64;
