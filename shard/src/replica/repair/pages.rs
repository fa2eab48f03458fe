//! Repairs corrupt pages by fetching them from other members, whose stores are identical page by
//! page. A page that is corrupt only on the disk is rewritten from memory instead.
//!
//! Invariants:
//! - A page is written only if it has the checksum that its parent in the B+tree records, so it
//!   does not matter which member sent it.
//! - No checkpoint (a write of the store's changed pages) begins during a repair. A checkpoint
//!   could make the corrupt page's place in the file available for other data.
//! - Fetched pages go to a temporary *staging file* before they reach the store. Received snapshots
//!   use the same file, but never at the same time as a repair.
//! - A request that waits for a page continues when the page is repaired, and fails when the repair
//!   is abandoned.
//! - If a log entry needs a corrupt page and no member can supply that page, a snapshot replaces
//!   the entire store.
//!
//! Source: docs/design/repair.md.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::page::checkpoint::PageBytes;
use engine::page::fetches::Fetch;
use engine::page::map::{Cause, Checksum, PAGE_SIZE_BYTES, PageError, PageNumber, checksum};
use engine::page::pager::Pager;
use net::peer::{PageRun, PageRunRequest, PeerMessage};
use serde_json::json;

use super::Repair;
use crate::call::Unavailable;
use crate::effect::{Effect, Effects};
use crate::log_fields::hex_id;
use crate::metrics::{Metrics, Scalar};
use crate::peers::GroupPeers;
use crate::replica::snapshot::receive::Receiver;
use crate::replica::state::context::Context;
use crate::replica::state::members::Members;
use crate::replica::state::page_waits::Need;

/// Maximum number of concurrent repairs. Reads of further corrupt pages fail.
const REPAIRS_MAX: usize = 64;
/// Maximum number of outstanding requests. It is below a peer's limit per connection.
const REQUESTS_MAX: usize = 16;
/// A request without a response goes to the next peer after this long.
const RETRY_US: u64 = 250_000;
/// Peers that lacked a page are tried again after this long, since they may be about to write it.
const NEXT_ROUND_US: u64 = 500_000;
/// A repair that only reads wait for is abandoned after this long.
const GIVE_UP_US: u64 = 3_000_000;
/// After a repair is abandoned, reads of the page fail at once for this long.
const GIVEN_UP_US: u64 = 10_000_000;
/// Maximum number of abandoned repairs that are remembered.
const GIVEN_UP_MAX: usize = 1_024;
/// A repair that blocks apply logs a warning this often.
const WARNING_INTERVAL_US: u64 = 10_000_000;

/// The page repairs in progress.
#[derive(Debug, Default)]
pub(crate) struct PageRepair {
    /// The corrupt runs, by first page.
    corrupt: BTreeMap<u64, CorruptRun>,
    /// The first pages of the runs being written.
    writing: Vec<u64>,
    /// Abandoned repairs. Without this list, repeated reads would keep the checkpoint interval open
    /// forever.
    given_up: BTreeMap<u64, GivenUp>,
    /// The time of the last step.
    seen_us: u64,
    /// Corrupt pages found since the metrics were last updated.
    found_count: u64,
    next_sequence: u64,
    writes_count: u64,
}

/// Where the correct bytes of a page came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Member(u64),
    Memory,
}

