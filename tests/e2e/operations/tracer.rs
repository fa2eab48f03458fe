//! Runs strace on one thread of a member, to see its system calls or to make them fail.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use kit::process::{Member, installed};
use kit::skip;
use tempfile::NamedTempFile;

pub struct Tracer {
    strace: Child,
    calls: NamedTempFile,
}

impl Tracer {
    /// Attaches to the first thread of that name. Records a skip and returns `None` if it cannot.
    pub fn attach(member: &Member, name: &str, options: &[&str]) -> Option<Tracer> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", member.process_id())).unwrap();
        let thread = threads.map(Result::unwrap).find(|thread| {
            std::fs::read_to_string(thread.path().join("comm")).is_ok_and(|it| it.trim() == name)
        });
        let (mut command, calls) =
            (Command::new(installed("strace")?), NamedTempFile::new().unwrap());
        command
            .args(options)
            .arg("-o")
            .arg(calls.path())
            .arg("-p")
            .arg(thread.unwrap().file_name());
        let mut strace = command.stderr(Stdio::piped()).spawn().unwrap();
        let first =
            BufReader::new(strace.stderr.as_mut().unwrap()).lines().next().unwrap().unwrap();
        if !first.contains("attached") {
            println!("{first}");
            skip("strace cannot attach");
            strace.wait().unwrap();
            return None;
        }
        Some(Tracer { strace, calls })
    }

    /// Ends the member, and with it the tracer. Returns the calls, one on each line.
    pub fn finish(mut self, member: Member) -> String {
        drop(member);
        self.strace.wait().unwrap();
        std::fs::read_to_string(self.calls).unwrap()
    }
}
