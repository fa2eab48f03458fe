//! Reads the keyspace that the environment names, for a command without `--keyspace`.
//!
//! Invariant: a variable that was meant to name a keyspace never leaves a command in the default one.

use std::env;

use api::keyspace::DEFAULT_NAME;

const VARIABLE: &str = "CORESTONE_KEYSPACE";
/// The variable, and what users would expect it to be called, in capitals and without underscores.
const SPELLINGS: [&str; 4] =
    ["CORESTONEKEYSPACE", "CORESTONECTLKEYSPACE", "ETCDCTLKEYSPACE", "ETCDKEYSPACE"];
/// How many letters of such a spelling may be wrong, missing, added or swapped.
const TYPOS_MAX: usize = 2;

/// The keyspace of a command that reaches a cluster.
pub(crate) fn read() -> Result<Option<String>, String> {
    choose(variables())
}

/// Like [`read`], but overlooks the variables that begin with `prefix`.
pub(crate) fn read_without(prefix: &str) -> Result<Option<String>, String> {
    choose(variables().filter(|(name, _)| !name.starts_with(prefix)))
}

/// The keyspace of a command that works on files. What was exported for a cluster does not choose the
/// data to recover, but leaves in doubt whether the default keyspace is meant.
pub(crate) fn fallback() -> Result<&'static str, String> {
    match read()?.filter(|name| name != DEFAULT_NAME) {
        Some(name) => Err(format!(
            "{VARIABLE} is {name:?}, but this command does not use it; add --keyspace with that \
             name, or with `default`"
        )),
        None => Ok(DEFAULT_NAME),
    }
}

/// The error for a flag or a variable that has no value.
pub(crate) fn empty(source: &str) -> String {
    format!("{source} is empty; give a keyspace's name, or `default` for the default keyspace")
}

fn variables() -> impl Iterator<Item = (String, String)> {
    env::vars_os().map(|(name, it)| (name.to_string_lossy().into(), it.to_string_lossy().into()))
}

fn choose(variables: impl Iterator<Item = (String, String)>) -> Result<Option<String>, String> {
    let similar: Vec<_> = variables.filter(|(name, _)| resembles_variable(name)).collect();
    let chosen = similar.iter().find(|(name, _)| name == VARIABLE).map(|(_, value)| value);
    if chosen.is_some_and(String::is_empty) {
        return Err(empty(VARIABLE));
    }
    match similar.iter().find(|(_, value)| Some(value) != chosen) {
        Some((name, _)) => Err(format!(
            "{} does not choose a keyspace; use --keyspace or {VARIABLE} in its place",
            name.escape_debug()
        )),
        None => Ok(chosen.cloned()),
    }
}

fn resembles_variable(name: &str) -> bool {
    let letters = name.replace(['_', '-'], "").to_ascii_uppercase();
    let letters = letters.strip_suffix("NAME").unwrap_or(&letters);
    SPELLINGS.iter().any(|spelling| strsim::osa_distance(letters, spelling) <= TYPOS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(variables: &[(&str, &str)]) -> Result<Option<String>, String> {
        choose(variables.iter().map(|&(name, value)| (name.into(), value.into())))
    }

    #[test]
    fn a_misspelled_variable_is_refused_unless_the_right_one_agrees() {
        let names = "ETCDCTL_KEYSPACE ETCD_KEYSPACE corestone_keyspace CORESTONE_KEY_SPACE \
                     CORSTONE_KEYSAPCE CORESTONE_KEYSPACES CORESTONE_CTL_KEYSPACE ETCDCTL_KEYSPACE_NAME";
        for name in names.split(' ') {
            assert!(chosen(&[(name, "a")]).unwrap_err().contains(name));
            assert!(chosen(&[(name, "a"), (VARIABLE, "b")]).is_err(), "{name}");
            assert_eq!(chosen(&[(name, "a"), (VARIABLE, "a")]), Ok(Some("a".into())));
        }
    }

    #[test]
    fn other_variables_choose_nothing() {
        let names = "KEYSPACE CASSANDRA_KEYSPACE ETCD_NAMESPACE ETCD_KEY_PATH ETCD_KEY_FILE ETCD_NAME \
                     ETCDCTL_KEY ETCD_LISTEN_KEYSPACE_URLS CORESTONE_KEYSPACE_PORT";
        assert_eq!(chosen(&Vec::from_iter(names.split(' ').map(|name| (name, "a")))), Ok(None));
    }
}
