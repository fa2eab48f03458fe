//! Repairs a member's lost or corrupt log entries and store pages with copies from other members.
//!
//! | problem | module |
//! |---|---|
//! | the WAL lacks entries at startup | `log` fetches them; `entry_server` serves them on the peer |
//! | work cannot use a page | `page_error` lets it wait, or refuses it |
//! | a page is corrupt | `pages` rewrites it from memory, or from a member that has the same page |
//! | a corrupt page has not been read yet | `scrub` finds it by reading all pages, after startup and then continuously |
//! | applying a log entry hits a corrupt page | `replay` resets the store to its last durable state and applies the entries again |
//! | a page needed at startup is corrupt | `opening` delays startup until it is repaired |
//! | no member has the lost entries or pages any more | `reseed` replaces this member's store with a peer's snapshot |
//! | a page cannot be repaired | `alarm` raises a CORRUPT alarm for this member alone |
//! | stores may differ | `comparison` compares them; `origin` keeps a copy from counting twice |
//! | the store differs from the majority's, or the log cannot be applied | `outage` replaces the store with a peer's, or stops serving |
//! | the data directory was restored from an older copy | `rollback` keeps the member from voting until it has caught up |
//!
//! Invariant: a member never serves requests or votes on the basis of data that it cannot verify.
//!
//! Source: docs/design/repair.md.

pub(super) mod alarm;
pub(super) mod comparison;
pub(super) mod entry_server;
pub(super) mod log;
pub(super) mod opening;
mod origin;
pub(super) mod outage;
mod page_error;
pub(super) mod pages;
pub(super) mod replay;
pub(super) mod reseed;
pub(super) mod rollback;
pub(super) mod scrub;

use alarm::CorruptPages;
use engine::auth::Auth;
use engine::page::map::PageError;
use engine::page::pager::Pager;
use log::LogRepair;
use net::peer::PageRun;
use pages::PageRepair;
use scrub::PageScrub;

use super::state::store_state::StoreState;
use crate::effect::Effects;
use crate::metrics::Metrics;

/// What a replica knows to be damaged, and the repairs that are under way.
pub(crate) struct Repair {
    /// Set while entries that the WAL lost are fetched from other members.
    log: Option<Box<LogRepair>>,
    pages: PageRepair,
    corrupt_pages: CorruptPages,
    scrub: PageScrub,
    kept_rules: Option<Box<Auth>>,
}

impl Repair {
    /// `rebuilt` is the page that made the start fall back to the older checkpoint.
    pub fn new(
        log: Option<Box<LogRepair>>,
        scrub: PageScrub,
        rebuilt: Option<PageError>,
    ) -> Repair {
        let corrupt_pages = CorruptPages::at_start(rebuilt);
        Repair { log, pages: PageRepair::default(), corrupt_pages, scrub, kept_rules: None }
    }

    /// Whether the start has fallen back to the older checkpoint. This is known until the first step.
    pub fn has_fallen_back(&self) -> bool {
        self.corrupt_pages.has_rebuilt()
    }

    /// A delayed start has restored Raft. `log` is the repair that its log needs.
    pub fn on_log_recovered(&mut self, log: Option<Box<LogRepair>>) {
        self.log = log;
    }

    #[inline]
    pub fn is_repairing_log(&self) -> bool {
        self.log.is_some()
    }

    /// Whether the log's repair still lacks entries.
    pub fn is_fetching_entries(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.is_fetching())
    }

    #[inline]
    pub fn has_page_work(&self) -> bool {
        self.pages.has_work()
    }

    pub fn is_writing_pages(&self) -> bool {
        self.pages.is_writing()
    }

    /// Whether the next checkpoint has to wait for a repair.
    pub fn holds_pages(&self) -> bool {
        self.pages.holds_pages()
    }

    /// Whether there are corrupt pages that cannot be repaired.
    #[inline]
    pub fn has_lost_pages(&self) -> bool {
        self.corrupt_pages.any()
    }

    /// Whether the scrub has yet to show that all pages are intact.
    #[inline]
    pub fn is_verifying(&self) -> bool {
        self.scrub.is_verifying()
    }

    /// A member has responded to a request for pages.
    pub fn on_pages_received(&mut self, member: u64, sequence: u64, pages: &[PageRun]) {
        self.pages.on_response(member, sequence, pages);
    }

    /// Repaired pages are durable. Returns their numbers.
    pub fn on_pages_written(
        &mut self,
        pager: &Pager,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) -> Vec<u64> {
        self.pages.on_written(pager, metrics, fx)
    }

    pub fn on_scrub_read(&mut self, number: u64, bytes: Option<&[u8]>, metrics: &mut Metrics) {
        self.scrub.on_read(number, bytes, metrics);
    }

    /// A snapshot has replaced the store. Returns the pages whose repair is obsolete.
    pub fn on_store_replaced(&mut self) -> Vec<u64> {
        self.scrub.verify_again();
        self.corrupt_pages = CorruptPages::default();
        self.pages.clear()
    }

    /// Logs and counts the corrupt pages that were found in this step.
    #[inline]
    pub fn report(&mut self, metrics: &mut Metrics, fx: &mut Effects) {
        self.corrupt_pages.report(metrics, fx);
    }

    /// Keeps the users and roles in force while the store goes back to a checkpoint.
    fn keep_rules(&mut self, rules: &Auth) {
        self.kept_rules = Some(Box::new(rules.clone()));
    }

    /// The users and roles as last applied, while the store is back at an earlier checkpoint.
    #[inline]
    pub fn kept_rules(&self) -> Option<&Auth> {
        self.kept_rules.as_deref()
    }

    /// Drops the kept users and roles once the store is open again.
    #[inline]
    pub fn release_rules(&mut self, store: &StoreState) {
        if self.kept_rules.is_some() && store.is_open() {
            self.kept_rules = None;
        }
    }
}
