//! Checks the cluster's membership at the end of a simulator run. It must match the changes that
//! were confirmed to the operator, the simulated client that adds and removes members. All members
//! must agree on it, joining members must have been promoted, and removed members must have exited.
//!
//! A change with an unknown outcome is accepted whether or not it took effect.

use std::collections::BTreeSet;

use api::Member;

use super::history::Violation;

const CHECK: &str = "members";

/// The membership changes that the operator requested, and what it knows of their outcomes.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// Initial members, and members whose addition was confirmed.
    added: BTreeSet<u64>,
    /// Those of them that the cluster must promote by itself.
    joined: BTreeSet<u64>,
    /// Members whose removal was confirmed.
    removed: BTreeSet<u64>,
    /// Members whose removal has an unknown outcome.
    maybe_removed: BTreeSet<u64>,
    /// The number of additions with an unknown outcome.
    unknown_additions: usize,
}

/// One member's view of the membership at the end of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The member's ID.
    pub id: u64,
    /// The voters, in ascending order.
    pub voters: Vec<u64>,
    /// The learners.
    pub learners: Vec<u64>,
}

impl Ledger {
    /// A ledger for a cluster with these initial members.
    pub fn new(initial_ids: &[u64]) -> Ledger {
        Ledger { added: initial_ids.iter().copied().collect(), ..Ledger::default() }
    }

    /// Records a confirmed addition.
    pub fn on_added(&mut self, id: u64) {
        assert!(self.added.insert(id), "member {id:x} was added twice");
    }

    /// Records the confirmed addition of a joining member.
    pub fn on_joined(&mut self, id: u64) {
        self.on_added(id);
        self.joined.insert(id);
    }

    /// Whether a member was added as a joining one.
    pub fn has_joined(&self, id: u64) -> bool {
        self.joined.contains(&id)
    }

    /// Records a confirmed removal.
    pub fn on_removed(&mut self, id: u64) {
        self.removed.insert(id);
        self.maybe_removed.remove(&id);
    }

    /// Records a removal with an unknown outcome.
    pub fn on_removal_unknown(&mut self, id: u64) {
        if !self.removed.contains(&id) {
            self.maybe_removed.insert(id);
        }
    }

    /// Records an addition with an unknown outcome.
    pub fn on_addition_unknown(&mut self) {
        self.unknown_additions += 1;
    }

    /// Whether some removal may have taken effect, or still may, without having been confirmed.
    pub fn has_unknown_removals(&self) -> bool {
        !self.maybe_removed.is_empty()
    }

    /// Whether the list contains a member whose removal was confirmed.
    pub fn is_stale(&self, members: &[Member]) -> bool {
        members.iter().any(|member| self.removed.contains(&member.id))
    }

    /// Checks the member list in the response to a change.
    ///
    /// # Panics
    /// The list contains a removed member.
    pub fn assert_current(&self, members: &[Member]) {
        let is_overtaken = self.is_stale(members);
        assert!(!is_overtaken, "the list in a response names a removed member: {members:?}");
    }

    /// Checks the final state. `views` are those of the cluster's members, and `others` those of
    /// all other processes that still run.
    ///
    /// # Errors
    /// The views disagree with each other or with the confirmed changes.
    pub fn check(&self, views: &[View], others: &[View]) -> Result<(), Violation> {
        let violation = |what: String| Err(Violation::new(CHECK, what));
        let Some(first) = views.first() else {
            return violation("no member is running".to_string());
        };
        for view in views {
            if (&view.voters, &view.learners) != (&first.voters, &first.learners) {
                return violation(format!("{view:x?} knows other members than {first:x?}"));
            }
        }
        let present: BTreeSet<u64> = first.voters.iter().chain(&first.learners).copied().collect();
        let running: BTreeSet<u64> = views.iter().map(|view| view.id).collect();
        if present != running {
            return violation(format!("{present:x?} are members, {running:x?} run as such"));
        }
        if let Some(id) = present.intersection(&self.removed).next() {
            return violation(format!("member {id:x} was removed and is still there"));
        }
        if let Some(id) = first.learners.iter().find(|id| self.has_joined(**id)) {
            return violation(format!("member {id:x} is still joining"));
        }
        let is_lost = |id: &&u64| {
            !present.contains(id) && !self.removed.contains(id) && !self.maybe_removed.contains(id)
        };
        if let Some(id) = self.added.iter().find(is_lost) {
            return violation(format!("member {id:x} is missing but was never removed"));
        }
        let strangers = present.difference(&self.added).count();
        if self.unknown_additions < strangers {
            return violation(format!("of {present:x?} {strangers} were never added"));
        }
        for other in others {
            // A removed member can only learn of its removal if it knows a current member.
            let knows = other.voters.iter().chain(&other.learners);
            if let Some(id) = knows.clone().find(|id| present.contains(id)) {
                return violation(format!(
                    "removed member {:x} knows {id:x} and still runs",
                    other.id
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(id: u64, voters: &[u64]) -> View {
        View { id, voters: voters.to_vec(), learners: Vec::new() }
    }

    fn ledger() -> Ledger {
        let mut ledger = Ledger::new(&[1, 2, 3]);
        ledger.on_added(4);
        ledger.on_removal_unknown(2);
        ledger.on_removed(3);
        ledger
    }

    #[test]
    fn the_final_members_must_match_the_confirmed_changes() {
        let with = |ids: &[u64]| -> Vec<View> { ids.iter().map(|id| view(*id, ids)).collect() };
        ledger().check(&with(&[1, 2, 4]), &[]).expect("the removal of 2 was not made");
        ledger().check(&with(&[1, 4]), &[]).expect("it was made");
        ledger().check(&with(&[1, 4]), &[view(3, &[2, 3])]).expect("3 knows no current member");
        let violation = |views: &[View], others: &[View]| {
            ledger().check(views, others).expect_err("it is wrong").what
        };
        assert!(violation(&with(&[1, 3, 4]), &[]).contains("still there"));
        assert!(violation(&with(&[1]), &[]).contains("never removed"));
        assert!(violation(&with(&[1, 4, 5]), &[]).contains("never added"));
        assert!(violation(&with(&[1, 4]), &[view(3, &[1, 3])]).contains("runs"));
        assert!(violation(&[view(1, &[1, 4]), view(4, &[1, 2, 4])], &[]).contains("knows other"));
        assert!(violation(&[view(1, &[1, 4])], &[]).contains("run as such"));
        let mut grown = Ledger::new(&[1]);
        grown.on_joined(2);
        grown.check(&with(&[1, 2]), &[]).expect("2 was promoted");
        let unpromoted = [1, 2].map(|id| View { id, voters: vec![1], learners: vec![2] });
        assert!(grown.check(&unpromoted, &[]).unwrap_err().what.contains("still joining"));
        let mut open = ledger();
        open.on_addition_unknown();
        open.check(&with(&[1, 4, 5]), &[]).expect("an addition with an unknown outcome");
        assert!(open.has_unknown_removals());
        open.on_removed(2);
        open.on_removal_unknown(2);
        assert!(!open.has_unknown_removals(), "it is known");
    }
}
