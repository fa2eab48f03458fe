//! The process log: formats lines like etcd's, as JSON or console text, and writes them on a
//! dedicated thread.
//!
//! Invariants:
//! - Logging never blocks an event loop. If the bounded queue is full, the line is dropped and
//!   counted, and the count is logged before the next line that fits.
//! - Credentials in URLs are redacted from every line.

use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::panic::Location;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use crossbeam::channel::{Receiver, Sender, TrySendError, bounded};
use jiff::Timestamp;
use serde_json::json;
pub use shard::effect::LogLevel;

use crate::base::launch_script;
use crate::base::log_file::{LogFile, Rotation};
use crate::base::secrets::redact;
use crate::base::streams::leads_to;

/// A line's fields: names and values.
pub type Fields<'a> = &'a [(&'static str, serde_json::Value)];

enum Line {
    Text(String),
    /// The writer signals this channel once all earlier lines are written.
    Flush(Sender<()>),
}

/// A log line before formatting.
#[derive(Clone, Copy)]
struct Entry<'a> {
    caller: &'a Location<'a>,
    level: &'static str,
    message: &'a str,
    fields: Fields<'a>,
}

/// A handle to the log. Clones write to the same outputs.
#[derive(Clone)]
pub struct Logger {
    level: LogLevel,
    is_json: bool,
    /// The keyspace to name in each line; `None` for the default keyspace and the member itself.
    keyspace: Option<Arc<str>>,
    lines: Sender<Line>,
    dropped: Arc<AtomicU64>,
}

impl Logger {
    /// Starts the writer thread. Each output is `default`, `stderr`, `stdout` or a file path.
    pub fn start(level: &str, is_json: bool, outputs: &[String]) -> io::Result<Logger> {
        Self::start_rotating(level, is_json, outputs, None)
    }

    /// Starts the writer thread, and rotates output files according to `rotation`.
    pub fn start_rotating(
        level: &str,
        is_json: bool,
        outputs: &[String],
        rotation: Option<Rotation>,
    ) -> io::Result<Logger> {
        let mut targets: Vec<Box<dyn Write + Send>> = Vec::new();
        for output in outputs {
            targets.push(match output.as_str() {
                "default" | "stderr" | "systemd/journal" => Box::new(io::stderr()),
                "stdout" => Box::new(io::stdout()),
                path if leads_to(path.as_ref(), io::stderr()) => Box::new(io::stderr()),
                path if leads_to(path.as_ref(), io::stdout()) => Box::new(io::stdout()),
                path => match rotation {
                    Some(rotation) => Box::new(LogFile::open(Path::new(path), rotation)?),
                    None => Box::new(OpenOptions::new().create(true).append(true).open(path)?),
                },
            });
        }
        Self::start_with(level, is_json, targets)
    }

    fn start_with(
        level: &str,
        is_json: bool,
        targets: Vec<Box<dyn Write + Send>>,
    ) -> io::Result<Logger> {
        let (lines, queue) = bounded(LINES_MAX);
        let dropped = Arc::new(AtomicU64::new(0));
        std::thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || write_lines(&queue, targets))?;
        let level = match level {
            "debug" => LogLevel::Debug,
            "info" => LogLevel::Info,
            "warn" => LogLevel::Warn,
            _ => LogLevel::Error,
        };
        Ok(Logger { level, is_json, keyspace: None, lines, dropped })
    }

    /// Returns a logger that adds a `keyspace` field to each line.
    #[must_use]
    pub fn for_keyspace(&self, name: &str) -> Logger {
        Logger { keyspace: Some(name.into()), ..self.clone() }
    }

    /// Queues one line, or counts it as dropped if the queue is full.
    #[track_caller]
    pub fn log(&self, level: LogLevel, message: &str, fields: Fields<'_>) {
        self.log_from(Location::caller(), level, message, fields);
    }

    /// Queues one line, attributed to the source location `caller`.
    pub fn log_from(
        &self,
        caller: &Location<'_>,
        level: LogLevel,
        message: &str,
        fields: Fields<'_>,
    ) {
        if level < self.level {
            return;
        }
        let level = match level {
            LogLevel::Debug => "debug",
            LogLevel::Info => "info",
            LogLevel::Warn => "warn",
            LogLevel::Error => "error",
        };
        self.write(Entry { caller, level, message, fields });
    }

    fn write(&self, entry: Entry<'_>) {
        let dropped = self.dropped.swap(0, Ordering::Relaxed);
        if 0 < dropped {
            let fields = [("dropped", json!(dropped))];
            let message = "log lines were dropped";
            let line =
                Entry { caller: Location::caller(), level: "warn", message, fields: &fields };
            self.enqueue(&line, dropped);
        }
        if let Some(keyspace) = &self.keyspace {
            let mut named = vec![("keyspace", json!(**keyspace))];
            named.extend_from_slice(entry.fields);
            return self.enqueue(&Entry { fields: &named, ..entry }, 1);
        }
        self.enqueue(&entry, 1);
    }

    fn enqueue(&self, entry: &Entry<'_>, lines_count: u64) {
        let mut text =
            super::safe_text::for_terminal(&redact(&entry.render(SystemTime::now(), self.is_json)))
                .into_owned();
        if entry.message != launch_script::REMOVED {
            text = launch_script::escape(text);
        }
        if let Err(TrySendError::Full(_)) = self.lines.try_send(Line::Text(text)) {
            self.dropped.fetch_add(lines_count, Ordering::Relaxed);
        }
    }

    /// Logs at the info level.
    #[track_caller]
    pub fn info(&self, message: &str, fields: Fields<'_>) {
        self.log(LogLevel::Info, message, fields);
    }

    /// Logs at the warning level.
    #[track_caller]
    pub fn warn(&self, message: &str, fields: Fields<'_>) {
        self.log(LogLevel::Warn, message, fields);
    }

    /// Waits until all earlier lines are written, for a limited time.
    pub fn flush(&self) {
        let (done, written) = bounded(1);
        if self.lines.send_timeout(Line::Flush(done), FLUSH_WAIT_MAX).is_ok() {
            // A blocked output must not prevent the process from exiting.
            let _ = written.recv_timeout(FLUSH_WAIT_MAX);
        }
    }
}

