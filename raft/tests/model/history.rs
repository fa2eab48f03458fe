//! The safety properties, and what they need to remember of a run:
//! - A term has at most one leader.
//! - An entry is committed only when it is durable on a quorum of the configuration before it.
//! - All replicas commit the same entries.
//! - A leader has every entry that was committed in an earlier term.
//! - A read index covers every entry that any replica had committed when the read began.

use raft::{Configuration, Entry, EntryKind, Index, ReplicaId, Term};

use crate::harness::decode;
use crate::replica::{Event, Input, Output, Replica};
use crate::steps::Shared;

pub type Violation = &'static str;

#[derive(Clone, Default, PartialEq, Hash)]
pub struct History {
    /// By term.
    leaders: [Option<u8>; 8],
    /// For each committed entry, its term and the term in which it was first committed.
    committed: Vec<(Term, Term)>,
    /// By the context of a pending read, the lowest index that it may get.
    reads: [Option<u8>; 4],
}

impl History {
    pub fn check_reads(&mut self, input: &Input, output: &Output) -> Result<(), Violation> {
        if let Input::Event(Event::Read(context)) = *input {
            self.reads[context as usize] = Some(self.committed.len() as u8);
        }
        let mut end = |context| self.reads[context as usize].take().ok_or("a read ends twice");
        for read in &output.reads {
            require(u64::from(end(read.context)?) <= read.index.0, "a read is stale")?;
        }
        output.reads_lost.iter().try_for_each(|context| end(*context).map(drop))
    }

    /// Checks the group after a step of `moved`.
    pub fn check_logs(
        &mut self,
        moved: &Replica,
        replicas: &[Shared<Replica>],
        bootstrap: &Configuration,
    ) -> Result<(), Violation> {
        let (node, own) = (&moved.node, moved.node.id().0 as u8);
        let term = node.soft_state().term;
        if moved.leads() {
            let first = *self.leaders[term.0 as usize].get_or_insert(own);
            require(first == own, "a term has two leaders")?;
        }
        for index in 1..=node.commit().0 as usize {
            let entry_term = node.term_of(Index(index as u64)).unwrap();
            if self.committed.len() < index {
                let mut log = Vec::new();
                node.entries(Index(1), usize::MAX, &mut log).unwrap();
                let is_durable = is_on_quorum(&log[..index], replicas, bootstrap);
                require(is_durable, "a committed entry is not durable on a quorum")?;
                self.committed.push((entry_term, term));
            }
            require(self.committed[index - 1].0 == entry_term, "committed entries differ")?;
        }
        for leader in replicas.iter().filter(|replica| replica.leads()) {
            for (index, (entry_term, committed_in)) in (1..).zip(&self.committed) {
                let is_complete = leader.node.soft_state().term < *committed_in
                    || leader.node.term_of(Index(index)) == Some(*entry_term);
                require(is_complete, "a leader lacks a committed entry")?;
            }
        }
        Ok(())
    }
}

/// Whether the last entry of `log` has become durable on a quorum. A copy that a rollback has
/// destroyed since then counts.
fn is_on_quorum(log: &[Entry], replicas: &[Shared<Replica>], bootstrap: &Configuration) -> bool {
    let (entry, before) = log.split_last().unwrap();
    let changes = before.iter().filter(|entry| entry.kind == EntryKind::ConfigChange);
    let configuration =
        changes.fold(bootstrap.clone(), |it, entry| it.changed(&decode(&entry.data)).unwrap());
    let has_it = |id: &&ReplicaId| {
        let replica = &replicas[id.0 as usize - 1];
        replica.disk.entries.contains(entry) || replica.other_disk.entries.contains(entry)
    };
    let halves = [configuration.voters, configuration.voters_outgoing];
    halves.iter().all(|half| half.is_empty() || half.len() < 2 * half.iter().filter(has_it).count())
}

fn require(holds: bool, violation: Violation) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(violation) }
}
