//! A watch resumes only on the history that it has delivered, and a client stays in its cluster.

use std::process::Command;
use std::time::Duration;

use corestone_client::{Client, Error, KeyspaceOptions, Options};
use kit::process::Member;
use kit::relay::{ALL, Relay};
use kit::tool::{Outcome, Tool, binary_endpoint};

use crate::support::{
    KEY, assert_compacted, assert_delivers, connect, connect_sharded, create, enable_auth,
    member_of, options, patient, run, running_watch, start, unstarted, until, user,
};
use crate::trio::Trio;

fn backup_path(member: &Member, keyspace: &str) -> String {
    member.data_directory().with_file_name(keyspace).display().to_string()
}

pub fn save(member: &Member, keyspace: &str) {
    let path = backup_path(member, keyspace);
    Tool::ctl(member).ok(&format!("--keyspace={keyspace} snapshot save {path}"));
}

/// The default token gives the cluster its old ID. The revision stays exact, so that the client alone
/// must notice the restore.
pub fn restore(member: &mut Member, token: &str) {
    restore_with(member, &format!("--initial-cluster-token={token} --bump-revision=0"));
}

pub fn restore_with(member: &mut Member, flags: &str) {
    member.kill();
    std::fs::remove_dir_all(member.data_directory()).unwrap();
    Tool::corestone().ok(&format!(
        "snapshot restore {} --data-dir={} --initial-cluster={} --initial-advertise-peer-urls={} \
         {flags}",
        backup_path(member, "default"),
        member.data_directory().display(),
        member.initial_cluster_entry(),
        member.peer_url(),
    ));
    member.restart();
}

/// Copies the data directory during a restart. The result puts that copy back.
pub fn copy_directory(member: &mut Member) -> impl FnOnce(&mut Member) + use<> {
    let (data, copy) = (member.data_directory(), backup_path(member, "copy"));
    member.terminate();
    assert_eq!(Outcome::of(Command::new("cp").arg("-a").arg(&data).arg(&copy), "").code, 0);
    member.restart();
    move |member| {
        member.kill();
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(copy, data).unwrap();
        member.restart();
    }
}

/// Takes the store past the revisions that a client has seen, so that those alone show nothing.
async fn overtake(member: &Member) {
    let writer = connect(options([member])).await;
    for _ in 0..10 {
        writer.put(KEY, "other").await.unwrap();
    }
}

#[test]
fn a_restore_ends_watches_and_the_locks_that_it_lacks() {
    run(async {
        for (flags, has_same_id) in [
            ("--initial-cluster-token=etcd-cluster", true),
            ("--initial-cluster-token=etcd-cluster --bump-revision=0", true),
            ("--initial-cluster-token=other --bump-revision=0", false),
        ] {
            let mut member = start(&[]);
            let relay = Relay::to(&binary_endpoint(&member));
            let client = connect(patient([relay.address.clone()])).await;
            let session = client.session(600).await.unwrap();
            let saved = session.lock("saved").await.unwrap();
            save(&member, "default");
            let unsaved = session.lock("unsaved").await.unwrap();
            let mut watch = running_watch(&client).await;
            relay.with(|it| it.held = [ALL, 0]);
            restore_with(&mut member, flags);
            overtake(&member).await;
            relay.with(|it| it.held = [0, 0]);

            assert_compacted(&mut watch).await;
            unsaved.lost().await;
            let cluster_id = running_watch(&client).await.header().cluster_id;
            assert_eq!(cluster_id == watch.header().cluster_id, has_same_id);
            saved.proclaim("still held").await.unwrap();
            assert!(saved.is_held());
            client.delete(saved.holder().kv().key).await.unwrap();
            saved.lost().await;
        }
    });
}

#[test]
fn a_client_waits_until_its_keyspace_is_restored_too() {
    run(async {
        for shards in [1, 3] {
            let mut member = start(&[]);
            let relay = Relay::to(&binary_endpoint(&member));
            create(&member, "jobs", shards).await;
            let relayed = patient([relay.address.clone()]);
            let client = match shards {
                1 => Client::connect_scoped(relayed.in_keyspace("jobs")).await.unwrap(),
                _ => connect_sharded(relayed, "jobs").await,
            };
            let mut watch = running_watch(&client).await;
            save(&member, "default");
            save(&member, "jobs");
            assert_delivers(&client, &mut watch).await;
            let mut assert_waits = async || {
                let before = relay.with(|it| it.connections);
                tokio::select! {
                    next = watch.next() => panic!("{next:?}"),
                    () = until(async || before + 6 < relay.with(|it| it.connections)) => {}
                }
            };

            restore(&mut member, "etcd-cluster");
            assert_waits().await;
            // A restore is interrupted, and begun again.
            let operator = connect(options([&member])).await;
            let unfinished = KeyspaceOptions { shards, is_restored: true, ..Default::default() };
            operator.keyspace_create("jobs", unfinished).await.unwrap();
            assert_waits().await;
            operator.keyspace_drop("jobs").await.unwrap();
            Tool::ctl(&member)
                .ok(&format!("keyspace restore jobs {}", backup_path(&member, "jobs")));

            assert_compacted(&mut watch).await;
            assert_eq!(client.get(KEY).await.unwrap().kvs.first().unwrap().version, 1);
            running_watch(&client).await;
        }
    });
}

