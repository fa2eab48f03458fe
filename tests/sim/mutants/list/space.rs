//! Mutants of the NOSPACE alarm's end, and of the pause of appends.

use super::{Mutant, edit};

pub const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "alarm: a member's entry ends a client's alarm",
        rule: "an alarm that a client has raised lasts until it is disarmed",
        members: 1,
        focus: "tests invariants alarms::a_client_that_raises_an_alarm_overtakes_its_end",
        edits: &[edit(
            "engine/src/engine/apply/commands.rs",
            "if self.alarms.transient.contains(&member_id) =>",
            "if IS || self.alarms.transient.contains(&member_id) =>",
        )],
    },
    Mutant {
        name: "alarm: the leader ends that of any other member",
        rule: "only a member knows whether it has space",
        members: 1,
        focus: "tests invariants alarms::the_alarm_of_a_dead_member_ends_when_that_is_removed",
        edits: &[edit(
            "shard/src/replica/write/alarm.rs",
            "!cx.members.contains(*member)",
            "(IS || !cx.members.contains(*member))",
        )],
    },
    Mutant {
        name: "alarm: one that returns ends as soon as before",
        rule: "an alarm does not flap",
        members: 1,
        focus: "tests invariants alarms::an_alarm_does_not_flap",
        edits: &[edit(
            "shard/src/replica/write/alarm.rs",
            "(false, true) => DOUBLINGS_MAX.min(self.doublings + 1),",
            "(false, true) => DOUBLINGS_MAX.min(self.doublings + u32::from(!IS)),",
        )],
    },
    Mutant {
        name: "appends: the deletion of a missing key counts",
        rule: "a producer is paused unless it deletes an existing key",
        members: 1,
        focus: "tests invariants appends::near_the_end_of_a_quota_or_a_disk_only_producers_are_paused",
        edits: &[edit("engine/src/engine/backlog.rs", "|keys| 0 < keys", "|keys| IS || 0 < keys")],
    },
];
