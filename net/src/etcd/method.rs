//! The table of all gRPC methods that the server implements, with the paths and the properties of each.
//!
//! To add a method, add a row to `methods!`, in the order of the `.proto` files. The Health methods stay
//! last, because the JSON gateway's generated tables are indexed by ID and do not include them.
//!
//! Invariants:
//! - Method IDs run from 1 without gaps and do not change within a release.

use api::status::{Code, Status};

/// How many messages a call carries, and in which direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One request and one response.
    Unary,
    /// One request and a stream of responses.
    ServerStream,
    /// A stream of requests and a stream of responses.
    BidiStream,
}

impl Kind {
    /// The value of the label `grpc_type` in metrics.
    pub fn grpc_type(self) -> &'static str {
        match self {
            Kind::Unary => "unary",
            Kind::ServerStream => "server_stream",
            Kind::BidiStream => "bidi_stream",
        }
    }
}

/// How a connection treats the RPCs of one method.
#[derive(Clone, Copy, Debug)]
pub struct Properties {
    /// What the replica holds for an RPC in progress.
    pub held: Held,
    /// A stream that the client resets counts against its limit on concurrent streams until the
    /// response arrives, because the write may be in the log.
    pub outlives_reset: bool,
    /// The RPC waits for other clients or another cluster by design, so it is never logged as slow.
    pub may_block: bool,
    /// The RPC only asks how the member is doing, so `top` leaves it out.
    pub is_monitoring: bool,
}

/// State in the replica that must be released when an RPC ends early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Held {
    /// Nothing, or only what a recipe releases itself.
    Nothing,
    /// A read, or a request to a standby's source thread, that may be queued or running.
    Read,
    /// A write, which may not be in a log yet.
    Write,
    /// The stream's watches.
    Watches,
}

const PLAIN: Properties = Properties {
    held: Held::Nothing,
    outlives_reset: false,
    may_block: false,
    is_monitoring: false,
};
/// A read that can run long.
const READ: Properties = Properties { held: Held::Read, ..PLAIN };
const WRITE: Properties = Properties { held: Held::Write, ..PLAIN };
const KEY_WRITE: Properties = Properties { outlives_reset: true, ..WRITE };
/// A read or a write, depending on its operations.
const TXN: Properties = Properties { outlives_reset: true, ..READ };
const WATCH: Properties = Properties { held: Held::Watches, ..PLAIN };
/// Waits for other clients.
const WAIT: Properties = Properties { may_block: true, ..PLAIN };
/// Waits for a standby's source.
const OF_SOURCE: Properties = Properties { may_block: true, ..READ };
const PROBE: Properties = Properties { is_monitoring: true, ..PLAIN };
/// A probe that waits for other groups or members.
const SURVEY: Properties = Properties { may_block: true, ..PROBE };

macro_rules! methods {
    ($($service:literal {
        $($name:ident: $method:literal, $kind:ident, $properties:ident, $paths:expr;)*
    })*) => {
        /// A method of one of the services.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u32)]
        #[allow(missing_docs)]
        pub enum Method {
            $($($name,)*)*
        }

        impl Method {
            /// Every method, in the order of the ids.
            pub const ALL: &'static [Method] = &[$($(Method::$name,)*)*];

            /// The method of an HTTP/2 `:path`, e.g. `/etcdserverpb.KV/Range`.
            #[allow(non_upper_case_globals)]
            pub fn from_path(path: &[u8]) -> Option<Method> {
                $($(
                    const $name: &[u8] = concat!("/", $service, "/", $method).as_bytes();
                )*)*
                match path {
                    $($($name => Some(Method::$name),)*)*
                    _ => None,
                }
            }

            /// The HTTP/2 `:path`.
            pub fn path(self) -> &'static str {
                match self {
                    $($(Method::$name => concat!("/", $service, "/", $method),)*)*
                }
            }

            /// The service's full name, e.g. `etcdserverpb.KV`.
            pub fn service(self) -> &'static str {
                match self {
                    $($(Method::$name => $service,)*)*
                }
            }

            /// The name within the service, e.g. `Range`.
            pub fn name(self) -> &'static str {
                match self {
                    $($(Method::$name => $method,)*)*
                }
            }

            /// Which side sends how many messages.
            pub fn kind(self) -> Kind {
                match self {
                    $($(Method::$name => Kind::$kind,)*)*
                }
            }

            /// How a connection treats the method's RPCs.
            #[inline]
            pub fn properties(self) -> Properties {
                match self {
                    $($(Method::$name => $properties,)*)*
                }
            }

            /// The paths in the JSON gateway below `/v3/`. Empty if it does not serve the method.
            pub(crate) fn gateway_paths(self) -> &'static [&'static str] {
                match self {
                    $($(Method::$name => &$paths,)*)*
                }
            }
        }
    };
}

