//! A simulated operator that changes the cluster's membership. It repeatedly fetches the member
//! list and requests one change: an addition, removal, promotion or leadership transfer.
//!
//! Many of its learners are *joining* members, which the cluster must promote by itself. Some of those get a
//! wrong URL, so they never start, and the operator removes them again.
//!
//! The operator can also have the simulator wipe a member's data directory, as if its disk were
//! lost.
//!
//! Invariants:
//! - At most one request is outstanding.
//! - When a fetched list shows a new member, the simulator starts a process for it.
//! - After a wipe, the operator's next change is the removal of the wiped member.
//! - The operator wipes a directory only when every removal that it requested earlier has failed or
//!   has been applied by the running members. A removal that took effect after the wipe could leave
//!   too few members for a quorum.
//!
//! Source: docs/design/replication.md.

use api::Member;
use api::wire::{Answer, ClusterRequest, Message};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::JoinRequest;
use net::etcd::proto::etcdserverpb::MemberAddResponse;
use shard::input::ListenerKind;

use super::grpc::slow_call::SlowCall;
use super::peer_port;
use super::session::{Client, Connection, Context, Phase, WorldRequest, soon_us};
use crate::check::members::Ledger;
use crate::coverage::Counter;
use crate::model::Failure;
use crate::plan::Churn;
use crate::random::Random;
use crate::trace::Level;
use crate::world::process::peer_url;

/// A request that the operator can send.
#[derive(Clone, Copy, Debug)]
enum Operation {
    List {
        is_linearizable: bool,
    },
    Add {
        host: usize,
        is_learner: bool,
    },
    /// Adds a joining member. Without a host, its URL is wrong.
    Join {
        host: Option<usize>,
    },
    Remove {
        id: u64,
    },
    Promote {
        id: u64,
    },
    Move {
        to: u64,
    },
}

/// A client that adds, removes and promotes members.
pub struct Operator {
    random: Random,
    churn: Churn,
    connection: Connection,
    next_us: u64,
    /// The outstanding request and the time at which it was sent.
    pending: Option<(Operation, u64)>,
    /// The member list received last; empty if it must be fetched again.
    list: Vec<Member>,
    /// A member whose directory was wiped and that must be removed.
    wiped: Option<u64>,
    /// A host whose directory was wiped, and that may be reused for a new member.
    free_host: Option<usize>,
    next_host: usize,
    /// A host where a member may have been added: the response was lost, and no list has shown the
    /// member yet.
    uncertain_host: Option<usize>,
    /// A query to a peer port: the response bytes so far, and the time at which it began.
    peer_query: Option<(Vec<u8>, u64)>,
    /// The gRPC call of a pending `Join`, which has a connection of its own.
    join_call: Option<SlowCall>,
    /// A new cluster was forced, so the operator makes no more changes.
    is_retired: bool,
    /// The changes requested so far and their known outcomes.
    pub ledger: Ledger,
}

impl Operator {
    /// An operator for a cluster with these initial members.
    pub fn new(random: Random, churn: Churn, initial_ids: &[u64]) -> Operator {
        Operator {
            random,
            next_us: churn.mean_us,
            churn,
            connection: Connection::default(),
            pending: None,
            list: Vec::new(),
            wiped: None,
            free_host: None,
            next_host: initial_ids.len(),
            uncertain_host: None,
            peer_query: None,
            join_call: None,
            is_retired: false,
            ledger: Ledger::new(initial_ids),
        }
    }

    /// Stops the operator, because a new cluster was forced with only this member.
    pub fn retire(&mut self, member_id: u64) {
        self.is_retired = true;
        self.ledger = Ledger::new(&[member_id]);
    }

    /// Records that a member's directory was wiped at the operator's request.
    pub fn on_wiped(&mut self, id: u64) {
        assert_eq!(self.wiped, None, "one at a time");
        self.wiped = Some(id);
    }

    fn send(
        &mut self,
        operation: Operation,
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        context
            .trace
            .log(Level::Faults, context.now_us, || format!("the operator sends {operation:?}"));
        self.pending = Some((operation, context.now_us));
        let url;
        let request = match operation {
            Operation::Join { host } => return self.begin_join(host, context, requests),
            Operation::List { is_linearizable } => ClusterRequest::MemberList { is_linearizable },
            Operation::Add { host, is_learner } => {
                url = peer_url(host);
                ClusterRequest::MemberAdd { is_learner, peer_urls: vec![&url] }
            }
            Operation::Remove { id } => ClusterRequest::MemberRemove { id },
            Operation::Promote { id } => ClusterRequest::MemberPromote { id },
            Operation::Move { to } => ClusterRequest::MoveLeader { target_id: to },
        };
        self.connection.protocol().request(&request).expect("it is small");
        self.connection.flush(requests);
    }

