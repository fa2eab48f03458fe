//! Upgrades three members from each release, one at a time and under writes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use engine::page::map::PAGE_SIZE_BYTES;
use engine::page::meta::{Meta, choose_meta};
use kit::fields::{id, list, number, text};
use kit::process::{Cluster, Member, Release};

use crate::formats::{CLUSTER_VERSION, NEWEST};
use crate::load::{Load, verify};
use crate::query::{
    WAIT, assert_same_hash, ctl, leader, member_id, retry_rpc, rpc, wait_for_metric,
};
use crate::{TIMEOUT, corestone, run_exclusively};

const ALL: [usize; 3] = [0, 1, 2];
const WRITES: usize = 100;
/// The first cluster version with created keyspaces.
const KEYSPACES_VERSION: u64 = 3;
const SHARDS: usize = 2;
/// Values that are stored inline, packed, and in an overflow run.
const VALUE_SIZES_BYTES: [usize; 3] = [10, 1_100, 20_000];

#[test]
fn three_members_upgrade_from_the_last_release() {
    upgrade_from(Release::last());
}

#[test]
fn three_members_upgrade_from_each_earlier_release() {
    Release::all().into_iter().filter(|it| *it != Release::last()).for_each(upgrade_from);
}

fn upgrade_from(release: Release) {
    let Some(older) = release.binary() else { return };
    let _guard = run_exclusively();
    let is_switching = release.cluster_version < NEWEST;
    let mut rollout = Rollout::start(release, &older);

    rollout.restart_as(0, None);
    rollout.use_mixed_cluster();
    rollout.restart_as(1, None);
    rollout.use_mixed_cluster();
    let status = ctl(rollout.cluster.member(0)).ok("endpoint status --cluster");
    let count = |ending: String| status.lines().filter(|line| line.ends_with(&ending)).count();
    let (name, version) = (reported_name(release), release.cluster_version);
    assert_eq!(count(format!(", {name}, {version}, {version}")), 1, "{status}");
    assert_eq!(count(format!(", {}, {version}, {NEWEST}", shard::config::RELEASE)), 2, "{status}");
    if is_switching {
        let refusal = ctl(rollout.cluster.member(0)).run("cluster upgrade").result().unwrap_err();
        assert!(refusal.contains("runs an older release"), "{refusal}");
    }
    rollout.restart_as(2, None);
    // Until the version switch, a member can go back.
    rollout.restart_as(1, Some(&older));
    rollout.restart_as(1, None);
    ctl(rollout.cluster.member(2)).ok("cluster upgrade");
    rollout.urls.iter().for_each(|url| wait_for_metric(url, CLUSTER_VERSION, NEWEST));
    rollout.wait_for_writes();

    if is_switching {
        // The release now refuses to start, and leaves the directory intact.
        let member = rollout.cluster.member(1);
        member.kill();
        assert_no_complaints(member);
        member.set_binary(Some(&older));
        member.spawn();
        assert!(member.wait_for_exit(TIMEOUT).is_some_and(|status| !status.success()));
        member.set_binary(None);
        member.restart();
        rollout.wait_for_writes();
    }
    rollout.compare_stores();
    let lease = retry_rpc(&rollout.urls[1], "Lease.LeaseTimeToLive", "ID: 7");
    assert_eq!(number(&lease, "grantedTTL"), 600);
    verify(&rollout.cluster, &ALL, &rollout.load.take().unwrap().stop());
}

/// Release 0.2.1 has the version number of its predecessor.
fn reported_name(release: Release) -> &'static str {
    if release.name == "0.2.1" { "0.2.0" } else { release.name }
}

/// A cluster under writes. It is upgraded in the order of its members.
struct Rollout {
    cluster: Cluster,
    urls: Vec<String>,
    /// Absent only while the stores are compared.
    load: Option<Load>,
    older: PathBuf,
    has_keyspaces: bool,
}

impl Rollout {
    fn start(release: Release, older: &Path) -> Rollout {
        let mut cluster = Cluster::unstarted(&corestone(), 3, &["--cores=2"]);
        ALL.iter().for_each(|number| cluster.member(*number).set_binary(Some(older)));
        cluster.bootstrap().unwrap();
        let urls = ALL.map(|number| cluster.client_url(number)).to_vec();
        retry_rpc(&urls[0], "Lease.LeaseGrant", "ID: 7 TTL: 600");
        let has_keyspaces = KEYSPACES_VERSION <= release.cluster_version;
        if has_keyspaces {
            ctl(cluster.member(0)).ok(&format!("keyspace create parts --shards={SHARDS}"));
        }
        let load = Some(Load::start(&urls, Vec::new()));
        let rollout = Rollout { cluster, urls, load, older: older.to_owned(), has_keyspaces };
        rollout.wait_for_writes();
        rollout
    }

    fn wait_for_writes(&self) {
        self.load.as_ref().unwrap().wait_for_new(WRITES);
    }

    /// Restarts a member with another binary, or with this tree's, while the others take writes.
    fn restart_as(&mut self, number: usize, binary: Option<&Path>) {
        let member = self.cluster.member(number);
        // Cover both a crash and a clean stop.
        if number == 0 {
            member.kill();
        } else {
            member.terminate();
        }
        assert_no_complaints(member);
        member.set_binary(binary);
        self.wait_for_writes();
        self.cluster.member(number).restart();
        self.wait_for_writes();
    }

    /// Makes each release send its kinds of peer message to the other, as leader and as follower.
    fn use_mixed_cluster(&mut self) {
        let older = self.older.clone();
        for (next_leader, learner_binary) in [(0, Some(older.as_path())), (2, None)] {
            let target = format!("targetID: {}", member_id(&self.urls[next_leader]));
            WAIT.until("the leadership moves", || {
                let url = &self.urls[leader(&self.cluster, &ALL)];
                rpc(url, "Maintenance.MoveLeader", &target).map(drop)
            });
            self.wait_for_writes();
            ALL.iter().for_each(|number| self.use_member(*number));
            self.seed_learner(learner_binary);
            self.compare_stores();
        }
    }

