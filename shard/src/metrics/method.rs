//! Records metrics for each gRPC method: calls, messages, status codes and latency. Requests that
//! use corestone's own binary protocol instead of gRPC are not counted here.
//!
//! Invariants:
//! - The counters of a method are adjacent in the thread's array of metric counters, and the
//!   methods are in ID order.
//! - Metric names, labels and histogram buckets are the same as in etcd.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::begin_family;
use crate::metrics::counters::Counters;
use crate::metrics::histogram::{self, Unit};

/// gRPC status codes, 0 to 16.
const CODES: usize = 17;
/// The names of the gRPC codes, spelled as gRPC's Prometheus libraries spell them.
const CODE_NAMES: [&str; CODES] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Bucket bounds of `grpc_server_handling_seconds` in microseconds, as in gRPC's Prometheus
/// libraries.
const HANDLING_US: [u64; 11] = [
    5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000,
    10_000_000,
];
/// Bucket bounds of `etcd_server_request_duration_seconds` in microseconds, as in etcd.
const REQUEST_US: [u64; 14] = {
    let mut bounds = [1_000; 14];
    let mut slot = 1;
    while slot < bounds.len() {
        bounds[slot] = 2 * bounds[slot - 1];
        slot += 1;
    }
    bounds
};

/// Offsets in a method's block. The block holds calls started, messages received, messages sent,
/// one counter per status code, and three histograms.
const CODES_AT: usize = 3;
const HANDLING_AT: usize = CODES_AT + CODES;
const SUCCEEDED_AT: usize = HANDLING_AT + HANDLING_US.len() + 2;
const FAILED_AT: usize = SUCCEEDED_AT + REQUEST_US.len() + 2;
/// The number of counters per method.
pub(crate) const PER_METHOD: usize = FAILED_AT + REQUEST_US.len() + 2;

/// The labels that identify a gRPC method in metrics.
#[derive(Clone, Copy, Debug)]
pub struct MethodLabels {
    /// `unary`, `server_stream` or `bidi_stream`.
    pub grpc_type: &'static str,
    /// Full service name.
    pub service: &'static str,
    /// Method name.
    pub method: &'static str,
}

impl MethodLabels {
    fn text(&self) -> String {
        let MethodLabels { grpc_type, service, method } = self;
        format!("grpc_method=\"{method}\",grpc_service=\"{service}\",grpc_type=\"{grpc_type}\"")
    }

    /// The `type` label in `etcd_server_request_duration_seconds`, or `None` if etcd does not
    /// report this method there.
    fn request_type(&self) -> Option<&'static str> {
        match self.method {
            "Compact" => Some("Compaction"),
            "Add" | "Append" | "Claim" | "PutWithTTL" => Some("Txn"),
            "List" if self.service == "corestonepb.Coordination" => Some("Range"),
            "Range" | "Put" | "DeleteRange" | "Txn" | "LeaseGrant" | "LeaseRevoke" => {
                Some(self.method)
            }
            _ => None,
        }
    }
}

/// One method's block of counters.
pub(crate) struct MethodCounters<'a> {
    counters: &'a Counters,
    start: usize,
}

impl<'a> MethodCounters<'a> {
    /// The block of method `slot` in the table that begins at index `start`.
    pub fn new(counters: &'a Counters, start: usize, slot: usize) -> MethodCounters<'a> {
        let start = start + slot * PER_METHOD;
        assert!(start + PER_METHOD <= counters.count());
        MethodCounters { counters, start }
    }

    /// Adds buffered counts to the shared counters.
    pub fn add_tally(&self, tally: &Tally) {
        self.counters.add(self.start, tally.started);
        self.counters.add(self.start + 1, tally.received);
        self.counters.add(self.start + 2, tally.sent);
    }

    /// Records that a call ended with `code` after `spent_us`.
    pub fn handled(&self, code: u32, spent_us: u64) {
        let code = (code as usize).min(CODES - 1);
        self.counters.add(self.start + CODES_AT + code, 1);
        self.observe(HANDLING_AT, &HANDLING_US, spent_us);
        self.observe(if code == 0 { SUCCEEDED_AT } else { FAILED_AT }, &REQUEST_US, spent_us);
    }

    fn observe(&self, at: usize, bounds_us: &[u64], us: u64) {
        histogram::observe(self.counters, self.start + at, bounds_us.iter().copied(), us, 1);
    }
}

/// Counts for one method that have not been added to the shared counters yet. Consecutive calls
/// usually have the same method, and counting here costs a single addition.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    /// The index of the method.
    pub slot: usize,
    /// Calls started.
    pub started: u64,
    /// Messages received.
    pub received: u64,
    /// Messages sent.
    pub sent: u64,
}

