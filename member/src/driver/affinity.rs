//! Pins a member's event-loop threads (called cores) to CPUs. `choice` decides where, and `watch`
//! corrects the pins while the member runs.
//!
//! Invariants:
//! - Only cores stay pinned. The main thread never is, so its CPUs are those of the process.
//! - A core whose pin is refused runs unpinned.
//!
//! Source: sched_setaffinity(2); unix(7), abstract sockets.

mod choice;
mod watch;

use std::collections::BTreeSet;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::mpsc::Sender;

pub use choice::{Choice, Cpu, choose};
use rustix::process::{Pid, getpid};
use rustix::thread::gettid;
use serde_json::json;
use watch::WatchedCore;
pub(super) use watch::expect_kernel_threads;

use super::uring::online_cpus;
use crate::base::log::Logger;
use crate::base::machine::{Cpus, cpu_mask};
use crate::config::Pin;
use crate::files::identity::{Identity, StoredOrigin};

/// Lets `thread`, or the calling one, run on all CPUs of the process.
pub(super) fn unpin(thread: Option<Pid>) -> io::Result<()> {
    cpu_mask::copy(getpid(), thread)
}

/// The CPUs that a member pins its cores to.
///
/// A member claims its CPUs, so that others on the host avoid them. A claim is an abstract socket
/// name, which the kernel releases when the process ends. Members in separate network namespaces
/// cannot see the claims. They begin their search at different CPUs, by their rank in the cluster.
#[derive(Debug)]
pub struct CpuPlacement {
    choice: Choice,
    /// Set if a core is to be unpinned when it has to share its CPU.
    watcher: Option<Sender<WatchedCore>>,
    _claims: Vec<UnixDatagram>,
}

impl CpuPlacement {
    /// Chooses among `cpus`. The choice is visible to other members until this is dropped.
    pub fn claim(
        pin: Pin,
        cpus: &Cpus,
        cores: u16,
        identity: &Identity,
        logger: &Logger,
    ) -> CpuPlacement {
        let choose = |seen: &[Cpu]| choose(pin, seen, cpus.quota, cores, preference(identity));
        let placement = CpuPlacement::claim_in(NAMESPACE, &locate(&cpus.mask), choose);
        if placement.cpu_of(0).is_none() || cpus.mask.len() == 1 {
            return placement;
        }
        match (watch::start(logger.clone()), pin) {
            (Ok(watcher), Pin::UnlessShared) => {
                CpuPlacement { watcher: Some(watcher), ..placement }
            }
            (Err(_), Pin::UnlessShared) => CpuPlacement::unclaimed(Choice::Unpinned(
                "the member lacks /proc or a thread, and could not detect a shared CPU",
            )),
            (_, Pin::Always | Pin::Never) => placement,
        }
    }

    /// Chooses again if a member that starts at the same time is first to claim one of the CPUs.
    fn claim_in(namespace: &str, cpus: &[Cpu], choose: impl Fn(&[Cpu]) -> Choice) -> CpuPlacement {
        let attempt = |_| {
            let seen = Claims::read(namespace, cpus);
            let choice = choose(&seen.count(cpus));
            let claims = seen.add(&choice.numbers()).ok()?;
            Some(CpuPlacement { choice, watcher: None, _claims: claims })
        };
        let claimed = (0..CLAIMS_PER_CPU_MAX).find_map(attempt);
        claimed.unwrap_or_else(|| CpuPlacement::unclaimed(choose(cpus)))
    }

    fn unclaimed(choice: Choice) -> CpuPlacement {
        CpuPlacement { choice, watcher: None, _claims: Vec::new() }
    }

    /// Where the cores start.
    pub fn choice(&self) -> &Choice {
        &self.choice
    }

    /// The CPU of a core, if it is to be pinned.
    pub fn cpu_of(&self, core: u16) -> Option<usize> {
        self.choice.numbers().get(usize::from(core)).copied()
    }

    /// Pins the calling thread as `core`, unless its executor has done so. A refusal is logged.
    pub fn settle(&self, core: u16, logger: &Logger) {
        let Some(cpu) = self.cpu_of(core) else { return };
        if pinned_cpu(None) != Some(cpu)
            && let Err(error) = cpu_mask::set(None, &[cpu])
        {
            logger.warn(
                "cannot pin a core, so it runs on any CPU of the process; if the member's CPUs \
                 have changed, restart it to pin the core",
                &[("core", json!(core)), ("cpu", json!(cpu)), ("error", json!(error.to_string()))],
            );
        } else if let Some(watcher) = &self.watcher {
            watcher.send(WatchedCore { core, cpu, thread: gettid() }).expect("it never ends");
        }
    }
}

/// The claims that other members held at one time.
struct Claims<'a> {
    namespace: &'a str,
    held: BTreeSet<String>,
}

