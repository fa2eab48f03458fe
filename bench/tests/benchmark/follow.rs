//! Runs `corestone-bench follow` at a tiny size. No timing is asserted.

use kit::process::{corestone_binary, etcd_binary};

use crate::command::{bench, errors};

#[test]
fn every_phase_is_measured_and_its_hashes_are_compared() {
    let Some(etcd) = etcd_binary() else { return };
    let directory = tempfile::tempdir().unwrap();
    let mut command = bench(directory.path(), "follow --keys 200 --clients 4 --seconds 0.3 --etcd");
    let output = command.arg(etcd).arg("--corestone").arg(corestone_binary()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", errors(&output));
    assert_eq!(text.lines().filter(|line| line.starts_with("| ")).count(), 6, "{text}");
    assert!(text.contains("HashKV was equal in all 8 comparisons"), "{text}");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}
