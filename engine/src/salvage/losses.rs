//! Records which keys and metadata were lost when a store was rebuilt (*salvaged*) from a corrupt
//! checkpoint. The recorded losses determine which log entries can still be applied safely to the
//! rebuilt store.

use std::collections::BTreeSet;

use api::{Command, Computation, ExtendedTxn, PutRequest, RequestOp, TxnRequest, prefix_end};

use super::{ATTACHMENT_PREFIX, Gap};
use crate::command;
use crate::engine::fences::{FENCE_PREFIX, RESET_KEY};
use crate::mvcc::read::range::upper_bound;
use crate::writers::WRITERS_PREFIX;

/// A kind of record in the system tree, by the first byte of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RecordKind {
    /// Raised alarms. A backup has none, but they decide whether log entries are rejected.
    Alarms = b'A',
    /// Whether authentication is on, and the auth revision.
    AuthState = b'E',
    /// Which user holds which role.
    Grants = b'G',
    /// Leases, by id.
    Leases = b'L',
    /// Roles, by name.
    Roles = b'O',
    /// Permissions of roles.
    Permissions = b'P',
    /// Users, by name.
    Users = b'U',
}

impl RecordKind {
    const ALL: [RecordKind; 7] = [
        RecordKind::Alarms,
        RecordKind::AuthState,
        RecordKind::Grants,
        RecordKind::Leases,
        RecordKind::Roles,
        RecordKind::Permissions,
        RecordKind::Users,
    ];
}

/// Records of one kind that a corrupt page of the system tree may have held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostRecords {
    /// Their kind.
    pub kind: RecordKind,
    /// The range of their keys, without the kind's byte. Its count covers all kinds in the page.
    pub gap: Gap,
}

/// What could not be copied from a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// Ranges with lost keys, ascending by their start.
    pub keys: Vec<Gap>,
    /// Lost leases, users and so on.
    pub records: Vec<LostRecords>,
    /// Lost leases that were granted again, with [`super::REGRANTED_TTL_S`].
    pub regranted_leases: Vec<i64>,
    /// The revision of a standby that had written a part of what follows it. Without history, that
    /// part cannot be undone, so it is copied too.
    pub partial_after: Option<i64>,
    /// For each range of `keys`, the index of the one up to it that ends last. Ranges may overlap.
    furthest: Vec<usize>,
    /// Leases that are known to hold a key in a lost range.
    leases_of_lost_keys: BTreeSet<i64>,
    /// Any lease may hold a lost key.
    are_attachments_lost: bool,
    /// Any fence may belong to another holder.
    are_fences_lost: bool,
    /// Any stamped write may be a repeat.
    pub(super) are_writers_lost: bool,
}

impl Losses {
    pub(super) fn of_keys(mut keys: Vec<Gap>) -> Losses {
        keys.sort_by(|one, other| one.start.cmp(&other.start));
        let end_of = |index: &usize| (keys[*index].end.is_none(), &keys[*index].end);
        let furthest = (0..keys.len()).scan(0, |furthest, index| {
            *furthest = std::cmp::max_by_key(*furthest, index, end_of);
            Some(*furthest)
        });
        Losses { furthest: furthest.collect(), keys, ..Losses::default() }
    }

    /// Takes the key of an attachment without its first byte: a lease's id and the attached key.
    pub(super) fn record_attachment(&mut self, attachment: &[u8]) {
        let (id, key) = attachment.split_first_chunk().expect("an attachment names its lease");
        if self.has_keys_in(key, &[]) {
            self.leases_of_lost_keys.insert(i64::from_be_bytes(*id));
        }
    }

    pub(super) fn record_system_gaps(&mut self, gaps: &[Gap]) {
        for gap in gaps {
            let has_prefix = |prefix: u8| gap.overlaps(&[prefix], Some(&[prefix + 1]));
            self.are_attachments_lost |= has_prefix(ATTACHMENT_PREFIX);
            self.are_fences_lost |= has_prefix(FENCE_PREFIX) || has_prefix(RESET_KEY);
            self.are_writers_lost |= has_prefix(WRITERS_PREFIX);
            for kind in RecordKind::ALL.into_iter().filter(|kind| has_prefix(*kind as u8)) {
                let within = |key: &Vec<u8>| key.strip_prefix(&[kind as u8]).map(<[u8]>::to_vec);
                let start = within(&gap.start).unwrap_or_default();
                let end = gap.end.as_ref().and_then(within);
                self.records.push(LostRecords { kind, gap: Gap { start, end, ..*gap } });
            }
        }
    }

    /// Whether records of this kind may be lost.
    pub fn has_lost(&self, kind: RecordKind) -> bool {
        self.records.iter().any(|lost| lost.kind == kind)
    }

