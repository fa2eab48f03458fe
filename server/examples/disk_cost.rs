//! Compares ways for an event loop to read and write 4 KiB pages: glommio, an io_uring of its own,
//! and threads. Prints the rate, and the CPU time per operation of the process and of the loop.
//!
//! Usage: `disk_cost FILE WORK METHOD DEPTH`. `FILE` is scratch space; it is created with 256 MiB
//! if it is missing, and `write` overwrites parts of it.
//!
//! | `WORK` | Operation |
//! |---|---|
//! | `fetch` | A buffered read of a random page that is not in the page cache |
//! | `direct` | The same with `O_DIRECT` |
//! | `write` | A buffered write of such a page, as in a checkpoint, without its write-back |
//! | `echo` | A response to a UDP datagram from another thread, while the disk is idle |
//!
//! `METHOD` is `glommio`, `ring`, `ring-async` (with `IOSQE_ASYNC`) or `threads`. `DEPTH` operations
//! are in flight. glommio gets its best case: long-lived tasks in a task queue with shares, and a
//! socket of its own instead of the server's epoll set. The other methods wait in epoll.

use std::collections::VecDeque;
use std::fs::File;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use glommio::io::{DmaFile, OpenOptions};
use glommio::{Latency, LocalExecutorBuilder, Shares};
use io_uring::{IoUring, opcode, squeue, types};
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::{Advice, fadvise};
use rustix::time::{ClockId, clock_gettime};

const PAGE_BYTES: usize = 4096;
const FILE_PAGES: u64 = 65_536;
/// The operations of one run, per unit of depth and at most.
const OPERATIONS: (u64, u64) = (4_096, 16_384);
/// The server's pool has this many threads.
const THREADS_MAX: u64 = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    Fetch,
    Direct,
    Write,
    Echo,
}

#[derive(Clone, Copy)]
#[repr(align(4096))]
struct Page([u8; PAGE_BYTES]);

struct Run {
    path: String,
    file: Arc<File>,
    work: Work,
    depth: u64,
    count: u64,
}

fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [path, name, method, depth] = &arguments[..] else {
        return eprintln!("usage: disk_cost FILE WORK METHOD DEPTH");
    };
    let work = match name.as_str() {
        "fetch" => Work::Fetch,
        "direct" => Work::Direct,
        "write" => Work::Write,
        "echo" => Work::Echo,
        _ => return eprintln!("WORK is fetch, direct, write or echo"),
    };
    let depth: u64 = depth.parse().expect("DEPTH is a number");
    let count = (OPERATIONS.0 * depth).min(OPERATIONS.1);
    let run = Run { path: path.clone(), file: Arc::new(open(path, work)), work, depth, count };
    let [wall, process, thread] = match (method.as_str(), work) {
        ("glommio", _) => with_glommio(&run),
        ("ring" | "ring-async" | "threads", Work::Echo) => echo_with_epoll(&run),
        ("ring", _) => with_ring(&run, squeue::Flags::empty()),
        ("ring-async", _) => with_ring(&run, squeue::Flags::ASYNC),
        ("threads", _) => with_threads(&run),
        _ => return eprintln!("METHOD is glommio, ring, ring-async or threads"),
    };
    let each_us = |time: Duration| time.as_secs_f64() * 1e6 / count as f64;
    println!(
        "{name:6} {method:10} depth {depth:2}: {:7.0}/s  CPU {:5.1} us, {:5.1} us of it on the loop",
        1e6 / each_us(wall),
        each_us(process),
        each_us(thread),
    );
}

/// Opens the file with none of it in the page cache, and without read-ahead.
fn open(path: &str, work: Work) -> File {
    if let Ok(new) = File::create_new(path) {
        new.write_all_at(&vec![7; FILE_PAGES as usize * PAGE_BYTES], 0).expect("disk space");
    }
    let flags = if work == Work::Direct { libc::O_DIRECT } else { 0 };
    let file = File::options().read(true).write(true).custom_flags(flags).open(path);
    let file = file.expect("the file can be opened");
    file.sync_all().expect("the disk works");
    fadvise(&file, 0, None, Advice::DontNeed).expect("a regular file");
    fadvise(&file, 0, None, Advice::Random).expect("a regular file");
    file
}

/// The offset of an operation. The odd factor visits each page once, far from the previous one.
fn offset_of(number: u64) -> u64 {
    number * 40_503 % FILE_PAGES * PAGE_BYTES as u64
}

/// Readings of the wall clock, and of the CPU time of the process and of this thread.
type Times = [Duration; 3];

