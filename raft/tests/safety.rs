//! Randomised tests of Raft's safety and liveness. They run a group under random faults, check the
//! safety properties throughout, and check that the group makes progress once the faults end.
//!
//! The shared harness (`harness/mod.rs`) checks election safety, state-machine safety and leader
//! completeness. This file adds log matching and linearizable reads. A failure prints its seed,
//! which `run_one` replays.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", figure 3.2.

use std::collections::BTreeMap;

use api::random::Random;
use bytes::Bytes;
use raft::{
    ChangeStep, Config, Configuration, ConfigurationChange, EntryKind, Index, Role, Transition,
};

use crate::harness::{Cluster, change, config, encode, id};

fn pick(random: &mut Random, numbers: &[u64]) -> u64 {
    numbers[random.below(numbers.len() as u64) as usize]
}

struct Run {
    random: Random,
    cluster: Cluster,
    /// Whether the run includes membership changes.
    is_changing: bool,
    proposed_count: u64,
    read_count: u64,
    /// For each pending read's context, the highest commit index on any replica when the read
    /// started.
    reads: BTreeMap<u64, Index>,
    completed_read_count: u64,
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut random = Random::new(seed.wrapping_mul(0x2545_f491_4f6c_dd1d));
        let count = 3 + random.below(3);
        let is_pre_vote = random.below(4) != 0;
        let is_check_quorum = random.below(4) != 0;
        let small = random.below(2) == 0;
        let configs = (1..=count).map(|number| {
            let mut config = config(number);
            config.seed = seed * 31 + number;
            config.is_pre_vote = is_pre_vote;
            config.is_check_quorum = is_check_quorum;
            if small {
                config.append_size_bytes_max = 80;
                config.inflight_count_max = 2;
                config.inflight_size_bytes_max = 200;
                config.applying_size_bytes_max = 100;
                config.read_rounds_count_max = 1;
            }
            config
        });
        let voter_count = count.min(3 + random.below(count - 2));
        let mut configuration = Configuration::of_voters((1..=voter_count).map(id));
        configuration.learners = (voter_count + 1..=count).map(id).collect();
        let mut cluster = Cluster::with_configuration(configs.collect(), configuration);
        let is_changing = random.below(3) == 0;
        if is_changing {
            // A spare replica that a membership change can add.
            cluster.add_replica(Config { seed, ..config(count + 1) });
        }
        Run {
            is_changing,
            random,
            cluster,
            proposed_count: 0,
            read_count: 0,
            reads: BTreeMap::new(),
            completed_read_count: 0,
        }
    }

    fn step(&mut self) {
        let numbers = self.cluster.numbers();
        let number = pick(&mut self.random, &numbers);
        match self.random.below(100) {
            0..30 => self.deliver_some(),
            30..44 => self.cluster.sync(number),
            44..50 if 0 < self.cluster.write_count(number) => self.cluster.sync_one(number),
            50..62 => self.cluster.apply(number, 3),
            62..74 => self.tick(number),
            74..84 => self.propose(number),
            84..90 => self.read(number),
            90..92 => self.change_network(),
            92..94 => self.crash_or_start(number),
            94..96 if self.is_running(number) => {
                self.cluster.checkpoint(number, 2);
            }
            96 => self.hint_or_transfer(number),
            97 if self.is_changing => self.change_members(number),
            98 => self.cluster.replicas.get_mut(&number).unwrap().is_sync_held ^= true,
            99 if self.is_running(number) => {
                let _ = self.cluster.node(number).campaign();
            }
            _ => {}
        }
        for number in numbers {
            if self.is_running(number) {
                self.cluster.pump(number);
            }
        }
        self.check_reads();
    }

    fn is_running(&self, number: u64) -> bool {
        self.cluster.replicas[&number].node.is_some()
    }

    fn deliver_some(&mut self) {
        for _ in 0..=self.random.below(6) {
            let waiting = self.cluster.network.len() as u64;
            if waiting == 0 {
                return;
            }
            // Deliver mostly in order, but sometimes reorder, drop or duplicate a message.
            let slot = if self.random.below(4) == 0 { self.random.below(waiting) } else { 0 };
            let envelope = self.cluster.network.remove(slot as usize).unwrap();
            match self.random.below(20) {
                0 => self.cluster.lose(envelope),
                1 => {
                    self.cluster.network.push_back(envelope.clone());
                    self.cluster.deliver(envelope);
                }
                _ => self.cluster.deliver(envelope),
            }
        }
    }

    fn tick(&mut self, number: u64) {
        let count = self.random.below(4) as u32;
        self.cluster.tick_one(number, count);
    }

    fn propose(&mut self, number: u64) {
        let target = self.cluster.leader().unwrap_or(number);
        if self.is_running(target) {
            self.proposed_count += 1;
            let data = Bytes::from(format!("c{}", self.proposed_count));
            if self.cluster.node(target).propose(EntryKind::Command, data).is_ok() {
                self.cluster.node(target).offer_commit(id(number));
            }
        }
    }

    fn read(&mut self, number: u64) {
        if !self.is_running(number) {
            return;
        }
        let running = self.cluster.replicas.values().filter_map(|replica| replica.node.as_ref());
        let newest = running.map(|node| node.commit()).max().unwrap_or_default();
        let newest = newest.max(Index(self.cluster.history.len() as u64));
        self.read_count += 1;
        if self.cluster.node(number).read_index(self.read_count).is_ok() {
            self.reads.insert(self.read_count, newest);
        }
    }

    fn check_reads(&mut self) {
        for (number, replica) in &mut self.cluster.replicas {
            for state in replica.read_states.drain(..) {
                let newest = self.reads.remove(&state.context).expect("completed once");
                assert!(newest <= state.index, "a stale read at replica {number}");
                self.completed_read_count += 1;
            }
            for context in replica.reads_lost.drain(..) {
                self.reads.remove(&context).expect("lost once");
            }
        }
    }

    fn change_network(&mut self) {
        let numbers = self.cluster.numbers();
        let (one, other) = (pick(&mut self.random, &numbers), pick(&mut self.random, &numbers));
        match self.random.below(4) {
            0 => self.cluster.isolate(one),
            1 => {
                self.cluster.cuts.insert((one, other));
            }
            _ => self.cluster.heal(),
        }
    }

    fn crash_or_start(&mut self, number: u64) {
        if self.is_running(number) {
            if self.random.below(2) == 0 {
                self.cluster.crash(number);
            }
        } else {
            self.start(number);
        }
    }

    fn start(&mut self, number: u64) {
        let replica = self.cluster.replicas.get_mut(&number).unwrap();
        replica.is_sync_held = false;
        replica.start_again();
    }

    fn hint_or_transfer(&mut self, number: u64) {
        if !self.is_running(number) {
            return;
        }
        let numbers = self.cluster.numbers();
        let other = pick(&mut self.random, &numbers);
        match self.random.below(3) {
            0 => {
                let _ = self.cluster.node(number).transfer_leader(id(other));
            }
            1 => self.cluster.node(number).report_unreachable(id(other)),
            _ => self.cluster.node(number).peer_unreachable_hint(id(other)),
        }
    }

    fn change_members(&mut self, number: u64) {
        let target = self.cluster.leader().unwrap_or(number);
        if !self.is_running(target) {
            return;
        }
        let numbers = self.cluster.numbers();
        let mut steps = Vec::new();
        for _ in 0..=self.random.below(3) {
            let member = id(pick(&mut self.random, &numbers));
            steps.push(match self.random.below(4) {
                0 => ChangeStep::Remove(member),
                1 => ChangeStep::AddLearner(member),
                _ => ChangeStep::AddVoter(member),
            });
        }
        let change = match self.random.below(5) {
            0 => ConfigurationChange::LeaveJoint,
            1 => ConfigurationChange::Change { steps, transition: Transition::JointExplicit },
            2 => ConfigurationChange::Change { steps, transition: Transition::JointAutoLeave },
            _ => change(steps),
        };
        let _ = self.cluster.node(target).propose_configuration(&change, encode(&change));
    }

    /// Ends all faults, then waits until a leader is elected, a command commits and all members
    /// converge.
    fn recover(&mut self) {
        self.cluster.heal();
        for number in self.cluster.numbers() {
            if !self.is_running(number) {
                self.start(number);
            }
            self.cluster.replicas.get_mut(&number).unwrap().is_sync_held = false;
        }
        self.cluster.settle();
        let mut is_proposed = false;
        for _ in 0..600 {
            self.cluster.tick(1);
            self.check_reads();
            let Some(leader) = self.cluster.leader() else { continue };
            // A new member may be waiting for a snapshot.
            self.cluster.checkpoint(leader, 2);
            if !is_proposed {
                let data = Bytes::from_static(b"last");
                let proposed = self.cluster.node(leader).propose(EntryKind::Command, data);
                is_proposed = proposed.is_ok();
                self.cluster.settle();
            }
            let commands = self.cluster.commands();
            if commands.last().is_some_and(|command| command == "last") && self.is_converged() {
                return;
            }
            // Propose again if the command was lost in a change of leader.
            is_proposed &= self.cluster.role(leader) == Role::Leader
                && self.cluster.status(leader).last.index
                    > Index(self.cluster.history.len() as u64)
                || commands.last().is_some_and(|command| command == "last");
        }
        panic!("no progress: {:#?}", self.statuses());
    }

    fn statuses(&self) -> Vec<raft::Status> {
        self.cluster.numbers().iter().map(|number| self.cluster.status(*number)).collect()
    }

    /// Whether every member of the final configuration has applied everything.
    fn is_converged(&self) -> bool {
        let Some(leader) = self.cluster.leader() else { return false };
        let status = self.cluster.status(leader);
        let applied = Index(self.cluster.history.len() as u64);
        status.configuration.members().all(|member| {
            let other = self.cluster.status(member.0);
            other.applied == applied && other.last.index == status.last.index
        })
    }
}

