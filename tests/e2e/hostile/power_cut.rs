//! Tests that acknowledged writes survive a power cut when the data directory is on an overlay file
//! system (the kernel's overlayfs or fuse-overlayfs), and while pages are written early. Requires root.
//!
//! The files lie on ext4 on a loop device. The power cut is simulated with ext4's shutdown
//! ioctl, which drops everything that was not synced.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use corestone_client::Txn;
use kit::process::{Member, Mount, Program, installed};
use kit::runtime::block_on;
use kit::scrape::metric;
use kit::skip;

use crate::WAIT;
use crate::witness::connect;

/// The file system between the member and ext4.
#[derive(Clone, Copy, Debug)]
pub enum Layer {
    /// fuse-overlayfs.
    Fuse,
    /// The kernel's overlayfs.
    Overlay,
}

/// The client patterns, each of which leads the member to write its WAL differently. Each gets its own
/// power cut, because the sync of a later write would cover a missing one.
#[derive(Clone, Copy, Debug)]
enum Pattern {
    PutsOnly,
    GetThenPut,
    ConcurrentPuts,
}

pub fn check(program: &Program, layer: Layer) {
    for pattern in [Pattern::GetThenPut, Pattern::PutsOnly, Pattern::ConcurrentPuts] {
        let base = tempfile::tempdir().unwrap();
        let [image, copy, disk] = ["image", "copy", "disk"].map(|name| base.path().join(name));
        std::fs::create_dir(&disk).unwrap();
        let Some(ext4) = Mount::formatted("ext4", 256 << 20, &image, &disk) else { return };
        for name in ["lower", "upper", "work"] {
            std::fs::create_dir(disk.join(name)).unwrap();
        }
        let root = File::open(&disk).unwrap();
        rustix::fs::syncfs(&root).unwrap();
        let mut member = Member::unstarted(program, &["--cores=1"]);
        let data = member.data_directory();
        std::fs::create_dir(&data).unwrap();
        let Some(layered) = Layered::mount(layer, &disk, &data) else { return };
        member.restart();
        let keys = write(&member, pattern);
        cut_power(root);
        member.kill();
        drop((layered, ext4));

        // A copy, because the unmount is lazy: the image itself may still be mounted, and shut down.
        let copied = Command::new("cp").arg("--sparse=always").args([&image, &copy]).status();
        assert!(copied.unwrap().success());
        let _ext4 = Mount::image(&copy, &disk).unwrap();
        let _data = Mount::make(&["--bind", &disk.join("upper").to_string_lossy()], &data).unwrap();
        member.restart();
        block_on(async {
            let client = connect(&member).await;
            for key in &keys {
                let found = client.get(key).await.unwrap();
                assert_eq!(found.kvs.len(), 1, "{key} is lost: {layer:?}, {pattern:?}");
            }
        });
        member.kill();
    }
}

/// The disk is too small for a larger reserve, so the member writes a long interval early.
pub fn during_a_long_interval(program: &Program) {
    const LEAVES: usize = 32_000;
    const KEYS_PER_LEAF: usize = 14;
    const ROUNDS: usize = 3;
    let key = |leaf: usize, place: usize| format!("{:06}", leaf * KEYS_PER_LEAF + place);
    let base = tempfile::tempdir().unwrap();
    let [image, copy] = ["image", "copy"].map(|name| base.path().join(name));
    // The election timeout lengthens that of requests, for a debug build.
    let mut member = Member::unstarted(
        program,
        &["--cores=1", "--max-txn-ops=32000", "--election-timeout=20000"],
    );
    let data = member.data_directory();
    std::fs::create_dir(&data).unwrap();
    let Some(ext4) = Mount::formatted("ext4", 1 << 30, &image, &data) else { return };
    let root = File::open(&data).unwrap();
    member.restart();
    block_on(async {
        let client = connect(&member).await;
        let keys: Vec<_> = (0..LEAVES * KEYS_PER_LEAF).map(|number| key(0, number)).collect();
        for keys in keys.chunks(4_000) {
            client
                .txn(&keys.iter().fold(Txn::new(), |it, key| it.then_put(key, &[7; 250][..])))
                .await
                .unwrap();
        }
        // Each changes every leaf. They are all in the log before the member can propose a checkpoint.
        let mut rounds = tokio::task::JoinSet::new();
        for round in 0..ROUNDS {
            let (client, keys) =
                (client.clone(), Vec::from_iter((0..LEAVES).map(|it| key(it, round))));
            rounds.spawn(async move {
                let txn = keys.iter().fold(Txn::new(), |it, key| it.then_put(key, "new"));
                client.txn(&txn).await.map(drop)
            });
        }
        rounds.join_all().await.into_iter().for_each(Result::unwrap);
    });
    assert!(0 < metric(&member.client_url(), "corestone_pages_written_early_total"));
    cut_power(root);
    member.kill();
    drop(ext4);

    let copied = Command::new("cp").arg("--sparse=always").args([&image, &copy]).status();
    assert!(copied.unwrap().success());
    let _ext4 = Mount::image(&copy, &data).unwrap();
    member.restart();
    block_on(async {
        let client = connect(&member).await;
        for leaf in (0..LEAVES).step_by(13) {
            let found = client.get(&key(leaf, leaf % KEYS_PER_LEAF)).await.unwrap();
            let size_bytes = found.kvs.iter().map(|kv| kv.value.len()).next();
            assert_eq!(
                size_bytes,
                Some(if leaf % KEYS_PER_LEAF < ROUNDS { 3 } else { 250 }),
                "{leaf}"
            );
        }
    });
    member.kill();
}

