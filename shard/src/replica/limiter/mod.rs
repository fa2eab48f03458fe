//! Enforces the *policy* that the operator has set for this group's keyspace: its limits, its read-only
//! state and its need for authentication.
//!
//! Invariants:
//! - A call is checked once, after it is authenticated and before it is queued or proposed.
//! - A refused call uses up nothing.
//! - The member's own calls and the operator's are never refused.
//! - Without a policy, a call costs one branch.
//!
//! Source: docs/reference/keyspaces.md.

mod demand;
mod keys;
mod ledger;
mod rate;
mod status;

use std::sync::Arc;

use api::policy::{Limit, PerLimit, Policy};
use api::{AuthChange, Command, Reject, Response};
use demand::Demand;
use engine::auth::ROOT;
use ledger::{AccountId, Ledger, Reservation};
use serde_json::{Value, json};

use super::Replica;
use super::access::is_root;
use super::auth::Admission;
use super::lease::unused::HEADROOM_SHARE;
use super::state::identity::Identity;
use crate::call::{Call, Message, Origin, Unavailable};
use crate::catalog::Catalog;
use crate::config::DEFAULT_OWNER;
use crate::effect::Effects;
use crate::log_fields::text;
use crate::metrics::Scalar;
use crate::metrics::refusals::{Cause, Refusals};

const SWEEP_INTERVAL_US: u64 = 10_000_000;
/// Each cause of refusals is logged at most this often.
const LOG_INTERVAL_US: u64 = 10_000_000;
const REFUSED: &str = "refused a call because of the keyspace's limits; see `corestone ctl keyspace \
                       status`, and change them with `keyspace update`";
const EXCEEDED: &str = "served a call beyond a limit of the keyspace, because its --limit-mode is \
                        warn; see `corestone ctl keyspace status`";

#[derive(Debug, Default)]
pub(super) struct Limiter {
    /// What the operator has set for this keyspace.
    policy: Option<Arc<Policy>>,
    pub is_active: bool,
    ledger: Ledger,
    /// Present once there has been a policy to enforce.
    refusals: Option<Refusals>,
    next_line_us: [u64; Cause::COUNT],
    lines: Vec<(&'static str, Vec<(&'static str, Value)>)>,
    next_sweep_us: u64,
}

/// An account that a call counts in, with its limits.
#[derive(Clone, Copy)]
struct Scope<'u> {
    user: Option<&'u str>,
    id: AccountId,
    limits: PerLimit<Option<u64>>,
}

impl<'u> Scope<'u> {
    fn of(policy: &Policy, user: Option<&'u str>) -> Scope<'u> {
        Scope { user, id: AccountId::of(user), limits: policy.limits_of(user) }
    }
}

enum Verdict {
    Serve,
    Refuse(Unavailable),
    NeedsAuth,
}

impl Limiter {
    pub fn policy(&self) -> Option<&Policy> {
        self.policy.as_deref()
    }

    pub fn size_bytes(&self) -> u64 {
        self.ledger.size_bytes() as u64
    }

    /// An extended transaction was applied. Its response may be lost, so its leases are counted now.
    #[cold]
    pub fn on_extended(&mut self, origin: Origin, response: &Response) {
        let leases: Vec<_> = response.computed_leases().map(|(id, _)| id).collect();
        self.ledger.on_write_ended(origin, &leases);
    }

    pub fn on_lease_ended(&mut self, lease: i64) {
        self.ledger.on_lease_ended(lease);
    }
}

impl Replica {
    pub fn policy(&self) -> Option<&Policy> {
        self.limiter.policy()
    }

    /// Whether `catalog` has a policy for this keyspace that is not in force here.
    pub fn lacks_policy_of(&self, catalog: &Catalog) -> bool {
        catalog.policies.get(self.cx.config.keyspace_name()) != self.limiter.policy.as_ref()
    }

    /// Puts in force the policy that `catalog` has for this keyspace.
    pub fn adopt_policy_of(&mut self, catalog: &Catalog) {
        let (cx, limiter) = (&mut self.cx, &mut self.limiter);
        limiter.policy = catalog.policies.get(cx.config.keyspace_name()).cloned();
        limiter.is_active = limiter.policy.as_ref().is_some_and(|policy| policy.restricts());
        limiter.ledger.forget_watches();
        if !limiter.is_active {
            limiter.ledger = Ledger::default();
        } else if limiter.refusals.is_none() {
            let refusals = limiter.refusals.insert(Refusals::default()).clone();
            cx.step.send(DEFAULT_OWNER, Message::Refusals(cx.config.group, refusals));
        }
    }

    /// Turns the admission of a call into a refusal if the policy forbids the call.
    #[inline(never)]
    pub(super) fn limit(&mut self, origin: Origin, admission: Admission) -> Admission {
        let Admission::Admitted(call, identity) = admission else { return admission };
        if let Call::AbandonAll = call {
            self.limiter.ledger.on_connection_closed(origin);
        }
        match self.judge(origin, &call, &identity) {
            Verdict::Serve => Admission::Admitted(call, identity),
            Verdict::Refuse(why) => Admission::Limited(call, why),
            Verdict::NeedsAuth => Admission::Refused(call, Reject::AuthRequired),
        }
    }

