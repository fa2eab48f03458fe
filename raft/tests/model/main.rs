//! A model checker over the real crate. Each test visits every state that a few events can lead to,
//! and checks the properties of `history.rs` after each step. A failure prints a shortest run.
//!
//! The argument of `check` enlarges a scenario for the nightly run. raft/README.md has the commands.
// stateright shares the model with its thread, which takes a mutex.
#![allow(clippy::unwrap_used, clippy::disallowed_types)]

mod group;
#[path = "../harness/mod.rs"]
mod harness;
mod history;
mod replica;
mod scenario;
mod steps;

use raft::ChangeStep::{AddVoter, Remove};
use raft::ReplicaId;
use replica::Event::*;
use replica::Goal::*;
use scenario::{Scenario, THREE};

#[test]
fn rival_candidates() {
    Scenario {
        setup: &[],
        slow_disks: &[3],
        scripts: &[&[(1, Campaign)], &[(2, Campaign)], &[(3, Crash)]],
        goals: &[Elected],
        ..THREE
    }
    .check(|it| it.slow_disks = &[1, 2, 3]);
}

#[test]
fn failover_with_pre_votes() {
    Scenario {
        has_pre_vote: true,
        scripts: &[&[(1, Write)], &[(2, Hint(1)), (2, Tick)], &[(3, Hint(1)), (3, Tick)]],
        goals: &[Elected],
        ..THREE
    }
    .check(|it| it.reorders = true);
}

#[test]
fn writes_on_an_unordered_network() {
    Scenario {
        reorders: true,
        duplicates: 1,
        cuts: &[[1, 3]],
        scripts: &[&[(1, Write), (1, Write)], &[(1, Closed(2))]],
        goals: &[WriteApplied],
        ..THREE
    }
    .check(|it| it.slow_disks = &[1, 2]);
}

#[test]
fn a_crash_with_unsynced_writes() {
    Scenario {
        slow_disks: &[1, 2],
        scripts: &[&[(1, Write), (1, Crash)], &[(3, Campaign)]],
        goals: &[WriteApplied, EntryReplaced],
        ..THREE
    }
    .check(|it| it.reorders = true);
}

#[test]
fn a_transfer() {
    Scenario {
        scripts: &[&[(1, Write), (1, Transfer(2)), (2, Read(0))]],
        goals: &[Elected, ReadConfirmed],
        ..THREE
    }
    .check(|it| (it.reorders, it.duplicates) = (true, 1));
}

#[test]
fn reads_at_a_deposed_leader() {
    Scenario {
        scripts: &[&[(1, Read(0)), (1, Read(1))], &[(2, Campaign)]],
        goals: &[Elected, ReadConfirmed],
        ..THREE
    }
    .check(|it| (it.reorders, it.duplicates) = (true, 1));
}

#[test]
fn a_learner_is_promoted() {
    Scenario {
        voters: 2,
        learners: 1,
        slow_appliers: &[1],
        scripts: &[&[(1, Write)], &[(1, Change(&[AddVoter(ReplicaId(3))]))]],
        goals: &[WriteApplied, ChangeApplied],
        ..THREE
    }
    .check(|it| it.reorders = true);
}

#[test]
fn a_voter_is_added() {
    Scenario {
        replicas: 4,
        slow_appliers: &[1],
        scripts: &[&[(1, Change(&[AddVoter(ReplicaId(4))])), (1, Write)]],
        goals: &[WriteApplied, ChangeApplied],
        ..THREE
    }
    .check(|it| it.slow_disks = &[1, 4]);
}

#[test]
fn two_voters_are_removed() {
    Scenario {
        slow_appliers: &[2],
        scripts: &[
            &[
                (1, Change(&[Remove(ReplicaId(3))])),
                (1, Change(&[Remove(ReplicaId(2))])),
                (1, Write),
            ],
            &[(2, Campaign)],
            &[(1, Crash)],
        ],
        goals: &[Elected, WriteApplied],
        ..THREE
    }
    .check(|it| (it.reorders, it.slow_disks) = (true, &[1, 2]));
}

/// After the crash, replica 1 begins with the configuration in which it was a quorum by itself.
#[test]
fn a_single_voter_has_grown() {
    Scenario {
        voters: 1,
        learners: 2,
        setup: &[
            (1, Campaign),
            (1, Change(&[AddVoter(ReplicaId(2))])),
            (1, Change(&[AddVoter(ReplicaId(3))])),
        ],
        slow_appliers: &[1],
        scripts: &[&[(1, Crash), (1, Campaign)], &[(2, Campaign)]],
        goals: &[Elected],
        ..THREE
    }
    .check(|it| it.reorders = true);
}

#[test]
fn a_joint_change() {
    Scenario {
        replicas: 4,
        learners: 1,
        cuts: &[[1, 2]],
        scripts: &[
            &[(1, Change(&[AddVoter(ReplicaId(4)), Remove(ReplicaId(2))]))],
            &[(2, Campaign)],
        ],
        goals: &[Elected, ChangeApplied],
        ..THREE
    }
    .check(|it| (it.reorders, it.slow_appliers) = (true, &[1, 3]));
}

#[test]
fn a_rollback() {
    Scenario {
        setup: &[(1, Campaign), (3, CopyDisk)],
        scripts: &[&[(1, Write), (3, RollBack), (2, Campaign)]],
        goals: &[Elected, Recovered],
        ..THREE
    }
    .check(|it| it.slow_disks = &[3]);
}

