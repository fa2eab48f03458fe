//! Builds the `clap` command that parses the server's command line and renders `--help`. The flags
//! come from the flag table.
//!
//! Invariants:
//! - An etcd flag that is not implemented is either ignored or refused, and its help text begins by
//!   stating which.

use clap::{Arg, ArgAction, Command};

use super::flags::{self, ALIASES, Flag, OBSOLETE, SECTIONS, Support, Syntax};

const HELP_TEMPLATE: &str = "\
corestone is a linearizable, replicated key-value store that serves the etcd v3 API.

Usage:
  corestone [FLAGS]             Run a member
  corestone ctl COMMAND         Send requests to a cluster, as etcdctl does
  corestone snapshot COMMAND    Examine a backup, restore one, or salvage one from a stopped member
  corestone backup COMMAND      Keep a continuous backup, and restore any moment from it
  corestone inspect COMMAND     Print and verify a member's files
  corestone doctor [FLAGS]      Check whether this host suits a member, and say what to change
  corestone generate COMMAND    Write shell completions and man pages
  corestone pod COMMAND         Run a step of the Helm chart, inside one of its pods
  corestone help [COMMAND]      Describe a command and its flags
  corestone version             Print the version

A SIZE is a number of bytes, or has a unit, as in 512MiB or 8GB.

Each flag can also be set in the environment: --data-dir is ETCD_DATA_DIR. A flag overrides its
variable. An ignored flag has no effect. A refused flag stops the member from starting, unless it
has its default value.

{all-args}
";

/// Returns the command with all flags and aliases.
pub fn command() -> Command {
    let config_file = "Read the settings from this YAML file, and ignore all other flags and \
                       `ETCD_` variables.";
    let version = "Print the versions of corestone and of the etcd API that it serves.";
    let mut command = Command::new("corestone")
        .help_template(HELP_TEMPLATE)
        .next_line_help(true)
        .max_term_width(100)
        .disable_version_flag(true)
        .arg(argument("config-file", Syntax::Text).value_name("FILE").help(config_file))
        .arg(argument("version", Syntax::Switch).help(version));
    for section in SECTIONS {
        command = command.args(section.flags.iter().map(|flag| {
            argument(flag.name, flag.syntax)
                .help(description(flag, section.support))
                .help_heading(section.title)
                .hide(section.support == Support::TestOnly)
        }));
    }
    let old_names = ALIASES.iter().map(|(old, _)| old).chain(OBSOLETE);
    command.args(old_names.map(|old| {
        argument(old, if is_switch(old) { Syntax::Switch } else { Syntax::Text }).hide(true)
    }))
}

/// Whether the flag or alias `name` may appear without a value.
pub(super) fn is_switch(name: &str) -> bool {
    matches!(name, "version" | "help")
        || OBSOLETE.contains(&name)
        || flags::syntax_of(name) == Some(Syntax::Switch)
}

fn argument(name: &'static str, syntax: Syntax) -> Arg {
    let argument = Arg::new(name).long(name).action(ArgAction::Append);
    match syntax {
        Syntax::Switch => argument
            .value_name("BOOL")
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true"),
        Syntax::Integer => argument.value_name("NUMBER"),
        Syntax::Size => argument.value_name("SIZE"),
        Syntax::Duration => argument.value_name("DURATION"),
        Syntax::Urls => argument.value_name("URLS"),
        Syntax::Text => argument.value_name("VALUE"),
    }
}

fn description(flag: &Flag, support: Support) -> String {
    let label = match support {
        Support::Implemented | Support::TestOnly => "",
        Support::Ignored | Support::Redundant => "Ignored. ",
        Support::Refused => "Refused. ",
        Support::RefusedAtBootstrap => "Refused on the first start. ",
    };
    match if flag.default.is_empty() { flag.computed_default } else { flag.default } {
        "" => format!("{label}{}", flag.help),
        default => format!("{label}{} [default: {default}]", flag.help),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_lists_the_subcommands_and_marks_flags_that_do_not_work() {
        let help = command().render_help().to_string();
        for subcommand in ["ctl", "snapshot", "inspect"] {
            assert!(help.contains(&format!("corestone {subcommand} COMMAND")), "{help}");
        }
        for flag in flags::all() {
            let is_heading = |line: &&str| {
                let rest = line.strip_prefix(&format!("      --{}", flag.name));
                rest.is_some_and(|rest| rest.starts_with([' ', '[']))
            };
            let description = help.lines().skip_while(|line| !is_heading(line)).nth(1);
            let first_word = description.and_then(|text| text.trim().split([' ', '.']).next());
            let is_correct = match flag.support() {
                Support::Implemented => !matches!(first_word, None | Some("Ignored" | "Refused")),
                Support::Ignored | Support::Redundant => first_word == Some("Ignored"),
                Support::Refused | Support::RefusedAtBootstrap => first_word == Some("Refused"),
                Support::TestOnly => first_word.is_none(),
            };
            assert!(is_correct, "--{}: {description:?}", flag.name);
        }
    }
}
