//! Decides which process is a member, when a copy of its data directory runs too: the one that responds
//! at the member's stored peer URL. A copy has every ID of its original and may advertise the same
//! URLs, so nothing in a hello can decide that.
//!
//! The hello of an unknown process therefore waits for a *URL check*, which dials the stored URLs and
//! asks only which process responds. A connection that this member has dialed needs none.
//!
//! Invariants:
//! - All connections with a member lead to one process.
//! - A process is called a copy only if another one responds to a check that began after its hello, so a
//!   restart is never taken for a copy.
//! - If nothing responds, the process is admitted, unless another one is still sending.
//! - A process that has found another at its own stored URL takes no peer's hello.
//! - A member has at most one check at a time.
//!
//! Source: docs/design/repair.md.

use std::collections::BTreeMap;

use net::peer::{Hello, Purpose, Refusal};

use super::Peers;
use super::link::Link;
use crate::effect::{Effect, Effects};
use crate::ids::{ConnectionId, DialId};
use crate::limits::DIAL_TIMEOUT_US;

/// A member whose process has not responded at its URL is checked again this often.
const RECHECK_US: u64 = 5_000_000;
/// The most that one step adds to a wait, so that a pause of this member is not blamed on the original.
const WAIT_STEP_US: u64 = 100_000;

/// One run of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process(u64);

impl Process {
    pub fn of(hello: &Hello) -> Process {
        Process(hello.process_id)
    }
}

/// What is known about a member's stored peer URLs.
#[derive(Debug, Default)]
pub(super) struct Address {
    urls: Vec<String>,
    /// The process that last responded there.
    holder: Option<Process>,
    /// The last process that ran while another responded there.
    copy: Option<Process>,
    check: Option<Check>,
}

impl Address {
    fn is_advertised_in(&self, hello: &Hello) -> bool {
        self.urls.iter().any(|url| hello.peer_urls.contains(url))
    }
}

/// A URL check that has had no response.
#[derive(Debug)]
struct Check {
    /// The process in question, and the connection whose hello caused the check.
    process: Process,
    cause: Option<ConnectionId>,
    dials: Vec<DialId>,
    waited_us: u64,
    /// When the check began, or was last waited for.
    last_us: u64,
}

impl Check {
    /// Returns the whole time waited.
    fn wait_until(&mut self, now_us: u64) -> u64 {
        self.waited_us += (now_us - self.last_us).min(WAIT_STEP_US);
        self.last_us = now_us;
        self.waited_us
    }
}

/// What the stored URLs say about a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It responds there, or is connected already, or the member has no stored URL.
    Admitted,
    /// Another process responds there.
    Copy,
    /// Nothing responds there.
    Unverified,
    /// A check is under way.
    Pending,
}