#[derive(Debug)]
struct CorruptRun {
    count: u32,
    expected: Checksum,
    cause: Cause,
    need: Need,
    /// Peers to skip in this round, because they lack the page or are unreachable.
    without: BTreeSet<u64>,
    /// Peers that responded that they lack the page.
    denied: BTreeSet<u64>,
    request: Option<PageRequest>,
    /// The verified bytes of the page.
    found: Option<(Source, Bytes)>,
    /// When the next round over all peers begins.
    again_us: u64,
    next_warning_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct GivenUp {
    /// No new repair starts before this time.
    until_us: u64,
    /// The error for calls that need the page.
    why: Unavailable,
}

#[derive(Clone, Copy, Debug)]
struct PageRequest {
    member: u64,
    sequence: u64,
    at_us: u64,
}

/// The pages that no member supplied in time.
#[derive(Default)]
pub(crate) struct Overdue {
    /// Applying needs these, so their repair continues.
    pub needed: Vec<u64>,
    /// Only reads need these, which fail with the given error.
    pub given_up: Vec<(u64, Unavailable)>,
}

impl PageRepair {
    /// Whether a repair needs the durable pages to stay unchanged.
    pub fn holds_pages(&self) -> bool {
        !self.corrupt.is_empty()
    }

    /// Whether repaired pages are being written through the staging file.
    pub fn is_writing(&self) -> bool {
        !self.writing.is_empty()
    }

    /// Whether apply waits for a page.
    pub fn is_needed(&self) -> bool {
        self.corrupt.values().any(|run| run.need == Need::Apply)
    }

    /// Whether the run that begins at `page` is being repaired.
    pub fn has(&self, page: u64) -> bool {
        self.corrupt.contains_key(&page)
    }

    /// Whether no further repair may start, except for apply.
    pub fn is_full(&self) -> bool {
        REPAIRS_MAX <= self.corrupt.len()
    }

    /// How many writes of repaired pages have completed.
    pub fn writes_count(&self) -> u64 {
        self.writes_count
    }

    /// Starts to rewrite a page from its `bytes` in memory. Returns false if that is not possible.
    pub fn add_from_memory(&mut self, corruption: &PageError, bytes: &[u8], now_us: u64) -> bool {
        // The kernel may reload a mapped page at any time, so the copy is what must be verified.
        let bytes = Bytes::copy_from_slice(bytes);
        if checksum(&bytes) != corruption.expected || !self.add(corruption, Need::Read, now_us) {
            return false;
        }
        let run = self.corrupt.get_mut(&corruption.page.0).expect("it was just added");
        run.found.get_or_insert((Source::Memory, bytes));
        true
    }

    /// Starts the repair of a page. Returns false if too many repairs are running.
    pub fn add(&mut self, corruption: &PageError, need: Need, now_us: u64) -> bool {
        assert!(corruption.is_corruption());
        let PageError { page, count, expected, cause } = *corruption;
        if let Some(known) = self.corrupt.get_mut(&page.0) {
            if need == Need::Apply {
                known.need = need;
            }
            return known.expected == expected;
        }
        let is_given_up = self.given_up.get(&page.0).is_some_and(|known| now_us < known.until_us);
        if need == Need::Read && (is_given_up || self.is_full()) {
            // The limit applies only to reads: apply waits for one page at a time.
            return false;
        }
        if self.corrupt.is_empty() {
            self.seen_us = now_us;
        }
        let run = CorruptRun {
            count,
            expected,
            cause,
            need,
            without: BTreeSet::new(),
            denied: BTreeSet::new(),
            request: None,
            found: None,
            again_us: now_us + NEXT_ROUND_US,
            next_warning_us: now_us + GIVE_UP_US,
        };
        self.corrupt.insert(page.0, run);
        self.found_count += 1;
        true
    }

    /// Extends the deadlines by the time during which the process was paused, since no response
    /// could be received then.
    fn pass_over_pause(&mut self, now_us: u64) {
        let pause_us = (now_us - self.seen_us).saturating_sub(RETRY_US);
        self.seen_us = now_us;
        if pause_us == 0 {
            return;
        }
        for run in self.corrupt.values_mut() {
            run.again_us += pause_us;
            run.next_warning_us += pause_us;
            if let Some(request) = &mut run.request {
                request.at_us += pause_us;
            }
        }
    }

