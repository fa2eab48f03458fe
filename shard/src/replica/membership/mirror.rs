//! Keeps the membership of each additional keyspace equal to that of the default keyspace.
//!
//! A cluster can hold several independent stores, called keyspaces, each with its own Raft group
//! and member list. Operators change only the default keyspace's list. The leader of each
//! additional keyspace reads that list, and proposes one change at a time to its own group until
//! the two lists are equal.
//!
//! Invariants:
//! - The leader of an additional keyspace reads the default keyspace's list linearizably. It does
//!   so after applying the first entry of its term, and again whenever either list changes.
//! - A leader appends a change only in the term in which it read the list, so a delayed change
//!   cannot restore an outdated membership.
//! - A member is added to a keyspace only once its replica of that keyspace has connected. It
//!   becomes a voter only once it has caught up.
//! - A voter is removed only if the others have a quorum without it. While it is connected, it also
//!   stays until every connected voter of the default keyspace votes here too.
//! - A member that was removed from the default keyspace gives up its leadership of any additional
//!   keyspace.
//!
//! Source: docs/design/keyspaces.md.

use api::{Charge, Command, Member};
use raft::{MEMBERS_COUNT_MAX, RaftNode};

use crate::call::{AdminRead, AdminResponse, Call, CallResponse, Claim, Message, Origin, Outcome};
use crate::config::{Config, DEFAULT_OWNER};
use crate::effect::Effects;
use crate::replica::disk::due::Wish;
use crate::replica::state::context::Context;
use crate::replica::state::members::Members;
use crate::replica::state::step::Step;
use crate::replica::write::Writes;
use crate::replica::write::member_change::{is_lagging, is_lagging_learner};
use crate::replica::write::pending::Waiter;
use crate::replica::write::propose::encoded;

/// The minimum interval between two reads of the list.
const INTERVAL_US: u64 = 50_000;
/// The interval while a member must connect or catch up first, and after a failure.
const WAIT_US: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(crate) struct Mirror {
    /// The term in which the lists were last found to be equal.
    equal_in_term: Option<u64>,
    /// The term in which the read or change in progress began.
    busy_in_term: Option<u64>,
    /// Either list has changed since the last read began.
    has_changed: bool,
    next_us: u64,
    /// Members of the default keyspace that are not members here yet. They may know no living member
    /// of this group, so it dials them.
    newcomers: Vec<(u64, Vec<String>)>,
    /// When this member learned that it was removed from the default keyspace.
    dismissed_since_us: Option<u64>,
}

impl Mirror {
    pub fn on_members_changed(&mut self) {
        (self.equal_in_term, self.has_changed) = (None, true);
    }

    /// The default keyspace's list may have changed. `is_removed` if it no longer has this member.
    pub fn on_default_changed(&mut self, is_removed: bool, now_us: u64) {
        if is_removed {
            self.dismissed_since_us.get_or_insert(now_us);
        }
        self.on_members_changed();
    }

    pub fn is_dismissed(&self) -> bool {
        self.dismissed_since_us.is_some()
    }

    pub fn newcomers(&self) -> impl Iterator<Item = (u64, &[String])> {
        self.newcomers.iter().map(|(id, urls)| (*id, urls.as_slice()))
    }

    /// When the next read is due, if one is needed.
    #[inline]
    pub fn next_wake_us(&self, cx: &Context) -> Option<u64> {
        let is_done = || [self.equal_in_term, self.busy_in_term].contains(&Some(cx.term()));
        let is_needed = cx.config.follows_default() && (self.is_dismissed() || !is_done());
        (is_needed && cx.is_settled_leader()).then_some(self.next_us)
    }

    #[inline]
    pub fn run(&mut self, cx: &mut Context) {
        if self.next_wake_us(cx).is_some_and(|next_us| next_us <= cx.step.now_us()) {
            self.request_list(cx);
        }
    }

