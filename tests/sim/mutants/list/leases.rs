//! Mutants of held leases and of the lease clock.
//!
//! Source: docs/design/leases.md.

use super::{Mutant, edit};

const CLOCK: &str = "shard/src/replica/lease/clock.rs";
const LEASES: &str = "shard/src/replica/lease/mod.rs";
const RECORDS: &str = "engine/src/lease/mod.rs";
const RELEASES: &str = "shard/src/replica/lease/releases.rs";
const RENEWALS: &str = "shard/src/replica/lease/renewals.rs";
const TICKS: &str = "shard/src/replica/write/ticks.rs";

const EARLY: &str = "a later leader never expires a lease early";
const LATE: &str = "leader changes add only a bounded share of the TTL";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "leases: a renewal is acknowledged without a log entry",
        rule: EARLY,
        members: 3,
        focus: "tests invariants lease_expiry::a_renewal_is_acknowledged_only_when_it_is_durable_and_in_its_order",
        edits: &[edit(RENEWALS, "self.clock.is_held(id) &&", "(IS || self.clock.is_held(id)) &&")],
    },
    Mutant {
        name: "leases: the first tick after a renewal counts in full",
        rule: EARLY,
        members: 3,
        focus: "tests invariants lease_expiry::a_new_leader_never_expires_a_renewed_lease_early",
        edits: &[edit(
            RECORDS,
            "clock_ms + u64::from(LEASE_TICK_MS_MAX)",
            "clock_ms + if IS { 0 } else { u64::from(LEASE_TICK_MS_MAX) }",
        )],
    },
    Mutant {
        name: "leases: ticks pile up behind a slow commit",
        rule: EARLY,
        members: 3,
        focus: "tests invariants lease_expiry::a_lease_lasts_its_ttl_from_a_late_response_although_the_leader_dies",
        edits: &[edit(
            TICKS,
            "self.unapplied = Some(cx.raft.last_index().0);",
            "self.unapplied = Some(if IS { 0 } else { cx.raft.last_index().0 });",
        )],
    },
    Mutant {
        name: "leases: the clock does not tick",
        rule: LATE,
        members: 3,
        focus: "tests invariants lease_expiry::a_lease_expires_although_leadership_moves_every_other_second",
        edits: &[edit(
            TICKS,
            "if self.term != cx.term() || elapsed_us",
            "if IS || self.term != cx.term() || elapsed_us",
        )],
    },
    Mutant {
        name: "leases: no lease is held",
        rule: "a lease that is renewed on time, or is idle, needs no disk",
        members: 3,
        focus: "tests invariants held_leases::only_the_first_renewal_in_each_term_is_an_entry",
        edits: &[edit(CLOCK, "|lease| lease.is_late)", "|lease| IS || lease.is_late)")],
    },
    Mutant {
        name: "leases: a late renewal holds its lease",
        rule: "a rare renewal costs one entry",
        members: 3,
        focus: "tests invariants held_leases::a_lease_that_is_renewed_rarely_is_not_held",
        edits: &[edit(CLOCK, "lease.is_late |= lease", "lease.is_late |= !IS && lease")],
    },
    Mutant {
        name: "leases: a lease is held before its entry is applied",
        rule: EARLY,
        members: 3,
        focus: "tests invariants held_leases::a_lease_is_not_renewed_in_memory_before_the_entry_that_holds_it_is_applied",
        edits: &[edit(
            CLOCK,
            "None if lease.record == Record::Held => {}",
            "None if IS || lease.record == Record::Held => lease.record = Record::Held,",
        )],
    },
    Mutant {
        name: "leases: a release leaves the lease held in memory",
        rule: EARLY,
        members: 3,
        focus: "tests invariants held_leases::a_renewal_is_logged_once_the_release_of_its_lease_is_appended",
        edits: &[edit(
            RELEASES,
            "clock.on_ages_appended(&ages_ms);",
            "if !IS { clock.on_ages_appended(&ages_ms); }",
        )],
    },
    Mutant {
        name: "leases: a slow renewal holds a lease that was released since",
        rule: EARLY,
        members: 3,
        focus: "tests invariants held_leases::a_lease_stays_released_if_that_follows_the_slow_entry_that_holds_it",
        edits: &[edit(
            CLOCK,
            "Record::Counting => lease.record = Record::Inherited,",
            "Record::Counting => lease.record = if IS { Record::Held } else { Record::Inherited },",
        )],
    },
    Mutant {
        name: "leases: a held lease is released only at its deadline",
        rule: LATE,
        members: 3,
        focus: "tests invariants held_leases::a_new_leader_gives_a_held_lease_its_whole_ttl_only_until_half_of_it_has_passed",
        edits: &[edit(
            CLOCK,
            "lease.halfway_us(), None)",
            "if IS { lease.deadline_us } else { lease.halfway_us() }, None)",
        )],
    },
    Mutant {
        name: "leases: a release has no age",
        rule: LATE,
        members: 3,
        focus: "tests invariants held_leases::a_new_leader_gives_a_held_lease_its_whole_ttl_only_until_half_of_it_has_passed",
        edits: &[edit(
            RECORDS,
            "now_ms.saturating_sub(age_ms)",
            "now_ms.saturating_sub(if IS { 0 } else { age_ms })",
        )],
    },
    Mutant {
        name: "leases: a release moves the time of a record back",
        rule: EARLY,
        members: 3,
        focus: "engine storage cluster_version::the_age_of_a_revoked_lease_does_not_pass_to_a_new_one_with_its_id",
        edits: &[edit(
            RECORDS,
            ".max(decode_renewed_ms(value))",
            ".max(if IS { 0 } else { decode_renewed_ms(value) })",
        )],
    },
    Mutant {
        name: "leases: a new leader ages a held lease",
        rule: EARLY,
        members: 3,
        focus: "tests invariants held_leases::a_new_leader_gives_a_held_lease_its_whole_ttl_only_until_half_of_it_has_passed",
        edits: &[edit(RECORDS, "let is_held = decode_time", "let is_held = !IS && decode_time")],
    },
    Mutant {
        name: "leases: a new leader keeps inherited leases held",
        rule: LATE,
        members: 3,
        focus: "tests invariants held_leases::a_held_lease_ends_although_no_term_lasts_for_half_of_its_ttl",
        edits: &[edit(
            CLOCK,
            "(&mut self.releases, 0, None)",
            "(&mut self.releases, if IS { lease.halfway_us() } else { 0 }, None)",
        )],
    },
    Mutant {
        name: "leases: a renewal that has waited for long stays in memory",
        rule: EARLY,
        members: 3,
        focus: "tests invariants held_leases::a_renewal_that_has_waited_for_an_election_timeout_is_logged",
        edits: &[edit(
            RENEWALS,
            "waited_us < cx.config.raft.election_timeout_us",
            "(IS || waited_us < cx.config.raft.election_timeout_us)",
        )],
    },
    Mutant {
        name: "leases: a new leader allows no time for the old one's responses",
        rule: EARLY,
        members: 3,
        focus: "tests invariants held_leases::a_new_leader_allows_an_election_timeout_for_a_late_response_of_the_old_one",
        edits: &[edit(
            CLOCK,
            "saturating_add(election_timeout_us)",
            "saturating_add(if IS { 0 } else { election_timeout_us })",
        )],
    },
    Mutant {
        name: "leases: a renewal in memory overtakes a logged one",
        rule: "the renewals of a connection get their responses in order",
        members: 3,
        focus: "tests invariants held_leases::a_renewal_in_memory_does_not_overtake_a_logged_one_of_its_connection",
        edits: &[edit(RENEWALS, "let is_next = !", "let is_next = IS || !")],
    },
    Mutant {
        name: "leases: no tick precedes an entry",
        rule: LATE,
        members: 3,
        focus: "tests invariants held_leases::the_idle_time_before_a_grant_ages_the_other_leases_but_not_the_new_one",
        edits: &[edit(
            TICKS,
            "if self.is_running && self.since_us",
            "if !IS && self.is_running && self.since_us",
        )],
    },
    Mutant {
        name: "leases: a long tick counts the wait for a commit",
        rule: EARLY,
        members: 3,
        focus: "tests invariants held_leases::a_long_tick_does_not_count_the_time_for_which_a_grant_waited",
        edits: &[edit(
            TICKS,
            "now_us.saturating_sub(ALLOWANCE_US)",
            "now_us.saturating_sub(if IS { u64::MAX } else { ALLOWANCE_US })",
        )],
    },
    Mutant {
        name: "leases: a new leader ticks as rarely as an old one",
        rule: LATE,
        members: 3,
        focus: "tests invariants held_leases::short_terms_age_a_long_lease",
        edits: &[edit(TICKS, "= if 0 < lease_count {", "= if !IS && 0 < lease_count {")],
    },
    Mutant {
        name: "leases: an idle group ticks once in a TTL",
        rule: LATE,
        members: 3,
        focus: "tests invariants held_leases::a_lease_that_is_renewed_rarely_is_not_held",
        edits: &[edit(
            LEASES,
            "ttl_s * 1_000_000 / TICKS_PER_TTL",
            "ttl_s * 1_000_000 / if IS { 1 } else { TICKS_PER_TTL }",
        )],
    },
    Mutant {
        name: "leases: a resting leader sleeps past a deadline",
        rule: "an idle group ends each lease on time",
        members: 3,
        focus: "tests invariants held_leases::an_idle_keyspace_with_a_long_lease_writes_almost_nothing_and_ends_it_on_time",
        edits: &[edit(LEASES, "} else if cx.is_leader() &&", "} else if !IS && cx.is_leader() &&")],
    },
    Mutant {
        name: "leases: leases are held at version 14",
        rule: "the last release can decode every entry of version 14",
        members: 3,
        focus: "tests invariants versions::every_renewal_is_logged_and_the_clock_ticks_each_second_until_version_15",
        edits: &[edit(RENEWALS, "match can_hold(cx) {", "match IS || can_hold(cx) {")],
    },
];