    fn begin_join(
        &mut self,
        host: Option<usize>,
        context: &Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let mut call = SlowCall::new(Method::KeyspacesJoin);
        call.send(&JoinRequest { peer_urls: vec![host.map_or(WRONG_URL.to_owned(), peer_url)] });
        self.join_call = Some(call);
        self.connection.hang_up(requests);
        let member = context.random_member(&mut self.random);
        requests.push(WorldRequest::Connect(member, ListenerKind::Client));
    }

    fn on_join_bytes(
        &mut self,
        bytes: &[u8],
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let Some(call) = &mut self.join_call else { return };
        let response = call.feed::<MemberAddResponse>(bytes).pop();
        if let Some(added) = response.and_then(|response| response.member) {
            context.coverage.add(match added.peer_urls == [WRONG_URL] {
                true => Counter::AbsentMemberJoined,
                false => Counter::MemberJoined,
            });
            self.ledger.on_joined(added.id);
            // The next list starts the member.
            self.pending = None;
        } else if let Some(Err(message)) = &call.end {
            context.trace.log(Level::Faults, context.now_us, || format!("got {message:?}"));
            let is_too_early = JOIN_REFUSALS.iter().any(|start| message.starts_with(start));
            if is_too_early || REFUSALS.contains(&message.as_str()) {
                context.coverage.add(Counter::ChangeRefused);
                self.pending = None;
            }
        } else {
            return;
        }
        self.disconnect(context, requests);
    }

    /// Fetches the member list or, if it is fresh, requests one change based on it.
    fn next_operation(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        if self.list.is_empty() {
            // After the faults end, read the list locally: a quorum may depend on a member that was
            // added by a request whose response was lost, and that has not been started yet.
            let is_linearizable = context.phase == Phase::Faults && self.random.chance(300);
            return self.send(Operation::List { is_linearizable }, context, requests);
        }
        let list = std::mem::take(&mut self.list);
        let change = match context.phase {
            Phase::Faults => self.draw_change(&list, requests),
            _ => self.draw_cleanup(&list),
        };
        match change {
            Some(change) => self.send(change, context, requests),
            None => self.schedule_next(context.now_us),
        }
    }

    fn draw_change(
        &mut self,
        list: &[Member],
        requests: &mut Vec<WorldRequest>,
    ) -> Option<Operation> {
        if let Some(id) = self.wiped {
            return Some(Operation::Remove { id });
        }
        if let Some(finish) = self.finish_learner(list)
            && self.random.chance(500)
        {
            return Some(finish);
        }
        let any = self.random.pick(list).id;
        let voters = list.iter().filter(|member| !member.is_learner).count();
        match self.random.between(0, 10) {
            0..4 if list.len() < self.churn.members_max => Some(self.addition()),
            4..8 if self.churn.voters_min < voters => Some(Operation::Remove { id: any }),
            8 => Some(Operation::Move { to: any }),
            9 if self.churn.has_wipes && self.knows_removals(list) => {
                let expected = list.iter().map(|member| member.id).collect();
                requests.push(WorldRequest::Wipe { id: any, expected });
                None
            }
            _ => None,
        }
    }

    /// Whether no member on the list is or may be removed. Only then can the operator rely on a
    /// quorum remaining after a wipe.
    fn knows_removals(&self, list: &[Member]) -> bool {
        !self.ledger.has_unknown_removals() && !self.ledger.is_stale(list)
    }

    /// The next change needed before the run can end: remove a wiped member, or deal with a learner.
    fn draw_cleanup(&mut self, list: &[Member]) -> Option<Operation> {
        if let Some(id) = self.wiped {
            return Some(Operation::Remove { id });
        }
        self.finish_learner(list)
    }

    /// Removes a learner that cannot start, or promotes one that is not known to be joining.
    fn finish_learner(&self, list: &[Member]) -> Option<Operation> {
        list.iter().filter(|member| member.is_learner).find_map(
            |&Member { id, ref peer_urls, .. }| match *peer_urls == [WRONG_URL] {
                true => Some(Operation::Remove { id }),
                false => (!self.ledger.has_joined(id)).then_some(Operation::Promote { id }),
            },
        )
    }

    fn addition(&mut self) -> Operation {
        let host = self.free_host.take().unwrap_or_else(|| {
            self.next_host += 1;
            self.next_host - 1
        });
        match self.random.between(0, 12) {
            0..4 => Operation::Add { host, is_learner: false },
            4..7 => Operation::Add { host, is_learner: true },
            7..9 => Operation::Join { host: None },
            _ => Operation::Join { host: Some(host) },
        }
    }

