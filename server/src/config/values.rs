//! Collects the raw value of each flag from the command line, the environment or a configuration
//! file.
//!
//! If a configuration file is given, flag values on the command line and in the environment are
//! ignored. Otherwise the command line overrides the environment, which overrides the defaults.
//!
//! The command line follows the rules of Go's `flag` package: one dash or two, `-name=x` or `-name
//! x`, a bare switch means true, and the last occurrence wins.
//!
//! Invariant: [`Values`] stores each value under the flag's name as declared in the `flags` module,
//! never under an alias.

use std::collections::BTreeMap;

use clap::error::{ContextKind, ContextValue};

use super::ConfigError;
use super::command::{command, is_switch};
use super::flags::{self, ALIASES, GATE_PREFIX, Syntax};

/// Where a value came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// `--flag`.
    CommandLine,
    /// `ETCD_FLAG`.
    Environment,
    /// A key of the configuration file.
    File,
}

/// The flags that were set, with their unparsed values.
#[derive(Debug, Default)]
pub struct Values {
    set: BTreeMap<&'static str, (String, Origin)>,
    /// Feature gates that were set through their old `--experimental-*` switches.
    pub gates: Vec<(String, bool)>,
    /// Set if the configuration file has a setting that is refused at bootstrap.
    pub bootstrap_refusal: Option<ConfigError>,
    /// Warnings to log at startup, one line each.
    pub warnings: Vec<String>,
}

impl Values {
    /// Returns the value of a flag, or its default if it is not set.
    pub fn text(&self, name: &str) -> &str {
        let flag = flags::find(name).expect("the name is in the flag table");
        self.set.get(flag.name).map_or(flag.default, |(value, _)| value.as_str())
    }

    /// Returns the items of a flag that holds a list.
    pub fn list(&self, name: &str) -> Vec<String> {
        super::url::split(self.text(name))
    }

    /// Whether the flag was set explicitly.
    pub fn is_set(&self, name: &str) -> bool {
        self.set.contains_key(name)
    }

    /// Whether the flag was set by the configuration file.
    pub fn is_from_file(&self, name: &str) -> bool {
        self.set.get(name).is_some_and(|(_, origin)| *origin == Origin::File)
    }

    /// Iterates over the flags that are set, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &str, Origin)> {
        self.set.iter().map(|(name, (value, origin))| (*name, value.as_str(), *origin))
    }

    /// Records one value. An environment variable does not replace a value that is already set.
    fn put(&mut self, name: &str, value: &str, origin: Origin) -> Result<(), ConfigError> {
        let target = flags::resolve_alias(name);
        if let Some(gate) = target.strip_prefix(GATE_PREFIX) {
            self.gates.push((gate.to_owned(), parse_switch(name, value)?));
            return Ok(());
        }
        let Some(flag) = flags::find(target) else {
            return Err(ConfigError::Usage(format!("flag provided but not defined: -{name}")));
        };
        if flag.syntax == Syntax::Switch {
            parse_switch(name, value)?;
        }
        if origin == Origin::Environment && self.set.contains_key(flag.name) {
            return Ok(());
        }
        self.set.insert(flag.name, (value.to_owned(), origin));
        Ok(())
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

/// Parses the arguments (without the program name), the environment and the configuration file.
pub fn read(
    arguments: &[String],
    environment: &[(String, String)],
) -> Result<Invocation, ConfigError> {
    let matches = match command().try_get_matches_from(normalize_dashes(arguments)) {
        Ok(matches) => matches,
        Err(error) if error.kind() == clap::error::ErrorKind::DisplayHelp => {
            return Ok(Invocation::Help(error.render().to_string()));
        }
        Err(error) => return Err(usage_error(&error, arguments)),
    };
    if matches.get_flag("version") {
        return Ok(Invocation::Version);
    }
    let file = matches.get_one::<String>("config-file").cloned().or_else(|| {
        environment.iter().find(|(key, _)| key == "ETCD_CONFIG_FILE").map(|(_, v)| v.clone())
    });
    let mut values = Values::default();
    if let Some(path) = file.filter(|path| !path.is_empty()) {
        let text = std::fs::read_to_string(&path).map_err(|error| {
            ConfigError::Invalid(format!("cannot read the configuration file {path}: {error}"))
        })?;
        read_file(&mut values, &text)?;
        if !arguments.is_empty() {
            values.warnings.push(format!(
                "using the configuration file {path}; other flags and ETCD_ variables are ignored"
            ));
        }
        return Ok(Invocation::Run(values));
    }
    for name in all_names() {
        if let Some(value) = matches.get_one::<String>(name) {
            values.put(name, value, Origin::CommandLine)?;
        }
    }
    read_environment(&mut values, environment)?;
    Ok(Invocation::Run(values))
}

/// Converts a clap error. An unexpected argument is identified by position only, because it may be
/// a secret that a space separated from its flag.
fn usage_error(error: &clap::Error, arguments: &[String]) -> ConfigError {
    let position = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(word)) if !word.starts_with('-') => {
            arguments.iter().position(|argument| argument == word)
        }
        _ => None,
    };
    ConfigError::Usage(match position {
        Some(index) => format!(
            "error: unexpected argument at position {}: it is neither a flag nor the value of one; \
             write a switch as --name=true",
            index + 1
        ),
        None => error.render().to_string(),
    })
}

