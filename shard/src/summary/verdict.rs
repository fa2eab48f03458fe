//! Combines the members' summaries from one survey into a verdict on each Raft group. The checks of
//! membership changes and `corestone ctl cluster check` share it, so they cannot disagree.
//!
//! Invariants:
//! - A member that has not reported a group is not current in it.
//! - A quorum must hold under every list of voters that a current member has, and under the default
//!   keyspace's, because the group may be on its way from one to another.

use std::collections::{BTreeMap, BTreeSet};

use api::keyspace::HostedId;
use net::etcd::proto::corestonepb::group_summary::State;
use net::etcd::proto::corestonepb::member_summary::Presence;
use net::etcd::proto::corestonepb::{GroupAlarm, GroupSummary, MemberSummary};

use crate::keyspace::DEFAULT_GROUP;

/// One group in the whole cluster.
#[derive(Debug)]
pub struct Verdict<'a> {
    /// The report of a current member, if there is one.
    pub group: &'a GroupSummary,
    /// The members that have proved that they hold everything that was committed.
    pub current: Vec<u64>,
    members: &'a [MemberSummary],
    reports: BTreeMap<u64, &'a GroupSummary>,
}

/// The verdicts on all groups: the default keyspace's, and then the others by name.
pub fn judge(members: &[MemberSummary]) -> Vec<Verdict<'_>> {
    let mut reports: BTreeMap<u64, BTreeMap<u64, &GroupSummary>> = BTreeMap::new();
    let mut existing = BTreeSet::new();
    for (at, member) in members.iter().enumerate() {
        // A member that is behind may still list a dropped keyspace.
        let has_catalog =
            at == 0 || member.groups.first().is_some_and(|it| is_current(member.id, it));
        for group in &member.groups {
            reports.entry(group.id).or_default().insert(member.id, group);
            let exists = match HostedId::from_group(group.id) {
                Some(_) => has_catalog,
                // A member that joins can name a fixed keyspace that the cluster never had.
                None => group.id == DEFAULT_GROUP || !group.voters.is_empty(),
            };
            existing.extend(exists.then_some(group.id));
        }
    }
    let reports = reports.into_iter().filter(|(id, _)| existing.contains(id));
    let mut all: Vec<_> = reports.map(|(_, reports)| Verdict::new(members, reports)).collect();
    all.sort_by_key(|it| (it.group.id != DEFAULT_GROUP, &it.group.keyspace, it.group.shard));
    all
}

fn is_current(member: u64, group: &GroupSummary) -> bool {
    matches!(group.state(), State::Running | State::Alarmed)
        && !group.alarms.contains(&GroupAlarm { member_id: member, is_corrupt: true })
}

/// Whether one of `up` is linked with a majority of `voters_count` voters, so that it can be elected.
pub(crate) fn can_elect(
    up: &[u64],
    voters_count: usize,
    are_linked: impl Fn(u64, u64) -> bool,
) -> bool {
    up.iter()
        .any(|&one| voters_count / 2 < up.iter().filter(|other| are_linked(one, **other)).count())
}

/// A group's name as `--keyspace` takes it.
pub fn name_of(group: &GroupSummary) -> String {
    let keyspace = group.keyspace.escape_debug();
    if 1 < group.shards { format!("{keyspace}/{}", group.shard) } else { keyspace.to_string() }
}

/// A member's name, or its ID if it has never started.
pub fn name_of_member(member: &MemberSummary) -> String {
    match member.name.is_empty() {
        true => format!("{:x}", member.id),
        false => member.name.escape_debug().to_string(),
    }
}

/// What is wrong with a group at one member, if anything is.
pub fn trouble_of(group: &GroupSummary) -> Option<&'static str> {
    Some(match group.state() {
        State::Failed => "failed",
        State::NoQuorum => "no quorum",
        State::CatchingUp => "catching up",
        State::Alarmed if group.alarms.iter().any(|alarm| alarm.is_corrupt) => "CORRUPT alarm",
        State::Alarmed if group.alarms.is_empty() => "full",
        State::Alarmed => "NOSPACE alarm",
        State::Running if group.is_restoring => "being restored",
        State::Running => return None,
    })
}

