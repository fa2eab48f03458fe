//! Upgrades three members from the last release, one at a time and under writes, and takes them back. The
//! last release runs on the recording of an earlier one to give a cluster at a lower cluster version.

use std::path::{Path, PathBuf};

use kit::fields::{id, list, number, text};
use kit::namespace::Namespace;
use kit::process::Release;

use crate::formats::{NEWEST, SERVED_MIN};
use crate::load::{Load, Record, verify_at};
use crate::query::{WAIT, assert_same_hash, ctl, leader, member_id, retry_rpc, rpc};
use crate::recording::{ALL, FIXED, Group, Recording, assert_no_complaints};
use crate::run_exclusively;

const WRITES: usize = 30;
/// Values that are stored inline, packed, and in an overflow run.
const VALUE_SIZES_BYTES: [usize; 3] = [10, 1_100, 20_000];
const QUOTA_BYTES: usize = 4_000_000;
const FILLER_BYTES: usize = 500_000;

/// A recording, and the cluster version that it is at.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Origin(&'static str, u64);

const ORIGINS: [Origin; 4] =
    [Origin("0.1.0", 1), Origin("0.2.0", 4), Origin("0.2.3", 13), Origin("0.2.4", 14)];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Trouble {
    None,
    DeadMember,
    NoSpace,
}

/// Each trouble once, and each cluster version that is raised.
const SAMPLE: [(Origin, Trouble); 3] = [
    (ORIGINS[0], Trouble::None),
    (ORIGINS[1], Trouble::DeadMember),
    (ORIGINS[2], Trouble::NoSpace),
];

#[test]
fn three_members_upgrade_from_the_last_release() {
    let _guard = run_exclusively();
    let Some((namespace, older)) = prepare() else { return };
    let release = Release::last();
    let origin = Origin(release.name, release.cluster_version);
    let mut rollout = Rollout::start(&namespace, &older, origin, &[]);
    retry_rpc(&rollout.urls[0], "Lease.LeaseGrant", "ID: 7 TTL: 600");

    rollout.restart_as(0, None);
    rollout.use_mixed_cluster();
    rollout.restart_as(1, None);
    rollout.use_mixed_cluster();
    let status = ctl(rollout.recording.cluster.member(0)).ok("endpoint status --cluster");
    let count = |ending: String| status.lines().filter(|line| line.ends_with(&ending)).count();
    let Origin(name, version) = origin;
    assert_eq!(count(format!(", {name}, {version}, {version}")), 1, "{status}");
    assert_eq!(count(format!(", {}, {version}, {NEWEST}", shard::config::RELEASE)), 2, "{status}");
    rollout.restart_as(2, None);
    rollout.go_back();
    let lease = retry_rpc(&rollout.urls[1], "Lease.LeaseTimeToLive", "ID: 7");
    assert_eq!(number(&lease, "grantedTTL"), 600);
}

#[test]
fn three_members_upgrade_from_lower_cluster_versions() {
    upgrade_each(SAMPLE);
}

#[test]
fn three_members_upgrade_from_each_cluster_version_in_each_trouble() {
    let troubles = [Trouble::None, Trouble::DeadMember, Trouble::NoSpace];
    let all = ORIGINS.into_iter().flat_map(|origin| troubles.map(|trouble| (origin, trouble)));
    upgrade_each(all.filter(|case| !SAMPLE.contains(case)));
}

/// The namespace and the last release's program, in the process that runs the test.
pub fn prepare() -> Option<(Namespace, PathBuf)> {
    let older = Release::last().binary()?;
    Some((Namespace::enter()?, older))
}

fn upgrade_each(cases: impl IntoIterator<Item = (Origin, Trouble)>) {
    let _guard = run_exclusively();
    let Some((namespace, older)) = prepare() else { return };
    for (origin, trouble) in cases {
        eprintln!("{origin:?} with the trouble {trouble:?}");
        let quota = format!("--quota-backend-bytes={QUOTA_BYTES}");
        let flags = if trouble == Trouble::NoSpace { vec![&quota[..]] } else { Vec::new() };
        let mut rollout = Rollout::start(&namespace, &older, origin, &flags);
        match trouble {
            Trouble::None => rollout.upgrade(),
            Trouble::DeadMember => rollout.upgrade_beside_a_dead_member(),
            Trouble::NoSpace => rollout.upgrade_full_stores(),
        }
        rollout.go_back();
    }
}

/// A cluster under writes. It is upgraded in the order of its members.
struct Rollout {
    recording: Recording,
    urls: Vec<String>,
    older: PathBuf,
    /// The members that run.
    alive: Vec<usize>,
    /// The writers of the default keyspace and of the fixed one, unless they are paused.
    loads: Vec<Load>,
    /// What those writers had written at their last pause.
    records: [Vec<Record>; 2],
    /// The number of keys that `wait_for_writes` has put in each group.
    steps: usize,
}

