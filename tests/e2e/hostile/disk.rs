//! Disks that are full or read-only. Both need mounts, so root; where they cannot be made, a line
//! says that the case was skipped.

use ::tests::process::{IoDriver, Member, Mount, Program};
use corestone_client::Error;

use crate::directory::refused;
use crate::witness::Witness;

/// With a reserve the disk is never quite full: tests/e2e/cluster/full_disk.rs.
const NO_RESERVE: &str = "--space-reserve-bytes=0";

/// Writes until the disk is full: told as etcd tells it, or by a process that ends with a line
/// about space; with more space everything acknowledged is there and the member goes on.
pub fn full(program: &Program) {
    let mut member = Member::unstarted(program, &["--quota-backend-bytes=-1", NO_RESERVE]);
    std::fs::create_dir(member.data_directory()).unwrap();
    let data = member.data_directory();
    let Some(mount) = Mount::memory("160m", &data) else { return };
    member.restart();
    let mut witness = Witness::start(&member);
    let error = witness.write_until_refused(&member, 3000, 100_000);
    match &error {
        Error::Status { message, .. } => {
            assert!(message.contains("space exceeded"), "{error:?}");
            reads_or_ends_for_space(&mut member, &witness);
        }
        _ => ends_for_space(&mut member, &error),
    }
    // Still full, it starts with what it has, or says why it cannot.
    match member.try_restart() {
        Ok(()) => reads_or_ends_for_space(&mut member, &witness),
        Err(error) => assert!(format!("{error:?}").contains("space"), "{error:?}"),
    }
    mount.change("remount,size=600m");
    member.restart();
    witness.check_reads(&member);
    println!("{} keys were acknowledged before the disk was full", witness.count());
    drop(member);
    drop(mount);
}

/// Without a reserve, what a member writes by itself (its next segment, a checkpoint) may end it at any
/// moment, also after it said that it is ready. It does not run afterwards.
fn reads_or_ends_for_space(member: &mut Member, witness: &Witness) {
    match witness.try_reads(member) {
        Ok(()) => member.kill(),
        Err(error) => ends_for_space(member, &error),
    }
}

/// A client got `error` because the member ended, with a line that says why.
fn ends_for_space(member: &mut Member, error: &Error) {
    assert!(member.wait_until_ended(crate::PATIENCE).is_some(), "{error:?}");
    let line = member.log().wait_for("the member ends", crate::PATIENCE);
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
