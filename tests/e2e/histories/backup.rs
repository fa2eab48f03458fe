//! Runs the continuous backup, damages its archive, and checks what can be restored from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::random::Random;
use kit::archive;
use kit::archive::{Archive, EXACT, UNKNOWN_TTL, now_us};
use kit::blocking::{Client, Read};
use kit::process::Mount;
use kit::relay::Relay;
use kit::tool::{Outcome, endpoint_of};
use serde_json::Value;
use tempfile::TempDir;

use crate::clock::{self, Clock};
use crate::model::State;
use crate::oracle::{Oracle, Violation};
use crate::plan::{Fault, Plan, between, pick};
use crate::programs::{start, unstarted};
use crate::source::Source;
use crate::writes::{LEASES, Write, ttl_of};

/// A restore to a time may lack the writes of this long before it.
const UNCERTAINTY_US: i64 = 5_000_000;
/// At this rate, the keys of a burst arrive seconds before the last of their TTLs.
const SLOW_LINK_BYTES_PER_S: u64 = 10_000;
/// A base may be ahead of the keys on that link.
const SLOW_LINK_TIME_MAX: Duration = Duration::from_secs(5);

pub struct Backup<'a> {
    pub process: Option<archive::Backup>,
    pub clock: Clock,
    /// A small file system for the archive, if the test may mount one.
    disk: Option<Mount>,
    archive: Archive,
    scratch: TempDir,
    endpoint: String,
    flags: Vec<&'static str>,
    is_lossless: bool,
    has_expiry: bool,
    has_lost_files: bool,
    /// The states that the archive is known to have had, each with a time at which it was the latest.
    archived: Vec<(i64, Arc<State>)>,
    /// So many of those came before the last loss of files.
    archived_before_loss: usize,
    /// The backup has had the time to read the TTLs of the bursts' leases up to this ID.
    settled_lease: i64,

    random: Random,
    oracle: &'a Oracle,
}

/// A range of revisions that the archive offers, and the flags that select it.
#[derive(Clone, Debug)]
struct Offer {
    flags: Vec<String>,
    first: i64,
    last: i64,
}

impl<'a> Backup<'a> {
    pub fn new(plan: &Plan, source: &Source<'_>, mut random: Random, oracle: &'a Oracle) -> Self {
        let archive = Archive::in_directory();
        // The source's directory is on tmpfs, where a sync costs nothing.
        let scratch = TempDir::new_in(source.member.data_directory().parent().unwrap()).unwrap();
        let mut flags = vec!["--flush-interval=200ms", "--keyspace=default"];
        flags.extend(plan.has_expiry.then_some("--retention=3s"));
        // A wrong clock can expire history only if there are several bases.
        let has_bases = plan.has_expiry || 0 < random.below(3);
        flags.extend(has_bases.then_some("--base-interval=2s"));
        oracle.trace(format_args!("the backup has {flags:?}"));
        let mut backup = Backup {
            process: None,
            clock: Clock::in_directory(scratch.path()),
            disk: Mount::tmpfs("64m", &archive.scratch("")),
            archive,
            scratch,
            endpoint: endpoint_of(&source.member),
            flags,
            is_lossless: plan.is_lossless,
            has_expiry: plan.has_expiry,
            has_lost_files: false,
            archived: Vec::new(),
            archived_before_loss: 0,
            settled_lease: 0,

            random,
            oracle,
        };
        if plan.has(Fault::ClockJump) {
            backup.archive.variables = backup.clock.variables();
        }
        backup
    }

    /// Starts the process, after killing any earlier one.
    pub fn restart(&mut self) {
        self.kill();
        let process = self.archive.spawn_at(&self.endpoint, &self.flags);
        process.wait_for("");
        clock::unlink_shared_memory();
        self.process = Some(process);
    }

    pub fn kill(&mut self) {
        self.check_running();
        self.process = None;
    }

    fn check_running(&self) {
        if let Some(process) = self.process.as_ref().filter(|it| it.has_logged("Error: ")) {
            let text = format!("the backup has ended: {}", process.wait_for("Error: "));
            self.oracle.fail(Violation::NoProgress, text);
        }
    }

    /// Fills the disk, and keeps it full for as long as the file is open.
    pub fn fill_disk(&self) -> Option<File> {
        self.disk.as_ref()?;
        let mut filler = tempfile::tempfile_in(self.archive.scratch("")).unwrap();
        let error = std::io::copy(&mut std::io::repeat(0), &mut filler).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
        Some(filler)
    }

