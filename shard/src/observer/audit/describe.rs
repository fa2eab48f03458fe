//! Decides which calls are audited, and describes them.
//!
//! Invariants:
//! - A description has no value, password or password hash.
//! - Its size is bounded, however large the request is.

use std::collections::BTreeMap;

use api::{
    Access, AlarmAction, AlarmType, AuthChange, Command, Computation, Computed, FenceRequest,
    RequestOp, TxnRequest,
};
use engine::command;
use serde_json::{Value, json};

use crate::audit_line::{AuditKey, AuditLine};
use crate::call::{AuthCall, Call, GroupAction, KeyspaceCall, MemberChange, StandbyCall};
use crate::log_fields::{hex_id, policy_change, text, url_list};

/// The most keys of each branch of a transaction, and the most bytes of a key.
const KEYS_MAX: usize = 1_024;
const KEY_BYTES_MAX: usize = 1_024;
/// The most bytes of the name in a login.
const NAME_BYTES_MAX: usize = 256;
const APPEND: &str = "append";
const CLAIM: &str = "claim";

/// Whether the audit trail must see a call, to begin a line or to end one.
pub(crate) fn is_audited(call: &Call) -> bool {
    match call {
        Call::Claimed(_, call) => is_audited(call),
        Call::Propose { .. } | Call::Abandon | Call::AbandonAll => true,
        call => line_of(call).is_some(),
    }
}

/// The line of a call, without its caller and result. `None` if the call changes nothing and is neither
/// a login nor a backup.
pub(super) fn line_of(call: &Call) -> Option<AuditLine> {
    Some(match call {
        Call::Propose { command, .. } => {
            of_command(&command::decode(command).expect("a session encoded the command").1)
        }
        Call::Auth(AuthCall::Authenticate { name, .. } | AuthCall::Login { name, .. }) => {
            let name = &name.as_bytes()[..name.len().min(NAME_BYTES_MAX)];
            AuditLine { user: Some(String::from_utf8_lossy(name).into()), ..line("login", []) }
        }
        Call::Auth(AuthCall::UserAdd { name, .. }) => line("user-add", [("name", text(name))]),
        Call::Auth(AuthCall::UserChangePassword { name, .. }) => {
            line("user-change-password", [("name", text(name))])
        }
        Call::MemberChange(change) => of_member_change(change),
        Call::Keyspace(KeyspaceCall::Create { name, .. }) => {
            line("keyspace-create", [("name", text(name))])
        }
        Call::Keyspace(KeyspaceCall::Drop { name }) => {
            line("keyspace-drop", [("name", text(name))])
        }
        Call::Keyspace(KeyspaceCall::Update { name, .. }) => {
            line("keyspace-update", [("name", text(name))])
        }
        Call::Keyspace(KeyspaceCall::Configure(it)) => {
            let operation = if it.creates() { "keyspace-create" } else { "keyspace-update" };
            line(operation, [("name", text(&it.name)), ("policy", policy_change(&it.policy))])
        }
        Call::Keyspace(KeyspaceCall::Group(call)) => {
            let operation = match call.action {
                GroupAction::Status => return None,
                GroupAction::ResetRoot(_) => "keyspace-reset-root",
                GroupAction::Access(_) => "keyspace-access",
            };
            line(operation, [("name", text(&call.name)), ("target_shard", json!(call.shard))])
        }
        Call::Keyspace(KeyspaceCall::Disarm(request)) => {
            let alarm = request.alarm.unwrap_or_default();
            let name = json!(if alarm.is_corrupt { "CORRUPT" } else { "NOSPACE" });
            let (member, group) = (hex_id(alarm.member_id), hex_id(request.group));
            line("alarm-disarm", [("member", member), ("alarm", name), ("group", group)])
        }
        Call::Standby(call) => match &**call {
            StandbyCall::Promote(request) => {
                let is_forced = request.bump_revision != 0;
                line(
                    "follow-promote",
                    [("fence", json!(request.fence)), ("force", json!(is_forced))],
                )
            }
            _ => return None,
        },
        Call::MoveLeader { target } => line("move-leader", [("member", hex_id(*target))]),
        Call::ClusterUpgrade => line("cluster-upgrade", []),
        Call::Keyspace(KeyspaceCall::Upgrade(request)) => {
            line("cluster-upgrade", [("keep_open", text(request.keep_open.join(",")))])
        }
        Call::Defragment => line("defragment", []),
        Call::Downgrade(_) => line("downgrade", []),
        Call::Backup { .. } => line("snapshot", []),
        Call::Claimed(_, call) => return line_of(call),
        Call::Auth(
            AuthCall::Status
            | AuthCall::UserList
            | AuthCall::UserGet { .. }
            | AuthCall::RoleList
            | AuthCall::RoleGet { .. },
        )
        | Call::Keyspace(KeyspaceCall::List | KeyspaceCall::Summary | KeyspaceCall::Survey)
        | Call::Range(_)
        | Call::NextChunk(_)
        | Call::ReadTxn { .. }
        | Call::LeaseKeepAlive { .. }
        | Call::LeaseTimeToLive { .. }
        | Call::Status
        | Call::Hash
        | Call::HashKv { .. }
        | Call::Admin(_)
        | Call::Insight(_)
        | Call::Cut(_)
        | Call::Observed(_)
        | Call::Health { .. }
        | Call::WatchCreate(_)
        | Call::WatchCancel { .. }
        | Call::WatchProgress(_)
        | Call::WatchCredit { .. }
        | Call::WatchStreamClosed
        | Call::Withdraw
        | Call::Abandon
        | Call::AbandonAll => return None,
    })
}

