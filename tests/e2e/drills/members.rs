//! The procedures of docs/members.md and docs/upgrading.md that go from member to member.

use std::path::Path;

use kit::process::Release;

use crate::oracle::{GROUPS, eventually};
use crate::site::Site;

pub fn restart_each(site: &mut Site) {
    site.shuffled().into_iter().for_each(|number| restart_as(site, number, None));
}

/// Restarts a member with `binary`, or with this tree's.
fn restart_as(site: &mut Site, number: usize, binary: Option<&Path>) {
    let (is_clean, cores) = (site.toss(), 2 + site.random.below(3));
    let member = &mut site.hosts[number].member;
    if is_clean {
        member.terminate();
    } else {
        member.kill();
    }
    site.oracle.assert_survives();
    member.set_binary(binary);
    site.hosts[number].set_cores(cores);
    site.hosts[number].member.spawn();
    site.wait_for_signal(number);
}

/// Gives up an upgrade from the last release before the version switch. Every group is compacted
/// after each restart, so each release continues with files that the other has compacted.
pub fn go_back(site: &mut Site) {
    let last = Release::last().binary().unwrap();
    for binary in [None, Some(last.as_path())] {
        for number in site.shuffled() {
            restart_as(site, number, binary);
            GROUPS.iter().for_each(|group| compact(site, number, group));
        }
    }
}

/// Discards all of a group's history, through member `at`.
fn compact(site: &Site, at: usize, group: &str) {
    let read = site.ctl_in(at, group, "get a b -w json").unwrap();
    let read: serde_json::Value = serde_json::from_str(&read).unwrap();
    site.ctl_in(at, group, &format!("compaction --physical {}", read["header"]["revision"]))
        .unwrap();
}

pub fn upgrade(site: &mut Site) {
    restart_each(site);
    site.ctl(0, "cluster upgrade");
    site.wait_for_signal(1);
}

/// Replaces three members, one after the other.
pub fn replace_each(site: &mut Site) {
    site.pick().into_iter().for_each(|number| replace(site, number));
}

pub fn replace(site: &mut Site, number: usize) {
    site.hosts[number].lose();
    site.oracle.assert_survives();
    let at = (number + 1 + usize::from(site.toss())) % site.hosts.len();
    change(site, at, number, "remove", |line| line.is_none());
    add(site, at, number, &site.all());
}

/// Adds member `number` through member `at`, after which the cluster consists of `members`.
pub fn add(site: &mut Site, at: usize, number: usize, members: &[usize]) {
    start_learner(site, at, number, members);
    change(site, at, number, "promote", |line| line.unwrap().ends_with("false"));
    site.wait_for_signal(number);
}

pub fn start_learner(site: &mut Site, at: usize, number: usize, members: &[usize]) {
    let words = format!("add m{number} --learner --peer-urls={}", site.hosts[number].peer_url());
    change(site, at, number, &words, |line| line.is_some());
    let initial = site.initial_cluster(members);
    // The new member asks any of the others for the list, and exits if that lacks it.
    members
        .iter()
        .filter(|it| **it != number)
        .for_each(|other| drop(listing(site, *other, number)));
    site.hosts[number].member.set_initial_cluster(&initial, true);
    site.hosts[number].member.spawn();
}

/// The line of `member list` that has a host's member.
pub fn listing(site: &Site, at: usize, number: usize) -> Option<String> {
    let list = eventually("member list", || site.try_ctl(at, "member list"));
    list.lines().find(|line| line.contains(&site.hosts[number].peer_url())).map(str::to_owned)
}

/// Repeats a `member` command while it is refused. One that timed out may have had its effect.
pub fn change(
    site: &Site,
    at: usize,
    number: usize,
    words: &str,
    is_done: fn(Option<&str>) -> bool,
) {
    let id = listing(site, at, number).unwrap_or_default();
    let words = format!("member {words} {}", id.split(',').next().unwrap());
    eventually(&words, || match site.try_ctl(at, &words) {
        Err(error)
            if error.contains("unhealthy") || !is_done(listing(site, at, number).as_deref()) =>
        {
            Err(error)
        }
        _ => Ok(()),
    });
}
