//! The states and actions of a group and its network, in stateright's terms.
//!
//! Invariants:
//! - Losing a message is not an action. A message is lost if it is never delivered, or if an ordered
//!   link delivers a later one.
//! - Messages from a crashed replica may arrive until one from its next incarnation has. Those that
//!   were on their way to it are lost.

use std::sync::Mutex;

use raft::{Body, Configuration};
use stateright::{Model, Property};

use crate::history::{History, Violation};
use crate::replica::{Envelope, Event, Input, Replica};
use crate::scenario::Scenario;
use crate::steps::{Shared, Step, Steps};

const SCRIPTS_MAX: usize = 8;
pub const SAFETY: &str = "safety";

#[derive(Clone, Default, PartialEq, Hash)]
pub struct State {
    replicas: Vec<Shared<Replica>>,
    /// Sorted, so that equal networks have equal hashes.
    network: Vec<Shared<Envelope>>,
    /// How many events of each script have happened.
    positions: [u8; SCRIPTS_MAX],
    duplicates: u8,
    history: History,
    pub violation: Option<Violation>,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Action {
    /// Delivers the message at this position of the network.
    Deliver(usize),
    /// Also leaves it in flight.
    Duplicate(usize),
    /// The next event of this script.
    Script(usize),
    /// A replica's slot, and a position in [`Replica::pending`].
    Finish(usize, usize),
}

pub struct Group {
    scenario: Scenario,
    bootstrap: Configuration,
    first: State,
    scripts: Vec<Vec<Shared<Envelope>>>,
    /// Each replica's `Sync` and `Apply`.
    completions: Vec<[Shared<Envelope>; 2]>,
    pub steps: Mutex<Steps>,
}

impl Group {
    pub fn new(scenario: Scenario) -> Group {
        let completions = |to| [Event::Sync, Event::Apply].map(|it| envelope(&(to, it)));
        let mut group = Group {
            scenario: Scenario { cuts: &[], reorders: false, ..scenario },
            bootstrap: scenario.bootstrap(),
            first: State::default(),
            scripts: scenario.scripts.iter().map(|it| it.iter().map(envelope).collect()).collect(),
            completions: (1..=scenario.replicas).map(completions).collect(),
            steps: Mutex::default(),
        };
        let replicas = (1..=scenario.replicas).map(|number| Shared::new(scenario.replica(number)));
        let mut state = State { replicas: replicas.collect(), ..State::default() };
        for event in scenario.setup {
            assert!(group.step(&mut state, &envelope(event)).is_some(), "{event:?} is refused");
            while let Some(action) = group.prompt_action(&state) {
                state = group.next_state(&state, action).unwrap();
            }
        }
        (group.scenario, group.first, group.steps) = (scenario, state, Mutex::default());
        group
    }

    /// The next action of a run without faults.
    fn prompt_action(&self, state: &State) -> Option<Action> {
        let mut actions = Vec::new();
        self.actions(state, &mut actions);
        actions.into_iter().find(|it| matches!(it, Action::Deliver(0) | Action::Finish(..)))
    }

    pub fn input_of<'a>(&'a self, state: &'a State, action: Action) -> &'a Shared<Envelope> {
        match action {
            Action::Deliver(at) | Action::Duplicate(at) => &state.network[at],
            Action::Script(script) => &self.scripts[script][usize::from(state.positions[script])],
            Action::Finish(slot, work) => &self.completions[slot][work],
        }
    }

    /// Gives a replica an input, and checks the result. Returns `None` if it is refused.
    fn step(&self, state: &mut State, input: &Shared<Envelope>) -> Option<()> {
        let State { replicas, network, history, violation, .. } = state;
        let (mut steps, slot) = (self.steps.lock().unwrap(), input.to as usize - 1);
        match steps.of(&replicas[slot], input) {
            Step::Refused => return None,
            Step::Panicked => *violation = Some("a replica panics"),
            Step::Taken { replica, sent, output } => {
                replicas[slot] = replica.clone();
                let checked = history.check_reads(&input.input, output);
                *violation =
                    checked.and(history.check_logs(replica, replicas, &self.bootstrap)).err();
                network.extend(sent.iter().filter(|it| !self.scenario.is_cut(it)).cloned());
            }
        }
        if matches!(input.input, Input::Event(Event::Crash | Event::RollBack)) {
            network.retain(|it| it.to != input.to);
        }
        network.retain(|it| !is_obsolete(it, &replicas[it.to as usize - 1], &mut steps));
        match self.scenario.reorders {
            true => network.sort_by_key(|it| it.fingerprint),
            false => network.sort_by_key(|it| (it.from, it.to)),
        }
        Some(())
    }

    /// Drops the messages that cannot arrive after the one at `at`, and that one unless it `stays`.
    fn take(&self, state: &mut State, at: usize, stays: bool) {
        let Envelope { from, to, incarnation, .. } = *state.network[at];
        let mut positions = 0..;
        state.network.retain(|it| {
            let position = positions.next().unwrap();
            let is_overtaken =
                it.incarnation < incarnation || (position < at && !self.scenario.reorders);
            if position == at { stays } else { (it.from, it.to) != (from, to) || !is_overtaken }
        });
    }
}

impl Model for Group {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.first.clone()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.violation.is_some() {
            return;
        }
        for (slot, replica) in state.replicas.iter().enumerate() {
            let pending = (0..2).filter(|work| replica.pending()[*work]);
            actions.extend(pending.map(|work| Action::Finish(slot, work)));
        }
        actions.extend((0..state.network.len()).map(Action::Deliver));
        if state.duplicates < self.scenario.duplicates {
            actions.extend((0..state.network.len()).map(Action::Duplicate));
        }
        let has_more = |it: &usize| usize::from(state.positions[*it]) < self.scripts[*it].len();
        actions.extend((0..self.scripts.len()).filter(has_more).map(Action::Script));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Deliver(at) => self.take(&mut next, at, false),
            Action::Duplicate(at) => {
                self.take(&mut next, at, true);
                next.duplicates += 1;
            }
            Action::Script(script) => next.positions[script] += 1,
            Action::Finish(..) => {}
        }
        self.step(&mut next, self.input_of(state, action))?;
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Group>> {
        vec![Property::always(SAFETY, |_, state: &State| state.violation.is_none())]
    }
}

fn envelope(&(to, event): &(u64, Event)) -> Shared<Envelope> {
    Shared::new(Envelope { to, from: 0, incarnation: 0, input: Input::Event(event) })
}

/// Whether a message belongs to an earlier term or to an election that is over, and the real node
/// neither changes nor responds with more than its term. Such a message counts as lost at once,
/// which merges the states that differ only in it.
fn is_obsolete(envelope: &Shared<Envelope>, receiver: &Shared<Replica>, steps: &mut Steps) -> bool {
    let Input::Raft(message) = &envelope.input else { return false };
    let is_late = message.term < receiver.disk.hard_state.term
        || (matches!(message.body, Body::VoteResponse { .. }) && receiver.leads());
    let is_term = |it: &Shared<Envelope>| it.body() == Some(&Body::StaleTerm);
    is_late
        && match steps.of(receiver, envelope) {
            Step::Taken { replica, sent, .. } => replica == receiver && sent.iter().all(is_term),
            Step::Refused | Step::Panicked => false,
        }
}
