//! Who belongs to the group: the founding, and what was applied of it since.
//!
//! Invariants: the member records are the configuration, so the two never differ at an applied
//! index; before the founders are applied the configuration is the one the member was born with.
//! Source: replication.md, Membership; fact sheet of semantics, section 11.

pub(crate) mod cluster_version;
pub(crate) mod force;
pub(crate) mod mirror;

use api::{Command, Member};
use bytes::Bytes;
use engine::command;
use engine::page::map::PageMap;
use raft::{
    ChangeError, ChangeStep, Configuration, ConfigurationChange, MEMBERS_COUNT_MAX, ProposeError,
    ReplicaId, TransferError, Transition,
};
use serde_json::json;

use super::auth::Identity;
use super::write::add_gate::NotInLog;
use super::write::pending::Waiter;
use super::write::propose::encoded;
use super::{Replica, StartError};
use crate::bootstrap;
use crate::call::{MemberChange, MemberChangeKind, Origin, Outcome, ProposalClass, Unavailable};
use crate::config::{Config, InitialMember, MemberOrigin as Birth};
use crate::effect::{Effects, LogLevel};
use crate::peers::Peers;
use crate::wal::ShardWal;

/// A member counts as reachable when it is connected for so long: etcd's 5 s.
const CONNECTED_US_MIN: u64 = 5_000_000;
/// A learner may be promoted when it has this share of what the leader has, in percent.
const LEARNER_READY_PERCENT: u64 = 90;

impl<M: PageMap> Replica<M> {
    /// Reads who belongs to the group at a start.
    pub(crate) fn read_members(&mut self) -> Result<(), StartError> {
        self.members = self.engine.members().map_err(StartError::Members)?;
        let own = self.config.member_id;
        self.is_learner = self.members.iter().any(|member| member.id == own && member.is_learner);
        self.removed_ids = self.engine.removed_ids().map_err(StartError::Members)?;
        self.are_removals_told = self.told_removed_ids == self.removed_ids;
        Ok(())
    }

