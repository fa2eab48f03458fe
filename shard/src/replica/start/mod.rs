//! From what the disk holds to a replica that goes on: newest valid meta page, then the WAL after
//! it, then consensus.
//!
//! Invariants: everything read here was synced again by the driver before (storage.md, WAL rule 4);
//! entries at or below the checkpoint are never applied again; a hole behind it refuses the start of
//! a single member, it is never skipped; the run number is durable before anything is answered, since it is
//! in the first frame.

pub(crate) mod error;
pub(crate) mod wal;

use std::collections::{BTreeMap, VecDeque};

use api::EventList;
use api::random::Random;
use engine::engine::{Engine, OpenError};
use engine::page::map::{Corruption, PageMap};
use engine::page::meta::{Meta, MetaCorrupt, SlotState, check_meta, choose_meta};
use engine::page::store::verify_checkpoint;
use engine::wal::record::{EntryId as WalEntryId, Install};
use engine::wal::recovered::RecoveredGroup as WalGroup;
use error::StartError;
use raft::{CampaignError, Entry, EntryId, HardState, Index, RaftNode, ReplicaId, Restored, Term};

use super::auth::Authenticator;
use super::background::Background;
use super::checkpoint::CheckpointState;
use super::checkpoint::comparison::Comparison;
use super::counters::PendingCounters;
use super::disk_health::Health;
use super::lease::clock::LeaseClock;
use super::lease::renewals::LeaseLog;
use super::membership::cluster_version::Versions;
use super::membership::configuration_of;
use super::membership::force::force;
use super::membership::mirror::Following;
use super::messages::Messages;
use super::read::queue::ReadQueue;
use super::repair::alarm::CorruptPages;
use super::repair::entry_server::EntriesAnswered;
use super::repair::log::LogRepair;
use super::repair::opening::{Consensus, Lack, Opening, open_store};
use super::repair::pages::PageRepair;
use super::repair::rollback::Rollback;
use super::snapshot::receiving::Receiving;
use super::snapshot::send::Sending;
use super::watch::Watches;
use super::write::add_gate::Growth;
use super::write::forward::Forwarding;
use super::write::pending::PendingProposals;
use super::write::preflight::LookAhead;
use super::{Outbox, Replica, Stage};
use crate::config::Config;
use crate::io_policy::{Overlap, Thrifty};
use crate::wal::{ShardWal, kind_from_number};

/// What recovery has of a group before its replica is made.
pub(crate) struct RecoveredGroup {
    pub hard_state: HardState,
    pub entries: Vec<Entry>,
    /// Index ranges that were synced and are lost.
    pub missing: Vec<(u64, u64)>,
    /// Log position of the older of the two checkpoints.
    pub older_index: u64,
    /// The entry before the first of `entries`, as far as the WAL says.
    pub log_base: EntryId,
    pub last_index: u64,
    pub last_term: u64,
    /// A received state whose copying is not known to be complete.
    pub install: Option<Install>,
}

impl RecoveredGroup {
    /// Takes a group out of what the WAL holds; `None` is a group that is being born.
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

    /// Whether everything that ever was committed here is in these entries.
    pub fn is_complete_log(&self) -> bool {
        let begins = self.entries.first().is_some_and(|first| first.index == Index(1));
        begins && self.older_index == 0 && self.missing.is_empty() && self.install.is_none()
    }
}

/// The checkpoint to start from.
pub(crate) enum CheckpointChoice {
    /// Nothing was ever written to the page file: the log says everything.
    NoneYet,
    /// The newest one whose meta page is whole, and the one before it if that is whole too.
    Newest(Box<Meta>, Option<Box<Meta>>),
    /// The first one was torn by a power cut, or broke later: it costs nothing as long as the log
    /// begins at the first entry.
    FirstCorrupt(MetaCorrupt),
    /// Both meta pages are broken.
    Corrupt(MetaCorrupt),
}

impl CheckpointChoice {
    /// Takes the older checkpoint if a root or a freelist page of the newest is corrupt and the log can
    /// rebuild the newest from it. Replay writes the same pages again, which repairs them.
    /// Returns that page.
    fn fall_back<M: PageMap>(&mut self, map: &M, group: &RecoveredGroup) -> Option<Corruption> {
        let CheckpointChoice::Newest(newest, Some(older)) = self else { return None };
        let corruption = verify_checkpoint(map, newest).err()?;
        let has_log = group.older_index <= older.applied_index
            && group.missing.iter().all(|(_, last)| *last <= older.applied_index);
        if !has_log || verify_checkpoint(map, older).is_err() {
            return None;
        }
        *self = CheckpointChoice::Newest(older.clone(), None);
        Some(corruption)
    }

