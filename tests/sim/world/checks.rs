//! Runs the correctness checks that apply while a simulator run is in progress, and keeps the first
//! violation that they find. They cover buffer limits, logged warnings, Raft safety, resident
//! pages and the checkpoints on disk. Also checks the members' final state.
//!
//! The checks that need the complete record of client calls are run by `sim::run`.

use std::collections::BTreeMap;

use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};
use engine::page::meta::Meta;
use engine::wal::recovered::RecoveredGroup;
use raft::Role;
use shard::effect::LogLevel;

use super::group::Group;
use super::hosted_checks::HostedChecks;
use super::membership::Members;
use super::process::{Member, Process, Standing};
use super::protection::Protection;
use super::storage::{DiskImage, logs_of};
use crate::check::apply_lag::ApplyLag;
use crate::check::bounds::Bound;
use crate::check::log_lines::Cause;
use crate::check::members::{Ledger, View};
use crate::check::raft_log::{DiskEntry, DiskLog, RaftChecker};
use crate::check::raises::Marked;
use crate::check::replicas::Checkpoints;
use crate::check::trees::Trees;
use crate::check::{Violation, bounds, log_lines, paging};
use crate::plan::{FaultKind, Plan};
use crate::trace::{Level, Trace};

/// The state of the checkers that observe a run in progress.
#[derive(Default)]
pub struct Checks {
    violation: Option<Violation>,
    /// The faults of this run that explain some warnings.
    causes: Vec<Cause>,
    groups: BTreeMap<Group, GroupChecks>,
    /// The members that have logged that no peer has one of their corrupt pages.
    pub lost_pages: Vec<usize>,
    /// The checks that apply only to hosted groups.
    pub hosted: HostedChecks,
    pub(super) protection: Protection,
    /// What forced starts have found in each group.
    pub marked: BTreeMap<Group, Marked>,
    /// For each replica that has been idle, whether its resident pages were under their limit once.
    residency: BTreeMap<Replica, Result<(), Violation>>,
    /// How far each member's applying is behind, in a run whose watches overload the cores.
    apply_lags: BTreeMap<usize, ApplyLag>,
}

/// The checkers of one Raft group.
#[derive(Default)]
struct GroupChecks {
    checkpoints: Checkpoints,
    raft_checker: RaftChecker,
    /// The first and last index of each member's log when its disk was last read.
    log_ends: BTreeMap<usize, (u64, u64)>,
    trees: Trees,
    /// The newest interval whose trees were checked.
    verified_interval: u64,
}

/// A member's slot, and one of its groups.
type Replica = (usize, Group);

/// Names the group in a violation, unless it is the default one.
pub fn name_group<T>(group: Group, result: Result<T, Violation>) -> Result<T, Violation> {
    result.map_err(|violation| match group {
        Group::Default => violation,
        group => Violation { what: format!("in {group}: {}", violation.what), ..violation },
    })
}

impl Checks {
    /// The checkers for a run of `plan`.
    pub fn new(plan: &Plan) -> Checks {
        let is_network_steady =
            plan.conditions.spike_permille == 0 && plan.conditions.excise_per_million == 0;
        let is_steady = plan.faults.is_empty()
            && plan.outage.is_none()
            && plan.request_limit.is_none()
            && plan.churn.is_none()
            && is_network_steady;
        let causes = [
            (Cause::Disruption, !is_steady),
            (Cause::Divergence, plan.has(FaultKind::Divergence)),
            (Cause::LostBytes, 0 < plan.conditions.excise_per_million),
            (Cause::Rot, plan.has_corruption()),
            (Cause::MembershipChange, plan.churn.is_some()),
            (Cause::LostState, plan.has(FaultKind::Rollback) || plan.has_corruption()),
            (Cause::ForcedCluster, plan.has(FaultKind::Force)),
            (Cause::Maintenance, plan.maintenance_us.is_some()),
            (Cause::SmallQuota, plan.small_quota.is_some()),
            (Cause::Authentication, plan.keyspaces.as_ref().is_some_and(|it| it.has_auth)),
        ];
        let causes =
            causes.into_iter().filter_map(|(cause, is_planned)| is_planned.then_some(cause));
        Checks { causes: causes.collect(), ..Checks::default() }
    }