    /// An entry about members was applied: its pages are in memory.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_members_changed(&mut self) {
        self.read_members().expect("the records that an entry just changed are read");
        self.are_members_new = true;
        self.are_keyspaces_behind = true;
        self.following.on_members_changed();
    }

    /// Who is to be connected: the members as applied, before that those of the beginning.
    pub fn tell_members(&mut self, wal: &ShardWal, peers: &mut Peers, fx: &mut Effects) {
        if !self.are_removals_told {
            self.part_from_removed(wal, peers, fx);
        }
        if std::mem::take(&mut self.are_members_new) {
            self.set_members(peers);
        }
    }

    #[cold]
    #[inline(never)]
    fn set_members(&mut self, peers: &mut Peers) {
        if self.members.is_empty() {
            let (Birth::Initial { members } | Birth::Joined { members }) = &self.config.origin;
            let urls = members.iter().map(|member| (member.id, member.peer_urls.as_slice()));
            return peers.set_members(urls);
        }
        let urls = self.members.iter().map(|member| (member.id, member.peer_urls.as_slice()));
        peers.set_members(urls.chain(self.following.newcomers()));
    }

    /// Who was removed is parted from, and told so when it comes back; not before a restart here
    /// could forget that the removal is committed: who was told that somebody knows ends, and its
    /// vote with it, which this member would need to find out again.
    #[cold]
    #[inline(never)]
    fn part_from_removed(&mut self, wal: &ShardWal, peers: &mut Peers, fx: &mut Effects) {
        // The step that applies a removal writes down that it is committed.
        let note = || (wal.commit_record(), self.removed_ids.clone());
        let (note, removed_ids) = self.removals_noted.take().unwrap_or_else(note);
        if !wal.is_record_durable(note) {
            self.removals_noted = Some((note, removed_ids));
            return;
        }
        self.told_removed_ids = removed_ids;
        self.are_removals_told = self.told_removed_ids == self.removed_ids;
        peers.disconnect_removed(&self.told_removed_ids, fx);
    }

    /// Members that were removed, as far as they may be told, ascending.
    pub fn told_removed_ids(&self) -> &[u64] {
        &self.told_removed_ids
    }

    /// A change asked for by a client: checked as etcd does, then proposed.
    pub(crate) fn on_member_change(&mut self, origin: Origin, change: MemberChange, added: u64) {
        if let Err(why) = self.check_change(&change) {
            if let MemberChange::Promote { .. } = change {
                self.figures.on_promotion_refused(why);
            }
            return self.fail(origin, why);
        }
        let texts = |urls: &[String]| -> Vec<String> { urls.to_vec() };
        let (urls, is_learner) = match &change {
            MemberChange::Add { peer_urls, is_learner } => (texts(peer_urls), *is_learner),
            MemberChange::Update { peer_urls, .. } => (texts(peer_urls), false),
            MemberChange::Remove { .. } | MemberChange::Promote { .. } => (Vec::new(), false),
        };
        let peer_urls = urls.iter().map(String::as_str).collect();
        let command = match change {
            MemberChange::Add { .. } => {
                Command::MemberAdd { member_id: added, peer_urls, is_learner }
            }
            MemberChange::Update { id, .. } => Command::MemberUpdate { member_id: id, peer_urls },
            MemberChange::Remove { id } => Command::MemberRemove { member_id: id },
            MemberChange::Promote { id } => Command::MemberPromote { member_id: id },
        };
        let kind = match command {
            Command::MemberAdd { .. } => MemberChangeKind::Added { id: added },
            Command::MemberUpdate { .. } => MemberChangeKind::Updated,
            Command::MemberPromote { .. } => MemberChangeKind::Promoted,
            _ => MemberChangeKind::Removed,
        };
        let command = encoded(&command);
        // That root asked was seen to before; the members are not the store's.
        self.on_propose(origin, command, ProposalClass::Members(kind), &Identity::Member);
    }

    /// What etcd checks before it proposes, and after that how many learners there are; the rest is checked at
    /// apply.
    fn check_change(&self, change: &MemberChange) -> Result<(), Unavailable> {
        if let MemberChange::Remove { id: 0 } | MemberChange::Promote { id: 0 } = change {
            // Nobody has this id, and Raft takes no change that names it.
            return Err(Unavailable::MemberNotFound);
        }
        if let MemberChange::Promote { id } = change
            && self.is_leader()
            && self.lags_as_learner(*id)
        {
            // etcd asks this first. Who does not lead cannot know it: the leader says it at last.
            return Err(Unavailable::LearnerNotReady);
        }
        if self.config.raft.is_strict_reconfig {
            self.check_quorum(change)?;
        }
        if let MemberChange::Add { peer_urls, is_learner: true } = change
            && self.config.raft.learners_max <= self.learners_count()
        {
            // Who asks again because the answer was lost knows the first one by its URLs.
            let is_known = |member: &Member| member.peer_urls.iter().any(|u| peer_urls.contains(u));
            return Err(match self.members.iter().any(is_known) {
                true => Unavailable::PeerUrlExists,
                false => Unavailable::TooManyLearners,
            });
        }
        Ok(())
    }

    /// Whether enough members are there for a change.
    fn check_quorum(&self, change: &MemberChange) -> Result<(), Unavailable> {
        let started = |member: &&Member| !member.name.is_empty();
        let voters = || self.members.iter().filter(|member| !member.is_learner);
        match change {
            MemberChange::Add { is_learner, .. } => {
                let grown = voters().count() + 1;
                let started_count = voters().filter(started).count();
                let is_first_growth = started_count == 1 && grown == 2;
                if !is_learner && !is_first_growth && started_count < grown / 2 + 1 {
                    return Err(Unavailable::NotEnoughStarted);
                }
                // There has to be a quorum even if the new one, voter or not, never comes.
                if 1 < voters().count() && self.connected_count() < grown / 2 + 1 {
                    return Err(Unavailable::Unhealthy);
                }
            }
            MemberChange::Remove { id } => {
                if !voters().any(|member| member.id == *id) {
                    return Ok(());
                }
                if !self.is_enough_started_without(*id) {
                    return Err(Unavailable::NotEnoughStarted);
                }
                let count = voters().count() - 1;
                // Who is away may go. Who is here must not be missed by the others.
                let is_here =
                    *id == self.config.member_id || self.connected_since_us.contains_key(id);
                if is_here && self.connected_count() <= count / 2 + 1 {
                    return Err(Unavailable::Unhealthy);
                }
            }
            MemberChange::Promote { id } => {
                let promoted = |member: &&Member| member.id == *id;
                let is_learner = self.members.iter().find(promoted).is_some_and(|m| m.is_learner);
                // The promoted one counts as started: it has caught up, or is not promoted.
                let started_count = voters().filter(started).count() + 1;
                if is_learner && started_count < voters().count().div_ceil(2) + 1 {
                    return Err(Unavailable::NotEnoughStarted);
                }
            }
            MemberChange::Update { .. } => {}
        }
        Ok(())
    }

    /// Whether those who are left without a voter are a quorum if who never started never will.
    fn is_enough_started_without(&self, id: u64) -> bool {
        let left = self.members.iter().filter(|member| !member.is_learner && member.id != id);
        let (count, started) = (left.clone().count(), left.filter(|one| !one.name.is_empty()));
        0 < count && count / 2 < started.count()
    }

    /// Voters that this member reaches, itself among them.
    fn connected_count(&self) -> usize {
        let voters = self.members.iter().filter(|member| !member.is_learner);
        voters.filter(|member| self.is_connected(member.id)).count()
    }

    fn is_connected(&self, id: u64) -> bool {
        id == self.config.member_id
            || self
                .connected_since_us
                .get(&id)
                .is_some_and(|since_us| since_us + CONNECTED_US_MIN <= self.now_us)
    }

    /// Proposes a change of the configuration to this leader's own log.
    #[cold]
    #[inline(never)]
    pub(crate) fn append_change(&mut self, command: Bytes) -> Result<(), NotInLog> {
        let Some(change) = change_of(&command) else {
            unreachable!("a change of the configuration was decoded before");
        };
        if self.is_leader()
            && let Err(error) = self.check_as_leader(&change)
        {
            return Err(ProposeError::Change(error).into());
        }
        if self.is_leader() && self.is_too_early(&change) {
            return Err(NotInLog::TooEarly);
        }
        self.raft.propose_configuration(&change, command)?;
        Ok(())
    }

    /// What only a leader knows: how far a learner is, what the other keyspaces need, and what changed since
    /// the member that was asked looked.
    fn check_as_leader(&self, change: &ConfigurationChange) -> Result<(), ChangeError> {
        let ConfigurationChange::Change { steps, .. } = change else { return Ok(()) };
        match steps[..] {
            [ChangeStep::AddVoter(id)] if self.lags_as_learner(id.0) => {
                Err(ChangeError::Inconsistent)
            }
            [ChangeStep::Remove(id)] if self.is_needed_elsewhere(id.0) || self.is_missed(id) => {
                Err(ChangeError::NoVoters)
            }
            [ChangeStep::AddLearner(_)]
                if self.config.raft.learners_max <= self.learners_count() =>
            {
                Err(ChangeError::TooManyMembers)
            }
            _ => Ok(()),
        }
    }

    /// Whether a removal would leave too few who ever started.
    fn is_missed(&self, id: ReplicaId) -> bool {
        let is_voter = self.raft.configuration().voters.contains(&id);
        self.config.raft.is_strict_reconfig && is_voter && !self.is_enough_started_without(id.0)
    }

    fn learners_count(&self) -> usize {
        self.members.iter().filter(|member| member.is_learner).count()
    }

    /// What a client is told of a change that fits no configuration: not now, and not later either, but
    /// for a learner that catches up.
    pub(crate) fn refusal_of_change(&self, error: ChangeError, entry: &[u8]) -> Unavailable {
        match error {
            ChangeError::Inconsistent => Unavailable::LearnerNotReady,
            ChangeError::TooManyMembers => self.refusal_of_command(entry),
            ChangeError::InvalidReplica => Unavailable::MemberNotFound,
            ChangeError::NoVoters | ChangeError::AlreadyJoint | ChangeError::NotJoint => {
                Unavailable::NotEnoughStarted
            }
        }
    }

    /// The same where only the leader knows the reason: a change takes members away, or there are too many
    /// of them, and of learners there are seldom as many allowed as of all.
    pub(crate) fn refusal_of_command(&self, entry: &[u8]) -> Unavailable {
        match command::decode(entry) {
            Ok((_, Command::MemberRemove { .. })) => Unavailable::NotEnoughStarted,
            Ok((_, Command::MemberAdd { is_learner: true, .. }))
                if self.config.raft.learners_max < MEMBERS_COUNT_MAX =>
            {
                Unavailable::TooManyLearners
            }
            _ => Unavailable::TooManyMembers,
        }
    }

    /// Whether somebody belongs to the group, as applied.
    pub(crate) fn has_member(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    /// A learner that has not caught up; of any other member nothing is said here.
    pub(crate) fn lags_as_learner(&self, id: u64) -> bool {
        let id = ReplicaId(id);
        self.raft.configuration().learners.contains(&id) && !self.is_learner_ready(id)
    }

    fn is_learner_ready(&self, id: ReplicaId) -> bool {
        let status = self.raft.status();
        let learner = status.peers.iter().find(|peer| peer.id == id);
        learner
            .is_some_and(|peer| LEARNER_READY_PERCENT * status.last.index.0 <= 100 * peer.matched.0)
    }

    /// A change of the configuration was applied by the store: it takes effect now.
    #[cold]
    #[inline(never)]
    pub(crate) fn apply_configuration(&mut self, entry: &[u8], fx: &mut Effects) {
        if self.is_forcing {
            // Who votes stays as it is, but the next start counts on what is known to be committed.
            self.is_configuration_new = true;
            return;
        }
        let change = change_of(entry).expect("the store just applied it");
        if self.raft.apply_configuration(&change).is_err() {
            // Refused by Raft's own rules, which every replica checks alike.
            return;
        }
        self.is_configuration_new = true;
        let voters = self.raft.configuration().voters.len();
        let fields = vec![
            ("voters", json!(voters)),
            ("learners", json!(self.raft.configuration().learners.len())),
        ];
        let message = "the configuration of the cluster changed".to_string();
        fx.log(LogLevel::Info, message, fields);
        if self.removed_ids.contains(&self.config.member_id) {
            // It may be the only one to know that this is committed: who led then, or whose leader
            // forgot it in a restart. Who remains may need its vote to learn it.
            let is_anybody_left = self.raft.configuration().members().next().is_some();
            self.is_removal_known_here_only |= is_anybody_left;
            self.on_removed(fx);
        }
    }

    /// Hands leadership over because a client asked for it.
    pub(crate) fn on_move_leader(&mut self, origin: Origin, target: u64) {
        if !self.is_leader() {
            return self.fail(origin, Unavailable::NotLeader);
        }
        if target == self.config.member_id {
            return self.answer(origin, Outcome::Done);
        }
        match self.raft.transfer_leader(ReplicaId(target)) {
            // Whose disk is stuck just now is asked again.
            Ok(()) | Err(TransferError::TargetStuck) => {
                let deadline_us = self.now_us + self.request_timeout_us();
                self.moves.push((origin, target, deadline_us));
            }
            Err(_) => self.fail(origin, Unavailable::BadTransferee),
        }
    }

    /// A target may decline, or be too slow: it is asked again as long as the client waits.
    pub(crate) fn move_again(&mut self) {
        if self.raft.status().transfer_target.is_none()
            && let Some((_, target, _)) = self.moves.first()
        {
            let _ = self.raft.transfer_leader(ReplicaId(*target));
        }
    }

    /// Answers who waits for a transfer of leadership.
    pub(crate) fn run_moves(&mut self) {
        if !self.moves.is_empty() {
            self.answer_moves();
        }
    }

    #[cold]
    #[inline(never)]
    fn answer_moves(&mut self) {
        let leader = self.raft.soft_state().leader.map(|leader| leader.0);
        for (origin, target, deadline_us) in std::mem::take(&mut self.moves) {
            if leader == Some(target) {
                self.answer(origin, Outcome::Done);
            } else if deadline_us <= self.now_us {
                self.fail(origin, Unavailable::TransferTimedOut);
            } else {
                self.moves.push((origin, target, deadline_us));
            }
        }
    }

    /// Proposes the members that the cluster begins with.
    pub(crate) fn found_members(&mut self) {
        let alone = || InitialMember {
            id: self.config.member_id,
            name: self.config.name.clone(),
            peer_urls: self.config.peer_urls.clone(),
        };
        let members = match self.config.origin.clone() {
            // The others were left behind before this member received anything.
            _ if self.config.raft.is_force_new_cluster => vec![alone()],
            Birth::Initial { members } => members,
            // Who joins a cluster finds its members in what it is sent.
            Birth::Joined { .. } => return,
        };
        let is_proposed = self.propose_own(&bootstrap::members(&members), Waiter::Background);
        self.background.set_own_pending(is_proposed);
    }
}

