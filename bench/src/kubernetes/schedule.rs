//! The model's requests, in the order in which they are due. Every node repeats each activity with
//! a fixed period and a random phase.
//!
//! Invariants:
//! - The rates are steady from the first moment, and do not depend on the server.
//! - The cost of one request does not grow with the number of nodes.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;
use std::time::Duration;

use api::random::Random;

use super::model::{API_SERVERS, EVENTS_PER_POD, Object, POD_PERIOD_S, PODS_PER_NODE, Resource};
use super::results::Request;

/// A request that is due.
#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    /// The time since the load began.
    pub due: Duration,
    pub action: Action,
    /// Its node chooses the API server.
    pub object: Object,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Action {
    Create,
    Update,
    Delete,
    Get,
    ConsistentRead,
    Count,
}

impl Job {
    pub fn is_write(&self) -> bool {
        matches!(self.action, Action::Create | Action::Update | Action::Delete)
    }

    pub fn request(&self) -> Request {
        match (self.action, self.object.resource) {
            (Action::Create, Resource::Event) => Request::EventCreate,
            (Action::Create, _) => Request::PodCreate,
            (Action::Update, Resource::Lease) => Request::LeaseUpdate,
            (Action::Update, Resource::Node) => Request::NodeUpdate,
            (Action::Update, _) => Request::PodUpdate,
            (Action::Delete, _) => Request::PodDelete,
            (Action::Get, _) => Request::Get,
            (Action::ConsistentRead, _) => Request::ConsistentRead,
            (Action::Count, _) => Request::Count,
        }
    }
}

#[derive(Clone, Copy)]
enum Activity {
    Update(Resource),
    DeletePod,
    CreatePod,
    UpdatePod,
    CreateEvent(u32),
    Get,
    ConsistentRead,
    Count(Resource),
}

/// One activity of all nodes.
#[derive(Clone)]
struct Cycle {
    activity: Activity,
    period_ns: u64,
    /// Each node's phase, ascending.
    phases_ns: Rc<[u64]>,
    /// Added to every phase.
    delay_ns: u64,
    /// Round 1 begins with the load. Only the delayed rest of round 0 is sent.
    round: u32,
    node: usize,
}

impl Cycle {
    fn new(activity: Activity, nodes: u32, period_s: u64, random: &mut Random) -> Cycle {
        let period_ns = period_s * SECOND_NS;
        let mut phases_ns: Vec<u64> = (0..nodes).map(|_| random.below(period_ns)).collect();
        phases_ns.sort_unstable();
        Cycle { activity, period_ns, phases_ns: phases_ns.into(), delay_ns: 0, round: 1, node: 0 }
    }

    /// An activity that follows this one on each node.
    fn followed_by(&self, activity: Activity, delay_s: u32) -> Cycle {
        let delay_ns = u64::from(delay_s) * SECOND_NS;
        let node = self.phases_ns.partition_point(|phase| phase + delay_ns < self.period_ns);
        let (round, node) = if node < self.phases_ns.len() { (0, node) } else { (1, 0) };
        Cycle { activity, delay_ns, round, node, ..self.clone() }
    }

    fn due_ns(&self) -> u64 {
        u64::from(self.round) * self.period_ns + self.phases_ns[self.node] + self.delay_ns
            - self.period_ns
    }

    fn advance(&mut self) {
        self.node += 1;
        if self.node == self.phases_ns.len() {
            (self.round, self.node) = (self.round + 1, 0);
        }
    }
}

/// An endless sequence of jobs.
pub(super) struct Schedule {
    cycles: Vec<Cycle>,
    /// When each cycle is due next, with its index.
    queue: BinaryHeap<Reverse<(u64, usize)>>,
    /// The serial of each node's oldest Pod.
    oldest_pods: Vec<u32>,
    random: Random,
}

impl Schedule {
    pub fn new(nodes: u32) -> Schedule {
        let mut random = Random::new(1);
        let mut cycle =
            |activity, nodes, period_s| Cycle::new(activity, nodes, period_s, &mut random);
        let pods = cycle(Activity::DeletePod, nodes, POD_PERIOD_S);
        let mut cycles = vec![
            cycle(Activity::Update(Resource::Lease), nodes, 10),
            cycle(Activity::Update(Resource::Node), nodes, 300),
            cycle(Activity::Get, nodes, 100),
            cycle(Activity::ConsistentRead, nodes, 1000),
            pods.followed_by(Activity::CreatePod, 0),
        ];
        cycles.extend((1..=5).map(|step| pods.followed_by(Activity::UpdatePod, step)));
        cycles.extend(
            (0..EVENTS_PER_POD).map(|it| pods.followed_by(Activity::CreateEvent(it), it + 1)),
        );
        cycles.extend(Resource::ALL.map(|it| cycle(Activity::Count(it), API_SERVERS as u32, 60)));
        cycles.push(pods);
        let queue = cycles.iter().map(Cycle::due_ns).zip(0..).map(Reverse).collect();
        Schedule { cycles, queue, oldest_pods: vec![0; nodes as usize], random }
    }
}

