//! Reads what the command line asks for before any flag is parsed: the name under which the program
//! runs, and the words `help` and `version`.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use tools::ctl;

/// The command line without the program's name, in the form that `main` dispatches on. A command
/// line for etcdctl begins with `etcdctl`.
pub fn read() -> Vec<OsString> {
    let mut words = std::env::args_os();
    if words.next().is_some_and(|program| names(&program, "etcdctl")) {
        return std::iter::once("etcdctl".into()).chain(words).collect();
    }
    // A command that was written for etcd's image begins with a program's name, which follows the
    // entry point of corestone's image.
    let mut words: Vec<_> = without_program(words).collect();
    match &mut words[..] {
        [first, ..] if names(first, "etcdctl") => *first = "etcdctl".into(),
        [first, ..] if first == "version" => *first = "--version".into(),
        [first, topic @ ..] if first == "help" => return help(topic),
        _ => {}
    }
    words
}

/// Drops the first word if it names this program or etcd.
pub fn without_program(words: impl Iterator<Item = OsString>) -> impl Iterator<Item = OsString> {
    let mut words = words.peekable();
    words.next_if(|word| names(word, "etcd") || names(word, "corestone"));
    words
}

/// The error for a command line that the server cannot parse because it is meant for the client.
/// It repeats no argument, since any may be a secret.
pub fn client_hint(words: &[String]) -> Option<String> {
    let first = words.first()?;
    if is_client_command(first.as_ref()) {
        return Some(format!(
            "error: `{first}` is a command of the client; run `corestone ctl {first} ...`"
        ));
    }
    let flag = first.strip_prefix("--")?.split('=').next()?;
    let [client_has_it, server_has_it] = [ctl::command(), member::config::command()]
        .map(|command| command.get_arguments().any(|it| it.get_long() == Some(flag)));
    (client_has_it && !server_has_it).then(|| {
        format!("error: --{flag} is a flag of the client; run `corestone ctl --{flag} ...`")
    })
}

/// The command line that prints the help for `topic`.
fn help(topic: &[OsString]) -> Vec<OsString> {
    let mut words = match topic {
        [first, ..] if first == "help" || first == "version" => Vec::new(),
        // The client has a `snapshot` command too.
        [first, ..] if first != "snapshot" && is_client_command(first) => {
            [&["ctl".into()], topic].concat()
        }
        _ => topic.to_vec(),
    };
    words.push("--help".into());
    words
}

fn is_client_command(word: &OsStr) -> bool {
    ctl::command().find_subcommand(word).is_some()
}

fn names(word: &OsStr, program: &str) -> bool {
    !word.as_encoded_bytes().starts_with(b"-")
        && Path::new(word).file_name().is_some_and(|name| name == program)
}