impl Peers {
    /// Sets the stored peer URLs of all members, including this one.
    pub(super) fn set_addresses<'a>(&mut self, members: impl Iterator<Item = (u64, &'a [String])>) {
        let mut addresses = BTreeMap::new();
        for (member, urls) in members {
            let known = self.addresses.remove(&member).filter(|known| known.urls == urls);
            let new = || Address { urls: urls.to_vec(), ..Address::default() };
            addresses.insert(member, known.unwrap_or_else(new));
        }
        self.addresses = addresses;
    }

    /// Judges a process that claims to be `member`, and begins a check if necessary. The caller repeats
    /// this in each step while the verdict is pending.
    pub(super) fn judge(
        &mut self,
        member: u64,
        process: Process,
        cause: Option<ConnectionId>,
        fx: &mut Effects,
    ) -> Verdict {
        let Some(address) = self.addresses.get(&member) else {
            // Shared connections can arrive before the default keyspace has named the members.
            let is_early = self.group.is_none() && self.addresses.is_empty();
            return if is_early { Verdict::Pending } else { Verdict::Admitted };
        };
        if [address.holder, self.connected_process(member)].contains(&Some(process)) {
            return Verdict::Admitted;
        }
        if address.copy == Some(process) {
            return Verdict::Copy;
        }
        let is_waiting = |cause| self.links.get(&cause).is_some_and(Link::is_checking);
        match &address.check {
            Some(it) if it.process == process && (it.cause == cause || self.is_under_way(it)) => {}
            Some(other) if other.cause.is_some_and(is_waiting) => return Verdict::Pending,
            _ => self.begin_check(member, process, cause, fx),
        }
        let check = self.addresses[&member].check.as_ref().expect("a check was found or begun");
        let is_under_way = self.is_under_way(check);
        let check = self.addresses.get_mut(&member).and_then(|it| it.check.as_mut());
        // A later response still counts, but the hello cannot wait for it.
        if !is_under_way || check.is_some_and(|it| DIAL_TIMEOUT_US <= it.wait_until(self.now_us)) {
            return Verdict::Unverified;
        }
        fx.wake_at(self.now_us + WAIT_STEP_US);
        Verdict::Pending
    }

    /// Whether this process has responded at its member's stored peer URL, to a peer or to its own check.
    pub fn was_dialed(&self) -> bool {
        self.was_dialed
    }

    fn connected_process(&self, member: u64) -> Option<Process> {
        self.links[&self.connection_of(member)?].process
    }

    fn is_under_way(&self, check: &Check) -> bool {
        let connected = self.links.values().filter_map(|link| link.dial);
        self.dials.keys().copied().chain(connected).any(|dial| check.dials.contains(&dial))
    }

    fn begin_check(
        &mut self,
        member: u64,
        process: Process,
        cause: Option<ConnectionId>,
        fx: &mut Effects,
    ) {
        let urls = self.addresses[&member].urls.clone().into_iter();
        let dials = urls.filter_map(|url| self.dial_url(member, Purpose::Check, url, fx)).collect();
        let address = self.addresses.get_mut(&member).expect("it was read above");
        address.check = Some(Check { process, cause, dials, waited_us: 0, last_us: self.now_us });
    }

    /// Responds to another member's check. Nothing is recorded, so the response does not wait for the disk.
    pub(super) fn respond_to_check(
        &mut self,
        connection: ConnectionId,
        from: u64,
        fx: &mut Effects,
    ) {
        let response = Hello { to_member: from, purpose: Purpose::Check, ..self.own_hello.clone() };
        self.links
            .get_mut(&connection)
            .expect("the link received the hello")
            .peer
            .accept(&response);
        self.flush_link(connection, fx);
        self.close(connection, fx);
    }

    /// Handles the response on a connection that a check has dialed.
    pub(super) fn on_check_response(
        &mut self,
        connection: ConnectionId,
        response: Result<Hello, Refusal>,
        fx: &mut Effects,
    ) {
        let Link { member: Some(member), dial: Some(dial), .. } = self.links[&connection] else {
            unreachable!("a dialed link has its member")
        };
        self.close(connection, fx);
        let holder = match response {
            Ok(hello) if self.has_directory_of(member, &hello) => Process::of(&hello),
            _ => return,
        };
        let Some(address) = self.addresses.get_mut(&member) else { return };
        let Some(check) = address.check.take_if(|it| it.dials.contains(&dial)) else { return };
        if check.process != holder {
            address.copy = Some(check.process);
        }
        self.on_verified(member, holder);
        self.close_other_processes(member, holder, fx);
    }

    /// Whether `hello` comes from the data directory of `member`, or from a copy of it.
    fn has_directory_of(&self, member: u64, hello: &Hello) -> bool {
        let identity = self.peers.get(&member).and_then(|peer| peer.identity);
        hello.from_member == member
            && matches!(self.check_ids(hello), Ok(()) | Err(Refusal::SelfConnection))
            && identity.is_none_or(|it| it.birth_id == hello.birth_id)
    }

    /// `process` has responded at the URL of `member`.
    pub(super) fn on_verified(&mut self, member: u64, process: Process) {
        if let Some(address) = self.addresses.get_mut(&member) {
            (address.holder, address.check) = (Some(process), None);
        }
    }

    /// The sender of `hello` is admitted although nothing responds at its stored URLs.
    pub(super) fn on_unverified(&mut self, hello: &Hello, fx: &mut Effects) {
        let member = hello.from_member;
        let address = self.addresses.get_mut(&member).expect("its URLs were checked");
        address.holder = None;
        // A name may resolve to its former address for a moment, so otherwise the next check warns.
        if !address.is_advertised_in(hello) {
            self.warnings.on_unverified(self.now_us, member, &address.urls, fx);
        }
    }

    pub(super) fn close_other_processes(&mut self, member: u64, kept: Process, fx: &mut Effects) {
        let is_other = |link: &Link| {
            link.member == Some(member) && link.process.is_some_and(|process| process != kept)
        };
        let others = self.links.iter().filter(|(_, link)| is_other(link)).map(|(id, _)| *id);
        for connection in others.collect::<Vec<_>>() {
            let reason = "the peer has restarted, or a copy of it was connected";
            self.close_because(connection, reason, fx);
        }
    }

    /// Checks the connected processes that have not responded at their URLs. Their originals may be back,
    /// and unable to dial.
    pub(super) fn recheck_addresses(&mut self, fx: &mut Effects) {
        let due = self.addresses.iter().filter_map(|(member, Address { holder, check, .. })| {
            let process = self.connected_process(*member).filter(|it| *holder != Some(*it))?;
            let is_due = check.as_ref().is_none_or(|it| it.last_us + RECHECK_US <= self.now_us);
            is_due.then_some((*member, process))
        });
        for (member, process) in due.collect::<Vec<_>>() {
            let Address { urls, check, .. } = &self.addresses[&member];
            if check.as_ref().is_some_and(|it| it.cause.is_none()) {
                self.warnings.on_unverified(self.now_us, member, urls, fx);
            }
            self.begin_check(member, process, None, fx);
        }
    }

    /// Whether this process may dial its peers. One that does not advertise its stored URLs first checks them
    /// itself. If it finds another process there, it is either a copy or a member that has moved, and only
    /// its peers know which.
    pub(super) fn may_dial(&mut self, fx: &mut Effects) -> bool {
        let (own, process) = (self.own_hello.from_member, Process::of(&self.own_hello));
        if self.addresses.get(&own).is_none_or(|it| it.is_advertised_in(&self.own_hello)) {
            return true;
        }
        match self.judge(own, process, None, fx) {
            Verdict::Admitted | Verdict::Unverified => true,
            Verdict::Pending => false,
            // Shared connections leave the question to the default keyspace.
            Verdict::Copy => self.group.is_some(),
        }
    }

    /// Ends this process instead of taking a peer's hello, if it has found another process at its own
    /// stored URL. Returns whether it has.
    ///
    /// A peer dials only the URLs that it has stored, and it checks them before it responds to a dial. So a
    /// peer that dials this process shows that the member has moved here. A peer that responds without
    /// having dialed shows that it has not.
    pub(super) fn end_beside_original(
        &self,
        hello: &Hello,
        is_dialed: bool,
        fx: &mut Effects,
    ) -> bool {
        let (own, process) = (self.own_hello.from_member, Process::of(&self.own_hello));
        let must_end = self.addresses.get(&own).is_some_and(|it| it.copy == Some(process))
            && self.check_ids(hello).is_ok();
        if must_end {
            fx.push(if is_dialed { Effect::EndAsCopy } else { Effect::EndAsPossibleCopy });
        }
        must_end
    }
}