    /// Handles a response from `member`. A late response is accepted too: the checksum proves it
    /// correct, and on a slow link every response may be late.
    pub fn on_response(&mut self, member: u64, sequence: u64, pages: &[PageRun]) {
        for received in pages {
            let Some(run) = self.corrupt.get_mut(&received.first.0) else { continue };
            let bytes = received.bytes.as_ref().filter(|bytes| run.matches(bytes));
            if let (Some(bytes), None) = (bytes, &run.found) {
                run.found = Some((Source::Member(member), bytes.clone()));
            }
        }
        let is_response_to = |run: &CorruptRun| {
            run.request
                .is_some_and(|request| (request.member, request.sequence) == (member, sequence))
        };
        for run in self.corrupt.values_mut().filter(|run| is_response_to(run)) {
            run.request = None;
            if run.found.is_none() {
                run.without.insert(member);
                run.denied.insert(member);
            }
        }
    }

    /// Requests each page that has no pending request from one peer.
    fn send_requests(&mut self, members: &[u64], now_us: u64, peers: &mut GroupPeers<'_>) {
        let is_requested = |run: &&CorruptRun| run.request.is_some();
        let mut asked_count = self.corrupt.values().filter(is_requested).count();
        for (first, run) in &mut self.corrupt {
            if run.request.is_some_and(|request| request.at_us + RETRY_US <= now_us) {
                asked_count -= 1;
            }
            let Some(member) = run.next_member(members, now_us) else { continue };
            if REQUESTS_MAX <= asked_count {
                continue;
            }
            let sequence = self.next_sequence;
            self.next_sequence += 1;
            let page = PageRunRequest {
                first: PageNumber(*first),
                count: run.count,
                checksum: run.expected,
            };
            let request = PeerMessage::PageRequest { sequence, pages: vec![page] };
            match peers.send(member, &request) {
                Ok(()) => {
                    run.request = Some(PageRequest { member, sequence, at_us: now_us });
                    asked_count += 1;
                }
                // Try the next peer.
                Err(_) => {
                    run.without.insert(member);
                }
            }
        }
    }

    /// Takes the received runs that can be written, as ascending and disjoint (first page, bytes)
    /// pairs.
    fn take_found(&mut self) -> Vec<(u64, PageBytes)> {
        assert!(self.writing.is_empty());
        let mut pages = Vec::new();
        let mut end = 2;
        for (first, run) in &self.corrupt {
            if let Some((_, bytes)) = &run.found
                && end <= *first
            {
                assert!(run.matches(bytes));
                end = first + u64::from(run.count);
                pages.push((*first, PageBytes::copy_from_slice(bytes)));
                self.writing.push(*first);
            }
        }
        pages
    }

    #[inline]
    pub fn has_work(&self) -> bool {
        0 < self.found_count || !self.corrupt.is_empty()
    }

    /// The error for a page whose repair was recently given up.
    pub fn refusal(&self, page: u64) -> Option<Unavailable> {
        self.given_up.get(&page).map(|known| known.why)
    }

    /// The repaired pages are durable in the page file. Returns their numbers.
    pub fn on_written(
        &mut self,
        pager: &Pager,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) -> Vec<u64> {
        let written = std::mem::take(&mut self.writing);
        assert!(!written.is_empty(), "a write of repaired pages was in progress");
        fx.push(Effect::StagingDiscard);
        self.writes_count += 1;
        for first in &written {
            let run =
                self.corrupt.remove(first).expect("a page that is being written is not given up");
            let (source, _) = run.found.expect("it was written");
            pager.on_repaired(Fetch { first: PageNumber(*first), count: run.count });
            metrics.add(Scalar::PagesRepaired, u64::from(run.count));
            let cause = match run.cause {
                Cause::Unreadable => "read error",
                _ => "wrong checksum",
            };
            let mut fields =
                vec![("page", json!(first)), ("pages", json!(run.count)), ("cause", json!(cause))];
            match source {
                Source::Member(member) => {
                    fields.push(("from", hex_id(member)));
                    fx.warn("repaired a corrupt page from another member; check this disk", fields);
                }
                Source::Memory => {
                    fx.warn("repaired a corrupt page from memory; check this disk", fields);
                }
            }
        }
        written
    }

