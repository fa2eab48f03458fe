//! Applies changes of users and roles to etcd's own records of them. Those can hold what the store
//! cannot, such as an invalid or a repeated permission, and later entries depend on that.
//!
//! Source: etcd's `server/auth/store.go`.

use base64::Engine;
use bytes::Bytes;
use engine::auth::{ROOT, is_valid_range};
use net::etcd::proto::authpb::{Permission, Role, User};
use net::etcd::proto::etcdserverpb as pb;

use super::verdict::{Release, Verdict};
use super::{Unapplied, parse};
use crate::restore::accounts::Accounts;

const PROTECTED: Unapplied = Unapplied::Rejected("root is needed while authentication is on");
const NOT_GRANTED: Unapplied = Unapplied::Rejected("it revokes what was not granted");
const NAME_UNUSABLE: Unapplied = Unapplied::Rejected("the name is empty or in use");
const BCRYPT_PASSWORD_SIZE_BYTES_MAX: usize = 72;

pub(super) struct Users {
    pub accounts: Accounts,
    /// By how much etcd's auth revision may be lower. Releases before 3.4.25 and 3.5.8 accept a
    /// permission with an invalid range. It grants nothing, so only the revision is in doubt.
    doubtful_changes: u64,
    /// For the passwords that etcd 3.4 logs unhashed.
    password_cost: u32,
}

impl Users {
    pub(super) fn new(mut accounts: Accounts, password_cost: u32) -> Users {
        accounts.revision = accounts.revision.max(1);
        Users { accounts, doubtful_changes: 0, password_cost }
    }

    pub(super) fn roles_of(&self, user: &str) -> &[String] {
        self.find_user(user).map_or(&[], |at| &self.accounts.users[at].roles)
    }

    pub(super) fn permissions_of(&self, role: &str) -> &[Permission] {
        self.find_role(role).map_or(&[], |at| &self.accounts.roles[at].key_permission)
    }

    /// etcd refuses access to keys with a token from before any change of users and roles.
    pub(super) fn judge_token(&self, auth_revision: u64) -> Verdict {
        match self.accounts.revision.saturating_sub(auth_revision) {
            0 => Verdict::Accepted,
            missed => Verdict::Rejected("its token is too old").disputed_if(
                missed <= self.doubtful_changes,
                "a request that follows the grant of a permission with an invalid range",
            ),
        }
    }

    /// Applies the request in the field `kind` of an entry.
    pub(super) fn apply(
        &mut self,
        kind: u32,
        body: &[u8],
        release: Release,
    ) -> Result<(), Unapplied> {
        let is_enabled = self.accounts.is_enabled;
        match kind {
            1000 if self.roles_of(ROOT).iter().any(|role| role == ROOT) => {
                self.accounts.is_enabled = true;
                return Ok(());
            }
            1000 => return Err(PROTECTED),
            1011 if is_enabled => self.accounts.is_enabled = false,
            1011 => return Ok(()),
            1100 => self.add_user(parse(body)?, release)?,
            1101 => {
                let pb::AuthUserDeleteRequest { name } = parse(body)?;
                if is_enabled && name == ROOT {
                    return Err(PROTECTED);
                }
                self.accounts.users.remove(self.user(&name)?);
            }
            1103 => {
                let new: pb::AuthUserChangePasswordRequest = parse(body)?;
                let at = self.user(&new.name)?;
                self.accounts.users[at].password =
                    self.hash(&new.password, &new.hashed_password, release)?;
            }
            1104 => {
                let pb::AuthUserGrantRoleRequest { user, role } = parse(body)?;
                let at = self.user(&user)?;
                if role != ROOT {
                    self.role(&role)?;
                }
                let roles = &mut self.accounts.users[at].roles;
                let Err(place) = roles.binary_search(&role) else { return Ok(()) };
                roles.insert(place, role);
            }
            1105 => {
                let pb::AuthUserRevokeRoleRequest { name, role } = parse(body)?;
                if is_enabled && name == ROOT && role == ROOT {
                    return Err(PROTECTED);
                }
                let at = self.user(&name)?;
                revoke(&mut self.accounts.users[at].roles, |it| *it == role)?;
            }
            1200 => {
                let pb::AuthRoleAddRequest { name } = parse(body)?;
                let place = self.find_role(&name).err().filter(|_| !name.is_empty());
                let role = Role { name: name.into(), key_permission: Vec::new() };
                self.accounts.roles.insert(place.ok_or(NAME_UNUSABLE)?, role);
            }
            1201 => {
                let pb::AuthRoleDeleteRequest { role } = parse(body)?;
                if is_enabled && role == ROOT {
                    return Err(PROTECTED);
                }
                self.accounts.roles.remove(self.role(&role)?);
                self.accounts.users.iter_mut().for_each(|user| user.roles.retain(|it| *it != role));
            }
            1203 => self.grant_permission(parse(body)?, release)?,
            1204 => {
                let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = parse(body)?;
                let at = self.role(&role)?;
                let is_named = |it: &Permission| it.key == key && it.range_end == range_end;
                revoke(&mut self.accounts.roles[at].key_permission, is_named)?;
                let is_doubtful = 0 < self.doubtful_changes && !is_valid_range(&key, &range_end);
                self.doubtful_changes += u64::from(is_doubtful);
            }
            _ => return Err(Unapplied::Unknown(kind)),
        }
        self.accounts.revision += 1;
        Ok(())
    }

