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
use std::time::Instant;

use io_uring::{IoUring, opcode, squeue, types};
use rustix::fs::{Advice, OFlags, fadvise, fcntl_setfl};
use rustix::io::{ReadWriteFlags, pwritev2};
use serde::{Deserialize, Serialize};

use crate::affinity::{Cores, pin_to, run_on};
use crate::cluster::unusable_directory;
use crate::error::{BenchError, io_error};
use crate::statistics::{median, quantile};

/// The floors of a directory's disk and of loopback, as a report states them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Floors {
    /// A durable 4 KiB write, by the fastest of three methods.
    pub disk: DiskFloor,
    /// The median 64-byte round trip between the load's cores and the members'.
    pub loopback_us: f64,
    /// The median round trip to an echo server that does a durable write before it responds.
    pub writing_echo_us: f64,
}

/// The latency of a durable 4 KiB write.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DiskFloor {
    /// Whether the writes bypassed the page cache. Some file systems do not allow that.
    pub direct: bool,
    /// The fastest write.
    pub fastest_us: f64,
    /// The median.
    pub median_us: f64,
}

impl Floors {
    /// Measures for about a second at most, with members on the first `cores` cores. The caller's
    /// affinity mask is unchanged.
    ///
    /// # Errors
    /// If `directory` is full or not writable.
    pub fn measure(directory: &Path, cores: usize) -> Result<Floors, BenchError> {
        let allowed = Cores::allowed()?;
        let probe = FloorProbe::new(directory, allowed.of_member(cores), allowed.of_load(cores))?;
        let write = |samples| {
            measure_write(&probe.file, samples)
                .map_err(|error| unusable_directory(directory, &error))
        };
        run_on(probe.member_cores, || {
            let affordable = (METHOD_US / median(write(3)?)) as u64;
            let samples = affordable.clamp(10, 500);
            let writes = write(samples)?;
            Ok(Floors {
                disk: DiskFloor {
                    direct: probe.is_direct,
                    fastest_us: quantile(writes.iter().copied(), 0.0),
                    median_us: median(writes),
                },
                loopback_us: probe.measure_echo(None, 500)?,
                writing_echo_us: probe.measure_echo(Some(&probe.file), samples)?,
            })
        })
    }
}

/// The median latencies of one measurement.
#[derive(Clone, Copy, Debug)]
pub struct Floor {
    /// A durable 4 KiB write, by the fastest of three methods.
    pub write_us: f64,
    /// A 64-byte round trip between the load's core and the member's.
    pub round_trip_us: f64,
    /// A round trip to an echo server that does a durable write before it responds.
    pub writing_echo_us: f64,
}

impl Floor {
    /// The floor: the write plus the round trip, each measured separately.
    pub fn sum_us(&self) -> f64 {
        self.write_us + self.round_trip_us
    }
}

/// Measures the floor, using a fully written file and the same cores as the benchmark.
#[derive(Debug)]
pub struct FloorProbe<'a> {
    file: File,
    is_direct: bool,
    member_cores: &'a [usize],
    load_cores: &'a [usize],
}

