//! Runs `corestone-bench usage` at a tiny size. No timing is asserted.

use kit::process::corestone_binary;

use crate::command::{bench, errors};

#[test]
fn gets_and_puts_are_measured_beside_usage() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = bench(directory.path(), "usage --keys 500 --seconds 0.05 --corestone");
    let output = command.arg(corestone_binary()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", errors(&output));
    assert!(text.contains("\n| Get ") && text.contains("\n| Put "), "{text}");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}
