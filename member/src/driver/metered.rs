//! Adapts the shard (the server's deterministic state machine) to the event loop, and supplies the
//! parts of its metrics that need a clock or the operating system.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::keyspace::HostedId;
use engine::page::map::PageMap;
use shard::effect::Effects;
use shard::input::{CoreId, Input};
use shard::metrics::counters::Counters;
use shard::metrics::hosted::GroupMetrics;
use shard::metrics::process::render_audit_drops;
use shard::metrics::states::StateGauge;
use shard::metrics::{Histogram, Identity, render};
use shard::{Shard, method_labels};

use super::checkup::Mailbox;
use super::clock::Clock;
use super::pages::page_file::PageFileMap;
use super::{Program, RenderMetrics};
use crate::base::machine;
use crate::driver::audit::AuditLog;

/// A shard whose steps are timed.
pub struct ShardProgram {
    /// The shard.
    pub shard: Shard,
    /// The clock that gives the shard its time.
    pub clock: Clock,
    /// Present on core 0.
    pub checkups: Option<Mailbox>,
}

impl Program for ShardProgram {
    fn step(&mut self, now_us: u64, inputs: &mut Vec<Input>, effects: &mut Effects) {
        self.shard.step(now_us, inputs, effects);
        self.shard.observe_step_us(self.clock.now_us() - now_us);
        if let Some(checkups) = &self.checkups
            && let Some(request) = self.shard.take_checkup_request()
        {
            checkups.request(request);
        }
    }

    fn gather(&mut self, inputs: &mut Vec<Input>) {
        let report = self.checkups.as_ref().and_then(Mailbox::take_report);
        inputs.extend(report.map(|report| Input::CheckedUp(Box::new(report))));
    }

    fn counters(&self) -> &Counters {
        self.shard.metrics().counters()
    }

    fn observe(&self, histogram: Histogram, took: Duration) {
        self.shard.metrics().observe(histogram, took.as_micros() as u64);
    }

    fn observe_awake_us(&mut self, began_us: u64, us: u64) {
        self.shard.observe_awake_us(began_us, us);
    }

    fn is_core_busy(&self, core: CoreId, now_us: u64) -> bool {
        self.shard.is_core_busy(core, now_us)
    }

    fn on_store_opened(&mut self, group: HostedId, map: PageFileMap, meta: [Option<Vec<u8>>; 2]) {
        self.shard.on_store_opened(group, Box::new(map), meta);
    }

    fn on_store_refused(&mut self, group: HostedId) {
        self.shard.on_store_refused(group);
    }

    fn take_hosted_metrics(&mut self) -> Option<Vec<GroupMetrics>> {
        self.shard.take_hosted_metrics()
    }

    fn take_state_gauges(&mut self) -> Option<Vec<StateGauge>> {
        self.shard.take_state_gauges()
    }

    fn page_map(&mut self, group: Option<HostedId>) -> Option<&mut dyn PageMap> {
        match group {
            Some(group) => self.shard.hosted_page_map_mut(group),
            None => self.shard.page_map_mut(),
        }
    }
}

/// Returns the function that renders `/metrics` for this member.
pub fn metrics_renderer(
    member_id: u64,
    server_version: String,
    clock: Clock,
    audit: Option<AuditLog>,
    checkups: Mailbox,
) -> Arc<RenderMetrics> {
    let methods = method_labels();
    let unix_time_s =
        || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    let began = unix_time_s();
    Arc::new(move |cores| {
        let process = machine::process_metrics(began)
            + &render_audit_drops(audit.as_ref().map_or(0, AuditLog::dropped))
            + &checkups.metrics();
        let identity = Identity {
            member_id,
            server_version: &server_version,
            methods: &methods,
            process: &process,
            clock_origin_s: unix_time_s() - clock.now_us() as f64 / 1e6,
        };
        render(cores, &identity).into_bytes()
    })
}
