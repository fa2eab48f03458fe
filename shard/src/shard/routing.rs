//! Routes calls to their replicas, and responses and events back, within and between cores.
//!
//! Invariant: messages from one core to another stay in order.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::keyspace::GroupKey;

use super::{LocalReplica, Shard};
use crate::call::{
    Call, CallResponse, Claim, Message, ObservedCall, Origin, PutAck, REMOTE_CORE, Sample, SlowCall,
};
use crate::config::DEFAULT_OWNER;
use crate::effect::Effects;
use crate::hosted::HostedGroups;
use crate::ids::CoreId;
use crate::log_fields;
use crate::metrics::Scalar;
use crate::peers::GroupPeers;
use crate::replica::respond_to_peer;
use crate::session::Context;

impl Shard {
    #[inline(never)]
    pub(super) fn on_forwarded(&mut self, message: Message, fx: &mut Effects) {
        match (message, &mut self.local) {
            (Message::Call(origin, call), _) => self.route_call(origin, call, fx),
            (Message::ChargedCall(charged) | Message::UnprovenCall(charged), _) => {
                let (origin, call, charge) = *charged;
                drop(charge);
                self.route_call(origin, call, fx);
            }
            (Message::Catalog(catalog), Some(local)) if self.hosted.is_none() => {
                self.sessions.adopt_policies_of(&catalog);
                local.replica.adopt_policy_of(&catalog);
                local.replica.adopt_auth_of(&catalog);
            }
            (Message::Catalog(catalog), _) => self.on_catalog(catalog, fx),
            (Message::HostReport(core, report), Some(local)) => {
                let publisher = local.publisher.as_mut().expect("reports go to core 0");
                publisher.on_report(core, *report);
                local.replica.on_host_reports(publisher);
            }
            (Message::MembersChanged { is_removed, cluster_version }, Some(local)) => {
                local.replica.on_default_changed(is_removed, cluster_version);
            }
            (Message::KeyspaceMembers(core, ids), Some(local)) => {
                self.sessions.context.directory.on_fixed_holders(core, &ids);
                local.replica.on_keyspace_members(core, ids);
            }
            (Message::GroupState(state), Some(local)) => local.replica.on_group_state(*state),
            (Message::Refusals(group, refusals), Some(local)) => {
                local.replica.on_refusals(group, refusals)
            }
            (Message::Counted(origin), _) => self.counted.add(origin, &mut self.sessions),
            (Message::LeftGroup(core), Some(_)) => self.on_removed(core, fx),
            (Message::WalErasure(message), _) => self.on_erasure_message(message, fx),
            (Message::SlowCall(call), Some(_)) => self.log_slow_call(*call, fx),
            (Message::Samples(samples), _) => {
                let users = &token_users(&self.local, &self.hosted);
                self.observer.samples.add(samples, users, self.sessions.context.now_us);
            }
            (Message::Relay(response), _) => {
                let message = (response.origin.core, Message::Response(*response));
                self.route_messages(&mut vec![message], fx);
            }
            (Message::Stopped, Some(_)) => {
                self.forwarding_cores =
                    self.forwarding_cores.checked_sub(1).expect("each stops once");
            }
            (mut response, _) => self.deliver(&mut response),
        }
    }

    /// Delivers a response or event to one of this core's sessions, or to its replica.
    fn deliver(&mut self, message: &mut Message) {
        match (&mut *message, &mut self.local) {
            (Message::Response(response), local) if response.origin.replica_slot().is_some() => {
                match (response.origin.replica_slot(), local, &mut self.hosted) {
                    (Some(0), Some(local), _) => local.replica.on_response(response),
                    (Some(slot), _, Some(hosted)) => hosted.on_default_response(slot, response),
                    _ => unreachable!("the replica that called is on this core"),
                }
            }
            (
                Message::Response(CallResponse { origin, .. })
                | Message::Put(PutAck { origin, .. }),
                _,
            ) => {
                self.coalescing.on_response(*origin);
                self.sessions.on_message(message);
            }
            _ => self.sessions.on_message(message),
        }
    }

    /// Routes the calls from other cores that have waited for a turn in this step.
    #[inline(never)]
    pub(super) fn route_inbox(&mut self, fx: &mut Effects) {
        for (origin, call) in self.sessions.take_forwarded(&self.wal, fx) {
            self.route_call(origin, call, fx);
        }
    }

    /// Routes the sessions' calls.
    pub(super) fn route_calls(&mut self, fx: &mut Effects) {
        if self.sessions.context.calls.is_empty() {
            return;
        }
        let mut calls = std::mem::take(&mut self.sessions.context.calls);
        for (origin, call) in calls.drain(..) {
            self.coalescing.on_call(origin, &call);
            self.route_call(origin, call, fx);
        }
        // A refusal can let its session make further calls.
        calls.append(&mut self.sessions.context.calls);
        self.sessions.context.calls = calls;
    }

    /// Passes a call to its replica, or forwards it to the core that has the replica.
    #[inline]
    fn route_call(&mut self, origin: Origin, call: Call, fx: &mut Effects) {
        match call {
            Call::Observed(observed) => self.route_observed(origin, observed, fx),
            call => self.pass_call(origin, call, fx),
        }
    }

    #[cold]
    #[inline(never)]
    fn route_observed(&mut self, origin: Origin, observed: Box<ObservedCall>, fx: &mut Effects) {
        let context = &self.sessions.context;
        let is_local = match origin.group {
            GroupKey::OWN => self.local.is_some(),
            group => self.hosted.is_some() && context.config.core_of(group) == self.core,
        };
        let call = match is_local {
            true => {
                let users = &token_users(&self.local, &self.hosted);
                let names = &|group| context.directory.name_of(group);
                self.observer.on_call(origin, *observed, (names, users), context.now_us, fx)
            }
            false => Call::Observed(observed),
        };
        self.pass_call(origin, call, fx);
    }