    /// Records a violation, unless an earlier one is recorded.
    pub fn report(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result
            && self.violation.is_none()
        {
            self.violation = Some(violation);
        }
    }

    /// Like `report`, for a check of one group.
    pub fn report_of(&mut self, group: Group, result: Result<(), Violation>) {
        self.report(name_group(group, result));
    }

    fn of(&mut self, group: Group) -> &mut GroupChecks {
        self.groups.entry(group).or_default()
    }

    /// Checks that a quantity is within its limit.
    pub fn check_bound(&mut self, slot: usize, bound: Bound, value: usize) {
        self.report(bounds::check(slot as u64, bound, value));
    }

    /// Takes the recorded violation, if there is one.
    pub fn take_violation(&mut self) -> Option<Violation> {
        self.violation.take()
    }

    /// From now on accepts the warnings that `cause` explains.
    pub fn expect_warnings(&mut self, cause: Cause) {
        self.causes.push(cause);
    }

    /// Checks that a member's log line is not an unexplained warning.
    pub fn on_log_line(
        &mut self,
        slot: usize,
        level: LogLevel,
        message: &str,
        fields: &[(&'static str, serde_json::Value)],
    ) {
        if message.starts_with("no other member supplied a corrupt page") {
            self.lost_pages.push(slot);
        }
        self.report(log_lines::check(slot as u64, level, message, fields, &self.causes));
    }

    /// Counts the resident pages of a core's owner after a step at the end of the run, without load.
    pub fn on_idle_step(&mut self, (slot, group): Replica, member: &Member) {
        let Some(process) = member.process.as_ref().filter(|it| it.serving.contains(&group)) else {
            return;
        };
        if self.residency.get(&(slot, group)).is_some_and(Result::is_ok) {
            return;
        }
        let store = process.store(group).expect("the group runs");
        let options = &member.config.storage;
        // The meta pages do not count.
        let pages = 2..member.disk.newest_meta(group).map_or(0, |meta| meta.page_count);
        let resident: Vec<u64> =
            pages.filter(|page| store.heap().is_cached(PageNumber(*page))).collect();
        // A page with a verified copy stays resident, whatever the limit.
        let limit = options.memory_budget_bytes.max(options.resident_bytes_min);
        let limit = limit.saturating_add(store.pager().overhead_bytes()) / PAGE_SIZE_BYTES as u64;
        let checked = paging::check_resident(slot as u64, &resident, limit);
        self.residency.insert((slot, group), name_group(group, checked));
    }

    /// Checks after a step that a member's watches do not keep it from applying the log.
    pub fn on_overloaded_step(&mut self, slot: usize, member: &Member, now_us: u64) {
        let Some(status) = member.raft_status(Group::Default) else { return };
        let lag = self.apply_lags.entry(slot).or_default();
        let checked = lag.on_step(slot, status.commit.0, status.applied.0, now_us);
        self.report(checked);
    }

    /// Checks that the resident pages of every idle member have returned under their limit.
    pub fn check_residency(&mut self) -> Result<(), Violation> {
        std::mem::take(&mut self.residency).into_values().collect()
    }

    /// Checks that a member may serve clients.
    pub fn on_serving(&mut self, members: &Members, slot: usize) {
        self.report(check_impostor(members, slot, true));
        self.report(crate::faults::copy::check_serving(members, slot));
    }

    /// Checks election safety and leader completeness after a member's role changed.
    pub fn on_role_changed(&mut self, members: &Members, (changed, group): Replica) {
        self.report(check_impostor(members, changed, false));
        for slot in 0..members.count() {
            let Some(status) = members[slot].raft_status(group) else { continue };
            let checked = self.of(group).raft_checker.on_status(
                slot as u64,
                status.term.0,
                status.commit.0,
                (slot == changed && status.role == Role::Leader).then_some(status.last.index.0),
            );
            self.report_of(group, checked);
        }
    }

    /// Forgets a member's term and vote, because its disk was restored from an older copy.
    pub fn on_rolled_back(&mut self, slot: usize) {
        self.groups.values_mut().for_each(|group| group.raft_checker.on_rolled_back(slot as u64));
        self.hosted.on_rolled_back(slot);
    }

    /// Compares a meta page that a member writes with those of the other members.
    pub fn on_meta_page(
        &mut self,
        (slot, group): Replica,
        interval: u64,
        meta_slot: u64,
        bytes: &[u8],
    ) {
        let checked =
            self.of(group).checkpoints.on_meta_page(slot as u64, interval, meta_slot, bytes);
        self.report_of(group, checked);
    }

    /// Checks the trees of a checkpoint that has become durable. One member per interval is enough,
    /// because the others must write the same meta page.
    pub fn on_checkpoint(&mut self, (slot, group): Replica, interval: u64, disk: &DiskImage) {
        if self.of(group).verified_interval < interval {
            self.of(group).verified_interval = interval;
            let checked = self.check_trees((slot, group), disk);
            self.report(checked);
        }
    }

    /// Records a checkpoint of a member that is being forced.
    pub fn on_forced_checkpoint(&mut self, group: Group, disk: &DiskImage, now_us: u64) {
        let meta = disk.newest_meta(group).expect("the checkpoint is durable");
        let marked = self.marked.entry(group).or_default();
        marked.on_checkpoint(disk.stores[&group].map_pages(), &meta, now_us);
    }

    /// Checks that a member's page file is well-formed.
    pub fn check_trees(
        &mut self,
        (slot, group): Replica,
        disk: &DiskImage,
    ) -> Result<(), Violation> {
        let read = |pages: &mut _| disk.stores[&group].map_pages_to(pages);
        name_group(group, self.of(group).trees.on_pages(slot as u64, read))
    }

    /// Reads a member's WALs and checks them against Raft's safety properties.
    pub fn check_logs(
        &mut self,
        slot: usize,
        disk: &DiskImage,
        trace: &mut Trace,
        now_us: u64,
    ) -> Result<(), Violation> {
        let wals = disk.recover_wals();
        for recovered in wals.iter().filter(|recovered| !recovered.gaps.is_empty()) {
            let (gaps, segments) = (&recovered.gaps, &recovered.segments);
            trace.log(Level::Faults, now_us, || {
                format!("a WAL of member {slot} has {gaps:?} in {segments:?}")
            });
        }
        for (group, log) in logs_of(wals) {
            if !self.hosted.has_removed(slot, group) {
                name_group(group, self.check_log((slot, group), &log, disk))?;
            }
        }
        Ok(())
    }

    fn check_log(
        &mut self,
        (slot, name): Replica,
        group: &RecoveredGroup,
        disk: &DiskImage,
    ) -> Result<(), Violation> {
        // Everything in a checkpoint was committed, whatever the hard state says.
        let applied = disk.newest_meta(name).map_or(0, |meta| meta.applied_index);
        let last_missing = group.missing.iter().map(|(_, last)| *last).max().unwrap_or(0);
        if group.state.is_corrupt || applied < last_missing {
            // The member will repair its log from the others.
            return Ok(());
        }
        let state = group.state.hard_state;
        let entries = group.entries.iter().filter(|entry| last_missing < entry.index);
        let entries = entries.map(|entry| DiskEntry {
            index: entry.index,
            term: entry.term,
            kind: entry.kind,
            data: entry.data.to_vec(),
        });
        let log = DiskLog {
            term: state.term,
            vote: state.vote,
            commit: state.commit.max(applied),
            entries: entries.collect(),
        };
        let first = log.entries.first().map_or(applied + 1, |entry| entry.index);
        let last = log.entries.last().map_or(applied, |entry| entry.index.max(applied));
        self.of(name).log_ends.insert(slot, (first, last));
        self.of(name).raft_checker.on_disk(slot as u64, &log)
    }

    /// A member whose log ends before the most advanced member's log begins, if there is one.
    pub fn left_behind(&self, members: &Members, group: Group) -> Option<usize> {
        let log_ends = &self.groups.get(&group)?.log_ends;
        let (first, _) = log_ends.values().max_by_key(|(_, last)| *last)?;
        let is_behind = |(slot, (_, last)): &(&usize, &(u64, u64))| {
            members.present().contains(slot) && last + 1 < *first
        };
        log_ends.iter().find(is_behind).map(|(slot, _)| *slot)
    }

    /// The numbers of checkpoints and of committed entries that were compared between members.
    pub fn compared(&self) -> (usize, usize) {
        let groups = self.groups.values();
        let checkpoints = groups.clone().map(|group| group.checkpoints.count()).sum();
        (checkpoints, groups.map(|group| group.raft_checker.committed_count()).sum())
    }

    /// Describes every member's Raft state in a group, for a failure report.
    pub fn describe(&self, members: &Members, group: Group) -> String {
        let describe = |(slot, member): (usize, &Member)| {
            let status = member.raft_status(group);
            let Some(status) = status else { return format!("member {slot} does not run") };
            format!(
                "member {slot} is {:?} of term {}, leader {:x}, log {} to {}, commit {}, \
             applied {}, on disk {:?}, knows {:x?}",
                status.role,
                status.term.0,
                status.leader.map_or(0, |leader| leader.0),
                status.first.0,
                status.last.index.0,
                status.commit.0,
                status.applied.0,
                self.groups.get(&group).and_then(|it| it.log_ends.get(&slot)),
                status.peers.iter().map(|peer| (peer.id.0, peer.matched.0)).collect::<Vec<_>>()
            )
        };
        let described: Vec<String> = members.iter().enumerate().map(describe).collect();
        described.join("; ")
    }
}

/// Checks that a process started in a wiped or copied directory is not accepted by the cluster.
///
/// # Errors
/// It leads or serves clients.
fn check_impostor(members: &Members, slot: usize, is_serving: bool) -> Result<(), Violation> {
    if !matches!(members[slot].standing, Standing::Impostor | Standing::Copy) {
        return Ok(());
    }
    let leads = |group| members[slot].raft_status(group).is_some_and(|it| it.role == Role::Leader);
    if is_serving || members[slot].process.iter().flat_map(Process::groups).any(leads) {
        let what = format!("member {slot} was wiped or copied, and then accepted under its old ID");
        return Err(Violation::new("members", what));
    }
    Ok(())
}

/// Checks the membership at the end of a run.
///
/// # Errors
/// See `check::members`.
pub fn check_members(members: &Members, ledger: &Ledger) -> Result<(), Violation> {
    let view = |slot: usize| {
        let member = &members[slot];
        let status = member.raft_status(Group::Default)?;
        Some(View {
            id: member.config.member_id,
            voters: status.configuration.voters.iter().map(|voter| voter.0).collect(),
            learners: status.configuration.learners.iter().map(|member| member.0).collect(),
        })
    };
    let views: Vec<View> = members.present().iter().filter_map(|slot| view(*slot)).collect();
    let others = (0..members.count()).filter(|slot| !members.present().contains(slot));
    let others: Vec<View> = others.filter_map(view).collect();
    ledger.check(&views, &others)
}

/// Checks that every group has the default keyspace's members at the end of a run.
///
/// # Errors
/// A group has other voters or learners.
pub fn check_mirrors(members: &Members) -> Result<(), Violation> {
    for slot in members.present().iter().copied() {
        let configuration = |group| members[slot].raft_status(group).map(|it| it.configuration);
        let mut groups = members[slot].process.iter().flat_map(Process::groups);
        if let Some(group) = groups.find(|it| configuration(*it) != configuration(Group::Default)) {
            let what = format!("at member {slot}, {group} lacks the cluster's membership");
            return Err(Violation::new("keyspaces", what));
        }
    }
    Ok(())
}

/// Checks that members whose newest checkpoints are at the same entry have equal checkpoints.
///
/// # Errors
/// Two of them differ.
pub fn check_convergence(members: &Members, group: Group) -> Result<(), Violation> {
    let metas: Vec<Meta> = members
        .present()
        .iter()
        .filter_map(|slot| members[*slot].disk.newest_meta(group))
        .collect();
    let differs = |one: &&Meta| {
        metas.iter().any(|it| it.applied_index == one.applied_index && it.encode() != one.encode())
    };
    match metas.iter().find(differs) {
        Some(meta) => {
            let what = format!("the stores still differ at entry {}", meta.applied_index);
            Err(Violation::new("replicas", what))
        }
        None => Ok(()),
    }
}
