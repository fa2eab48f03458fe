//! Tests that nothing relies on a failed write that has stayed in the page cache. Requires root.
//!
//! The disk is a loop device whose image lies in a tmpfs. While that is full, writes to the holes in
//! the image fail. The file system's journal has no holes, so it stays mounted with its cache.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kit::http;
use kit::process::{LogCapture, Member, Mount, Program, corestone_binary, installed};
use kit::scrape::metric;
use regex::Regex;
use rustix::fs::{FallocateFlags, fallocate, statvfs, syncfs};
use tempfile::TempDir;

use crate::witness::Witness;
use crate::{TIMEOUT, WAIT, power_cut};

const DISK_BYTES: u64 = 512 << 20;
const FLAGS: [&str; 2] = ["--cores=1", "--space-reserve-bytes=0"];

pub fn of_the_wal(program: &Program, file_system: &'static str) {
    let mut member = Member::unstarted(program, &FLAGS);
    let Some(disk) = Disk::mount(file_system, &member.data_directory()) else { return };
    let witness = start_and_fill(&mut member);
    let files = || disk.path.join("wal-0").read_dir().unwrap().map(|it| it.unwrap().path());
    WAIT.until("the next segment is ready", || {
        files().all(|file| !file.to_string_lossy().contains("preparing-"))
    });
    member.pause();
    if file_system != "btrfs" {
        files().for_each(|file| disk.make_holes_of_zeros(&file));
    }
    disk.fail();
    member.resume();
    let response = http::try_post(&member.client_url(), "/v3/kv/put", "", r#"{"key":"YQ=="}"#);
    assert!(!response.as_ref().is_ok_and(|it| it.status == 200), "{response:?}");
    assert_recovers(member, disk, witness, "WAL");
}

pub fn of_the_page_file(program: &Program, file_system: &'static str) {
    let (wal, mut member) = (tempfile::tempdir().unwrap(), Member::unstarted(program, &FLAGS));
    member.add_flag(&format!("--wal-dir={}", wal.path().display()));
    let Some(disk) = Disk::mount(file_system, &member.data_directory()) else { return };
    let mut witness = start_and_fill(&mut member);
    member.pause();
    disk.fail();
    member.resume();
    witness.write(&member, 1, 1_400_000);
    assert_recovers(member, disk, witness, "page file");
}

#[test]
fn a_clean_restart_keeps_the_page_cache() {
    let mut member = Member::unstarted(&crate::portable(), &FLAGS);
    let Some(_disk) = Disk::mount("ext4", &member.data_directory()) else { return };
    let witness = start_and_fill(&mut member);
    let fetched_after_start = |member: &mut Member| {
        member.restart();
        witness.check_reads(member);
        metric(&member.client_url(), "corestone_page_cache_fetched_pages_total")
    };
    member.terminate();
    assert_eq!(fetched_after_start(&mut member), 0);
    member.kill();
    assert_ne!(fetched_after_start(&mut member), 0);
    member.kill();
}

#[test]
fn a_backup_that_is_only_in_the_cache_is_refused() {
    let base = tempfile::tempdir().unwrap();
    let Some(disk) = Disk::mount("ext4", &base.path().join("disk")) else { return };
    let member = Member::start(&crate::portable(), &FLAGS);
    let endpoints = format!("--endpoints={}", member.client_url());
    let corestone = |words: &str| {
        let mut command = Command::new(corestone_binary());
        command.args(words.split(' ')).current_dir(&base);
        command
    };
    run(&mut corestone(&format!("ctl {endpoints} snapshot save saved")));
    disk.fail();

    let (saved, copy) = (std::fs::read(base.path().join("saved")).unwrap(), disk.path.join("copy"));
    std::fs::write(&copy, &saved).unwrap();
    File::open(&copy).unwrap().sync_all().unwrap_err();
    assert!(std::fs::read(&copy).unwrap() == saved, "the failed write is readable");
    let output = corestone("snapshot restore disk/copy --data-dir=data").output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("disk/copy"), "{output:?}");

    let mut backup = corestone(&format!("backup run {endpoints} --to=archive --temp-dir=disk"));
    let mut backup = backup.stderr(Stdio::piped()).spawn().unwrap();
    let log = LogCapture::start(backup.stderr.take().unwrap());
    let refusal = log.wait_for("cannot write the temporary file", TIMEOUT);
    backup.kill().unwrap();
    backup.wait().unwrap();
    assert!(refusal.is_some(), "{}", log.tail(10));
}

fn start_and_fill(member: &mut Member) -> Witness {
    member.restart();
    let mut witness = Witness::start(member);
    witness.write(member, 3, 800_000);
    await_checkpoints(member, &mut witness);
    witness
}