fn run_one(seed: u64) -> (u64, u64) {
    let mut run = Run::new(seed);
    for step in 0..1500 {
        run.step();
        if step % 100 == 0 {
            run.cluster.check_log_matching();
        }
    }
    run.recover();
    run.cluster.check_log_matching();
    for replica in run.cluster.replicas.values() {
        assert_eq!(replica.error, None, "a correct peer was refused");
    }
    let mut commands = run.cluster.commands();
    commands.retain(|command| command != "last");
    let total = commands.len();
    commands.sort_unstable();
    commands.dedup();
    assert_eq!(commands.len(), total, "a command was applied twice");
    (total as u64, run.completed_read_count)
}

#[test]
fn properties_hold_for_many_seeds() {
    let mut committed_count = 0;
    let mut completed_count = 0;
    for seed in 0..SEEDS_COUNT {
        let outcome = std::panic::catch_unwind(|| run_one(seed));
        let (committed, completed) = outcome.unwrap_or_else(|_| panic!("seed {seed}"));
        committed_count += committed;
        completed_count += completed;
    }
    println!("{SEEDS_COUNT} seeds: {committed_count} commands, {completed_count} reads");
    // Guard against runs in which nothing happens.
    assert!(SEEDS_COUNT * 20 < committed_count, "{committed_count} commands");
    assert!(SEEDS_COUNT * 5 < completed_count, "{completed_count} reads");
}

const SEEDS_COUNT: u64 = 300;
