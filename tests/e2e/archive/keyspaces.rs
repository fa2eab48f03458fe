//! Backs up keyspaces that are created, sharded, fixed, dropped and created again while the backup runs.

use kit::archive::{Archive, EXACT, OFTEN, now_us};
use kit::blocking::Client;
use kit::process::{Member, Release};
use kit::tool::{CORESTONE, Outcome, Tool, binary_endpoint};
use kit::wait::wait_for;

use crate::model::Model;
use crate::{ctl, start, to_time};

#[test]
fn a_sharded_keyspace_is_restored_into_a_running_cluster() {
    let (member, archive) = (start(), Archive::in_directory());
    let backup = archive.follow(&member, &[]);
    ctl(&member).ok("keyspace create users --shards 3");
    let catch_up = || (0..3).for_each(|shard| backup.catch_up("users", shard));
    catch_up();
    (0..9).for_each(|key| drop(ctl(&member).ok(&format!("--keyspace users put {key} before"))));
    catch_up();
    let states = |name: &str| {
        [0, 1, 2].map(|it| Client::at(member.client_url(), Some(&format!("{name}/{it}"))).state())
    };
    // A stop takes a cut.
    backup.stop();
    let backup = archive.follow(&member, &[]);
    (0..3).for_each(|shard| backup.catch_up("users", shard));
    let (moment, expected) = (to_time(now_us()), states("users"));
    ctl(&member).ok("--keyspace users del --from-key 0");
    backup.stop();

    let note = archive.try_restore(&["--latest"]).1.succeeds().stderr;
    assert!(note.contains("keyspace default alone, and leaves out users;"), "{note}");
    let directory = archive.save("users", &["--keyspace=users", &moment]);
    ctl(&member).ok(&format!("keyspace restore copy {} {EXACT}", directory.display()));
    assert_eq!(states("copy"), expected);
    archive.try_restore(&["--keyspace=users", &moment]).1.fails_with("give --output a directory");
    let mut by_revision =
        archive.command("restore", &["--keyspace=users", "--to-revision=2", "--output"]);
    Outcome::checked(by_revision.arg(archive.scratch("x")))
        .fails_with("each shard has its own revisions");
    let revision = format!("--to-revision={}", expected[1].revision);
    assert_eq!(
        Client::of(&archive.restore_exact(&["--keyspace=users/1", &revision])).state(),
        expected[1]
    );
}

