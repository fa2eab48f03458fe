//! Runs `corestone-bench round-trips` briefly. Only the lower bound that the delay sets is asserted.

use kit::process::corestone_binary;

use crate::command::{bench, errors};

#[test]
fn no_call_is_faster_than_the_round_trip_between_the_members() {
    let directory = tempfile::tempdir().unwrap();
    let words = "round-trips --milliseconds 20 --seconds 0.1 --corestone";
    let output = bench(directory.path(), words).arg(corestone_binary()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", errors(&output));
    let cells = text.split("| ").filter_map(|cell| cell.split_once(" ("));
    let medians: Vec<f64> = cells.filter_map(|(median, _)| median.parse().ok()).collect();
    assert!(medians.len() == 8 && medians.iter().all(|median| 1.0 <= *median), "{text}");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}
