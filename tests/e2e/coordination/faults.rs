//! The faults of one member. Each lasts longer than a lease, and is repaired before the next begins.

use std::time::{Duration, Instant};

use kit::relay::Flow;

use crate::network::Impairment;
use crate::oracle::TTL_S;
use crate::services::prepare_bulk_reads;
use crate::site::{ALL, LEARNER, Site, TIMEOUT};

const DURATION: Duration = Duration::from_secs(TTL_S as u64 + 2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    CutFromPeers,
    CutFromClients,
    CutFromAll,
    Freeze,
    Kill,
    /// All its links are slow, and a client with a lease reads a large value.
    Throttle,
    /// A new member takes over its addresses, and is a learner until the repair.
    Replace,
}

pub const FAULTS: [Fault; 7] = [
    Fault::CutFromPeers,
    Fault::Freeze,
    Fault::Throttle,
    Fault::Replace,
    Fault::Kill,
    Fault::CutFromAll,
    Fault::CutFromClients,
];

impl Fault {
    /// Returns the role that the member had.
    pub fn inflict(self, site: &mut Site) -> &'static str {
        let leaders = site.leaders();
        let candidates = match site.random.below(8) {
            0 => ALL.to_vec(),
            1..4 => site.network.members_in_use(),
            _ => leaders.clone(),
        };
        let member = candidates[site.random.below(candidates.len() as u64) as usize];
        let (member_id, (peers, clients)) = (site.id_of(member), self.flows(site));
        let bulk_reads = (self == Fault::Throttle).then(|| prepare_bulk_reads(site, member));

        site.oracle.on_disturbance(&format!("{self:?} m{member}; the leaders are {leaders:?}"));
        let began = Instant::now();
        site.network.impair(Impairment { member, member_id, peers, clients });
        match self {
            Fault::Freeze => site.members[member].pause(),
            Fault::Kill => site.members[member].kill(),
            Fault::Throttle => site.block_on(bulk_reads.unwrap()),
            Fault::Replace => replace(site, member),
            _ => {}
        }
        if peers == Flow::Cut {
            std::thread::sleep(DURATION / 2);
            site.assert_lacks_quorum(member);
        }
        std::thread::sleep(DURATION.saturating_sub(began.elapsed()));

        site.oracle.on_disturbance("repair");
        site.network.impair(Impairment::default());
        match self {
            Fault::Freeze => site.members[member].resume(),
            Fault::Kill => site.members[member].restart(),
            Fault::Replace if member != LEARNER => site.promote(member),
            _ => {}
        }
        site.wait_until_voters_serve();
        match member {
            LEARNER => "learner",
            _ if leaders.contains(&member) => "leader",
            _ => "follower",
        }
    }

    /// The links to the peers, and to the clients.
    fn flows(self, site: &mut Site) -> (Flow, Flow) {
        match self {
            Fault::CutFromPeers => (Flow::Cut, Flow::Open),
            Fault::CutFromClients => (Flow::Open, Flow::Cut),
            Fault::CutFromAll => (Flow::Cut, Flow::Cut),
            Fault::Throttle => {
                let bytes_per_s = 20_000 + site.random.below(30_000);
                let delay = Duration::from_millis(site.random.below(40));
                let flow = Flow::Throttled { bytes_per_s, delay };
                (flow, flow)
            }
            _ => (Flow::Open, Flow::Open),
        }
    }
}

/// The old member either is dead already, or exits because of its removal.
fn replace(site: &mut Site, member: usize) {
    if site.random.below(2) == 0 {
        site.members[member].kill();
        site.oracle.trace("killed");
    }
    site.remove(member);
    site.oracle.trace("removed");
    site.members[member].wait_for_exit(TIMEOUT).expect("a removed member exits");
    std::fs::remove_dir_all(site.members[member].data_directory()).unwrap();
    site.add_learner(member);
    site.oracle.trace("added again");
}
