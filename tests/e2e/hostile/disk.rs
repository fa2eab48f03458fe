//! Tests a single member on a disk that is full or read-only. The tests mount file systems, so they
//! are skipped without root.

use corestone_client::Error;
use kit::process::{IoDriver, Member, Mount, Program};

use crate::directory::refused;
use crate::witness::Witness;

/// Lets the disk fill completely. tests/e2e/cluster/full_disk.rs tests a member with a reserve.
const NO_RESERVE: &str = "--space-reserve-bytes=0";

/// Writes until the disk is full. The member either returns etcd's error, or exits and logs that it
/// has no space. After the disk is grown, it restarts with every acknowledged write.
pub fn full(program: &Program) {
    let mut member = Member::unstarted(program, &["--quota-backend-bytes=-1", NO_RESERVE]);
    std::fs::create_dir(member.data_directory()).unwrap();
    let data = member.data_directory();
    let Some(mount) = Mount::tmpfs("160m", &data) else { return };
    member.restart();
    let mut witness = Witness::start(&member);
    let error = witness.write_until_refused(&member, 3000, 100_000);
    match &error {
        Error::Status { message, .. } => {
            assert!(message.contains("space exceeded"), "{error:?}");
            assert_reads_or_exit_for_space(&mut member, &witness);
        }
        _ => assert_exit_for_space(&mut member, &error),
    }
    // On the full disk, the member either starts or reports the lack of space.
    match member.try_restart() {
        Ok(()) => assert_reads_or_exit_for_space(&mut member, &witness),
        Err(error) => assert!(format!("{error:?}").contains("space"), "{error:?}"),
    }
    mount.change("remount,size=600m");
    member.restart();
    witness.check_reads(&member);
    println!("{} keys were acknowledged before the disk was full", witness.count());
    drop(member);
    drop(mount);
}

/// Checks the witness's keys and kills the member. Without a reserve, a background write (a new
/// segment or a checkpoint) may make the member exit at any time, which is accepted too.
fn assert_reads_or_exit_for_space(member: &mut Member, witness: &Witness) {
    match witness.try_reads(member) {
        Ok(()) => member.kill(),
        Err(error) => assert_exit_for_space(member, &error),
    }
}

/// Asserts that the client got `error` because the member exited for lack of space.
fn assert_exit_for_space(member: &mut Member, error: &Error) {
    assert!(member.wait_for_exit(crate::TIMEOUT).is_some(), "{error:?}");
    let line = member.log().wait_for("the member is exiting after a fatal error", crate::TIMEOUT);
    assert!(line.is_some_and(|line| line.contains("space")), "{}", member.log().tail(5));
}

#[test]
fn a_read_only_data_directory_is_refused_by_name() {
    let mut member = Member::start(&Program::Corestone(IoDriver::Portable), &[]);
    let mut witness = Witness::start(&member);
    member.terminate();
    let data = member.data_directory();
    let source = data.to_string_lossy().into_owned();
    let Some(mount) = Mount::make(&["--bind", &source], &data) else { return };
    mount.change("remount,bind,ro");
    let log = refused(&mut member);
    assert!(log.contains(&source) && log.contains("Read-only file system"), "{log}");
    mount.change("remount,bind,rw");
    member.restart();
    witness.check(&mut member);
    drop(member);
    drop(mount);
}
