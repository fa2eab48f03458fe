//! Tests graceful shutdown from a client's side. Accepted writes must not fail with "server
//! stopped", and a watch must end with an error that lets the client retry on another member.

use std::sync::atomic::{AtomicU64, Ordering};

use kit::grpc::Client;
use kit::process::{Member, Program};
use kit::runtime::{block_on, with_timeout};
use kit::wait::wait_for;
use tonic::Code;

use crate::load::created;

/// Sends SIGTERM while writers are active and a watch is open.
pub fn check(program: &Program) {
    let mut member = Member::start(program, &[]);
    let url = member.client_url();
    let acknowledged = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let writers: Vec<_> =
            (0..WRITERS).map(|_| scope.spawn(|| block_on(write(&url, &acknowledged)))).collect();
        let watch = scope.spawn(|| block_on(watch(&url)));
        wait_for("the first writes", || WRITES_MIN <= acknowledged.load(Ordering::Relaxed));
        member.terminate();
        for writer in writers {
            let end = writer.join().unwrap();
            assert_ne!(
                end.message(),
                "etcdserver: server stopped",
                "a write was accepted and then dropped"
            );
        }
        // A client does not resume a watch that ended with `Cancelled` on another member.
        assert_ne!(watch.join().unwrap().code(), Code::Cancelled);
    });
}

/// Puts until one fails.
async fn write(url: &str, acknowledged: &AtomicU64) -> tonic::Status {
    let client = Client::connect(url).await;
    loop {
        match with_timeout(client.rpc("KV.Put", r#"key: "a" value: "1""#)).await {
            Ok(_) => acknowledged.fetch_add(1, Ordering::Relaxed),
            Err(end) => return end,
        };
    }
}

async fn watch(url: &str) -> tonic::Status {
    let client = Client::connect(url).await;
    let mut watch = created(&client, r#"key: "other""#).await;
    with_timeout(watch.receive()).await.unwrap().expect_err("it has not asked for progress")
}

const WRITERS: usize = 16;
const WRITES_MIN: u64 = 1_000;
