//! Builds the corestone under test from this source tree.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The path of this tree's `corestone`, built once per test process with the test's own profile.
/// `CORESTONE_TEST_BINARY` overrides it.
///
/// # Panics
/// If the build fails.
pub fn corestone_binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| match std::env::var_os("CORESTONE_TEST_BINARY") {
        Some(path) if !path.is_empty() => PathBuf::from(path),
        _ => build_corestone(),
    })
}

/// `cargo build` would leave `shard` unoptimised. The server's own integration test
/// makes cargo build the program as `cargo test --workspace` does.
fn build_corestone() -> PathBuf {
    let test = std::env::current_exe().expect("a test knows its own path");
    // <target>/<profile>/deps/<test>
    let profile_directory = test.ancestors().nth(2).and_then(Path::file_name);
    let profile = match profile_directory.and_then(|name| name.to_str()) {
        Some("debug") | None => "test",
        Some(other) => other,
    };
    let output = Command::new(env!("CARGO"))
        .args(["test", "--workspace", "--no-run", "--test", "bootstrap", "--profile", profile])
        .arg("--message-format=json-render-diagnostics")
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .output()
        .expect("cargo can be started");
    assert!(
        output.status.success(),
        "corestone does not build:\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let messages = String::from_utf8_lossy(&output.stdout);
    let path = executable(&messages).expect("cargo names the binary that it built");
    assert!(path.is_file(), "{} is where cargo put it", path.display());
    path
}

/// The path of the server among cargo's messages, which name other programs too.
fn executable(messages: &str) -> Option<PathBuf> {
    messages.lines().find_map(|line| {
        let (_, rest) = line.split_once(r#""executable":""#)?;
        let (path, _) = rest.split_once('"')?;
        path.ends_with("/corestone").then(|| PathBuf::from(path))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_executable_is_found_in_cargo_messages() {
        let messages = r#"{"reason":"compiler-artifact","executable":null,"fresh":true}
            {"reason":"compiler-artifact","executable":"/t/debug/deps/bootstrap-1","fresh":true}
            {"reason":"compiler-artifact","executable":"/t/debug/corestone","fresh":true}
            {"reason":"build-finished","success":true}"#;
        assert_eq!(executable(messages), Some(PathBuf::from("/t/debug/corestone")));
        assert_eq!(executable(""), None);
    }
}
