//! Chooses the CPUs that a member's threads run on.
//!
//! Invariants:
//! - Only the event-loop threads (called cores) are pinned.
//! - A worker thread may run on every CPU available to the process, even if a pinned thread started
//!   it.
//! - A member's first core is its busiest thread. Members on the same host therefore try to pin
//!   their first cores to different CPUs.
//!
//! Source: sched_setaffinity(2); unix(7), abstract sockets.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::thread::JoinHandle;

use rustix::thread::{sched_getaffinity, sched_setaffinity};

use crate::identity::{Identity, StoredOrigin};

/// Starts a thread that may run on all CPUs of the process.
///
/// # Errors
/// The thread cannot be created.
pub fn spawn_worker(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        // The main thread is never pinned. Where a sandbox refuses these calls, no core is pinned
        // either.
        let _ = sched_getaffinity(Some(rustix::process::getpid()))
            .and_then(|mask| sched_setaffinity(None, &mask));
        work();
    })
}

/// The CPUs that a member pins its cores to.
///
/// Core 0 is the busiest, so it decides. Members that can see each other take the CPU with the
/// fewest claims; a claim is an abstract socket name, which the kernel releases when the process
/// ends. Members in separate network namespaces cannot see the claims. They begin their search at
/// different CPUs, by their rank in the cluster.
#[derive(Debug)]
pub struct CpuPlacement {
    mask: Vec<usize>,
    /// Index into `mask` for core 0.
    first: usize,
    _claim: Option<UnixDatagram>,
}

impl CpuPlacement {
    /// Chooses among the CPUs in `mask`. The choice is visible to other members until this is
    /// dropped.
    pub fn claim(mask: &[usize], cores: u16, identity: &Identity) -> CpuPlacement {
        CpuPlacement::claim_in("corestone", mask, cores, preference(identity))
    }

    fn claim_in(namespace: &str, mask: &[usize], cores: u16, preference: usize) -> CpuPlacement {
        // Whole blocks of CPUs first, so that on a large host the other cores do not overlap
        // either.
        let stride = usize::from(cores);
        let mut order: Vec<_> = (0..mask.len()).collect();
        order.sort_by_key(|index| index % stride);
        order.rotate_left(preference % mask.len());
        let mut candidates = (0..CLAIMS_PER_CPU_MAX)
            .flat_map(|level| order.iter().map(move |index| (level, *index)));
        let claimed = candidates.find_map(|(level, index)| {
            let name = format!("{namespace}/cpu/{}/{level}", mask[index]);
            Some((index, bind(&name).ok()?))
        });
        let (first, claim) = claimed.unzip();
        CpuPlacement { mask: mask.to_vec(), first: first.unwrap_or(order[0]), _claim: claim }
    }

    /// The CPU of a core.
    pub fn cpu_of(&self, core: u16) -> usize {
        self.mask[(self.first + usize::from(core)) % self.mask.len()]
    }
}

/// Binds an abstract socket name. The socket accepts no data.
fn bind(name: &str) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
    socket.shutdown(std::net::Shutdown::Both)?;
    Ok(socket)
}

/// The CPU index at which a member starts its search. It is consecutive for the members of a
/// cluster. One-member clusters often have identical IDs, derived from the default flags, so they
/// use the random ID of their data directory instead.
fn preference(identity: &Identity) -> usize {
    let (base, rank) = match &identity.birth {
        Some(StoredOrigin::Founder(members)) if 1 < members.len() => {
            let before = members.iter().filter(|member| member.id < identity.member_id);
            (identity.cluster_id, before.count())
        }
        Some(StoredOrigin::Joiner(others)) => (identity.cluster_id, others.len()),
        Some(StoredOrigin::Founder(_)) | None => (identity.birth_id, 0),
    };
    usize::from(base as u16) + rank
}

/// Once every CPU has this many claims, further members use their preferred CPU without a claim.
const CLAIMS_PER_CPU_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_directory::random_u64;
    use crate::identity::KnownMember;

    fn namespace() -> String {
        format!("corestone-test-{:x}", random_u64().unwrap())
    }

    #[test]
    fn members_with_the_same_preference_spread_evenly() {
        let namespace = namespace();
        let claim = || CpuPlacement::claim_in(&namespace, &[3, 5, 7], 1, 0);
        let members: Vec<_> = (0..6).map(|_| claim()).collect();
        let firsts: Vec<_> = members.iter().map(|member| member.cpu_of(0)).collect();
        assert_eq!(firsts, [3, 5, 7, 3, 5, 7]);
    }

    #[test]
    fn on_a_large_host_no_two_cores_share_a_cpu() {
        let (namespace, mask): (_, Vec<_>) = (namespace(), (0..12).collect());
        let members = [0, 0, 0].map(|same| CpuPlacement::claim_in(&namespace, &mask, 4, same));
        let cpus = members.iter().flat_map(|member| (0..4).map(|core| member.cpu_of(core)));
        assert_eq!(cpus.collect::<Vec<_>>(), mask);
    }

    #[test]
    fn cluster_members_pick_different_cpus_without_seeing_claims() {
        let known = |id| KnownMember { id, name: String::new(), peer_urls: Vec::new() };
        let initial = StoredOrigin::Founder([10, 20, 30].map(known).to_vec());
        let joiner = StoredOrigin::Joiner([10, 20, 30].map(known).to_vec());
        let text = r#"{"format_version": 1, "birth_id": "1", "cluster_id": "cd", "member_id": "1",
                       "name": "m", "cores": 2}"#;
        let members = [(10, &initial), (20, &initial), (30, &initial), (5, &joiner)];
        let mut firsts = members.map(|(member_id, birth)| {
            let birth = Some(birth.clone());
            let identity = Identity { member_id, birth, ..Identity::parse(text).unwrap() };
            CpuPlacement::claim_in(&namespace(), &[0, 1, 2, 3], 2, preference(&identity)).cpu_of(0)
        });
        firsts.sort_unstable();
        assert_eq!(firsts, [0, 1, 2, 3]);
    }
}
