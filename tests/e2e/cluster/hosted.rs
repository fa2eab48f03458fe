//! Tests the life of keyspaces that are created at run time, whose Raft groups are *hosted*: their ports,
//! restarts with other numbers of cores, and changes of membership.

use std::path::PathBuf;
use std::process::Command;

use kit::fields::{list, value};
use kit::process::{Cluster, Member, etcdctl_binary};
use kit::scrape::Scrape;
use kit::tool::{Outcome, Tool};

use crate::load::{Load, verify, verify_at};
use crate::query::{WAIT, ctl, member_id, retry_rpc, rpc};
use crate::{TIMEOUT, corestone, run_exclusively};

const NAME: &str = "events";
const ALL: [usize; 3] = [0, 1, 2];
const NO_KEYSPACE: &str = "the keyspace of this port does not exist";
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
fn a_new_cluster_creates_the_keyspace_of_a_port_once() {
    let _guard = run_exclusively();
    let mut cluster = Cluster::unstarted(&corestone(), 3, &["--cores=1"]);
    ALL.iter().for_each(|number| cluster.member(*number).add_keyspace(NAME));
    cluster.bootstrap().unwrap();
    let ports = Vec::from_iter(keyspace_urls(&cluster, &ALL).iter().map(|url| Tool::ctl_at(url)));
    ports[0].ok("put key value");
    assert_eq!(ports[1].ok("get key"), "key\nvalue\n");
    assert_eq!(ctl(cluster.member(2)).ok("--keyspace events get key"), "key\nvalue\n");
    assert_eq!(ctl(cluster.member(2)).ok("get key"), "");
    ctl(cluster.member(0)).ok("keyspace drop events --yes");
    ALL.iter().for_each(|number| cluster.member(*number).kill());
    cluster.bootstrap().unwrap();
    assert!(!ctl(cluster.member(1)).ok("keyspace list").contains(NAME));
    ports[1].run("put key value").fails_with(NO_KEYSPACE);
}

/// After a disaster, the default keyspace is restored first, and the member starts with its usual flags.
#[test]
fn the_port_of_a_restored_member_serves_nothing_until_its_keyspace_is_restored() {
    let _guard = run_exclusively();
    let mut member = Member::unstarted(&corestone(), &["--bcrypt-cost=4"]);
    member.add_keyspace(NAME);
    member.restart();
    let (main, port) = (ctl(&member), Tool::ctl_at(&member.keyspace_url()));
    let data = member.data_directory().display().to_string();
    for (tool, name) in [(&port, NAME), (&main, "default")] {
        let save = format!("--user=root:{name} snapshot save {data}.{name}");
        let add = format!("user add root:{name}");
        for words in ["put card 4111", &add, "user grant-role root root", "auth enable", &save] {
            tool.ok(words);
        }
    }
    member.kill();
    std::fs::remove_dir_all(&data).unwrap();
    let peer = member.peer_url();
    let flags = format!("--data-dir={data} --initial-advertise-peer-urls={peer}");
    Tool::corestone().ok(&format!("snapshot restore {data}.default {flags}"));
    member.restart();
    for words in ["put stranger x", "--user=root:events get card"] {
        port.run(words).fails_with(NO_KEYSPACE);
    }
    let refusal = rpc(&member.keyspace_url(), "KV.Range", r#"key: "card""#).unwrap_err();
    assert!(format!("{refusal:?}").contains(NO_KEYSPACE), "{refusal:?}");
    main.ok(&format!("--user=root:default keyspace restore events {data}.events"));
    assert_eq!(port.ok("--user=root:events get card"), "card\n4111\n");
    port.run("put stranger x").fails_with("user name is empty");
}

#[test]
fn an_existing_cluster_gains_backs_up_restores_and_drops_a_keyspace() {
    let Some(etcdctl) = etcdctl_binary("3.7") else { return };
    let _guard = run_exclusively();
    let mut cluster = Cluster::unstarted(&corestone(), 3, &[FLAGS, &["--cores=2"]].concat());
    cluster.use_tmpfs();
    cluster.bootstrap().unwrap();
    let default_load = Load::start(&ALL.map(|number| cluster.client_url(number)), Vec::new());
    for number in ALL {
        default_load.wait_for_new(WRITES);
        let member = cluster.member(number);
        member.terminate();
        member.add_keyspace(NAME);
        member.restart();
        Tool::ctl_at(&member.keyspace_url()).run("get key").fails_with(NO_KEYSPACE);
        assert_eq!(names_in(member.data_directory(), "wal-"), ["wal-0"]);
    }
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
