//! The workloads, one in each module. A workload prepares its workers on a generator thread and
//! hands them to the generator, which paces their calls.

mod counter;
pub(super) mod fill;
mod get;
mod jobs;
mod keep_alive;
pub(super) mod kubernetes;
mod lease;
mod list;
pub(super) mod lock;
mod login;
mod mixed;
mod put;
mod queue;
mod queue_recipe;
mod subscription;
mod swap;
pub(super) mod watch;

use std::rc::Rc;

use super::control::Job;
use super::generator::Generator;
use super::plan::Operation;
use crate::client::Consistency;
use crate::error::BenchError;

/// Runs this thread's share of the plan.
pub(super) async fn run(generator: &Rc<Generator>) -> Result<(), BenchError> {
    if generator.control.job != Job::Operation {
        return fill::run(generator).await;
    }
    match generator.plan().operation {
        Operation::Put => put::run(generator).await,
        Operation::RefusedPut => put::run_refused(generator).await,
        Operation::Get => get::run(generator, Consistency::Linearizable).await,
        Operation::SerializableGet => get::run(generator, Consistency::Serializable).await,
        Operation::Swap => swap::run(generator).await,
        Operation::Mixed { get_percent } => mixed::run(generator, get_percent).await,
        Operation::List { page_keys } => list::run(generator, page_keys).await,
        Operation::Watch { watchers } => watch::run(generator, watchers).await,
        Operation::Lease => lease::run(generator).await,
        Operation::KeepAlive { leases } => keep_alive::run(generator, leases).await,
        Operation::Login => login::run(generator).await,
        Operation::Lock { locks } => lock::run(generator, locks).await,
        Operation::Counter { is_computed } => counter::run(generator, is_computed).await,
        Operation::Queue { is_computed } => queue::run(generator, is_computed).await,
        Operation::Jobs { is_computed } => jobs::run(generator, is_computed).await,
        Operation::Kubernetes { compact_every } => kubernetes::run(generator, compact_every).await,
    }
}