fn stopwatch() -> impl FnOnce() -> Times {
    let cpu = |clock| Duration::try_from(clock_gettime(clock)).expect("a time");
    let (wall, process, thread) =
        (Instant::now(), cpu(ClockId::ProcessCPUTime), cpu(ClockId::ThreadCPUTime));
    move || {
        [
            wall.elapsed(),
            cpu(ClockId::ProcessCPUTime) - process,
            cpu(ClockId::ThreadCPUTime) - thread,
        ]
    }
}

fn with_glommio(run: &Run) -> Times {
    let executor = LocalExecutorBuilder::default().make().expect("io_uring");
    executor.run(async {
        let queue = |shares, name| {
            glommio::executor().create_task_queue(
                Shares::Static(shares),
                Latency::NotImportant,
                name,
            )
        };
        let (clients, background) = (queue(1000, "clients"), queue(100, "background"));
        if run.work == Work::Echo {
            let task = glommio::spawn_local_into(echo_with_glommio(run.count), clients);
            return task.expect("the queue exists").await;
        }
        let buffered = OpenOptions::new().read(true).write(true).buffered_open(&run.path).await;
        let buffered = buffered.expect("the file can be opened");
        // SAFETY: `buffered` keeps the descriptor open.
        let descriptor = unsafe { BorrowedFd::borrow_raw(buffered.as_raw_fd()) };
        fadvise(descriptor, 0, None, Advice::Random).expect("a regular file");
        let files = Rc::new((buffered, DmaFile::open(&run.path).await.expect("direct I/O")));
        let (work, depth, count, stop) = (run.work, run.depth, run.count, stopwatch());
        let spawn = |first| {
            let files = Rc::clone(&files);
            let task = async move {
                for at in (first..count).step_by(depth as usize).map(offset_of) {
                    let size = match work {
                        Work::Write => files.0.write_at(vec![1; PAGE_BYTES], at).await,
                        Work::Fetch => files.0.read_at(at, PAGE_BYTES).await.map(|it| it.len()),
                        _ => files.1.read_at_aligned(at, PAGE_BYTES).await.map(|it| it.len()),
                    };
                    assert_eq!(size.expect("the disk works"), PAGE_BYTES);
                }
            };
            let queue = if work == Work::Fetch { clients } else { background };
            glommio::spawn_local_into(task, queue).expect("the queue exists")
        };
        for task in (0..depth).map(spawn).collect::<Vec<_>>() {
            task.await;
        }
        stop()
    })
}

/// An epoll set that holds one file.
struct Watch(OwnedFd);

impl Watch {
    fn new(file: impl std::os::fd::AsFd) -> Watch {
        let set = epoll::create(epoll::CreateFlags::CLOEXEC).expect("an epoll");
        epoll::add(&set, file, EventData::new_u64(0), EventFlags::IN).expect("a pollable file");
        Watch(set)
    }

    fn wait(&self) {
        let mut events = [std::mem::MaybeUninit::uninit(); 1];
        let waited =
            rustix::io::retry_on_intr(|| epoll::wait(&self.0, &mut events, None).map(drop));
        waited.expect("an epoll");
    }
}

fn drain(event: &OwnedFd) {
    // An error means that the counter was already zero.
    let _ = rustix::io::read(event, &mut [0; 8]);
}

fn with_ring(run: &Run, flags: squeue::Flags) -> Times {
    let mut builder = IoUring::builder();
    builder.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag();
    let mut ring: IoUring = builder.build(256).expect("io_uring");
    let event = eventfd(0, EventfdFlags::NONBLOCK).expect("an eventfd");
    ring.submitter().register_eventfd(event.as_raw_fd()).expect("io_uring");
    ring.submitter().register_iowq_max_workers(&mut [256, 0]).expect("io_uring");
    // SAFETY: all zeros are a valid `cpu_set_t`, and the kernel writes at most the given size.
    let mask = unsafe {
        let mut mask: libc::cpu_set_t = std::mem::zeroed();
        assert_eq!(libc::sched_getaffinity(0, size_of_val(&mask), &mut mask), 0);
        mask
    };
    ring.submitter().register_iowq_aff(&mask).expect("io_uring");
    let (watch, file) = (Watch::new(&event), types::Fd(run.file.as_raw_fd()));
    let pages = vec![Page([1; PAGE_BYTES]); run.depth as usize].leak();
    let mut free: Vec<u64> = (0..run.depth).collect();
    let (mut started, mut done, stop) = (0, 0, stopwatch());
    while done < run.count {
        while started < run.count
            && let Some(slot) = free.pop()
        {
            let (bytes, at) = (pages[slot as usize].0.as_mut_ptr(), offset_of(started));
            let entry = match run.work {
                Work::Write => {
                    opcode::Write::new(file, bytes, PAGE_BYTES as u32).offset(at).build()
                }
                _ => opcode::Read::new(file, bytes, PAGE_BYTES as u32).offset(at).build(),
            };
            // SAFETY: the page is never freed, and only this operation uses it until it completes.
            unsafe { ring.submission().push(&entry.flags(flags).user_data(slot)) }
                .expect("capacity");
            started += 1;
        }
        ring.submit().expect("io_uring");
        if ring.completion().is_empty() {
            if !ring.submission().taskrun() {
                watch.wait();
            }
            ring.submit().expect("io_uring");
            drain(&event);
        }
        for completion in ring.completion() {
            assert_eq!(completion.result(), PAGE_BYTES as i32);
            free.push(completion.user_data());
            done += 1;
        }
    }
    stop()
}

