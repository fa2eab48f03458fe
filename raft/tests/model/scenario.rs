//! The bounds of one exhaustive search, and running it.

use raft::{Config, Configuration};
use stateright::{Checker, Model};

use crate::group::{Group, SAFETY};
use crate::harness::id;
use crate::replica::{Envelope, Event, Goal, Replica};

/// Events in order, each with its replica.
pub type Script = &'static [(u64, Event)];

/// A search that takes more steps than this fails, before it exhausts the memory.
const STEPS_MAX: usize = 200_000_000;

#[derive(Clone, Copy)]
pub struct Scenario {
    /// Replicas are numbered from 1. The voters come first, then the learners, then non-members.
    pub replicas: u64,
    pub voters: u64,
    pub learners: u64,
    /// Runs without faults before the search.
    pub setup: Script,
    /// The search interleaves these with each other and with everything that they cause. A script
    /// waits while its next event is refused.
    pub scripts: &'static [Script],
    /// The replicas whose syncs take time.
    pub slow_disks: &'static [u64],
    /// The replicas that take time to apply a configuration change.
    pub slow_appliers: &'static [u64],
    /// The pairs of replicas that lose all messages to each other.
    pub cuts: &'static [[u64; 2]],
    /// Whether messages can overtake each other on a link. They can always be lost.
    pub reorders: bool,
    /// How many messages may be duplicated.
    pub duplicates: u8,
    /// Whether pre-vote and check-quorum are on. Without them, an election can succeed at any time.
    pub has_pre_vote: bool,
    pub goals: &'static [Goal],
}

/// Three voters, of which replica 1 leads.
pub const THREE: Scenario = Scenario {
    replicas: 3,
    voters: 3,
    learners: 0,
    setup: &[(1, Event::Campaign)],
    scripts: &[],
    slow_disks: &[],
    slow_appliers: &[],
    cuts: &[],
    reorders: false,
    duplicates: 0,
    has_pre_vote: false,
    goals: &[],
};

impl Scenario {
    /// Checks this scenario, after `enlarge` has changed it if `CORESTONE_TEST_LARGE_MODEL` is set.
    pub fn check(mut self, enlarge: fn(&mut Scenario)) {
        if std::env::var_os("CORESTONE_TEST_LARGE_MODEL").is_some() {
            enlarge(&mut self);
        }
        let checker = Group::new(self).checker().target_state_count(STEPS_MAX).spawn_bfs().join();
        let (group, steps) = (checker.model(), checker.state_count());
        println!(
            "{} states, {steps} steps, depth {}",
            checker.unique_state_count(),
            checker.max_depth()
        );
        if let Some(path) = checker.discovery(SAFETY) {
            for (state, action) in path.into_vec() {
                let Some(action) = action else { panic!("{}", state.violation.unwrap()) };
                let Envelope { to, input, .. } = &**group.input_of(&state, action);
                println!("replica {to}: {input:?}");
            }
        }
        assert!(steps < STEPS_MAX, "the search is incomplete; make the scenario smaller");
        let reached = &group.steps.lock().unwrap().reached;
        assert!(
            self.goals.iter().all(|goal| reached.contains(goal)),
            "it reaches only {reached:?}"
        );
    }

    pub fn bootstrap(&self) -> Configuration {
        let learners = (1..=self.learners).map(|number| id(self.voters + number)).collect();
        Configuration { learners, ..Configuration::of_voters((1..=self.voters).map(id)) }
    }

    pub fn replica(&self, number: u64) -> Replica {
        // With these timers, no random choice has more than one result.
        let config = Config {
            election_timeout_ticks: 3,
            heartbeat_interval_ticks: 1,
            hint_delay_ticks_max: 0,
            hint_retry_ticks_min: 1,
            hint_retry_ticks_max: 1,
            is_pre_vote: self.has_pre_vote,
            is_check_quorum: self.has_pre_vote,
            ..Config::new(id(number))
        };
        let mut replica = Replica::new(config, self.bootstrap());
        replica.has_slow_disk = self.slow_disks.contains(&number);
        replica.applies_slowly = self.slow_appliers.contains(&number);
        replica
    }

    pub fn is_cut(&self, &Envelope { from, to, .. }: &Envelope) -> bool {
        self.cuts.contains(&[from, to]) || self.cuts.contains(&[to, from])
    }
}
