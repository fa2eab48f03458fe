//! Runs a few simulator seeds as part of `cargo test`. Each must pass all checks, and running it
//! twice must give the same trace hash.

use tests::sim::coverage::{Counter, Coverage};
use tests::sim::focus::Focus;
use tests::sim::plan::Plan;
use tests::sim::run::run;
use tests::sim::trace::Level;

fn smoke(members: usize, seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let again = format!(
            "cargo run --release -p corestone-tests --bin sim -- --seed {seed} --members {members}"
        );
        let report = run(Plan::draw(seed, members), Level::Silent, false);
        assert_eq!(report.violation, None, "{again}");
        let second = run(Plan::draw(seed, members), Level::Silent, false);
        assert_eq!(report.trace_hash, second.trace_hash, "two runs of a seed differ: {again}");
    }
}

#[test]
fn seeds_of_one_member() {
    smoke(1, 0..20);
}

#[test]
fn seeds_of_three_members() {
    smoke(3, 0..24);
}

#[test]
fn pages_that_rot_are_repaired_and_stores_that_diverge_are_reseeded() {
    for (focus, counter) in
        [(Focus::Decay, Counter::PageRepaired), (Focus::Divergence, Counter::Reseed)]
    {
        let mut coverage = Coverage::default();
        for seed in 0..3 {
            let report = run(Plan::focused(seed, 3, focus), Level::Silent, false);
            assert_eq!(report.violation, None, "seed {seed}, {focus:?}");
            coverage.merge(&report.coverage);
        }
        assert!(0 < coverage.count(counter), "{focus:?}: {coverage}");
    }
}
