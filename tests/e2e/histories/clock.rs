//! Makes the wall clock of a process jump, with libfaketime. Its monotonic clock stays right. This has no
//! effect on etcd, which does not read the time through the C library.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use kit::archive::now_us;
use kit::process::{Member, faketime_library};

pub static LIBRARY: LazyLock<Option<String>> = LazyLock::new(faketime_library);

const FILE_NAME: &str = "clock";

pub struct Clock {
    file: PathBuf,
    /// Each offset so far, with the true times at which it may have applied.
    offsets_us: Vec<(i64, Range<i64>)>,
}

impl Clock {
    pub fn in_directory(directory: &Path) -> Clock {
        let mut clock = Clock { file: directory.join(FILE_NAME), offsets_us: Vec::new() };
        clock.set(0);
        clock
    }

    /// The clock of a member from its next start on. The member notices a jump within about a second.
    pub fn of(member: &mut Member) -> Clock {
        member.set_command_hook(|command: &mut Command| {
            let data = command.get_args().find_map(|it| it.to_str()?.strip_prefix("--data-dir="));
            let file = Path::new(data.unwrap()).with_file_name(FILE_NAME);
            command.envs(variables(&file, "FAKETIME_CACHE_DURATION"));
        });
        Clock::in_directory(member.data_directory().parent().unwrap())
    }

    /// The environment of a process that notices each jump at once.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        variables(&self.file, "FAKETIME_NO_CACHE")
    }

    pub fn set(&mut self, offset_s: i64) {
        let (new, from_us) = (self.file.with_extension("new"), now_us());
        std::fs::write(&new, format!("{offset_s:+}\n")).unwrap();
        std::fs::rename(new, &self.file).unwrap();
        if let Some((_, times_us)) = self.offsets_us.last_mut() {
            times_us.end = now_us();
        }
        self.offsets_us.push((offset_s * 1_000_000, from_us..i64::MAX));
    }

    pub fn has_jumped(&self) -> bool {
        self.offsets_us.iter().any(|(offset_us, _)| *offset_us != 0)
    }

    /// What the clock showed at a true time.
    pub fn reading_at(&self, time_us: i64) -> i64 {
        let offset = self.offsets_us.iter().find(|(_, times_us)| times_us.contains(&time_us));
        time_us + offset.map_or(0, |(offset_us, _)| *offset_us)
    }

    /// The true times that a user can mean: this one, and those at which the clock showed it.
    pub fn meanings_of(&self, time_us: i64) -> impl Iterator<Item = i64> {
        let shown = self.offsets_us.iter().filter_map(move |(offset_us, times_us)| {
            Some(time_us - offset_us).filter(|it| times_us.contains(it))
        });
        shown.chain([time_us])
    }
}

fn variables(file: &Path, caching: &'static str) -> Vec<(&'static str, String)> {
    let switches = [caching, "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"];
    let mut variables = switches.map(|name| (name, "1".to_owned())).to_vec();
    variables.push(("FAKETIME_TIMESTAMP_FILE", file.to_str().unwrap().to_owned()));
    variables.extend(LIBRARY.clone().map(|path| ("LD_PRELOAD", path)));
    variables
}

/// Unlinks the shared memory that libfaketime has made in this thread's children, because a killed
/// process would leave it behind. Call it after each start.
pub fn unlink_shared_memory() {
    let children = std::fs::read_to_string("/proc/thread-self/children").unwrap_or_default();
    for id in children.split_whitespace() {
        for name in ["faketime_shm", "sem.faketime_sem"] {
            // Most children have none.
            let _ = std::fs::remove_file(format!("/dev/shm/{name}_{id}"));
        }
    }
}
