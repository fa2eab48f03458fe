//! Tests every message of version 1 of the binary protocol against recorded (golden) bytes. A
//! change that fails this test breaks deployed clients.

use std::fmt::Write;

use super::client::ClientSession;
use super::cluster::ClusterRequest;
use super::frame::check_frame;
use super::hello::{ClientHello, ServerIdentity, ServerLimits};
use super::opcode::Opcode;
use super::outbox::{Delivery, Outbox};
use super::request::{Password, Request};
use super::response::{LeaseTimeToLive, MemberStatus, WireResponse, WireResponseHeader};
use super::session::{FeedOutcome, Flow, WireApplication, WireSession};
use super::watch::{WatchCanceled, WatchCreateRequest, WatchFilter};
use crate::status::{NO_LEADER, STOPPED};
use crate::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, Event,
    EventList, EventType, KeyValue, KvList, Member, Operand, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseOp, SortOrder, SortTarget, TxnRequest, TxnResponse,
};

/// One line per frame: the opcode, then the bytes in hexadecimal.
const GOLDEN: &str = include_str!("../../testdata/wire-v1.txt");

/// The frames of cluster requests and authentication, in the format of [`GOLDEN`].
const GOLDEN_CLUSTER: &str = "\
    MemberList \
    337168846f06254b2e79db643559bc2f280000004100000001000000000000000100000000000000\n\
    MemberAdd \
    937bec47de910335787b885ea62a9c654a00000042000000020000000000000001000000000000000d000000\
    687474703a2f2f613a323338300d000000687474703a2f2f623a32333830\n\
    MemberRemove \
    5ff393a453ad1e3d0821429316916c12280000004300000003000000000000001f00000000000000\n\
    MemberUpdate \
    393f15def9e7319d69e20e559887cc934a0000004400000004000000000000001f000000000000000d000000\
    687474703a2f2f613a323338300d000000687474703a2f2f623a32333830\n\
    MemberPromote \
    f0942c51637038180821429316916c12280000004500000005000000000000001f00000000000000\n\
    MoveLeader \
    7fda2e1cb5409d2f0821429316916c12280000004600000006000000000000001f00000000000000\n\
    Authenticate \
    a15b4d8c77078cd6118bd104c24fb9ed2d00000003000000070000000000000003000000616e6e020000007077\n\
    MemberListReply \
    8873cf2803aa064450c3b9ec94ada0cf9d000000c10000000100000000000000000000000000000002000000\
    00000000020000000000000001000000010000000100000000000000020000006d310d000000687474703a2f\
    2f613a323338300d000000687474703a2f2f613a323337390d000000687474703a2f2f613a323337381f0000\
    00000000000000000000000000000000000100000000000000\n\
    MemberAddReply \
    4f9f48962bff9868227789dbe9ab0b75a5000000c20000000200000000000000000000000000000002000000\
    000000001f00000000000000020000000000000001000000010000000100000000000000020000006d310d00\
    0000687474703a2f2f613a323338300d000000687474703a2f2f613a323337390d000000687474703a2f2f61\
    3a323337381f000000000000000000000000000000000000000100000000000000\n\
    MemberRemoveReply \
    8c1f875e8c4b9a1b56a82bf3a9a6b12b81000000c30000000300000000000000000000000000000002000000\
    00000000020000000000000001000000010000000100000000000000020000006d310d000000687474703a2f\
    2f613a323338300d000000687474703a2f2f613a323337390d000000687474703a2f2f613a32333738\n\
    MemberUpdateReply \
    7c600ab92acbad3350c3b9ec94ada0cf9d000000c40000000400000000000000000000000000000002000000\
    00000000020000000000000001000000010000000100000000000000020000006d310d000000687474703a2f\
    2f613a323338300d000000687474703a2f2f613a323337390d000000687474703a2f2f613a323337381f0000\
    00000000000000000000000000000000000100000000000000\n\
    MemberPromoteReply \
    d07cd3d7cddf6f0c50c3b9ec94ada0cf9d000000c50000000500000000000000000000000000000002000000\
    00000000020000000000000001000000010000000100000000000000020000006d310d000000687474703a2f\
    2f613a323338300d000000687474703a2f2f613a323337390d000000687474703a2f2f613a323337381f0000\
    00000000000000000000000000000000000100000000000000\n\
    MoveLeaderReply \
    f29177130e712721c250c311c721ea5930000000c60000000600000000000000000000000000000002000000\
    00000000\n\
    AuthenticateReply \
    f98b9e825d25e45a513a21b2f8e5409e30000000830000000700000000000000080000000000000002000000\
    00000000\n\
    ";