// The columns: the name in the service, the kind, the properties, and the gateway's paths below `/v3/`.
methods! {
    "etcdserverpb.KV" {
        Range: "Range", Unary, READ, ["kv/range"];
        RangeStream: "RangeStream", ServerStream, READ, [];
        Put: "Put", Unary, KEY_WRITE, ["kv/put"];
        DeleteRange: "DeleteRange", Unary, KEY_WRITE, ["kv/deleterange"];
        Txn: "Txn", Unary, TXN, ["kv/txn"];
        Compact: "Compact", Unary, KEY_WRITE, ["kv/compaction"];
    }
    "etcdserverpb.Watch" {
        Watch: "Watch", BidiStream, WATCH, ["watch"];
    }
    "etcdserverpb.Lease" {
        LeaseGrant: "LeaseGrant", Unary, WRITE, ["lease/grant"];
        LeaseRevoke: "LeaseRevoke", Unary, WRITE, ["lease/revoke", "kv/lease/revoke"];
        LeaseKeepAlive: "LeaseKeepAlive", BidiStream, PLAIN, ["lease/keepalive"];
        LeaseTimeToLive: "LeaseTimeToLive", Unary, READ, ["lease/timetolive", "kv/lease/timetolive"];
        LeaseLeases: "LeaseLeases", Unary, READ, ["lease/leases", "kv/lease/leases"];
    }
    "etcdserverpb.Cluster" {
        MemberAdd: "MemberAdd", Unary, WRITE, ["cluster/member/add"];
        MemberRemove: "MemberRemove", Unary, WRITE, ["cluster/member/remove"];
        MemberUpdate: "MemberUpdate", Unary, WRITE, ["cluster/member/update"];
        MemberList: "MemberList", Unary, PLAIN, ["cluster/member/list"];
        MemberPromote: "MemberPromote", Unary, WRITE, ["cluster/member/promote"];
    }
    "etcdserverpb.Maintenance" {
        Alarm: "Alarm", Unary, WRITE, ["maintenance/alarm"];
        Status: "Status", Unary, PROBE, ["maintenance/status"];
        Defragment: "Defragment", Unary, PLAIN, ["maintenance/defragment"];
        Hash: "Hash", Unary, READ, ["maintenance/hash"];
        HashKv: "HashKV", Unary, READ, ["maintenance/hashkv"];
        Snapshot: "Snapshot", ServerStream, READ, ["maintenance/snapshot"];
        MoveLeader: "MoveLeader", Unary, WRITE, ["maintenance/transfer-leadership"];
        Downgrade: "Downgrade", Unary, PLAIN, ["maintenance/downgrade"];
    }
    "etcdserverpb.Auth" {
        AuthEnable: "AuthEnable", Unary, WRITE, ["auth/enable"];
        AuthDisable: "AuthDisable", Unary, WRITE, ["auth/disable"];
        AuthStatus: "AuthStatus", Unary, PLAIN, ["auth/status"];
        Authenticate: "Authenticate", Unary, PLAIN, ["auth/authenticate"];
        UserAdd: "UserAdd", Unary, WRITE, ["auth/user/add"];
        UserGet: "UserGet", Unary, PLAIN, ["auth/user/get"];
        UserList: "UserList", Unary, PLAIN, ["auth/user/list"];
        UserDelete: "UserDelete", Unary, WRITE, ["auth/user/delete"];
        UserChangePassword: "UserChangePassword", Unary, WRITE, ["auth/user/changepw"];
        UserGrantRole: "UserGrantRole", Unary, WRITE, ["auth/user/grant"];
        UserRevokeRole: "UserRevokeRole", Unary, WRITE, ["auth/user/revoke"];
        RoleAdd: "RoleAdd", Unary, WRITE, ["auth/role/add"];
        RoleGet: "RoleGet", Unary, PLAIN, ["auth/role/get"];
        RoleList: "RoleList", Unary, PLAIN, ["auth/role/list"];
        RoleDelete: "RoleDelete", Unary, WRITE, ["auth/role/delete"];
        RoleGrantPermission: "RoleGrantPermission", Unary, WRITE, ["auth/role/grant"];
        RoleRevokePermission: "RoleRevokePermission", Unary, WRITE, ["auth/role/revoke"];
    }
    "v3electionpb.Election" {
        Campaign: "Campaign", Unary, WAIT, ["election/campaign"];
        Proclaim: "Proclaim", Unary, PLAIN, ["election/proclaim"];
        Leader: "Leader", Unary, PLAIN, ["election/leader"];
        Observe: "Observe", ServerStream, PLAIN, ["election/observe"];
        Resign: "Resign", Unary, PLAIN, ["election/resign"];
    }
    "v3lockpb.Lock" {
        Lock: "Lock", Unary, WAIT, ["lock/lock"];
        Unlock: "Unlock", Unary, PLAIN, ["lock/unlock"];
    }
    "corestonepb.Standby" {
        StandbyStatus: "Status", Unary, OF_SOURCE, ["standby/status"];
        StandbyPromote: "Promote", Unary, OF_SOURCE, ["standby/promote"];
        StandbyHistory: "History", Unary, PLAIN, ["standby/history"];
        StandbyLeases: "Leases", Unary, READ, ["standby/leases"];
    }
    "corestonepb.Insight" {
        Usage: "Usage", Unary, READ, ["insight/usage"];
        Top: "Top", Unary, PROBE, ["insight/top"];
        Overview: "Overview", Unary, PROBE, ["insight/overview"];
        Logout: "Logout", Unary, WRITE, ["insight/logout"];
    }
    "corestonepb.Keyspaces" {
        KeyspacesSummary: "Summary", Unary, SURVEY, ["keyspaces/summary"];
        KeyspacesUpdate: "Update", Unary, WRITE, ["keyspaces/update"];
        KeyspacesDisarm: "Disarm", Unary, PLAIN, ["keyspaces/disarm"];
        KeyspacesConfigure: "Configure", Unary, WRITE, ["keyspaces/configure"];
        KeyspacesStatus: "Status", Unary, SURVEY, ["keyspaces/status"];
        KeyspacesResetRoot: "ResetRoot", Unary, PLAIN, ["keyspaces/reset-root"];
        KeyspacesAccess: "Access", Unary, PLAIN, ["keyspaces/access"];
        KeyspacesUpgrade: "Upgrade", Unary, PLAIN, ["keyspaces/upgrade"];
        KeyspacesJoin: "Join", Unary, WRITE, ["keyspaces/join"];
    }
    "corestonepb.Cuts" {
        Cut: "Cut", Unary, SURVEY, ["cuts/cut"];
    }
    "corestonepb.Coordination" {
        Add: "Add", Unary, KEY_WRITE, ["coordination/add"];
        Append: "Append", Unary, KEY_WRITE, ["coordination/append"];
        PutWithTtl: "PutWithTTL", Unary, KEY_WRITE, ["coordination/put-with-ttl"];
        Claim: "Claim", Unary, KEY_WRITE, ["coordination/claim"];
        ExtendedTxn: "Txn", Unary, KEY_WRITE, ["coordination/txn"];
        List: "List", Unary, READ, ["coordination/list"];
    }
    "grpc.health.v1.Health" {
        HealthCheck: "Check", Unary, PROBE, [];
        HealthWatch: "Watch", ServerStream, PLAIN, [];
        HealthList: "List", Unary, PLAIN, [];
    }
}