#[test]
fn a_follower_reads_during_an_election() {
    Scenario {
        scripts: &[&[(1, Write), (2, Campaign)], &[(3, Read(0))]],
        goals: &[Elected, FastRead],
        ..THREE
    }
    .check(|it| it.reorders = true);
}

#[test]
fn a_follower_and_a_deposed_leader_read() {
    Scenario {
        cuts: &[[1, 2]],
        reorders: true,
        duplicates: 1,
        scripts: &[&[(3, Read(0)), (3, Read(1))], &[(1, Read(2))], &[(2, Campaign)]],
        goals: &[Elected, FastRead],
        ..THREE
    }
    .check(|it| it.slow_disks = &[2, 3]);
}

#[test]
fn a_learner_reads() {
    Scenario {
        replicas: 4,
        learners: 1,
        scripts: &[&[(4, Read(0))], &[(2, Campaign)]],
        goals: &[Elected, ReadConfirmed],
        ..THREE
    }
    .check(|it| (it.reorders, it.duplicates) = (true, 1));
}

#[test]
fn a_follower_reads_after_a_rollback() {
    Scenario {
        setup: &[(1, Campaign), (3, CopyDisk)],
        cuts: &[[1, 2]],
        scripts: &[&[(2, Campaign)], &[(3, RollBack), (1, Tick), (3, Read(0))]],
        goals: &[Recovered, FastRead],
        ..THREE
    }
    .check(|it| it.cuts = &[]);
}

#[test]
fn an_offer_and_reads() {
    Scenario {
        slow_disks: &[1, 2],
        scripts: &[&[(1, WriteOf(2))], &[(1, Read(0))], &[(3, Read(1))]],
        goals: &[FastCommit, FastRead],
        ..THREE
    }
    .check(|it| it.reorders = true);
}

#[test]
fn an_offer_and_crashes() {
    Scenario {
        slow_disks: &[1, 2],
        scripts: &[&[(1, WriteOf(2)), (1, Crash), (3, Campaign)], &[(2, Crash)]],
        goals: &[FastCommit, EntryReplaced],
        ..THREE
    }
    .check(|it| it.reorders = true);
}

#[test]
fn an_offer_and_a_new_leader() {
    Scenario {
        slow_disks: &[2],
        cuts: &[[1, 3]],
        scripts: &[&[(1, WriteOf(2)), (1, Read(0))], &[(3, Campaign), (3, WriteOf(2))]],
        goals: &[FastCommit, Elected],
        ..THREE
    }
    .check(|it| it.cuts = &[]);
}

#[test]
fn an_offer_during_a_growth() {
    Scenario {
        replicas: 4,
        learners: 1,
        slow_appliers: &[1, 2],
        cuts: &[[1, 3]],
        scripts: &[&[(1, WriteOf(2))], &[(1, Change(&[AddVoter(ReplicaId(4))]))]],
        goals: &[FastCommit, ChangeApplied],
        ..THREE
    }
    .check(|it| it.cuts = &[]);
}

#[test]
fn an_offer_and_a_rollback_of_the_leader() {
    Scenario {
        setup: &[(1, Campaign), (1, CopyDisk)],
        slow_disks: &[2],
        scripts: &[&[(1, WriteOf(2)), (1, RollBack), (3, Campaign)]],
        goals: &[FastCommit, Elected, Recovered],
        ..THREE
    }
    .check(|it| it.reorders = true);
}

#[test]
fn an_offer_and_a_rollback_of_the_follower() {
    Scenario {
        setup: &[(1, Campaign), (2, CopyDisk)],
        scripts: &[&[(1, WriteOf(2)), (2, RollBack), (3, Campaign)]],
        goals: &[FastCommit, Elected, Recovered],
        ..THREE
    }
    .check(|it| it.reorders = true);
}

#[test]
fn an_offer_and_a_lost_connection() {
    Scenario {
        has_pre_vote: true,
        slow_disks: &[2],
        scripts: &[&[(1, WriteOf(2))], &[(2, Closed(1)), (2, Hint(1)), (2, Tick)], &[(3, Hint(1))]],
        goals: &[FastCommit, Elected],
        ..THREE
    }
    .check(|it| it.slow_disks = &[1, 2]);
}

#[test]
fn a_follower_reads_during_a_growth() {
    Scenario {
        replicas: 4,
        learners: 1,
        slow_appliers: &[1],
        cuts: &[[1, 4]],
        scripts: &[&[(1, Change(&[AddVoter(ReplicaId(4))])), (1, WriteOf(3))], &[(2, Read(0))]],
        goals: &[FastRead, ChangeApplied, WriteApplied],
        ..THREE
    }
    .check(|it| it.slow_appliers = &[1, 2]);
}

/// Replicas 3 to 5 can elect a leader without the pair.
#[test]
fn a_pair_among_five_voters() {
    Scenario {
        replicas: 5,
        voters: 5,
        cuts: &[[1, 3], [1, 4], [1, 5], [2, 3], [2, 4], [2, 5]],
        scripts: &[&[(1, WriteOf(2)), (2, Read(0))], &[(3, Campaign)]],
        goals: &[Elected],
        ..THREE
    }
    .check(|it| it.reorders = true);
}