impl<'a> Verdict<'a> {
    fn new(members: &'a [MemberSummary], reports: BTreeMap<u64, &'a GroupSummary>) -> Verdict<'a> {
        let proved = reports.iter().find(|(id, group)| is_current(**id, group)).map(|it| *it.1);
        let counts = |id: &u64| reports.get(id).is_some_and(|group| is_current(*id, group));
        let current = members.iter().map(|member| member.id).filter(counts).collect();
        let group = proved.or(reports.values().next().copied()).expect("a member has reported it");
        Verdict { group, current, members, reports }
    }

    fn voter_lists(&self) -> BTreeSet<BTreeSet<u64>> {
        let wanted = self.members.iter().filter(|it| !it.is_learner).map(|it| it.id).collect();
        let reports = self.current.iter().filter_map(|id| self.reports.get(id));
        reports.map(|group| group.voters.iter().copied().collect()).chain([wanted]).collect()
    }

    fn is_quorum_current(&self, voters: &BTreeSet<u64>, without: u64) -> bool {
        let current = self.current.iter().filter(|id| **id != without && voters.contains(id));
        can_elect(&current.copied().collect::<Vec<_>>(), voters.len(), |one, other| {
            self.are_linked(one, other)
        })
    }

    /// Whether neither of two members has reported that it does not reach the other.
    pub(crate) fn are_linked(&self, one: u64, other: u64) -> bool {
        let misses = |it: &MemberSummary, id, peer| it.id == id && it.unreached.contains(&peer);
        !self.members.iter().any(|it| misses(it, one, other) || misses(it, other, one))
    }

    /// The pairs of responding members that do not reach each other.
    fn broken_links(&self) -> impl Iterator<Item = String> {
        let responding = self.members.iter().filter(|it| it.presence() != Presence::Unreachable);
        let pairs = responding
            .clone()
            .flat_map(move |one| responding.clone().map(move |other| (one, other)));
        pairs.filter(|(one, other)| one.id < other.id && !self.are_linked(one.id, other.id)).map(
            |(one, other)| {
                format!(
                    "no connection between {} and {}",
                    name_of_member(one),
                    name_of_member(other)
                )
            },
        )
    }

    /// Whether the group has a leader with a quorum.
    pub fn is_available(&self) -> bool {
        !self.current.is_empty()
    }

    /// Whether the group has a quorum of current voters while `member` is stopped.
    pub fn survives_stop_of(&self, member: u64) -> bool {
        self.voter_lists().iter().all(|voters| self.is_quorum_current(voters, member))
    }

    /// Whether the group has a quorum of current voters once `member` is removed.
    pub fn survives_removal_of(&self, member: u64) -> bool {
        self.voter_lists()
            .into_iter()
            .all(|mut voters| !voters.remove(&member) || self.is_quorum_current(&voters, member))
    }

    /// The alarms that any member has reported. Those of a member that is behind may be outdated.
    pub fn alarms(&self) -> Vec<GroupAlarm> {
        let mut alarms = self.group.alarms.clone();
        for (member, group) in &self.reports {
            let own = GroupAlarm { member_id: *member, is_corrupt: true };
            if group.alarms.contains(&own) && !alarms.contains(&own) {
                alarms.push(own);
            }
        }
        alarms
    }

    /// Why the group is not fully replicated, or takes no writes. Empty if all is well.
    pub fn problems(&self) -> Vec<String> {
        let mut places: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for member in self.members {
            let trouble = match (member.presence(), self.reports.get(&member.id)) {
                (_, Some(group)) => trouble_of(group),
                (Presence::Unreachable, None) => Some("no response"),
                (_, None) => (!self.current.contains(&member.id)).then_some("missing"),
            };
            if let Some(trouble) = trouble {
                places.entry(trouble).or_default().push(name_of_member(member));
            }
        }
        let changing = (1 < self.voter_lists().len()).then(|| "its voters are changing".to_owned());
        let joining =
            self.members.iter().filter(|it| it.is_joining && self.group.id == DEFAULT_GROUP);
        let places = places.into_iter();
        places
            .map(|(trouble, at)| format!("{trouble} at {}", at.join(", ")))
            .chain(self.broken_links())
            .chain(joining.map(|member| format!("{} is joining", name_of_member(member))))
            .chain(changing)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three voters that are current in the default keyspace and in `orders`.
    fn healthy() -> Vec<MemberSummary> {
        let group = |id, keyspace: &str| GroupSummary {
            id,
            keyspace: keyspace.to_owned(),
            state: State::Running.into(),
            voters: vec![1, 2, 3],
            ..GroupSummary::default()
        };
        let member = |id| MemberSummary {
            id,
            name: format!("m{id}"),
            presence: Presence::Reported.into(),
            groups: vec![group(1, "default"), group(HostedId::new(9, 1).group(), "orders")],
            ..MemberSummary::default()
        };
        (1..=3).map(member).collect()
    }

    /// The problems of `orders`, and the members that it can do without.
    fn orders(members: &[MemberSummary]) -> (String, Vec<u64>) {
        let verdict = &judge(members)[1];
        (
            verdict.problems().join("; "),
            (1..=3).filter(|id| verdict.survives_stop_of(*id)).collect(),
        )
    }

    #[test]
    fn only_the_member_that_is_not_current_may_stop() {
        assert_eq!(orders(&healthy()), (String::new(), vec![1, 2, 3]));
        let with = |change: fn(&mut MemberSummary)| {
            let mut members = healthy();
            change(&mut members[2]);
            let (problems, may_stop) = orders(&members);
            assert_eq!(may_stop, [3]);
            assert!(!judge(&members)[1].survives_removal_of(1));
            problems
        };
        assert_eq!(with(|it| it.groups[1].set_state(State::CatchingUp)), "catching up at m3");
        assert_eq!(with(|it| it.groups[1].set_state(State::Failed)), "failed at m3");
        assert_eq!(with(|it| it.groups.truncate(1)), "missing at m3");
        assert_eq!(with(|it| (it.presence, it.groups) = (0, Vec::new())), "no response at m3");
    }

    #[test]
    fn a_member_that_does_not_vote_yet_cannot_stand_in_for_another() {
        let mut members = healthy();
        members[1].groups[1].voters = vec![1, 2];
        assert_eq!(orders(&members), ("its voters are changing".to_owned(), vec![3]));
    }

    #[test]
    fn the_member_that_joins_two_others_may_not_stop() {
        let mut members = healthy();
        members[2].unreached = vec![2];
        assert_eq!(orders(&members), ("no connection between m2 and m3".to_owned(), vec![2, 3]));
        assert!(!judge(&members)[1].survives_removal_of(1));
    }

    #[test]
    fn a_full_keyspace_is_a_problem_but_allows_a_restart() {
        let mut members = healthy();
        members.iter_mut().for_each(|it| it.groups[1].set_state(State::Alarmed));
        assert_eq!(orders(&members), ("full at m1, m2, m3".to_owned(), vec![1, 2, 3]));
    }

    #[test]
    fn a_keyspace_that_only_a_lagging_member_lists_was_dropped() {
        let mut members = healthy();
        members[..2].iter_mut().for_each(|it| it.groups.truncate(1));
        members[2].groups[0].set_state(State::CatchingUp);
        assert_eq!(judge(&members).len(), 1);
    }
}
