//! Validates individual flags and small groups of related flags.
//!
//! Where etcd rejects the same value, the error has etcd's text. Where etcd accepts a value that the
//! member cannot use, the nearest usable value takes its place, with a warning.
//!
//! Source: etcd's `server/embed/config.go`, `Config.Validate`.

use std::path::PathBuf;
use std::time::Duration;

use engine::wal::limits::ENTRY_DATA_BYTES_MAX;
use net::http1::Cors;
use net::http2::Limits;
use shard::config::AutoCompaction;

use super::advertised::sorted;
use super::flags::{self, Support, Syntax};
use super::values::{Values, not_a_duration, not_a_number, parse_switch};
use super::{ClusterState, duration, size};
use crate::base::config_error::ConfigError;
use crate::base::secrets;
use crate::config::WalFaults;

/// Warns about each ignored flag that is set, and fails on a refused one.
///
/// Returns the error for a flag that is refused only at bootstrap, if one is set.
pub(super) fn check_support(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<Option<ConfigError>, ConfigError> {
    let mut bootstrap_refusal = None;
    let has_members = ["initial-cluster", "discovery-srv", "discovery-endpoints"]
        .iter()
        .any(|flag| !values.text(flag).is_empty());
    for (name, value) in values.iter() {
        let flag = flags::find(name).expect("every value belongs to a flag in the table");
        let is_harmless = value == flag.default
            || value.is_empty()
            || (flag.syntax == Syntax::Duration && is_equal_duration(value, flag.default));
        let refusal = || ConfigError::Invalid(format!("--{name} is refused. {}", flag.help));
        match flag.support() {
            _ if is_harmless => {}
            Support::Implemented | Support::Redundant | Support::TestOnly => {}
            Support::Refused if matches!(value, "on" | "readonly") => return Err(refusal()),
            Support::RefusedAtBootstrap if !has_members => bootstrap_refusal = Some(refusal()),
            Support::Ignored | Support::Refused | Support::RefusedAtBootstrap => {
                let value = secrets::shown_value(name, value);
                warnings.push(format!("--{name}={value} has no effect in corestone"));
            }
        }
    }
    // etcd does not check this value in a file.
    let stages = ["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"];
    let is_known = values.list("v2-deprecation").iter().all(|it| stages.contains(&it.as_str()));
    if !is_known && !values.is_from_file("v2-deprecation") {
        check_one_of(values, "v2-deprecation", &stages)?;
    }
    Ok(bootstrap_refusal)
}

fn is_equal_duration(one: &str, other: &str) -> bool {
    duration::parse_ns(one).is_some_and(|ns| Some(ns) == duration::parse_ns(other))
}

/// Validates the feature gates and returns whether `InitialCorruptCheck` is on. No other gate
/// changes the member's behaviour.
pub(super) fn check_gates(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<bool, ConfigError> {
    let mut gates = values.gates.clone();
    for pair in super::url::split(values.text("feature-gates")) {
        let (gate, enabled) = pair.split_once('=').ok_or_else(|| {
            ConfigError::Invalid(format!("missing bool value for feature gate {pair}"))
        })?;
        gates.insert(gate.trim().to_owned(), parse_switch("feature-gates", enabled.trim())?);
    }
    for (gate, is_on) in &gates {
        match gate.as_str() {
            "InitialCorruptCheck" | "AllAlpha" => {}
            // Members always compare their stores at every checkpoint.
            "CompactHashCheck" => {}
            other if flags::IGNORED_GATES.contains(&other) => {
                warnings.push(format!("feature gate {gate}={is_on} has no effect in corestone"));
            }
            _ => return Err(ConfigError::Invalid(format!("unrecognized feature gate: {gate}"))),
        }
    }
    Ok(gates.get("InitialCorruptCheck").or(gates.get("AllAlpha")) == Some(&true))
}

/// Returns the heartbeat interval and the election timeout, in milliseconds.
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
        // etcd counts the timeout in whole heartbeat intervals.
        return Ok((heartbeat as u64, (election - election % heartbeat) as u64));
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

/// Reads the compaction policy. A setting without a sensible meaning compacts nothing, because
/// compaction cannot be undone.
pub(super) fn check_auto_compaction(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<AutoCompaction, ConfigError> {
    let mode = values.text("auto-compaction-mode");
    if !matches!(mode, "periodic" | "revision" | "") {
        return Err(ConfigError::Invalid(format!("unknown auto-compaction-mode {mode:?}")));
    }
    let text = values.text("auto-compaction-retention");
    let count = if text.is_empty() { Some(0) } else { text.parse().ok().filter(|it| 0 <= *it) };
    let amount: i64 = count.or_else(|| duration::parse_ns(text)).ok_or_else(|| {
        ConfigError::Invalid(format!(
            "failed to parse --auto-compaction-retention: {text:?}; give a number, or a duration \
             such as 30m or 7d"
        ))
    })?;
    if amount < 0 || (0 < amount && mode.is_empty()) {
        warnings.push(format!(
            "automatic compaction is off: it needs an --auto-compaction-mode and a positive \
             --auto-compaction-retention, not {mode:?} and {text:?}"
        ));
    }
    if amount <= 0 || mode.is_empty() {
        return Ok(AutoCompaction::Off);
    }
    if mode == "periodic" {
        let ns = if count.is_some() { amount.saturating_mul(3_600_000_000_000) } else { amount };
        return Ok(AutoCompaction::Periodic { retention_us: ceil_us(ns) });
    }
    if count.is_none() {
        warnings.push(format!(
            "--auto-compaction-retention={text} keeps {amount} revisions, one per nanosecond; for \
             a duration, set --auto-compaction-mode=periodic"
        ));
    }
    Ok(AutoCompaction::Revision { retention: amount })
}

/// Reads the stream limit and the keep-alive settings. As in etcd, 0 selects gRPC's own default.
pub(super) fn check_http2(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<Limits, ConfigError> {
    const INTERVAL: &str = "grpc-keepalive-interval";
    let mut limits = Limits::default();
    let ms = |name: &str| parse_duration(values, name).map(|us| us.div_ceil(1_000));
    let timeout_ms = ms("grpc-keepalive-timeout")?;
    if 0 < ms(INTERVAL)? && 0 < timeout_ms {
        limits.keep_alive_timeout_ms = timeout_ms;
        limits.keep_alive_interval_ms =
            duration_at_least(values, INTERVAL, PING_INTERVAL_US_MIN, warnings)?.div_ceil(1_000);
    }
    limits.client_ping_interval_ms_min = match ms("grpc-keepalive-min-time")? {
        0 => CLIENT_PING_MS_MIN_DEFAULT,
        ms => ms,
    };
    let streams_max = match number(values, "max-concurrent-streams", 0, u32::MAX.into())? {
        0 => u32::MAX,
        streams_max => streams_max as u32,
    };
    Ok(Limits { streams_max, ..limits })
}

/// gRPC's default for the minimum interval between client pings.
const CLIENT_PING_MS_MIN_DEFAULT: u64 = 300_000;
/// gRPC's minimum for the interval between a server's pings.
const PING_INTERVAL_US_MIN: u64 = 1_000_000;

pub(super) fn check_progress_interval(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<u64, ConfigError> {
    let flag = "watch-progress-notify-interval";
    match parse_duration(values, flag)? {
        0 => Ok(WATCH_PROGRESS_US_DEFAULT),
        _ => duration_at_least(values, flag, WATCH_PROGRESS_US_MIN, warnings),
    }
}

/// Reads the time from which a call is slow. A negative value makes every call slow.
pub(super) fn check_slow_call(values: &Values) -> Result<u64, ConfigError> {
    let flag = "warning-unary-request-duration";
    match duration::parse_ns(values.text(flag)) {
        Some(0) => Ok(SLOW_CALL_US_DEFAULT),
        _ => parse_duration(values, flag),
    }
}

/// Like etcd, falls back to the default if the cost is outside bcrypt's range.
pub(super) fn check_password_cost(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<u32, ConfigError> {
    match integer(values, "bcrypt-cost", 0, u64::MAX.into())? {
        cost @ 4..=31 => Ok(cost as u32),
        cost => {
            warnings.push(format!(
                "--bcrypt-cost={cost} is not between 4 and 31; using {PASSWORD_COST_DEFAULT}"
            ));
            Ok(PASSWORD_COST_DEFAULT)
        }
    }
}

/// Reads `--host-whitelist`. Returns an empty list if every host is allowed.
pub(super) fn allowed_hosts(values: &Values) -> Vec<String> {
    let list = sorted(super::url::split(values.text("host-whitelist")));
    if list.iter().any(|item| item == "*") { Vec::new() } else { list }
}

/// Reads `--cors`. An origin with a path, or without a scheme, is an error because no browser sends
/// one. Unlike in etcd the port is optional, because browsers omit a default port.
pub(super) fn check_origins(values: &Values) -> Result<Vec<String>, ConfigError> {
    let origins = super::url::split(values.text("cors"));
    if origins.iter().any(|origin| origin == Cors::ANY_ORIGIN) {
        return Ok(vec![Cors::ANY_ORIGIN.to_owned()]);
    }
    let origins = origins.into_iter().map(|origin| {
        match origin.split_once("://").filter(|(_, host)| !host.contains('/')) {
            Some((scheme, host)) => Ok(format!("{}://{host}", scheme.to_ascii_lowercase())),
            None => Err(ConfigError::Usage(format!(
                "invalid value {origin:?} for flag -cors: write an origin as http://HOST:PORT, \
                 without a path"
            ))),
        }
    });
    origins.collect::<Result<_, _>>().map(sorted)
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
    let bytes = capped(values, "max-request-bytes", 1, REQUEST_BYTES_MAX as u64, warnings)?;
    if 10 << 20 < bytes {
        let requested = values.text("max-request-bytes");
        warnings
            .push(format!("exceeded recommended request limit: --max-request-bytes={requested}"));
    }
    Ok(bytes as usize)
}

/// Half the largest log entry, because encoding a request as an entry at most doubles its size.
const REQUEST_BYTES_MAX: usize = ENTRY_DATA_BYTES_MAX / 2;

/// Parses a flag's value as a duration, in microseconds. A negative duration gives 0.
pub(super) fn parse_duration(values: &Values, name: &str) -> Result<u64, ConfigError> {
    let text = values.text(name);
    duration::parse_ns(text).map(ceil_us).ok_or_else(|| not_a_duration(name, text))
}

fn ceil_us(ns: i64) -> u64 {
    u64::try_from(ns).map_or(0, |ns| ns.div_ceil(1_000))
}

/// Parses a duration, and raises it to `min_us` with a warning.
fn duration_at_least(
    values: &Values,
    name: &str,
    min_us: u64,
    warnings: &mut Vec<String>,
) -> Result<u64, ConfigError> {
    let us = parse_duration(values, name)?;
    if us < min_us {
        let (text, min) = (values.text(name), duration::format_us(min_us));
        warnings.push(format!("--{name}={text} is below the minimum; using {min}"));
    }
    Ok(us.max(min_us))
}

/// Parses a number of at least `min`, and lowers it to `max` with a warning.
pub(super) fn capped(
    values: &Values,
    name: &str,
    min: u64,
    max: u64,
    warnings: &mut Vec<String>,
) -> Result<u64, ConfigError> {
    let number = integer(values, name, min.into(), u64::MAX.into())? as u64;
    if max < number {
        let max = shown_bound(name, max.into());
        warnings.push(format!("--{name}={number} is above the supported maximum; using {max}"));
    }
    Ok(number.min(max))
}

/// Parses a number, and refuses one outside `min..=max`.
pub(super) fn number(values: &Values, name: &str, min: i64, max: i64) -> Result<i64, ConfigError> {
    integer(values, name, min.into(), max.into()).map(|number| number as i64)
}

fn integer(values: &Values, name: &str, min: i128, max: i128) -> Result<i128, ConfigError> {
    let text = values.text(name);
    let parsed = text.parse().map_err(|_| not_a_number(name, text))?;
    if parsed < min || max < parsed {
        let (side, bound) = if parsed < min { ("least", min) } else { ("most", max) };
        let bound = shown_bound(name, bound);
        return Err(ConfigError::Invalid(format!("--{name}={text} must be at {side} {bound}")));
    }
    Ok(parsed)
}

fn shown_bound(name: &str, bound: i128) -> String {
    match flags::syntax_of(name) {
        Some(Syntax::Size) => size::format(bound),
        _ => bound.to_string(),
    }
}

/// bcrypt's default cost.
const PASSWORD_COST_DEFAULT: u32 = 10;
const SLOW_CALL_US_DEFAULT: u64 = 300_000;
const ELECTION_TIMEOUT_MS_MAX: i64 = 50_000;
const WATCH_PROGRESS_US_DEFAULT: u64 = 600_000_000;
const WATCH_PROGRESS_US_MIN: u64 = 100_000;
const TEST_DELAY_MS_MAX: i64 = 60_000;