    /// Ends the repairs that have no bytes yet and whose page `is_dirty`. Returns their page numbers.
    pub fn take_dirty(&mut self, is_dirty: impl Fn(PageNumber) -> bool) -> Vec<u64> {
        let is_taken =
            |first: &u64, run: &CorruptRun| run.found.is_none() && is_dirty(PageNumber(*first));
        let taken: Vec<u64> =
            self.corrupt.iter().filter(|it| is_taken(it.0, it.1)).map(|it| *it.0).collect();
        self.corrupt.retain(|first, _| !taken.contains(first));
        taken
    }

    /// Ends all repairs, because a snapshot replaced the store. Returns their page numbers.
    pub fn clear(&mut self) -> Vec<u64> {
        assert!(!self.is_writing(), "no repair is written during an install");
        std::mem::take(&mut self.corrupt).into_keys().collect()
    }

    /// Gives up the overdue pages that only reads need. A page is lost if all of `others` have denied
    /// having it. If one has not responded, the client may retry.
    fn take_overdue(&mut self, others: &[u64], now_us: u64, fx: &mut Effects) -> Overdue {
        let mut overdue = Overdue::default();
        for (first, run) in &mut self.corrupt {
            if self.writing.contains(first) || now_us < run.next_warning_us {
                continue;
            }
            run.next_warning_us = now_us + WARNING_INTERVAL_US;
            let fields =
                vec![("page", json!(first)), ("members-without", json!(run.without.len()))];
            if run.need == Need::Apply {
                fx.warn("no other member supplied a corrupt page; applying waits for it or for a snapshot", fields);
                overdue.needed.push(*first);
            } else {
                fx.warn(
                    "no other member supplied a corrupt page; requests that need it are refused",
                    fields,
                );
                let is_lost =
                    run.found.is_none() && others.iter().all(|member| run.denied.contains(member));
                let why = if is_lost { Unavailable::Corrupt } else { Unavailable::TimedOut };
                overdue.given_up.push((*first, why));
            }
        }
        self.given_up.retain(|_, known| now_us < known.until_us);
        for &(first, why) in &overdue.given_up {
            self.corrupt.remove(&first);
            if self.given_up.len() < GIVEN_UP_MAX {
                self.given_up.insert(first, GivenUp { until_us: now_us + GIVEN_UP_US, why });
            }
        }
        overdue
    }
}

impl CorruptRun {
    /// Whether `bytes` have the expected checksum.
    fn matches(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.count as usize * PAGE_SIZE_BYTES && checksum(bytes) == self.expected
    }