impl Rollout {
    fn start(namespace: &Namespace, older: &Path, origin: Origin, flags: &[&str]) -> Rollout {
        let mut recording = Recording::unpack(namespace, origin.0);
        for number in ALL {
            let member = recording.cluster.member(number);
            member.set_binary(Some(older));
            flags.iter().for_each(|flag| member.add_flag(flag));
        }
        recording.start(&ALL);
        let mut rollout = Rollout {
            urls: ALL.map(|number| recording.cluster.client_url(number)).to_vec(),
            recording,
            older: older.to_owned(),
            alive: ALL.to_vec(),
            loads: Vec::new(),
            records: Default::default(),
            steps: 0,
        };
        rollout.resume_writes();
        rollout.recording.wait_for_version(&ALL, origin.1);
        rollout
    }

    fn upgrade(&mut self) {
        for number in self.alive.clone() {
            self.restart_as(number, None);
            // The last release supports that version, so the first new member raises it.
            self.recording.wait_for_version(&self.alive, SERVED_MIN);
        }
    }

    fn upgrade_beside_a_dead_member(&mut self) {
        self.pause_writes();
        let dead = self.alive.pop().unwrap();
        self.recording.cluster.member(dead).kill();
        self.resume_writes();
        self.upgrade();

        // It returns with a store from before the switch.
        self.pause_writes();
        self.recording.cluster.member(dead).set_binary(None);
        self.recording.start(&[dead]);
        self.alive.push(dead);
        self.resume_writes();
    }

    /// Upgrades while every group has the NOSPACE alarm, under which the only writes are deletions.
    fn upgrade_full_stores(&mut self) {
        self.pause_writes();
        let filler = "x".repeat(FILLER_BYTES);
        self.recording.for_each(&[0], |group, member| {
            let put = |number| format!("put {}{number} < {filler}", group.key("filler"));
            let mut outcomes = (0..2 * QUOTA_BYTES / FILLER_BYTES)
                .map(|number| group.ctl(member).run(&put(number)));
            outcomes.find(|it| !it.is_success()).unwrap().fails_with("space exceeded");
        });
        for number in ALL {
            self.restart_as(number, None);
            self.recording.wait_for_version(&ALL, SERVED_MIN);
            self.recording.for_each(&[number], |group, member| {
                group.assert_acknowledged(member);
                group.ctl(member).fails(&format!("put {} v", group.key("no")), 1, "space exceeded");
                let delete = format!("del {}{number}", group.key("filler"));
                assert_eq!(group.ctl(member).ok(&delete), "1\n");
            });
        }
        self.recording.for_each(&[0], |group, member| {
            let (ctl, client) = (group.ctl(member), group.client(member));
            let fillers = format!("--prefix {}", group.key("filler"));
            let left = ctl.ok(&format!("get --keys-only {fillers}"));
            assert!(ALL.iter().all(|it| !left.contains(&format!("/{it}\n"))), "{left}");
            ctl.ok(&format!("del {fillers}"));
            client.compact(client.state().revision);
            ctl.ok("alarm disarm");
        });
        self.resume_writes();
    }

    /// Checks the upgraded cluster, takes each member back to the last release, and checks it again.
    fn go_back(&mut self) {
        self.compare_stores();
        let older = self.older.clone();
        ALL.into_iter().for_each(|number| self.restart_as(number, Some(&older)));
        self.compare_stores();
        self.pause_writes();
    }

    /// Restarts a member with another binary, or with this tree's, while the others take writes.
    fn restart_as(&mut self, number: usize, binary: Option<&Path>) {
        let member = self.recording.cluster.member(number);
        // Cover both a crash and a clean stop.
        if number == 0 {
            member.kill();
        } else {
            member.terminate();
        }
        assert_no_complaints(member);
        member.set_binary(binary);
        let has_quorum = self.alive.len() == ALL.len();
        if has_quorum {
            self.wait_for_writes(self.alive[(number + 1) % ALL.len()]);
        }
        self.recording.start(&[number]);
        self.wait_for_writes(number);
    }

    /// The URLs of the default keyspace and of the fixed one at the members that run.
    fn urls_of_loads(&self) -> [Vec<String>; 2] {
        let members = || self.alive.iter().map(|it| &self.recording.cluster.members()[*it]);
        [
            members().map(|it| it.client_url()).collect(),
            members().map(|it| it.keyspace_url()).collect(),
        ]
    }

