//! Checks a write command before it is proposed: the store pages that it needs should be in memory,
//! and must not be corrupt.
//!
//! An entry that waits for a page holds up all later entries, and cannot be taken out of the log.
//! Commands are therefore checked while some pages are not in memory, and until the *scrub*, a
//! background pass over the whole store, has verified all pages.
//!
//! Invariants:
//! - A command whose check finds a corrupt page waits until the page is repaired, or is refused.
//! - A check never blocks, and a long one is spread over several passes of the event loop.
//! - The commands that wait are bounded in number and size.
//! - A command overtakes one that waits only as far as `order.rs` allows.
//! - An expiry that has waited is not proposed behind another revocation of its lease.
//!
//! Source: docs/design/memory.md and docs/design/repair.md.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use api::{Charge, Command};
use bytes::BytesMut;
use engine::command::{self, Operation};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::write::preflight::Preflight;
use engine::page::map::PageError;
use engine::page::survey::Survey;

use super::order::{Ticket, WriteOrder};
use super::pending::Waiter;
use super::propose::Proposals;
use crate::call::{Origin, Unavailable, WaitCause};
use crate::replica::state::cancel::Canceled;
use crate::replica::state::context::Context;
use crate::replica::state::page_waits::Need;
use crate::replica::state::parked::Parked;

/// The most commands that wait at a time.
const CHECKS_MAX: usize = 8 * 1024;
/// The most bytes of such commands.
const CHECKS_SIZE_BYTES_MAX: usize = 16 << 20;
/// The engine work for a command's first slice, and for all later slices of a step together.
const CHECK_WORK_UNITS: u32 = 1_000;
/// A command is proposed after it has waited for this many fetches in turn. Its pages may not fit
/// in memory together, and applying fetches what is missing.
const FETCH_WAITS_MAX: u32 = 16;
/// The slices of 128 keys that are fetched for a revocation. Kubernetes attaches 1,000 keys to a lease.
const REVOCATION_SLICES_MAX: u32 = 8;
/// An expiry waits at most this long merely to fetch pages.
const EXPIRY_WAIT_US: u64 = 500_000;

/// Whether a command is checked before it is proposed.
#[inline]
pub(crate) fn is_needed(cx: &Context) -> bool {
    cx.repair.is_verifying() || !cx.engine.store().pager().is_complete()
}

/// Whether checks must find every corrupt page; see [`PageCheck::step`].
fn is_thorough(cx: &Context) -> bool {
    let store = cx.engine.store();
    cx.repair.is_verifying()
        && (store.pager().is_complete() || Survey::fits(store) || cx.repair.has_lost_pages())
}

/// Whether the log may already revoke `lease`. A new lease with its ID could follow.
fn may_be_revoked_soon(cx: &Context, lease: i64) -> bool {
    let revokes =
        |command: &Command<'_>| matches!(command, Command::LeaseRevoke { id, .. } if *id == lease);
    cx.may_apply_soon(|entry| {
        command::operation(entry) == Some(Operation::LeaseRevoke)
            && command::decode(entry).is_ok_and(|(_, command)| match &command {
                Command::AsUser { command, .. } => revokes(command),
                command => revokes(command),
            })
    })
}

/// The progress of reading one command's pages.
#[derive(Debug, Default)]
pub(crate) struct PageCheck {
    progress: Preflight,
    waits: u32,
    /// The slices of a revocation that were fetched, and where the next one begins.
    slices: u32,
    next_key: Option<Vec<u8>>,
}

impl PageCheck {
    /// Reads one slice without blocking. Returns true when the command may be proposed.
    ///
    /// A *thorough* check reads all that the command may need, even after other commands. In a store
    /// that is larger than memory, that would triple the disk reads of a put. There, unless a page
    /// is known to be corrupt, the check reads only what the command's first changes need now.
    pub fn step(
        &mut self,
        cx: &Context,
        command: &[u8],
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        let (engine, store) = (&cx.engine, cx.engine.store());
        store.pager().without_blocking(|| {
            if is_thorough(cx) {
                return engine.preflight_step(command, &mut self.progress, budget);
            }
            match engine.look_ahead_from(command, self.next_key.as_deref(), budget) {
                Ok(Some(next_key)) => {
                    (self.waits, self.slices, self.next_key) = (0, self.slices + 1, Some(next_key));
                    Ok(REVOCATION_SLICES_MAX <= self.slices)
                }
                Err(error) if error.is_corruption() || self.waits < FETCH_WAITS_MAX => {
                    self.waits += 1;
                    Err(error)
                }
                _ => Ok(true),
            }
        })
    }
}

