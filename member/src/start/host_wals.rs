//! Reads the WALs of a member's *hosts*, the cores that run hosted groups, and hands each to its core.
//! If the number of hosts has changed, it first moves the groups as `shard::relocation` plans it.
//!
//! Invariants:
//! - No host runs before all groups are in their WALs.
//! - Unless a group must move, nothing is written, and a host without a WAL gets no file.
//!
//! Source: docs/format/directory.md.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use api::keyspace::HostedId;
use serde_json::json;
use shard::RecoveredWal;
use shard::config::Config;
use shard::relocation::{HostWals, Task, WalStep, WalUpdate};

use crate::base::error::{Fault, StartError, system};
use crate::base::log::Logger;
use crate::base::syncs;
use crate::driver::pages::space_reserve::SpaceReserve;
use crate::driver::wal::files::{SegmentJob, SegmentWorker, WalDirectory};
use crate::driver::workers::thread::Worker;
use crate::files::data_directory::hosted::HostedFiles;
use crate::files::data_directory::sync_directory;

/// The most threads that read WALs. The allocator keeps a few MiB for each, even after it has ended.
const READERS_MAX: usize = 8;

/// What a host starts from.
#[derive(Debug)]
pub struct HostWal {
    /// The contents of its WAL.
    pub recovered: RecoveredWal,
    /// Its groups that have files.
    pub stored_groups: Vec<HostedId>,
    /// The worker for its WAL's segments.
    pub segments: SegmentWorker,
}

/// Opens the WALs of all hosts.
pub struct HostWalReader<'a> {
    /// The configuration of core 0.
    pub config: &'a Config,
    /// Where the files are.
    pub files: &'a HostedFiles,
    /// The space reserve on the data directory's file system.
    pub space_reserve: &'a Arc<SpaceReserve>,
    /// The default keyspace's WAL, which host 0 shares.
    pub default_wal: &'a WalDirectory,
    /// The meta pages of the default keyspace.
    pub meta_pages: &'a [Option<Vec<u8>>; 2],
    /// The log.
    pub logger: &'a Logger,
}

