//! Takes a default and a created keyspace through every kind of recovery, in random order, while a
//! witness of each visits it after every step. No recovery is given a flag about revisions.
//!
//! The backups are made once, so every restore but the first repeats an earlier one, and loses all that
//! the clients have seen since.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::Command;

use api::random::Random;
use corestone_client::Options;
use kit::archive::Archive;
use kit::blocking::Client;
use kit::process::{Cluster, Member, Release};
use kit::runtime::block_on;
use kit::tool::{CORESTONE, Outcome, Tool, binary_endpoint};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{OverviewRequest, OverviewResponse};

use crate::oracle::TIMEOUT;
use crate::witness::Witness;

const KEYSPACES: [&str; 2] = ["default", "app"];
const FLAGS: [&str; 3] = ["--cores=1", "--heartbeat-interval=50", "--election-timeout=500"];

type Step = (&'static str, fn(&mut Service));

const STEPS: [Step; 9] = [
    ("restore one member", |it| it.restore_file(1)),
    ("restore three members", |it| it.restore_file(3)),
    ("restore one member from the archive", |it| it.restore_archive(1)),
    ("restore three members from the archive", |it| it.restore_archive(3)),
    ("restore a file from the archive", Service::restore_archived_file),
    ("replace the keyspace", Service::replace_keyspace),
    ("force one copy of a directory twice", Service::force_old_copy),
    ("promote", Service::promote),
    ("promote by force", |it| it.promote_by_force(None)),
];

#[test]
fn no_sequence_of_recoveries_gives_anything_out_twice() {
    for seed in kit::random::seeds_or(0..2) {
        let (mut random, mut left) = (Random::new(seed), STEPS.to_vec());
        let mut service = Service::start(None);
        while !left.is_empty() {
            let (name, step) = left.swap_remove(random.below(left.len() as u64) as usize);
            println!("seed {seed}: {name}");
            step(&mut service);
            service.visit();
        }
    }
}

#[test]
fn nothing_is_given_out_twice_at_the_cluster_version_of_the_last_release() {
    let Some(released) = Release::last().binary() else { return };
    let mut service = Service::start(Some(&released));
    for _ in 0..2 {
        service.replace_keyspace();
        service.visit();
        service.promote_by_force(Some(&released));
        service.visit();
    }
    let overview: OverviewResponse =
        Client::of(service.member()).call(Method::Overview, OverviewRequest {});
    assert_eq!(u64::from(overview.cluster_version), Release::last().cluster_version);
}

#[test]
fn the_witness_objects_to_an_exact_restore() {
    for (later_writes, violation) in [(0, "Reused: app gave revision"), (20, "Missed: ")] {
        let mut service = Service::start(None);
        service.ctl().ok("keyspace drop app --yes");
        let file = service.file("app");
        service.ctl().ok(&format!("keyspace restore app {file} --bump-revision=0"));
        let writer = Client::at(service.member().client_url(), Some("app"));
        (0..later_writes).for_each(|_| writer.put("other"));
        let panic = catch_unwind(AssertUnwindSafe(|| service.visit())).unwrap_err();
        let message = panic.downcast_ref::<String>().unwrap();
        assert!(message.starts_with(violation), "{message}");
    }
}

/// The cluster that the clients use at present. They reach it at its first member.
struct Service {
    cluster: Cluster,
    /// It also holds the backup files.
    archive: Archive,
    witnesses: [Witness; 2],
}

/// Starts a cluster of one member. If `founder` is given, that program creates it, and so chooses its
/// cluster version.
fn start_one(founder: Option<&Path>, flags: &[&str]) -> Cluster {
    let mut cluster = unstarted(1, flags);
    cluster.member(0).set_binary(founder);
    cluster.bootstrap().unwrap();
    if founder.is_some() {
        Tool::ctl(&cluster.members()[0]).wait_for("get ready -w json", "revision");
        let member = cluster.member(0);
        member.terminate();
        member.set_binary(None);
        member.restart();
    }
    cluster
}

fn unstarted(size: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::unstarted(&CORESTONE, size, &[&FLAGS, flags].concat());
    cluster.use_tmpfs();
    cluster
}

fn copy(from: &Path, to: &Path) {
    Outcome::checked(Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(to))
        .succeeds();
}

impl Service {
    fn start(founder: Option<&Path>) -> Service {
        let (cluster, archive) = (start_one(founder, &[]), Archive::in_directory());
        let witnesses = KEYSPACES.map(|name| Witness::new(name, ""));
        let mut service = Service { cluster, archive, witnesses };
        service.ctl().ok("keyspace create app");
        service.visit();
        let backup = service.archive.follow(service.member(), &[]);
        backup.catch_up("app", 0);
        backup.stop();
        for name in KEYSPACES {
            service.ctl().ok(&format!("--keyspace={name} snapshot save {}", service.file(name)));
        }
        assert_eq!(service.visit(), [1, 1], "without a recovery, a watch resumes");
        service
    }

    fn member(&self) -> &Member {
        &self.cluster.members()[0]
    }

    fn ctl(&self) -> Tool {
        Tool::ctl(self.member())
    }

    fn file(&self, name: &str) -> String {
        self.archive.scratch(name).display().to_string()
    }

    /// Returns how many watches have resumed in each keyspace.
    fn visit(&mut self) -> [usize; 2] {
        let endpoint = binary_endpoint(self.member());
        let options = Options { request_timeout: TIMEOUT, ..Options::new([endpoint]) };
        [0, 1].map(|at| {
            block_on(async {
                let options = options.clone().in_keyspace(KEYSPACES[at]);
                let client = corestone_client::Client::connect_scoped(options).await.unwrap();
                self.witnesses[at].visit(&client).await.unwrap()
            })
        })
    }

    /// Moves the clients to a cluster that has only the default keyspace so far.
    fn move_to(&mut self, cluster: Cluster) {
        self.cluster = cluster;
        self.restore_keyspace();
    }

    fn restore_keyspace(&self) {
        self.ctl().ok(&format!("keyspace restore app {}", self.file("app")));
        self.ctl().ok("cluster check --wait=1m");
    }

    fn replace_keyspace(&mut self) {
        self.ctl().ok("keyspace drop app --yes");
        // The member then remembers nothing of the keyspace.
        self.restart();
        self.restore_keyspace();
    }

    fn restart(&mut self) {
        self.cluster.member(0).terminate();
        self.cluster.member(0).restart();
        self.ctl().ok("cluster check --wait=1m");
    }

    /// Runs the restore for each member in turn, so each sees another time.
    fn restore_members(&mut self, size: usize, restore: impl Fn(&Service) -> Command) {
        let mut cluster = unstarted(size, &[]);
        let initial = Vec::from_iter(cluster.members().iter().map(Member::initial_cluster_entry));
        for member in cluster.members() {
            let mut command = restore(self);
            command.args(["--name", member.name(), "--initial-cluster", &initial.join(",")]);
            command.args(["--initial-advertise-peer-urls", &member.peer_url()]);
            Outcome::checked(command.arg("--data-dir").arg(member.data_directory())).succeeds();
        }
        cluster.bootstrap().unwrap();
        self.move_to(cluster);
    }

    fn restore_file(&mut self, size: usize) {
        let file = self.file("default");
        self.restore_members(size, |_| Tool::corestone().command(["snapshot", "restore", &file]));
    }

    fn restore_archive(&mut self, size: usize) {
        let (_, last) = self.archive.verified_ranges()[0];
        let moment = format!("--to-revision={last}");
        self.restore_members(size, |it| it.archive.command("restore", &[&moment]));
    }

    fn restore_archived_file(&mut self) {
        let file = self.archive.save("archived", &["--latest"]).display().to_string();
        self.restore_members(1, |_| Tool::corestone().command(["snapshot", "restore", &file]));
    }

    /// The copy is like a snapshot of a virtual machine.
    fn force_old_copy(&mut self) {
        let (directory, old) = (self.member().data_directory(), self.archive.scratch("copy"));
        self.member().pause();
        copy(&directory, &old);
        self.member().resume();
        for _ in 0..2 {
            self.visit();
            (0..self.cluster.size()).for_each(|number| self.cluster.member(number).kill());
            std::fs::remove_dir_all(&directory).unwrap();
            copy(&old, &directory);
            let member = self.cluster.member(0);
            member.add_flag("--force-new-cluster");
            member.restart();
            member.add_flag("--force-new-cluster=false");
            self.ctl().ok("cluster check --wait=1m");
        }
    }

    fn start_standby(&self, founder: Option<&Path>) -> (Cluster, Tool) {
        let standby = start_one(founder, &[&format!("--follow={}", self.member().client_url())]);
        let ctl = Tool::ctl(&standby.members()[0]);
        ctl.wait_for("follow status", "Hash: equal");
        (standby, ctl)
    }

    /// This loses nothing, so a watch of the default keyspace goes on.
    fn promote(&mut self) {
        let (standby, ctl) = self.start_standby(None);
        self.visit();
        ctl.ok("follow promote --fence --leave-keyspaces");
        self.move_to(standby);
        assert_ne!(self.visit()[0], 0, "no watch has outlasted the promotion");
    }

    /// If `released` is given, that program creates the standby, and its `ctl` promotes it.
    fn promote_by_force(&mut self, released: Option<&Path>) {
        let (mut standby, mut ctl) = self.start_standby(released);
        standby.member(0).kill();
        self.visit();
        (0..self.cluster.size()).for_each(|number| self.cluster.member(number).kill());
        standby.member(0).restart();
        if let Some(released) = released {
            ctl.words[0] = released.display().to_string();
        }
        ctl.ok("follow promote --force");
        self.move_to(standby);
    }
}