struct NoopApplication;

impl WireApplication for NoopApplication {
    fn on_request(&mut self, _: &mut Outbox, _: u64, _: Request<'_>) -> Flow {
        Flow::Continue
    }

    fn on_cluster_request(&mut self, _: &mut Outbox, _: u64, _: ClusterRequest<'_>) -> Flow {
        Flow::Continue
    }

    fn on_version_request(&mut self, _: &mut Outbox, _: u64, _: super::VersionRequest) {}

    fn on_watch_credit(&mut self, _: &mut Outbox, _: u64, _: i64) {}
}

fn txn_request() -> Request<'static> {
    let compare = |result, target, operand| Compare {
        result,
        target,
        key: b"guard",
        range_end: b"h",
        operand,
    };
    Request::Txn(TxnRequest {
        compare: vec![
            compare(CompareResult::Greater, CompareTarget::Mod, Operand::ModRevision(7)),
            compare(CompareResult::NotEqual, CompareTarget::Value, Operand::Value(b"old")),
        ],
        success: vec![
            RequestOp::Put(PutRequest { key: b"k", value: b"v", ..Default::default() }),
            RequestOp::Txn(TxnRequest {
                success: vec![RequestOp::Range(RangeRequest { key: b"k", ..Default::default() })],
                ..Default::default()
            }),
        ],
        failure: vec![RequestOp::DeleteRange(DeleteRangeRequest {
            key: b"k",
            ..Default::default()
        })],
    })
}

/// One request of each kind, in opcode order. The watch gets request ID 6.
fn requests() -> Vec<Request<'static>> {
    vec![
        Request::Range(RangeRequest {
            key: b"a",
            range_end: b"b",
            limit: 10,
            revision: 3,
            sort_order: SortOrder::Descend,
            sort_target: SortTarget::Mod,
            serializable: true,
            keys_only: true,
            count_only: false,
            min_mod_revision: 1,
            max_mod_revision: 2,
            min_create_revision: 3,
            max_create_revision: 4,
        }),
        Request::Put(PutRequest {
            key: b"key",
            value: b"value",
            lease: 0x0102_0304_0506_0708,
            prev_kv: true,
            ignore_value: false,
            ignore_lease: true,
        }),
        Request::DeleteRange(DeleteRangeRequest { key: b"key", range_end: b"\0", prev_kv: true }),
        txn_request(),
        Request::Compact { revision: 99, physical: true },
        Request::WatchCreate(WatchCreateRequest {
            key: b"k",
            range_end: b"l",
            start_revision: 5,
            credit_bytes: 65_536,
            progress_notify: true,
            prev_kv: true,
            filter: WatchFilter::NoDelete,
        }),
        Request::LeaseGrant { id: 0, ttl_s: 60 },
        Request::LeaseRevoke { id: 77 },
        Request::LeaseKeepAlive { id: 77 },
        Request::LeaseTimeToLive { id: 77, keys: true },
        Request::Leases,
        Request::Status,
    ]
}

/// One cluster request of each kind. They are sent on a separate connection.
fn cluster_requests() -> Vec<ClusterRequest<'static>> {
    let peer_urls = vec!["http://a:2380", "http://b:2380"];
    vec![
        ClusterRequest::MemberList { is_linearizable: true },
        ClusterRequest::MemberAdd { is_learner: true, peer_urls: peer_urls.clone() },
        ClusterRequest::MemberRemove { id: 0x1f },
        ClusterRequest::MemberUpdate { id: 0x1f, peer_urls },
        ClusterRequest::MemberPromote { id: 0x1f },
        ClusterRequest::MoveLeader { target_id: 0x1f },
    ]
}

fn respond_to_cluster_requests(outbox: &mut Outbox) {
    let started = Member {
        id: 2,
        name: "m1".to_owned(),
        peer_urls: vec!["http://a:2380".to_owned()],
        client_urls: vec!["http://a:2379".to_owned()],
        binary_urls: vec!["http://a:2378".to_owned()],
        is_learner: false,
    };
    let added = Member { id: 0x1f, is_learner: true, ..Member::default() };
    let members = [started, added];
    outbox.respond(1, 2, WireResponse::MemberList { members: &members });
    outbox.respond(2, 2, WireResponse::MemberAdd { id: 0x1f, members: &members });
    outbox.respond(3, 2, WireResponse::MemberRemove { members: &members[..1] });
    outbox.respond(4, 2, WireResponse::MemberUpdate { members: &members });
    outbox.respond(5, 2, WireResponse::MemberPromote { members: &members });
    outbox.respond(6, 2, WireResponse::MoveLeader);
    outbox.respond(7, 2, WireResponse::Authenticate { revision: 8 });
}