    /// Writes until the backup names the full disk, and checks the archive as that has left it.
    pub fn check_full(&mut self, source: &mut Source<'_>) {
        let mut fillers = Vec::new();
        self.oracle.wait("the backup to report the full disk", || {
            self.check_running();
            // Expired and unfinished files give space back.
            fillers.push(self.fill_disk());
            source.write_some(1, 1);
            let is_named = self.process.as_ref().unwrap().has_logged("No space left");
            is_named.then_some(()).ok_or_else(|| "its log does not".to_owned())
        });
        self.oracle.count("archive: a full disk is reported");
        self.check_latest();
    }

    pub fn lose_files(&mut self) {
        let mut files = files_under(self.archive.directory());
        let (kind, suffix) =
            pick(&mut self.random, &[("segments", ".seg"), ("bases", ".db"), ("files", "")]);
        files.retain(|path| path.to_str().unwrap().ends_with(suffix));
        let any = self.random.below(files.len().max(1) as u64) as usize;
        let choices =
            [("one of the", any, 1), ("the last", any, usize::MAX), ("all", 0, usize::MAX)];
        let (which, skipped, count) = pick(&mut self.random, &choices);
        for path in files.iter().skip(skipped).take(count) {
            // The backup may have just removed it.
            if std::fs::remove_file(path).is_ok() {
                self.oracle.trace(format_args!("lost {}", path.file_name().unwrap().display()));
            }
        }
        self.oracle.count(format!("archive: lost {which} {kind}"));
        (self.has_lost_files, self.archived_before_loss) = (true, self.archived.len());
    }

    fn check_refusal(&self, what: &str, refusal: &str) {
        // A file may also expire while a command runs.
        let may_lack_files = self.has_lost_files || self.has_expiry;
        let causes = [
            ("clock", self.clock.has_jumped()),
            ("missing", may_lack_files),
            ("is not an archive", self.has_lost_files),
            ("has no keyspace", self.has_lost_files),
            ("has no timeline", self.has_expiry),
            ("several timelines", !self.is_lossless),
            ("the restore began with timeline", !self.is_lossless),
            ("leads to that moment", self.has_lost_files),
            ("has no base yet", true),
            ("begins at", true),
            ("ends at", true),
            ("covers nothing between", true),
            ("was not following", true),
        ];
        self.oracle.check_refusal(what, refusal, &causes);
    }

    /// The flag that a refusal asks for, if it may.
    fn requested_flag(&self, refusal: &str) -> Option<String> {
        if refusal.contains("give --unknown-ttl") {
            return Some(UNKNOWN_TTL.to_owned());
        }
        let (before, _) = refusal.split_once(" for what was written since")?;
        let newest = before.rsplit(' ').next().filter(|_| !self.is_lossless)?;
        Some(format!("--timeline={newest}"))
    }

    /// Restores a backup file, and judges the result or the refusal.
    fn restore(&self, moment: &str, flags: &[String]) -> Result<State, String> {
        let path = self.scratch.path().join("restored.db");
        let mut command = self.archive.command("restore", &[moment]);
        let outcome = Outcome::checked(command.args(flags).arg("--output").arg(&path));
        if !outcome.is_success() {
            if let Some(flag) =
                self.requested_flag(&outcome.stderr).filter(|it| !flags.contains(it))
            {
                return self.restore(moment, &[flags, &[flag]].concat());
            }
            self.check_refusal("a restore", &outcome.stderr);
            return Err(outcome.stderr);
        }
        let (state, leases) = State::of_file(&path);
        std::fs::remove_file(path).unwrap();
        let what = format!("a restore with {moment}");
        self.oracle.check(&what, &state);
        if let Some(kv) =
            state.keys.values().find(|it| it.lease != 0 && !leases.contains_key(&it.lease))
        {
            self.oracle.fail(Violation::WrongData, format!("{what} lacks the lease of {kv:?}"));
        }
        self.check_ttls(&what, &leases, &outcome.stderr);
        let flag = moment.split('=').next().unwrap();
        self.oracle.count(format!("archive: a restore with {flag} is checked"));
        Ok(state)
    }

    /// A TTL is the granted one, unless a warning gives a true reason.
    fn check_ttls(&self, what: &str, leases: &BTreeMap<i64, i64>, warnings: &str) {
        let is_right = |id: i64, ttl_s: i64| {
            let may_be_unknown = id <= LEASES || self.settled_lease < id;
            ttl_s == ttl_of(id) || (may_be_unknown && warnings.contains("lacks the TTL"))
        };
        if let Some((id, ttl_s)) = leases.iter().find(|(id, ttl_s)| !is_right(**id, **ttl_s)) {
            let text = format!("{what} gave lease {id} a TTL of {ttl_s} s, not {}", ttl_of(*id));
            self.oracle.fail(Violation::LostData, text);
        }
        if warnings.contains("lacks the TTL") {
            self.oracle.count("archive: a restore reports unknown TTLs");
        }
    }