impl HostWalReader<'_> {
    /// Returns each host's WAL, in the order of the hosts.
    ///
    /// # Errors
    /// A WAL is missing or corrupt, or the groups cannot be moved.
    pub fn open(&self) -> Result<Vec<HostWal>, StartError> {
        self.files.finish_removals()?;
        let hosts = self.config.hosting_cores().len() as u16;
        let mut wals = HostWals::new(self.config, self.files.stored_groups()?);
        let mut unread: BTreeSet<u16> = (0..hosts).chain(self.files.hosts_with_wals()?).collect();
        let mut directories = std::collections::BTreeMap::new();
        let mut moving_since = None;
        loop {
            for (host, directory, wal) in self.read_all(std::mem::take(&mut unread))? {
                directories.insert(host, directory);
                wals.insert(host, wal);
            }
            let tasks = wals.plan_round().map_err(|error| StartError::Shard(error.to_string()))?;
            if tasks.is_empty() {
                break;
            }
            moving_since.get_or_insert_with(|| {
                let message = "the number of cores has changed; moving keyspaces between WALs";
                self.logger.info(message, &[("cores", json!(self.config.cores))]);
                Instant::now()
            });
            for task in tasks {
                match task {
                    Task::Update(host, update) => {
                        let segments = self.worker(host, &directories[&host]);
                        perform(*update, segments, &self.files.wal_directory(host))
                            .map_err(|fault| self.cannot_move(host, &fault))?;
                        unread.insert(host);
                    }
                    Task::Remove(host) => self.files.remove_wal(host)?,
                }
            }
        }
        if let Some(since) = moving_since {
            let took = ("took-ms", json!(since.elapsed().as_millis()));
            self.logger.info("moved keyspaces between WALs", &[took]);
        }
        let finish = |((recovered, stored_groups), host)| HostWal {
            recovered,
            stored_groups,
            segments: self.worker(host, &directories[&host]),
        };
        Ok(wals.finish().into_iter().zip(0..).map(finish).collect())
    }

    /// Reads WALs in parallel. A host that has no directory needs no thread.
    fn read_all(&self, hosts: BTreeSet<u16>) -> Result<Vec<ReadWal>, StartError> {
        let is_parallel = |host: &u16| 0 < *host && self.files.wal_directory(*host).exists();
        let (parallel, mut here): (Vec<u16>, Vec<u16>) = hosts.into_iter().partition(is_parallel);
        let read = |hosts: &[u16]| hosts.iter().map(|host| self.read(*host)).collect::<Vec<_>>();
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for hosts in parallel.chunks(parallel.len().div_ceil(READERS_MAX).max(1)) {
                let thread = std::thread::Builder::new().name("read-wals".to_owned());
                match thread.spawn_scoped(scope, move || read(hosts)) {
                    Ok(thread) => threads.push(thread),
                    Err(_) => here.extend(hosts),
                }
            }
            let joined =
                threads.into_iter().flat_map(|it| it.join().expect("a panic ends the process"));
            read(&here).into_iter().chain(joined).collect()
        })
    }

    fn read(&self, host: u16) -> Result<ReadWal, StartError> {
        if host == 0 {
            let wal = RecoveredWal::read(self.config, self.default_wal, Some(self.meta_pages));
            let wal = wal.map_err(|error| StartError::Shard(error.with_remedy()))?;
            return Ok((host, self.default_wal.clone(), wal));
        }
        let path = self.files.wal_directory(host);
        let directory = WalDirectory::open_if_exists(&path, self.reserve(host).as_ref())
            .map_err(system("open a WAL directory"))?;
        // The core matters only for the ID of a new WAL, which a former host never gets.
        let core = self.config.hosting_cores().get(usize::from(host)).copied();
        let config = self.config.clone().on_core(core.unwrap_or(self.config.core));
        let wal = RecoveredWal::read(&config, &directory, None).map_err(|error| {
            StartError::Shard(format!("{}: {}", path.display(), error.with_remedy()))
        })?;
        Ok((host, directory, wal))
    }

    fn worker(&self, host: u16, directory: &WalDirectory) -> SegmentWorker {
        let worker = directory.worker(self.reserve(host));
        if host == 0 { worker } else { worker.of_host(self.files.marker(host)) }
    }

    /// The space reserve, if a host's WAL is on its disk or will be created there.
    fn reserve(&self, host: u16) -> Option<Arc<SpaceReserve>> {
        let path = self.files.wal_directory(host);
        self.space_reserve.if_same_disk(if path.exists() { &path } else { self.files.wal_base() })
    }

    fn cannot_move(&self, host: u16, fault: &Fault) -> StartError {
        StartError::Shard(format!(
            "cannot move keyspaces to {}: {fault}. No data is lost; correct that and start this \
             member again",
            self.files.wal_directory(host).display()
        ))
    }
}

type ReadWal = (u16, WalDirectory, RecoveredWal);

/// Performs the steps of an update on the calling thread.
fn perform(update: WalUpdate, mut segments: SegmentWorker, directory: &Path) -> Result<(), Fault> {
    let mut current = None;
    for step in update {
        match step {
            WalStep::Create(file) => current = Some(segments.create(file)?),
            WalStep::Write(write) => {
                let ready = current.as_ref().filter(|ready| ready.segment == write.segment);
                let ready = ready.expect("a write goes to the newest segment");
                ready.open.write_and_sync(&write)?;
                if syncs::are_skipped() {
                    // The entries' old copies are deleted next, and may have been durable.
                    let synced =
                        ready.open.file.sync_all().and_then(|()| sync_directory(directory));
                    synced.map_err(|error| Fault::WalSync { segment: write.segment.0, error })?;
                }
            }
            WalStep::Delete(segment) => drop(segments.work(SegmentJob::Delete { segment })?),
        }
    }
    Ok(())
}