/// The commands that are being checked, or that wait for an earlier one.
#[derive(Debug, Default)]
pub(super) struct Preflights {
    /// Served round-robin.
    running: VecDeque<Check>,
    parked: Parked<Check>,
    /// No parked command times out before this.
    next_deadline_us: u64,
    order: WriteOrder<Check>,
    /// The leases whose expiry waits here.
    expiring: BTreeSet<i64>,
    count: usize,
    size_bytes: usize,
}

#[derive(Debug)]
struct Check {
    command: BytesMut,
    waiter: Waiter,
    charge: Charge,
    /// `None` when the pages have been read.
    pages: Option<PageCheck>,
    /// `None` for the replica's own commands.
    ticket: Option<Ticket>,
    deadline_us: u64,
    /// The term in which the check began.
    term: u64,
    /// Since when it waits, and for what.
    wait: (u64, WaitCause),
}

impl Preflights {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    #[inline]
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// The commands that wait for a page, or behind one that does.
    #[inline]
    pub fn paging(&self) -> usize {
        self.count - self.running.len()
    }

    /// Whether a write from the connection of `origin` waits.
    pub fn has_writes_of(&self, origin: Origin) -> bool {
        self.order.has_writes_of(origin)
    }

    fn has_capacity(&self, size_bytes: usize) -> bool {
        self.is_empty()
            || (self.count < CHECKS_MAX && self.size_bytes + size_bytes <= CHECKS_SIZE_BYTES_MAX)
    }

    /// Runs the first slice of a check, which completes it if the pages are in memory.
    pub fn begin(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        command: BytesMut,
        waiter: Waiter,
        charge: Charge,
    ) -> Result<(), Unavailable> {
        let origin = match waiter {
            Waiter::Call { origin, .. } => Some(origin),
            Waiter::Expiry { .. } => None,
            _ if !cx.repair.is_verifying() => {
                return proposals.propose_within_capacity(cx, command, waiter, charge);
            }
            _ => None,
        };
        let mut pages = PageCheck::default();
        let checked = match is_needed(cx) {
            // The check runs when the store is open again.
            true if !cx.store.is_open() => Ok(false),
            true => {
                pages.step(cx, &command, &mut WorkBudget::new(cx.step.part_of(CHECK_WORK_UNITS)))
            }
            false => Ok(true),
        };
        if checked == Ok(true) && origin.is_none_or(|origin| !self.order.has_writes_of(origin)) {
            return proposals.propose_within_capacity(cx, command, waiter, charge);
        }
        let ticket = origin.map(|origin| self.order.ticket(origin, &command));
        let has_capacity = self.has_capacity(command.len());
        let may_propose = match checked {
            Ok(is_done) => is_done || !(has_capacity || is_thorough(cx)),
            Err(error) if has_capacity || !error.is_corruption() => {
                // Beyond the bound, a command waits for its pages in the log instead.
                !has_capacity && !cx.repair.has_lost_pages()
            }
            Err(corruption) => return Err(cx.refusal_of(&corruption)),
        };
        if may_propose && ticket.is_none_or(|ticket| self.order.is_next(ticket)) {
            return proposals.propose_within_capacity(cx, command, waiter, charge);
        }
        if !has_capacity {
            return Err(Unavailable::TooManyRequests);
        }
        (self.count, self.size_bytes) = (self.count + 1, self.size_bytes + command.len());
        ticket.into_iter().for_each(|ticket| self.order.enter(ticket));
        let (mut deadline_us, term) = (cx.request_deadline_us(), cx.term());
        if let Waiter::Expiry { lease } = waiter {
            // One from an earlier term may still wait.
            self.cancel_expiry(lease);
            self.expiring.insert(lease);
            if !is_thorough(cx) {
                deadline_us = cx.step.now_us() + EXPIRY_WAIT_US;
            }
        }
        let (pages, wait) = (Some(pages), (cx.step.now_us(), WaitCause::Fetch));
        let check = Check { command, waiter, charge, pages, ticket, deadline_us, term, wait };
        self.settle(cx, proposals, check, checked)
    }

    /// Proposes a command or keeps it, according to the last slice of its check.
    fn settle(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        mut check: Check,
        checked: Result<bool, PageError>,
    ) -> Result<(), Unavailable> {
        match (checked, check.ticket) {
            (Ok(true), Some(ticket)) if !self.order.is_next(ticket) => {
                self.order.hold(ticket, Check { pages: None, ..check });
            }
            (Ok(true), _) => {
                self.end(&check);
                if matches!(check.waiter, Waiter::Expiry { lease } if may_be_revoked_soon(cx, lease))
                {
                    // The lease expires at a later scan if it still exists.
                    return Err(Unavailable::TimedOut);
                }
                return proposals.propose_within_capacity(
                    cx,
                    check.command,
                    check.waiter,
                    check.charge,
                );
            }
            (Ok(false), _) => {
                self.running.push_back(check);
                cx.step.run_again();
            }
            (Err(error), _) if cx.await_page(&error, Need::Read) => {
                self.next_deadline_us = self.next_deadline_us.min(check.deadline_us);
                check.wait.1 = WaitCause::of_page(&error);
                self.parked.park(error.page.0, check);
            }
            (Err(corruption), _) => {
                self.end(&check);
                return Err(cx.refusal_of(&corruption));
            }
        }
        Ok(())
    }