/// As in the server, each read is a job for a pool, and a batch of writes is a job for one thread.
fn with_threads(run: &Run) -> Times {
    let (threads, batch) = match run.work {
        Work::Write => (1, run.depth),
        _ => (run.depth.min(THREADS_MAX), 1),
    };
    let event = eventfd(0, EventfdFlags::NONBLOCK).expect("an eventfd");
    let watch = Watch::new(&event);
    let shared = Arc::new((Mutex::new(VecDeque::new()), Condvar::new(), AtomicU64::new(0), event));
    for _ in 0..threads {
        let (shared, file, work) = (Arc::clone(&shared), Arc::clone(&run.file), run.work);
        std::thread::spawn(move || {
            let ((jobs, has_job, finished, event), mut page) = (&*shared, Page([1; PAGE_BYTES]));
            loop {
                let jobs = has_job.wait_while(jobs.lock().expect("a lock"), |it| it.is_empty());
                let first: u64 = jobs.expect("a lock").pop_front().expect("a job");
                for at in (first..first + batch).map(offset_of) {
                    let outcome = match work {
                        Work::Write => file.write_all_at(&page.0, at),
                        _ => file.read_exact_at(&mut page.0, at),
                    };
                    outcome.expect("the disk works");
                }
                if finished.fetch_add(batch, Ordering::SeqCst) == 0 {
                    rustix::io::write(event, &1_u64.to_le_bytes()).expect("an eventfd");
                }
            }
        });
    }
    let (jobs, has_job, finished, event) = &*shared;
    let (mut started, mut done, stop) = (0, 0, stopwatch());
    while done < run.count {
        while started < run.count.min(done + run.depth) {
            jobs.lock().expect("a lock").push_back(started);
            has_job.notify_one();
            started += batch;
        }
        watch.wait();
        drain(event);
        done += finished.swap(0, Ordering::SeqCst);
    }
    stop()
}

/// Returns a socket to which another thread sends `count` requests, one at a time.
fn socket_with_client(count: u64) -> UdpSocket {
    let [server, client] =
        [(); 2].map(|()| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port"));
    server.connect(client.local_addr().expect("bound")).expect("loopback");
    client.connect(server.local_addr().expect("bound")).expect("loopback");
    server.set_nonblocking(true).expect("a socket");
    std::thread::spawn(move || {
        for _ in 0..count {
            client.send(&[5; 64]).and_then(|_| client.recv(&mut [0; 64])).expect("a response");
        }
    });
    server
}

fn echo_with_epoll(run: &Run) -> Times {
    let socket = socket_with_client(run.count);
    let (watch, mut bytes, stop) = (Watch::new(&socket), [0; 64], stopwatch());
    for _ in 0..run.count {
        watch.wait();
        socket.recv(&mut bytes).and_then(|_| socket.send(&bytes)).expect("a request");
    }
    stop()
}

async fn echo_with_glommio(count: u64) -> Times {
    let descriptor = socket_with_client(count).into_raw_fd();
    // SAFETY: the descriptor is an open UDP socket that has no other owner.
    let socket = unsafe { glommio::net::UdpSocket::from_raw_fd(descriptor) };
    let (mut bytes, stop) = ([0; 64], stopwatch());
    for _ in 0..count {
        socket.recv(&mut bytes).await.expect("a request");
        socket.send(&bytes).await.expect("loopback");
    }
    stop()
}
