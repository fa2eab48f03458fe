//! Parses `--enable-log-rotation` and `--log-rotation-config-json`, with etcd's error texts.

use std::time::Duration;

use serde::Deserialize;

use super::{ConfigError, Values, parse_switch};
use crate::log_file::Rotation;

/// The value of `--log-rotation-config-json`. Missing keys are 0 or false; unknown keys are
/// ignored.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RotationJson {
    /// Largest file size in MiB; 0 selects the default.
    maxsize: u32,
    /// Days to keep a rotated file; 0 means no limit.
    maxage: u32,
    maxbackups: u32,
    localtime: bool,
    compress: bool,
}

/// Returns the rotation settings, or `None` if rotation is off. Rotation requires exactly one file
/// among `outputs`.
pub(super) fn check(
    values: &Values,
    outputs: &[String],
    warnings: &mut Vec<String>,
) -> Result<Option<Rotation>, ConfigError> {
    if !parse_switch("enable-log-rotation", values.text("enable-log-rotation"))? {
        return Ok(None);
    }
    let is_file = |output: &&String| !STREAM_OUTPUTS.contains(&output.as_str());
    if outputs.iter().filter(is_file).count() != 1 {
        let reason =
            "--log-outputs requires a single file path when --log-rotate-config-json is defined";
        return Err(ConfigError::Invalid(reason.to_owned()));
    }
    let config: RotationJson = serde_json::from_str(values.text("log-rotation-config-json"))
        .map_err(|error| ConfigError::Invalid(format!("invalid log rotation config: {error}")))?;
    for (name, is_enabled) in [("compress", config.compress), ("localtime", config.localtime)] {
        if is_enabled {
            warnings.push(format!("--log-rotation-config-json: {name} has no effect in corestone"));
        }
    }
    let size_mib = if config.maxsize == 0 { SIZE_MIB_DEFAULT } else { config.maxsize };
    Ok(Some(Rotation {
        size_bytes_max: u64::from(size_mib) << 20,
        backups_max: config.maxbackups as usize,
        age_max: Duration::from_secs(u64::from(config.maxage) * 24 * 3600),
    }))
}

/// Values of `--log-outputs` that are not file paths.
const STREAM_OUTPUTS: [&str; 4] = ["default", "stderr", "stdout", "systemd/journal"];
const SIZE_MIB_DEFAULT: u32 = 100;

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
