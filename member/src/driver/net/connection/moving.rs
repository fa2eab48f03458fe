//! Takes connections out of one event loop's table and puts them into another's, with their TLS state.
//! A peer's connection moves after its hello. A client's moves with the state of its protocol, which
//! is called its session.
//!
//! Invariants:
//! - No byte is lost or repeated. Output that is unsent, or sent but unreported, moves along.
//! - A client's connection keeps its client slot, but no longer counts for `shard::placement`, which
//!   spreads the default keyspace's clients.

use std::io;
use std::os::fd::OwnedFd;

use rustix::event::epoll;
use shard::MovedSession;
use shard::input::{ConnectionId, Input, ListenerKind};

use super::{Connection, Connections, State, slot_of};

/// An accepted connection that is being handed to another core.
#[derive(Debug)]
pub struct MovedConnection {
    connection: Connection,
    listener: ListenerKind,
    /// The bytes received so far.
    bytes: Vec<u8>,
}

/// A client's connection on its way to the core that runs its keyspace.
#[derive(Debug)]
pub struct MovedClient {
    connection: Connection,
    session: Box<MovedSession>,
}

impl Connections {
    /// Removes an accepted connection so that another core can serve it. Returns `None` if it has
    /// closed.
    pub fn release(
        &mut self,
        epoll: &OwnedFd,
        id: ConnectionId,
        bytes: Vec<u8>,
    ) -> Option<MovedConnection> {
        self.find(id)?;
        let slot = slot_of(id);
        let mut connection = self.vacate(slot);
        let listener = connection.listener.expect("only accepted connections are handed over");
        assert!(connection.state == State::Open && connection.transmitted_bytes == 0);
        (connection.is_dirty, connection.is_unreported) = (false, false);
        // If it cannot be removed from this epoll set, no other core can use it, so it is closed.
        epoll::delete(epoll, &connection.socket).ok()?;
        Some(MovedConnection { connection, listener, bytes })
    }

    /// Adds a connection handed over by another core. The shard sees it as newly accepted.
    ///
    /// # Errors
    /// The kernel's limit on epoll watches is reached. The connection is closed.
    pub fn adopt_moved(&mut self, epoll: &OwnedFd, moved: MovedConnection) -> io::Result<()> {
        let MovedConnection { connection, listener, bytes } = moved;
        let id = self.register(epoll, connection)?;
        self.mark_dirty(id);
        let description = self.find(id).expect("the connection was just added").describe(id);
        self.pending.push(Input::Accepted { connection: id, listener });
        self.pending.push(description);
        self.pending.push(Input::Received { connection: id, bytes });
        Ok(())
    }

    /// Removes a client's connection so that another core can serve it. Returns `None` if it has
    /// closed or is closing.
    pub fn release_client(
        &mut self,
        epoll: &OwnedFd,
        id: ConnectionId,
        session: Box<MovedSession>,
    ) -> Option<Box<MovedClient>> {
        self.find(id).filter(|connection| connection.state == State::Open)?;
        let mut connection = self.vacate(slot_of(id));
        self.closed_placed_count += u64::from(std::mem::take(&mut connection.is_placed));
        (connection.is_dirty, connection.is_unreported) = (false, false);
        epoll::delete(epoll, &connection.socket).ok()?;
        Some(Box::new(MovedClient { connection, session }))
    }

    /// Adds a client's connection that this or another core has released.
    ///
    /// # Errors
    /// The kernel's limit on epoll watches is reached. The connection is closed.
    pub fn adopt_client(&mut self, epoll: &OwnedFd, moved: MovedClient) -> io::Result<()> {
        let MovedClient { mut connection, session } = moved;
        connection.buffers.on_moved();
        let id = self.register(epoll, connection)?;
        self.mark_dirty(id);
        self.measure_soon(id);
        self.pending.push(Input::SessionMoved { connection: id, session });
        Ok(())
    }
}
