//! Defines every server flag: its name, default, description and level of support.
//!
//! The command-line parser, the environment variables, the configuration file's keys, `--help` and
//! docs/reference/configuration.md are all derived from the table in [`SECTIONS`].
//!
//! The table includes etcd flags that corestone does not implement. Setting such a flag to its
//! default or to an empty value is accepted silently. Any other value is either ignored or refused,
//! depending on the flag. A refusal stops the member from starting.
//!
//! Invariants:
//! - Flag names and aliases are unique.
//! - A flag that requests an unimplemented security or safety feature is refused, never ignored.

#[cfg(test)]
mod reference_test;
mod table;

pub use table::SECTIONS;

/// What corestone does when a flag is set to something other than its default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The flag works as described.
    Implemented,
    /// The flag has no effect, and the member logs a warning.
    Ignored,
    /// The flag has no effect, and needs no warning because corestone always does what it requests.
    Redundant,
    /// The member does not start, because it would lack a protection that the flag requests.
    Refused,
    /// A member without data does not start. A member with data ignores the flag.
    RefusedAtBootstrap,
    /// The flag injects a fault. It works as described, but `--help` omits it.
    TestOnly,
}

/// How a flag's value is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// Any text, including lists.
    Text,
    /// A list of URLs. As in etcd, an empty value changes nothing.
    Urls,
    /// A whole number in Go's syntax, such as `1000`, `1_000` or `0x3e8`.
    Integer,
    /// A number of bytes, written as an integer or with a unit, such as `8GiB`.
    Size,
    /// A boolean. `--flag` alone means true, and `--flag=false` turns it off.
    Switch,
    /// A duration such as `100ms`. In a configuration file, an integer means nanoseconds.
    Duration,
}

/// One flag.
#[derive(Debug)]
pub struct Flag {
    /// The name without leading dashes, which is also the key in a configuration file.
    pub name: &'static str,
    /// The value when the flag is not set.
    pub default: &'static str,
    /// Describes the default for readers, if it is computed at startup; otherwise empty.
    pub computed_default: &'static str,
    /// How the value is written.
    pub syntax: Syntax,
    /// The description for `--help` and the manual. Backticks mark literal text.
    pub help: &'static str,
}

/// A group of flags with a common topic and level of support.
#[derive(Debug)]
pub struct Section {
    /// The heading in `--help` and the manual.
    pub title: &'static str,
    /// The level of support of all its flags.
    pub support: Support,
    /// The flags, in the order in which they are listed.
    pub flags: &'static [Flag],
}

/// Iterates over all flags.
pub fn all() -> impl Iterator<Item = &'static Flag> {
    SECTIONS.iter().flat_map(|section| section.flags)
}

/// Returns the flag with this name.
pub fn find(name: &str) -> Option<&'static Flag> {
    all().find(|flag| flag.name == name)
}

/// Returns what the alias `name` stands for, or `name` itself if it is not an alias.
pub fn resolve_alias(name: &str) -> &str {
    ALIASES.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| new)
}

/// Returns the syntax of the flag or alias `name`, if there is one.
pub fn syntax_of(name: &str) -> Option<Syntax> {
    match resolve_alias(name) {
        gate if gate != name && gate.starts_with(GATE_PREFIX) => Some(Syntax::Switch),
        target => find(target).map(|flag| flag.syntax),
    }
}

/// Whether an invalid value for `name` in a variable or the file only causes a warning. That holds
/// for the names that etcd 3.7 does not know, unless the member would then lack a safety check.
pub fn tolerates_invalid_value(name: &str) -> bool {
    let target = resolve_alias(name);
    let is_removed = table::REMOVED.iter().any(|flag| flag.name == name);
    let is_old = is_removed || name == "debug" || target != name;
    is_old && target.strip_prefix(GATE_PREFIX) != Some("InitialCorruptCheck")
}

