//! Prints what `corestone backup list` and `verify` have found, as text or as JSON.

use std::io::{self, Write};

use clap::ValueEnum;
use serde_json::{Value, json};

use super::leases::Gap;
use super::survey::{GroupSurvey, Range, Survey, TimelineSurvey};
use super::time;
use crate::common::size::human_size;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    Simple,
    Json,
}

pub(super) fn print(survey: &Survey, format: Format, out: &mut impl Write) -> io::Result<()> {
    let Survey { cluster_id, is_verified, groups } = survey;
    if format == Format::Json {
        let keyspaces: Vec<_> = groups.iter().map(json_of).collect();
        let cluster_id = format!("{cluster_id:x}");
        return writeln!(out, "{}", json!({ "cluster_id": cluster_id, "keyspaces": keyspaces }));
    }
    writeln!(out, "archive of cluster {cluster_id:x}")?;
    groups.iter().try_for_each(|group| print_group(group, out))?;
    let problems: usize = survey.timelines().map(|it| it.defects.len()).sum();
    if *is_verified || 0 < problems {
        let bases: usize = survey.timelines().map(|it| it.bases.len()).sum();
        let segments: usize = survey.timelines().map(|it| it.segments).sum();
        writeln!(out, "bases: {bases}, segments: {segments}, problems: {problems}")?;
    }
    Ok(())
}

/// Prints what makes a restore need a flag, although no file is defective.
pub(super) fn warn(survey: &Survey, out: &mut impl Write) -> io::Result<()> {
    for GroupSurvey { group, timelines, .. } in &survey.groups {
        for TimelineSurvey { name, unknown_ttls, .. } in timelines {
            let Some(Gap { leases, from_revision }) = unknown_ttls else { continue };
            writeln!(
                out,
                "Warning: keyspace {group}, timeline {name}: from revision {from_revision} on, the \
                 archive lacks the TTLs of leases ({leases} in all); let the backup catch up, or \
                 restore with --unknown-ttl"
            )?;
        }
    }
    Ok(())
}

fn print_group(survey: &GroupSurvey, out: &mut impl Write) -> io::Result<()> {
    let group = &survey.group;
    match group.is_default() {
        true => writeln!(out, "keyspace {group}")?,
        false => writeln!(out, "keyspace {group} (ID {:x})", group.id)?,
    }
    let has_several = survey.timelines.iter().any(|timeline| 1 < timeline.name);
    for timeline in &survey.timelines {
        if has_several {
            writeln!(out, "  timeline {}", timeline.name)?;
        }
        print_timeline(timeline, if has_several { "    " } else { "  " }, out)?;
    }
    survey.doubtful.iter().try_for_each(|period| writeln!(out, "  {}", period.describe()))
}

fn print_timeline(survey: &TimelineSurvey, indent: &str, out: &mut impl Write) -> io::Result<()> {
    if survey.ranges.is_empty() {
        match survey.bases.is_empty() {
            true => writeln!(out, "{indent}nothing can be restored")?,
            false => writeln!(
                out,
                "{indent}no range is intact; an intact base may restore its own revision"
            )?,
        }
    }
    for Range { revisions: (first, last), times_us } in &survey.ranges {
        let (from, to) = (time::show(times_us.0), time::show(times_us.1));
        match first <= last {
            true => {
                writeln!(out, "{indent}restores revisions {first} to {last}, from {from} to {to}")?
            }
            false => writeln!(out, "{indent}restores times from {from} to {to}")?,
        }
    }
    for (first, last) in survey.uncovered() {
        writeln!(out, "{indent}does not cover revisions {first} to {last}")?;
    }
    for (base, _) in &survey.bases {
        let (time, size) = (time::show(base.time_us), human_size(base.size_bytes.cast_signed()));
        writeln!(
            out,
            "{indent}base {}: revision {}, {time}, {size}",
            base.sequence, base.revision
        )?;
    }
    survey.defects.iter().try_for_each(|defect| writeln!(out, "{indent}problem: {defect}"))
}

/// The ranges, the uncovered revisions, the bases, the problems and the unknown TTLs.
fn lists_of(survey: &TimelineSurvey) -> [Vec<Value>; 5] {
    let ranges = survey.ranges.iter().map(|Range { revisions: (first, last), times_us }| {
        json!({
            "from_revision": (first <= last).then_some(first),
            "to_revision": (first <= last).then_some(last),
            "from_time": time::show(times_us.0),
            "to_time": time::show(times_us.1),
        })
    });
    let uncovered = survey.uncovered().into_iter();
    let uncovered = uncovered.map(|(from, to)| json!({ "from_revision": from, "to_revision": to }));
    let bases = survey.bases.iter().map(|(base, path)| {
        json!({
            "number": base.sequence,
            "revision": base.revision,
            "time": time::show(base.time_us),
            "size_bytes": base.size_bytes,
            "path": path,
        })
    });
    let problems = survey.defects.iter().map(|it| json!({ "path": it.path, "reason": it.reason }));
    let gap = |it: &Gap| json!({ "leases": it.leases, "from_revision": it.from_revision });
    let gaps = survey.unknown_ttls.iter().map(gap);
    [ranges.collect(), uncovered.collect(), bases.collect(), problems.collect(), gaps.collect()]
}

fn json_of(survey: &GroupSurvey) -> Value {
    let mut lists: [Vec<Value>; 5] = Default::default();
    for timeline in &survey.timelines {
        for (list, mut items) in lists.iter_mut().zip(lists_of(timeline)) {
            items.iter_mut().for_each(|item| item["timeline"] = timeline.name.to_string().into());
            list.extend(items);
        }
    }
    let [ranges, uncovered, bases, problems, unknown_ttls] = lists;
    let doubtful = survey.doubtful.iter().map(|period| {
        json!({
            "from_time": time::show(period.from_us),
            "to_time": time::show(period.last.time_us),
            "reason": period.doubt.reason(),
        })
    });
    json!({
        "name": survey.group.keyspace,
        "id": format!("{:x}", survey.group.id),
        "shard": survey.group.shard,
        "shards": survey.group.shards,
        "ranges": ranges,
        "uncovered": uncovered,
        "bases": bases,
        "segments": survey.timelines.iter().map(|it| it.segments).sum::<usize>(),
        "problems": problems,
        "unknown_ttls": unknown_ttls,
        "timelines": survey.timelines.iter().map(|it| it.name.to_string()).collect::<Value>(),
        "doubtful_times": doubtful.collect::<Value>(),
    })
}
