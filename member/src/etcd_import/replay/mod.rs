//! Applies the requests in etcd's log that its database lacks to the new store.
//!
//! The store has no users and no alarms meanwhile, so none of corestone's rules about them apply.
//! `users` and `alarms` keep etcd's state of both, and the store receives it at the end.
//!
//! Invariants:
//! - A request has the effect that it has in every release that may have written the log. If they
//!   differ, or the request is unknown or beyond a limit, the replay fails.
//! - A request is skipped only for a reason that etcd has too, and a warning reports that.
//! - An entry that cannot change the data is not applied, so it leaves no trace in the pages.
//!
//! Source: etcd's server/etcdserver/apply and `api/etcdserverpb/raft_internal.proto`.

mod alarms;
mod permissions;
mod users;
mod verdict;

use std::collections::BTreeMap;

use alarms::Alarms;
use api::{AlarmAction, AlarmType, Command, Reject, RequestOp, Response, RevokeCause, TxnRequest};
use engine::limits::PUT_KEY_SIZE_BYTES_MAX;
use engine::page::limits::VALUE_SIZE_BYTES_MAX;
use net::etcd::proto::etcdserverpb as pb;
use net::etcd::protobuf::reader::{Fields, Value};
use net::etcd::{check, decode};
use permissions::Sender;
use prost::Message;
use users::Users;
use verdict::{Release, Verdict};

use super::wal::Entry;
use crate::config::Settings;
use crate::restore::SnapshotError;
use crate::restore::contents::Contents;
use crate::restore::file::BackupFile;
use crate::restore::new_store::NewStore;

