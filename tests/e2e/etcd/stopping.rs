//! A clean stop, as a client sees it that can go to another member: nothing that it was promised is
//! refused, and nothing ends for good.

use std::sync::atomic::{AtomicU64, Ordering};

use ::tests::process::{Member, Program};
use tonic::Code;

use crate::client::Client;
use crate::load::created;
use crate::{block_on, within};

/// Writers go on until the member is gone, and a watch waits meanwhile.
pub fn check(program: &Program) {
    let mut member = Member::start(program, &[]);
    let url = member.client_url();
    let answered = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let writers: Vec<_> =
            (0..WRITERS).map(|_| scope.spawn(|| block_on(write(&url, &answered)))).collect();
        let watch = scope.spawn(|| block_on(watch(&url)));
        while answered.load(Ordering::Relaxed) < WRITES_MIN {
            std::thread::yield_now();
        }
        member.terminate();
        for writer in writers {
            let end = writer.join().unwrap();
            assert_ne!(end.message(), "etcdserver: server stopped", "it was asked before it ended");
        }
        // Whoever reads that it was canceled does not ask another member for it.
        assert_ne!(watch.join().unwrap().code(), Code::Cancelled);
    });
}

/// Puts until one fails.
async fn write(url: &str, answered: &AtomicU64) -> tonic::Status {
    let client = Client::connect(url).await;
    loop {
        match within(client.ask("KV.Put", r#"key: "a" value: "1""#)).await {
            Ok(_) => answered.fetch_add(1, Ordering::Relaxed),
            Err(end) => return end,
        };
    }
}

async fn watch(url: &str) -> tonic::Status {
    let client = Client::connect(url).await;
    let mut watch = created(&client, r#"key: "other""#).await;
    within(watch.receive()).await.unwrap().unwrap_err()
}

const WRITERS: usize = 16;
const WRITES_MIN: u64 = 1_000;
