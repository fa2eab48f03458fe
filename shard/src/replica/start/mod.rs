//! Recovers a replica from its files at startup. It opens the newest valid checkpoint (the store as
//! written to disk at one log index), reads the later entries from the WAL, and creates the Raft
//! node.
//!
//! Invariants:
//! - The server syncs the files before this module reads them, so everything that is recovered
//!   survives the next crash.
//! - Entries that the checkpoint contains are never applied again.
//! - The WAL reaches the checkpoint, so that the next entry leaves no gap in it.
//! - If entries after the checkpoint are missing from the WAL, the replica fetches them from peers
//!   or refuses to start. It never skips them.
//!
//! Source: docs/design/storage.md.

mod checkpoint;
pub(super) mod error;
pub(super) mod wal;

pub(crate) use checkpoint::{CheckpointChoice, choose_checkpoint};
use engine::engine::{Engine, OpenError};
use engine::page::map::PageMap;
use engine::page::meta::Meta;
use engine::wal::record::{EntryId as WalEntryId, Install};
use engine::wal::recovered::RecoveredGroup as WalGroup;
use error::StartError;
use raft::{CampaignError, Entry, EntryId, HardState, Index, RaftNode, ReplicaId, Restored, Term};

use super::membership::force::{force, lacks_data};
use super::repair::Repair;
use super::repair::log::LogRepair;
use super::repair::opening::{Missing, Opening, open_store};
use super::repair::scrub::PageScrub;
use super::state::context::Context;
use super::state::durable::Durable;
use super::state::members::{Members, configuration_of};
use super::state::store_state::StoreState;
use crate::config::{Config, MemberOrigin};
use crate::cross_core::CrossCore;
use crate::wal::{GroupWal, kind_from_number};

/// What WAL recovery found for one group.
pub(crate) struct RecoveredGroup {
    pub hard_state: HardState,
    pub entries: Vec<Entry>,
    /// Index ranges that were synced and are lost.
    pub missing: Vec<(u64, u64)>,
    /// The log index of the older of the two checkpoints.
    pub older_index: u64,
    /// The entry before the first of `entries`, if the WAL records it.
    pub log_base: EntryId,
    pub last_index: u64,
    pub last_term: u64,
    /// A received snapshot whose installation may be incomplete.
    pub install: Option<Install>,
}

impl RecoveredGroup {
    /// Takes one group's data from the recovered WAL. `None` stands for a new group.
    pub fn from_wal(group: Option<&mut WalGroup>) -> Result<RecoveredGroup, StartError> {
        let Some(group) = group else {
            let hard_state = HardState::default();
            return Ok(RecoveredGroup {
                hard_state,
                entries: Vec::new(),
                missing: Vec::new(),
                older_index: 0,
                log_base: EntryId::default(),
                last_index: 0,
                last_term: 0,
                install: None,
            });
        };
        let state = &group.state;
        if state.is_corrupt {
            return Err(StartError::HardStateLost);
        }
        let hard_state = HardState {
            term: Term(state.hard_state.term),
            vote: (state.hard_state.vote != 0).then_some(ReplicaId(state.hard_state.vote)),
            commit: Index(state.hard_state.commit),
        };
        let older_index = state.checkpoint.index;
        let last_index = state.last.index;
        let install = state.install;
        let missing = group.missing.clone();
        let last_term = state.last.term;
        let state = state.clone();
        let entries = std::mem::take(&mut group.entries);
        let entries = entries.into_iter().map(|entry| {
            let kind = kind_from_number(entry.kind)
                .ok_or(StartError::UnknownEntry { index: entry.index })?;
            let (term, index) = (Term(entry.term), Index(entry.index));
            Ok(Entry { term, index, kind, data: entry.data })
        });
        let entries = entries.collect::<Result<Vec<_>, StartError>>()?;
        let log_base = EntryId { index: Index(older_index), term: Term(state.checkpoint.term) };
        Ok(RecoveredGroup {
            hard_state,
            entries,
            missing,
            older_index,
            log_base,
            last_index,
            last_term,
            install,
        })
    }

