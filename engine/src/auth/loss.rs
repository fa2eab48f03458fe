//! Finds out whose access a change of the rules can take away. No other user's tokens and watches need
//! to be checked again.

use api::{Access, AuthChange};

use super::Auth;

/// The callers who may have lost a permission, or whose credentials may have ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LostAccess {
    /// Any caller, with or without a name.
    Anyone,
    /// This user. Only this, `Anyone` and `Token` end credentials.
    User(String),
    /// The users who hold this role.
    Holders(String),
    /// The users who held a role that was deleted, in ascending order.
    FormerHolders(Vec<String>),
    /// Any client that sends this token from now on. No user has lost anything.
    Token(String),
}

impl LostAccess {
    /// Whether the user is among them, by the `rules` that the change has left.
    pub fn includes(&self, rules: &Auth, name: &str) -> bool {
        match self {
            LostAccess::Anyone => true,
            LostAccess::User(user) => user == name,
            LostAccess::Holders(role) => {
                rules.users.get(name).is_some_and(|user| user.roles.contains(role))
            }
            LostAccess::FormerHolders(names) => {
                names.binary_search_by(|it| it.as_str().cmp(name)).is_ok()
            }
            LostAccess::Token(_) => false,
        }
    }
}

impl Auth {
    /// Whose access `change` can take away, if it is accepted now.
    pub(crate) fn lost_by(&self, change: &AuthChange<'_>) -> Option<LostAccess> {
        let of_holders = |role: &str| {
            self.holders_of(role).next().map(|_| LostAccess::Holders(role.to_string()))
        };
        match *change {
            AuthChange::Enable => (!self.is_enabled).then_some(LostAccess::Anyone),
            AuthChange::Disable => self.is_enabled.then_some(LostAccess::Anyone),
            AuthChange::UserDelete { name }
            | AuthChange::UserChangePassword { name, .. }
            | AuthChange::UserRevokeRole { name, .. } => Some(LostAccess::User(name.to_string())),
            AuthChange::RoleDelete { role } => {
                let names: Vec<_> = self.holders_of(role).cloned().collect();
                (!names.is_empty()).then_some(LostAccess::FormerHolders(names))
            }
            AuthChange::RoleRevokePermission { role, .. } => of_holders(role),
            // A grant replaces the access that the role had to the same range.
            AuthChange::RoleGrantPermission { role, access, key, range_end } => {
                let before = self.roles.get(role)?.get(&(key.to_vec(), range_end.to_vec()))?;
                of_holders(role).filter(|_| *before != access && access != Access::ReadWrite)
            }
            AuthChange::Logout { token } => Some(LostAccess::Token(token.to_string())),
            AuthChange::UserAdd { .. }
            | AuthChange::UserGrantRole { .. }
            | AuthChange::RoleAdd { .. }
            | AuthChange::Authenticate { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use api::Caller;
    use api::random::Random;

    use super::*;

    const NAMES: [&str; 3] = ["ann", "bob", "root"];
    const KEYS: [&[u8]; 6] = [b"a", b"b", b"c", b"d", b"e", b"f"];

    /// Whether one permission of the user's roles has the key.
    fn has_key(auth: &Auth, name: &str, wanted: Access, key: &[u8]) -> bool {
        let Some(user) = auth.users.get(name) else { return false };
        let mut permissions = user.roles.iter().filter_map(|it| auth.roles.get(it)).flatten();
        user.roles.contains("root")
            || permissions.any(|((start, end), access)| {
                (*access == wanted || *access == Access::ReadWrite)
                    && (&start[..]..&end[..]).contains(&key)
            })
    }

    /// Checks every range for a user, and returns which are permitted.
    fn permitted(auth: &Auth, name: &str) -> Vec<bool> {
        let (caller, mut all) = (Caller { name, revision: auth.revision }, Vec::new());
        for wanted in [Access::Read, Access::Write] {
            for (start, end) in (1..KEYS.len()).flat_map(|end| (0..end).map(move |it| (it, end))) {
                let may = auth.check_range(Some(&caller), wanted, (KEYS[start], KEYS[end])).is_ok();
                assert_eq!(may, KEYS[start..end].iter().all(|it| has_key(auth, name, wanted, it)));
                all.push(may);
            }
        }
        all
    }

    #[test]
    fn checks_follow_every_change_and_each_loss_is_announced() {
        let (mut auth, mut random) = (Auth::default(), Random::new(1));
        auth.change(&AuthChange::UserAdd { name: "root", password_hash: "" }).unwrap();
        auth.change(&AuthChange::UserGrantRole { name: "root", role: "root" }).unwrap();
        auth.change(&AuthChange::Enable).unwrap();
        let (mut losses, mut roles_max) = (0, 0);
        let mut before = NAMES.map(|name| permitted(&auth, name));
        for _ in 0..10_000 {
            let mut pick = |count: usize| random.bits() as usize % count;
            let (name, role, start) = (NAMES[pick(2)], &format!("role{}", pick(14)), pick(5));
            let (key, range_end) = (KEYS[start], KEYS[start + 1]);
            let access = [Access::Read, Access::Write, Access::ReadWrite][pick(3)];
            let change = match pick(100) {
                0 => AuthChange::UserDelete { name },
                1..5 => AuthChange::UserAdd { name, password_hash: "" },
                5..8 => AuthChange::RoleDelete { role },
                8..20 => AuthChange::RoleAdd { role },
                20..25 => AuthChange::UserRevokeRole { name, role },
                25..55 => AuthChange::UserGrantRole { name, role },
                55..80 => AuthChange::RoleRevokePermission { role, key, range_end },
                _ => AuthChange::RoleGrantPermission { role, access, key, range_end },
            };
            let lost = auth.lost_by(&change);
            let _refusal = auth.change(&change);
            let after = NAMES.map(|name| permitted(&auth, name));
            for (name, (before, after)) in NAMES.iter().zip(before.iter().zip(&after)) {
                if before.iter().zip(after).any(|(had, has)| *had && !has) {
                    assert!(lost.as_ref().is_some_and(|it| it.includes(&auth, name)), "{change:?}");
                    losses += 1;
                }
            }
            assert!(lost.is_none_or(|it| !it.includes(&auth, "root")), "{change:?}");
            roles_max = roles_max.max(auth.users.get(name).map_or(0, |user| user.roles.len()));
            before = after;
        }
        assert!(100 < losses && super::super::cache::SETS_MAX < roles_max, "{losses} {roles_max}");
    }

    #[test]
    fn additions_take_nothing_away() {
        let mut auth = Auth::default();
        let (name, role) = ("ann", "readers");
        let grant =
            |access| AuthChange::RoleGrantPermission { role, access, key: b"a", range_end: b"" };
        for change in [
            AuthChange::UserAdd { name, password_hash: "" },
            AuthChange::RoleAdd { role },
            AuthChange::UserGrantRole { name, role },
            grant(Access::Read),
            grant(Access::Read),
            grant(Access::ReadWrite),
            AuthChange::RoleAdd { role: "unused" },
            AuthChange::RoleDelete { role: "unused" },
        ] {
            assert_eq!(auth.lost_by(&change), None, "{change:?}");
            auth.change(&change).unwrap();
        }
        assert_eq!(auth.lost_by(&grant(Access::Write)), Some(LostAccess::Holders(role.into())));
    }
}
