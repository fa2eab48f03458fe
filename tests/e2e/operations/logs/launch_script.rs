//! Tests the lines that Bitnami's entry script waits for. It starts a member that has data, and
//! reads the log until a line shows whether the member still belongs to its cluster. If not, the
//! script deletes the data directory.

use kit::process::{Cluster, Member};
use kit::tool::Tool;
use kit::wait::TIMEOUT;

use super::{PROGRAM, id_of, line};

const CONNECTED: &str = "established TCP streaming connection with remote peer";
const REMOVED: &str = "the member has been permanently removed from the cluster";
const OTHER_CLUSTER: &str = r#""error":"cluster ID mismatch""#;
const OTHER_MEMBER: &str = "ignored streaming request; ID mismatch";
const FATAL: &str = r#""level":"fatal""#;

/// Asserts that the script would keep the member's data.
#[track_caller]
fn assert_data_is_kept(member: &Member) {
    for text in [REMOVED, OTHER_CLUSTER, OTHER_MEMBER, FATAL] {
        assert!(!member.log().contains(text), "{text}");
    }
}

#[test]
fn a_restarted_member_logs_its_connection_and_a_removed_one_its_removal() {
    let mut cluster = Cluster::start(&PROGRAM, 3, &["--strict-reconfig-check=false"]);
    cluster.member(2).terminate();
    cluster.member(2).restart();
    line(cluster.member(2), CONNECTED);
    assert_data_is_kept(cluster.member(2));

    let id = id_of(cluster.member(2));
    cluster.member(2).terminate();
    Tool::ctl(cluster.member(0)).ok(&format!("member remove {id}"));
    for number in 0..2 {
        line(cluster.member(number), "removed member");
    }
    // A member refuses the removed one once the removal is durable, as it is after a later write.
    Tool::ctl(cluster.member(0)).ok("put a 1");
    cluster.member(2).spawn();
    line(cluster.member(2), REMOVED);
    assert!(!cluster.member(2).log().contains(CONNECTED));
    for number in 0..2 {
        line(cluster.member(number), "rejected stream from remote peer because it was removed");
        assert_data_is_kept(cluster.member(number));
    }
}

#[test]
fn members_of_different_clusters_both_keep_their_data() {
    let healthy = Member::start(&PROGRAM, &[]);
    let mut stray = Member::unstarted(&PROGRAM, &[]);
    let listed = format!("{},other={}", stray.initial_cluster_entry(), healthy.peer_url());
    stray.set_initial_cluster(&listed, false);
    stray.spawn();
    let refused = line(&stray, r#""cluster ID mismatch""#);
    assert_eq!(refused["error"], "cluster ID mismatch");
    let refusing = line(&healthy, "request cluster ID mismatch");
    assert_eq!(refused["remote-peer-cluster-id"], refusing["local-member-cluster-id"]);
    assert_eq!(refusing["remote-peer-id"], id_of(&stray));
    assert_data_is_kept(&healthy);
    assert_data_is_kept(&stray);
}

#[test]
fn a_member_whose_url_was_given_to_a_new_member_keeps_its_data() {
    let mut cluster = Cluster::start(&PROGRAM, 2, &["--strict-reconfig-check=false"]);
    // The same port under another name, since the member list refuses a duplicate URL.
    let url = cluster.member(1).peer_url().replace("127.0.0.1", "localhost");
    Tool::ctl(cluster.member(0)).ok(&format!("member add new --learner --peer-urls {url}"));
    line(cluster.member(1), "the peer expected another member at this URL");
    assert_data_is_kept(cluster.member(1));
    line(cluster.member(0), "a different member responded at a peer's URL");
    assert_data_is_kept(cluster.member(0));
}

#[test]
fn a_client_cannot_put_the_texts_into_the_log() {
    let member = Member::start(&PROGRAM, &["--audit-log=/dev/stderr", "--bcrypt-cost=4"]);
    Tool::ctl(&member).ok("user add root:secret");
    Tool::ctl(&member).ok("user grant-role root root");
    Tool::ctl(&member).ok("auth enable");
    for (number, text) in [REMOVED, OTHER_CLUSTER, OTHER_MEMBER, FATAL].into_iter().enumerate() {
        let name = format!("intruder{number} {text}");
        assert!(
            !Tool::ctl(&member)
                .run_words(&["--user", &name, "--password=wrong", "get", "k"])
                .is_success()
        );
        line(&member, &format!("intruder{number}"));
    }
    // Both logs keep the order of their lines.
    Tool::ctl(&member).ok("--user=root:secret auth disable");
    line(&member, "disabled authentication");
    line(&member, "auth-disable");
    assert_data_is_kept(&member);
}

#[test]
fn a_member_that_cannot_start_keeps_its_data() {
    let mut member = Member::start(&PROGRAM, &[]);
    member.terminate();
    std::fs::write(member.data_directory().join("corestone.json"), "corrupt").unwrap();
    member.spawn();
    assert_eq!(line(&member, "identity file")["level"], "error");
    assert_eq!(member.log().wait_for(FATAL, TIMEOUT), None);
    assert!(member.log().is_closed());

    let mut member = Member::unstarted(&PROGRAM, &[]);
    let snap = member.data_directory().join("member/snap");
    std::fs::create_dir_all(&snap).unwrap();
    std::fs::write(snap.join("db"), "etcd's store").unwrap();
    member.spawn();
    line(&member, "belongs to etcd");
    assert_eq!(member.log().wait_for(FATAL, TIMEOUT), None);
    assert!(member.log().is_closed());
}
