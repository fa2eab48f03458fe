//! Chooses the member that a recovery continues with, the *base*, and the copy of each group to keep.
//!
//! Invariants:
//! - The base has the best copy of the default keyspace, whose catalog says which keyspaces exist.
//! - An intact copy is preferred to a damaged one. If that may lose writes, a warning says so.

use api::keyspace::HostedId;

use super::report::{Kind, Replica, Report, State};

#[derive(Debug)]
pub(super) struct Choice<'a> {
    pub base: &'a Report,
    /// The base cannot start with the chosen copies, so all keyspaces are restored from backups.
    pub is_rebuilt: bool,
    /// The default keyspace comes first, and the shards of a keyspace are in order.
    pub rows: Vec<Row<'a>>,
    /// What the recovery may lose.
    pub warnings: Vec<String>,
}

/// One group.
#[derive(Debug)]
pub(super) struct Row<'a> {
    /// Any copy, for the name and the settings. It is the base's, if that has one.
    pub group: &'a Replica,
    /// The copy to keep, if any.
    pub kept: Option<(&'a Report, &'a Replica)>,
    pub is_dropped: bool,
}

impl<'a> Choice<'a> {
    /// Returns `None` if no member has the default keyspace.
    pub(super) fn new(members: &'a [Report]) -> Option<Choice<'a>> {
        let merit = |member: &&'a Report| {
            let is_best =
                |it: &&Replica| copies(members, it).all(|other| other.1.rank() <= it.rank());
            let best_count = member.groups.iter().filter(is_best).count();
            (member.groups[0].rank(), !member.has_lost_wal, best_count)
        };
        let base = members.iter().rev().max_by_key(merit);
        let base = base.filter(|base| base.groups[0].state != State::Missing)?;
        let is_rebuilt = base.has_lost_wal;
        let mut choice = Choice { base, is_rebuilt, rows: Vec::new(), warnings: Vec::new() };
        for group in [base].into_iter().chain(members).flat_map(|member| &member.groups) {
            if choice.rows.iter().all(|row| row.group.id != group.id) {
                let row = choice.choose(members, group);
                choice.rows.push(row);
            }
        }
        Some(choice)
    }

    pub(super) fn is_base(&self, member: &Report) -> bool {
        member.member_id == self.base.member_id
    }

    fn choose(&mut self, members: &'a [Report], group: &'a Replica) -> Row<'a> {
        let (name, none) = (&group.name, Row { group, kept: None, is_dropped: false });
        let is_listed = self.base.copy_of(group).is_some_and(|it| it.kind != Kind::Unnamed);
        let hosted = u64::from_str_radix(&group.id, 16).ok().and_then(HostedId::from_group);
        if !is_listed && hosted.is_some_and(|id| id.created_index() <= self.base.catalog_index) {
            return Row { is_dropped: true, ..none };
        }
        let best = copies(members, group).max_by_key(|it| (it.1.rank(), self.is_base(it.0)));
        let Some((holder, best)) = best.filter(|it| it.1.state != State::Missing) else {
            // A member does not start with the remains of a fixed keyspace.
            self.is_rebuilt |= is_listed && hosted.is_none() && group.problem.is_some();
            self.warnings.push(format!(
                "no member has usable data of keyspace {name}; restore {} from a backup",
                group.keyspace
            ));
            return none;
        };
        if !is_listed && hosted.is_some() {
            self.warnings.push(format!(
                "keyspace {name} is left out, because the catalog of {} does not reach its \
                 creation; on {}, save it with `corestone snapshot salvage --keyspace {}`",
                self.base.name, holder.name, best.name
            ));
            return none;
        }
        for (member, copy) in copies(members, group) {
            let may_be_ahead =
                copy.is_end_lost || (best.term, best.index) < (copy.term, copy.index);
            if let Some(problem) = &copy.problem
                && (may_be_ahead || member.member_id == holder.member_id)
            {
                self.warnings.push(format!(
                    "keyspace {name} may lose writes that only {} had: {problem}. There, \
                     `corestone snapshot salvage --keyspace {}` saves what is readable",
                    member.name, copy.name
                ));
            }
        }
        self.is_rebuilt |= best.state == State::Damaged && hosted.is_none();
        Row { kept: Some((holder, best)), ..none }
    }
}

fn copies<'a>(
    members: &'a [Report],
    group: &Replica,
) -> impl Iterator<Item = (&'a Report, &'a Replica)> {
    members.iter().filter_map(move |member| Some((member, member.copy_of(group)?)))
}
