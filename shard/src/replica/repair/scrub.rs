//! The scrub: background passes that verify the disk's copy of every page of the store, so that a
//! corrupt page is repaired before a client needs it. The scrub reads past the page cache.
//!
//! | pass | begins | rate |
//! |---|---|---|
//! | *verifying* | after a start, a snapshot or a lost page; again while a page stays corrupt | 64 MB/s |
//! | *continuous* | otherwise, at most once per `scrub_interval_us` | `scrub_bytes_per_s` and `scrub_requests_per_s` |
//!
//! Until a verifying pass has found every page intact, a separate check (`write/preflight.rs`)
//! protects writes: it reads the pages that a write needs before the write is proposed.
//!
//! Invariants:
//! - One batch of reads is in flight at a time, and batches begin at a bounded rate, which all
//!   groups of the member share. While clients write, it takes a tenth of a slow disk's time.
//! - A repaired page counts as intact only after it has been read back from the disk.
//! - A pass goes on past a page that cannot be repaired, but then does not count as complete.

use std::collections::{BTreeMap, BTreeSet};

use engine::mvcc::scrub::{Scrub, ScrubStep};
use engine::page::fetches::Fetch;
use engine::page::map::{PAGE_SIZE_BYTES, PageError};
use serde_json::json;

use super::Repair;
use crate::call::Unavailable;
use crate::config::Config;
use crate::effect::{Effect, Effects, PageReader, ReadId};
use crate::metrics::{Metrics, Scalar};
use crate::replica::state::context::{Context, Stage};
use crate::replica::state::jobs::Job;
use crate::replica::state::page_waits::Need;
use crate::replica::state::store_state::StoreState;

/// The rate of a verifying pass, for all keyspaces together.
const VERIFYING_BYTES_PER_S: u64 = 64_000_000;
/// While clients write, a batch that took longer than any disk may is followed by a rest, which is this many
/// times the excess. A hung read does not delay the scrub by more than the limit.
const BATCH_US: u64 = 5_000;
const REST_FACTOR: u64 = 9;
const REST_US_MAX: u64 = 2_000_000;
/// The delay before the scrub looks again at a page that is being repaired.
const RETRY_US: u64 = 50_000;
/// While a page stays corrupt, passes are repeated, since it may recover or be replaced. The pause
/// between two is this many times the length of a pass, within the two limits.
const PAUSE_FACTOR: u64 = 15;
const PAUSE_US_MIN: u64 = 1_000_000;
const PAUSE_US_MAX: u64 = 600_000_000;
/// A repair that failed is tried again only this often, because no interval ends during a repair.
const REPAIR_AGAIN_US: u64 = 600_000_000;
/// If a peer did not respond, it may yet have the page. The delay then begins at this and doubles.
const NO_RESPONSE_AGAIN_US: u64 = 10_000_000;
/// A page that is still corrupt after this many repairs in one pass is given up.
const REPAIRS_PER_PAGE_MAX: u8 = 3;
/// The most pages whose repairs, or failed repairs, are remembered.
const REMEMBERED_MAX: usize = 1_024;

#[derive(Debug)]
pub(crate) struct PageScrub {
    pass: Option<Box<Pass>>,
    is_verifying: bool,
    /// When the pass continues, or the next one begins. `u64::MAX` is never.
    next_us: u64,
    /// The reads in flight, by number. They may be of a pass that was abandoned.
    reads: BTreeMap<u64, Fetch>,
    next_read: u64,
    /// When they began.
    batch_us: u64,
    /// The pages that could not be repaired, which are not tried again before `repair_again_us`.
    unrepaired: BTreeSet<u64>,
    repair_again_us: u64,
    /// The delay after the next repair that a peer does not respond to.
    no_response_again_us: u64,
}

#[derive(Debug, Default)]
struct Pass {
    progress: Scrub,
    started_us: u64,
    /// The pages that it has asked for.
    pages_read: u64,
    has_skipped: bool,
    /// How often it has had each page repaired.
    repairs: BTreeMap<u64, u8>,
    /// `PageRepair::writes_count` at its last step.
    repair_writes: u64,
}

/// What becomes of a corrupt page.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Remedy {
    Wait,
    Skip,
}

impl PageScrub {
    /// The scrub of a store that was just opened. A new store has nothing to verify.
    pub fn new(config: &Config, is_new_store: bool, now_us: u64) -> PageScrub {
        PageScrub {
            pass: None,
            is_verifying: !is_new_store,
            next_us: if is_new_store { next_continuous_us(config, now_us) } else { 0 },
            reads: BTreeMap::new(),
            next_read: 0,
            batch_us: 0,
            unrepaired: BTreeSet::new(),
            repair_again_us: 0,
            no_response_again_us: NO_RESPONSE_AGAIN_US,
        }
    }

    /// Whether the store is not known to be intact.
    #[inline]
    pub fn is_verifying(&self) -> bool {
        self.is_verifying
    }