fn kvs() -> KvList {
    let mut kvs = KvList::default();
    kvs.push(KeyValue {
        key: b"key",
        value: b"value",
        create_revision: 2,
        mod_revision: 3,
        version: 2,
        lease: 77,
    });
    kvs
}

fn respond_to_all(outbox: &mut Outbox) {
    let header = WireResponseHeader { revision: 8, raft_term: 2 };
    let range = RangeResponse { revision: 8, kvs: kvs(), more: true, count: 2 };
    let put = PutResponse { revision: 8, prev_kv: kvs() };
    let delete = DeleteRangeResponse { revision: 8, deleted: 1, prev_kvs: kvs() };
    let inner = TxnResponse { revision: 0, succeeded: true, responses: Vec::new() };
    let txn = TxnResponse {
        revision: 8,
        succeeded: true,
        responses: vec![
            ResponseOp::Range(range.clone()),
            ResponseOp::Put(put.clone()),
            ResponseOp::DeleteRange(delete.clone()),
            ResponseOp::Txn(inner),
        ],
    };
    outbox.respond(1, 2, WireResponse::Range(&range));
    outbox.respond(2, 2, WireResponse::Put(&put));
    outbox.respond(3, 2, WireResponse::DeleteRange(&delete));
    outbox.respond(4, 2, WireResponse::Txn(&txn));
    outbox.respond(5, 2, WireResponse::Compact { revision: 8 });
    outbox.watch_created(6, header);
    let mut events = EventList::default();
    let kv = KeyValue { key: b"k", mod_revision: 9, ..KeyValue::default() };
    let before = kvs();
    let event_type = EventType::Delete;
    events.push(Event { event_type, kv, prev_kv: before.first() });
    assert!(matches!(
        outbox.watch_events(6, &super::EventsMessage::new(header, &events)),
        Delivery::Sent { .. }
    ));
    outbox.watch_progress(6, header);
    outbox.watch_canceled(6, header, WatchCanceled { compact_revision: 4, reason: "why" });
    outbox.respond(7, 2, WireResponse::LeaseGrant { revision: 8, id: 77, ttl_s: 60 });
    outbox.respond(8, 2, WireResponse::LeaseRevoke { revision: 8 });
    outbox.respond(9, 2, WireResponse::LeaseKeepAlive { revision: 8, id: 77, ttl_s: 60 });
    let lease = LeaseTimeToLive {
        id: 77,
        ttl_s: 50,
        granted_ttl_s: 60,
        keys: vec![b"key".to_vec(), b"k2".to_vec()],
    };
    outbox.respond(10, 2, WireResponse::LeaseTimeToLive { revision: 8, lease: &lease });
    outbox.respond(11, 2, WireResponse::Leases { revision: 8, ids: &[77, 78] });
    let status = MemberStatus {
        version: "3.6.0".to_owned(),
        storage_version: "3.6.0".to_owned(),
        db_size_bytes: 1,
        db_size_in_use_bytes: 2,
        db_size_quota_bytes: 3,
        leader: 4,
        raft_index: 5,
        raft_applied_index: 6,
        is_learner: true,
        errors: vec!["etcdserver: no leader".to_owned()],
    };
    outbox.respond(12, 2, WireResponse::Status { revision: 8, status: &status });
    outbox.error(14, &NO_LEADER);
    outbox.reconnect("127.0.0.1:2378");
    outbox.go_away(&STOPPED);
}

fn lines(mut bytes: &[u8]) -> String {
    let mut text = String::new();
    while let Some((frame, size)) = check_frame(bytes, 1 << 20).unwrap() {
        write!(text, "{:?} ", frame.opcode).unwrap();
        for byte in &bytes[..size] {
            write!(text, "{byte:02x}").unwrap();
        }
        text.push('\n');
        bytes = &bytes[size..];
    }
    assert_eq!(bytes, b"", "whole frames only");
    text
}

fn identity() -> ServerIdentity {
    ServerIdentity { cluster_id: 1, member_id: 2, server_version: "0.1.0".to_owned() }
}

