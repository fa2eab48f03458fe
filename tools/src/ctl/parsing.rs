//! Reads a command line and the `ETCDCTL_*` variables as etcdctl does.
//!
//! Invariants:
//! - A flag beats its own variable, and any other variable that would undo it.
//! - A variable that is unknown, or that names other endpoints than a flag, is warned of.
//! - No message shows a variable's value, which may be a password.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory, FromArgMatches};

use super::arguments::{CtlArguments, CtlCommand, go_bool};
use super::program::Program;
use crate::common::terminal::warn;

const PREFIX: &str = "ETCDCTL_";

/// Parses the words after the program's name.
pub(super) fn parse(
    program: Program,
    mut words: Vec<OsString>,
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> Result<CtlArguments, clap::Error> {
    let syntax = CtlArguments::command().name(program.name()).bin_name(program.name());
    let syntax = syntax.no_binary_name(true);
    let flags = matches_like_go(&syntax, &words)?;
    check_keyspace_position(&syntax, &words)?;
    let (given, mut matches, mut variables) = (endpoints_in(&words), flags.clone(), Vec::new());
    for (name, value) in environment.filter(|(_, value)| !value.is_empty()) {
        let name = name.to_string_lossy().into_owned();
        let Some(id) = name.strip_prefix(PREFIX).map(str::to_ascii_lowercase) else { continue };
        let is_flag = syntax.get_arguments().any(|flag| flag.get_id() == &id);
        if !is_flag || id == "keyspace" || name.contains(char::is_lowercase) {
            match (&id[..], value.to_str()) {
                ("api", Some("3")) | ("watch_key" | "watch_range_end" | "cluster", _) => {}
                _ => warn(&format!(
                    "{} is not a known variable, and has no effect",
                    name.escape_debug()
                )),
            }
        } else if let Some(flag) = overriding_flag(&id, &flags) {
            if matches!(&id[..], "endpoints" | "discovery_srv") && value != *given.join(",") {
                warn(&format!("{name} is ignored, because --{} is given", flag.replace('_', "-")));
            }
        } else {
            words.insert(0, format!("--{}=", id.replace('_', "-")).into());
            words[0].push(value);
            matches = matches_like_go(&syntax, &words).map_err(|_| invalid(&name))?;
            variables.push(name);
        }
    }
    variables.sort();
    let mut arguments =
        CtlArguments { program, variables, ..CtlArguments::from_arg_matches(&matches)? };
    // clap keeps only the values behind the command's name, and etcdctl joins all.
    if arguments.endpoints.len() < given.len() {
        match program {
            Program::Etcdctl => arguments.endpoints = given,
            Program::Ctl => warn("--endpoints is given twice; the one behind the command is used"),
        }
    }
    read_cluster_variable(&mut arguments.command, &flags)?;
    Ok(arguments)
}

/// Refuses a `--keyspace` among the words of the program that a command runs. If it was meant for
/// that program, the program would go without it.
fn check_keyspace_position(syntax: &Command, words: &[OsString]) -> Result<(), clap::Error> {
    let is_flag = |word: &OsString| {
        word.to_str().is_some_and(|word| word.split('=').next() == Some("--keyspace"))
    };
    let own = words.split(|word| word == "--").next().unwrap_or_default();
    let Some(position) = own.iter().rposition(is_flag) else { return Ok(()) };
    let Ok(before) = matches_like_go(syntax, &own[..position]) else { return Ok(()) };
    let has_program = match before.subcommand() {
        Some(("lock", lock)) => lock.get_raw("words").is_some_and(|words| 1 < words.len()),
        Some(("queue", queue)) => queue.subcommand_name() == Some("work"),
        _ => false,
    };
    let message = "--keyspace follows the program to run; put it before the program, or put -- \
                   before the program if the flag is the program's\n";
    if has_program { Err(clap::Error::raw(ErrorKind::ArgumentConflict, message)) } else { Ok(()) }
}

/// As in Go programs, a switch may have a value, and a number may be negative.
pub(super) fn matches_like_go(
    syntax: &Command,
    words: &[OsString],
) -> Result<ArgMatches, clap::Error> {
    match syntax.clone().try_get_matches_from(words) {
        // These forms are allowed only when one is given, which keeps them out of the help.
        Err(error)
            if matches!(error.kind(), ErrorKind::TooManyValues | ErrorKind::UnknownArgument) =>
        {
            allow_go_values(syntax.clone()).try_get_matches_from(words)
        }
        parsed => parsed,
    }
}

fn allow_go_values(command: Command) -> Command {
    let allow_value = |flag: Arg| match flag.get_action() {
        ArgAction::SetTrue => flag
            .action(ArgAction::Set)
            .value_parser(go_bool)
            .num_args(0..=1)
            .require_equals(true)
            .default_value("false")
            .default_missing_value("true"),
        ArgAction::Set if !flag.is_positional() => flag.allow_negative_numbers(true),
        _ => flag,
    };
    command.mut_args(allow_value).mut_subcommands(allow_go_values)
}

/// The flag on the command line that beats the variable of the flag `id`.
fn overriding_flag<'a>(id: &'a str, flags: &ArgMatches) -> Option<&'a str> {
    let text = |id| flags.get_one::<String>(id).map_or("", String::as_str);
    let rival = match id {
        "endpoints" if !text("discovery_srv").is_empty() => "discovery_srv",
        "discovery_srv" => "endpoints",
        "auth_jwt_token" if !text("user").is_empty() => "user",
        "password" if text("user").contains(':') => "user",
        _ => id,
    };
    [id, rival].into_iter().find(|id| is_given(id, flags))
}

