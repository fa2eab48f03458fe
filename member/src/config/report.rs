//! Lists the settings that are in effect, for one log line at startup. An operator can see there
//! how each value was read, after defaults and clamping.
//!
//! Invariants:
//! - Each field is named after its flag or feature gate, and durations are written as Go does.
//! - No field holds a secret.

use serde_json::{Value, json};
use shard::config::AutoCompaction;
use shard::limits::QUOTA_DEFAULT_BYTES;

use super::duration::format_us;
use super::{ClusterState, Settings};

/// Returns the log fields that describe `settings`.
pub fn report(settings: &Settings) -> Vec<(&'static str, Value)> {
    let ms = |ms: u64| json!(format_us(ms.saturating_mul(1_000)));
    let allowed = |list: &[String]| if list.is_empty() { json!(["*"]) } else { json!(list) };
    let (compaction_mode, retention) = match settings.auto_compaction {
        AutoCompaction::Off => ("off", json!(0)),
        AutoCompaction::Periodic { retention_us } => ("periodic", json!(format_us(retention_us))),
        AutoCompaction::Revision { retention } => ("revision", json!(retention)),
    };
    let cluster_state = match settings.cluster_state {
        ClusterState::New => "new",
        ClusterState::Existing => "existing",
    };
    let wal_directory = settings.wal_directory.as_deref().unwrap_or(&settings.data_directory);
    let quota_bytes = match settings.quota_backend_bytes {
        0 => QUOTA_DEFAULT_BYTES as i64,
        bytes => bytes,
    };
    let http2 = &settings.http2;
    vec![
        ("name", json!(settings.name)),
        ("data-dir", json!(settings.data_directory.to_string_lossy())),
        ("wal-dir", json!(wal_directory.to_string_lossy())),
        ("initial-advertise-peer-urls", json!(settings.peer_urls)),
        ("advertise-client-urls", json!(settings.client_urls)),
        ("initial-cluster-state", json!(cluster_state)),
        ("initial-cluster-token", json!(settings.cluster_token)),
        ("heartbeat-interval", ms(settings.heartbeat_interval_ms)),
        ("election-timeout", ms(settings.election_timeout_ms)),
        ("pre-vote", json!(settings.is_pre_vote)),
        ("leader-priority", json!(settings.leader_priority)),
        ("strict-reconfig-check", json!(settings.is_strict_reconfig)),
        ("max-learners", json!(settings.learners_max)),
        ("force-new-cluster", json!(settings.is_force_new_cluster)),
        ("initial-corrupt-check", json!(settings.has_initial_corrupt_check)),
        ("quota-backend-bytes", json!(quota_bytes)),
        ("memory-budget-bytes", json!(settings.memory.budget_bytes())),
        ("response-memory-bytes", json!(settings.memory.response_bytes())),
        ("scrub-bytes-per-second", json!(settings.scrub_bytes_per_s)),
        ("auto-compaction-mode", json!(compaction_mode)),
        ("auto-compaction-retention", retention),
        ("max-request-bytes", json!(settings.max_request_bytes)),
        ("max-txn-ops", json!(settings.max_txn_ops)),
        ("max-concurrent-streams", json!(http2.streams_max)),
        ("grpc-keepalive-min-time", ms(http2.client_ping_interval_ms_min)),
        ("grpc-keepalive-interval", ms(http2.keep_alive_interval_ms)),
        ("grpc-keepalive-timeout", ms(http2.keep_alive_timeout_ms)),
        ("watch-progress-notify-interval", json!(format_us(settings.watch_progress_interval_us))),
        ("warning-unary-request-duration", json!(format_us(settings.slow_call_us))),
        ("enable-grpc-gateway", json!(settings.has_gateway)),
        ("enable-console", json!(settings.has_console)),
        (
            "audit-log",
            json!(settings.audit_log.as_ref().map_or("".into(), |it| it.to_string_lossy())),
        ),
        ("cors", json!(settings.cors_origins)),
        ("host-whitelist", allowed(&settings.allowed_hosts)),
        ("socket-reuse-port", json!(settings.reuse_port)),
        ("auth-token-ttl", json!(settings.auth_token_ttl_s)),
        ("bcrypt-cost", json!(settings.password_cost)),
        ("log-level", json!(settings.log_level)),
    ]
}