    fn add_user(&mut self, add: pb::AuthUserAddRequest, release: Release) -> Result<(), Unapplied> {
        let place = self.find_user(&add.name).err().filter(|_| !add.name.is_empty());
        let place = place.ok_or(NAME_UNUSABLE)?;
        let password = match add.options {
            Some(options) if options.no_password => Bytes::new(),
            _ => self.hash(&add.password, &add.hashed_password, release)?,
        };
        let user =
            User { name: add.name.into(), password, roles: Vec::new(), options: add.options };
        self.accounts.users.insert(place, user);
        Ok(())
    }

    fn grant_permission(
        &mut self,
        grant: pb::AuthRoleGrantPermissionRequest,
        release: Release,
    ) -> Result<(), Unapplied> {
        let at = self.role(&grant.name)?;
        let is_valid = |it: &Permission| is_valid_range(&it.key, &it.range_end);
        let new = grant.perm.filter(|it| is_valid(it) || release < Release(6));
        let new = new.ok_or(Unapplied::Rejected("the permission is invalid"))?;
        self.doubtful_changes += u64::from(!is_valid(&new));
        // etcd replaces only the first permission with this key. Any other stays beside the new one.
        let permissions = &mut self.accounts.roles[at].key_permission;
        match permissions.iter_mut().find(|it| it.key == new.key) {
            Some(first) if first.range_end == new.range_end => *first = new,
            _ => permissions.insert(permissions.partition_point(|it| it.key <= new.key), new),
        }
        Ok(())
    }

    fn hash(
        &self,
        password: &str,
        encoded_hash: &str,
        release: Release,
    ) -> Result<Bytes, Unapplied> {
        // Only 3.4 takes an empty password for a password.
        if !encoded_hash.is_empty() || password.is_empty() && release != Release(4) {
            let hash = base64::prelude::BASE64_STANDARD.decode(encoded_hash);
            return hash.map(Bytes::from).map_err(|_| Unapplied::Invalid);
        }
        if BCRYPT_PASSWORD_SIZE_BYTES_MAX < password.len() {
            return Err(Unapplied::Disputed("a password of more than 72 bytes"));
        }
        bcrypt::hash(password, self.password_cost).map(Bytes::from).map_err(|_| Unapplied::Invalid)
    }

    fn find_user(&self, name: &str) -> Result<usize, usize> {
        self.accounts.users.binary_search_by(|it| it.name[..].cmp(name.as_bytes()))
    }

    fn find_role(&self, name: &str) -> Result<usize, usize> {
        self.accounts.roles.binary_search_by(|it| it.name[..].cmp(name.as_bytes()))
    }

    fn user(&self, name: &str) -> Result<usize, Unapplied> {
        self.find_user(name).map_err(|_| Unapplied::Rejected("the user does not exist"))
    }

    fn role(&self, name: &str) -> Result<usize, Unapplied> {
        self.find_role(name).map_err(|_| Unapplied::Rejected("the role does not exist"))
    }
}

fn revoke<T>(granted: &mut Vec<T>, is_named: impl Fn(&T) -> bool) -> Result<(), Unapplied> {
    let count = granted.len();
    granted.retain(|it| !is_named(it));
    if granted.len() < count { Ok(()) } else { Err(NOT_GRANTED) }
}