impl Iterator for Schedule {
    type Item = Job;

    fn next(&mut self) -> Option<Job> {
        let mut first = self.queue.peek_mut()?;
        let Reverse((due_ns, index)) = *first;
        let cycle = &mut self.cycles[index];
        let Cycle { activity, round, node, .. } = *cycle;
        cycle.advance();
        *first = Reverse((cycle.due_ns(), index));
        let newest_pod = round + PODS_PER_NODE - 1;
        let (action, resource, serial) = match activity {
            Activity::Update(resource) => (Action::Update, resource, 0),
            Activity::DeletePod => {
                self.oldest_pods[node] = round;
                (Action::Delete, Resource::Pod, round - 1)
            }
            Activity::CreatePod => (Action::Create, Resource::Pod, newest_pod),
            Activity::UpdatePod => (Action::Update, Resource::Pod, newest_pod),
            Activity::CreateEvent(it) => {
                (Action::Create, Resource::Event, round * EVENTS_PER_POD + it)
            }
            Activity::Get => match self.random.below(u64::from(PODS_PER_NODE) + 2) as u32 {
                0 => (Action::Get, Resource::Lease, 0),
                1 => (Action::Get, Resource::Node, 0),
                pod => (Action::Get, Resource::Pod, self.oldest_pods[node] + pod - 2),
            },
            Activity::ConsistentRead => {
                (Action::ConsistentRead, Resource::ALL[node % Resource::ALL.len()], 0)
            }
            Activity::Count(resource) => (Action::Count, resource, 0),
        };
        let object = Object { resource, node: node as u32, serial };
        Some(Job { due: Duration::from_nanos(due_ns), action, object })
    }
}

const SECOND_NS: u64 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashSet};

    use super::super::fill::initial;
    use super::super::model::Model;
    use super::*;

    fn jobs(nodes: u32, seconds: u64) -> impl Iterator<Item = Job> {
        Schedule::new(nodes).take_while(move |job| job.due.as_secs() < seconds)
    }

    #[test]
    fn each_request_has_its_rate() {
        let mut counts = BTreeMap::new();
        jobs(100, 3000).for_each(|job| *counts.entry(job.request()).or_insert(0) += 1);
        let expected = [
            (Request::LeaseUpdate, 30_000),
            (Request::NodeUpdate, 1000),
            (Request::PodCreate, 1500),
            (Request::PodUpdate, 7500),
            (Request::PodDelete, 1500),
            (Request::EventCreate, 6000),
            (Request::Get, 3000),
            (Request::ConsistentRead, 300),
            (Request::Count, 600),
        ];
        assert_eq!(counts, BTreeMap::from(expected));
    }

    #[test]
    fn the_rate_is_steady_from_the_first_second() {
        let mut writes = [0_u32; 8];
        jobs(30_000, 8).filter(Job::is_write).for_each(|it| writes[it.due.as_secs() as usize] += 1);
        assert!(writes.iter().all(|count| count.abs_diff(4750) < 250), "{writes:?}");
        assert!(jobs(100, 300).is_sorted_by_key(|job| job.due));
    }

    #[test]
    fn only_missing_keys_are_created_and_only_present_ones_are_used() {
        for model in [1, 100].map(Model::scaled) {
            let of = |it| (0..model.objects(it)).map(move |index| initial(&model, it, index).key());
            let mut keys: HashSet<_> = Resource::ALL.into_iter().flat_map(of).collect();
            assert_eq!(keys.len(), 18 * model.nodes as usize);
            for job in jobs(model.nodes, 2500) {
                let is_valid = match job.action {
                    Action::Create => keys.insert(job.object.key()),
                    Action::Delete => keys.remove(&job.object.key()),
                    Action::Update | Action::Get => keys.contains(&job.object.key()),
                    Action::ConsistentRead | Action::Count => continue,
                };
                assert!(is_valid, "{job:?}");
            }
        }
    }
}
