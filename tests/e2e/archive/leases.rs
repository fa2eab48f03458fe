//! The TTLs that a restore gives leases.

use kit::archive::Archive;
use kit::blocking::Client;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;

use crate::{ctl, start};

fn grant(client: &Client, ttl: i64) {
    let _: pb::LeaseGrantResponse =
        client.call(Method::LeaseGrant, pb::LeaseGrantRequest { id: 7, ttl });
}

#[test]
fn a_lease_that_is_granted_again_between_two_polls_gets_its_new_ttl() {
    let (member, archive) = (start(), Archive::in_directory());
    let client = Client::of(&member);
    grant(&client, 9_000);
    let backup = archive.follow(&member, &[]);
    backup.paused(|| {
        ctl(&member).ok("lease revoke 7");
        grant(&client, 600);
    });
    backup.catch_up("default", 0);
    backup.stop();
    assert_eq!(archive.state_at("--latest").leases, [(7, 600)].into());
}

#[test]
fn the_ttl_of_a_lease_that_was_revoked_unseen_is_not_guessed() {
    let (member, archive) = (start(), Archive::in_directory());
    archive.follow(&member, &[]).stop();
    grant(&Client::of(&member), 86_400);
    ctl(&member).ok("put session open --lease=7");
    ctl(&member).ok("lease revoke 7");
    let backup = archive.follow(&member, &[]);
    grant(&Client::of(&member), 500);
    ctl(&member).ok("put seen open --lease=7");
    backup.catch_up("default", 0);
    ctl(&member).ok("lease revoke 7");
    backup.stop();

    let refusal = archive.try_restore(&["--to-revision=2"]).1.fails_with("give --unknown-ttl");
    assert!(refusal.stderr.contains(r#"1 key ("session")"#), "{refusal:?}");
    let leases = |flags: &[&str]| Client::of(&archive.restore(flags)).state().leases;
    assert_eq!(leases(&["--to-revision=2", "--unknown-ttl=24h"]), [(7, 86_400)].into());
    // The other moments need no flag.
    assert_eq!(leases(&["--to-revision=4"]), [(7, 500)].into());
    assert_eq!(leases(&["--latest"]), [].into());
}
