//! Tests backing up keyspaces with `corestone ctl`, and restoring them into a running cluster under
//! new names.

use std::process::{Command, Output, Stdio};

use api::PutRequest;
use api::wire::Opcode;
use corestone_client::Client;
use kit::process::{Cluster, corestone_binary};
use kit::relay::{Relay, Verdict};
use kit::runtime::block_on;
use kit::tool::{Outcome, Tool, binary_endpoint};
use serde_json::Value;

use crate::query::RETRY;
use crate::{TIMEOUT, corestone, run_exclusively, run_in_pairs, three_members};

const RESTORING: &str = "the keyspace is being restored";
const LEASE: i64 = 0x77;

/// Runs `corestone` in a temporary directory.
struct Shell {
    endpoints: Vec<String>,
    directory: tempfile::TempDir,
}

impl Shell {
    fn new(cluster: &Cluster) -> Shell {
        let endpoints = cluster.members().iter().map(binary_endpoint).collect();
        Shell { endpoints, directory: tempfile::tempdir().unwrap() }
    }

    fn corestone(&self, words: &str) -> Command {
        let mut command = Command::new(corestone_binary());
        command.current_dir(self.directory.path()).args(words.split(' '));
        command
    }

    /// `ctl` with the first member as its endpoint.
    fn ctl(&self, words: &str) -> Command {
        let (endpoint, timeout_s) = (&self.endpoints[0], TIMEOUT.as_secs());
        self.corestone(&format!(
            "ctl --endpoints={endpoint} --command-timeout={timeout_s}s {words}"
        ))
    }

    /// Returns standard output and standard error of a command that must succeed.
    fn run(&self, words: &str) -> (String, String) {
        succeeded(&self.ctl(words).output().unwrap())
    }

    fn assert_refused(&self, words: &str, reason: &str) {
        let output = self.ctl(words).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(reason), "{words}: {error}");
    }

    /// All keys, with their values, revisions, versions and leases.
    fn keys(&self, flags: &str) -> Value {
        let (json, _) = self.run(&format!("{flags} get k --prefix -w json"));
        serde_json::from_str::<Value>(&json).unwrap()["kvs"].take()
    }

    /// A backup's revision, number of keys and size. Its hash would cover the log index too.
    fn summary(&self, file: &str) -> String {
        let status = self.corestone("snapshot status").arg(file).output().unwrap();
        succeeded(&status).0.split_once(", ").unwrap().1.to_owned()
    }

    /// Writes to the default keyspace. Some keys have several versions, and some a lease.
    fn fill(&self, puts: usize, value_size_bytes: usize) {
        block_on(async {
            let client = Client::connect(self.endpoints.clone()).await.unwrap();
            client.lease_grant_with(LEASE, 3_600).await.unwrap();
            let mut writes = tokio::task::JoinSet::new();
            for number in 0..puts {
                let client = client.clone();
                writes.spawn(async move {
                    let key = format!("k{}", number % (puts - 10));
                    let (key, value) = (key.as_bytes(), &vec![number as u8; value_size_bytes]);
                    let lease = if number % 7 == 0 { LEASE } else { 0 };
                    client.put_with(PutRequest { key, value, lease, ..PutRequest::default() }).await
                });
            }
            assert!(writes.join_all().await.iter().all(Result::is_ok));
            client.delete("k11").await.unwrap();
        });
    }
}

fn succeeded(output: &Output) -> (String, String) {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{}", text(&output.stderr));
    (text(&output.stdout), text(&output.stderr))
}

fn kill_and_restart_all(cluster: &mut Cluster) {
    (0..cluster.size()).for_each(|member| cluster.member(member).kill());
    (0..cluster.size()).for_each(|member| cluster.member(member).spawn());
    (0..cluster.size()).for_each(|member| cluster.member(member).wait_until_ready().unwrap());
}

#[test]
fn a_restore_serves_nothing_until_it_is_complete_and_outlasts_kills() {
    let _guard = run_exclusively();
    let mut cluster = three_members();
    let shell = Shell::new(&cluster);
    shell.fill(600, 2_000);
    let original = shell.keys("--keyspace default");
    shell.run("snapshot save first.db");

    // The quota ends this restore early.
    shell.assert_refused(
        "keyspace restore copy first.db --quota-backend-bytes 500000 --skip-space-check",
        "larger quota",
    );
    kill_and_restart_all(&mut cluster);
    for words in ["get k0", "del k0", "lease list", "snapshot save never.db"] {
        shell.assert_refused(&format!("--keyspace copy {words}"), RESTORING);
    }
    shell.assert_refused("keyspace restore copy first.db", "keyspace drop copy");
    shell.run("keyspace drop copy --yes");

    let mut restore = shell.ctl("keyspace restore copy first.db --bump-revision=0");
    let mut restore = restore.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let is_restoring = || {
        let probe = shell.ctl("--keyspace copy get k0").output().unwrap();
        String::from_utf8_lossy(&probe.stderr).contains(RESTORING)
    };
    RETRY.until("the restore begins", || restore.try_wait().unwrap().is_some() || is_restoring());
    kill_and_restart_all(&mut cluster);
    succeeded(&restore.wait_with_output().unwrap());
    assert!(shell.keys("--keyspace copy") == original);

    let (_, note) = shell.run("--keyspace copy snapshot save second.db");
    assert!(note.contains("holds only the keyspace copy, and lacks default;"), "{note}");
    assert_eq!(shell.summary("second.db"), shell.summary("first.db"));
    let (ttl, _) = shell.run(&format!("--keyspace copy lease timetolive {LEASE:x}"));
    assert!(ttl.contains("TTL(3600s), remaining(3"), "{ttl}");
}

