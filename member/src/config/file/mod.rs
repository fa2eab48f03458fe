//! Reads the configuration file: maps its keys to flags, and converts each YAML value to the text
//! that the flag would have on a command line.
//!
//! As in etcd, keys match in any letter case, and a null value leaves the default in place.
//!
//! Invariants:
//! - If a flag has a key in a section and another key, an empty or false value yields to the other
//!   one. Any other two values must be equal.
//! - An unknown key in a TLS section is an error if it may request a protection. Other unknown keys
//!   cause a warning.

#[cfg(test)]
mod file_test;
mod yaml;

use yaml::{Mapping, Node};

use super::flags::{self, Syntax};
use super::values::{MAIN_LISTEN_FLAGS, Origin, Values};
use super::{duration, number, size};
use crate::base::config_error::ConfigError;
use crate::base::input;

/// The keys inside sections, in lower case, each with the flag that it sets.
const NESTED_KEYS: &[(&str, &str)] = &[
    ("client-transport-security.cert-file", "cert-file"),
    ("client-transport-security.key-file", "key-file"),
    ("client-transport-security.client-cert-file", "client-cert-file"),
    ("client-transport-security.client-key-file", "client-key-file"),
    ("client-transport-security.client-cert-auth", "client-cert-auth"),
    ("client-transport-security.trusted-ca-file", "trusted-ca-file"),
    ("client-transport-security.auto-tls", "auto-tls"),
    ("client-transport-security.allowed-cn", "client-cert-allowed-cn"),
    ("client-transport-security.allowed-hostname", "client-cert-allowed-hostname"),
    ("client-transport-security.allowed-hostnames", "client-cert-allowed-hostname"),
    ("peer-transport-security.cert-file", "peer-cert-file"),
    ("peer-transport-security.key-file", "peer-key-file"),
    ("peer-transport-security.client-cert-file", "peer-client-cert-file"),
    ("peer-transport-security.client-key-file", "peer-client-key-file"),
    ("peer-transport-security.client-cert-auth", "peer-client-cert-auth"),
    ("peer-transport-security.trusted-ca-file", "peer-trusted-ca-file"),
    ("peer-transport-security.auto-tls", "peer-auto-tls"),
    ("peer-transport-security.allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security.allowed-hostname", "peer-cert-allowed-hostname"),
    ("peer-transport-security.allowed-hostnames", "peer-cert-allowed-hostname"),
    ("peer-transport-security.skip-client-san-verification", "peer-skip-client-san-verification"),
    // The names of Go fields, which are the only way to give etcd a CRL in a file.
    ("clienttlsinfo.crlfile", "client-crl-file"),
    ("peertlsinfo.crlfile", "peer-crl-file"),
    ("socket-options.reuse-port", "socket-reuse-port"),
    ("socket-options.reuse-address", "socket-reuse-address"),
    ("discovery-config.token", "discovery-token"),
    ("discovery-config.client.endpoints", "discovery-endpoints"),
    ("discovery-config.client.dial-timeout", "discovery-dial-timeout"),
    ("discovery-config.client.request-timeout", "discovery-request-timeout"),
    ("discovery-config.client.keepalive-time", "discovery-keepalive-time"),
    ("discovery-config.client.keepalive-timeout", "discovery-keepalive-timeout"),
    ("discovery-config.client.secure.cert", "discovery-cert"),
    ("discovery-config.client.secure.key", "discovery-key"),
    ("discovery-config.client.secure.cacert", "discovery-cacert"),
    ("discovery-config.client.secure.server-name", "discovery-server-name"),
    ("discovery-config.client.secure.insecure-transport", "discovery-insecure-transport"),
    (
        "discovery-config.client.secure.insecure-skip-tls-verify",
        "discovery-insecure-skip-tls-verify",
    ),
    ("discovery-config.client.auth.username", "discovery-user"),
    ("discovery-config.client.auth.password", "discovery-password"),
];

/// Reads the file at `path` into `values`.
pub(super) fn read(values: &mut Values, path: &str) -> Result<(), ConfigError> {
    let text = input::read_text(path.as_ref()).map_err(|error| {
        ConfigError::Invalid(format!("cannot read the configuration file {path}: {error}"))
    })?;
    read_text(values, &text)
        .map_err(|reason| ConfigError::Invalid(format!("configuration file {path}: {reason}")))
}

fn read_text(values: &mut Values, text: &str) -> Result<(), String> {
    match yaml::parse(text)? {
        Node::Null => Ok(()),
        Node::Mapping(mapping) => read_mapping(values, "", &mapping),
        _ => {
            Err("the top level must be a mapping, with lines such as `name: m1`; put an ordinary \
                  space after each colon, and begin a comment with #"
                .to_owned())
        }
    }
}