fn line<const N: usize>(operation: &'static str, details: [(&'static str, Value); N]) -> AuditLine {
    AuditLine { operation, details: details.into(), ..AuditLine::default() }
}

fn key(action: &'static str, key: &[u8], range_end: &[u8]) -> AuditKey {
    let cut = |bytes: &[u8]| bytes[..bytes.len().min(KEY_BYTES_MAX)].to_vec();
    let is_truncated = KEY_BYTES_MAX < key.len().max(range_end.len());
    AuditKey { action, key: cut(key), range_end: cut(range_end), is_truncated, branch: None }
}

fn with_key(line: AuditLine, key: AuditKey) -> AuditLine {
    AuditLine { keys: vec![key], ..line }
}

fn of_command(command: &Command<'_>) -> AuditLine {
    let lease = |id: &i64| ("lease", hex_id(*id as u64));
    match command {
        Command::Put(put) => with_key(line("put", []), key("put", put.key, b"")),
        Command::DeleteRange(delete) => {
            with_key(line("delete", []), key("delete", delete.key, delete.range_end))
        }
        Command::Txn(txn) => of_txn(txn, |_, _| None),
        Command::Extended(extended) => {
            let computations = [false, true].map(|branch| {
                extended.computed(branch).map(|(at, _, it)| (at, it)).collect::<BTreeMap<_, _>>()
            });
            let computation = |branch, at| computations[usize::from(branch)].get(&at).copied();
            let mut line = of_txn(extended.placeholders(), computation);
            line.details.extend(extended.fence.map(|fence| ("fence", fence_name(fence.name))));
            line
        }
        Command::Fence(step) => {
            let operation = match step {
                FenceRequest::Begin { .. } => "fence-begin",
                FenceRequest::Verify { .. } => "fence-verify",
                FenceRequest::Raise { .. } => "fence-raise",
                FenceRequest::Remove { .. } => "fence-remove",
            };
            line(operation, [("fence", fence_name(step.subject()))])
        }
        Command::Compact { revision } => line("compact", [("compact_revision", json!(revision))]),
        Command::LeaseGrant { id, ttl_s } => {
            line("lease-grant", [lease(id), ("ttl", json!(ttl_s))])
        }
        Command::LeaseRevoke { id, .. } => line("lease-revoke", [lease(id)]),
        Command::Alarm { action, member_id, alarm } => {
            let is_raised = *action == AlarmAction::Activate;
            let name = if *alarm == AlarmType::NoSpace { "NOSPACE" } else { "CORRUPT" };
            let details = [("member", hex_id(*member_id)), ("alarm", json!(name))];
            line(if is_raised { "alarm-raise" } else { "alarm-disarm" }, details)
        }
        Command::Import { batch } => line("keyspace-restore", [("bytes", json!(batch.len()))]),
        Command::Auth(change) => of_auth_change(change),
        _ => unreachable!("only members propose the other commands"),
    }
}

fn fence_name(name: &[u8]) -> Value {
    json!(String::from_utf8_lossy(&name[..name.len().min(KEY_BYTES_MAX)]))
}

/// `computation` gives that of the put at a position of a branch, if it has one.
fn of_txn<'a>(
    txn: &TxnRequest<'_>,
    computation: impl Fn(bool, usize) -> Option<Computation<'a>>,
) -> AuditLine {
    let mut line = line("txn", []);
    for (branch, ops) in [(true, &txn.success), (false, &txn.failure)] {
        add_writes(ops, branch, &|at| computation(branch, at), &mut line);
    }
    line
}

