//! Checks the kernel's version, and finds out which I/O driver a member would choose and why. The
//! test is the member's own probe of io_uring.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use engine::wal::limits::BLOCK_SIZE_BYTES;
use member::config::IoDriver;
use member::driver::uring;
use member::driver::uring::probe::probe_on_thread;
use member::driver::wal::open_segments::OpenSegment;
use rustix::fs::{MemfdFlags, memfd_create};
use serde::{Deserialize, Serialize};

use super::finding::{Check, Finding};
use super::host::{Host, field};
use super::probe::{self, Job, ProbeError};
use super::sync::unnamed_file;

/// The kernel's version, and the settings that can refuse io_uring.
#[derive(Debug)]
pub(super) struct Kernel {
    release: Option<String>,
    /// The value of `kernel.io_uring_disabled`.
    disabled: u8,
    has_seccomp_filter: bool,
}

/// The outcome of using io_uring.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Rings {
    /// It works, and this many cores got their rings at the same time.
    Work {
        cores: u16,
    },
    Refused {
        error: String,
        errno: Option<i32>,
        remedy: String,
    },
    /// A seccomp filter killed the process.
    Killed,
    /// It was not tested, for this reason.
    Untested(String),
}

impl Kernel {
    pub(super) fn read(host: &Host) -> Kernel {
        let disabled = host.read("/proc/sys/kernel/io_uring_disabled");
        let status = host.read("/proc/self/status").unwrap_or_default();
        Kernel {
            release: host.read("/proc/sys/kernel/osrelease"),
            disabled: disabled.and_then(|text| text.parse().ok()).unwrap_or(0),
            has_seccomp_filter: field(&status, "Seccomp") == Some("2"),
        }
    }

    fn version(&self) -> Option<(u32, u32)> {
        let mut numbers = self.release.as_ref()?.split(|c: char| !c.is_ascii_digit());
        Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
    }

    /// A distribution may have added the features to an older kernel, so `rings` has the last word.
    pub(super) fn judge(&self, rings: &Rings, requested: IoDriver) -> Finding {
        let (Some(release), Some(version)) = (&self.release, self.version()) else {
            return Check::Kernel.unknown("/proc does not show the kernel's version");
        };
        let found = format!("Linux {release}");
        let is_enough = (6, 1) <= version
            || requested == IoDriver::Portable
            || matches!(rings, Rings::Work { .. });
        let finding = match is_enough {
            true => Check::Kernel.pass(found),
            false => Check::Kernel.warning(
                found,
                "The uring driver needs features of Linux 6.1.",
                "Upgrade to Linux 6.1 or later, or set --io-driver=portable.",
            ),
        };
        finding.value("release", release.as_str())
    }
}

/// Runs the member's probe on an unnamed file in `directory`, or in memory, and then creates the
/// rings of all cores.
pub(super) fn try_rings(directory: Option<&Path>, cores: u16) -> Rings {
    let with_block = |file: File| file.write_all_at(&[0; BLOCK_SIZE_BYTES], 0).map(|()| file);
    let on_disk = directory.and_then(|path| unnamed_file(path, false).and_then(with_block).ok());
    let in_memory = || with_block(memfd_create("probe", MemfdFlags::CLOEXEC)?.into());
    let file = match on_disk.map_or_else(in_memory, Ok) {
        Ok(file) => file,
        Err(error) => return Rings::Untested(format!("no test file can be created: {error}")),
    };
    if let Err(failure) = probe_on_thread(OpenSegment::new(file, None)) {
        let (errno, remedy) = (failure.errno(), failure.remedy().to_owned());
        return Rings::Refused { error: failure.to_string(), errno, remedy };
    }
    Rings::Work { cores: count_rings(cores) }
}

/// Creates the rings of up to `cores` cores, each on its own thread, and holds them all at once.
fn count_rings(cores: u16) -> u16 {
    if cores == 0 {
        return 0;
    }
    let count = move || uring::Rings::new(None).map_or(0, |_held| 1 + count_rings(cores - 1));
    std::thread::Builder::new().spawn(count).map_or(0, |thread| thread.join().unwrap_or(0))
}

impl Rings {
    /// Tests io_uring in a child process, unless the member would not use it.
    pub(super) fn test(requested: IoDriver, directory: Option<&Path>, cores: u16) -> Rings {
        if requested == IoDriver::Portable {
            return Rings::Untested("it is not requested".to_owned());
        }
        match probe::run(&Job::Rings { directory: directory.map(Path::to_path_buf), cores }) {
            Ok(rings) => rings,
            Err(ProbeError::Killed(libc::SIGSYS)) => Rings::Killed,
            Err(error) => Rings::Untested(error.to_string()),
        }
    }

