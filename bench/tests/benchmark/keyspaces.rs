//! Runs `corestone-bench keyspaces` and `noisy-neighbour` at a tiny size. No timing is asserted.

use kit::process::{corestone_binary, etcd_binary};

use crate::command::{bench, errors};

#[test]
fn every_phase_prints_its_goals_and_leaves_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let words = "keyspaces --keyspaces 4 --shards 2 --keys 200 --clients 32 --puts 500 \
                 --seconds 0.2 --rounds 1 --corestone";
    let mut command = bench(directory.path(), words);
    let output = command.arg(corestone_binary()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", errors(&output));
    let goals = text.split("\n\n").skip(1).map(|phase| phase.matches("goal: ").count());
    assert_eq!(goals.collect::<Vec<_>>(), [9, 2, 2, 4], "{text}");
    let crossed = text.lines().find(|line| line.contains("corestone_cross_core_calls_total"));
    assert!(crossed.unwrap().ends_with("at most 0, met"), "{text}");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

#[test]
fn the_quiet_tenant_gets_no_error_beside_any_noise() {
    let directory = tempfile::tempdir().unwrap();
    let words = "noisy-neighbour --keys 200 --seconds 0.2 --rounds 1 --corestone";
    let mut command = bench(directory.path(), words);
    command.arg(corestone_binary());
    let etcd = etcd_binary();
    if let Some(etcd) = &etcd {
        command.arg("--etcd").arg(etcd);
    }
    let output = command.args(["--", "--bcrypt-cost=4"]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", errors(&output));
    assert_eq!(text.matches("goal: at most 5").count(), 4, "{text}");
    assert_eq!(text.matches("goal: at most 0, met").count(), 4, "{text}");
    assert_eq!(text.matches("\netcd: ").count(), etcd.map_or(0, |_| 4), "{text}");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}
