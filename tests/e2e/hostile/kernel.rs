//! Tests that a member falls back to the portable I/O driver, with a warning, when a seccomp filter
//! or a locked-memory limit denies it io_uring, and that it runs unpinned if it is denied its pins. It also
//! runs on a kernel with very many possible CPUs.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use kit::process::{IoDriver, Member, Program};
use kit::skip;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::witness::Witness;

#[test]
fn a_seccomp_filter_without_io_uring_is_lived_with() {
    let mut member = Member::unstarted(&Program::Corestone(IoDriver::Auto), &[]);
    member.set_command_hook(|command| refuse(command, libc::SYS_io_uring_setup));
    member.restart();
    assert!(member.log().contains(WARNING), "{}", member.log().tail(10));
    assert!(member.log().contains("seccomp"), "the line names the remedy");
    let mut witness = Witness::start(&member);
    member.kill();
    member.restart();
    witness.check(&mut member);
    // With an explicit `--io-driver=uring`, there is no fallback.
    member.terminate();
    member.set_program(Program::Corestone(IoDriver::Uring));
    let log = crate::directory::refused(&mut member);
    assert!(log.contains("the io_uring driver cannot run"), "{log}");
}

#[test]
fn a_low_locked_memory_limit_is_tolerated() {
    let mut member = Member::unstarted(&Program::Corestone(IoDriver::Auto), &[]);
    member.set_command_hook(|command| lock_at_most(command, 64 << 10));
    member.restart();
    let is_uring = member.log().contains(r#""io-driver":"uring""#);
    assert!(is_uring || member.log().contains(WARNING), "{}", member.log().tail(10));
    if is_uring {
        println!("io_uring needs no lockable memory here");
    }
    let mut witness = Witness::start(&member);
    member.kill();
    member.restart();
    witness.check(&mut member);
}

/// The first cores use up the locked-memory limit, so the others cannot create a ring.
#[test]
fn cores_that_are_refused_io_uring_use_the_portable_driver() {
    let mut member = Member::unstarted(&Program::Corestone(IoDriver::Auto), &["--cores=24"]);
    member.set_command_hook(|command| lock_at_most(command, 512 << 10));
    member.restart();
    if !member.log().contains("io_uring is unavailable for this core; using the portable driver") {
        skip("the locked-memory limit does not restrict io_uring");
    }
    let mut witness = Witness::start(&member);
    member.kill();
    member.restart();
    witness.check(&mut member);
}

#[test]
fn a_member_does_not_start_without_random_bytes() {
    let mut member = Member::unstarted(&crate::portable(), &[]);
    member.set_command_hook(|command| refuse(command, libc::SYS_getrandom));
    let log = crate::directory::refused(&mut member);
    assert!(log.contains("cannot call getrandom"), "{log}");
}

pub fn refused_pin(program: &Program) {
    let mut member = Member::unstarted(program, &["--cores=1", "--pin"]);
    member.set_command_hook(|command| refuse(command, libc::SYS_sched_setaffinity));
    member.restart();
    Witness::start(&member).check(&mut member);
    let needs_pin = 1 < rustix::thread::sched_getaffinity(None).unwrap().count();
    assert_eq!(member.log().contains("cannot pin a core"), needs_pin, "{}", member.log().tail(10));
    assert!(!member.log().contains("memlock"), "{}", member.log().tail(10));
}

/// Such a kernel refuses to fill a mask that lacks a bit for some possible CPU.
#[test]
fn a_kernel_with_8192_possible_cpus_is_supported() {
    let mut member =
        Member::unstarted(&Program::Corestone(IoDriver::Auto), &["--cores=1", "--pin"]);
    member.set_command_hook(|it| fail(it, libc::SYS_sched_getaffinity, 8192 / 8 - 1, libc::EINVAL));
    member.restart();
    Witness::start(&member).check(&mut member);
    let log = member.log().tail(100);
    assert!(log.contains(r#""pinned":true"#) && !log.contains("cannot pin"), "{log}");
}

/// Makes a system call fail with EPERM, as the default profile of container runtimes does.
pub fn refuse(command: &mut Command, call: libc::c_long) {
    fail(command, call, u32::MAX, libc::EPERM);
}

/// Makes a system call fail, unless the lower half of its second argument exceeds `argument_max`.
fn fail(command: &mut Command, call: libc::c_long, argument_max: u32, errno: i32) {
    // SAFETY: between fork and exec only async-signal-safe calls are made: prctl(2), twice.
    unsafe { command.pre_exec(move || install_filter(call, argument_max, errno)) };
}

fn install_filter(call: libc::c_long, argument_max: u32, errno: i32) -> io::Result<()> {
    let refusal = libc::SECCOMP_RET_ERRNO | errno as u32;
    let number = u32::try_from(call).expect("numbers of calls are small");
    let statement = |code: u32, k: u32, jt: u8, jf: u8| libc::sock_filter {
        code: u16::try_from(code).expect("codes have 16 bits"),
        jt,
        jf,
        k,
    };
    // The system call number is the first field of `seccomp_data`, and the second argument is at 24.
    let mut program = [
        statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        statement(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, number, 0, 3),
        statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 24, 0, 0),
        statement(libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K, argument_max, 1, 0),
        statement(libc::BPF_RET | libc::BPF_K, refusal, 0, 0),
        statement(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW, 0, 0),
    ];
    let filter = libc::sock_fprog {
        len: u16::try_from(program.len()).expect("six"),
        filter: program.as_mut_ptr(),
    };
    // SAFETY: both calls take integers, and the second a pointer to `filter`, which outlives it
    // and names `program`, as long as `len` says.
    let outcome = unsafe {
        match libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) {
            0 => libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const filter),
            failed => failed,
        }
    };
    if outcome == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Sets the locked-memory limit (`ulimit -l`) in bytes, and makes it apply to root too.
fn lock_at_most(command: &mut Command, size_bytes: u64) {
    // The shell's own limit may be lower, and cannot be raised.
    let size_bytes = size_bytes.min(getrlimit(Resource::Memlock).maximum.unwrap_or(u64::MAX));
    // SAFETY: between fork and exec only async-signal-safe calls are made: setrlimit and prctl.
    unsafe {
        command.pre_exec(move || {
            let limit = Rlimit { current: Some(size_bytes), maximum: Some(size_bytes) };
            setrlimit(Resource::Memlock, limit)?;
            // This fails for an unprivileged process, to which the limit applies anyway.
            libc::prctl(libc::PR_CAPBSET_DROP, CAP_IPC_LOCK, 0, 0, 0);
            Ok(())
        });
    }
}

const WARNING: &str = "io_uring is unavailable; using the portable driver";
const CAP_IPC_LOCK: libc::c_ulong = 14;
