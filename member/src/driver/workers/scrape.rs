//! Renders the text of `/metrics` on a worker thread. That takes over a millisecond, and longer with many
//! keyspaces or connections.
//!
//! Invariants:
//! - A rendering begins after the requests that it serves.
//! - One rendering is in progress at a time, and a token waits once, so the connections bound the memory.

use std::collections::BTreeSet;
use std::sync::Arc;

use shard::input::{CoreId, Input};
use shard::metrics::{cores, hosted, states};

use super::optional::OptionalWorker;
use super::thread::Worker;
use crate::base::error::Fault;
use crate::driver::mesh::Mesh;
use crate::driver::waker::Waker;
use crate::driver::{CoreParts, RenderMetrics};

/// The most requests that get a copy of one rendering.
const TOKENS_PER_RENDERING_MAX: usize = 16;

/// The scrapes of one core.
pub(crate) struct Scrapes {
    renderer: OptionalWorker<Renderer>,
    waiting: BTreeSet<u64>,
    is_rendering: bool,
}

impl Scrapes {
    pub fn new(parts: &CoreParts) -> Scrapes {
        let renderer = OptionalWorker::new(Renderer {
            mesh: Arc::clone(&parts.mesh),
            keyspace_cores: parts.keyspace_cores.clone(),
            render: Arc::clone(&parts.render_metrics),
            has_groups: parts.groups_directory.is_some(),
        });
        Scrapes { renderer, waiting: BTreeSet::new(), is_rendering: false }
    }

    pub fn submit(&mut self, token: u64, waker: &Waker) -> Result<(), Fault> {
        self.waiting.insert(token);
        self.render_next(waker)
    }

    /// Appends the responses of a rendering that has ended.
    pub fn collect(&mut self, inputs: &mut Vec<Input>, waker: &Waker) -> Result<(), Fault> {
        let Some(responses) = self.renderer.report()? else { return Ok(()) };
        inputs.extend(responses);
        self.is_rendering = false;
        self.render_next(waker)
    }

    fn render_next(&mut self, waker: &Waker) -> Result<(), Fault> {
        if self.is_rendering || self.waiting.is_empty() {
            return Ok(());
        }
        self.is_rendering = true;
        let tokens = std::iter::from_fn(|| self.waiting.pop_first()).take(TOKENS_PER_RENDERING_MAX);
        self.renderer.submit(tokens.collect(), waker)
    }
}

/// Renders the metrics of a core's keyspace, with those of the member's hosted groups if that is the
/// default keyspace.
#[derive(Clone)]
struct Renderer {
    mesh: Arc<Mesh>,
    keyspace_cores: Vec<CoreId>,
    render: Arc<RenderMetrics>,
    has_groups: bool,
}

impl Worker for Renderer {
    type Job = Vec<u64>;
    type Report = Vec<Input>;
    const NAME: &'static str = "metrics";

    fn work(&mut self, tokens: Vec<u64>) -> Result<Option<Vec<Input>>, Fault> {
        let mut cores = self.mesh.copy_counters(&self.keyspace_cores);
        let groups = self.mesh.groups_of(&self.keyspace_cores);
        hosted::add_to_totals(&mut cores[0], &groups);
        let mut text = (self.render)(&cores);
        if self.has_groups {
            text.extend_from_slice(cores::render(self.mesh.counters()).as_bytes());
            text.extend_from_slice(hosted::render(&groups).as_bytes());
            text.extend_from_slice(states::render(&self.mesh.states()).as_bytes());
        }
        let respond = |token| Input::MetricsRead { token, text: text.clone() };
        Ok(Some(tokens.into_iter().map(respond).collect()))
    }
}
