//! Records which keyspaces exist in a simulator run, and what the administrator has requested, and
//! checks that the two agree.
//!
//! A request whose response was lost may take effect later, so the record takes the existing keyspaces
//! from the members themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::keyspace::{HostedId, KeyspaceRecord};

use crate::check::Violation;
use crate::plan::{FaultKind, Plan};

/// The keyspace that the bootstrap creates, in every fourth new cluster that has keyspaces.
pub fn first_keyspace(plan: &Plan) -> Option<String> {
    let is_new = plan.keyspaces.as_ref().is_some_and(|it| it.first_version.is_none());
    (is_new && !plan.is_standby && plan.seed % 4 == 1).then(|| "k0".to_owned())
}

/// The numbers of requests of one kind for one name.
#[derive(Clone, Copy, Debug, Default)]
pub struct Requests {
    /// Those that were sent and not refused.
    pub possible: usize,
    /// Those that succeeded.
    pub done: usize,
}

/// What the administrator has requested for one name.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs)]
pub struct Requested {
    pub creations: Requests,
    pub drops: Requests,
}

/// The keyspaces of a run, and the requests for them.
#[derive(Debug, Default)]
pub struct Keyspaces {
    /// Every keyspace that a member has run, by the index of its creation.
    known: BTreeMap<u64, Arc<KeyspaceRecord>>,
    /// The creation indexes of those whose files a member has begun to remove.
    dropped: BTreeSet<u64>,
    /// The creation indexes of those whose restore was given up.
    abandoned: BTreeSet<u64>,
    /// The requests, by name.
    pub requested: BTreeMap<String, Requested>,
    /// When authentication was turned on in the default keyspace, if it is certainly on now.
    pub protected_since_us: Option<u64>,
    /// The names whose last keyspace was certainly created while authentication was on.
    pub protected_names: BTreeSet<String>,
    /// Authentication reaches every keyspace from the start, and no fault can undo a change of it.
    pub is_protection_certain: bool,
    /// The names that may have been marked open.
    pub marked_names: BTreeSet<String>,
    /// A call that a keyspace has served although its credentials had ended.
    pub breach: Option<String>,
}

impl Keyspaces {
    /// Counts the bootstrap as one request for its keyspace. That succeeds, unless its leader `may_lack_space`.
    pub fn expect_first(&mut self, plan: &Plan, may_lack_space: bool) {
        let is_new = plan.keyspaces.as_ref().is_some_and(|it| it.first_version.is_none());
        self.is_protection_certain =
            is_new && !plan.has(FaultKind::Force) && !plan.has_corruption();
        let creations = Requests { possible: 1, done: usize::from(!may_lack_space) };
        let once = Requested { creations, ..Default::default() };
        self.requested.extend(first_keyspace(plan).map(|name| (name, once)));
    }

    /// Whether a member has run the keyspace that the entry at `index` created.
    pub fn is_known(&self, index: u64) -> bool {
        self.known.contains_key(&index)
    }

    /// Whether that keyspace was dropped.
    pub fn is_dropped(&self, index: u64) -> bool {
        self.dropped.contains(&index)
    }

    /// Whether an earlier keyspace had the same name as that one.
    pub fn has_reused_name(&self, index: u64) -> bool {
        let name = &self.known[&index].name;
        self.known.range(..index).any(|(_, earlier)| earlier.name == *name)
    }

    /// A member runs a new keyspace.
    pub fn on_created(&mut self, record: Arc<KeyspaceRecord>) {
        self.known.insert(record.created_index, record);
    }

    /// A member removes a group of the keyspace that the entry at `index` created.
    ///
    /// # Errors
    /// No client has asked for that.
    pub fn on_dropped(&mut self, index: u64) -> Result<(), Violation> {
        self.dropped.insert(index);
        let Some(KeyspaceRecord { name, .. }) = self.known.get(&index).map(Arc::as_ref) else {
            return Ok(());
        };
        if self.requested[name].drops.possible < self.count(name).1 {
            return Err(violation(format!("keyspace {name} is removed, but no client dropped it")));
        }
        Ok(())
    }

    /// A client gives up the restore of the keyspace that the entry at `index` created.
    pub fn on_abandoned(&mut self, index: u64) {
        self.abandoned.insert(index);
    }

    /// The name of a keyspace that must be dropped, because its restore was given up.
    pub fn abandoned(&self) -> Option<&str> {
        let index = self.abandoned.difference(&self.dropped).next()?;
        Some(&self.known[index].name)
    }

    /// How many keyspaces with this name were created, and how many were dropped.
    pub fn count(&self, name: &str) -> (usize, usize) {
        let named = self.known.values().filter(|record| record.name == name);
        (named.clone().count(), named.filter(|it| self.is_dropped(it.created_index)).count())
    }

    /// The keyspaces that have not been dropped.
    pub fn existing(&self) -> impl Iterator<Item = &Arc<KeyspaceRecord>> {
        self.known.values().filter(|record| !self.is_dropped(record.created_index))
    }

    /// The groups of those keyspaces.
    pub fn existing_groups(&self) -> Vec<HostedId> {
        self.existing().flat_map(|record| record.groups()).collect()
    }

    /// Checks the keyspaces at the end of a run.
    ///
    /// # Errors
    /// A request succeeded without taking effect, a keyspace exists that should not, or one was not protected.
    pub fn check(&self) -> Result<(), Violation> {
        self.breach.clone().map_or(Ok(()), |what| Err(violation(what)))?;
        for (name, Requested { creations, drops }) in &self.requested {
            let (created, dropped) = self.count(name);
            // A delayed drop may end a keyspace before any member runs it.
            let unseen = (creations.possible.saturating_sub(created))
                .min(drops.possible.saturating_sub(dropped));
            if creations.possible < created
                || created + unseen < creations.done
                || dropped + unseen < drops.done
            {
                return Err(violation(format!(
                    "{name} was created {created} and dropped {dropped} times, after the creations \
                     {creations:?} and the drops {drops:?}"
                )));
            }
        }
        let is_open = |it: &&Arc<KeyspaceRecord>| {
            self.protected_names.contains(&it.name) && it.root_password_hash.is_none()
        };
        match self.existing().find(is_open) {
            Some(open) => Err(violation(format!("{open:?} began without authentication"))),
            None => Ok(()),
        }
    }
}

fn violation(what: String) -> Violation {
    Violation::new("keyspaces", what)
}
