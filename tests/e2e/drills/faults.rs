//! The faults that an operator learns of from a signal, with the remedies of docs/disks.md and
//! docs/corruption.md, and one that needs no remedy.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use crate::link::BYTES_PER_S;
use crate::members;
use crate::oracle::eventually;
use crate::site::{DISK_SIZE, Site};

/// Writes until a group refuses for lack of space, however slow the machine is. The signal must then not
/// say to go on.
pub fn exhaust(site: &Site, group: &str) {
    eventually(&format!("filling {group}"), || match site.oracle.group(group).fill(4_000) {
        Err(error) if error.contains("space exceeded") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert!(site.try_ctl(0, "cluster check").is_err(), "Misled: {group} is full");
}

/// The manual's remedy for a full store.
fn remove_ballast(site: &Site, at: usize, group: &str) {
    let deleted =
        eventually("deleting", || site.ctl_in(at, group, "del ballast/ --prefix -w json"));
    let deleted: serde_json::Value = serde_json::from_str(&deleted).unwrap();
    site.ctl_in(at, group, &format!("compaction --physical {}", deleted["header"]["revision"]))
        .unwrap();
}

pub fn fill_keyspace(site: &mut Site) {
    let (group, [at, ..]) = (if site.toss() { "users/0" } else { "users/1" }, site.pick());
    exhaust(site, group);
    let is_raised = site.toss();
    if is_raised {
        site.ctl(at, "keyspace update users --quota-backend-bytes=9000000");
    } else {
        remove_ballast(site, at, group);
    }
    site.wait_for_signal(at);
    if is_raised {
        // A later restore gives the keyspace its first quota.
        remove_ballast(site, at, group);
    }
}

fn used_bytes(path: &Path) -> u64 {
    let about = rustix::fs::statvfs(path).unwrap();
    (about.f_blocks - about.f_bfree) * about.f_frsize
}

/// Keeps a member's disk at `free_bytes` while `work` runs. Shrinking it once would not do, because a member
/// gives up WAL segments on a small disk.
pub fn with_free_space(site: &Site, number: usize, free_bytes: u64, work: impl FnOnce()) {
    // A failed mount has reported the skip.
    let Some(disk) = &site.hosts[number].disk else { return };
    let path = site.hosts[number].member.data_directory();
    shrink_disk(site, number, free_bytes);
    std::thread::scope(|scope| {
        let (_working, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            let mut size_bytes = 0;
            while ended.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
                let wanted_bytes = used_bytes(&path) + free_bytes;
                if wanted_bytes != size_bytes {
                    size_bytes = wanted_bytes;
                    disk.change(&format!("remount,size={size_bytes}"));
                }
            }
        });
        work();
    });
    disk.change(&format!("remount,size={DISK_SIZE}"));
}

fn shrink_disk(site: &Site, number: usize, free_bytes: u64) {
    // The mount is refused if the member has allocated more in between.
    eventually("shrinking the disk", || {
        let path = site.hosts[number].member.data_directory();
        let size_bytes = used_bytes(&path) + free_bytes;
        site.run(&format!(
            "mount -o remount,size={size_bytes} {}",
            path.parent().unwrap().display()
        ))
    });
}

pub fn fill_disk(site: &mut Site) {
    let ([number, at, _], restarts) = (site.pick(), site.toss());
    let host = &site.hosts[number];
    if host.disk.is_none() {
        // The failed mount has reported the skip.
        return;
    }
    shrink_disk(site, number, 0);
    // Space is allocated far ahead, so it takes many writes to need more.
    site.hosts.iter().for_each(|host| host.link.set_rate(u64::MAX));
    exhaust(site, "default");
    let host = &mut site.hosts[number];
    assert!(host.member.is_running(), "Endless: m{number} has ended on its full disk");
    if restarts {
        host.member.kill();
        host.member.restart();
    }
    site.oracle.verify();
    let host = &site.hosts[number];
    host.disk.as_ref().unwrap().change(&format!("remount,size={DISK_SIZE}"));
    eventually("restoring the reserve", || {
        let log = host.member.log().tail(usize::MAX);
        (log.rfind("the disk is full") <= log.rfind("reserve is restored")).then_some(()).ok_or(log)
    });
    remove_ballast(site, at, "default");
    site.ctl(at, "alarm disarm");
    site.wait_for_signal(number);
    site.hosts.iter().for_each(|host| host.link.set_rate(BYTES_PER_S));
}

/// The page files and the WAL segments under `path` that have any contents.
fn data_files(path: PathBuf) -> Vec<PathBuf> {
    if path.is_dir() {
        return path
            .read_dir()
            .unwrap()
            .flat_map(|entry| data_files(entry.unwrap().path()))
            .collect();
    }
    let mut head = [0; 8192];
    let is_read = std::fs::File::open(&path).unwrap().read_exact_at(&mut head, 0).is_ok();
    Vec::from_iter((is_read && head.iter().any(|byte| *byte != 0)).then_some(path))
}

/// Overwrites a part of one file of a stopped member. The member repairs itself, or says that it cannot.
pub fn corrupt(site: &mut Site) {
    let [number, at, _] = site.pick();
    site.hosts[number].member.kill();
    let mut files = data_files(site.hosts[number].member.data_directory());
    files.sort();
    let path = &files[site.random.below(files.len() as u64) as usize];
    let offset = 4096 * site.random.below(4);
    site.trace(&format!("overwriting {} at {offset}", path.display()));
    std::fs::File::options()
        .write(true)
        .open(path)
        .unwrap()
        .write_all_at(&[0xa5; 8192], offset)
        .unwrap();
    site.hosts[number].member.spawn();
    let is_repaired = eventually("the repair", || match site.try_ctl(at, "cluster check") {
        Ok(_) => Ok(true),
        Err(text) if text.contains("failed at") || text.contains("CORRUPT") => Ok(false),
        Err(_) if !site.hosts[number].member.is_running() => Ok(false),
        Err(text) => Err(text),
    });
    if is_repaired { site.wait_for_signal(number) } else { members::replace(site, number) }
}

/// The connections to one member go silent, and then a minority of the others stops. The quorum needs
/// new connections, and the operator does nothing to get them.
pub fn silence_connections(site: &mut Site) {
    let (order, is_frozen) = (site.shuffled(), site.toss());
    let stopped = &order[1..=site.minority()];
    site.hosts[order[0]].link.silence();
    for &number in stopped {
        let member = &mut site.hosts[number].member;
        if is_frozen { member.pause() } else { member.kill() }
    }
    site.oracle.assert_survives();
    for &number in stopped {
        let member = &mut site.hosts[number].member;
        if is_frozen { member.resume() } else { member.spawn() }
    }
    site.wait_for_signal(order[0]);
}
