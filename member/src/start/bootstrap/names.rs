//! Waits at bootstrap for host names that do not resolve yet. An orchestrator often publishes a
//! member's name only some seconds after it has started the member.
//!
//! Invariants:
//! - One wait lasts at most [`WAIT_MAX`], plus the time that the last lookup takes.
//! - Every pause is logged with its reason.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::base::log::Logger;
use crate::config::initial_cluster::Unresolved;

/// A wait for names, which begins when it is created.
pub(super) struct NameWait<'a> {
    deadline: Instant,
    logger: &'a Logger,
}

impl NameWait<'_> {
    pub fn begin(logger: &Logger) -> NameWait<'_> {
        NameWait { deadline: Instant::now() + WAIT_MAX, logger }
    }

    /// Pauses before the next lookup of a URL's host. Returns false instead if the wait is over.
    pub fn pause_for(&self, unresolved: &Unresolved) -> bool {
        let Unresolved { url, error } = unresolved;
        self.pause("failed to resolve URL Host", &[("url", json!(url)), ("error", json!(error))])
    }

    /// Logs a warning and pauses. Returns false instead if the wait is over.
    pub fn pause(&self, message: &str, fields: &[(&'static str, serde_json::Value)]) -> bool {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return false;
        }
        let fields = [fields, &[("wait-ms-max", json!(left.as_millis()))]].concat();
        self.logger.warn(&format!("{message}; retrying"), &fields);
        std::thread::sleep(RETRY_INTERVAL.min(left));
        true
    }
}

/// As long as etcd waits.
const WAIT_MAX: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
