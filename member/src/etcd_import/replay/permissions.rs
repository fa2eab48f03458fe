//! Judges a request by the permission checks that etcd makes when it applies it.
//!
//! Source: etcd's `server/etcdserver/apply/auth.go` and `server/auth/range_perm_cache.go`.

use api::{Access, Command, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use engine::auth::{ROOT, is_valid_range};
use engine::page::map::PageError;
use net::etcd::proto::authpb::Permission;

use super::Header;
use super::users::Users;
use super::verdict::{Release, Verdict};
use crate::restore::new_store::NewStore;

const DENIED: Verdict = Verdict::Rejected("its user lacks the permission");

/// The sender of one request, while authentication is on.
pub(super) struct Sender<'a> {
    store: &'a NewStore,
    release: Release,
    is_root: bool,
    /// Whether the token gives access to keys.
    token: Verdict,
    /// Sorted by key. Those with an invalid range grant nothing in any release, and are left out.
    permissions: Vec<&'a Permission>,
}

impl<'a> Sender<'a> {
    pub(super) fn new(
        header: &Header,
        users: &'a Users,
        store: &'a NewStore,
        release: Release,
    ) -> Sender<'a> {
        let roles = users.roles_of(&header.user);
        let permissions = roles.iter().flat_map(|role| users.permissions_of(role));
        let mut permissions: Vec<_> =
            permissions.filter(|it| is_valid_range(&it.key, &it.range_end)).collect();
        permissions.sort_by_key(|it| &it.key);
        let is_root = roles.iter().any(|role| role == ROOT);
        let token = users.judge_token(header.auth_revision);
        Sender { store, release, is_root, token, permissions }
    }

    /// Judges a change of users or roles, for which even an old token serves.
    pub(super) fn administers(&self) -> Verdict {
        if self.is_root { Verdict::Accepted } else { DENIED }
    }

    pub(super) fn judge(&self, command: &Command<'_>) -> Result<Verdict, PageError> {
        Ok(match command {
            Command::Put(put) => self.may(Access::Write, put.key, b"").max(self.put_options(put)?),
            Command::DeleteRange(delete) => self.delete(delete),
            Command::Txn(txn) => self.txn(txn)?,
            Command::LeaseRevoke { id, .. } => self.lease(*id)?,
            // Whatever etcd checks for the others, it checks before they reach the log.
            _ => Verdict::Accepted,
        })
    }

    fn txn(&self, txn: &TxnRequest<'_>) -> Result<Verdict, PageError> {
        let is_lax = self.release < Release(7);
        let compares = txn.compare.iter().map(|it| self.may(Access::Read, it.key, it.range_end));
        let mut verdict = compares.max().unwrap_or(Verdict::Accepted);
        for op in txn.success.iter().chain(&txn.failure) {
            verdict = verdict.max(match op {
                // Before 3.7, only the member that responds to the client looks at the reads.
                RequestOp::Range(range) => self
                    .may(Access::Read, range.key, range.range_end)
                    .disputed_if(is_lax, "a transaction with a read that its user may not make"),
                // The options are checked since 3.4.44, 3.5.30 and 3.6.11.
                RequestOp::Put(put) => self
                    .put_options(put)?
                    .disputed_if(
                        is_lax,
                        "a transaction with a lease or prev_kv that its user may not use",
                    )
                    .max(self.may(Access::Write, put.key, b"")),
                RequestOp::DeleteRange(delete) => self.delete(delete),
                // Checked since 3.4.42, 3.5.28 and 3.6.9.
                RequestOp::Txn(nested) => self
                    .txn(nested)?
                    .disputed_if(is_lax, "a nested transaction beyond its user's permissions"),
            });
        }
        Ok(verdict)
    }

    fn put_options(&self, put: &PutRequest<'_>) -> Result<Verdict, PageError> {
        let lease = self.lease(put.lease)?;
        Ok(if put.prev_kv { lease.max(self.may(Access::Read, put.key, b"")) } else { lease })
    }

    fn delete(&self, delete: &DeleteRangeRequest<'_>) -> Verdict {
        let may = |access| self.may(access, delete.key, delete.range_end);
        if delete.prev_kv { may(Access::Write).max(may(Access::Read)) } else { may(Access::Write) }
    }

    /// Using a lease needs write access to all its keys.
    fn lease(&self, id: i64) -> Result<Verdict, PageError> {
        let mut verdict = Verdict::Accepted;
        // Since 3.4.27 and 3.5.10, root passes even with an old token.
        let is_exempt = self.is_root && (self.token == verdict || Release(6) <= self.release);
        if id != 0 && !is_exempt {
            let mut check = |key: &[u8]| verdict = verdict.max(self.may(Access::Write, key, b""));
            self.store.engine.lease_keys(id, &mut check)?;
        }
        Ok(verdict.disputed_if(self.is_root, "root's use of a lease with an old token"))
    }

    fn may(&self, access: Access, key: &[u8], range_end: &[u8]) -> Verdict {
        if self.is_root || self.covers(access, key, range_end) { self.token } else { DENIED }
    }

    fn covers(&self, access: Access, key: &[u8], range_end: &[u8]) -> bool {
        let grants = |it: &&&Permission| {
            let granted = u8::try_from(it.perm_type).ok().and_then(Access::from_number);
            granted == Some(access) || granted == Some(Access::ReadWrite)
        };
        // The first key from `key` on that no permission so far covers.
        let mut next = key.to_vec();
        for permission in self.permissions.iter().filter(grants) {
            next = match &permission.range_end[..] {
                _ if next < permission.key => break,
                [0] => return true,
                [] => next.max([&permission.key[..], &[0]].concat()),
                end => next.max(end.to_vec()),
            };
        }
        key < &next[..] && range_end != [0] && range_end <= &next[..]
    }
}