    /// Drops the expiry of this lease, if one waits.
    pub fn cancel_expiry(&mut self, lease: i64) {
        if !self.expiring.contains(&lease) {
            return;
        }
        let is_obsolete = |check: &Check| check.waiter == Waiter::Expiry { lease };
        self.running.extend(self.parked.take_if(is_obsolete));
        let obsolete: VecDeque<Check>;
        (obsolete, self.running) = self.running.drain(..).partition(is_obsolete);
        obsolete.iter().for_each(|check| self.end(check));
    }

    /// Lets the commands of clients that have left fail at their next turn.
    pub fn withdraw(&mut self, gone: &Canceled) {
        self.running.extend(self.parked.take_if(|check| check.waiter.is_among(gone)));
        let checks = self.running.iter_mut().chain(self.order.held_mut());
        checks.filter(|check| check.waiter.is_among(gone)).for_each(|check| check.deadline_us = 0);
    }

    /// Forgets a command, and releases those that waited for it.
    fn end(&mut self, check: &Check) {
        (self.count, self.size_bytes) = (self.count - 1, self.size_bytes - check.command.len());
        if let Waiter::Expiry { lease } = check.waiter {
            self.expiring.remove(&lease);
        }
        if let Some(ticket) = check.ticket {
            self.order.leave(ticket, &mut self.running);
        }
    }

    /// Gives the checks that can continue one more slice.
    #[inline(never)]
    pub fn run(&mut self, cx: &mut Context, proposals: &mut Proposals) {
        let now_us = cx.step.now_us();
        if self.next_deadline_us <= now_us {
            self.running.extend(self.parked.take_if(|check| check.deadline_us <= now_us));
            let deadlines = self.parked.iter().map(|check| check.deadline_us);
            self.next_deadline_us = deadlines.min().unwrap_or(u64::MAX);
        }
        let mut budget = WorkBudget::new(cx.step.part_of(CHECK_WORK_UNITS));
        while !budget.is_spent()
            && let Some(mut check) = self.running.pop_front()
        {
            budget.spend(1);
            let waiter = check.waiter;
            let (since_us, cause) = std::mem::replace(&mut check.wait, (now_us, WaitCause::Fetch));
            if let Waiter::Call { origin, .. } = waiter {
                cx.explain_part(origin, cause, now_us - since_us);
            }
            if waiter.is_bound_to_term() && check.term != cx.term() {
                self.end(&check);
                // An expiry is dropped silently: the leases were reloaded with the new term, and this
                // one may have been renewed since.
                if waiter == Waiter::Mirror {
                    proposals.on_lost(cx, waiter, Unavailable::LeaderChanged);
                }
                continue;
            }
            let is_overdue = check.deadline_us <= now_us;
            let can_go_unchecked = matches!(waiter, Waiter::Expiry { .. }) && !is_thorough(cx);
            let result = if is_overdue && !can_go_unchecked {
                self.end(&check);
                Err(Unavailable::TimedOut)
            } else {
                let checked = match &mut check.pages {
                    Some(pages) if !is_overdue => pages.step(cx, &check.command, &mut budget),
                    _ => Ok(true),
                };
                self.settle(cx, proposals, check, checked)
            };
            if let Err(why) = result {
                proposals.on_lost(cx, waiter, why);
            }
        }
        cx.step.run_again_if(!self.running.is_empty());
    }

    /// Resumes the checks that wait for one of `pages`.
    pub fn resume(&mut self, pages: Range<u64>) {
        self.running.extend(self.parked.take_for(pages));
    }

    pub fn take_waiting_for(&mut self, page: u64) -> Vec<Waiter> {
        let checks: Vec<Check> = self.parked.take_for(page..page + 1).collect();
        checks.iter().for_each(|check| self.end(check));
        checks.into_iter().map(|check| check.waiter).collect()
    }

    pub fn take_all(&mut self) -> Vec<Waiter> {
        let Preflights { running, mut parked, order, .. } = std::mem::take(self);
        let checks = running.into_iter().chain(parked.take_if(|_| true)).chain(order.into_held());
        checks.map(|check| check.waiter).collect()
    }
}
