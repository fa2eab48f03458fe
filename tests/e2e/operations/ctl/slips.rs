//! Tests that a user's slip does not succeed in silence.

use kit::tool::{Tool, member};

/// `corestone ctl`, and the same under the name `etcdctl`.
fn both_names(ctl: Tool) -> [Tool; 2] {
    let mut etcdctl = ctl.clone();
    etcdctl.words[1] = "etcdctl".to_owned();
    [ctl, etcdctl]
}

#[test]
fn only_etcdctl_sets_an_empty_password() {
    let (member, file) = (member(&[]), tempfile::NamedTempFile::new().unwrap());
    let [ctl, etcdctl] = both_names(Tool::ctl(&member));
    ctl.ok("user add anna --interactive=false < secret");
    for input in ["", " < \n", " <  \r\n"] {
        for command in ["user add bob", "user add bob --new-user-password=", "user passwd anna"] {
            ctl.fails(&format!("{command} --interactive=false{input}"), 128, "password is empty");
        }
    }
    ctl.fails("user add bob:", 128, "password is empty");
    ctl.fails("user add bob --no-password --new-user-password=secret", 128, "give either");
    assert_eq!(ctl.ok("user list"), "anna\n");
    std::fs::write(&file, "\n").unwrap();
    let create = format!("keyspace create orders --root-password-file={}", file.path().display());
    ctl.run(&create).fails_with("its first line is empty");

    ctl.ok("user add bob --no-password");
    etcdctl.ok("user add carl --interactive=false < \n");
}

#[test]
fn only_etcdctl_drops_arguments() {
    let member = member(&[]);
    let [ctl, etcdctl] = both_names(Tool::ctl(&member));
    ctl.ok("role add r");
    let slips = [
        ("put greeting hello world", "quote a value"),
        ("txn < \nput greeting hello world\n\n\n", "quote a value"),
        ("role grant-permission r read a b c", "one key or one range"),
        ("role revoke-permission r a b c", "one key or one range"),
        ("role grant-permission r read '' b", "empty key"),
    ];
    slips.iter().for_each(|(line, text)| ctl.fails(line, 128, text));
    ctl.fails("put greeting hello world --ttl=60", 128, "quote a value");
    for words in ["k", "--prefix", "--rev=1", "-- true"] {
        ctl.fails(&format!("watch --interactive {words}"), 128, "on each line of input");
    }
    assert_eq!(ctl.ok("get greeting"), "");
    slips.iter().for_each(|(line, _)| drop(etcdctl.ok(line)));
    assert_eq!(ctl.ok("get greeting"), "greeting\nhello\n");
}

#[test]
fn a_ttl_with_a_unit_and_spaces_around_a_password_are_pointed_out() {
    let (member, file) = (member(&[]), tempfile::NamedTempFile::new().unwrap());
    let ctl = Tool::ctl(&member);
    ctl.fails("put greeting hello --ttl=1m", 1, "such as 60 for a minute");

    std::fs::write(&file, "secret \n").unwrap();
    let create = format!("keyspace create orders --root-password-file={}", file.path().display());
    assert!(ctl.run(&create).succeeds().stderr.contains("ends with white space"));
}
