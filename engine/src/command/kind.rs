//! The numbers that identify each kind of command, and each kind of operation in a transaction, in
//! a log entry.
//!
//! Invariants:
//! - These numbers are stored in logs, so the meaning of a number never changes.
//!
//! Source: `docs/format/command.md`.

pub(super) const KIND_GENESIS: u8 = 1;
pub(super) const KIND_PUT: u8 = 2;
pub(super) const KIND_DELETE_RANGE: u8 = 3;
pub(super) const KIND_TXN: u8 = 4;
pub(super) const KIND_COMPACT: u8 = 5;
pub(super) const KIND_COMPACT_STEP: u8 = 6;
pub(super) const KIND_LEASE_GRANT: u8 = 7;
pub(super) const KIND_LEASE_REVOKE: u8 = 8;
pub(super) const KIND_ALARM: u8 = 9;
pub(super) const KIND_MEMBER_PUBLISH: u8 = 10;
pub(super) const KIND_CHECKPOINT: u8 = 11;
pub(super) const KIND_MEMBERS_BOOTSTRAP: u8 = 12;
pub(super) const KIND_MEMBER_ADD: u8 = 13;
pub(super) const KIND_MEMBER_REMOVE: u8 = 14;
pub(super) const KIND_MEMBER_PROMOTE: u8 = 15;
pub(super) const KIND_MEMBER_UPDATE: u8 = 16;
/// A member publish with binary-protocol URLs. One without them uses the older kind.
pub(super) const KIND_MEMBER_PUBLISH_BINARY: u8 = 17;
/// A genesis that enables range tombstones. One without them uses the older kind.
pub(super) const KIND_GENESIS_RANGE_TOMBSTONES: u8 = 18;

pub(super) const KIND_AUTH: u8 = 19;
pub(super) const KIND_AS_USER: u8 = 20;
/// A genesis that also enables bare events.
pub(super) const KIND_GENESIS_BARE_EVENTS: u8 = 21;
/// A genesis that also lets compaction remove the versions replaced at the compact revision.
pub(super) const KIND_GENESIS_COMPACTS_REPLACED: u8 = 22;
/// A genesis that also enables sparse jumps.
pub(super) const KIND_GENESIS_SPARSE_JUMPS: u8 = 23;

// Cluster version 2.
pub(super) const KIND_CLUSTER_UPGRADE: u8 = 24;
pub(super) const KIND_LEASE_TICK: u8 = 25;
pub(super) const KIND_LEASE_RENEW: u8 = 26;
pub(super) const KIND_MEMBERS_RESET: u8 = 27;

// Cluster version 3.
pub(super) const KIND_KEYSPACE_CREATE: u8 = 28;
pub(super) const KIND_KEYSPACE_DROP: u8 = 29;

// Cluster version 3: restoring a backup into a running group.
pub(super) const KIND_IMPORT_BEGIN: u8 = 30;
pub(super) const KIND_IMPORT: u8 = 31;

// Cluster version 4.
pub(super) const KIND_STANDBY: u8 = 32;

// Cluster version 6.
pub(super) const KIND_KEYSPACE_UPDATE: u8 = 33;

// Cluster version 7.
pub(super) const KIND_KEYSPACE_CONFIGURE: u8 = 34;
pub(super) const KIND_ROOT_RESET: u8 = 35;

// Cluster version 8.
pub(super) const KIND_REPACK_STEP: u8 = 36;

// Cluster version 11.
pub(super) const KIND_TRIM_WRITERS: u8 = 37;
pub(super) const KIND_LOGIN_KEY: u8 = 38;

// Cluster version 12.
pub(super) const KIND_EXTENDED: u8 = 39;
pub(super) const KIND_FENCE: u8 = 40;
/// A keyspace configure that sets the limit on operations. One that does not uses the older kind.
pub(super) const KIND_KEYSPACE_CONFIGURE_TXN_OPS: u8 = 41;

// Cluster version 13.
pub(super) const KIND_TRIM_LEASES: u8 = 42;
pub(super) const KIND_RESET_FENCES: u8 = 43;

// Cluster version 15.
pub(super) const KIND_REQUIRE_RAISE: u8 = 44;
pub(super) const KIND_RAISE_REVISION: u8 = 45;
pub(super) const KIND_PROTECTION: u8 = 46;
/// A keyspace configure that sets or removes the mark of an open keyspace.
pub(super) const KIND_KEYSPACE_CONFIGURE_OPEN: u8 = 47;
pub(super) const KIND_LEASE_AGES: u8 = 48;
pub(super) const KIND_SPACE_ALARM: u8 = 49;
pub(super) const KIND_MEMBER_JOIN: u8 = 50;

/// Stands for the age of a held lease.
pub(super) const AGE_HELD: u64 = u64::MAX;

pub(super) const OP_RANGE: u8 = 1;
pub(super) const OP_PUT: u8 = 2;
pub(super) const OP_DELETE_RANGE: u8 = 3;
pub(super) const OP_TXN: u8 = 4;
