//! Repairs corrupt pages by fetching them from other members, whose stores are identical page by page.
//!
//! Invariants:
//! - A page is written only if it has the checksum that its parent records, so it does not matter which
//!   member sent it.
//! - No interval ends during a repair, so the page cannot be freed and reused meanwhile.
//! - Repairs are written through the staging file, and never while a snapshot uses it.
//! - Whatever waits for a page continues when it is repaired, and fails when it is given up.
//! - If applying needs a page that no member has any more, a snapshot replaces the entire store.
//!
//! Source: docs/design/repair.md.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::page::checkpoint::PageBytes;
use engine::page::map::{Checksum, Corruption, PAGE_SIZE_BYTES, PageMap, PageNumber, checksum};
use net::peer::{PageRun, PageRunRequest, PeerMessage};
use serde_json::json;

use crate::call::Unavailable;
use crate::effect::{Effect, Effects, hex_id};
use crate::metrics::{Metrics, Scalar};
use crate::peers::Peers;
use crate::replica::context::Context;
use crate::replica::snapshot::receive::Receiver;

/// Broken pages and runs that are mended at the same time; more are errors.
const REPAIRS_MAX: usize = 64;
/// Of those, asked for and not answered yet: less than a member lets wait on one connection.
const REQUESTS_MAX: usize = 16;
/// A question without an answer goes to the next member after this long.
const RETRY_US: u64 = 250_000;
/// Members that did not have a page are asked again after this long: it may be on its way to disk.
const NEXT_ROUND_US: u64 = 500_000;
/// A page that only reads wait for is given up after this long.
const GIVE_UP_US: u64 = 3_000_000;
/// It is not asked for again for so long; reads of it are refused at once.
const GIVEN_UP_US: u64 = 10_000_000;
/// Pages of which that is remembered.
const GIVEN_UP_MAX: usize = 1_024;
/// That a page which apply waits for cannot be had is said this often.
const WARNING_INTERVAL_US: u64 = 10_000_000;

/// Who asks for a page to be mended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// Something that can be refused.
    Read,
    /// Nothing is applied without it.
    Apply,
}

/// Broken pages that are being mended.
#[derive(Debug, Default)]
pub(crate) struct PageRepair {
    /// By first page.
    corrupt: BTreeMap<u64, CorruptRun>,
    /// First pages of what is being written.
    writing: Vec<u64>,
    /// Given up; else no interval would end while they are asked for.
    given_up: BTreeMap<u64, GivenUp>,
    /// When it was looked at last.
    seen_us: u64,
    /// Found broken since it was last told.
    found_count: u64,
    next_sequence: u64,
}

