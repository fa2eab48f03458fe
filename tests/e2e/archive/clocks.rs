//! Runs the backup with a wrong clock, which libfaketime gives it. The storage's clock stays right.

use kit::archive::{Archive, Backup, now_us};
use kit::blocking::{Client, State};
use kit::process::faketime_library;

use crate::{ctl, start, to_time};

/// Longer than the default retention.
const MONTH_S: i64 = 30 * 86_400;

fn archive_with_clock() -> Option<Archive> {
    let library = faketime_library()?;
    let mut archive = Archive::in_directory();
    let file = archive.scratch("clock").to_str().unwrap().to_owned();
    let switches = ["FAKETIME_NO_CACHE", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"];
    archive.variables.extend([("LD_PRELOAD", library), ("FAKETIME_TIMESTAMP_FILE", file)]);
    archive.variables.extend(switches.map(|name| (name, "1".to_owned())));
    set_clock(&archive, 0);
    Some(archive)
}

fn set_clock(archive: &Archive, offset_s: i64) {
    std::fs::write(archive.scratch("next"), format!("{offset_s:+}\n")).unwrap();
    std::fs::rename(archive.scratch("next"), archive.scratch("clock")).unwrap();
}

/// Writes a revision. Returns a true time at which it was the newest, and its state.
fn write(client: &Client, backup: &Backup) -> (i64, State) {
    client.put("key");
    backup.catch_up("default", 0);
    let time_us = now_us();
    backup.catch_up("default", 0);
    (time_us, client.state())
}

#[test]
fn jumps_during_a_run_change_no_time_and_remove_nothing() {
    let Some(archive) = archive_with_clock() else { return };
    let member = start();
    let (client, backup) = (Client::of(&member), archive.follow(&member, &["--base-interval=1ms"]));
    let moments = [0, MONTH_S, 0, -MONTH_S].map(|offset_s| {
        set_clock(&archive, offset_s);
        write(&client, &backup)
    });
    backup.wait_for("the jump is ignored");
    backup.stop();
    assert_eq!(archive.verified_ranges(), [(1, 5)]);
    for (time_us, expected) in moments {
        assert_eq!(archive.state_at(&to_time(time_us)), expected);
    }
}

#[test]
fn a_start_with_a_wrong_clock_removes_nothing_and_its_times_are_refused() {
    for offset_s in [MONTH_S, -MONTH_S] {
        let Some(archive) = archive_with_clock() else { return };
        let member = start();
        ctl(&member).ok("keyspace create dropped");
        let (client, backup) = (Client::of(&member), archive.follow(&member, &[]));
        backup.catch_up("dropped", 0);
        let before = write(&client, &backup);
        backup.stop();
        ctl(&member).ok("keyspace drop --yes dropped");

        set_clock(&archive, offset_s);
        let backup = archive.follow(&member, &["--base-interval=1ms"]);
        let (true_us, during) = write(&client, &backup);
        backup.wait_for("added a base");
        assert_eq!(backup.metric("clock_trusted", "default", 0), Some(0.0));
        set_clock(&archive, 0);
        let after = write(&client, &backup);
        assert_eq!(backup.metric("clock_trusted", "default", 0), Some(1.0));
        backup.stop();

        assert_eq!(archive.verified_ranges(), [(1, 4)]);
        assert_eq!(archive.survey("list")[0]["doubtful_times"].as_array().unwrap().len(), 1);
        archive.save("dropped.db", &["--keyspace=dropped", "--latest"]);
        for (time_us, expected) in [before, after] {
            assert_eq!(archive.state_at(&to_time(time_us)), expected);
        }
        let recorded = to_time(true_us + offset_s * 1_000_000);
        archive.try_restore(&[&to_time(true_us)]).1.fails_with("clock, which was wrong");
        archive.try_restore(&[&recorded]).1.fails_with("--trust-clock");
        assert_eq!(
            Client::of(&archive.restore_exact(&[&recorded, "--trust-clock"])).state(),
            during
        );
    }
}
