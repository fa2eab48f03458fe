//! Lists the settings of etcd 3.4 to 3.7 that generated configurations draw on, with ordinary and
//! extreme values. It omits settings that need other files or servers, such as TLS and discovery.

use std::ops::RangeInclusive;

/// The values that a setting may be given.
#[derive(Clone, Copy)]
pub enum Kind {
    Switch,
    Integer(&'static [i128]),
    /// A duration from a fixed list.
    Duration,
    Text(&'static [&'static str]),
    /// Comma-separated text, which a file has as a YAML list.
    List(&'static [&'static str]),
}

use Kind::{Duration, Integer, List, Switch, Text};

const U32: i128 = u32::MAX as i128;
const I64: i128 = i64::MAX as i128;
const U64: i128 = u64::MAX as i128;
const COUNT: Kind = Integer(&[0, 1, 9, 100_000]);

/// Each setting's name, the minor releases that have it, and its values.
#[rustfmt::skip]
pub const SETTINGS: &[(&str, RangeInclusive<u64>, Kind)] = &[
    ("name", 4..=7, Text(&["m1", "Node_1.example", "no", "010", "1e3", "caf\u{e9}", "a b", "-x"])),
    ("data-dir", 4..=7, Text(&["./d", "a/b", "with space", "~", "null"])),
    ("wal-dir", 4..=7, Text(&["", "wal"])),
    ("heartbeat-interval", 4..=7, Integer(&[8, 10, 13, 20])),
    ("election-timeout", 4..=7, Integer(&[100, 128, 159, 200])),
    ("initial-cluster-token", 4..=7, Text(&["", "T", "a: b # c", "0x10", "true", "a=b,c"])),
    ("initial-cluster-state", 4..=7, Text(&["new"])),
    ("initial-cluster", 4..=7, Text(&["default=http://localhost:2380"])),
    ("quota-backend-bytes", 4..=7, Integer(&[-1, 0, 1 << 30, 8_000_000_000, 1 << 40, I64])),
    ("max-request-bytes", 4..=7, Integer(&[4096, 10 << 20, 32 << 20, 10 << 30])),
    ("max-txn-ops", 4..=7, Integer(&[0, 1, 10_000, U32, U64])),
    ("max-concurrent-streams", 4..=7, Integer(&[0, 100, 1_000, U32])),
    ("max-learners", 6..=7, Integer(&[0, 3, I64])),
    ("bcrypt-cost", 4..=7, Integer(&[0, 4, 32, U64])),
    ("auth-token-ttl", 4..=7, Integer(&[0, 600, 1 << 32])),
    ("auth-token", 4..=7, Text(&["", "simple", "simple,a=b"])),
    ("auto-compaction-mode", 4..=7, Text(&["periodic", "revision"])),
    ("auto-compaction-retention", 4..=7,
        Text(&["", "0", "1", "+2", "010", "5m", "1.5h", "1h30m", "0s", "1000", "90.5s"])),
    ("pre-vote", 4..=7, Switch),
    ("strict-reconfig-check", 4..=7, Switch),
    ("force-new-cluster", 4..=7, Switch),
    ("enable-grpc-gateway", 4..=7, Switch),
    ("enable-pprof", 4..=7, Switch),
    ("unsafe-no-fsync", 4..=7, Switch),
    ("initial-election-tick-advance", 4..=7, Switch),
    ("cors", 4..=7, Text(&["", "*", "http://b:1,https://a:2", "HTTP://A:1", "http://a:1, http://a:1"])),
    ("host-whitelist", 4..=7, Text(&["", "*", "b,a,b", "localhost,127.0.0.1", "a,*", "A.example"])),
    ("listen-metrics-urls", 4..=7, Text(&[""])),
    ("log-level", 4..=7, Text(&["", "debug", "INFO", "Info", "WARN", "warning", "dpanic"])),
    ("log-format", 6..=7, Text(&["", "json", "console"])),
    ("log-outputs", 4..=7, List(&["stderr", "stderr,stderr", "a.log,stderr", "stderr,/dev/null"])),
    ("log-rotation-config-json", 5..=7, Text(&["", "{", r#"{"MaxSize": 1}"#])),
    ("metrics", 4..=7, Text(&["", "extensive", "Basic"])),
    ("tls-min-version", 4..=7, Text(&["", "TLS1.2"])),
    ("tls-max-version", 4..=7, Text(&["", "TLS1.2", "TLS1.3"])),
    ("cipher-suites", 4..=7,
        List(&["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_128_CBC_SHA"])),
    ("self-signed-cert-validity", 5..=7, COUNT),
    ("feature-gates", 6..=7, Text(&[
        "", "InitialCorruptCheck=true", " InitialCorruptCheck = 1 ,", "AllAlpha=true", "AllBeta=F",
        "InitialCorruptCheck=false,AllAlpha=true", "LeaseCheckpoint=t,LeaseCheckpointPersist=t",
    ])),
    ("v2-deprecation", 5..=7, Text(&["write-only", "write-only-drop-data"])),
    ("v2-deprecation", 6..=7, Text(&["write-only-skip-check", "gone,write-only"])),
    ("v2-deprecation", 5..=5, Text(&["not-yet"])),
    ("snapshot-count", 4..=7, COUNT),
    ("max-wals", 4..=7, COUNT),
    ("max-snapshots", 4..=7, COUNT),
    ("backend-batch-limit", 4..=7, COUNT),
    ("backend-bbolt-freelist-type", 5..=7, Text(&["", "array", "other"])),
    ("compaction-batch-limit", 6..=7, COUNT),
    ("grpc-keepalive-min-time", 4..=7, Duration),
    ("grpc-keepalive-interval", 4..=7, Duration),
    ("grpc-keepalive-timeout", 4..=7, Duration),
    ("watch-progress-notify-interval", 6..=7, Duration),
    ("warning-unary-request-duration", 6..=7, Duration),
    ("warning-apply-duration", 6..=7, Duration),
    ("compaction-sleep-interval", 6..=7, Duration),
    ("discovery-dial-timeout", 6..=7, Duration),
    ("raft-read-timeout", 5..=7, Duration),
    ("discovery-srv-name", 4..=7, Text(&[""])),
    ("discovery-fallback", 4..=7, Text(&["exit"])),
    ("discovery-fallback", 4..=5, Text(&["proxy"])),
    ("discovery", 4..=6, Text(&[""])),
    ("enable-v2", 4..=5, Switch),
    ("proxy", 4..=5, Text(&["off"])),
    ("proxy-dial-timeout", 4..=5, COUNT),
    ("log-package-levels", 4..=4, Text(&["", "etcdmain=DEBUG"])),
    ("debug", 4..=4, Switch),
    ("experimental-initial-corrupt-check", 4..=6, Switch),
    ("experimental-enable-lease-checkpoint", 4..=6, Switch),
    ("experimental-txn-mode-write-with-shared-buffer", 5..=6, Switch),
    ("experimental-stop-grpc-service-on-defrag", 5..=6, Switch),
    ("experimental-compact-hash-check-enabled", 5..=6, Switch),
    ("experimental-distributed-tracing-sampling-rate", 5..=6, COUNT),
    ("experimental-compaction-batch-limit", 4..=6, COUNT),
    ("experimental-watch-progress-notify-interval", 4..=6, Duration),
    ("experimental-warning-apply-duration", 4..=6, Duration),
];

/// Durations in Go's syntax, and in nanoseconds.
pub const DURATIONS: &[(&str, i128)] = &[
    ("0", 0),
    ("-0s", 0),
    ("1ns", 1),
    ("50\u{b5}s", 50_000),
    ("+.05s", 50_000_000),
    ("5s", 5_000_000_000),
    ("-1m", -60_000_000_000),
    ("1h0.5m", 3_630_000_000_000),
    ("2562047h", 2_562_047 * 3_600_000_000_000),
];

/// Values with which neither etcd 3.7 nor corestone starts, in the syntax of both a flag and a file.
pub const INVALID: &[(&str, &str)] = &[
    ("heartbeat-interval", "0"),
    ("heartbeat-interval", "1000"),
    ("heartbeat-interval", "10ms"),
    ("election-timeout", "50001"),
    ("max-txn-ops", "-1"),
    ("max-txn-ops", "1.5"),
    ("max-concurrent-streams", "4294967296"),
    ("quota-backend-bytes", "8gigs"),
    ("quota-backend-bytes", "9223372036854775808"),
    ("pre-vote", "maybe"),
    ("grpc-keepalive-timeout", "1M"),
    ("auto-compaction-mode", "Periodic"),
    ("auto-compaction-retention", "1M"),
    ("auto-compaction-retention", "-1"),
    ("initial-cluster-state", "NEW"),
    ("log-level", "verbose"),
    ("logger", "other"),
    ("tls-min-version", "TLS1.1"),
    ("auth-token", "other"),
    ("cors", "example.com"),
    ("listen-peer-urls", "127.0.0.1"),
    ("advertise-client-urls", "http://localhost"),
];
