//! Encodes changes to users and roles for the Raft log. Each change is one byte for its kind,
//! followed by three byte strings for its arguments. A kind with fewer arguments leaves the
//! remaining strings empty.
//!
//! Source: `docs/format/command.md`.

use api::{Access, AuthChange};

use super::Malformed;
use super::decode::check_key;
use super::encode::put_bytes;
use super::reader::Reader;
use crate::limits::AUTH_CHANGE_SIZE_BYTES_MAX;

/// Longest password hash. A bcrypt hash has 60 bytes.
const PASSWORD_HASH_SIZE_BYTES_MAX: usize = 256;

pub(super) fn put(change: &AuthChange<'_>, out: &mut Vec<u8>) {
    let (kind, parts): (u8, [&[u8]; 3]) = match change {
        AuthChange::Enable => (0, [b"", b"", b""]),
        AuthChange::Disable => (1, [b"", b"", b""]),
        AuthChange::UserAdd { name, password_hash } => {
            (2, [name.as_bytes(), password_hash.as_bytes(), b""])
        }
        AuthChange::UserDelete { name } => (3, [name.as_bytes(), b"", b""]),
        AuthChange::UserChangePassword { name, password_hash } => {
            (4, [name.as_bytes(), password_hash.as_bytes(), b""])
        }
        AuthChange::UserGrantRole { name, role } => (5, [name.as_bytes(), role.as_bytes(), b""]),
        AuthChange::UserRevokeRole { name, role } => (6, [name.as_bytes(), role.as_bytes(), b""]),
        AuthChange::RoleAdd { role } => (7, [role.as_bytes(), b"", b""]),
        AuthChange::RoleDelete { role } => (8, [role.as_bytes(), b"", b""]),
        AuthChange::RoleGrantPermission { role, access, key, range_end } => {
            (9 + *access as u8, [role.as_bytes(), key, range_end])
        }
        AuthChange::RoleRevokePermission { role, key, range_end } => {
            (12, [role.as_bytes(), key, range_end])
        }
        AuthChange::Authenticate { name, password_hash, nonce } => {
            (13, [name.as_bytes(), password_hash.as_bytes(), nonce.as_bytes()])
        }
        AuthChange::Logout { token } => (14, [token.as_bytes(), b"", b""]),
    };
    out.push(kind);
    parts.iter().for_each(|part| put_bytes(part, out));
}

pub(super) fn take<'a>(reader: &mut Reader<'a>) -> Result<AuthChange<'a>, Malformed> {
    let kind = reader.u8()?;
    let parts = [reader.bytes()?, reader.bytes()?, reader.bytes()?];
    if AUTH_CHANGE_SIZE_BYTES_MAX < parts.iter().map(|part| part.len()).sum() {
        return Err(Malformed::Field("auth change size"));
    }
    let used = match kind {
        0 | 1 => 0,
        3 | 7 | 8 | 14 => 1,
        2 | 4..=6 => 2,
        9..=13 => 3,
        _ => return Err(Malformed::Field("auth change kind")),
    };
    if parts[used..].iter().any(|part| !part.is_empty()) {
        return Err(Malformed::Field("unused part"));
    }
    let text = |slot: usize| std::str::from_utf8(parts[slot]).map_err(|_| Malformed::Field("name"));
    let password_hash = || match text(1)? {
        hash if hash.len() <= PASSWORD_HASH_SIZE_BYTES_MAX => Ok(hash),
        _ => Err(Malformed::Field("password_hash")),
    };
    Ok(match kind {
        0 => AuthChange::Enable,
        1 => AuthChange::Disable,
        2 => AuthChange::UserAdd { name: text(0)?, password_hash: password_hash()? },
        3 => AuthChange::UserDelete { name: text(0)? },
        4 => AuthChange::UserChangePassword { name: text(0)?, password_hash: password_hash()? },
        5 => AuthChange::UserGrantRole { name: text(0)?, role: text(1)? },
        6 => AuthChange::UserRevokeRole { name: text(0)?, role: text(1)? },
        7 => AuthChange::RoleAdd { role: text(0)? },
        8 => AuthChange::RoleDelete { role: text(0)? },
        12 => {
            let [_, key, range_end] = parts;
            AuthChange::RoleRevokePermission { role: text(0)?, key, range_end }
        }
        13 => {
            let (name, nonce) = (text(0)?, text(2)?);
            AuthChange::Authenticate { name, password_hash: password_hash()?, nonce }
        }
        14 => AuthChange::Logout { token: text(0)? },
        _ => {
            let access = Access::from_number(kind - 9).expect("9 to 11 are left");
            let [_, key, range_end] = parts;
            check_key(key)?;
            AuthChange::RoleGrantPermission { role: text(0)?, access, key, range_end }
        }
    })
}
