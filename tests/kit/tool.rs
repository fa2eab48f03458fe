//! Runs `corestone ctl` or etcdctl as a child process.

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use crate::process::{IoDriver, LogCapture, Member, Program, corestone_binary, etcdctl_binary};
use rustix::process::{Pid, Signal, kill_process};

use crate::wait::{TIMEOUT, Wait};

/// More processes that start at once would starve the other tests.
const PARALLEL_MAX: usize = 16;
pub const CORESTONE: Program = Program::Corestone(IoDriver::Portable);

/// Starts a member that hashes passwords quickly.
pub fn member(flags: &[&str]) -> Member {
    Member::start(&CORESTONE, &[&["--bcrypt-cost=4"], flags].concat())
}

pub fn binary_endpoint(member: &Member) -> String {
    let (host, port) = member.binary_address();
    format!("{host}:{port}")
}

/// The value of `--endpoints` for a member.
pub fn endpoint_of(member: &Member) -> String {
    match member.program() {
        Program::Etcd(_) => member.client_url(),
        Program::Corestone(_) => binary_endpoint(member),
    }
}

/// A client program with the flags that every command gets.
#[derive(Clone)]
pub struct Tool {
    pub words: Vec<String>,
}

/// What a finished command printed, and its exit code.
#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Tool {
    /// `corestone ctl` at the member's binary port.
    pub fn ctl(member: &Member) -> Tool {
        Tool::ctl_at(&binary_endpoint(member))
    }

    pub fn ctl_at(endpoints: &str) -> Tool {
        Tool::corestone().with("ctl").aimed_at(endpoints)
    }

    /// `corestone ctl` with its default timeouts.
    pub fn plain_ctl(endpoints: &str) -> Tool {
        Tool::corestone().with(&format!("ctl --endpoints={endpoints}"))
    }

    /// Unlike [`Tool::ctl`], this keeps the default dial timeout, so a member that is down costs little time.
    pub fn ctl_within(member: &Member, timeout: Duration) -> Tool {
        Tool::plain_ctl(&endpoint_of(member)).with(&format!("--command-timeout={timeout:?}"))
    }

    /// The program without a subcommand.
    pub fn corestone() -> Tool {
        Tool { words: vec![corestone_binary().display().to_string()] }
    }

    /// etcdctl 3.7 at the member's client port, if it is installed.
    pub fn etcdctl(member: &Member) -> Option<Tool> {
        let program = etcdctl_binary("3.7")?.display().to_string();
        Some(Tool { words: vec![program] }.aimed_at(&member.client_url()))
    }

    fn aimed_at(self, endpoints: &str) -> Tool {
        self.with(&format!("--endpoints={endpoints} --dial-timeout=20s --command-timeout=40s"))
    }

    /// Adds flags, which are separated by spaces.
    pub fn with(&self, flags: &str) -> Tool {
        let words = self.words.iter().map(String::as_str).chain(flags.split(' '));
        Tool { words: words.map(str::to_owned).collect() }
    }

    pub fn command<'a>(&self, words: impl IntoIterator<Item = &'a str>) -> Command {
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]).args(words);
        command
    }

    /// Runs a command. Its words are separated by spaces, `''` is an empty word, and the text after
    /// ` < ` is its standard input.
    pub fn run(&self, line: &str) -> Outcome {
        let (line, input) = line.split_once(" < ").unwrap_or((line, ""));
        let words = line.split(' ').map(|word| if word == "''" { "" } else { word });
        Outcome::of(&mut self.command(words), input)
    }

    /// Runs a command whose words may hold anything.
    pub fn run_words(&self, words: &[&str]) -> Outcome {
        Outcome::of(&mut self.command(words.iter().copied()), "")
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        let outcome = self.run(line);
        assert_eq!(outcome.code, 0, "{line}: {outcome:?}");
        outcome.stdout
    }

    /// Runs a command that must fail with `code`, and with `text` in its error.
    #[track_caller]
    pub fn fails(&self, line: &str, code: i32, text: &str) {
        let outcome = self.run(line);
        assert!(outcome.code == code && outcome.stderr.contains(text), "{line}: {outcome:?}");
    }

    /// Repeats a command until its output or its error contains `text`.
    #[track_caller]
    pub fn wait_for(&self, line: &str, text: &str) {
        Wait::up_to(TIMEOUT).every_ms(100).until(line, || match self.run(line) {
            it if it.stdout.contains(text) || it.stderr.contains(text) => Ok(()),
            other => Err(other),
        });
    }

    pub fn start(&self, line: &str) -> Running {
        Running::start(&mut self.command(line.split(' ')))
    }
}