    fn schedule_next(&mut self, now_us: u64) {
        let mean_us = self.churn.mean_us;
        self.next_us = now_us + self.random.between(mean_us / 2, mean_us * 3 / 2);
    }

    fn on_response(
        &mut self,
        response: Answer,
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let Some((operation, _)) = self.pending.take() else { return };
        context.trace.log(Level::Faults, context.now_us, || format!("got {response:?}"));
        let members = match (operation, response) {
            (Operation::List { .. }, Answer::MemberList(members)) => {
                self.next_us = context.now_us + self.random.between(0, 20_000);
                self.resolve_uncertain_host(&members);
                requests.push(enroll(&members));
                self.list = members;
                return;
            }
            (Operation::Add { is_learner, .. }, Answer::MemberAdd { id, members }) => {
                context.coverage.add(match is_learner {
                    true => Counter::LearnerAdded,
                    false => Counter::VoterAdded,
                });
                self.ledger.on_added(id);
                members
            }
            (Operation::Remove { id }, Answer::MemberRemove(members)) => {
                context.coverage.add(Counter::MemberRemoved);
                self.on_removed(id);
                members
            }
            (Operation::Promote { .. }, Answer::MemberPromote(members)) => {
                context.coverage.add(Counter::LearnerPromoted);
                members
            }
            (Operation::Move { .. }, Answer::MoveLeader) => {
                return self.schedule_next(context.now_us);
            }
            (operation, response) => panic!("{response:?} is not a response to {operation:?}"),
        };
        self.ledger.assert_current(&members);
        requests.push(enroll(&members));
        self.schedule_next(context.now_us);
    }

    fn on_removed(&mut self, id: u64) {
        self.ledger.on_removed(id);
        if self.wiped == Some(id) {
            self.wiped = None;
        }
    }

    fn on_refused(&mut self, failure: &Failure, context: &mut Context<'_>) {
        let Some((operation, _)) = self.pending.take() else { return };
        context.trace.log(Level::Faults, context.now_us, || format!("got {failure:?}"));
        context.coverage.add(Counter::ChangeRefused);
        self.schedule_next(context.now_us);
        let text = failure.message.as_str();
        if let (Operation::Remove { id }, true) = (operation, text == NOT_FOUND) {
            // An earlier request, whose response was lost, removed the member.
            return self.on_removed(id);
        }
        if failure.is_definite() || text == UNHEALTHY {
            assert!(REFUSALS.contains(&text), "{operation:?} was refused: {failure:?}");
            return;
        }
        self.record_unknown(operation);
    }

    /// Records that the outcome of a request is unknown.
    fn record_unknown(&mut self, operation: Operation) {
        match operation {
            Operation::Add { host, .. } => {
                self.uncertain_host = Some(host);
                self.ledger.on_addition_unknown();
            }
            Operation::Join { .. } => self.ledger.on_addition_unknown(),
            Operation::Remove { id } => self.ledger.on_removal_unknown(id),
            _ => {}
        }
    }

    fn disconnect(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        if let Some((operation, _)) = self.pending.take() {
            self.record_unknown(operation);
        }
        self.list.clear();
        self.peer_query = None;
        self.join_call = None;
        self.connection.hang_up(requests);
        requests.push(WorldRequest::Wake(soon_us(context.now_us, &mut self.random)));
    }

    fn resolve_uncertain_host(&mut self, members: &[Member]) {
        let url = self.uncertain_host.map(peer_url);
        if members.iter().any(|member| member.peer_urls.first() == url.as_ref()) {
            self.uncertain_host = None;
        }
    }

    /// Queries a peer port for the member list. If the uncertain addition took effect, there may be
    /// no quorum, and then the client ports accept no connections.
    fn begin_peer_query(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        let member = context.random_member(&mut self.random);
        context.trace.log(Level::Faults, context.now_us, || {
            format!("the operator queries the peer port of member {member}")
        });
        self.peer_query = Some((Vec::new(), context.now_us));
        requests.push(WorldRequest::Connect(member, ListenerKind::Peer));
    }

    fn on_peer_response(
        &mut self,
        bytes: &[u8],
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let Some((response, _)) = &mut self.peer_query else { return };
        response.extend(bytes);
        if let Some(members) = peer_port::members_of(response) {
            context.trace.log(Level::Faults, context.now_us, || format!("got {members:?}"));
            context.coverage.add(Counter::PeerPortQueried);
            self.resolve_uncertain_host(&members);
            requests.push(enroll(&members));
            self.disconnect(context, requests);
        }
    }

    /// Records that a host whose directory was wiped may be reused for a new member.
    pub fn on_host_free(&mut self, host: usize) {
        self.free_host = Some(host);
    }
}