    #[cold]
    #[inline(never)]
    fn request_list(&mut self, cx: &mut Context) {
        self.next_us = cx.step.now_us() + INTERVAL_US;
        if self.is_dismissed() {
            // This member no longer sees the default keyspace, but its successor does.
            if let Some(successor) = cx.best_successor() {
                let _ = cx.raft.leave_leadership_to(successor);
            }
            return;
        }
        self.has_changed = false;
        self.busy_in_term = Some(cx.term());
        let origin = Origin::of_replica(&cx.config, cx.term());
        let call = Call::Claimed(
            Claim::Member,
            Box::new(Call::Admin(AdminRead::Members { serializable: false })),
        );
        cx.step.send(DEFAULT_OWNER, Message::Call(origin, call));
    }

    /// The default keyspace responded to the read.
    #[cold]
    #[inline(never)]
    pub fn on_response(&mut self, cx: &mut Context, writes: &mut Writes, response: &CallResponse) {
        let CallResponse { origin, outcome, .. } = response;
        assert!(origin.replica_slot().is_some() && cx.config.follows_default());
        if self.busy_in_term != Some(cx.term()) || origin.stream != cx.term() {
            return;
        }
        self.busy_in_term = None;
        cx.step.run_again();
        match outcome {
            // The default keyspace has not applied its initial members yet.
            Outcome::Admin(AdminResponse::Members(members)) if members.is_empty() => {}
            Outcome::Admin(AdminResponse::Members(members)) if cx.is_settled_leader() => {
                self.follow(cx, writes, members);
            }
            _ => self.next_us = cx.step.now_us() + WAIT_US,
        }
    }

    /// Proposes the first change that is possible now and brings the group closer to `wanted`.
    fn follow(&mut self, cx: &mut Context, writes: &mut Writes, wanted: &[Member]) {
        let newcomers = wanted.iter().filter(|member| !cx.members.contains(member.id));
        let newcomers: Vec<_> =
            newcomers.map(|member| (member.id, member.peer_urls.clone())).collect();
        cx.members.are_peers_behind |= newcomers != self.newcomers;
        self.newcomers = newcomers;
        let differences = differences(cx.members.list(), wanted);
        if differences.is_empty() {
            if !self.has_changed {
                self.equal_in_term = Some(cx.term());
            }
            return;
        }
        let aside =
            url_swap_member(&differences).map(|member_id| (member_id, placeholder_url(member_id)));
        let detour = aside.as_ref().map(|(member_id, url)| Command::MemberUpdate {
            member_id: *member_id,
            peer_urls: vec![url],
        });
        let change = differences
            .iter()
            .find(|change| is_possible(&cx.config, &cx.raft, &cx.members, change, wanted));
        match change.or(detour.as_ref()) {
            Some(Command::MemberAdd { .. }) if !cx.durable.can_seed_new_member() => {
                cx.durable.keep_log();
                cx.wish_for_checkpoint(Wish::SeedNewMember);
            }
            Some(change) => {
                self.busy_in_term = Some(cx.term());
                if writes.propose(cx, encoded(change), Waiter::Mirror, Charge::default()).is_err() {
                    self.on_change_ended(&mut cx.step, false);
                }
            }
            None => self.next_us = cx.step.now_us() + WAIT_US,
        }
    }

    /// The proposed change was applied, refused or lost. After a failure the next attempt waits.
    pub fn on_change_ended(&mut self, step: &mut Step, is_applied: bool) {
        self.busy_in_term = None;
        step.run_again();
        if !is_applied {
            self.next_us = step.now_us() + WAIT_US;
        }
    }

    /// Whether a member that the default keyspace removed was never added to this group and no longer
    /// can be, so that no removal will ever reach it here.
    #[inline]
    pub fn was_never_added(&self, cx: &Context, fx: &mut Effects) -> bool {
        let Some(since_us) = self.dismissed_since_us else { return false };
        // A leader that contacts this member counts on it, and is about to send it a snapshot.
        if cx.members.contains(cx.config.member_id) || cx.leader().is_some() {
            return false;
        }
        // By then, any addition that was in flight has ended.
        let until_us = since_us + 2 * cx.request_timeout_us();
        if cx.step.now_us() < until_us {
            fx.wake_at(until_us);
        }
        until_us <= cx.step.now_us()
    }
}

