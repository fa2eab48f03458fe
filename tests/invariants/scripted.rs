//! A test fixture that plays the peers of one real member. It uses the production peer protocol,
//! and sends exactly the Raft messages that the test specifies.

use net::peer::{Event, Hello, PeerConnection, PeerMessage, Purpose, Refusal};
use raft::{
    AppendOutcome, Body, Entry, EntryId, EntryKind, Index, Message, ReplicaId, Role, Term, Verdict,
};
use shard::input::{ConnectionId, DialFailure, ListenerKind};
use sim::member::{SimMember, Storage};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::group::{initial_config, url_of};

/// The ID of the real member under test, which is the first of three initial members.
pub const MEMBER: u64 = 1;
const GROUP: u64 = 1;

/// Starts the member under test.
pub fn start(storage: Storage, now_us: u64) -> SimMember {
    let mut member =
        SimMember::start(initial_config(0, 3), storage, now_us).expect("the member starts");
    refuse_dials(&mut member);
    member
}

/// Refuses all pending dials of the member.
pub fn refuse_dials(member: &mut SimMember) {
    for (dial, _) in std::mem::take(&mut member.dials) {
        member.dial_failed(dial, DialFailure::Refused);
    }
    member.settle();
}

/// Responds with `hello` to the member's newest dial of its URL, which must be a URL check.
pub fn respond_to_check(member: &mut SimMember, hello: &Hello) {
    let slot = member.dials.iter().rposition(|(_, url)| hello.peer_urls.contains(url));
    let check = Scripted::accept_dial(member, slot.expect("the member checks the URL"), hello);
    assert_eq!(check.hello.map(|hello| hello.purpose), Some(Purpose::Check));
}

/// A peer that the test controls.
pub struct Scripted {
    id: u64,
    pub connection: ConnectionId,
    peer: PeerConnection,
    /// The member's hello, if it accepted the connection.
    pub hello: Option<Hello>,
    /// The member's reason, if it refused the connection.
    pub refusal: Option<Refusal>,
    inbox: Vec<PeerMessage>,
}

/// The hello of member `id` in its first incarnation.
pub fn hello_of(id: u64) -> Hello {
    Hello {
        cluster_id: 0xcd,
        epoch: 0,
        from_member: id,
        to_member: MEMBER,
        birth_id: 0x1000 + id,
        incarnation: 1,
        purpose: Purpose::Raft,
        cores: 1,
        cluster_version_max: api::ClusterVersion::NEWEST.number(),
        leader_priority: 0,
        process_id: 0,
        witnessed: net::peer::Watermark::default(),
        name: format!("scripted-{id}"),
        peer_urls: vec![url_of(id as usize - 1)],
    }
}

/// Unless the test names the process, each incarnation at each address is another one.
fn with_process_id(hello: &Hello) -> Hello {
    let process_id = match hello.process_id {
        0 => xxh3_64_with_seed(hello.peer_urls.join(",").as_bytes(), hello.incarnation),
        id => id,
    };
    Hello { process_id, ..hello.clone() }
}

impl Scripted {
    /// Dials the member as `id`.
    pub fn join(member: &mut SimMember, id: u64) -> Scripted {
        let scripted = Scripted::dial(member, &hello_of(id));
        assert!(scripted.hello.is_some(), "the member lets it in: {:?}", scripted.refusal);
        scripted
    }

    /// Dials the member, as the process that responds at its URL.
    pub fn dial(member: &mut SimMember, hello: &Hello) -> Scripted {
        let connection = member.connect(ListenerKind::Peer);
        member.settle();
        Scripted::of(connection, PeerConnection::dialer(&with_process_id(hello)), hello)
            .shake_hands(member, hello)
    }

    fn shake_hands(mut self, member: &mut SimMember, hello: &Hello) -> Scripted {
        let earlier = member.dials.len();
        self.exchange(member);
        let is_dialed =
            member.dials[earlier..].iter().any(|(_, url)| hello.peer_urls.contains(url));
        if is_dialed && self.hello.is_none() && self.refusal.is_none() {
            respond_to_check(member, hello);
            self.exchange(member);
        }
        self
    }

