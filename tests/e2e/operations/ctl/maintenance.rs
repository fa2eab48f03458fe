//! Tests the `alarm` and `defrag` commands of `corestone ctl`.

use kit::process::Cluster;
use kit::tool::{CORESTONE, Tool, binary_endpoint, member};

use super::compare::assert_same_as_etcdctl;

const QUOTA: &str = "--quota-backend-bytes=100000";

/// A put that exceeds `QUOTA`.
fn large_put() -> String {
    format!("put a < {}", "v".repeat(200_000))
}

#[test]
fn alarm_and_defrag_match_etcdctl() {
    let put = large_put();
    assert_same_as_etcdctl(
        &[QUOTA],
        &[
            "alarm list",
            "alarm list -w json",
            "alarm list x",
            "alarm disarm -w json",
            &put,
            "alarm list",
            "alarm list -w json",
            "alarm list -w fields",
            "alarm list -w fields --hex",
            "alarm list -w protobuf",
            "alarm list -w table",
            "defrag",
            "defrag --cluster -w json",
            "alarm disarm -w fields",
            "alarm list",
        ],
    );
}

#[test]
fn a_disarmed_alarm_allows_writes_again() {
    let member = member(&[QUOTA]);
    let ctl = Tool::ctl(&member);
    ctl.fails(&large_put(), 1, "database space exceeded");
    ctl.fails("put a 1", 1, "database space exceeded");
    let raised = ctl.ok("alarm list");
    assert!(raised.starts_with("memberID:") && raised.ends_with(" alarm:NOSPACE\n"), "{raised}");
    assert_eq!(ctl.ok("alarm disarm"), raised);
    ctl.ok("put a 1");
}

#[test]
fn defrag_visits_every_member_and_continues_after_a_failure() {
    let mut cluster = Cluster::start(&CORESTONE, 3, &[]);
    let finished = Tool::ctl(&cluster.members()[0]).ok("defrag --cluster");
    for number in 0..3 {
        let line = format!("Finished defragmenting etcd member[{}]", cluster.client_url(number));
        assert!(finished.contains(&line), "{finished}");
    }
    cluster.member(0).terminate();
    let [down, up] = [0, 1].map(|number| binary_endpoint(&cluster.members()[number]));
    let outcome = Tool::ctl_at(&format!("{down},{up}")).run("defrag --command-timeout=4s");
    assert_eq!(outcome.code, 1);
    assert!(outcome.stderr.contains(&format!("Failed to defragment etcd member[{down}]")));
    assert!(outcome.stdout.contains(&format!("etcd member[{up}]")), "{outcome:?}");
}
