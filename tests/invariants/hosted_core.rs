//! Tests what one core does with the WAL and the files of its hosted groups.

use std::sync::Arc;

use api::keyspace::HostedId;
use shard::call::Message;
use shard::catalog::Catalog;
use shard::config::Config;
use shard::effect::{Effect, Effects};
use shard::input::{CoreId, Input};
use shard::{HostOptions, RecoveredWal, Shard};
use sim::member::config;

use super::hosting_member::HostingMember;
use super::routing::{KEY_K, http};

#[test]
fn a_write_waits_for_the_sync_of_its_own_frame() {
    let mut member = HostingMember::start();
    member.create("a", 1);
    member.publish(&[1, 2]);
    member.run_for(2_000_000);
    member.hold_wals();
    let put = http("/v3/kv/put", "a", KEY_K);
    let connections = [member.connect(1, &[]), member.connect(1, &[])];
    for connection in connections {
        assert!(member.exchange(connection, &[&put]).is_empty());
    }
    for expected in [[true, false], [false, true]] {
        member.sync_one();
        let succeeded = connections.map(|it| member.exchange(it, &[]).starts_with(b"HTTP/1.1 200"));
        assert_eq!(succeeded, expected);
    }
}

#[test]
fn a_group_that_was_dropped_while_the_member_was_down_loses_its_files() {
    let (config, id) = (Config { cores: 2, ..config() }.on_core(CoreId(1)), HostedId::new(9, 1));
    let options = HostOptions { stored_groups: vec![id], ..HostOptions::default() };
    let mut shard = Shard::host(config.clone(), RecoveredWal::fresh(&config), options);
    // The first catalog lacks the group only because it is from before its creation.
    for (index, is_removed) in [(8, false), (10, true)] {
        let messages = vec![Message::Catalog(Arc::new(Catalog { index, ..Catalog::default() }))];
        let mut fx = Effects::default();
        shard.step(1_000_000, &mut vec![Input::Forwarded { from: CoreId(0), messages }], &mut fx);
        let is_removal = |it: &Effect| matches!(it, Effect::StoreRemove { group } if *group == id);
        assert_eq!(fx.list.iter().any(is_removal), is_removed, "at index {index}");
    }
}
