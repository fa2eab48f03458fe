//! What a caller needs for a command, and whether it has that.
//!
//! Invariants: both branches of a transaction are judged, whichever will run; keys that a lease holds
//! count as written by who puts under it or revokes it.
//! Source: fact sheet of etcd's behaviour, section 10; of its API, section 1.

use std::cell::OnceCell;

use api::{
    Access, AuthChange, Caller, Command, DeleteRangeRequest, PutRequest, Reject, RequestOp,
    RevokeCause, TxnRequest,
};

use super::{Auth, ROOT, User};

/// The first key from one on that a lease holds.
pub(crate) type NextKey<'k, E> = dyn FnMut(i64, &[u8]) -> Result<Option<Vec<u8>>, E> + 'k;

/// Whether a permission can be for this range: a key, and nothing, an open end, or an end behind it.
pub fn is_valid_range(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == [0] || key < range_end)
}

/// The end of a range as it sorts: `None` is open. Right behind a single key nothing fits.
fn end_of(key: &[u8], range_end: &[u8]) -> Option<Vec<u8>> {
    match range_end {
        [] => Some([key, &[0]].concat()),
        [0] => None,
        _ => Some(range_end.to_vec()),
    }
}

/// What a user may read and write, worked out when it is asked for first.
#[derive(Clone, Debug, Default)]
pub(super) struct PermissionCache {
    reads: OnceCell<RangeSet>,
    writes: OnceCell<RangeSet>,
}

/// They follow from the roles.
impl PartialEq for PermissionCache {
    fn eq(&self, _: &PermissionCache) -> bool {
        true
    }
}

impl Eq for PermissionCache {}

/// The keys that somebody may read, or write: ranges that neither touch nor overlap, ascending.
#[derive(Clone, Debug)]
struct RangeSet {
    ranges: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl RangeSet {
    fn of(auth: &Auth, user: &User, wanted: Access) -> RangeSet {
        if user.roles.contains(ROOT) {
            return RangeSet { ranges: vec![(Vec::new(), None)] };
        }
        let permissions = user.roles.iter().filter_map(|role| auth.roles.get(role)).flatten();
        let mut all: Vec<_> = permissions
            .filter(|(_, access)| **access == wanted || **access == Access::ReadWrite)
            .map(|((key, range_end), _)| (key.clone(), end_of(key, range_end)))
            .collect();
        all.sort_unstable();
        let mut ranges: Vec<(Vec<u8>, Option<Vec<u8>>)> = Vec::new();
        for (start, end) in all {
            match ranges.last_mut() {
                // An open one takes in all that follow.
                Some((_, None)) => break,
                Some((_, Some(last))) if start <= *last => match end {
                    Some(end) => *last = end.max(std::mem::take(last)),
                    None => ranges.last_mut().expect("just seen").1 = None,
                },
                _ => ranges.push((start, end)),
            }
        }
        RangeSet { ranges }
    }

    /// The end of the range in which a key lies, `None` if it lies in none.
    fn end_of_range_containing(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let behind = self.ranges.partition_point(|(start, _)| start.as_slice() <= key);
        let (_, end) = self.ranges.get(behind.checked_sub(1)?)?;
        let end = end.as_deref();
        end.is_none_or(|end| key < end).then_some(end)
    }

    fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        match (self.end_of_range_containing(key), end_of(key, range_end)) {
            (None, _) | (Some(Some(_)), None) => false,
            (Some(None), _) => true,
            (Some(Some(end)), Some(wanted_end)) => wanted_end.as_slice() <= end,
        }
    }
}

impl Auth {
    /// The user behind a caller.
    ///
    /// # Errors
    /// Nobody said who calls, the user is gone, or it has got another password since the caller was
    /// known as it. Other changes of the rules count as they are now.
    fn user_of(&self, caller: Option<&Caller<'_>>) -> Result<&User, Reject> {
        let caller = caller.ok_or(Reject::UserEmpty)?;
        let user = self.users.get(caller.name).ok_or(Reject::PermissionDenied)?;
        if caller.revision < user.since.max(self.enabled_since) {
            return Err(Reject::AuthOldRevision);
        }
        Ok(user)
    }

