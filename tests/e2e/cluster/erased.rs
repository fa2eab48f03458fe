//! Tests with real members that `defrag` leaves no compacted or dropped value in any file.

use std::path::{Path, PathBuf};

use kit::process::{Cluster, Member};
use kit::tool::{Outcome, Tool};

use crate::load::{Load, verify};
use crate::query::{assert_same_hash, ctl, leader, without};
use crate::{corestone, run_in_pairs};

const ALL: [usize; 3] = [0, 1, 2];

/// The files under `directory` that contain `word`.
fn files_with(directory: &Path, word: &str) -> Vec<PathBuf> {
    let mut grep = std::process::Command::new("grep");
    let found = Outcome::of(grep.args(["-rlasF", "--exclude=reserve", word]).arg(directory), "");
    found.stdout.lines().map(PathBuf::from).collect()
}

#[track_caller]
fn assert_gone(member: &Member, word: &str) {
    assert_eq!(files_with(&member.data_directory(), word), [""; 0].map(PathBuf::from), "{word}");
}

/// Puts `word` into an inline value, a packed one and an overflow run.
fn put_secrets(ctl: &Tool, word: &str) {
    for count in [1, 100, 3_000] {
        ctl.ok(&format!("put secret/{count} {}", word.repeat(count)));
    }
}

fn compact_secrets(ctl: &Tool) {
    let deleted = ctl.ok("del --prefix secret/ -w fields");
    let revision = deleted.lines().find_map(|line| line.strip_prefix(r#""Revision" : "#)).unwrap();
    ctl.ok(&format!("compaction {revision}"));
}

#[test]
fn defrag_erases_compacted_and_dropped_values_beside_idle_keyspaces_and_after_a_move() {
    let _guard = run_in_pairs();
    let mut member = Member::start(&corestone(), &["--cores=3", "--pin=false"]);
    let of = |member: &Member, name: &str| ctl(member).with(&format!("--keyspace={name}"));
    ctl(&member).ok("keyspace create idle --shards=3");
    ctl(&member).ok("keyspace create dropped --shards=3");
    ctl(&member).ok("keyspace create tenant");
    for number in 0..12 {
        of(&member, "idle").ok(&format!("put {number} kept"));
        of(&member, "dropped").ok(&format!("put {number} of-dropped"));
    }
    put_secrets(&ctl(&member), "of-default");
    put_secrets(&of(&member, "tenant"), "of-tenant");
    compact_secrets(&ctl(&member));
    ctl(&member).ok("keyspace drop --yes dropped");
    for word in ["of-default", "of-dropped"] {
        assert!(!files_with(&member.data_directory(), word).is_empty(), "{word}");
    }
    ctl(&member).ok("defrag");
    member.kill();
    assert_gone(&member, "of-default");
    assert_gone(&member, "of-dropped");

    // The tenant moves to another WAL.
    member.add_flag("--cores=4");
    member.restart();
    compact_secrets(&of(&member, "tenant"));
    of(&member, "tenant").ok("defrag");
    member.kill();
    assert_gone(&member, "of-tenant");
    member.restart();
    assert_eq!(of(&member, "idle").ok("get --from-key 0").matches("kept").count(), 12);
}

#[test]
fn defrag_erases_under_load_beside_a_frozen_member_and_kills_lose_no_write() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::start(&corestone(), 3, &["--cores=1"]);
    let load = Load::start(&ALL.map(|member| cluster.client_url(member)), Vec::new());
    let leads = leader(&cluster, &ALL);
    let [follower, frozen] = without(&ALL, leads)[..] else { unreachable!() };
    let ctls = ALL.map(|member| ctl(&cluster.members()[member]));
    put_secrets(&ctls[frozen], "top-secret");
    cluster.member(frozen).pause();
    compact_secrets(&ctls[leads]);
    for member in [leads, follower] {
        ctls[member].ok("defrag");
        assert_gone(cluster.member(member), "top-secret");
    }
    cluster.member(frozen).resume();
    ctls[frozen].ok("defrag");
    assert_gone(cluster.member(frozen), "top-secret");

    // The kills fall at different points of the defragmentations.
    for writes in [1, 15, 40] {
        let running = ctls.each_ref().map(|ctl| ctl.start("defrag"));
        load.wait_for_new(writes);
        ALL.iter().for_each(|&member| cluster.member(member).kill());
        drop(running);
        ALL.iter().for_each(|&member| cluster.member(member).spawn());
        ALL.iter().for_each(|&member| cluster.member(member).wait_until_ready().unwrap());
    }
    load.wait_for_new(20);
    verify(&cluster, &ALL, &load.stop());
    assert_same_hash(&cluster, &ALL);
}

#[test]
fn defrag_of_the_cluster_erases_at_a_learner_too() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::start(&corestone(), 1, &["--cores=1"]);
    let (ctl, candidate) = (ctl(&cluster.members()[0]), cluster.candidate());
    put_secrets(&ctl, "top-secret");
    ctl.ok(&format!("member add learner --learner --peer-urls={}", candidate.peer_url()));
    let learner = cluster.join(&[0], candidate);
    cluster.member(learner).wait_until_ready().unwrap();
    assert!(!files_with(&cluster.member(learner).data_directory(), "top-secret").is_empty());
    compact_secrets(&ctl);
    ctl.ok("defrag --cluster");
    cluster.members().iter().for_each(|member| assert_gone(member, "top-secret"));
}
