//! Who is let in: the checks of a hello, and what has to be durable before anything is heard.
//!
//! Invariants: another cluster, another epoch, a removed id, a known id with another data directory and
//! a release too old for the cluster version are refused with a log line. A member that is not known yet is
//! admitted on the addresses it brings. A member with an old copy of its directory learns so from the hello
//! and recovers (`replica/rollback.rs`); one of release 0.1 cannot, and is refused.

use api::ClusterVersion;
use engine::wal::limits::NOTES_MAX;
use net::peer::{Event, Hello, MessageKind, PeerMessage, Purpose, Refusal, Watermark};
use serde_json::json;

use super::link::{Link, Phase};
use super::{Acquaintance, Dialing, Peer, PeerEvent, Peers, Roll, STRANGERS_MAX};
use crate::effect::{Effect, Effects, LogLevel};
use crate::input::ConnectionId;
use crate::wal::ShardWal;

/// A connection on which nothing came for so long may be replaced by another of the same member.
const SILENCE_US: u64 = 1_000_000;
/// Members whose birth is noted. Some notes are left for the log's own.
const ACQUAINTANCES_MAX: usize = NOTES_MAX - 8;

impl Peers {
    pub(super) fn on_event(
        &mut self,
        connection: ConnectionId,
        event: Event,
        roll: &Roll<'_>,
        wal: &mut ShardWal,
        fx: &mut Effects,
    ) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        match event {
            Event::Hello(hello) => self.on_hello(connection, hello, roll, wal, fx),
            Event::Refused(refusal) => self.on_refused(connection, refusal, fx),
            Event::Message { group, message } if group != self.group || !link.expects(&message) => {
                self.complain_of_message(connection, group, &message, fx);
                self.close(connection, fx);
            }
            Event::Message { group, message } => match &mut link.phase {
                Phase::Noting { held, .. } => held.push(Event::Message { group, message }),
                Phase::Open => {
                    let member = link.member.expect("an open link has its member");
                    self.events.push(PeerEvent::Message { member, connection, message });
                }
                Phase::Sniffing(_) | Phase::Leaving { .. } | Phase::Handshake => {
                    unreachable!("the protocol lets nothing through before its handshake")
                }
            },
        }
    }

    #[cold]
    #[inline(never)]
    fn on_hello(
        &mut self,
        connection: ConnectionId,
        hello: Hello,
        roll: &Roll<'_>,
        wal: &mut ShardWal,
        fx: &mut Effects,
    ) {
        let link = &self.links[&connection];
        let is_other = link.member != Some(hello.from_member) || link.purpose != hello.purpose;
        if link.is_dialed && is_other {
            // Somebody else answers at that address, or for something else.
            let refusal = Refusal::NotMe { member_id: hello.from_member };
            self.complain("a peer's answer is another's", hello.from_member, refusal, fx);
            return self.close(connection, fx);
        }
        let checked = self.check_hello(&hello, roll);
        if let Err(refusal) = checked.and_then(|()| self.make_room(hello.from_member, roll, wal)) {
            return self.refuse(connection, &hello, refusal, fx);
        }
        let link = self.links.get_mut(&connection).expect("its hello just came");
        link.purpose = hello.purpose;
        link.member = Some(hello.from_member);
        let peer = self.peers.entry(hello.from_member).or_default();
        if !peer.is_member && peer.urls != hello.peer_urls {
            peer.urls.clone_from(&hello.peer_urls);
            peer.url_next = 0;
        }
        // What is known of earlier starts outlives the note of this one.
        peer.watermark = peer.witnessed();
        let met = Acquaintance { birth_id: hello.birth_id, incarnation: hello.incarnation };
        let is_noted = peer.met == Some(met) && !std::mem::take(&mut peer.is_note_stale);
        if is_noted && wal.is_note_durable(peer.note) {
            return self.admit(connection, &hello, fx);
        }
        let note = match is_noted {
            true => peer.note,
            false => wal.append_note(hello.from_member, &encode_note(met, peer.watermark)),
        };
        self.close_earlier(connection, hello.from_member, met, fx);
        let peer = self.peers.get_mut(&hello.from_member).expect("just made");
        if peer.met != Some(met) && (peer.is_missed || peer.link.is_some()) {
            // Answered by a later life of it.
            peer.is_missed = false;
            self.events.push(PeerEvent::Gone { member: hello.from_member });
        }
        (peer.met, peer.note) = (Some(met), note);
        fx.push(Effect::PauseReceive { connection, is_awaited: false });
        let link = self.links.get_mut(&connection).expect("its hello just came");
        link.phase = Phase::Noting { note, hello: Box::new(hello), held: Vec::new() };
    }

    /// What belongs to an earlier start of a member ends before the new one is heard.
    fn close_earlier(
        &mut self,
        connection: ConnectionId,
        member: u64,
        met: Acquaintance,
        fx: &mut Effects,
    ) {
        if self.peers.get(&member).is_none_or(|peer| peer.met == Some(met)) {
            return;
        }
        let is_earlier = |(id, link): &(&ConnectionId, &Link)| {
            **id != connection && link.member == Some(member) && link.is_open()
        };
        let earlier = self.links.iter().filter(is_earlier).map(|(id, _)| *id);
        for connection in earlier.collect::<Vec<_>>() {
            self.close(connection, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn complain_of_message(
        &mut self,
        connection: ConnectionId,
        group: u64,
        message: &PeerMessage,
        fx: &mut Effects,
    ) {
        let link = &self.links[&connection];
        let fields = vec![
            ("remote-peer-id", json!(format!("{:x}", link.member.unwrap_or(0)))),
            ("group", json!(group)),
            ("kind", json!(format!("{:?}", MessageKind::of(message)))),
            ("purpose", json!(format!("{:?}", link.purpose))),
        ];
        self.warn("closing a peer's connection: it is not for such a message", fields, fx);
    }

    fn check_hello(&self, hello: &Hello, roll: &Roll<'_>) -> Result<(), Refusal> {
        self.own.check(hello)?;
        if roll.removed_ids.binary_search(&hello.from_member).is_ok() {
            return Err(Refusal::Removed);
        }
        if hello.cluster_version_max < roll.cluster_version.number() {
            let version = net::peer::VERSION_MAX;
            return Err(Refusal::Version { min: version, max: version });
        }
        let Some(peer) = self.peers.get(&hello.from_member) else {
            // Who was removed is refused above, and takes nobody's place.
            let is_removed = |member: &u64| roll.removed_ids.binary_search(member).is_ok();
            let strangers = self.peers.iter().filter(|(id, it)| !it.is_member && !is_removed(id));
            let strangers = strangers.count();
            return if strangers < STRANGERS_MAX { Ok(()) } else { Err(Refusal::Busy) };
        };
        let Some(met) = peer.met else { return Ok(()) };
        if met.birth_id != hello.birth_id {
            return Err(Refusal::Birth);
        }
        if hello.incarnation < met.incarnation {
            if hello.cluster_version_max < ClusterVersion::V2.number() {
                return Err(Refusal::Incarnation { known: met.incarnation });
            }
            // While the later start is heard from, this is a late hello and no rolled-back directory.
            let link = peer.link.map(|connection| &self.links[&connection]);
            if link.is_some_and(|link| self.now_us < link.received_us + SILENCE_US) {
                return Err(Refusal::Busy);
            }
        }
        Ok(())
    }

    /// Whoever is met is noted in the WAL, which holds a bounded number of notes: that of a member that was
    /// removed is given up for another's. It is refused for that.
    fn make_room(
        &mut self,
        member: u64,
        roll: &Roll<'_>,
        wal: &mut ShardWal,
    ) -> Result<(), Refusal> {
        let is_met = |peer: &Peer| peer.met.is_some();
        let noted = self.peers.values().filter(|peer| is_met(peer)).count();
        if noted < ACQUAINTANCES_MAX || self.peers.get(&member).is_some_and(is_met) {
            return Ok(());
        }
        let is_removed = |id: &u64| roll.removed_ids.binary_search(id).is_ok();
        let removed = self.peers.iter_mut().find(|(id, peer)| is_met(peer) && is_removed(id));
        let (id, peer) = removed.ok_or(Refusal::Busy)?;
        peer.met = None;
        wal.append_note(*id, &[]);
        Ok(())
    }

    /// Notes that became durable let their connections in.
    pub fn on_notes_durable(&mut self, wal: &ShardWal, fx: &mut Effects) {
        if !self.unopened.is_empty() {
            self.let_in(wal, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn let_in(&mut self, wal: &ShardWal, fx: &mut Effects) {
        let durable = |phase: &Phase| match phase {
            Phase::Noting { note, .. } => wal.is_note_durable(*note),
            _ => false,
        };
        let ready: Vec<_> = self.links.iter().filter(|(_, link)| durable(&link.phase)).collect();
        let ready: Vec<_> = ready.into_iter().map(|(connection, _)| *connection).collect();
        for connection in ready {
            let link = self.links.get_mut(&connection).expect("just listed");
            let phase = std::mem::replace(&mut link.phase, Phase::Handshake);
            let Phase::Noting { hello, held, .. } = phase else { unreachable!("just checked") };
            fx.push(Effect::ResumeReceive { connection });
            self.admit(connection, &hello, fx);
            let is_open = self.links.get(&connection).is_some_and(|link| link.is_open());
            let member = hello.from_member;
            for event in held {
                if let (true, Event::Message { message, .. }) = (is_open, event) {
                    self.events.push(PeerEvent::Message { member, connection, message });
                }
            }
        }
    }

    /// The other side is who it says: the connection opens, unless another one is kept.
    fn admit(&mut self, connection: ConnectionId, hello: &Hello, fx: &mut Effects) {
        let member = hello.from_member;
        let link = self.links.get_mut(&connection).expect("it is being admitted");
        let is_dialed = link.is_dialed;
        if hello.purpose == Purpose::Transfer {
            self.open(connection, hello);
            return self.events.push(PeerEvent::TransferOpened { member, connection });
        }
        let peer = self.peers.get_mut(&member).expect("a link's member is known");
        if peer.dialing == Some(Dialing::Handshake(connection)) {
            peer.dialing = None;
        }
        if let Some(other) = peer.link
            && !self.gives_way(other, is_dialed, member)
        {
            return self.refuse(connection, hello, Refusal::Busy, fx);
        }
        let peer = self.peers.get_mut(&member).expect("a link's member is known");
        if let Some(other) = peer.link.take() {
            let replaced = self.links.remove(&other);
            assert!(replaced.is_some(), "an open connection is in the table");
            self.touched.retain(|touched| *touched != other);
            fx.push(Effect::Close { connection: other });
            self.events.push(PeerEvent::Closed { member });
        }
        self.open(connection, hello);
        let peer = self.peers.get_mut(&member).expect("a link's member is known");
        peer.link = Some(connection);
        peer.is_missed = false;
        peer.backoff_us = 0;
        peer.last_complaint = None;
        let Hello { witnessed: watermark, cluster_version_max, .. } = *hello;
        self.events.push(PeerEvent::Witnessed { member, watermark });
        self.events.push(PeerEvent::Opened { member, cluster_version_max });
        let fields = vec![("remote-peer-id", json!(format!("{member:x}")))];
        let message = "established a connection with a peer".to_string();
        fx.log(LogLevel::Info, message, fields);
    }

    /// Whether the open connection with `member` is given up for a new one. Both sides decide
    /// alike: what the smaller id dialed is kept, unless it says nothing any more.
    fn gives_way(&self, open: ConnectionId, is_new_dialed: bool, member: u64) -> bool {
        let link = &self.links[&open];
        let is_own_smaller = self.own.from_member < member;
        let is_new_preferred = is_new_dialed == is_own_smaller;
        let is_open_preferred = link.is_dialed == is_own_smaller;
        let is_silent = link.received_us + SILENCE_US <= self.now_us;
        is_new_preferred || !is_open_preferred || is_silent
    }

    fn open(&mut self, connection: ConnectionId, hello: &Hello) {
        let mine = self.hello_for(hello.from_member, hello.purpose);
        let link = self.links.get_mut(&connection).expect("it is being admitted");
        if !link.is_dialed {
            link.peer.accept(&mine);
        }
        link.phase = Phase::Open;
        link.opened_us = self.now_us;
        self.touch(connection);
    }

    /// This side does not want the connection.
    fn refuse(
        &mut self,
        connection: ConnectionId,
        hello: &Hello,
        refusal: Refusal,
        fx: &mut Effects,
    ) {
        self.complain("refused a peer's connection", hello.from_member, refusal, fx);
        let link = self.links.get_mut(&connection).expect("its hello just came");
        link.member = None;
        if !link.is_dialed {
            link.peer.refuse(refusal);
            self.flush_link(connection, fx);
        }
        let peer = self.peers.get_mut(&hello.from_member);
        if let Some(peer) = peer.filter(|peer| peer.dialing == Some(Dialing::Handshake(connection)))
        {
            peer.dialing = None;
            peer.back_off(self.now_us, &mut self.random);
        }
        self.close(connection, fx);
    }

    /// The other side does not want the connection.
    #[cold]
    #[inline(never)]
    fn on_refused(&mut self, connection: ConnectionId, refusal: Refusal, fx: &mut Effects) {
        let link = self.links.get_mut(&connection).expect("its refusal just came");
        let member = link.member.take().expect("a dialed link has its member");
        if link.purpose == Purpose::Transfer {
            let connection = Some(connection);
            self.events.push(PeerEvent::TransferClosed { member, connection });
        } else {
            let peer = self.peers.get_mut(&member).expect("a dialed member is known");
            peer.dialing = None;
            peer.back_off(self.now_us, &mut self.random);
        }
        match refusal {
            Refusal::Removed => self.events.push(PeerEvent::Removed),
            Refusal::Birth => self.events.push(PeerEvent::Disowned { member }),
            Refusal::Incarnation { known: incarnation } => {
                let watermark = Watermark { incarnation, ..Watermark::default() };
                self.events.push(PeerEvent::Witnessed { member, watermark });
            }
            _ => {}
        }
        self.complain("a peer refused the connection", member, refusal, fx);
        self.close(connection, fx);
    }

    /// One line for each new reason.
    fn complain(&mut self, what: &str, member: u64, refusal: Refusal, fx: &mut Effects) {
        let last = self.peers.get(&member).and_then(|peer| peer.last_complaint);
        if last != Some(refusal)
            && self.log_refusal(what, member, refusal, fx)
            && let Some(peer) = self.peers.get_mut(&member)
        {
            peer.last_complaint = Some(refusal);
        }
    }

    /// Says whether there was room for the line.
    fn log_refusal(&mut self, what: &str, member: u64, refusal: Refusal, fx: &mut Effects) -> bool {
        let mut fields = vec![
            ("remote-peer-id", json!(format!("{member:x}"))),
            ("reason", json!(format!("{refusal:?}"))),
        ];
        fields.extend(remedy(refusal).map(|remedy| ("remedy", json!(remedy))));
        if !matches!(refusal, Refusal::Busy | Refusal::Itself) {
            return self.warn(what, fields, fx);
        }
        fx.log(LogLevel::Debug, what.to_string(), fields);
        true
    }
}

/// What an operator can do about a refusal.
fn remedy(refusal: Refusal) -> Option<&'static str> {
    match refusal {
        Refusal::Birth | Refusal::Incarnation { .. } => Some(
            "the refused member's data directory was replaced: remove that member, add it again and \
             start it on an empty directory",
        ),
        Refusal::Epoch { .. } => Some(
            "one side was started with --force-new-cluster: add the other to that cluster as a new \
             member with an empty directory",
        ),
        Refusal::Version { .. } => Some("upgrade the member that runs the older release"),
        _ => None,
    }
}

/// The WAL's note on a member: the id of its data directory, its incarnation, its watermark.
pub(super) fn encode_note(met: Acquaintance, watermark: Watermark) -> Vec<u8> {
    [&met.birth_id.to_le_bytes()[..], &met.incarnation.to_le_bytes(), &watermark.to_bytes()]
        .concat()
}

/// Reads such a note. Release 0.1 wrote it without a watermark.
pub(super) fn decode_note(value: &[u8]) -> (Option<Acquaintance>, Watermark) {
    let ([birth_id, incarnation, rest @ ..], _) = value.as_chunks() else {
        return (None, Watermark::default());
    };
    let [birth_id, incarnation] = [birth_id, incarnation].map(|word| u64::from_le_bytes(*word));
    let watermark = rest.as_flattened().first_chunk().map(Watermark::from_bytes);
    (Some(Acquaintance { birth_id, incarnation }), watermark.unwrap_or_default())
}