#[test]
fn a_restart_resumes_watches_and_an_older_data_directory_ends_them() {
    run(async {
        let mut member = start(&[]);
        let relay = Relay::to(&binary_endpoint(&member));
        let late = connect(patient([relay.address.clone()])).await;
        let mut overtaken = running_watch(&late).await;
        let put_back = copy_directory(&mut member);
        assert_delivers(&late, &mut overtaken).await;
        let mut ahead = running_watch(&connect(options([&member])).await).await;
        overtaken.next().await.unwrap().unwrap();
        // The client learns the ID of the new term before this response.
        assert_delivers(&late, &mut overtaken).await;
        ahead.next().await.unwrap().unwrap();

        relay.with(|it| it.held = [ALL, 0]);
        put_back(&mut member);
        assert_compacted(&mut ahead).await;
        overtake(&member).await;
        relay.with(|it| it.held = [0, 0]);
        assert_compacted(&mut overtaken).await;
    });
}

#[test]
fn a_member_that_lags_is_accepted() {
    run(async {
        let trio = Trio::start().await;
        create(&trio.members[0], "jobs", 2).await;
        for name in ["jobs", "default"] {
            let writer = connect_sharded(trio.options(0), name).await;
            let [leader, behind, _] = trio.roles(&writer).await;
            let client = connect_sharded(trio.options(leader), name).await;
            let mut watch = running_watch(&client).await;
            trio.cut_off(Some(behind));
            assert_delivers(&client, &mut watch).await;

            let relay = Relay::to(&binary_endpoint(&trio.members[behind]));
            client.set_endpoints([&relay.address]).unwrap();
            // This is more than the greeting and the first response about the history.
            until(async || 400 < relay.with(|it| it.received_bytes[1])).await;
            trio.cut_off(None);
            assert_delivers(&writer, &mut watch).await;
        }
    });
}

#[test]
fn another_cluster_among_the_endpoints_gets_no_request() {
    run(async {
        let mut own = start(&[]);
        let mut twin = unstarted(&[&format!("--initial-advertise-peer-urls={}", own.peer_url())]);
        twin.set_initial_cluster(&own.initial_cluster_entry(), false);
        twin.restart();
        for (other, has_same_id) in [(twin, true), (start(&[]), false)] {
            let request_timeout = Duration::from_secs(2);
            let client = connect(Options { request_timeout, ..options([&own]) }).await;
            client.set_endpoints([&own, &other].map(binary_endpoint)).unwrap();
            let mut watch = running_watch(&client).await;
            own.terminate();
            let (read, written) = tokio::join!(client.get(KEY), client.put(KEY, ""));
            assert!(read.is_err());
            match written {
                Err(Error::Unreachable { reason }) => {
                    assert!(reason.contains("another cluster"), "{reason}")
                }
                other => assert_eq!(other, Err(Error::Disconnected)),
            }
            let found = connect(options([&other])).await.get(KEY).await.unwrap();
            assert_eq!(
                (found.count, found.header.cluster_id == watch.header().cluster_id),
                (0, has_same_id)
            );
            own.restart();
            assert_delivers(&client, &mut watch).await;
        }
    });
}

#[test]
fn watches_and_locks_outlast_a_cut_over() {
    run(async {
        let source = start(&[]);
        enable_auth(&Tool::ctl(&source));
        let password = backup_path(&source, "password");
        std::fs::write(&password, "secret").unwrap();
        let client = connect(Options { credentials: user("ann"), ..options([&source]) }).await;
        let guard = client.session(600).await.unwrap().lock("lock").await.unwrap();
        let mut watch = running_watch(&client).await;
        let standby = start(&[
            &format!("--follow={}", source.client_url()),
            "--follow-user=root",
            &format!("--follow-password-file={password}"),
        ]);
        let ctl = Tool::ctl(&standby).with("--user=root:secret");
        until(async || ctl.run("follow status").stdout.contains("Hash: equal")).await;
        assert_delivers(&client, &mut watch).await;

        ctl.ok("follow promote --fence");
        client.set_endpoints([binary_endpoint(&standby)]).unwrap();
        assert_delivers(&client, &mut watch).await;
        assert_ne!(member_of(&client).await, watch.header().member_id);
        assert!(guard.is_held());
        guard.release().await.unwrap();
    });
}
