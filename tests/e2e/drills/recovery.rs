//! The procedures of docs/disaster-recovery.md and docs/restore.md.

use serde_json::Value;

use crate::members;
use crate::site::Site;

/// Loses the cluster and a minority of its disks. Every acknowledged write is on one of the others.
pub fn force(site: &mut Site) {
    let order = site.shuffled();
    let (lost, kept) = order.split_at(site.minority());
    if site.toss() {
        site.hosts[kept[0]].member.kill();
        site.oracle.assert_survives();
    }
    site.hosts.iter_mut().for_each(|host| host.member.kill());
    lost.iter().for_each(|number| site.hosts[*number].lose());
    site.oracle.stop_writers();
    let base = follow_comparison(site, kept);
    site.wait_for_signal(base);
    site.oracle.verify();
    site.oracle.start_writers();
    kept.iter().filter(|it| **it != base).for_each(|number| site.hosts[*number].lose());
    let mut added = vec![base];
    for &number in order.iter().filter(|it| **it != base) {
        let at = *added.last().unwrap();
        added.push(number);
        members::add(site, at, number, &added);
    }
}

pub fn start_forced(site: &mut Site, number: usize) -> Result<(), String> {
    let member = &mut site.hosts[number].member;
    member.add_flag("--force-new-cluster");
    let started = member.try_restart();
    member.add_flag("--force-new-cluster=false");
    started.map_err(|error| format!("{error:?}"))
}

fn directory(site: &Site, number: usize) -> String {
    site.hosts[number].member.data_directory().display().to_string()
}

/// Does the steps that `inspect compare` prints. All hosts share one shell, so nothing is transferred.
fn follow_comparison(site: &mut Site, members: &[usize]) -> usize {
    let directories = Vec::from_iter(members.iter().map(|it| directory(site, *it))).join(" ");
    let plan = site.run(&format!("corestone inspect compare -w json {directories}")).unwrap();
    let plan: Value = serde_json::from_str(&plan).unwrap();
    let base = plan["member"].as_str().unwrap()[1..].parse().unwrap();
    for step in plan["steps"].as_array().unwrap() {
        let commands: Vec<Vec<String>> = serde_json::from_value(step["commands"].clone()).unwrap();
        match step["action"].as_str().unwrap() {
            "force" => start_forced(site, base).unwrap(),
            "ctl" => commands.iter().for_each(|words| drop(site.ctl(base, &words[2..].join(" ")))),
            "run" | "transfer" => {
                commands.iter().for_each(|words| drop(site.run(&words.join(" ")).unwrap()))
            }
            other => panic!("intact members need no {other}: {plan}"),
        }
    }
    base
}

/// Saves every keyspace, loses everything, and restores them.
pub fn back_up_and_restore(site: &mut Site) {
    let ([at, ..], marks) = (site.pick(), site.oracle.marks());
    site.ctl(at, "snapshot save --all backup");
    site.oracle.stop_writers();
    site.oracle.forget_after(marks);
    let initial = site.initial_cluster(&site.all());
    for number in site.all() {
        site.hosts[number].lose();
        let (data, peer) = (directory(site, number), site.hosts[number].peer_url());
        let restore = format!(
            "corestone snapshot restore backup --data-dir={data} --name=m{number} \
             --initial-cluster={initial} --initial-advertise-peer-urls={peer}"
        );
        site.run(&restore).unwrap();
    }
    site.bootstrap();
    site.ctl(at, "keyspace restore --all backup");
    site.wait_for_signal(at);
    site.oracle.start_writers();
}
