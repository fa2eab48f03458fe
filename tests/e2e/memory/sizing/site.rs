//! A member on a volume of its own, with a keyspace that has one shard per core, and what it uses.

use std::path::{Path, PathBuf};

use corestone_client::{Error, RangeRequest, ShardedClient};
use kit::process::{IoDriver, Member, Mount, Program};
use kit::runtime::block_on;
use kit::tool::{Outcome, Tool};
use kit::wait::Wait;
use shard::resource_plan::ResourcePlan;

use crate::TIMEOUT;

const WRITERS: usize = 32;
const VALUE_BYTES: usize = 100_000;
/// The writers overwrite this many keys.
pub const KEYS: usize = 8 * WRITERS;
/// The size of one pass over them.
pub const PASS_BYTES: u64 = (KEYS * VALUE_BYTES) as u64;

pub struct Site {
    /// It is unmounted before the member's directory is removed.
    _mount: Mount,
    pub member: Member,
    pub plan: ResourcePlan,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub wal_bytes: u64,
    pub heap_bytes: u64,
    pub files: u64,
    pub threads: u64,
}

impl Site {
    /// The member has the smallest memory budget that the plan allows, and is not started.
    pub fn new(cores: u64, volume_mib: u64) -> Option<Site> {
        let plan = ResourcePlan {
            volume_bytes: volume_mib << 20,
            groups: cores,
            ..ResourcePlan::of_cores(cores)
        };
        let mut member = Member::unstarted(
            &Program::Corestone(IoDriver::Auto),
            &["--election-timeout=10000", "--warning-unary-request-duration=1m"],
        );
        member.add_flag(&format!("--cores={cores}"));
        member.add_flag(&format!("--memory-budget-bytes={}", plan.memory_bytes_busy()));
        member
            .add_flag(&format!("--space-reserve-bytes={}", (plan.volume_bytes / 8).min(96 << 20)));
        std::fs::create_dir(member.data_directory()).unwrap();
        let mount = Mount::tmpfs(&format!("{volume_mib}m"), &member.data_directory())?;
        Some(Site { _mount: mount, member, plan })
    }

    /// Starts the member, and waits until every shard serves.
    pub fn serving(cores: u64, volume_mib: u64) -> Option<Site> {
        let mut site = Site::new(cores, volume_mib)?;
        site.member.restart();
        ctl(&site.member, &format!("keyspace create wide --shards={cores}")).unwrap();
        assert_eq!(count_keys(&site.member), 0);
        Some(site)
    }

    pub fn usage(&self) -> Usage {
        let is_wal =
            |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().starts_with("wal-");
        let segments =
            entries(&self.member.data_directory()).filter(is_wal).flat_map(|wal| entries(&wal));
        Usage {
            wal_bytes: segments.filter_map(|file| file.metadata().ok()).map(|it| it.len()).sum(),
            heap_bytes: self.status("RssAnon:") << 10,
            files: files_of(&self.member),
            threads: self.status("Threads:"),
        }
    }

    /// A number in /proc/PID/status.
    pub fn status(&self, name: &str) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.member.process_id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        line.expect("the member is running").trim().trim_end_matches(" kB").parse().unwrap()
    }

    /// Overwrites all keys and compacts, for as long as `goes_on` says of the number of passes. Returns
    /// the highest use of each resource.
    pub fn overwrite(&self, goes_on: impl Fn(u64) -> bool) -> Usage {
        let mut peak = Usage::default();
        block_on(async {
            let client = connect(&self.member).await;
            for _ in (0..).take_while(|passes| goes_on(*passes)) {
                put_all(&client).await.unwrap();
                let usage = self.usage();
                peak = Usage {
                    wal_bytes: peak.wal_bytes.max(usage.wal_bytes),
                    heap_bytes: peak.heap_bytes.max(usage.heap_bytes),
                    files: peak.files.max(usage.files),
                    threads: peak.threads.max(usage.threads),
                };
                let cursor = client.range(all_keys()).await.unwrap().cursor;
                client.compact(&cursor).await.unwrap();
            }
        });
        peak
    }
}

pub async fn put_all(client: &ShardedClient) -> Result<(), Error> {
    let write = |writer| {
        let (client, value) = (client.clone(), vec![7; VALUE_BYTES]);
        async move {
            for key in (writer..KEYS).step_by(WRITERS) {
                client.put(key.to_string(), &value).await?;
            }
            Ok(())
        }
    };
    crate::all((0..WRITERS).map(write)).await.into_iter().collect()
}

pub async fn connect(member: &Member) -> ShardedClient {
    let options = crate::capped::patient_options(member);
    ShardedClient::connect(options.in_keyspace("wide")).await.unwrap()
}

fn all_keys() -> RangeRequest<'static> {
    RangeRequest { key: b"\0", range_end: b"\0", count_only: true, ..RangeRequest::default() }
}

pub fn count_keys(member: &Member) -> usize {
    block_on(async { connect(member).await.range(all_keys()).await.unwrap().count as usize })
}

/// Returns the standard error of `corestone ctl`.
pub fn ctl(member: &Member, words: &str) -> Result<String, String> {
    let Outcome { code, stderr, .. } = Tool::ctl_within(member, TIMEOUT).run(words);
    if code == 0 { Ok(stderr) } else { Err(stderr) }
}

pub fn files_of(member: &Member) -> u64 {
    entries(Path::new(&format!("/proc/{}/fd", member.process_id()))).count() as u64
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
}

pub const WAIT: Wait = Wait::up_to(TIMEOUT.saturating_mul(2));
