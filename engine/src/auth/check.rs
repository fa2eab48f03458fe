//! Permission checks: which access a command needs, and whether its caller has it.
//!
//! Invariants:
//! - Both branches of a transaction are checked, regardless of which one will run.
//! - A put under a lease, and a revoke of the lease, need write access to every key attached to it.
//!
//! Source: etcd's `server/etcdserver/apply/auth.go` and `server/auth/store.go`.

use api::{
    Access, Caller, Command, Computation, DeleteRangeRequest, ExtendedTxn, FenceRequest,
    PutRequest, Reject, RequestOp, TxnRequest, prefix_end,
};

use super::{Auth, Interval, ROOT, User};
use crate::command::properties::{Keys, Permission, properties};

/// Given a lease ID and a key, returns the first key at or after it that is attached to the lease.
pub(crate) type NextKey<'k, E> = dyn FnMut(i64, &[u8]) -> Result<Option<Vec<u8>>, E> + 'k;

/// Whether a permission may name this range: the key is not empty, and the end is empty (a single
/// key), open, or greater than the key.
pub fn is_valid_range(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == [0] || key < range_end)
}

impl Auth {
    /// Looks up the caller's user.
    ///
    /// # Errors
    /// The caller is anonymous, the user does not exist, or the password has changed since the
    /// caller authenticated. Other auth changes do not invalidate a caller: the current permissions
    /// apply.
    pub fn user_of(&self, caller: Option<&Caller<'_>>) -> Result<&User, Reject> {
        let caller = caller.ok_or(Reject::UserEmpty)?;
        let user = self.users.get(caller.name).ok_or(Reject::PermissionDenied)?;
        if caller.revision < user.since.max(self.enabled_since) {
            return Err(Reject::AuthOldRevision);
        }
        Ok(user)
    }

    /// Checks that the caller is not anonymous. A name from a certificate passes even if no such
    /// user exists.
    ///
    /// # Errors
    /// The rejection that etcd returns.
    pub fn check_authenticated(&self, caller: Option<&Caller<'_>>) -> Result<(), Reject> {
        if self.is_enabled && caller.is_none() { Err(Reject::UserEmpty) } else { Ok(()) }
    }

    /// Checks that the caller holds the root role.
    ///
    /// # Errors
    /// The rejection that etcd returns.
    pub fn check_root(&self, caller: Option<&Caller<'_>>) -> Result<(), Reject> {
        if !self.is_enabled {
            return Ok(());
        }
        if caller.is_some_and(|caller| !self.users.contains_key(caller.name)) {
            return Err(Reject::UserNotFound);
        }
        if self.user_of(caller)?.roles.contains(ROOT) {
            return Ok(());
        }
        Err(Reject::PermissionDenied)
    }

    /// Checks that the caller has the `wanted` access to every key in a range.
    ///
    /// # Errors
    /// The rejection that etcd returns.
    pub fn check_range(
        &self,
        caller: Option<&Caller<'_>>,
        wanted: Access,
        (key, range_end): (&[u8], &[u8]),
    ) -> Result<(), Reject> {
        if !self.is_enabled {
            return Ok(());
        }
        let user = self.user_of(caller)?;
        if self.permitted_ranges(user, wanted).covers(key, range_end) {
            return Ok(());
        }
        Err(Reject::PermissionDenied)
    }

    /// The keys that the caller may read, in ascending order.
    ///
    /// # Errors
    /// The caller is not a current user.
    pub fn readable(&self, caller: Option<&Caller<'_>>) -> Result<Vec<Interval>, Reject> {
        if !self.is_enabled {
            return Ok(vec![Interval::default()]);
        }
        Ok(self.permitted_ranges(self.user_of(caller)?, Access::Read).intervals())
    }

