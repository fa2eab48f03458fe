//! Passes each of a step's inputs to the part of the shard that it is for.

use super::{LocalReplica, Shard};
use crate::effect::Effects;
use crate::ids::ConnectionId;
use crate::input::{Input, ListenerKind};
use crate::metrics::Scalar;
use crate::peers::{Diverted, GroupPeers, HandshakeContext};
use crate::replica::Replica;
use crate::wal::GroupWal;

impl Shard {
    /// Handles disk completions. They come first because they free buffers that the rest of the
    /// step needs.
    pub(super) fn on_completions(&mut self, inputs: &mut Vec<Input>, fx: &mut Effects) {
        let Shard { local, wal, hosted, sessions, .. } = self;
        let (now_us, metrics) = (sessions.context.now_us, &mut sessions.context.metrics);
        inputs.retain_mut(|input| {
            match (&mut *input, &mut *hosted) {
                (Input::WalSynced { end, buffer }, hosted) => {
                    wal.on_synced(*end, std::mem::take(buffer), now_us, metrics);
                    if let Some(hosted) = hosted {
                        hosted.on_wal_synced(wal);
                    }
                    wal.release(fx);
                }
                (Input::WalSegmentReady { segment }, _) => wal.on_segment_ready(*segment),
                (Input::WalSegmentRefused, _) => wal.on_segment_refused(now_us, fx),
                (Input::WalDeletionsSynced, _) => wal.on_deletions_synced(),
                (Input::PagesFaulted { count }, Some(hosted)) => {
                    hosted.on_pages_faulted();
                    metrics.add(Scalar::PageFaults, if local.is_none() { *count } else { 0 });
                }
                (Input::DiskSpaceLow { is_low }, hosted) => {
                    wal.on_disk_space(*is_low);
                    if let Some(hosted) = hosted {
                        hosted.on_disk_space(*is_low);
                    }
                }
                (input, _) if !input.is_disk_event() => return true,
                _ => {}
            }
            let Some(LocalReplica { replica, log, .. }) = local else { return false };
            match input {
                Input::WalSynced { .. } => {
                    log.on_synced(wal).into_iter().for_each(|number| replica.on_persisted(number));
                }
                Input::WalSegmentReady { .. }
                | Input::WalSegmentRefused
                | Input::WalDeletionsSynced => {}
                Input::PageFetched { .. } | Input::PageRead { .. } | Input::PagesFaulted { .. } => {
                    replica.on_read_input(input, now_us, metrics);
                }
                Input::DiskSpaceLow { is_low } => replica.on_disk_space(*is_low, fx),
                _ => replica.on_page_input(input, &mut GroupWal { wal, log }, metrics, fx),
            }
            false
        });
    }

    /// Passes peer events to the replica, in order, before this step's calls and ticks.
    pub(super) fn run_peers(&mut self, fx: &mut Effects) {
        let Some(local) = &mut self.local else { return };
        let now_us = self.sessions.context.now_us;
        local.replica.begin_step(now_us);
        if self.sessions.context.memory.shared.member.is_withdrawn() {
            local.peers.withdraw(fx);
        }
        local.peers.tick(now_us, fx);
        if local.peers.has_handshakes() {
            let wal = GroupWal { wal: &mut self.wal, log: &mut local.log };
            local.peers.continue_handshakes(&mut handshake_context(&local.replica, wal), fx);
        }
        if local.peers.has_events() {
            let mut events = local.peers.take_events();
            for event in events.drain(..) {
                local.replica.on_peer_event(event, &mut GroupPeers::Own(&mut local.peers), fx);
            }
            local.peers.recycle_events(events);
        }
        if local.replica.has_left(fx)
            && self.stopping.is_none()
            && local
                .publisher
                .as_ref()
                .is_none_or(|it| it.have_groups_left(local.replica.can_catch_up()))
        {
            self.on_removed(self.core, fx);
        }
    }

    pub(super) fn on_input(&mut self, input: Input, fx: &mut Effects) {
        match input {
            Input::Received { connection, bytes } => self.on_received(connection, bytes, fx),
            Input::Transmitted { connection, size_bytes } => {
                match (&mut self.local, &mut self.hosted) {
                    (Some(local), _) if local.peers.has(connection) => {
                        local.peers.on_transmitted(connection, size_bytes);
                    }
                    (_, Some(hosted)) if hosted.peers.has(connection) => {
                        hosted.peers.on_transmitted(connection, size_bytes);
                    }
                    _ => self.sessions.on_transmitted(connection, size_bytes),
                }
            }
            Input::Forwarded { from, mut messages } => {
                for message in messages.drain(..) {
                    match self.sessions.needs_turn(from, &message) {
                        true => self.sessions.queue_forwarded(message, fx),
                        false => self.on_forwarded(message, fx),
                    }
                }
                fx.recycle_batch(messages);
            }
            other => self.on_rare_input(other, fx),
        }
    }

