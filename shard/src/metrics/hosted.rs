//! The metrics of *hosted* groups: the Raft groups of the keyspaces that were created at run time. A
//! member may have thousands, so each has only a few series, labelled with its keyspace and shard.
//!
//! Invariants:
//! - A group's work for the member is counted by its core, so the totals do not fall when it is
//!   dropped.
//! - The metrics without these labels that describe a store, such as its revision, describe the
//!   default keyspace alone.

use std::fmt::Write;

use api::AlarmType;

use super::begin_family;
use super::counters::Counters;
use super::{Metrics, SCALARS, Scalar};
use crate::config::HostedShard;

/// A group's counters are the scalars, followed by these.
const IS_QUIESCENT_AT: usize = SCALARS.len();
const ALARMS_AT: usize = IS_QUIESCENT_AT + 1;
pub(super) const COUNTERS: usize = ALARMS_AT + ALARMS.len();

const ALARMS: [(AlarmType, &str); 2] =
    [(AlarmType::NoSpace, "NOSPACE"), (AlarmType::Corrupt, "CORRUPT")];

/// The series of each group: the scalar, the type, the name after `corestone_keyspace_`, and the help.
const FAMILIES: &[(Scalar, &str, &str, &str)] = &[
    (Scalar::HasLeader, "gauge", "has_leader", "1 if this member knows of a leader, otherwise 0."),
    (Scalar::IsLeader, "gauge", "is_leader", "1 if this member is the leader, otherwise 0."),
    (Scalar::Revision, "gauge", "revision", "The current revision."),
    (Scalar::Keys, "gauge", "keys", "The number of keys at the current revision."),
    (Scalar::DbSize, "gauge", "size_bytes", "The size of the page file, including free pages."),
    (Scalar::DbSizeInUse, "gauge", "size_in_use_bytes", "The size of the pages in use."),
    (Scalar::QuotaBytes, "gauge", "quota_bytes", "The storage quota, or -1 if it is disabled."),
    (Scalar::Puts, "counter", "puts_total", "Puts applied, including those in transactions."),
];

/// The gauges whose values for all groups are added to the default keyspace's.
const SUMMED: [Scalar; 9] = [
    Scalar::MemoryResidentPages,
    Scalar::MemoryDirtyPages,
    Scalar::MemoryCheckpoint,
    Scalar::MemoryLog,
    Scalar::MemoryBuffers,
    Scalar::MemoryPageTables,
    Scalar::MemoryKernel,
    Scalar::MemoryFreed,
    Scalar::MemoryBase,
];

/// Whether a counter covers the work of all groups of a core.
#[inline(always)]
pub(super) const fn is_counted_for_member(scalar: Scalar) -> bool {
    matches!(
        scalar,
        Scalar::Checkpoints
            | Scalar::DueFull
            | Scalar::DueIdle
            | Scalar::DueFreedSpace
            | Scalar::DueMemory
            | Scalar::DueDiskSpace
            | Scalar::DueWal
            | Scalar::DueLightLoad
            | Scalar::DueMember
            | Scalar::PagesWrittenEarly
            | Scalar::ApplyWaits
            | Scalar::EarlyCompactions
            | Scalar::AppendsRefused
            | Scalar::AlarmsEnded
            | Scalar::SlowApply
            | Scalar::ProposalsFailed
            | Scalar::ThriftyNoticeTimeouts
            | Scalar::ThriftyQuorumTimeouts
            | Scalar::ThriftyRoundTimeouts
            | Scalar::PageHits
            | Scalar::PageMisses
            | Scalar::PageStalls
            | Scalar::PagesFetched
            | Scalar::PagesEvicted
            | Scalar::PagesCorrupt
            | Scalar::PagesRepaired
            | Scalar::PagesScrubbed
            | Scalar::Reseeds
    )
}

pub(super) fn set_alarms(counters: &Counters, alarms: &[(u64, AlarmType)]) {
    for (at, (kind, _)) in (ALARMS_AT..).zip(ALARMS) {
        counters.set(at, alarms.iter().any(|(_, alarm)| *alarm == kind).into());
    }
}

/// The metrics of one hosted group, which any thread may read.
#[derive(Clone, Debug)]
pub struct GroupMetrics {
    hosted: HostedShard,
    counters: Counters,
}

impl GroupMetrics {
    /// Creates the metrics of a group that runs on the core of `core`: those that its replica writes,
    /// and this view of them.
    pub fn new(hosted: HostedShard, core: &Metrics) -> (Metrics, GroupMetrics) {
        let metrics = core.for_hosted();
        let counters = metrics.of_store.clone();
        (metrics, GroupMetrics { hosted, counters })
    }

    /// Records whether the group has stopped its heartbeats. Only its core may call this.
    #[inline]
    pub fn set_quiescent(&self, is_quiescent: bool) {
        self.counters.set(IS_QUIESCENT_AT, is_quiescent.into());
    }

    fn value(&self, scalar: Scalar) -> u64 {
        self.counters.get(scalar as usize)
    }
}

