//! One replica of the model: a real [`RaftNode`], its disk, and the part of the caller that drives
//! it. A replica's next state and its output depend only on its state and one input.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::{
    Body, ChangeStep, Config, Configuration, Entry, EntryKind, HardState, Message, RaftNode,
    ReadState, Ready, ReadyNumber, RecoveryReport, RecoveryStage, Restored, Role,
};

use crate::harness::{change, decode, encode, id};

/// What can happen to a replica.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub enum Event {
    /// The election timer expires.
    Campaign,
    /// A leader sends heartbeats, and a follower repeats its read-index request.
    Tick,
    /// The caller suspects that this peer's process is down.
    Hint(u64),
    /// The connection to this peer closes.
    Closed(u64),
    Write,
    /// A write that this follower has forwarded.
    WriteOf(u64),
    /// A read with this context, which must be unique.
    Read(u64),
    Transfer(u64),
    Change(&'static [ChangeStep]),
    /// The replica restarts without its unsynced writes.
    Crash,
    /// The disk is copied.
    CopyDisk,
    /// The replica restarts from that copy, and recovers.
    RollBack,
    /// The oldest write becomes durable.
    Sync,
    /// The oldest committed entry is applied.
    Apply,
}

#[derive(Clone, Debug, Hash)]
pub enum Input {
    Event(Event),
    Raft(Message),
    RecoveryRequest,
    RecoveryReport(RecoveryReport),
}

/// An input with its receiver and its sender. An event has no sender, which is written as 0.
#[derive(Clone, Debug, Hash)]
pub struct Envelope {
    pub to: u64,
    pub from: u64,
    /// The sender's.
    pub incarnation: u64,
    pub input: Input,
}

impl Envelope {
    pub fn body(&self) -> Option<&Body> {
        if let Input::Raft(message) = &self.input { Some(&message.body) } else { None }
    }
}

/// Something that a scenario must reach, to show that it checks what it is meant to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Goal {
    Elected,
    WriteApplied,
    EntryReplaced,
    ChangeApplied,
    ReadConfirmed,
    /// The leader responds to a follower without a heartbeat round.
    FastRead,
    /// A follower commits through an offer.
    FastCommit,
    Recovered,
}

#[derive(Default)]
pub struct Output {
    pub sent: Vec<Envelope>,
    pub reads: Vec<ReadState>,
    pub reads_lost: Vec<u64>,
    pub goals: Vec<Goal>,
}

#[derive(Clone, Default, Hash)]
pub struct Disk {
    pub hard_state: HardState,
    pub entries: Vec<Entry>,
}

#[derive(Clone, Hash)]
struct Write {
    number: ReadyNumber,
    hard_state: Option<HardState>,
    entries: Vec<Entry>,
    messages: Vec<Message>,
}

#[derive(Clone, Hash)]
pub struct Replica {
    pub node: RaftNode,
    config: Config,
    bootstrap: Configuration,
    /// Syncs are events of their own. Otherwise every write is durable at once.
    pub has_slow_disk: bool,
    /// The same for applying configuration changes.
    pub applies_slowly: bool,
    incarnation: u64,
    is_recovering: bool,
    pub disk: Disk,
    /// The copy of the disk, or after a rollback the disk that it replaced.
    pub other_disk: Disk,
    writes: VecDeque<Write>,
    to_apply: VecDeque<Entry>,
}

impl Replica {
    pub fn new(config: Config, bootstrap: Configuration) -> Replica {
        let restored = Restored { configuration: bootstrap.clone(), ..Restored::default() };
        Replica {
            node: RaftNode::new(config.clone(), restored).unwrap(),
            config,
            bootstrap,
            has_slow_disk: false,
            applies_slowly: false,
            incarnation: 0,
            is_recovering: false,
            disk: Disk::default(),
            other_disk: Disk::default(),
            writes: VecDeque::new(),
            to_apply: VecDeque::new(),
        }
    }

    pub fn leads(&self) -> bool {
        self.node.soft_state().role == Role::Leader
    }

    /// Whether a sync, and whether applying, is outstanding.
    pub fn pending(&self) -> [bool; 2] {
        [!self.writes.is_empty(), !self.to_apply.is_empty()]
    }

    /// Handles one input. Returns `None` if the node refuses it.
    pub fn handle(&mut self, envelope: &Envelope) -> Option<Output> {
        let (mut out, from) = (Output::default(), envelope.from);
        let (led, last) = (self.leads(), self.node.status().last);
        let commit = self.node.commit();
        match envelope.input.clone() {
            Input::Event(event) => self.on_event(event, &mut out)?,
            Input::Raft(message) => self.node.step(message).expect("the peers are correct"),
            Input::RecoveryRequest => {
                let report = self.node.recovery_report(id(from));
                self.send(from, Input::RecoveryReport(report), &mut out);
            }
            Input::RecoveryReport(report) => self.node.on_recovery_report(id(from), report),
        }
        self.settle(&mut out);
        let is_response = |it: &Envelope| matches!(it.body(), Some(Body::ReadIndexResponse { .. }));
        if matches!(envelope.body(), Some(Body::ReadIndexRequest { .. }))
            && out.sent.iter().any(is_response)
        {
            out.goals.push(Goal::FastRead);
        }
        if matches!(envelope.body(), Some(Body::CommitOffer { .. })) && commit < self.node.commit()
        {
            out.goals.push(Goal::FastCommit);
        }
        if !led && self.leads() {
            out.goals.push(Goal::Elected);
        }
        if self.node.term_of(last.index).is_some_and(|term| term != last.term) {
            out.goals.push(Goal::EntryReplaced);
        }
        if self.is_recovering && self.node.poll_recovery() == RecoveryStage::Done {
            self.is_recovering = false;
            out.goals.push(Goal::Recovered);
        }
        Some(out)
    }

