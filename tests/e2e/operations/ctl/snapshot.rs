//! Tests `corestone ctl snapshot save`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::mpsc;

use kit::process::{Member, corestone_binary};
use kit::relay::{Relay, Verdict};
use kit::tool::{CORESTONE, Outcome, Tool, binary_endpoint, member};
use kit::wait::TIMEOUT;
use rustix::process::Signal;

fn names_in(directory: &Path) -> Vec<String> {
    let entries = directory.read_dir().unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// A member whose backup has a long run of the letter `v`.
fn member_with_data() -> Member {
    let member = member(&[]);
    Tool::ctl(&member).ok(&format!("put a < {}", "v".repeat(300_000)));
    member
}

#[test]
fn a_saved_backup_restores_and_is_reported_as_etcdctl_does() {
    let (source, folder) = (member_with_data(), tempfile::tempdir().unwrap());
    let file = folder.path().join("backup.db");
    let save = format!("snapshot save {}", file.display());
    std::fs::write(&file, "an earlier backup").unwrap();
    let saved = Tool::ctl(&source).run(&save);
    assert_eq!((saved.code, &saved.stderr[..]), (0, ""), "no bar is drawn into a pipe");
    assert_eq!(names_in(folder.path()), ["backup.db"]);
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    let mut restored = Member::unstarted(&CORESTONE, &[]);
    let mut restore = std::process::Command::new(corestone_binary());
    restore
        .args(["snapshot", "restore"])
        .arg(&file)
        .arg("--data-dir")
        .arg(restored.data_directory());
    restore.arg(format!("--initial-advertise-peer-urls={}", restored.peer_url()));
    let outcome = Outcome::of(&mut restore, "");
    let note =
        "Note: the cluster raises this revision when it starts, so that none is used twice\n";
    assert_eq!((outcome.code, &outcome.stderr[..]), (0, note));
    restored.restart();
    assert_eq!(Tool::ctl(&restored).ok("get a --print-value-only").len(), 300_001);

    let Some(etcdctl) = Tool::etcdctl(&source) else { return };
    // The bytes may differ, because a backup records the log index that the member has reached.
    let size_bytes = file.metadata().unwrap().len();
    assert_eq!(etcdctl.ok(&save), saved.stdout);
    assert_eq!(file.metadata().unwrap().len(), size_bytes);
}

#[test]
fn unusable_arguments_are_refused() {
    let (member, folder) = (member(&[]), tempfile::tempdir().unwrap());
    let (ctl, path) = (Tool::ctl(&member), folder.path().display());
    ctl.fails("snapshot save", 128, "expects one argument");
    let two = Tool::ctl_at(&format!("{},{}", binary_endpoint(&member), member.client_url()));
    two.fails(&format!("snapshot save {path}/a"), 5, "one selected node, not multiple");
    ctl.fails(&format!("snapshot save {path}"), 5, "not a regular file");
    ctl.fails(&format!("snapshot save {path}/missing/a"), 5, "No such file");
    assert!(names_in(folder.path()).is_empty());
}

/// What a relay does when it reaches the data in the backup.
#[derive(Clone, Copy)]
enum Fault {
    Alter,
    Cut,
    Stall,
}

/// Returns a relay to the member, and a receiver that gets a message at the fault.
fn faulty_relay(member: &Member, fault: Fault) -> (Relay, mpsc::Receiver<()>) {
    let (relay, (sender, receiver)) = (Relay::to(&binary_endpoint(member)), mpsc::channel());
    let hook = move |chunk: &mut [u8]| {
        if let Some(at) = chunk.windows(64).position(|run| run == [b'v'; 64]) {
            let _ = sender.send(());
            match fault {
                Fault::Alter => chunk[at + 32] = b'w',
                Fault::Cut => return Verdict::Close,
                Fault::Stall => return Verdict::Stall,
            }
        }
        Verdict::Pass
    };
    relay.with(|it| it.on_response = Some(Box::new(hook)));
    (relay, receiver)
}

#[test]
fn a_failed_download_leaves_the_earlier_backup_and_nothing_else() {
    let (member, folder) = (member_with_data(), tempfile::tempdir().unwrap());
    let file = folder.path().join("backup.db");
    std::fs::write(&file, "an earlier backup").unwrap();
    for (fault, signal, flag, error) in [
        (Fault::Alter, None, "", "fails its checksum"),
        (Fault::Cut, None, "", "Error: "),
        (Fault::Stall, Some(Signal::TERM), "", "interrupted by a signal"),
        (Fault::Stall, None, " --command-timeout=1s", "context deadline exceeded"),
    ] {
        let (relay, reached) = faulty_relay(&member, fault);
        let saving =
            Tool::ctl_at(&relay.address).start(&format!("snapshot save {}{flag}", file.display()));
        if let Some(signal) = signal {
            reached.recv_timeout(TIMEOUT).unwrap();
            saving.signal(signal);
        }
        saving.ends_with(5, error);
        assert_eq!(names_in(folder.path()), ["backup.db"]);
        assert_eq!(std::fs::read(&file).unwrap(), b"an earlier backup");
    }
}