    /// Handles bytes from a peer or a client.
    fn on_received(&mut self, connection: ConnectionId, bytes: Vec<u8>, fx: &mut Effects) {
        if let Some(hosted) = self.hosted.as_mut().filter(|hosted| hosted.peers.has(connection)) {
            hosted.peers.on_received(connection, &bytes, fx);
            return fx.spent_inputs.push(bytes);
        }
        let local = self.local.as_mut().filter(|local| local.peers.has(connection));
        let Some(local) = local else { return self.sessions.on_received(connection, bytes, fx) };
        let wal = GroupWal { wal: &mut self.wal, log: &mut local.log };
        let mut context = handshake_context(&local.replica, wal);
        let diverted = local.peers.on_received(connection, &bytes, &mut context, fx);
        fx.spent_inputs.push(bytes);
        match diverted {
            None => {}
            Some(Diverted::OtherProtocol(bytes)) => {
                self.sessions.on_peer_port_accepted(connection);
                self.sessions.on_received(connection, bytes, fx);
            }
            Some(Diverted::Shared(bytes)) => {
                let peers = &mut self.hosted.as_mut().expect("core 0 hosts groups").peers;
                peers.on_accepted(connection);
                peers.on_received(connection, &bytes, fx);
            }
        }
    }

    /// Handles an input of a peer connection. Returns any other input.
    fn on_peer_input(&mut self, input: Input, fx: &mut Effects) -> Option<Input> {
        if let Input::Accepted { connection, listener: ListenerKind::Peer } = input {
            match (&mut self.local, &mut self.hosted) {
                (Some(local), _) => local.peers.on_accepted(connection, fx),
                (None, Some(hosted)) => hosted.peers.on_accepted(connection),
                (None, None) => unreachable!("a core without a keyspace hosts groups"),
            }
            return None;
        }
        let input = match &mut self.local {
            Some(local) => local.peers.on_input(input)?,
            None => input,
        };
        match &mut self.hosted {
            Some(hosted) => hosted.peers.on_input(input),
            None => Some(input),
        }
    }

    /// Handles the inputs that are not on the hot path.
    #[inline(never)]
    fn on_rare_input(&mut self, input: Input, fx: &mut Effects) {
        let Some(input) = self.on_peer_input(input, fx) else { return };
        match input {
            Input::Accepted { connection, listener } => {
                self.sessions.on_accepted(connection, listener)
            }
            Input::Described { connection, remote, is_tls } => {
                self.sessions.on_described(connection, remote, is_tls)
            }
            Input::Certified { connection, user } => self.sessions.on_certified(connection, user),
            Input::Named { connection, name } => self.sessions.on_named(connection, &name),
            Input::SessionMoved { connection, session } => {
                self.sessions.on_moved(connection, *session, fx)
            }
            Input::Buffered { connection, socket } => self.sessions.on_buffered(connection, socket),
            Input::Closed { connection } => {
                self.sessions.on_closed(connection);
                self.counted.on_closed(connection, &mut self.sessions);
            }
            Input::MetricsRead { token, text } => self.sessions.on_metrics(token, text),
            Input::PasswordDone { number, outcome } => {
                let local = self.local.as_mut().expect("only a replica submits such jobs");
                local.replica.on_password(number, outcome);
            }
            Input::TokenDone { number, outcome } => {
                let local = self.local.as_mut().expect("only a replica submits such jobs");
                local.replica.on_token(number, outcome);
            }
            Input::SpillDone { number, result } => {
                let local = self.local.as_mut().expect("only a replica submits such jobs");
                local.replica.on_spill(number, result);
            }
            Input::DigestDone { number, result } => {
                let local = self.local.as_mut().expect("only a replica submits such jobs");
                local.replica.on_digest(number, result);
            }
            Input::CheckedUp(report) => {
                let local = self.local.as_mut().expect("core 0 owns the default keyspace");
                local.replica.on_checkup(*report, self.sessions.context.now_us);
            }
            Input::OfGroup { group, input } => {
                let hosted = self.hosted.as_mut().expect("only a hosting core has such effects");
                hosted.on_completion(group, *input, &mut self.wal, fx);
            }
            Input::StoreRemoved { group } => {
                let hosted = self.hosted.as_mut().expect("only a hosting core has such effects");
                hosted.on_store_removed(group, &mut self.wal, fx);
            }
            Input::ShutdownRequested => self.on_shutdown(),
            Input::Received { .. } | Input::Transmitted { .. } | Input::Forwarded { .. } => {
                unreachable!("`on_input` handles these")
            }
            Input::Dialed { .. } | Input::DialError { .. } | Input::DialFailed { .. } => {
                unreachable!("each dial completes once")
            }
            Input::WalSynced { .. }
            | Input::WalSegmentReady { .. }
            | Input::WalSegmentRefused
            | Input::WalDeletionsSynced
            | Input::PageFetched { .. }
            | Input::PageRead { .. }
            | Input::PagesFaulted { .. }
            | Input::PieceWritten
            | Input::PagesSynced { .. }
            | Input::ReserveExtended { .. }
            | Input::MetaSynced { .. }
            | Input::StagingSynced { .. }
            | Input::StagingOutOfSpace { .. }
            | Input::PagesInstalled
            | Input::PagesErased { .. }
            | Input::DiskSpaceLow { .. } => unreachable!("`on_completions` handles these"),
        }
    }
}

fn handshake_context<'a>(replica: &'a Replica, wal: GroupWal<'a>) -> HandshakeContext<'a> {
    HandshakeContext {
        removed_ids: replica.refused_ids(),
        cluster_version: replica.cluster_version(),
        wal: Some(wal),
    }
}
