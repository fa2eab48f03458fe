//! The `corestone ctl role` commands, which manage roles and their permissions on ranges of keys.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use clap::{Args, Subcommand};
use corestone_client::prefix_end;
use net::etcd::method::Method;
use net::etcd::proto::authpb::Permission;
use net::etcd::proto::authpb::permission::Type;
use net::etcd::proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest,
};
use serde::Serialize;

use super::done::{DONE, Done};
use super::shards::Shards;
use super::{exactly, refuse};
use crate::common::failure::Failure;
use crate::ctl::invocation::Invocation;
use crate::ctl::json::{base64, is_zero};
use crate::ctl::output::Text;
use crate::ctl::printer::Format::{Fields, Json, Protobuf, Simple};
use crate::ctl::printer::{Output, Printer};
use crate::ctl::program::Program;
use crate::ctl::quoted::quote;

/// The name of the role that may do everything, and of the user who must have it.
pub(super) const ROOT: &str = "root";
/// As the end of a range, this means that it has no end. As a key, it is the lowest one.
const UNBOUNDED: &[u8] = b"\0";

#[derive(Clone, Debug, Subcommand)]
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

#[derive(Clone, Debug, Args)]
pub(in crate::ctl) struct RangeFlags {
    /// All keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// All keys from KEY onward, in byte order
    #[arg(long)]
    from_key: bool,
}

pub(super) async fn run(command: RoleCommand, ctl: &Invocation) -> Result<(), Failure> {
    match command {
        RoleCommand::Add { words } => {
            let (options, printer) = &ctl.start(DONE).await?;
            let [name] = exactly(words, "role add command requires role name as its argument")?;
            let line = format!("Role {name} created");
            let request = AuthRoleAddRequest { name };
            printer.show(&(Done::call(options, Method::RoleAdd, request).await?, line.into()))
        }
        RoleCommand::Delete { words } => {
            let (options, printer) = &ctl.start(DONE).await?;
            let [role] = exactly(words, "role delete command requires role name as its argument")?;
            let line = format!("Role {role} deleted");
            let request = AuthRoleDeleteRequest { role };
            printer.show(&(Done::call(options, Method::RoleDelete, request).await?, line.into()))
        }
        RoleCommand::Get { words } => {
            let (options, printer) = &ctl.start(ROLE).await?;
            let [name] = exactly(words, "role get command requires role name as its argument")?;
            get(&name, &mut Shards::connect(options).await?, printer).await
        }
        RoleCommand::List { words } => {
            let (options, printer) = &ctl.start(LIST).await?;
            let [] = exactly(words, "role list command requires no arguments")?;
            let mut shards = Shards::connect(options).await?;
            let content = |list: &AuthRoleListResponse| list.roles.clone();
            printer.show(&shards.read(Method::RoleList, AuthRoleListRequest {}, content).await?)
        }
        RoleCommand::GrantPermission { words, range } => {
            let (options, printer) = &ctl.start(DONE).await?;
            let request = grant_request(&words, &range, ctl.arguments.program)?;
            let line = format!("Role {} updated", request.name);
            printer.show(&(
                Done::call(options, Method::RoleGrantPermission, request).await?,
                line.into(),
            ))
        }
        RoleCommand::RevokePermission { words, range } => {
            let (options, printer) = &ctl.start(DONE).await?;
            let [role, key, rest @ ..] = &words[..] else {
                return Err(refuse(
                    "role revoke-permission command requires role name and key [endkey] as its \
                     argument",
                ));
            };
            let role = name_of(role)?;
            let (first, range_end) = range.select(key, rest, ctl.arguments.program)?;
            let kind = if range_end.is_empty() { "key " } else { "range " };
            let (keys, end) = (describe(key.as_bytes(), &range_end), " is revoked from role ");
            let line = [b"Permission of ", kind.as_bytes(), &keys, end.as_bytes(), role.as_bytes()];
            let line = line.concat();
            let request = AuthRoleRevokePermissionRequest { role, key: first, range_end };
            printer.show(&(Done::call(options, Method::RoleRevokePermission, request).await?, line))
        }
    }
}

fn grant_request(
    words: &[OsString],
    range: &RangeFlags,
    program: Program,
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
    let (key, range_end) = range.select(key, rest, program)?;
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
    Ok(AuthRoleGrantPermissionRequest { name: name_of(role)?, perm })
}

impl RangeFlags {
    /// Returns the first key and the end of the range that the arguments and flags select.
    fn select(
        &self,
        key: &OsStr,
        rest: &[OsString],
        program: Program,
    ) -> Result<(Bytes, Bytes), Failure> {
        let (key, end) = (key.as_bytes(), rest.first());
        program.refuse_slip(
            1 < rest.len(),
            "a permission has one key or one range; give one at a time",
        )?;
        // With an empty key, etcdctl ignores the end.
        let message = "a range cannot begin with an empty key; give its first key, or use --prefix or --from-key";
        program.refuse_slip(key.is_empty() && end.is_some(), message)?;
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

const LIST: &Output<AuthRoleListResponse> = &[
    (Simple, |out, list| out.rows(list.roles.iter().map(|name| vec![name.clone()]))),
    (Json, |out, list| out.grpc_json(list.header, "roles", &list.roles)),
    (Fields, |out, list| {
        out.grpc_header_fields(list.header);
        let names = list.roles.iter().map(|name| format!(" {}", quote(name.as_bytes())));
        out.line(format!("\"Roles\" :{}", String::from_iter(names)));
    }),
    (Protobuf, Text::protobuf),
];

/// Prints the permissions of the role `name`.
pub(super) async fn get(
    name: &str,
    shards: &mut Shards,
    printer: &Printer<(String, AuthRoleGetResponse)>,
) -> Result<(), Failure> {
    let request = AuthRoleGetRequest { role: name.to_owned() };
    let content = |role: &AuthRoleGetResponse| role.perm.clone();
    printer.show(&(name.to_owned(), shards.read(Method::RoleGet, request, content).await?))
}

pub(super) const ROLE: &Output<(String, AuthRoleGetResponse)> = &[
    (Simple, |out, (name, role)| show_simple(out, name, role)),
    (Json, |out, (_, role)| {
        let permissions = role.perm.iter().map(|it| JsonPermission {
            perm_type: it.perm_type.into(),
            key: base64(&it.key),
            range_end: base64(&it.range_end),
        });
        out.grpc_json(role.header, "perm", Vec::from_iter(permissions));
    }),
    (Fields, |out, (_, role)| {
        out.grpc_header_fields(role.header);
        for permission in &role.perm {
            out.field("PermType", format_args!(" {}", permission.perm_type().as_str_name()));
            out.quoted("Key", &permission.key);
            out.quoted("RangeEnd", &permission.range_end);
        }
    }),
    (Protobuf, |out, (_, role)| out.protobuf(role)),
];

fn show_simple(out: &mut Text, name: &str, role: &AuthRoleGetResponse) {
    out.line(format!("Role {name}"));
    for (title, access) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
        out.line(title);
        if name == ROOT && role.perm.is_empty() {
            out.line("\t[, <open ended>");
        }
        let has_access = |it: &&Permission| [access, Type::Readwrite].contains(&it.perm_type());
        for Permission { key, range_end, .. } in role.perm.iter().filter(has_access) {
            let mut line = [b"\t", &describe(key, range_end)[..]].concat();
            if !key.is_empty() && prefix_end(key) == range_end[..] {
                line.extend([b" (prefix ", &key[..], b")"].concat());
            }
            out.raw_line(line);
        }
    }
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
