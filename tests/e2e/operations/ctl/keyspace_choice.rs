//! Tests that a keyspace's name that does not arrive never leaves a command in the default keyspace.

use kit::process::{Member, etcd};
use kit::tool::{Tool, member};

/// The same program with these variables.
fn with_variables(tool: &Tool, variables: &str) -> Tool {
    let words = ["env"].into_iter().chain(variables.split(' ')).map(str::to_owned);
    Tool { words: words.chain(tool.words.clone()).collect() }
}

#[test]
fn an_empty_or_misspelled_choice_is_refused() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member);
    ctl.ok("keyspace create orders");
    ctl.ok("put job kept");
    let mut etcdctl = ctl.clone();
    etcdctl.words[1] = "etcdctl".to_owned();
    for tool in [&ctl, &etcdctl] {
        for line in ["del job", "role add r"] {
            tool.fails(&format!("--keyspace '' {line}"), 128, "--keyspace is empty");
            for (variables, text) in [
                ("CORESTONE_KEYSPACE=", "CORESTONE_KEYSPACE is empty"),
                ("ETCDCTL_KEYSPACE=orders", "ETCDCTL_KEYSPACE does not choose"),
                ("ETCDCTL_KEYSPACE=", "ETCDCTL_KEYSPACE does not choose"),
                ("CORESTONE_KEYSAPCE=orders", "CORESTONE_KEYSAPCE does not choose"),
            ] {
                with_variables(tool, variables).fails(line, 128, text);
            }
        }
    }
    with_variables(&ctl, "ETCD_KEYSPACE=orders").fails("del job", 128, "does not choose");
    with_variables(&etcdctl, "ETCD_KEYSPACE=/app").ok("get job");
    for line in ["lock l true --keyspace orders", "queue work q false --keyspace=orders"] {
        ctl.fails(line, 128, "--keyspace follows the program");
    }
    assert_eq!(ctl.ok("lock l --keyspace orders -- echo --keyspace a"), "--keyspace a\n");

    let confused = with_variables(&ctl, "CORESTONE_KEYSPACE= ETCDCTL_KEYSPACE=other");
    assert_eq!(confused.ok("--keyspace=orders del job"), "0\n");
    assert_eq!(confused.ok("--keyspace=default get job"), "job\nkept\n");
    confused.ok("version");
}

#[test]
fn a_command_for_files_does_not_pass_over_the_variable() {
    let (mut member, folder) = (member(&[]), tempfile::tempdir().unwrap());
    member.terminate();
    let (data, folder) = (member.data_directory().display().to_string(), folder.path().display());
    let salvage = format!("snapshot salvage {data} {folder}/saved.db");
    for line in [
        &format!("backup restore --from {folder} --latest --output {folder}/restored.db"),
        &format!("inspect log {data}"),
        &salvage,
    ] {
        for variable in ["CORESTONE_KEYSPACE=orders", "CORESTONE_KEYSPACE=", "ETCDCTL_KEYSPACE=a"] {
            let name = variable.split('=').next().unwrap();
            with_variables(&Tool::corestone(), variable).run(line).fails_with(name);
        }
        assert!(!Tool::corestone().run(&format!("{line} --keyspace=")).is_success(), "{line}");
    }
    let elsewhere = with_variables(&Tool::corestone(), "CORESTONE_KEYSPACE=orders");
    elsewhere.ok(&format!("{salvage} --keyspace=default"));
}

fn default_overrides_the_variable(member: &Member) -> Tool {
    let ctl = with_variables(&Tool::ctl_at(&member.client_url()), "CORESTONE_KEYSPACE=orders");
    let ctl = ctl.with("--keyspace=default");
    for line in
        ["put k v", "compaction 1", "defrag", "alarm disarm", "endpoint health", "member list"]
    {
        ctl.ok(line);
    }
    assert_eq!(Tool::ctl_at(&member.client_url()).ok("get k"), "k\nv\n");
    ctl.fails("put k long --max-request-bytes=2", 1, "larger than max");
    ctl
}

#[test]
fn the_name_default_works_wherever_no_name_does() {
    let (member, folder) = (member(&[]), tempfile::tempdir().unwrap());
    let ctl = default_overrides_the_variable(&member);
    ctl.ok(&format!("snapshot save --all {}/all", folder.path().display()));
    if let Some(etcd) = etcd() {
        default_overrides_the_variable(&Member::start(&etcd, &[]));
    }
}
