//! The requests with which each opcode of the binary protocol is flooded. They follow the same rules as
//! those of `methods`.

use api::keyspace::KeyspaceOptions;
use api::wire::{
    ClientRequest, ClusterRequest, FEATURE_COORDINATION, FEATURE_FAILOVER, FEATURE_STREAMS,
    FEATURES, KeyspaceRequest, MAGIC, Opcode, Password, RangeStreamRequest, Request, VERSION_MAX,
    WatchCreateRequest, WatchFilter,
};
use api::{
    DeleteRangeRequest, ExtendedOp, ExtendedTxn, FenceRequest, ListRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use xxhash_rust::xxh3::xxh3_64;

use super::template::Filling;
use crate::capped::list;
use crate::host::numbered;

/// The opcodes that a client may send.
pub fn all() -> impl Iterator<Item = Opcode> {
    Opcode::ALL.iter().copied().filter(|&opcode| (opcode as u8) < 0x80)
}

/// The number of different requests that [`body`] has for an opcode.
pub fn variants(opcode: Opcode) -> usize {
    match opcode {
        Opcode::Range | Opcode::RangeStream | Opcode::Put | Opcode::Txn | Opcode::WatchCreate => 2,
        Opcode::ExtendedTxn | Opcode::List => 2,
        _ => 1,
    }
}

pub fn body(opcode: Opcode, variant: usize, filling: &Filling, number: usize) -> Vec<u8> {
    let text = numbered(number, filling.size_bytes);
    let (key, id) = (text.as_bytes(), filling.lease);
    let urls = || vec![filling.peer_url.as_str(); key.len().div_ceil(100).min(64)];
    let put = PutRequest { key: b"p", value: key, prev_kv: true, ..PutRequest::default() };
    let txn = |success| TxnRequest { compare: Vec::new(), success, failure: Vec::new() };
    match opcode {
        Opcode::Hello => [&hello(), &key[..key.len().min(4000)]].concat(),
        Opcode::Authenticate => {
            encode(Request::Authenticate { name: "root", password: Password(&text) })
        }
        Opcode::Range if variant == 1 => encode(Request::Range(list(0))),
        Opcode::Range => encode(Request::Range(RangeRequest { key, ..RangeRequest::default() })),
        Opcode::RangeStream if variant == 1 => {
            encode(RangeStreamRequest { range: list(0), credit_bytes: i64::MAX })
        }
        Opcode::RangeStream => {
            encode(RangeStreamRequest { range: RangeRequest { key, ..list(0) }, credit_bytes: 0 })
        }
        Opcode::Put if variant == 1 => encode(Request::Put(put)),
        Opcode::Put => encode(Request::Put(PutRequest { key, lease: id, ..PutRequest::default() })),
        Opcode::DeleteRange => {
            encode(Request::DeleteRange(DeleteRangeRequest { key, range_end: b"", prev_kv: true }))
        }
        Opcode::Txn if variant == 1 => {
            let count = (key.len() / 500).clamp(1, 60);
            let key = &key[..key.len() / count / count];
            let get = RequestOp::Range(RangeRequest { key, ..RangeRequest::default() });
            encode(Request::Txn(txn(vec![RequestOp::Txn(txn(vec![get; count])); count])))
        }
        Opcode::Txn => {
            encode(Request::Txn(txn(vec![RequestOp::Put(put), RequestOp::Range(list(0))])))
        }
        Opcode::ExtendedTxn if variant == 1 => {
            encode(ExtendedTxn::from(ExtendedOp::append(key, "", id)))
        }
        Opcode::ExtendedTxn => encode(ExtendedTxn::from(ExtendedOp::put_with_ttl("p", key, 3600))),
        Opcode::List if variant == 1 => {
            encode(ListRequest { prefix: b"k", delimiter: b"!", ..ListRequest::default() })
        }
        Opcode::List => encode(ListRequest { prefix: key, ..ListRequest::default() }),
        Opcode::Fence => encode(FenceRequest::Remove { prefix: key }),
        Opcode::Compact => encode(Request::Compact { revision: 1, physical: true }),
        Opcode::WatchCreate if variant == 1 => watch(key, b"l", 1),
        Opcode::WatchCreate => watch(key, b"", 0),
        Opcode::WatchCredit | Opcode::RangeCredit => 1000_u64.to_le_bytes().to_vec(),
        Opcode::LeaseGrant => encode(Request::LeaseGrant { id: 0, ttl_s: 3600 }),
        Opcode::LeaseRevoke => encode(Request::LeaseRevoke { id: 999 }),
        Opcode::LeaseKeepAlive => encode(Request::LeaseKeepAlive { id }),
        Opcode::LeaseTimeToLive => encode(Request::LeaseTimeToLive { id, keys: true }),
        Opcode::MemberList => encode(ClusterRequest::MemberList { is_linearizable: true }),
        Opcode::MemberAdd => {
            encode(ClusterRequest::MemberAdd { is_learner: true, peer_urls: urls() })
        }
        Opcode::MemberRemove => encode(ClusterRequest::MemberRemove { id: 1 }),
        Opcode::MemberUpdate => encode(ClusterRequest::MemberUpdate { id: 1, peer_urls: urls() }),
        Opcode::MemberPromote => encode(ClusterRequest::MemberPromote { id: 1 }),
        Opcode::MoveLeader => encode(ClusterRequest::MoveLeader { target_id: 1 }),
        Opcode::KeyspaceSelect => select("missing"),
        Opcode::KeyspaceCreate => {
            encode(KeyspaceRequest::Create { name: "a", options: KeyspaceOptions::default() })
        }
        Opcode::KeyspaceDrop => encode(KeyspaceRequest::Drop { name: "missing" }),
        Opcode::KeyspaceImport => encode(KeyspaceRequest::Import { batch: key }),
        Opcode::History => vec![1; 16],
        Opcode::Ping
        | Opcode::Conditions
        | Opcode::Cancel
        | Opcode::WatchCancel
        | Opcode::WatchProgress
        | Opcode::Leases
        | Opcode::Status
        | Opcode::Versions
        | Opcode::ClusterUpgrade
        | Opcode::KeyspaceLeader
        | Opcode::KeyspaceList => Vec::new(),
        _ => panic!("{opcode:?} has no request for the floods; add one here"),
    }
}

pub fn hello() -> Vec<u8> {
    let (version, frame_size) = (VERSION_MAX.to_le_bytes(), (1_u32 << 20).to_le_bytes());
    let (magic, features) = (
        MAGIC.to_le_bytes(),
        (FEATURES | FEATURE_FAILOVER | FEATURE_STREAMS | FEATURE_COORDINATION).to_le_bytes(),
    );
    [&magic[..], &version, &version, &frame_size, &features, &[0; 4]].concat()
}

pub fn select(name: &str) -> Vec<u8> {
    encode(KeyspaceRequest::Select { name, id: 0 })
}

pub fn watch(key: &[u8], range_end: &[u8], start_revision: i64) -> Vec<u8> {
    encode(Request::WatchCreate(WatchCreateRequest {
        key,
        range_end,
        start_revision,
        credit_bytes: 64 << 20,
        progress_notify: false,
        prev_kv: true,
        filter: WatchFilter::All,
    }))
}

/// A frame, built here because `ClientSession` keeps to the server's limits.
pub fn frame(opcode: Opcode, id: u64, body: &[u8]) -> Vec<u8> {
    let (checksum, size) = (xxh3_64(body).to_le_bytes(), (32 + body.len() as u32).to_le_bytes());
    let header = [&checksum[..], &size, &[opcode as u8, 0, 0, 0], &id.to_le_bytes()].concat();
    [&xxh3_64(&header).to_le_bytes()[..], &header, body].concat()
}

fn encode(request: impl ClientRequest) -> Vec<u8> {
    let mut body = Vec::new();
    request.encode(&mut body);
    body
}
