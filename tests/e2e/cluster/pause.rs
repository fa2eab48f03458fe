//! Tests reads in a cluster whose members are suspended with SIGSTOP for longer than the election
//! timeout. A resumed leader must serve no stale read, and a member without a quorum must serve
//! only serializable reads.

use kit::fields::{list, number, text};
use kit::grpc::Client;
use kit::process::Member;
use kit::runtime::{block_on, new_runtime, with_timeout};

use crate::load::{Load, verify};
use crate::query::{assert_same_hash, leader, retry_rpc, rpc, without};
use crate::{run_exclusively, three_members};

const ALL: [usize; 3] = [0, 1, 2];

/// Reads are sent to the paused leader after a new leader has acknowledged newer writes. On
/// resuming, it finds them in its socket before it learns that it was deposed.
#[test]
fn a_paused_leader_serves_no_stale_read_and_loses_no_write() {
    let _guard = run_exclusively();
    let cluster = three_members();
    let urls: Vec<String> = ALL.iter().map(|&member| cluster.client_url(member)).collect();
    let load = Load::start(&urls, Vec::new());
    for round in 0..ROUNDS {
        load.wait_for_new(100);
        let old = leader(&cluster, &ALL);
        let others = without(&ALL, old);
        // Connect first, because a paused process cannot accept connections.
        let runtime = new_runtime();
        let client = runtime.block_on(Client::connect(&urls[old]));
        runtime.block_on(with_timeout(client.rpc("KV.Range", r#"key: "fresh""#))).unwrap();
        cluster.members()[old].pause();
        let new = leader(&cluster, &others);
        let put = format!(r#"key: "fresh" value: "{round}""#);
        let written = number(&retry_rpc(&urls[new], "KV.Put", &put), "header.revision");
        runtime.block_on(async {
            let request = r#"key: "fresh""#;
            let reads = (0..READS).map(|_| client.rpc("KV.Range", request));
            let mut reads: Vec<_> = reads.map(Box::pin).collect();
            for read in &mut reads {
                // Poll once to send the request. The paused member cannot respond.
                assert!(tokio::time::timeout(SENT_AFTER, read).await.is_err());
            }
            cluster.members()[old].resume();
            for read in reads {
                // An error is acceptable, because it is not a stale result.
                let Ok(response) = with_timeout(read).await else { continue };
                assert!(written <= number(&response, "header.revision"), "a stale revision");
                assert_eq!(text(&list(&response, "kvs")[0], "value"), round.to_string());
            }
        });
        // The old leader serves requests again.
        retry_rpc(&urls[old], "KV.Range", r#"key: "fresh""#);
    }
    load.wait_for_new(100);
    let records = load.stop();
    verify(&cluster, &ALL, &records);
    assert_same_hash(&cluster, &ALL);
}

/// A member whose peers are paused serves serializable reads, and times out on other requests.
#[test]
fn a_member_whose_peers_are_paused_serves_only_serializable_reads() {
    let _guard = run_exclusively();
    let cluster = three_members();
    let url = cluster.client_url(0);
    let written = retry_rpc(&url, "KV.Put", r#"key: "k" value: "1""#);
    let written = number(&written, "header.revision");
    cluster.members()[1..].iter().for_each(Member::pause);
    let read = rpc(&url, "KV.Range", r#"key: "k" serializable: true"#).unwrap();
    assert_eq!(number(&list(&read, "kvs")[0], "mod_revision"), written);
    let refused = block_on(async {
        let client = Client::lazy(&url);
        let put = client.rpc("KV.Put", r#"key: "k" value: "2""#);
        let read = client.rpc("KV.Range", r#"key: "k""#);
        let (put, read) = tokio::join!(with_timeout(put), with_timeout(read));
        [put.unwrap_err(), read.unwrap_err()]
    });
    for error in refused {
        assert_eq!(error.code(), tonic::Code::Unavailable, "{error:?}");
        assert!(error.message().starts_with("etcdserver: request timed out"), "{error:?}");
    }
    cluster.members()[1..].iter().for_each(Member::resume);
    retry_rpc(&url, "KV.Put", r#"key: "k" value: "3""#);
    assert_same_hash(&cluster, &ALL);
}

const ROUNDS: usize = 3;
const READS: usize = 5;
/// Long enough to write a request to the socket.
const SENT_AFTER: std::time::Duration = std::time::Duration::from_millis(30);
