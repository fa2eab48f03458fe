//! Collects the raw value of each flag from the command line, the environment or a configuration
//! file.
//!
//! If a configuration file is given, flag values on the command line and in the environment are
//! ignored, though a request for certificates among them is remembered. Otherwise the command line
//! overrides the environment, which overrides the defaults.
//!
//! The command line follows the rules of Go's `flag` package: one dash or two, `-name=x` or `-name
//! x`, a bare switch means true, and the last occurrence wins. Within one source, a flag's current
//! name overrides an old one.
//!
//! Invariant: [`Values`] stores each value under the flag's name as declared in the `flags` module,
//! never under an alias.

use std::collections::{BTreeMap, BTreeSet};

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::command::{command, is_switch};
use super::flags::{self, ALIASES, GATE_PREFIX, OBSOLETE, Support, Syntax};
use super::tls::Side;
use super::{duration, file, number, required_certificates, size, url};
use crate::base::config_error::ConfigError;

/// The flags for which an empty value is recorded apart; see [`Values::is_emptied`].
pub(super) const MAIN_LISTEN_FLAGS: [&str; 2] = ["listen-client-urls", "listen-peer-urls"];

/// Where a value came from. A later origin overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// `ETCD_FLAG`.
    Environment,
    /// `--flag`.
    CommandLine,
    /// A key of the configuration file.
    File,
}

#[derive(Debug)]
struct Value {
    /// An integer or a size is in decimal, and a list has commas between its items.
    text: String,
    /// The items, if the file gave a list. They may contain commas.
    items: Option<Vec<String>>,
    origin: Origin,
    has_current_name: bool,
}

/// The flags that were set, with their values as text.
#[derive(Debug, Default)]
pub struct Values {
    set: BTreeMap<&'static str, Value>,
    emptied: BTreeSet<&'static str>,
    replaced: Option<Box<Values>>,
    /// Feature gates that were set through their old `--experimental-*` switches.
    pub gates: BTreeMap<String, bool>,
    /// Warnings to log at startup, one line each.
    pub warnings: Vec<String>,
}

impl Values {
    /// Returns the value of a flag, or its default if it is not set.
    pub fn text(&self, name: &str) -> &str {
        let flag = flags::find(name).expect("the name is in the flag table");
        self.set.get(flag.name).map_or(flag.default, |value| value.text.as_str())
    }

    /// Returns the items of a flag that holds a list.
    pub fn list(&self, name: &str) -> Vec<String> {
        let items = self.set.get(name).and_then(|value| value.items.clone());
        items.unwrap_or_else(|| url::split(self.text(name)))
    }

    /// Whether the flag was set explicitly.
    pub fn is_set(&self, name: &str) -> bool {
        self.set.contains_key(name)
    }

    /// Whether the last value of one of [`MAIN_LISTEN_FLAGS`] was empty. Such a value does not set
    /// the flag.
    pub(super) fn is_emptied(&self, name: &str) -> bool {
        self.emptied.contains(name)
    }

    /// The flags and variables that ask for certificates, if a configuration file has replaced them.
    pub(super) fn replaced(&self) -> Option<&Values> {
        self.replaced.as_deref()
    }

    /// Whether the flag was set by the configuration file.
    pub fn is_from_file(&self, name: &str) -> bool {
        self.set.get(name).is_some_and(|value| value.origin == Origin::File)
    }

