//! Parses `--enable-log-rotation` and `--log-rotation-config-json`, with etcd's error texts.

use std::time::Duration;

use serde::Deserialize;

use super::{Values, parse_switch};
use crate::base::config_error::ConfigError;
use crate::base::log_file::Rotation;

/// The value of `--log-rotation-config-json`. Missing keys are 0 or false; unknown keys are
/// ignored. A negative number means the same as 0.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RotationJson {
    /// Largest file size in MiB; 0 selects the default.
    maxsize: i64,
    /// Days to keep a rotated file; 0 means no limit.
    maxage: i64,
    maxbackups: i64,
    localtime: bool,
    compress: bool,
}

/// Returns the rotation settings, or `None` if rotation is off. Rotation requires one file among
/// `outputs`, but like etcd this tolerates the journal or several streams without one.
pub(super) fn check(
    values: &Values,
    outputs: &[String],
    warnings: &mut Vec<String>,
) -> Result<Option<Rotation>, ConfigError> {
    if !parse_switch("enable-log-rotation", values.text("enable-log-rotation"))? {
        return Ok(None);
    }
    let is_file = |output: &&String| !STREAM_OUTPUTS.contains(&output.as_str());
    let files = outputs.iter().filter(is_file).count();
    if files == 0 && (1 < outputs.len() || outputs == ["systemd/journal"]) {
        warnings.push("--enable-log-rotation has no effect: no log output is a file".to_owned());
        return Ok(None);
    }
    if files != 1 {
        let reason =
            "--log-outputs requires a single file path when --log-rotate-config-json is defined";
        return Err(ConfigError::Invalid(reason.to_owned()));
    }
    let config = parse(values.text("log-rotation-config-json"))
        .map_err(|error| ConfigError::Invalid(format!("invalid log rotation config: {error}")))?;
    for (name, is_enabled) in [("compress", config.compress), ("localtime", config.localtime)] {
        if is_enabled {
            warnings.push(format!("--log-rotation-config-json: {name} has no effect in corestone"));
        }
    }
    let bounded = |number: i64| number.clamp(0, u32::MAX.into()) as u64;
    let size_mib = if config.maxsize <= 0 { SIZE_MIB_DEFAULT } else { bounded(config.maxsize) };
    Ok(Some(Rotation {
        size_bytes_max: size_mib << 20,
        backups_max: bounded(config.maxbackups) as usize,
        age_max: Duration::from_secs(bounded(config.maxage) * 24 * 3600),
    }))
}

/// Parses the JSON as Go does: keys match in any letter case, and null is the same as absent.
fn parse(text: &str) -> serde_json::Result<RotationJson> {
    let object: Option<serde_json::Map<_, _>> = serde_json::from_str(text)?;
    let pairs = object.into_iter().flatten().filter(|(_, value)| !value.is_null());
    serde_json::from_value(pairs.map(|(key, value)| (key.to_lowercase(), value)).collect())
}

/// Values of `--log-outputs` that are not file paths.
const STREAM_OUTPUTS: [&str; 4] = ["default", "stderr", "stdout", "systemd/journal"];
const SIZE_MIB_DEFAULT: u64 = 100;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Invocation, Settings, read};

    fn settings(flags: &[&str]) -> Result<Settings, String> {
        let flags: Vec<_> = flags.iter().map(|flag| format!("--{flag}")).collect();
        match read(&flags, &[]) {
            Ok(Invocation::Run(values)) => {
                Settings::check(values).map_err(|error| error.to_string())
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn rotation_needs_one_file_and_follows_the_json_settings() {
        const ON: &str = "enable-log-rotation";
        let rotation = |flags: &[&str]| settings(flags).map(|settings| settings.log_rotation);
        let expected = |mib: u64, backups_max, days: u64| {
            let age_max = Duration::from_secs(days * 24 * 3600);
            Ok(Some(Rotation { size_bytes_max: mib << 20, backups_max, age_max }))
        };
        let file = "log-outputs=stderr,a.log";
        assert_eq!(rotation(&[file]), Ok(None));
        assert_eq!(rotation(&[ON, file]), expected(100, 0, 0));
        let json = r#"log-rotation-config-json={"maxsize": 3, "maxbackups": 2, "maxage": 1}"#;
        assert_eq!(rotation(&[ON, file, json]), expected(3, 2, 1));
        let json = r#"log-rotation-config-json={"MaxSize": 3, "maxbackups": null, "maxAge": -1}"#;
        assert_eq!(rotation(&[ON, file, json]), expected(3, 0, 0));
        assert_eq!(rotation(&[ON, "log-outputs=stdout,stderr"]), Ok(None));
        for outputs in ["log-outputs=default", "log-outputs=a.log,b.log"] {
            assert!(rotation(&[ON, outputs]).unwrap_err().contains("requires a single file path"));
        }
        let error = rotation(&[ON, file, "log-rotation-config-json={"]).unwrap_err();
        assert!(error.contains("invalid log rotation config"), "{error}");
        let compressed = r#"log-rotation-config-json={"compress": true}"#;
        let warnings = settings(&[ON, file, compressed]).unwrap().warnings;
        assert!(
            warnings.iter().any(|line| line.contains("compress has no effect")),
            "{warnings:?}"
        );
    }
}