    /// Whether the entries include everything that this member ever committed.
    pub fn is_complete_log(&self) -> bool {
        let begins = self.entries.first().is_some_and(|first| first.index == Index(1));
        begins && self.older_index == 0 && self.missing.is_empty() && self.install.is_none()
    }
}

/// The Raft node that follows from an open store and its log.
pub(super) struct RecoveredRaft {
    pub raft: RaftNode,
    pub log_repair: Option<Box<LogRepair>>,
    pub durable: Durable,
}

impl RecoveredRaft {
    /// Stands in until the store is open. It is never stepped.
    pub fn placeholder(config: &Config, incarnation: u64) -> Result<RecoveredRaft, StartError> {
        let configuration = configuration_of(config, &[]);
        let restored = Restored { configuration, incarnation, ..Restored::default() };
        let raft = RaftNode::new(raft_config(config, incarnation), restored)
            .map_err(|error| StartError::Raft(error.to_string()))?;
        Ok(RecoveredRaft { raft, log_repair: None, durable: Durable::default() })
    }

    /// `has_met_peers` says that the WAL records peers, which the checkpoint may not know yet.
    fn new(
        config: &Config,
        engine: &Engine,
        meta: Option<&Meta>,
        group: RecoveredGroup,
        incarnation: u64,
        has_met_peers: bool,
    ) -> Result<RecoveredRaft, StartError> {
        let applied_index = engine.applied_index();
        if let Some(first) = group.entries.first()
            && group.missing.is_empty()
            && applied_index + 1 < first.index.0
        {
            let (checkpoint_index, first_index) = (applied_index, first.index.0);
            return Err(StartError::WalGap { checkpoint_index, first_index });
        }
        let members = engine.members().map_err(StartError::Members)?;
        let configuration = configuration_of(config, &members);
        let mut restored = Restored {
            hard_state: group.hard_state,
            applied: EntryId { index: Index(applied_index), term: Term(engine.applied_term()) },
            configuration: configuration.clone(),
            entries: group.entries,
            log_base: group.log_base,
            incarnation,
        };
        if config.raft.is_force_new_cluster {
            force(config, &mut restored);
        }
        let is_alone = restored.configuration.voters == [ReplicaId(config.member_id)];
        let raft_config = raft_config(config, incarnation);
        // A hole that the checkpoint covers does not matter.
        let hole = group.missing.iter().find(|(_, last)| applied_index < *last);
        let has_peers = 1 < restored.configuration.voters.len() || has_met_peers;
        if let Some((first_index, last_index)) = hole.copied()
            && (!has_peers || config.raft.is_force_new_cluster)
        {
            return Err(StartError::WalCorrupt { first_index, last_index });
        }
        let last = EntryId { index: Index(group.last_index), term: Term(group.last_term) };
        let log_repair =
            LogRepair::begin(&mut restored, &raft_config, &group.missing, last).map(Box::new);
        let changes_members =
            restored.entries.iter().any(|entry| entry.kind == raft::EntryKind::ConfigChange);
        let mut raft = RaftNode::new(raft_config, restored)
            .map_err(|error| StartError::Raft(error.to_string()))?;
        if is_alone && log_repair.is_none() {
            match raft.campaign() {
                // A membership change after the checkpoint is applied first, and it campaigns then.
                Ok(()) | Err(CampaignError::ConfigurationPending) => {}
                Err(error) => return Err(StartError::Raft(format!("{error:?}"))),
            }
        }
        let last = WalEntryId { index: applied_index, term: engine.applied_term() };
        let older_index = group.older_index.min(applied_index);
        let mut durable = Durable::new(last, older_index, meta.map(Meta::encode), configuration);
        if changes_members {
            // A single member may be about to apply an addition again, whose member needs these entries.
            durable.keep_log();
        }
        Ok(RecoveredRaft { raft, log_repair, durable })
    }
}

