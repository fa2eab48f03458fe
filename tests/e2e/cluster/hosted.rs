//! Tests the life of keyspaces that are created at run time, whose Raft groups are *hosted*: an upgrade
//! that introduces them, restarts with other numbers of cores, and changes of membership.

use std::path::PathBuf;
use std::process::Command;

use kit::fields::{list, value};
use kit::process::{Cluster, Release, etcdctl_binary};
use kit::scrape::Scrape;
use kit::tool::Outcome;

use crate::load::{Load, verify, verify_at};
use crate::query::{WAIT, ctl, member_id, retry_rpc, wait_for_metric};
use crate::{TIMEOUT, corestone, run_exclusively};

const NAME: &str = "events";
const ALL: [usize; 3] = [0, 1, 2];
const WRITES: usize = 20;
const FLAGS: &[&str] = &["--heartbeat-interval=50", "--election-timeout=500"];

fn keyspace_urls(cluster: &Cluster, members: &[usize]) -> Vec<String> {
    members.iter().map(|&member| cluster.members()[member].keyspace_url()).collect()
}

/// The names in a directory that begin with `prefix`, sorted.
fn names_in(directory: PathBuf, prefix: &str) -> Vec<String> {
    let entries = directory.read_dir().into_iter().flatten();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name.starts_with(prefix)).collect();
    names.sort();
    names
}

#[test]
fn a_cluster_of_release_0_1_0_gains_backs_up_restores_and_drops_a_keyspace() {
    let (Some(previous), Some(etcdctl)) = (Release::named("0.1.0").binary(), etcdctl_binary("3.7"))
    else {
        return;
    };
    let _guard = run_exclusively();
    let mut cluster = Cluster::unstarted(&corestone(), 3, &[FLAGS, &["--cores=2"]].concat());
    cluster.use_tmpfs();
    ALL.iter().for_each(|number| cluster.member(*number).set_binary(Some(&previous)));
    cluster.bootstrap().unwrap();
    let default_load = Load::start(&ALL.map(|number| cluster.client_url(number)), Vec::new());
    for number in ALL {
        default_load.wait_for_new(WRITES);
        let member = cluster.member(number);
        member.terminate();
        member.set_binary(None);
        member.add_keyspace(NAME);
        member.restart();
        assert!(member.log().contains("names a keyspace that this member does not know"));
        assert_eq!(names_in(member.data_directory(), "wal-"), ["wal-0"]);
    }
    let refusal = ctl(cluster.member(0)).run("keyspace create events").result().unwrap_err();
    assert!(refusal.contains("cluster version"), "{refusal}");
    ctl(cluster.member(0)).ok("cluster upgrade");
    wait_for_metric(&cluster.client_url(1), "corestone_cluster_version", 3);
    ctl(cluster.member(1)).ok("keyspace create events");

    let urls = keyspace_urls(&cluster, &ALL);
    let etcdctl = |url: &str, words: &[&str]| {
        let flags = ["--endpoints", url, "--command-timeout=30s"];
        Outcome::checked(Command::new(&etcdctl).args(flags).args(words)).succeeds().stdout
    };
    etcdctl(&urls[0], &["put", "by-etcdctl", "1"]);
    ctl(cluster.member(1)).ok("--keyspace events put by-ctl 2");
    let both = "by-ctl\n2\nby-etcdctl\n1\n";
    assert_eq!(etcdctl(&urls[2], &["get", "--prefix", "by-"]), both);
    assert_eq!(ctl(cluster.member(0)).ok("get --prefix by-"), "");
    let load = Load::start(&urls, Vec::new());
    for number in ALL {
        load.wait_for_new(WRITES);
        cluster.member(number).kill();
        load.wait_for_new(WRITES);
        cluster.member(number).restart();
    }
    verify_at(&urls, &load.stop());

    let backup = cluster.member(0).data_directory().with_file_name("events.db");
    let backup = backup.to_str().unwrap();
    let contents =
        ctl(cluster.member(0)).ok("--keyspace events get --from-key a --write-out=fields");
    ctl(cluster.member(0)).ok(&format!("--keyspace events snapshot save {backup}"));
    ctl(cluster.member(1)).ok(&format!("keyspace restore copy {backup}"));
    ctl(cluster.member(2)).ok("keyspace drop events --yes");
    for member in cluster.members() {
        // The lines before the first key are the response's header.
        let keys = |output: &str| output[output.find("\"Key\"").unwrap()..].to_owned();
        let restored = ctl(member).ok("--keyspace copy get --from-key a --write-out=fields");
        assert_eq!(keys(&restored), keys(&contents));
        let page_files = || names_in(member.data_directory().join("groups"), "");
        WAIT.until("the dropped keyspace's files are gone", || page_files().len() == 1);
    }
    assert!(!ctl(cluster.member(2)).ok("keyspace list").contains(NAME));
    verify(&cluster, &ALL, &default_load.stop());
}