    /// Writes keys with TTLs while the backup is down. It reads them over a slow link, and is killed again.
    pub fn check_burst(&mut self, source: &mut Source<'_>, sets: std::ops::Range<i64>) {
        self.kill();
        sets.for_each(|set| source.write(Write::Burst(set)));
        let revision = source.state.revision;
        let link = Relay::to(source.member.client_url().trim_start_matches("http://"));
        link.set_rate(SLOW_LINK_BYTES_PER_S);
        let direct = std::mem::replace(&mut self.endpoint, format!("http://{}", link.address));
        self.restart();
        let began = Instant::now();
        self.oracle.wait("the burst", || match self.restore("--latest", &[]) {
            Ok(state) if state.revision == revision => Ok(()),
            _ if SLOW_LINK_TIME_MAX < began.elapsed() => Ok(()),
            _ => Err("the archive lacks it".to_owned()),
        });
        self.endpoint = direct;
        self.restart();
        self.catch_up(source);
        self.oracle.wait("the TTLs of the burst", || {
            let warnings = Outcome::checked(&mut self.archive.command("verify", &[])).stderr;
            let newest = self.archive.survey("list")[0]["timelines"].take();
            let name = newest.as_array().and_then(|all| all.last()?.as_str()).unwrap_or("1");
            if warnings.contains(&format!("timeline {name}: from")) {
                Err(warnings)
            } else {
                Ok(())
            }
        });
        self.settled_lease = *source.leases.last().unwrap();
        if self.restore_revision(revision, &[]).is_ok() {
            self.oracle.count("archive: the TTLs of a burst are checked");
        }
    }

    fn restore_revision(&self, revision: i64, flags: &[String]) -> Result<State, String> {
        let state = self.restore(&format!("--to-revision={revision}"), flags)?;
        if state.revision != revision {
            let text = format!("a restore of revision {revision} gave {}", state.revision);
            self.oracle.fail(Violation::WrongData, text);
        }
        Ok(state)
    }

    /// Checks the end of the archive, whatever the backup is doing.
    pub fn check_latest(&self) {
        let restored = self.restore("--latest", &[]).map(|it| it.revision);
        self.oracle.trace(format_args!("the latest revision of the archive: {restored:?}"));
    }

    /// Waits until the source's state can be restored.
    pub fn catch_up(&mut self, source: &Source<'_>) {
        let caught_up = self.oracle.wait("the backup to catch up", || {
            self.check_running();
            if self.archived.is_empty() {
                self.process.as_ref().unwrap().wait_for("added a base");
            }
            match self.restore("--latest", &[])? {
                state if state == *source.state => Ok(()),
                state => Err(format!("the archive ends at revision {}", state.revision)),
            }
        });
        if caught_up.is_some() {
            self.archived.push((now_us(), Arc::clone(&source.state)));
            self.oracle.trace(format_args!("the archive has revision {}", source.state.revision));
            self.oracle.count("archive: caught up");
        }
    }

    /// Runs `verify`, and checks that a fault explains each problem, gap and timeline. Returns the
    /// ranges and the bases.
    fn verify(&self, source: &Source<'_>) -> [Vec<Offer>; 2] {
        let outcome = Outcome::checked(&mut self.archive.command("verify", &["-w", "json"]));
        let survey: Value = serde_json::from_str(&outcome.stdout).unwrap_or_default();
        let list = |name: &str| survey["keyspaces"][0][name].as_array().into_iter().flatten();
        list("problems").for_each(|it| self.check_refusal("verify", &it["reason"].to_string()));
        if !outcome.is_success() && list("problems").count() == 0 {
            self.check_refusal("verify", &outcome.stderr);
        }
        let flags = |it: &Value| {
            let timeline = it["timeline"].as_str().map(|name| format!("--timeline={name}"));
            timeline.into_iter().chain(it.get("number").map(|it| format!("--base={it}"))).collect()
        };
        let range = |it: &Value| {
            let (first, last) = (it["from_revision"].as_i64()?, it["to_revision"].as_i64()?);
            Some(Offer { flags: flags(it), first, last })
        };
        let base = |it: &Value| Offer {
            flags: flags(it),
            first: it["revision"].as_i64().unwrap(),
            last: i64::MAX,
        };
        let offers: Vec<_> = list("ranges").filter_map(range).collect();

        let has_gap = offers.windows(2).any(|pair| {
            let is_compacted = pair[0].last <= source.compacted;
            pair[0].flags != pair[1].flags || pair[0].last + 1 < pair[1].first && !is_compacted
        });
        if has_gap && source.losses == 0 && !self.has_lost_files {
            self.oracle.fail(Violation::LostData, format!("nothing explains a gap in {offers:?}"));
        }
        [offers, list("bases").rev().map(base).collect()]
    }