    /// Starts over, because the store has been reopened at pages that may never have been verified.
    pub fn verify_again(&mut self) {
        (self.pass, self.is_verifying, self.next_us) = (None, true, 0);
        self.unrepaired.clear();
    }

    /// A page is corrupt and no other member has it.
    pub(super) fn on_page_lost(&mut self) {
        if !self.is_verifying {
            (self.is_verifying, self.next_us) = (true, 0);
        }
    }

    /// One of the scrub's reads has ended. `None` is a read error.
    pub fn on_read(&mut self, number: u64, bytes: Option<&[u8]>, metrics: &mut Metrics) {
        let read = self.reads.remove(&number).expect("a read completes once");
        // No pass begins before the reads of the last one have ended.
        if let Some(pass) = &mut self.pass {
            let pages = pass.progress.pages();
            pass.progress.on_read(read, bytes);
            metrics.add(Scalar::PagesScrubbed, pass.progress.pages() - pages);
        }
    }

    /// The time that the pass must spend on reading `pages` pages in `requests` disk requests. The stricter
    /// of its two rates decides. For example, 64 scattered pages take 16 ms at 16 MiB/s, but 1 s at 64
    /// requests a second.
    fn duration_us(&self, config: &Config, pages: u64, requests: u64) -> u64 {
        let (bytes_per_s, requests_per_s) = match self.is_verifying {
            true => (VERIFYING_BYTES_PER_S, None),
            false => (config.storage.scrub_bytes_per_s, config.storage.scrub_requests_per_s),
        };
        // Each fixed keyspace has an equal part of the member's rates.
        let second_us = 1_000_000 * config.keyspaces.len() as u64;
        let time_us = |amount: u64, per_s: u64| amount.saturating_mul(second_us).div_ceil(per_s);
        let requests_us = requests_per_s.map_or(0, |per_s| time_us(requests, per_s));
        time_us(pages * PAGE_SIZE_BYTES as u64, bytes_per_s).max(requests_us)
    }

    /// Remembers a page that could not be repaired.
    fn give_up(&mut self, page: u64, now_us: u64) -> Remedy {
        if self.unrepaired.is_empty() {
            self.repair_again_us = now_us + REPAIR_AGAIN_US;
        }
        self.unrepaired.insert(page);
        Remedy::Skip
    }
}

/// When a continuous pass may follow a pass that began at `started_us`.
fn next_continuous_us(config: &Config, started_us: u64) -> u64 {
    match config.storage.scrub_bytes_per_s {
        0 => u64::MAX,
        _ => started_us.saturating_add(config.storage.scrub_interval_us),
    }
}

#[inline]
pub(crate) fn next_wake_us(store: &StoreState, repair: &Repair, stage: Stage) -> Option<u64> {
    let may_run = stage == Stage::Serving && store.is_open() && repair.scrub.reads.is_empty();
    may_run.then_some(repair.scrub.next_us)
}

/// Leaves the disk to the clients' writes for a while, if a batch has just ended that took long.
pub(crate) fn rest_after_batch(cx: &mut Context) {
    let (scrub, now_us) = (&mut cx.repair.scrub, cx.step.now_us());
    let excess_us = (now_us - scrub.batch_us).saturating_sub(BATCH_US);
    if scrub.reads.is_empty() && scrub.pass.is_some() && 0 < excess_us {
        let (clock, member) = ((&cx.share, scrub.is_verifying), &cx.memory.shared.member);
        scrub.next_us =
            member.book_scrub(clock, now_us, (REST_FACTOR * excess_us).min(REST_US_MAX));
    }
}

/// Reads the next batch of pages, if that is due.
#[inline]
pub(crate) fn run(cx: &mut Context, metrics: &mut Metrics, fx: &mut Effects) {
    if cx.repair.scrub.next_us <= cx.step.now_us()
        && next_wake_us(&cx.store, &cx.repair, cx.stage()).is_some()
    {
        advance(cx, metrics, fx);
    }
}