impl Outcome {
    pub fn of(command: &mut Command, input: &str) -> Outcome {
        let mut child = spawn(command);
        // A command that fails may exit without reading.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let code = output.status.code().expect("no signal ends the command");
        Outcome { code, stdout: text(&output.stdout), stderr: text(&output.stderr) }
    }

    /// Runs a command that may be refused, but must print UTF-8 and must neither crash nor be misused.
    #[track_caller]
    pub fn checked(command: &mut Command) -> Outcome {
        let output = command.output().unwrap();
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        let code = output.status.code();
        assert!(code.is_some_and(|code| code < 2), "{command:?}: {stderr}");
        Outcome { code: code.unwrap(), stdout, stderr }
    }

    pub fn is_success(&self) -> bool {
        self.code == 0
    }

    /// The output of a command that has succeeded, or else its error.
    pub fn result(self) -> Result<String, String> {
        if self.is_success() { Ok(self.stdout) } else { Err(self.stderr) }
    }

    #[track_caller]
    pub fn succeeds(self) -> Outcome {
        assert!(self.is_success(), "{self:?}");
        self
    }

    #[track_caller]
    pub fn fails_with(self, text: &str) -> Outcome {
        assert!(!self.is_success() && self.stderr.contains(text), "expected {text:?}: {self:?}");
        self
    }
}

/// A command that runs in the background. Dropping it kills the process.
pub struct Running {
    child: Child,
    pub stdout: LogCapture,
    pub stderr: LogCapture,
}

impl Running {
    pub fn start(command: &mut Command) -> Running {
        let mut child = spawn(command);
        let stdout = LogCapture::start(child.stdout.take().unwrap());
        let stderr = LogCapture::start(child.stderr.take().unwrap());
        Running { child, stdout, stderr }
    }

    /// Waits for a line of standard output that contains `text`, and returns it.
    pub fn line_with(&self, text: &str) -> String {
        let line = self.stdout.wait_for(text, TIMEOUT);
        line.unwrap_or_else(|| {
            panic!("no {text:?} in {}{}", self.stdout.tail(9), self.stderr.tail(9))
        })
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits for the command to end, which must be with `code` and with `text` in its error.
    pub fn ends_with(mut self, code: i32, text: &str) {
        // Standard error closes when the process ends, and no line has a null character.
        self.stderr.wait_for("\0", TIMEOUT);
        let errors = self.stderr.tail(9);
        assert!(self.stderr.is_closed() && errors.contains(text), "{errors}");
        assert_eq!(self.child.wait().unwrap().code(), Some(code), "{errors}");
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub fn spawn(command: &mut Command) -> Child {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Runs `task` for up to `PARALLEL_MAX` items at a time, and returns the results in their order.
pub fn in_parallel<T: Sync, R: Send + Sync>(items: &[T], task: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let results: Vec<_> = items.iter().map(|_| OnceLock::new()).collect();
    let waiting = Mutex::new(items.iter().zip(&results));
    let take = || waiting.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..PARALLEL_MAX.min(items.len()) {
            scope.spawn(|| {
                while let Some((item, result)) = take() {
                    result.get_or_init(|| task(item));
                }
            });
        }
    });
    results.into_iter().map(|result| result.into_inner().unwrap()).collect()
}