    /// Whether the caller is somebody. A certificate may name who is no user: that is enough here.
    ///
    /// # Errors
    /// etcd's reason why not.
    pub fn check_authenticated(&self, caller: Option<&Caller<'_>>) -> Result<(), Reject> {
        if self.is_enabled && caller.is_none() { Err(Reject::UserEmpty) } else { Ok(()) }
    }

    /// Whether the caller may do what only root may.
    ///
    /// # Errors
    /// etcd's reason why not.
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

    /// Whether the caller may read, or write, everything in a range.
    ///
    /// # Errors
    /// etcd's reason why not.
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

    fn permitted_ranges<'u>(&self, user: &'u User, wanted: Access) -> &'u RangeSet {
        let holding =
            if wanted == Access::Read { &user.permissions.reads } else { &user.permissions.writes };
        holding.get_or_init(|| RangeSet::of(self, user, wanted))
    }

    /// Whether the caller may read, or write, all keys of a lease: one look for each range that holds some.
    ///
    /// # Errors
    /// etcd's reason why not, or the error of `next_key`.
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
        let holding = match self.user_of(caller) {
            Ok(user) => self.permitted_ranges(user, wanted),
            // A lease without keys is anybody's.
            Err(reject) => return Ok(next_key(lease, from)?.map_or(Ok(()), |_| Err(reject))),
        };
        if let Some(None) = holding.end_of_range_containing(from) {
            return Ok(Ok(()));
        }
        while let Some(key) = next_key(lease, from)? {
            match holding.end_of_range_containing(&key) {
                None => return Ok(Err(Reject::PermissionDenied)),
                Some(None) => break,
                Some(Some(end)) => from = end,
            }
        }
        Ok(Ok(()))
    }

    /// Whether the caller may have a command applied.
    ///
    /// # Errors
    /// etcd's reason why not, or the error of `next_key`.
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
        Ok(match command {
            Command::Put(put) => match self.check_put(caller, put) {
                Ok(()) if put.lease != 0 => under_lease(put.lease)?,
                outcome => outcome,
            },
            Command::DeleteRange(delete) => self.check_delete(caller, delete),
            Command::Txn(txn) => match self.check_txn(caller, txn) {
                Ok(()) => {
                    for lease in leases_of(txn) {
                        if let Err(reject) = under_lease(lease)? {
                            return Ok(Err(reject));
                        }
                    }
                    Ok(())
                }
                refused => refused,
            },
            Command::LeaseGrant { .. } => self.check_authenticated(caller),
            Command::LeaseRevoke { id, cause: RevokeCause::Client } => under_lease(*id)?,
            Command::Auth(AuthChange::Authenticate { .. }) => Ok(()),
            Command::Compact { .. } | Command::Alarm { .. } | Command::Auth(_) => {
                self.check_root(caller)
            }
            // Those of the members themselves, and those that are judged before they are proposed.
            _ => Ok(()),
        })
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

    /// Whether the caller may have a transaction run, whatever its guards say.
    ///
    /// # Errors
    /// etcd's reason why not.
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
    use super::*;

    fn auth(permissions: &[(&str, &str, Access)]) -> Auth {
        let mut auth = Auth::default();
        let hash = "hash";
        let mut change = |change: AuthChange<'_>| auth.change(&change).expect("a sound change");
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
            let mut looks = 0;
            let mut next_key = |_: i64, from: &[u8]| -> Result<Option<Vec<u8>>, ()> {
                looks += 1;
                Ok(held.iter().find(|key| from <= key.as_slice()).cloned())
            };
            let caller = Caller { name: "ann", revision: auth.revision() };
            let outcome = auth.check_lease(Some(&caller), Access::Write, 7, &mut next_key);
            (outcome.expect("nothing is broken").is_ok(), looks)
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
        // Nobody is asked before it is on.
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
            outcome.expect("nothing is broken")
        };
        assert_eq!(check_lease(Some(&bob), None), Ok(()));
        assert_eq!(check_lease(Some(&bob), Some(b"a")), Err(Reject::PermissionDenied));
        assert_eq!(check_lease(None, None), Err(Reject::UserEmpty));
    }
}
