//! Starts a cluster on this host, with the same flags for both servers wherever both have them.
//!
//! Invariants:
//! - All members share one disk and one set of CPUs, and listen only on loopback.
//! - With TLS, etcd gets a separate HTTP port if it supports one. Otherwise it would serve gRPC
//!   through Go's slower HTTP/2 server, which etcd itself advises against.

use std::path::PathBuf;

use net::etcd::proto::authpb::{Permission, permission};
use net::etcd::proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest,
};
use serde::{Deserialize, Serialize};

use super::member::{Member, MemberOptions, Placement, QUOTA_BYTES, Transport, wait_for_cluster};
use super::resources::{check_directory, full_disk, raise_file_limit};
use super::scratch::Scratch;
use super::{Access, Certificates, Description, Kind, Program, Reach, Usage, random_hex};
use crate::affinity::Cores;
use crate::client::{BlockingClient, Security, prefix_end, printable};
use crate::error::BenchError;
use crate::host::{Storage, free_bytes};

/// How a local cluster is protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protection {
    /// Not at all.
    Plain,
    /// By mutual TLS, for clients and peers.
    Tls,
    /// By mutual TLS and by authentication. The load's user has a role on its prefix alone.
    TlsAndAuth,
}

/// The cluster to start.
#[derive(Clone, Debug)]
pub struct LocalOptions {
    /// The server.
    pub program: Program,
    /// The number of members.
    pub members: usize,
    /// The number of cores that all members share. 0 means all.
    pub cores: usize,
    /// The directory in which temporary ones are created.
    pub directory: PathBuf,
    /// TLS and authentication.
    pub protection: Protection,
    /// More flags for every member.
    pub flags: Vec<String>,
}

/// The members of a local cluster.
#[derive(Debug)]
pub(super) struct Local {
    pub(super) members: Vec<Member>,
    pub(super) directory: PathBuf,
    pub(super) in_memory: bool,
    /// Holds the certificates.
    _scratch: Scratch,
}

impl Local {
    pub(super) fn start(
        options: &LocalOptions,
        placements: &[Placement],
    ) -> Result<(Local, Reach), BenchError> {
        let LocalOptions { program, members, cores, directory, protection, flags } = options;
        if *members == 0 {
            return Err(BenchError::Usage("a cluster needs at least one member".to_owned()));
        }
        let version = program.version()?;
        check_directory(directory, *members as u64 * MEMBER_BYTES)?;
        raise_file_limit(0)?;
        let scratch = Scratch::create(directory)?;
        let mut transport = Transport::default();
        let mut own_flags = Vec::new();
        if *protection != Protection::Plain {
            let certificates = Certificates::issue(scratch.path(), &["127.0.0.1"])?;
            own_flags = certificates.member_flags();
            transport.security = certificates.client_flags().load()?;
            transport.separate_http =
                program.kind() == Kind::Etcd && program.has_flag("--listen-client-http-urls")?;
        }
        if *protection == Protection::TlsAndAuth {
            // Logins are not measured, and each would otherwise take a tenth of a second.
            own_flags.push("--bcrypt-cost=4".to_owned());
        }
        let member_options = MemberOptions {
            program: program.clone(),
            cores: *cores,
            directory: directory.clone(),
            flags: [&own_flags[..], flags].concat(),
        };
        let mut members =
            Member::launch_cluster(&member_options, *members, &transport, placements)?;
        wait_for_cluster(&mut members)?;

        let port = |port| members.iter().map(|member| member.endpoint_at(port)).collect();
        let binary_endpoints = members.iter().filter_map(Member::binary_endpoint).collect();
        let metrics = port(if transport.separate_http { 2 } else { 0 });
        let mut access = Access {
            endpoints: port(0),
            metrics,
            security: transport.security,
            quota_bytes: Some(QUOTA_BYTES),
        };
        let mut security = access.security.clone();
        if *protection == Protection::TlsAndAuth {
            [access.security, security] = enable_auth(&mut access.open(0)?, &security)?;
            members.iter_mut().for_each(|member| member.set_security(&access.security));
        }
        let temporary = scratch.path().display().to_string();
        let description = Description {
            name: program.name().to_owned(),
            kind: program.kind(),
            version,
            members: members.len(),
            endpoints: access.endpoints.iter().map(ToString::to_string).collect(),
            flags: members[0].flags().iter().map(|flag| flag.replace(&temporary, "DIR")).collect(),
            cpus: Cores::allowed()?.of_member(*cores).to_vec(),
            notes: if program.kind() == Kind::Etcd { go_settings() } else { Vec::new() },
        };
        let in_memory = Storage::describe(directory).in_memory;
        let local = Local { members, directory: directory.clone(), in_memory, _scratch: scratch };
        let prefix = PREFIX.to_owned();
        Ok((local, Reach { description, prefix, security, binary_endpoints, access }))
    }