    /// The peer to send the next request to, if a request is due.
    fn next_member(&mut self, members: &[u64], now_us: u64) -> Option<u64> {
        if self.found.is_some() {
            return None;
        }
        let silent = match self.request {
            Some(request) if now_us < request.at_us + RETRY_US => return None,
            request => request.map_or(0, |request| request.member),
        };
        self.request = None;
        if self.again_us <= now_us {
            self.again_us = now_us + NEXT_ROUND_US;
            self.without.clear();
        }
        let mut others = members.iter().filter(|member| !self.without.contains(member));
        // Take the peer after the one that did not respond, or else the first.
        let next = others.clone().find(|member| silent < **member);
        next.or_else(|| others.next()).copied()
    }
}

/// Counts newly found pages, and returns the overdue ones. `None` if no repair can advance now.
pub(crate) fn give_up_overdue(
    cx: &mut Context,
    metrics: &mut Metrics,
    fx: &mut Effects,
) -> Option<Overdue> {
    let repair = &mut cx.repair.pages;
    metrics.add(Scalar::PagesCorrupt, std::mem::take(&mut repair.found_count));
    if repair.corrupt.is_empty() || cx.store.is_installing() {
        return None;
    }
    repair.pass_over_pause(cx.step.now_us());
    let members = cx.raft.configuration().members().map(|id| id.0);
    let others: Vec<u64> = members.filter(|id| *id != cx.config.member_id).collect();
    let overdue = repair.take_overdue(&others, cx.step.now_us(), fx);
    for (page, why) in &overdue.given_up {
        if *why == Unavailable::Corrupt {
            cx.on_page_lost(*page);
        }
    }
    Some(overdue)
}

/// Requests the pages that are missing, and writes those that have arrived.
pub(crate) fn fetch_and_write(
    repair: &mut Repair,
    members: &Members,
    now_us: u64,
    receiver: &mut Receiver,
    peers: &mut GroupPeers<'_>,
    fx: &mut Effects,
) {
    let (repair, members) = (&mut repair.pages, members.connected().collect::<Vec<_>>());
    repair.send_requests(&members, now_us, peers);
    fx.wake_at(now_us + RETRY_US);
    if repair.is_writing() || receiver.holds_pages() {
        return;
    }
    let found = repair.take_found();
    if !found.is_empty() {
        receiver.discard_staging(fx);
        let runs = found
            .iter()
            .map(|(first, bytes)| (*first, (bytes.len() / PAGE_SIZE_BYTES) as u64))
            .collect();
        for (first, bytes) in found {
            fx.push(Effect::StagingWrite { first, bytes, is_urgent: true });
        }
        fx.push(Effect::PagesInstall { runs, checkpoint_pages: None });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: u64 = 7;

    /// A repair of page 7 that was requested from member 1 and then from member 2, and the page's
    /// correct bytes.
    fn requested_twice() -> (PageRepair, Bytes) {
        let bytes = Bytes::from(vec![3; PAGE_SIZE_BYTES]);
        let expected = checksum(&bytes);
        let mut repair = PageRepair::default();
        let cause = Cause::Unreadable;
        let corruption = PageError { page: PageNumber(PAGE), count: 1, expected, cause };
        assert!(repair.add(&corruption, Need::Read, 0));
        let request = PageRequest { member: 2, sequence: 1, at_us: RETRY_US };
        repair.corrupt.get_mut(&PAGE).unwrap().request = Some(request);
        (repair, bytes)
    }

    #[test]
    fn a_late_response_is_accepted() {
        let (mut repair, bytes) = requested_twice();
        let page_run = |bytes: Option<Bytes>| PageRun { first: PageNumber(PAGE), bytes };
        let altered = Bytes::from(vec![4; PAGE_SIZE_BYTES]);
        repair.on_response(1, 0, &[page_run(Some(altered))]);
        repair.on_response(1, 0, &[page_run(None)]);
        let run = &repair.corrupt[&PAGE];
        assert!(run.found.is_none() && run.without.is_empty() && run.request.is_some());
        repair.on_response(1, 0, &[page_run(Some(bytes.clone()))]);
        assert_eq!(repair.corrupt[&PAGE].found, Some((Source::Member(1), bytes)));
        repair.on_response(2, 1, &[page_run(None)]);
        assert!(repair.corrupt[&PAGE].without.is_empty(), "a found page needs no further round");
        assert_eq!(repair.take_found().len(), 1);
    }

    #[test]
    fn a_pause_of_the_process_does_not_count_as_waiting() {
        let (mut repair, _) = requested_twice();
        repair.pass_over_pause(RETRY_US);
        assert_eq!(repair.corrupt[&PAGE].next_warning_us, GIVE_UP_US, "it ran");
        repair.pass_over_pause(10 * GIVE_UP_US);
        let run = &repair.corrupt[&PAGE];
        assert_eq!(run.next_warning_us, 11 * GIVE_UP_US - 2 * RETRY_US);
        assert_eq!(run.request.unwrap().at_us, 10 * GIVE_UP_US - RETRY_US);
    }
}