#[derive(Debug)]
struct CorruptRun {
    count: u32,
    expected: Checksum,
    need: Need,
    /// Members that are not asked for now: they do not have it, or cannot be reached.
    without: BTreeSet<u64>,
    /// Members that said that they do not have it.
    denied: BTreeSet<u64>,
    request: Option<PageRequest>,
    /// Who sent it, and its bytes, of the right checksum.
    found: Option<(u64, Bytes)>,
    /// When the members that did not have it are asked again.
    again_us: u64,
    next_warning_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct GivenUp {
    /// It is not asked for again before.
    until_us: u64,
    /// Why what needs it is refused.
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
    /// Whether the own pages have to stay what they are.
    pub fn holds_pages(&self) -> bool {
        !self.corrupt.is_empty()
    }

    /// Whether pages are being written by way of the side file.
    pub fn is_writing(&self) -> bool {
        !self.writing.is_empty()
    }

    /// Whether apply waits for a page.
    pub fn is_needed(&self) -> bool {
        self.corrupt.values().any(|broken| broken.need == Need::Apply)
    }

    /// Takes a page in. False if there is no room.
    pub fn add(&mut self, corruption: &Corruption, need: Need, now_us: u64) -> bool {
        let Corruption { page, count, expected, .. } = *corruption;
        if let Some(known) = self.corrupt.get_mut(&page.0) {
            if need == Need::Apply {
                known.need = need;
            }
            return known.expected == expected;
        }
        let is_given_up = self.given_up.get(&page.0).is_some_and(|known| now_us < known.until_us);
        if need == Need::Read && (is_given_up || REPAIRS_MAX <= self.corrupt.len()) {
            // Apply waits for one at a time: there is room for that.
            return false;
        }
        if self.corrupt.is_empty() {
            self.seen_us = now_us;
        }
        let broken = CorruptRun {
            count,
            expected,
            need,
            without: BTreeSet::new(),
            denied: BTreeSet::new(),
            request: None,
            found: None,
            again_us: now_us + NEXT_ROUND_US,
            next_warning_us: now_us + GIVE_UP_US,
        };
        self.corrupt.insert(page.0, broken);
        self.found_count += 1;
        true
    }

    /// A process that stood still has waited for nobody: what it did not live through does not count.
    fn pass_over_pause(&mut self, now_us: u64) {
        let pause_us = (now_us - self.seen_us).saturating_sub(RETRY_US);
        self.seen_us = now_us;
        if pause_us == 0 {
            return;
        }
        for broken in self.corrupt.values_mut() {
            broken.again_us += pause_us;
            broken.next_warning_us += pause_us;
            if let Some(asked) = &mut broken.request {
                asked.at_us += pause_us;
            }
        }
    }

    /// Takes an answer of `member`. One that comes after the next member was asked is as good: the
    /// checksum says so, and over a slow link there may be no other.
    pub fn on_response(&mut self, member: u64, sequence: u64, pages: &[PageRun]) {
        for run in pages {
            let Some(broken) = self.corrupt.get_mut(&run.first.0) else { continue };
            let bytes = run.bytes.as_ref().filter(|bytes| broken.matches(bytes));
            if let (Some(bytes), None) = (bytes, &broken.found) {
                broken.found = Some((member, bytes.clone()));
            }
        }
        let is_answered = |broken: &CorruptRun| {
            broken.request.is_some_and(|asked| (asked.member, asked.sequence) == (member, sequence))
        };
        for broken in self.corrupt.values_mut().filter(|broken| is_answered(broken)) {
            broken.request = None;
            if broken.found.is_none() {
                broken.without.insert(member);
                broken.denied.insert(member);
            }
        }
    }

    /// Asks one member for each page that nobody is asked for.
    fn send_requests(&mut self, members: &[u64], now_us: u64, peers: &mut Peers) {
        let is_asked = |broken: &&CorruptRun| broken.request.is_some();
        let mut asked_count = self.corrupt.values().filter(is_asked).count();
        for (first, broken) in &mut self.corrupt {
            if broken.request.is_some_and(|asked| asked.at_us + RETRY_US <= now_us) {
                asked_count -= 1;
            }
            let Some(member) = broken.next_member(members, now_us) else { continue };
            if REQUESTS_MAX <= asked_count {
                continue;
            }
            let sequence = self.next_sequence;
            self.next_sequence += 1;
            let page = PageRunRequest {
                first: PageNumber(*first),
                count: broken.count,
                checksum: broken.expected,
            };
            let request = PeerMessage::PageRequest { sequence, pages: vec![page] };
            match peers.send(member, &request) {
                Ok(()) => {
                    broken.request = Some(PageRequest { member, sequence, at_us: now_us });
                    asked_count += 1;
                }
                // Another one, for now.
                Err(_) => {
                    broken.without.insert(member);
                }
            }
        }
    }

    /// What was found and can be written: first page, bytes, ascending and disjoint.
    fn take_found(&mut self) -> Vec<(u64, PageBytes)> {
        assert!(self.writing.is_empty());
        let mut pages = Vec::new();
        let mut end = 2;
        for (first, broken) in &self.corrupt {
            if let Some((_, bytes)) = &broken.found
                && end <= *first
            {
                assert!(broken.matches(bytes));
                end = first + u64::from(broken.count);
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

    /// The fetched pages are durable in the page file. Returns their numbers.
    pub fn on_written(&mut self, metrics: &mut Metrics, fx: &mut Effects) -> Vec<u64> {
        let written = std::mem::take(&mut self.writing);
        assert!(!written.is_empty(), "a write of repaired pages was in progress");
        fx.push(Effect::StagingDiscard);
        for first in &written {
            let run =
                self.corrupt.remove(first).expect("a page that is being written is not given up");
            let (member, _) = run.found.expect("it was written");
            metrics.add(Scalar::PagesRepaired, u64::from(run.count));
            let fields =
                vec![("page", json!(first)), ("pages", json!(run.count)), ("from", hex_id(member))];
            fx.warn("repaired a corrupt page from another member; check this disk", fields);
        }
        written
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
                let is_lost = others.iter().all(|member| run.denied.contains(member));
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
    /// Whether these are the bytes that belong there.
    fn matches(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.count as usize * PAGE_SIZE_BYTES && checksum(bytes) == self.expected
    }

    /// Whom to ask, if somebody is to be asked now.
    fn next_member(&mut self, members: &[u64], now_us: u64) -> Option<u64> {
        if self.found.is_some() {
            return None;
        }
        let silent = match self.request {
            Some(asked) if now_us < asked.at_us + RETRY_US => return None,
            asked => asked.map_or(0, |asked| asked.member),
        };
        self.request = None;
        if self.again_us <= now_us {
            self.again_us = now_us + NEXT_ROUND_US;
            self.without.clear();
        }
        let mut others = members.iter().filter(|member| !self.without.contains(member));
        // The one behind the one that said nothing, else from the beginning.
        let next = others.clone().find(|member| silent < **member);
        next.or_else(|| others.next()).copied()
    }
}

/// Counts newly found pages, and returns the overdue ones. `None` if no repair can advance now.
pub(crate) fn give_up_overdue<M: PageMap>(
    cx: &mut Context<M>,
    metrics: &mut Metrics,
    fx: &mut Effects,
) -> Option<Overdue> {
    let repair = &mut cx.page_repair;
    metrics.add(Scalar::PagesCorrupt, std::mem::take(&mut repair.found_count));
    if repair.corrupt.is_empty() || cx.store.is_installing() {
        return None;
    }
    repair.pass_over_pause(cx.now_us);
    let members = cx.raft.configuration().members().map(|id| id.0);
    let others: Vec<u64> = members.filter(|id| *id != cx.config.member_id).collect();
    let overdue = repair.take_overdue(&others, cx.now_us, fx);
    for (page, why) in &overdue.given_up {
        if *why == Unavailable::Corrupt {
            cx.on_page_lost(*page);
        }
    }
    Some(overdue)
}

/// Requests the pages that are missing, and writes those that have arrived.
pub(crate) fn fetch_and_write<M: PageMap>(
    cx: &mut Context<M>,
    receiver: &mut Receiver,
    peers: &mut Peers,
    fx: &mut Effects,
) {
    let (repair, members) = (&mut cx.page_repair, cx.members.connected().collect::<Vec<_>>());
    repair.send_requests(&members, cx.now_us, peers);
    fx.wake_at(cx.now_us + RETRY_US);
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

    /// Page 7 is broken, member 1 was asked first and member 2 is asked now; what belongs there.
    fn requested_twice() -> (PageRepair, Bytes) {
        let bytes = Bytes::from(vec![3; PAGE_SIZE_BYTES]);
        let expected = checksum(&bytes);
        let mut repair = PageRepair::default();
        let corruption = Corruption { page: PageNumber(PAGE), count: 1, expected, found: None };
        assert!(repair.add(&corruption, Need::Read, 0));
        let asked = PageRequest { member: 2, sequence: 1, at_us: RETRY_US };
        repair.corrupt.get_mut(&PAGE).unwrap().request = Some(asked);
        (repair, bytes)
    }

    #[test]
    fn a_late_response_is_accepted() {
        let (mut repair, bytes) = requested_twice();
        let run = |bytes: Option<Bytes>| PageRun { first: PageNumber(PAGE), bytes };
        let altered = Bytes::from(vec![4; PAGE_SIZE_BYTES]);
        repair.on_response(1, 0, &[run(Some(altered))]);
        repair.on_response(1, 0, &[run(None)]);
        let broken = &repair.corrupt[&PAGE];
        assert!(broken.found.is_none() && broken.without.is_empty() && broken.request.is_some());
        repair.on_response(1, 0, &[run(Some(bytes.clone()))]);
        assert_eq!(repair.corrupt[&PAGE].found, Some((1, bytes)));
        repair.on_response(2, 1, &[run(None)]);
        assert!(repair.corrupt[&PAGE].without.is_empty(), "it was found, whoever lacks it");
        assert_eq!(repair.take_found().len(), 1);
    }

    #[test]
    fn a_pause_of_the_process_does_not_count_as_waiting() {
        let (mut repair, _) = requested_twice();
        repair.pass_over_pause(RETRY_US);
        assert_eq!(repair.corrupt[&PAGE].next_warning_us, GIVE_UP_US, "it ran");
        repair.pass_over_pause(10 * GIVE_UP_US);
        let broken = &repair.corrupt[&PAGE];
        assert_eq!(broken.next_warning_us, 11 * GIVE_UP_US - 2 * RETRY_US);
        assert_eq!(broken.request.unwrap().at_us, 10 * GIVE_UP_US - RETRY_US);
    }
}