/// The change that an entry asks for, if it is one of the configuration.
fn change_of(entry: &[u8]) -> Option<ConfigurationChange> {
    let (_, command) = command::decode(entry).ok()?;
    let step = match command {
        Command::MemberAdd { member_id, is_learner: true, .. } => {
            ChangeStep::AddLearner(ReplicaId(member_id))
        }
        Command::MemberAdd { member_id, .. } | Command::MemberPromote { member_id } => {
            ChangeStep::AddVoter(ReplicaId(member_id))
        }
        Command::MemberRemove { member_id } => ChangeStep::Remove(ReplicaId(member_id)),
        _ => return None,
    };
    Some(ConfigurationChange::Change { steps: vec![step], transition: Transition::Auto })
}

/// The configuration at an applied index with these member records.
pub(crate) fn configuration_of(config: &Config, members: &[Member]) -> Configuration {
    let mut configuration = Configuration::default();
    if members.is_empty()
        && let Birth::Initial { members } = &config.origin
    {
        configuration.voters = members.iter().map(|member| ReplicaId(member.id)).collect();
    }
    for member in members {
        let list = match member.is_learner {
            true => &mut configuration.learners,
            false => &mut configuration.voters,
        };
        list.push(ReplicaId(member.id));
    }
    configuration.voters.sort_unstable();
    assert!(configuration.learners.is_sorted(), "member records are read in order");
    configuration
}
