//! Progress bars for the long steps of a restore and of the command-line tools.
//!
//! Invariants:
//! - A bar is drawn on standard error, and only if that is a terminal that can redraw a line.
//! - A bar is erased when it is dropped, so it must be dropped before anything else is printed.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// Starts a bar for a step that handles `total` bytes.
pub fn bytes(step: &'static str, total: u64) -> ProgressBar {
    start(step, total, "{msg} [{wide_bar}] {decimal_bytes}/{decimal_total_bytes}, {eta} left")
}

/// Starts a bar for a step of about `total` units of work.
pub fn percent(step: &'static str, total: u64) -> ProgressBar {
    start(step, total, "{msg} [{wide_bar}] {percent}%, {eta} left")
}

/// Starts a spinner for a step whose size is not known.
pub fn spinner(step: &'static str) -> ProgressBar {
    start(step, 0, "{msg} {spinner} {elapsed}")
}

fn start(step: &'static str, total: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the templates above are valid");
    let style = style.progress_chars("=> ").tick_chars("|/-\\ ");
    let bar = ProgressBar::new(total).with_style(style).with_message(step);
    if !bar.is_hidden() {
        bar.tick();
        bar.enable_steady_tick(REDRAW_INTERVAL);
    }
    bar
}

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
