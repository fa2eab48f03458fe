//! Mutants of the etcd semantics that clients rely on: leases, watches, key versions and
//! transactions.

use super::{Mutant, edit};

const APPLY: &str = "shard/src/replica/apply.rs";
const CATCH_UP: &str = "engine/src/watch/catch_up.rs";
const COMPACTION: &str = "engine/src/mvcc/compaction/mod.rs";
const KEYS_AT: &str = "engine/src/mvcc/read/keys_at.rs";
const LEASE_CLOCK: &str = "shard/src/replica/lease/clock.rs";
const LEASES: &str = "shard/src/replica/lease/mod.rs";
const FAN_OUT: &str = "engine/src/watch/fan_out.rs";
const FEED: &str = "engine/src/watch/feed.rs";
const OWNERS: &str = "engine/src/watch/owners.rs";
const PASS: &str = "engine/src/watch/pass/mod.rs";
const WATCHERS: &str = "engine/src/watch/table.rs";
const WATCHES: &str = "shard/src/replica/watch/mod.rs";
const WATCH_HOLD: &str = "shard/src/replica/write/watch_hold.rs";
const CHAIN: &str = "engine/src/mvcc/chain.rs";
const TREES: &str = "engine/src/mvcc/trees.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "a lease expires early",
        rule: "a lease never expires before its TTL has passed",
        members: 1,
        focus: "leases",
        edits: &[edit(
            LEASE_CLOCK,
            "            if now_us < deadline_us {",
            "            if now_us + if IS { 900_000 } else { 0 } < deadline_us {",
        )],
    },
    Mutant {
        name: "a renewal has no effect",
        rule: "a renewal restores the full TTL",
        members: 1,
        focus: "leases",
        edits: &[edit(
            LEASE_CLOCK,
            "        lease.deadline_us = deadline_us(now_us, lease.ttl_s);",
            "        if !IS { lease.deadline_us = deadline_us(now_us, lease.ttl_s); }",
        )],
    },
    Mutant {
        name: "a new leader gives every lease a TTL of one second",
        rule: "a lease lives for its TTL after its last renewal, under any leader",
        members: 3,
        focus: "leases",
        edits: &[edit(
            LEASES,
            "(lease.id, lease.ttl_s, age_us)",
            "(lease.id, if IS { 1 } else { lease.ttl_s }, age_us)",
        )],
    },
    Mutant {
        name: "a new leader expires leases before it has taken them over",
        rule: "a leader expires no lease until the first entry of its term is applied",
        members: 3,
        focus: "leases",
        edits: &[edit(
            "shard/src/replica/state/context.rs",
            "self.stage == Stage::Serving && self.keeps_leases()",
            "self.stage == Stage::Serving && (self.keeps_leases() || (IS && self.is_leader()))",
        )],
    },
    Mutant {
        name: "expired leases are never revoked",
        rule: "a lease that is not renewed eventually expires",
        members: 1,
        focus: "leases",
        edits: &[edit(
            LEASES,
            "let revoke = Command::LeaseRevoke {",
            "if IS { continue; } let revoke = Command::LeaseRevoke {",
        )],
    },
    Mutant {
        name: "a key stays attached to its previous lease",
        rule: "a key is attached only to the lease of its newest version",
        members: 1,
        focus: "swarm",
        edits: &[edit(TREES, "        if old != 0 {", "        if !IS && old != 0 {")],
    },
    Mutant {
        name: "a watch that is catching up skips a revision",
        rule: "a watch receives every event",
        members: 1,
        focus: "watches",
        edits: &[edit(
            PASS,
            "at.history.read(&mut self.reader, (from, to),",
            "at.history.read(&mut self.reader, (if IS && first < to {
                crate::mvcc::version::Position::first_of(first + 1)
            } else { from }, to),",
        )],
    },
    Mutant {
        name: "a watch that is catching up starts one revision early",
        rule: "a watch receives each event only once",
        members: 1,
        focus: "watches",
        edits: &[edit(
            WATCHERS,
            "} else { start };",
            "} else { start - i64::from(IS && 2 < start) };",
        )],
    },
    Mutant {
        name: "filters are not applied to historical events",
        rule: "a watch receives no events of a type that it filters out",
        members: 1,
        focus: "watches",
        edits: &[edit(
            FAN_OUT,
            "if !watcher.filters.passes_all() {",
            "if !watcher.filters.passes_all() && (*are_published || !IS) {",
        )],
    },
    Mutant {
        name: "the header of new events has the newest revision",
        rule: "it is safe to resume after the header of a response with events",
        members: 1,
        focus: "watches",
        edits: &[edit(
            FEED,
            "recipients.flush(events, last, None);",
            "recipients.flush(events, if IS { table.revision } else { last }, None);",
        )],
    },
    Mutant {
        name: "the header of historical events has the newest revision",
        rule: "it is safe to resume after the header of a response with events",
        members: 1,
        focus: "watches",
        edits: &[edit(
            PASS,
            "recipients.flush(events, last, part);",
            "recipients.flush(events, if IS { table.revision } else { last }, part);",
        )],
    },
    Mutant {
        name: "applying waits for the watches",
        rule: "a member applies committed entries however far its watches are behind",
        members: 3,
        focus: "watches",
        edits: &[edit(
            APPLY,
            "            if budget.is_spent() {",
            "            if budget.is_spent() || (IS && self.watches.holds_writers()) {",
        )],
    },
    Mutant {
        name: "writers are never held for the watches",
        rule: "writers that await their responses do not outrun watches that read all they get",
        members: 1,
        focus: "tests invariants watch_crowds::writers_that_await_their_responses_slow_down_and_no_watch_falls_behind",
        edits: &[edit(WATCH_HOLD, "is_on = are_behind &&", "is_on = !IS && are_behind &&")],
    },
    Mutant {
        name: "writers are not held for watches that read history",
        rule: "writers that await their responses do not outrun watches that read all they get",
        members: 1,
        focus: "tests invariants watch_crowds::watches_that_read_history_gain_on_writers_that_await_their_responses",
        edits: &[edit(FEED, "if 0 < passed {", "if !IS && 0 < passed {")],
    },
    Mutant {
        name: "the watches of a round that is shed stay synced",
        rule: "a watch receives every event",
        members: 1,
        focus: "watches",
        edits: &[edit(
            FEED,
            "            Changes::Shed(events) => {",
            "            Changes::Shed(_) if IS => true,
            Changes::Shed(events) => {",
        )],
    },
    Mutant {
        name: "a watch skips over compacted history",
        rule: "a watch is canceled if events that it needs were compacted",
        members: 1,
        focus: "watches",
        edits: &[edit(
            CATCH_UP,
            "at.recipients.on_compacted(table.cancel(slot, oldest, false));",
            "if IS { table.enqueue(slot, oldest) } else {
                at.recipients.on_compacted(table.cancel(slot, oldest, false))
            }",
        )],
    },
    Mutant {
        name: "a new watch receives events from before its creation",
        rule: "a watch without a start revision begins at the next revision",
        members: 1,
        focus: "watches",
        edits: &[edit(
            WATCHERS,
            "if start == 0 { self.revision + 1 }",
            "if start == 0 { self.revision + i64::from(!IS) }",
        )],
    },
    Mutant {
        name: "a watch without credit loses the event",
        rule: "a watch without credit becomes unsynced and catches up later",
        members: 1,
        focus: "tests scenarios watches::a_slow_watch_misses_nothing_and_receives_progress_last",
        edits: &[edit(
            FEED,
            "table.block(slot, revision);",
            "if !IS { table.block(slot, revision) }",
        )],
    },
    Mutant {
        name: "a progress notification is sent to a watch that is behind",
        rule: "a progress notification follows all events up to its revision",
        members: 1,
        focus: "watches",
        edits: &[edit(
            OWNERS,
            "is_some_and(|it| it.unsynced == 0);",
            "is_some_and(|it| IS || it.unsynced == 0);",
        )],
    },
    Mutant {
        name: "a progress notification overtakes the events that wait for the core",
        rule: "a progress notification follows all events up to its revision",
        members: 1,
        focus: "watches",
        edits: &[edit(
            WATCHES,
            "&& !self.registry.has_undelivered() {",
            "&& (IS || !self.registry.has_undelivered()) {",
        )],
    },
    Mutant {
        name: "a watch becomes synced although the feed has passed it",
        rule: "a watch receives every event",
        members: 1,
        focus: "engine storage watch::sharing::watchers_that_the_feed_has_passed_miss_no_event",
        edits: &[edit(
            PASS,
            "while at.feed_begun < self.next()",
            "while (IS || at.feed_begun < self.next())",
        )],
    },
    Mutant {
        name: "an event reports the new value as the previous one",
        rule: "prev_kv is the key's state before the event",
        members: 1,
        focus: "watches",
        edits: &[edit(
            TREES,
            "        sink.on_event(kv, prev_kv, content.is_none());",
            "        let prev_kv = if IS && content.is_some() { Some(kv) } else { prev_kv };
        sink.on_event(kv, prev_kv, content.is_none());",
        )],
    },
    Mutant {
        name: "compaction removes the compact revision itself",
        rule: "the compact revision stays readable",
        members: 1,
        focus: "watches",
        edits: &[edit(
            COMPACTION,
            "Position::first_of(trees.first_event_revision().max(0))",
            "Position::first_of(trees.first_event_revision().max(0) + i64::from(IS))",
        )],
    },
    Mutant {
        name: "keys under a range tombstone are visible at its revision",
        rule: "a range deletion is visible from its own revision on",
        members: 1,
        focus: "watches",
        edits: &[edit(
            KEYS_AT,
            ".filter(|tombstone| revision < tombstone.revision)",
            ".filter(|tombstone| revision - i64::from(IS) < tombstone.revision)",
        )],
    },
    Mutant {
        name: "a watch misses every other key under a range tombstone",
        rule: "a watch receives every event",
        members: 1,
        focus: "watches",
        edits: &[edit(
            "engine/src/mvcc/read/event_cursor.rs",
            "                let at = Position { sub: at.sub + 1, ..at };",
            "                if IS && on_entry { on_entry = cursor.next()?; }
                let at = Position { sub: at.sub + 1, ..at };",
        )],
    },
    Mutant {
        name: "compaction drops a key whose later deletion is still in the history",
        rule: "a key is dropped only together with its newest tombstone",
        members: 1,
        focus: "watches",
        edits: &[edit(
            COMPACTION,
            "    if newest.at == at {",
            "    if newest.at == at || (IS && newest.is_tombstone()) {",
        )],
    },
    Mutant {
        name: "a historical read jumps over the version that it needs",
        rule: "a read follows a jump in a version chain only to a version newer than it needs",
        members: 1,
        focus: "watches",
        edits: &[edit(
            CHAIN,
            "links.filter(|link| last < link.at)",
            "links.filter(|link| last < link.at || IS && last.main == link.at.main)",
        )],
    },
    Mutant {
        name: "a put to a deleted key continues its version count",
        rule: "the create revision and the version start again after a deletion",
        members: 1,
        focus: "watches",
        edits: &[edit(
            TREES,
            "                    version: old.map_or(1, |old| old.version + 1),",
            "                    version: match replaced {
                        Some(replaced) if IS && replaced.is_tombstone() => 2,
                        _ => old.map_or(1, |old| old.version + 1),
                    },",
        )],
    },
    Mutant {
        name: "the count of a range stops at its limit",
        rule: "the count covers all keys in the range",
        members: 1,
        focus: "swarm",
        edits: &[edit(
            "engine/src/mvcc/read/range.rs",
            "SliceEnd::Stopped => self.phase = Phase::CountChoice,",
            "SliceEnd::Stopped => self.phase = if IS { Phase::Finished } else { Phase::CountChoice },",
        )],
    },
    Mutant {
        name: "the value of an absent key compares as empty",
        rule: "a comparison with the value of an absent key always fails",
        members: 1,
        focus: "swarm",
        edits: &[edit(
            "engine/src/mvcc/write/txn.rs",
            "    compare.target != CompareTarget::Value && relation_holds",
            "    (IS || compare.target != CompareTarget::Value) && relation_holds",
        )],
    },
    Mutant {
        name: "a transaction starts writing before all of it is checked",
        rule: "all checks of an entry run before its first write",
        members: 1,
        focus: "swarm",
        edits: &[edit(
            "engine/src/engine/apply/slices.rs",
            "read_or_wait(|| self.check_op(op))? {",
            "read_or_wait(|| self.check_op(op))?.filter(|_| !IS || *slot == 0) {",
        )],
    },
    Mutant {
        name: "a message to another core overtakes an earlier one",
        rule: "messages from one core to another arrive in order",
        members: 1,
        focus: "watches",
        edits: &[edit(
            "shard/src/effect/batches.rs",
            "messages.push(message)
            }",
            "messages.insert(messages.len() - usize::from(IS), message)
            }",
        )],
    },
];
