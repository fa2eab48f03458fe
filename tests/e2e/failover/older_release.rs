//! The client with members of older releases. 0.2.0 has neither conditions nor history IDs to give, and 0.2.1
//! takes no stamps. 0.2.2 has no claims.

use corestone_client::{ListRequest, Options};
use kit::process::Release;
use kit::tool::{Tool, binary_endpoint};

use crate::history::copy_directory;
use crate::support::{
    KEY, assert_compacted, assert_delivers, connect, connect_sharded, create, enable_auth, options,
    run, running_watch, unstarted, user,
};

#[test]
fn watches_and_locks_outlast_a_restart_and_an_upgrade() {
    let Some(released) = Release::named("0.2.0").binary() else { return };
    run(async {
        for is_sharded in [false, true] {
            let mut member = unstarted(&[]);
            member.set_binary(Some(&released));
            member.restart();
            let client = if is_sharded {
                create(&member, "jobs", 2).await;
                connect_sharded(options([&member]), "jobs").await
            } else {
                enable_auth(&Tool::ctl(&member));
                connect(Options { credentials: user("ann"), ..options([&member]) }).await
            };
            // As a tag, this name is in the key's shard.
            let guard = client.session(600).await.unwrap().lock(KEY).await.unwrap();
            let mut watch = running_watch(&client).await;
            let put_back = copy_directory(&mut member);
            client.get(KEY).await.unwrap();
            assert_delivers(&client, &mut watch).await;
            put_back(&mut member);
            assert_compacted(&mut watch).await;

            let mut watch = running_watch(&client).await;
            member.terminate();
            member.set_binary(None);
            member.restart();
            client.get(KEY).await.unwrap();
            assert_delivers(&client, &mut watch).await;
            assert!(guard.is_held());
            guard.release().await.unwrap();
        }
    });
}

#[test]
fn release_0_2_1_and_this_one_serve_each_others_clients() {
    let Some(released) = Release::named("0.2.1").binary() else { return };
    run(async {
        let mut member = unstarted(&[]);
        member.set_binary(Some(&released));
        member.restart();
        enable_auth(&Tool::ctl(&member));
        let client = connect(Options { credentials: user("ann"), ..options([&member]) }).await;
        let guard = client.session(600).await.unwrap().lock("lock").await.unwrap();
        let mut watch = running_watch(&client).await;
        let refusal = async || client.add("n", 1).await.unwrap_err().to_string();
        assert!(refusal().await.contains("release does not support"));
        member.terminate();
        member.set_binary(None);
        member.restart();
        client.get(KEY).await.unwrap();
        assert_delivers(&client, &mut watch).await;
        assert!(refusal().await.contains("cluster upgrade"));
        let list = ListRequest { prefix: KEY.as_bytes(), ..ListRequest::default() };
        assert_eq!(client.list(list).await.unwrap().count, 1);
        Tool::ctl(&member).ok("cluster upgrade --user=root:secret");
        assert_eq!(client.add("n", 1).await.unwrap().body, 1);
        assert_delivers(&client, &mut watch).await;
        guard.release().await.unwrap();

        let endpoints = format!("--endpoints={}", binary_endpoint(&member));
        let ctl = Tool { words: vec![released.display().to_string()] };
        for words in ["put key old", "get key", "lease grant 60", "lock lock true", "del key"] {
            ctl.ok(&format!("ctl {endpoints} --user=ann:secret {words}"));
        }
    });
}

#[test]
fn a_queue_needs_this_release_and_its_cluster_version_and_a_restored_one_keeps_its_marks() {
    let Some(released) = Release::named("0.2.2").binary() else { return };
    run(async {
        let mut member = unstarted(&[]);
        member.set_binary(Some(&released));
        member.restart();
        enable_auth(&Tool::ctl(&member));
        let client = connect(Options { credentials: user("ann"), ..options([&member]) }).await;
        let session = client.session(600).await.unwrap();
        for job in ["first", "second"] {
            client.enqueue("q", job).await.unwrap();
        }
        let refusal = async || session.take("q").await.err().unwrap().to_string();
        assert!(refusal().await.contains("release does not support"));
        member.terminate();
        member.set_binary(None);
        member.restart();
        client.get(KEY).await.unwrap();
        assert!(refusal().await.contains("cluster upgrade"));
        let root = Tool::ctl(&member).with("--user=root:secret");
        root.ok("cluster upgrade");
        let job = session.take("q").await.unwrap();
        Tool::ctl(&member).fails("--user=bob:secret queue work q true", 1, "permission denied");

        let directory = tempfile::tempdir().unwrap();
        let backup = directory.path().join("backup").display().to_string();
        root.ok(&format!("snapshot save {backup}"));
        root.ok(&format!("keyspace restore copy {backup}"));
        let failed = root.run_words(&[
            "--keyspace=copy",
            "queue",
            "work",
            "q",
            "--",
            "sh",
            "-c",
            "cat; false",
        ]);
        assert_eq!(failed.stdout, "second");
        job.finish().await.unwrap();
    });
}
