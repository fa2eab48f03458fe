//! Builds a shard from what its core has recovered from the disk.

use std::collections::BTreeSet;

use engine::page::map::PageMap;
use engine::wal::position::GroupId;
use engine::wal::record::Install;
use engine::wal::recovery::recover;
use engine::wal::source::SegmentSource;
use net::etcd::method::Method;

use super::{LocalReplica, Shard};
use crate::call::LeaderState;
use crate::config::{Config, DEFAULT_OWNER};
use crate::cross_core::{CrossCore, MemberWide};
use crate::hosted::{HostOptions, HostedGroups};
use crate::io_policy::Coalescing;
use crate::observer::Observer;
use crate::peers::Peers;
use crate::publisher::Publisher;
use crate::replica::{
    RecoveredGroup, RecoveredWal, Replica, StartError, WalFiles, choose_checkpoint,
};
use crate::session::counted::Counted;
use crate::session::{Context, SessionLayer};
use crate::wal::{GroupLog, GroupWal, ShardWal};

impl Shard {
    /// Opens the shard of a core that owns a keyspace. The caller must have synced every WAL
    /// segment and the page file.
    ///
    /// # Errors
    /// Returns [`StartError`] if the files are corrupt in a way that peers cannot repair. Nothing
    /// has been written then.
    pub fn open(
        config: Config,
        source: &impl SegmentSource,
        map: Box<dyn PageMap>,
        meta_pages: &[Option<Vec<u8>>; 2],
        now_us: u64,
    ) -> Result<Shard, StartError> {
        let recovered = RecoveredWal::read(&config, source, Some(meta_pages))?;
        Shard::open_with(config, (recovered, HostOptions::default()), map, meta_pages, now_us)
    }

    /// Like [`Shard::open`], for a WAL that has been read already.
    ///
    /// # Errors
    /// As for [`Shard::open`].
    pub fn open_with(
        config: Config,
        (mut recovered, options): (RecoveredWal, HostOptions),
        map: Box<dyn PageMap>,
        meta_pages: &[Option<Vec<u8>>; 2],
        now_us: u64,
    ) -> Result<Shard, StartError> {
        assert!(config.is_owner());
        let (id, unreadable) = (GroupId(config.group), recovered.unreadable);
        let explain = |error: StartError| error.explained(unreadable, meta_pages);
        let group = RecoveredGroup::from_wal(recovered.groups.get_mut(&id)).map_err(explain)?;
        let metadata = recovered.metadata.remove(&id).unwrap_or_default();
        let is_metadata_lost = recovered.is_metadata_lost;
        let mut shard = Shard::new(config.clone(), recovered, options);
        shard.wal.start();
        let mut log =
            GroupLog::new(&shard.wal, id.0, (group.last_index, group.hard_state), metadata);
        let mut wal = GroupWal { wal: &mut shard.wal, log: &mut log };
        if group.install.is_some() {
            // `Replica::recover` fails unless the snapshot's pages are in the page file.
            wal.append_installed();
        }
        let publisher = (!config.follows_default())
            .then(|| Publisher::new(config.hosting_cores().len(), group.hard_state.commit.0));
        let peers = Peers::new(&config, &wal, is_metadata_lost);
        let chosen = choose_checkpoint(meta_pages);
        let shared = &shard.sessions.context.memory.shared;
        let replica = Replica::recover((config, shared), map, chosen, group, &wal, now_us)
            .map_err(explain)?;
        shard.local = Some(LocalReplica { replica, log, peers, publisher });
        Ok(shard)
    }

    /// Creates the shard of a core that owns no keyspace and has no WAL yet.
    pub fn without_groups(config: Config) -> Shard {
        let recovered = RecoveredWal::fresh(&config);
        Shard::host(config, recovered, HostOptions::default())
    }

    /// Creates the shard of a core that owns no keyspace. It runs hosted groups, and forwards its
    /// connections' other calls.
    pub fn host(config: Config, recovered: RecoveredWal, options: HostOptions) -> Shard {
        assert!(!config.is_owner());
        Shard::new(config, recovered, options)
    }

    fn new(config: Config, mut recovered: RecoveredWal, options: HostOptions) -> Shard {
        let given = options.member.clone();
        let member = given.clone().unwrap_or_else(|| MemberWide::unlimited(config.keyspaces.len()));
        let hosted = (!config.follows_default())
            .then(|| Box::new(HostedGroups::new(&config, &member, &mut recovered, options)));
        let hosted_records = hosted.as_ref().map_or(0, |hosted| hosted.metadata_count());
        let mut wal = ShardWal::new(recovered.start, &config, hosted_records);
        if let Some(member) = &given {
            wal.share_budget(member, &config);
        }
        let core = config.core;
        let without_keyspace = usize::from(config.cores) - config.keyspaces.len();
        let forwarding_cores = if core == DEFAULT_OWNER { without_keyspace } else { 0 };
        let shared = CrossCore::new(member, &config);
        let sessions = SessionLayer::new(Context::new(config, shared, Method::ALL.len()));
        let (sent_leader, removed_from) = (LeaderState::default(), BTreeSet::new());
        Shard {
            sessions,
            coalescing: Coalescing::default(),
            observer: Observer::default(),
            counted: Counted::default(),
            busy: Default::default(),
            awake: Default::default(),
            local: None,
            wal,
            erasures: Default::default(),
            hosted,
            core,
            sent_leader,
            is_budget_shared: false,
            removed_from,
            forwarding_cores,
            stopping: None,
            is_stopped: false,
        }
    }
}

/// Returns the snapshot whose installation the WAL shows as unfinished. The caller must copy its
/// pages from the staging file before it opens the shard.
///
/// # Errors
/// Fails if the WAL cannot be read. [`Shard::open`] would fail too.
pub fn pending_install(
    source: &impl SegmentSource,
    group: u64,
) -> Result<Option<Install>, StartError> {
    let recovered = recover(&WalFiles::new(source)).map_err(StartError::Wal)?;
    Ok(recovered.groups.get(&GroupId(group)).and_then(|group| group.state.install))
}