    /// Dials the member, and leaves its check of the stored URL to the test.
    pub fn send_hello(member: &mut SimMember, hello: &Hello) -> Scripted {
        let connection = member.connect(ListenerKind::Peer);
        let mut scripted =
            Scripted::of(connection, PeerConnection::dialer(&with_process_id(hello)), hello);
        scripted.exchange(member);
        scripted
    }

    /// Accepts a pending dial of the member, and responds with `hello`.
    pub fn accept(member: &mut SimMember, hello: &Hello) -> Scripted {
        let url = &hello.peer_urls[0];
        let slot = member.dials.iter().position(|(_, dialed)| dialed == url);
        Scripted::accept_dial(member, slot.expect("the member dials"), hello)
    }

    fn accept_dial(member: &mut SimMember, slot: usize, hello: &Hello) -> Scripted {
        let (dial, _) = member.dials.remove(slot);
        let connection = member.dialed(dial);
        let mut scripted = Scripted::of(connection, PeerConnection::acceptor(), hello);
        scripted.exchange(member);
        assert!(scripted.hello.is_some(), "the dialer sends a hello");
        scripted.peer.accept(&with_process_id(hello));
        scripted.exchange(member);
        scripted
    }

    fn of(connection: ConnectionId, peer: PeerConnection, hello: &Hello) -> Scripted {
        let (refusal, inbox) = (None, Vec::new());
        Scripted { id: hello.from_member, connection, peer, hello: None, refusal, inbox }
    }

    /// Sends the queued messages, runs the member until it is idle, and reads what it sent.
    pub fn exchange(&mut self, member: &mut SimMember) {
        self.flush(member);
        member.settle();
        self.fetch(member);
    }

    /// Sends the queued messages without running the member.
    pub fn flush(&mut self, member: &mut SimMember) {
        while let Some(bytes) = self.peer.take_frame(Vec::new()) {
            member.receive(self.connection, bytes);
        }
    }

    /// Takes the bytes of the queued messages instead of sending them.
    pub fn take_frame(&mut self) -> Vec<u8> {
        self.peer.take_frame(Vec::new()).expect("a message is queued")
    }

    pub fn fetch(&mut self, member: &mut SimMember) {
        let bytes = member.take_sent(self.connection);
        if bytes.is_empty() {
            return;
        }
        let mut events = Vec::new();
        self.peer.receive(&bytes, &mut events).expect("the member's bytes are well-formed");
        for event in events {
            match event {
                Event::Hello(hello) => self.hello = Some(hello),
                Event::Refused(refusal) => self.refusal = Some(refusal),
                Event::Message {
                    message:
                        PeerMessage::Watermark(_)
                        | PeerMessage::Reach { .. }
                        | PeerMessage::Limit(_)
                        | PeerMessage::Applied { .. },
                    ..
                } => {}
                Event::Message { message, .. } => self.inbox.push(message),
            }
        }
    }

    /// Acts as the member's follower: acknowledges everything until the member sends nothing more.
    pub fn follow(&mut self, member: &mut SimMember) {
        self.exchange(member);
        loop {
            let received = self.received_with_terms(member);
            if received.is_empty() {
                return;
            }
            for (term, body) in received {
                self.acknowledge(term, body);
            }
            self.exchange(member);
        }
    }

    /// Queues the response that an up-to-date follower would give to a message.
    pub fn acknowledge(&mut self, term: u64, body: Body) {
        let (verdict, committed) = (Verdict::Granted, EntryId::default());
        let response = match body {
            Body::PreVoteRequest { .. } => Body::PreVoteResponse { verdict, committed },
            Body::VoteRequest { .. } => Body::VoteResponse { verdict, committed },
            Body::Append { previous, entries, .. } => {
                accepted(previous.index.0 + entries.len() as u64)
            }
            Body::Heartbeat { round, .. } => {
                Body::HeartbeatResponse { round, disk: Default::default() }
            }
            _ => return,
        };
        self.queue(term, response);
    }

