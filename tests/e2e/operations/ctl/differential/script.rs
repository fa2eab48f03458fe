//! Reads the scripts of command lines, and runs one line.
//!
//! A line is `[TAGS | ][VARIABLE=VALUE ...] WORDS[ < INPUT]`. Double quotes join words. The tags are:
//!
//! | Tag | Meaning |
//! |---|---|
//! | `lines=N` | The command gets SIGTERM after N lines of output |
//! | `ctl=N` | `corestone ctl` keeps its released behaviour, and exits with N |
//! | `status` | Sizes and Raft indexes differ between servers |
//! | `unordered` | The order of the output depends on a random ID |
//! | `wording` | The text of the error differs |
//! | `last` | It runs after all others, because etcdctl leaves a lease behind |
//! | `local` | The command needs no quorum |
//! | `waits` | Without a quorum, etcdctl ignores its time limit |
//! | `login`, `watch` | Without a quorum, `corestone ctl` keeps its released behaviour |
//! | `behind` | Without a quorum, `corestone ctl` fails, because the result may be out of date |

use std::io::{BufRead, BufReader, Write};
use std::process::Command;

use kit::tool::{Outcome, spawn};
use rustix::process::{Pid, Signal, kill_process};

pub const ANY_STATE: &str = include_str!("any_state.txt");
const HEALTHY: &str = include_str!("healthy.txt");

#[derive(Clone, Copy)]
pub struct Line {
    tags: &'static str,
    pub text: &'static str,
}

pub fn lines(script: &'static str) -> Vec<Line> {
    let lines = script.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let parts = lines.map(|line| line.split_once(" | ").unwrap_or(("", line)));
    parts.map(|(tags, text)| Line { tags, text }).collect()
}

pub fn all_lines() -> Vec<Line> {
    let mut all = [HEALTHY, ANY_STATE].map(lines).concat();
    all.sort_by_key(|line| line.has("last"));
    all
}

impl Line {
    pub fn has(&self, tag: &str) -> bool {
        self.tags.split(' ').any(|it| it == tag)
    }

    pub fn number(&self, tag: &str) -> Option<i32> {
        self.tags.split(' ').find_map(|it| it.strip_prefix(tag)?.strip_prefix('=')?.parse().ok())
    }

    /// Runs the line after replacing its placeholders. A signal gives the exit code -1.
    pub fn run(&self, mut command: Command, values: &[(&str, String)]) -> Outcome {
        let names_target =
            ["--endpoints", "_ENDPOINTS", "$DOMAIN"].iter().any(|it| self.text.contains(it));
        let target = if names_target { "" } else { "--endpoints=http://$PLAIN " };
        let text = values
            .iter()
            .fold(target.to_owned() + self.text, |text, (name, value)| text.replace(name, value));
        let (text, input) = text.split_once(" < ").unwrap_or((&text, ""));
        for (slot, part) in text.split('"').enumerate() {
            for word in if slot % 2 == 1 { vec![part] } else { part.split_whitespace().collect() } {
                match word.split_once('=') {
                    Some((name, value)) if name.starts_with("ETCDCTL_") => command.env(name, value),
                    _ => command.arg(word),
                };
            }
        }
        let (mut child, mut stdout) = (spawn(&mut command), Vec::new());
        // A command that fails may exit without reading.
        let _ = child.stdin.as_ref().unwrap().write_all(input.replace("\\n", "\n").as_bytes());
        if let Some(count) = self.number("lines") {
            let mut reader = BufReader::new(child.stdout.as_mut().unwrap());
            if (0..count).all(|_| 0 < reader.read_until(b'\n', &mut stdout).unwrap()) {
                kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
            }
        }
        // The end of the input must not race with the signal.
        let _open = child.stdin.take_if(|_| self.number("lines").is_some());
        let output = child.wait_with_output().unwrap();
        stdout.extend(output.stdout);
        let text = |bytes| {
            String::from_utf8(bytes).unwrap_or_else(|it| it.as_bytes().escape_ascii().to_string())
        };
        let code = output.status.code().unwrap_or(-1);
        Outcome { code, stdout: text(stdout), stderr: text(output.stderr) }
    }
}