    /// The meta page to open the store with, none for an empty one; or why this member's store is
    /// lost, given what its log holds.
    fn for_log(self, group: &RecoveredGroup) -> Result<Option<Meta>, StartError> {
        let meta = match self {
            CheckpointChoice::NoneYet => None,
            CheckpointChoice::Newest(meta, _) => Some(*meta),
            CheckpointChoice::FirstCorrupt(_) if group.is_complete_log() => None,
            CheckpointChoice::FirstCorrupt(broken) | CheckpointChoice::Corrupt(broken) => {
                return Err(StartError::Meta(broken));
            }
        };
        let checkpoint_index = meta.as_ref().map_or(0, |meta| meta.applied_index);
        if let Some(Install { last, .. }) = group.install
            && checkpoint_index < last.index
        {
            // Whoever opens the files copies what the side file holds before this.
            return Err(StartError::InstallLost { index: last.index });
        }
        match meta {
            None if 0 < group.older_index => Err(StartError::PagesLost),
            Some(_) if checkpoint_index < group.older_index => {
                // The newest meta page is broken, and the other one is from before a state that
                // was received: its pages were written over.
                let first_index = group.older_index + 1;
                Err(StartError::WalGap { checkpoint_index, first_index })
            }
            meta => Ok(meta),
        }
    }
}

/// What the two slots of the meta pages say.
pub(crate) fn choose_checkpoint(meta_pages: &[Option<Vec<u8>>; 2]) -> CheckpointChoice {
    let slot = |number: usize| meta_pages[number].as_deref().unwrap_or(&[]);
    if slot(0).is_empty() && slot(1).is_empty() {
        return CheckpointChoice::NoneYet;
    }
    let zeros = [0; engine::page::map::PAGE_SIZE_BYTES];
    let whole = |number: usize| if slot(number).is_empty() { &zeros[..] } else { slot(number) };
    match choose_meta(whole(0), whole(1)) {
        Ok(Some(meta)) => {
            let other = 1 - meta.slot();
            let older = check_meta(whole(other as usize), other);
            let older = older.filter(|older| older.interval + 1 == meta.interval);
            CheckpointChoice::Newest(Box::new(meta), older.map(Box::new))
        }
        Ok(None) => CheckpointChoice::NoneYet,
        Err(broken) if broken.slots.contains(&SlotState::NeverWritten) => {
            CheckpointChoice::FirstCorrupt(broken)
        }
        Err(broken) => CheckpointChoice::Corrupt(broken),
    }
}

impl<M: PageMap> Replica<M> {
    /// A replica that goes on from the checkpoint that was chosen and the WAL's `group`.
    pub fn recover(
        config: Config,
        map: M,
        mut chosen: CheckpointChoice,
        group: RecoveredGroup,
        incarnation: u64,
        wal: &ShardWal,
        now_us: u64,
    ) -> Result<Replica<M>, StartError> {
        // The members that a corrupt page, a store or entries could be fetched from.
        let met_ids: Vec<u64> = wal
            .metadata_records()
            .map(|(member, _)| member)
            .filter(|id| *id != config.member_id)
            .collect();
        let may_ask = !met_ids.is_empty() && !config.raft.is_force_new_cluster;
        let rebuilt = if may_ask { None } else { chosen.fall_back(&map, &group) };
        let (meta, lost) = match chosen.for_log(&group) {
            Ok(meta) => (meta, None),
            Err(error) if may_ask => (None, Some(error)),
            Err(error) => return Err(error),
        };
        let (mut engine, broken) = open_store(config.group, map, meta.as_ref())?;
        engine.respond_only_to(config.member_id, incarnation);
        let mut opening = None;
        let lack = match (lost, broken, &meta) {
            (Some(error), ..) => Some(Lack::Store(error.cause())),
            (None, Some(page), Some(meta)) if may_ask => {
                Some(Lack::Page { meta: Box::new(meta.clone()), page })
            }
            (None, Some(page), _) => {
                return Err(StartError::Pages(OpenError::Corruption(page)));
            }
            (None, None, _) => None,
        };
        let consensus = match lack {
            Some(lack) => {
                opening = Some(Box::new(Opening::new(lack, group, incarnation)));
                Consensus::placeholder(&config, incarnation)?
            }
            None => {
                let removed_ids = engine.removed_ids().map_err(StartError::Members)?;
                let has_others = met_ids.iter().any(|id| !removed_ids.contains(id));
                consensus(&config, &engine, meta.as_ref(), group, incarnation, has_others)?
            }
        };
        let Consensus { raft, mending, checkpoint } = consensus;
        let mut replica = Replica {
            raft,
            ready: None,
            now_us,
            tick_us: tick_us(&config),
            next_tick_us: now_us + tick_us(&config),
            pending: PendingProposals::new(config.member_id, incarnation, config.seed),
            committed: VecDeque::new(),
            events: EventList::default(),
            are_events_listed: false,
            reads: ReadQueue::default(),
            leases: LeaseClock::default(),
            lease_log: LeaseLog::default(),
            versions: Versions::default(),
            rollback: Rollback::new(&config, incarnation, wal),
            watches: Watches::new(config.clients.watch_progress_interval_us, now_us),
            checkpoint,
            background: Background::default(),
            outbox: Outbox::default(),
            stage: Stage::Starting,
            work_units_left: 0,
            next_publish_us: 0,
            needs_step: false,
            is_wal_full: false,
            scrub: meta.is_some().then(Box::default),
            look_ahead: LookAhead::default(),
            mending,
            entries_answered: EntriesAnswered::default(),
            messages: Messages::default(),
            sending: Sending::default(),
            receiving: Receiving::default(),
            installing: None,
            page_repair: PageRepair::default(),
            rewind: None,
            corrupt_pages: CorruptPages::at_start(rebuilt),
            outage: None,
            interrupted_backups: Vec::new(),
            are_leases_stale: false,
            opening,
            forwarding: Forwarding::default(),
            thrifty: Thrifty::default(),
            figures: PendingCounters::default(),
            health: Health::default(),
            comparison: Comparison::default(),
            has_appended: false,
            overlap: Overlap::default(),
            gate: Authenticator::default(),
            random: Random::new(config.seed ^ 0x6d65_6d62),
            started_us: now_us,
            lease_term: 0,
            moves: Vec::new(),
            growth: Growth::default(),
            connected_since_us: BTreeMap::new(),
            are_members_new: true,
            are_keyspaces_behind: true,
            following: Following::default(),
            keyspace_members: BTreeMap::new(),
            is_forcing: config.raft.is_force_new_cluster,
            removed_since_us: None,
            is_removal_known_here_only: false,
            is_configuration_new: false,
            members: Vec::new(),
            is_learner: false,
            removed_ids: Vec::new(),
            told_removed_ids: Vec::new(),
            are_removals_told: true,
            removals_noted: None,
            engine,
            config,
        };
        if replica.opening.is_none() {
            replica.read_members()?;
            replica.reset_watches();
        }
        Ok(replica)
    }
}

