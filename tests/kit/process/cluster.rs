//! Runs a cluster of several members as child processes.
//!
//! Invariants:
//! - Each member's `--initial-cluster` lists the real peer URLs of the others.
//! - Every wait for a member has a timeout.

use super::{Member, Program, StartError};

/// The members, numbered in the order they were added. A removed member keeps its number.
pub struct Cluster {
    program: Program,
    flags: Vec<String>,
    members: Vec<Member>,
}

impl Cluster {
    /// Bootstraps a cluster of `size` members, each with `flags`, and waits until all are ready.
    ///
    /// # Panics
    /// If a member does not become ready in time.
    pub fn start(program: &Program, size: usize, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::unstarted(program, size, flags);
        if let Err(error) = cluster.bootstrap() {
            panic!("{program:?} did not bootstrap a cluster: {error:?}");
        }
        cluster
    }

    /// Allocates directories and ports but starts no process, so that a test can configure the
    /// members before [`Cluster::bootstrap`].
    pub fn unstarted(program: &Program, size: usize, flags: &[&str]) -> Cluster {
        let members = (0..size).map(|index| {
            let mut member = Member::unstarted(program, flags);
            member.set_name(&format!("m{index}"));
            member
        });
        let flags: Vec<String> = flags.iter().map(|&flag| flag.to_owned()).collect();
        Cluster { program: program.clone(), flags, members: members.collect() }
    }

    /// Calls [`Member::use_tmpfs`] on every member. Use it before [`Cluster::bootstrap`].
    pub fn use_tmpfs(&mut self) {
        self.members.iter_mut().for_each(Member::use_tmpfs);
    }

    /// Starts all members for the first time and waits until they are ready.
    ///
    /// # Errors
    /// If a member exits or is not ready in time.
    pub fn bootstrap(&mut self) -> Result<(), StartError> {
        let initial_cluster = initial_cluster(self.members.iter());
        for member in &mut self.members {
            member.set_initial_cluster(&initial_cluster, false);
            member.spawn();
        }
        self.members.iter_mut().try_for_each(Member::wait_until_ready)
    }

    /// Starts `joiner` as a new member of the cluster formed by `others`, and returns its number
    /// without waiting. The caller must already have added its peer URL with `MemberAdd`.
    pub fn join(&mut self, others: &[usize], mut joiner: Member) -> usize {
        let others = others.iter().map(|&other| &self.members[other]);
        let initial = initial_cluster(others.chain(std::iter::once(&joiner)));
        joiner.set_initial_cluster(&initial, true);
        joiner.spawn();
        self.members.push(joiner);
        self.members.len() - 1
    }

    /// Creates an unstarted member to pass to [`Cluster::join`].
    pub fn candidate(&self) -> Member {
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        let mut member = Member::unstarted(&self.program, &flags);
        member.set_name(&format!("m{}", self.members.len()));
        member
    }

    /// All members, including removed ones.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The member with this number.
    ///
    /// # Panics
    /// If there is no such member.
    pub fn member(&mut self, number: usize) -> &mut Member {
        &mut self.members[number]
    }

    /// The client URL of a member.
    ///
    /// # Panics
    /// If there is no such member.
    pub fn client_url(&self, number: usize) -> String {
        self.members[number].client_url()
    }

    /// The number of members, including removed ones.
    pub fn size(&self) -> usize {
        self.members.len()
    }
}

/// The value of `--initial-cluster` for these members.
fn initial_cluster<'a>(members: impl Iterator<Item = &'a Member>) -> String {
    members.map(Member::initial_cluster_entry).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::IoDriver;

    #[test]
    fn the_initial_cluster_lists_every_member() {
        let program = Program::Corestone(IoDriver::Portable);
        let cluster = Cluster::unstarted(&program, 3, &[]);
        let text = initial_cluster(cluster.members.iter());
        for member in cluster.members() {
            assert!(text.contains(&format!("{}={}", member.name(), member.peer_url())), "{text}");
        }
        assert_eq!(text.matches("http://").count(), 3);
        assert_eq!(cluster.candidate().name(), "m3");
    }
}
