//! A reference model of etcd's key-value semantics as a client sees them: an ordered map with
//! history, transactions and watches, and with corestone's computed puts and listings. The simulator's checkers compare the real server's responses
//! with the model's.
//!
//! Invariants:
//! - The model shares no code with the storage engine, so it does not repeat the engine's bugs.
//! - Evaluating a request changes nothing. Only [`store::Store::commit`] changes the store, by one
//!   revision at a time.
//! - A committed version of a key never changes.

mod computed;
pub mod coordination;
pub mod failure;
mod list;
pub mod request;
pub mod response;
pub mod store;
mod txn;
pub mod watch;

pub use coordination::{ComputedPut, Extended, FenceStep, Holder, List};
pub use failure::Failure;
pub use request::{Compare, Delete, Op, Put, Range, Relation, Request, Txn, Value};
pub use response::{Kv, OpResponse, RangeResponse, Response};
pub use store::{Evaluated, Event, Store};
