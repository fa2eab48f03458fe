//! Tests that clients who use up their part of a member's memory leave the others theirs, and that the
//! memory is released when they leave.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use api::wire::Opcode;
use kit::runtime::block_on_within;
use kit::wait::Wait;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use serde_json::json;

use crate::capped::key;
use crate::flood::{Call, Clients, Condition, Flood, Shape};
use crate::host::{Host, Tenant, numbered};
use crate::{TEST_TIMEOUT, TIMEOUT};

/// Shorter than the 30 s after which a member closes a connection with an unfinished request.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);

/// Writes a value through the gateway and values on one gRPC connection.
fn assert_writes(tenant: &Tenant, gateway_bytes: usize, grpc_bytes: &[usize]) {
    tenant.put("k", gateway_bytes).unwrap();
    block_on_within(TEST_TIMEOUT, async {
        let grpc = tenant.grpc().await;
        for &size_bytes in grpc_bytes {
            let value = vec![7; size_bytes].into();
            let put = pb::PutRequest { key: "k".into(), value, ..Default::default() };
            let mut call = grpc.send("KV/Put", &put).await;
            let response =
                tokio::time::timeout(WRITE_TIMEOUT, call.next::<pb::PutResponse>()).await;
            response.expect("the put gets a response").unwrap();
        }
    });
}

#[test]
fn refused_gateway_watches_leave_another_tenant_able_to_write() {
    let host = Host::start(1, &[]);
    let (noisy, quiet) = (host.create("noisy", &[]), host.create("quiet", &[]));
    noisy.protect();
    let mut sockets = Vec::new();
    for (count, size_bytes) in [(55, 1_300_000), (15, 130_000), (10, 20_000)] {
        let watch = json!({"create_request": {"key": numbered(0, size_bytes)}});
        let request = noisy.request("watch", &watch);
        for _ in 0..count {
            let mut socket = TcpStream::connect(host.address()).unwrap();
            socket.set_read_timeout(Some(TIMEOUT)).unwrap();
            socket.set_write_timeout(Some(TIMEOUT)).unwrap();
            // The member may also refuse by closing the connection.
            if socket.write_all(request.as_bytes()).and(socket.read_exact(&mut [0])).is_ok() {
                sockets.push(socket);
            }
        }
    }
    assert_writes(&quiet, 100_000, &[100_000]);
}

#[test]
fn slow_readers_leave_another_tenant_able_to_list() {
    let host = Host::start(1, &[]);
    let (noisy, quiet) = (host.create("noisy", &[]), host.create("quiet", &[]));
    for (tenant, count) in [(&noisy, 40), (&quiet, 20)] {
        for number in 0..count {
            tenant.put(&key(number), 100_000).unwrap();
        }
    }
    let list = |limit| pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        limit,
        ..Default::default()
    };
    block_on_within(TEST_TIMEOUT, async {
        let mut readers = 0;
        for limit in [[40; 10], [10; 10]].concat() {
            let mut call = noisy.grpc().await.send("KV/Range", &list(limit)).await;
            if call.begun().await.is_ok() {
                readers += 1;
                // A frame each time makes 64 KB/s, which is too fast to count as stalled.
                tokio::spawn(async move {
                    while call.receive().await.is_ok() {
                        tokio::time::sleep(Duration::from_millis(250)).await;
                    }
                });
            }
        }
        assert!(0 < readers);
        let grpc = quiet.grpc().await;
        for _ in 0..6 {
            let mut call = grpc.send("KV/Range", &list(0)).await;
            assert_eq!(call.next::<pb::RangeResponse>().await.unwrap().kvs.len(), 20);
        }
    });
}

#[test]
fn a_tenant_with_all_the_watches_it_can_get_leaves_another_able_to_watch() {
    let host = Host::start(1, &[]);
    fill_with_watches(&host, &[host.create("noisy", &[])]);
}

#[test]
fn a_tenant_with_watches_on_several_shards_and_cores_leaves_another_able_to_watch() {
    let host = Host::start(1, &["--cores=2"]);
    host.create("noisy", &["--shards=8"]);
    let shards: Vec<_> = (0..8).map(|shard| host.tenant(&format!("noisy/{shard}"))).collect();
    fill_with_watches(&host, &shards);
}

fn fill_with_watches(host: &Host, shards: &[Tenant]) {
    let quiet = host.create("quiet", &[]);
    let watch = |number, size_bytes| pb::WatchCreateRequest {
        key: numbered(number, size_bytes).into(),
        range_end: "l".into(),
        ..Default::default()
    };
    block_on_within(TEST_TIMEOUT, async {
        let mut calls = Vec::new();
        for size_bytes in [500_000, 20_000] {
            for shard in shards {
                let grpc = shard.grpc().await;
                while let Ok(call) = grpc.try_watch(watch(calls.len(), size_bytes)).await {
                    calls.push(call);
                    host.assert_within_budget();
                }
            }
        }
        assert!(10 < calls.len(), "the first tenant got only {} watches", calls.len());
        let mut call = quiet.grpc().await.watch(watch(0, 100_000)).await;
        quiet.put("k", 3).unwrap();
        assert_eq!(call.next::<pb::WatchResponse>().await.unwrap().events.len(), 1);
    });
}

#[test]
fn clients_without_credentials_leave_a_user_of_the_keyspace_able_to_write() {
    let host = Host::start(1, &[]);
    let user = host.create("shared", &[]).protect();
    for (call, condition) in [
        (Call::Grpc(Method::Authenticate, 0), Condition::NoCredentials),
        (Call::Gateway(Method::Watch, 0), Condition::NoCredentials),
        (Call::Grpc(Method::Put, 0), Condition::Withheld),
        (Call::Gateway(Method::Put, 0), Condition::Withheld),
        (Call::Binary(Opcode::Put, 0), Condition::Withheld),
    ] {
        let flood = Flood { calls: vec![call], shape: Shape::Large, condition };
        println!("{flood}");
        let _clients = Clients::flood(&host, &["shared"], &flood);
        // A connection's first request shares the memory of those without credentials.
        assert_writes(&user, 1_000, &[1_000, 1_000_000]);
    }
}

#[test]
fn charges_return_to_their_idle_level_after_the_clients_leave() {
    let host = Host::start(1, &[]);
    host.create("open", &[]).put("k/a", 100_000).unwrap();
    host.create("protected", &[]).protect();
    let idle = host.counted_at_start();
    let mut calls = vec![Call::Binary(Opcode::WatchCreate, 0), Call::Binary(Opcode::Range, 1)];
    for (method, variant) in
        [(Method::Watch, 0), (Method::Range, 1), (Method::Observe, 0), (Method::Authenticate, 0)]
    {
        calls.extend([Call::Grpc(method, variant), Call::Gateway(method, variant)]);
    }
    let check_idle = || {
        let mut counted = host.counted();
        counted.retain(|kind, size_bytes| kind != "freed" && idle[kind] + (1 << 20) < *size_bytes);
        if counted.is_empty() { Ok(()) } else { Err(counted) }
    };
    for (shape, condition) in
        [(Shape::Large, Condition::Withheld), (Shape::Medium, Condition::NotReading)]
    {
        let flood = Flood { calls: calls.clone(), shape, condition };
        let clients = Clients::flood(&host, &["open", "protected"], &flood);
        Wait::up_to(TIMEOUT).poll(|| check_idle().err().ok_or("the flood is not charged")).unwrap();
        drop(clients);
        assert_eq!(
            Wait::up_to(TIMEOUT).poll(check_idle),
            Ok(()),
            "after {flood}; the idle level is {idle:?}"
        );
    }
}