    #[inline(always)]
    fn pass_call(&mut self, origin: Origin, call: Call, fx: &mut Effects) {
        let to = match (origin.group, &mut self.local) {
            (GroupKey::OWN, Some(local)) => return local.replica.on_call(origin, call),
            (GroupKey::OWN, None) => DEFAULT_OWNER,
            (group, _) => self.sessions.context.config.core_of(group),
        };
        match &mut self.hosted {
            Some(hosted) if to == self.core => {
                hosted.on_call(origin, call, &self.sessions.context.memory)
            }
            _ => {
                self.sessions.context.metrics.add(Scalar::CrossCoreCalls, 1);
                self.sessions.forward(to, origin, call, fx);
            }
        }
    }

    /// Sends the replica's responses and events to the cores or peers that requested them.
    pub(super) fn route_outbox(&mut self, fx: &mut Effects) {
        if let Some(hosted) = self.hosted.as_mut().filter(|hosted| !hosted.outbox.is_empty()) {
            let mut messages = std::mem::take(&mut hosted.outbox);
            self.route_messages(&mut messages, fx);
            let outbox = &mut self.hosted.as_mut().expect("checked above").outbox;
            messages.append(outbox);
            *outbox = messages;
        }
        let Some(local) = &mut self.local else { return };
        if local.replica.outbox().is_empty() {
            return;
        }
        let mut messages = std::mem::take(local.replica.outbox());
        self.route_messages(&mut messages, fx);
        let outbox = self.local.as_mut().expect("checked above").replica.outbox();
        if outbox.is_empty() {
            *outbox = messages;
        } else {
            // A response to the replica itself produced further messages.
            fx.step_again();
        }
    }

    /// Routes and removes all `messages`.
    #[inline]
    fn route_messages(&mut self, messages: &mut Vec<(CoreId, Message)>, fx: &mut Effects) {
        if !self.observer.audit.is_empty() {
            let users = &token_users(&self.local, &self.hosted);
            messages.iter().for_each(|(_, it)| self.observer.audit.on_message(it, users, fx));
        }
        for (core, message) in messages.iter_mut() {
            let core = *core;
            let is_for_replica = matches!(
                message,
                Message::Call(..)
                    | Message::HostReport(..)
                    | Message::GroupState(_)
                    | Message::Refusals(..)
                    | Message::Counted(_)
                    | Message::WalErasure(_)
            );
            if core == self.core && !is_for_replica {
                self.deliver(message);
                continue;
            }
            // Move the message out. The placeholder is dropped by `clear` below.
            let message = std::mem::replace(message, Message::LeftGroup(core));
            if core == self.core {
                self.on_forwarded(message, fx);
            } else if core == REMOTE_CORE {
                let local = self.local.as_mut().expect("hosted groups respond to their own peers");
                respond_to_peer(&mut GroupPeers::Own(&mut local.peers), message);
            } else {
                fx.forward(core, message);
            }
        }
        messages.clear();
    }

    /// Sends the samples of this core's requests to the cores that run their groups.
    #[inline(never)]
    pub(super) fn tick_observer(&mut self, fx: &mut Effects) {
        let Context { sampler, config, now_us, .. } = &mut self.sessions.context;
        self.observer.audit.review(*now_us, false, fx);
        let own = if self.local.is_some() { self.core } else { DEFAULT_OWNER };
        let mut by_core: BTreeMap<CoreId, Vec<Sample>> = BTreeMap::new();
        for sample in sampler.take_due(*now_us) {
            let to = if sample.group == GroupKey::OWN { own } else { config.core_of(sample.group) };
            by_core.entry(to).or_default().push(sample);
        }
        for (to, samples) in by_core {
            if to == self.core {
                self.on_forwarded(Message::Samples(samples), fx);
            } else if self.stopping.is_none() {
                fx.forward(to, Message::Samples(samples));
            }
        }
    }

    /// Logs a slow call with its user, or passes it to the core that knows the user.
    #[cold]
    #[inline(never)]
    pub(super) fn log_slow_call(&self, mut call: SlowCall, fx: &mut Effects) {
        let user = match (&call.claim, &self.local) {
            (Claim::Token(token), Some(local)) => local.replica.user_of_token(token),
            (Claim::Token(_), None) if self.stopping.is_none() => {
                return fx.forward(DEFAULT_OWNER, Message::SlowCall(Box::new(call)));
            }
            (Claim::Certified(user), _) => Some(&**user),
            (Claim::LoggedIn(login), _) => Some(&*login.name),
            (Claim::Token(_) | Claim::Anonymous | Claim::Member, _) => None,
        };
        call.fields.extend(user.map(|user| ("user", log_fields::text(user))));
        fx.warn("request stats", call.fields);
    }
}

/// Returns the function that finds the user of a token in one of a core's groups.
fn token_users<'a>(
    local: &'a Option<LocalReplica>,
    hosted: &'a Option<Box<HostedGroups>>,
) -> impl Fn(GroupKey, &[u8]) -> Option<Arc<str>> + 'a {
    move |group, token| {
        let user = match group {
            GroupKey::OWN => local.as_ref()?.replica.user_of_token(token),
            group => hosted.as_ref()?.user_of_token(group, token),
        };
        user.map(Arc::from)
    }
}