    /// Checks that the caller has the `wanted` access to every key of a lease. This takes one
    /// lookup per permitted range that contains such keys.
    ///
    /// # Errors
    /// The rejection that etcd returns, or the error of `next_key`.
    pub(crate) fn check_lease<E>(
        &self,
        caller: Option<&Caller<'_>>,
        wanted: Access,
        lease: i64,
        next_key: &mut NextKey<'_, E>,
    ) -> Result<Result<(), Reject>, E> {
        if !self.is_enabled {
            return Ok(Ok(()));
        }
        if let Err(reject) = self.check_authenticated(caller) {
            return Ok(Err(reject));
        }
        let mut from: &[u8] = b"";
        let ranges = match self.user_of(caller) {
            Ok(user) => self.permitted_ranges(user, wanted),
            // Any caller may use a lease that has no keys.
            Err(reject) => return Ok(next_key(lease, from)?.map_or(Ok(()), |_| Err(reject))),
        };
        if let Some(None) = ranges.end_of_range_containing(from) {
            return Ok(Ok(()));
        }
        while let Some(key) = next_key(lease, from)? {
            match ranges.end_of_range_containing(&key) {
                None => return Ok(Err(Reject::PermissionDenied)),
                Some(None) => break,
                Some(Some(end)) => from = end,
            }
        }
        Ok(Ok(()))
    }

    /// Checks that the caller may apply a command.
    ///
    /// # Errors
    /// The rejection that etcd returns, or the error of `next_key`.
    pub(crate) fn check_command<E>(
        &self,
        caller: Option<&Caller<'_>>,
        command: &Command<'_>,
        next_key: &mut NextKey<'_, E>,
    ) -> Result<Result<(), Reject>, E> {
        if !self.is_enabled {
            return Ok(Ok(()));
        }
        let mut under_lease = |lease| self.check_lease(caller, Access::Write, lease, next_key);
        Ok(match properties(command).permission {
            Permission::On(Keys::Put(put)) => match self.check_put(caller, put) {
                Ok(()) if put.lease != 0 => under_lease(put.lease)?,
                outcome => outcome,
            },
            Permission::On(Keys::Delete(delete)) => self.check_delete(caller, delete),
            Permission::On(Keys::Txn(txn)) => {
                under_leases_of(txn, self.check_txn(caller, txn), under_lease)?
            }
            Permission::On(Keys::Extended(extended)) => {
                let checked = self.check_extended(caller, extended);
                under_leases_of(extended.placeholders(), checked, under_lease)?
            }
            Permission::On(Keys::Fence(FenceRequest::Verify { key, .. })) => {
                let check = |wanted| self.check_range(caller, wanted, (key, b""));
                check(Access::Read).and_then(|()| check(Access::Write))
            }
            Permission::On(Keys::Fence(step)) => self.check_prefix(caller, step.subject()),
            Permission::On(Keys::OfLease(id)) => under_lease(id)?,
            Permission::Root => self.check_root(caller),
            Permission::Login => self.check_authenticated(caller),
            Permission::Unchecked => Ok(()),
        })
    }

    fn check_extended(
        &self,
        caller: Option<&Caller<'_>>,
        extended: &ExtendedTxn<'_>,
    ) -> Result<(), Reject> {
        self.check_txn(caller, extended.placeholders())?;
        for (put, computation) in extended.all_computed() {
            match computation {
                Computation::Add { .. } => {
                    self.check_range(caller, Access::Read, (put.key, b""))?
                }
                Computation::Append => self.check_prefix(caller, put.key)?,
                Computation::Grant { .. } => {}
                Computation::Claim(search) => {
                    for prefix in [search.prefix, put.key] {
                        self.check_range(caller, Access::Read, (prefix, &prefix_end(prefix)))?;
                    }
                    self.check_prefix(caller, put.key)?;
                }
            }
        }
        extended.fence.map_or(Ok(()), |fence| self.check_prefix(caller, fence.name))
    }

    /// Checks that the caller may write every key that begins with `prefix`.
    fn check_prefix(&self, caller: Option<&Caller<'_>>, prefix: &[u8]) -> Result<(), Reject> {
        self.check_range(caller, Access::Write, (prefix.max(&[0]), &prefix_end(prefix)))
    }

