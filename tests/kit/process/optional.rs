//! Finds the programs and kernel features that a machine may lack.
//!
//! Invariant: a public function that finds nothing has reported a skip, so its caller just returns.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use super::{IoDriver, Member, Program};
use crate::skip;

/// The program of this name on `PATH`.
#[track_caller]
pub fn installed(name: &str) -> Option<PathBuf> {
    or_skip(find_on_path(name), name)
}

/// The program in `variable`, or else the first of `names` that is on `PATH`.
#[track_caller]
pub fn configured_or_installed(variable: &str, names: &[&str]) -> Option<PathBuf> {
    let found = path_in(variable).or_else(|| names.iter().copied().find_map(find_on_path));
    or_skip(found, names[0])
}

/// The etcd to compare with.
#[track_caller]
pub fn etcd_binary() -> Option<PathBuf> {
    configured_or_installed("CORESTONE_TEST_ETCD", &["etcd"])
}

/// [`etcd_binary`] as a member's program.
#[track_caller]
pub fn etcd() -> Option<Program> {
    etcd_binary().map(Program::Etcd)
}

/// The etcdutl beside [`etcd_binary`].
#[track_caller]
pub fn etcdutl_binary() -> Option<PathBuf> {
    let path = etcd_binary()?.with_file_name("etcdutl");
    or_skip(path.is_file().then_some(path), "etcdutl")
}

/// An etcdctl of a release such as `3.7`, in `CORESTONE_TEST_ETCDCTL` or on `PATH`.
#[track_caller]
pub fn etcdctl_binary(release: &str) -> Option<PathBuf> {
    let candidates = [path_in("CORESTONE_TEST_ETCDCTL"), find_on_path("etcdctl")];
    let wanted = format!("etcdctl version: {release}.");
    let found = candidates.into_iter().flatten().find(|path| {
        let output = Command::new(path).arg("version").env("ETCDCTL_API", "3").output();
        output.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains(&wanted))
    });
    or_skip(found, &format!("etcdctl {release}"))
}

/// etcd 3.4.
#[track_caller]
pub fn etcd_3_4_binary() -> Option<PathBuf> {
    configured("CORESTONE_TEST_ETCD_3_4")
}

/// Further releases of etcd.
#[track_caller]
pub fn older_etcd_binaries() -> Vec<PathBuf> {
    let list = configured("CORESTONE_TEST_OLDER_ETCD").unwrap_or_default();
    std::env::split_paths(&list).filter(|path| !path.as_os_str().is_empty()).collect()
}

/// The path of libfaketime, for `LD_PRELOAD`.
#[track_caller]
pub fn faketime_library() -> Option<String> {
    let debian = format!("lib/{}-linux-gnu", std::env::consts::ARCH);
    let paths =
        [&debian, "lib64", "lib"].map(|it| format!("/usr/{it}/faketime/libfaketimeMT.so.1"));
    or_skip(paths.into_iter().find(|path| Path::new(path).is_file()), "libfaketime")
}

/// corestone with the io_uring driver, if `--io-driver=auto` selects that here.
#[track_caller]
pub fn uring() -> Option<Program> {
    static IS_CHOSEN: LazyLock<bool> = LazyLock::new(|| {
        let member = Member::start(&Program::Corestone(IoDriver::Auto), &[]);
        member.log().contains(r#""io-driver":"uring""#)
    });
    if !*IS_CHOSEN {
        skip("io_uring is unavailable");
    }
    IS_CHOSEN.then_some(Program::Corestone(IoDriver::Uring))
}

#[track_caller]
fn configured(variable: &str) -> Option<PathBuf> {
    let path = path_in(variable);
    if path.is_none() {
        skip(&format!("{variable} is not set"));
    }
    path
}

#[track_caller]
fn or_skip<T>(found: Option<T>, name: &str) -> Option<T> {
    if found.is_none() {
        skip(&format!("{name} is not installed"));
    }
    found
}

fn path_in(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from)
}

fn find_on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|folder| folder.join(name)).find(|file| file.is_file())
}
