//! Tests the words and program names that select something other than a member.

use std::os::unix::process::CommandExt;
use std::process::Command;

use kit::process::corestone_binary;

/// Runs a command line, whose first word is the program's name. Returns its status and output.
fn run(line: &str) -> (i32, String) {
    let mut words = line.split(' ');
    let mut command = Command::new(corestone_binary());
    let output = command.arg0(words.next().unwrap()).args(words).env_clear().output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[test]
fn help_and_version_are_commands() {
    for (line, equal) in [
        ("corestone help", "corestone --help"),
        ("corestone help version", "corestone --help"),
        ("corestone help doctor", "corestone doctor --help"),
        ("corestone help snapshot restore", "corestone snapshot restore --help"),
        ("corestone help ctl member add", "corestone ctl member add --help"),
        ("corestone help member add", "corestone ctl member add --help"),
        ("etcd version", "corestone --version"),
    ] {
        assert_eq!(run(line), (0, run(equal).1), "{line}");
    }
}

#[test]
fn under_the_name_etcdctl_the_program_is_the_client() {
    for line in ["/bin/etcdctl get --help", "corestone /bin/etcdctl get --help"] {
        let (status, text) = run(line);
        assert!(status == 0 && text.contains("--prefix"), "{line}: {text}");
    }
}

#[test]
fn a_mistaken_command_gets_a_hint_that_repeats_no_argument() {
    for (line, expected_status, hint) in [
        ("corestone user add root:secret", 2, "`corestone ctl user ...`"),
        ("corestone --user=root:secret get k", 2, "`corestone ctl --user ...`"),
        ("corestone snapshot save secret", 1, "`corestone ctl snapshot save ...`"),
        ("corestone secret", 2, "`corestone help`"),
        ("corestone help secret", 2, "`corestone help`"),
    ] {
        let (status, text) = run(line);
        assert_eq!(status, expected_status, "{line}");
        assert!(text.contains(hint) && !text.contains("secret"), "{line}: {text}");
    }
}