/// Returns the keys of the acknowledged puts.
fn write(member: &Member, pattern: Pattern) -> Vec<String> {
    let count = if let Pattern::ConcurrentPuts = pattern { 1024 } else { 40 };
    let keys: Vec<_> = (0..count).map(|number| format!("key/{number}")).collect();
    block_on(async {
        let client = connect(member).await;
        let mut puts = tokio::task::JoinSet::new();
        for key in &keys {
            if let Pattern::GetThenPut = pattern {
                client.get(key).await.unwrap();
            }
            let (client, key) = (client.clone(), key.clone());
            puts.spawn(async move { client.put(&key, "value").await.map(drop) });
            let outstanding_max = if let Pattern::ConcurrentPuts = pattern { 256 } else { 1 };
            if puts.len() == outstanding_max {
                puts.join_next().await.unwrap().unwrap().unwrap();
            }
        }
        puts.join_all().await.into_iter().for_each(Result::unwrap);
    });
    keys
}

/// Shuts down ext4 or XFS, which share this request.
pub fn cut_power(root: File) {
    /// `EXT4_IOC_SHUTDOWN`, with `EXT4_GOING_FLAGS_NOLOGFLUSH`.
    const SHUTDOWN: libc::Ioctl = 0x8004_587d;
    let without_flush: u32 = 2;
    // SAFETY: the request reads one u32 from the pointer, which is valid for the call.
    let result = unsafe { libc::ioctl(root.as_raw_fd(), SHUTDOWN, &raw const without_flush) };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
}

/// A mounted layer, with the FUSE server if it has one.
struct Layered {
    _mount: Mount,
    server: Option<Child>,
}

impl Layered {
    fn mount(layer: Layer, disk: &Path, path: &Path) -> Option<Layered> {
        let disk = disk.display();
        let options = format!("lowerdir={disk}/lower,upperdir={disk}/upper,workdir={disk}/work");
        if let Layer::Overlay = layer {
            let mount = Mount::make(&["-t", "overlay", "-o", &options, "overlay"], path)?;
            return Some(Layered { _mount: mount, server: None });
        }
        let mut command = Command::new(installed("fuse-overlayfs")?);
        command.args(["-f", "-o", &options]).arg(path).stderr(Stdio::null());
        let server = command.spawn().unwrap();
        let mut layered = Layered { _mount: Mount::adopt(path), server: Some(server) };
        let is_mounted = || rustix::fs::statfs(path).unwrap().f_type == libc::FUSE_SUPER_MAGIC;
        let server = layered.server.as_mut().unwrap();
        WAIT.until("fuse-overlayfs mounts", || {
            is_mounted() || server.try_wait().unwrap().is_some()
        });
        if !is_mounted() {
            skip("fuse-overlayfs cannot be mounted");
            return None;
        }
        Some(layered)
    }
}

impl Drop for Layered {
    fn drop(&mut self) {
        if let Some(server) = &mut self.server {
            // An error means that it has ended already.
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}