/// Lists the writes of a branch. Each branch has its own bound, so that the one that does not run cannot
/// displace the other.
fn add_writes<'a>(
    ops: &[RequestOp<'_>],
    branch: bool,
    computation: &dyn Fn(usize) -> Option<Computation<'a>>,
    line: &mut AuditLine,
) {
    for (at, op) in ops.iter().enumerate() {
        let (action, start, range_end) = match op {
            RequestOp::Range(_) => continue,
            RequestOp::Txn(nested) => {
                add_writes(&nested.success, branch, &|_| None, line);
                add_writes(&nested.failure, branch, &|_| None, line);
                continue;
            }
            RequestOp::Put(put) => match computation(at) {
                Some(Computation::Add { .. }) => ("add", put.key, &[][..]),
                Some(Computation::Append) => (APPEND, put.key, &[][..]),
                Some(Computation::Claim(_)) => (CLAIM, put.key, &[][..]),
                Some(Computation::Grant { .. }) | None => ("put", put.key, &[][..]),
            },
            RequestOp::DeleteRange(delete) => ("delete", delete.key, delete.range_end),
        };
        let count = &mut line.writes_by_branch[usize::from(branch)];
        *count += 1;
        if *count <= KEYS_MAX {
            line.keys.push(AuditKey { branch: Some(branch), ..key(action, start, range_end) });
        }
    }
}

/// Adds what a transaction has computed to its line, which lists only the branch that ran: the appended keys
/// in place of their prefixes, and the new leases. A sum is a value, and is left out.
pub(super) fn add_computed(line: &mut AuditLine, all: &[Computed]) {
    let mut chosen_keys = line.keys.iter_mut().filter(|it| [APPEND, CLAIM].contains(&it.action));
    let mut leases = Vec::new();
    for computed in all.iter().take(KEYS_MAX) {
        match computed {
            Computed::Key(chosen) => {
                let append = chosen_keys.next().filter(|it| it.action == APPEND);
                append.into_iter().for_each(|it| *it = key(APPEND, chosen, b""))
            }
            Computed::Lease { id, ttl_s } => {
                leases.push(json!({"lease": hex_id(*id as u64), "ttl": ttl_s}))
            }
            Computed::Sum(_) => {}
        }
    }
    line.details.extend((!leases.is_empty()).then(|| ("leases", leases.into())));
}

/// A peer URL without its `user:password@`, which has no effect.
fn without_credentials(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
    match rest.rsplit_once('@').filter(|_| !scheme.starts_with("unix")) {
        Some((_, address)) => [scheme, address].concat(),
        None => url.to_owned(),
    }
}

fn of_auth_change(change: &AuthChange<'_>) -> AuditLine {
    let (named, of_role) = (|name| ("name", text(name)), |role| ("role", text(role)));
    match *change {
        AuthChange::Enable => line("auth-enable", []),
        AuthChange::Disable => line("auth-disable", []),
        AuthChange::UserAdd { name, .. } => line("user-add", [named(name)]),
        AuthChange::UserDelete { name } => line("user-delete", [named(name)]),
        AuthChange::UserChangePassword { name, .. } => line("user-change-password", [named(name)]),
        AuthChange::UserGrantRole { name, role } => {
            line("user-grant-role", [named(name), of_role(role)])
        }
        AuthChange::UserRevokeRole { name, role } => {
            line("user-revoke-role", [named(name), of_role(role)])
        }
        AuthChange::RoleAdd { role } => line("role-add", [of_role(role)]),
        AuthChange::RoleDelete { role } => line("role-delete", [of_role(role)]),
        AuthChange::RoleGrantPermission { role, access, key: start, range_end } => {
            let action = match access {
                Access::Read => "read",
                Access::Write => "write",
                Access::ReadWrite => "readwrite",
            };
            with_key(line("role-grant-permission", [of_role(role)]), key(action, start, range_end))
        }
        AuthChange::RoleRevokePermission { role, key: start, range_end } => {
            let line = line("role-revoke-permission", [of_role(role)]);
            with_key(line, key("revoke", start, range_end))
        }
        AuthChange::Logout { .. } => line("logout", []),
        AuthChange::Authenticate { .. } => unreachable!("only a replica proposes a token"),
    }
}

fn of_member_change(change: &MemberChange) -> AuditLine {
    let member = |id: &u64| ("member", hex_id(*id));
    let urls = |urls: &[String]| {
        let urls: Vec<_> = urls.iter().map(|url| without_credentials(url)).collect();
        ("peer_urls", url_list(&urls))
    };
    match change {
        MemberChange::Add { peer_urls, is_learner } => {
            line("member-add", [urls(peer_urls), ("learner", json!(is_learner))])
        }
        MemberChange::Join { peer_urls } => {
            line("member-add", [urls(peer_urls), ("joining", json!(true))])
        }
        MemberChange::Remove { id } => line("member-remove", [member(id)]),
        MemberChange::Update { id, peer_urls } => {
            line("member-update", [member(id), urls(peer_urls)])
        }
        MemberChange::Promote { id } => line("member-promote", [member(id)]),
    }
}
