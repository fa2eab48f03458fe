//! Tests that the term in responses does not go down in an import or a restore.

use kit::fields::id;
use kit::grpc::Metadata;
use kit::process::{Cluster, Member};
use kit::runtime::block_on;

use super::cluster::{REPLACED, import};
use super::{CORESTONE, FLAGS, Session, call, put, releases, switch_to_corestone};
use crate::backup::{corestone_snapshot, restore_flags, save};
use crate::real_etcd;

fn term_of(member: &Member) -> u64 {
    put(member, "key");
    id(&call(member, "KV.Range", r#"key: "key""#), "header.raft_term")
}

#[test]
fn one_member_continues_above_etcds_term() {
    for etcd in releases() {
        let mut member = Member::start(&etcd, FLAGS);
        member.terminate();
        member.restart();
        let term = term_of(&member);
        member.terminate();
        switch_to_corestone(&mut member);
        member.restart();
        assert!(term < term_of(&member), "{etcd:?}");
    }
}

#[test]
fn three_members_continue_above_etcds_term_although_one_missed_it() {
    let Some(etcd) = real_etcd() else { return };
    let mut cluster = Cluster::start(&etcd, 3, FLAGS);
    cluster.member(0).kill();
    for _ in 0..3 {
        [1, 2].into_iter().for_each(|number| cluster.member(number).kill());
        [1, 2].into_iter().for_each(|number| cluster.member(number).spawn());
        [1, 2].into_iter().for_each(|number| cluster.member(number).wait_until_ready().unwrap());
    }
    let term = term_of(cluster.member(1));
    [1, 2].into_iter().for_each(|number| cluster.member(number).kill());
    import(&mut cluster, &[0, 1, 2]);
    assert!(cluster.member(0).log().contains(REPLACED));
    assert!(cluster.members().iter().all(|member| term < term_of(member)));
}

#[test]
fn an_exact_restore_continues_above_the_backups_term_and_a_usual_one_above_later_ones() {
    let mut member = Member::start(&CORESTONE, FLAGS);
    let backup = member.data_directory().with_file_name("backup.db");
    let mut term = term_of(&member);
    let bytes =
        block_on(async { save(&Session::open(&member).await.client, &Metadata::new()).await });
    std::fs::write(&backup, bytes).unwrap();
    for words in [&["restore", "--bump-revision=0"][..], &["restore"]] {
        member.kill();
        std::fs::remove_dir_all(member.data_directory()).unwrap();
        corestone_snapshot(words, &backup, &restore_flags(&member));
        member.restart();
        let before = std::mem::replace(&mut term, term_of(&member));
        assert!(before < term, "{words:?}");
    }
}
