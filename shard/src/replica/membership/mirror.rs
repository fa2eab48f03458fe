//! Who belongs to the cluster is decided in the default keyspace; the groups of the others follow.
//!
//! Each group has its configuration in its own log, so the leader of each repeats there what the default
//! one did, change by change, until both name the same members. Invariants: it asks the default keyspace
//! with a linearizable read, only once it has applied the first entry of its own term, and a change is
//! appended in that term or never: what an earlier leader did is in its log by then and came from no newer
//! answer, so the group does not go back; whatever changes its members makes it ask again; a list of nobody
//! is no answer; nobody is added whose own replica of the keyspace was not heard of, and nobody votes before
//! it has caught up there; who was removed from the default one hears nothing of it any more, and leads nowhere;
//! nobody is removed there while another keyspace would be left without its members.
//! Source: replication.md, Membership 3.

use api::{ClusterVersion, Command, Member};
use engine::page::map::PageMap;

use crate::call::{Call, CallResponse, Claim, Message, Origin, Outcome, REPLICA_ITSELF};
use crate::config::DEFAULT_OWNER;
use crate::effect::Effects;
use crate::input::CoreId;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::replica::write::pending::Waiter;
use crate::replica::write::propose::encoded;

/// The next question comes so long after the last one at the earliest.
const DISTANCE_US: u64 = 50_000;
/// The same while somebody has to come or catch up first.
const WAIT_US: u64 = 1_000_000;

/// What a member of another keyspace's group knows of the default one.
#[derive(Debug, Default)]
pub(crate) struct Following {
    /// The term in which the members were last found to be the same.
    equal_in_term: Option<u64>,
    /// A question or a change is on its way, begun in this term.
    busy_in_term: Option<u64>,
    /// Members changed since the last question, here or there.
    has_news: bool,
    next_us: u64,
    /// Members there that are none here yet: they may know nobody of this group who still lives, so they
    /// are dialed.
    newcomers: Vec<(u64, Vec<String>)>,
    /// Since when it is known that this member was removed from the default keyspace.
    dismissed_since_us: Option<u64>,
}

impl Following {
    /// Members changed, here or there.
    pub fn on_members_changed(&mut self) {
        (self.equal_in_term, self.has_news) = (None, true);
    }

    /// Who is to be connected besides the members.
    pub fn newcomers(&self) -> impl Iterator<Item = (u64, &[String])> {
        self.newcomers.iter().map(|(id, urls)| (*id, urls.as_slice()))
    }

    fn is_due(&self, term: u64) -> bool {
        let is_done = self.equal_in_term == Some(term) || self.busy_in_term == Some(term);
        self.dismissed_since_us.is_some() || !is_done
    }
}

impl<M: PageMap> Replica<M> {
    /// The default keyspace may have other members now; `is_removed` if this one is none of them.
    pub fn on_default_changed(&mut self, is_removed: bool, cluster_version: ClusterVersion) {
        assert!(self.config.follows_default());
        self.versions.on_default_version(cluster_version);
        if is_removed {
            self.following.dismissed_since_us.get_or_insert(self.now_us);
        }
        self.following.on_members_changed();
        self.needs_step = true;
    }

    /// Asks the default keyspace for its members, where this replica has to know them.
    pub(crate) fn run_following(&mut self) {
        if self.next_following_us().is_some_and(|next_us| next_us <= self.now_us) {
            self.ask_default();
        }
    }

    #[cold]
    #[inline(never)]
    fn ask_default(&mut self) {
        self.following.next_us = self.now_us + DISTANCE_US;
        if self.following.dismissed_since_us.is_some() {
            // Whoever follows knows what is to be done here.
            if let Some(successor) = self.best_successor() {
                let _ = self.raft.transfer_leader(successor);
            }
            return;
        }
        self.following.has_news = false;
        let term = self.raft.soft_state().term.0;
        self.following.busy_in_term = Some(term);
        let origin = Origin { core: self.config.core, connection: REPLICA_ITSELF, stream: term };
        let question = Box::new(Call::MemberList { serializable: false });
        let call = Message::Call(origin, Call::Claimed(Claim::Member, question));
        self.outbox.messages.push((DEFAULT_OWNER, call));
    }

    /// When the next question is due, if one is.
    pub(crate) fn next_following_us(&self) -> Option<u64> {
        let is_due = || self.following.is_due(self.raft.soft_state().term.0);
        let is_asking = self.config.follows_default() && is_due() && self.is_keeper();
        is_asking.then_some(self.following.next_us)
    }