impl<'a> Claims<'a> {
    /// The kinds of claim. Every core makes one, and a member's first core makes both.
    const KINDS: [&'static str; 2] = ["cpu", "first"];

    fn read(namespace: &'a str, cpus: &[Cpu]) -> Claims<'a> {
        let none = Claims { namespace, held: BTreeSet::new() };
        let Ok(socket) = UnixDatagram::unbound() else { return none };
        let names = cpus.iter().flat_map(|cpu| Self::KINDS.map(|it| none.names(it, cpu.number)));
        let held = names.flatten().filter(|name| {
            SocketAddr::from_abstract_name(name).and_then(|it| socket.connect_addr(&it)).is_ok()
        });
        Claims { namespace, held: held.collect() }
    }

    fn count(&self, cpus: &[Cpu]) -> Vec<Cpu> {
        let counted = |cpu: &Cpu| {
            let names = Self::KINDS.map(|kind| self.names(kind, cpu.number));
            let [claims, first_claims] =
                names.map(|names| names.filter(|name| self.held.contains(name)).count());
            Cpu { claims, first_claims, ..*cpu }
        };
        cpus.iter().map(counted).collect()
    }

    /// Claims the CPUs of a member's cores. All members bind in one order, so one of two rivals wins.
    fn add(&self, cpus: &[usize]) -> io::Result<Vec<UnixDatagram>> {
        let [any, first] = Self::KINDS;
        let wanted = cpus.iter().map(|cpu| (any, cpu)).chain(cpus.first().map(|cpu| (first, cpu)));
        let free = wanted.filter_map(|(kind, cpu)| {
            self.names(kind, *cpu).find(|name| !self.held.contains(name))
        });
        free.collect::<BTreeSet<_>>().iter().map(|name| bind(name)).collect()
    }

    fn names(&self, kind: &'static str, cpu: usize) -> impl Iterator<Item = String> {
        (0..CLAIMS_PER_CPU_MAX).map(move |level| format!("{}/{kind}/{cpu}/{level}", self.namespace))
    }
}

/// What a member would choose now, except that its identity decides among equally good CPUs.
pub fn preview(pin: Pin, cpus: &Cpus, cores: u16) -> Choice {
    let located = locate(&cpus.mask);
    choose(pin, &Claims::read(NAMESPACE, &located).count(&located), cpus.quota, cores, 0)
}

/// Finds CPUs in the host's topology. One that /sys does not show counts as a whole physical core.
pub fn locate(numbers: &[usize]) -> Vec<Cpu> {
    let online = online_cpus();
    let locate = |&number: &usize| {
        let unknown = Cpu { number, physical: (usize::MAX, number), ..Cpu::default() };
        online.iter().copied().find(|cpu| cpu.number == number).unwrap_or(unknown)
    };
    numbers.iter().map(locate).collect()
}

/// The CPU of `thread`, or of the calling one, if it may use no other.
fn pinned_cpu(thread: Option<Pid>) -> Option<usize> {
    cpu_mask::get(thread).ok().filter(|cpus| cpus.len() == 1)?.pop()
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
const NAMESPACE: &str = "corestone";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::data_directory::random_u64;
    use crate::files::identity::KnownMember;

    fn namespace() -> String {
        format!("corestone-test-{:x}", random_u64().unwrap())
    }

    fn claim(namespace: &str, mask: &[usize], cores: u16, preference: usize) -> CpuPlacement {
        let cpu = |&number: &usize| Cpu { number, physical: (0, number), ..Cpu::default() };
        let cpus: Vec<_> = mask.iter().map(cpu).collect();
        CpuPlacement::claim_in(namespace, &cpus, |it| {
            choose(Pin::Always, it, None, cores, preference)
        })
    }

    #[test]
    fn members_with_the_same_preference_spread_evenly() {
        let namespace = namespace();
        let members: Vec<_> = (0..6).map(|_| claim(&namespace, &[3, 5, 7], 3, 0)).collect();
        let firsts: Vec<_> = members.iter().filter_map(|member| member.cpu_of(0)).collect();
        assert_eq!(firsts, [3, 5, 7, 3, 5, 7]);
    }

    #[test]
    fn on_a_large_host_no_two_cores_share_a_cpu() {
        let (namespace, mask): (_, Vec<_>) = (namespace(), (0..12).collect());
        let members = [0, 0, 0].map(|same| claim(&namespace, &mask, 4, same));
        let cpus = members.iter().flat_map(|member| member.choice.numbers());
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
            claim(&namespace(), &[0, 1, 2, 3], 2, preference(&identity)).cpu_of(0).unwrap()
        });
        firsts.sort_unstable();
        assert_eq!(firsts, [0, 1, 2, 3]);
    }
}