    fn resume_writes(&mut self) {
        let start = |(urls, records): (Vec<String>, &Vec<Record>)| {
            // A dead member's writer moves to another member.
            let urls: Vec<_> = urls.into_iter().cycle().take(ALL.len()).collect();
            Load::start(&urls, records.clone())
        };
        self.loads = self.urls_of_loads().into_iter().zip(&self.records).map(start).collect();
        self.wait_for_writes(0);
    }

    /// Stops the writers, and asserts that each member has every acknowledged write.
    fn pause_writes(&mut self) {
        for (records, load) in self.records.iter_mut().zip(self.loads.drain(..)) {
            *records = load.stop();
        }
        for (urls, records) in self.urls_of_loads().iter().zip(&self.records) {
            verify_at(urls, records);
        }
        self.recording.for_each(&self.alive, |group, member| {
            group.assert_acknowledged(member);
            let keys = group.client(member).state().keys;
            for step in 0..self.steps {
                let has_put = keys.contains_key(step_key(group, step).as_bytes());
                assert!(has_put, "{} lacks the put of step {step}", group.name);
            }
        });
    }

    /// Unless the writes are paused, waits for the writers, and puts a key in each group through a member.
    fn wait_for_writes(&mut self, through: usize) {
        if self.loads.is_empty() {
            return;
        }
        self.loads.iter().for_each(|load| load.wait_for_new(WRITES));
        self.recording.for_each(&[through], |group, member| {
            // Below cluster version 11, `ctl` does not repeat a put whose leader has gone.
            group.ctl(member).wait_for(&format!("put {} v", step_key(group, self.steps)), "OK\n");
        });
        self.steps += 1;
    }

    /// Pauses the writes, and compares every member's keys, history and pages.
    fn compare_stores(&mut self) {
        self.pause_writes();
        self.recording.wait_for_version(&ALL, SERVED_MIN);
        assert_same_hash(&self.recording.cluster, &ALL);
        self.recording.assert_equal_stores(&ALL);
        self.resume_writes();
    }

    /// Makes each release send its kinds of peer message to the other, as leader and as follower.
    fn use_mixed_cluster(&mut self) {
        let older = self.older.clone();
        for (next_leader, learner_binary) in [(0, Some(older.as_path())), (2, None)] {
            let target = format!("targetID: {}", member_id(&self.urls[next_leader]));
            WAIT.until("the leadership moves", || {
                let url = &self.urls[leader(&self.recording.cluster, &ALL)];
                rpc(url, "Maintenance.MoveLeader", &target).map(drop)
            });
            for number in ALL {
                self.wait_for_writes(number);
                self.use_member(number);
            }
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

        let members = self.recording.cluster.members();
        let backup = members[at].data_directory().with_file_name(format!("{revision}.db"));
        ctl(&members[at]).ok(&format!("snapshot save {}", backup.display()));
        ctl(&members[0]).ok("cluster check --wait 30s");
        for key in 0..4 {
            ctl(&members[at]).ok(&format!("--keyspace parts put k{key} {revision}"));
        }
        let values = ctl(&members[at]).ok("--keyspace parts get --prefix k --print-value-only");
        assert_eq!(values, format!("{revision}\n").repeat(4));
    }

    /// Adds a member, which starts from a snapshot, compares it with the others, and removes it.
    fn seed_learner(&mut self, binary: Option<&Path>) {
        let cluster = &mut self.recording.cluster;
        let mut candidate = cluster.candidate();
        candidate.set_binary(binary);
        candidate.add_keyspace(FIXED);
        let add = format!("peerURLs: {:?} isLearner: true", candidate.peer_url());
        let id = id(&retry_rpc(&self.urls[0], "Cluster.MemberAdd", &add), "member.ID");
        // The learner asks any member for the list, which must have it.
        self.urls.iter().for_each(|url| drop(retry_rpc(url, "KV.Range", r#"key: "any""#)));
        let learner = cluster.join(&ALL, candidate);
        cluster.member(learner).wait_until_ready().unwrap();
        let found = |url: &str, key: &str| {
            list(&retry_rpc(url, "KV.Range", &format!("key: {key:?} serializable: true")), "kvs")
        };
        let (voter, member) = (&cluster.members()[0], &cluster.members()[learner]);
        for (urls, key) in [
            ([voter.client_url(), member.client_url()], "v1100"),
            ([voter.keyspace_url(), member.keyspace_url()], "all/0/000001"),
        ] {
            let expected = found(&urls[0], key);
            assert_eq!(expected.len(), 1);
            WAIT.until("the learner catches up", || found(&urls[1], key) == expected);
        }
        retry_rpc(&self.urls[0], "Cluster.MemberRemove", &format!("ID: {id}"));
        cluster.member(learner).kill();
    }
}

fn step_key(group: &Group, step: usize) -> String {
    format!("{}{step}", group.key("step"))
}