#[test]
fn a_keyspace_that_is_created_again_gets_its_own_series_and_the_old_one_expires() {
    let (member, archive) = (start(), Archive::in_directory());
    let backup = archive.follow(&member, &[]);
    let mut moments = Vec::new();
    for (count, is_first) in [(20, true), (5, false)] {
        // The backup does not see the moment in which the name is free.
        backup.paused(|| {
            if !is_first {
                ctl(&member).ok("keyspace drop --yes orders");
            }
            ctl(&member).ok("keyspace create orders");
        });
        if !is_first {
            backup.wait_for("the keyspace was dropped");
        }
        backup.catch_up("orders", 0);
        let mut model = Model::new("created_again");
        model.write(&Client::at(member.client_url(), Some("orders")), count);
        backup.catch_up("orders", 0);
        moments.push((to_time(now_us()), model.now));
        backup.catch_up("orders", 0);
    }
    backup.stop();
    for (moment, expected) in &moments {
        assert_eq!(
            Client::of(&archive.restore_exact(&["--keyspace=orders", moment])).state(),
            *expected
        );
    }
    let ids = || {
        let groups = archive.survey("list").into_iter().filter(|it| it["name"] == "orders");
        groups.map(|it| it["id"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let [old, new] = &ids()[..] else { panic!("{:?}", ids()) };
    archive
        .try_restore(&["--keyspace=orders", "--to-revision=21"])
        .1
        .fails_with(&format!("{old}, {new}"));
    let restored = archive.restore_exact(&["--keyspace=orders", "--latest", "--keyspace-id", old]);
    assert_eq!(Client::of(&restored).state(), moments[0].1);

    let backup = archive.spawn(&member, &[OFTEN, "--retention=100ms"]);
    backup.wait_for("removed a dropped keyspace");
    backup.stop();
    assert_eq!(ids(), std::slice::from_ref(new));
}

fn with_fixed_keyspace() -> Member {
    let mut member = Member::unstarted(&CORESTONE, &[]);
    member.add_fixed_keyspace("events");
    member.restart();
    member
}

#[test]
fn a_fixed_keyspace_is_found_and_backed_up_through_its_own_port() {
    let (member, archive) = (with_fixed_keyspace(), Archive::in_directory());
    let (mut model, client) = (Model::new("fixed"), Client::at(member.keyspace_url(), None));
    let backup = archive.follow(&member, &[]);
    backup.catch_up("events", 0);
    model.write(&client, 10);
    backup.stop();
    let flag = format!("--keyspace-endpoints=events={}", member.keyspace_url());
    let backup = archive.spawn(&member, &[OFTEN, &flag, "--keyspace=events"]);
    backup.catch_up("events", 0);
    assert_eq!(backup.metric("lag_seconds", "default", 0), None);
    model.write(&client, 10);
    backup.stop();
    let restored = archive.restore_exact(&["--keyspace=events", "--latest"]);
    assert_eq!(Client::of(&restored).state(), model.now);
}

#[test]
fn verify_fails_while_a_keyspace_was_never_archived() {
    let (member, archive) = (with_fixed_keyspace(), Archive::in_directory());
    // The default keyspace's port refuses it.
    let wrong = format!("--keyspace-endpoints=events={}", member.client_url());
    let backup = archive.follow(&member, &[&wrong]);
    backup.wait_for("cannot follow the keyspace");
    backup.stop();
    let verified = Outcome::checked(&mut archive.command("verify", &[]));
    assert!(!verified.is_success() && verified.stdout.contains("never archived"), "{verified:?}");
    let mut all = archive.command("restore", &["--latest", "--all", "--output"]);
    Outcome::checked(all.arg(archive.scratch("all"))).fails_with("but lacks events");

    // An operator who leaves it out expects nothing of it.
    archive.follow(&member, &["--keyspace=default"]).stop();
    assert_eq!(archive.verified_ranges(), [(1, 1)]);
}

#[test]
fn a_fixed_keyspace_whose_port_no_member_names_ends_the_backup() {
    let Some(older) = Release::last().binary() else { return };
    let (mut member, archive) = (Member::unstarted(&CORESTONE, &[]), Archive::in_directory());
    member.add_fixed_keyspace("events");
    member.set_binary(Some(&older));
    member.restart();
    let backup = archive.spawn(&member, &[OFTEN]);
    backup.fails_with("give --keyspace-endpoints events=URL");
    let groups = archive.survey("verify");
    assert!(groups.iter().any(|it| it["name"] == "events" && !it["problems"][0].is_null()));
}

#[test]
fn a_single_backup_names_the_keyspaces_that_it_leaves_out() {
    let (member, directory) = (start(), tempfile::tempdir().unwrap());
    let save = |flags: &[&str]| {
        let mut command = Tool::plain_ctl(&binary_endpoint(&member)).command(flags.iter().copied());
        command.args(["snapshot", "save"]).arg(directory.path().join("backup.db"));
        Outcome::checked(&mut command).succeeds().stderr
    };
    assert_eq!(save(&[]), "");
    ctl(&member).ok("keyspace create orders");
    ctl(&member).ok("keyspace create users --shards 2");
    let warning = |saved, others| {
        format!(
            "Warning: this backup holds only the keyspace {saved}, and lacks {others}; `snapshot \
             save --all DIRECTORY` saves every keyspace\n"
        )
    };
    assert_eq!(save(&[]), warning("default", "orders, users"));
    assert_eq!(save(&["--keyspace=orders"]), warning("orders", "default, users"));
}

#[test]
fn a_client_url_gives_every_keyspace() {
    let (member, archive) = (start(), Archive::in_directory());
    ctl(&member).ok("keyspace create orders");
    let backup = archive.spawn_at(&member.client_url(), &[OFTEN]);
    ctl(&member).ok("--keyspace=orders put key value");
    wait_for("the put", || backup.metric("archived_revision", "orders", 0).filter(|it| *it == 2.0));
}