#[cold]
#[inline(never)]
fn advance(cx: &mut Context, metrics: &mut Metrics, fx: &mut Effects) {
    let new_pass = || Box::new(Pass { started_us: cx.step.now_us(), ..Pass::default() });
    let mut pass = cx.repair.scrub.pass.take().unwrap_or_else(new_pass);
    let repair_writes = cx.repair.pages.writes_count();
    if std::mem::replace(&mut pass.repair_writes, repair_writes) != repair_writes {
        pass.progress.on_repaired();
    }
    let (checkpoint, pages_max) = (cx.durable.newest_meta(), Job::Scrub.slice(&cx.step));
    let wait_us = match cx.engine.scrub_step(&mut pass.progress, checkpoint.as_ref(), pages_max) {
        ScrubStep::Read(reads) => {
            let (scrub, mut pages, requests) = (&mut cx.repair.scrub, 0, reads.len() as u64);
            for read in reads {
                let id = ReadId { reader: PageReader::Scrub, number: scrub.next_read };
                scrub.next_read += 1;
                scrub.reads.insert(id.number, read);
                fx.push(Effect::PageRead { id, first: read.first.0, count: read.count });
                pages += u64::from(read.count);
            }
            (pass.pages_read, scrub.batch_us) = (pass.pages_read + pages, cx.step.now_us());
            cx.step.on_job(Job::Scrub, pages_max);
            // A step over modified pages reads nothing, but takes time too.
            let duration_us = scrub.duration_us(&cx.config, pages.max(1), requests);
            cx.memory.shared.member.book_scrub(
                (&cx.share, scrub.is_verifying),
                cx.step.now_us(),
                duration_us,
            ) - cx.step.now_us()
        }
        // The interval ends first, because a repair would hold it up.
        ScrubStep::Corrupt(_) if cx.engine.interval_is_full() => RETRY_US,
        ScrubStep::Corrupt(corrupt) => {
            let mut wait_us = 0;
            for corruption in corrupt {
                match repair(cx, &mut pass, &corruption, fx) {
                    Remedy::Wait => wait_us = RETRY_US,
                    Remedy::Skip => {
                        pass.progress.skip(corruption.page);
                        (pass.has_skipped, cx.repair.scrub.is_verifying) = (true, true);
                    }
                }
            }
            wait_us
        }
        ScrubStep::Done => {
            return end_pass(&cx.config, &mut cx.repair, cx.step.now_us(), &pass, metrics, fx);
        }
    };
    (cx.repair.scrub.pass, cx.repair.scrub.next_us) = (Some(pass), cx.step.now_us() + wait_us);
}

/// Has a page rewritten from memory if it is intact there, and otherwise from a peer.
fn repair(cx: &mut Context, pass: &mut Pass, corruption: &PageError, fx: &mut Effects) -> Remedy {
    let (page, now_us) = (corruption.page.0, cx.step.now_us());
    if cx.repair.pages.has(page) {
        return Remedy::Wait;
    }
    if cx.repair.scrub.repair_again_us <= now_us {
        cx.repair.scrub.unrepaired.clear();
    }
    if cx.repair.scrub.unrepaired.contains(&page)
        || REMEMBERED_MAX <= cx.repair.scrub.unrepaired.len()
    {
        return Remedy::Skip;
    }
    if cx.repair.pages.is_full() {
        return Remedy::Wait;
    }
    if REMEMBERED_MAX <= pass.repairs.len() {
        pass.repairs.clear();
    }
    let repairs = pass.repairs.entry(page).or_default();
    if REPAIRS_PER_PAGE_MAX <= *repairs {
        if cx.on_page_lost(page) {
            let message = "a corrupt page could not be repaired: the disk does not keep what is \
                           written to it; replace the disk";
            fx.error(message, vec![("error", json!(corruption.to_string()))]);
        }
        return cx.repair.scrub.give_up(page, now_us);
    }
    *repairs += 1;
    let run = Fetch { first: corruption.page, count: corruption.count };
    let in_memory = cx.engine.store().pager().resident(run, corruption.expected);
    if in_memory.is_some_and(|bytes| cx.repair.pages.add_from_memory(corruption, bytes, now_us)) {
        cx.step.run_again();
        Remedy::Wait
    } else if cx.await_page(corruption, Need::Read) {
        Remedy::Wait
    } else {
        let scrub = &mut cx.repair.scrub;
        let is_first = scrub.unrepaired.is_empty();
        let remedy = scrub.give_up(page, now_us);
        if cx.repair.pages.refusal(page) == Some(Unavailable::TimedOut) {
            scrub.repair_again_us = scrub.repair_again_us.min(now_us + scrub.no_response_again_us);
            scrub.no_response_again_us =
                (scrub.no_response_again_us << u32::from(is_first)).min(REPAIR_AGAIN_US);
        }
        remedy
    }
}

/// Reports a pass that has reached its end, and schedules the next.
fn end_pass(
    config: &Config,
    repair: &mut Repair,
    now_us: u64,
    pass: &Pass,
    metrics: &mut Metrics,
    fx: &mut Effects,
) {
    let scrub = &mut repair.scrub;
    let is_repeated = repair.corrupt_pages.on_scrub_done(pass.has_skipped);
    if pass.has_skipped {
        let pause_us = PAUSE_FACTOR * scrub.duration_us(config, pass.pages_read, 0);
        scrub.next_us = now_us + pause_us.clamp(PAUSE_US_MIN, PAUSE_US_MAX);
        return;
    }
    if is_repeated {
        return;
    }
    scrub.unrepaired.clear();
    scrub.no_response_again_us = NO_RESPONSE_AGAIN_US;
    scrub.next_us = next_continuous_us(config, pass.started_us);
    metrics.add(Scalar::ScrubPasses, 1);
    metrics.set(Scalar::LastScrub, now_us);
    let (message, fields) =
        ("the scrub verified all pages", vec![("pages", json!(pass.progress.pages()))]);
    match std::mem::take(&mut scrub.is_verifying) && config.hosted.is_none() {
        true => fx.info(message, fields),
        false => fx.debug(message, fields),
    }
}
