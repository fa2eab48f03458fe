//! Tests that `corestone-bench compare` ends with a clear message, and leaves no process,
//! directory, key or lease behind, when its input is bad or when it is stopped.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bench::cluster::Certificates;
use bench::cluster::member::{Member, MemberOptions};
use bench::cluster::metrics::Metrics;
use kit::namespace::Namespace;
use kit::process::{IoDriver, LogCapture, Mount, Program, corestone_binary};
use kit::wait::Wait;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tempfile::TempDir;

use crate::clusters::{ForeignData, client_flags, corestone, etcd, leases};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A run of `compare` in a directory and a process group of its own, as a shell would start it.
struct Run {
    child: Child,
    stderr: LogCapture,
    home: TempDir,
}

impl Run {
    fn start(flags: &[&str]) -> Run {
        let home = tempfile::tempdir().unwrap();
        let mut command = Command::new(crate::bench_binary());
        command
            .args(["compare", "--quick", "--out=out", "--keys=200", "--seconds=3", "--rounds=20"])
            .args(flags);
        // Either server would refuse to start with this variable beside its `--name`.
        command.env("ETCD_NAME", "inherited").current_dir(home.path()).process_group(0);
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        Run { stderr: LogCapture::start(child.stderr.take().unwrap()), child, home }
    }

    /// Puts on one member of each server.
    fn local(etcd: &Path, flags: &[&str]) -> Run {
        let etcd = format!("--etcd={}", etcd.display());
        let corestone = format!("--corestone={}", corestone_binary().display());
        Run::start(&[&[&etcd, &corestone, "--members=1", "--only=put-single"], flags].concat())
    }

    /// A workload with keys and leases on `member`. Returns once the member has some of both.
    fn remote(member: &Member) -> Run {
        let address = member.endpoint().authority();
        let run = Run::start(&[&format!("--target=there=http://{address}"), "--only=kubernetes"]);
        let mut client = member.client().unwrap();
        run.wait_until("the load has leases", || 1 < leases(&mut client).len());
        run
    }