/// Why an entry is not applied. All but `Rejected` end the import.
#[derive(Debug, thiserror::Error)]
enum Unapplied {
    #[error("{0}")]
    Rejected(&'static str),
    #[error("it holds {0}, which some releases or members of etcd accept and others reject")]
    Disputed(&'static str),
    #[error("it is corrupt, or beyond one of corestone's limits")]
    Invalid,
    #[error("it holds a request of the unknown type {0}")]
    Unknown(u32),
    #[error("its revision is needed to mark an old backup as compacted")]
    RevisionTaken,
    #[error(transparent)]
    Store(#[from] SnapshotError),
}

/// The sender of a request.
#[derive(Message)]
struct Header {
    #[prost(string, tag = "2")]
    user: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

#[derive(Message)]
struct ClusterVersionSet {
    #[prost(bytes, tag = "1")]
    version: Vec<u8>,
}

/// A replay in progress.
pub(super) struct Replay<'a> {
    store: &'a mut NewStore,
    database: &'a BackupFile,
    release: Release,
    users: Users,
    alarms: Alarms,
    lease_ttl_s_min: i64,
    /// Whether loading the database has raised the revision; see [`Contents::revisions`].
    is_revision_raised: bool,
    /// The indexes of the entries that etcd rejects, by the reason.
    rejected: BTreeMap<&'static str, Vec<u64>>,
}

impl<'a> Replay<'a> {
    /// `store` holds the keys and leases of `database`.
    pub(super) fn new(
        store: &'a mut NewStore,
        database: &'a BackupFile,
        contents: Contents,
        settings: &Settings,
    ) -> Result<Replay<'a>, SnapshotError> {
        let (mut release, mut alarms) = (Release::default(), Alarms::default());
        database.for_each("cluster", |key, value| {
            if key == b"clusterVersion" {
                release = Release::parse(value);
            }
            Ok(())
        })?;
        database.for_each("alarm", |key, _| {
            let corrupt = |_| database.refuse("an alarm's record is corrupt");
            let pb::AlarmMember { member_id, alarm } = parse(key).map_err(corrupt)?;
            alarms.set(member_id, alarm, true);
            Ok(())
        })?;
        Ok(Replay {
            is_revision_raised: contents.revision < store.engine.revision(),
            store,
            database,
            release,
            users: Users::new(contents.accounts, settings.password_cost),
            alarms,
            lease_ttl_s_min: (settings.election_timeout_ms * 3).div_ceil(2000) as i64,
            rejected: BTreeMap::new(),
        })
    }

    pub(super) fn apply(&mut self, entry: &Entry) -> Result<(), SnapshotError> {
        match self.apply_request(&entry.data) {
            Ok(()) => {}
            Err(Unapplied::Rejected(why)) => {
                self.rejected.entry(why).or_default().push(entry.index)
            }
            Err(Unapplied::Store(error @ SnapshotError::Start(_))) => return Err(error),
            // etcd 3.4 records its applied index only with a change.
            Err(error) => {
                return Err(self.database.refuse(format_args!(
                    "it lacks entry {} of the WAL, which cannot be applied: {error}. Let etcd apply \
                     it: start the same release on all members, disarm any alarm, write any key, \
                     and stop etcd with SIGTERM",
                    entry.index
                )));
            }
        }
        Ok(())
    }

    /// Gives the store its alarms, users and roles. NOSPACE was about the size of etcd's file, and is
    /// left out. CORRUPT is about the data, and stays.
    pub(super) fn finish(self, warnings: &mut Vec<String>) -> Result<(), SnapshotError> {
        for (reason, indexes) in &self.rejected {
            let (count, first) = (indexes.len(), &indexes[..indexes.len().min(NAMED_ENTRIES_MAX)]);
            warnings.push(format!(
                "entries of the WAL that etcd rejects too have no effect ({reason}): {count}, \
                 beginning with {first:?}"
            ));
        }
        for member_id in self.alarms.members_with(AlarmType::NoSpace) {
            warnings.push(format!(
                "member {member_id:x}: the alarm NOSPACE is cleared; it is raised again if the new \
                 store exceeds its quota"
            ));
        }
        let (action, alarm) = (AlarmAction::Activate, AlarmType::Corrupt);
        for member_id in self.alarms.members_with(alarm) {
            self.store.apply(&Command::Alarm { action, member_id, alarm })?;
            warnings.push(format!(
                "member {member_id:x}: the alarm CORRUPT is kept; check the data, then run \
                 `corestone ctl alarm disarm`"
            ));
        }
        self.users.accounts.restore(self.database, self.store, warnings)
    }

    fn apply_request(&mut self, data: &[u8]) -> Result<(), Unapplied> {
        let (mut header, mut request) = (Header::default(), None);
        let mut fields = Fields::new(data);
        while let Some((number, value)) = valid(fields.next_field())? {
            match (number, value) {
                // The entry is for the v2 store, and its other fields mean something else.
                (2, _) => return Ok(()),
                (100, Value::Length(bytes)) => header = parse(bytes)?,
                (_, Value::Length(bytes)) => request = Some((number, bytes)),
                _ => {}
            }
        }
        let Some((kind, body)) = request else { return Ok(()) };
        let command = match kind {
            4 => Command::Put(valid(decode::decode_put(body))?),
            5 => Command::DeleteRange(valid(decode::decode_delete_range(body))?),
            6 => Command::Txn(valid(decode::decode_txn(body, TXN_OPS_MAX))?),
            7 => Command::Compact { revision: parse::<pb::CompactionRequest>(body)?.revision },
            8 => {
                let pb::LeaseGrantRequest { id, ttl } = parse(body)?;
                Command::LeaseGrant { id, ttl_s: ttl.max(self.lease_ttl_s_min) }
            }
            9 => {
                let id = valid(decode::decode_lease_revoke(body))?;
                Command::LeaseRevoke { id, cause: RevokeCause::Client }
            }
            10 => {
                if let pb::AlarmRequest { action: action @ (1 | 2), member_id, alarm } =
                    parse(body)?
                {
                    self.alarms.set(member_id, alarm, action == 1);
                }
                return Ok(());
            }
            1300 => {
                self.release = Release::parse(&parse::<ClusterVersionSet>(body)?.version);
                return Ok(());
            }
            // Reads, logins, lease checkpoints, the attributes of members, and downgrades.
            3 | 11 | 1012 | 1013 | 1102 | 1106 | 1107 | 1202 | 1301 | 1302 | 9900 => return Ok(()),
            1000 | 1011 | 1100..=1105 | 1200..=1204 => {
                return match self.permission(&header, |sender| Ok(sender.administers()))? {
                    Verdict::Accepted => self.users.apply(kind, body, self.release),
                    Verdict::Disputed(request) => Err(Unapplied::Disputed(request)),
                    Verdict::Rejected(reason) => Err(Unapplied::Rejected(reason)),
                };
            }
            _ => return Err(Unapplied::Unknown(kind)),
        };
        let permission = self.permission(&header, |sender| Ok(sender.judge(&command)?))?;
        let verdict = permission.max(self.alarms.judge(&command, self.release));
        self.execute(command, verdict)
    }

    fn permission(
        &self,
        header: &Header,
        judge: impl FnOnce(Sender<'_>) -> Result<Verdict, SnapshotError>,
    ) -> Result<Verdict, SnapshotError> {
        if !self.users.accounts.is_enabled {
            return Ok(Verdict::Accepted);
        }
        // Most older releases check no permissions between an alarm and their next start.
        let is_optional = self.alarms.is_any_up() && self.release < Release(6);
        let verdict = judge(Sender::new(header, &self.users, self.store, self.release))?;
        Ok(verdict
            .disputed_if(is_optional, "a request beyond its user's permissions during an alarm"))
    }

    /// A disputed command is applied too, because the dispute matters only if it changes something.
    fn execute(&mut self, mut command: Command<'_>, verdict: Verdict) -> Result<(), Unapplied> {
        if let Verdict::Rejected(reason) = verdict {
            return Err(Unapplied::Rejected(reason));
        }
        check_write(&command)?;
        let revision = self.store.engine.revision();
        if let Response::Rejected { reject, .. } = self.store.apply(&command)? {
            // Before 3.7, only the member that responds to the client looks at the reads.
            if let (Command::Txn(txn), Reject::Compacted | Reject::FutureRevision) =
                (&mut command, reject)
                && self.release < Release(7)
                && remove_reads(txn)
            {
                let request = "a transaction that reads a compacted or a future revision";
                return self.execute(command, Verdict::Disputed(request));
            }
            return Err(in_etcd(reject).map_or(Unapplied::Invalid, Unapplied::Rejected));
        }
        let has_revision = revision < self.store.engine.revision();
        let has_effect =
            has_revision || !matches!(command, Command::Txn(_) | Command::DeleteRange(_));
        match verdict {
            Verdict::Disputed(request) if has_effect => Err(Unapplied::Disputed(request)),
            _ if has_revision && self.is_revision_raised => Err(Unapplied::RevisionTaken),
            _ => Ok(self.store.finish_compaction()?),
        }
    }
}

/// The reason, if etcd rejects a command wherever the store does so with `reject`.
fn in_etcd(reject: Reject) -> Option<&'static str> {
    match reject {
        Reject::KeyNotFound => Some("the key does not exist"),
        Reject::LeaseNotFound => Some("the lease does not exist"),
        Reject::LeaseExists => Some("the lease exists already"),
        Reject::LeaseTtlTooLarge => Some("the TTL is too large"),
        Reject::Compacted => Some("the revision is compacted already"),
        Reject::FutureRevision => Some("the revision does not exist yet"),
        _ => None,
    }
}

/// Removes the reads that are not nested, and returns whether there were any.
fn remove_reads(txn: &mut TxnRequest<'_>) -> bool {
    let count = txn.success.len() + txn.failure.len();
    for branch in [&mut txn.success, &mut txn.failure] {
        branch.retain(|op| !matches!(op, RequestOp::Range(_)));
    }
    txn.success.len() + txn.failure.len() < count
}

/// Makes the checks that precede a proposal, on which the store relies.
fn check_write(command: &Command<'_>) -> Result<(), Unapplied> {
    fn fits(key: &[u8], value: &[u8]) -> bool {
        key.len() <= PUT_KEY_SIZE_BYTES_MAX && value.len() <= VALUE_SIZE_BYTES_MAX
    }
    fn all_fit(txn: &TxnRequest<'_>) -> bool {
        txn.success.iter().chain(&txn.failure).all(|op| match op {
            RequestOp::Put(put) => fits(put.key, put.value),
            RequestOp::Txn(nested) => all_fit(nested),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => true,
        })
    }
    let is_valid = match command {
        Command::Put(put) => check::check_put(put).is_ok() && fits(put.key, put.value),
        Command::DeleteRange(delete) => check::check_delete(delete).is_ok(),
        Command::Txn(txn) => check::check_txn(txn, TXN_OPS_MAX).is_ok() && all_fit(txn),
        _ => true,
    };
    if is_valid { Ok(()) } else { Err(Unapplied::Invalid) }
}

fn parse<M: Message + Default>(bytes: &[u8]) -> Result<M, Unapplied> {
    valid(M::decode(bytes))
}

/// Drops the error's text, which might quote a password or a value.
fn valid<T, E>(result: Result<T, E>) -> Result<T, Unapplied> {
    result.map_err(|_| Unapplied::Invalid)
}

/// etcd has already enforced its own `--max-txn-ops`.
const TXN_OPS_MAX: usize = 1 << 20;
/// How many entries a warning names.
const NAMED_ENTRIES_MAX: usize = 10;
