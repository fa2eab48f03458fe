//! The client with a member of release 0.2.0, which has neither conditions nor history IDs to give.

use corestone_client::Options;
use tests::process::Release;

use crate::history::copy_directory;
use crate::support::{
    KEY, assert_compacted, assert_delivers, connect, connect_sharded, create, enable_auth, options,
    run, running_watch, unstarted, user,
};
use crate::tool::Tool;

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
