//! Tests learners: the `--max-learners` limit, when a learner can be promoted, and the promotion
//! metrics.

use kit::fields::id;
use kit::process::Cluster;
use tonic::Code;

use crate::query::{RETRY, retry_rpc, rpc, wait_for_metric};
use crate::{corestone, run_in_pairs};

const TOO_MANY: &str = "etcdserver: too many learner members in cluster";
const NOT_READY: &str =
    "etcdserver: can only promote a learner member which is in sync with leader";
const FAILURES: &str = "etcd_server_learner_promote_failures";

fn add_learner(cluster: &Cluster, peer_url: &str) -> u64 {
    let text = format!("peerURLs: {peer_url:?} isLearner: true");
    id(&retry_rpc(&cluster.client_url(0), "Cluster.MemberAdd", &text), "member.ID")
}

/// Retries the request until it fails with `FailedPrecondition`, and returns the message.
fn refusal(url: &str, call: &str, text: &str) -> String {
    RETRY.until(call, || match rpc(url, call, text) {
        Ok(response) => panic!("{call} {text} was done: {response:?}"),
        Err(status) if status.code() == Code::FailedPrecondition => Ok(status.message().to_owned()),
        Err(status) => Err(status),
    })
}

#[test]
fn max_learners_limits_the_number_of_learners() {
    let _guard = run_in_pairs();
    for (flags, allowed) in [(&[][..], 1), (&["--max-learners=2"], 2)] {
        let cluster = Cluster::start(&corestone(), 1, flags);
        for n in 0..allowed {
            add_learner(&cluster, &format!("http://127.0.0.1:{}", 2 + n));
        }
        let one_more = r#"peerURLs: "http://127.0.0.1:9" isLearner: true"#;
        let why = refusal(&cluster.client_url(0), "Cluster.MemberAdd", one_more);
        assert_eq!(why, TOO_MANY, "{flags:?}");
    }
}

#[test]
fn promotions_are_refused_until_the_learner_has_caught_up_and_are_counted() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::start(&corestone(), 1, &[]);
    let url = cluster.client_url(0);
    retry_rpc(&url, "KV.Put", r#"key: "a" value: "1""#);
    let candidate = cluster.candidate();
    let learner = add_learner(&cluster, &candidate.peer_url());
    let promote = format!("ID: {learner}");
    assert_eq!(refusal(&url, "Cluster.MemberPromote", &promote), NOT_READY);
    wait_for_metric(&url, &format!("{FAILURES}{{Reason=\"{NOT_READY}\"}}"), 1);
    let joined = cluster.join(&[0], candidate);
    cluster.member(joined).wait_until_ready().unwrap();
    wait_for_metric(&cluster.client_url(joined), "etcd_server_is_learner", 1);
    retry_rpc(&url, "Cluster.MemberPromote", &promote);
    wait_for_metric(&url, "etcd_server_learner_promote_successes", 1);
    // The promoted member is a voter, so this write needs its acknowledgement.
    retry_rpc(&cluster.client_url(joined), "KV.Put", r#"key: "b" value: "2""#);
}