    /// Iterates over the flags that are set and their values, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.set.iter().map(|(name, value)| (*name, value.text.as_str()))
    }

    /// Returns a flag to its default.
    pub(super) fn unset(&mut self, name: &str) {
        self.set.remove(name);
    }

    /// Records the value of a flag or alias, unless a value with precedence is already set.
    pub(super) fn put(
        &mut self,
        name: &str,
        text: &str,
        origin: Origin,
    ) -> Result<(), ConfigError> {
        let target = flags::resolve_alias(name);
        if let Some(gate) = target.strip_prefix(GATE_PREFIX) {
            self.gates.insert(gate.to_owned(), parse_switch(name, text)?);
            return Ok(());
        }
        let flag = flags::find(target).expect("the caller has looked the name up");
        if text.is_empty() && MAIN_LISTEN_FLAGS.contains(&flag.name) {
            self.emptied.insert(flag.name);
            return Ok(());
        }
        // A number or duration that has no effect need not be valid.
        let is_used = flag.support() == Support::Implemented && text != flag.default;
        let text = match flag.syntax {
            Syntax::Switch => parse_switch(name, text)?.to_string(),
            Syntax::Integer => match number::parse(text) {
                Some(number) => number.to_string(),
                None if is_used => return Err(not_a_number(name, text)),
                None => text.to_owned(),
            },
            // A plain number follows Go's syntax, and may exceed a size's range until it is capped.
            Syntax::Size => match number::parse(text) {
                Some(bytes) => bytes.to_string(),
                None if text == flag.default => text.to_owned(),
                None => size::parse_size(text)
                    .map(|it| it.to_string())
                    .map_err(|remedy| ConfigError::unparsable(name, text, &remedy.to_string()))?,
            },
            Syntax::Duration if is_used && duration::parse_ns(text).is_none() => {
                return Err(not_a_duration(name, text));
            }
            Syntax::Urls if text.is_empty() => self.text(target).to_owned(),
            // Unlike other flags, this one adds to its earlier occurrences.
            _ if name == "feature-gates" && self.is_set(name) => {
                format!("{},{text}", self.text(name))
            }
            _ => text.to_owned(),
        };
        self.insert(name, text, None, origin);
        Ok(())
    }

    /// Records a list from the configuration file, for a flag or alias that holds text.
    pub(super) fn put_list(&mut self, name: &str, items: Vec<String>) {
        self.insert(name, items.join(","), Some(items), Origin::File);
    }

    fn insert(&mut self, name: &str, text: String, items: Option<Vec<String>>, origin: Origin) {
        let flag = flags::find(flags::resolve_alias(name)).expect("the name is not a gate's");
        let value = Value { text, items, origin, has_current_name: name == flag.name };
        let precedence = |value: &Value| (value.origin, value.has_current_name);
        if self.set.get(flag.name).is_none_or(|old| precedence(old) <= precedence(&value)) {
            self.set.insert(flag.name, value);
            self.emptied.remove(flag.name);
        }
    }
}

/// What the command line requests.
#[derive(Debug)]
pub enum Invocation {
    /// Run a member with these values.
    Run(Values),
    /// Print the version.
    Version,
    /// Print this help text.
    Help(String),
}

/// The error for a value that is not a whole number. The example is the flag's default.
pub(super) fn not_a_number(name: &str, text: &str) -> ConfigError {
    let flag = flags::all().find(|flag| flag.name == name);
    let example = flag.map(|flag| flag.default).filter(|it| !it.is_empty()).unwrap_or("1000");
    let remedy = format!("give a whole number without a unit, as in --{name}={example}");
    ConfigError::unparsable(name, text, &remedy)
}

/// The error for a value that is not a duration.
pub(super) fn not_a_duration(name: &str, text: &str) -> ConfigError {
    ConfigError::unparsable(name, text, "give a duration such as 500ms, 30s or 1h30m")
}

