//! Shows how far a run is, on standard error: a bar on a terminal, and otherwise a line per job.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

const TEMPLATE: &str = "{bar:24} {percent:>3}% {prefix} {wide_msg}";
const BAR_STEPS: f64 = 1000.0;

/// The progress of a run, measured in the jobs' estimated seconds.
pub(super) struct Progress {
    bar: Option<ProgressBar>,
    start: Instant,
    /// Each job's title and estimate.
    jobs: Vec<(String, f64)>,
    current: usize,
}

impl Progress {
    pub fn new(jobs: Vec<(String, f64)>) -> Progress {
        let bar = ProgressBar::new(BAR_STEPS as u64);
        bar.set_style(ProgressStyle::with_template(TEMPLATE).expect("the template is valid"));
        let bar = (std::io::stderr().is_terminal() && !bar.is_hidden()).then_some(bar);
        Progress { bar, start: Instant::now(), jobs, current: 0 }
    }

    pub fn begin_job(&mut self, index: usize) {
        self.current = index;
        if self.bar.is_none() {
            let (title, left) = (&self.jobs[index].0, self.position(0.0).1);
            // A closed standard error must not end the run.
            let _ =
                writeln!(std::io::stderr(), "[{}/{}] {title}, {left}", index + 1, self.jobs.len());
        }
    }

    /// Names the current step. `done` is the share of the job that is finished.
    pub fn step(&self, step: &str, done: f64) {
        let Some(bar) = &self.bar else { return };
        let (share, left) = self.position(done);
        bar.set_prefix(left);
        bar.set_message(format!("{}: {step}", self.jobs[self.current].0));
        bar.set_position((share * BAR_STEPS) as u64);
    }

    /// The share of the run that is finished, and the time left in words.
    fn position(&self, job_done: f64) -> (f64, String) {
        let sum = |jobs: &[(String, f64)]| jobs.iter().map(|(_, seconds)| seconds).sum::<f64>();
        let total = sum(&self.jobs);
        let done = sum(&self.jobs[..self.current]) + job_done * self.jobs[self.current].1;
        // The estimates count as a tenth of the run, so that the first job does not set the pace.
        let pace = (self.start.elapsed().as_secs_f64() + total / 10.0) / (done + total / 10.0);
        let left = Duration::from_secs_f64(((total - done) * pace).max(0.0)).as_secs();
        (done / total, format!("{}:{:02} left", left / 60, left % 60))
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