    fn judge(&mut self, origin: Origin, call: &Call, identity: &Identity) -> Verdict {
        let (cx, rules) = (&self.cx, self.cx.rules());
        // Only the restore is served during an import.
        let is_exempt = *identity == Identity::Member || cx.engine.is_importing();
        let Some(policy) = self.limiter.policy().filter(|_| !is_exempt) else {
            return Verdict::Serve;
        };
        let demand = demand::of(call, || is_root(cx, identity));
        let name = match (&demand, rules.is_enabled()) {
            (Demand::Outside, _) | (Demand::Login(_), false) => return Verdict::Serve,
            (_, false) | (Demand::Write(Some(Command::Auth(AuthChange::Disable))), _)
                if policy.requires_auth =>
            {
                return Verdict::NeedsAuth;
            }
            (Demand::Free, _) => return Verdict::Serve,
            (_, false) => None,
            (Demand::Login(name), true) => Some(*name),
            // The check of permissions refuses it.
            (_, true) if *identity == Identity::Anonymous => return Verdict::Serve,
            (_, true) => identity.user().map(|name| &**name),
        };
        let user = match demand {
            Demand::Login(name) => rules.users().get(name),
            // The holder of a revoked token is a stranger.
            _ => name.and_then(|_| rules.user_of(identity.caller().as_ref()).ok()),
        };
        let is_operator =
            !cx.config.follows_default() && user.is_some_and(|it| it.roles.contains(ROOT));
        if is_operator || demand::is_probe(cx, call) {
            return Verdict::Serve;
        }
        if policy.is_read_only && matches!(demand, Demand::Write(_)) {
            self.report_excess(Cause::ReadOnly, None, false);
            return Verdict::Refuse(Unavailable::Limited);
        }
        let mut whole = Scope::of(policy, None);
        if name.is_some() && user.is_none() {
            whole.id = AccountId::STRANGERS;
        }
        let own = user.map(|_| Scope::of(policy, name));
        match own.filter(|own| own.limits.iter().any(Option::is_some)) {
            Some(own) => self.spend(origin, &demand, &[own, whole], policy.only_warns),
            None => self.spend(origin, &demand, &[whole], policy.only_warns),
        }
    }

    /// Counts a call in all of `scopes`, or in none if it is refused.
    fn spend(
        &mut self,
        origin: Origin,
        demand: &Demand<'_>,
        scopes: &[Scope<'_>],
        only_warns: bool,
    ) -> Verdict {
        let growth = match demand {
            Demand::Write(Some(command))
                if scopes.iter().any(|it| it.limits[Limit::Keys as usize].is_some()) =>
            {
                keys::growth(&self.cx, command)
            }
            _ => keys::Growth::default(),
        };
        let grants = match demand {
            Demand::Write(Some(Command::LeaseGrant { .. })) => 1,
            Demand::Write(Some(Command::Extended(extended))) => extended.grants_max() as u64,
            _ => 0,
        };
        if 0 < grants && !only_warns && scopes.iter().any(|it| self.is_short_of_leases(it, grants))
        {
            self.leases.unused.on_limit_near();
        }
        let applies = |ledger: &Ledger, scope: &Scope<'_>, limit| match limit {
            Limit::Reads => matches!(demand, Demand::Read | Demand::Watch),
            Limit::Writes => matches!(demand, Demand::Write(_)),
            Limit::Logins => matches!(demand, Demand::Login(_)),
            Limit::Keys => 0 < growth.created,
            Limit::Leases => 0 < grants,
            Limit::Watches => matches!(demand, Demand::Watch),
            // A client that fails to log in must not take a user's place.
            Limit::Connections => {
                !matches!(demand, Demand::Login(_)) && !ledger.has_connection(origin, scope.id)
            }
        };
        let pairs = || scopes.iter().flat_map(|scope| Limit::ALL.map(|limit| (scope, limit)));
        let is_full = self.limiter.ledger.is_full();
        for (scope, limit) in pairs() {
            let Some(max) = scope.limits[limit as usize] else { continue };
            let (added, max) = match limit {
                Limit::Keys => growth.added_and_allowed(max),
                Limit::Leases => (grants, max),
                _ => (1, max),
            };
            if applies(&self.limiter.ledger, scope, limit)
                && (is_full || self.would_exceed(scope, limit, (added, max)))
            {
                self.report_excess(Cause::Limit(limit), scope.user, only_warns);
                if !only_warns {
                    let is_lasting = limit == Limit::Keys
                        && keys::held_by(&self.cx, scope.user)
                            .is_some_and(|held| max < held + added);
                    return self.refusal(growth.lasting_refusal().filter(|_| is_lasting));
                }
            }
        }
        let (cx, ledger) = (&mut self.cx, &mut self.limiter.ledger);
        for (scope, limit) in pairs() {
            match (limit, scope.limits[limit as usize]) {
                _ if is_full || !applies(ledger, scope, limit) => {}
                (Limit::Reads | Limit::Writes | Limit::Logins, max) => {
                    ledger.open(scope.id).rates[limit as usize].count(max, cx.step.now_us());
                }
                (_, None) => {}
                (Limit::Watches, Some(_)) => {
                    let account = ledger.open(scope.id);
                    account.watches_max = account.watches_max.map(|count| count + 1);
                }
                (Limit::Keys | Limit::Leases, Some(_)) => {
                    let amount = if limit == Limit::Keys { growth.created } else { grants };
                    let deadline_us = cx.request_deadline_us();
                    ledger.reserve((origin, scope.id, limit), Reservation { amount, deadline_us });
                }
                (Limit::Connections, Some(_)) => {
                    ledger.add_connection(origin, scope.id);
                    cx.step.send(origin.core, Message::Counted(origin));
                }
            }
        }
        Verdict::Serve
    }