    fn check_put(&self, caller: Option<&Caller<'_>>, put: &PutRequest<'_>) -> Result<(), Reject> {
        if put.prev_kv {
            self.check_range(caller, Access::Read, (put.key, b""))?;
        }
        self.check_range(caller, Access::Write, (put.key, b""))
    }

    fn check_delete(
        &self,
        caller: Option<&Caller<'_>>,
        delete: &DeleteRangeRequest<'_>,
    ) -> Result<(), Reject> {
        let range = (delete.key, delete.range_end);
        if delete.prev_kv {
            self.check_range(caller, Access::Read, range)?;
        }
        self.check_range(caller, Access::Write, range)
    }

    /// Checks that the caller may run a transaction, whichever branch is taken.
    ///
    /// # Errors
    /// The rejection that etcd returns.
    pub fn check_txn(
        &self,
        caller: Option<&Caller<'_>>,
        txn: &TxnRequest<'_>,
    ) -> Result<(), Reject> {
        self.check_authenticated(caller)?;
        for compare in &txn.compare {
            self.check_range(caller, Access::Read, (compare.key, compare.range_end))?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                RequestOp::Range(range) => {
                    self.check_range(caller, Access::Read, (range.key, range.range_end))?;
                }
                RequestOp::Put(put) => self.check_put(caller, put)?,
                RequestOp::DeleteRange(delete) => self.check_delete(caller, delete)?,
                RequestOp::Txn(nested) => self.check_txn(caller, nested)?,
            }
        }
        Ok(())
    }
}

/// If a transaction's keys were `checked` with success, checks each of its leases.
fn under_leases_of<E>(
    txn: &TxnRequest<'_>,
    checked: Result<(), Reject>,
    mut under_lease: impl FnMut(i64) -> Result<Result<(), Reject>, E>,
) -> Result<Result<(), Reject>, E> {
    if checked.is_ok() {
        for lease in leases_of(txn) {
            if let Err(reject) = under_lease(lease)? {
                return Ok(Err(reject));
            }
        }
    }
    Ok(checked)
}

/// The leases that a transaction may put keys under.
fn leases_of(txn: &TxnRequest<'_>) -> Vec<i64> {
    let mut leases = Vec::new();
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Put(put) if put.lease != 0 => leases.push(put.lease),
            RequestOp::Txn(nested) => leases.extend(leases_of(nested)),
            _ => {}
        }
    }
    leases.sort_unstable();
    leases.dedup();
    leases
}

#[cfg(test)]
mod tests {
    use api::AuthChange;

    use super::*;

    fn auth(permissions: &[(&str, &str, Access)]) -> Auth {
        let mut auth = Auth::default();
        let hash = "hash";
        let mut change =
            |change: AuthChange<'_>| auth.change(&change).expect("the change is valid");
        for name in ["root", "ann"] {
            change(AuthChange::UserAdd { name, password_hash: hash });
        }
        change(AuthChange::RoleAdd { role: "r" });
        change(AuthChange::UserGrantRole { name: "root", role: "root" });
        change(AuthChange::UserGrantRole { name: "ann", role: "r" });
        for (key, range_end, access) in permissions {
            let (key, range_end) = (key.as_bytes(), range_end.as_bytes());
            change(AuthChange::RoleGrantPermission { role: "r", access: *access, key, range_end });
        }
        change(AuthChange::Enable);
        auth
    }

    #[test]
    fn adjacent_permissions_are_merged() {
        let auth = auth(&[
            ("a", "c", Access::Read),
            ("c", "f", Access::ReadWrite),
            ("x", "\0", Access::Read),
            ("k", "", Access::Write),
        ]);
        let may = |access, key: &str, range_end: &str| {
            let caller = Caller { name: "ann", revision: auth.revision() };
            let range = (key.as_bytes(), range_end.as_bytes());
            auth.check_range(Some(&caller), access, range).is_ok()
        };
        assert!(
            may(Access::Read, "a", "f")
                && may(Access::Read, "b", "")
                && may(Access::Read, "x", "\0")
        );
        assert!(
            !may(Access::Read, "a", "f0")
                && !may(Access::Read, "a", "\0")
                && !may(Access::Read, "A", "b")
        );
        assert!(
            !may(Access::Write, "a", "")
                && may(Access::Write, "c", "f")
                && may(Access::Write, "k", "")
        );
        assert!(
            !may(Access::Write, "k", "l")
                && !may(Access::Read, "k", "")
                && !may(Access::Read, "f", "")
        );
    }