/// Parses the arguments (without the program name), the environment and the configuration file.
pub fn read(
    arguments: &[String],
    environment: &[(String, String)],
) -> Result<Invocation, ConfigError> {
    let matches = match command().try_get_matches_from(normalize(arguments)) {
        Ok(matches) => matches,
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            return Ok(Invocation::Help(error.render().to_string()));
        }
        Err(error) => return Err(usage_error(&error, arguments)),
    };
    let occurrences = |name: &str| matches.get_many::<String>(name).into_iter().flatten();
    if occurrences("version").last().map_or(Ok(false), |text| parse_switch("version", text))? {
        return Ok(Invocation::Version);
    }
    let variables = environment.iter().filter(|(key, _)| key.starts_with("ETCD_"));
    let (file_variable, variables): (Vec<_>, Vec<_>) =
        variables.partition(|(key, _)| key == "ETCD_CONFIG_FILE");
    let path = occurrences("config-file").last().or(file_variable.first().map(|(_, path)| path));
    let has_variable = |key: &str| variables.iter().any(|it| it.0 == key && !it.1.is_empty());
    let is_given = |name: &str| matches.contains_id(name);
    let mut values = Values::default();
    if let Some(path) = path.filter(|path| !path.is_empty()) {
        file::read(&mut values, path)?;
        // A value that is not applied need not be valid.
        let mut beside = Values::default();
        for name in
            [Side::Clients, Side::Peers].into_iter().flat_map(required_certificates::flags_of)
        {
            occurrences(name).for_each(|text| _ = beside.put(name, text, Origin::CommandLine));
        }
        for (key, text) in &variables {
            _ = read_variable(&mut beside, key, text, is_given, has_variable);
        }
        values.replaced = Some(Box::new(beside));
        if !variables.is_empty() || all_names().any(|name| matches.contains_id(name)) {
            values.warnings.push(format!(
                "using the configuration file {path}; other flags and ETCD_ variables are ignored"
            ));
        }
        return Ok(Invocation::Run(values));
    }
    for name in all_names() {
        occurrences(name).try_for_each(|text| values.put(name, text, Origin::CommandLine))?;
    }
    for name in OBSOLETE.iter().filter(|name| matches.contains_id(name)) {
        values.warnings.push(format!("--{name} has no effect in corestone"));
    }
    for (key, text) in &variables {
        read_variable(&mut values, key, text, is_given, has_variable)?;
    }
    Ok(Invocation::Run(values))
}

/// Converts a clap error. An unexpected argument is identified by position only, because it may be
/// a secret that a space separated from its flag.
fn usage_error(error: &clap::Error, arguments: &[String]) -> ConfigError {
    let position = match error.get(ContextKind::InvalidArg) {
        // clap compares the beginnings of names, and so suggests `--cors` for `--console`.
        Some(ContextValue::String(word))
            if error.kind() == ErrorKind::UnknownArgument && is_switch_without_verb(word) =>
        {
            let name = word.trim_start_matches('-');
            return ConfigError::Usage(format!(
                "error: unexpected argument '{word}' found; did you mean '--enable-{name}'?"
            ));
        }
        Some(ContextValue::String(word)) if !word.starts_with('-') => {
            arguments.iter().position(|argument| argument == word)
        }
        _ => None,
    };
    ConfigError::Usage(match position {
        Some(0) => "error: unknown command; `corestone help` lists the commands".to_owned(),
        Some(index) => format!(
            "error: unexpected argument at position {}: it is neither a flag nor the value of one; \
             write a switch as --name=true",
            index + 1
        ),
        None => error.render().to_string(),
    })
}

/// Whether `word` is a flag that lacks only its prefix `enable-`.
fn is_switch_without_verb(word: &str) -> bool {
    word.strip_prefix("--")
        .is_some_and(|name| all_names().any(|it| it.strip_prefix("enable-") == Some(name)))
}

fn all_names() -> impl Iterator<Item = &'static str> {
    flags::all().map(|flag| flag.name).chain(ALIASES.iter().map(|(old, _)| *old))
}

/// Rewrites each flag to `--name` or `--name=value`, which clap reads as Go's `flag` package does.
fn normalize(arguments: &[String]) -> Vec<String> {
    let mut out = vec!["corestone".to_owned()];
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let name = argument.trim_start_matches('-');
        let dashes = argument.len() - name.len();
        out.push(if !matches!(dashes, 1 | 2) || name.is_empty() {
            argument.clone()
        } else if name == "h" {
            "--help".to_owned()
        } else if name.contains('=') || is_switch(name) {
            format!("--{name}")
        } else {
            arguments.next().map_or_else(|| format!("--{name}"), |text| format!("--{name}={text}"))
        });
    }
    out
}

