//! Validates the operator's requests about one keyspace, and turns them into calls.
//!
//! Invariants:
//! - A call about one keyspace holds less than [`OPERATOR_CALL_SIZE_BYTES_MAX`].
//! - `Debug` output has no password hash and no ticket.

use api::keyspace::{DEFAULT_NAME, GROUPS_MAX, KeyspaceOptions, is_valid_name};
use api::policy::{
    Configuration, LOCKED_HASH, Limit, PolicyChange, RecordChange, Root, TICKET_PREFIX,
    TXN_OPS_MAX, TXN_OPS_NAME, USER_SIZE_BYTES_MAX,
};
use api::status::{self, Code, Status};
use net::etcd::proto::corestonepb::configure_request::Switch;
use net::etcd::proto::corestonepb::{
    AccessRequest, ConfigureRequest, KeyspaceStatusRequest, ResetRootRequest, RootCredentials,
    UpgradeRequest,
};

use super::KeyspaceCall;
use super::keyspace::settings_of;

/// A bound on the memory of a [`Configuration`] or a [`GroupCall`].
pub(crate) const OPERATOR_CALL_SIZE_BYTES_MAX: usize = 1 << 10;
const BCRYPT_SIZE_BYTES: usize = 60;

/// A call that the default keyspace authorizes, and then passes to a group of the same member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct GroupCall {
    pub name: String,
    pub shard: u32,
    pub action: GroupAction,
}

/// What the operator wants of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupAction {
    /// Report its limits and their use.
    Status,
    /// Give its root these credentials.
    ResetRoot(Root),
    /// Accept this ticket for reads.
    Access(Ticket),
}

/// A token with which the operator reads one group at one member.
#[derive(Clone, PartialEq, Eq)]
pub struct Ticket {
    pub(crate) token: String,
    /// How logs name its holder. The default keyspace fills this in.
    pub(crate) holder: String,
}

impl std::fmt::Debug for Ticket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Ticket").field(&self.holder).finish()
    }
}

impl KeyspaceCall {
    pub(crate) fn configure(request: ConfigureRequest) -> Result<KeyspaceCall, Status> {
        let mut policy = PolicyChange {
            user: user_name(&request.user)?,
            is_read_only: switch(request.read_only)?,
            only_warns: switch(request.only_warn)?,
            requires_auth: switch(request.require_auth)?,
            is_open: switch(request.open)?,
            ..PolicyChange::default()
        };
        for given in &request.limits {
            if given.limit == TXN_OPS_NAME {
                policy.txn_ops_max = Some(txn_ops_max(given.max, &policy.user)?);
                continue;
            }
            let at = Limit::ALL.iter().position(|limit| limit.name() == given.limit);
            let names = || Limit::ALL.map(Limit::name).join(", ");
            let at = at.ok_or_else(|| {
                invalid(&format!("unknown limit; use one of {}, {TXN_OPS_NAME}", names()))
            })?;
            policy.limits[at] = Some(given.max);
        }
        let settings = request.settings.unwrap_or_default();
        let change = settings_of(&settings);
        let record = match request.creation {
            None => RecordChange::Update(change),
            Some(creation) => {
                let options = KeyspaceOptions {
                    shards: creation.shards.try_into().unwrap_or(u16::MAX),
                    quota_bytes: change.quota_bytes.unwrap_or_default(),
                    retention: change.retention.unwrap_or_default(),
                    is_restored: creation.is_restored,
                };
                RecordChange::Create(options, creation.root.as_ref().map(root_of).transpose()?)
            }
        };
        let name = keyspace_name(&settings.name)?;
        if policy.is_open == Some(true)
            && (name == DEFAULT_NAME || policy.requires_auth == Some(true))
        {
            return Err(invalid(
                "--open is not for the default keyspace, nor for one with --require-auth",
            ));
        }
        Ok(KeyspaceCall::Configure(Box::new(Configuration { name, record, policy })))
    }

    pub(crate) fn upgrade(mut request: UpgradeRequest) -> Result<KeyspaceCall, Status> {
        for names in [&mut request.keep_open, &mut request.inherit_root] {
            if 2 * usize::from(GROUPS_MAX) < names.len() {
                return Err(invalid("the request names more keyspaces than a cluster can have"));
            }
            names.iter().try_for_each(|name| keyspace_name(name).map(drop))?;
            names.sort_unstable();
        }
        Ok(KeyspaceCall::Upgrade(Box::new(request)))
    }

    pub(crate) fn status(request: KeyspaceStatusRequest) -> Result<KeyspaceCall, Status> {
        to_group(&request.name, request.shard, GroupAction::Status)
    }

    pub(crate) fn reset_root(request: ResetRootRequest) -> Result<KeyspaceCall, Status> {
        let root = root_of(&request.root.unwrap_or_default())?;
        to_group(&request.name, request.shard, GroupAction::ResetRoot(root))
    }

    pub(crate) fn access(request: AccessRequest) -> Result<KeyspaceCall, Status> {
        let secret = request.ticket.strip_prefix(TICKET_PREFIX).unwrap_or_default();
        if !(32..=64).contains(&secret.len()) {
            let rule = format!("a ticket must be {TICKET_PREFIX:?} and 32 to 64 random characters");
            return Err(invalid(&rule));
        }
        let ticket = Ticket { token: [TICKET_PREFIX, secret].concat(), holder: String::new() };
        to_group(&request.name, request.shard, GroupAction::Access(ticket))
    }
}

fn to_group(name: &str, shard: u32, action: GroupAction) -> Result<KeyspaceCall, Status> {
    Ok(KeyspaceCall::Group(Box::new(GroupCall { name: keyspace_name(name)?, shard, action })))
}

fn root_of(given: &RootCredentials) -> Result<Root, Status> {
    let password_hash = match given.password_hash.as_str() {
        "" if !given.common_name.is_empty() => LOCKED_HASH,
        hash if hash.starts_with("$2") && hash.len() == BCRYPT_SIZE_BYTES => hash,
        _ => return Err(invalid("root needs a bcrypt hash or a common name")),
    };
    Ok(Root {
        password_hash: password_hash.to_owned(),
        common_name: user_name(&given.common_name)?,
    })
}

fn txn_ops_max(given: i64, user: &str) -> Result<u32, Status> {
    let rule = format!(
        "--max-{TXN_OPS_NAME} is at most {TXN_OPS_MAX}, or 0 for the members' flag, and is not for one user"
    );
    let max = u32::try_from(given).ok().filter(|max| *max <= TXN_OPS_MAX && user.is_empty());
    max.ok_or_else(|| invalid(&rule))
}

fn switch(number: i32) -> Result<Option<bool>, Status> {
    let switch =
        Switch::try_from(number).map_err(|_| invalid("a switch is UNCHANGED, OFF or ON"))?;
    Ok((switch != Switch::Unchanged).then_some(switch == Switch::On))
}

fn keyspace_name(name: &str) -> Result<String, Status> {
    match name == DEFAULT_NAME || is_valid_name(name) {
        true => Ok(name.to_owned()),
        false => Err(status::from_reject(api::Reject::KeyspaceNameInvalid)),
    }
}

fn user_name(name: &str) -> Result<String, Status> {
    match name.len() <= USER_SIZE_BYTES_MAX {
        true => Ok(name.to_owned()),
        false => Err(invalid(&format!("the user's name may have {USER_SIZE_BYTES_MAX} bytes"))),
    }
}

fn invalid(rule: &str) -> Status {
    Status::new(Code::InvalidArgument, format!("corestone: {rule}"))
}
