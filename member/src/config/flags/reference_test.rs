//! Generates the flag tables of docs/reference/configuration.md, and checks that the page is current.
//!
//! The page is written by hand down to [`MARKER`] and generated below it. Running the test with
//! `UPDATE=1` rewrites the generated part.

use super::{ALIASES, Flag, GATE_PREFIX, IGNORED_GATES, OBSOLETE, SECTIONS, Support};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/configuration.md");
const MARKER: &str = "<!-- Generated from member/src/config/flags/table.rs from here on. -->\n";

#[test]
fn the_configuration_reference_is_current() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (introduction, _) = page.split_once(MARKER).expect("the page has the marker");
    let expected = format!("{introduction}{MARKER}{}{}", flag_tables(), gates_and_aliases());
    if std::env::var_os("UPDATE").is_some_and(|value| value == "1") {
        return std::fs::write(PAGE, expected).unwrap();
    }
    assert!(
        page == expected,
        "docs/reference/configuration.md is out of date; run \
         `UPDATE=1 cargo test --workspace --lib reference`"
    );
}

fn flag_tables() -> String {
    let mut text = String::new();
    for section in SECTIONS {
        let (introduction, column) = explanation(section.support);
        text += &format!("\n## {}\n\n{introduction}", section.title);
        text += &format!("| flag | default | {column} |\n|---|---|---|\n");
        for flag in section.flags {
            text += &format!("| `--{}` | {} | {} |\n", flag.name, default_cell(flag), flag.help);
        }
    }
    text
}

/// Returns the paragraph above a section's table, and the heading of its last column.
fn explanation(support: Support) -> (&'static str, &'static str) {
    match support {
        Support::Implemented => ("", "meaning"),
        Support::Ignored => (
            "These etcd flags have no effect. A value other than the default causes a warning at \
             startup.\n\n",
            "why it is ignored",
        ),
        Support::Redundant => (
            "These etcd flags have no effect, because corestone always does what they request.\n\n",
            "why it is ignored",
        ),
        Support::Refused => (
            "If one of these turns its feature on, the member exits with status 1.\n\n",
            "why it is refused",
        ),
        Support::RefusedAtBootstrap => (
            "If one of these has a value other than the default, a member without data exits \
             with status 1. A member\nwith data already knows its cluster: it logs a warning and \
             starts.\n\n",
            "why it is refused",
        ),
        Support::TestOnly => (
            "These flags simulate a faulty disk or a lack of memory, with either I/O driver. \
             `--help` omits them, and a member\nthat has one logs a warning. A delayed WAL write \
             is still written and synced at once; only its completion is late. So a\nmember that \
             is killed meanwhile may find more in its WAL than it acknowledged, but never less.\n\n",
            "meaning",
        ),
    }
}

fn default_cell(flag: &Flag) -> String {
    match flag.default {
        "" => flag.computed_default.to_owned(),
        value => format!("`{value}`"),
    }
}

fn gates_and_aliases() -> String {
    let mut text = "\n## Feature gates\n\n\
        A gate that is not listed here is an error.\n\n\
        | gate | effect |\n|---|---|\n\
        | `InitialCorruptCheck` | The member compares its store with those of the members it can \
        reach before it serves clients. Off by default. |\n\
        | `AllAlpha` | Sets `InitialCorruptCheck`, unless that gate is named too. |\n\
        | `CompactHashCheck` | None: members always compare their stores, at every checkpoint. |\n"
        .to_owned();
    let ignored: Vec<_> = IGNORED_GATES.iter().map(|gate| format!("`{gate}`")).collect();
    text += &format!("| {} | None, apart from a warning. |\n", ignored.join(", "));
    text += "\n## Old flag names\n\n\
        These names from earlier etcd releases work on the command line, in the environment and \
        in the configuration file.\nIf a source has both names, the current one counts.\n\n\
        | old name | current name |\n|---|---|\n";
    for (old, new) in ALIASES {
        let current = match new.strip_prefix(GATE_PREFIX) {
            Some(gate) => format!("feature-gates={gate}=true"),
            None => (*new).to_owned(),
        };
        text += &format!("| `--{old}` | `--{current}` |\n");
    }
    let obsolete: Vec<_> = OBSOLETE.iter().map(|name| format!("`--{name}`")).collect();
    text + &format!("\nAs in etcd, these switches are ignored: {}.\n", obsolete.join(", "))
}
