//! The source thread's calls to this member's replica of the default keyspace. They travel like those of
//! another core, with the member's own authority.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::keyspace::GroupKey;
use api::status::TOO_MANY_REQUESTS;
use api::{RangeRequest, RangeResponse};
use shard::call::{
    AdminRead, Call, CallResponse, Claim, KeySummary, LeaseQuery, Message, Origin, Outcome,
    OwnedRange, SOURCE_THREAD, StandbyCall, StandbyResponse, StandbyState, error_status,
};
use shard::input::{ConnectionId, CoreId};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::is;
use super::leases::Ttls;
use crate::driver::mesh::Mesh;

const OWNER: CoreId = CoreId(0);
/// How often the thread looks whether the replica has reached a state or can take a call.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long a call is repeated while the replica is busy.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(1);

pub(super) struct Local {
    mesh: Arc<Mesh>,
    calls: Mutex<Calls>,
}

/// The calls that wait for their responses, by number.
#[derive(Default)]
struct Calls {
    count: u64,
    waiting: HashMap<u64, oneshot::Sender<Outcome>>,
}

impl Local {
    pub fn new(mesh: Arc<Mesh>) -> Local {
        Local { mesh, calls: Mutex::default() }
    }

    /// Makes a call. An outcome that a client would get as an error is one here too.
    pub async fn call(&self, call: Call) -> Result<Outcome, Status> {
        let (sender, outcome) = oneshot::channel();
        let stream = {
            let calls = &mut *self.calls.lock().expect("a panic ends the process");
            calls.count += 1;
            calls.waiting.insert(calls.count, sender);
            calls.count
        };
        let (group, connection) = (GroupKey::OWN, ConnectionId(0));
        let origin = Origin { core: SOURCE_THREAD, group, connection, stream };
        self.submit(origin, Call::Claimed(Claim::Member, Box::new(call))).await;
        let outcome = outcome.await.expect("only a response removes the sender");
        match error_status(&outcome) {
            Some(status) => Err(Status::new((status.code as i32).into(), status.message)),
            None => Ok(outcome),
        }
    }

    pub fn on_response(&self, response: CallResponse) {
        let mut calls = self.calls.lock().expect("a panic ends the process");
        let sender = calls.waiting.remove(&response.origin.stream).expect("one response per call");
        // The caller may have been cancelled.
        let _ = sender.send(response.outcome);
    }

    /// Gives the replica a call whose response goes to `origin`.
    pub async fn submit(&self, origin: Origin, call: Call) {
        self.send(OWNER, Message::Call(origin, call)).await;
    }

    /// Responds to a client's call that the replica has passed on.
    pub async fn respond(&self, origin: Origin, outcome: Outcome) {
        let response = CallResponse { origin, raft_term: 0, outcome, charge: Default::default() };
        self.send(OWNER, Message::Relay(Box::new(response))).await;
    }

    async fn send(&self, to: CoreId, message: Message) {
        let mut batch = vec![message];
        while let Err(unsent) = self.mesh.forward(OWNER, to, batch) {
            batch = unsent;
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn ask(&self, call: impl Fn() -> StandbyCall) -> Result<StandbyResponse, Status> {
        let deadline = Instant::now() + BUSY_WAIT_MAX;
        loop {
            match self.call(Call::Standby(Box::new(call()))).await {
                Ok(Outcome::Standby(response)) => return Ok(*response),
                Ok(other) => unreachable!("{other:?} is not about a standby"),
                Err(error) if is(&error, &TOO_MANY_REQUESTS) && Instant::now() < deadline => {}
                Err(error) => return Err(error),
            }
            sleep(10 * POLL_INTERVAL).await;
        }
    }

    async fn ask_state(&self, call: impl Fn() -> StandbyCall) -> Result<StandbyState, Status> {
        let StandbyResponse::State(state) = self.ask(call).await? else { unreachable!("a state") };
        Ok(state)
    }

    /// What this member has applied.
    pub async fn state(&self) -> Result<StandbyState, Status> {
        self.ask_state(|| StandbyCall::State).await
    }

    /// Like [`Local::state`], and includes every entry that was committed before the call.
    pub async fn current_state(&self) -> Result<StandbyState, Status> {
        self.call(Call::Admin(AdminRead::Members { serializable: false })).await?;
        self.state().await
    }

    pub async fn report_lag(&self, lag: Duration) -> Result<StandbyState, Status> {
        self.ask_state(|| StandbyCall::ReportLag(lag.as_micros() as u64)).await
    }

    /// Says whether a linearizable read would succeed now.
    pub async fn report_current(&self, is_current: bool) {
        // Without a report, the member counts as not current.
        let _ = self.call(Call::Standby(Box::new(StandbyCall::ReportCurrent(is_current)))).await;
    }

    /// Makes this member campaign above `term`, if it leads.
    pub async fn raise_term(&self, term: u64) -> Result<(), Status> {
        self.ask(|| StandbyCall::RaiseTerm(term)).await.map(drop)
    }

    /// Reads what this member has.
    pub async fn range(&self, request: RangeRequest<'_>) -> Result<RangeResponse, Status> {
        let range = OwnedRange::new(&RangeRequest { serializable: true, ..request });
        let Outcome::Range(Ok(range)) = self.call(Call::Range(range)).await? else {
            unreachable!("a range")
        };
        Ok(range)
    }

    /// Waits until the state is as wanted, or the deadline has passed. Returns the last state.
    pub async fn wait_for(
        &self,
        deadline: Instant,
        is_wanted: impl Fn(&StandbyState) -> bool,
    ) -> Result<StandbyState, Status> {
        loop {
            let state = self.state().await?;
            if is_wanted(&state) || deadline <= Instant::now() {
                return Ok(state);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until this member has the source's `revision`, and fails at the deadline.
    pub async fn catch_up(&self, revision: i64, deadline: Instant) -> Result<(), Status> {
        let own = self.wait_for(deadline, |state| revision <= state.revision).await?.revision;
        if own < revision {
            return Err(Status::unavailable(format!(
                "the standby is at revision {own} and has not caught up with the source's revision \
                 {revision}; see its leader's log"
            )));
        }
        Ok(())
    }

    pub async fn leases(&self) -> Result<Ttls, Status> {
        let mut all = Ttls::new();
        loop {
            let after = all.last_key_value().map(|(id, _)| *id);
            let page = self.ask_leases(|| StandbyCall::Leases(after)).await?;
            let is_last = page.len() < LeaseQuery::PAGE_SIZE;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
    }

    pub async fn leases_among(&self, ids: &[i64]) -> Result<Ttls, Status> {
        self.ask_leases(|| StandbyCall::LeasesAmong(ids.to_vec())).await
    }

    async fn ask_leases(&self, call: impl Fn() -> StandbyCall) -> Result<Ttls, Status> {
        let StandbyResponse::Leases(leases) = self.ask(call).await? else { unreachable!("leases") };
        Ok(leases.into_iter().collect())
    }

    /// Visits each live key, including the changes that are not published.
    pub async fn for_each_key(
        &self,
        mut visit: impl FnMut(Vec<u8>, KeySummary),
    ) -> Result<(), Status> {
        let mut from = Vec::new();
        loop {
            let response = self.ask(|| StandbyCall::Keys(from.clone())).await?;
            let StandbyResponse::Keys { keys, next } = response else { unreachable!("keys") };
            keys.into_iter().for_each(|(key, summary)| visit(key, summary));
            match next {
                // A page is being fetched.
                Some(next) if next == from => sleep(POLL_INTERVAL).await,
                Some(next) => from = next,
                None => return Ok(()),
            }
        }
    }
}
