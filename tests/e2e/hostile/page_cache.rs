//! Tests hosts on which a call that manages the page cache is refused, or does nothing.

use std::process::Command;

use kit::process::{Member, Mount, corestone_binary, installed};

use crate::cold_store;
use crate::kernel::refuse;
use crate::witness::Witness;

#[test]
fn without_mincore_an_eviction_reads_nothing_and_the_operator_is_warned() {
    let mut member = cold_store::unstarted(&crate::portable());
    member.set_command_hook(|command| refuse(command, libc::SYS_mincore));
    cold_store::start(&mut member);
    assert!(member.log().contains("mincore is refused"), "{}", member.log().tail(10));
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", member.process_id())).unwrap();
    let major_faults: usize = stat.split(' ').nth(11).unwrap().parse().unwrap();
    assert!(major_faults < cold_store::KEYS, "{major_faults} faults have read the disk");

    let mut doctor = Command::new(corestone_binary());
    doctor.args(["doctor", "--skip=sync-latency,peer-round-trip", "--data-dir"]);
    refuse(doctor.arg(member.data_directory()), libc::SYS_mincore);
    let report = String::from_utf8(doctor.output().unwrap().stdout).unwrap();
    assert!(report.contains("mincore is refused"), "{report}");
}

/// A restore writes its checkpoints as a member does.
#[test]
fn a_checkpoint_goes_out_in_batches_on_overlayfs() {
    let Some(strace) = installed("strace") else { return };
    let base = tempfile::tempdir().unwrap();
    let Some(_tmpfs) = Mount::tmpfs("256m", base.path()) else { return };
    for name in ["lower", "upper", "work", "overlay"] {
        std::fs::create_dir(base.path().join(name)).unwrap();
    }
    let options =
        format!("lowerdir={0}/lower,upperdir={0}/upper,workdir={0}/work", base.path().display());
    let arguments = ["-t", "overlay", "-o", &options, "overlay"];
    let Some(_overlay) = Mount::make(&arguments, &base.path().join("overlay")) else { return };
    let member = Member::start(&crate::portable(), &[]);
    Witness::start(&member).write(&member, 120, 100_000);
    let syncs_of = |words: &str| {
        let mut command = Command::new(&strace);
        command.args(["-f", "-e", "trace=fdatasync"]).arg(corestone_binary());
        let output = command.args(words.split(' ')).current_dir(&base).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).matches("fdatasync(").count()
    };
    syncs_of(&format!("ctl --endpoints={} snapshot save saved", member.client_url()));
    let [plain, overlay] =
        ["plain", "overlay"].map(|it| syncs_of(&format!("snapshot restore saved --data-dir={it}")));
    assert!(plain < overlay, "{plain} syncs without overlayfs, and {overlay} with it");
}

/// The member's page file has this many bytes mapped.
fn mapped_bytes(member: &Member) -> u64 {
    let maps = std::fs::read_to_string(format!("/proc/{}/smaps", member.process_id())).unwrap();
    let (_, entry) = maps.split_once("default.pages").unwrap();
    let resident = entry.lines().find_map(|line| line.strip_prefix("Rss:")).unwrap();
    resident.trim_end_matches("kB").trim().parse::<u64>().unwrap() << 10
}

/// Some hosts drop the cached pages that no process has mapped.
#[test]
fn a_member_maps_its_store_without_any_read_after_writes_and_after_each_kind_of_restart() {
    const VALUES: usize = 120;
    const VALUE_BYTES: usize = 100_000;
    let mut member = Member::start(&crate::portable(), &[]);
    Witness::start(&member).write(&member, VALUES, VALUE_BYTES);
    let await_mapped = |member: &Member| {
        let is_mapped = || (VALUES * VALUE_BYTES) as u64 <= mapped_bytes(member);
        crate::WAIT.until("the values are mapped", is_mapped);
    };
    await_mapped(&member);
    // After a clean stop the survey finds the pages in the cache, and after a kill it fetches them.
    member.terminate();
    member.restart();
    await_mapped(&member);
    member.kill();
    member.restart();
    await_mapped(&member);
}
