//! Runs the `Usage` call of the Insight service, which measures the keys under a prefix.
//!
//! Invariants:
//! - The result counts only keys that the caller may read, both when the read begins and when it ends.
//! - Its slices are much shorter than those of other reads, so other clients hardly wait for it.

use std::sync::Arc;

use api::Reject;
use engine::auth::Interval;
use engine::engine::Step;
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::usage::{KeyUsage, Sizes, Usage, UsageOptions, UsageRead};
use engine::page::map::PageError;
use net::etcd::proto::corestonepb::{self, UsageResponse};

use crate::call::{InsightResponse, Outcome};
use crate::replica::access::readable;
use crate::replica::state::context::Context;
use crate::replica::state::identity::Identity;

/// The most measurements that run at once in a group.
const RUNNING_MAX: usize = 4;
/// The engine work of one slice.
const SLICE_WORK_UNITS: u32 = 24;

/// Counts the running measurements, each of which holds a clone.
#[derive(Clone, Debug, Default)]
pub(super) struct UsagePermit(Arc<()>);

impl UsagePermit {
    /// The number of measurements that may begin.
    pub fn free_count(&self) -> usize {
        (RUNNING_MAX + 1).saturating_sub(Arc::strong_count(&self.0))
    }
}

#[derive(Debug)]
pub(super) struct Measurement {
    read: UsageRead,
    _permit: UsagePermit,
}

impl Measurement {
    pub fn begin(
        cx: &Context,
        identity: &Identity,
        mut options: UsageOptions,
        permit: &UsagePermit,
    ) -> Result<Measurement, Reject> {
        options.intervals = intervals(cx, identity, &options)?;
        Ok(Measurement { read: cx.engine.usage_start(options), _permit: permit.clone() })
    }

    pub fn place(&self) -> u64 {
        self.read.place()
    }

    /// Runs one slice, and returns the outcome after the last.
    pub fn step(
        &mut self,
        cx: &Context,
        identity: &Identity,
        budget: &mut WorkBudget,
    ) -> Result<Option<Outcome>, PageError> {
        budget.spend(SLICE_WORK_UNITS);
        let slice = &mut WorkBudget::new(SLICE_WORK_UNITS);
        let usage = match cx.engine.usage_step(&mut self.read, slice)? {
            Ok(Step::More) => return Ok(None),
            Ok(Step::Done(usage)) => usage,
            Err(reject) => return Ok(Some(Outcome::Refused(reject))),
        };
        let options = self.read.options();
        Ok(Some(match intervals(cx, identity, options) {
            Ok(intervals) if intervals == options.intervals => {
                let is_restricted = intervals != [Interval::of_prefix(&options.levels.prefix)];
                Outcome::Insight(Box::new(InsightResponse::Usage(response(usage, is_restricted))))
            }
            // Clients repeat a request that gets this error.
            Ok(_) => Outcome::Refused(Reject::AuthOldRevision),
            Err(reject) => Outcome::Refused(reject),
        }))
    }
}

/// The parts of the prefix that the caller may read. There must be one.
fn intervals(
    cx: &Context,
    identity: &Identity,
    options: &UsageOptions,
) -> Result<Vec<Interval>, Reject> {
    let wanted = Interval::of_prefix(&options.levels.prefix);
    let parts: Vec<_> =
        readable(cx, identity)?.iter().filter_map(|it| it.intersection(&wanted)).collect();
    if parts.is_empty() { Err(Reject::PermissionDenied) } else { Ok(parts) }
}

fn response(usage: Usage, is_restricted: bool) -> UsageResponse {
    let prefix = |prefix: Vec<u8>, depth: usize, sizes: Sizes| corestonepb::PrefixUsage {
        prefix: prefix.into(),
        depth: depth as u32,
        keys: sizes.keys as i64,
        live_bytes: sizes.live_bytes as i64,
        old_versions: sizes.old_versions as i64,
        history_bytes: sizes.history_bytes as i64,
    };
    let key = |KeyUsage { key, is_truncated, sizes, version }| corestonepb::KeyUsage {
        key: key.into(),
        is_truncated,
        live_bytes: sizes.live_bytes as i64,
        old_versions: sizes.old_versions as i64,
        history_bytes: sizes.history_bytes as i64,
        version,
    };
    let prefixes = usage.prefixes.into_iter().map(|it| prefix(it.prefix, it.depth, it.sizes));
    UsageResponse {
        revision: usage.revision,
        compact_revision: usage.compact_revision,
        total: Some(prefix(Vec::new(), 0, usage.total)),
        prefixes: prefixes.collect(),
        omitted_prefixes: usage.omitted_prefixes as i64,
        largest_keys: usage.largest_keys.into_iter().map(key).collect(),
        rewritten_keys: usage.rewritten_keys.into_iter().map(key).collect(),
        is_restricted,
    }
}