/// What goes on from an open store and what the WAL holds behind it. `has_others` if members were met
/// that the checkpoint may not know yet.
pub(crate) fn consensus<M: PageMap>(
    config: &Config,
    engine: &Engine<M>,
    meta: Option<&Meta>,
    group: RecoveredGroup,
    incarnation: u64,
    has_others: bool,
) -> Result<Consensus, StartError> {
    let applied_index = engine.applied_index();
    let entries = group.entries;
    if let Some(first) = entries.first()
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
        entries,
        log_base: group.log_base,
        incarnation,
    };
    if config.raft.is_force_new_cluster {
        force(config, &mut restored);
    }
    let is_alone = restored.configuration.voters == [ReplicaId(config.member_id)];
    let raft_config = raft_config(config, incarnation);
    // A hole that the checkpoint covers costs nothing.
    let hole = group.missing.iter().find(|(_, last)| applied_index < *last);
    if let Some((first_index, last_index)) = hole.copied()
        && (restored.configuration.voters.len() <= 1 && !has_others
            || config.raft.is_force_new_cluster)
    {
        // Nobody could be asked.
        return Err(StartError::WalCorrupt { first_index, last_index });
    }
    let last = EntryId { index: Index(group.last_index), term: Term(group.last_term) };
    let mending = LogRepair::begin(&mut restored, &raft_config, &group.missing, last).map(Box::new);
    let mut raft = RaftNode::new(raft_config, restored)
        .map_err(|error| StartError::Raft(error.to_string()))?;
    if is_alone && mending.is_none() {
        match raft.campaign() {
            // A change of members behind the checkpoint is applied first; then its turn comes.
            Ok(()) | Err(CampaignError::ConfigurationPending) => {}
            Err(error) => return Err(StartError::Raft(format!("{error:?}"))),
        }
    }
    let older_index = group.older_index.min(applied_index);
    let durable = WalEntryId { index: applied_index, term: engine.applied_term() };
    let meta_page = meta.map(Meta::encode);
    let checkpoint = CheckpointState::recovered(durable, older_index, meta_page, configuration);
    Ok(Consensus { raft, mending, checkpoint })
}

/// Raft's settings are in ticks of ten milliseconds, or of a heartbeat where that is shorter; and of so
/// little that election timeouts have many lengths to be drawn from.
fn tick_us(config: &Config) -> u64 {
    let of_election_us =
        (config.raft.election_timeout_us / TICKS_PER_ELECTION_MIN).max(TICK_US_MIN);
    config.raft.heartbeat_interval_us.min(of_election_us).min(TICK_US_MAX)
}

pub(crate) fn raft_config(config: &Config, incarnation: u64) -> raft::Config {
    let ticks = |us: u64| u32::try_from(us.div_ceil(tick_us(config))).unwrap_or(u32::MAX);
    let heartbeat_interval_ticks = ticks(config.raft.heartbeat_interval_us);
    raft::Config {
        election_timeout_ticks: ticks(config.raft.election_timeout_us)
            .max(heartbeat_interval_ticks + 1),
        heartbeat_interval_ticks,
        is_pre_vote: config.raft.is_pre_vote,
        // Nobody serves lease reads: no vote has to wait for a lease to end.
        restart_quiet_ticks: 0,
        seed: config.seed ^ incarnation ^ config.member_id.rotate_left(17),
        ..raft::Config::new(ReplicaId(config.member_id))
    }
}

/// Longest tick.
const TICK_US_MAX: u64 = 10_000;
/// Shortest tick but for a heartbeat that is shorter.
const TICK_US_MIN: u64 = 1_000;
const TICKS_PER_ELECTION_MIN: u64 = 50;
