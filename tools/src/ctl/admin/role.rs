//! The `corestone ctl role` commands, which manage roles and their permissions on ranges of keys.

use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use clap::{Args, Subcommand};
use corestone_client::{ScopedOptions, prefix_end};
use net::etcd::method::Method;
use net::etcd::proto::authpb::Permission;
use net::etcd::proto::authpb::permission::Type;
use net::etcd::proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest,
};
use serde::Serialize;

use super::report::{Done, Report};
use super::shards::Shards;
use super::{exactly, refuse};
use crate::common::failure::Failure;
use crate::ctl::json::{base64, is_zero};
use crate::ctl::printer::Printer;
use crate::ctl::quoted::quote;

/// The name of the role that may do everything, and of the user who must have it.
pub(super) const ROOT: &str = "root";
/// As the end of a range, this means that it has no end. As a key, it is the lowest one.
const UNBOUNDED: &[u8] = b"\0";

#[derive(Debug, Subcommand)]
pub(in crate::ctl) enum RoleCommand {
    /// Create a role without permissions
    Add {
        /// The role's name
        #[arg(value_name = "NAME")]
        words: Vec<String>,
    },
    /// Delete a role, and take it away from all users
    Delete {
        /// The role's name
        #[arg(value_name = "NAME")]
        words: Vec<String>,
    },
    /// Print a role's permissions
    Get {
        /// The role's name
        #[arg(value_name = "NAME")]
        words: Vec<String>,
    },
    /// Print the names of all roles
    List {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Let a role read or write a key or a range of keys
    GrantPermission {
        /// The role; read, write or readwrite; the key; and the exclusive end of a range, if any
        #[arg(value_name = "ROLE TYPE KEY RANGE_END")]
        words: Vec<OsString>,
        #[command(flatten)]
        range: RangeFlags,
    },
    /// Remove a permission; name its keys exactly as they were granted
    RevokePermission {
        /// The role, the key, and the exclusive end of a range, if any
        #[arg(value_name = "ROLE KEY RANGE_END")]
        words: Vec<OsString>,
        #[command(flatten)]
        range: RangeFlags,
    },
}

#[derive(Debug, Args)]
pub(in crate::ctl) struct RangeFlags {
    /// All keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// All keys from KEY onward, in byte order
    #[arg(long)]
    from_key: bool,
}

pub(super) async fn run<W: Write>(
    command: RoleCommand,
    options: &ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    match command {
        RoleCommand::Add { words } => {
            let [name] = exactly(words, "role add command requires role name as its argument")?;
            let line = format!("Role {name} created");
            let request = AuthRoleAddRequest { name };
            Done::call(options, Method::RoleAdd, request).await?.show(line, printer)
        }
        RoleCommand::Delete { words } => {
            let [role] = exactly(words, "role delete command requires role name as its argument")?;
            let line = format!("Role {role} deleted");
            let request = AuthRoleDeleteRequest { role };
            Done::call(options, Method::RoleDelete, request).await?.show(line, printer)
        }
        RoleCommand::Get { words } => {
            let [name] = exactly(words, "role get command requires role name as its argument")?;
            get(&name, &mut Shards::connect(options).await?, printer).await
        }
        RoleCommand::List { words } => {
            let [] = exactly(words, "role list command requires no arguments")?;
            list(&mut Shards::connect(options).await?, printer).await
        }
        RoleCommand::GrantPermission { words, range } => {
            let request = grant_request(&words, &range)?;
            let line = format!("Role {} updated", request.name);
            Done::call(options, Method::RoleGrantPermission, request).await?.show(line, printer)
        }
        RoleCommand::RevokePermission { words, range } => {
            let [role, key, rest @ ..] = &words[..] else {
                return Err(refuse(
                    "role revoke-permission command requires role name and key [endkey] as its \
                     argument",
                ));
            };
            let (role, (first, range_end)) = (name_of(role)?, range.select(key, rest.first())?);
            let kind = if range_end.is_empty() { "key " } else { "range " };
            let (keys, end) = (describe(key.as_bytes(), &range_end), " is revoked from role ");
            let line = [b"Permission of ", kind.as_bytes(), &keys, end.as_bytes(), role.as_bytes()];
            let line = line.concat();
            let request = AuthRoleRevokePermissionRequest { role, key: first, range_end };
            Done::call(options, Method::RoleRevokePermission, request).await?.show(line, printer)
        }
    }
}

fn grant_request(
    words: &[OsString],
    range: &RangeFlags,
) -> Result<AuthRoleGrantPermissionRequest, Failure> {
    let [role, kind, key, rest @ ..] = words else {
        return Err(refuse(
            "role grant command requires role name, permission type, and key [endkey] as its \
             argument",
        ));
    };
    let kind = kind.to_string_lossy();
    let perm_type = Type::from_str_name(&kind.to_uppercase())
        .ok_or_else(|| refuse(format!("invalid permission type: {kind}")))?;
    let (key, range_end) = range.select(key, rest.first())?;
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
    Ok(AuthRoleGrantPermissionRequest { name: name_of(role)?, perm })
}

impl RangeFlags {
    /// Returns the first key and the end of the range that the arguments and flags select.
    fn select(&self, key: &OsStr, end: Option<&OsString>) -> Result<(Bytes, Bytes), Failure> {
        let key = key.as_bytes();
        // With an empty key, etcdctl ignores the end.
        let end = match (end.filter(|_| !key.is_empty()), self.prefix, self.from_key) {
            (Some(_), true, _) => Err("unexpected endkey argument with --prefix flag"),
            (Some(_), _, true) => Err("unexpected endkey argument with --from-key flag"),
            (None, true, true) => Err("--from-key and --prefix flags are mutually exclusive"),
            (Some(end), false, false) => Ok(end.as_bytes().to_vec()),
            (None, true, false) => Ok(prefix_end(key)),
            (None, false, true) => Ok(UNBOUNDED.to_vec()),
            (None, false, false) => Ok(Vec::new()),
        };
        let first = if key.is_empty() { UNBOUNDED } else { key };
        Ok((Bytes::copy_from_slice(first), end.map_err(refuse)?.into()))
    }
}

async fn list<W: Write>(shards: &mut Shards, printer: &mut Printer<W>) -> Result<(), Failure> {
    let content = |list: &AuthRoleListResponse| list.roles.clone();
    let list = shards.read(Method::RoleList, AuthRoleListRequest {}, content).await?;
    let mut report = Report::of(&list, list.header);
    let mut quoted = String::new();
    for name in &list.roles {
        report.line(name);
        quoted += &format!(" {}", quote(name.as_bytes()));
    }
    report.fields_line(format_args!("\"Roles\" :{quoted}")).json("roles", &list.roles).show(printer)
}

/// Prints the permissions of the role `name`.
pub(super) async fn get<W: Write>(
    name: &str,
    shards: &mut Shards,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let request = AuthRoleGetRequest { role: name.to_owned() };
    let content = |role: &AuthRoleGetResponse| role.perm.clone();
    let role = shards.read(Method::RoleGet, request, content).await?;
    let mut report = Report::of(&role, role.header);
    report.line(format!("Role {name}"));
    for (title, access) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
        report.line(title);
        if name == ROOT && role.perm.is_empty() {
            report.line("\t[, <open ended>");
        }
        let has_access = |it: &&Permission| [access, Type::Readwrite].contains(&it.perm_type());
        for Permission { key, range_end, .. } in role.perm.iter().filter(has_access) {
            let mut line = [b"\t", &describe(key, range_end)[..]].concat();
            if !key.is_empty() && prefix_end(key) == range_end[..] {
                line.extend([b" (prefix ", &key[..], b")"].concat());
            }
            report.line(line);
        }
    }
    let mut permissions = Vec::new();
    for permission in &role.perm {
        let Permission { perm_type, key, range_end } = permission;
        report
            .fields_line(format_args!("\"PermType\" :  {}", permission.perm_type().as_str_name()))
            .fields_line(format_args!("\"Key\" : {}", quote(key)))
            .fields_line(format_args!("\"RangeEnd\" : {}", quote(range_end)));
        let (perm_type, key, range_end) = (i64::from(*perm_type), base64(key), base64(range_end));
        permissions.push(JsonPermission { perm_type, key, range_end });
    }
    report.json("perm", permissions).show(printer)
}

#[derive(Serialize)]
struct JsonPermission {
    #[serde(rename = "permType", skip_serializing_if = "is_zero")]
    perm_type: i64,
    #[serde(skip_serializing_if = "String::is_empty")]
    key: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    range_end: String,
}

/// Writes a key or a range of keys in etcdctl's notation.
fn describe(key: &[u8], range_end: &[u8]) -> Vec<u8> {
    match range_end {
        [] => key.to_vec(),
        UNBOUNDED => [b"[", key, b", <open ended>"].concat(),
        _ => [b"[", key, b", ", range_end, b")"].concat(),
    }
}

fn name_of(word: &OsStr) -> Result<String, Failure> {
    word.to_str().map(str::to_owned).ok_or_else(|| refuse("a role's name must be UTF-8"))
}