    fn refusal(&mut self, lasting: Option<Unavailable>) -> Verdict {
        if lasting == Some(Unavailable::BacklogNearKeyLimit) {
            self.cx.counters.count(Scalar::AppendsRefused);
        }
        Verdict::Refuse(lasting.unwrap_or(Unavailable::Limited))
    }

    /// Whether these grants reach the headroom of a limit on leases.
    fn is_short_of_leases(&mut self, scope: &Scope<'_>, grants: u64) -> bool {
        scope.limits[Limit::Leases as usize].is_some_and(|max| {
            self.would_exceed(scope, Limit::Leases, (grants, max - max / HEADROOM_SHARE as u64))
        })
    }

    fn would_exceed(&mut self, scope: &Scope<'_>, limit: Limit, (added, max): (u64, u64)) -> bool {
        let is_over = |used: u64| max < used + added;
        match limit {
            Limit::Reads | Limit::Writes | Limit::Logins => {
                let account = self.limiter.ledger.find(scope.id);
                account.is_some_and(|it| {
                    is_over(it.rates[limit as usize].owed(max, self.cx.step.now_us()))
                })
            }
            Limit::Watches => {
                let known = &mut self.limiter.ledger.open(scope.id).watches_max;
                known.take_if(|count| scope.user.is_none() || is_over(*count));
                is_over(*known.get_or_insert_with(|| self.watches.count_of(scope.user) as u64))
            }
            // The group's count is at hand, and no user's is higher.
            _ => {
                [None, scope.user].into_iter().all(|user| is_over(self.used(scope.id, user, limit)))
            }
        }
    }

    /// The present use by a user or by all clients, with what the account `id` has in flight.
    fn used(&self, id: AccountId, user: Option<&str>, limit: Limit) -> u64 {
        let account = self.limiter.ledger.find(id);
        let held = account.map_or(0, |account| account.held[limit as usize]);
        match limit {
            Limit::Reads | Limit::Writes | Limit::Logins => {
                account.map_or(0, |it| it.rates[limit as usize].per_second(self.cx.step.now_us()))
            }
            Limit::Keys => {
                held + keys::held_by(&self.cx, user).unwrap_or(self.cx.engine.keys_count())
            }
            Limit::Leases if user.is_none() => held + self.leases.clock.count() as u64,
            Limit::Leases | Limit::Connections => held,
            Limit::Watches => self.watches.count_of(user) as u64,
        }
    }

    /// `user` is set if the limit is that user's.
    #[cold]
    fn report_excess(&mut self, cause: Cause, user: Option<&str>, is_served: bool) {
        let (limiter, now_us) = (&mut self.limiter, self.cx.step.now_us());
        limiter.refusals.iter().for_each(|refusals| refusals.add(cause, is_served));
        if limiter.next_line_us[cause.number()] <= now_us {
            limiter.next_line_us[cause.number()] = now_us + LOG_INTERVAL_US;
            let mut fields = vec![("limit", json!(cause.name()))];
            fields.extend(user.map(|user| ("user", text(user))));
            limiter.lines.push((if is_served { EXCEEDED } else { REFUSED }, fields));
        }
    }

    /// Takes note of the step's responses, and logs. Call it at the end of a step.
    #[inline(never)]
    pub(super) fn run_limiter(&mut self, fx: &mut Effects) {
        let (cx, limiter, leases) = (&mut self.cx, &mut self.limiter, &self.leases);
        cx.step.messages().for_each(|message| limiter.ledger.on_message(message));
        limiter.lines.drain(..).for_each(|(message, fields)| fx.warn(message, fields));
        if limiter.next_sweep_us <= cx.step.now_us() && !leases.is_loading() {
            let now_us = cx.step.now_us();
            match limiter.ledger.sweep(now_us, |id| leases.clock.remaining_s(id, now_us).is_none())
            {
                true => limiter.next_sweep_us = now_us + SWEEP_INTERVAL_US,
                false => cx.step.run_again(),
            }
        }
    }
}