    #[test]
    fn a_lease_check_takes_one_lookup_per_permitted_range() {
        let held: Vec<Vec<u8>> = (b'a'..=b'm').map(|letter| vec![letter]).collect();
        let check = |permissions: &[(&str, &str, Access)]| {
            let auth = auth(permissions);
            let mut lookups = 0;
            let mut next_key = |_: i64, from: &[u8]| -> Result<Option<Vec<u8>>, ()> {
                lookups += 1;
                Ok(held.iter().find(|key| from <= key.as_slice()).cloned())
            };
            let caller = Caller { name: "ann", revision: auth.revision() };
            let outcome = auth.check_lease(Some(&caller), Access::Write, 7, &mut next_key);
            (outcome.expect("the lookup succeeds").is_ok(), lookups)
        };
        let write = Access::Write;
        assert_eq!(check(&[("k", "\0", write), ("a", "h", write), ("c", "k", write)]), (true, 1));
        assert_eq!(check(&[("m", "z", write), ("a", "m", write)]), (true, 2));
        assert_eq!(check(&[("a", "e", write), ("f", "z", write)]), (false, 2), "e is missing");
        assert_eq!(check(&[("a", "z", Access::Read)]), (false, 1));
    }

    #[test]
    fn a_caller_is_checked_against_the_current_permissions() {
        let auth = auth(&[("a", "", Access::ReadWrite)]);
        let check = |caller: Option<Caller<'_>>| {
            auth.check_range(caller.as_ref(), Access::Read, (b"a", b""))
        };
        let revision = auth.revision();
        assert_eq!(check(None), Err(Reject::UserEmpty));
        assert_eq!(
            check(Some(Caller { name: "ann", revision: revision - 1 })),
            Err(Reject::AuthOldRevision)
        );
        assert_eq!(check(Some(Caller { name: "bob", revision })), Err(Reject::PermissionDenied));
        assert_eq!(check(Some(Caller { name: "ann", revision })), Ok(()));
        let ann = Caller { name: "ann", revision };
        assert_eq!(auth.check_root(Some(&ann)), Err(Reject::PermissionDenied));
        assert_eq!(auth.check_root(Some(&Caller { name: "root", revision })), Ok(()));
        // Nothing is checked while authentication is disabled.
        assert_eq!(Auth::default().check_root(None), Ok(()));
    }

    #[test]
    fn a_name_without_a_user_counts_as_authenticated() {
        let auth = auth(&[]);
        let bob = Caller { name: "bob", revision: auth.revision() };
        assert_eq!(auth.check_authenticated(Some(&bob)), Ok(()));
        assert_eq!(auth.check_authenticated(None), Err(Reject::UserEmpty));
        assert_eq!(auth.check_root(Some(&bob)), Err(Reject::UserNotFound));
        assert_eq!(auth.check_root(None), Err(Reject::UserEmpty));
        let check_lease = |caller: Option<&Caller<'_>>, held: Option<&[u8]>| {
            let mut next_key =
                |_: i64, _: &[u8]| -> Result<Option<Vec<u8>>, ()> { Ok(held.map(<[u8]>::to_vec)) };
            let outcome = auth.check_lease(caller, Access::Write, 7, &mut next_key);
            outcome.expect("the lookup succeeds")
        };
        assert_eq!(check_lease(Some(&bob), None), Ok(()));
        assert_eq!(check_lease(Some(&bob), Some(b"a")), Err(Reject::PermissionDenied));
        assert_eq!(check_lease(None, None), Err(Reject::UserEmpty));
    }
}
