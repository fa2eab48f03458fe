//! Generates load over corestone's own binary protocol, with one task and one [`Pipeline`] per
//! connection.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use corestone_client::{
    Answer, Compare, Completion, Pipeline, PutRequest, RangeRequest, Request, ResponseOp, Txn,
};

use crate::error::{BenchError, io_error};
use crate::load::{Operation, Pacing, Plan};
use crate::recorder::{Recorder, Ticker};

pub(crate) async fn run(plan: &Plan, recorder: &Rc<Recorder>) -> Result<(), BenchError> {
    let mut tasks = Vec::new();
    for connection in 0..plan.connections {
        let pipeline = Pipeline::connect(plan.address_of(connection)).await?;
        let (slots, ticker) = match plan.pacing {
            Pacing::Closed { outstanding } => {
                let extra = usize::from(connection < outstanding % plan.connections);
                (outstanding / plan.connections + extra, None)
            }
            Pacing::Open { per_s } => {
                let rate = (per_s / plan.connections as u32).max(1);
                let ticker = Ticker::new(rate).map_err(io_error("creating a timer"))?;
                (OPEN_IN_FLIGHT_MAX, Some(ticker))
            }
        };
        let worker_first = connection * slots;
        let caller = Connection {
            operation: plan.operation,
            recorder: recorder.clone(),
            slots: (0..slots).map(|slot| Slot::new(worker_first + slot)).collect(),
            free: (0..slots as u64).rev().collect(),
            backlog: VecDeque::new(),
            key: Vec::new(),
        };
        tasks.push(tokio::task::spawn_local(caller.run(pipeline, ticker)));
    }
    for task in tasks {
        task.await.expect("a connection's task reports errors, it does not panic")?;
    }
    Ok(())
}

/// The state of one request in flight.
struct Slot {
    worker: usize,
    due: Instant,
    /// The last observed revision of the worker's key, which its transactions compare with.
    revision: i64,
}

impl Slot {
    fn new(worker: usize) -> Slot {
        Slot { worker, due: Instant::now(), revision: 0 }
    }
}

struct Connection {
    operation: Operation,
    recorder: Rc<Recorder>,
    slots: Vec<Slot>,
    free: Vec<u64>,
    /// The scheduled times of requests that are waiting for a free slot.
    backlog: VecDeque<Instant>,
    key: Vec<u8>,
}

impl Connection {
    async fn run(
        mut self,
        mut pipeline: Pipeline,
        mut ticker: Option<Ticker>,
    ) -> Result<(), BenchError> {
        loop {
            let continues = self.submit_due(&mut pipeline, ticker.is_none());
            if !continues && pipeline.in_flight() == 0 {
                return Ok(());
            }
            let (slots, free) = (&mut self.slots, &mut self.free);
            let context = (&*self.recorder, self.operation);
            let mut on_completion =
                |completion: Completion<'_>| on_response(context, slots, free, &completion);
            match &mut ticker {
                Some(ticker) if continues && pipeline.in_flight() == 0 => {
                    ticker.tick(&mut self.backlog).await.map_err(io_error("waiting"))?;
                }
                Some(ticker) if continues => tokio::select! {
                    driven = pipeline.drive(&mut on_completion) => drop(driven?),
                    ticked = ticker.tick(&mut self.backlog) => {
                        ticked.map_err(io_error("waiting"))?;
                    }
                },
                _ => {
                    pipeline.drive(&mut on_completion).await?;
                    // Yield, or a connection whose responses are always ready would starve the
                    // others.
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    /// Submits the requests that are due; in a closed loop, one per free slot. Returns whether the
    /// load continues.
    fn submit_due(&mut self, pipeline: &mut Pipeline, is_closed: bool) -> bool {
        while let Some(slot) = self.free.last().copied() {
            let due = match self.backlog.front() {
                Some(due) => *due,
                None if is_closed => Instant::now(),
                None => return self.recorder.may_continue(),
            };
            if !self.recorder.try_begin() {
                return false;
            }
            self.backlog.pop_front();
            self.free.pop();
            self.slots[slot as usize].due = due;
            self.submit(pipeline, slot);
        }
        self.recorder.may_continue()
    }

    fn submit(&mut self, pipeline: &mut Pipeline, token: u64) {
        let slot = &self.slots[token as usize];
        let submitted = match self.operation {
            Operation::Put => {
                let value = self.recorder.next_put(&mut self.key);
                let put = PutRequest { key: &self.key, value: &value, ..PutRequest::default() };
                pipeline.submit(&Request::Put(put), token)
            }
            Operation::Get => {
                self.recorder.next_key(&mut self.key);
                let range = RangeRequest { key: &self.key, ..RangeRequest::default() };
                pipeline.submit(&Request::Range(range), token)
            }
            Operation::Txn => {
                let value = self.recorder.next_put(&mut self.key);
                self.recorder.worker_key(slot.worker, &mut self.key);
                let swap = Txn::new()
                    .when(Compare::mod_revision(&self.key).equal(slot.revision))
                    .then_put(&self.key, &value)
                    .or_else_get(&self.key);
                pipeline.submit(&Request::Txn(swap.request().clone()), token)
            }
        };
        if let Err(error) = submitted {
            self.recorder.failed(&format!("{error:?}"));
            self.free.push(token);
        }
    }
}

fn on_response(
    (recorder, operation): (&Recorder, Operation),
    slots: &mut [Slot],
    free: &mut Vec<u64>,
    completion: &Completion<'_>,
) {
    free.push(completion.token);
    let slot = &mut slots[completion.token as usize];
    if completion.is_ok() {
        recorder.succeeded(slot.due);
    }
    // Decode only errors and transactions, whose result the next request needs.
    if completion.is_ok() && operation != Operation::Txn {
        return;
    }
    match completion.answer() {
        Ok((header, Answer::Txn(txn))) if txn.succeeded => slot.revision = header.revision,
        Ok((_, Answer::Txn(txn))) => {
            recorder.guard_failed();
            let seen = txn.responses.iter().find_map(|response| match response {
                ResponseOp::Range(range) => range.kvs.iter().next().map(|kv| kv.mod_revision),
                _ => None,
            });
            slot.revision = seen.unwrap_or(0);
        }
        Ok(_) => {}
        Err(error) => recorder.failed(&error),
    }
}

/// The maximum requests in flight per connection in an open loop. Further requests are queued.
const OPEN_IN_FLIGHT_MAX: usize = 1024;
