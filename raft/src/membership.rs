//! Configuration changes: computes and validates the voters and learners that result from a change,
//! either directly or through a joint configuration.
//!
//! Invariants:
//! - The result depends only on the configuration and the change, so it is the same on every
//!   replica.
//! - A refused change has no effect.
//! - The lists of a configuration are sorted, and no replica is both a voter and a learner.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", chapter 4;
//! docs/design/replication.md.

use crate::error::ChangeError;
use crate::quorum::MEMBERS_COUNT_MAX;
use crate::types::{Configuration, ReplicaId};

/// A change of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigurationChange {
    /// Adds, removes, promotes or demotes members.
    Change {
        /// The steps, applied in order.
        steps: Vec<ChangeStep>,
        /// Whether the change goes through a joint configuration.
        transition: Transition,
    },
    /// Leaves a joint configuration. Its log entry has no data.
    LeaveJoint,
}

/// One step of a change. A step that is already satisfied has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ChangeStep {
    /// Adds a voter, or promotes a learner.
    AddVoter(ReplicaId),
    /// Adds a learner, or demotes a voter.
    AddLearner(ReplicaId),
    /// Removes a voter or a learner.
    Remove(ReplicaId),
}

/// Whether a change goes through a joint configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Transition {
    /// Use a joint configuration only if more than one voter changes. The leader leaves it
    /// automatically.
    #[default]
    Auto,
    /// Always use a joint configuration. The leader leaves it automatically.
    JointAutoLeave,
    /// Always use a joint configuration. The caller proposes to leave it.
    JointExplicit,
}

impl Configuration {
    /// A configuration with these voters and no learners.
    pub fn of_voters(voters: impl IntoIterator<Item = ReplicaId>) -> Configuration {
        let mut configuration = Configuration::default();
        for id in voters {
            insert(&mut configuration.voters, id);
        }
        configuration
    }

    /// Whether this is a joint configuration, in which decisions need two majorities.
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// Returns the configuration that results from `change`.
    ///
    /// # Errors
    /// [`ChangeError`] if the change is not valid for this configuration.
    pub fn changed(&self, change: &ConfigurationChange) -> Result<Configuration, ChangeError> {
        let changed = match change {
            ConfigurationChange::LeaveJoint => self.left_joint()?,
            ConfigurationChange::Change { steps, transition } => {
                self.entered(steps, *transition)?
            }
        };
        check_configuration(&changed)?;
        if changed.voters.is_empty() { Err(ChangeError::NoVoters) } else { Ok(changed) }
    }

    fn left_joint(&self) -> Result<Configuration, ChangeError> {
        if !self.is_joint() {
            return Err(ChangeError::NotJoint);
        }
        let mut left = self.clone();
        left.voters_outgoing.clear();
        left.is_auto_leave = false;
        for id in std::mem::take(&mut left.learners_next) {
            insert(&mut left.learners, id);
        }
        Ok(left)
    }

    fn entered(
        &self,
        steps: &[ChangeStep],
        transition: Transition,
    ) -> Result<Configuration, ChangeError> {
        if self.is_joint() {
            return Err(ChangeError::AlreadyJoint);
        }
        let mut simple = self.clone();
        simple.apply_steps(steps)?;
        let changed_count = difference_count(&self.voters, &simple.voters)
            + difference_count(&simple.voters, &self.voters);
        if transition == Transition::Auto && changed_count <= 1 {
            return Ok(simple);
        }
        let mut joint = self.clone();
        joint.voters_outgoing.clone_from(&self.voters);
        joint.is_auto_leave = transition != Transition::JointExplicit;
        joint.apply_steps(steps)?;
        Ok(joint)
    }

    fn apply_steps(&mut self, steps: &[ChangeStep]) -> Result<(), ChangeError> {
        for step in steps {
            let (ChangeStep::AddVoter(id) | ChangeStep::AddLearner(id) | ChangeStep::Remove(id)) =
                *step;
            if id == ReplicaId(0) {
                return Err(ChangeError::InvalidReplica);
            }
            remove(&mut self.voters, id);
            remove(&mut self.learners, id);
            remove(&mut self.learners_next, id);
            match step {
                ChangeStep::AddVoter(_) => insert(&mut self.voters, id),
                // The replica still votes in the outgoing half, so it becomes a learner only when
                // the joint configuration is left.
                ChangeStep::AddLearner(_) if contains(&self.voters_outgoing, id) => {
                    insert(&mut self.learners_next, id);
                }
                ChangeStep::AddLearner(_) => insert(&mut self.learners, id),
                ChangeStep::Remove(_) => {}
            }
        }
        Ok(())
    }

    /// The number of items that [`Configuration::members`] yields.
    pub fn members_count(&self) -> usize {
        let lists = [&self.voters, &self.voters_outgoing, &self.learners, &self.learners_next];
        lists.map(Vec::len).into_iter().sum()
    }

    /// All voters and learners. In a joint configuration, a replica may appear more than once.
    pub fn members(&self) -> impl Iterator<Item = ReplicaId> {
        let lists = [&self.voters, &self.voters_outgoing, &self.learners, &self.learners_next];
        lists.into_iter().flatten().copied()
    }
}

/// Whether `id` is a voter in either half of the configuration.
pub(crate) fn is_voter(configuration: &Configuration, id: ReplicaId) -> bool {
    contains(&configuration.voters, id) || contains(&configuration.voters_outgoing, id)
}

/// Checks that valid changes could have produced the configuration. An empty configuration is valid
/// too: it belongs to a replica that does not know its group yet.
pub(crate) fn check_configuration(configuration: &Configuration) -> Result<(), ChangeError> {
    let Configuration { voters, voters_outgoing, learners, learners_next, is_auto_leave } =
        configuration;
    let member_count = voters.len() + voters_outgoing.len() + learners.len();
    if 2 * MEMBERS_COUNT_MAX < member_count {
        return Err(ChangeError::TooManyMembers);
    }
    for list in [voters, voters_outgoing, learners, learners_next] {
        if MEMBERS_COUNT_MAX < list.len() {
            return Err(ChangeError::TooManyMembers);
        }
        if list.first() == Some(&ReplicaId(0)) {
            return Err(ChangeError::InvalidReplica);
        }
        if !list.is_sorted_by(|before, after| before < after) {
            return Err(ChangeError::Inconsistent);
        }
    }
    if voters.is_empty() && 0 < configuration.members().count() {
        return Err(ChangeError::NoVoters);
    }
    let is_learner_voter = learners.iter().any(|id| is_voter(configuration, *id));
    let is_next_wrong =
        learners_next.iter().any(|id| contains(voters, *id) || !contains(voters_outgoing, *id));
    let is_leave_wrong = *is_auto_leave && voters_outgoing.is_empty();
    if is_learner_voter || is_next_wrong || is_leave_wrong {
        return Err(ChangeError::Inconsistent);
    }
    Ok(())
}

fn contains(list: &[ReplicaId], id: ReplicaId) -> bool {
    list.binary_search(&id).is_ok()
}

fn insert(list: &mut Vec<ReplicaId>, id: ReplicaId) {
    if let Err(slot) = list.binary_search(&id) {
        list.insert(slot, id);
    }
}

fn remove(list: &mut Vec<ReplicaId>, id: ReplicaId) {
    if let Ok(slot) = list.binary_search(&id) {
        list.remove(slot);
    }
}

fn difference_count(from: &[ReplicaId], without: &[ReplicaId]) -> usize {
    from.iter().filter(|id| !contains(without, **id)).count()
}