/// Reads one `ETCD_` variable. After that prefix, letter case does not matter and a dash counts as
/// an underscore, but etcd's exact spelling overrides the others.
fn read_variable(
    values: &mut Values,
    key: &str,
    text: &str,
    is_on_command_line: impl Fn(&str) -> bool,
    has_variable: impl Fn(&str) -> bool,
) -> Result<(), ConfigError> {
    let variable_of = |name: &str| format!("ETCD_{}", name.to_ascii_uppercase().replace('-', "_"));
    let exact = key.to_ascii_uppercase().replace('-', "_");
    let name = all_names().find(|name| *name != "config-file" && variable_of(name) == exact);
    let warning = match name {
        None if matches!(key, "ETCD_UNSUPPORTED_ARCH" | "ETCD_VERSION") => return Ok(()),
        None => format!("unrecognized environment variable {key}"),
        Some(name) if is_on_command_line(name) => {
            format!("recognized environment variable {key} is shadowed by the flag --{name}")
        }
        Some(_) if text.is_empty() => return Ok(()),
        Some(_) if key != exact && has_variable(&exact) => {
            format!("environment variable {key} is shadowed by {exact}")
        }
        Some(name) => match values.put(name, text, Origin::Environment) {
            Ok(()) if key != exact => {
                format!("reading the environment variable {key} as {exact}; rename it")
            }
            // etcd 3.7 does not know the variable, so it starts whatever the value is.
            Err(error) if flags::tolerates_invalid_value(name) => {
                format!("ignoring {key}: {error}")
            }
            result => return result,
        },
    };
    values.warnings.push(warning);
    Ok(())
}

