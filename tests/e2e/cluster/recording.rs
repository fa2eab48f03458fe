//! Unpacks the three members that `tests/fixtures/make-cluster.py` recorded from a release, and checks
//! a cluster against what that release had acknowledged.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::page::meta::{Meta, choose_meta};
use kit::blocking::{Client, Read};
use kit::namespace::Namespace;
use kit::process::{Cluster, Member};
use kit::tool::{Outcome, Tool};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use net::etcd::proto::mvccpb::KeyValue;
use serde_json::Value;

use crate::corestone;
use crate::formats::FIXTURES;
use crate::query::{WAIT, ctl};

/// The member with the oldest checkpoints.
pub const BEHIND: usize = 0;
pub const FOLLOWER: usize = 1;
/// The member whose logs end with uncommitted puts.
pub const LEADER: usize = 2;
pub const ALL: [usize; 3] = [BEHIND, FOLLOWER, LEADER];
/// The keyspace with a port of its own. Releases before 0.3.0 made it a fixed keyspace.
pub const FIXED: &str = "events";
const LEASE_TTL_S: i64 = 86_400;

type Keys = BTreeMap<Bytes, KeyValue>;

/// The names of the releases that have a recording.
pub fn recorded_releases() -> Vec<String> {
    let files = Path::new(FIXTURES).read_dir().unwrap().map(|entry| entry.unwrap().file_name());
    let release = |file: &str| Some(file.strip_prefix("cluster-")?.strip_suffix(".tar.gz")?.into());
    let mut releases: Vec<String> = files.filter_map(|file| release(file.to_str()?)).collect();
    releases.sort();
    releases
}

pub struct Recording {
    pub cluster: Cluster,
    /// The default keyspace, the fixed one, and the shards of `parts` if the release could create it.
    pub groups: Vec<Group>,
}

impl Recording {
    /// Starts no member. The data directories name their peers' ports, which are free in a namespace.
    pub fn unpack(_: &Namespace, release: &str) -> Recording {
        eprintln!("the cluster of release {release}");
        let mut cluster = Cluster::unstarted(&corestone(), ALL.len(), &["--cores=2"]);
        let folder = tempfile::tempdir().unwrap();
        let archive = format!("{FIXTURES}/cluster-{release}.tar.gz");
        let mut tar = Command::new("tar");
        Outcome::checked(tar.args(["--no-same-owner", "-xzf", &archive, "-C"]).arg(folder.path()))
            .succeeds();
        let file = std::fs::read(folder.path().join("recording.json")).unwrap();
        let json: Value = serde_json::from_slice(&file).unwrap();
        for number in ALL {
            let member = cluster.member(number);
            std::fs::rename(folder.path().join(member.name()), member.data_directory()).unwrap();
            member.set_peer_port(json["peer_ports"][number].as_u64().unwrap().try_into().unwrap());
            member.add_keyspace(FIXED);
        }
        Recording { cluster, groups: elements(&json["groups"]).map(Group::from_json).collect() }
    }

    /// Starts members together, because none is ready without a quorum.
    pub fn start(&mut self, members: &[usize]) {
        members.iter().for_each(|number| self.cluster.member(*number).spawn());
        members.iter().for_each(|number| self.cluster.member(*number).wait_until_ready().unwrap());
    }

    /// Calls `check` for each group at each of `members`.
    pub fn for_each(&self, members: &[usize], mut check: impl FnMut(&Group, &Member)) {
        for number in members {
            self.groups.iter().for_each(|group| check(group, &self.cluster.members()[*number]));
        }
    }

    pub fn wait_for_version(&self, members: &[usize], version: u64) {
        let line = format!("\"ClusterVersion\" : {version}\n");
        self.for_each(members, |group, member| {
            group.ctl(member).wait_for("endpoint status -w fields", &line);
        });
    }

    /// Writes to each group, and waits until `members` have the same checkpoints with these writes. An
    /// idle group takes a checkpoint, whose meta page depends on every other page.
    pub fn assert_equal_stores(&self, members: &[usize]) {
        let members: Vec<_> = members.iter().map(|it| &self.cluster.members()[*it]).collect();
        let write = |group: &Group| {
            let client = group.client(members[0]);
            WAIT.until("a read", || client.read(Read::Linearizable));
            // Lease ticks raise this index but cause no checkpoint, so the write comes after it.
            let status: pb::StatusResponse = client.call(Method::Status, pb::StatusRequest {});
            group.ctl(members[0]).ok(&format!("put {} v", group.key("compared")));
            // Without a large entry, the checkpoint would wait for 30 s.
            let key = group.key(&"?".repeat(256 << 10)).into();
            let absent = pb::DeleteRangeRequest { key, ..Default::default() };
            let _: pb::DeleteRangeResponse = client.call(Method::DeleteRange, absent);
            status.raft_applied_index
        };
        let indexes: Vec<_> = self.groups.iter().map(write).collect();
        for (group, index) in self.groups.iter().zip(indexes) {
            WAIT.until(&format!("the checkpoints of {} are equal", group.name), || {
                let all: Vec<_> = members.iter().map(|it| group.newest_checkpoint(it)).collect();
                let is_current = all[0].as_ref().is_some_and(|meta| index < meta.applied_index);
                (is_current && all.iter().all(|meta| *meta == all[0])).then_some(()).ok_or(all)
            });
        }
        members.into_iter().for_each(assert_no_complaints);
    }
}

