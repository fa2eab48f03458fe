//! Tests a member whose file system is filled by another program. Requires root.
//!
//! The test runs on ext4, XFS and btrfs, because different operations fail when they are full. For
//! example, XFS cannot create a file, and btrfs cannot overwrite an existing file.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use corestone_client::Error;
use kit::process::{Member, Mount, Program};

use crate::TIMEOUT;
use crate::witness::Witness;

const DISK_BYTES: u64 = 512 << 20;
/// 128 MiB, which is several pieces.
pub const LARGE_RESERVE: &str = "--space-reserve-bytes=134217728";
/// This takes back the size that the kit gives every member.
pub const DEFAULT_RESERVE: &str = "--space-reserve-bytes=";

/// The member raises NOSPACE, serves reads, restarts on the full disk, and accepts writes again once
/// there is space.
pub fn check(program: &Program, file_system: &str, reserve: &str) {
    let base = tempfile::tempdir().unwrap();
    let mut member = Member::unstarted(program, &[reserve, "--cores=1"]);
    let data = member.data_directory();
    std::fs::create_dir(&data).unwrap();
    let image = base.path().join("image");
    let Some(_mount) = Mount::formatted(file_system, DISK_BYTES, &image, &data) else { return };
    member.restart();
    let mut witness = Witness::start(&member);
    let filler = data.join("filler");
    fill(&filler);
    assert_no_space(&witness.write_until_refused(&member, 400, 100_000), &member);
    witness.check_reads(&member);
    let reserve_bytes = std::fs::metadata(data.join("reserve")).unwrap().len();
    let least_bytes = if reserve == LARGE_RESERVE { 32 << 20 } else { 1 << 20 };
    assert!(
        least_bytes <= reserve_bytes,
        "the reserve is released piece by piece: {reserve_bytes}"
    );

    member.kill();
    fill(&filler);
    member.restart();
    witness.check_reads(&member);
    assert_no_space(&witness.write_until_refused(&member, 1, 10), &member);

    std::fs::remove_file(&filler).unwrap();
    rustix::fs::syncfs(File::open(&data).unwrap()).unwrap();
    let restored = member.log().wait_for("the space reserve is restored", TIMEOUT);
    assert!(restored.is_some(), "{}", member.log().tail(10));
    assert!(member.log().wait_for("alarm ended", TIMEOUT).is_some(), "{}", member.log().tail(10));
    witness.check(&mut member);
    member.kill();
}

pub fn assert_no_space(error: &Error, member: &Member) {
    let is_no_space =
        matches!(error, Error::Status { message, .. } if message.contains("space exceeded"));
    assert!(is_no_space, "{error:?}\n{}", member.log().tail(10));
}

/// Grows a file until the file system has no block left.
pub fn fill(path: &Path) {
    let mut file = File::options().create(true).append(true).open(path).unwrap();
    // Allocating is much faster than writing.
    for step_bytes in [16 << 20, 1 << 20] {
        let flags = rustix::fs::FallocateFlags::empty();
        let end = || file.metadata().unwrap().len();
        while rustix::fs::fallocate(&file, flags, end(), step_bytes).is_ok() {}
    }
    // A sync returns space that delayed allocation had set aside.
    for _ in 0..2 {
        while file.write_all(&[1; 4096]).is_ok() {}
        rustix::fs::syncfs(&file).unwrap();
    }
}
