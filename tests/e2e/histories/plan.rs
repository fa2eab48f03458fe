//! Turns a seed into rounds of faults. The seed fixes the plan; the timing of the processes varies.

use api::random::Random;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SourceKind {
    Corestone,
    Etcd34,
    Etcd37,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    LargeDeletion,
    Compaction,
    KillSource,
    KillStandby,
    KillBackup,
    ClockJump,
    /// The archive's disk is full until the end of the round.
    FullArchive,
    LostFiles,
    LostHistory(Loss),
}

/// How the source loses history. It keeps its flags, and thus its cluster ID.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Loss {
    Restore,
    RestoreWithBump,
    DirectoryPutBack,
    Rebuild,
}

/// What a follower does during the faults of a round.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Activity {
    Running,
    Frozen,
    Down,
}

#[derive(Debug)]
pub struct Round {
    pub standby: Activity,
    pub backup: Activity,
    pub faults: Vec<Fault>,
    /// Whether the followers get the time to recover before the next round.
    pub settles: bool,
}

pub struct Plan {
    pub source: SourceKind,
    /// Whether no history and no file is lost.
    pub is_lossless: bool,
    /// Whether the archive's retention is shorter than the run.
    pub has_expiry: bool,
    pub rounds: Vec<Round>,
}

const ROUNDS: usize = 5;
pub const HARMLESS: [Fault; 8] = [
    Fault::LargeDeletion,
    Fault::Compaction,
    Fault::Compaction,
    Fault::KillSource,
    Fault::KillStandby,
    Fault::KillBackup,
    Fault::ClockJump,
    Fault::FullArchive,
];
pub const HARMFUL: [Fault; 6] = [
    Fault::LostFiles,
    Fault::LostFiles,
    Fault::LostHistory(Loss::Restore),
    Fault::LostHistory(Loss::RestoreWithBump),
    Fault::LostHistory(Loss::DirectoryPutBack),
    Fault::LostHistory(Loss::Rebuild),
];

impl Plan {
    /// Any nine consecutive seeds run each source three times, once of them without a loss.
    pub fn new(seed: u64, random: &mut Random) -> Plan {
        let sources = [SourceKind::Corestone, SourceKind::Etcd34, SourceKind::Etcd37];
        let is_lossless = seed / 3 % 3 == 1;
        let round = |number| {
            let mut faults: Vec<_> =
                (0..=random.below(2)).map(|_| pick(random, &HARMLESS)).collect();
            if !is_lossless && 0 < random.below(4) {
                faults.insert(random.below(2) as usize, pick(random, &HARMFUL));
                // A compaction removes the revisions that would show a mismatch.
                faults.extend((random.below(4) == 0).then_some(Fault::Compaction));
            }
            let activities = [Activity::Running, Activity::Frozen, Activity::Down];
            let (standby, backup) = (pick(random, &activities), pick(random, &activities));
            Round { standby, backup, faults, settles: number == ROUNDS || 0 < random.below(4) }
        };
        let rounds = (1..=ROUNDS).map(round).collect();
        let has_expiry = random.below(5) == 0;
        Plan { source: sources[(seed % 3) as usize], is_lossless, has_expiry, rounds }
    }

    pub fn has(&self, fault: Fault) -> bool {
        self.rounds.iter().any(|round| round.faults.contains(&fault))
    }
}

pub fn pick<T: Clone>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize].clone()
}

/// The ends are included.
pub fn between(random: &mut Random, first: i64, last: i64) -> i64 {
    first + random.below((last - first + 1) as u64) as i64
}