fn is_given(id: &str, flags: &ArgMatches) -> bool {
    flags.value_source(id) == Some(ValueSource::CommandLine)
}

/// The values of every `--endpoints`.
fn endpoints_in(words: &[OsString]) -> Vec<String> {
    let mut words = words.iter().filter_map(|word| word.to_str()).take_while(|word| *word != "--");
    let mut endpoints = Vec::new();
    while let Some(word) = words.next() {
        let list =
            if word == "--endpoints" { words.next() } else { word.strip_prefix("--endpoints=") };
        endpoints.extend(list.into_iter().flat_map(|list| list.split(',')).map(str::to_owned));
    }
    endpoints
}

/// `endpoint --cluster` is the only flag of a command that has a variable.
fn read_cluster_variable(command: &mut CtlCommand, flags: &ArgMatches) -> Result<(), clap::Error> {
    let name = "ETCDCTL_CLUSTER";
    let Some(value) = std::env::var(name).ok().filter(|it| !it.is_empty()) else { return Ok(()) };
    match (command, flags.subcommand()) {
        (CtlCommand::Endpoint(_), Some((_, flags))) if is_given("cluster", flags) => {}
        (CtlCommand::Endpoint(it), _) => it.cluster = go_bool(&value).map_err(|_| invalid(name))?,
        _ => warn(&format!("{name} applies only to the endpoint commands")),
    }
    Ok(())
}

fn invalid(variable: &str) -> clap::Error {
    let message = format!("{variable} has an invalid value; correct it or unset it\n");
    clap::Error::raw(ErrorKind::ValueValidation, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str, variables: &[(&str, &str)]) -> Result<CtlArguments, clap::Error> {
        let variables =
            variables.iter().map(|(name, it)| (format!("{PREFIX}{name}").into(), it.into()));
        parse(Program::Ctl, line.split(' ').map(OsString::from).collect(), variables)
    }

    #[test]
    fn switches_take_go_values_and_the_last_flag_counts() {
        let line = "get --prefix=true --keys-only k --from-key=F --hex=1 --limit=1 --limit -2";
        let arguments = parsed(line, &[]).unwrap();
        let CtlCommand::Get(get) = arguments.command else { panic!("a get") };
        assert!(arguments.hex && get.prefix && get.keys_only && !get.from_key && !get.count_only);
        assert!(get.words == ["k"] && get.limit == -2);
        assert_eq!(
            parsed("get k --prefix=no", &[]).unwrap_err().kind(),
            ErrorKind::ValueValidation
        );
    }

    #[test]
    fn a_flag_beats_every_variable_that_would_undo_it() {
        let all = ["ENDPOINTS", "DISCOVERY_SRV", "USER", "PASSWORD", "AUTH_JWT_TOKEN", "HEX"];
        let all = all.map(|name| (name, "1"));
        assert_eq!(parsed("lease list", &all).unwrap().variables.len(), all.len());
        let arguments = parsed("--user a:b lease list --endpoints c", &all).unwrap();
        assert!(arguments.variables == ["ETCDCTL_HEX"] && arguments.endpoints == ["c"]);
    }

    #[test]
    fn an_invalid_variable_is_named_without_its_value() {
        let error = parsed("get k", &[("DIAL_TIMEOUT", "secret")]).unwrap_err().to_string();
        assert!(error.contains("ETCDCTL_DIAL_TIMEOUT") && !error.contains("secret"), "{error}");
    }
}