impl Tally {
    /// Whether all counts are zero.
    pub fn is_empty(&self) -> bool {
        self.started + self.received + self.sent == 0
    }
}

/// Appends the metrics of all methods to `text`, summed over the tables of all cores.
pub(crate) fn render(text: &mut String, tables: &[&[u64]], methods: &[MethodLabels]) {
    let counter = |slot: usize, offset: usize| {
        let at = slot * PER_METHOD + offset;
        tables.iter().map(|counters| counters[at]).sum::<u64>()
    };
    let families = [
        ("grpc_server_started_total", "RPCs started."),
        ("grpc_server_msg_received_total", "Request messages received."),
        ("grpc_server_msg_sent_total", "Response messages sent."),
    ];
    for (offset, (name, help)) in families.iter().enumerate() {
        begin_family(text, name, "counter", help);
        for (slot, method) in methods.iter().enumerate() {
            let _ = writeln!(text, "{name}{{{}}} {}", method.text(), counter(slot, offset));
        }
    }
    // Codes that never occurred are rendered as zero, because `rate()` needs a first sample.
    let name = "grpc_server_handled_total";
    begin_family(text, name, "counter", "RPCs completed, by status code.");
    for (slot, method) in methods.iter().enumerate() {
        let labels = method.text();
        for (code, code_name) in CODE_NAMES.iter().enumerate() {
            let value = counter(slot, CODES_AT + code);
            let _ = writeln!(text, "{name}{{grpc_code=\"{code_name}\",{labels}}} {value}");
        }
    }
    let name = "grpc_server_handling_seconds";
    let help = "The duration of RPCs, except Lock and Campaign, which wait for other clients.";
    begin_family(text, name, "histogram", help);
    for (slot, method) in methods.iter().enumerate() {
        // etcd's alert for slow RPCs would take a contended lock for a slow member.
        if matches!(method.method, "Lock" | "Campaign") {
            continue;
        }
        let counter = |offset| counter(slot, HANDLING_AT + offset);
        render_observed(text, name, &method.text(), &HANDLING_US, counter);
    }
    let name = "etcd_server_request_duration_seconds";
    let help = "The duration of key-value requests, lease grants and lease revocations.";
    begin_family(text, name, "histogram", help);
    let mut slots_by_type = BTreeMap::<_, Vec<_>>::new();
    for (slot, method) in methods.iter().enumerate() {
        if let Some(request_type) = method.request_type() {
            slots_by_type.entry(request_type).or_default().push(slot);
        }
    }
    for (request_type, slots) in slots_by_type {
        for (at, is_success) in [(SUCCEEDED_AT, true), (FAILED_AT, false)] {
            let labels = format!("success=\"{is_success}\",type=\"{request_type}\"");
            let sum = |offset| slots.iter().map(|slot| counter(*slot, at + offset)).sum();
            render_observed(text, name, &labels, &REQUEST_US, sum);
        }
    }
}

