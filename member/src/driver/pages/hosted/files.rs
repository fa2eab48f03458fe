//! Opens and deletes the page files of hosted groups, which lie in one directory.
//!
//! Invariants:
//! - An opened file is as durable as one from `page_file::open`. Files that are opened together
//!   share the syncs of their directory, and their meta pages go to the disk at the same time.
//! - A deletion is durable when it returns.
//!
//! Source: docs/format/directory.md.

use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

use api::keyspace::HostedId;
use engine::wal::record::Install;

use crate::base::error::Fault;
use crate::driver::pages::mapped_file::Usage;
use crate::driver::pages::page_file::{self, Opened, Unsynced};
use crate::driver::pages::space_reserve::{SpaceReserve, retry_if_full};
use crate::driver::pages::staging_file::StagingFile;
use crate::files::data_directory::hosted::page_path;
use crate::files::data_directory::sync_directory;
use crate::files::presence;

/// The directory of the page files. It is created with the first of them.
#[derive(Debug)]
pub(super) struct Directory {
    pub path: PathBuf,
    pub reserve: Option<Arc<SpaceReserve>>,
}

impl Directory {
    /// Opens or creates the files of `groups`, each with its unfinished install. Returns their
    /// outcomes in the same order.
    ///
    /// # Errors
    /// The directory cannot be created or synced.
    pub fn open(
        &self,
        groups: &[(HostedId, Option<Install>)],
    ) -> io::Result<Vec<Result<Opened, Fault>>> {
        let create = || match DirBuilder::new().mode(0o700).create(&self.path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            created => created,
        };
        retry_if_full(self.reserve.as_ref(), create)?;
        let begun: Vec<_> = groups.iter().map(|(id, install)| self.begin(*id, *install)).collect();
        // Another thread, or an earlier process, may have created the directory without a sync.
        self.path.parent().map_or(Ok(()), sync_directory)?;
        sync_directory(&self.path)?;
        let finish = |file: Unsynced| file.finish(Usage::Hosted).map_err(open_failed);
        Ok(begun.into_iter().map(|file| file.and_then(finish)).collect())
    }

    fn begin(&self, group: HostedId, install: Option<Install>) -> Result<Unsynced, Fault> {
        let path = page_path(&self.path, group);
        if page_file::has_staging_file(&path) {
            page_file::finish_install(&path, install, self.reserve.clone())?;
        }
        let file = Unsynced::open(&path, self.reserve.clone()).map_err(open_failed)?;
        file.start_io().map_err(open_failed)?;
        Ok(file)
    }

    /// Deletes the files of a group, if it has any.
    pub fn remove(&self, group: HostedId) -> Result<(), Fault> {
        let path = page_path(&self.path, group);
        presence::forget(&path);
        StagingFile::for_page_file(&path).discard()?;
        let unless_missing = |outcome: io::Result<()>| match outcome {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Fault::Pages { what: "delete", first: 0, error })
            }
            _ => Ok(()),
        };
        unless_missing(retry_if_full(self.reserve.as_ref(), || std::fs::remove_file(&path)))?;
        unless_missing(sync_directory(&self.path))
    }

    /// Adds the name of a group's page file to a fault.
    pub fn name_in(&self, group: HostedId, fault: &Fault) -> Fault {
        Fault::Shard(format!("{}: {fault}", page_path(&self.path, group).display()))
    }
}

pub(super) fn open_failed(error: io::Error) -> Fault {
    Fault::Pages { what: "open", first: 0, error }
}
