//! The metrics `corestone_keyspace_state` and `corestone_keyspace_core`, which show the member's summary:
//! one series for every Raft group that the member should host, whether or not it runs.

use std::fmt::Write;
use std::sync::Arc;

use net::etcd::proto::corestonepb::group_summary::State;

use super::begin_family;
use super::counters::Counters;
use super::refusals::{self, Refusals};
use crate::ids::CoreId;

/// The state of one group, which any thread may read. Clones share the value.
#[derive(Clone, Debug)]
pub struct StateGauge {
    labels: Arc<str>,
    core: CoreId,
    state: Counters,
    /// The group's refusals, if it has a policy. They are rendered with the same labels.
    pub refusals: Option<Refusals>,
}

impl StateGauge {
    /// The gauge of a group that is catching up.
    pub fn new(keyspace: &str, shard: u16, core: CoreId) -> StateGauge {
        let labels = format!("keyspace=\"{}\",shard=\"{shard}\"", keyspace.escape_default());
        StateGauge { labels: labels.into(), core, state: Counters::new(1), refusals: None }
    }

    pub(crate) fn set(&self, state: State) {
        self.state.set(0, state as u64);
    }
}

/// Renders the gauges in the Prometheus text format.
pub fn render(gauges: &[StateGauge]) -> String {
    let name = "corestone_keyspace_state";
    let help = "1 for the state of each group, including the default and the fixed keyspaces: running, \
                catching_up, no_quorum, alarmed or failed.";
    let mut text = String::new();
    begin_family(&mut text, name, "gauge", help);
    for StateGauge { labels, state, .. } in gauges {
        let state = State::try_from(state.get(0) as i32).expect("only states are stored");
        let state = state.as_str_name().to_ascii_lowercase();
        let _ = writeln!(text, "{name}{{{labels},state=\"{state}\"}} 1");
    }
    let (name, help) =
        ("corestone_keyspace_core", "1 for the core that runs each group on this member.");
    begin_family(&mut text, name, "gauge", help);
    for StateGauge { labels, core, .. } in gauges {
        let _ = writeln!(text, "{name}{{core=\"{}\",{labels}}} 1", core.0);
    }
    text + &refusals::render(
        gauges.iter().filter_map(|it| Some((&*it.labels, it.refusals.as_ref()?))),
    )
}