fn all_names() -> impl Iterator<Item = &'static str> {
    flags::all().map(|flag| flag.name).chain(ALIASES.iter().map(|(old, _)| *old))
}

/// Rewrites `-name` to `--name`: Go's `flag` package accepts both, clap only the second.
fn normalize_dashes(arguments: &[String]) -> Vec<String> {
    let mut out = vec!["corestone".to_owned()];
    let mut value_follows = false;
    for argument in arguments {
        let name = argument.trim_start_matches('-');
        let dashes = argument.len() - name.len();
        if value_follows || dashes == 0 || 2 < dashes || name.is_empty() {
            out.push(argument.clone());
            value_follows = false;
            continue;
        }
        let is_switch = is_switch(name);
        value_follows = !name.contains('=') && !is_switch;
        out.push(format!("--{name}"));
    }
    out
}

fn read_environment(
    values: &mut Values,
    environment: &[(String, String)],
) -> Result<(), ConfigError> {
    for (key, value) in environment {
        let Some(rest) = key.strip_prefix("ETCD_") else { continue };
        let name = rest.to_ascii_lowercase().replace('_', "-");
        if matches!(name.as_str(), "config-file" | "unsupported-arch" | "version") {
            continue;
        }
        if !all_names().any(|known| known == name) {
            values.warnings.push(format!("unrecognized environment variable {key}"));
        } else if values.is_set(&name) {
            values.warnings.push(format!(
                "recognized environment variable {key} is shadowed by the flag --{name}"
            ));
        } else if !value.is_empty() {
            values.put(&name, value, Origin::Environment)?;
        }
    }
    Ok(())
}

/// The nested sections of the configuration file, each with the flag that each key maps to.
const SECTIONS: &[(&str, &[(&str, &str)])] = &[
    (
        "client-transport-security",
        &[
            ("cert-file", "cert-file"),
            ("key-file", "key-file"),
            ("client-cert-file", "client-cert-file"),
            ("client-key-file", "client-key-file"),
            ("client-cert-auth", "client-cert-auth"),
            ("trusted-ca-file", "trusted-ca-file"),
            ("auto-tls", "auto-tls"),
            ("allowed-hostname", "client-cert-allowed-hostname"),
            ("allowed-hostnames", "client-cert-allowed-hostname"),
        ],
    ),
    (
        "peer-transport-security",
        &[
            ("cert-file", "peer-cert-file"),
            ("key-file", "peer-key-file"),
            ("client-cert-file", "peer-client-cert-file"),
            ("client-key-file", "peer-client-key-file"),
            ("client-cert-auth", "peer-client-cert-auth"),
            ("trusted-ca-file", "peer-trusted-ca-file"),
            ("auto-tls", "peer-auto-tls"),
            ("allowed-cn", "peer-cert-allowed-cn"),
            ("allowed-hostname", "peer-cert-allowed-hostname"),
            ("allowed-hostnames", "peer-cert-allowed-hostname"),
            ("skip-client-san-verification", "peer-skip-client-san-verification"),
        ],
    ),
    (
        "socket-options",
        &[("reuse-port", "socket-reuse-port"), ("reuse-address", "socket-reuse-address")],
    ),
];