/// Opens the store at the chosen checkpoint, and restores Raft from `group`. If the store is corrupt
/// and there are peers to repair it from, the result is in the state `Opening`.
pub(super) fn open(
    (config, shared): (Config, &CrossCore),
    map: Box<dyn PageMap>,
    mut chosen: CheckpointChoice,
    group: RecoveredGroup,
    incarnation: u64,
    wal: &GroupWal<'_>,
    now_us: u64,
) -> Result<Context, StartError> {
    // A hosted group records a peer only with its first watermark.
    let (MemberOrigin::Initial { members } | MemberOrigin::Joined { members }) = &config.origin;
    let first_members = members.iter().map(|member| member.id).filter(|_| config.hosted.is_some());
    let peer_ids: Vec<u64> = wal
        .metadata_records()
        .map(|(member, _)| member)
        .chain(first_members)
        .filter(|id| *id != config.member_id)
        .collect();
    let can_repair = !peer_ids.is_empty() && !config.raft.is_force_new_cluster;
    let rebuilt = if can_repair { None } else { chosen.fall_back(&*map, &group) };
    let (meta, lost) = match chosen.for_log(&group) {
        Ok(meta) => (meta, None),
        Err(error) if can_repair => (None, Some(error)),
        Err(error) => return Err(error),
    };
    let (last_index, checkpoint_index) =
        (group.last_index, meta.as_ref().map_or(0, |meta| meta.applied_index));
    if last_index < checkpoint_index {
        return Err(StartError::WalBehind { checkpoint_index, last_index });
    }
    let (mut engine, corruption) = open_store(config.group, map, meta.as_ref())?;
    engine.respond_only_to(config.member_id, incarnation);
    let needed = match (lost, corruption, &meta) {
        (Some(error), ..) => Some(Missing::Store(error.to_string())),
        (None, Some(page), Some(meta)) if can_repair => {
            Some(Missing::Page { meta: Box::new(meta.clone()), page })
        }
        (None, Some(page), _) => return Err(StartError::Pages(OpenError::Corruption(page))),
        (None, None, _) => None,
    };
    let mut members = Members::new(&config);
    let (store, recovered) = match needed {
        Some(needed) => {
            let opening = Opening::new(needed, group, incarnation);
            (StoreState::Opening(opening), RecoveredRaft::placeholder(&config, incarnation)?)
        }
        None => {
            members.load(&engine, config.member_id).map_err(StartError::Members)?;
            if lacks_data(&config, &members, &group.entries) {
                return Err(StartError::NeverReceived);
            }
            let has_met_peers = peer_ids.iter().any(|id| !members.was_removed(*id));
            let recovered = RecoveredRaft::new(
                &config,
                &engine,
                meta.as_ref(),
                group,
                incarnation,
                has_met_peers,
            )?;
            (StoreState::Open, recovered)
        }
    };
    let scrub = PageScrub::new(&config, meta.is_none(), now_us);
    let RecoveredRaft { raft, log_repair, durable } = recovered;
    let repair = Repair::new(log_repair, scrub, rebuilt);
    Ok(Context::new((config, shared), raft, (engine, store), durable, members, repair, now_us))
}

/// Restores Raft for a start that waited for its peers, now that the store is open.
pub(super) fn continue_from(
    cx: &mut Context,
    meta: &Meta,
    group: RecoveredGroup,
    incarnation: u64,
) -> Result<(), StartError> {
    let recovered =
        RecoveredRaft::new(&cx.config, &cx.engine, Some(meta), group, incarnation, true)?;
    (cx.raft, cx.durable) = (recovered.raft, recovered.durable);
    cx.repair.on_log_recovered(recovered.log_repair);
    Ok(())
}

fn raft_config(config: &Config, incarnation: u64) -> raft::Config {
    let ticks = |us: u64| u32::try_from(us.div_ceil(config.raft.tick_us())).unwrap_or(u32::MAX);
    let heartbeat_interval_ticks = ticks(config.raft.heartbeat_interval_us);
    raft::Config {
        election_timeout_ticks: ticks(config.raft.election_timeout_us)
            .max(heartbeat_interval_ticks + 1),
        heartbeat_interval_ticks,
        is_pre_vote: config.raft.is_pre_vote,
        seed: config.seed ^ incarnation ^ config.member_id.rotate_left(17),
        uncommitted_size_bytes_max: config.storage.uncommitted_bytes_max(),
        unapplied_size_bytes_max: config.storage.unapplied_bytes_max(),
        ..raft::Config::new(ReplicaId(config.member_id))
    }
}