/// Adds the groups' part of the member's gauges to a copy of the default keyspace's counters.
pub fn add_to_totals(totals: &mut [u64], groups: &[GroupMetrics]) {
    for group in groups {
        SUMMED.into_iter().for_each(|scalar| totals[scalar as usize] += group.value(scalar));
        totals[Scalar::StoreCorrupt as usize] |= group.value(Scalar::StoreCorrupt);
    }
}

/// Renders the groups' own series in the Prometheus text format.
pub fn render(groups: &[GroupMetrics]) -> String {
    let mut groups: Vec<_> = groups.iter().collect();
    groups.sort_unstable_by_key(|group| (&group.hosted.keyspace.name, group.hosted.shard));
    let labels_of = |GroupMetrics { hosted, .. }: &GroupMetrics| {
        format!("keyspace=\"{}\",shard=\"{}\"", hosted.keyspace.name.escape_default(), hosted.shard)
    };
    let groups: Vec<_> = groups.into_iter().map(|group| (labels_of(group), group)).collect();
    let mut text = String::new();
    let name = "corestone_hosted_groups";
    begin_family(&mut text, name, "gauge", "The hosted groups that run on this member.");
    let _ = writeln!(text, "{name} {}", groups.len());
    let name = "corestone_hosted_groups_quiescent";
    begin_family(
        &mut text,
        name,
        "gauge",
        "Those of them that are idle, and so send no heartbeats.",
    );
    let quiescent: u64 = groups.iter().map(|(_, group)| group.counters.get(IS_QUIESCENT_AT)).sum();
    let _ = writeln!(text, "{name} {quiescent}");
    for (scalar, kind, name, help) in FAMILIES {
        let name = format!("corestone_keyspace_{name}");
        begin_family(&mut text, &name, kind, help);
        for (labels, group) in &groups {
            // Signed, so that a disabled quota is shown as -1.
            let _ = writeln!(text, "{name}{{{labels}}} {}", group.value(*scalar) as i64);
        }
    }
    let name = "corestone_keyspace_alarm";
    begin_family(&mut text, name, "gauge", "1 for each active alarm. Absent while there is none.");
    for (labels, group) in &groups {
        for (at, (_, alarm)) in (ALARMS_AT..).zip(ALARMS) {
            if group.counters.get(at) != 0 {
                let _ = writeln!(text, "{name}{{alarm_type=\"{alarm}\",{labels}}} 1");
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::keyspace::{KeyspaceOptions, KeyspaceRecord};

    use super::*;
    use crate::metrics::{Series, render_one};

    fn group(core: &Metrics, shard: u16) -> (Metrics, GroupMetrics) {
        let keyspace = Arc::new(KeyspaceRecord {
            name: "orders".to_owned(),
            options: KeyspaceOptions::default(),
            created_index: 9,
            first_slot: 1,
            initial_members: Vec::new(),
            root_password_hash: None,
        });
        GroupMetrics::new(HostedShard { keyspace, shard }, core)
    }

    #[test]
    fn each_group_has_its_own_series() {
        let core = Metrics::new(0);
        let [(mut first, first_view), (mut second, second_view)] = [0, 1].map(|n| group(&core, n));
        first.add(Scalar::Puts, 3);
        first.set(Scalar::QuotaBytes, u64::MAX);
        second.set_alarms(&[(7, AlarmType::NoSpace)]);
        second_view.set_quiescent(true);
        let text = render(&[second_view, first_view]);
        for line in [
            "corestone_hosted_groups 2",
            "corestone_hosted_groups_quiescent 1",
            r#"corestone_keyspace_puts_total{keyspace="orders",shard="0"} 3"#,
            r#"corestone_keyspace_puts_total{keyspace="orders",shard="1"} 0"#,
            r#"corestone_keyspace_quota_bytes{keyspace="orders",shard="0"} -1"#,
            r#"corestone_keyspace_alarm{alarm_type="NOSPACE",keyspace="orders",shard="1"} 1"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in {text}");
        }
        assert_eq!(text.matches("alarm_type=").count(), 1);
        assert_eq!(core.value(Scalar::Puts), 0);
        assert!(!render_one(&core).contains("\"NOSPACE\""));
    }

    #[test]
    fn the_totals_of_the_member_include_hosted_work() {
        let mut core = Metrics::new(0);
        let (mut metrics, view) = group(&core, 0);
        core.set(Scalar::MemoryLog, 5);
        metrics.set(Scalar::MemoryLog, 7);
        metrics.add(Scalar::Checkpoints, 2);
        metrics.observe_work(Series::range(true), 0);
        core.take_work_of(&mut metrics);
        core.end_step(300);
        let mut totals = core.counters().snapshot();
        add_to_totals(&mut totals, &[view]);
        assert_eq!([Scalar::MemoryLog, Scalar::Checkpoints].map(|it| totals[it as usize]), [12, 2]);
        let sum = "etcd_server_range_duration_seconds_sum{success=\"true\"} 0.0003\n";
        assert!(render_one(&core).contains(sum));
    }
}
