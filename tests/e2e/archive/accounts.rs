//! Backs up a cluster that has authentication on, and restores the users of a moment.

use kit::archive::{Archive, OFTEN, now_us};
use kit::process::Member;
use kit::tool::CORESTONE;
use kit::wait::wait_for;

use crate::{ctl, start, to_time};

#[test]
fn a_restore_has_the_users_of_its_time() {
    let (member, archive) = (start(), Archive::in_directory());
    let root = "--user=root:first-secret";
    ctl(&member).ok("keyspace create own");
    for (name, password) in [("own", "other-secret"), ("default", "first-secret")] {
        for words in
            [&format!("user add root:{password}"), "user grant-role root root", "auth enable"]
        {
            ctl(&member).ok(&format!("--keyspace={name} {words}"));
        }
    }
    archive.spawn(&member, &[OFTEN]).fails_with("give --user");
    archive.spawn(&member, &[OFTEN, "--user=root:wrong"]).fails_with("authentication failed");

    let users = archive.scratch("users");
    std::fs::write(&users, "own=root:other-secret\n").unwrap();
    let backup = archive.follow(&member, &[root, "--keyspace-users", users.to_str().unwrap()]);
    backup.catch_up("own", 0);
    let before = to_time(now_us());
    ctl(&member).ok(&format!("{root} role add reader"));
    let changed_s = now_us() as f64 / 1e6;
    let base_time = || backup.metric("base_timestamp_seconds", "default", 0);
    wait_for("a base with the role", || base_time().filter(|time_s| changed_s < *time_s));
    assert!(!backup.has_logged("-secret"));
    backup.stop();

    for (moment, roles) in [(&before[..], ""), ("--latest", "reader\n")] {
        let restored = archive.restore(&[moment]);
        assert_eq!(ctl(&restored).ok(&format!("{root} role list")), roles);
        assert!(ctl(&restored).ok(&format!("{root} auth status")).contains("true"));
    }
}

#[test]
fn the_operator_follows_keyspaces_in_which_it_has_no_account() {
    let mut member = Member::unstarted(&CORESTONE, &["--bcrypt-cost=4"]);
    member.add_fixed_keyspace("events");
    member.restart();
    let (archive, root) = (Archive::in_directory(), "--user=root:secret");
    for words in [
        "keyspace create own",
        "--keyspace=own put key value",
        "keyspace update own --root-cn=app --max-reads-per-second=1",
        "keyspace create parts --shards=2 --root-cn=app",
        "keyspace reset-root events --root-cn=app",
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        ctl(&member).ok(words);
    }
    let backup = archive.follow(&member, &[root]);
    let groups = [("own", 0), ("events", 0), ("parts", 0), ("parts", 1)];
    let catch_up = || groups.into_iter().for_each(|(name, shard)| backup.catch_up(name, shard));
    catch_up();
    // The member forgets the tickets.
    member.kill();
    member.restart();
    catch_up();
    backup.stop();
    let manifest = archive.save("parts", &["--keyspace=parts", "--latest"]).join("manifest.json");
    assert!(std::fs::read_to_string(manifest).unwrap().contains(r#""is_one_moment": true"#));
    let password = archive.scratch("password");
    std::fs::write(&password, "secret").unwrap();
    let flag = format!("--root-password-file={}", password.display());
    let restored = archive.restore(&["--keyspace=own", "--latest", &flag]);
    assert_eq!(ctl(&restored).ok(&format!("{root} get key")), "key\nvalue\n");
}