/// An unsharded keyspace or a shard.
pub struct Group {
    pub name: String,
    /// Each recorded key begins with this: a tag that belongs to the group, and a slash.
    prefix: String,
    /// The keys at some revisions. The last is that of the last acknowledged write.
    states: Vec<(i64, Keys)>,
    /// The keys of the puts that are only in the log of [`LEADER`].
    tail: Vec<String>,
}

impl Group {
    fn from_json(json: &Value) -> Group {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let state = |state: &Value| {
            let kvs = elements(&state["kvs"]).map(key_value);
            (state["revision"].as_i64().unwrap(), kvs.map(|kv| (kv.key.clone(), kv)).collect())
        };
        Group {
            name: text(&json["name"]),
            prefix: text(&json["prefix"]),
            states: elements(&json["states"]).map(state).collect(),
            tail: elements(&json["tail"]).map(text).collect(),
        }
    }

    /// A key that belongs to this group, and is not among the recorded ones.
    pub fn key(&self, name: &str) -> String {
        format!("{name}{}", self.prefix)
    }

    pub fn client(&self, member: &Member) -> Client {
        match &self.name[..] {
            FIXED => Client::at(member.keyspace_url(), None),
            name => Client::at(member.client_url(), Some(name)),
        }
    }

    pub fn ctl(&self, member: &Member) -> Tool {
        match &self.name[..] {
            FIXED => Tool::ctl_at(&member.keyspace_url()),
            name => ctl(member).with(&format!("--keyspace={name}")),
        }
    }

    fn read(&self, member: &Member, read: Read) -> Keys {
        let client = self.client(member);
        let (_, mut keys) = WAIT.until(&format!("a read of {}", self.name), || client.read(read));
        keys.retain(|key, _| key.starts_with(self.prefix.as_bytes()));
        keys
    }

    /// Asserts that the member has every acknowledged write and its lease, and nothing that was not sent.
    /// Returns whether it has the tail.
    pub fn assert_acknowledged(&self, member: &Member) -> bool {
        let mut keys = self.read(member, Read::Linearizable);
        let (expected, load) = (&self.states.last().unwrap().1, format!("{}load/", self.prefix));
        // The load's next put was under way when the quorum was lost, and may have been committed.
        let next = expected.keys().filter(|key| key.starts_with(load.as_bytes())).count();
        keys.remove(format!("{load}{next}").as_bytes());
        let tail_puts = self.tail.iter().filter_map(|key| keys.remove(key.as_bytes())).count();
        assert!([0, self.tail.len()].contains(&tail_puts), "{}: a part of the tail", self.name);
        self.assert_same(member, &keys, expected);
        let leases = self.client(member).state().leases;
        for kv in keys.values().filter(|kv| kv.lease != 0) {
            assert_eq!(leases.get(&kv.lease), Some(&LEASE_TTL_S), "{}: {:?}", self.name, kv.key);
        }
        tail_puts != 0
    }

    /// Asserts that the member has the recorded revisions, and none before them.
    pub fn assert_history(&self, member: &Member) {
        for (revision, expected) in &self.states {
            self.assert_same(member, &self.read(member, Read::At(*revision)), expected);
        }
        let refusal = self.client(member).read(Read::At(self.states[0].0 - 1)).unwrap_err();
        assert!(refusal.message().contains("compacted"), "{}: {refusal:?}", self.name);
    }

    fn assert_same(&self, member: &Member, found: &Keys, expected: &Keys) {
        for key in found.keys().chain(expected.keys()) {
            assert_eq!(found.get(key), expected.get(key), "{} at {}", self.name, member.name());
        }
    }

    fn page_file(&self, member: &Member) -> Option<PathBuf> {
        let own = member.data_directory().join(format!("{}.pages", self.name));
        if own.exists() {
            return Some(own);
        }
        // The other files are named by the IDs of their groups, which rise in the order of creation.
        let entries = member.data_directory().join("groups").read_dir().ok()?;
        let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        files.retain(|path| path.extension().is_some_and(|it| it == "pages"));
        files.sort();
        let from_last = ["parts/1", "parts/0", FIXED].iter().position(|it| *it == self.name)?;
        files.into_iter().nth_back(from_last)
    }

    fn newest_checkpoint(&self, member: &Member) -> Option<Meta> {
        let mut slots = [0; 2 * PAGE_SIZE_BYTES];
        File::open(self.page_file(member)?).ok()?.read_exact(&mut slots).ok()?;
        let (first, second) = slots.split_at(PAGE_SIZE_BYTES);
        choose_meta(first, second).ok()?
    }
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().unwrap().iter()
}

/// Reads the JSON gateway's form, in which numbers are strings and zeros are left out.
fn key_value(json: &Value) -> KeyValue {
    let bytes = |name| BASE64_STANDARD.decode(json[name].as_str().unwrap_or("")).unwrap().into();
    let number = |name| json[name].as_str().map_or(0, |text| text.parse().unwrap());
    KeyValue {
        key: bytes("key"),
        value: bytes("value"),
        create_revision: number("create_revision"),
        mod_revision: number("mod_revision"),
        version: number("version"),
        lease: number("lease"),
    }
}

/// Members overcome these faults by reconnecting or by fetching a snapshot, so only their logs show them.
pub fn assert_no_complaints(member: &Member) {
    for complaint in ["protocol error", "data inconsistency", "older than a peer remembers"] {
        let log = member.log();
        assert!(!log.contains(complaint), "{}: {complaint}\n{}", member.name(), log.tail(20));
    }
}