/// Renders a histogram unless it is empty. Most methods are never called.
fn render_observed(
    text: &mut String,
    name: &str,
    labels: &str,
    bounds_us: &[u64],
    counter: impl Fn(usize) -> u64,
) {
    if (0..=bounds_us.len()).any(|bucket| counter(bucket) != 0) {
        histogram::render(text, name, labels, Unit::Seconds, bounds_us.iter().copied(), counter);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const METHODS: [MethodLabels; 4] = [
        MethodLabels { grpc_type: "unary", service: "etcdserverpb.KV", method: "Compact" },
        MethodLabels { grpc_type: "unary", service: "etcdserverpb.KV", method: "Put" },
        MethodLabels { grpc_type: "unary", service: "etcdserverpb.KV", method: "Txn" },
        MethodLabels { grpc_type: "unary", service: "corestonepb.Coordination", method: "Txn" },
    ];

    fn rendered(count: impl Fn(&Counters)) -> String {
        let counters = Counters::new(3 + METHODS.len() * PER_METHOD);
        count(&counters);
        let (mut text, copied) = (String::new(), counters.snapshot());
        // Two cores with the same counts.
        render(&mut text, &[&copied[3..], &copied[3..]], &METHODS);
        text
    }

    #[test]
    fn calls_are_counted_by_code_and_unused_codes_show_zero() {
        let text = rendered(|counters| MethodCounters::new(counters, 3, 1).handled(5, 10));
        let put = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
        let name = "grpc_server_handled_total";
        assert!(text.contains(&format!("{name}{{grpc_code=\"NotFound\",{put}}} 2\n")), "{text}");
        assert!(text.contains(&format!("{name}{{grpc_code=\"Unavailable\",{put}}} 0\n")));
    }

    #[test]
    fn methods_of_one_request_type_share_a_series() {
        let text = rendered(|counters| {
            (2..4).for_each(|slot| MethodCounters::new(counters, 3, slot).handled(0, 10));
        });
        let name = "etcd_server_request_duration_seconds_count";
        let lines: Vec<_> = text.lines().filter(|line| line.starts_with(name)).collect();
        assert_eq!(lines, [format!("{name}{{success=\"true\",type=\"Txn\"}} 4")]);
    }

    #[test]
    fn a_tally_is_added_to_the_counters() {
        let text = rendered(|counters| {
            let tally = Tally { slot: 1, started: 3, received: 4, sent: 5 };
            MethodCounters::new(counters, 3, 1).add_tally(&tally);
        });
        for (name, count) in [("started", 6), ("msg_received", 8), ("msg_sent", 10)] {
            let line = format!("grpc_server_{name}_total{{{}}} {count}\n", METHODS[1].text());
            assert!(text.contains(&line), "{line} in {text}");
        }
    }

    #[test]
    fn latencies_use_the_buckets_that_dashboards_expect() {
        let text = rendered(|counters| {
            let compact = MethodCounters::new(counters, 3, 0);
            compact.handled(0, 4_000);
            compact.handled(0, 30_000);
            compact.handled(14, 60_000_000);
        });
        let labels = METHODS[0].text();
        let name = "grpc_server_handling_seconds";
        for (le, count) in [("0.005", 2), ("0.025", 2), ("0.05", 4), ("10", 4), ("+Inf", 6)] {
            let line = format!("{name}_bucket{{{labels},le=\"{le}\"}} {count}\n");
            assert!(text.contains(&line), "{line} in {text}");
        }
        let name = "etcd_server_request_duration_seconds";
        let (done, failed) = ("success=\"true\"", "success=\"false\"");
        let compaction = "type=\"Compaction\"";
        for line in [
            format!("{name}_bucket{{{done},{compaction},le=\"0.004\"}} 2\n"),
            format!("{name}_sum{{{done},{compaction}}} 0.068\n"),
            format!("{name}_bucket{{{failed},{compaction},le=\"8.192\"}} 0\n"),
            format!("{name}_count{{{failed},{compaction}}} 2\n"),
        ] {
            assert!(text.contains(&line), "{line} in {text}");
        }
        assert!(!text.contains("type=\"Put\""), "no put was recorded");
    }
}