#[test]
fn a_sharded_keyspace_is_saved_restored_and_salvaged() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::start(&corestone(), 1, &[]);
    let shell = Shell::new(&cluster);
    shell.fill(60, 10);
    shell.run("snapshot save whole.db");
    shell.run("keyspace restore split whole.db --shards 3");
    assert_eq!(shell.keys("--keyspace split"), shell.keys("--keyspace default"));
    shell.run("--keyspace split put k-later value");

    shell.run("--keyspace split snapshot save shards");
    shell.assert_refused("--keyspace split snapshot save shards", "new or empty directory");
    shell.assert_refused("keyspace restore copy shards --shards 0", "from 1 to 256");
    assert_eq!(shell.run("keyspace restore copy shards --bump-revision=0").1, "");
    assert_eq!(shell.keys("--keyspace copy"), shell.keys("--keyspace split"));
    let path = |name| shell.directory.path().join(name);
    std::fs::copy(path("shards/shard-0.db"), path("shards/shard-2.db")).unwrap();
    shell.assert_refused("keyspace restore mixed shards", "shard-2.db: it is not the file");
    assert!(!shell.run("keyspace list").0.contains("mixed"));

    cluster.member(0).kill();
    let data = cluster.members()[0].data_directory();
    let offline = |words: &str| shell.corestone(words).arg(&data).output().unwrap();
    let mut salvage = shell.corestone("snapshot salvage --keyspace copy/1");
    succeeded(&salvage.arg(&data).arg("salvaged.db").output().unwrap());
    assert_eq!(shell.summary("salvaged.db"), shell.summary("shards/shard-1.db"));
    assert!(succeeded(&offline("inspect log --keyspace split/2")).0.contains("\"index\":1,"));
    let unnamed = String::from_utf8(offline("inspect log --keyspace copy").stderr).unwrap();
    assert!(unnamed.contains("from copy/0 to copy/2"), "{unnamed}");
}

#[test]
fn a_keyspace_that_is_restored_with_authentication_on_is_never_open() {
    let _guard = run_in_pairs();
    let cluster = Cluster::start(&corestone(), 1, &["--bcrypt-cost=4"]);
    let shell = Shell::new(&cluster);
    shell.run("put k secret");
    shell.run("snapshot save open.db");
    for words in ["user add root:first", "user grant-role root root", "user add ann:own"] {
        shell.run(words);
    }
    shell.run("auth enable");
    shell.assert_refused("--user ann:own keyspace restore a open.db", "permission denied");
    shell.run("--user root:first keyspace restore a open.db");
    shell.assert_refused("--keyspace a get k", "user name is empty");
    assert_eq!(shell.keys("--keyspace a --user root:first"), shell.keys("--user root:first"));

    shell.run("--keyspace a --user root:first user add bob:own");
    let mut change =
        shell.ctl("--keyspace a --user root:first user passwd root --interactive=false");
    let password = shell.directory.path().join("password");
    std::fs::write(&password, "second\n").unwrap();
    succeeded(&change.stdin(std::fs::File::open(password).unwrap()).output().unwrap());
    shell.run("--keyspace a --user root:second snapshot save closed.db");
    shell.run("--user root:first keyspace restore b closed.db");
    shell.assert_refused("--keyspace b --user root:first get k", "authentication failed");
    shell.assert_refused("--keyspace b --user bob:own get k", "permission denied");
    assert_eq!(shell.keys("--keyspace b --user root:second"), shell.keys("--user root:first"));
}

#[test]
fn a_refused_login_after_the_last_batch_is_a_success_only_if_that_was_applied() {
    let _guard = run_in_pairs();
    let cluster = Cluster::start(&corestone(), 1, &["--bcrypt-cost=4"]);
    let (shell, member) = (Shell::new(&cluster), &cluster.members()[0]);
    for words in ["put k v", "snapshot save open.db", "user add root:first", "auth enable"] {
        shell.run(words);
    }
    shell.run("--user root:first snapshot save closed.db");
    // These backups have two batches. The relay loses the response to the second.
    let restore = |words: &str, password: &str, new_password: &'static str| {
        let (relay, mut stage) = (Relay::to(&binary_endpoint(member)), 0);
        let direct = Tool::ctl(member).with(&format!("--user=root:{password}"));
        let hook = move |chunk: &mut [u8]| {
            let is = |opcode: Opcode| chunk.get(20) == Some(&(opcode as u8));
            if is(Opcode::KeyspaceImportReply) || (stage == 1 && is(Opcode::Error)) {
                stage += 1;
                if stage == 2 {
                    return Verdict::Close;
                } else if !new_password.is_empty() {
                    let mut change =
                        direct.command(["user", "passwd", "root", "--interactive=false"]);
                    Outcome::of(&mut change, new_password).succeeds();
                }
            }
            Verdict::Pass
        };
        relay.with(|it| it.on_response = Some(Box::new(hook)));
        let directory = shell.directory.path().display();
        let words = format!("keyspace restore {}", words.replace(' ', &format!(" {directory}/")));
        Tool::ctl_at(&relay.address).with(&format!("--user=root:{password}")).run(&words)
    };
    restore("a open.db", "first", "second\n").fails_with("is incomplete");
    shell.assert_refused("--keyspace a --user root:second get k", RESTORING);
    restore("b closed.db", "second", "").succeeds();
    assert_eq!(shell.run("--keyspace b --user root:first get k").0, "k\nv\n");
}
