//! Validates individual flags and small groups of related flags.
//!
//! Where etcd rejects the same value, the error has etcd's text.
//!
//! Source: etcd's `server/embed/config.go`, `Config.Validate`.

use std::path::PathBuf;
use std::time::Duration;

use engine::wal::limits::ENTRY_DATA_BYTES_MAX;
use net::http2::Limits;
use shard::config::AutoCompaction;

use super::flags::{self, Support};
use super::values::{Values, parse_switch};
use super::{ClusterState, ConfigError, duration, url};
use crate::driver::wal::faults::WalFaults;

/// Warns about each ignored flag that is set, and fails on a refused one.
///
/// Returns the error for a flag that is refused only at bootstrap, if one is set.
pub(super) fn check_support(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<Option<ConfigError>, ConfigError> {
    let mut bootstrap_refusal = values.bootstrap_refusal.clone();
    for (name, value, _) in values.iter() {
        let flag = flags::find(name).expect("every value belongs to a flag in the table");
        let is_switch = flag.syntax == flags::Syntax::Switch;
        let is_harmless = value == flag.default
            || value.is_empty()
            || (is_switch && parse_switch(name, value) == parse_switch(name, flag.default))
            || (flag.syntax == flags::Syntax::Duration && is_equal_duration(value, flag.default));
        match flag.support() {
            _ if is_harmless => {}
            Support::Implemented | Support::Redundant | Support::TestOnly => {}
            Support::Ignored => {
                warnings.push(format!("--{name}={value} has no effect in corestone"));
            }
            Support::Refused => return Err(ConfigError::refused(name, value)),
            Support::RefusedAtBootstrap => {
                bootstrap_refusal.get_or_insert_with(|| ConfigError::refused(name, value));
            }
        }
    }
    check_one_of(values, "logger", &["zap"])?;
    check_one_of(values, "v2-deprecation", &["write-only", "write-only-drop-data", "gone"])?;
    Ok(bootstrap_refusal)
}

fn is_equal_duration(one: &str, other: &str) -> bool {
    duration::parse_us(one).is_some_and(|us| Some(us) == duration::parse_us(other))
}

/// Validates the feature gates and returns whether `InitialCorruptCheck` is on. No other gate
/// changes the member's behaviour.
pub(super) fn check_gates(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<bool, ConfigError> {
    let mut has_initial_corrupt_check = false;
    let mut gates = values.gates.clone();
    for pair in url::split(values.text("feature-gates")) {
        let (gate, enabled) = pair.split_once('=').ok_or_else(|| {
            ConfigError::Invalid(format!("missing bool value for feature gate {pair}"))
        })?;
        gates.push((gate.to_owned(), parse_switch("feature-gates", enabled)?));
    }
    for (gate, is_on) in gates {
        match gate.as_str() {
            "InitialCorruptCheck" => has_initial_corrupt_check = is_on,
            // Members always compare their stores at every checkpoint.
            "CompactHashCheck" => {}
            other if flags::IGNORED_GATES.contains(&other) => {
                warnings.push(format!("feature gate {gate}={is_on} has no effect in corestone"));
            }
            _ => return Err(ConfigError::Invalid(format!("unrecognized feature gate: {gate}"))),
        }
    }
    Ok(has_initial_corrupt_check)
}

pub(super) fn check_intervals(values: &Values) -> Result<(u64, u64), ConfigError> {
    let heartbeat = number(values, "heartbeat-interval", i64::MIN, i64::MAX)?;
    let election = number(values, "election-timeout", i64::MIN, i64::MAX)?;
    let error = if heartbeat <= 0 {
        format!("--heartbeat-interval must be >0 (set to {heartbeat}ms)")
    } else if election <= 0 {
        format!("--election-timeout must be >0 (set to {election}ms)")
    } else if election / 5 < heartbeat {
        format!(
            "--election-timeout[{election}ms] should be at least as 5 times as \
             --heartbeat-interval[{heartbeat}ms]"
        )
    } else if ELECTION_TIMEOUT_MS_MAX < election {
        format!(
            "--election-timeout[{election}ms] is too long, and should be set less than \
             {ELECTION_TIMEOUT_MS_MAX}ms"
        )
    } else {
        return Ok((heartbeat as u64, election as u64));
    };
    Err(ConfigError::Invalid(error))
}

pub(super) fn check_wal_faults(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<Option<WalFaults>, ConfigError> {
    let delay_ms = number(values, "test-wal-sync-delay-ms", 0, TEST_DELAY_MS_MAX)? as u64;
    let hang_file = values.text("test-wal-hang-file");
    if delay_ms == 0 && hang_file.is_empty() {
        return Ok(None);
    }
    warnings.push("test flags are delaying WAL writes; do not use them in production".to_owned());
    Ok(Some(WalFaults {
        sync_delay: Duration::from_millis(delay_ms),
        hang_file: (!hang_file.is_empty()).then(|| PathBuf::from(hang_file)),
    }))
}

pub(super) fn check_cluster_state(values: &Values) -> Result<ClusterState, ConfigError> {
    match values.text("initial-cluster-state") {
        "new" => Ok(ClusterState::New),
        "existing" => Ok(ClusterState::Existing),
        other => Err(ConfigError::Usage(format!(
            "invalid value {other:?} for flag -initial-cluster-state: invalid value"
        ))),
    }
}

pub(super) fn check_auto_compaction(values: &Values) -> Result<AutoCompaction, ConfigError> {
    let text = values.text("auto-compaction-retention");
    let failed =
        || ConfigError::Invalid(format!("failed to parse --auto-compaction-retention: {text:?}"));
    match values.text("auto-compaction-mode") {
        "periodic" => {
            let retention_us = match text.parse::<u64>() {
                Ok(hours) => hours.checked_mul(3_600_000_000).ok_or_else(failed)?,
                Err(_) => duration::parse_us(text).ok_or_else(failed)?,
            };
            Ok(match retention_us {
                0 => AutoCompaction::Off,
                retention_us => AutoCompaction::Periodic { retention_us },
            })
        }
        "revision" => match text.parse::<i64>().map_err(|_| failed())? {
            retention if retention < 0 => Err(failed()),
            0 => Ok(AutoCompaction::Off),
            retention => Ok(AutoCompaction::Revision { retention }),
        },
        other => Err(ConfigError::Invalid(format!("unknown auto-compaction-mode {other:?}"))),
    }
}

/// Reads the stream limit and the keep-alive settings. As in etcd, 0 selects gRPC's own default.
pub(super) fn check_http2(values: &Values) -> Result<Limits, ConfigError> {
    let limits = Limits::default();
    let ms = |name: &str, default_ms: u64| match parse_duration(values, name)? {
        0 => Ok(default_ms),
        us => Ok(us.div_ceil(1_000)),
    };
    let streams_max = match number(values, "max-concurrent-streams", 0, u32::MAX.into())? {
        0 => u32::MAX,
        streams_max => streams_max as u32,
    };
    Ok(Limits {
        streams_max,
        client_ping_interval_ms_min: ms("grpc-keepalive-min-time", CLIENT_PING_MS_MIN_DEFAULT)?,
        keep_alive_interval_ms: ms("grpc-keepalive-interval", limits.keep_alive_interval_ms)?,
        keep_alive_timeout_ms: ms("grpc-keepalive-timeout", limits.keep_alive_timeout_ms)?,
        ..limits
    })
}

/// gRPC's default for the minimum interval between client pings.
const CLIENT_PING_MS_MIN_DEFAULT: u64 = 300_000;

pub(super) fn check_progress_interval(values: &Values) -> Result<u64, ConfigError> {
    let flag = "watch-progress-notify-interval";
    match parse_duration(values, flag)? {
        0 => Ok(WATCH_PROGRESS_US_DEFAULT),
        us if us < WATCH_PROGRESS_US_MIN => Err(ConfigError::Invalid(format!(
            "--{flag}={} must be at least 100ms",
            values.text(flag)
        ))),
        us => Ok(us),
    }
}

/// Reads a list of what is allowed. Returns an empty list if everything is.
pub(super) fn allow_list(values: &Values, name: &str) -> Vec<String> {
    let mut list = url::split(values.text(name));
    if list.iter().any(|item| item == "*") {
        return Vec::new();
    }
    list.sort();
    list.dedup();
    list
}

pub(super) fn check_one_of(
    values: &Values,
    name: &str,
    choices: &[&str],
) -> Result<String, ConfigError> {
    let text = values.text(name);
    if choices.contains(&text) {
        return Ok(text.to_owned());
    }
    Err(ConfigError::Invalid(format!("--{name}={text} must be one of {}", choices.join(", "))))
}

/// Reads `--max-request-bytes` and warns above 10 MiB, as etcd does. Unlike etcd, caps the value at
/// what fits in a log entry.
pub(super) fn max_request_bytes(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<usize, ConfigError> {
    let requested = number(values, "max-request-bytes", 1, i32::MAX as i64)? as usize;
    if 10 << 20 < requested {
        warnings
            .push(format!("exceeded recommended request limit: --max-request-bytes={requested}"));
    }
    if REQUEST_BYTES_MAX < requested {
        warnings.push(format!(
            "--max-request-bytes={requested} is above the supported maximum: requests larger than \
             {REQUEST_BYTES_MAX} bytes are refused"
        ));
    }
    Ok(requested.min(REQUEST_BYTES_MAX))
}

/// Half the largest log entry, because encoding a request as an entry at most doubles its size.
const REQUEST_BYTES_MAX: usize = ENTRY_DATA_BYTES_MAX / 2;

/// Parses a flag's value as a duration, in microseconds.
pub(super) fn parse_duration(values: &Values, name: &str) -> Result<u64, ConfigError> {
    let text = values.text(name);
    duration::parse_us(text).ok_or_else(|| parse_error(text, name))
}

fn parse_error(text: &str, name: &str) -> ConfigError {
    ConfigError::Usage(format!("invalid value {text:?} for flag -{name}: parse error"))
}

pub(super) fn number(values: &Values, name: &str, min: i64, max: i64) -> Result<i64, ConfigError> {
    let text = values.text(name);
    let parsed = text.parse::<i64>().map_err(|_| parse_error(text, name))?;
    if parsed < min || max < parsed {
        return Err(ConfigError::Invalid(format!("--{name}={text} must be in {min}..={max}")));
    }
    Ok(parsed)
}

const ELECTION_TIMEOUT_MS_MAX: i64 = 50_000;
const WATCH_PROGRESS_US_DEFAULT: u64 = 600_000_000;
const WATCH_PROGRESS_US_MIN: u64 = 100_000;
const TEST_DELAY_MS_MAX: i64 = 60_000;