/// Parses a boolean with the spellings that Go's `strconv.ParseBool` accepts.
pub fn parse_switch(name: &str, value: &str) -> Result<bool, ConfigError> {
    match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(ConfigError::Usage(format!("invalid boolean value {value:?} for -{name}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(arguments: &[&str], environment: &[(&str, &str)]) -> Result<Values, ConfigError> {
        let arguments: Vec<_> = arguments.iter().map(|s| (*s).to_owned()).collect();
        let environment: Vec<_> =
            environment.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        match read(&arguments, &environment)? {
            Invocation::Run(values) => Ok(values),
            other => panic!("unexpected {other:?}"),
        }
    }

    #[test]
    fn flags_are_read_as_go_reads_them() {
        let values = run(
            &[
                "-name",
                "one",
                "--data-dir=/d",
                "--pre-vote=false",
                "-socket-reuse-port",
                "--quota-backend-bytes",
                "-1",
                "--name",
                "two",
            ],
            &[],
        )
        .unwrap();
        assert_eq!(values.text("name"), "two");
        assert_eq!(values.text("data-dir"), "/d");
        assert_eq!(values.text("pre-vote"), "false");
        assert_eq!(values.text("socket-reuse-port"), "true");
        assert_eq!(values.text("quota-backend-bytes"), "-1");
        assert_eq!(values.text("election-timeout"), "1000");
    }

    #[test]
    fn flags_override_the_environment_and_unknown_variables_cause_warnings() {
        let values = run(
            &["--name=flag"],
            &[
                ("ETCD_NAME", "env"),
                ("ETCD_DATA_DIR", "/env"),
                ("ETCD_NONSENSE", "1"),
                ("PATH", "/bin"),
            ],
        )
        .unwrap();
        assert_eq!(values.text("name"), "flag");
        assert_eq!(values.text("data-dir"), "/env");
        assert_eq!(values.warnings.len(), 2, "{:?}", values.warnings);
        assert!(values.warnings.iter().any(|line| line.ends_with("variable ETCD_NONSENSE")));
    }

    #[test]
    fn an_unknown_flag_is_a_usage_error_with_a_suggestion() {
        let error = run(&["--listen-client-url=http://x"], &[]).unwrap_err();
        assert_eq!(error.exit_code(), 2);
        assert!(error.to_string().contains("listen-client-urls"), "{error}");
        assert_eq!(run(&["--pre-vote=maybe"], &[]).unwrap_err().exit_code(), 2);
    }

    #[test]
    fn a_configuration_file_overrides_all_flags() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("etcd.yaml");
        let text = "name: 'filed'\ndata-dir:\nsnapshot-count: 10000\nlog-outputs: [stderr]\n\
                    watch-progress-notify-interval: 5000000000\nnonsense: 1\n\
                    client-transport-security:\n  cert-file:\n  client-cert-auth: false\n";
        std::fs::write(&path, text).unwrap();
        let values = run(&["--name=flag", "--config-file", path.to_str().unwrap()], &[]).unwrap();
        assert_eq!(values.text("name"), "filed");
        assert_eq!(values.text("watch-progress-notify-interval"), "5000000000ns");
        assert_eq!(values.text("log-outputs"), "stderr");
        assert!(!values.is_set("data-dir"));
        assert!(values.warnings.iter().any(|line| line.contains("\"nonsense\"")));
    }

    #[test]
    fn unusual_command_lines_are_read_as_in_etcd() {
        for (arguments, flag, text) in [
            (&["--name", "--", "--"][..], "name", "--"),
            (&["--name", "--pre-vote", "--version=false"], "name", "--pre-vote"),
            (&["--max-txn-ops=0x10"], "max-txn-ops", "16"),
            (&["--listen-peer-urls="], "listen-peer-urls", "http://localhost:2380"),
            (&["--cors=http://a:1", "--cors", ""], "cors", "http://a:1"),
            (&["--listen-binary-urls="], "listen-binary-urls", ""),
            (&["--feature-gates=A=1", "--feature-gates=B=0"], "feature-gates", "A=1,B=0"),
            (&["--experimental-max-learners=2", "--max-learners=3"], "max-learners", "3"),
            (&["-v", "-config=/etc/old.conf", "--snapshot", "-name=a"], "name", "a"),
        ] {
            assert_eq!(run(arguments, &[]).unwrap().text(flag), text, "{arguments:?}");
        }
    }

    #[test]
    fn a_variable_may_be_spelled_loosely_but_the_exact_spelling_wins() {
        let exact = ("ETCD_DATA_DIR", "/exact");
        for loose in [("ETCD_data_dir", "/loose"), ("ETCD_DATA-DIR", "/loose")] {
            for (environment, expected) in [
                (&[loose][..], "/loose"),
                (&[loose, ("ETCD_DATA_DIR", "")], "/loose"),
                (&[loose, exact], "/exact"),
                (&[exact, loose], "/exact"),
            ] {
                let values = run(&[], environment).unwrap();
                assert_eq!(values.text("data-dir"), expected, "{environment:?}");
                assert!(matches!(&values.warnings[..], [line] if line.contains(loose.0)));
            }
            assert_eq!(run(&["--data-dir=/flag"], &[loose]).unwrap().text("data-dir"), "/flag");
        }
    }

    #[test]
    fn an_invalid_old_variable_prevents_a_start_only_if_it_requests_a_safety_check() {
        assert!(run(&[], &[("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "yes")]).is_err());
        let environment = [
            ("ETCD_DEBUG", "*"),
            ("ETCD_EXPERIMENTAL_MAX_LEARNERS", "many"),
            ("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "false"),
        ];
        let values = run(&["--experimental-initial-corrupt-check"], &environment).unwrap();
        assert_eq!((values.iter().count(), values.warnings.len()), (0, environment.len()));
        assert!(values.gates["InitialCorruptCheck"]);
        assert!(run(&[], &[("ETCD_MAX_LEARNERS", "many")]).is_err());
        let values = run(&["--experimental-max-learners=2"], &[("ETCD_MAX_LEARNERS", "3")]);
        assert_eq!(values.unwrap().text("max-learners"), "2");
    }

    #[test]
    fn an_empty_config_file_flag_overrides_the_variable() {
        let environment = [("ETCD_CONFIG_FILE", "/no/such/file")];
        assert_eq!(run(&["--config-file=", "--name=a"], &environment).unwrap().text("name"), "a");
        let error = run(&["--name=a"], &environment).unwrap_err();
        assert!(error.to_string().contains("/no/such/file"), "{error}");
    }

    #[test]
    fn experimental_aliases_are_accepted() {
        let values = run(
            &[
                "--experimental-watch-progress-notify-interval=5s",
                "--experimental-initial-corrupt-check=true",
            ],
            &[],
        )
        .unwrap();
        assert_eq!(values.text("watch-progress-notify-interval"), "5s");
        assert_eq!(values.gates, [("InitialCorruptCheck".to_owned(), true)].into());
    }

    #[test]
    fn version_and_help_are_recognized() {
        let parse = |flag: &str| read(&[flag.to_owned()], &[]).unwrap();
        assert!(matches!(parse("-version"), Invocation::Version));
        assert!(matches!(parse("-h"), Invocation::Help(_)));
        let Invocation::Help(text) = parse("--help") else { panic!("expected the help text") };
        assert!(text.contains("--data-dir") && !text.contains("--test-"), "{text}");
    }
}
