//! A page that is not what its parent says is fetched from another member and written in its place.
//!
//! Invariants: what is written has the checksum that the parent says, so it is the page, whoever
//! sent it (replicas are equal page by page); while a page is being mended no interval ends, so it
//! cannot be freed and taken for something else meanwhile; it is written by way of the side file,
//! never beside a state transfer, so that one completion answers one order; what waits for a page
//! is answered when it is mended or given up; a page that apply needs and nobody has any more is
//! replaced with all others by a newer checkpoint of another member.
//! Source: architecture.md, section 6; storage.md, "Reading through the map" 4.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::page::checkpoint::PageBytes;
use engine::page::map::{Checksum, Corruption, PAGE_SIZE_BYTES, PageMap, PageNumber, checksum};
use net::peer::{PageRun, PageRunRequest, PeerMessage};
use serde_json::json;

use crate::call::Unavailable;
use crate::effect::{Effect, Effects, LogLevel};
use crate::metrics::{Metrics, Scalar};
use crate::peers::Peers;
use crate::replica::Replica;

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
    fn add(&mut self, corruption: &Corruption, need: Need, now_us: u64) -> bool {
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
    fn on_response(&mut self, member: u64, sequence: u64, pages: &[PageRun]) {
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

impl<M: PageMap> Replica<M> {
    /// A page turned out to be broken. Whether it is being mended: then who met it waits for
    /// [`Replica::run_page_repair`] to say that it is, or that it is given up.
    pub(crate) fn on_broken_page(&mut self, corruption: &Corruption, need: Need) -> bool {
        if self.is_installing() {
            return false;
        }
        if !self.has_others() {
            self.on_page_lost_alone(corruption);
            return false;
        }
        let is_mended = self.page_repair.add(corruption, need, self.now_us);
        self.needs_step |= is_mended;
        is_mended
    }

    /// Whether there is anybody to ask.
    pub(crate) fn has_others(&self) -> bool {
        self.opening.is_some() || 1 < self.raft.configuration().members_count()
    }

    /// One more step of mending pages, if some are broken.
    pub(crate) fn run_page_repair(
        &mut self,
        peers: &mut Peers,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        if 0 < self.page_repair.found_count || !self.page_repair.corrupt.is_empty() {
            self.mend_pages(peers, metrics, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn mend_pages(&mut self, peers: &mut Peers, metrics: &mut Metrics, fx: &mut Effects) {
        if 0 < self.page_repair.found_count {
            metrics.add(Scalar::PagesCorrupt, std::mem::take(&mut self.page_repair.found_count));
        }
        if self.page_repair.corrupt.is_empty() || self.is_installing() {
            return;
        }
        self.page_repair.pass_over_pause(self.now_us);
        self.give_up_overdue(fx);
        let members: Vec<u64> = self.connected_since_us.keys().copied().collect();
        self.page_repair.send_requests(&members, self.now_us, peers);
        if !self.page_repair.is_writing() && !self.receiving.holds_pages() {
            let found = self.page_repair.take_found();
            if !found.is_empty() {
                self.receiving.discard_side(fx);
                let count = |bytes: &PageBytes| (bytes.len() / PAGE_SIZE_BYTES) as u64;
                let runs = found.iter().map(|(first, bytes)| (*first, count(bytes))).collect();
                for (first, bytes) in found {
                    fx.push(Effect::StagingWrite { first, bytes, is_urgent: true });
                }
                fx.push(Effect::PagesInstall { runs, checkpoint_pages: None });
            }
        }
        fx.wake_at(self.now_us + RETRY_US);
    }

    /// Pages that were asked for here came.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_repair_pages(&mut self, member: u64, sequence: u64, pages: &[PageRun]) {
        self.page_repair.on_response(member, sequence, pages);
    }

    /// The pages lie in their places, durable: what waited for them goes on.
    pub(crate) fn on_pages_repaired(&mut self, metrics: &mut Metrics, fx: &mut Effects) {
        let written = std::mem::take(&mut self.page_repair.writing);
        assert!(!written.is_empty(), "pages are written when they were asked for");
        fx.push(Effect::StagingDiscard);
        for first in written {
            let broken = self.page_repair.corrupt.remove(&first);
            let broken = broken.expect("what is being written is not given up");
            let (member, _) = broken.found.expect("it was written");
            metrics.add(Scalar::PagesRepaired, u64::from(broken.count));
            let fields = vec![
                ("page", json!(first)),
                ("pages", json!(broken.count)),
                ("from", json!(format!("{member:x}"))),
            ];
            let message = "a broken page was repaired from another member".to_string();
            fx.log(LogLevel::Warn, message, fields);
            self.reads.resume(first);
            self.look_ahead.resume(first);
        }
        self.needs_step = true;
    }

    /// The store that the broken pages belong to is gone: what waited looks again.
    pub(crate) fn end_page_repair(&mut self) {
        assert!(!self.page_repair.is_writing(), "nothing is installed meanwhile");
        for first in std::mem::take(&mut self.page_repair.corrupt).into_keys() {
            self.reads.resume(first);
            self.look_ahead.resume(first);
        }
    }

    /// Why what needs a page is refused that is not being mended. Where there are others, and none
    /// was asked for want of room, nobody knows that it is lost. The page is repaired or reported in any
    /// case, so that a caller that cannot wait for it does not leave it unnoticed.
    pub(crate) fn refusal_of(&mut self, corruption: &Corruption) -> Unavailable {
        if !self.is_store_away() {
            self.on_broken_page(corruption, Need::Read);
        }
        match self.page_repair.given_up.get(&corruption.page.0) {
            Some(known) => known.why,
            None if self.has_others() => Unavailable::TimedOut,
            None => Unavailable::Corrupt,
        }
    }

    /// Gives up pages that nobody had in time; those that apply needs are complained about. What
    /// all other members have said not to have is lost; as long as one was not heard, the client may
    /// come again.
    fn give_up_overdue(&mut self, fx: &mut Effects) {
        let now_us = self.now_us;
        let mut given_up = Vec::new();
        let mut needed = Vec::new();
        let own = self.config.member_id;
        let members = self.raft.configuration().members();
        let others: Vec<u64> = members.map(|id| id.0).filter(|id| *id != own).collect();
        for (first, broken) in &mut self.page_repair.corrupt {
            let is_written = self.page_repair.writing.contains(first);
            if is_written || now_us < broken.next_warning_us {
                continue;
            }
            broken.next_warning_us = now_us + WARNING_INTERVAL_US;
            let message = match broken.need {
                Need::Read => {
                    "a broken page was found on no other member: what needs it is refused"
                }
                Need::Apply => "no entry is applied: a broken page was found on no other member",
            };
            let fields =
                vec![("page", json!(first)), ("members-without", json!(broken.without.len()))];
            let message = message.to_string();
            fx.log(LogLevel::Warn, message, fields);
            if broken.need == Need::Read {
                let is_lost = others.iter().all(|member| broken.denied.contains(member));
                let why = if is_lost { Unavailable::Corrupt } else { Unavailable::TimedOut };
                given_up.push((*first, why));
            } else {
                needed.push(*first);
            }
        }
        if !needed.is_empty() {
            self.want_state_of_others();
        }
        for first in needed {
            // Apply goes on waiting for it; clients do not.
            self.refuse_reads_of(first, Unavailable::TimedOut);
        }
        let known = &mut self.page_repair.given_up;
        known.retain(|_, known| now_us < known.until_us);
        for (first, why) in given_up {
            self.page_repair.corrupt.remove(&first);
            if why == Unavailable::Corrupt {
                self.on_page_lost(first);
            }
            if self.page_repair.given_up.len() < GIVEN_UP_MAX {
                let until_us = now_us + GIVEN_UP_US;
                self.page_repair.given_up.insert(first, GivenUp { until_us, why });
            }
            self.refuse_reads_of(first, why);
            self.refuse_looks_at(first, why);
        }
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