    /// The arguments of each process that the run has started, which all share its directory.
    fn processes(&self) -> Vec<Vec<String>> {
        let home = self.home.path().canonicalize().unwrap();
        let all = std::fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path());
        let ours = all.filter(|it| it.join("cwd").read_link().is_ok_and(|cwd| cwd == home));
        let lines = ours.filter_map(|it| std::fs::read_to_string(it.join("cmdline")).ok());
        lines.map(|line| line.split('\0').map(String::from).collect()).collect()
    }

    fn wait_until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        Wait::up_to(TIMEOUT)
            .every_ms(20)
            .until(what, || condition().then_some(()).ok_or_else(|| self.stderr.tail(20)));
    }

    /// Waits until a local member is past the puts that precede the first workload.
    fn wait_for_load(&self) {
        self.wait_until("a member is under load", || {
            let flags = self.processes().concat();
            let addresses = flags.iter().filter_map(|it| it.strip_prefix("--listen-client-urls="));
            let mut metrics =
                addresses.map(|it| Metrics::scrape(&it.parse().unwrap(), &Default::default()));
            metrics.any(|it| Some(300) < it.count("etcd_mvcc_put_total"))
        });
    }

    /// Signals the whole group, as a terminal does.
    fn signal(&self, signal: Signal) {
        kill_process_group(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Asserts how the run ends, and that nothing but a report remains of it.
    fn assert_ends(mut self, status: Option<i32>, messages: &[&str]) {
        self.wait_until("the run ends", || self.stderr.is_closed());
        let stderr = self.stderr.tail(50);
        assert_eq!(self.child.wait().unwrap().code(), status, "{stderr}");
        assert!(messages.iter().all(|message| stderr.contains(message)), "{messages:?}: {stderr}");
        assert!(!stderr.contains("panicked"), "{stderr}");
        // After SIGKILL, the cleanup runs behind the benchmark's back.
        if status.is_none() {
            self.wait_until("the members end", || self.processes().is_empty());
        }
        assert_eq!(self.processes(), Vec::<Vec<String>>::new());
        assert_eq!(subdirectories(&self.home.path().join("out")), Vec::<PathBuf>::new());
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn subdirectories(directory: &Path) -> Vec<PathBuf> {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

/// A member that has another user's data.
fn target(directory: &Path) -> (Member, ForeignData) {
    let (program, directory) = (corestone(), directory.to_owned());
    let member = Member::start(&MemberOptions { program, cores: 0, directory, flags: Vec::new() });
    let member = member.unwrap();
    let foreign = ForeignData::write(&mut member.client().unwrap());
    (member, foreign)
}

#[test]
fn an_etcd_that_cannot_be_used_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let text = directory.path().join("text");
    std::fs::write(&text, "").unwrap();
    std::fs::set_permissions(&text, PermissionsExt::from_mode(0o644)).unwrap();
    for (path, reason) in [
        (&*directory.path().join("missing"), "there is no such file"),
        (directory.path(), "it is a directory"),
        (&*text, "it is not executable"),
        (corestone_binary(), "it is corestone"),
        (Path::new("/bin/true"), "its `--version` is not that of etcd"),
    ] {
        Run::local(path, &[]).assert_ends(Some(1), &[reason, "give --etcd the path"]);
    }
}

#[test]
fn an_unreachable_target_is_named_and_the_others_are_untouched() {
    let directory = tempfile::tempdir().unwrap();
    let (member, foreign) = target(directory.path());
    // The port is this test's, but is not listening.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let (open, closed) = (member.endpoint().authority(), socket.local_addr().unwrap().to_string());
    Run::start(&[&format!("--target=up=http://{open}"), &format!("--target=down=http://{closed}")])
        .assert_ends(Some(1), &["target down", &closed, "refused"]);
    Run::start(&[&format!("--target=twice=http://{open},{open}")])
        .assert_ends(Some(1), &["reach the same member"]);
    foreign.assert_is_all(&mut member.client().unwrap());
}

#[test]
fn a_wrong_certificate_names_the_flag_to_change() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [right, wrong] =
        [0, 1].map(|it| Certificates::issue(directories[it].path(), &["127.0.0.1"]).unwrap());
    let etcd = etcd().map(|etcd| Program::Etcd(etcd.path().to_owned()));
    for program in [Some(Program::Corestone(IoDriver::Auto)), etcd].into_iter().flatten() {
        let mut member = kit::process::Member::unstarted(&program, &[]);
        let url = member.client_url().replace("http:", "https:");
        let urls = ["listen", "advertise"].map(|it| format!("--{it}-client-urls={url}"));
        let flags = right.member_flags().into_iter().filter(|flag| !flag.starts_with("--peer"));
        flags.chain(urls).for_each(|flag| member.add_flag(&flag));
        member.restart();
        let target = format!("--target=there={url}");
        for (trusted, presented, remedy) in
            [(&wrong, &right, "--cacert"), (&right, &wrong, "--cert")]
        {
            let [cacert, ..] = client_flags(trusted);
            let [_, cert, key] = client_flags(presented);
            Run::start(&[&target, &cacert, &cert, &key]).assert_ends(Some(1), &[&url, remedy]);
        }
    }
}

#[test]
fn a_full_or_read_only_disk_is_reported() {
    let (Some(etcd), Some(_namespace)) = (etcd(), Namespace::enter()) else { return };
    let disk = tempfile::tempdir().unwrap();
    let Some(mount) = Mount::tmpfs("20m", disk.path()) else { return };
    let start = || Run::local(etcd.path(), &[&format!("--directory={}", disk.path().display())]);
    start().assert_ends(Some(1), &["is too full", "free some space"]);
    mount.change("remount,ro");
    start().assert_ends(Some(1), &["cannot write in", "choose a directory"]);

    mount.change("remount,rw,size=8g");
    let run = start();
    run.wait_for_load();
    let space = rustix::fs::statvfs(disk.path()).unwrap();
    let used_bytes = (space.f_blocks - space.f_bfree) * space.f_frsize;
    mount.change(&format!("remount,size={}", used_bytes + (100 << 20)));
    let mut filler = tempfile::tempfile_in(disk.path()).unwrap();
    // corestone releases its space reserve piece by piece, so keep taking what becomes free.
    run.wait_until("the run ends", || {
        while filler.write_all(&[0; 1 << 16]).is_ok() {}
        run.stderr.is_closed()
    });
    run.assert_ends(Some(1), &["is full", "free some space"]);
    assert_eq!(subdirectories(disk.path()), Vec::<PathBuf>::new());
}

#[test]
fn no_signal_leaves_a_local_member_behind() {
    let Some(etcd) = etcd() else { return };
    for (signal, status) in [(Signal::INT, Some(130)), (Signal::KILL, None)] {
        let run = Run::local(etcd.path(), &[]);
        run.wait_for_load();
        run.signal(signal);
        run.assert_ends(status, if status.is_some() { &["interrupted"] } else { &[] });
    }
}

#[test]
fn a_stopped_run_cleans_its_target() {
    let directory = tempfile::tempdir().unwrap();
    let (member, foreign) = target(directory.path());
    for signal in [Signal::INT, Signal::TERM] {
        let run = Run::remote(&member);
        run.signal(signal);
        run.assert_ends(Some(130), &["interrupted"]);
        foreign.assert_is_all(&mut member.client().unwrap());
    }
}

#[test]
fn a_cleanup_that_fails_says_how_to_finish_it() {
    let directory = tempfile::tempdir().unwrap();
    let (mut member, _) = target(directory.path());
    let run = Run::remote(&member);
    member.kill().unwrap();
    run.signal(Signal::INT);
    run.assert_ends(Some(130), &["cannot clean up there", "del --prefix -- 'corestone-bench/"]);
}

#[test]
fn a_second_ctrl_c_ends_a_cleanup_that_hangs() {
    let directory = tempfile::tempdir().unwrap();
    let (member, _) = target(directory.path());
    let run = Run::remote(&member);
    kill_process(Pid::from_raw(member.process() as i32).unwrap(), Signal::STOP).unwrap();
    run.wait_until("the run ends", || {
        run.signal(Signal::INT);
        run.stderr.is_closed()
    });
    assert!(!run.stderr.contains("cannot clean up"), "the cleanup ran into its timeout");
    run.assert_ends(Some(130), &["may be left on there", "del --prefix -- 'corestone-bench/"]);
}
