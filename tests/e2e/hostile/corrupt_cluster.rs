//! Tests a three-member cluster in which one member's store is corrupted. That member must repair a
//! bad B+tree page with a peer's copy. If its store differs from its peers' stores, it must replace
//! the store with a snapshot. No client may get a wrong value.

use std::os::unix::fs::FileExt;

use engine::page::layout::{checksum_page, header_mut};
use engine::page::map::PAGE_SIZE_BYTES;
use engine::page::meta::choose_meta;
use kit::http;
use kit::process::{Cluster, Member, Release};

use super::{PAGE_BYTES, flip, holds, pages_where, wait_for_idle_checkpoints};
use crate::TIMEOUT;
use crate::witness::Witness;

/// Gives a stopped member a checkpoint that is valid, but not the same as the others'.
fn diverge(member: &Member) {
    let path = member.data_directory().join("default.pages");
    let intact = std::fs::read(&path).unwrap();
    let pages: Vec<&[u8]> = intact.chunks(PAGE_SIZE_BYTES).collect();
    let mut meta = choose_meta(pages[0], pages[1]).unwrap().unwrap();
    let system = &mut meta.trees[2];
    let mut root = pages[system.root.0 as usize].to_vec();
    header_mut(&mut root).reserved[0] = 1;
    system.checksum = checksum_page(&mut root);
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(&root, system.root.0 * PAGE_BYTES).unwrap();
    file.write_all_at(&meta.encode(), meta.slot() * PAGE_BYTES).unwrap();
}

#[test]
fn a_member_repairs_a_corrupt_page_and_reseeds_a_diverged_store() {
    let mut cluster = Cluster::unstarted(&crate::portable(), 3, &[]);
    cluster.use_tmpfs();
    cluster.bootstrap().unwrap();
    let mut witness = Witness::start(cluster.member(0));
    let member = cluster.member(2);
    wait_for_idle_checkpoints(member);
    let path = member.data_directory().join("default.pages");
    for page in pages_where(&std::fs::read(&path).unwrap(), |page| holds(page, b"value-of-000003-"))
    {
        flip(&path, page * PAGE_BYTES + 3_000);
    }
    witness.check_reads(member);
    assert!(
        member.log().wait_for("repaired a corrupt page from another member", TIMEOUT).is_some()
    );
    member.kill();
    diverge(member);
    member.spawn();
    for line in ["re-seeding the store", "installed a snapshot"] {
        assert!(member.log().wait_for(line, TIMEOUT).is_some(), "{}", member.log().tail(20));
    }
    member.wait_until_ready().unwrap();
    for number in 0..3 {
        witness.check(cluster.member(number));
        assert!(!http::get(&cluster.member(number).client_url(), "/health").text.contains("ALARM"));
    }
}

#[test]
fn a_copy_of_a_diverged_store_is_no_second_vote_and_the_last_release_runs_beside_it() {
    let mut cluster = Cluster::unstarted(&crate::portable(), 3, &[]);
    cluster.use_tmpfs();
    let last = Release::last().binary();
    // The cluster stays at the version of the last release.
    cluster.member(0).set_binary(last.as_deref());
    cluster.bootstrap().unwrap();
    let _witness = Witness::start(cluster.member(0));
    wait_for_idle_checkpoints(cluster.member(2));
    (0..3).for_each(|number| cluster.member(number).kill());
    diverge(cluster.member(0));
    std::fs::remove_file(cluster.member(1).data_directory().join("default.pages")).unwrap();
    (0..2).for_each(|number| cluster.member(number).spawn());
    (0..2).for_each(|number| cluster.member(number).wait_until_ready().unwrap());
    // The copy goes back to the last release for one start, which must keep its record.
    let copy = cluster.member(1);
    copy.kill();
    copy.set_binary(last.as_deref());
    copy.restart();
    copy.kill();
    copy.set_binary(None);
    // The third member catches up first, so that it needs no snapshot itself.
    cluster.member(2).restart();
    cluster.member(1).spawn();
    let line = cluster.member(2).log().wait_for("found data inconsistency", TIMEOUT).unwrap();
    assert!(line.contains("no store has a majority"), "{line}");
    for member in cluster.members() {
        assert!(!member.log().contains("protocol error"), "{}", member.log().tail(20));
    }
}