    /// Votes for the member and follows it until it is the leader.
    pub fn elect(&mut self, member: &mut SimMember) {
        for _ in 0..300 {
            if member.raft_status().role == Role::Leader {
                return self.follow(member);
            }
            member.advance(10_000);
            self.follow(member);
        }
        panic!("the member does not lead");
    }

    /// Queues a Raft message.
    pub fn queue(&mut self, term: u64, body: Body) {
        let (from, to) = (ReplicaId(self.id), ReplicaId(MEMBER));
        let message = Message { from, to, term: Term(term), body };
        self.send(&PeerMessage::Raft(message));
    }

    pub fn send(&mut self, message: &PeerMessage) {
        self.send_in(GROUP, message);
    }

    /// Queues a message for the member's replica of `group`.
    pub fn send_in(&mut self, group: u64, message: &PeerMessage) {
        self.peer.send(group, message).expect("the connection is open");
    }

    /// Queues a proposal for the member's present term, and returns its sequence number.
    pub fn propose(&mut self, member: &SimMember, command: Vec<u8>) -> u64 {
        let (sequence, term) = (self.peer.next_sequence(), member.raft_status().term);
        self.send(&PeerMessage::Propose { sequence, term, command: command.into() });
        sequence
    }

    /// Sends a Raft message and returns the Raft messages that the member sends back at once.
    pub fn send_raft(&mut self, member: &mut SimMember, term: u64, body: Body) -> Vec<Body> {
        self.fetch(member);
        self.inbox.clear();
        self.queue(term, body);
        self.exchange(member);
        self.received(member)
    }

    /// Takes the Raft messages received since the last call.
    pub fn received(&mut self, member: &mut SimMember) -> Vec<Body> {
        self.received_with_terms(member).into_iter().map(|(_, body)| body).collect()
    }

    pub fn received_with_terms(&mut self, member: &mut SimMember) -> Vec<(u64, Body)> {
        // A peer that the test attends to is alive.
        if member.is_connected(self.connection)
            && self.peer.send(GROUP, &PeerMessage::Reach { members: (1..=5).collect() }).is_ok()
        {
            self.flush(member);
        }
        let raft = self.received_all(member).into_iter().filter_map(|message| match message {
            PeerMessage::Raft(message) => Some((message.term.0, message.body)),
            _ => None,
        });
        raft.collect()
    }

    pub fn received_all(&mut self, member: &mut SimMember) -> Vec<PeerMessage> {
        self.fetch(member);
        std::mem::take(&mut self.inbox)
    }
}

/// The ID of the entry with this index and term.
pub fn entry_id(index: u64, term: u64) -> EntryId {
    EntryId { index: Index(index), term: Term(term) }
}

/// An append of empty entries after `previous`, one for each element of `terms`.
pub fn append(previous: EntryId, terms: &[u64], commit: u64) -> Body {
    let entry = |(slot, term): (usize, &u64)| Entry {
        term: Term(*term),
        index: Index(previous.index.0 + 1 + slot as u64),
        kind: EntryKind::Empty,
        data: bytes::Bytes::new(),
    };
    Body::Append {
        previous,
        commit: Index(commit),
        entries: terms.iter().enumerate().map(entry).collect(),
    }
}

pub fn heartbeat(round: u64) -> Body {
    Body::Heartbeat { commit: Index(0), round, disk: Default::default() }
}

pub fn vote_request(last: EntryId) -> Body {
    let (committed, cause) = (EntryId::default(), raft::CampaignCause::Timeout);
    Body::VoteRequest { last, committed, cause }
}

pub fn accepted(matched: u64) -> Body {
    let outcome = AppendOutcome::Accepted { matched: Index(matched) };
    Body::AppendResponse { outcome, disk: Default::default() }
}

/// Whether `body` acknowledges an append up to `index`.
pub fn acknowledges(body: &Body, index: u64) -> bool {
    let Body::AppendResponse { outcome: AppendOutcome::Accepted { matched }, .. } = body else {
        return false;
    };
    index <= matched.0
}