fn read_file(values: &mut Values, text: &str) -> Result<(), ConfigError> {
    let invalid = |reason: String| ConfigError::Invalid(format!("configuration file: {reason}"));
    let document: serde_yaml_ng::Value =
        serde_yaml_ng::from_str(text).map_err(|error| invalid(error.to_string()))?;
    let mapping = match document {
        serde_yaml_ng::Value::Null => return Ok(()),
        serde_yaml_ng::Value::Mapping(mapping) => mapping,
        _ => return Err(invalid("the top level must be a mapping of keys to values".to_owned())),
    };
    for (key, value) in &mapping {
        let Some(key) = key.as_str() else {
            return Err(invalid("every key must be a string".to_owned()));
        };
        if let Some((_, keys)) = SECTIONS.iter().find(|(section, _)| *section == key) {
            read_section(values, key, keys, value)?;
        } else if key == "discovery-config" {
            if !is_empty_value(value) {
                values.bootstrap_refusal = Some(ConfigError::refused("discovery-config", "set"));
            }
        } else if flags::find(key).is_some() {
            read_key(values, key, value)?;
        } else {
            values.warnings.push(format!("ignoring unknown configuration file key {key:?}"));
        }
    }
    Ok(())
}

fn read_section(
    values: &mut Values,
    section: &str,
    keys: &[(&str, &str)],
    value: &serde_yaml_ng::Value,
) -> Result<(), ConfigError> {
    let Some(mapping) = value.as_mapping() else {
        return if value.is_null() {
            Ok(())
        } else {
            Err(ConfigError::Invalid(format!("configuration file: {section} must be a mapping")))
        };
    };
    for (key, value) in mapping {
        let key = key.as_str().unwrap_or_default();
        match keys.iter().find(|(known, _)| *known == key) {
            Some((_, name)) => read_key(values, name, value)?,
            // An unknown key in a security section may request a protection that would be missing.
            None if section != "socket-options" && !is_empty_value(value) => {
                return Err(ConfigError::refused(&format!("{section}.{key}"), "set"));
            }
            None => values
                .warnings
                .push(format!("ignoring unknown configuration file key {section}.{key}")),
        }
    }
    Ok(())
}

fn is_empty_value(value: &serde_yaml_ng::Value) -> bool {
    use serde_yaml_ng::Value;
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Sequence(list) => list.is_empty(),
        Value::Mapping(map) => map.values().all(is_empty_value),
        _ => false,
    }
}

fn read_key(
    values: &mut Values,
    name: &str,
    value: &serde_yaml_ng::Value,
) -> Result<(), ConfigError> {
    use serde_yaml_ng::Value;
    let is_duration = flags::find(name).is_some_and(|flag| flag.syntax == Syntax::Duration);
    let text = match value {
        Value::Null => return Ok(()),
        Value::Bool(enabled) => enabled.to_string(),
        Value::Number(number) if is_duration => format!("{number}ns"),
        Value::Number(number) => number.to_string(),
        Value::String(text) => text.clone(),
        Value::Sequence(list) => {
            list.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",")
        }
        _ => {
            return Err(ConfigError::Invalid(format!(
                "configuration file: {name} must be a string, number, boolean or list"
            )));
        }
    };
    values.put(name, &text, Origin::File)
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
                    watch-progress-notify-interval: 5000000000\nproxy: 'off'\n\
                    client-transport-security:\n  cert-file:\n  client-cert-auth: false\n";
        std::fs::write(&path, text).unwrap();
        let values = run(&["--name=flag", "--config-file", path.to_str().unwrap()], &[]).unwrap();
        assert_eq!(values.text("name"), "filed");
        assert_eq!(values.text("watch-progress-notify-interval"), "5000000000ns");
        assert_eq!(values.text("log-outputs"), "stderr");
        assert!(!values.is_set("data-dir"));
        assert!(values.warnings.iter().any(|line| line.contains("\"proxy\"")));
    }

    #[test]
    fn an_unknown_key_of_a_security_section_is_refused() {
        let mut values = Values::default();
        let text = "peer-transport-security:\n  new-promise: true\n";
        let error = read_file(&mut values, text).unwrap_err();
        assert!(error.to_string().contains("peer-transport-security.new-promise"), "{error}");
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
        assert_eq!(values.gates, [("InitialCorruptCheck".to_owned(), true)]);
    }

    #[test]
    fn version_and_help_are_recognized() {
        let parse = |flag: &str| read(&[flag.to_owned()], &[]).unwrap();
        assert!(matches!(parse("-version"), Invocation::Version));
        let Invocation::Help(text) = parse("--help") else { panic!("expected the help text") };
        assert!(text.contains("--data-dir") && !text.contains("--test-"), "{text}");
    }
}