    pub(super) fn usage(&self) -> Vec<Usage> {
        let on_disk = |usage: Usage| Usage {
            written_bytes: usage.written_bytes.filter(|_| !self.in_memory),
            ..usage
        };
        self.members.iter().map(Member::usage).map(on_disk).collect()
    }

    /// The bytes that the disk can still take from the load. Each member stores them twice, in its
    /// WAL and in its store.
    pub(super) fn space_left_bytes(&self) -> u64 {
        let members = self.members.len() as u64;
        let free = free_bytes(&self.directory).unwrap_or(u64::MAX);
        (free / members).saturating_sub(MEMBER_BYTES) / 2
    }

    /// Fails if the disk is full or a member has exited by itself.
    pub(super) fn check(&self) -> Result<(), BenchError> {
        if free_bytes(&self.directory).is_some_and(|free| free < FULL_BYTES) {
            return Err(full_disk(&self.directory));
        }
        self.members.iter().try_for_each(Member::check)
    }
}

/// Turns authentication on. Returns the credentials of root and of the load's user.
pub(crate) fn enable_auth(
    client: &mut BlockingClient,
    tls: &Security,
) -> Result<[Security; 2], BenchError> {
    fn call(
        client: &mut BlockingClient,
        method: &str,
        request: impl prost::Message,
    ) -> Result<(), BenchError> {
        client.call(&format!("/etcdserverpb.Auth/{method}"), &request)
    }
    let mut add_user = |name: &str| {
        let (name, password) = (name.to_owned(), random_hex(16)?);
        let security = tls.with_user(&name, &password);
        call(client, "RoleAdd", AuthRoleAddRequest { name: name.clone() })?;
        let user = AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
        call(client, "UserAdd", user)?;
        call(client, "UserGrantRole", AuthUserGrantRoleRequest { user: name.clone(), role: name })?;
        Ok::<Security, BenchError>(security)
    };
    let users = [add_user("root")?, add_user(USER)?];
    let permission = Permission {
        perm_type: permission::Type::Readwrite as i32,
        key: PREFIX.as_bytes().into(),
        range_end: prefix_end(PREFIX.as_bytes()).into(),
    };
    let grant = AuthRoleGrantPermissionRequest { name: USER.to_owned(), perm: Some(permission) };
    call(client, "RoleGrantPermission", grant)?;
    call(client, "AuthEnable", AuthEnableRequest::default())?;
    Ok(users)
}

/// Notes on the variables that etcd inherits and that change its speed.
pub(crate) fn go_settings() -> Vec<String> {
    let note = |name: &&str| {
        let value = printable(&std::env::var(name).ok()?);
        Some(format!("etcd inherited {name}={value} from the environment."))
    };
    ["GOMAXPROCS", "GOGC", "GOMEMLIMIT", "GODEBUG"].iter().filter_map(note).collect()
}

/// The variable that keeps etcd's heap within a memory limit, unless the user has set it. Go does
/// not know a cgroup's limit, and lets the heap grow to twice its live size, for which the kernel
/// would kill etcd. A fifth of the limit is left for the page cache.
pub(crate) fn go_heap_limit(limit_bytes: u64) -> Option<(String, String)> {
    let (name, value) = ("GOMEMLIMIT", format!("{}MiB", (limit_bytes >> 20) * 4 / 5));
    std::env::var_os(name).is_none().then(|| (name.to_owned(), value))
}

/// The keys that the load's user may read and write.
pub(crate) const PREFIX: &str = "b/";
const USER: &str = "bench";

/// What a member needs before it holds any key: etcd allocates two WAL files of 64 MB.
const MEMBER_BYTES: u64 = 160 << 20;

/// A disk with less free space than this counts as full.
const FULL_BYTES: u64 = 1 << 20;