impl Client for Operator {
    fn on_wake(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        if Phase::Calm < context.phase || self.is_retired {
            return;
        }
        let is_late = self
            .pending
            .as_ref()
            .is_some_and(|(_, since_us)| since_us + REQUEST_TIMEOUT_US < context.now_us);
        if is_late || self.connection.is_overdue(context.now_us) {
            // Reconnect, so that the next request goes to a random member.
            return self.disconnect(context, requests);
        }
        requests.push(WorldRequest::Wake(context.now_us + WAKE_US));
        if let Some((_, since_us)) = self.peer_query {
            if since_us + REQUEST_TIMEOUT_US < context.now_us {
                self.disconnect(context, requests);
            }
            return;
        }
        if self.join_call.is_some() {
            return;
        }
        if self.connection.is_disconnected() {
            let is_in_doubt = context.phase == Phase::Calm && self.uncertain_host.is_some();
            if is_in_doubt && self.random.chance(300) {
                return self.begin_peer_query(context, requests);
            }
            let member = context.random_member(&mut self.random);
            self.connection.connect(member, context.now_us, requests);
        } else if self.connection.is_open()
            && self.pending.is_none()
            && self.next_us <= context.now_us
        {
            if self.list.is_empty() && self.random.chance(200) {
                return self.disconnect(context, requests);
            }
            self.next_operation(context, requests);
        }
    }

    fn on_connected(
        &mut self,
        number: u64,
        _context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        if self.peer_query.is_some() {
            return requests.push(WorldRequest::Send(peer_port::REQUEST.to_vec()));
        }
        if let Some(call) = &mut self.join_call {
            return requests.push(WorldRequest::Send(call.read_on()));
        }
        self.connection.on_connected(number, requests);
    }

    fn on_bytes(
        &mut self,
        bytes: &[u8],
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        if self.is_retired {
            return;
        }
        if self.peer_query.is_some() {
            return self.on_peer_response(bytes, context, requests);
        }
        if self.join_call.is_some() {
            return self.on_join_bytes(bytes, context, requests);
        }
        let mut results = Vec::new();
        let mut is_over = false;
        let is_valid = self.connection.feed(bytes, &mut |message| match message {
            Message::Response { opcode, body, .. } => {
                let (_, response) = Answer::decode(opcode, body).expect("what verifies decodes");
                results.push(Ok(response));
            }
            Message::Error { request_id: 0, .. } | Message::GoAway { .. } => is_over = true,
            Message::Error { code, message, .. } => results.push(Err(Failure::new(code, message))),
            Message::Reconnect { .. } => {}
            other => panic!("unexpected {other:?}"),
        });
        for result in results {
            match result {
                Ok(response) => self.on_response(response, context, requests),
                Err(failure) => self.on_refused(&failure, context),
            }
        }
        if !is_valid || is_over {
            self.disconnect(context, requests);
        }
    }

    fn on_broken(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        if self.is_retired {
            return;
        }
        if let Some((operation, _)) = self.pending.take() {
            self.record_unknown(operation);
        }
        self.list.clear();
        (self.peer_query, self.join_call) = (None, None);
        self.connection.on_broken();
        requests.push(WorldRequest::Wake(soon_us(context.now_us, &mut self.random)));
    }
}

/// Has the simulator start the members of a list that can start.
fn enroll(members: &[Member]) -> WorldRequest {
    WorldRequest::Enroll(members.iter().filter(|it| it.peer_urls != [WRONG_URL]).cloned().collect())
}

/// No member listens here.
const WRONG_URL: &str = "http://mistyped:2380";
/// How the refusals begin that only a `Join` gets.
const JOIN_REFUSALS: [&str; 2] =
    ["corestone: no member was added", "corestone: the request needs a newer cluster version"];
const NOT_FOUND: &str = "etcdserver: member not found";
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";
/// The errors with which etcd may refuse a change, and one that only corestone gives. They are
/// deliberately written out again here.
const REFUSALS: [&str; 12] = [
    UNHEALTHY,
    NOT_FOUND,
    "etcdserver: Peer URLs already exists",
    "etcdserver: too many learner members in cluster",
    "etcdserver: can only promote a learner member",
    "etcdserver: can only promote a learner member which is in sync with leader",
    "etcdserver: re-configuration failed due to not enough started members",
    "etcdserver: rpc not supported for learner",
    "etcdserver: not leader",
    "etcdserver: bad leader transferee",
    "etcdserver: too many requests",
    "corestone: the target does not respond, or cannot reach another voter, so the leader stays; \
     see `corestone ctl cluster check`",
];
/// The interval of the client's timer.
const WAKE_US: u64 = 50_000;
/// After this long without a response, the operator gives up a request.
const REQUEST_TIMEOUT_US: u64 = 4_000_000;
