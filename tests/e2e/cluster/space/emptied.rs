//! Tests what follows a store that has dropped its last events: a backup, its restore, and a standby.

use std::process::Command;

use corestone_client::Txn;
use kit::fields::number;
use kit::process::{Member, corestone_binary};
use kit::runtime::block_on;

use super::{compact, connect};
use crate::query::{ctl, retry_rpc};
use crate::{TIMEOUT, corestone, run_in_pairs};

/// Fills a member with long keys, deletes all but `kept` in one revision, and returns that revision.
fn fill_and_empty(member: &Member) -> i64 {
    block_on(async {
        let client = connect(member);
        client.put("kept", "value").await.unwrap();
        for batch in 0.. {
            let keys: Vec<_> = (0..50).map(|number| format!("old/{batch}/{number:300}")).collect();
            let txn = keys.iter().fold(Txn::new(), |txn, key| txn.then_put(key, ""));
            if client.txn(&txn).await.is_err() {
                break;
            }
        }
    });
    retry_rpc(
        &member.client_url(),
        "KV.Txn",
        "success { request_delete_range { key: 'old/' range_end: 'old0' } }",
    );
    compact(member)
}

fn keys_and_revision(member: &Member) -> [i64; 2] {
    let range = retry_rpc(&member.client_url(), "KV.Range", "key: 'a' range_end: 'z'");
    [number(&range, "count"), number(&range, "header.revision")]
}

#[test]
fn a_store_that_has_dropped_its_events_is_backed_up_and_followed() {
    let _guard = run_in_pairs();
    let source = Member::start(&corestone(), &["--quota-backend-bytes=2000000"]);
    let standby =
        || Member::unstarted(&corestone(), &[&format!("--follow={}", source.client_url())]);
    let (mut early, mut late) = (standby(), standby());
    early.restart();
    let revision = fill_and_empty(&source);
    assert!(source.log().wait_for("keep the store full", TIMEOUT).is_some());

    let (mut restored, backup) =
        (Member::unstarted(&corestone(), &[]), source.data_directory().with_file_name("backup.db"));
    ctl(&source).run_words(&["snapshot", "save", backup.to_str().unwrap()]).succeeds();
    let mut restore = Command::new(corestone_binary());
    restore.args(["snapshot", "restore", "--bump-revision=0"]).arg(backup).arg("--data-dir");
    let output = restore.arg(restored.data_directory()).output().unwrap();
    let warning = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && warning.contains("without the deletions"), "{output:?}");
    restored.restart();
    assert_eq!(keys_and_revision(&restored), [1, revision + 1]);

    late.spawn();
    assert!(late.log().wait_for("after the source's next write", TIMEOUT).is_some());
    ctl(&source).ok("alarm disarm");
    ctl(&source).ok("put new value");
    for member in [&source, &early, &late] {
        assert_eq!(keys_and_revision(member), [2, revision + 1]);
    }
}