    fn use_member(&self, at: usize) {
        let (url, next_url) = (&self.urls[at], &self.urls[(at + 1) % ALL.len()]);
        for size_bytes in VALUE_SIZES_BYTES {
            let (key, value) =
                (format!(r#"key: "v{size_bytes}""#), at.to_string().repeat(size_bytes));
            retry_rpc(url, "KV.Put", &format!(r#"{key} value: "{value}" lease: 7"#));
            assert!(
                text(&list(&retry_rpc(next_url, "KV.Range", &key), "kvs")[0], "value") == value
            );
        }
        let deleted = retry_rpc(url, "KV.DeleteRange", r#"key: "v10""#);
        let revision = number(&deleted, "header.revision");
        retry_rpc(url, "KV.Compact", &format!("revision: {revision} physical: true"));
        assert_eq!(number(&retry_rpc(url, "Lease.LeaseKeepAlive", "ID: 7"), "TTL"), 600);
        let lease = retry_rpc(url, "Lease.LeaseTimeToLive", "ID: 7 keys: true");
        assert_eq!(number(&lease, "grantedTTL"), 600);

        let member = &self.cluster.members()[at];
        let backup = member.data_directory().with_file_name(format!("{revision}.db"));
        if self.has_keyspaces {
            ctl(member).ok(&format!("snapshot save {}", backup.display()));
            ctl(&self.cluster.members()[0]).ok("cluster check --wait 30s");
            for key in 0..2 * SHARDS {
                ctl(member).ok(&format!("--keyspace parts put k{key} {revision}"));
            }
            let values = ctl(member).ok("--keyspace parts get --prefix k --print-value-only");
            assert_eq!(values, format!("{revision}\n").repeat(2 * SHARDS));
        }
    }

    /// Adds a member, which starts from a snapshot, compares it with the others, and removes it.
    fn seed_learner(&mut self, binary: Option<&Path>) {
        let mut candidate = self.cluster.candidate();
        candidate.set_binary(binary);
        let add = format!("peerURLs: {:?} isLearner: true", candidate.peer_url());
        let id = id(&retry_rpc(&self.urls[0], "Cluster.MemberAdd", &add), "member.ID");
        // The learner asks any member for the list, which must have it.
        self.urls.iter().for_each(|url| drop(retry_rpc(url, "KV.Range", r#"key: "any""#)));
        let learner = self.cluster.join(&ALL, candidate);
        self.cluster.member(learner).wait_until_ready().unwrap();
        let read = r#"key: "v1100" serializable: true"#;
        let found = |url: &str| list(&retry_rpc(url, "KV.Range", read), "kvs");
        let (url, expected) = (self.cluster.client_url(learner), found(&self.urls[0]));
        WAIT.until("the learner catches up", || found(&url) == expected);
        retry_rpc(&self.urls[0], "Cluster.MemberRemove", &format!("ID: {id}"));
        self.cluster.member(learner).kill();
    }

    /// Pauses the writes, and compares every member's keys, history and pages.
    fn compare_stores(&mut self) {
        self.cluster.members().iter().for_each(assert_no_complaints);
        // Once the writes have stopped, lease ticks raise this index but cause no checkpoint.
        let status = retry_rpc(&self.urls[0], "Maintenance.Status", "");
        let applied_index = id(&status, "raftAppliedIndex");
        self.wait_for_writes();
        let records = self.load.take().unwrap().stop();
        verify(&self.cluster, &ALL, &records);
        assert_same_hash(&self.cluster, &ALL);
        // An idle group takes a checkpoint, whose meta page depends on every other page.
        WAIT.until("the members' checkpoints are equal", || {
            let all = ALL.map(|number| newest_checkpoints(&self.cluster.members()[number]));
            let is_current = |meta: &Meta| applied_index <= meta.applied_index;
            let is_equal = all[0].get("default.pages").is_some_and(is_current)
                && all[0].len() == 1 + if self.has_keyspaces { SHARDS } else { 0 }
                && all.iter().all(|checkpoints| *checkpoints == all[0]);
            is_equal.then_some(()).ok_or(all)
        });
        self.cluster.members().iter().for_each(assert_no_complaints);
        self.load = Some(Load::start(&self.urls, records));
    }
}

/// The meta page of each page file that has one, by the file's name.
fn newest_checkpoints(member: &Member) -> BTreeMap<String, Meta> {
    let directories = [member.data_directory(), member.data_directory().join("groups")];
    let entries = directories.iter().flat_map(|it| it.read_dir().into_iter().flatten());
    let newest = |entry: std::fs::DirEntry| {
        let name = entry.file_name().into_string().ok().filter(|it| it.ends_with(".pages"))?;
        let mut slots = [0; 2 * PAGE_SIZE_BYTES];
        File::open(entry.path()).and_then(|mut file| file.read_exact(&mut slots)).ok()?;
        let (first, second) = slots.split_at(PAGE_SIZE_BYTES);
        Some((name, choose_meta(first, second).ok()??))
    };
    entries.flatten().filter_map(newest).collect()
}

/// Members overcome these faults by reconnecting or by fetching a snapshot, so only their logs show them.
fn assert_no_complaints(member: &Member) {
    for complaint in ["protocol error", "data inconsistency", "older than a peer remembers"] {
        let log = member.log();
        assert!(!log.contains(complaint), "{}: {complaint}\n{}", member.name(), log.tail(20));
    }
}