impl Flag {
    /// Returns the flag's level of support, which is that of its section.
    pub fn support(&self) -> Support {
        let is_listed = |it: &&Section| it.flags.iter().any(|flag| flag.name == self.name);
        SECTIONS.iter().find(is_listed).expect("every flag is in a section").support
    }
}

/// The prefix of an alias target that names a feature gate instead of a flag.
pub const GATE_PREFIX: &str = "feature-gates:";

/// Flag names from earlier etcd releases, each with the flag or feature gate that replaced it.
pub const ALIASES: &[(&str, &str)] = &[
    ("experimental-watch-progress-notify-interval", "watch-progress-notify-interval"),
    ("experimental-corrupt-check-time", "corrupt-check-time"),
    ("experimental-compact-hash-check-time", "compact-hash-check-time"),
    ("experimental-compaction-batch-limit", "compaction-batch-limit"),
    ("experimental-compaction-sleep-interval", "compaction-sleep-interval"),
    ("experimental-warning-apply-duration", "warning-apply-duration"),
    ("experimental-warning-unary-request-duration", "warning-unary-request-duration"),
    ("experimental-max-learners", "max-learners"),
    ("experimental-memory-mlock", "memory-mlock"),
    ("experimental-snapshot-catchup-entries", "snapshot-catchup-entries"),
    ("experimental-downgrade-check-time", "downgrade-check-time"),
    ("experimental-peer-skip-client-san-verification", "peer-skip-client-san-verification"),
    ("experimental-bootstrap-defrag-threshold-megabytes", "bootstrap-defrag-threshold-megabytes"),
    ("experimental-snapshot-catch-up-entries", "snapshot-catchup-entries"),
    ("experimental-backend-bbolt-freelist-type", "backend-bbolt-freelist-type"),
    ("experimental-enable-distributed-tracing", "enable-distributed-tracing"),
    ("experimental-distributed-tracing-address", "distributed-tracing-address"),
    ("experimental-distributed-tracing-service-name", "distributed-tracing-service-name"),
    ("experimental-distributed-tracing-instance-id", "distributed-tracing-instance-id"),
    ("experimental-distributed-tracing-sampling-rate", "distributed-tracing-sampling-rate"),
    ("experimental-initial-corrupt-check", "feature-gates:InitialCorruptCheck"),
    ("experimental-compact-hash-check-enabled", "feature-gates:CompactHashCheck"),
    ("experimental-enable-lease-checkpoint", "feature-gates:LeaseCheckpoint"),
    ("experimental-enable-lease-checkpoint-persist", "feature-gates:LeaseCheckpointPersist"),
    ("experimental-stop-grpc-service-on-defrag", "feature-gates:StopGRPCServiceOnDefrag"),
    (
        "experimental-txn-mode-write-with-shared-buffer",
        "feature-gates:TxnModeWriteWithSharedBuffer",
    ),
];

/// Switches that etcd accepts with any value, and ignores.
pub const OBSOLETE: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-election-timeout",
    "peer-heartbeat-interval",
    "retry-interval",
    "snapshot",
    "test.coverprofile",
    "test.outputdir",
    "v",
    "vv",
];

/// etcd's feature gates that corestone accepts with a warning and otherwise ignores.
pub const IGNORED_GATES: &[&str] = &[
    "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "SetMemberLocalAddr",
    "FastLeaseKeepAlive",
    "PriorityRequest",
    "NonBlockingDefrag",
    "AllBeta",
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_aliases_resolve() {
        let names: BTreeSet<_> = all().map(|flag| flag.name).collect();
        assert_eq!(names.len(), all().count());
        for (old, new) in ALIASES {
            assert!(!names.contains(old), "{old} is both an alias and a flag");
            assert!(names.contains(new) || new.starts_with(GATE_PREFIX), "{new}");
        }
    }

    #[test]
    fn switches_have_boolean_defaults() {
        for flag in all().filter(|flag| flag.syntax == Syntax::Switch) {
            assert!(matches!(flag.default, "true" | "false"), "{}", flag.name);
        }
    }
}