#[test]
fn members_restart_with_other_numbers_of_cores_under_load() {
    let _guard = run_exclusively();
    let mut cluster = Cluster::unstarted(&corestone(), 3, FLAGS);
    let mut wal_bases = ALL.map(|number| cluster.member(number).data_directory());
    wal_bases[2].set_file_name("wals");
    cluster.member(2).add_flag(&format!("--wal-dir={}", wal_bases[2].display()));
    ALL.iter().for_each(|at| cluster.member(*at).add_flag(&format!("--cores={}", at + 1)));
    cluster.bootstrap().unwrap();
    ctl(cluster.member(0)).ok("keyspace create events");
    ctl(cluster.member(0)).ok("keyspace create parts --shards 3");
    (0..8).for_each(|key| _ = ctl(cluster.member(0)).ok(&format!("--keyspace parts put k{key} v")));
    let parts = ctl(cluster.member(0)).ok("--keyspace parts get --prefix k");
    assert_eq!(parts.lines().count(), 16);
    let urls = keyspace_urls(&cluster, &ALL);
    let load = Load::start(&urls, Vec::new());
    for (number, cores) in [(0, 3), (1, 1), (2, 2)] {
        let member = cluster.member(number);
        member.kill();
        member.add_keyspace(NAME);
        member.add_flag(&format!("--cores={cores}"));
        member.restart();
        assert!(member.log().contains("moved keyspaces between WALs"));
        let mut wals = names_in(wal_bases[number].clone(), "wal-");
        wals.retain(|name| !name.ends_with(".begun"));
        assert_eq!(wals, (0..cores).map(|host| format!("wal-{host}")).collect::<Vec<_>>());
        load.wait_for_new(WRITES);
    }
    verify_at(&urls, &load.stop());
    for member in cluster.members() {
        assert_eq!(ctl(member).ok("--keyspace parts get --prefix k"), parts);
        assert!(!member.log().contains("cannot open a keyspace"));
        assert!(!member.log().contains("older than a peer remembers"));
    }

    // Without one of its WALs, a member would forget the votes of that WAL's groups.
    let member = cluster.member(2);
    member.terminate();
    assert!(!member.log().contains("shutdown did not finish"));
    std::fs::remove_dir_all(wal_bases[2].join("wal-1")).unwrap();
    let refusal = format!("{:?}", member.try_restart().unwrap_err());
    assert!(refusal.contains("the log of this member is missing"), "{refusal}");
}

#[test]
fn the_port_of_a_keyspace_lists_no_url_of_a_member_without_such_a_port() {
    let _guard = run_exclusively();
    let mut cluster = Cluster::start(&corestone(), 3, &["--cores=2"]);
    ctl(cluster.member(0)).ok("keyspace create events");
    for number in [0, 1] {
        cluster.member(number).terminate();
        cluster.member(number).add_keyspace(NAME);
        cluster.member(number).restart();
    }
    // A member serves a keyspace once it has published its URLs there.
    for member in cluster.members() {
        ctl(member).ok("--keyspace events get key");
    }
    let urls = keyspace_urls(&cluster, &[0, 1]);
    let listed = retry_rpc(&urls[0], "Cluster.MemberList", "linearizable: true");
    assert_eq!(list(&listed, "members").len(), 3);
    let listed = format!("{listed:?}");
    assert!(urls.iter().all(|url| listed.contains(url)), "{listed}");
    assert!(ALL.iter().all(|it| !listed.contains(&cluster.client_url(*it))), "{listed}");
    let by_name = ctl(cluster.member(0)).ok("--keyspace events member list");
    assert!(by_name.contains(&cluster.client_url(2)), "{by_name}");
}

