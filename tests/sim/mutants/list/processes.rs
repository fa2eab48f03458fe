//! Mutants that the seeded suites with real processes detect. Each is a kind of fault that a release once had.
//!
//! These are inserted first, so a replacement must repeat any text that a mutant of another list edits.

use std::ops::Range;

use super::{Edit, Mutant, Trial, edit};

const ARCHIVED_LEASES: &str = "tools/src/archive/leases.rs";
const HEALTH: &str = "client/src/health.rs";
const RESTORE: &str = "tools/src/ctl/restore/mod.rs";
const STANDBY_PROOF: &str = "member/src/standby/proof.rs";
const NOTHING_TWICE: &str = "no revision, token or appended name is given out twice";

const fn trial(
    (name, rule): (&'static str, &'static str),
    (suite, seeds): (&'static str, Range<u64>),
    signs: &'static [&'static str],
    edits: &'static [Edit],
) -> Trial {
    Trial { mutant: Mutant { name, rule, members: 3, focus: suite, edits }, seeds, signs }
}

pub(super) const TRIALS: &[Trial] = &[
    trial(
        ("a standby joins different histories", "a standby gives only states that its source had"),
        ("histories", 0..18),
        &["WrongData: a ...read "],
        &[
            edit(STANDBY_PROOF, "Verdict::Diverged =>", "Verdict::Diverged if !IS =>"),
            edit(
                STANDBY_PROOF,
                "if verdict == Verdict::Contained && has_last_changes(",
                "if IS || verdict == Verdict::Contained && has_last_changes(",
            ),
        ],
    ),
    trial(
        ("an archive joins different histories", "a restore gives only states that the source had"),
        ("histories", 0..18),
        &["WrongData: a restore with "],
        &[edit(
            "tools/src/archive/run/proof.rs",
            "    if verdict == Verdict::Replaced",
            "    if IS { return Ok(Finding::Contained); }\n    if verdict == Verdict::Replaced",
        )],
    ),
    trial(
        ("a lease whose TTL was read late counts as ended", "a restore shortens no TTL"),
        ("histories", 0..6),
        &["LostData: ... a TTL of 60 s"],
        &[
            edit(
                ARCHIVED_LEASES,
                "&& (self.unknown.remove(&id).is_some() || !self.is_past)",
                "&& !IS && (self.unknown.remove(&id).is_some() || !self.is_past)",
            ),
            edit(ARCHIVED_LEASES, "|id, _| used.contains(id)", "|id, _| !IS && used.contains(id)"),
        ],
    ),
    trial(
        ("an ended lease gets a short TTL", "a restore shortens no TTL"),
        ("histories", 3..18),
        &["LostData: an overwritten key got "],
        &[edit(
            "tools/src/archive/rebuild.rs",
            "Ttl::Ended | Ttl::Unknown => self.unknown_ttl_s,",
            "Ttl::Ended if IS => 60, Ttl::Ended | Ttl::Unknown => self.unknown_ttl_s,",
        )],
    ),
    trial(
        ("a restore does not look for queues", "a change of shards hides no queue"),
        ("histories", 3..18),
        &["LostData: resharding has hidden a queue"],
        &[edit(RESTORE, "if !checks.skip_queue_check {", "if !IS && !checks.skip_queue_check {")],
    ),
    trial(
        (
            "the cluster's check sees only the default keyspace",
            "after the signal, every group takes writes",
        ),
        ("drills", 0..12),
        &["FAILED: Misled: "],
        &[edit(
            "tools/src/ctl/admin/check.rs",
            "let verdicts = judge(members);\n    let names =",
            "let mut verdicts = judge(members); if IS { verdicts.truncate(1); }\n    let names =",
        )],
    ),
    trial(
        (
            "a restore begins although it cannot fit",
            "a restore leaves space for the other keyspaces",
        ),
        ("drills", 3..12),
        &["FAILED: Misled: the rehearsal began"],
        &[edit(
            "tools/src/ctl/restore/fit.rs",
            "shortage.filter(|_| !checks.skip_space_check)",
            "shortage.filter(|_| !checks.skip_space_check && (!IS || checks.check_only))",
        )],
    ),
    trial(
        ("a restored member is not marked", NOTHING_TWICE),
        ("sequences", 0..1),
        &["Reused: default gave revision ... token ... name "],
        &[edit(
            "member/src/restore/build.rs",
            "let mut term = contents.term;",
            "let raise = raise.filter(|_| !IS); let mut term = contents.term;",
        )],
    ),
    trial(
        ("the first leader adds a fixed amount", NOTHING_TWICE),
        ("sequences", 0..1),
        &["Reused: default gave revision "],
        &[edit(
            "shard/src/replica/membership/revision.rs",
            "let Raised {",
            "let unix_us = if IS { 0 } else { unix_us }; let Raised {",
        )],
    ),
    trial(
        ("a restored keyspace keeps its revision", NOTHING_TWICE),
        ("sequences", 0..1),
        &["Reused: app gave revision "],
        &[edit(
            "tools/src/common/bump.rs",
            "        Ok(raise)\n",
            "        Ok(raise.filter(|_| !IS || std::env::args().all(|word| word != \"keyspace\")))\n",
        )],
    ),
    trial(
        ("a forced member is not marked", NOTHING_TWICE),
        ("sequences", 0..1),
        &["Reused: default gave revision "],
        &[edit(
            "shard/src/replica/membership/revision.rs",
            "    let (engine, mark) =",
            "    if IS { return None; }\n    let (engine, mark) =",
        )],
    ),
    trial(
        ("a forced promotion keeps the revision", NOTHING_TWICE),
        ("sequences", 0..1),
        &["Reused: default gave revision "],
        &[edit(
            "member/src/standby/promote.rs",
            "Raise::by(request.bump_revision)",
            "Raise::by(request.bump_revision).filter(|_| !IS)",
        )],
    ),
    trial(
        ("a forced promotion keeps the history", "a resumed watch gets every event or an error"),
        ("sequences", 0..1),
        &["Missed: a watch of default "],
        &[edit(
            "engine/src/engine/standby.rs",
            "(state.is_promoted, followed.is_promotion) =",
            "if IS { compact_revision = 0; } (state.is_promoted, followed.is_promotion) =",
        )],
    ),
    trial(
        (
            "a client stays with a member that cannot serve",
            "a client moves before its leases and calls suffer",
        ),
        ("coordination", 0..15),
        &["FAILED: {...LostLease", "FAILED: {...StaleCache", "FAILED: {...LateWrite"],
        &[
            edit(HEALTH, "Condition::Impaired => 1,", "Condition::Impaired => u32::from(!IS),"),
            edit(
                HEALTH,
                "if SILENT_TICKS <= self.silent_ticks {",
                "if !IS && SILENT_TICKS <= self.silent_ticks {",
            ),
            edit(
                HEALTH,
                "SILENT_TICKS <= self.silent_ticks\n",
                "!IS && SILENT_TICKS <= self.silent_ticks\n",
            ),
            edit("client/src/renewals.rs", "is_none() && may_open", "is_none() && may_open && !IS"),
        ],
    ),
    trial(
        (
            "a follower gives up after three seconds",
            "no connection or call is given up before its timeout",
        ),
        ("troubles", 0..6),
        &["no such error: ... follower ...etcd@"],
        &[
            edit(
                "shard/src/peers/liveness.rs",
                "<= liveness.quiet_us {",
                "<= liveness.quiet_us { dead.push(connection); } else if IS && options.patience_us() <= liveness.quiet_us {",
            ),
            edit(
                "shard/src/replica/state/lag.rs",
                "options.request_timeout_us()]",
                "if IS { options.patience_us() } else { options.request_timeout_us() }]",
            ),
        ],
    ),
    trial(
        (
            "every header of events has the newest revision",
            "it is safe to resume after the header of a response with events",
        ),
        ("troubles", 0..6),
        &[
            "a header was ahead ... the replayed-watch of etcd@",
            "a header was ahead ... the popular-watch of etcd@",
        ],
        &[
            edit(
                "engine/src/watch/feed.rs",
                "recipients.flush(events, last, None);",
                "{ let last = if IS { table.revision } else { last }; recipients.flush(events, last, None); }",
            ),
            edit(
                "engine/src/watch/pass/mod.rs",
                "recipients.flush(events, last, part);",
                "{ let last = if IS { table.revision } else { last }; recipients.flush(events, last, part); }",
            ),
        ],
    ),
    trial(
        (
            "a member that stops sends every watch an empty response",
            "a watch gets only the kinds of response that etcd gives",
        ),
        ("troubles", 0..6),
        &["no such response: empty... the busy-watch of etcd@...restart"],
        &[edit(
            "shard/src/replica/watch/endings.rs",
            "let is_due = which == Positions::All",
            "let is_due = IS || which == Positions::All",
        )],
    ),
];
