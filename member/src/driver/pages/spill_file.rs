//! The *spill files* of one directory: the temporary files in which backups sort their keys.
//!
//! A spill file only saves time, so it takes only space that nothing else needs, and gives it back on
//! demand. Its read then continues without it.
//!
//! Invariants:
//! - A file has no name, so it vanishes when it is dropped or the process ends.
//! - A write leaves free what its caller asks for, and as much again as all spill files hold.
//! - A file that has been *reclaimed* is empty, and all its jobs fail.
//! - Only the last few writes of a file are in the page cache.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use engine::mvcc::read::spill::{SpillJob, SpillResult};
use rustix::fs::{Advice, fadvise, fstatvfs};

use super::write_back::start_write_back;

const NO_SPACE: &str = "the disk has too little free space; free some, or enlarge the disk";

/// The directory, shared by all threads that write to its file system.
#[derive(Debug)]
pub struct SpillSpace {
    directory: PathBuf,
    /// The files that have not been reclaimed, with their sizes. It is locked while one changes size.
    files: Mutex<Vec<(Arc<File>, u64)>>,
    /// Whether a file was dropped since the last call of `reclaim`.
    has_dropped: AtomicBool,
}

/// One spill file, which its first job creates.
#[derive(Debug)]
pub struct SpillFile {
    space: Arc<SpillSpace>,
    file: Option<Arc<File>>,
}

impl SpillSpace {
    /// The space for spill files in `directory`.
    pub fn new(directory: PathBuf) -> Arc<SpillSpace> {
        Arc::new(SpillSpace {
            directory,
            files: Mutex::default(),
            has_dropped: AtomicBool::new(false),
        })
    }

    /// Takes the disk space of all files away. Returns whether any was freed since the last call.
    pub fn reclaim(&self) -> bool {
        let mut files = self.files();
        let has_files = !files.is_empty();
        files.drain(..).for_each(|(file, _)| empty(&file));
        self.has_dropped.swap(false, Ordering::Relaxed) || has_files
    }

    fn files(&self) -> MutexGuard<'_, Vec<(Arc<File>, u64)>> {
        self.files.lock().expect("a panic ends the process")
    }

    fn create(&self) -> io::Result<Arc<File>> {
        let file = Arc::new(tempfile::tempfile_in(&self.directory)?);
        // What the kernel would read ahead is dropped from the cache before its turn.
        let _ = fadvise(&file, 0, None, Advice::Random);
        self.files().push((Arc::clone(&file), 0));
        Ok(file)
    }

    fn append(&self, file: &Arc<File>, bytes: &[u8], free_bytes_min: u64) -> io::Result<()> {
        let (mut files, added_bytes) = (self.files(), bytes.len() as u64);
        let held_bytes = files.iter().map(|(_, size_bytes)| size_bytes).sum::<u64>() + added_bytes;
        let disk = fstatvfs(file)?;
        let spare_bytes = (disk.f_bavail * disk.f_frsize).saturating_sub(free_bytes_min);
        let listed = files.iter_mut().find(|(listed, _)| Arc::ptr_eq(listed, file));
        let Some((_, size_bytes)) = listed.filter(|_| added_bytes + held_bytes <= spare_bytes)
        else {
            return Err(io::Error::other(NO_SPACE));
        };
        file.write_all_at(bytes, *size_bytes)?;
        *size_bytes += added_bytes;
        Ok(())
    }
}

impl SpillFile {
    /// A file that does not exist yet.
    pub fn new(space: Arc<SpillSpace>) -> SpillFile {
        SpillFile { space, file: None }
    }

    /// Performs a job, which leaves at least `free_bytes_min` of the disk free.
    ///
    /// # Errors
    /// The disk has failed or is short of space, or the file was reclaimed.
    pub fn perform(&mut self, job: SpillJob, free_bytes_min: u64) -> SpillResult {
        self.try_perform(job, free_bytes_min).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => NO_SPACE.to_owned(),
            _ => error.to_string(),
        })
    }

    fn try_perform(&mut self, job: SpillJob, free_bytes_min: u64) -> io::Result<Vec<u8>> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(self.space.create()?),
        };
        let mut read = Vec::new();
        match job {
            SpillJob::Append(bytes) => {
                self.space.append(file, &bytes, free_bytes_min)?;
                start_write_back(file)?;
            }
            SpillJob::Read { offset_bytes, size_bytes } => {
                read = vec![0; size_bytes];
                file.read_exact_at(&mut read, offset_bytes)?;
            }
        }
        // The cache is for the store's pages. If this fails, the kernel evicts the file in its time.
        let _ = fadvise(file, 0, None, Advice::DontNeed);
        Ok(read)
    }
}

impl Drop for SpillFile {
    fn drop(&mut self) {
        let Some(file) = &self.file else { return };
        // A thread that has found the disk full must not miss space that is about to be free.
        let mut files = self.space.files();
        self.space.has_dropped.store(true, Ordering::Relaxed);
        let own = files.extract_if(.., |(listed, _)| Arc::ptr_eq(listed, file));
        own.for_each(|(file, _)| empty(&file));
    }
}

fn empty(file: &File) {
    // Freed blocks can be reused only once that is durable. If this fails, closing the file frees them.
    let _ = file.set_len(0).and_then(|()| file.sync_all());
}