    /// The default keyspace told its members.
    #[cold]
    #[inline(never)]
    pub fn on_default_answer(&mut self, answer: &CallResponse, peers: &Peers) {
        let CallResponse { origin, outcome, .. } = answer;
        assert!(origin.connection == REPLICA_ITSELF && self.config.follows_default());
        let term = self.raft.soft_state().term.0;
        if self.following.busy_in_term != Some(term) || origin.stream != term {
            return;
        }
        self.following.busy_in_term = None;
        self.needs_step = true;
        match outcome {
            // Its first leader has not written down yet whom it begins with. That nobody belongs to the
            // cluster would be another thing to say.
            Outcome::MemberList(members) if members.is_empty() => {}
            Outcome::MemberList(members) if self.is_keeper() => self.follow(members, peers),
            _ => self.following.next_us = self.now_us + WAIT_US,
        }
    }

    /// Does the first thing that can be done now to have the same members.
    fn follow(&mut self, members: &[Member], peers: &Peers) {
        let newcomers = members.iter().filter(|member| !self.has_member(member.id));
        let newcomers: Vec<_> =
            newcomers.map(|member| (member.id, member.peer_urls.clone())).collect();
        self.are_members_new |= newcomers != self.following.newcomers;
        self.following.newcomers = newcomers;
        let differences = differences(&self.members, members);
        if differences.is_empty() {
            if !self.following.has_news {
                self.following.equal_in_term = Some(self.raft.soft_state().term.0);
            }
            return;
        }
        let aside = to_step_aside(&differences).map(|member_id| (member_id, nowhere_of(member_id)));
        let detour = aside.as_ref().map(|(member_id, nowhere)| Command::MemberUpdate {
            member_id: *member_id,
            peer_urls: vec![nowhere],
        });
        let change = differences.iter().find(|change| self.can_follow(change, peers));
        match change.or(detour.as_ref()) {
            Some(Command::MemberAdd { .. }) if !self.checkpoint.serves_newborn() => {
                self.checkpoint.keep_log();
                self.checkpoint_for_newborn();
            }
            Some(change) => self.propose_following(change),
            None => self.following.next_us = self.now_us + WAIT_US,
        }
    }

    fn can_follow(&self, change: &Command<'_>, peers: &Peers) -> bool {
        match change {
            Command::MemberAdd { member_id, .. } => peers.is_open(*member_id),
            Command::MemberPromote { member_id } => !self.lags_as_learner(*member_id),
            Command::MemberUpdate { member_id, peer_urls } => {
                // Who takes another one's place waits until that one has left it.
                let others = self.members.iter().filter(|member| member.id != *member_id);
                let mut taken = others.flat_map(|member| &member.peer_urls);
                !taken.any(|url| peer_urls.contains(&url.as_str()))
            }
            _ => true,
        }
    }

    fn propose_following(&mut self, change: &Command<'_>) {
        self.following.busy_in_term = Some(self.raft.soft_state().term.0);
        self.propose_checked(encoded(change), Waiter::Mirror);
    }

    /// A change that this replica proposed is over. One that was refused, or lost, is not tried at once.
    pub(crate) fn on_followed(&mut self, is_done: bool) {
        self.following.busy_in_term = None;
        self.needs_step = true;
        if !is_done {
            self.following.next_us = self.now_us + WAIT_US;
        }
    }

    /// For the other keyspaces: whether the members changed since the last call, and if so, whether this
    /// one was removed.
    pub fn take_members_news(&mut self) -> Option<bool> {
        let is_news = std::mem::take(&mut self.are_keyspaces_behind);
        is_news.then_some(self.removed_since_us.is_some())
    }

    /// Who has what is in the group, as applied: those that vote. Before that it is whoever leads.
    pub fn holder_ids(&self) -> Vec<u64> {
        let voters = self.members.iter().filter(|member| !member.is_learner);
        let leader = self.raft.soft_state().leader.filter(|_| self.members.is_empty());
        voters.map(|member| member.id).chain(leader.map(|leader| leader.0)).collect()
    }

    /// What is in another keyspace these members have now.
    pub fn on_keyspace_members(&mut self, core: CoreId, ids: Vec<u64>) {
        assert!(!self.config.follows_default());
        self.keyspace_members.insert(core, ids);
    }

    /// Whether another keyspace could not do without a member of this one: the rest of its members were
    /// never added there or have nothing yet, or it still needs somebody who was removed before. Each tells
    /// its members when it starts; until then nobody knows.
    pub(crate) fn is_needed_elsewhere(&self, id: u64) -> bool {
        if self.is_forcing || self.config.follows_default() {
            return false;
        }
        let mut others = (0..).map(CoreId).zip(&self.config.keyspaces).skip(1);
        if others.any(|(core, _)| !self.keyspace_members.contains_key(&core)) {
            return true;
        }
        self.keyspace_members.values().any(|ids| {
            let are_all_here = ids.iter().all(|there| self.has_member(*there));
            !ids.is_empty() && (!are_all_here || ids.iter().all(|there| *there == id))
        })
    }

