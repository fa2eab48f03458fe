//! The client with members of the last release, and that release's `ctl` with this one's members.

use corestone_client::Options;
use kit::process::Release;
use kit::tool::Tool;

use crate::history::copy_directory;
use crate::support::{
    KEY, assert_compacted, assert_delivers, connect, connect_sharded, create, enable_auth, options,
    run, running_watch, unstarted, user,
};

#[test]
fn watches_and_locks_outlast_a_restart_and_an_upgrade() {
    let Some(released) = Release::last().binary() else { return };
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
fn the_last_release_and_this_one_serve_each_others_ctl() {
    let Some(released) = Release::last().binary() else { return };
    let mut member = unstarted(&[]);
    member.set_binary(Some(&released));
    member.restart();
    enable_auth(&Tool::ctl(&member));
    let url = member.client_url();
    let commands = [
        "put key old",
        "get key",
        "add n 1",
        "lease grant 60",
        "lock lock true",
        "del key",
        "status",
    ];
    for words in commands {
        Tool::ctl_at(&url).ok(&format!("--user=ann:secret {words}"));
    }
    member.terminate();
    member.set_binary(None);
    member.restart();
    let ctl = Tool { words: vec![released.display().to_string()] };
    for words in commands {
        ctl.ok(&format!("ctl --endpoints={url} --command-timeout=40s --user=ann:secret {words}"));
    }
}
