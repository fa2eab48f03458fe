//! Whether commits and checkpoints wait for the disk. They do, except under `--unsafe-no-fsync`.
//!
//! This holds for the whole process, and only `start/lone_member.rs` changes it. All other syncs, such as
//! those of a start or of `corestone snapshot restore`, take place in any case.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

static ARE_SKIPPED: AtomicBool = AtomicBool::new(false);

/// Whether commits and checkpoints skip their syncs.
pub fn are_skipped() -> bool {
    ARE_SKIPPED.load(SeqCst)
}

pub(crate) fn set_skipped(are_skipped: bool) {
    ARE_SKIPPED.store(are_skipped, SeqCst);
}

/// Runs `sync`, unless syncs are skipped.
///
/// # Errors
/// The error of `sync`.
pub fn unless_skipped(sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    if are_skipped() { Ok(()) } else { sync() }
}