    /// Whether the group still counts on this member, which was removed from the default keyspace.
    pub(crate) fn is_leaving(&self) -> bool {
        let is_dismissed = self.following.dismissed_since_us.is_some();
        is_dismissed && self.removed_since_us.is_none() && self.has_member(self.config.member_id)
    }

    /// Whether the group never had this member, and cannot get it any more: nobody tells it then that it
    /// was removed. Changes that were on their way are over by that time.
    pub(crate) fn was_never_in(&self, fx: &mut Effects) -> bool {
        let Some(since_us) = self.following.dismissed_since_us else { return false };
        // Who leads there counts on it, and is about to send it everything.
        if self.has_member(self.config.member_id) || self.raft.soft_state().leader.is_some() {
            return false;
        }
        let over_us = since_us + 2 * self.request_timeout_us();
        fx.wake_at(over_us);
        over_us <= self.now_us
    }
}

/// What makes `own` the same as `others`, in the order in which it is to be tried: who left, who changed,
/// who came.
fn differences<'a>(own: &[Member], others: &'a [Member]) -> Vec<Command<'a>> {
    let urls = |member: &'a Member| member.peer_urls.iter().map(String::as_str).collect();
    let is_there = |id: u64| others.iter().any(|other| other.id == id);
    let gone = own.iter().filter(|member| !is_there(member.id));
    let mut changes: Vec<_> =
        gone.map(|member| Command::MemberRemove { member_id: member.id }).collect();
    let mut additions = Vec::new();
    for other in others {
        let member_id = other.id;
        let Some(member) = own.iter().find(|member| member.id == member_id) else {
            // It has nothing of this keyspace yet: nobody waits for its vote until it does.
            let peer_urls = urls(other);
            additions.push(Command::MemberAdd { member_id, peer_urls, is_learner: true });
            continue;
        };
        if other.peer_urls != member.peer_urls {
            changes.push(Command::MemberUpdate { member_id, peer_urls: urls(other) });
        }
        if member.is_learner && !other.is_learner {
            changes.push(Command::MemberPromote { member_id });
        }
    }
    changes.extend(additions);
    changes
}

/// Members that changed places wait for each other where nothing but that is left to be done: the first of
/// them leaves its place for a moment.
fn to_step_aside(changes: &[Command<'_>]) -> Option<u64> {
    let moved = changes.iter().map(|change| match change {
        Command::MemberUpdate { member_id, .. } => Some(*member_id),
        _ => None,
    });
    moved.collect::<Option<Vec<u64>>>()?.first().copied()
}

/// A URL that nobody else has and that leads nowhere (RFC 2606).
fn nowhere_of(member_id: u64) -> String {
    format!("http://member-{member_id:x}.invalid:2380")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(id: u64, url: &str, is_learner: bool) -> Member {
        let peer_urls = vec![url.to_string()];
        Member { id, peer_urls, is_learner, ..Member::default() }
    }

    fn other(id: u64, url: &str, is_learner: bool) -> Member {
        let peer_urls = vec![url.to_string()];
        Member { id, peer_urls, is_learner, ..Member::default() }
    }

    #[test]
    fn who_left_goes_first_and_who_came_is_added_last() {
        let others = [other(1, "a", false), other(2, "b", false), other(4, "d", true)];
        let own = [own(1, "a", false), own(2, "x", true), own(3, "c", false)];
        let add = Command::MemberAdd { member_id: 4, peer_urls: vec!["d"], is_learner: true };
        let expected = [
            Command::MemberRemove { member_id: 3 },
            Command::MemberUpdate { member_id: 2, peer_urls: vec!["b"] },
            Command::MemberPromote { member_id: 2 },
            add,
        ];
        assert_eq!(differences(&own, &others), expected);
        assert_eq!(differences(&own[..1], &others[..1]), []);
    }

    #[test]
    fn who_changed_places_steps_aside_once_nothing_else_is_left() {
        let own = [own(1, "a", false), own(2, "b", false), own(3, "c", false)];
        let others = [other(1, "b", false), other(2, "a", false), other(3, "c", false)];
        assert_eq!(to_step_aside(&differences(&own, &others)), Some(1));
        assert_eq!(to_step_aside(&differences(&own, &others[..2])), None, "member 3 goes first");
        assert_eq!(to_step_aside(&[]), None);
    }
}
