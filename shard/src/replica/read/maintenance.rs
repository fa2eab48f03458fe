//! Small questions to a replica: leases, members, alarms, status.
//!
//! Invariant: answered from published state; what depends on time is answered by the leader, after
//! a read-index round. Source: fact sheet of semantics, sections 7, 9 and 14.

use api::{AlarmType, Member};
use engine::page::map::{Corruption, PageMap};

use crate::call::{Call, LeaseTimeToLive, Origin, Outcome, Status};
use crate::limits::LEASE_GRACE_TIMEOUTS;
use crate::metrics::{Metrics, Scalar};
use crate::replica::Replica;
use crate::replica::auth::Identity;
use crate::replica::repair::pages::Need;

impl<M: PageMap> Replica<M> {
    /// Answers what needs no slices.
    pub(crate) fn small_read(&mut self, call: Call, metrics: &mut Metrics) -> Outcome {
        let revision = self.engine.revision();
        match call {
            Call::LeaseKeepAlive { id } => {
                let ttl_s = self.leases.renew(id, self.now_us);
                metrics.add(Scalar::LeasesRenewed, u64::from(ttl_s.is_some()));
                Outcome::LeaseKeepAlive { revision, id, ttl_s: ttl_s.unwrap_or(0) }
            }
            Call::AlarmList { alarm } => self.alarm_list(alarm),
            Call::MemberList { .. } => Outcome::MemberList(self.member_list()),
            Call::Health { .. } => Outcome::Health(self.health(None)),
            other => unreachable!("{other:?} is not a small read"),
        }
    }

    /// The alarms of one type, or of all.
    pub(crate) fn alarm_list(&self, wanted: Option<AlarmType>) -> Outcome {
        let mut alarms = self.alarms();
        alarms.retain(|(_, alarm)| wanted.is_none_or(|wanted| wanted == *alarm));
        Outcome::AlarmList { revision: self.revision(), alarms }
    }

    /// The members as applied here.
    #[cold]
    #[inline(never)]
    pub(crate) fn member_list(&self) -> Vec<Member> {
        self.members.clone()
    }

    /// A new leader keeps the leases from when it has applied the first entry of its term.
    pub(crate) fn take_over_leases(&mut self) {
        let term = self.raft.soft_state().term.0;
        if !self.is_leader() || self.lease_term == term || !self.has_applied_own_term() {
            return;
        }
        if self.is_store_away() || (self.are_leases_stale && self.page_repair.holds_pages()) {
            return;
        }
        self.restart_leases();
        if self.are_leases_stale {
            return;
        }
        self.lease_term = term;
        self.needs_step = true;
    }

    /// Sets all deadlines from the lease records; as soon as they can be read, if a page is corrupt.
    pub(crate) fn restart_leases(&mut self) {
        let leases = match self.engine.lease_ages() {
            Ok(leases) => leases,
            Err(corruption) if self.has_others() => {
                self.on_broken_page(&corruption, Need::Read);
                self.are_leases_stale = true;
                // What is known belongs to another state: a lease of it may be granted again.
                self.leases.clear();
                return;
            }
            Err(corruption) => {
                self.are_leases_stale = true;
                return self.abandon_corrupt_store(&corruption);
            }
        };
        self.are_leases_stale = false;
        let ages = leases.iter().map(|(lease, age_ms)| (lease.id, lease.ttl_s, age_ms * 1_000));
        let grace_us = LEASE_GRACE_TIMEOUTS * self.config.raft.election_timeout_us;
        self.leases.restart(ages, self.now_us, grace_us);
    }

    /// Leases that could not be read before.
    pub(crate) fn restart_stale_leases(&mut self) {
        if self.are_leases_stale && !self.page_repair.holds_pages() {
            self.restart_leases();
        }
    }

    /// How long a lease lives, and its keys if they are asked for.
    pub(crate) fn lease_time_to_live(&self, id: i64, keys: bool) -> Result<Outcome, Corruption> {
        let revision = self.engine.revision();
        let Some((ttl_s, granted_ttl_s)) = self.leases.remaining_s(id, self.now_us) else {
            let unknown = LeaseTimeToLive { revision, id, ttl_s: -1, ..LeaseTimeToLive::default() };
            return Ok(Outcome::LeaseTimeToLive(unknown));
        };
        let mut listed = Vec::new();
        if keys {
            self.engine.lease_keys(id, &mut |key| listed.push(key.to_vec()))?;
        }
        Ok(Outcome::LeaseTimeToLive(LeaseTimeToLive {
            revision,
            id,
            ttl_s,
            granted_ttl_s,
            keys: listed,
        }))
    }

    /// All leases, for who may see what is attached to them: to find that out takes as long as the list.
    pub(crate) fn lease_leases(&self, identity: &Identity) -> Result<Outcome, Corruption> {
        if let Err(reject) = self.authorize(identity, &Call::LeaseLeases)? {
            return Ok(Outcome::Refused(reject));
        }
        let (revision, ids) = (self.engine.revision(), self.leases.ids_by_deadline());
        Ok(Outcome::LeaseLeases { revision, ids })
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.is_learner
    }

    /// Status is local and never waits.
    pub(crate) fn on_status(&mut self, origin: Origin) {
        let soft = self.raft.soft_state();
        let quota = match self.config.storage.quota_backend_bytes {
            0 => crate::limits::QUOTA_DEFAULT_BYTES as i64,
            quota => quota,
        };
        let status = Status {
            revision: self.revision(),
            db_size_bytes: self.db_size_bytes() as i64,
            db_size_in_use_bytes: self.engine.in_use_size_bytes() as i64,
            db_size_quota_bytes: quota,
            leader: soft.leader.map_or(0, |leader| leader.0),
            raft_index: self.raft.commit().0,
            raft_applied_index: self.engine.applied_index(),
            alarms: self.alarms(),
            is_learner: self.is_learner(),
        };
        self.answer(origin, Outcome::Status(Box::new(status)));
    }
}