fn write_lines(queue: &Receiver<Line>, mut targets: Vec<Box<dyn Write + Send>>) {
    while let Ok(line) = queue.recv() {
        match line {
            Line::Text(text) => {
                for target in &mut targets {
                    // There is nowhere to report a failure to write the log.
                    let _ = target.write_all(text.as_bytes());
                }
            }
            Line::Flush(done) => {
                for target in &mut targets {
                    let _ = target.flush();
                }
                let _ = done.send(());
            }
        }
    }
}

impl Entry<'_> {
    fn render(&self, at: SystemTime, is_json: bool) -> String {
        let Entry { caller, level, message, fields } = *self;
        let time = timestamp(at);
        let caller = format!("{}:{}", short_path(caller.file()), caller.line());
        let mut line = String::with_capacity(256);
        if is_json {
            let (caller, message) = (json!(caller), json!(message));
            let _ = write!(
                line,
                r#"{{"level":"{level}","ts":"{time}","caller":{caller},"msg":{message}"#
            );
            for (name, value) in fields {
                let _ = write!(line, ",\"{name}\":{value}");
            }
            line.push_str("}\n");
        } else {
            let _ = write!(line, "{time}\t{level}\t{caller}\t{message}");
            if !fields.is_empty() {
                let pairs: Vec<_> =
                    fields.iter().map(|(name, value)| format!("\"{name}\": {value}")).collect();
                let _ = write!(line, "\t{{{}}}", pairs.join(", "));
            }
            line.push('\n');
        }
        line
    }
}

/// Shortens a path to the file name and its parent directory, as etcd's log does.
fn short_path(path: &str) -> &str {
    let mut slashes = path.rmatch_indices('/');
    slashes.nth(1).map_or(path, |(at, _)| &path[at + 1..])
}

/// Formats a time as RFC 3339 in UTC, with microseconds.
pub(crate) fn timestamp(at: SystemTime) -> String {
    format!("{:.6}", Timestamp::try_from(at).unwrap_or_default())
}

const LINES_MAX: usize = 8192;
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Sink {
        text: Arc<Mutex<Vec<u8>>>,
        gate: Arc<Mutex<()>>,
    }

    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _open = self.gate.lock().unwrap();
            self.text.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn timestamps_are_rfc_3339() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00"),
            (951_782_400, "2000-02-29T00:00:00"),
            (1_709_251_199, "2024-02-29T23:59:59"),
            (1_795_366_800, "2026-11-22T17:00:00"),
            (4_107_542_400, "2100-03-01T00:00:00"),
        ] {
            let time = timestamp(SystemTime::UNIX_EPOCH + Duration::new(seconds, 123_456_789));
            assert_eq!(time, format!("{text}.123456Z"));
        }
        assert_eq!(timestamp(SystemTime::UNIX_EPOCH), "1970-01-01T00:00:00.000000Z");
    }

    #[test]
    fn a_line_is_json_whatever_the_message_holds() {
        let fields = [("count", json!(3)), ("name", json!("a\"b"))];
        let (caller, message) = (Location::caller(), "say \"x\"\n");
        let entry = Entry { caller, level: "warn", message, fields: &fields };
        let line = entry.render(SystemTime::now(), true);
        let value: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!(value["level"], "warn");
        assert_eq!(value["msg"], "say \"x\"\n");
        assert_eq!(value["caller"], format!("base/log.rs:{}", caller.line()));
        assert_eq!(value["count"], 3);
        assert_eq!(value["name"], "a\"b");
    }

    #[test]
    fn a_blocked_output_drops_lines_and_logs_their_count() {
        let sink = Sink::default();
        let logger = Logger::start_with("info", true, vec![Box::new(sink.clone())]).unwrap();
        let gate = sink.gate.lock().unwrap();
        for n in 0..LINES_MAX + 100 {
            logger.info("line", &[("n", json!(n))]);
        }
        assert!(0 < logger.dropped.load(Ordering::Relaxed));
        drop(gate);
        logger.flush();
        logger.info("after", &[]);
        logger.flush();
        let text = String::from_utf8(sink.text.lock().unwrap().clone()).unwrap();
        let lines: Vec<_> = text.lines().collect();
        assert!(lines[lines.len() - 2].contains("log lines were dropped"), "{lines:?}");
        assert!(lines[lines.len() - 1].contains("after"));
    }

    #[test]
    fn lines_below_the_level_are_not_written() {
        let sink = Sink::default();
        let logger = Logger::start_with("warn", false, vec![Box::new(sink.clone())]).unwrap();
        logger.info("quiet", &[]);
        logger.log(LogLevel::Error, "last", &[]);
        logger.warn("loud", &[("why", json!(1))]);
        logger.flush();
        let text = String::from_utf8(sink.text.lock().unwrap().clone()).unwrap();
        assert!(text.contains("\twarn\tbase/log.rs:"), "{text}");
        assert!(text.ends_with("\tloud\t{\"why\": 1}\n"), "{text}");
        assert!(text.contains("\terror\tbase/log.rs:"), "{text}");
        assert!(!text.contains("quiet"));
    }
}
