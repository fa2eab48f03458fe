//! Tests that `corestone ctl --cluster`, given one member's address, finds and queries all members.
//!
//! The command uses corestone's own binary protocol instead of gRPC. Members publish their URLs for
//! that protocol in the member list. The tests also check that those URLs are hidden from etcd
//! clients.

use kit::fields::list;
use kit::process::Cluster;
use kit::tool::{Tool, binary_endpoint};

use crate::query::{leader, retry_rpc};
use crate::{run_exclusively, three_members};

const ALL: [usize; 3] = [0, 1, 2];

fn address(cluster: &Cluster, member: usize) -> String {
    binary_endpoint(&cluster.members()[member])
}

#[test]
fn cluster_status_and_health_query_every_member() {
    let _guard = run_exclusively();
    let mut cluster = three_members();
    let leads = leader(&cluster, &ALL);
    for endpoint in ALL {
        let response =
            Tool::plain_ctl(&address(&cluster, endpoint)).run("endpoint status --cluster");
        assert!(response.is_success(), "{}", response.stderr);
        let lines: Vec<String> = response.stdout.lines().map(str::to_owned).collect();
        assert_eq!(lines.len(), 3, "{lines:?}");
        for member in ALL {
            let begin = format!("http://{}, ", address(&cluster, member));
            let line =
                lines.iter().find(|line| line.starts_with(&begin)).expect("every member is listed");
            // Columns: endpoint, ID, version, storage version, sizes, quota, is leader, is learner.
            let columns: Vec<&str> = line.split(", ").collect();
            assert_eq!(columns[8], (member == leads).to_string(), "{line}");
        }
    }
    let response = Tool::plain_ctl(&address(&cluster, leads)).run("endpoint health --cluster");
    assert!(response.is_success(), "{}", response.stderr);
    assert_eq!(response.stdout.matches("is healthy").count(), 3);
    // The member list that etcd clients get does not include the binary-protocol URLs.
    let members = retry_rpc(&cluster.client_url(0), "Cluster.MemberList", "linearizable: true");
    let shown = format!("{:?}", list(&members, "members"));
    for member in ALL {
        assert!(!shown.contains(&address(&cluster, member)), "{shown}");
    }
    // A dead member is reported as an error, and the others are still listed.
    let gone = (leads + 1) % 3;
    cluster.member(gone).kill();
    let response = Tool::plain_ctl(&address(&cluster, leads)).run("endpoint status --cluster");
    assert_eq!(response.code, 1);
    assert_eq!(response.stdout.lines().count(), 2, "{}", response.stdout);
    assert!(response.stderr.contains(&address(&cluster, gone)), "{}", response.stderr);
}