fn cluster_lines() -> String {
    let mut client = ClientSession::new(&ClientHello { client: "c", ..ClientHello::default() });
    let mut server = WireSession::new(identity(), ServerLimits::default());
    let hello = client.take_output(Vec::new());
    assert_eq!(server.feed(&hello, &mut NoopApplication), FeedOutcome::Drained);
    client.feed(&server.outbox().take_output(Vec::new()), &mut |_hello| {}).unwrap();
    for request in cluster_requests() {
        client.request(&request).unwrap();
    }
    client.request(&Request::Authenticate { name: "ann", password: Password("pw") }).unwrap();
    let sent = client.take_output(Vec::new());
    assert_eq!(server.feed(&sent, &mut NoopApplication), FeedOutcome::Drained);
    respond_to_cluster_requests(server.outbox());
    lines(&sent) + &lines(server.outbox().output())
}

fn versions_lines() -> String {
    let features = super::FEATURE_RECONNECT | super::FEATURE_VERSIONS;
    let hello = ClientHello { client: "c", features, ..ClientHello::default() };
    let mut client = ClientSession::new(&hello);
    let mut server = WireSession::new(identity(), ServerLimits::default());
    let requests = [super::VersionRequest::Get, super::VersionRequest::Upgrade];
    for request in requests {
        client.request(&request).unwrap();
    }
    let sent = client.take_output(Vec::new());
    assert_eq!(server.feed(&sent, &mut NoopApplication), FeedOutcome::Drained);
    let versions = super::Versions::new("0.2.0", 1, 2);
    for (request, id) in requests.into_iter().zip(1..) {
        server.outbox().respond(id, 2, WireResponse::Versions(request, &versions));
    }
    lines(&sent) + &lines(server.outbox().output())
}

#[test]
fn version_1_matches_the_golden_bytes() {
    let features = super::FEATURE_RECONNECT;
    let hello = ClientHello { client: "c", features, ..ClientHello::default() };
    let mut client = ClientSession::new(&hello);
    for request in requests() {
        client.request(&request).unwrap();
    }
    client.ping();
    client.request(&Request::Status).unwrap();
    client.watch_credit(6, 1000);
    client.watch_progress(6);
    client.watch_cancel(6);
    let sent = client.take_output(Vec::new());

    let mut server = WireSession::new(identity(), ServerLimits::default());
    assert_eq!(server.feed(&sent, &mut NoopApplication), FeedOutcome::Drained);
    respond_to_all(server.outbox());
    let responses = server.outbox().take_output(Vec::new());

    let actual = lines(&sent) + &lines(&responses);
    let (cluster, versions) = (cluster_lines(), versions_lines());
    let keyspaces = lines(&super::keyspace_test::checked_conversation());
    let failover = lines(&super::failover_test::checked_conversation());
    let streams = lines(&super::range_stream_test::checked_conversation());
    let repeats = lines(&super::repeats_test::checked_conversation());
    let golden = include_str!("../../testdata/wire-v1-repeats.txt");
    assert_eq!(repeats, golden, "the bytes of the protocol changed; now they are:\n{repeats}");
    let coordination = lines(&super::coordination_test::checked_conversation());
    let golden = include_str!("../../testdata/wire-v1-coordination.txt");
    assert_eq!(
        coordination, golden,
        "the bytes of the protocol changed; now they are:\n{coordination}"
    );
    for opcode in Opcode::ALL {
        let line = format!("{opcode:?} ");
        let mut found = [
            &actual,
            &cluster,
            &versions,
            &keyspaces,
            &failover,
            &streams,
            &repeats,
            &coordination,
        ]
        .into_iter()
        .flat_map(|it| it.lines());
        assert!(found.any(|found| found.starts_with(&line)), "no golden {line}");
    }
    assert_eq!(actual, GOLDEN, "the bytes of the protocol changed; now they are:\n{actual}");
    assert_eq!(cluster, GOLDEN_CLUSTER, "the bytes of the protocol changed");
    let golden = include_str!("../../testdata/wire-v1-versions.txt");
    assert_eq!(versions, golden, "the bytes of the protocol changed; now they are:\n{versions}");
    let golden = include_str!("../../testdata/wire-v1-keyspaces.txt");
    assert_eq!(keyspaces, golden, "the bytes of the protocol changed; now they are:\n{keyspaces}");
    let golden = include_str!("../../testdata/wire-v1-failover.txt");
    assert_eq!(failover, golden, "the bytes of the protocol changed; now they are:\n{failover}");
    let golden = include_str!("../../testdata/wire-v1-streams.txt");
    assert_eq!(streams, golden, "the bytes of the protocol changed; now they are:\n{streams}");
}