/// Has the member write three checkpoints. The store then needs no entry from before this call.
fn await_checkpoints(member: &Member, witness: &mut Witness) {
    let checkpoints = || metric(&member.client_url(), "corestone_checkpoints_total");
    for _ in 0..3 {
        let before = checkpoints();
        // The checkpoint of a smaller change would wait for 30 s.
        witness.write(member, 1, 256 << 10);
        WAIT.until("the store is idle", || before < checkpoints());
    }
}

/// Expects an exit that names `file`, and then two restarts and a power cut without a loss.
fn assert_recovers(mut member: Member, disk: Disk, mut witness: Witness, file: &str) {
    let exit = member.log().wait_for("the member is exiting after a fatal error", TIMEOUT);
    assert!(exit.is_some_and(|line| line.contains(file)), "{}", member.log().tail(5));
    member.wait_for_exit(TIMEOUT).unwrap();
    disk.repair();
    member.restart();
    witness.check(&mut member);
    member.terminate();
    member.restart();
    await_checkpoints(&member, &mut witness);
    witness.check(&mut member);
    member.kill();
    let _disk = disk.cut_power();
    member.restart();
    witness.check(&mut member);
    member.kill();
}

/// The fields are dropped in this order.
struct Disk {
    mount: Mount,
    tmpfs: Mount,
    base: TempDir,
    file_system: &'static str,
    path: PathBuf,
}

impl Disk {
    fn mount(file_system: &'static str, path: &Path) -> Option<Disk> {
        installed("fstrim").and(installed("filefrag"))?;
        let base = tempfile::tempdir().unwrap();
        let tmpfs = Mount::tmpfs("2g", base.path())?;
        std::fs::create_dir(path).unwrap();
        let mount = Mount::formatted(file_system, DISK_BYTES, &base.path().join("image"), path)?;
        // Work in the background would free space in the tmpfs, or fail and end the mount.
        match file_system {
            "ext4" => mount.change("remount,noinit_itable"),
            "btrfs" => mount.change("remount,commit=300,nodiscard"),
            _ => {}
        }
        let image = File::options().write(true).open(base.path().join("image")).unwrap();
        fallocate(image, FallocateFlags::empty(), 0, DISK_BYTES).unwrap();
        run(Command::new("fstrim").arg(path));
        Some(Disk { mount, tmpfs, base, file_system, path: path.to_path_buf() })
    }

    /// Makes holes in the image where `file` has zeros, for a file system that overwrites in place.
    fn make_holes_of_zeros(&self, file: &Path) {
        let extent = Regex::new(r"\d+: +(\d+)\.\. *\d+: +(\d+):").unwrap();
        let listing = run(Command::new("filefrag").args(["-e", "-b4096"]).arg(file));
        let image = self.base.path().join("image");
        let image = File::options().read(true).write(true).open(image).unwrap();
        let (mut block, punch) =
            ([0; 4096], FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE);
        for found in extent.captures_iter(&listing) {
            let [first, count] = [1, 2].map(|it| found[it].parse::<u64>().unwrap());
            for offset_bytes in (first..first + count).map(|number| number * 4096) {
                image.read_exact_at(&mut block, offset_bytes).unwrap();
                if block == [0; 4096] {
                    fallocate(&image, punch, offset_bytes, 4096).unwrap();
                }
            }
        }
    }

    /// Makes writes to the holes fail, which include all blocks that were never used. Nothing may
    /// write meanwhile.
    fn fail(&self) {
        syncfs(File::open(&self.path).unwrap()).unwrap();
        if self.file_system == "btrfs" {
            // It would reuse the blocks that overwrites have freed.
            run(Command::new("fstrim").arg(&self.path));
        }
        let tmpfs = statvfs(self.base.path()).unwrap();
        let used_bytes = (tmpfs.f_blocks - tmpfs.f_bfree) * tmpfs.f_frsize;
        self.tmpfs.change(&format!("remount,size={used_bytes}"));
    }

    fn repair(&self) {
        self.tmpfs.change("remount,size=2g");
    }

    /// Mounts a copy of the image, which lacks whatever was only in the cache.
    fn cut_power(self) -> Disk {
        // btrfs lacks the request that stops all writes, but makes none before its next commit.
        if self.file_system != "btrfs" {
            power_cut::cut_power(File::open(&self.path).unwrap());
        }
        let [image, copy] = ["image", "copy"].map(|name| self.base.path().join(name));
        run(Command::new("cp").arg("--sparse=always").args([&image, &copy]));
        drop(self.mount);
        // The unmount is lazy, so the original may still hold its UUID.
        let options = if self.file_system == "xfs" { "loop,nouuid" } else { "loop" };
        let mount = Mount::make(&["-o", options, &copy.to_string_lossy()], &self.path).unwrap();
        Disk { mount, ..self }
    }
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}
