//! Reads the level, the format and the outputs of the log, with the spellings that etcd accepts.

use super::checks::check_one_of;
use super::{Values, parse_switch};
use crate::base::config_error::ConfigError;

/// Returns the name of the lowest level to log, in lower case.
pub(super) fn level(values: &Values) -> Result<String, ConfigError> {
    let text = values.text("log-level");
    let level = text.to_lowercase();
    // In etcd 3.4, --debug affects only the default logger, which is not zap.
    let is_zap = values.is_set("logger") && values.text("logger") == "zap";
    match level.as_str() {
        _ if parse_switch("debug", values.text("debug"))? && !is_zap => Ok("debug".to_owned()),
        "" => Ok("info".to_owned()),
        "warning" => Ok("warn".to_owned()),
        "debug" | "info" | "warn" | "error" | "dpanic" | "panic" | "fatal" => Ok(level),
        _ => Err(ConfigError::Invalid(format!(
            "--log-level={text} must be one of debug, info, warn, error, panic, fatal"
        ))),
    }
}

/// Returns whether lines are JSON instead of console text.
pub(super) fn is_json(values: &Values, warnings: &mut Vec<String>) -> Result<bool, ConfigError> {
    if check_one_of(values, "logger", &["zap", "capnslog"])? == "capnslog" {
        warnings.push("--logger=capnslog has no effect in corestone; use --log-format".to_owned());
    }
    Ok(values.text("log-format").is_empty()
        || check_one_of(values, "log-format", &["json", "console"])? == "json")
}

/// Returns the outputs without duplicates, and with paths instead of `file://` URLs.
pub(super) fn outputs(values: &Values) -> Vec<String> {
    let mut outputs = Vec::new();
    for output in values.list("log-outputs") {
        let path = output.strip_prefix("file://").map(|rest| rest.trim_start_matches("localhost"));
        let output = path.unwrap_or(&output).to_owned();
        // As in etcd, this output silences the others.
        if output == "/dev/null" {
            return vec![output];
        }
        if !output.is_empty() && !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    outputs
}