    /// Restores revisions of each range that `verify` offers, and those that were archived earlier.
    pub fn check_revisions(&mut self, source: &Source<'_>) {
        let [mut offers, bases] = self.verify(source);
        self.oracle.trace(format_args!("verify: {offers:?}"));
        for Offer { flags, first, last } in &offers {
            for revision in
                BTreeSet::from([*first, between(&mut self.random, *first, *last), *last])
            {
                let restored = self.restore_revision(revision, flags);
                if let Some(refusal) = restored.err().filter(|_| !self.has_expiry) {
                    let text = format!("verify offers revision {revision}, but: {refusal}");
                    self.oracle.fail(Violation::WrongStatus, text);
                }
            }
            // Either a refusal or a true state is right.
            let _ = self.restore_revision(last + 1, &[]);
        }
        if self.has_lost_files {
            // The revision of a base that has replaced lost files needs `--base`.
            offers.extend(bases);
        }
        let kept = &self.archived[self.archived_before_loss..];
        for (_, state) in kept.iter().filter(|_| !self.has_expiry) {
            let has_it = |it: &Offer| {
                (it.first..=it.last).contains(&state.revision)
                    && self.restore_revision(state.revision, &it.flags).as_ref() == Ok(state)
            };
            if !offers.iter().any(has_it) {
                let text = format!("revision {} was archived, and is gone", state.revision);
                self.oracle.fail(Violation::LostData, text);
            }
            self.oracle.count("archive: an earlier state is still there");
        }
    }

    /// Restores times of the run, both as they were and as the backup's clock showed them.
    pub fn check_times(&mut self) {
        let first_us = self.archived.first().map_or(0, |it| it.0);
        let any = [(); 3].map(|()| between(&mut self.random, first_us, now_us()));
        let times_us = self.archived.iter().map(|it| it.0).chain(any);
        let mut times_us: Vec<_> =
            times_us.flat_map(|it| [it, self.clock.reading_at(it)]).collect();
        times_us.dedup();
        for time_us in times_us {
            let flag = format!("--to-time={}", jiff::Timestamp::from_microsecond(time_us).unwrap());
            let Ok(state) = self.restore(&flag, &[]) else { continue };
            // The result is not older than what the archive had at that time, unless that was lost.
            let interval = |end_us: i64| {
                let kept = self.archived[self.archived_before_loss..].iter();
                let known_us = kept.map(|it| it.0).rfind(|it| *it <= end_us).unwrap_or(0);
                known_us.max(end_us - UNCERTAINTY_US)..=end_us
            };
            let intervals: Vec<_> = self.clock.meanings_of(time_us).map(interval).collect();
            self.oracle.check_during(&format!("a restore with {flag}"), &state, &intervals);
            if self.clock.has_jumped() {
                self.oracle
                    .count("archive: a restore with --to-time is checked after a clock jump");
            }
        }
    }

    /// Restores a data directory, and reads it through a member.
    pub fn check_member(&self) {
        let flags = ["--latest", EXACT, UNKNOWN_TTL];
        let (mut member, mut outcome) = self.archive.try_restore_into(unstarted(), &flags);
        if let Some(flag) = self.requested_flag(&outcome.stderr) {
            (member, outcome) =
                self.archive.try_restore_into(member, &[&flags[..], &[&flag]].concat());
        }
        if !outcome.is_success() {
            return self.check_refusal("a restore", &outcome.stderr);
        }
        start(&mut member);
        let state = State::read(&Client::of(&member), Read::Linearizable).unwrap();
        self.oracle.check("a restored member", &state);
        self.oracle.count("archive: a restored member is checked");
    }
}

/// In the order of their paths. A directory may vanish meanwhile.
fn files_under(directory: &Path) -> Vec<PathBuf> {
    let paths = directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let expand = |path: PathBuf| if path.is_dir() { files_under(&path) } else { vec![path] };
    let mut files: Vec<_> = paths.flat_map(expand).collect();
    files.sort();
    files
}
