//! Backs up a cluster that has authentication on, and restores the users of a moment.

use crate::archive::{Archive, OFTEN};
use crate::{ctl, eventually, now_us, start, to_time};

#[test]
fn a_restore_has_the_users_of_its_time() {
    let (member, archive) = (start(), Archive::in_directory());
    let root = "--user=root:first-secret";
    for words in [
        "user add root:first-secret",
        "user grant-role root root",
        "keyspace create own",
        "auth enable",
    ] {
        ctl(&member, words);
    }
    for words in ["user add root:other-secret", "user grant-role root root", "auth enable"] {
        ctl(&member, &format!("--keyspace=own {words}"));
    }
    archive.spawn(&member, &[OFTEN]).fails_with("give --user");
    archive.spawn(&member, &[OFTEN, "--user=root:wrong"]).fails_with("authentication failed");

    let users = archive.scratch("users");
    std::fs::write(&users, "own=root:other-secret\n").unwrap();
    let backup = archive.follow(&member, &[root, "--keyspace-users", users.to_str().unwrap()]);
    backup.catch_up("own", 0);
    let before = to_time(now_us());
    ctl(&member, &format!("{root} role add reader"));
    let changed_s = now_us() as f64 / 1e6;
    let base_time = || backup.metric("base_timestamp_seconds", "default", 0);
    eventually("a base with the role", || base_time().filter(|time_s| changed_s < *time_s));
    assert!(!backup.has_logged("-secret"));
    backup.stop();

    for (moment, roles) in [(&before[..], ""), ("--latest", "reader\n")] {
        let restored = archive.restore(&[moment]);
        assert_eq!(ctl(&restored, &format!("{root} role list")), roles);
        assert!(ctl(&restored, &format!("{root} auth status")).contains("true"));
    }
}