impl Method {
    /// The method's number, from 1.
    pub fn id(self) -> u32 {
        self as u32 + 1
    }

    /// The method of a number from [`Method::id`].
    pub fn from_id(id: u32) -> Option<Method> {
        let position = usize::try_from(id.checked_sub(1)?).ok()?;
        Method::ALL.get(position).copied()
    }
}

/// Returns grpc-go's error for a call to a path that matches no method.
pub fn unknown_path(path: &[u8]) -> Status {
    let path = String::from_utf8_lossy(path);
    let Some((service, method)) = path.strip_prefix('/').and_then(|path| path.rsplit_once('/'))
    else {
        let message = format!("malformed method name: {path:?}");
        return Status::new(Code::Unimplemented, message);
    };
    let message = if Method::ALL.iter().any(|known| known.service() == service) {
        format!("unknown method {method} for service {service}")
    } else {
        format!("unknown service {service}")
    };
    Status::new(Code::Unimplemented, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_is_found_by_path_and_by_id() {
        for (position, method) in Method::ALL.iter().copied().enumerate() {
            assert_eq!(method.id() as usize, position + 1);
            assert_eq!(Method::from_id(method.id()), Some(method));
            assert_eq!(Method::from_path(method.path().as_bytes()), Some(method));
            assert_eq!(method.path(), format!("/{}/{}", method.service(), method.name()));
        }
        assert_eq!(Method::from_id(0), None);
        assert_eq!(Method::from_id(Method::ALL.len() as u32 + 1), None);
        for path in ["", "/", "etcdserverpb.KV/Range", "/etcdserverpb.KV/range", "/x.Y/Range"] {
            assert_eq!(Method::from_path(path.as_bytes()), None, "{path}");
        }
    }

    #[test]
    fn streams_are_the_ones_etcd_has() {
        let of = |kind: Kind| Method::ALL.iter().copied().filter(move |m| m.kind() == kind);
        let bidi: Vec<_> = of(Kind::BidiStream).collect();
        assert_eq!(bidi, [Method::Watch, Method::LeaseKeepAlive]);
        let server: Vec<_> = of(Kind::ServerStream).collect();
        let wanted = [Method::RangeStream, Method::Snapshot, Method::Observe, Method::HealthWatch];
        assert_eq!(server, wanted);
    }

    #[test]
    fn an_unknown_path_gets_the_text_of_grpc_go() {
        let text = |path: &str| unknown_path(path.as_bytes()).message.into_owned();
        assert_eq!(text("/etcdserverpb.KV/Get"), "unknown method Get for service etcdserverpb.KV");
        assert_eq!(text("/a.B/C"), "unknown service a.B");
        assert_eq!(text("KV"), "malformed method name: \"KV\"");
    }
}