    fn on_event(&mut self, event: Event, out: &mut Output) -> Option<()> {
        match event {
            Event::Campaign => self.node.campaign().ok()?,
            Event::Tick => self.node.tick(),
            Event::Hint(peer) => self.node.peer_unreachable_hint(id(peer)),
            Event::Closed(peer) => self.node.report_closed(id(peer)),
            Event::Write => _ = self.node.propose(EntryKind::Command, Bytes::new()).ok()?,
            Event::WriteOf(follower) => {
                self.on_event(Event::Write, out)?;
                self.node.offer_commit(id(follower));
            }
            Event::Read(context) => self.node.read_index(context).ok()?,
            Event::Transfer(target) => self.node.transfer_leader(id(target)).ok()?,
            Event::Change(steps) => {
                let change = change(steps.iter().copied());
                self.node.propose_configuration(&change, encode(&change)).ok()?;
            }
            Event::Crash => self.restart(out),
            Event::CopyDisk => self.other_disk = self.disk.clone(),
            Event::RollBack => {
                std::mem::swap(&mut self.disk, &mut self.other_disk);
                self.is_recovering = true;
                self.restart(out);
            }
            Event::Sync => self.sync(out),
            Event::Apply => self.apply(out),
        }
        Some(())
    }

    fn restart(&mut self, out: &mut Output) {
        self.incarnation += 1;
        self.writes.clear();
        self.to_apply.clear();
        let restored = Restored {
            hard_state: self.disk.hard_state,
            configuration: self.bootstrap.clone(),
            entries: self.disk.entries.clone(),
            incarnation: self.incarnation,
            ..Restored::default()
        };
        self.node = RaftNode::new(self.config.clone(), restored).unwrap();
        if self.is_recovering {
            self.node.begin_recovery();
            for voter in self.node.missing_reports() {
                self.send(voter.0, Input::RecoveryRequest, out);
            }
        }
    }

    /// Does all work that is not an event of its own.
    fn settle(&mut self, out: &mut Output) {
        loop {
            let is_prompt = |it: &Entry| !self.applies_slowly || it.kind != EntryKind::ConfigChange;
            if self.node.has_ready() {
                self.take_ready(out);
            } else if self.to_apply.front().is_some_and(is_prompt) {
                self.apply(out);
            } else if !self.has_slow_disk && !self.writes.is_empty() {
                self.sync(out);
            } else {
                return;
            }
        }
    }

    fn take_ready(&mut self, out: &mut Output) {
        let mut ready = Ready::default();
        self.node.ready(&mut ready);
        if ready.must_persist() {
            let Ready { number, hard_state, entries, .. } = ready;
            self.writes.push_back(Write { number, hard_state, entries, messages: Vec::new() });
        }
        for message in ready.messages_after_persist {
            self.writes.back_mut().unwrap().messages.push(message);
        }
        self.send_raft(ready.messages_now, out);
        self.to_apply.extend(ready.committed);
        out.goals.extend(ready.read_states.first().map(|_| Goal::ReadConfirmed));
        out.reads.extend(ready.read_states);
        out.reads_lost.extend(ready.reads_lost);
    }

    fn sync(&mut self, out: &mut Output) {
        let write = self.writes.pop_front().unwrap();
        self.disk.hard_state = write.hard_state.unwrap_or(self.disk.hard_state);
        for entry in write.entries {
            self.disk.entries.truncate(entry.index.0 as usize - 1);
            self.disk.entries.push(entry);
        }
        self.node.persisted(write.number);
        self.send_raft(write.messages, out);
    }

    fn apply(&mut self, out: &mut Output) {
        let entry = self.to_apply.pop_front().unwrap();
        match entry.kind {
            EntryKind::Empty => {}
            EntryKind::Command => out.goals.push(Goal::WriteApplied),
            EntryKind::ConfigChange => {
                self.node.apply_configuration(&decode(&entry.data)).unwrap();
                out.goals.push(Goal::ChangeApplied);
            }
        }
        self.node.applied(entry.index);
    }

    fn send_raft(&self, messages: Vec<Message>, out: &mut Output) {
        for message in messages {
            self.send(message.to.0, Input::Raft(message), out);
        }
    }

    fn send(&self, to: u64, input: Input, out: &mut Output) {
        out.sent.push(Envelope {
            to,
            from: self.config.id.0,
            incarnation: self.incarnation,
            input,
        });
    }
}
