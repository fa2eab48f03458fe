//! Checks that the script has every command and flag in etcdctl's help.

use std::path::Path;
use std::process::Command;

use kit::process::etcdctl_binary;
use kit::tool::{Outcome, Tool};

use super::script::{ANY_STATE, lines};

const MANUAL: &str = include_str!("../../../../../docs/reference/ctl.md");

fn output(etcdctl: &Path, words: &str) -> String {
    Outcome::of(Command::new(etcdctl).args(words.split_whitespace()), "").stdout
}

fn flags_in(help: &str) -> impl Iterator<Item = String> {
    let rows = help.lines().filter(|line| line.starts_with("  ") && line.trim().starts_with('-'));
    let flags = rows.filter_map(|row| row.split([' ', '[']).find(|word| word.starts_with("--")));
    flags.filter(|flag| *flag != "--help").map(str::to_owned)
}

/// Lists each command at or below `command`, alone and with each of its flags.
fn uses_of(etcdctl: &Path, command: &str) -> Vec<(String, Option<String>)> {
    let help = output(etcdctl, &format!("{command} --help"));
    let help = help.split_once("Usage:").expect("each command has a help text").1;
    let sections = help.split("\n\n").filter_map(|section| section.split_once('\n'));
    let lists = sections.filter(|(title, _)| title.trim_end_matches(':').ends_with("ommands"));
    let names =
        lists.flat_map(|(_, rows)| rows.lines().filter_map(|it| it.split_whitespace().next()));
    let below: Vec<_> =
        names.flat_map(|name| uses_of(etcdctl, format!("{command} {name}").trim())).collect();
    if !below.is_empty() {
        return below;
    }
    flags_in(help).map(Some).chain([None]).map(|flag| (command.to_owned(), flag)).collect()
}

#[test]
fn every_command_and_flag_is_compared_or_documented() {
    let Some(etcdctl) = etcdctl_binary("3.7") else { return };
    let mut uses = uses_of(&etcdctl, "");
    uses.extend(flags_in(&output(&etcdctl, "options")).map(|flag| (String::new(), Some(flag))));
    for (command, flag) in [("", "--hex"), ("endpoint hashkv", "--cluster"), ("lock", "--ttl")] {
        assert!(uses.contains(&(command.to_owned(), Some(flag.to_owned()))), "{uses:?}");
    }
    let table =
        MANUAL.split_once("| Command of etcdctl |").unwrap().1.split("\n\n").next().unwrap();
    let documented: String = table.lines().filter_map(|row| row.split('|').nth(1)).collect();
    let script = lines(ANY_STATE);
    uses.retain(|(command, flag)| {
        let has_flag =
            |text: &str| flag.iter().all(|flag| text.split([' ', '=']).any(|it| it == flag));
        !documented.contains(&format!("`{command}`"))
            && !script.iter().any(|line| line.text.starts_with(command) && has_flag(line.text))
    });
    assert!(uses.is_empty(), "neither in any_state.txt nor in docs/reference/ctl.md: {uses:?}");
}

#[test]
fn the_documented_commands_need_no_server() {
    let ctl = Tool::ctl_at("unix:absent");
    for line in ["help", "help get", "options", "completion bash", "completion powershell"] {
        assert!(ctl.ok(line).contains("--endpoints"), "{line}");
    }
    ctl.fails("make-mirror --prefix a unix:other", 1, "--follow");
    ctl.fails("check perf --load s", 1, "corestone doctor");
    ctl.fails("snapshot status a.db -w table", 1, "`corestone snapshot status FILE`");
    ctl.fails("snapshot restore --data-dir d a.db", 1, "`corestone snapshot restore FILE`");
}
