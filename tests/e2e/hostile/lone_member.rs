//! Tests the small space reserve of a member that has never had a peer. Requires root.

use std::path::Path;

use kit::process::{Cluster, Member, Mount};
use kit::scrape::metric;
use kit::tool::Tool;

use crate::full_file_system::{DEFAULT_RESERVE, assert_no_space, fill};
use crate::witness::Witness;
use crate::{TIMEOUT, WAIT, portable};

const MIB: u64 = 1 << 20;
const USUAL_MIB: u64 = 320;

fn reserve_mib(member: &Member) -> u64 {
    member.data_directory().join("reserve").metadata().unwrap().len() / MIB
}

fn used_mib(path: &Path) -> u64 {
    let disk = rustix::fs::statvfs(path).unwrap();
    ((disk.f_blocks - disk.f_bfree) * disk.f_frsize).div_ceil(MIB)
}

/// Starts a member on a disk that is large enough for the usual reserve.
fn start() -> Option<(Member, Mount)> {
    let mut member = Member::unstarted(&portable(), &[DEFAULT_RESERVE]);
    std::fs::create_dir(member.data_directory()).unwrap();
    let mount = Mount::tmpfs("12g", &member.data_directory())?;
    member.restart();
    Some((member, mount))
}

#[test]
fn an_empty_member_takes_little_space_and_a_used_one_takes_the_usual() {
    let Some((mut member, _mount)) = start() else { return };
    let (data, mut witness) = (member.data_directory(), Witness::start(&member));
    for _ in 0..3 {
        assert!(used_mib(&data) <= 40, "{} MiB", used_mib(&data));
        member.kill();
        member.restart();
    }
    witness.write(&member, 2, 600_000);
    WAIT.until("the WAL has a large segment", || 24 + 64 < used_mib(&data));
    assert_eq!(reserve_mib(&member), 24);

    witness.write(&member, 5, 1_000_000);
    WAIT.until("the reserve grows", || 48 <= reserve_mib(&member));
    let grown_mib = reserve_mib(&member);
    member.kill();
    member.restart();
    assert!((grown_mib..USUAL_MIB).contains(&reserve_mib(&member)));
    witness.write(&member, 40, 1_000_000);
    WAIT.until("the reserve has its usual size", || reserve_mib(&member) == USUAL_MIB);

    // A full disk leaves the file shorter, which must not become the reserve's size.
    let recorded = || std::fs::read_to_string(data.join("reserve.small")).unwrap();
    WAIT.until("the size is recorded", || recorded() == format!("{}\n", USUAL_MIB * MIB));
    member.kill();
    std::fs::write(data.join("reserve"), "").unwrap();
    member.restart();
    assert_eq!(reserve_mib(&member), USUAL_MIB);
    witness.check(&mut member);
    member.kill();
}

#[test]
fn a_member_has_the_usual_reserve_before_it_has_a_peer() {
    let Some((mut member, _mount)) = start() else { return };
    Tool::ctl(&member).ok("member add other --learner --peer-urls=http://127.0.0.1:1");
    assert_eq!(reserve_mib(&member), USUAL_MIB);
    assert!(!member.data_directory().join("reserve.small").exists());
    member.kill();

    let mut cluster = Cluster::unstarted(&portable(), 2, &[DEFAULT_RESERVE]);
    cluster.bootstrap().unwrap();
    assert!(96 <= reserve_mib(cluster.member(0)));
}

/// The second disk holds the usual reserve, and next to nothing besides.
#[test]
fn a_first_peer_is_refused_while_the_usual_reserve_does_not_fit() {
    let Some((mut member, mount)) = start() else { return };
    let (data, ctl) = (member.data_directory(), Tool::ctl(&member));
    let add = "member add other --learner --peer-urls=http://127.0.0.1:1";
    for free_mib in [200, 300] {
        mount.change(&format!("remount,size={}m", used_mib(&data) + free_mib));
        ctl.fails(add, 1, "would then need a larger space reserve and refuse all writes");
        ctl.ok("put k v");
        assert_eq!((ctl.ok("member list").lines().count(), reserve_mib(&member)), (1, 24));
        assert!(data.join("reserve.small").exists());
    }
    mount.change("remount,size=12g");
    ctl.ok(add);
    ctl.ok("put k v");
    assert_eq!(reserve_mib(&member), USUAL_MIB);
    member.kill();
}

#[test]
fn a_disk_that_fills_during_the_first_burst_stops_only_writes() {
    for left_mib in [0, 6, 40] {
        let Some((mut member, mount)) = start() else { return };
        let (data, mut witness) = (member.data_directory(), Witness::start(&member));
        witness.write(&member, 20, 100_000);
        let filler = data.join("filler");
        mount.change(&format!("remount,size={}m", used_mib(&data) + 70));
        fill(&filler);
        mount.change(&format!("remount,size={}m", used_mib(&data) + left_mib));
        assert_no_space(&witness.write_until_refused(&member, 2_000, 100_000), &member);
        let warning = member.log().wait_for("--space-reserve-bytes", TIMEOUT);
        assert!(warning.is_some(), "{}", member.log().tail(10));

        // All that was accepted reaches the page file, so the reserve has covered it.
        let checkpoints = || metric(&member.client_url(), "corestone_checkpoints_total");
        let before = checkpoints();
        WAIT.until("two more checkpoints", || before + 2 <= checkpoints());
        member.kill();
        member.restart();
        witness.check_reads(&member);

        mount.change("remount,size=12g");
        WAIT.until("a write", || Tool::ctl(&member).run("put k v").is_success());
        witness.check(&mut member);
        member.kill();
    }
}