impl<'a> FloorProbe<'a> {
    /// Creates an unnamed test file in `directory`.
    ///
    /// # Errors
    /// If the file system is full or not writable.
    pub fn new(
        directory: &Path,
        member_cores: &'a [usize],
        load_cores: &'a [usize],
    ) -> Result<FloorProbe<'a>, BenchError> {
        let file =
            prepare_file(directory).map_err(|error| unusable_directory(directory, &error))?;
        let is_direct = try_direct_io(&file);
        Ok(FloorProbe { file, is_direct, member_cores, load_cores })
    }

    /// Takes `samples` samples of each latency and returns the medians. Writes and the echo server
    /// run on the member's cores. The calling thread ends up pinned to the load's cores.
    ///
    /// # Errors
    /// If a write or a socket operation fails.
    pub fn measure(&self, samples: u64) -> Result<Floor, BenchError> {
        assert!(0 < samples && samples <= FILE_BLOCKS);
        pin_to(self.member_cores)?;
        let write = measure_write(&self.file, samples).map(median);
        let write_us = write.map_err(io_error("measuring durable writes"))?;
        let round_trip_us = self.measure_echo(None, samples)?;
        let writing_echo_us = self.measure_echo(Some(&self.file), samples)?;
        Ok(Floor { write_us, round_trip_us, writing_echo_us })
    }

    /// Measures round trips to an echo server on the member's cores. If `file` is given, the server
    /// writes to it before each response.
    fn measure_echo(&self, file: Option<&File>, samples: u64) -> Result<f64, BenchError> {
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

/// Makes durable 4 KiB writes to an unnamed file, one at a time.
pub(crate) struct DurableWriter {
    file: File,
    block: AlignedBlock,
    written: u64,
}

impl DurableWriter {
    pub fn create(directory: &Path) -> Result<DurableWriter, BenchError> {
        let file =
            prepare_file(directory).map_err(|error| unusable_directory(directory, &error))?;
        try_direct_io(&file);
        Ok(DurableWriter { file, block: AlignedBlock::new(), written: 0 })
    }

    pub fn write(&mut self) -> std::io::Result<()> {
        self.written += 1;
        write_durably(&self.file, self.block.bytes(), self.written % FILE_BLOCKS * BLOCK_SIZE_BYTES)
    }
}

/// Calls `work` with the offsets of the first `samples` blocks, and returns each call's microseconds.
fn times_us(
    samples: u64,
    mut work: impl FnMut(u64) -> std::io::Result<()>,
) -> std::io::Result<Vec<f64>> {
    let time = |sample| {
        let begin = Instant::now();
        work(sample * BLOCK_SIZE_BYTES).map(|()| begin.elapsed().as_secs_f64() * 1e6)
    };
    (0..samples).map(time).collect()
}

/// Creates a file and writes every block, so that later writes change no metadata.
fn prepare_file(directory: &Path) -> std::io::Result<File> {
    let mut file = tempfile::tempfile_in(directory)?;
    let zeros = vec![0; 1 << 20];
    for _ in 0..FILE_BLOCKS * BLOCK_SIZE_BYTES / zeros.len() as u64 {
        file.write_all(&zeros)?;
    }
    file.sync_all()?;
    // A direct write to a cached block would first have to invalidate it.
    fadvise(&file, 0, None, Advice::DontNeed)?;
    Ok(file)
}

/// Enables direct I/O, and returns whether it works. Some file systems refuse the flag, and others
/// only the write.
fn try_direct_io(file: &File) -> bool {
    let works = fcntl_setfl(file, OFlags::DIRECT).is_ok()
        && file.write_all_at(AlignedBlock::new().bytes(), 0).is_ok();
    if !works {
        let _ = fcntl_setfl(file, OFlags::empty());
    }
    works
}

/// Returns the samples of the method with the lowest median.
fn measure_write(file: &File, samples: u64) -> std::io::Result<Vec<f64>> {
    let buffer = AlignedBlock::new();
    let block = buffer.bytes();
    let mut methods = vec![
        times_us(samples, |offset| {
            file.write_all_at(block, offset).and_then(|()| file.sync_data())
        })?,
        times_us(samples, |offset| write_durably(file, block, offset))?,
    ];
    // If io_uring is unavailable, use only the other two methods.
    methods.extend(measure_linked(file, block, samples).ok());
    let fastest =
        methods.into_iter().min_by(|a, b| median(a.clone()).total_cmp(&median(b.clone())));
    Ok(fastest.expect("there are methods"))
}

/// Makes an `RWF_DSYNC` write, which takes one device command if the disk needs no flush.
fn write_durably(file: &File, block: &[u8], offset: u64) -> std::io::Result<()> {
    let written = pwritev2(file, &[IoSlice::new(block)], offset, ReadWriteFlags::DSYNC)?;
    if written == block.len() { Ok(()) } else { Err(std::io::ErrorKind::StorageFull.into()) }
}

fn measure_linked(file: &File, block: &[u8], samples: u64) -> std::io::Result<Vec<f64>> {
    let mut ring: IoUring =
        IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(4)?;
    let descriptor = types::Fd(file.as_raw_fd());
    times_us(samples, |offset| {
        let write = opcode::Write::new(descriptor, block.as_ptr(), block.len() as u32)
            .offset(offset)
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
        Ok(())
    })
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

fn measure_round_trip(mut socket: TcpStream, samples: u64) -> std::io::Result<f64> {
    socket.set_nodelay(true)?;
    let mut message = [7; MESSAGE_SIZE_BYTES];
    times_us(samples, |_| socket.write_all(&message).and_then(|()| socket.read_exact(&mut message)))
        .map(median)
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
/// The time to spend on each method of writing.
const METHOD_US: f64 = 200_000.0;