fn is_possible(
    config: &Config,
    raft: &RaftNode,
    members: &Members,
    change: &Command<'_>,
    wanted: &[Member],
) -> bool {
    match change {
        Command::MemberRemove { member_id } => {
            !is_still_needed(config, raft, members, *member_id, wanted)
        }
        Command::MemberAdd { member_id, .. } => {
            wanted.iter().any(|member| member.id == *member_id && can_join(members, member))
        }
        Command::MemberPromote { member_id } => !is_lagging_learner(raft, *member_id),
        // A member can take a URL only after its previous holder has given it up.
        Command::MemberUpdate { member_id, peer_urls } => {
            let others = members.list().iter().filter(|member| member.id != *member_id);
            !others
                .flat_map(|member| &member.peer_urls)
                .any(|url| peer_urls.contains(&url.as_str()))
        }
        _ => true,
    }
}

/// Whether the group should keep a voter that the default keyspace has removed. The default keyspace
/// checked only its own quorum, and this group may have fewer voters that are up.
fn is_still_needed(
    config: &Config,
    raft: &RaftNode,
    members: &Members,
    id: u64,
    wanted: &[Member],
) -> bool {
    let own_id = config.member_id;
    let is_voter = |id: u64| members.voters().any(|voter| voter.id == id);
    if !is_voter(id) {
        return false;
    }
    let is_up = |id: u64| id == own_id || (members.reach.works(id) && !is_lagging(raft, id));
    let others = members.voters().filter(|voter| voter.id != id);
    let has_quorum = others.clone().count() / 2 < others.filter(|voter| is_up(voter.id)).count();
    let is_joining = |member: &Member| {
        let is_new_voter = !member.is_learner && !is_voter(member.id);
        is_new_voter && can_join(members, member)
    };
    !has_quorum || (members.reach.works(id) && wanted.iter().any(is_joining))
}

fn can_join(members: &Members, member: &Member) -> bool {
    members.reach.works(member.id) && can_be_listed(members.list(), member)
}

/// Whether `member` is in `own`, or can be added to it without a removal.
fn can_be_listed(own: &[Member], member: &Member) -> bool {
    let has_url = |other: &Member| other.peer_urls.iter().any(|url| member.peer_urls.contains(url));
    own.iter().any(|other| other.id == member.id)
        || (own.len() < MEMBERS_COUNT_MAX && !own.iter().any(has_url))
}

/// Returns the commands that turn `own` into `others`: removals, then updates, then additions.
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
            // A new member joins as a learner, because it has none of this keyspace's data yet.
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

/// Finds a member to move to a placeholder URL. Members that swap URLs block each other's updates,
/// so when only such updates remain, the first member gives up its URL temporarily.
fn url_swap_member(changes: &[Command<'_>]) -> Option<u64> {
    let moved = changes.iter().map(|change| match change {
        Command::MemberUpdate { member_id, .. } => Some(*member_id),
        _ => None,
    });
    moved.collect::<Option<Vec<u64>>>()?.first().copied()
}

/// A unique URL that never resolves (RFC 2606).
pub(super) fn placeholder_url(member_id: u64) -> String {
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
    fn removals_come_first_and_additions_last() {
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
    fn a_member_cannot_join_while_its_url_is_taken_or_the_group_is_full() {
        let full: Vec<_> =
            (1..=MEMBERS_COUNT_MAX as u64).map(|id| own(id, &id.to_string(), true)).collect();
        assert!(can_be_listed(&full[..3], &other(99, "new", false)));
        assert!(!can_be_listed(&full[..3], &other(99, "3", false)));
        assert!(!can_be_listed(&full, &other(99, "new", false)));
        assert!(can_be_listed(&full, &other(3, "3", false)), "it is a learner already");
    }

    #[test]
    fn a_url_swap_uses_a_placeholder_after_all_other_changes() {
        let own = [own(1, "a", false), own(2, "b", false), own(3, "c", false)];
        let others = [other(1, "b", false), other(2, "a", false), other(3, "c", false)];
        assert_eq!(url_swap_member(&differences(&own, &others)), Some(1));
        assert_eq!(url_swap_member(&differences(&own, &others[..2])), None, "member 3 goes first");
        assert_eq!(url_swap_member(&[]), None);
    }
}