/// Reads the keys of the top level or of a section. `prefix` is the section's path and a dot.
fn read_mapping(values: &mut Values, prefix: &str, mapping: &Mapping) -> Result<(), String> {
    for key in &mapping.repeated {
        let path = format!("{prefix}{key}");
        values
            .warnings
            .push(format!("configuration file key {path:?} is repeated; using the last"));
    }
    let mut sections = Vec::new();
    for (key, value) in &mapping.entries {
        let path = format!("{prefix}{}", key.to_lowercase());
        let section = format!("{path}.");
        // A dot inside a key does not select a section.
        let nested = NESTED_KEYS.iter().find(|(known, _)| *known == path && !key.contains('.'));
        let name = nested.map_or(&path[..], |(_, flag)| flag);
        if let Some(syntax) = flags::syntax_of(name) {
            if nested.is_some() && values.is_set(name) {
                read_second_spelling(values, &path, name, value)?;
            } else if let Err(expected) = read_key(values, name, syntax, value) {
                let reason = format!("{path} must be {expected}");
                if !flags::tolerates_invalid_value(name) {
                    return Err(reason);
                }
                values.warnings.push(format!("ignoring a configuration file key: {reason}"));
            }
        } else if NESTED_KEYS.iter().any(|(known, _)| known.starts_with(&section)) {
            sections.push((section, value));
        } else if may_request_protection(&path, value, mapping) {
            return Err(format!(
                "the key {path:?} is not supported, and ignoring a TLS setting would be unsafe; \
                 correct or remove it"
            ));
        } else {
            let path = format!("{prefix}{key}");
            values.warnings.push(format!("ignoring unknown configuration file key {path:?}"));
        }
    }
    sections.into_iter().try_for_each(|(section, value)| match value {
        Node::Null => Ok(()),
        Node::Mapping(mapping) => read_mapping(values, &section, mapping),
        _ => Err(format!("{} must be a mapping", section.trim_end_matches('.'))),
    })
}

/// Reads the nested key at `path` for the flag `name`, which another key has set. The error quotes
/// neither value, because they may be secrets.
fn read_second_spelling(
    values: &mut Values,
    path: &str,
    name: &str,
    value: &Node,
) -> Result<(), String> {
    let flag = flags::find(name).expect("every nested key names a flag");
    let read = |values: &mut Values| {
        read_key(values, name, flag.syntax, value)
            .map_err(|expected| format!("{path} must be {expected}"))
    };
    let is_blank = |values: &Values| {
        let text = values.text(name);
        // Where true is the default, false is a request.
        !values.is_set(name) || text.is_empty() || (text == "false" && flag.default == "false")
    };
    let mut second = Values::default();
    read(&mut second)?;
    if is_blank(&second) {
        return Ok(());
    }
    if is_blank(values) {
        return read(values);
    }
    let is_equal = match flag.syntax {
        Syntax::Duration => {
            duration::parse_ns(values.text(name)) == duration::parse_ns(second.text(name))
        }
        _ => values.list(name) == second.list(name),
    };
    if is_equal {
        return Ok(());
    }
    Err(format!("{path} and another key give {name} different values; remove one of them"))
}

/// Whether ignoring an unknown key of `section` could leave the member less protected than the file
/// intends.
fn may_request_protection(path: &str, value: &Node, section: &Mapping) -> bool {
    let Some((name, key)) = path.split_once('.') else { return false };
    let has_ca = || {
        let mut entries = section.entries.iter();
        entries.any(|(key, value)| key.eq_ignore_ascii_case("trusted-ca-file") && !is_off(value))
    };
    let is_harmless = match key {
        "skip-client-san-verification" => true,
        // Common leftovers. A trusted CA file already makes certificates mandatory.
        "ca-file" | "peer-client-cert-auth" => has_ca(),
        _ => false,
    };
    let is_tls = name.ends_with("-transport-security") || name.ends_with("tlsinfo");
    is_tls && !is_harmless && !is_off(value)
}

fn is_off(value: &Node) -> bool {
    match value {
        Node::Null => true,
        Node::Scalar(text) => text.is_empty() || parse_boolean(text) == Some(false),
        Node::List(list) => list.is_empty(),
        Node::Mapping(mapping) => mapping.entries.values().all(is_off),
    }
}

/// Sets the flag or alias `name`. The error says what the value must be, and never quotes it.
fn read_key(
    values: &mut Values,
    name: &str,
    syntax: Syntax,
    value: &Node,
) -> Result<(), &'static str> {
    let expected = match syntax {
        Syntax::Switch => "true or false",
        Syntax::Integer => "a whole number without a unit",
        Syntax::Size => size::EXPECTED,
        Syntax::Duration => "a number of nanoseconds or a duration such as 5s",
        Syntax::Text | Syntax::Urls => "a string or a list of strings",
    };
    let text = match value {
        Node::Null => return Ok(()),
        Node::List(list) if list.is_empty() => "",
        Node::List(list) if matches!(syntax, Syntax::Text | Syntax::Urls) => {
            let items = list.iter().map(|item| match item {
                Node::Scalar(text) => Ok(text.clone()),
                Node::Null => Ok(String::new()),
                _ => Err(expected),
            });
            values.put_list(name, items.collect::<Result<_, _>>()?);
            return Ok(());
        }
        Node::List(_) | Node::Mapping(_) => return Err(expected),
        Node::Scalar(text) => text,
    };
    let converted = match syntax {
        Syntax::Switch => parse_boolean(text).map(|is_on| is_on.to_string()),
        Syntax::Integer | Syntax::Size => number::parse_yaml(text).map(|number| number.to_string()),
        Syntax::Duration => number::parse_yaml(text).map(|ns| format!("{ns}ns")),
        Syntax::Text | Syntax::Urls => None,
    };
    let text = converted.as_deref().unwrap_or(text);
    // For these values etcd uses the default in a file, though not on the command line.
    match (name, text) {
        ("initial-cluster-state" | "log-outputs", "") | ("self-signed-cert-validity", "0") => {
            Ok(())
        }
        (_, "") if syntax == Syntax::Urls && !MAIN_LISTEN_FLAGS.contains(&name) => Ok(()),
        _ => values.put(name, text, Origin::File).map_err(|_| expected),
    }
}

/// Parses a YAML 1.1 boolean, in any letter case.
fn parse_boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}