    pub(super) fn judge(&self, kernel: &Kernel, requested: IoDriver) -> Finding {
        let check = Check::IoUring;
        match self {
            _ if requested == IoDriver::Portable => check
                .pass("not needed; --io-driver selects the portable driver")
                .value("driver", "portable"),
            Rings::Work { .. } => {
                check.pass("works; a member would use the uring driver").value("driver", "uring")
            }
            Rings::Untested(reason) => check.unknown(format!("the test has no result: {reason}")),
            Rings::Killed => check.failure(
                "a seccomp filter kills a process that uses io_uring",
                "A member tries io_uring when it starts, and would be killed too.",
                ALLOW_IN_SECCOMP,
            ),
            Rings::Refused { error, errno, remedy } => {
                let (cause, change, command) = kernel.explain(*errno, remedy);
                let found = format!("{cause} ({error})");
                let finding = if requested == IoDriver::Uring {
                    check.failure(found, "With --io-driver=uring, a member does not start.", change)
                } else {
                    let found = format!("{found}; a member would use the portable driver");
                    let why = "The portable driver is as safe, but in a cluster its commits take \
                               up to 25 % longer.";
                    check.warning(found, why, change).value("driver", "portable")
                };
                Finding { command: command.map(str::to_owned), ..finding }
            }
        }
    }
}

impl Kernel {
    /// Returns the cause of a refusal, the change that ends it, and a command for that change.
    fn explain(&self, errno: Option<i32>, remedy: &str) -> (String, String, Option<&'static str>) {
        let is_denied = matches!(errno, Some(libc::EPERM | libc::EACCES));
        if errno == Some(libc::EPERM) && self.disabled != 0 {
            let change = "Set it to 0, also in /etc/sysctl.d, or set --io-driver=portable.";
            let cause = format!("kernel.io_uring_disabled is {}", self.disabled);
            return (cause, change.into(), Some("sudo sysctl kernel.io_uring_disabled=0"));
        }
        let is_old = self.version().is_some_and(|version| version < (6, 1));
        let (cause, change) = match errno {
            Some(libc::EINVAL | libc::ENOSYS) if is_old => (
                "the kernel is too old",
                "Upgrade to Linux 6.1 or later, or set --io-driver=portable.".to_owned(),
            ),
            _ if self.has_seccomp_filter && (is_denied || errno == Some(libc::ENOSYS)) => {
                ("a seccomp filter refuses io_uring", ALLOW_IN_SECCOMP.to_owned())
            }
            _ if is_denied => (
                "a security policy refuses io_uring",
                "Allow io_uring in the SELinux or AppArmor policy, or set --io-driver=portable."
                    .to_owned(),
            ),
            _ => (
                "io_uring is unavailable",
                format!("{}{}.", remedy[..1].to_uppercase(), &remedy[1..]),
            ),
        };
        (cause.to_owned(), change, None)
    }
}

const ALLOW_IN_SECCOMP: &str = "Allow io_uring_setup, io_uring_enter and io_uring_register in the \
    container's seccomp profile (see tuning/container/README.md) or in the unit's \
    SystemCallFilter=, or set --io-driver=portable.";

#[cfg(test)]
mod tests {
    use super::super::finding::Status::*;
    use super::super::host::FakeHost;
    use super::*;

    fn kernel(release: &str, disabled: &str, seccomp: &str) -> Kernel {
        let fake = FakeHost::new(&[
            ("/proc/sys/kernel/osrelease", release),
            ("/proc/sys/kernel/io_uring_disabled", disabled),
            ("/proc/self/status", &format!("Seccomp:\t{seccomp}\nSeccomp_filters:\t1")),
        ]);
        Kernel::read(&fake.host)
    }

    fn refused(errno: i32) -> Rings {
        Rings::Refused { error: "no ring".into(), errno: Some(errno), remedy: "raise it".into() }
    }

    #[test]
    fn a_refusal_names_its_cause() {
        for (kernel, errno, text) in [
            (kernel("6.8.0", "2", "2"), libc::EPERM, "sysctl kernel.io_uring_disabled=0"),
            (kernel("6.8.0", "0", "2"), libc::EPERM, "seccomp profile"),
            (kernel("6.8.0", "0", "2"), libc::ENOSYS, "seccomp profile"),
            (kernel("6.8.0", "0", "0"), libc::EACCES, "SELinux"),
            (kernel("5.15.0-1-aws", "0", "0"), libc::EINVAL, "too old"),
            (kernel("6.8.0", "1", "2"), libc::ENOMEM, "Raise it."),
        ] {
            refused(errno).judge(&kernel, IoDriver::Auto).assert(Warning, text);
            refused(errno).judge(&kernel, IoDriver::Uring).assert(Failure, text);
            refused(errno).judge(&kernel, IoDriver::Portable).assert(Pass, "portable");
        }
        Rings::Killed.judge(&kernel("6.8", "0", "2"), IoDriver::Auto).assert(Failure, "kills");
    }

    #[test]
    fn an_old_kernel_matters_only_if_io_uring_is_wanted_and_fails() {
        let (old, refused) = (kernel("5.14.0-503.el9", "0", "0"), refused(libc::EINVAL));
        old.judge(&refused, IoDriver::Auto).assert(Warning, "6.1");
        old.judge(&refused, IoDriver::Portable).assert(Pass, "5.14");
        old.judge(&Rings::Work { cores: 1 }, IoDriver::Auto).assert(Pass, "5.14");
        kernel("6.10-rc1", "0", "0").judge(&refused, IoDriver::Auto).assert(Pass, "6.10");
        kernel("", "0", "0").judge(&refused, IoDriver::Auto).assert(Unknown, "/proc");
    }
}