    /// Whether a log entry might change the rebuilt store differently than it changed the intact one.
    /// Such an entry must not be applied, nor any after it: it could write what the cluster refused.
    pub fn affect(&self, entry: &[u8]) -> bool {
        // An entry that cannot be decoded changes nothing.
        command::decode(entry).is_ok_and(|(_, command)| {
            self.affect_command(&command, false)
                || self.are_writers_lost && command::stamp(entry).is_some()
        })
    }

    fn affect_command(&self, command: &Command<'_>, has_caller: bool) -> bool {
        // Alarms, leases and permissions decide whether a request is accepted.
        let are_rules_lost = !self.records.is_empty();
        match command {
            Command::AsUser { command, .. } => self.affect_command(command, true),
            Command::Put(put) => are_rules_lost || self.affect_put(put, has_caller),
            Command::DeleteRange(delete) => {
                are_rules_lost || self.has_keys_in(delete.key, delete.range_end)
            }
            Command::Txn(txn) => are_rules_lost || self.affect_txn(txn, has_caller),
            Command::Extended(it) => are_rules_lost || self.affect_extended(it, has_caller),
            Command::Import { .. } | Command::Standby { .. } => {
                are_rules_lost || !self.keys.is_empty() || self.partial_after.is_some()
            }
            Command::LeaseRevoke { id, .. } => are_rules_lost || self.may_hold_lost_key(*id),
            Command::Compact { .. }
            | Command::LeaseGrant { .. }
            | Command::Auth(_)
            | Command::Protection(_)
            | Command::RootReset(_) => are_rules_lost,
            // These change nothing that a backup holds.
            Command::Genesis { .. }
            | Command::Fence(_)
            | Command::ImportBegin
            | Command::CompactStep { .. }
            | Command::RepackStep { .. }
            | Command::Alarm { .. }
            | Command::SpaceAlarm { .. }
            | Command::MembersBootstrap { .. }
            | Command::MembersReset(_)
            | Command::MemberPublish { .. }
            | Command::MemberAdd { .. }
            | Command::MemberJoin { .. }
            | Command::MemberRemove { .. }
            | Command::MemberPromote { .. }
            | Command::MemberUpdate { .. }
            | Command::ClusterUpgrade(_)
            | Command::LeaseTick { .. }
            | Command::LeaseRenew { .. }
            | Command::LeaseAges { .. }
            | Command::KeyspaceCreate { .. }
            | Command::KeyspaceUpdate { .. }
            | Command::KeyspaceConfigure(_)
            | Command::KeyspaceDrop { .. }
            | Command::TrimWriters { .. }
            | Command::LoginKey(_)
            | Command::RequireRaise(_)
            | Command::RaiseRevision { .. }
            | Command::TrimLeases { .. }
            | Command::ResetFences
            | Command::Checkpoint => false,
        }
    }

    /// A plain put succeeds whatever the key held. On a lost key it starts again at version 1.
    fn affect_put(&self, put: &PutRequest<'_>, has_caller: bool) -> bool {
        let reads_key = put.ignore_value || put.ignore_lease;
        // A caller needs permission for every key of the lease.
        let reads_lease = has_caller && put.lease != 0;
        (reads_key && self.has_keys_in(put.key, &[]))
            || (reads_lease && self.may_hold_lost_key(put.lease))
    }

    fn affect_txn(&self, txn: &TxnRequest<'_>, has_caller: bool) -> bool {
        txn.compare.iter().any(|compare| self.has_keys_in(compare.key, compare.range_end))
            || txn.success.iter().chain(&txn.failure).any(|op| match op {
                RequestOp::Range(_) => false,
                RequestOp::Put(put) => self.affect_put(put, has_caller),
                RequestOp::DeleteRange(delete) => self.has_keys_in(delete.key, delete.range_end),
                RequestOp::Txn(nested) => self.affect_txn(nested, has_caller),
            })
    }

    fn affect_extended(&self, extended: &ExtendedTxn<'_>, has_caller: bool) -> bool {
        (self.are_fences_lost && extended.fence.is_some())
            || self.affect_txn(extended.placeholders(), has_caller)
            || extended.all_computed().any(|(put, computation)| match computation {
                Computation::Add { .. } => self.has_keys_in(put.key, &[]),
                Computation::Append => self.has_keys_in(put.key, &prefix_end(put.key)),
                Computation::Grant { .. } => false,
                Computation::Claim(search) => {
                    [put.key, search.prefix].iter().any(|it| self.has_keys_in(it, &prefix_end(it)))
                }
            })
    }

    fn has_keys_in(&self, key: &[u8], range_end: &[u8]) -> bool {
        let end = upper_bound(key, range_end);
        let end = end.as_deref();
        let begun = self.keys.partition_point(|gap| end.is_none_or(|end| &gap.start[..] < end));
        self.furthest[..begun].last().is_some_and(|index| self.keys[*index].overlaps(key, end))
    }

    fn may_hold_lost_key(&self, lease: i64) -> bool {
        self.leases_of_lost_keys.contains(&lease)
            || (self.are_attachments_lost && !self.keys.is_empty())
    }
}