/// The flag would make a fixed keyspace on each of these members, if the name were not in the catalog.
#[test]
fn a_keyspace_with_a_port_follows_the_members_and_is_forced_with_them() {
    let _guard = run_exclusively();
    let mut cluster = Cluster::start(&corestone(), 1, &[FLAGS, &["--cores=2"]].concat());
    ctl(cluster.member(0)).ok("keyspace create events");
    ctl(cluster.member(0)).ok("keyspace create parts --shards 4");
    cluster.member(0).kill();
    cluster.member(0).add_keyspace(NAME);
    cluster.member(0).restart();
    let load = Load::start(&keyspace_urls(&cluster, &[0]), Vec::new());
    let has_voters = |cluster: &Cluster, count: usize| {
        let members = retry_rpc(&cluster.members()[0].keyspace_url(), "Cluster.MemberList", "");
        let members = list(&members, "members");
        members.len() == count
            && members.iter().all(|it| value(it, "isLearner").as_bool() == Some(false))
    };
    for present in [&ALL[..1], &ALL[..2]] {
        let mut candidate = cluster.candidate();
        candidate.add_keyspace(NAME);
        let added = format!("peerURLs: {:?}", candidate.peer_url());
        retry_rpc(&cluster.client_url(0), "Cluster.MemberAdd", &added);
        let joiner = cluster.join(present, candidate);
        cluster.member(joiner).wait_until_ready().unwrap();
        load.wait_for_new(WRITES);
        WAIT.until("the new member votes", || has_voters(&cluster, joiner + 1));
    }
    // The first member must ask its peers about a keyspace that was created while it was down.
    cluster.member(0).terminate();
    retry_rpc(&cluster.client_url(1), "KV.Put", r#"key: "has a leader""#);
    ctl(cluster.member(1)).ok("keyspace create events-late");
    let first = cluster.member(0);
    let ports = format!("events={},events-late=http://127.0.0.1:0", first.keyspace_url());
    first.add_flag(&format!("--listen-keyspace-urls={ports}"));
    first.restart();
    assert!(!first.log().contains("no other member responded"));
    let removed = format!("ID: {}", member_id(&cluster.client_url(2)));
    retry_rpc(&cluster.client_url(0), "Cluster.MemberRemove", &removed);
    let member = cluster.member(2);
    assert!(member.wait_for_exit(TIMEOUT).is_some(), "it still runs:\n{}", member.log().tail(10));
    WAIT.until("the removed member is gone", || has_voters(&cluster, 2));
    load.wait_for_new(WRITES);
    let records = load.stop();
    verify_at(&keyspace_urls(&cluster, &[0, 1]), &records);
    for member in cluster.members() {
        assert_eq!(names_in(member.data_directory(), NAME), [""; 0], "a fixed keyspace was made");
    }

    // The operator may stop a forced member as soon as it is ready.
    (0..2).for_each(|number| cluster.member(number).kill());
    let survivor = cluster.member(1);
    survivor.add_flag("--force-new-cluster=true");
    survivor.restart();
    survivor.kill();
    survivor.add_flag("--force-new-cluster=false");
    survivor.restart();
    verify_at(&[survivor.keyspace_url()], &records);
    assert_eq!(ctl(survivor).ok("--keyspace parts get --prefix k"), "");
}

#[test]
fn a_member_that_stops_spreads_its_groups() {
    const LED: &str = "corestone_keyspace_is_leader";
    let _guard = run_exclusively();
    let mut cluster = crate::three_members_on_tmpfs();
    ctl(cluster.member(0)).ok("keyspace create wide --shards=24");
    let urls = ALL.map(|number| cluster.client_url(number));
    for url in &urls {
        Scrape::wait_until(url, LED, |groups| groups == 8.0);
        Scrape::wait_for(url, "corestone_hosted_groups_quiescent", 24.0);
    }
    cluster.member(0).terminate();
    let led = WAIT.until("a leader for each group", || {
        Some([1, 2].map(|it| Scrape::of(&urls[it]).sum(LED))).filter(|it| it[0] + it[1] == 24.0)
    });
    assert_eq!(led, [12.0; 2]);
}
